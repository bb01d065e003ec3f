//! Serves `/storage`: reports the storages, and tests a new one from the servers before it commits the change.
//! It also deletes single backups.

use super::deletion::{self, unavailable};
use super::peers::{self, Members};
use super::settings::read_settings;
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use hanse_api::fleet::storage::{
    BUILT_IN, ExternalStorage, STORAGE_SETTINGS_NAME, StorageChange, StorageSettings, StorageSettingsObject,
    StorageStatus,
};
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::kinds::STORAGE_SETTINGS;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::clock::timeout;
use hanse_gateway::StorageService;
use hanse_state::objects::{ObjectError, Objects, Op, retry_on_conflict};
use hanse_storage::built_in::BuiltIn;
use hanse_storage::{Chunks, FileSizes, Peer, Storage, StorageDeps, StorageError, Storages};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Name of the service on the Raft port that runs a [`Test`].
const TEST_SERVICE: &str = "storage-test";
/// Time that a test may take. A change needs two, and the client waits for 30 seconds.
const TEST_TIMEOUT: Duration = Duration::from_secs(9);
/// Time in which another server must report its result.
const CALL_TIMEOUT: Duration = Duration::from_secs(11);

/// A test that a server runs with its own network, mounts and cloud identity.
#[derive(Serialize, Deserialize)]
enum Test {
    /// Writes, reads, lists and deletes a file. The result is the ID of the directory.
    Probe(ExternalStorage),
    /// Checks that `new` has every file of `old`. `None` stands for the built-in storage.
    Compare {
        old: ExternalStorage,
        new: Option<ExternalStorage>,
    },
}

/// The result of a test, or the reason why it has failed.
type Outcome = Result<String, String>;

/// Reports and changes the storages.
pub(crate) struct StorageAdmin {
    pub(super) members: Arc<Members>,
    pub(super) built_in: Arc<BuiltIn>,
    pub(super) storages: Storages,
    pub(super) data_dir: PathBuf,
    pub(super) deps: StorageDeps,
}

impl StorageAdmin {
    /// Runs the tests that other servers ask for.
    pub(super) fn serve_members(self: &Arc<Self>) {
        let admin = Arc::downgrade(self);
        peers::serve(&self.members.node, TEST_SERVICE, move |request| {
            let admin = admin.upgrade();
            async move {
                let admin = admin.ok_or_else(peers::stopping)?;
                admin.serve(&request).await
            }
        });
    }

