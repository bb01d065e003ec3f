//! Receives agents' reports and stores them as observations when they change.
//!
//! The latest report of each agent is held in memory. It is written to the management group as an [`Observation`] only
//! if it differs from the stored one, so a heartbeat writes nothing. Changes to messages alone are rate-limited.
//!
//! These writes need no lease: any server that receives a report may store it, and stale reports are detected by
//! [`ObservationSpec::compare`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hanse_api::intent::AgentReport;
use hanse_api::meta::{Object, ObjectMeta};
use hanse_controller::{COMMIT_TIMEOUT, ObjectRef, SharedCache, StepError, encode};
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::rng::SharedRng;
use hanse_state::objects::{ObjectError, Objects, Op};
use parking_lot::Mutex;

use crate::cache::ManagementCache;
use crate::observation::{Difference, OBSERVATIONS, Observation, ObservationSpec};

/// Maximum size of a report, in bytes.
pub const MAX_REPORT_BYTES: usize = 8 << 20;
/// Maximum number of agents whose latest report is held. Beyond that, the least recently heard agent is evicted.
const MAX_AGENTS: usize = 10_000;
/// Minimum interval per agent between writes that change only messages.
const MESSAGE_WRITE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of attempts to store one report. After that, the next report takes over.
const MAX_ATTEMPTS: usize = 3;

/// Error of processing an agent's report.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    /// The report exceeds the size limit.
    #[error(
        "the report of cluster {cluster} has {length} bytes, more than the limit of {max}; check that its agent \
         has a compatible version",
        max = MAX_REPORT_BYTES
    )]
    TooLarge {
        /// Name of the cluster.
        cluster: String,
        /// Size of the report, in bytes.
        length: usize,
    },
    /// The report could not be decoded.
    #[error("cannot decode the report of cluster {cluster}; check that its agent has a compatible version")]
    Json {
        /// Name of the cluster.
        cluster: String,
        /// The JSON error.
        source: serde_json::Error,
    },
    /// The report could not be stored. The next report replaces it.
    #[error("cannot store the report")]
    Store(#[source] StepError),
}

impl ReportError {
    /// Returns true if the same report may be accepted later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Store(error) => error.retryable(),
            Self::TooLarge { .. } | Self::Json { .. } => false,
        }
    }
}

struct LatestReport {
    spec: ObservationSpec,
    received: Duration,
    sequence: u64,
    writing: bool,
    stored_at: Option<Duration>,
}

/// The latest report of each agent that reports to this server.
pub struct Reports {
    objects: Objects,
    cache: Arc<SharedCache<ManagementCache>>,
    clock: SharedClock,
    rng: SharedRng,
    latest: Mutex<BTreeMap<String, LatestReport>>,
}

impl std::fmt::Debug for Reports {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Reports")
            .field("agents", &self.latest.lock().len())
            .finish_non_exhaustive()
    }
}

/// Exclusive right to write a cluster's observation. It is released on drop, so cancellation is safe.
struct WriteGuard<'a> {
    reports: &'a Reports,
    cluster: &'a str,
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        if let Some(latest) = self.reports.latest.lock().get_mut(self.cluster) {
            latest.writing = false;
        }
    }
}

impl Reports {
    /// Creates a receiver with no reports.
    pub fn new(objects: Objects, cache: Arc<SharedCache<ManagementCache>>, clock: SharedClock, rng: SharedRng) -> Self {
        Self {
            objects,
            cache,
            clock,
            rng,
            latest: Mutex::default(),
        }
    }

