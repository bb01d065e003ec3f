//! Tracks when each access key was last used.
//!
//! Requests record a use only in memory. Once a minute, new uses are written to the store in batches, and a key in
//! constant use is written every five minutes. Requests therefore never write, and other servers see a use a few
//! minutes late.

use hanse_api::Timestamp;
use hanse_api::access::{AccessKey, KeyActivity, KeyActivitySpec};
use hanse_api::kinds::KEY_ACTIVITIES;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, StoredObject, retry_on_conflict};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between flushes.
pub(crate) const FLUSH_INTERVAL: Duration = Duration::from_secs(60);
/// Granularity of stored times. For a key in use, the stored time lags by at most this plus one [`FLUSH_INTERVAL`].
const GRANULARITY: Duration = Duration::from_secs(300);
/// Minimum idle timeout of a key. A shorter one could expire a key that is in use on another server.
pub const MIN_IDLE_TIMEOUT: Duration = Duration::from_secs(600);
/// Maximum number of keys tracked between flushes. Uses of further keys are dropped until the next flush.
const MAX_PENDING_KEYS: usize = 100_000;
/// Maximum number of keys per transaction.
const BATCH_SIZE: usize = 100;
/// Timeout of the final flush at shutdown.
const SHUTDOWN_FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Tracker of the last use of access keys. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ActivityTracker {
    objects: Objects,
    pending: Arc<Mutex<HashMap<String, Timestamp>>>,
}

fn activity_key(key: &str) -> ObjectKey {
    ObjectKey::new(&KEY_ACTIVITIES, "", key)
}

/// Decodes a stored last-use time. A malformed object counts as never used.
fn decode(stored: &StoredObject) -> Timestamp {
    let activity = hanse_api::json::from_slice::<KeyActivity>(&stored.value);
    activity.map(|activity| activity.spec.last).unwrap_or_default()
}

/// Returns true if a use must be written now: it is the first, it is much later than the stored one, or the key has
/// been idle since.
fn is_due(last_use: Timestamp, stored: Option<Timestamp>, now: Timestamp) -> bool {
    stored.is_none_or(|stored| last_use.since(stored) >= GRANULARITY) || now.since(last_use) >= GRANULARITY
}

impl ActivityTracker {
    /// Creates a tracker. Spawn [`ActivityTracker::run`] to store what it records.
    pub fn new(objects: Objects) -> Self {
        Self {
            objects,
            pending: Arc::default(),
        }
    }

    /// Records a use of `key`.
    pub(crate) fn record_use(&self, key: &str, now: Timestamp) {
        let mut pending = self.pending.lock();
        if let Some(last) = pending.get_mut(key) {
            *last = now.max(*last);
        } else if pending.len() < MAX_PENDING_KEYS {
            pending.insert(key.to_owned(), now);
        }
    }

    /// Returns the last use of a key that this server knows of.
    ///
    /// # Errors
    ///
    /// Returns an error if the store fails.
    pub async fn last_use(&self, key: &str) -> Result<Option<Timestamp>, ObjectError> {
        let local = self.pending.lock().get(key).copied();
        let stored = self.objects.get_local(&activity_key(key)).await?;
        Ok(local.max(stored.as_ref().map(decode)))
    }

    /// Returns the time at which a key expires from inactivity, or `None` if it has no idle timeout.
    pub(crate) async fn idle_expiry(&self, key: &AccessKey) -> Result<Option<Timestamp>, ObjectError> {
        if key.spec.idle_timeout().is_none() {
            return Ok(None);
        }
        let last_use = self.last_use(&key.metadata.name).await?;
        Ok(key.spec.idle_expiry(key.metadata.creation_timestamp, last_use))
    }

    /// Flushes periodically until `stop` is cancelled, then flushes everything that is left.
    ///
    /// # Errors
    ///
    /// Logs failures and continues. The result is for the supervisor.
    pub async fn run(self, clock: SharedClock, stop: CancellationToken) -> Result<(), BoxError> {
        loop {
            tokio::select! {
                () = stop.cancelled() => break,
                () = clock.sleep(FLUSH_INTERVAL) => {}
            }
            // Without a quorum, a write takes seconds, which must not delay shutdown.
            let written = tokio::select! {
                () = stop.cancelled() => break,
                written = self.flush(clock.wall(), false) => written,
            };
            if let Err(error) = written {
                tracing::debug!(%error, "failed to store the last-use times of access keys");
            }
        }
        let result = timeout(clock.as_ref(), SHUTDOWN_FLUSH_TIMEOUT, self.flush(clock.wall(), true)).await;
        if !matches!(result, Ok(Ok(()))) {
            tracing::info!("failed to store the latest last-use times of access keys at shutdown");
        }
        Ok(())
    }

