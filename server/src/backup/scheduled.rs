//! Takes scheduled backups of the installation (`docs/design/0059-storage.md`).
//!
//! The leader of the management group takes them, and every server exports their stored status. If two servers overlap
//! after an election, the result is one additional backup.

use super::online::LiveBackups;
use crate::config::ServerConfig;
use crate::error::ServerError;
use hanse_api::Timestamp;
use hanse_api::fleet::backup_status::{BackupSettings, BackupStatus, Failure, Outcome};
use hanse_api::kinds::BACKUP_STATES;
use hanse_api::meta::Object;
use hanse_api::services::retention::{Retention, Schedule};
use hanse_consensus::Node;
use hanse_gateway::{BackupScope, Backups as _};
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::metrics::{self, MetricFamily, Registry, gauge_value};
use hanse_runtime::supervisor::error_chain;
use hanse_state::Role;
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, StoredObject};
use hanse_storage::{Storage, StorageError, Storages, backups};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Name of the only object of its kind.
const OBJECT_NAME: &str = "installation";
/// Interval between reads of the status from the local store.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// The interval doubles with each failure.
const BACKOFF: Backoff = Backoff::new(CHECK_INTERVAL, Duration::from_secs(900));

type BackupState = Object<(), BackupStatus>;

fn object_key() -> ObjectKey {
    ObjectKey::new(&BACKUP_STATES, "", OBJECT_NAME)
}

fn status_in(stored: Option<&StoredObject>) -> Option<BackupStatus> {
    // An undecodable status is replaced after the next backup.
    Some(hanse_api::json::from_slice::<BackupState>(&stored?.value).ok()?.status)
}

/// Returns the status in this server's copy of the store. There is none until the first attempt has ended.
pub(crate) async fn status(objects: &Objects) -> Result<Option<BackupStatus>, ObjectError> {
    Ok(status_in(objects.get_local(&object_key()).await?.as_ref()))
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
            objects: Objects::new(node.management()),
            clock: Arc::clone(clock),
        })
    }

    /// Takes the backups and exports their metrics, until the future is dropped.
    pub(crate) async fn run(self, registry: Registry) {
        tokio::join!(self.follow_schedule(), self.export_metrics(&registry));
    }

    async fn follow_schedule(&self) {
        let mut failures = 0;
        loop {
            self.clock.sleep(BACKOFF.delay(failures)).await;
            let succeeded = self.reconcile().await.unwrap_or_else(|error| {
                tracing::warn!(error = error_chain(&error), "cannot update the status of backups");
                false
            });
            failures = if succeeded { 0 } else { failures + 1 };
        }
    }

    /// Takes a backup if one is due. Returns false if it failed.
    async fn reconcile(&self) -> Result<bool, ObjectError> {
        if self.objects.store().status().role != Role::Leader {
            return Ok(true);
        }
        let key = object_key();
        let stored = self.objects.get_local(&key).await?;
        let revision = stored.as_ref().map(|stored| stored.revision);
        let Some(plan) = &self.plan else {
            if let Some(expected) = revision {
                self.objects.commit(vec![Op::Delete { key, expected }]).await?;
            }
            return Ok(true);
        };
        let mut status = status_in(stored.as_ref()).unwrap_or_default();
        if !status.is_due(&plan.settings, self.clock.wall()) {
            return Ok(true);
        }
        let attempt = self.back_up(plan).await;
        let succeeded = attempt.is_ok();
        status.record(
            &plan.settings,
            &plan.schedule,
            attempt.unwrap_or_else(|error| Outcome::Failed(failure(&error))),
            self.clock.wall(),
        );
        if let Some(failure) = status.failure() {
            tracing::error!(url = plan.settings.url, reason = failure.reason, "{}", failure.message);
        }
        let mut state = BackupState::new(&BACKUP_STATES, "", OBJECT_NAME, ());
        state.status = status;
        self.objects.commit(vec![Op::put(key, &state, revision)?]).await?;
        Ok(succeeded)
    }

    async fn back_up(&self, plan: &Plan) -> Result<Outcome, StorageError> {
        let time = self.clock.wall();
        let content = self.source.create_backup(BackupScope::Everything).await;
        let content = content.map_err(|error| StorageError::Interrupted(error_chain(&error)))?;
        let backup = backups::add(&plan.storage, time, content).await?;
        tracing::info!(
            name = backup.name,
            bytes = backup.size_bytes,
            "stored a scheduled backup"
        );
        let remaining = backups::prune(&plan.storage, plan.retention, &backup).await;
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
            match status(&self.objects).await {
                Ok(status) => drop(sender.send_replace(families(status.as_ref().unwrap_or(&initial)))),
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
