//! The longer bound for regional tenant clusters. It outlasts a restart, so the last confirmation is kept in a file.

use super::{Freshness, PROBE_INTERVAL, Probes};
use hanse_api::Timestamp;
use hanse_api::fleet::Region;
use hanse_base::BoxError;
use hanse_base::simulation::run_blocking;
use hanse_os::fs::{FileMode, write_atomic};
use hanse_state::engine::SharedEngine;
use hanse_state::objects::Objects;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

/// Interval at which the confirmation is saved while there is a quorum.
const SAVE_INTERVAL: Duration = Duration::from_secs(10);

/// Records that a replica with `revision` has every write that was acknowledged before `time`.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Confirmation {
    time: Timestamp,
    revision: i64,
}

impl Confirmation {
    /// Returns the age of a replica with `revision`, unless the replica or the clock has gone back.
    fn age(self, revision: i64, now: Timestamp) -> Option<Duration> {
        (revision >= self.revision && now >= self.time).then(|| now.since(self.time))
    }
}

/// The file with the last confirmation of a server's replica.
#[derive(Clone)]
pub struct ConfirmationFile {
    path: PathBuf,
    engine: SharedEngine,
}

impl ConfirmationFile {
    /// Returns the file in `data_dir` for the replica in `engine`.
    pub fn new(data_dir: &Path, engine: SharedEngine) -> Self {
        let path = data_dir.join("last-quorum.json");
        Self { path, engine }
    }

    fn load(&self) -> Result<Option<Confirmation>, BoxError> {
        if !self.path.exists() {
            return Ok(None);
        }
        Ok(serde_json::from_slice(&std::fs::read(&self.path)?)?)
    }

    fn clear(&self) -> std::io::Result<()> {
        write_atomic(&self.path, b"null", FileMode::Umask)
    }

    fn save(&self, confirmation: Confirmation) -> Result<(), BoxError> {
        // A crash loses what was applied since the last sync, and only a leader can have it applied again.
        self.engine.sync()?;
        if let Err(error) = write_atomic(&self.path, &serde_json::to_vec(&confirmation)?, FileMode::Umask) {
            tracing::warn!(%error, "cannot save the time of the last contact with a quorum");
        }
        Ok(())
    }
}

impl Probes {
    /// Returns the region's bound, or zero if it was ended after the last confirmation.
    fn effective_autonomy(&self) -> Duration {
        let has_ended = self.autonomy_ended.is_some() && self.autonomy_ended >= self.confirmed;
        if has_ended { Duration::ZERO } else { self.autonomy }
    }
}

impl Freshness {
    /// Returns a tracker that keeps its last confirmation in `file`. Call it before the tracker is cloned.
    #[must_use]
    pub fn with_file(self, file: Option<ConfirmationFile>) -> Self {
        let file = Arc::new(Mutex::new(file));
        Self { file, ..self }
    }

    /// Stops applying the region's bound until a quorum confirms the replica again, even after a restart.
    ///
    /// # Errors
    ///
    /// Returns an error if the file cannot be written. The autonomy has then ended only until a restart.
    pub async fn end_autonomy(&self) -> Result<(), BoxError> {
        let now = self.clock.mono();
        self.configure(|probes| probes.autonomy_ended = Some(now));
        tracing::warn!("the autonomy has ended until this server has contact with a quorum again");

        let locked = self.file.lock().await;
        if let Some(file) = locked.clone() {
            run_blocking(move || file.clear()).await??;
        }
        Ok(())
    }

    /// Returns the age of the replica, even if it was last confirmed before a restart.
    pub(super) fn known_age(&self) -> Option<Duration> {
        let initial_age = self.probes.borrow().initial_age;
        self.age()
            .or_else(|| Some(initial_age? + self.clock.mono().saturating_sub(self.created)))
    }

    /// Returns the age up to which the replica authenticates requests to regional tenant clusters.
    pub fn regional_max_age(&self) -> Duration {
        self.max_age.max(self.probes.borrow().effective_autonomy())
    }

    /// Returns true if the replica may authenticate requests to regional tenant clusters.
    pub fn serves_region(&self) -> bool {
        let autonomy = self.probes.borrow().effective_autonomy();
        !self.is_expired() || self.known_age().is_some_and(|age| age < autonomy)
    }

    /// Changes the state without waking the requests that wait for the result of a read.
    fn configure(&self, change: impl FnOnce(&mut Probes)) {
        self.probes.send_if_modified(|probes| {
            change(probes);
            false
        });
    }

