//! What this server has seen of the quorums. Every server observes all the time, so any that outlasts an outage can
//! record it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::fleet::store_group::BUILT_IN_ID;
use hanse_api::tenants::availability::{IncidentLogSpec, Trouble};
use hanse_base::clock::SharedClock;
use hanse_base::fault_injection::Bug;
use hanse_base::simulation::is_planted;
use hanse_controller::SharedCache;
use parking_lot::Mutex;

use crate::cache::ManagementCache;

/// Interval between samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// Time between two samples above which this server was paused or its clock has jumped.
const MAX_GAP: Duration = Duration::from_millis(2500);
/// Length of a pause from which it counts as a restart. By then, servers with a quorum have taken over the log.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// Time without a leader below which a group counts as available. A transfer of the leadership only delays requests.
const MIN_LEADERLESS_TIME: Duration = Duration::from_secs(1);
/// Name of the incident log of the management group.
pub(super) const MANAGEMENT_LOG: &str = "management";

/// What one replica knows about the leader of its group.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaView {
    /// True if it has a leader. That stays true for a few seconds after the leader has gone silent.
    pub has_leader: bool,
    /// Upper bound of the time since it has heard a leader. On one that has just resigned, it is its whole tenure.
    pub staleness: Duration,
}

/// What a server knows about the quorums without asking another one.
#[derive(Clone, Debug, Default)]
pub struct QuorumView {
    /// Its replicas of store groups, by the ID of the group.
    pub replicas: BTreeMap<u32, ReplicaView>,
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
    seen: Arc<Mutex<Seen>>,
}

/// The observations of one server.
struct Seen {
    /// Time since which it has been running. The log starts later once it has dropped an incident.
    started: Timestamp,
    log: IncidentLogSpec,
    /// Time before the end of the log to which an incident may still be dated back.
    in_doubt: Duration,
}

impl Seen {
    const fn new(now: Timestamp) -> Self {
        Self {
            started: now,
            log: IncidentLogSpec::new(now),
            in_doubt: Duration::ZERO,
        }
    }

    /// Returns the part of the log that no later sample changes. A stored log is never corrected.
    fn settled(&self) -> IncidentLogSpec {
        let mut log = self.log.clone();
        log.rewind(log.end().minus(self.in_doubt));
        log
    }

    /// Returns `stored`, extended by these observations.
    ///
    /// Servers with a quorum keep extending the log. So if it ends before this server's start, the registry has had no
    /// quorum in between, although no running server has seen that.
    fn appended_to(&self, stored: &IncidentLogSpec, cache: &ManagementCache) -> IncidentLogSpec {
        let settled = self.settled();
        let started = self.started.min(settled.end());

        let mut log = stored.clone();
        if log.end() < started {
            log.observe(Some(standstill(cache)), started);
        }
        log.extend(&settled);
        log
    }
}

/// Returns the trouble of a time in which the registry of `cache` had no quorum.
fn standstill(cache: &ManagementCache) -> Trouble {
    let groups = if let Some((own, _)) = &cache.registry {
        BTreeSet::from([*own])
    } else {
        // These have the same voters as the management group.
        let everywhere = cache.groups.all.objects().filter(|group| !group.spec.is_regional());
        everywhere.map(|group| group.status.id).chain([BUILT_IN_ID]).collect()
    };
    Trouble::NoQuorum {
        groups,
        management: true,
    }
}

/// What one sample shows of the store groups that matter to a registry.
#[derive(Debug, Default)]
struct Quorums {
    /// Those without a quorum, each with the time that this is known for.
    failing: BTreeMap<u32, Duration>,
    /// Longest time for which the leader of any other has not been heard.
    in_doubt: Duration,
}

/// The monotonic time at which each replica is known to have had a leader, by the ID of its group. It only advances.
type Contacts = BTreeMap<u32, Duration>;

impl Observer {
    pub(super) fn new(cache: Arc<SharedCache<ManagementCache>>, clock: SharedClock) -> Self {
        Self {
            seen: Arc::new(Mutex::new(Seen::new(clock.wall()))),
            cache,
            clock,
        }
    }

    /// Takes samples until the future is dropped.
    pub(super) async fn run(self, quorums: ReadQuorums) {
        let mut contacts = Contacts::new();
        let mut sampled_at = self.clock.mono();
        loop {
            self.clock.sleep(SAMPLE_INTERVAL).await;

            let view = quorums();
            let mono = self.clock.mono();
            let found = self.cache.read(|cache| assess(cache, &view, &mut contacts, mono));
            let now = self.clock.wall();

            let mut seen = self.seen.lock();
            if mono.saturating_sub(sampled_at) > MAX_PAUSE {
                *seen = Seen::new(now);
            }
            sample(&mut seen, &found, view.rejects_credentials, now);
            sampled_at = mono;
        }
    }

