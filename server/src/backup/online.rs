//! Online backup and restore. A backup streams an engine snapshot from a dedicated thread, as fast as the client
//! reads it. A restore replaces one tenant's key space at a time.

use super::restore_staging::RestoreStaging;
use crate::VERSION;
use crate::keys::keyring::SharedKeyring;
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt as _;
use hanse_consensus::{ConsensusError, GROUPS, Node};
use hanse_gateway::{BackupScope, BackupStream, Backups, PreparedRestore};
use hanse_runtime::BoxError;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_state::backup::{self, BackupError, Header, Scope};
use hanse_state::engine::SharedEngine;
use hanse_state::{Access, KeySpace, Store as _, StoreError};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum number of concurrent backups. Each holds an engine snapshot, which keeps deleted data on disk.
const MAX_CONCURRENT_BACKUPS: usize = 2;
/// Number of chunks to read ahead of the client.
const READ_AHEAD_CHUNKS: usize = 4;
/// Time after which a backup is aborted if the client reads nothing.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Backup and restore service for this server's store.
pub struct LiveBackups {
    node: Node,
    engine: SharedEngine,
    clock: SharedClock,
    keyring: SharedKeyring,
    permits: Arc<Semaphore>,
    staging: RestoreStaging,
}

impl LiveBackups {
    /// Creates the service for the store on `engine`, which `node` replicates. Uploads are stored in `staging`.
    pub fn new(
        node: &Node,
        engine: SharedEngine,
        clock: &SharedClock,
        keyring: &SharedKeyring,
        staging: RestoreStaging,
    ) -> Self {
        Self {
            staging,
            node: node.clone(),
            engine,
            clock: Arc::clone(clock),
            keyring: keyring.clone(),
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT_BACKUPS)),
        }
    }

    /// Starts a backup, which holds one of `permits` until its thread ends.
    pub(crate) async fn stream(
        &self,
        requested_scope: BackupScope,
        permits: &Arc<Semaphore>,
    ) -> Result<BackupStream, StoreError> {
        let permit = Arc::clone(permits).try_acquire_owned();
        let permit = permit.map_err(|_| StoreError::Overloaded)?;
        let scope = match &requested_scope {
            BackupScope::Everything => Scope::Groups(GROUPS.to_vec()),
            BackupScope::Tenant(id) => Scope::Space(KeySpace::from_tenant(id)?),
        };
        self.node.catch_up_all().await.map_err(|error| match error {
            ConsensusError::Store(error) => error,
            other => StoreError::Corrupt(other.to_string()),
        })?;
        if let BackupScope::Tenant(id) = requested_scope {
            self.node.tenants().machine().check_open(&Access::tenant(id))?;
        }
        let header = Header {
            program: VERSION.to_owned(),
            taken_at_millis: self.clock.wall().as_millis(),
            seal_key_id: Bytes::copy_from_slice(&self.keyring.current().newest_key_id()),
            ..Header::default()
        };
        let (sender, receiver) = mpsc::channel(READ_AHEAD_CHUNKS);
        let job = BackupJob {
            engine: Arc::clone(&self.engine),
            clock: Arc::clone(&self.clock),
            runtime: Handle::current(),
            sender,
            _permit: permit,
        };
        // Use a dedicated thread, because a snapshot borrows the engine and a slow client must not block the runtime.
        let thread = std::thread::Builder::new().name("backup".to_owned());
        thread.spawn(move || job.run(header, &scope)).map_err(|error| {
            tracing::error!(%error, "cannot start the backup thread");
            StoreError::Overloaded
        })?;
        let stream = futures::stream::unfold(receiver, |mut receiver| async move {
            let item = receiver.recv().await?;
            Some((item, receiver))
        });
        Ok(stream.boxed())
    }
}

#[async_trait]
impl Backups for LiveBackups {
    async fn create_backup(&self, scope: BackupScope) -> Result<BackupStream, StoreError> {
        self.stream(scope, &self.permits).await
    }

    async fn stage_restore(&self, tenant: &str, file: BackupStream) -> Result<Box<dyn PreparedRestore>, BackupError> {
        let received = self.staging.receive(tenant, file, &self.clock).await?;
        Ok(Box::new(received.into_store(
            &self.node,
            tenant,
            self.keyring.sealer(),
            Arc::clone(&self.clock),
        )))
    }
}

/// One backup in progress. It runs on its own thread and sends chunks to the response stream.
struct BackupJob {
    engine: SharedEngine,
    clock: SharedClock,
    runtime: Handle,
    sender: mpsc::Sender<Result<Bytes, BoxError>>,
    _permit: OwnedSemaphorePermit,
}

impl BackupJob {
    fn run(self, header: Header, scope: &Scope) {
        let snapshot = self.engine.snapshot();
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

    #[expect(clippy::disallowed_methods, reason = "this thread is outside the runtime")]
    fn send(&self, chunk: Result<Bytes, BoxError>) -> Result<(), BackupError> {
        let sent = self
            .runtime
            .block_on(timeout(self.clock.as_ref(), IDLE_TIMEOUT, self.sender.send(chunk)));
        let reason = match sent {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(_)) => "the client disconnected".to_owned(),
            Err(_) => format!("the client read nothing for {} s", IDLE_TIMEOUT.as_secs()),
        };
        Err(BackupError::Io(std::io::Error::other(reason)))
    }
}
