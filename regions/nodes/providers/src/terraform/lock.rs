//! The lock that keeps two runs for one machine or environment apart, also across servers.
//!
//! The coordinator's lease fences the writes of a former coordinator, but not the calls that its OpenTofu makes to a
//! cloud. So a run renews its lock, and is killed when it cannot. Another run takes a lock only after it has seen it
//! unchanged for longer than that. Both measure durations, so their clocks need not agree.

use super::state::Outcome;
use crate::deps::ProviderDeps;
use crate::provider::{Operation, ProviderError, Records};
use crate::records;
use futures::future::BoxFuture;
use hanse_base::clock::{SharedClock, timeout};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Time between two renewals.
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
/// Time after the start of its latest successful renewal at which a run is killed.
const VALIDITY: Duration = Duration::from_secs(20);
/// Time for which a lock must be unchanged before another run takes it.
const TAKEOVER_DELAY: Duration = Duration::from_secs(30);
/// Time between two reads of a lock that another run holds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time to wait for a lock that another run keeps renewing.
const MAX_WAIT: Duration = Duration::from_secs(300);

/// A machine or environment in the inventory.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Entry {
    /// ID of the run that holds the lock.
    holder: Option<String>,
    /// Number of writes, so that a renewal changes the value.
    writes: u64,
    /// Set once an apply has succeeded.
    pub(super) outcome: Option<Outcome>,
}

/// The lock of one run.
#[derive(Clone)]
pub(super) struct Lock {
    records: Arc<dyn Records>,
    clock: SharedClock,
    key: String,
    id: String,
    acquired_at: Duration,
}

impl Lock {
    /// Takes the lock of the entry with this key, which is created if it does not exist.
    pub(super) async fn acquire(
        deps: &ProviderDeps,
        key: String,
        operation: &Operation,
    ) -> Result<(Self, Entry), ProviderError> {
        let store = deps.records.clone();
        let clock = deps.clock.clone();
        let deadline = clock.mono() + MAX_WAIT;
        // The revision that the entry had at the last read, and the time since which it has had it.
        let mut observed: Option<(i64, Duration)> = None;
        while clock.mono() < deadline {
            let record = store.get(&key).await?;
            let now = clock.mono();
            let revision = record.as_ref().map(|record| record.revision);
            let mut entry: Entry = match &record {
                Some(record) => records::decode(&key, record)?,
                None => Entry::default(),
            };

            let unchanged_since = observed.filter(|(seen, _)| Some(*seen) == revision).map(|(_, at)| at);
            if entry.holder.is_none() || unchanged_since.is_some_and(|at| now >= at + TAKEOVER_DELAY) {
                let id = deps.rng.uuid();
                entry.holder = Some(id.clone());
                store.put(&key, records::encode(&entry)?, revision).await?;
                let lock = Self {
                    records: store,
                    clock,
                    key,
                    id,
                    acquired_at: now,
                };
                return Ok((lock, entry));
            }

            if observed.is_none() {
                operation.log.line("Waiting for an earlier run to release the lock");
            }
            observed = revision.map(|revision| (revision, unchanged_since.unwrap_or(now)));
            operation.run(clock.sleep(POLL_INTERVAL)).await?;
        }
        Err(ProviderError::Failed(
            "another OpenTofu run holds the lock; wait for it to end".to_owned(),
        ))
    }

    /// Runs `work` while the lock is renewed. If the lock is lost, `work` is dropped, which kills its processes.
    pub(super) async fn hold<T>(&self, work: BoxFuture<'_, Result<T, ProviderError>>) -> Result<T, ProviderError> {
        tokio::select! {
            biased;
            error = self.renew_until_lost() => Err(error),
            result = work => result,
        }
    }

    async fn renew_until_lost(&self) -> ProviderError {
        let mut expiry = self.acquired_at + VALIDITY;
        loop {
            let remaining = expiry.saturating_sub(self.clock.mono());
            let renewal = async {
                self.clock.sleep(RENEW_INTERVAL).await;
                let started = self.clock.mono();
                self.write(true, None).await.map(|()| started)
            };
            match timeout(&*self.clock, remaining, renewal).await {
                Ok(Ok(started)) => expiry = started + VALIDITY,
                Ok(Err(ProviderError::Cancelled)) => return ProviderError::Cancelled,
                Ok(Err(error)) => {
                    tracing::warn!(key = self.key, %error, "cannot renew the lock of an OpenTofu run");
                }
                Err(_) => {
                    let message = "OpenTofu was killed because its lock could not be renewed; check the store";
                    return ProviderError::Failed(message.to_owned());
                }
            }
        }
    }

    /// Returns the entry and its revision, or `Cancelled` if this run no longer holds the lock.
    pub(super) async fn verify(&self) -> Result<(Entry, i64), ProviderError> {
        let record = self.records.get(&self.key).await?.ok_or(ProviderError::Cancelled)?;
        let entry: Entry = records::decode(&self.key, &record)?;
        if entry.holder.as_ref() != Some(&self.id) {
            return Err(ProviderError::Cancelled);
        }
        Ok((entry, record.revision))
    }

    async fn write(&self, keeps_lock: bool, outcome: Option<Outcome>) -> Result<(), ProviderError> {
        let (old, revision) = self.verify().await?;
        let entry = Entry {
            holder: old.holder.filter(|_| keeps_lock),
            writes: old.writes.wrapping_add(1),
            outcome: outcome.or(old.outcome),
        };
        let value = records::encode(&entry)?;
        self.records.put(&self.key, value, Some(revision)).await.map(drop)
    }

    /// Releases the lock, and stores `outcome` if it is set.
    pub(super) async fn release(&self, outcome: Option<Outcome>) -> Result<(), ProviderError> {
        match self.write(false, outcome.clone()).await {
            // The last renewal may have been committed after it was dropped.
            Err(ProviderError::Failed(_)) => self.write(false, outcome).await,
            result => result,
        }
    }

    /// Releases the lock after a run has failed, and returns the run's error.
    pub(super) async fn release_after(&self, failure: ProviderError) -> ProviderError {
        if let Err(error) = self.release(None).await {
            tracing::info!(key = self.key, %error, "cannot release the lock of an OpenTofu run; it will expire");
        }
        failure
    }
}