    async fn serve(&self, request: &[u8]) -> Result<Chunks<'static>, StorageError> {
        let test: Test = serde_json::from_slice(request).map_err(malformed)?;
        let outcome = self.run(&test).await;
        let response = serde_json::to_vec(&outcome).map_err(malformed)?;
        Ok(stream::iter([Ok(Bytes::from(response))]).boxed())
    }

    async fn run(&self, test: &Test) -> Outcome {
        let work = async {
            match test {
                Test::Probe(storage) => self.probe(storage).await.map_err(|error| error.to_string()),
                Test::Compare { old, new } => self.compare(old, new.as_ref()).await,
            }
        };
        let outcome = timeout(self.deps.clock.as_ref(), TEST_TIMEOUT, Box::pin(work)).await;
        outcome.unwrap_or_else(|elapsed| Err(StorageError::from(elapsed).to_string()))
    }

    async fn probe(&self, storage: &ExternalStorage) -> Result<String, StorageError> {
        let data_dir = std::path::absolute(&self.data_dir)?;
        if Path::new(&storage.url).starts_with(data_dir) {
            return Err(StorageError::Invalid("the directory must be outside data_dir".into()));
        }

        let storage = Storage::open(storage, self.deps.clone())?;
        storage.probe().await
    }

    async fn compare(&self, old: &ExternalStorage, new: Option<&ExternalStorage>) -> Outcome {
        let mut missing = self.files(old).await?;
        if let Some(new) = new {
            let copied = self.files(new).await?;
            missing.retain(|path, size| copied.get(path) != Some(&*size));
        }

        match missing.first_key_value() {
            Some((path, _)) => Err(format!(
                "the new storage lacks {} file(s) of {}, such as {path}",
                missing.len(),
                old.url
            )),
            None => Ok(String::new()),
        }
    }

    async fn files(&self, storage: &ExternalStorage) -> Result<FileSizes, String> {
        let explain = |error: StorageError| format!("cannot list the files of {}: {error}", storage.url);
        let opened = Storage::open(storage, self.deps.clone()).map_err(explain)?;
        opened.files().await.map_err(explain)
    }

    /// Runs `test` on all `servers` at once, and returns the outcome on each that responds, by name.
    async fn run_on_all(&self, servers: &[Peer], test: &Test) -> BTreeMap<String, Outcome> {
        let mut runs = Vec::new();
        for server in servers {
            runs.push(self.run_on(server, test));
        }

        let mut outcomes = BTreeMap::new();
        for (server, outcome) in servers.iter().zip(join_all(runs).await) {
            match outcome {
                Ok(outcome) => {
                    outcomes.insert(server.name.clone(), outcome);
                }
                Err(error) => tracing::warn!(server = server.name, %error, "a server has not tested the storage"),
            }
        }
        outcomes
    }

    async fn run_on(&self, server: &Peer, test: &Test) -> Result<Outcome, StorageError> {
        if *server == self.members.own {
            return Ok(self.run(test).await);
        }

        let call = self.call(&server.name, test);
        timeout(self.deps.clock.as_ref(), CALL_TIMEOUT, Box::pin(call)).await?
    }

    async fn call(&self, server: &str, test: &Test) -> Result<Outcome, StorageError> {
        let request = serde_json::to_vec(test).map_err(malformed)?;
        let response = self.members.send(server, TEST_SERVICE, request.into()).await?;
        let chunks: Vec<Bytes> = response.try_collect().await?;
        serde_json::from_slice(&chunks.concat()).map_err(malformed)
    }

    /// Returns the servers that use the storage of `region`, which is empty for the installation.
    async fn servers_of(&self, region: &str) -> ApiResult<Vec<Peer>> {
        let mut servers = self.members.list().await?;
        servers.retain(|server| region.is_empty() || server.region == region);
        Ok(servers)
    }

    /// Returns `storage` with the ID of its directory, if it works on every responding server of `region`.
    async fn accept(&self, region: &str, mut storage: ExternalStorage) -> ApiResult<ExternalStorage> {
        storage
            .validate()
            .map_err(|rule| rejection(format!("the URL {rule}")))?;
        storage.directory_id.clear();

        let servers = self.servers_of(region).await?;
        let outcomes = self.run_on_all(&servers, &Test::Probe(storage.clone())).await;
        storage.directory_id = shared_id(region, outcomes).map_err(rejection)?;
        Ok(storage)
    }

    /// Fails unless `new` has the files of `old`, so that a change makes no snapshot or backup unreadable.
    async fn require_copies(
        &self,
        region: &str,
        old: &ExternalStorage,
        new: Option<&ExternalStorage>,
    ) -> ApiResult<()> {
        if new.is_some_and(|new| new.url == old.url && new.directory_id == old.directory_id) {
            return Ok(());
        }

        let test = Test::Compare {
            old: old.clone(),
            new: new.cloned(),
        };
        let servers = self.servers_of(region).await?;
        let outcomes = self.run_on_all(&servers, &test).await;
        if outcomes.values().any(Result::is_ok) {
            return Ok(());
        }

        let problem = outcomes.into_values().find_map(Result::err);
        let problem = problem.unwrap_or_else(|| format!("no server of region {region} can list its files"));
        let remedy = match new {
            Some(_) => "copy all files with their paths first",
            None => "download the backups that you need",
        };
        Err(rejection(format!(
            "{problem}; {remedy}, or use --force to leave them behind, which makes those snapshots and backups \
             unreadable until you set their storage again"
        )))
    }

    async fn relocate(
        &self,
        objects: &Objects,
        region: &str,
        storage: Option<ExternalStorage>,
        force: bool,
    ) -> ApiResult<()> {
        let stored = objects
            .api::<StorageSettingsObject>()
            .get_opt(STORAGE_SETTINGS_NAME)
            .await?;
        let old = stored.and_then(|mut stored| stored.object.spec.external.remove(region));

        let new = match storage {
            Some(storage) => Some(Box::pin(self.accept(region, storage)).await?),
            None => None,
        };
        if let Some(old) = &old
            && !force
        {
            Box::pin(self.require_copies(region, old, new.as_ref())).await?;
        }

        let change = |settings: &mut StorageSettings| -> ApiResult<()> {
            let replaced = match &new {
                Some(new) => settings.external.insert(region.to_owned(), new.clone()),
                None => settings.external.remove(region),
            };
            if replaced != old && replaced != new {
                let message = "the storage was changed meanwhile; see `hanse storage get`, and try again";
                return Err(Box::new(Status::new(Reason::Conflict, message)));
            }
            Ok(())
        };
        update(objects, &change).await
    }

    /// Returns the storage with the backups of the regional `store_group`, or else of the installation.
    async fn storage_of(&self, objects: &Objects, store_group: Option<&str>) -> ApiResult<Storage> {
        let Some(name) = store_group else {
            return self.storages.default_storage().map_err(unavailable);
        };

        let group = objects.api::<StoreGroup>().get_opt(name).await?;
        let Some(group) = group.filter(|group| group.spec.is_regional()) else {
            let message = format!("there is no regional store group {name}");
            return Err(Box::new(Status::new(Reason::NotFound, message)));
        };
        let storage = self
            .storages
            .regional_storage(&group.spec.region)
            .map_err(unavailable)?;
        Ok(storage.for_store_group(name))
    }

    async fn delete_backup(&self, objects: &Objects, store_group: Option<&str>, name: &str) -> ApiResult<()> {
        let storage = self.storage_of(objects, store_group).await?;
        Box::pin(deletion::delete(objects, &storage, name)).await
    }
}

