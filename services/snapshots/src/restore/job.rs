//! The phases of one restore. Each can be repeated from its start by another server.

use super::copy::{self, CopyCtx, Progress};
use super::import::{IDLE_TIMEOUT, MARKER_KEY};
use super::rules::Mode;
use super::{COMPLETE_FENCE, Failure, POLL_INTERVAL, Restores, failure_notice, staging_id, working_region};
use crate::checks::{self, Depth};
use crate::contents::Contents;
use bytes::Bytes;
use hanse_api::Reason;
use hanse_api::fleet::internal::StagingSpace;
use hanse_api::fleet::{HostFence, StoreLimits, TenantStore};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::services::restore::{RESTORED_KEY, RestorePhase, RestoreStatus};
use hanse_api::services::snapshot::{Snapshot, SnapshotPhase, SnapshotTrigger};
use hanse_api::services::snapshot_rules::{self, check_version};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::virtual_cluster_instance::store_limits;
use hanse_controller::{ObjectRef, StepCtx, StepError, StepOutcome, key_of};
use hanse_state::objects::{ObjectError, Op, Stored, retry_on_conflict};
use hanse_state::pb::command::SpaceState;
use hanse_state::{Access, GroupId, StoreError};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Time limit of reading the snapshot, including the wait for a turn and for the placement of a clone.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// Time limit of the upload of a backup that keeps making progress.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(6 * 3600);
/// Time that the host has to stop the control plane.
const STOP_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// Time limit of the safety snapshot.
const SAVE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
/// Interval between updates of the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

impl From<ObjectError> for Failure {
    fn from(error: ObjectError) -> Self {
        Self::Retry(error.into())
    }
}

/// Takes the next step for the tenant cluster `key`.
pub(super) async fn advance(restores: &Restores, ctx: &StepCtx, key: &ObjectRef) -> Result<StepOutcome, StepError> {
    let stores = ctx.objects.api::<TenantStore>().within(&key.namespace);
    let tenants = ctx.objects.api::<VirtualClusterInstance>().within(&key.namespace);
    // In this order, a staging key space without an active restore belongs to one that has ended.
    let mut store = stores.get_opt(&key.name).await?;
    let tenant = tenants.get_opt(&key.name).await?.map(|tenant| tenant.object);

    let mut pinned = Box::new(ctx.clone());
    if let Some(store) = &store {
        pinned.tenants = ctx.tenants.in_group(GroupId(store.spec.group_id()));
    }
    let ctx = &*pinned;

    let restore = tenant.as_ref().and_then(|tenant| tenant.status.restore.clone());
    let restore = restore.filter(|restore| restore.is_active());
    let needed = restore.as_deref().map(staging_id);
    if let Some(store) = &mut store
        && let Some(unused) = store.spec.staging.take_if(|space| Some(&space.id) != needed.as_ref())
    {
        ctx.tenants
            .drop_space(&unused.id)
            .await
            .map_err(StepError::TenantStore)?;
        return ctx.commit(vec![store.update()?]).await;
    }

    let Some((tenant, restore)) = tenant.zip(restore) else {
        return Ok(StepOutcome::Converged);
    };
    let job = Box::new(Job {
        restores,
        ctx,
        copy: CopyCtx::from(ctx),
        key,
        staging: Access::tenant(staging_id(&restore)),
        target: Access::tenant(&*tenant.metadata.uid),
        store: store.filter(|store| store.spec.tenant == tenant.metadata.uid),
        tenant,
        restore,
    });

    match job.run_phase().await {
        Ok(outcome) => Ok(outcome),
        Err(Failure::Retry(error)) => Err(error),
        Err(Failure::Fatal(problem)) => Box::pin(job.fail(&problem)).await,
    }
}

