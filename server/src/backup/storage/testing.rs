//! Backups in directories, for tests.

use super::directory;
use bytes::Bytes;
use futures::{StreamExt as _, stream};
use hanse_api::Timestamp;
use hanse_api::services::retention::Schedule;
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::seal::{KEY_LEN, Sealer};
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::Objects;
use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
use hanse_storage::backups::{Backup, Catalog, Contents};
use hanse_storage::{Storage, StorageDeps};
use std::fs;
use std::path::Path;
use std::sync::Arc;

/// Returns an empty registry.
pub(crate) fn registry() -> Objects {
    let deps = LocalStoreDeps {
        writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps).unwrap())
}

/// Opens the directory at `path`. All such storages have the same key.
pub(crate) fn open(path: &Path) -> Storage {
    let deps = StorageDeps {
        sealer: Sealer::from_key(&[1; KEY_LEN]).unwrap(),
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    };
    Storage::open(&directory(path).unwrap(), deps).unwrap()
}

/// Stores a complete backup that was taken on `day`.
pub(crate) async fn add_backup(storage: &Storage, day: i64) -> Backup {
    let daily = Schedule::parse("@daily", None).unwrap();
    let time = Timestamp::from_millis((20_000 + day) * 86_400_000);
    let content = stream::iter([Ok(Bytes::from_static(b"data"))]).boxed();

    let mut catalog = Catalog::read(storage).await.unwrap();
    let added = catalog.add(&daily, time, 0, Contents::default(), content);
    Box::pin(added).await.unwrap()
}

/// Changes the file at `path`, but not its size.
pub(crate) fn damage(path: &Path) {
    let mut content = fs::read(path).unwrap();
    *content.last_mut().unwrap() ^= 1;
    fs::write(path, content).unwrap();
}
