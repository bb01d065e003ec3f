//! Takes scheduled backups of the installation (`docs/design/backups.md#storage-and-retention`).
//!
//! The leader of the management group takes them, and the leader of each regional store group takes those of its
//! group. All follow the one BackupSchedule, and the backups in the storage decide whether another one is due. Every
//! server exports their stored status. If two servers overlap after an election, the result is one additional backup.

use super::closed;
use super::online::LiveBackups;
use super::residency::{Bindings, GroupTenants};
use crate::keys::keyring::{SharedKeyring, key_name};
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::backup_schedule::{BACKUP_SCHEDULE_NAME, BackupSchedule, BackupScheduleSpec};
use hanse_api::fleet::backup_status::{
    BackupLocation, BackupSettings, BackupState, BackupStatus, Failure, LatestTenants, RETENTION_FAILED, state_name,
};
use hanse_api::fleet::storage::BUILT_IN;
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::kinds::{BACKUP_STATES, RETAINED_STORES, TENANT_STORES};
use hanse_api::services::retention::{Schedule, ScheduleError};
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_api::{Conditions as _, Timestamp};
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::error_chain;
use hanse_consensus::{GroupId, Node};
use hanse_gateway::BackupStream;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, StoredObject};
use hanse_state::pb::command::Ownership;
use hanse_state::{Store as _, StoreError};
use hanse_storage::backups::{self, Catalog, Contents};
use hanse_storage::{Storage, StorageError, Storages};
use hanse_telemetry::metrics::{self, MetricFamily, Registry, gauge_value, with_label};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Name of the object with the status of the installation's backups.
const OBJECT_NAME: &str = "installation";
/// Interval between reads of the schedule and the status from the local store.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Interval between checks of which servers have the newest backup.
const LOCATE_INTERVAL: Duration = Duration::from_secs(30);
/// Time after the first backup of a series for which it is replaced once its tenants have become ready.
const MAX_START_TIME: Duration = Duration::from_secs(600);
/// The interval doubles with each failure.
const BACKOFF: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(900));
/// Maximum number of tenants in [`LatestTenants`]. Other series keep their last copy of any further ones.
const MAX_PUBLISHED_TENANTS: usize = 10_000;