/// Returns the reason to give up a restore that has been in its phase for `elapsed`.
fn abort_reason(tenant: &VirtualClusterInstance, restore: &RestoreStatus, elapsed: Duration) -> Option<&'static str> {
    match restore.phase {
        RestorePhase::Replacing | RestorePhase::Completed | RestorePhase::Failed => None,
        _ if tenant.metadata.deletion_timestamp.is_some() => Some("the tenant cluster is being deleted"),
        RestorePhase::Verifying if restore.from_backup => (elapsed > UPLOAD_TIMEOUT)
            .then_some("the backup was not received in time; check the connection and the store group"),
        RestorePhase::Verifying if elapsed > VERIFY_TIMEOUT => {
            Some("the snapshot was not read in time; check its storage, and the tenant cluster's host and store group")
        }
        RestorePhase::Stopping if elapsed > STOP_TIMEOUT => {
            Some("the host did not stop the control plane in time; check that its agent is connected")
        }
        RestorePhase::Saving if elapsed > SAVE_TIMEOUT => {
            Some("the safety snapshot was not taken in time; check the storage, or use --skip-safety-snapshot")
        }
        RestorePhase::Verifying | RestorePhase::Stopping | RestorePhase::Saving => {
            snapshot_rules::unsupported_reason(tenant)
        }
    }
}

/// An active restore, and its objects as they were at the start of the step.
struct Job<'a> {
    restores: &'a Restores,
    ctx: &'a StepCtx,
    copy: CopyCtx,
    key: &'a ObjectRef,
    tenant: VirtualClusterInstance,
    restore: Box<RestoreStatus>,
    /// `None` until a clone is placed.
    store: Option<Stored<TenantStore>>,
    staging: Access,
    target: Access,
}

