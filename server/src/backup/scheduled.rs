//! Takes scheduled backups of the installation (`docs/design/0059-storage.md`).
//!
//! The leader of the management group takes them, and the leader of each regional store group takes those of its
//! group. Every server exports their stored status. If two servers overlap after an election, the result is one
//! additional backup.

use super::online::LiveBackups;
use crate::config::ServerConfig;
use crate::error::ServerError;
use hanse_api::Timestamp;
use hanse_api::fleet::backup_status::{BackupSettings, BackupStatus, Failure, Outcome};
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::kinds::BACKUP_STATES;
use hanse_api::meta::Object;
use hanse_api::services::retention::{Retention, Schedule};
use hanse_consensus::{GroupId, Node};
use hanse_gateway::{BackupScope, Backups as _};
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::metrics::{self, MetricFamily, Registry, gauge_value, with_label};
use hanse_runtime::supervisor::error_chain;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, StoredObject};
use hanse_state::{Role, Store as _};
use hanse_storage::{Storage, StorageError, Storages, backups};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Name of the object with the status of the installation's backups.
const OBJECT_NAME: &str = "installation";
/// Interval between reads of the status from the local store.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The interval doubles with each failure.
const BACKOFF: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(900));

type BackupState = Object<(), BackupStatus>;

/// A series of backups: that of the installation, or of one regional store group.
struct Series {
    /// The group whose leader takes them.
    group: GroupId,
    /// Name of the store group, or empty.
    name: String,
    /// Region of the store group, or empty.
    region: String,
    /// Key of the object with the status.
    key: ObjectKey,
}

async fn all_series(objects: &Objects) -> Result<Vec<Series>, ObjectError> {
    let is_separate = |group: &StoreGroup| group.spec.is_regional() && group.status.established;
    let groups = objects.api().local().select(is_separate).await?;
    let regional = groups.into_iter().map(|group| Series {
        group: GroupId(group.status.id),
        key: ObjectKey::new(&BACKUP_STATES, "", format!("group-{}", group.status.id)),
        name: group.key.name,
        region: group.object.spec.region,
    });
    let installation = Series {
        group: GroupId::MANAGEMENT,
        key: ObjectKey::new(&BACKUP_STATES, "", OBJECT_NAME),
        name: String::new(),
        region: String::new(),
    };
    Ok(std::iter::once(installation).chain(regional).collect())
}

fn status_in(stored: Option<&StoredObject>) -> Option<BackupStatus> {
    // An undecodable status is replaced after the next backup.
    Some(hanse_api::json::from_slice::<BackupState>(&stored?.value).ok()?.status)
}

/// Returns the statuses in this server's copy of the store, by store group. That of the installation has an empty name,
/// and is absent until its first attempt has ended.
pub(crate) async fn statuses(objects: &Objects) -> Result<BTreeMap<String, BackupStatus>, ObjectError> {
    let mut found = BTreeMap::<String, BackupStatus>::new();
    for series in all_series(objects).await? {
        // A group without any attempt is listed too, so that its missing backups show.
        let missing = found.get("").map(|installation| BackupStatus {
            next_time: installation.next_time,
            ..BackupStatus::default()
        });
        let stored = status_in(objects.get_local(&series.key).await?.as_ref());
        found.extend(stored.or(missing).map(|status| (series.name, status)));
    }
    Ok(found)
}

/// The parsed `[backup]` section, with its storage.
struct Plan {
    settings: BackupSettings,
    schedule: Schedule,
    retention: Retention,
    storage: Storage,
}

/// This server's part in scheduled backups.
pub(crate) struct ScheduledBackups {
    plan: Option<Plan>,
    source: Arc<LiveBackups>,
    storages: Storages,
    node: Node,
    /// Has no author, because the status is not audited.
    objects: Objects,
    clock: SharedClock,
}

impl ScheduledBackups {
    pub(crate) fn new(
        config: &ServerConfig,
        storages: &Storages,
        source: Arc<LiveBackups>,
        node: &Node,
        clock: &SharedClock,
    ) -> Result<Self, ServerError> {
        let mut plan = None;
        if let Some(section) = &config.backup {
            let storage = storages
                .default_storage()
                .map_err(|error| ServerError::component("backups", error))?;
            plan = Some(Plan {
                settings: BackupSettings {
                    url: storage.url().to_owned(),
                    schedule: section.schedule.clone(),
                    timezone: section.timezone.clone(),
                },
                schedule: section
                    .parse_schedule()
                    .map_err(|error| ServerError::component("backups", error))?,
                retention: section.retention(),
                storage,
            });
        }
        Ok(Self {
            plan,
            source,
            storages: storages.clone(),
            node: node.clone(),
            objects: Objects::new(node.management()),
            clock: Arc::clone(clock),
        })
    }

    /// Takes the backups and exports their metrics, until the future is dropped.
    pub(crate) async fn run(self, registry: Registry) {
        tokio::join!(self.follow_schedule(), self.export_metrics(&registry));
    }

    async fn follow_schedule(&self) {
        let mut retries = BTreeMap::new();
        loop {
            self.clock.sleep(CHECK_INTERVAL).await;
            if let Err(error) = self.reconcile_all(&mut retries).await {
                tracing::warn!(error = error_chain(&error), "cannot read the status of backups");
            }
        }
    }

    fn leads(&self, group: GroupId) -> bool {
        self.node
            .store(group)
            .is_some_and(|store| store.status().role == Role::Leader)
    }

