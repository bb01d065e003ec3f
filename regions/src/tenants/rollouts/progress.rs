//! The state machine of a rollout. It is a pure function of the stored status, the tenants' health and the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::tenants::rollout::{
    BatchMember, MAX_LISTED_TENANTS, RolloutFailure, RolloutPhase, RolloutPolicy, RolloutStatus,
};

/// Time for which objects may fail before that counts. An object can fail briefly, for example until its CRD is served.
const OBJECTS_GRACE: Duration = Duration::from_secs(20);
/// Interval at which the tenants are counted while a rollout progresses without a batch.
const SURVEY_INTERVAL: Duration = Duration::from_secs(2);

/// State of a tenant cluster, as far as it matters to a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// It is ready and runs its definition.
    Healthy,
    /// It does not run its definition yet.
    Pending,
    /// Its control plane is down. It may still recover.
    Down,
    /// Its objects cannot be applied. The agent keeps trying.
    ObjectsFailing,
    /// Its definition was rejected, for the given reason.
    Failed(&'static str),
    /// Its host is offline.
    Offline,
    /// It proves nothing: it sleeps, was deleted, or no longer follows the template.
    Exempt,
}

/// A tenant cluster that has not received the change.
#[derive(Clone, Copy, Debug)]
pub(super) struct Waiting<'a> {
    pub(super) uid: &'a str,
    pub(super) host: &'a str,
    /// Its health with its old definition.
    pub(super) health: Health,
}

/// The result of looking at all tenant clusters of a template.
#[derive(Debug, Default)]
pub(super) struct Survey<'a> {
    pub(super) waiting: Vec<Waiting<'a>>,
    pub(super) render_errors: usize,
}

/// The tenant clusters of one rollout.
pub(super) trait Tenants {
    /// Returns the health of a tenant cluster with respect to the change.
    fn judge(&self, uid: &str) -> Health;
    /// Looks at every tenant cluster. This is called between batches only.
    fn survey(&self) -> Survey<'_>;
}

/// Returns the status of a new rollout of `revision`, which supersedes `previous`.
pub(super) fn start(
    previous: Option<&RolloutStatus>,
    revision: &str,
    policy: &RolloutPolicy,
    now: Timestamp,
) -> RolloutStatus {
    let unfinished = previous.into_iter().flat_map(|previous| {
        let failed = previous.failures.iter().map(|failure| &failure.uid);
        let updating = previous.batch.iter().map(|member| &member.uid);
        failed.chain(updating).chain(&previous.retry)
    });
    RolloutStatus {
        revision: revision.to_owned(),
        started_at: now,
        progressed_at: now,
        retry: unfinished.take(MAX_LISTED_TENANTS).cloned().collect(),
        observed_resume: policy.resume,
        ..RolloutStatus::default()
    }
}

/// Advances a rollout as far as possible. Returns the time at which to try again if nothing else changes.
pub(super) fn advance(
    rollout: &mut RolloutStatus,
    policy: &RolloutPolicy,
    tenants: &impl Tenants,
    now: Timestamp,
) -> Option<Timestamp> {
    if rollout.phase == RolloutPhase::Complete {
        return None;
    }

    let was_paused = rollout.phase == RolloutPhase::Paused;
    let had_batch = !rollout.batch.is_empty();
    resume(rollout, policy);
    let next_check = judge_batch(rollout, policy, tenants, now);

    let is_halted = rollout.failures.len() > policy.max_failures;
    let is_paused = is_halted || policy.paused;
    rollout.phase = if is_paused {
        RolloutPhase::Paused
    } else {
        RolloutPhase::Progressing
    };
    if !rollout.batch.is_empty() {
        return next_check;
    }

    let next_survey = rollout.progressed_at.plus(SURVEY_INTERVAL);
    if had_batch || (was_paused && !is_paused) {
        rollout.progressed_at = now;
    } else if rollout.released && !is_paused && now < next_survey {
        return Some(next_survey);
    }

    let survey = tenants.survey();
    if rollout.released && survey.waiting.len() != rollout.pending {
        rollout.progressed_at = now;
    }
    rollout.pending = survey.waiting.len();
    rollout.render_errors = survey.render_errors;
    rollout.total = rollout.total.max(rollout.pending);

    if rollout.pending == 0 && rollout.retry.is_empty() && !is_halted {
        rollout.released = true;
        rollout.phase = RolloutPhase::Complete;
        return None;
    }
    if is_paused {
        return None;
    }
    if !rollout.released && start_batch(rollout, policy, &survey) {
        rollout.progressed_at = now;
        return Some(now.plus(policy.deadline));
    }
    finish(rollout, policy, &survey, now)
}