    /// Writes the uses that are due, or all of them if `all` is set. Retries batches that conflict with another
    /// server's write.
    async fn flush(&self, now: Timestamp, all: bool) -> Result<(), ObjectError> {
        let due = Vec::from_iter(self.pending.lock().clone());
        for batch in due.chunks(BATCH_SIZE) {
            retry_on_conflict(|| self.flush_batch(batch, now, all)).await?;
        }
        Ok(())
    }

    /// Writes one batch. Fails if another server wrote one of its keys concurrently.
    async fn flush_batch(&self, batch: &[(String, Timestamp)], now: Timestamp, all: bool) -> Result<(), ObjectError> {
        let mut ops = Vec::new();
        let mut done = Vec::new();
        for (name, last) in batch {
            let key = activity_key(name);
            let stored = self.objects.get_local(&key).await?;
            let stored_time = stored.as_ref().map(decode);

            if stored_time.is_some_and(|stored_time| stored_time >= *last) {
                done.push((name, *last));
                continue;
            }
            if !all && !is_due(*last, stored_time, now) {
                continue;
            }

            let activity = KeyActivity::new(&KEY_ACTIVITIES, "", name, KeyActivitySpec { last: *last });
            ops.push(Op::put(key, &activity, stored.map(|stored| stored.revision))?);
            done.push((name, *last));
        }

        if !ops.is_empty() {
            self.objects.commit(ops).await?;
        }

        let mut pending = self.pending.lock();
        for (name, last) in done {
            if pending.get(name) == Some(&last) {
                pending.remove(name);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::objects;

    #[tokio::test]
    async fn concurrent_servers_write_rarely_and_keep_the_last_use() {
        let objects = objects();
        let here = ActivityTracker::new(objects.clone());
        let there = ActivityTracker::new(objects.clone());
        let at = |seconds: i64| Timestamp::from_millis(seconds * 1000);
        // More keys than fit in one transaction.
        let keys: Vec<String> = (0..250).map(|n| format!("k{n}")).collect();
        keys.iter().for_each(|key| here.record_use(key, at(1000)));
        keys.iter().for_each(|key| there.record_use(key, at(1010)));
        let (one, other) = tokio::join!(here.flush(at(1020), false), there.flush(at(1020), false));
        assert!(one.is_ok() && other.is_ok());
        let written = objects.store().revision();
        for key in &keys {
            let stored = objects.get_local(&activity_key(key)).await.unwrap().unwrap();
            assert!([at(1000), at(1010)].contains(&decode(&stored)));
            assert_eq!(there.last_use(key).await.unwrap(), Some(at(1010)));
        }
        there.record_use("k7", at(1200));
        there.flush(at(1210), false).await.unwrap();
        assert_eq!(objects.store().revision(), written, "no write is due yet");
        there.flush(at(1500), false).await.unwrap();
        assert_eq!(
            here.last_use("k7").await.unwrap(),
            Some(at(1200)),
            "the last use must be stored once the key is idle"
        );
        here.record_use("k8", at(1505));
        here.flush(at(1506), true).await.unwrap();
        assert_eq!(
            there.last_use("k8").await.unwrap(),
            Some(at(1505)),
            "a server flushes everything at shutdown"
        );
        assert!(here.pending.lock().is_empty());
    }

    #[test]
    fn activity_write_is_due_for_first_stale_or_final_use() {
        let at = |seconds: i64| Timestamp::from_millis(seconds * 1000);
        assert!(
            is_due(at(1000), None, at(1000)),
            "the first use must be due immediately"
        );
        assert!(!is_due(at(1000), Some(at(900)), at(1010)));
        assert!(is_due(at(1200), Some(at(900)), at(1200)));
        assert!(
            is_due(at(1000), Some(at(900)), at(1300)),
            "the last use must be stored once the key is idle"
        );
    }

    #[test]
    fn activity_round_trips() {
        let last = Timestamp::from_millis(1_700_000_000_000);
        let stored = |value: bytes::Bytes| StoredObject {
            namespace: String::new(),
            name: "a".into(),
            value,
            revision: 1,
            created: 1,
        };
        let activity = KeyActivity::new(&KEY_ACTIVITIES, "", "a", KeyActivitySpec { last });
        assert_eq!(decode(&stored(serde_json::to_vec(&activity).unwrap().into())), last);
        assert_eq!(decode(&stored("nonsense".into())), Timestamp::default());
    }
}
