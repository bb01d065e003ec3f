//! What this server has seen of the quorums. Every server observes all the time, so any that outlasts an outage can
//! record it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::tenants::availability::{IncidentLogSpec, Trouble};
use hanse_base::clock::SharedClock;
use hanse_controller::SharedCache;
use parking_lot::Mutex;

use crate::cache::ManagementCache;

/// Interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two samples above which this server was paused or its clock has jumped.
const MAX_GAP: Duration = Duration::from_millis(2500);
/// Name of the incident log of the management group.
const MANAGEMENT_LOG: &str = "management";

/// What a server knows about the quorums without asking another one.
#[derive(Clone, Debug, Default)]
pub struct QuorumView {
    /// The store groups of which it has a replica, by ID. Each has the time for which it has had no leader, if any.
    pub leaderless_for: BTreeMap<u32, Option<Duration>>,
    /// True if it has had no management quorum for so long that it rejects requests to the registry's tenant clusters.
    pub rejects_credentials: bool,
}

/// Returns the current [`QuorumView`].
pub type ReadQuorums = Arc<dyn Fn() -> QuorumView + Send + Sync>;

/// Returns the name of the incident log that the registry of `cache` writes, or `None` while it is being filled.
pub(super) fn log_name(cache: &ManagementCache) -> Option<String> {
    match &cache.registry {
        Some((group, _)) => Some(regional_log_name(*group, cache.generation()?)),
        None => Some(MANAGEMENT_LOG.to_owned()),
    }
}

/// Returns the name of a regional registry's log. It has the form by which the sync knows whose it is.
pub(super) fn regional_log_name(group: u32, generation: u64) -> String {
    format!("region.{group}.{generation}")
}

/// This server's observations for one registry. Clones share them.
#[derive(Clone)]
pub(super) struct Observer {
    cache: Arc<SharedCache<ManagementCache>>,
    clock: SharedClock,
    seen: Arc<Mutex<IncidentLogSpec>>,
}

impl Observer {
    pub(super) fn new(cache: Arc<SharedCache<ManagementCache>>, clock: SharedClock) -> Self {
        Self {
            seen: Arc::new(Mutex::new(IncidentLogSpec::new(clock.wall()))),
            cache,
            clock,
        }
    }

    /// Takes samples until the future is dropped.
    pub(super) async fn run(self, quorums: ReadQuorums) {
        loop {
            self.clock.sleep(SAMPLE_INTERVAL).await;

            let view = quorums();
            let failing = self.cache.read(|cache| failing_groups(cache, &view));
            let now = self.clock.wall();
            sample(&mut self.seen.lock(), &failing, view.rejects_credentials, now);
        }
    }

    /// Returns true if this server has been observing since the end of the stored log `name`, or if there is none.
    pub(super) fn is_witness(&self, cache: &ManagementCache, name: &str) -> bool {
        let stored = cache.incident_logs.get_by_name(name);
        stored.is_none_or(|stored| self.seen.lock().follows(&stored.object.spec))
    }

    /// Returns the stored log `name`, extended by what this server has seen since.
    pub(super) fn current_log(&self, cache: &ManagementCache, name: &str) -> IncidentLogSpec {
        let seen = self.seen.lock();
        let Some(stored) = cache.incident_logs.get_by_name(name) else {
            return seen.clone();
        };

        let mut log = stored.object.spec.clone();
        log.extend(&seen);
        log
    }
}

/// Returns the store groups without a quorum that matter to the registry, each with the time that this is known for.
fn failing_groups(cache: &ManagementCache, view: &QuorumView) -> BTreeMap<u32, Duration> {
    let mut failing = BTreeMap::new();
    for (id, leaderless_for) in &view.leaderless_for {
        let matters = cache.registry.as_ref().is_none_or(|(own, _)| own == id);
        if matters && let Some(time) = leaderless_for {
            failing.insert(*id, *time);
        }
    }

    // The probe is slower, so it decides only where this server has no replica.
    for (id, (_, failures)) in &cache.groups.probes.failures {
        let is_used = !cache.groups.tenants.get(id).is_empty();
        if *failures > 0 && is_used && !view.leaderless_for.contains_key(id) {
            failing.insert(*id, Duration::ZERO);
        }
    }
    failing
}

fn sample(seen: &mut IncidentLogSpec, failing: &BTreeMap<u32, Duration>, rejects_credentials: bool, now: Timestamp) {
    if now.since(seen.end()) > MAX_GAP {
        seen.observe(Some(Trouble::Unobserved), now, now);
        return;
    }

    let has_trouble = rejects_credentials || !failing.is_empty();
    let trouble = has_trouble.then(|| Trouble::NoQuorum {
        groups: BTreeSet::from_iter(failing.keys().copied()),
        management: rejects_credentials,
    });
    let known_for = failing.values().min().copied().unwrap_or_default();
    seen.observe(trouble, now.minus(known_for), now);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START};

    #[test]
    fn replica_decides_before_the_probe_and_a_region_sees_only_its_group() {
        let lost = Some(Duration::from_secs(2));
        for (case, replicas, probe_failures, registry, expected) in [
            ("healthy", vec![(1, None)], 0, None, vec![]),
            ("no leader", vec![(1, lost)], 0, None, vec![1]),
            ("slow probe", vec![(1, None)], 1, None, vec![]),
            ("no replica", vec![], 1, None, vec![1]),
            ("region", vec![(1, lost), (5, lost)], 0, Some(5), vec![5]),
        ] {
            let mut fixture = Fixture::new();
            fixture.store("a", "eu");
            fixture.cache.groups.probes.failures.insert(1, (START, probe_failures));
            fixture.cache.registry = registry.map(|group| (group, "eu".to_owned()));

            let view = QuorumView {
                leaderless_for: BTreeMap::from_iter(replicas),
                rejects_credentials: false,
            };
            let failing = Vec::from_iter(failing_groups(&fixture.cache, &view).into_keys());
            assert_eq!(failing, expected, "{case}");
        }
    }

    #[test]
    fn pause_of_the_observer_is_not_an_outage() {
        let no_quorum = Trouble::NoQuorum {
            groups: BTreeSet::new(),
            management: true,
        };
        for (seconds, expected) in [(1, no_quorum), (3, Trouble::Unobserved)] {
            let mut seen = IncidentLogSpec::new(START);
            sample(
                &mut seen,
                &BTreeMap::new(),
                true,
                START.plus(Duration::from_secs(seconds)),
            );
            assert_eq!(seen.ongoing(), Some(&expected));
        }
    }
}
