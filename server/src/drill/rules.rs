//! The pure decisions of a drill: when the isolation starts and ends, what a probe reports, and the result.

use hanse_api::Timestamp;
use hanse_api::fleet::drill::MANAGEMENT_TARGET;
use hanse_api::fleet::{Drill, DrillPhase, ProbeResult};
use std::time::Duration;

/// Longest time between the commit that starts a drill and the isolation. Every server learns of the drill meanwhile.
const MAX_NOTICE: Duration = Duration::from_secs(2);
/// Time without a leader or a management write after which a drill ends early.
pub(super) const MAX_MANAGEMENT_OUTAGE: Duration = Duration::from_secs(10);
/// Time after the isolation within which the region must rejoin and every probe must recover.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of servers, agents and probes that a message names.
const MAX_NAMED: usize = 10;

/// Returns the start of the isolation for a drill that is started at `now`. Stored times are whole seconds.
pub(super) fn start_time(now: Timestamp) -> Timestamp {
    Timestamp::from_millis(now.as_millis() - now.as_millis().rem_euclid(1000)).plus(MAX_NOTICE)
}

/// The part of an isolation that is still ahead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Window {
    /// Time until it starts.
    pub(super) delay: Duration,
    /// Time for which it lasts from then on.
    pub(super) length: Duration,
}

/// Returns what remains of the isolation of `drill` at `now`, or `None` if nothing does. It never exceeds the drill's
/// duration, whatever the clock says.
pub(super) fn window(drill: &Drill, now: Timestamp) -> Option<Window> {
    let start = drill
        .status
        .started_at
        .filter(|_| drill.status.phase == DrillPhase::Running)?;
    let length = Duration::from_secs(drill.spec.duration_seconds.into()).saturating_sub(now.since(start));
    let delay = start.since(now).min(MAX_NOTICE);
    (!length.is_zero()).then_some(Window { delay, length })
}

/// The requests to one target. All times are monotonic.
#[derive(Clone, Debug, Default)]
pub(super) struct Probe {
    result: ProbeResult,
    /// Start of the first request since the last success.
    waiting_since: Option<Duration>,
    /// True if the tenant cluster was deleted or put to sleep, so that it need not recover.
    pub(super) is_retired: bool,
}

impl Probe {
    pub(super) fn new(target: String) -> Self {
        let result = ProbeResult {
            target,
            ..ProbeResult::default()
        };
        Self {
            result,
            ..Self::default()
        }
    }

    /// Records a request that ran from `start` to `end`. A slow success also counts as an outage.
    pub(super) fn record(&mut self, start: Duration, end: Duration, succeeded: bool) {
        let since = self.waiting_since.unwrap_or(start);
        let outage = u64::try_from(end.saturating_sub(since).as_millis()).unwrap_or(u64::MAX);
        self.waiting_since = (!succeeded).then_some(since);
        let result = &mut self.result;
        result.longest_outage_millis = result.longest_outage_millis.max(outage);
        result.requests = result.requests.saturating_add(1);
        result.failures = result.failures.saturating_add(u32::from(!succeeded));
        result.available = succeeded;
    }

    /// Records that the tenant cluster now runs on `cluster`.
    pub(super) fn record_move(&mut self, cluster: &str) {
        cluster.clone_into(&mut self.result.moved_to);
    }

    pub(super) fn result(&self) -> ProbeResult {
        self.result.clone()
    }
}

