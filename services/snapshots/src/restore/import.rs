//! Imports a backup file into the staging key space of a new restore
//! (docs/design/backups.md#restoring-a-tenant-cluster).
//!
//! The server that receives the file holds no lease. It writes the request, and after that only the staging key space,
//! whose fence tells the controller how the upload has ended. The controller also cleans up after one that just stops.

use super::copy::{self, CopyCtx, Origin, Progress};
use super::rules::Mode;
use super::{COMPLETE_FENCE, Failure, POLL_INTERVAL, failure_notice, staging_id};
use crate::contents::Contents;
use futures::StreamExt as _;
use hanse_api::fleet::{HostFence, StoreLimits, TenantStore, TenantStoreSpec};
use hanse_api::services::restore::{RestorePhase, RestoreStatus};
use hanse_api::services::snapshot_rules::unsupported_reason;
use hanse_api::status::{Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::home;
use hanse_api::tenants::loss::ANY_LOSS;
use hanse_api::tenants::request::TenantRequest;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_controller::{Recorder, StepError};
use hanse_crypto::seal::Sealer;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, retry_on_conflict};
use hanse_state::{Access, GroupId, KeySpaces};
use hanse_storage::ByteStream;
use std::sync::Arc;
use std::time::Duration;

/// Fence of a staging key space while an upload fills it.
const RECEIVING_FENCE: u64 = 1;
/// Key that an import adds with a random value. An open key space with that value has all of the import's data.
pub(super) const MARKER_KEY: &str = "hanse/import";
/// Time without progress after which an upload is given up.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Starts restores from backup files.
pub struct Importer {
    /// Object store of the management group.
    pub objects: Objects,
    /// Key spaces of the tenant clusters.
    pub tenants: Arc<dyn KeySpaces>,
    /// Unseals the keys with which Secrets are encrypted.
    pub sealer: Sealer,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of randomness.
    pub rng: SharedRng,
}

impl Importer {
    /// Starts a restore of the tenant cluster with this `key` and `uid` from `file`, which is an unencrypted backup.
    /// Returns the ID of the restore once the store has the whole file. The call may be cancelled at any time.
    ///
    /// # Errors
    ///
    /// Returns [`ObjectError::Rejected`] if the tenant cluster cannot be restored now, or the file is not an intact
    /// backup of it. Otherwise returns the error of a store.
    pub async fn import(&self, key: &ObjectKey, uid: &str, file: ByteStream) -> Result<String, ObjectError> {
        let restore = Box::pin(self.request(key, uid)).await?;
        let store = Box::pin(self.wait_for_staging(key, &restore)).await?;

        let ctx = CopyCtx {
            tenants: self.tenants.in_group(GroupId(store.group_id())),
            sealer: self.sealer.clone(),
            clock: Arc::clone(&self.clock),
            rng: Arc::clone(&self.rng),
        };
        let staging = staging_id(&restore);
        if let Err(failure) = Box::pin(fill(&ctx, &staging, &store, file)).await {
            // If the controller has ended the restore, its reason is the cause.
            Box::pin(self.require_active(key, &restore)).await?;
            ctx.tenants.drop_space(&staging).await?;
            return Err(upload_error(failure));
        }

        // Even if this returns an error, the restore may go on. From here, only the controller drops the key space.
        if let Err(error) = ctx.tenants.set_fence(&staging, HostFence::at(COMPLETE_FENCE)).await {
            Box::pin(self.require_active(key, &restore)).await?;
            return Err(error.into());
        }
        Ok(restore.id)
    }

    /// Records a new restore in the tenant cluster.
    async fn request(&self, key: &ObjectKey, uid: &str) -> Result<RestoreStatus, ObjectError> {
        let mut restore = RestoreStatus {
            id: self.rng.uuid(),
            from_backup: true,
            started_at: self.clock.wall(),
            ..RestoreStatus::default()
        };
        restore.enter(RestorePhase::Verifying, restore.started_at);

        retry_on_conflict(|| Box::pin(self.submit(key, uid, &restore))).await?;
        Ok(restore)
    }

    /// Makes `restore` that of the tenant cluster, and records the failure of a snapshot's restore that it replaces.
    async fn submit(&self, key: &ObjectKey, uid: &str, restore: &RestoreStatus) -> Result<(), ObjectError> {
        let tenants = self.objects.api::<VirtualClusterInstance>().within(&key.namespace);
        let mut tenant = tenants.get(&key.name).await?;
        if let Some(problem) = blocker(&tenant, uid) {
            return Err(conflict(key, problem));
        }

        let mut ops = Vec::new();
        if let Some(other) = tenant.status.restore.as_deref()
            && other.is_active()
            && !other.from_backup
        {
            let problem = "the restore of a backup has taken its place; restore the snapshot again after that";
            let notices = [failure_notice(other, problem)];
            let events = Recorder::new(&self.objects, &self.clock, &self.rng);
            ops = events.record(key.kind, &tenant.metadata, &notices).await?;
        }

        let request = TenantRequest::Restore {
            restore: Box::new(restore.clone()),
            confirmed_loss: ANY_LOSS.to_owned(),
        };
        home::submit(&mut tenant.object, None, request);
        ops.push(tenant.update()?);
        self.objects.commit(ops).await.map(drop)
    }

