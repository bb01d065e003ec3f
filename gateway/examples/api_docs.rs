//! Writes the management API reference to a directory and removes stale pages. Also writes the OpenAPI v3 documents to
//! a second directory, if one is given. Usage: `api_docs DIRECTORY [OPENAPI_DIRECTORY]`.

use hanse_apiserver::openapi::OpenApi;
use hanse_resources::kinds::SERVED_KINDS;
use serde_json::Value;
use std::error::Error;
use std::path::{Path, PathBuf};

fn main() -> Result<(), Box<dyn Error>> {
    let directory = std::env::args_os().nth(1);
    let directory = PathBuf::from(directory.ok_or("usage: api_docs DIRECTORY [OPENAPI_DIRECTORY]")?);
    std::fs::create_dir_all(&directory)?;

    let files = hanse_gateway::api_reference();
    for entry in std::fs::read_dir(&directory)? {
        let path = entry?.path();
        let name = path.file_name().map(|n| n.to_string_lossy().into_owned());
        if name.is_some_and(|name| name.ends_with(".md") && !files.contains_key(&name)) {
            std::fs::remove_file(path)?;
        }
    }

    for (name, text) in &files {
        std::fs::write(directory.join(name), text)?;
    }
    println!("{} files in {}", files.len(), directory.display());

    match std::env::args_os().nth(2) {
        Some(directory) => write_openapi(Path::new(&directory)),
        None => Ok(()),
    }
}

/// Writes the index as `index.json`, and each document as `KEY/openapi.json`, where `KEY` is its key in the index.
fn write_openapi(directory: &Path) -> Result<(), Box<dyn Error>> {
    let openapi = OpenApi::new(&SERVED_KINDS);
    let index: Value = serde_json::from_slice(&openapi.index())?;
    for key in index["paths"].as_object().ok_or("the index has no paths")?.keys() {
        let document = openapi.document(key).ok_or("the index lists a missing document")?;
        std::fs::create_dir_all(directory.join(key))?;
        std::fs::write(directory.join(key).join("openapi.json"), document)?;
    }
    Ok(std::fs::write(directory.join("index.json"), openapi.index())?)
}