    /// Processes a report from the agent of `cluster`, as named in its certificate, and stores it if needed.
    ///
    /// Calls for the same agent may overlap. One of the callers then stores the newest report, and the others return at
    /// once.
    ///
    /// # Errors
    ///
    /// Returns an error if the report is too large, cannot be decoded, or cannot be stored.
    pub async fn receive(&self, cluster: &str, report: &[u8]) -> Result<(), ReportError> {
        if report.len() > MAX_REPORT_BYTES {
            return Err(ReportError::TooLarge {
                cluster: cluster.to_owned(),
                length: report.len(),
            });
        }
        let report: AgentReport = serde_json::from_slice(report).map_err(|source| ReportError::Json {
            cluster: cluster.to_owned(),
            source,
        })?;
        if !self.record(cluster, ObservationSpec::compact(&report)) {
            return Ok(());
        }
        let _guard = WriteGuard { reports: self, cluster };
        for _ in 0..MAX_ATTEMPTS {
            let Some((sequence, spec)) = self.latest.lock().get(cluster).map(|l| (l.sequence, l.spec.clone())) else {
                break;
            };
            self.store(cluster, &spec).await.map_err(ReportError::Store)?;
            if self
                .latest
                .lock()
                .get(cluster)
                .is_none_or(|latest| latest.sequence == sequence)
            {
                break;
            }
        }
        Ok(())
    }

    /// Returns the latest report of the agent of `cluster`, and the time since it was received.
    pub fn last(&self, cluster: &str) -> Option<(ObservationSpec, Duration)> {
        let now = self.clock.mono();
        self.latest
            .lock()
            .get(cluster)
            .map(|latest| (latest.spec.clone(), now.saturating_sub(latest.received)))
    }

    /// Records `spec` as the latest report. Returns true if the caller should store it.
    fn record(&self, cluster: &str, spec: ObservationSpec) -> bool {
        let now = self.clock.mono();
        let mut all = self.latest.lock();
        if all.len() >= MAX_AGENTS && !all.contains_key(cluster) {
            let oldest = all
                .iter()
                .filter(|(_, l)| !l.writing)
                .min_by_key(|(_, l)| l.received)
                .map(|(c, _)| c.clone());
            if let Some(oldest) = oldest {
                all.remove(&oldest);
            }
        }
        let latest = all.entry(cluster.to_owned()).or_insert_with(|| LatestReport {
            spec: ObservationSpec::default(),
            received: now,
            sequence: 0,
            writing: false,
            stored_at: None,
        });
        latest.spec = spec;
        latest.received = now;
        latest.sequence += 1;
        !std::mem::replace(&mut latest.writing, true)
    }

    async fn store(&self, cluster: &str, spec: &ObservationSpec) -> Result<(), StepError> {
        let cached = self.cache.read(|cache| {
            cache
                .clusters
                .get_by_name(cluster)
                .map(|_| cache.observations.get_by_name(cluster).cloned())
        });
        let Some(mut stored) = cached.map(|item| item.map(|i| (i.object.as_ref().clone(), i.revision))) else {
            tracing::debug!(cluster, "not storing a report of an unknown cluster");
            return Ok(());
        };
        for _ in 0..MAX_ATTEMPTS {
            if !self.should_store(cluster, stored.as_ref().map(|(o, _)| &o.spec), spec) {
                return Ok(());
            }
            let key = ObjectRef::cluster_scoped(cluster).key(OBSERVATIONS);
            let op = match &stored {
                Some((old, expected)) => {
                    let new = Observation {
                        spec: spec.clone(),
                        ..old.clone()
                    };
                    Op::Update {
                        key: key.clone(),
                        value: encode(&new)?,
                        expected: *expected,
                    }
                }
                None => Op::Create {
                    key: key.clone(),
                    value: encode(&self.new_observation(cluster, spec))?,
                },
            };
            match timeout(self.clock.as_ref(), COMMIT_TIMEOUT, self.objects.commit(vec![op])).await {
                Ok(Ok(_)) => {
                    let now = self.clock.mono();
                    if let Some(latest) = self.latest.lock().get_mut(cluster) {
                        latest.stored_at = Some(now);
                    }
                    return Ok(());
                }
                // Another server stored a report first, or the cache is stale. Compare with the stored object instead.
                Ok(Err(ObjectError::PreconditionFailed { found, .. })) => stored = decode(cluster, found)?,
                Ok(Err(error)) => return Err(StepError::Management(error)),
                Err(_) => return Err(StepError::Timeout("storing a report")),
            }
        }
        Err(StepError::Conflict(format!("the observation of cluster {cluster}")))
    }