    /// Takes the backups that are due. `retries` has the number of failures and the time of the next attempt.
    async fn reconcile_all(&self, retries: &mut BTreeMap<GroupId, (u32, Duration)>) -> Result<(), ObjectError> {
        let states = self
            .objects
            .api_of::<serde_json::Value>(&BACKUP_STATES)
            .local()
            .select(|_| true)
            .await?;
        let all = all_series(&self.objects).await?;
        for state in states {
            let is_used = self.plan.is_some() && all.iter().any(|series| series.key.name == state.key.name);
            if !is_used && self.leads(GroupId::MANAGEMENT) {
                self.objects.commit(vec![state.delete()]).await?;
            }
        }
        let Some(plan) = &self.plan else { return Ok(()) };
        retries.retain(|group, _| self.leads(*group));
        for series in all {
            let (failures, next) = retries.get(&series.group).copied().unwrap_or_default();
            if !self.leads(series.group) || self.clock.mono() < next {
                continue;
            }
            let succeeded = self.reconcile(plan, &series).await.unwrap_or_else(|error| {
                tracing::warn!(error = error_chain(&error), "cannot update the status of backups");
                false
            });
            let retry = (failures + 1, self.clock.mono() + BACKOFF.delay(failures));
            retries.insert(series.group, if succeeded { (0, Duration::ZERO) } else { retry });
        }
        Ok(())
    }

    /// Takes a backup if one is due. Returns false if it failed.
    async fn reconcile(&self, plan: &Plan, series: &Series) -> Result<bool, ObjectError> {
        let key = series.key.clone();
        let stored = self.objects.get_local(&key).await?;
        let revision = stored.as_ref().map(|stored| stored.revision);
        let (scope, storage) = if series.group == GroupId::MANAGEMENT {
            (BackupScope::Everything, Ok(plan.storage.clone()))
        } else {
            let storage = self.storages.regional_storage(&series.region);
            (
                BackupScope::Group(series.group.0),
                storage.map(|storage| storage.for_store_group(&series.name)),
            )
        };
        let settings = BackupSettings {
            url: storage.as_ref().map_or("", Storage::url).to_owned(),
            ..plan.settings.clone()
        };
        let mut status = status_in(stored.as_ref()).unwrap_or_default();
        if !status.is_due(&settings, self.clock.wall()) {
            return Ok(true);
        }
        let attempt = async { self.back_up(plan, scope, &storage?).await }.await;
        let succeeded = attempt.is_ok();
        status.record(
            &settings,
            &plan.schedule,
            attempt.unwrap_or_else(|error| Outcome::Failed(failure(&error))),
            self.clock.wall(),
        );
        if let Some(failure) = status.failure() {
            let (url, store_group) = (&settings.url, &series.name);
            tracing::error!(url, store_group, reason = failure.reason, "{}", failure.message);
        }
        let mut state = BackupState::new(&BACKUP_STATES, "", &key.name, ());
        state.status = status;
        self.objects.commit(vec![Op::put(key, &state, revision)?]).await?;
        Ok(succeeded)
    }

    async fn back_up(&self, plan: &Plan, scope: BackupScope, storage: &Storage) -> Result<Outcome, StorageError> {
        let time = self.clock.wall();
        let content = self.source.create_backup(scope).await;
        let content = content.map_err(|error| StorageError::Interrupted(error_chain(&error)))?;
        let backup = backups::add(storage, time, content).await?;
        tracing::info!(
            name = backup.name,
            bytes = backup.size_bytes,
            "stored a scheduled backup"
        );
        let remaining = backups::prune(storage, plan.retention, &backup).await;
        Ok(Outcome::Stored(backup, remaining.map_err(|error| failure(&error))))
    }

    async fn export_metrics(&self, registry: &Registry) {
        if self.plan.is_none() {
            return;
        }
        // Without a stored status, the backup is due since the start. That reveals a leader without the settings.
        let initial = BackupStatus {
            next_time: self.clock.wall(),
            ..BackupStatus::default()
        };
        let (sender, latest) = watch::channel(Vec::new());
        metrics::register_callback(registry, "backups", move || latest.borrow().clone());
        loop {
            match statuses(&self.objects).await {
                Ok(mut statuses) => {
                    let mut all = families(statuses.remove("").as_ref().unwrap_or(&initial));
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

fn families(status: &BackupStatus) -> Vec<MetricFamily> {
    let seconds = |time: Timestamp| time.as_millis() / 1000;
    let latest = status.latest.as_ref();
    vec![
        gauge_value(
            "hanse_backup_failing",
            "Whether the latest scheduled backup or its retention failed",
            status.failure().is_some(),
        ),
        gauge_value(
            "hanse_backup_last_success_timestamp_seconds",
            "Unix time of the latest scheduled backup, or 0",
            latest.map_or(0, |backup| seconds(backup.time)),
        ),
        gauge_value(
            "hanse_backup_next_timestamp_seconds",
            "Unix time at which the next scheduled backup is or was due",
            seconds(status.next_time),
        ),
        gauge_value(
            "hanse_backup_size_bytes",
            "Size of the latest scheduled backup",
            latest.map_or(0, |backup| backup.size_bytes),
        ),
    ]
}

fn failure(error: &StorageError) -> Failure {
    Failure {
        reason: error.reason(),
        message: error.to_string(),
    }
}
