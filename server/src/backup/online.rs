//! Online backup and restore. A backup streams an engine snapshot from a dedicated thread, as fast as the client
//! reads it. The file for a tenant's restore is passed on to the [`Importer`].

use super::{forward, ownership};
use crate::VERSION;
use crate::keys::keyring::SharedKeyring;
use crate::keys::resealing::Record;
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::simulation::{block_on, simulator};
use hanse_consensus::{GROUPS, GroupId, Node};
use hanse_gateway::{BackupScope, BackupStream, Backups};
use hanse_snapshots::Importer;
use hanse_state::backup::copies::{self, Inventory};
use hanse_state::backup::{self, BackupError, Header, Scope};
use hanse_state::engine::{Reader, SharedEngine};
use hanse_state::objects::{ObjectError, ObjectKey, Objects};
use hanse_state::{Access, KeySpace, Store, StoreError};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// Maximum number of concurrent backups. Each holds an engine snapshot, which keeps deleted data on disk.
const MAX_CONCURRENT_BACKUPS: usize = 2;
/// Number of chunks to read ahead of the client.
const READ_AHEAD_CHUNKS: usize = 4;
/// Time after which a backup is aborted if the client reads nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of attempts to start a backup while a key space changes its group.
const MAX_ATTEMPTS: u32 = 20;
/// Delay between these attempts.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum number of concurrent backups for other servers.
const MAX_FORWARDED_BACKUPS: usize = 8;

/// A backup that is being taken.
pub(super) struct StartedBackup {
    pub(super) stream: BackupStream,
    /// The key spaces in it. It is empty for the backup of one tenant.
    pub(super) inventory: Inventory,
}

/// Backup and restore service for this server's store.
pub struct LiveBackups {
    node: Node,
    engine: SharedEngine,
    clock: SharedClock,
    keyring: SharedKeyring,
    permits: Arc<Semaphore>,
    importer: Importer,
}