/// Skips the failures that have paused the rollout, if there is a new request.
pub(super) fn resume(rollout: &mut RolloutStatus, policy: &RolloutPolicy) {
    if policy.resume <= rollout.observed_resume {
        return;
    }
    rollout.observed_resume = policy.resume;
    if rollout.failures.len() > policy.max_failures {
        let failures = std::mem::take(&mut rollout.failures);
        skip(rollout, failures);
    }
}

/// Records `failures` as skipped, so that they do not pause the rollout.
pub(super) fn skip(rollout: &mut RolloutStatus, failures: impl IntoIterator<Item = RolloutFailure>) {
    rollout.skipped.extend(failures.into_iter().map(|failure| failure.uid));
    let excess = rollout.skipped.len().saturating_sub(MAX_LISTED_TENANTS);
    rollout.skipped.drain(..excess);
}

/// Removes the members of the batch whose result is known. Returns the next time at which one may become known.
pub(super) fn judge_batch(
    rollout: &mut RolloutStatus,
    policy: &RolloutPolicy,
    tenants: &impl Tenants,
    now: Timestamp,
) -> Option<Timestamp> {
    let deadline = rollout.progressed_at.plus(policy.deadline);
    let mut next_check = deadline;
    for BatchMember { uid, failing_since } in std::mem::take(&mut rollout.batch) {
        let health = tenants.judge(&uid);
        let failing_since = (health == Health::ObjectsFailing).then(|| failing_since.unwrap_or(now));
        let limit = failing_since.map_or(deadline, |since| since.plus(OBJECTS_GRACE).min(deadline));
        let reason = match health {
            Health::Healthy => {
                rollout.verified += 1;
                continue;
            }
            Health::Exempt => continue,
            Health::Failed(reason) => reason,
            _ if now < limit => {
                next_check = next_check.min(limit);
                rollout.batch.push(BatchMember { uid, failing_since });
                continue;
            }
            Health::Offline => continue,
            Health::ObjectsFailing => "ObjectsFailed",
            Health::Pending | Health::Down => "DeadlineExceeded",
        };
        let reason = reason.to_owned();
        rollout.failures.push(RolloutFailure { uid, reason });
    }
    (!rollout.batch.is_empty()).then_some(next_check)
}

/// Starts the next batch. Returns false if no tenant cluster is left that could prove the change.
pub(super) fn start_batch(rollout: &mut RolloutStatus, policy: &RolloutPolicy, survey: &Survey<'_>) -> bool {
    let mut uids = std::mem::take(&mut rollout.retry);
    if uids.is_empty() {
        // Until one tenant cluster has proved the change, only one at a time is put at risk.
        let size = if rollout.verified == 0 { 1 } else { policy.batch_size };
        uids = choose(rollout, survey, size);
    }

    let chosen: BTreeSet<&str> = uids.iter().map(String::as_str).collect();
    rollout.pending = survey.waiting.iter().filter(|t| !chosen.contains(t.uid)).count();
    rollout.total = rollout.total.max(rollout.pending + uids.len());
    let member = |uid| BatchMember {
        uid,
        failing_since: None,
    };
    rollout.batch = uids.into_iter().map(member).collect();
    !rollout.batch.is_empty()
}