    /// Waits until the controller has recorded the staging key space. The tenant's store group and encryption keys do
    /// not change after that.
    async fn wait_for_staging(&self, key: &ObjectKey, restore: &RestoreStatus) -> Result<TenantStoreSpec, ObjectError> {
        let stores = self.objects.api::<TenantStore>().within(&key.namespace);
        let id = staging_id(restore);

        let deadline = self.clock.mono() + IDLE_TIMEOUT;
        while self.clock.mono() < deadline {
            let store = stores.get(&key.name).await?.object.spec;
            if store.staging.as_ref().is_some_and(|staging| staging.id == id) {
                return Ok(store);
            }

            self.require_active(key, restore).await?;
            self.clock.sleep(POLL_INTERVAL).await;
        }

        let problem = "its data is moving or its region does not respond; check `hanse status`, and try again";
        Err(conflict(key, problem))
    }

    /// Fails if `restore` has failed, or another one has replaced it.
    async fn require_active(&self, key: &ObjectKey, restore: &RestoreStatus) -> Result<(), ObjectError> {
        let tenants = self.objects.api::<VirtualClusterInstance>().within(&key.namespace);
        let current = tenants.get(&key.name).await?.object.status.restore;

        match current.filter(|current| current.id == restore.id) {
            None => Err(conflict(key, "another restore has started since")),
            Some(current) if current.phase == RestorePhase::Failed => Err(conflict(key, &current.message)),
            Some(_) => Ok(()),
        }
    }
}

/// Returns the reason why no backup can be imported into `tenant` now. An import replaces a restore that is not
/// committed, because that may wait for a lost host or storage, or for the upload of an interrupted command.
fn blocker(tenant: &VirtualClusterInstance, uid: &str) -> Option<&'static str> {
    if tenant.metadata.uid != uid || tenant.metadata.deletion_timestamp.is_some() {
        return Some("it is being deleted");
    }

    let must_end =
        |other: &RestoreStatus| other.phase == RestorePhase::Replacing || (other.is_clone() && other.is_active());
    match tenant.status.restore.as_deref() {
        Some(other) if must_end(other) => Some("another restore is in progress; wait until it has ended"),
        Some(other) if other.is_clone() && other.holds_tenant() => Some("it is a clone that has failed; delete it"),
        Some(_) | None => unsupported_reason(tenant),
    }
}

/// Creates the key space `staging`, and copies the tenant's part of `file` into it.
async fn fill(ctx: &CopyCtx, staging: &str, store: &TenantStoreSpec, file: ByteStream) -> Result<(), Failure> {
    ctx.tenants
        .create(staging, RECEIVING_FENCE, StoreLimits::default())
        .await?;

    let contents = Contents::of_backup(until_idle(file, Arc::clone(&ctx.clock)), &store.tenant);
    let staging = Access::tenant(staging).with_epoch(RECEIVING_FENCE);
    let target = Access::tenant(store.tenant.as_str());
    let origin = Origin {
        tenant: &store.tenant,
        mode: Mode::Backup,
    };
    copy::stage(ctx, contents, &staging, &target, store, origin, &Progress::default()).await?;

    Ok(copy::put(ctx, &staging, MARKER_KEY.into(), ctx.rng.uuid().into()).await?)
}

/// Ends `file` when its sender stalls, which leaves it truncated.
fn until_idle(file: ByteStream, clock: SharedClock) -> ByteStream {
    let chunks = futures::stream::unfold(file, move |mut file| {
        let clock = Arc::clone(&clock);
        async move {
            let chunk = timeout(clock.as_ref(), IDLE_TIMEOUT, file.next()).await.ok()??;
            Some((chunk, file))
        }
    });
    chunks.fuse().boxed()
}

fn conflict(key: &ObjectKey, problem: &str) -> ObjectError {
    let message = format!("tenant cluster {:?} cannot be restored: {problem}", key.name);
    Status::new(Reason::Conflict, message).into()
}

fn upload_error(failure: Failure) -> ObjectError {
    match failure {
        Failure::Fatal(problem) => Status::new(Reason::BadRequest, problem).into(),
        Failure::Retry(StepError::TenantStore(error)) => error.into(),
        Failure::Retry(error) => Status::new(Reason::InternalError, error.to_string()).into(),
    }
}