    /// Returns true if this server has been observing since the end of the stored log `name`, or if there is none.
    pub(super) fn is_witness(&self, cache: &ManagementCache, name: &str) -> bool {
        let stored = cache.incident_logs.get_by_name(name);
        stored.is_none_or(|stored| self.seen.lock().log.follows(&stored.object.spec))
    }

    /// Returns the stored log `name`, extended by what this server has seen since.
    pub(super) fn current_log(&self, cache: &ManagementCache, name: &str) -> IncidentLogSpec {
        let seen = self.seen.lock();
        match cache.incident_logs.get_by_name(name) {
            Some(stored) => seen.appended_to(&stored.object.spec, cache),
            None => seen.settled(),
        }
    }
}

/// Judges the store groups that matter to the registry, and updates `contacts`. `mono` is the monotonic time.
fn assess(cache: &ManagementCache, view: &QuorumView, contacts: &mut Contacts, mono: Duration) -> Quorums {
    contacts.retain(|id, _| view.replicas.contains_key(id));

    let mut found = Quorums::default();
    for (id, replica) in &view.replicas {
        if cache.registry.as_ref().is_some_and(|(own, _)| own != id) {
            continue;
        }

        let contact = contacts.entry(*id).or_default();
        *contact = mono.saturating_sub(replica.staleness).max(*contact);
        let silence = mono.saturating_sub(*contact);
        if !replica.has_leader && silence >= MIN_LEADERLESS_TIME {
            found.failing.insert(*id, silence);
        } else {
            found.in_doubt = found.in_doubt.max(silence);
        }
    }

    // The probe is slower, so it decides only where this server has no replica.
    for (id, (_, failures)) in &cache.groups.probes.failures {
        let is_used = !cache.groups.tenants.get(id).is_empty();
        if *failures > 0 && is_used && !view.replicas.contains_key(id) {
            found.failing.insert(*id, Duration::ZERO);
        }
    }
    found
}

fn sample(seen: &mut Seen, found: &Quorums, rejects_credentials: bool, now: Timestamp) {
    // Otherwise all time would be before the start, if the clock was ahead then.
    seen.started = seen.started.min(now);
    seen.in_doubt = found.in_doubt;
    if now.since(seen.log.end()) > MAX_GAP {
        seen.log.observe(Some(Trouble::Unobserved), now);
        return;
    }

    let has_trouble = rejects_credentials || !found.failing.is_empty();
    if !has_trouble || is_planted(Bug::UnrecordedQuorumLoss) {
        seen.log.observe(None, now);
        return;
    }

    // Groups that have lost their quorum together are found in different samples.
    for (group, known_for) in &found.failing {
        let is_recorded = match seen.log.ongoing() {
            Some(Trouble::NoQuorum { groups, .. }) => groups.contains(group),
            Some(Trouble::Unobserved) | None => false,
        };
        if !is_recorded {
            seen.log.backdate(*group, round_up(now.minus(*known_for)));
        }
    }

    let trouble = Trouble::NoQuorum {
        groups: BTreeSet::from_iter(found.failing.keys().copied()),
        management: rejects_credentials,
    };
    seen.log.observe(Some(trouble), now);
}

