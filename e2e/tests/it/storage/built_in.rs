//! The built-in storage, on servers that call each other within this process.

use super::conformance::{self, add_backup, assert_fails, content, deps, prune};
use anyhow::{Result, ensure};
use bytes::Bytes;
use hanse_api::fleet::diagnostics::facts::DiskSpace;
use hanse_api::fleet::storage::{CopyCounts, ExternalStorage, StorageSettings};
use hanse_base::clock::SystemClock;
use hanse_net::http_client::{Guard, OutboundConfig};
use hanse_storage::backups::{self, Catalog, Contents, Deletion};
use hanse_storage::built_in::{BuiltIn, MeasureDisk, Peers, Placement, Repair, Rule, UNUSED_GRACE};
use hanse_storage::{Chunks, Peer, Storage, StorageDeps, StorageError, Storages};
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const SERVERS: [&str; 3] = ["eu-1", "eu-2", "us-1"];
const FILE: &str = "snapshots/p-a/uid/file.age";
const DISK: DiskSpace = DiskSpace {
    free_bytes: 1 << 40,
    total_bytes: 1 << 40,
};

fn peer(name: &str) -> Peer {
    Peer {
        name: name.to_owned(),
        region: name[..2].to_owned(),
    }
}

fn two_copies(region: Option<&str>) -> Rule {
    Rule::Keep(Placement {
        copies: 2,
        region: region.map(str::to_owned),
    })
}

/// The servers of an installation, whose files all have one rule.
struct Network {
    dir: PathBuf,
    deps: StorageDeps,
    running: Mutex<BTreeMap<String, Arc<BuiltIn>>>,
    rule: Mutex<Rule>,
}

#[async_trait::async_trait]
impl Peers for Network {
    async fn servers(&self) -> Result<Vec<Peer>, StorageError> {
        Ok(SERVERS.map(peer).into())
    }

    async fn rules(&self, paths: &[String]) -> Result<Vec<Rule>, StorageError> {
        Ok(vec![self.rule.lock().unwrap().clone(); paths.len()])
    }

    async fn call(&self, server: &str, request: Bytes) -> Result<Chunks<'static>, StorageError> {
        let found = self.running.lock().unwrap().get(server).cloned();
        let server = found.ok_or(StorageError::Unreachable("it is down".into()))?;
        server.serve(&request).await
    }
}

impl Network {
    async fn up(dir: &Path, deps: StorageDeps) -> Arc<Self> {
        let network = Arc::new(Self {
            dir: dir.to_owned(),
            deps,
            running: Mutex::default(),
            rule: Mutex::new(two_copies(None)),
        });
        for name in SERVERS {
            network.start(name).await;
        }
        network
    }

    async fn start(self: &Arc<Self>, name: &str) {
        let disk: MeasureDisk = Arc::new(|| Ok(DISK));
        let peers: Arc<Self> = Arc::clone(self);
        let server = BuiltIn::open(peer(name), self.dir.join(name), disk, peers, self.deps.clone()).await;
        self.running.lock().unwrap().insert(name.to_owned(), server);
    }

    fn stop(&self, name: &str) {
        self.running.lock().unwrap().remove(name);
    }

    fn server(&self, name: &str) -> Arc<BuiltIn> {
        Arc::clone(&self.running.lock().unwrap()[name])
    }

    fn storage(&self, name: &str) -> Storage {
        self.server(name).storage()
    }

    fn set_rule(&self, rule: Rule) {
        *self.rule.lock().unwrap() = rule;
    }

    /// Returns the servers that have `path` on their disks.
    fn holders(&self, path: &str) -> Vec<&'static str> {
        let has_file = |name: &&str| self.dir.join(name).join(path).exists();
        SERVERS.into_iter().filter(has_file).collect()
    }

    /// Runs a repair on the server `name`, and returns what is left.
    async fn repair(&self, name: &str) -> Result<Option<CopyCounts>> {
        let server = self.server(name);
        Repair::new(Arc::clone(&server)).run(Duration::ZERO).await?;
        Ok(server.copies())
    }
}

