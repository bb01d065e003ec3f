//! Lists the files of `dist` for `lib.rs`. It never runs npm, so a plain `cargo build` needs no Node.js.

use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

/// Output directory of `npm run build`. Cargo runs this script in the directory of the package.
const DIST: &str = "dist";

fn main() -> Result<(), Box<dyn Error>> {
    let dist = Path::new(DIST);
    // Cargo runs the script on every build while a watched path is missing. Creating it fails in a read-only checkout.
    let can_watch = dist.is_dir() || create_unchanged(dist).is_ok();
    println!("cargo::rerun-if-changed={}", if can_watch { DIST } else { "build.rs" });

    let mut files = Vec::new();
    if dist.join("index.html").is_file() {
        list(dist, &mut files)?;
    }
    files.sort();
    let mut entries = Vec::new();
    for file in &files {
        let name = file.strip_prefix(dist)?.to_str().ok_or("a file name is not UTF-8")?;
        let path = format!("concat!(env!(\"CARGO_MANIFEST_DIR\"), \"/{DIST}/\", {name:?})");
        entries.push(format!("    ({name:?}, include_bytes!({path})),\n"));
    }
    let out_dir = PathBuf::from(std::env::var_os("OUT_DIR").ok_or("OUT_DIR is not set")?);
    fs::write(out_dir.join("files.rs"), format!("&[\n{}]\n", entries.concat()))?;
    Ok(())
}

/// Creates a directory with an old modification time, so that Cargo does not count its creation as a change.
fn create_unchanged(dir: &Path) -> io::Result<()> {
    fs::create_dir(dir)?;
    File::open(dir)?.set_modified(UNIX_EPOCH)
}

/// Adds all files below `dir` to `files`.
fn list(dir: &Path, files: &mut Vec<PathBuf>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            list(&path, files)?;
        } else {
            files.push(path);
        }
    }
    Ok(())
}
