//! Files of the engine in which a bit flipped, that lack their end, or that are gone: what can still be read is what was written, or an
//! error says so. Of a write-ahead log that is cut or gone a beginning may be left, which is told from a whole one elsewhere (`consensus/tests/loss`).

use hanse_state::engine::{Cf, Engine, EngineError, Reader, RocksEngine, RocksOptions, WriteBatch};
use std::fs;
use std::path::{Path, PathBuf};

/// Places in each file.
const PLACES: u64 = 9;
/// Batches that are written after the last one that went into a table.
const IN_LOG: usize = 20;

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
    // What is hard to compress, so that tables have some size.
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
    // The first is locked by who uses the store, the others are for people.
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

/// Whether `rows` are what the first batches wrote of `whole`, all of each.
fn is_beginning(rows: &Rows, whole: &Rows) -> bool {
    let [of_keys, of_revisions, of_marks] =
        [Cf::Key, Cf::Rev, Cf::Meta].map(|cf| Cf::ALL.iter().position(|other| *other == cf).unwrap());
    let last = rows[of_marks]
        .first()
        .map(|(_, value)| std::str::from_utf8(value).unwrap().parse::<usize>().unwrap());
    let batches = last.map_or(0, |last| last + 1);
    [of_keys, of_revisions]
        .iter()
        .all(|cf| rows[*cf] == whole[*cf][..batches])
}

/// Writes a store with tables and a log, and closes it. Answers what it holds.
fn written(dir: &Path) -> Rows {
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
        assert!(number < 20_000, "nothing is put into tables");
    }
    for number in number..number + IN_LOG {
        engine.write(batch(number), true).unwrap();
    }
    rows(&engine).unwrap()
}

/// What a store finds whose `file` holds `content` instead; none: the file is gone.
fn found(dir: &Path, file: &Path, content: Option<&[u8]>) -> Result<Rows, EngineError> {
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
fn damaged_files_are_never_taken_for_what_was_written() {
    let dir = tempfile::tempdir().unwrap();
    let whole = written(dir.path());
    let mut refused = 0;
    for file in files(dir.path()) {
        let name = file.file_name().unwrap().to_str().unwrap();
        let content = fs::read(&file).unwrap();
        let mut judge = |what: &str, outcome: Result<Rows, EngineError>| match outcome {
            Err(error) => {
                let text = error.to_string();
                assert!(!error.retryable(), "{name}, {what}: {text}");
                refused += 1;
            }
            Ok(rows) if rows == whole => {}
            Ok(rows) => assert!(
                is_log(&file) && !what.ends_with("flipped") && is_beginning(&rows, &whole),
                "{name}, {what}: something else is served"
            ),
        };
        let size = content.len() as u64;
        for place in (0..PLACES).map(|n| (size - 1) * n / (PLACES - 1)) {
            let place = usize::try_from(place).unwrap();
            let mut flipped = content.clone();
            flipped[place] ^= 1 << (place % 8);
            judge(
                &format!("bit {} of byte {place} flipped", place % 8),
                found(dir.path(), &file, Some(&flipped)),
            );
            judge(
                &format!("cut at {place}"),
                found(dir.path(), &file, Some(&content[..place])),
            );
        }
        judge("gone", found(dir.path(), &file, None));
    }
    assert!(refused > 20, "{refused} damages were found");
}

/// After a loss of power nothing beside the log knows of its last write.
#[test]
fn a_flipped_bit_in_the_last_write_is_named_and_can_be_cut_off() {
    let dir = tempfile::tempdir().unwrap();
    let open = || RocksEngine::open(dir.path(), &options());
    let engine = open().unwrap();
    engine.write(batch(0), true).unwrap();
    let log = files(dir.path()).into_iter().rfind(|file| is_log(file)).unwrap();
    let (before, at) = (rows(&engine).unwrap(), fs::read(&log).unwrap().len());
    engine.write(batch(1), true).unwrap();
    drop(engine);
    let mut content = fs::read(&log).unwrap();
    *content.last_mut().unwrap() ^= 4;
    fs::write(&log, &content).unwrap();
    for _start in 0..2 {
        let error = open().unwrap_err();
        assert!(matches!(error, EngineError::Damaged { .. }), "{error}");
        let place = format!("byte {at} of {}", log.display());
        assert!(error.to_string().contains(&place), "{error}");
    }
    fs::write(&log, &content[..at]).unwrap();
    assert_eq!(rows(&open().unwrap()).unwrap(), before);
}