impl LiveBackups {
    /// Creates the service for the store on `engine`, which `node` replicates.
    pub fn new(
        node: &Node,
        engine: SharedEngine,
        clock: &SharedClock,
        keyring: &SharedKeyring,
        importer: Importer,
    ) -> Self {
        Self {
            importer,
            node: node.clone(),
            engine,
            clock: Arc::clone(clock),
            keyring: keyring.clone(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_BACKUPS)),
        }
    }

    /// Takes backups for the servers that have no replica of a group.
    pub(crate) fn serve_members(self: &Arc<Self>) {
        let backups = Arc::downgrade(self);
        let permits = Arc::new(Semaphore::new(MAX_FORWARDED_BACKUPS));
        forward::serve(&self.node, move |group, scope| {
            let backups = backups.upgrade();
            let permit = acquire(&permits);
            async move {
                let started = backups
                    .ok_or(StoreError::Stopped)?
                    .start(group, &scope, None, permit?)
                    .await?;
                Ok(started.stream)
            }
        });
    }

    /// Starts a backup, which holds one of `permits` until its thread ends.
    pub(crate) async fn stream(
        &self,
        scope: BackupScope,
        permits: &Arc<Semaphore>,
    ) -> Result<BackupStream, StoreError> {
        let permit = acquire(permits)?;
        let mut attempts = 0;
        loop {
            self.node.management().linearize().await?;
            let group = match &scope {
                BackupScope::Everything => GroupId::MANAGEMENT,
                BackupScope::Group(id) => GroupId(*id),
                BackupScope::Tenant(id) => self.group_of(id).await?,
            };

            if self.node.store(group).is_none() {
                return forward::fetch(&self.node, group, &scope).await.map_err(|error| {
                    tracing::warn!(%group, %error, "cannot fetch a backup of a store group");
                    StoreError::NoLeader
                });
            }

            attempts += 1;
            match self.start(group, &scope, None, Arc::clone(&permit)).await {
                Err(StoreError::NotOwner(_)) if attempts < MAX_ATTEMPTS => self.clock.sleep(RETRY_DELAY).await,
                started => return Ok(started?.stream),
            }
        }
    }

    /// Starts a backup of a group that this server has a replica of. For the management group, it is a full backup.
    /// That of a regional group can be limited to the key spaces with the IDs in `only`.
    pub(super) async fn start_local(
        &self,
        group: GroupId,
        only: Option<&BTreeSet<String>>,
    ) -> Result<StartedBackup, StoreError> {
        let scope = if group == GroupId::MANAGEMENT {
            BackupScope::Everything
        } else {
            BackupScope::Group(group.0)
        };
        let permit = acquire(&self.permits)?;
        self.node.management().linearize().await?;

        for _ in 1..MAX_ATTEMPTS {
            match self.start(group, &scope, only, Arc::clone(&permit)).await {
                Err(StoreError::NotOwner(_)) => self.clock.sleep(RETRY_DELAY).await,
                started => return started,
            }
        }
        self.start(group, &scope, only, permit).await
    }

    async fn group_of(&self, tenant: &str) -> Result<GroupId, StoreError> {
        let objects = Objects::new(self.node.management());
        let is_own = |store: &TenantStore| store.spec.tenant == tenant;
        let found = objects.api().local().select(is_own).await.map_err(object_error)?;
        let group = found.first().map(|store| GroupId(store.spec.group_id()));
        group.ok_or_else(|| StoreError::NotOwner(tenant.to_owned()))
    }

    /// Returns the replica of `group`, once it has every acknowledged write.
    async fn caught_up(&self, group: GroupId) -> Result<Arc<dyn Store>, StoreError> {
        let store = self.node.store(group).ok_or(StoreError::NoLeader)?;
        store.linearize().await?;
        Ok(store)
    }

    /// Checks that a tenant's data may pass through this server, and into the current replicas of its group. A
    /// repaired group can still be on other servers than its own.
    async fn check_residency(&self, tenant: &str) -> Result<(), ObjectError> {
        let id = self.group_of(tenant).await?;
        let groups = ownership::store_groups(self.engine.as_ref()).map_err(store_error)?;
        let Some(group) = groups.iter().find(|group| group.status.id == id.0) else {
            return Ok(());
        };

        let members = self.node.group_membership(id).unwrap_or_default().members;
        if !members.is_empty() && members.values().all(|info| group.spec.has_member(&info.member.name)) {
            return Ok(());
        }

        let name = group.name();
        let message = format!(
            "only a server of store group {name} can restore this tenant cluster: wait until `hanse store-group get \
             {name}` lists only its own servers, and log in to one of them"
        );
        Err(Status::new(Reason::BadRequest, message).into())
    }

    /// Starts a backup from this server's replicas. [`StoreError::NotOwner`] means that a key space is moving.
    async fn start(
        &self,
        group: GroupId,
        requested: &BackupScope,
        only: Option<&BTreeSet<String>>,
        permit: Permit,
    ) -> Result<StartedBackup, StoreError> {
        // A key that is retired by now is in none of the data that is read below.
        let record = Record::read_local(&Objects::new(self.node.management())).await;
        let record = record.map_err(object_error)?;

        let store = self.caught_up(group).await?;
        let scope = match requested {
            BackupScope::Everything => {
                let groups = everywhere(&ownership::store_groups(self.engine.as_ref()).map_err(store_error)?);
                let waits = Vec::from_iter(groups.iter().map(|group| self.caught_up(*group)));
                futures::future::try_join_all(waits).await?;
                Scope::Groups(groups)
            }
            BackupScope::Group(_) => match only {
                Some(ids) => Scope::Tenants(group, ids.clone()),
                None => Scope::Groups(vec![group]),
            },
            BackupScope::Tenant(id) => {
                store.machine().check_open(&Access::tenant(id.as_str()))?;
                Scope::Space(group, KeySpace::from_tenant(id)?)
            }
        };

        let keyring = self.keyring.current();
        let header = Header {
            program: VERSION.to_owned(),
            taken_at_millis: self.clock.wall().as_millis(),
            seal_key_id: Bytes::copy_from_slice(&keyring.newest_key_id()),
            oldest_seal_key_id: Bytes::copy_from_slice(&record.oldest_key_in_use(&keyring)),
            ..Header::default()
        };

        let (sender, receiver) = mpsc::channel(READ_AHEAD_CHUNKS);
        let job = BackupJob {
            engine: Arc::clone(&self.engine),
            clock: Arc::clone(&self.clock),
            sender,
            _permit: permit,
        };

        let (report, started) = oneshot::channel();
        spawn_backup_thread(move || job.run(header, &scope, report)).map_err(|error| {
            tracing::error!(%error, "cannot start the backup thread");
            StoreError::Overloaded
        })?;
        let inventory = started.await.unwrap_or(Err(StoreError::Stopped))?;

        let stream = futures::stream::unfold(receiver, |mut receiver| async move {
            let item = receiver.recv().await?;
            Some((item, receiver))
        });
        Ok(StartedBackup {
            stream: stream.boxed(),
            inventory,
        })
    }
}

#[async_trait]
impl Backups for LiveBackups {
    async fn create_backup(&self, scope: BackupScope) -> Result<BackupStream, StoreError> {
        self.stream(scope, &self.permits).await
    }