/// Chooses up to `size` healthy tenant clusters, from each host in turn, so that no host restarts many at once.
fn choose(rollout: &RolloutStatus, survey: &Survey<'_>, size: usize) -> Vec<String> {
    let failed = rollout.failures.iter().map(|failure| &failure.uid);
    let excluded: BTreeSet<&str> = failed.chain(&rollout.skipped).map(String::as_str).collect();

    let mut per_host: BTreeMap<&str, usize> = BTreeMap::new();
    let mut ranked = Vec::new();
    for tenant in &survey.waiting {
        if tenant.health == Health::Healthy && !excluded.contains(tenant.uid) {
            let rank = per_host.entry(tenant.host).or_default();
            *rank += 1;
            ranked.push((*rank, tenant.uid));
        }
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(size).map(|(_, uid)| uid.to_owned()).collect()
}

/// Releases the tenant clusters that cannot prove the change, and waits until they have received it.
fn finish(
    rollout: &mut RolloutStatus,
    policy: &RolloutPolicy,
    survey: &Survey<'_>,
    now: Timestamp,
) -> Option<Timestamp> {
    let is_overdue = now >= rollout.progressed_at.plus(policy.deadline);
    if rollout.released && is_overdue {
        rollout.phase = RolloutPhase::Complete;
        return None;
    }

    // Without this, a change that is made while the agents reconnect would reach every tenant cluster unchecked.
    let may_prove = |tenant: &Waiting<'_>| matches!(tenant.health, Health::Pending | Health::Offline);
    let awaits_proof = rollout.verified == 0 && !is_overdue && survey.waiting.iter().any(may_prove);
    if !rollout.released && !awaits_proof {
        rollout.released = true;
        rollout.progressed_at = now;
    }
    Some(now.plus(SURVEY_INTERVAL))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::tenants::rollout::RolloutSettings;

    /// A rollout over fake tenant clusters.
    struct Run {
        tenants: Fake,
        policy: RolloutPolicy,
        rollout: RolloutStatus,
        now: Timestamp,
    }

    /// Tenant clusters by UID, each with its health and whether it has the change. The UID starts with the host.
    struct Fake(BTreeMap<&'static str, (Health, bool)>);

    impl Tenants for Fake {
        fn judge(&self, uid: &str) -> Health {
            match self.0.get(uid) {
                Some((health, true)) => *health,
                Some((_, false)) => Health::Pending,
                None => Health::Exempt,
            }
        }

        fn survey(&self) -> Survey<'_> {
            let waiting = self.0.iter().filter(|(_, (_, updated))| !updated);
            let waiting = waiting.map(|(uid, (health, _))| Waiting {
                uid,
                host: &uid[..2],
                health: *health,
            });
            Survey {
                waiting: waiting.collect(),
                render_errors: 0,
            }
        }
    }

    impl Run {
        fn new(healthy: &[&'static str], others: &[(&'static str, Health)]) -> Self {
            let all = healthy.iter().map(|uid| (*uid, Health::Healthy));
            let all = all.chain(others.iter().copied());
            let mut policy = RolloutPolicy::new(&RolloutSettings::default(), 0);
            policy.batch_size = 2;
            Self {
                tenants: Fake(all.map(|(uid, health)| (uid, (health, false))).collect()),
                rollout: start(None, "r1", &policy, Timestamp::default()),
                policy,
                now: Timestamp::default(),
            }
        }

        /// Lets `seconds` pass, advances the rollout, and returns its batch.
        fn after(&mut self, seconds: u64) -> Vec<String> {
            self.now = self.now.plus(Duration::from_secs(seconds));
            advance(&mut self.rollout, &self.policy, &self.tenants, self.now);
            self.rollout.batch.iter().map(|member| member.uid.clone()).collect()
        }

        fn update(&mut self, uids: &[&'static str], health: Health) -> &mut Self {
            self.tenants.0.extend(uids.iter().map(|uid| (*uid, (health, true))));
            self
        }

        fn reasons(&self) -> Vec<&str> {
            self.rollout.failures.iter().map(|f| f.reason.as_str()).collect()
        }
    }

    #[test]
    fn one_tenant_goes_first_then_batches_across_hosts_then_those_that_prove_nothing() {
        let others = [("ap1", Health::Exempt), ("ap2", Health::Down), ("ap3", Health::Offline)];
        let mut run = Run::new(&["eu1", "eu2", "eu3", "us1"], &others);
        assert_eq!(run.after(0), ["eu1"]);
        assert_eq!(run.after(1), ["eu1"]);
        assert_eq!(run.update(&["eu1"], Health::Healthy).after(1), ["eu2", "us1"]);
        assert_eq!(run.update(&["us1"], Health::Healthy).after(1), ["eu2"]);
        assert_eq!(run.update(&["eu2"], Health::Healthy).after(1), ["eu3"]);
        assert!(!run.rollout.released);
        assert!(run.update(&["eu3"], Health::Healthy).after(1).is_empty());
        assert_eq!((run.rollout.released, run.rollout.pending), (true, 3));
        run.update(&["ap1", "ap2", "ap3"], Health::Down).after(2);
        let done = &run.rollout;
        assert_eq!((done.phase, done.total, done.verified), (RolloutPhase::Complete, 7, 4));
    }

    #[test]
    fn each_kind_of_failure_pauses_the_rollout_after_its_time() {
        for (health, seconds, reason) in [
            (Health::Failed("RolledBack"), 0, "RolledBack"),
            (Health::ObjectsFailing, 20, "ObjectsFailed"),
            (Health::Pending, 600, "DeadlineExceeded"),
            (Health::Down, 600, "DeadlineExceeded"),
        ] {
            let mut run = Run::new(&["eu1", "eu2"], &[("eu3", Health::Exempt)]);
            run.after(0);
            run.update(&["eu1"], health).after(0);
            if seconds > 0 {
                assert_eq!(run.after(seconds - 1), ["eu1"], "{health:?}");
            }
            assert!(run.after(1).is_empty(), "{health:?}");
            assert_eq!((run.rollout.phase, run.reasons()), (RolloutPhase::Paused, vec![reason]));
            assert!(run.update(&["eu1"], Health::Exempt).after(9000).is_empty());
            assert!(!run.rollout.released, "{health:?}");
        }
    }

    #[test]
    fn tenant_that_sleeps_or_loses_its_host_is_neither_a_failure_nor_proof() {
        for (health, seconds) in [(Health::Exempt, 0), (Health::Offline, 600)] {
            let mut run = Run::new(&["eu1", "eu2", "eu3"], &[]);
            run.after(0);
            assert_eq!(run.update(&["eu1"], health).after(seconds), ["eu2"]);
            assert_eq!((run.rollout.verified, run.reasons().len()), (0, 0));
        }
    }

    #[test]
    fn resuming_skips_only_the_failures_that_paused_the_rollout() {
        let mut run = Run::new(&["eu1", "eu2", "eu3"], &[]);
        run.after(0);
        assert!(run.after(600).is_empty(), "eu1 never received the change");
        run.policy.resume = 1;
        assert_eq!(run.after(1), ["eu2"]);
        assert_eq!(run.rollout.skipped, ["eu1"]);
        assert!(run.update(&["eu2"], Health::Failed("RolledBack")).after(1).is_empty());
        run.policy.resume = 0;
        assert!(run.after(1).is_empty(), "an earlier number does not resume");
        run.policy.max_failures = 1;
        assert_eq!(run.after(1), ["eu3"]);
        run.update(&["eu3"], Health::Healthy).after(1);
        run.after(600);
        assert_eq!((run.rollout.phase, run.rollout.pending), (RolloutPhase::Complete, 1));
    }

    #[test]
    fn newer_change_reaches_the_failed_tenants_first_unless_it_is_paused() {
        let mut run = Run::new(&["eu1", "eu2", "eu3"], &[]);
        run.after(0);
        run.update(&["eu1"], Health::Healthy).after(1);
        run.update(&["eu3"], Health::Failed("RolledBack")).after(1);
        run.tenants.0.values_mut().for_each(|(_, updated)| *updated = false);
        run.policy.paused = true;
        run.rollout = start(Some(&run.rollout), "r2", &run.policy, run.now);
        assert!(run.after(1).is_empty());
        assert_eq!((run.rollout.phase, run.rollout.pending), (RolloutPhase::Paused, 3));
        run.policy.paused = false;
        assert_eq!(run.after(1), ["eu3", "eu2"]);
    }

    #[test]
    fn unproven_change_waits_for_offline_hosts_until_the_deadline() {
        let mut run = Run::new(&[], &[("eu1", Health::Offline), ("eu2", Health::Exempt)]);
        run.after(599);
        assert!(!run.rollout.released);
        run.after(1);
        assert!(run.rollout.released);
        let mut run = Run::new(&[], &[("eu1", Health::Down), ("eu2", Health::Exempt)]);
        run.after(0);
        assert!(run.rollout.released, "broken and sleeping tenants do not hold it up");
    }
}
