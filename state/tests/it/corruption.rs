//! Tests with engine files that have a flipped bit, are truncated or are missing. The engine must return the original
//! data or an error. A truncated or missing write-ahead log may leave a prefix of the data, which the consensus layer
//! detects (`consensus/tests/it/data_loss`).

use hanse_state::engine::{Cf, Engine, EngineError, Reader, RocksEngine, RocksOptions, WriteBatch};
use std::fs;
use std::path::{Path, PathBuf};

/// Number of offsets to damage in each file.
const OFFSETS_PER_FILE: u64 = 9;
/// Number of batches written after the last flush, which exist only in the write-ahead log.
const UNFLUSHED_BATCHES: usize = 20;

type Rows = Vec<Vec<(bytes::Bytes, bytes::Bytes)>>;

fn options() -> RocksOptions {
    RocksOptions {
        block_cache: 1 << 20,
        memtable: 64 << 10,
        ..RocksOptions::default()
    }
}

fn batch(number: usize) -> WriteBatch {
    let key = |family: &str| format!("{family}-{number:05}").into_bytes();
    let mut batch = WriteBatch::new();
    // Use poorly compressible values, so that SST files have a realistic size.
    let value: Vec<u8> = (0..900).map(|n| (number * 31 + n * n * 7) as u8).collect();
    batch.put(Cf::Key, key("key"), value);
    batch.put(Cf::Rev, key("rev"), vec![number as u8; 50]);
    batch.put(Cf::Meta, "last", number.to_string());
    batch
}

fn rows(engine: &RocksEngine) -> Result<Rows, EngineError> {
    Cf::ALL
        .iter()
        .map(|cf| engine.scan(*cf, b"", b"", usize::MAX))
        .collect()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    // Skip RocksDB's `LOCK` and `LOG` files, which contain no data.
    let data = |path: &PathBuf| {
        let name = path.file_name().unwrap().to_str().unwrap();
        !name.starts_with("LO") && fs::metadata(path).unwrap().len() > 0
    };
    let mut files: Vec<PathBuf> = entries.filter(data).collect();
    files.sort();
    files
}

fn is_log(file: &Path) -> bool {
    file.extension().is_some_and(|end| end == "log")
}

/// Returns true if `rows` is the result of a prefix of the batches that produced `whole`.
fn is_prefix(rows: &Rows, original: &Rows) -> bool {
    let [key_cf, rev_cf, meta_cf] =
        [Cf::Key, Cf::Rev, Cf::Meta].map(|cf| Cf::ALL.iter().position(|other| *other == cf).unwrap());
    let last = rows[meta_cf]
        .first()
        .map(|(_, value)| std::str::from_utf8(value).unwrap().parse::<usize>().unwrap());
    let batches = last.map_or(0, |last| last + 1);
    [key_cf, rev_cf].iter().all(|cf| rows[*cf] == original[*cf][..batches])
}

/// Creates a store with SST files and a write-ahead log, closes it, and returns its contents.
fn create_store(dir: &Path) -> Rows {
    let engine = RocksEngine::open(dir, &options()).unwrap();
    let mut number = 0;
    let tables = || {
        files(dir)
            .iter()
            .filter(|file| file.extension().is_some_and(|end| end == "sst"))
            .count()
    };
    while tables() < 3 {
        engine.write(batch(number), true).unwrap();
        number += 1;
        assert!(number < 20_000, "the engine did not flush enough SST files");
    }
    for number in number..number + UNFLUSHED_BATCHES {
        engine.write(batch(number), true).unwrap();
    }
    rows(&engine).unwrap()
}

/// Opens a copy of the store in which `file` is replaced by `content`, or missing if that is `None`, and returns its
/// contents.
fn read_damaged(dir: &Path, file: &Path, content: Option<&[u8]>) -> Result<Rows, EngineError> {
    let work = tempfile::tempdir().unwrap();
    for each in files(dir) {
        let target = work.path().join(each.file_name().unwrap());
        match content {
            _ if each != file => drop(fs::copy(&each, &target).unwrap()),
            Some(content) => fs::write(&target, content).unwrap(),
            None => {}
        }
    }
    rows(&RocksEngine::open(work.path(), &options())?)
}