/// The reason why no backup was stored.
#[derive(Debug, thiserror::Error)]
enum AttemptError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Objects(#[from] ObjectError),
    #[error(transparent)]
    Schedule(#[from] ScheduleError),
    #[error("a project was bound to regions while it began; it is repeated")]
    NewBinding,
}

impl From<AttemptError> for Failure {
    fn from(error: AttemptError) -> Self {
        let reason = match &error {
            AttemptError::Storage(error) => error.reason(),
            AttemptError::Store(_) | AttemptError::Objects(_) | AttemptError::NewBinding => "Interrupted",
            AttemptError::Schedule(_) => "InvalidSchedule",
        };
        let message = format!("the latest backup failed: {}", error_chain(&error));
        Self { reason, message }
    }
}

/// A series of backups: that of the installation, or of one regional store group.
struct Series {
    /// The group whose leader takes them.
    group: GroupId,
    /// The store groups that they contain.
    store_groups: Vec<GroupId>,
    /// Name of the store group, or empty.
    name: String,
    /// Region of the store group, or empty.
    region: String,
    /// Time at which the store group was created.
    created: Option<Timestamp>,
    /// Key of the object with the status.
    key: ObjectKey,
}

impl Series {
    /// Decodes the `stored` state. Without a usable one, a backup has been due since the series was scheduled.
    fn state(&self, stored: Option<&StoredObject>, schedule: &BackupSchedule) -> BackupState {
        let decoded = stored.and_then(|stored| hanse_api::json::from_slice(&stored.value).ok());
        decoded.unwrap_or_else(|| {
            let since = self.created.max(schedule.metadata.creation_timestamp);
            let mut state = BackupState::new(&BACKUP_STATES, "", &self.key.name, LatestTenants::default());
            state.status = BackupStatus::due_at(since.unwrap_or_default());
            state.status.settings = settings(&schedule.spec, "");
            state
        })
    }
}

async fn all_series(objects: &Objects) -> Result<Vec<Series>, ObjectError> {
    let mut installation = Series {
        group: GroupId::MANAGEMENT,
        store_groups: vec![GroupId::TENANTS],
        name: String::new(),
        region: String::new(),
        created: None,
        key: ObjectKey::new(&BACKUP_STATES, "", OBJECT_NAME),
    };
    let mut all = Vec::new();

    let is_established = |group: &StoreGroup| group.status.established;
    for group in objects.api().local().select(is_established).await? {
        let id = GroupId(group.status.id);
        if group.spec.is_regional() {
            all.push(Series {
                group: id,
                store_groups: vec![id],
                name: group.key.name.clone(),
                region: group.spec.region.clone(),
                created: group.metadata.creation_timestamp,
                key: ObjectKey::new(&BACKUP_STATES, "", state_name(&group)),
            });
        } else if id != GroupId::TENANTS {
            installation.store_groups.push(id);
        }
    }

    all.insert(0, installation);
    Ok(all)
}

async fn read_schedule(objects: &Objects) -> Result<Option<BackupSchedule>, ObjectError> {
    let schedules = objects.api::<BackupSchedule>().local();
    let stored = schedules.get_opt(BACKUP_SCHEDULE_NAME).await?;
    Ok(stored.map(|stored| stored.object))
}

fn settings(spec: &BackupScheduleSpec, url: &str) -> BackupSettings {
    BackupSettings {
        url: url.to_owned(),
        schedule: spec.schedule.clone(),
        timezone: spec.timezone.clone(),
        retention_days: spec.retention_days,
        oldest_key: String::new(),
    }
}

/// Returns the statuses in this server's copy of the store, by store group. That of the installation has an empty name.
/// There are none without a schedule.
pub(crate) async fn statuses(objects: &Objects) -> Result<BTreeMap<String, BackupStatus>, ObjectError> {
    let mut statuses = BTreeMap::new();
    let Some(schedule) = read_schedule(objects).await? else {
        return Ok(statuses);
    };

    for series in all_series(objects).await? {
        let stored = objects.get_local(&series.key).await?;
        let state = series.state(stored.as_ref(), &schedule);
        statuses.insert(series.name, state.status);
    }
    Ok(statuses)
}

/// The failed attempts of a series since its last success.
#[derive(Clone, Copy, Default)]
struct Retry {
    failures: u32,
    /// Monotonic time of the next attempt.
    not_before: Duration,
}

/// A backup that has begun, and is not stored yet.
struct StartedFile {
    time: Timestamp,
    contents: Contents,
    stream: BackupStream,
}

/// This server's part in scheduled backups.
pub(crate) struct ScheduledBackups {
    pub(crate) source: Arc<LiveBackups>,
    pub(crate) storages: Storages,
    pub(crate) keyring: SharedKeyring,
    pub(crate) node: Node,
    pub(crate) objects: Objects,
    pub(crate) clock: SharedClock,
}

impl ScheduledBackups {
    /// Takes the backups and exports their metrics, until the future is dropped.
    pub(crate) async fn run(self, registry: Registry) {
        tokio::join!(self.follow_schedule(), self.export_metrics(&registry));
    }

    async fn follow_schedule(&self) {
        let mut retries = BTreeMap::new();
        let mut located_at = self.clock.mono();
        loop {
            self.clock.sleep(CHECK_INTERVAL).await;

            let locates = self.clock.mono() >= located_at + LOCATE_INTERVAL;
            if locates {
                located_at = self.clock.mono();
            }
            if let Err(error) = self.reconcile_all(&mut retries, locates).await {
                tracing::warn!(error = error_chain(&error), "cannot read the schedule of backups");
            }
        }
    }

    /// Takes the backups that are due. If `locates` is true, it also checks where the newest ones are.
    async fn reconcile_all(&self, retries: &mut BTreeMap<GroupId, Retry>, locates: bool) -> Result<(), ObjectError> {
        let Some(schedule) = read_schedule(&self.objects).await? else {
            retries.clear();
            return Ok(());
        };

        let states = self.objects.api_of::<serde_json::Value>(&BACKUP_STATES).local();
        let states = states.select(|_| true).await?;
        let all = all_series(&self.objects).await?;
        if closed::leads(&self.node, GroupId::MANAGEMENT) {
            let is_orphan = |name: &str| all.iter().all(|series| series.key.name != name);
            for state in states.iter().filter(|state| is_orphan(&state.key.name)) {
                self.objects.commit(vec![state.delete()]).await?;
            }
        }

        retries.retain(|group, _| closed::leads(&self.node, *group));
        for series in &all {
            let retry = retries.get(&series.group).copied().unwrap_or_default();
            if !closed::leads(&self.node, series.group) || self.clock.mono() < retry.not_before {
                continue;
            }

            let succeeded = Box::pin(self.reconcile(&schedule, series, locates))
                .await
                .unwrap_or_else(|error| {
                    tracing::warn!(error = error_chain(&error), "cannot update the status of backups");
                    false
                });
            if succeeded {
                retries.remove(&series.group);
            } else {
                let next = Retry {
                    failures: retry.failures.saturating_add(1),
                    not_before: self.clock.mono() + BACKOFF.delay(retry.failures),
                };
                retries.insert(series.group, next);
            }
        }
        Ok(())
    }

    /// Updates the status from the storage if it may be outdated, and takes a backup if one is due. Returns false if
    /// that failed.
    async fn reconcile(&self, schedule: &BackupSchedule, series: &Series, locates: bool) -> Result<bool, ObjectError> {
        let stored = self.objects.get_local(&series.key).await?;
        let mut state = series.state(stored.as_ref(), schedule);

        let storage = self.storage_of(series);
        let settings = BackupSettings {
            oldest_key: key_name(&self.keyring.current().oldest_key_id()),
            ..settings(&schedule.spec, storage.as_ref().map_or("", Storage::url))
        };
        let has_changed = match &storage {
            Ok(storage) if locates && storage.url() == BUILT_IN => {
                let status = &state.status;
                locate(storage, status.latest.as_ref()).await != status.location
                    || locate(storage, status.latest_unbound()).await != status.unbound_location
                    || has_gained_space(storage, status).await
            }
            _ => false,
        };
        let is_outdated =
            has_changed || state.status.settings != settings || state.status.needs_verification(self.clock.wall());
        if !is_outdated && !self.is_due(series, &state).await? {
            return Ok(true);
        }

        state.status.configure(settings, self.clock.wall());
        let outcome = self.attempt(&schedule.spec, series, storage, &mut state).await;
        let succeeded = outcome.is_ok();
        state.status.conclude(outcome, self.clock.wall());
        if let Some(failure) = state.status.failure() {
            let url = &state.status.settings.url;
            tracing::error!(
                url,
                store_group = series.name,
                reason = failure.reason,
                "{}",
                failure.message
            );
        }

        let revision = stored.map(|stored| stored.revision);
        let write = Op::put(series.key.clone(), &state, revision)?;
        self.objects.commit(vec![write]).await?;
        Ok(succeeded)
    }

    fn storage_of(&self, series: &Series) -> Result<Storage, StorageError> {
        if series.group == GroupId::MANAGEMENT {
            return self.storages.default_storage();
        }
        let storage = self.storages.regional_storage(&series.region)?;
        Ok(storage.for_store_group(&series.name))
    }

    /// Returns true if the schedule requires a backup, or if the newest one is worth replacing before that.
    async fn is_due(&self, series: &Series, state: &BackupState) -> Result<bool, ObjectError> {
        let status = &state.status;
        if status.is_due(self.clock.wall()) {
            return Ok(true);
        }
        if status.newest().is_none_or(|newest| newest.is_complete()) {
            return Ok(status.awaits_external_copy() || Box::pin(self.lacks_first_tenant(series, state)).await?);
        }

        // A complete backup can follow an incomplete one.
        let key_spaces = closed::key_spaces(&self.node, &series.store_groups);
        Ok(closed::tenants(&self.objects, &key_spaces).await?.is_empty())
    }

    /// Returns true if a tenant of `series` has started, and the newest backup has none that had. An API server writes
    /// its first keys well before it is ready.
    async fn lacks_first_tenant(&self, series: &Series, state: &BackupState) -> Result<bool, ObjectError> {
        if state.spec.ids.is_empty() {
            let tenants = closed::tenants(&self.objects, &self.filled_key_spaces(series)).await?;
            return Ok(tenants.iter().any(|tenant| has_started(tenant)));
        }

        // A store group that is created for a tenant takes its first backup while that tenant starts.
        let [first] = state.status.backups.as_slice() else {
            return Ok(false);
        };
        if self.clock.wall().since(first.time) > MAX_START_TIME {
            return Ok(false);
        }

        let ids = BTreeSet::from_iter(state.spec.ids.iter().cloned());
        let tenants = closed::tenants(&self.objects, &ids).await?;
        let ready = tenants
            .iter()
            .filter_map(|tenant| tenant.status.conditions.met("Ready"));
        let earliest = ready.map(|condition| condition.last_transition_time).min();

        // The time of a backup has only whole seconds.
        Ok(earliest.is_some_and(|time| time.since(first.time) >= Duration::from_secs(1)))
    }

    /// Returns the IDs of the key spaces that a backup of `series` would certainly have.
    fn filled_key_spaces(&self, series: &Series) -> BTreeSet<String> {
        let stores = series.store_groups.iter().filter_map(|group| self.node.store(*group));
        stores
            .flat_map(|store| store.machine().tenants())
            .filter(|(_, space)| space.ownership() == Ownership::Active && !space.restoring && space.live_keys > 0)
            .map(|(id, _)| id)
            .collect()
    }

    /// Reads the storage, takes a backup if one is due, and applies the retention. Records what is stored in `state`.
    async fn attempt(
        &self,
        spec: &BackupScheduleSpec,
        series: &Series,
        storage: Result<Storage, StorageError>,
        state: &mut BackupState,
    ) -> Result<(), Failure> {
        let schedule = spec.parse_schedule().map_err(AttemptError::from)?;
        let storage = storage.map_err(AttemptError::from)?;
        let mut catalog = Catalog::read(&storage).await.map_err(AttemptError::from)?;
        let rechecked = Box::pin(catalog.recheck(&state.status.backups)).await;
        rechecked.map_err(AttemptError::from)?;
        self.observe(&catalog, &schedule, state);

        // If the newest backup turns out to be damaged, another one becomes due.
        if !self.is_due(series, state).await.map_err(AttemptError::from)? {
            Box::pin(self.inspect(&storage, &mut catalog, &schedule, state)).await?;
        }

        let stored = if self.is_due(series, state).await.map_err(AttemptError::from)? {
            // Only the built-in storage makes copies in other regions.
            let is_copied = storage.url() == BUILT_IN;
            let with_unbound = is_copied && !state.status.has_begun_run(&schedule, self.clock.wall());
            Box::pin(self.back_up(&schedule, series, with_unbound, &mut catalog)).await
        } else {
            Ok(())
        };

        // Retention does not wait for a new backup, so that a shorter one makes space in a full storage.
        let pruned = Box::pin(self.prune(spec, series, &mut catalog)).await;
        let inspected = Box::pin(self.inspect(&storage, &mut catalog, &schedule, state)).await;

        stored.and(inspected)?;
        pruned.map_err(|error| Failure {
            reason: RETENTION_FAILED,
            message: format!("the latest backup succeeded, but old ones cannot be deleted: {error}"),
        })
    }

    /// Records the catalog and its share, and whether its newest complete backup can be read and where it is.
    async fn inspect(
        &self,
        storage: &Storage,
        catalog: &mut Catalog,
        schedule: &Schedule,
        state: &mut BackupState,
    ) -> Result<(), AttemptError> {
        let verified = catalog.verify_latest().await;
        self.observe(catalog, schedule, state);

        state.status.location = locate(storage, state.status.latest.as_ref()).await;
        state.status.unbound_location = locate(storage, state.status.latest_unbound()).await;
        state.status.verified_at = verified?.map(|_| self.clock.wall());

        let share_bytes = backups::share(storage, &state.status.backups).await?;
        state.status.share_bytes = share_bytes;
        Ok(())
    }

    fn observe(&self, catalog: &Catalog, schedule: &Schedule, state: &mut BackupState) {
        state.status.observe(catalog.backups(), schedule, self.clock.wall());
        let tenants = catalog.latest_tenants().iter().take(MAX_PUBLISHED_TENANTS);
        state.spec.ids = tenants.cloned().collect();
    }

    /// Returns the tenants of the regional group of `series`. The installation has no region to keep any in.
    async fn tenants_of(&self, series: &Series) -> Result<GroupTenants, ObjectError> {
        if series.group == GroupId::MANAGEMENT {
            return Ok(GroupTenants::default());
        }
        Box::pin(GroupTenants::read(&self.objects, series.group)).await
    }

    /// Stores the files of one run. The complete one is the last, so the run stays due until all are stored.
    async fn back_up(
        &self,
        schedule: &Schedule,
        series: &Series,
        with_unbound: bool,
        catalog: &mut Catalog,
    ) -> Result<(), AttemptError> {
        if with_unbound && let Some(file) = Box::pin(self.start_unbound(series)).await? {
            Box::pin(self.store(schedule, file, catalog)).await?;
        }

        let file = Box::pin(self.start_complete(series)).await?;
        Box::pin(self.store(schedule, file, catalog)).await
    }

    /// Starts a backup of only the unbound tenants, if they share their group with bound ones. Unlike the complete
    /// backup, it may leave the region.
    async fn start_unbound(&self, series: &Series) -> Result<Option<StartedFile>, AttemptError> {
        let tenants = self.tenants_of(series).await?;
        if tenants.bound.is_empty() || tenants.unbound.is_empty() {
            return Ok(None);
        }

        // The list also keeps out staging key spaces, the regional registry, and tenants that arrive meanwhile.
        let time = self.clock.wall();
        let ids = BTreeSet::from_iter(tenants.unbound.keys().cloned());
        let started = self.source.start_local(series.group, Some(&ids)).await?;

        let bindings = Box::pin(Bindings::read(&self.objects)).await?;
        if tenants.unbound.values().any(|namespace| bindings.is_bound(namespace)) {
            return Err(AttemptError::NewBinding);
        }

        let contents = Contents {
            tenants: started.inventory.complete,
            missing: tenants.bound,
            unbound_only: true,
            region: None,
            revision: started.inventory.revision,
        };
        Ok(Some(StartedFile {
            time,
            contents,
            stream: started.stream,
        }))
    }

    /// Starts a backup of all tenants of `series`.
    async fn start_complete(&self, series: &Series) -> Result<StartedFile, AttemptError> {
        let time = self.clock.wall();

        // A tenant may leave or arrive between either read and the view of the engine.
        let before = self.tenants_of(series).await?;
        let started = self.source.start_local(series.group, None).await?;
        let after = self.tenants_of(series).await?;
        let is_bound = !before.bound.is_empty() || !after.bound.is_empty();

        let key_spaces = BTreeSet::from_iter(started.inventory.closed);
        let missing = closed::tenants(&self.objects, &key_spaces).await?;
        let contents = Contents {
            tenants: started.inventory.complete,
            missing: missing.iter().map(|tenant| closed::full_name(tenant)).collect(),
            unbound_only: false,
            region: is_bound.then(|| series.region.clone()),
            revision: started.inventory.revision,
        };
        Ok(StartedFile {
            time,
            contents,
            stream: started.stream,
        })
    }

    async fn store(&self, schedule: &Schedule, file: StartedFile, catalog: &mut Catalog) -> Result<(), AttemptError> {
        let uptime_seconds = hanse_controller::uptime::read(&self.objects).await?;
        let backup = catalog
            .add(schedule, file.time, uptime_seconds, file.contents, file.stream)
            .await?;
        tracing::info!(
            name = backup.name,
            bytes = backup.size_bytes,
            "stored a scheduled backup"
        );
        Ok(())
    }

    async fn prune(
        &self,
        spec: &BackupScheduleSpec,
        series: &Series,
        catalog: &mut Catalog,
    ) -> Result<(), AttemptError> {
        let elsewhere = self.copies_elsewhere(series).await?;
        let is_needed = |tenant: &str, time: Timestamp| elsewhere.get(tenant).is_some_and(|other| *other <= time);
        Ok(catalog.prune(spec.retention(), is_needed, self.clock.wall()).await?)
    }

    /// Returns each tenant that exists or can be undeleted, with the time of its newest backup in another series than
    /// `own`. That is the Unix epoch if there is none.
    async fn copies_elsewhere(&self, own: &Series) -> Result<BTreeMap<String, Timestamp>, ObjectError> {
        let mut times = BTreeMap::new();
        // A deletion or an undelete changes the kind, so two reads could both miss a tenant.
        for kind in [TENANT_STORES, RETAINED_STORES, TENANT_STORES] {
            let stores = self.objects.api_of::<TenantStore>(&kind).select(|_| true).await?;
            times.extend(
                stores
                    .into_iter()
                    .map(|store| (store.object.spec.tenant, Timestamp::default())),
            );
        }

        let is_other = |state: &BackupState| state.name() != own.key.name;
        for state in self.objects.api_of(&BACKUP_STATES).select(is_other).await? {
            let Some(latest) = &state.status.latest else { continue };
            for id in &state.spec.ids {
                if let Some(time) = times.get_mut(id) {
                    *time = latest.time.max(*time);
                }
            }
        }
        Ok(times)
    }

    async fn export_metrics(&self, registry: &Registry) {
        let (sender, latest) = watch::channel(Vec::new());
        metrics::register_callback(registry, "backups", move || latest.borrow().clone());
        loop {
            match statuses(&self.objects).await {
                Ok(mut statuses) => {
                    let mut all = statuses.remove("").as_ref().map(families).unwrap_or_default();
                    for (name, status) in statuses {
                        all.extend(
                            families(&status)
                                .into_iter()
                                .map(|f| with_label(f, "store_group", &name)),
                        );
                    }
                    sender.send_replace(all);
                }
                Err(error) => tracing::debug!(%error, "cannot read the status of backups"),
            }
            self.clock.sleep(CHECK_INTERVAL).await;
        }
    }
}

/// Returns true if the API server of `tenant`, which has data, is not still writing its first objects.
fn has_started(tenant: &VirtualClusterInstance) -> bool {
    matches!(tenant.status.phase, Phase::Ready | Phase::Unknown) || tenant.status.is_asleep()
}

/// Returns where `backup` is kept, or `None` if there is none or that is unknown.
async fn locate(storage: &Storage, backup: Option<&backups::Backup>) -> Option<BackupLocation> {
    let name = &backup?.name;
    match backups::locate(storage, name).await {
        Ok(location) => Some(location),
        Err(error) => {
            tracing::warn!(name, %error, "cannot find the newest backup");
            None
        }
    }
}

/// Returns true if `status` reports a lack of space that has ended, for example because the limit was raised.
async fn has_gained_space(storage: &Storage, status: &BackupStatus) -> bool {
    if status.shortage().is_none() {
        return false;
    }

    match backups::share(storage, &status.backups).await {
        Ok(share) => share.is_none_or(|bytes| status.can_grow_within(bytes)),
        Err(error) => {
            tracing::warn!(%error, "cannot measure the space for backups");
            false
        }
    }
}

fn families(status: &BackupStatus) -> Vec<MetricFamily> {
    let seconds = |time: Timestamp| time.as_millis() / 1000;
    let latest = status.latest.as_ref();
    vec![
        gauge_value(
            "hanse_backup_failing",
            "Whether the latest scheduled backup is incomplete, or it or its retention failed",
            status.failure().is_some(),
        ),
        gauge_value(
            "hanse_backup_last_success_timestamp_seconds",
            "Unix time of the latest complete scheduled backup, or 0",
            latest.map_or(0, |backup| seconds(backup.time)),
        ),
        gauge_value(
            "hanse_backup_next_timestamp_seconds",
            "Unix time at which the next scheduled backup is or was due",
            seconds(status.next_time),
        ),
        gauge_value(
            "hanse_backup_size_bytes",
            "Size of the latest complete scheduled backup",
            latest.map_or(0, |backup| backup.size_bytes),
        ),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_is_worth_a_backup_once_it_is_ready_or_asleep() {
        let mut tenant: VirtualClusterInstance = serde_json::from_str(r#"{"metadata": {"name": "bank"}}"#).unwrap();
        assert!(!has_started(&tenant));

        tenant.status.phase = Phase::Ready;
        assert!(has_started(&tenant));

        tenant.status.phase = Phase::Sleeping;
        tenant.status.sleep.sleeping_since = Some(Timestamp::default());
        assert!(has_started(&tenant));
    }
}
