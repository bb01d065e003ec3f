//! Receives agents' reports and stores them as observations when they change.
//!
//! The latest report of each agent is held in memory. It is written to the management group as an [`Observation`] only
//! if it differs from the stored one, so a heartbeat writes nothing. Changes to messages alone are rate-limited,
//! and [`super::report_limits`] bounds everything else. A report that is dropped is replaced by the agent's next one.
//!
//! These writes need no lease: any server that receives a report may store it, and stale reports are detected by
//! [`ObservationSpec::compare`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hanse_api::fleet::IntentObject;
use hanse_api::fleet::intent::AgentReport;
use hanse_api::kinds::OBSERVATIONS;
use hanse_api::meta::ObjectMeta;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_controller::{COMMIT_TIMEOUT, SharedCache, StepError};
use hanse_state::objects::{Objects, Op, retry_on_conflict};
use parking_lot::Mutex;

use super::observation::{Difference, Observation, ObservationSpec};
use super::report_limits::{self, Allowance, Assignment, InvalidReport, RECEIVE_RATE, WRITE_RATE};
use crate::cache::ManagementCache;

/// Maximum size of a report, in bytes.
pub const MAX_REPORT_BYTES: usize = 8 << 20;
/// Maximum number of agents whose latest report is held. Beyond that, the least recently heard agent is evicted.
const MAX_AGENTS: usize = 10_000;
/// Minimum interval per agent between writes that change only messages.
const MESSAGE_WRITE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of reports that one call stores, while newer ones keep arriving.
const MAX_ROUNDS: usize = 3;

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
    /// The report's content is not acceptable.
    #[error("the report of cluster {cluster} is not valid")]
    Invalid {
        /// Name of the cluster.
        cluster: String,
        /// The reason.
        source: InvalidReport,
    },
    /// The agent sends reports or changes too fast.
    #[error("the agent reports too often; its next report replaces this one")]
    RateLimited,
    /// The report could not be stored. The next report replaces it.
    #[error("cannot store the report")]
    Store(#[from] StepError),
}

impl ReportError {
    /// Returns true if the same report may be accepted later.
    pub fn retryable(&self) -> bool {
        match self {
            Self::Store(error) => error.retryable(),
            Self::RateLimited => true,
            Self::TooLarge { .. } | Self::Json { .. } | Self::Invalid { .. } => false,
        }
    }
}