/// Rounds `onset` up to a quarter of a second, so that groups which fail together share an incident.
const fn round_up(onset: Timestamp) -> Timestamp {
    let millis = onset.as_millis();
    Timestamp::from_millis(millis + (-millis).rem_euclid(250))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START};
    use hanse_api::tenants::availability::{AvailabilityRecordSpec, OutageCause, Service, Situation};

    fn replica(has_leader: bool, staleness_millis: u64) -> ReplicaView {
        ReplicaView {
            has_leader,
            staleness: Duration::from_millis(staleness_millis),
        }
    }

    fn view(replicas: impl IntoIterator<Item = (u32, ReplicaView)>) -> QuorumView {
        QuorumView {
            replicas: BTreeMap::from_iter(replicas),
            rejects_credentials: false,
        }
    }

    /// Takes one sample of each state of a replica, half a second apart, on a server that has run for an hour.
    fn observe(states: &[ReplicaView]) -> Seen {
        let fixture = Fixture::new();
        let mut contacts = Contacts::new();
        let mut seen = Seen::new(START);
        let mut elapsed = Duration::ZERO;
        for state in states {
            elapsed += Duration::from_millis(500);
            let mono = Duration::from_secs(3600) + elapsed;
            let found = assess(&fixture.cache, &view([(1, *state)]), &mut contacts, mono);
            sample(&mut seen, &found, false, START.plus(elapsed));
        }
        seen
    }

    #[test]
    fn replica_decides_before_the_probe_and_a_region_sees_only_its_group() {
        let led = replica(true, 0);
        let lost = replica(false, 2000);
        for (case, replicas, probe_failures, registry, expected) in [
            ("healthy", vec![(1, led)], 0, None, vec![]),
            ("no leader", vec![(1, lost)], 0, None, vec![1]),
            ("slow probe", vec![(1, led)], 1, None, vec![]),
            ("no replica", vec![], 1, None, vec![1]),
            ("region", vec![(1, lost), (5, lost)], 0, Some(5), vec![5]),
        ] {
            let mut fixture = Fixture::new();
            fixture.store("a", "eu");
            fixture.cache.groups.probes.failures.insert(1, (START, probe_failures));
            fixture.cache.registry = registry.map(|group| (group, "eu".to_owned()));

            let mono = Duration::from_secs(60);
            let found = assess(&fixture.cache, &view(replicas), &mut Contacts::new(), mono);
            assert_eq!(Vec::from_iter(found.failing.into_keys()), expected, "{case}");
        }
    }

    #[test]
    fn transfer_of_the_leadership_is_no_incident_on_the_former_leader() {
        let led = replica(true, 0);
        let resigned = replica(false, 600_000);
        for (case, states, incidents) in [
            ("transfer", [led, led, resigned, led], 0),
            ("no successor", [led, resigned, resigned, resigned], 1),
        ] {
            assert_eq!(observe(&states).log.count_after(START), incidents, "{case}");
        }
    }

    #[test]
    fn each_group_is_dated_back_to_its_own_last_contact() {
        let second = |number: u64| START.plus(Duration::from_secs(number));

        // The group 1 is silent from 2 s and found at 8 s. The others are found a second later.
        let mut seen = Seen::new(START);
        for now in 1..=10 {
            let mut found = Quorums::default();
            for (group, silent_from, found_at) in [(1, 2, 8), (2, 1, 9), (3, 5, 9)] {
                if now >= found_at {
                    found.failing.insert(group, Duration::from_secs(now - silent_from));
                }
            }
            sample(&mut seen, &found, false, second(now));
        }

        for (group, expected) in [(1, vec![8.0]), (2, vec![9.0]), (3, vec![5.0]), (4, vec![])] {
            let situation = Situation {
                service: Service::Up { cluster: "eu".into() },
                group: Some(group),
                log: String::new(),
            };
            let report = AvailabilityRecordSpec::new("uid".into(), situation, START).into_report(&seen.log, second(10));
            let outages = Vec::from_iter(report.outages.iter().map(|outage| outage.seconds));
            assert_eq!(outages, expected, "group {group}");
        }
    }

    #[test]
    fn stored_log_does_not_cover_a_silence_that_may_become_an_incident() {
        let states = [replica(true, 0), replica(true, 500), replica(true, 1000)];
        let last_contact = START.plus(Duration::from_millis(500));
        assert_eq!(observe(&states).settled().end(), last_contact);
    }

    #[test]
    fn time_in_which_no_server_extended_the_log_is_an_outage() {
        use OutageCause::{NoManagementQuorum, StoreUnavailable};
        let second = |number: u64| START.plus(Duration::from_secs(number));

        // The stored log ends at 10 s. The server starts at the given second, and samples from 60 s to 70 s.
        for (case, registry, group, started, expected) in [
            ("region", Some(5), Some(5), 60, vec![(StoreUnavailable, 50.0)]),
            ("installation", None, Some(1), 60, vec![(StoreUnavailable, 50.0)]),
            ("state in the host", None, None, 60, vec![(NoManagementQuorum, 50.0)]),
            (
                "the clock was ahead",
                None,
                Some(1),
                999,
                vec![(StoreUnavailable, 50.0)],
            ),
        ] {
            let mut fixture = Fixture::new();
            fixture.cache.registry = registry.map(|group| (group, "eu".to_owned()));
            let mut stored = IncidentLogSpec::new(START);
            stored.observe(None, second(10));

            let mut seen = Seen::new(second(started));
            for number in 60..=70 {
                sample(&mut seen, &Quorums::default(), false, second(number));
            }
            let log = seen.appended_to(&stored, &fixture.cache);

            let situation = Situation {
                service: Service::Up { cluster: "eu".into() },
                group,
                log: String::new(),
            };
            let report = AvailabilityRecordSpec::new("uid".into(), situation, START).into_report(&log, second(70));
            let outages = Vec::from_iter(report.outages.iter().map(|outage| (outage.cause, outage.seconds)));
            assert_eq!((outages, report.unobserved.len()), (expected, 0), "{case}");
        }
    }

    #[test]
    fn short_pause_of_the_observer_is_not_an_outage() {
        let no_quorum = Trouble::NoQuorum {
            groups: BTreeSet::new(),
            management: true,
        };
        for (seconds, expected) in [(1, no_quorum), (3, Trouble::Unobserved)] {
            let mut seen = Seen::new(START);
            let now = START.plus(Duration::from_secs(seconds));
            sample(&mut seen, &Quorums::default(), true, now);
            assert_eq!(seen.log.ongoing(), Some(&expected));
        }
    }
}