/// Returns the phase and the message of a drill of `region`.
///
/// `restoring_for` is the time since the isolation ended, if it has. `missing` lists the servers and agents that have
/// not rejoined.
pub(super) fn progress(
    region: &str,
    probes: &[Probe],
    restoring_for: Option<Duration>,
    missing: &[String],
) -> (DrillPhase, String) {
    let results = || {
        probes
            .iter()
            .filter(|probe| !probe.is_retired)
            .map(|probe| &probe.result)
    };

    let management = results().find(|result| result.target == MANAGEMENT_TARGET);
    let outage = management.map_or(0, |result| result.longest_outage_millis);
    if Duration::from_millis(outage) >= MAX_MANAGEMENT_OUTAGE {
        let message = format!(
            "the other regions accepted no management write for {outage} ms, so the drill was ended: check their \
             servers with `hanse status`"
        );
        return (DrillPhase::Failed, message);
    }

    let Some(restoring_for) = restoring_for else {
        return (DrillPhase::Running, format!("region {region} is isolated"));
    };

    let unavailable = results()
        .filter(|result| !result.available)
        .map(|result| result.target.as_str());
    let awaited: Vec<&str> = missing.iter().map(String::as_str).chain(unavailable).collect();
    if awaited.is_empty() {
        let tenants = probes
            .iter()
            .filter(|probe| probe.result.target != MANAGEMENT_TARGET)
            .count();
        let moved = probes.iter().filter(|probe| !probe.result.moved_to.is_empty()).count();
        let message = format!("region {region} has rejoined; {moved} of {tenants} probed tenant clusters failed over");
        return (DrillPhase::Succeeded, message);
    }

    let awaited = awaited.get(..MAX_NAMED).unwrap_or(&awaited).join(", ");
    if restoring_for < RESTORE_TIMEOUT {
        return (
            DrillPhase::Restoring,
            format!("the isolation has ended; waiting for {awaited}"),
        );
    }

    let seconds = RESTORE_TIMEOUT.as_secs();
    let message =
        format!("not recovered {seconds} s after the isolation ended: {awaited}; check their status and logs");
    (DrillPhase::Failed, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn isolation_never_lasts_longer_than_the_rest_of_the_drill() {
        use DrillPhase::{Failed, Pending, Restoring, Running};
        let start = start_time(Timestamp::from_millis(98_700));
        assert_eq!(start.as_millis(), 100_000);
        for (case, phase, now, expected) in [
            ("seen in time", Running, 98_800, Some((1200, 60_000))),
            ("after a restart", Running, 145_000, Some((0, 15_000))),
            ("applied too late", Running, 160_000, None),
            ("the clock is behind", Running, 0, Some((2000, 60_000))),
            ("not started", Pending, 100_000, None),
            ("over", Restoring, 100_000, None),
            ("ended early", Failed, 100_000, None),
        ] {
            let mut drill = Drill::default();
            drill.spec.duration_seconds = 60;
            (drill.status.phase, drill.status.started_at) = (phase, Some(start));
            let expected = expected.map(|(delay, length)| Window {
                delay: ms(delay),
                length: ms(length),
            });
            assert_eq!(window(&drill, Timestamp::from_millis(now)), expected, "{case}");
        }
    }

    /// Returns a probe after requests with this start, end and result.
    fn probe(target: &str, requests: &[(u64, u64, bool)]) -> Probe {
        let mut probe = Probe::new(target.to_owned());
        for (start, end, succeeded) in requests {
            probe.record(ms(*start), ms(*end), *succeeded);
        }
        probe
    }

    #[test]
    fn outage_lasts_from_the_first_unanswered_request_to_the_next_success() {
        let summary = |requests: &[(u64, u64, bool)]| {
            let result = probe("a/b", requests).result();
            (result.failures, result.longest_outage_millis, result.available)
        };
        assert_eq!(summary(&[(0, 5, true), (500, 1400, true)]), (0, 900, true));
        assert_eq!(
            summary(&[(0, 5, true), (500, 510, false), (1000, 3000, false)]),
            (2, 2500, false)
        );
        assert_eq!(
            summary(&[(0, 5, false), (500, 510, true), (1000, 1010, true)]),
            (1, 510, true)
        );
    }

    #[test]
    fn drill_succeeds_only_when_the_region_has_rejoined_and_every_probe_has_recovered() {
        use DrillPhase::{Failed, Restoring, Running, Succeeded};
        let up = probe("a/b", &[(0, 5, true)]);
        let down = probe("a/b", &[(0, 5, false)]);
        let asleep = Probe {
            is_retired: true,
            ..down.clone()
        };
        let none: &[String] = &[];
        let server: &[String] = &["server us-1".to_owned()];
        let over = Some(Duration::ZERO);
        let late = Some(RESTORE_TIMEOUT);
        for (outage, tenant, restoring_for, missing, phase, text) in [
            (5, &up, None, none, Running, "is isolated"),
            (9999, &down, None, none, Running, "is isolated"),
            (10_000, &up, None, none, Failed, "no management write for 10000 ms"),
            (5, &up, over, server, Restoring, "waiting for server us-1"),
            (5, &down, over, none, Restoring, "waiting for a/b"),
            (5, &down, late, server, Failed, "server us-1, a/b"),
            (5, &up, over, none, Succeeded, "0 of 1 probed"),
            (5, &asleep, over, none, Succeeded, "has rejoined"),
        ] {
            let probes = [probe(MANAGEMENT_TARGET, &[(0, outage, true)]), tenant.clone()];
            let (found, message) = progress("us", &probes, restoring_for, missing);
            assert!(found == phase && message.contains(text), "{text}: {found:?}: {message}");
        }
    }
}