#[derive(Default)]
struct LatestReport {
    spec: ObservationSpec,
    receive_allowance: Allowance,
    write_allowance: Allowance,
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
    /// Returns an error if the report is too large or invalid, exceeds the agent's rate, or cannot be stored.
    pub async fn receive(&self, cluster: &str, report: &[u8]) -> Result<(), ReportError> {
        let now = self.clock.mono();
        let is_within_rate = self.with_agent(cluster, |agent| {
            agent.receive_allowance.take(RECEIVE_RATE, report.len(), now)
        });
        if !is_within_rate {
            return Err(ReportError::RateLimited);
        }
        if report.len() > MAX_REPORT_BYTES {
            return Err(ReportError::TooLarge {
                cluster: cluster.to_owned(),
                length: report.len(),
            });
        }

        let json_error = |source| ReportError::Json {
            cluster: cluster.to_owned(),
            source,
        };
        let invalid = |source| ReportError::Invalid {
            cluster: cluster.to_owned(),
            source,
        };
        if report_limits::has_too_many_tenants(report).map_err(json_error)? {
            return Err(invalid(InvalidReport::TooLarge));
        }
        let mut report: AgentReport = serde_json::from_slice(report).map_err(json_error)?;

        self.cache
            .read(|cache| crate::tenants::external::retain_awaited(cache, &mut report.registrations));
        let revocations = self.cache.read(|cache| cache.revocations(cluster));
        let Some(assignment) = self.assignment(cluster, &report).await? else {
            tracing::debug!(cluster, "not storing a report of an unknown cluster or a revoked agent");
            return Ok(());
        };
        let mut spec = report_limits::admit(report, &assignment).map_err(invalid)?;
        spec.revocations = revocations;
        self.cache.read(|cache| {
            let stored = cache.observations.get_by_name(cluster);
            if let Some((stored, intent)) = stored.zip(cache.intents.get_by_name(cluster)) {
                spec.keep_spaces(&stored.object.spec, &intent.object.spec.spaces);
            }
        });

        if !self.record(cluster, spec) {
            return Ok(());
        }

        let _guard = WriteGuard { reports: self, cluster };
        for _ in 0..MAX_ROUNDS {
            let Some((sequence, spec)) = self.latest.lock().get(cluster).map(|l| (l.sequence, l.spec.clone())) else {
                break;
            };
            self.store(cluster, &spec).await?;

            let is_newest = self
                .latest
                .lock()
                .get(cluster)
                .is_none_or(|latest| latest.sequence == sequence);
            if is_newest {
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
            .filter(|latest| latest.sequence > 0)
            .map(|latest| (latest.spec.clone(), now.saturating_sub(latest.received)))
    }

    /// Returns what is assigned to `cluster`, or `None` if it is unknown, its agent was revoked, or the report is for
    /// another generation of the registry.
    async fn assignment(&self, cluster: &str, report: &AgentReport) -> Result<Option<Assignment>, StepError> {
        let cached = self.cache.read(|cache| {
            cache.clusters.get_by_name(cluster)?;
            if cache.is_revoked(cluster) || cache.generation().unwrap_or(0) != report.intent_generation {
                return None;
            }

            let mut assignment = Assignment::default();
            // A region needs the other tenants for the host's capacity, and for their status right after a handover.
            if cache.registry.is_some() {
                assignment
                    .tenants
                    .extend(report.tenants.iter().map(|it| it.tenant.clone()));
            }
            let reported = report.tenants.iter().filter_map(|tenant| cache.host_of(&tenant.tenant));
            for store in reported.filter(|store| store.object.spec.host(cluster).is_some()) {
                assignment.tenants.insert(store.object.spec.tenant.clone());
            }
            if let Some(intent) = cache.intents.get_by_name(cluster) {
                assignment.add_intent(&intent.object.spec, intent.revision);
            }
            Some(assignment)
        });
        let Some(mut assignment) = cached else { return Ok(None) };

        if assignment.has_issued(report.intent_epoch, report.intent_revision) {
            return Ok(Some(assignment));
        }

        // The agent may have received its intent from a server that is ahead of this one.
        let intents = self.objects.api::<IntentObject>();
        let read = timeout(self.clock.as_ref(), COMMIT_TIMEOUT, intents.get_opt(cluster)).await;
        if let Some(intent) = read.map_err(|_| StepError::Timeout("reading an intent"))?? {
            assignment.add_intent(&intent.spec, intent.revision);
        }
        Ok(Some(assignment))
    }

    /// Records `spec` as the latest report. Returns true if the caller should store it.
    fn record(&self, cluster: &str, spec: ObservationSpec) -> bool {
        let now = self.clock.mono();
        self.with_agent(cluster, |latest| {
            latest.spec = spec;
            latest.received = now;
            latest.sequence += 1;
            !std::mem::replace(&mut latest.writing, true)
        })
    }

    /// Calls `change` with the state of the agent of `cluster`, which is created on first use.
    fn with_agent<T>(&self, cluster: &str, change: impl FnOnce(&mut LatestReport) -> T) -> T {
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
        change(all.entry(cluster.to_owned()).or_default())
    }

    async fn store(&self, cluster: &str, spec: &ObservationSpec) -> Result<(), ReportError> {
        let cached = self
            .cache
            .read(|cache| cache.observations.get_by_name(cluster).cloned());
        if !self.should_store(cluster, cached.as_ref().map(|old| &old.object.spec), spec) {
            return Ok(());
        }

        let bytes = serde_json::to_vec(spec).map_or(MAX_REPORT_BYTES, |json| json.len());
        let now = self.clock.mono();
        if !self.with_agent(cluster, |agent| agent.write_allowance.take(WRITE_RATE, bytes, now)) {
            return Err(ReportError::RateLimited);
        }

        let api = self.objects.api_of::<Observation>(&OBSERVATIONS);
        let write = async |old: Option<(ObjectMeta, i64)>| {
            let (metadata, expected) = old.unzip();
            let new = Observation::new(&OBSERVATIONS, "", cluster, spec.clone());
            let new = match metadata {
                Some(metadata) => Observation { metadata, ..new },
                None => new.created(self.rng.uuid(), self.clock.wall()),
            };
            let op = Op::put(api.key(cluster), &new, expected)?;
            self.objects.commit(vec![op]).await?;
            if let Some(latest) = self.latest.lock().get_mut(cluster) {
                latest.stored_at = Some(self.clock.mono());
            }
            Ok::<_, StepError>(())
        };

        let write_over_stored = || async {
            match api.get_opt(cluster).await? {
                Some(old) if !self.should_store(cluster, Some(&old.spec), spec) => Ok(()),
                old => write(old.map(|old| (old.object.metadata, old.revision))).await,
            }
        };

        let storing = async {
            match write(cached.map(|old| (old.object.metadata.clone(), old.revision))).await {
                // Another server stored a report first, or the cache is stale.
                Err(StepError::Conflict(_)) => retry_on_conflict(write_over_stored).await,
                result => result,
            }
        };
        let stored = timeout(self.clock.as_ref(), COMMIT_TIMEOUT, storing).await;
        Ok(stored.map_err(|_| StepError::Timeout("storing a report"))??)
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, objects, vci};
    use hanse_api::fleet::intent::{TenantReport, TenantState};
    use hanse_base::clock::Clock;
    use hanse_base::clock::testing::ManualClock;
    use hanse_base::rng::SeededRng;

    fn reports(objects: &Objects) -> (Reports, ManualClock) {
        let clock = ManualClock::new(START);
        let mut fixture = Fixture::new();
        fixture.tenant(&vci("t")).store("t", "eu");
        let cache = Arc::new(SharedCache::new(fixture.cache));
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
            tenant: "uid-t".into(),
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
    async fn flood_of_changes_is_rate_limited_per_agent() {
        let objects = objects();
        let (reports, clock) = reports(&objects);
        let before = objects.store().revision();
        for state in [TenantState::Ready, TenantState::Failed].repeat(500) {
            let outcome = reports.receive("eu", &report(&clock, state, "")).await;
            assert!(matches!(outcome, Ok(()) | Err(ReportError::RateLimited)), "{outcome:?}");
        }
        assert_eq!(objects.store().revision() - before, 60);
        let unhealthy = || report(&clock, TenantState::Unhealthy, "");
        reports.receive("us", &unhealthy()).await.unwrap();
        assert!(reports.last("us").unwrap().0.tenants.is_empty(), "the tenant is on eu");
        clock.advance(Duration::from_secs(1));
        reports.receive("eu", &unhealthy()).await.unwrap();
        assert_eq!(objects.store().revision() - before, 62);
    }

    #[tokio::test]
    async fn position_that_was_never_issued_does_not_freeze_the_observation() {
        let objects = objects();
        let (reports, clock) = reports(&objects);
        let forged = format!(r#"{{"intentEpoch":{}}}"#, i64::MAX);
        let rejected = reports.receive("eu", forged.as_bytes()).await;
        assert!(matches!(rejected, Err(ReportError::Invalid { .. })), "{rejected:?}");
        let stored = objects.store().revision();
        let honest = report(&clock, TenantState::Ready, "");
        reports.receive("eu", &honest).await.unwrap();
        assert_eq!(objects.store().revision(), stored + 1);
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