#[async_trait]
impl StorageService for StorageAdmin {
    async fn status(&self) -> ApiResult<StorageStatus> {
        let settings = read_settings(&self.members.objects).await?;
        let servers = self.built_in.statuses().await.map_err(unavailable)?;

        let mut regions = BTreeMap::new();
        for server in &servers {
            regions.insert(server.region.clone(), BUILT_IN.to_owned());
        }
        for (region, storage) in settings.external {
            regions.insert(region, storage.url);
        }

        Ok(StorageStatus {
            url: regions.remove("").unwrap_or_else(|| BUILT_IN.to_owned()),
            regions,
            servers,
        })
    }

    async fn change(&self, objects: &Objects, change: StorageChange) -> ApiResult<()> {
        match change {
            StorageChange::Location { region, storage, force } => self.relocate(objects, &region, storage, force).await,
            StorageChange::BuiltInLimit { bytes } => {
                let change = |settings: &mut StorageSettings| -> ApiResult<()> {
                    settings.built_in_limit_bytes = bytes;
                    Ok(())
                };
                update(objects, &change).await
            }
            StorageChange::DeleteBackup { name, store_group } => {
                Box::pin(self.delete_backup(objects, store_group.as_deref(), &name)).await
            }
        }
    }
}

/// A change of the stored settings.
type Edit<'a> = dyn Fn(&mut StorageSettings) -> ApiResult<()> + Sync + 'a;

async fn update(objects: &Objects, change: &Edit<'_>) -> ApiResult<()> {
    retry_on_conflict(|| Box::pin(try_update(objects, change))).await?;
    Ok(())
}

/// Stores `new` as the settings, without testing them. No server may be running.
pub(crate) async fn replace_settings(objects: &Objects, new: &StorageSettings) -> Result<(), ObjectError> {
    if read_settings(objects).await? == *new {
        return Ok(());
    }

    let change = |settings: &mut StorageSettings| -> ApiResult<()> {
        settings.clone_from(new);
        Ok(())
    };
    try_update(objects, &change).await
}

async fn try_update(objects: &Objects, change: &Edit<'_>) -> Result<(), ObjectError> {
    let api = objects.api::<StorageSettingsObject>();
    let stored = api.get_opt(STORAGE_SETTINGS_NAME).await?;
    let revision = stored.as_ref().map(|stored| stored.revision);

    let mut settings = stored.map(|stored| stored.object.spec).unwrap_or_default();
    change(&mut settings)?;

    let object = StorageSettingsObject::new(&STORAGE_SETTINGS, "", STORAGE_SETTINGS_NAME, settings);
    let write = Op::put(api.key(STORAGE_SETTINGS_NAME), &object, revision)?;
    objects.commit(vec![write]).await?;
    Ok(())
}

/// Returns the ID of the directory from the `outcomes` of the probes in `region`, or why the storage is not accepted.
fn shared_id(region: &str, outcomes: BTreeMap<String, Outcome>) -> Outcome {
    let mut first: Option<(String, String)> = None;
    for (server, outcome) in outcomes {
        let id = outcome.map_err(|problem| format!("server {server} cannot use the storage: {problem}"))?;
        let (first_server, first_id) = first.get_or_insert_with(|| (server.clone(), id.clone()));
        if *first_id != id {
            return Err(format!(
                "the servers {first_server} and {server} have different directories at that path; mount the same file \
                 system on all of them, or use a bucket"
            ));
        }
    }

    let no_server = || format!("region {region} has no server that responds; see `hanse server list`");
    first.map(|(_, id)| id).ok_or_else(no_server)
}

fn rejection(message: String) -> Box<Status> {
    Box::new(Status::new(Reason::BadRequest, message))
}

/// Returns the error for a message between servers. The decoder's own could quote credentials.
fn malformed(_: serde_json::Error) -> StorageError {
    StorageError::Interrupted("a message between the servers is malformed".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn storage_is_accepted_only_if_all_responding_servers_share_it() {
        type IdOrProblem = Result<&'static str, &'static str>;

        let cases: [(&[IdOrProblem], IdOrProblem); 4] = [
            (&[Ok("a"), Ok("a")], Ok("a")),
            (
                &[Ok("a"), Ok("b")],
                Err("the servers s1 and s2 have different directories"),
            ),
            (
                &[Ok(""), Err("denied")],
                Err("server s2 cannot use the storage: denied"),
            ),
            (&[], Err("region eu has no server")),
        ];
        for (probes, expected) in cases {
            let mut outcomes = BTreeMap::new();
            for (index, probe) in probes.iter().enumerate() {
                let outcome = probe.map(str::to_owned).map_err(str::to_owned);
                outcomes.insert(format!("s{}", index + 1), outcome);
            }

            match (shared_id("eu", outcomes), expected) {
                (Ok(id), Ok(expected)) => assert_eq!(id, expected),
                (Err(problem), Err(expected)) => assert!(problem.starts_with(expected), "{problem}"),
                (outcome, _) => panic!("{probes:?}: {outcome:?}"),
            }
        }
    }
}