#[tokio::test]
async fn built_in_storage_conforms() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let own = Network::up(dir.path(), deps(1)).await;
    let foreign = Network::up(dir.path(), deps(2)).await;
    conformance::check(&own.storage("eu-1"), &foreign.storage("eu-2"), &own.deps.sealer).await
}

#[tokio::test]
async fn file_survives_a_lost_or_damaged_copy_and_gets_a_new_one() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::up(dir.path(), deps(1)).await;
    let file = network.storage("eu-1").put(FILE, content(1 << 20)).await?;
    assert_eq!(network.holders(FILE), ["eu-1", "us-1"]);

    // While a server is down, its files are not known to be lost.
    network.stop("eu-1");
    fs::remove_dir_all(dir.path().join("eu-1"))?;
    let reader = network.storage("eu-2");
    reader.verify(&file).await?;
    network.stop("us-1");
    assert_fails(reader.check_size(&file).await, "may have the file");

    network.start("us-1").await;
    assert_eq!(network.repair("us-1").await?, Some(CopyCounts::default()));
    assert_eq!(network.holders(FILE), ["eu-2", "us-1"]);

    // A damaged copy is deleted only once an intact one has been found.
    fs::write(dir.path().join("eu-2").join(FILE), "damaged")?;
    reader.check_size(&file).await?;
    network.stop("us-1");
    assert_fails(reader.verify(&file).await, "modified");
    assert_eq!(network.holders(FILE), ["eu-2", "us-1"]);
    network.start("us-1").await;
    Ok(reader.verify(&file).await?)
}

#[tokio::test]
async fn copy_returns_to_its_region_when_its_project_is_bound() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::up(dir.path(), deps(1)).await;
    network.storage("eu-1").put(FILE, content(1)).await?;
    network.set_rule(two_copies(Some("eu")));
    assert_fails(network.storage("us-1").put("a/b", content(1)).await, "must stay in");

    network.stop("eu-1");
    network.stop("eu-2");
    let alone = CopyCounts { single: 1, lacking: 1 };
    assert_eq!(network.repair("us-1").await?, Some(alone));
    assert_eq!(network.holders(FILE), ["eu-1", "us-1"]);

    network.start("eu-2").await;
    network.repair("us-1").await?;
    assert_eq!(network.holders(FILE), ["eu-1", "eu-2"]);
    Ok(())
}

#[tokio::test]
async fn server_that_missed_a_deletion_neither_keeps_nor_spreads_the_file() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::up(dir.path(), deps(1)).await;
    let storage = network.storage("eu-1");
    let file = storage.put(FILE, content(1)).await?;
    let mut all = Vec::new();
    for number in 1..=4 {
        all.push(add_backup(&storage, number, Contents::default()).await?);
    }

    network.stop("us-1");
    storage.delete(&file).await?;
    assert_eq!(prune(&storage, 4).await?, all[1..]);

    // Retention deletes the backup again.
    network.start("us-1").await;
    assert_eq!(Catalog::read(&storage).await?.backups(), all);
    assert_eq!(prune(&storage, 4).await?, all[1..]);

    network.set_rule(Rule::Delete);
    let mut repair = Repair::new(network.server("us-1"));
    repair.run(UNUSED_GRACE).await?;
    assert_eq!(network.holders(FILE), ["us-1"]);
    repair.run(2 * UNUSED_GRACE).await?;
    ensure!(network.holders(FILE).is_empty());
    Ok(())
}

#[tokio::test]
async fn full_server_rejects_the_new_file_and_keeps_the_others() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::up(dir.path(), deps(1)).await;
    let storage = network.storage("eu-1");
    network.server("eu-1").set_limit(Some(4 << 20));
    let first = storage.put(FILE, content(600_000)).await?;

    let second = "snapshots/p-a/other/file.age";
    assert_fails(storage.put(second, content(600_000)).await, "of this project");
    assert_fails(storage.put("backups/big", content(4 << 20)).await, "may use only 4 MiB");
    ensure!(network.holders(second).is_empty());
    storage.verify(&first).await?;

    // Another server takes the place of a full one.
    network.server("us-1").set_limit(Some(1));
    storage.put("snapshots/p-b/uid/file.age", content(600_000)).await?;
    assert_eq!(network.holders("snapshots/p-b/uid/file.age"), ["eu-1", "eu-2"]);
    assert_eq!(
        network.repair("eu-1").await?,
        Some(CopyCounts { single: 0, lacking: 1 })
    );
    Ok(())
}