impl Job<'_> {
    async fn run_phase(&self) -> Result<StepOutcome, Failure> {
        self.check_abort(&self.tenant)?;
        let is_own = working_region(&self.tenant) == Some(self.restores.region.as_str());
        let is_ready = |store: &Stored<TenantStore>| is_own && store.spec.migration.is_none();
        let Some(store) = self.store.clone().filter(is_ready) else {
            return Ok(StepOutcome::Converged);
        };
        match self.restore.phase {
            RestorePhase::Verifying if self.restore.from_backup => Box::pin(self.receive(store)).await,
            RestorePhase::Verifying => Box::pin(self.verify(store)).await,
            RestorePhase::Saving => Box::pin(self.commit(store)).await,
            RestorePhase::Replacing => Box::pin(self.replace(store)).await,
            // The `tenant_lifecycle` controller ends the `Stopping` phase.
            RestorePhase::Stopping | RestorePhase::Completed | RestorePhase::Failed => Ok(StepOutcome::Converged),
        }
    }

    fn check_abort(&self, tenant: &VirtualClusterInstance) -> Result<(), Failure> {
        let elapsed = self.ctx.clock.wall().since(self.restore.phase_started_at);
        abort_reason(tenant, &self.restore, elapsed).map_or(Ok(()), |reason| Err(Failure::Fatal(reason.into())))
    }

    /// Reads the snapshot into the staging key space.
    async fn verify(&self, mut store: Stored<TenantStore>) -> Result<StepOutcome, Failure> {
        let ctx = self.ctx;
        let restore = &self.restore;
        let Some(_turn) = self.restores.take_turn(&self.key.namespace) else {
            return Ok(StepOutcome::Converged);
        };

        let snapshot = self.snapshot(&restore.snapshot).await?;
        let snapshot = snapshot.filter(|found| found.metadata.uid == restore.snapshot_uid);
        let snapshot = snapshot.ok_or_else(|| Failure::Fatal("the snapshot was deleted".to_owned()))?;

        store.spec.staging = Some(StagingSpace {
            id: staging_id(restore),
            committed: false,
        });
        let epoch = self.begin_attempt(&store).await?.cast_unsigned();
        let staging = self.staging.clone().with_epoch(epoch);
        ctx.tenants
            .create(staging.space.tenant(), epoch, StoreLimits::default())
            .await?;

        let staged = Box::pin(self.stage(&snapshot, &staging, &store)).await;
        if let Err(Failure::Fatal(_)) = &staged {
            // If the file is the cause, the next restore must not choose it again.
            let suspects = [Arc::new(snapshot.clone())];
            Box::pin(checks::check(ctx, &self.restores.files, &suspects, Depth::Content)).await?;
        }
        staged?;
        checks::set_phase(ctx, &snapshot, SnapshotPhase::Completed, "").await?;

        // This early check saves the tenant a restart. The one that counts is in `commit`.
        Box::pin(self.admit()).await?;
        let next = if restore.is_clone() {
            RestorePhase::Saving
        } else {
            RestorePhase::Stopping
        };
        Ok(self.enter(next, Vec::new()).await?)
    }

    /// Copies the contents of `snapshot`, or those at the restore's time, into `staging`.
    async fn stage(&self, snapshot: &Snapshot, staging: &Access, store: &TenantStore) -> Result<(), Failure> {
        let progress = Progress::default();
        let origin = copy::Origin {
            tenant: &snapshot.spec.tenant_uid,
            mode: if self.restore.is_clone() {
                Mode::Clone
            } else {
                Mode::InPlace
            },
        };
        let work = async {
            let files = &self.restores.files;
            let clock = self.ctx.clock.as_ref();
            let contents = Contents::open(files, &self.ctx.objects, clock, snapshot, self.restore.at).await?;
            copy::stage(
                &self.copy,
                contents,
                staging,
                &self.target,
                &store.spec,
                origin,
                &progress,
            )
            .await
        };
        self.with_progress(Box::pin(work), &progress, snapshot.status.bytes)
            .await?
    }

    /// Offers the staging key space to the upload of a backup, and commits it once that has filled it.
    async fn receive(&self, mut store: Stored<TenantStore>) -> Result<StepOutcome, Failure> {
        let Some(staging) = &mut store.spec.staging else {
            store.spec.staging = Some(StagingSpace {
                id: staging_id(&self.restore),
                committed: false,
            });
            return Ok(self.ctx.commit(vec![store.update()?]).await?);
        };

        self.wait_for_upload().await?;

        staging.committed = true;
        Ok(self.enter(RestorePhase::Replacing, vec![store.update()?]).await?)
    }

    /// Waits until the staging key space has the whole backup. Fails if it stops growing, or exceeds the limits.
    async fn wait_for_upload(&self) -> Result<(), Failure> {
        let clock = &self.ctx.clock;
        let mut received_bytes = 0;
        let mut deadline = clock.mono() + IDLE_TIMEOUT;
        loop {
            let staged = self.ctx.tenants.describe(self.staging.space.tenant()).await?;
            self.check_limits(&staged)?;
            if staged.fence == COMPLETE_FENCE {
                return Ok(());
            }

            if staged.live_bytes > received_bytes {
                received_bytes = staged.live_bytes;
                deadline = clock.mono() + IDLE_TIMEOUT;
            }
            if staged.is_dropped() || clock.mono() > deadline {
                let problem = "the upload was interrupted or its file was rejected; run `hanse backup restore` again";
                return Err(Failure::Fatal(problem.to_owned()));
            }

            clock.sleep(POLL_INTERVAL).await;
            let tenant = self.reload().await?;
            self.check_abort(&tenant)?;
        }
    }

    /// Waits for the safety snapshot, and then makes the staged data the tenant's.
    async fn commit(&self, mut store: Stored<TenantStore>) -> Result<StepOutcome, Failure> {
        if !Box::pin(self.is_saved()).await? {
            return Ok(StepOutcome::Converged);
        }

        copy::keep_machines(&self.copy, &self.staging, &self.target).await?;
        if self.tenant.status.helm.is_some() {
            copy::put(&self.copy, &self.staging, RESTORED_KEY.into(), Bytes::new()).await?;
        }

        let Some(mut ops) = Box::pin(self.admit()).await? else {
            return Ok(StepOutcome::Converged);
        };

        let id = staging_id(&self.restore);
        self.ctx.tenants.set_fence(&id, HostFence::at(COMPLETE_FENCE)).await?;

        store.spec.staging = Some(StagingSpace { id, committed: true });
        ops.push(store.update()?);
        Ok(self.enter(RestorePhase::Replacing, ops).await?)
    }

    /// Copies the staged data over the tenant's. A new host epoch fences earlier attempts and control planes.
    async fn replace(&self, mut store: Stored<TenantStore>) -> Result<StepOutcome, Failure> {
        let staged = self.ctx.tenants.describe(self.staging.space.tenant()).await?;
        if staged.fence != COMPLETE_FENCE {
            let problem = "the store group has lost the data of this restore in a repair or a recovery";
            return Err(Failure::Fatal(problem.to_owned()));
        }

        // Under a running control plane, a second copy would undo the writes since the first.
        let is_running = !self.restore.stops_tenant();
        let is_copied = is_running && Box::pin(self.is_copied()).await?;
        if is_running && !is_copied {
            store = Box::pin(self.close(&store)).await?;
        }

        store.spec.epochs.advance();
        self.begin_attempt(&store).await?;
        let epoch = store.spec.epochs.current();
        if is_copied {
            // Until this fence, an earlier attempt can still close the key space.
            let fence = store.spec.epochs.fence();
            self.ctx.tenants.set_fence(self.target.space.tenant(), fence).await?;
            if !Box::pin(self.is_copied()).await? {
                return Err(self.conflict().into());
            }
        } else {
            let target = self.target.clone().with_epoch(epoch);
            let progress = Progress::default();
            let work = copy::replace(&self.copy, &self.staging, &staged, &target, &progress);
            self.with_progress(Box::pin(work), &progress, staged.live_bytes)
                .await??;
        }

        let stores = self.ctx.objects.api::<TenantStore>().within(&self.key.namespace);
        let current = stores.get_opt(&self.key.name).await?;
        let current = current.filter(|current| current.spec.epochs.current() == store.spec.epochs.current());
        let mut store = current.ok_or_else(|| self.conflict())?;
        store.spec.staging = Some(StagingSpace {
            id: staging_id(&self.restore),
            committed: false,
        });
        let ops = vec![store.update()?];
        let complete = |restore: &mut RestoreStatus| {
            restore.enter(RestorePhase::Completed, self.ctx.clock.wall());
            // A member whose own restore was replaced must not take this one for it.
            if restore.from_backup {
                restore.message.push_str(" from a backup, not from a snapshot");
            }
        };
        let outcome = self.update_status(&complete, ops).await?;

        self.restores.results.with_label_values(&["completed"]).inc();
        let elapsed = self.ctx.clock.wall().since(self.restore.started_at);
        self.restores.duration.observe(elapsed.as_secs_f64());
        Ok(outcome)
    }

    /// Returns true if the tenant's key space is open, and has the data of this import.
    async fn is_copied(&self) -> Result<bool, StoreError> {
        let staged = copy::get(&self.copy, &self.staging, MARKER_KEY.as_bytes()).await?;
        let found = copy::none_if_closed(copy::get(&self.copy, &self.target, MARKER_KEY.as_bytes()).await)?;
        Ok(found.is_some() && found == staged)
    }

    /// Closes the key space under a running control plane, so that the one of the next epoch never reads the old data.
    /// Returns the current version of `store`.
    async fn close(&self, store: &Stored<TenantStore>) -> Result<Stored<TenantStore>, Failure> {
        // After this commit, only an attempt with a higher epoch can complete, and that fences the write below.
        self.begin_attempt(store).await?;

        // An interrupted move may have raised the fence to the epoch that it announced.
        let epochs = &store.spec.epochs;
        let epoch = epochs.announced().unwrap_or(epochs.current());
        copy::close(&self.copy, &self.target.clone().with_epoch(epoch)).await?;

        let stores = self.ctx.objects.api::<TenantStore>().within(&self.key.namespace);
        let current = stores.get_opt(&self.key.name).await?;
        let current = current.filter(|current| current.spec == store.spec);
        Ok(current.ok_or_else(|| self.conflict())?)
    }

    async fn fail(&self, problem: &str) -> Result<StepOutcome, StepError> {
        let effect = if self.restore.is_clone() {
            "the clone has no data and does not start, so delete it"
        } else if self.restore.phase == RestorePhase::Replacing {
            "restore a snapshot or a backup again"
        } else {
            "the tenant cluster's data is unchanged"
        };

        let change = |restore: &mut RestoreStatus| {
            restore.enter(RestorePhase::Failed, self.ctx.clock.wall());
            restore.message = format!("{problem}; {effect}");
            restore.safety_snapshot.clear();
        };
        let notices = [failure_notice(&self.restore, problem)];
        let events = self.ctx.events();
        let ops = events
            .record(VIRTUAL_CLUSTER_INSTANCES, &self.tenant.metadata, &notices)
            .await?;
        let outcome = self.update_status(&change, ops).await?;

        tracing::warn!(tenant = %self.key, problem, "restore failed");
        self.restores.results.with_label_values(&["failed"]).inc();
        Ok(outcome)
    }

    async fn snapshot(&self, name: &str) -> Result<Option<Snapshot>, StepError> {
        let found = self.ctx.objects.api().within(&self.key.namespace).get_opt(name).await?;
        Ok(found.map(|snapshot| snapshot.object))
    }

    /// Requests the safety snapshot if necessary. Returns true if it has completed, or if none is wanted.
    async fn is_saved(&self) -> Result<bool, Failure> {
        let name = &self.restore.safety_snapshot;
        let id = &self.restore.id;
        if name.is_empty() {
            return Ok(true);
        }

        let Some(snapshot) = self.snapshot(name).await? else {
            let bucket = TenantConfig::of(&self.tenant).snapshots.bucket;
            let now = self.ctx.clock.wall();
            let mut snapshot = snapshot_rules::request(&self.tenant, bucket, SnapshotTrigger::Restore, now, id.clone());
            snapshot.metadata.name.clone_from(name);
            snapshot.spec.description = format!("before restoring {}", self.restore.source());
            let create = Op::put(key_of(&snapshot), &snapshot, None)?;
            self.ctx.commit(vec![create]).await?;
            return Ok(false);
        };

        let problem = match snapshot.status.phase {
            _ if snapshot.metadata.uid != *id => "its name is taken",
            SnapshotPhase::Failed | SnapshotPhase::Unreadable => &snapshot.status.message,
            phase => return Ok(phase.is_finished()),
        };
        Err(Failure::Fatal(format!(
            "the safety snapshot failed: {problem}; to restore without one, use --skip-safety-snapshot"
        )))
    }

    /// Checks the staged data against the tenant's version, limits and quotas. Returns the operations that charge the
    /// quotas, or `None` while the project's usage is not known.
    async fn admit(&self) -> Result<Option<Vec<Op>>, Failure> {
        let ctx = self.ctx;
        let tenant = &self.tenant;
        let config = TenantConfig::of(tenant);
        let version = match tenant.status.kubernetes_version.as_str() {
            "" => config.requested_version(tenant).unwrap_or_default(),
            running => running,
        };
        check_version(&self.restore.kubernetes_version, version).map_err(|error| Failure::Fatal(error.0))?;

        // This read fails unless the staging key space is complete.
        copy::get(&self.copy, &self.staging, RESTORED_KEY.as_bytes()).await?;
        let usage = ctx.tenants.describe(self.staging.space.tenant()).await?;
        self.check_limits(&usage)?;

        let now = ctx.clock.wall();
        match hanse_quota::admit_staged(&ctx.objects, ctx.tenants.as_ref(), self.key, &self.staging, now).await {
            Ok(ops) => Ok(Some(ops)),
            Err(ObjectError::Rejected(status)) if status.reason == Reason::TooManyRequests => Ok(None),
            Err(ObjectError::Rejected(status)) => Err(Failure::Fatal(status.message)),
            Err(error) => Err(error.into()),
        }
    }

    /// Checks the size of the staged data against the limits of the tenant's store.
    fn check_limits(&self, usage: &SpaceState) -> Result<(), Failure> {
        let limits = store_limits(&self.tenant);
        // The snapshot of a full store must fit, although it exceeds the limits.
        let capacity = hanse_state::mvcc::limits::capacity(limits);
        for (unit, field, used, limit, capacity) in [
            ("bytes", "storeBytes", usage.live_bytes, limits.bytes, capacity.bytes),
            ("keys", "storeKeys", usage.live_keys, limits.keys, capacity.keys),
        ] {
            if limit != 0 && used > capacity {
                let [used, limit] = [used, limit].map(|amount| match unit {
                    "bytes" => hanse_api::quantity::format_bytes(amount),
                    _ => format!("{amount} {unit}"),
                });
                return Err(Failure::Fatal(format!(
                    "the data has {used}, but the limit is {limit}; ask an administrator to raise spec.{field}"
                )));
            }
        }
        Ok(())
    }

    /// Runs `work`, and publishes its progress towards `total` bytes. Stops it if the restore must be given up.
    async fn with_progress<T>(&self, work: impl Future<Output = T>, done: &Progress, total: u64) -> Result<T, Failure> {
        let report = async {
            loop {
                self.ctx.clock.sleep(PROGRESS_INTERVAL).await;
                let percent = done.load(Ordering::Relaxed).saturating_mul(100) / total.max(1);
                match Box::pin(self.report(u32::try_from(percent.min(99)).unwrap_or_default())).await {
                    Ok(()) => {}
                    Err(stop @ (Failure::Fatal(_) | Failure::Retry(StepError::Fenced(_)))) => return stop,
                    Err(Failure::Retry(error)) => tracing::debug!(%error, "cannot publish the progress of a restore"),
                }
            }
        };
        tokio::select! {
            result = work => Ok(result),
            failure = report => Err(failure),
        }
    }

    async fn report(&self, percent: u32) -> Result<(), Failure> {
        let mut tenant = self.reload().await?;
        self.check_abort(&tenant)?;
        if let Some(restore) = tenant.status.restore.as_mut().filter(|old| old.percent != percent) {
            restore.percent = percent;
            self.ctx.commit(vec![tenant.update()?]).await?;
        }
        Ok(())
    }

    /// Reads the tenant cluster again. Fails with a conflict unless this restore is still in the same phase and region.
    async fn reload(&self) -> Result<Box<Stored<VirtualClusterInstance>>, StepError> {
        let tenants = self.ctx.objects.api::<VirtualClusterInstance>();
        let found = tenants.within(&self.key.namespace).get_opt(&self.key.name).await?;
        let is_same = |now: &RestoreStatus| now.id == self.restore.id && now.phase == self.restore.phase;
        let found = found.filter(|tenant| tenant.status.restore.as_deref().is_some_and(is_same));
        let found = found.filter(|tenant| working_region(tenant) == working_region(&self.tenant));
        found.map(Box::new).ok_or_else(|| self.conflict())
    }

    fn conflict(&self) -> StepError {
        StepError::Conflict(format!("the restore of {}", self.key))
    }

    /// Stores `store` and resets the progress. Returns the revision, which is higher than that of any earlier attempt.
    async fn begin_attempt(&self, store: &Stored<TenantStore>) -> Result<i64, StepError> {
        let ops = vec![store.update()?];
        match self.update_status(&|restore| restore.percent = 0, ops).await? {
            StepOutcome::Committed(commit) => Ok(commit.revision),
            StepOutcome::Done | StepOutcome::Converged => Err(self.conflict()),
        }
    }

    async fn enter(&self, phase: RestorePhase, ops: Vec<Op>) -> Result<StepOutcome, StepError> {
        let now = self.ctx.clock.wall();
        self.update_status(&|restore| restore.enter(phase, now), ops).await
    }

    /// Commits a change of the restore's status together with `ops`.
    async fn update_status(
        &self,
        change: &(dyn Fn(&mut RestoreStatus) + Sync),
        ops: Vec<Op>,
    ) -> Result<StepOutcome, StepError> {
        let attempts = retry_on_conflict(|| async {
            let mut tenant = match self.reload().await {
                Ok(tenant) => tenant,
                Err(error) => return Ok(Err(error)),
            };
            change(tenant.status.restore.get_or_insert_default());
            let result = self.ctx.commit([ops.clone(), vec![tenant.update()?]].concat()).await;
            match result {
                // Only a change of the tenant cluster is retried. Stale `ops` would fail every time.
                Err(conflict @ StepError::Conflict(_))
                    if self.reload().await.is_ok_and(|now| now.revision != tenant.revision) =>
                {
                    Err(conflict)
                }
                result => Ok(result),
            }
        });
        attempts.await?
    }
}