    async fn import(&self, key: &ObjectKey, uid: &str, file: BackupStream) -> ApiResult<String> {
        self.check_residency(uid).await?;
        Ok(self.importer.import(key, uid, file).await?)
    }
}

type Permit = Arc<OwnedSemaphorePermit>;

fn acquire(permits: &Arc<Semaphore>) -> Result<Permit, StoreError> {
    let permit = Arc::clone(permits).try_acquire_owned();
    permit.map(Arc::new).map_err(|_| StoreError::Overloaded)
}

fn object_error(error: ObjectError) -> StoreError {
    match error {
        ObjectError::Store(error) => error,
        other => StoreError::Corrupt(other.to_string()),
    }
}

fn store_error(error: BackupError) -> StoreError {
    match error {
        BackupError::Store(error) => error,
        other => StoreError::Corrupt(other.to_string()),
    }
}

/// Returns the groups of which every server has a replica.
fn everywhere(groups: &[StoreGroup]) -> Vec<GroupId> {
    let mirrored = groups.iter().filter(|group| !group.spec.is_regional());
    GROUPS
        .into_iter()
        .chain(mirrored.map(|group| GroupId(group.status.id)))
        .collect()
}

/// Names the regional groups in `header`, and returns what a backup of `view` contains. Fails if a group or a key space
/// is changing its place.
fn check_complete(view: &dyn Reader, scope: &Scope, header: &mut Header) -> Result<Inventory, BackupError> {
    if matches!(scope, Scope::Space(..)) {
        return Ok(Inventory::default());
    }

    let ids = scope.groups();
    let groups = ownership::store_groups(view)?;
    let mut regional = groups.iter().filter(|group| group.spec.is_regional());
    let is_current = if *ids == everywhere(&groups) {
        header.omitted_groups = regional.map(|group| group.name().to_owned()).collect();
        true
    } else {
        let own = regional.find(|group| *ids == [GroupId(group.status.id)]);
        header.store_group = own.map(|group| group.name().to_owned()).unwrap_or_default();
        own.is_some()
    };

    if !is_current || ownership::is_in_transit(view, ids)? {
        return Err(StoreError::NotOwner(String::new()).into());
    }

    let mut inventory = copies::inventory(view, ids)?;
    inventory.complete.retain(|tenant| scope.includes(tenant));
    inventory.closed.retain(|tenant| scope.includes(tenant));
    Ok(inventory)
}

/// Runs `work` on a dedicated thread, because a snapshot borrows the engine and a slow client must not block the
/// async runtime.
fn spawn_backup_thread(work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    if let Some(simulator) = simulator() {
        simulator.spawn_blocking(Box::new(work));
        return Ok(());
    }

    let runtime = Handle::current();
    let thread = std::thread::Builder::new().name("backup".to_owned());
    let with_timers = move || {
        let _entered = runtime.enter();
        work();
    };
    thread.spawn(with_timers).map(drop)
}

/// One backup in progress. It runs on its own thread and sends chunks to the response stream.
struct BackupJob {
    engine: SharedEngine,
    clock: SharedClock,
    sender: mpsc::Sender<Result<Bytes, BoxError>>,
    _permit: Permit,
}

impl BackupJob {
    fn run(self, mut header: Header, scope: &Scope, report: oneshot::Sender<Result<Inventory, StoreError>>) {
        let snapshot = self.engine.snapshot();
        let checked = check_complete(snapshot.as_ref(), scope, &mut header).map_err(store_error);
        let is_incomplete = checked.is_err();
        if report.send(checked).is_err() || is_incomplete {
            return;
        }

        let mut bytes = 0;
        let result = backup::take(snapshot.as_ref(), header, scope, &mut |chunk| {
            bytes += chunk.len();
            self.send(Ok(chunk))
        });
        match result {
            Ok(()) => tracing::info!(bytes, "backup sent"),
            Err(error) => {
                tracing::warn!(bytes, %error, "backup aborted");
                // The client may have disconnected.
                self.send(Err(error.into())).ok();
            }
        }
    }

    fn send(&self, chunk: Result<Bytes, BoxError>) -> Result<(), BackupError> {
        let sent = block_on(timeout(self.clock.as_ref(), IDLE_TIMEOUT, self.sender.send(chunk)));
        let reason = match sent {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(_)) => "the client disconnected".to_owned(),
            Err(_) => format!("the client read nothing for {} s", IDLE_TIMEOUT.as_secs()),
        };
        Err(BackupError::Io(std::io::Error::other(reason)))
    }
}