    fn should_store(&self, cluster: &str, stored: Option<&ObservationSpec>, new: &ObservationSpec) -> bool {
        match stored.map(|old| old.compare(new)) {
            None | Some(Difference::State) => true,
            Some(Difference::None | Difference::Older) => false,
            Some(Difference::Messages) => {
                let now = self.clock.mono();
                let stored_at = self.latest.lock().get(cluster).and_then(|latest| latest.stored_at);
                stored_at.is_none_or(|at| now.saturating_sub(at) >= MESSAGE_WRITE_INTERVAL)
            }
        }
    }

    fn new_observation(&self, cluster: &str, spec: &ObservationSpec) -> Observation {
        Object {
            api_version: OBSERVATIONS.api_version(),
            kind: OBSERVATIONS.kind.to_owned(),
            metadata: ObjectMeta {
                name: cluster.to_owned(),
                uid: self.rng.uuid(),
                generation: 1,
                creation_timestamp: Some(self.clock.wall()),
                ..ObjectMeta::default()
            },
            spec: spec.clone(),
            status: (),
        }
    }
}

fn decode(
    cluster: &str,
    found: Option<hanse_state::objects::StoredObject>,
) -> Result<Option<(Observation, i64)>, StepError> {
    let Some(found) = found else { return Ok(None) };
    let object = serde_json::from_slice(&found.value).map_err(|source| StepError::Json {
        what: format!("the observation of cluster {cluster}"),
        source,
    })?;
    Ok(Some((object, found.revision)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, objects};
    use hanse_api::intent::{TenantReport, TenantState};
    use hanse_runtime::clock::Clock;
    use hanse_runtime::clock::testing::ManualClock;
    use hanse_runtime::rng::SeededRng;

    fn reports(objects: &Objects) -> (Reports, ManualClock) {
        let clock = ManualClock::new(START);
        let cache = Arc::new(SharedCache::new(Fixture::new().cache));
        (
            Reports::new(
                objects.clone(),
                cache,
                Arc::new(clock.clone()),
                Arc::new(SeededRng::new(2)),
            ),
            clock,
        )
    }

    fn report(clock: &ManualClock, state: TenantState, message: &str) -> Vec<u8> {
        let tenant = TenantReport {
            tenant: "t".into(),
            state,
            message: message.into(),
            ..Default::default()
        };
        let report = AgentReport {
            observed_at: clock.wall(),
            tenants: vec![tenant],
            ..Default::default()
        };
        serde_json::to_vec(&report).unwrap()
    }

    #[tokio::test]
    async fn state_changes_are_stored_at_once_messages_rate_limited_and_heartbeats_never() {
        let objects = objects();
        let (reports, clock) = reports(&objects);
        let mut revision = objects.store().revision();
        // This cache has no reflector, so the stored object is learned from the failed commit.
        for (after, state, message, writes) in [
            (0, TenantState::Starting, "etcd", 1),
            (5, TenantState::Starting, "etcd", 0),
            (1, TenantState::Starting, "apiserver", 0),
            (9, TenantState::Starting, "apiserver", 1),
            (1, TenantState::Ready, "", 1),
            (5, TenantState::Ready, "", 0),
        ] {
            clock.advance(Duration::from_secs(after));
            reports.receive("eu", &report(&clock, state, message)).await.unwrap();
            let now = objects.store().revision();
            assert_eq!(now - revision, writes, "{state:?} {message}");
            revision = now;
        }
        assert_eq!(reports.last("eu").unwrap().0.tenants[0].state, TenantState::Ready);
        assert!(reports.last("us").is_none());
    }

    #[tokio::test]
    async fn invalid_reports_and_unknown_clusters_are_not_stored() {
        let objects = objects();
        let (reports, clock) = reports(&objects);
        let revision = objects.store().revision();
        assert!(matches!(
            reports.receive("eu", b"{").await,
            Err(ReportError::Json { .. })
        ));
        let long = vec![b' '; MAX_REPORT_BYTES + 1];
        assert!(matches!(
            reports.receive("eu", &long).await,
            Err(ReportError::TooLarge { .. })
        ));
        reports
            .receive("nowhere", &report(&clock, TenantState::Ready, ""))
            .await
            .unwrap();
        assert_eq!(objects.store().revision(), revision);
    }
}
