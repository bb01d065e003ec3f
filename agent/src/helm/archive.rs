//! Builds the chart archives that helm reads.
//!
//! helm follows references in `values.schema.json` to `file:` and `http:` URLs, which would let a chart read the
//! agent's files and reach its network. A downloaded chart is therefore repacked without such schemas. helm never sees
//! the original bytes, so a difference between two archive parsers cannot hide a file.

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use hanse_api::quantity::format_bytes;
use serde_json::Value;
use std::io::{self, Read as _};

/// Maximum size of a chart and its dependencies after decompression.
const MAX_UNPACKED_BYTES: u64 = 32 << 20;
/// Maximum size of a schema. It is parsed in the agent's memory.
const MAX_SCHEMA_BYTES: usize = 1 << 20;
/// Maximum depth of archives within archives.
const MAX_NESTING: u8 = 4;
/// The meta-schemas that helm has built in.
const META_SCHEMAS: [&str; 6] = [
    "schema",
    "draft-04/schema",
    "draft-06/schema",
    "draft-07/schema",
    "draft/2019-09/schema",
    "draft/2020-12/schema",
];

/// Returns a compressed archive of `files`, which are paths and contents.
pub(super) fn pack(files: &[(impl AsRef<str>, impl AsRef<[u8]>)]) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(content.as_ref().len() as u64);
        header.set_mode(0o644);
        archive.append_data(&mut header, path.as_ref(), content.as_ref())?;
    }
    archive.into_inner()?.finish()
}

/// Returns a chart whose only template is `manifests`.
pub(super) fn from_manifests(manifests: &str) -> io::Result<Vec<u8>> {
    pack(&[
        (
            "manifests/Chart.yaml",
            "apiVersion: v2\nname: manifests\nversion: 0.0.0\n",
        ),
        ("manifests/templates/manifests.yaml", manifests),
    ])
}

/// Returns an archive with the regular files of `chart`, except for schemas that refer to other documents.
pub(super) fn sanitize(chart: &[u8]) -> io::Result<Vec<u8>> {
    let mut budget = MAX_UNPACKED_BYTES;
    repack(chart, MAX_NESTING, &mut budget)
}

fn repack(chart: &[u8], nesting: u8, budget: &mut u64) -> io::Result<Vec<u8>> {
    let size = io::copy(&mut GzDecoder::new(chart).take(*budget + 1), &mut io::sink())?;
    if size > *budget || nesting == 0 {
        return Err(io::Error::other(format!(
            "it has more than {} or {MAX_NESTING} levels of archives",
            format_bytes(MAX_UNPACKED_BYTES)
        )));
    }
    *budget -= size;

    let mut files = Vec::new();
    for entry in tar::Archive::new(GzDecoder::new(chart)).entries()? {
        let mut entry = entry?;
        if !entry.header().entry_type().is_file() {
            continue;
        }

        let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
        // helm would read these as the paths of other files.
        if path.contains(['\\', '\0']) || path.split('/').any(|part| matches!(part, "" | "." | "..")) {
            return Err(io::Error::other("it has a file whose path is not in canonical form"));
        }

        let mut content = Vec::new();
        entry.read_to_end(&mut content)?;
        if path.ends_with("values.schema.json") {
            let schema = (content.len() <= MAX_SCHEMA_BYTES).then(|| serde_json::from_slice::<Value>(&content));
            let Some(schema) = schema.and_then(Result::ok).filter(is_self_contained) else {
                tracing::warn!("a chart's schema is not used: it is too large, invalid or refers to other documents");
                continue;
            };
            content = schema.to_string().into_bytes();
        } else if path.ends_with(".tgz") && path.contains("/charts/") {
            content = repack(&content, nesting - 1, budget)?;
        }
        files.push((path, content));
    }

    pack(&files)
}

fn is_self_contained(schema: &Value) -> bool {
    match schema {
        Value::Array(items) => items.iter().all(is_self_contained),
        Value::Object(fields) => fields.iter().all(|(key, value)| match (key.as_str(), value) {
            ("$ref" | "$dynamicRef" | "$recursiveRef", Value::String(target)) => target.starts_with('#'),
            ("$schema", Value::String(url)) => matches!(
                url.trim_end_matches('#').split_once("://json-schema.org/"),
                Some(("http" | "https", path)) if META_SCHEMAS.contains(&path)
            ),
            _ => is_self_contained(value),
        }),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => true,
    }
}

#[cfg(test)]
mod e2e_fuzz {
    use super::*;

    #[test]
    fn chart_archives() {
        let files = [
            ("a/values.schema.json", br##"{"items":[{"$ref":"#/a"}]}"##.to_vec()),
            ("a/charts/b.tgz", from_manifests("kind: ConfigMap").unwrap()),
        ];
        let mut seed = Vec::new();
        GzDecoder::new(&pack(&files).unwrap()[..])
            .read_to_end(&mut seed)
            .unwrap();
        hanse_testkit::Fuzzer::DOCUMENT.bytes(&[seed], |tar| {
            let mut chart = Vec::new();
            flate2::read::GzEncoder::new(tar, flate2::Compression::none())
                .read_to_end(&mut chart)
                .unwrap();
            sanitize(&chart).is_ok()
        });
    }
}
