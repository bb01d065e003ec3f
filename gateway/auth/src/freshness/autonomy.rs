//! The longer bound for regional tenant clusters. It outlasts a restart, so the last confirmation is kept in a file.

use super::{Freshness, PROBE_INTERVAL};
use hanse_api::Timestamp;
use hanse_api::fleet::Region;
use hanse_base::BoxError;
use hanse_os::fs::{FileMode, write_atomic};
use hanse_state::engine::SharedEngine;
use hanse_state::objects::Objects;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::time::Duration;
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

    fn load(&self) -> Result<Confirmation, BoxError> {
        Ok(serde_json::from_slice(&std::fs::read(&self.path)?)?)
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

impl Freshness {
    /// Returns the age of the replica, even if it was last confirmed before a restart.
    pub(super) fn known_age(&self) -> Option<Duration> {
        let initial_age = self.probes.borrow().initial_age;
        self.age()
            .or_else(|| Some(initial_age? + self.clock.mono().saturating_sub(self.created)))
    }

    /// Returns the age up to which the replica authenticates requests to regional tenant clusters.
    pub fn regional_max_age(&self) -> Duration {
        self.max_age.max(self.probes.borrow().autonomy)
    }

    /// Returns true if the replica may authenticate requests to regional tenant clusters.
    pub fn serves_region(&self) -> bool {
        let autonomy = self.probes.borrow().autonomy;
        !self.is_expired() || self.known_age().is_some_and(|age| age < autonomy)
    }

    /// Changes the state without waking the requests that wait for the result of a read.
    fn configure(&self, change: impl FnOnce(&mut super::Probes)) {
        self.probes.send_if_modified(|probes| {
            change(probes);
            false
        });
    }

    /// Follows the bound that `region` sets, and keeps `file` current while there is one, until `stop` is cancelled.
    ///
    /// # Errors
    ///
    /// Returns an error if the store cannot be synced to disk.
    pub async fn follow_region(
        self,
        objects: Objects,
        region: String,
        file: Option<ConfirmationFile>,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        if let Some(file) = &file
            && file.path.exists()
        {
            match file.load() {
                Ok(saved) => {
                    let age = saved.age(objects.store().revision(), self.clock.wall());
                    tracing::info!(?age, saved.revision, "loaded the last contact with a quorum");
                    self.configure(|probes| probes.initial_age = age);
                }
                Err(error) => tracing::warn!(%error, "cannot read the time of the last contact with a quorum"),
            }
        }

        let mut saved: Option<Duration> = None;
        while !stop.is_cancelled() {
            match objects.api::<Region>().local().get_readable(&region).await {
                Ok(own) => {
                    let seconds = own.map_or(0, |own| own.spec.autonomy_seconds);
                    self.configure(|probes| probes.autonomy = Duration::from_secs(seconds.into()));
                }
                Err(error) => tracing::debug!(%error, "cannot read this server's region"),
            }

            let probes = *self.probes.borrow();
            let interval = if probes.is_failing {
                Duration::ZERO
            } else {
                SAVE_INTERVAL
            };
            let is_due = !probes.autonomy.is_zero() && probes.confirmed > saved.map(|time| time + interval);
            if is_due && let Some((file, age)) = file.clone().zip(self.age()) {
                let confirmation = Confirmation {
                    time: self.time_before(age),
                    revision: objects.store().revision(),
                };
                hanse_base::simulation::run_blocking(move || file.save(confirmation)).await??;
                saved = probes.confirmed;
            }

            stop.run_until_cancelled(self.clock.sleep(PROBE_INTERVAL)).await;
        }
        Ok(())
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
    use hanse_telemetry::metrics::Registry;
    use std::sync::Arc;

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