#[tokio::test]
async fn series_is_thinned_out_so_that_the_next_backup_fits() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::up(dir.path(), deps(1)).await;
    let storage = network.storage("eu-1");
    let first = add_backup(&storage, 1, Contents::default()).await?;
    let server = network.server("eu-1");
    let one_backup = server.usage().await?.used_bytes;
    server.set_limit(Some(10 * one_backup));

    // All are within the period and the count of the retention, which would keep ten.
    for _ in 0..15 {
        let newest = add_backup(&storage, 1, Contents::default()).await?;
        let remaining = prune(&storage, 1).await?;
        assert_eq!(remaining.first(), Some(&first));
        assert_eq!(remaining.last(), Some(&newest));
    }

    let remaining = prune(&storage, 1).await?;
    let bytes: u64 = remaining.iter().map(|backup| backup.size_bytes).sum();
    let share = backups::share(&storage, &remaining).await?;
    ensure!(remaining.len() > 3 && Some(bytes) <= share, "{remaining:?}");

    // A backup that does not fit displaces none.
    assert_fails(storage.put("backups/big", content(4 << 20)).await, "may use only");
    assert_eq!(prune(&storage, 1).await?, remaining);
    Ok(())
}

#[tokio::test]
async fn any_backup_can_be_deleted_except_the_only_readable_one() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::up(dir.path(), deps(1)).await;
    let storage = network.storage("eu-1");
    let mut names = Vec::new();
    for number in 1..=3 {
        names.push(add_backup(&storage, number, Contents::default()).await?.name);
    }

    // Only a read shows this damage.
    let oldest = format!("backups/{}.age", names[0]);
    for server in network.holders(&oldest) {
        let path = dir.path().join(server).join(&oldest);
        fs::write(&path, vec![0; fs::read(&path)?.len()])?;
    }

    for (index, expected) in [
        (2, Deletion::Allowed),
        (2, Deletion::NotFound),
        (1, Deletion::Irreplaceable),
        (0, Deletion::Allowed),
    ] {
        let catalog = Catalog::read(&storage).await?;
        let all = catalog.backups();
        assert_eq!(catalog.check_deletion(&names[index], &all).await?, expected, "{index}");
        if expected == Deletion::Allowed {
            backups::delete(&storage, &names[index]).await?;
        }
    }
    ensure!(network.holders(&oldest).is_empty());
    assert_eq!(Catalog::read(&storage).await?.backups().len(), 1);
    Ok(())
}

#[tokio::test]
async fn series_continues_in_an_external_storage_and_its_earlier_backups_expire() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let network = Network::up(dir.path(), deps(1)).await;
    let guard = Guard::new(OutboundConfig::default(), SystemClock::shared());
    let storages = Storages::new(Some(network.storage("eu-1")), guard, deps(1));
    let mut all = Vec::new();
    for number in 1..=2 {
        all.push(add_backup(&storages.default_storage()?, number, Contents::default()).await?);
    }

    let mut external = ExternalStorage {
        url: dir.path().join("shared").display().to_string(),
        ..ExternalStorage::default()
    };
    external.directory_id = Storage::open(&external, deps(1))?.probe().await?;
    storages.configure(Some(&StorageSettings {
        external: [(String::new(), external.clone())].into(),
        built_in_limit_bytes: None,
    }));
    let storage = storages.default_storage()?;
    for number in 3..=4 {
        all.push(add_backup(&storage, number, Contents::default()).await?);
    }

    assert_eq!(prune(&storage, 4).await?, all[1..]);
    let earlier = backups::locate(&storage, &all[1].name).await?;
    assert_eq!(earlier.to_string(), "on the servers eu-1, us-1");
    assert_eq!(backups::locate(&storage, &all[3].name).await?.url, external.url);

    // A bare mount point is not an empty storage.
    fs::rename(&external.url, dir.path().join("unmounted"))?;
    assert_fails(Catalog::read(&storage).await, "same file system");
    Ok(())
}