    /// Follows the bound that `region` sets, and keeps the file current while there is one, until `stop` is cancelled.
    ///
    /// # Errors
    ///
    /// Returns an error if the store cannot be synced to disk.
    pub async fn follow_region(
        self,
        objects: Objects,
        region: String,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        self.load_confirmation(objects.store().revision()).await;

        let mut saved = None;
        while !stop.is_cancelled() {
            match objects.api::<Region>().local().get_readable(&region).await {
                Ok(own) => {
                    let seconds = own.map_or(0, |own| own.spec.autonomy_seconds);
                    self.configure(|probes| probes.autonomy = Duration::from_secs(seconds.into()));
                }
                Err(error) => tracing::debug!(%error, "cannot read this server's region"),
            }

            saved = self.save_confirmation(saved, || objects.store().revision()).await?;
            stop.run_until_cancelled(self.clock.sleep(PROBE_INTERVAL)).await;
        }
        Ok(())
    }

    /// Takes the initial age of a replica with `revision` from the file.
    async fn load_confirmation(&self, revision: i64) {
        let locked = self.file.lock().await;
        match locked.as_ref().map_or(Ok(None), ConfirmationFile::load) {
            Ok(Some(saved)) => {
                let age = saved.age(revision, self.clock.wall());
                tracing::info!(?age, saved.revision, "loaded the last contact with a quorum");
                self.configure(|probes| probes.initial_age = age);
            }
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read the time of the last contact with a quorum"),
        }
    }

    /// Saves the last confirmation if that is due. `saved` and the result are the monotonic time of the one in the
    /// file. `revision` returns that of the replica.
    async fn save_confirmation(
        &self,
        saved: Option<Duration>,
        revision: impl FnOnce() -> i64,
    ) -> Result<Option<Duration>, BoxError> {
        // Without the lock, a save could undo an end of the autonomy.
        let locked = self.file.lock().await;

        let probes = *self.probes.borrow();
        let interval = if probes.is_failing {
            Duration::ZERO
        } else {
            SAVE_INTERVAL
        };
        let is_due = !probes.effective_autonomy().is_zero() && probes.confirmed > saved.map(|time| time + interval);
        let Some((file, age)) = locked.clone().zip(self.age()).filter(|_| is_due) else {
            return Ok(saved);
        };

        let confirmation = Confirmation {
            time: self.time_before(age),
            revision: revision(),
        };
        run_blocking(move || file.save(confirmation)).await??;
        Ok(probes.confirmed)
    }

    /// Returns the time of the last contact with the quorum, if the server has lost contact.
    pub fn cut_off_since(&self) -> Option<Timestamp> {
        self.stale_age().map(|age| self.time_before(age))
    }

    fn time_before(&self, age: Duration) -> Timestamp {
        let millis = i64::try_from(age.as_millis()).unwrap_or(i64::MAX);
        Timestamp::from_millis(self.clock.wall().as_millis().saturating_sub(millis))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::testing::ManualClock;
    use hanse_state::engine::MemoryEngine;
    use hanse_telemetry::metrics::Registry;

    #[tokio::test]
    async fn ended_autonomy_outlasts_a_restart_but_not_a_confirmation() {
        let minute = Duration::from_secs(60);
        let dir = tempfile::tempdir().unwrap();
        let clock = ManualClock::default();
        let start = async || {
            let file = ConfirmationFile::new(dir.path(), Arc::new(MemoryEngine::new()));
            let freshness = Freshness::new(Arc::new(clock.clone()), minute, &Registry::new()).with_file(Some(file));
            freshness.configure(|probes| probes.autonomy = 60 * minute);
            freshness.load_confirmation(7).await;
            freshness
        };

        let freshness = start().await;
        freshness.probe(async { true }).await;
        freshness.save_confirmation(None, || 7).await.unwrap();
        clock.advance(2 * minute);
        assert!(freshness.serves_region() && start().await.serves_region());

        freshness.end_autonomy().await.unwrap();
        freshness.save_confirmation(None, || 7).await.unwrap();
        assert!(!freshness.serves_region() && !start().await.serves_region());
        assert_eq!(freshness.regional_max_age(), minute);

        clock.advance(minute);
        freshness.probe(async { true }).await;
        freshness.save_confirmation(None, || 7).await.unwrap();
        clock.advance(2 * minute);
        assert!(freshness.serves_region() && start().await.serves_region());
    }

    #[test]
    fn restart_neither_ends_nor_extends_the_regional_bound() {
        let at = Timestamp::from_millis;
        let minute = Duration::from_secs(60);
        let saved = Confirmation {
            time: at(60_000),
            revision: 7,
        };
        assert_eq!((saved.age(6, at(120_000)), saved.age(7, at(0))), (None, None));
        let clock = ManualClock::default();
        let freshness = Freshness::new(Arc::new(clock.clone()), 2 * minute, &Registry::new());
        freshness.configure(|probes| probes.autonomy = 3 * minute);
        assert!(!freshness.serves_region());
        freshness.configure(|probes| probes.initial_age = saved.age(7, at(120_000)));
        assert!(freshness.serves_region() && freshness.is_expired());
        clock.advance(2 * minute);
        assert!(!freshness.serves_region());
    }
}
