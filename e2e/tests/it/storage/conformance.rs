//! The behaviour that the built-in storage, a directory and every kind of bucket must have.

use anyhow::{Result, ensure};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hanse_api::Timestamp;
use hanse_api::services::retention::{Retention, Schedule};
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::seal::Sealer;
use hanse_net::http_client::{Guard, OutboundConfig};
use hanse_storage::backups::{Backup, Catalog, Contents};
use hanse_storage::{ByteStream, Credentials, Storage, StorageDeps, StorageError, Storages, StoredFile};
use hanse_testkit::eventually;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;

/// Size of a file that is uploaded in three parts.
const LARGE: usize = 17 << 20;

/// Returns the dependencies of the installation whose seal key consists of `key`.
pub(crate) fn deps(key: u8) -> StorageDeps {
    StorageDeps {
        sealer: Sealer::from_key(&[key; 32]).unwrap(),
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
    }
}

/// Opens a bucket as a project member, with a secret that is given as `KEY=VALUE` lines.
pub(crate) fn for_project(url: &str, secret: &str, allowed: Option<SocketAddr>) -> Result<Storage, StorageError> {
    let allow = allowed
        .iter()
        .map(|address| address.to_string().parse().unwrap())
        .collect();
    let guard = Guard::new(
        OutboundConfig {
            allow,
            ..OutboundConfig::default()
        },
        SystemClock::shared(),
    );
    let pairs = secret.lines().filter_map(|line| line.split_once('='));
    let secret: BTreeMap<String, &str> = pairs.map(|(key, value)| (key.to_owned(), value)).collect();
    Storages::new(None, guard, deps(1)).for_project(url, &secret)
}

pub(crate) fn data(size: usize) -> Bytes {
    Bytes::from(b"secret data".repeat(size / 11 + 1)).slice(..size)
}

pub(crate) fn content(size: usize) -> ByteStream {
    let all = data(size);
    let starts = (0..size).step_by(300_000);
    stream::iter(starts.map(move |start| Ok(all.slice(start..size.min(start + 300_000))))).boxed()
}

pub(crate) async fn read(storage: &Storage, file: &StoredFile) -> Result<Vec<u8>, StorageError> {
    let chunks = storage.get(file).await?.try_collect::<Vec<Bytes>>().await;
    Ok(chunks
        .map_err(|error| *error.downcast::<StorageError>().unwrap())?
        .concat())
}

#[track_caller]
pub(crate) fn assert_fails<T: Debug>(outcome: Result<T, StorageError>, expected: &str) {
    let message = outcome.expect_err(expected).to_string();
    assert!(message.contains(expected), "{expected:?} is not in {message:?}");
}

/// Runs the suite on an empty location.
pub(crate) async fn run(url: &str, credentials: &Credentials) -> Result<()> {
    let own = deps(1);
    let storage = Storage::for_installation(url, credentials, own.clone())?;
    let foreign = Storage::for_installation(url, credentials, deps(2))?;
    check(&storage, &foreign, &own.sealer).await
}

/// Runs the suite on an empty `storage` with the keys in `sealer`. `foreign` is the same place with other keys.
pub(crate) async fn check(storage: &Storage, foreign: &Storage, sealer: &Sealer) -> Result<()> {
    storage.probe().await?;
    files_round_trip_and_are_deleted(storage).await?;
    only_the_original_file_is_accepted(storage, foreign, sealer).await?;
    interrupted_uploads_leave_nothing(storage).await?;
    retention_deletes_only_own_expired_backups(storage, foreign).await
}

async fn files_round_trip_and_are_deleted(storage: &Storage) -> Result<()> {
    for size in [0, 1, 64 << 10, LARGE] {
        let file = storage.put(&format!("sizes/{size}"), content(size)).await?;
        ensure!(read(storage, &file).await? == data(size), "{size} bytes differ");
    }
    let neighbour = storage.put("sizes2/file", content(1)).await?;
    storage.delete_folder("sizes", Some("sizes/1")).await?;
    assert_eq!(storage.list("sizes").await?, ["1"]);
    storage.verify(&neighbour).await?;
    for _ in 0..2 {
        storage.delete(&neighbour).await?;
        storage.delete_folder("sizes", None).await?;
    }
    assert_fails(storage.verify(&neighbour).await, "missing");
    for path in ["../escape", "/absolute", "a//b", ""] {
        assert_fails(storage.put(path, content(1)).await, "not a valid file path");
    }
    Ok(())
}

