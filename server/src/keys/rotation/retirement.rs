//! Retires previous encryption keys, and guards their deletion.

use super::KeyRotation;
use crate::keys::keyring::{Keyring, key_name};
use crate::keys::resealing::{Record, Resealing, Round};
use hanse_api::Timestamp;
use hanse_api::fleet::StoreGroup;
use hanse_api::fleet::backup_status::{BackupStatus, state_name};
use hanse_api::fleet::keyring::{DependentKind, KeyDependent, KeyRole, KeyringStatus, Retirement};
use hanse_api::kinds::BACKUP_STATES;
use hanse_api::meta::Object;
use hanse_api::name::project_of_namespace;
use hanse_api::services::snapshot::{Snapshot, SnapshotPhase};
use hanse_base::backoff::Backoff;
use hanse_base::supervisor::error_chain;
use hanse_crypto::seal::KeyId;
use hanse_gateway::KeyringError;
use hanse_state::objects::ObjectError;
use hanse_state::{Access, Role, StoreError};
use hanse_telemetry::metrics::{Registry, gauge, register};
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a server looks for keys to retire, and at which it stores its progress.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between the rounds.
const ROUND_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));

impl KeyRotation {
    /// Retires previous keys while this server leads the management group, until the future is dropped.
    pub(crate) async fn retire_keys(self: Arc<Self>, registry: Registry) {
        let help = "Previous encryption keys that values in the store may still need.";
        let unretired_keys = register(&registry, gauge("hanse_encryption_keys_unretired", help));
        loop {
            self.clock.sleep(CHECK_INTERVAL).await;

            let attempt = async {
                let keyring = self.keyring.current();
                let unretired = Record::read_local(&self.objects).await?.unretired(&keyring);
                unretired_keys.set(unretired.len() as i64);
                if unretired.is_empty() || !self.is_leader() {
                    return Ok(());
                }

                // A server with an earlier keyring could still seal with one of these keys.
                let survey = self.survey().await?;
                if survey.all_have_keyring() && survey.keyring == keyring {
                    self.retire(&keyring, &unretired).await?;
                }
                Ok::<_, KeyringError>(())
            };
            if let Err(error) = Box::pin(attempt).await {
                tracing::warn!(error = error_chain(&error), "cannot reseal the store now; will retry");
            }
        }
    }

    fn is_leader(&self) -> bool {
        self.objects.store().status().role == Role::Leader
    }

    /// Runs rounds until one is clean, and records `ids` as retired. It gives up when this server no longer leads.
    async fn retire(&self, keyring: &Keyring, ids: &[KeyId]) -> Result<(), ObjectError> {
        let resealing = Resealing::new(&self.resealer, ids);
        let earlier = Record::read_local(&self.objects).await?.progress.resealed;

        let mut rounds = 0_u32;
        while self.is_leader() {
            let round = self.round_with_progress(&resealing, earlier).await?;
            if round.is_clean() {
                let now = self.clock.wall();
                let finish = |record: &mut Record| {
                    record.forget_deleted_keys(keyring);
                    record.retired.extend(ids.iter().map(|id| (key_name(id), now)));
                    record.leftovers.extend(resealing.leftovers());
                    record.progress = Default::default();
                };
                Record::update(&self.objects, &finish).await?;
                tracing::info!(
                    resealed = earlier + resealing.resealed(),
                    "retired the previous encryption keys"
                );
                break;
            }

            let note = |record: &mut Record| {
                record.progress.resealed = earlier + resealing.resealed();
                record.progress.waiting_for.clone_from(&round.waiting_for);
            };
            Record::update(&self.objects, &note).await?;
            self.clock.sleep(ROUND_BACKOFF.delay(rounds)).await;
            rounds = rounds.saturating_add(1);
        }
        Ok(())
    }

    /// Runs a round, and stores the number of resealed rows meanwhile. That number began at `earlier`.
    async fn round_with_progress(&self, resealing: &Resealing<'_>, earlier: u64) -> Result<Round, ObjectError> {
        let report = async {
            loop {
                self.clock.sleep(CHECK_INTERVAL).await;
                let count = |record: &mut Record| record.progress.resealed = earlier + resealing.resealed();
                if let Err(error) = Record::update(&self.objects, &count).await {
                    return error;
                }
            }
        };
        tokio::select! {
            round = Box::pin(resealing.round()) => round,
            error = Box::pin(report) => Err(error),
        }
    }

