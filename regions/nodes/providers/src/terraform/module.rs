//! Prepares the directory of a module.

use crate::provider::ProviderError;
use crate::tofu::file_error;
use hanse_api::nodes::provider::GitSource;
use regex::Regex;
use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// An override file replaces any backend that the module declares. The last one by name wins.
const BACKEND_FILE: (&str, &str) = ("zz_hanse_override.tf", "terraform {\n  backend \"http\" {}\n}\n");
/// Modules for vCluster Platform use the variable without declaring it.
const VARIABLE_FILE: (&str, &str) = ("hanse_variables.tf", "variable \"vcluster\" {}\n");
/// Matches a declaration of the variable in OpenTofu's own syntax.
const DECLARATION: &str = r#"(?m)^\s*variable\s+"?vcluster"?\s*\{"#;

/// Returns what to fetch from a repository.
pub(super) fn revision(git: &GitSource) -> String {
    match (git.commit.as_str(), git.tag.as_str(), git.branch.as_str()) {
        ("", "", "") => "HEAD".to_owned(),
        ("", "", branch) => format!("refs/heads/{branch}"),
        ("", tag, _) => format!("refs/tags/{tag}"),
        (commit, _, _) => commit.to_owned(),
    }
}

/// Returns the directory `sub_path` of a checkout. Symbolic links must not lead out of it.
pub(super) fn directory(checkout: &Path, sub_path: &str) -> Result<PathBuf, ProviderError> {
    let root = checkout.canonicalize().map_err(file_error)?;
    match root.join(sub_path).canonicalize() {
        Ok(dir) if dir.starts_with(&root) && dir.is_dir() => Ok(dir),
        _ => Err(ProviderError::Invalid(format!(
            "the repository has no directory {sub_path:?}; correct git.subPath in the NodeProvider"
        ))),
    }
}

/// Adds the backend to the module in `dir`, and the variable unless the module declares it.
pub(super) fn complete(dir: &Path) -> io::Result<()> {
    let variable = (!declares_variable(dir)?).then_some(VARIABLE_FILE);
    for (name, content) in variable.into_iter().chain([BACKEND_FILE]) {
        // Unlike `fs::write`, this does not follow a symbolic link from the repository.
        fs::File::create_new(dir.join(name))?.write_all(content.as_bytes())?;
    }
    Ok(())
}

fn declares_variable(dir: &Path) -> io::Result<bool> {
    let declaration = Regex::new(DECLARATION).map_err(io::Error::other)?;
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        let name = path.to_string_lossy();
        let is_declared = if name.ends_with(".tf") || name.ends_with(".tofu") {
            declaration.is_match(&fs::read_to_string(&path)?)
        } else if name.ends_with(".tf.json") || name.ends_with(".tofu.json") {
            // OpenTofu reports a malformed file itself.
            let file: serde_json::Value = serde_json::from_slice(&fs::read(&path)?).unwrap_or_default();
            !file["variable"]["vcluster"].is_null()
        } else {
            false
        };
        if is_declared {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_is_declared_once() {
        for (name, content, is_added) in [
            ("main.tf", "variable \"vcluster\" {\n  type = any\n}", false),
            ("main.tf.json", r#"{ "variable": { "vcluster": {} } }"#, false),
            (
                "main.tf",
                "# variable \"vcluster\" {}\nvariable \"vcluster_name\" {}",
                true,
            ),
        ] {
            let dir = tempfile::tempdir().unwrap();
            fs::write(dir.path().join(name), content).unwrap();
            complete(dir.path()).unwrap();
            assert_eq!(dir.path().join(VARIABLE_FILE.0).exists(), is_added, "{content}");
        }
    }

    #[test]
    fn sub_path_stays_inside_the_checkout() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("node")).unwrap();
        std::os::unix::fs::symlink("/etc", dir.path().join("link")).unwrap();
        for (sub_path, is_valid) in [
            ("", true),
            ("node", true),
            ("..", false),
            ("/etc", false),
            ("link", false),
        ] {
            assert_eq!(directory(dir.path(), sub_path).is_ok(), is_valid, "{sub_path}");
        }
    }
}