async fn only_the_original_file_is_accepted(storage: &Storage, foreign: &Storage, sealer: &Sealer) -> Result<()> {
    let file = storage.put("keys/file", content(5000)).await?;
    sealer.set_keys(&[3; 32], [&[1; 32]])?;
    storage.verify(&file).await?;
    assert_fails(foreign.verify(&file).await, "another installation");
    let redirected = StoredFile {
        path: "keys/other".into(),
        ..file.clone()
    };
    assert_fails(storage.verify(&redirected).await, "was modified");
    for (size, expected) in [(5000, "replaced"), (10, "truncated")] {
        storage.put(&file.path, content(size)).await?;
        assert_fails(storage.verify(&file).await, expected);
    }
    Ok(storage.delete(&file).await?)
}

async fn interrupted_uploads_leave_nothing(storage: &Storage) -> Result<()> {
    let failing = content(LARGE).chain(stream::iter([Err("the source broke".into())]));
    assert_fails(
        storage.put("interrupted/failed", failing.boxed()).await,
        "the source broke",
    );

    let (stalled, is_stalled) = tokio::sync::oneshot::channel();
    let stall = stream::once(async {
        stalled.send(()).unwrap();
        std::future::pending().await
    });
    tokio::select! {
        outcome = storage.put("interrupted/cancelled", content(LARGE).chain(stall).boxed()) => panic!("{outcome:?}"),
        _ = is_stalled => {}
    }
    eventually("the removal of the uploads", async || {
        storage.list("interrupted").await.unwrap().is_empty()
    })
    .await
}

/// Returns the start of a day. Day 0 is 2024-10-04.
pub(crate) fn day(number: i64) -> Timestamp {
    Timestamp::from_millis((20_000 + number) * 86_400_000)
}

/// Stores the backup that a daily schedule takes on a day.
pub(crate) async fn add_backup(storage: &Storage, number: i64, contents: Contents) -> Result<Backup> {
    let daily = Schedule::parse("@daily", None)?;
    let mut catalog = Catalog::read(storage).await?;
    let uptime_seconds = number.unsigned_abs() * 86_400;
    Ok(catalog
        .add(&daily, day(number), uptime_seconds, contents, content(1))
        .await?)
}

/// Applies a retention of two days on a day, while all tenants exist. Returns the readable backups that remain.
pub(crate) async fn prune(storage: &Storage, today: i64) -> Result<Vec<Backup>> {
    let retention = Retention {
        period_days: 2,
        max_count: 10,
    };
    let mut catalog = Catalog::read(storage).await?;
    catalog.prune(retention, |_, _| true, day(today)).await?;

    let mut remaining = Catalog::read(storage).await?.backups();
    remaining.retain(|backup| backup.problem.is_none());
    Ok(remaining)
}

async fn retention_deletes_only_own_expired_backups(storage: &Storage, foreign: &Storage) -> Result<()> {
    let other = add_backup(foreign, 0, Contents::default()).await?;
    let mut own = Vec::new();
    for number in 1..=4 {
        own.push(add_backup(storage, number, Contents::default()).await?);
    }
    let abandoned = storage.put("backups/20241004T000000Z-a.age", content(1)).await?;
    let in_progress = storage.put("backups/20241008T000000Z-b.age", content(1)).await?;
    assert_eq!(prune(storage, 4).await?, own[1..]);
    assert_fails(storage.verify(&abandoned).await, "missing");
    assert_fails(storage.check_size(&abandoned).await, "missing");
    storage.verify(&in_progress).await?;
    storage.check_size(&in_progress).await?;
    assert_eq!(storage.files().await?[&in_progress.path], in_progress.size_bytes);

    // A clock jumps ahead and is corrected. That expires nothing, and the backups stay in their order.
    for number in [400, 4] {
        own.push(add_backup(storage, number, Contents::default()).await?);
        assert_eq!(prune(storage, number).await?, own[1..]);
    }
    assert_eq!(Catalog::read(foreign).await?.backups()[0], other);
    Ok(storage.delete_folder("backups", None).await?)
}
