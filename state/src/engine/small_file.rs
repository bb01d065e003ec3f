//! Files of a few lines beside the engine, which say what the engine cannot say of itself. They are written whole or not at all, and
//! their last line is a sum over the others: a bit that flipped is not read.

use hanse_runtime::pki::sha256_hex;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// What the last line begins with. Files of earlier versions have none.
const SUM: &str = "sum ";

/// As the last line has it: half of a SHA-256.
fn sum(text: &str) -> String {
    let mut hex = sha256_hex(text.as_bytes());
    hex.truncate(32);
    hex
}

/// Makes a rename or removal in the folder of `path` durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    match path.parent() {
        Some(dir) => File::open(dir)?.sync_all(),
        None => Ok(()),
    }
}

/// Puts `text`, whole lines, in the place of what the file says, durably. For one caller at a time.
pub fn write(path: &Path, text: &str) -> io::Result<()> {
    let fresh = path.with_extension("new");
    let mut file = File::create(&fresh)?;
    writeln!(file, "{text}{SUM}{}", sum(text))?;
    file.sync_all()?;
    fs::rename(&fresh, path)?;
    sync_dir(path)
}

/// What the file says, without its sum; nothing if it is not there.
pub fn read(path: &Path) -> io::Result<Option<String>> {
    let text = match fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let damaged = || {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "its end is missing, or its sum is of something else",
        )
    };
    let lines = text.strip_suffix('\n').ok_or_else(damaged)?;
    let last = lines.rfind('\n').map_or(0, |before| before + 1);
    let Some(found) = lines[last..].strip_prefix(SUM) else {
        return if text.contains(SUM) {
            Err(damaged())
        } else {
            Ok(Some(text))
        };
    };
    let whole = found == sum(&text[..last]);
    whole.then(|| Some(text[..last].to_owned())).ok_or_else(damaged)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_and_no_missing_end_changes_what_a_file_says() {
        const TEXT: &str = "a mark 1\n4096\n";
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("small");
        assert_eq!(read(&path).unwrap(), None);
        write(&path, TEXT).unwrap();
        let good = fs::read(&path).unwrap();
        let lines = |text: &str| text.lines().take(2).collect::<Vec<_>>().join("\n");
        let check = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            if let Ok(found) = read(&path) {
                assert_eq!(
                    lines(&found.unwrap()),
                    lines(TEXT),
                    "{:?}",
                    String::from_utf8_lossy(bytes)
                );
            }
        };
        for place in 0..good.len() * 8 {
            let mut flipped = good.clone();
            flipped[place / 8] ^= 1 << (place % 8);
            check(&flipped);
        }
        for end in TEXT.len()..good.len() {
            check(&good[..end]);
        }
        for end in [1, TEXT.len() - 1] {
            fs::write(&path, &good[..end]).unwrap();
            assert!(read(&path).is_err());
        }
        fs::write(&path, TEXT).unwrap();
        assert_eq!(read(&path).unwrap().unwrap(), TEXT, "of an earlier version");
    }
}