    /// Fails unless the oldest key of `keyring` may be deleted. With `force`, it may have dependents.
    pub(super) async fn prepare_deletion(&self, keyring: &Keyring, force: bool) -> Result<(), KeyringError> {
        let oldest = Vec::from_iter(keyring.previous_key_ids().into_iter().take(1));
        let name = oldest.first().map(|id| key_name(id)).unwrap_or_default();
        let reject = |reason: String| Err(KeyringError::Rejected(reason));
        let unretired = || {
            reject(format!(
                "the store still needs the key {name}; see `hanse server keyring get`"
            ))
        };
        let Some(retired_at) = Record::read_local(&self.objects).await?.retired.remove(&name) else {
            return unretired();
        };
        // The round must begin after the last write with the key has ended.
        let seconds_left = Retirement::seconds_left(retired_at, self.clock.wall());

        // Old values may have returned since, for example with a repair from a replica that was behind.
        let resealing = Resealing::new(&self.resealer, &oldest);
        let round = Box::pin(resealing.round()).await?;
        if let Some(place) = round.waiting_for.first().filter(|_| !round.has_resealed) {
            return reject(format!("the key may still be needed by {place}"));
        }
        let note = |record: &mut Record| {
            if round.has_resealed {
                record.retired.remove(&name);
            }
            record.leftovers.remove(&name);
            record.leftovers.extend(resealing.leftovers());
        };
        let (record, revision) = Record::update(&self.objects, &note).await?;
        if record.retired.get(&name) != Some(&retired_at) {
            return unretired();
        }

        let count = self.dependents(keyring, &record).await?.get(&name).map_or(0, Vec::len);
        if count > 0 && !force {
            return reject(format!(
                "{count} snapshot(s), backup(s) or object(s) still need the key {name} (see `hanse server keyring \
                 get`); delete them (a backup with `hanse backup delete`) or let them expire, or use --force to make \
                 them unreadable"
            ));
        }
        if seconds_left > 0 {
            return reject(format!(
                "a write with the key {name} may still be in flight; try again in {seconds_left} s"
            ));
        }

        // Readers of earlier revisions list again after a compaction, but would fail on values that they cannot open.
        match self.objects.store().compact(&Access::registry(), revision).await {
            Ok(_) | Err(StoreError::Compacted { .. }) => Ok(()),
            Err(error) => Err(ObjectError::Store(error).into()),
        }
    }

    /// Adds the retired keys with their dependents, and the progress of resealing, to `status`.
    pub(super) async fn describe_retirement(
        &self,
        keyring: &Keyring,
        status: &mut KeyringStatus,
    ) -> Result<(), ObjectError> {
        if keyring.previous_key_ids().is_empty() {
            return Ok(());
        }
        let record = Record::read_local(&self.objects).await?;
        let mut by_key = self.dependents(keyring, &record).await?;

        for key in status
            .encryption_keys
            .iter_mut()
            .filter(|key| key.role == KeyRole::Previous)
        {
            let Some(time) = record.retired.get(&key.id) else {
                status.resealing = Some(record.progress.clone());
                continue;
            };

            let mut dependents = by_key.remove(&key.id).unwrap_or_default();
            let dependent_count = dependents.len();
            dependents.truncate(Retirement::MAX_DEPENDENTS);
            key.role = KeyRole::Retired;
            key.retirement = Some(Retirement {
                time: *time,
                wait_seconds: Retirement::seconds_left(*time, self.clock.wall()),
                dependent_count,
                dependents,
            });
        }
        Ok(())
    }

    /// Returns what needs each retired key, by the name of the key.
    async fn dependents(
        &self,
        keyring: &Keyring,
        record: &Record,
    ) -> Result<BTreeMap<String, Vec<KeyDependent>>, ObjectError> {
        let mut by_key = BTreeMap::<String, Vec<KeyDependent>>::new();
        if record.retired.is_empty() {
            return Ok(by_key);
        }
        for (key, rows) in &record.leftovers {
            let dependent = |name: &String| KeyDependent {
                kind: DependentKind::Object,
                name: name.clone(),
            };
            by_key.insert(key.clone(), rows.iter().map(dependent).collect());
        }

        let mut add_file = |kind, name, time: Timestamp| {
            if let Some(key) = record.oldest_key_at(keyring, time) {
                by_key
                    .entry(key.to_owned())
                    .or_default()
                    .push(KeyDependent { kind, name });
            }
        };

        let states = self
            .objects
            .api_of::<Object<Value, BackupStatus>>(&BACKUP_STATES)
            .local();
        let groups = self.objects.api::<StoreGroup>().local().list().await?;
        for state in states.list().await? {
            // `hanse backup delete` takes the name of the group.
            let group = groups.iter().find(|group| state_name(group) == state.key.name);
            let series = group.map_or(state.key.name.as_str(), |group| group.name());
            for backup in &state.status.backups {
                add_file(DependentKind::Backup, format!("{series}/{}", backup.name), backup.time);
            }
        }

        let may_have_file = |snapshot: &Snapshot| snapshot.status.phase != SnapshotPhase::Failed;
        for snapshot in self.objects.api().local().select(may_have_file).await? {
            let project = project_of_namespace(&snapshot.key.namespace).unwrap_or_default();
            let time = snapshot.status.taken_at.or(snapshot.metadata.creation_timestamp);
            add_file(
                DependentKind::Snapshot,
                format!("{project}/{}", snapshot.key.name),
                time.unwrap_or_default(),
            );
        }
        Ok(by_key)
    }
}
