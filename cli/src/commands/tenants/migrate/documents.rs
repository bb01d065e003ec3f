//! Finds the objects of vCluster Platform and the values of the vCluster chart in files and directories.

use hanse_api::kinds::{LOFT_GROUP, STORAGE_GROUP};
use hanse_api::tenants::config::is_values;
use hanse_api::yaml;
use hanse_local::error::{Error, Result};
use serde::Serialize;
use serde_json::Value;
use std::fs;
use std::io::Read;
use std::path::{Path, PathBuf};

/// What a report calls a file with the values of the vCluster chart.
pub(super) const VALUES_KIND: &str = "vcluster.yaml";
/// Maximum size of a file in bytes.
const MAX_FILE_BYTES: usize = 16 << 20;
/// Maximum number of files that are read or skipped.
const MAX_FILES: usize = 20_000;

/// An object of vCluster Platform, a `vcluster.yaml`, or a file that seems to contain one but cannot be parsed.
pub(super) struct Document {
    pub(super) file: String,
    pub(super) content: std::result::Result<Value, String>,
}

/// A file or directory of which nothing is checked.
#[derive(Debug, Serialize)]
pub(super) struct Skipped {
    pub(super) file: String,
    pub(super) reason: String,
}

/// Everything at and below some paths. Each file has documents, or is skipped.
#[derive(Default)]
pub(super) struct Manifests {
    pub(super) documents: Vec<Document>,
    pub(super) skipped: Vec<Skipped>,
}

impl Manifests {
    /// Reads the files at and below `paths`.
    pub(super) fn read(paths: &[PathBuf]) -> Result<Self> {
        let mut found = Self::default();
        for path in found.list(paths)? {
            let text = fs::File::open(&path).and_then(read_text);
            found.add(&path, &text.map_err(|error| Error::io("read", &path, &error))?);
        }
        found.skipped.sort_by(|a, b| a.file.cmp(&b.file));
        Ok(found)
    }

    /// Adds the documents of a file that concern vCluster Platform.
    pub(super) fn add(&mut self, path: &Path, text: &str) {
        let file = path.display().to_string();
        let has_values_name = file.ends_with(VALUES_KIND);
        let parsed = match yaml::parse(text, MAX_FILE_BYTES) {
            Ok(parsed) => parsed,
            Err(error) if has_values_name || text.len() > MAX_FILE_BYTES || text.contains(".loft.sh/v1") => {
                let content = Err(error.0);
                return self.documents.push(Document { file, content });
            }
            Err(error) => return self.skip(path, &format!("it cannot be parsed: {error}")),
        };

        let mut objects = Vec::from_iter(parsed.into_iter().flat_map(items));
        objects.retain(|object| is_relevant(object, has_values_name));
        if objects.is_empty() {
            self.skip(path, "it has no object of vCluster Platform and no values of vCluster");
        }
        self.documents.extend(objects.into_iter().map(|object| Document {
            file: file.clone(),
            content: Ok(object),
        }));
    }

    /// Returns the files to read, and records the entries of directories that are not read.
    fn list(&mut self, paths: &[PathBuf]) -> Result<Vec<PathBuf>> {
        let (mut directories, mut files): (Vec<PathBuf>, Vec<PathBuf>) =
            paths.iter().cloned().partition(|path| path.is_dir());
        while let Some(directory) = directories.pop() {
            let failed = |error: std::io::Error| Error::io("read", &directory, &error);
            for entry in fs::read_dir(&directory).map_err(failed)? {
                let entry = entry.map_err(failed)?;
                let path = entry.path();
                if entry.file_name().to_string_lossy().starts_with('.') {
                    self.skip(&path, "it is hidden; name it to check it");
                } else if entry.file_type().map_err(failed)?.is_dir() {
                    directories.push(path);
                } else if path.is_dir() {
                    self.skip(&path, "it is a link to a directory; name it to check it");
                } else if is_manifest(&path) {
                    files.push(path);
                } else {
                    self.skip(&path, "it is not a .yaml, .yml or .json file; name it to check it");
                }
            }

            if files.len() + self.skipped.len() > MAX_FILES {
                let message = format!("found more than {MAX_FILES} files; name a subdirectory");
                return Err(Error::usage(message));
            }
        }
        files.sort();
        Ok(files)
    }

    fn skip(&mut self, path: &Path, reason: &str) {
        self.skipped.push(Skipped {
            file: path.display().to_string(),
            reason: reason.to_owned(),
        });
    }
}

/// Returns the text of a file. It stops reading once the file is too large.
fn read_text(file: impl Read) -> std::io::Result<String> {
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

fn is_manifest(path: &Path) -> bool {
    let extension = path.extension().and_then(|extension| extension.to_str());
    matches!(extension, Some("yaml" | "yml" | "json")) && path.is_file()
}

/// Returns the items of a list, or else the document itself.
fn items(mut document: Value) -> Vec<Value> {
    let is_list = document["kind"].as_str().is_some_and(|kind| kind.ends_with("List"));
    match document.get_mut("items") {
        Some(Value::Array(items)) if is_list => std::mem::take(items),
        _ => vec![document],
    }
}

/// Returns the API group of an object, unless it is the core group.
pub(super) fn group_of(object: &Value) -> Option<&str> {
    let (group, _version) = object["apiVersion"].as_str()?.split_once('/')?;
    Some(group)
}

fn is_relevant(document: &Value, has_values_name: bool) -> bool {
    match group_of(document) {
        Some(group) => [LOFT_GROUP, STORAGE_GROUP].contains(&group),
        None => document["kind"].is_null() && (has_values_name || is_values(document)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_recognized_by_their_content_and_every_other_file_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let checked = [
            ("a.yaml", "networking: {podCIDR: 10.0.0.0/16}\nexperimental: {}"),
            ("b.yaml", "exportKubeConfig: {context: a}"),
            ("c.yml", "syncer: {extraArgs: []}"),
        ];
        let skipped = [
            (".hidden.yaml", "sleep: {auto: {}}"),
            ("README.md", "sleep: {auto: {}}"),
            ("broken.yaml", "a: ["),
            ("empty.yaml", ""),
            ("other-chart.yaml", "rbac: {create: true}"),
            ("pod.yaml", "{apiVersion: v1, kind: Pod}"),
        ];
        for (name, text) in checked.iter().chain(&skipped) {
            fs::write(directory.path().join(name), text).unwrap();
        }

        let found = Manifests::read(&[directory.path().to_owned()]).unwrap();
        let path = |(name, _): (&str, &str)| directory.path().join(name).display().to_string();
        let with_documents = found.documents.into_iter().map(|document| document.file);
        assert_eq!(Vec::from_iter(with_documents), checked.map(path));
        let named = found.skipped.into_iter().map(|skipped| skipped.file);
        assert_eq!(Vec::from_iter(named), skipped.map(path));
    }

    #[test]
    fn endless_file_is_an_error() {
        let mut found = Manifests::default();
        found.add(Path::new("a.yaml"), &read_text(std::io::repeat(b' ')).unwrap());
        assert!(found.documents[0].content.is_err());
    }
}
