//! Writes the management API reference to a directory and removes stale pages. Usage: `api_docs DIRECTORY`.

use std::error::Error;
use std::path::PathBuf;

fn main() -> Result<(), Box<dyn Error>> {
    let directory = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: api_docs DIRECTORY")?);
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
    Ok(())
}