#[test]
fn damaged_files_never_yield_wrong_data() {
    let dir = tempfile::tempdir().unwrap();
    let original = create_store(dir.path());
    let mut rejected = 0;
    for file in files(dir.path()) {
        let name = file.file_name().unwrap().to_str().unwrap();
        let content = fs::read(&file).unwrap();
        let mut check = |what: &str, outcome: Result<Rows, EngineError>| match outcome {
            Err(error) => {
                let text = error.to_string();
                assert!(!error.retryable(), "{name}, {what}: {text}");
                rejected += 1;
            }
            Ok(rows) if rows == original => {}
            Ok(rows) => assert!(
                is_log(&file) && !what.ends_with("flipped") && is_prefix(&rows, &original),
                "{name}, {what}: the engine returned wrong data"
            ),
        };
        let size = content.len() as u64;
        for offset in (0..OFFSETS_PER_FILE).map(|n| (size - 1) * n / (OFFSETS_PER_FILE - 1)) {
            let offset = usize::try_from(offset).unwrap();
            let mut flipped = content.clone();
            flipped[offset] ^= 1 << (offset % 8);
            check(
                &format!("bit {} of byte {offset} flipped", offset % 8),
                read_damaged(dir.path(), &file, Some(&flipped)),
            );
            check(
                &format!("truncated at {offset}"),
                read_damaged(dir.path(), &file, Some(&content[..offset])),
            );
        }
        check("gone", read_damaged(dir.path(), &file, None));
    }
    assert!(rejected > 20, "only {rejected} corruptions were detected");
}

/// RocksDB takes a record whose length exceeds the file for a torn write, and drops the records from there on.
#[test]
fn bit_flips_in_the_manifest_are_reported() {
    let dir = tempfile::tempdir().unwrap();
    let original = create_store(dir.path());
    let is_manifest = |file: &PathBuf| file.to_string_lossy().contains("MANIFEST");
    let manifest = files(dir.path()).into_iter().rfind(is_manifest).unwrap();
    let open = || RocksEngine::open(dir.path(), &options());
    let content = fs::read(&manifest).unwrap();
    // A flush may append to the manifest while the store closes, after its length was recorded.
    for offset in 0..content.len() / 2 {
        let mut flipped = content.clone();
        flipped[offset] ^= 1 << 6;
        fs::write(&manifest, flipped).unwrap();
        assert!(matches!(open(), Err(EngineError::Damaged { .. })), "byte {offset}");
    }
    fs::write(&manifest, content).unwrap();
    assert_eq!(rows(&open().unwrap()).unwrap(), original);
}

/// After a power failure, only the write-ahead log has a record of the last write.
#[test]
fn bit_flip_in_last_write_is_reported_and_can_be_truncated() {
    let dir = tempfile::tempdir().unwrap();
    let open = || RocksEngine::open(dir.path(), &options());
    let engine = open().unwrap();
    engine.write(batch(0), true).unwrap();
    let log = files(dir.path()).into_iter().rfind(|file| is_log(file)).unwrap();
    let before = rows(&engine).unwrap();
    let at = fs::read(&log).unwrap().len();
    engine.write(batch(1), true).unwrap();
    drop(engine);
    let mut content = fs::read(&log).unwrap();
    *content.last_mut().unwrap() ^= 4;
    fs::write(&log, &content).unwrap();
    for _start in 0..2 {
        let error = open().unwrap_err();
        assert!(matches!(error, EngineError::Damaged { .. }), "{error}");
        let location = format!("byte {at} of {}", log.display());
        assert!(error.to_string().contains(&location), "{error}");
    }
    fs::write(&log, &content[..at]).unwrap();
    assert_eq!(rows(&open().unwrap()).unwrap(), before);
}
