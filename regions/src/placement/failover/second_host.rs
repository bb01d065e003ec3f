//! Adds, dismisses and releases the second host of a tenant cluster. The parent module promotes it.

use hanse_api::event::Notice;
use hanse_api::fleet::intent::TenantState;
use hanse_api::fleet::placement::{Candidate, PlacementError, PrimaryHost, Rules, choose_standby};
use hanse_api::fleet::placement_status::{
    MAX_STANDBY_FAILURES, NO_STANDBY_HOST, STANDBY_ADDED, STANDBY_FAILED, STANDBY_READY, STANDBY_REMOVED,
};
use hanse_api::fleet::{MAX_DRAIN_TIME, SecondHost, StandbyFailure};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{ObjectRef, Plan};

use super::decision::{Decision, RETRY, Subject, is_confirmed_offline, is_upgrading, keep_available, loss_due_at};
use super::health::{MIN_FAILURE_WAIT, MIN_START_WAIT};
use super::{HostsChange, MOVE_REJECTED, Step, Target, unchanged, with_hosts};
use crate::cache::ManagementCache;
use crate::placement::index::{Awaited, RELOCATED};
use crate::placement::reservations::Reservations;
use crate::placement::standby::is_stopped;

/// Plans to fence the `leaving` host once it has finished its requests, is lost, or has had its time.
pub(super) fn plan_release(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    leaving: &SecondHost,
    now: Timestamp,
) -> Plan<Step> {
    let report = cache.report_of(subject.spec(), &leaving.cluster);
    let is_trusted = cache.session_state(&leaving.cluster).connected && !cache.is_revoked(&leaving.cluster);
    let may_serve = is_trusted && !is_stopped(subject.status());
    let deadline = leaving.since.plus(MAX_DRAIN_TIME);
    // A time in the future is from a server whose clock is ahead.
    let has_time = leaving.since <= now.plus(MAX_DRAIN_TIME) && now < deadline;
    if may_serve && has_time && report.is_some_and(|report| !report.drained) {
        return Plan::requeue(deadline);
    }

    let step = with_hosts(cache, subject, now, HostsChange::Release, |store| {
        store.epochs.release_leaving();
    });
    Plan::one(format!("fence cluster {}", leaving.cluster), step)
}

/// Plans the standby of a tenant cluster without a leaving host, given the `decision` on its host.
pub(super) fn plan_standby(
    cache: &ManagementCache,
    reserved: &mut Reservations,
    subject: &Subject<'_>,
    decision: &Decision,
    now: Timestamp,
) -> Plan<Step> {
    match (subject.spec().epochs.standby(), decision) {
        (Some(standby), _) => plan_existing(cache, subject, standby, decision, now),
        (None, Decision::Move { to, .. }) => plan_addition(cache, reserved, subject, to, now),
        // Its move is about to need the place.
        (None, Decision::Wait(..)) => Plan::converged(),
        (None, Decision::Stay(_) | Decision::Blocked { .. }) => plan_requested(cache, reserved, subject, now),
    }
}

/// Plans the standby that the rules ask for, or the condition that says why there is none.
fn plan_requested(
    cache: &ManagementCache,
    reserved: &mut Reservations,
    subject: &Subject<'_>,
    now: Timestamp,
) -> Plan<Step> {
    let Some((project, rules)) = subject.rules(cache).ok().filter(|(_, rules)| rules.standby) else {
        return Plan::converged();
    };
    if !subject.is_serving(cache) {
        return Plan::converged();
    }
    // It would start with the version that is being replaced.
    if is_upgrading(subject.status(), now) {
        return Plan::requeue(now.plus(RETRY));
    }

    let mut candidates = subject.candidates(cache, project, &rules);
    subject.avoid_failed_standbys(&mut candidates, now);
    let wait = || {
        cache
            .placement
            .delayed
            .lock()
            .waiting
            .set(subject.key, Some(Awaited::Any))
    };
    let best = match choose(cache, subject, &rules, &candidates) {
        Ok(best) => best,
        Err(PlacementError(message)) => {
            wait();
            return plan_no_host(subject, &message, now).with_requeue(Some(now.plus(RETRY)));
        }
    };

    candidates.retain(|candidate| candidate.preference == best.preference);
    let turn_at = keep_available(cache, reserved, subject, &mut candidates, true, now);
    match choose(cache, subject, &rules, &candidates) {
        Ok(host) => plan_addition(cache, reserved, subject, &host.cluster, now),
        Err(_) => {
            wait();
            Plan::requeue(turn_at)
        }
    }
}

fn choose(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    rules: &Rules,
    candidates: &[Candidate],
) -> Result<Candidate, PlacementError> {
    let primary = PrimaryHost {
        cluster: subject.host(),
        region: cache.region_of_cluster(subject.host()).unwrap_or_default(),
        runtime: subject.status().runtime.unwrap_or_default(),
    };
    choose_standby(primary, rules, candidates)
}

/// Plans to report that no host fits.
fn plan_no_host(subject: &Subject<'_>, message: &str, now: Timestamp) -> Plan<Step> {
    let condition = Condition::no(STANDBY_READY, NO_STANDBY_HOST, message);
    let shown = subject.status().conditions.find(STANDBY_READY);
    if shown.is_some_and(|shown| shown.message == condition.message) {
        return Plan::converged();
    }

    let mut step = unchanged(subject);
    let generation = step.tenant.metadata.generation;
    step.tenant.status.conditions.set(condition, generation, now);
    Plan::one("no host fits its standby", step)
}

fn plan_addition(
    cache: &ManagementCache,
    reserved: &mut Reservations,
    subject: &Subject<'_>,
    cluster: &str,
    now: Timestamp,
) -> Plan<Step> {
    let Some(host) = cache.clusters.get_by_name(cluster) else {
        return Plan::converged();
    };

    let mut step = with_hosts(cache, subject, now, HostsChange::Write, |store| {
        store.add_standby(cluster, cache.revocations(cluster), now);
    });
    step.target = Some(Target {
        cluster: cluster.to_owned(),
        revision: host.revision,
        reservation: reserved.reserve(cache, subject.key, &step.tenant, cluster, now),
    });

    let message = format!("added a standby on cluster {cluster}");
    step.event = Some(Notice::normal(STANDBY_ADDED, &message));
    Plan::one(message, step)
}

/// Plans to dismiss the `standby`, if it is not needed or cannot do its work.
fn plan_existing(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    standby: &SecondHost,
    decision: &Decision,
    now: Timestamp,
) -> Plan<Step> {
    if let Some(why) = reason_to_go(cache, subject, standby, decision) {
        return plan_dismissal(cache, subject, standby, why, now);
    }

    let is_connected = cache.session_state(&standby.cluster).connected;
    let deadline = if is_connected {
        failure_deadline(cache, subject, standby)
    } else {
        loss_deadline(cache, subject, standby)
    };
    match deadline {
        Some(deadline) if deadline <= now && is_connected => plan_failure(cache, subject, standby, now),
        Some(deadline) if deadline <= now => plan_dismissal(cache, subject, standby, "its agent was unreachable", now),
        // A suspension of failovers ends without a change of this tenant cluster or its hosts.
        None if !is_connected => Plan::requeue(now.plus(RETRY)),
        deadline => Plan::converged().with_requeue(deadline),
    }
}

/// Returns why the `standby` has to go even if it works.
fn reason_to_go(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    standby: &SecondHost,
    decision: &Decision,
) -> Option<&'static str> {
    if is_stopped(subject.status()) {
        return Some("the control plane is stopped");
    }

    match decision {
        Decision::Move { to, .. } if *to != standby.cluster => Some("the control plane moves to another cluster"),
        // It may be the target of the move.
        Decision::Move { .. } | Decision::Wait(..) => None,
        // It may be the only API server that answers.
        _ if !cache.session_state(subject.host()).connected => None,
        Decision::Stay(_) | Decision::Blocked { .. } => {
            let (project, rules) = subject.rules(cache).ok()?;
            if !rules.standby {
                return Some("it is no longer needed");
            }

            let mut own = subject.candidates(cache, project, &rules);
            own.retain_mut(|candidate| {
                // A lost host has its own deadline.
                candidate.online = true;
                candidate.cluster == standby.cluster
            });
            let fits = !is_offer_known(cache, &standby.cluster) || choose(cache, subject, &rules, &own).is_ok();
            (!fits).then_some("that cluster no longer fits")
        }
    }
}

/// Returns false if the cache cannot tell what `cluster` offers, as in a regional registry that has just started.
fn is_offer_known(cache: &ManagementCache, cluster: &str) -> bool {
    match cache.clusters.get_by_name(cluster) {
        Some(host) => host.object.status.has_report(),
        None => !cache.clusters.is_unreadable(&ObjectRef::cluster_scoped(cluster)),
    }
}

/// Returns the time at which a standby whose agent is not connected counts as lost, by the rules for a host.
fn loss_deadline(cache: &ManagementCache, subject: &Subject<'_>, standby: &SecondHost) -> Option<Timestamp> {
    if cache.most_agents_lost() || !is_confirmed_offline(cache, &standby.cluster) {
        return None;
    }

    // Replacing a standby is no failover, so a policy that disables those only falls back to the default wait.
    let own = subject.rules(cache).ok().and_then(|(_, rules)| rules.failover_after);
    let wait = own.or(Rules::default().failover_after)?;
    Some(loss_due_at(cache, &standby.cluster, wait))
}

/// Returns the time at which a standby counts as failed, if it is not ready or not up to date.
fn failure_deadline(cache: &ManagementCache, subject: &Subject<'_>, standby: &SecondHost) -> Option<Timestamp> {
    let shown = subject.status().placement.standby.as_ref();
    let since = shown.filter(|it| it.cluster == standby.cluster)?.failing_since?;
    let store_failed_at = cache.groups.failed_at(subject.spec().group_id());
    let since = since
        .max(standby.since)
        .max(cache.observing_since())
        .max(store_failed_at);

    let report = cache.report_of(subject.spec(), &standby.cluster);
    let has_failed = report.is_some_and(|report| {
        matches!(report.state, TenantState::Failed | TenantState::Unhealthy) || report.failed_config.is_some()
    });
    Some(since.plus(if has_failed { MIN_FAILURE_WAIT } else { MIN_START_WAIT }))
}

fn dismissal(cache: &ManagementCache, subject: &Subject<'_>, now: Timestamp) -> Step {
    with_hosts(cache, subject, now, HostsChange::Write, |store| {
        store.epochs.dismiss_standby(now);
    })
}

fn plan_dismissal(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    standby: &SecondHost,
    why: &str,
    now: Timestamp,
) -> Plan<Step> {
    let mut step = dismissal(cache, subject, now);
    let message = format!("removed the standby from cluster {}, because {why}", standby.cluster);
    step.event = Some(Notice::normal(STANDBY_REMOVED, &message));
    Plan::one(message, step)
}

/// Plans the failure of a standby that is not ready or not up to date by its deadline.
fn plan_failure(cache: &ManagementCache, subject: &Subject<'_>, standby: &SecondHost, now: Timestamp) -> Plan<Step> {
    let cluster = &standby.cluster;
    let report = cache.report_of(subject.spec(), cluster);
    let rolled_back = report.and_then(|report| report.failed_config.as_ref());
    let problem = match (subject.status().conditions.unmet(STANDBY_READY), rolled_back) {
        (Some(condition), _) => condition.message.clone(),
        (None, Some(failed)) => format!("the standby on cluster {cluster} was not upgraded: {}", failed.error),
        (None, None) => format!("the standby on cluster {cluster} did not apply new settings or keys in time"),
    };

    let (message, step) = failure(cache, subject, standby, &problem, now);
    Plan::one(message, step)
}

/// Returns the message and the step that dismiss a standby for `problem`, and avoid its host. That also ends a request
/// to move there.
pub(super) fn failure(
    cache: &ManagementCache,
    subject: &Subject<'_>,
    standby: &SecondHost,
    problem: &str,
    now: Timestamp,
) -> (String, Step) {
    let cluster = &standby.cluster;
    let mut step = dismissal(cache, subject, now);
    let generation = step.tenant.metadata.generation;
    let status = &mut step.tenant.status;
    let failures = &mut status.placement.standby_failures;
    failures.retain(|earlier| earlier.cluster != *cluster);
    failures.push(StandbyFailure {
        cluster: cluster.clone(),
        time: now,
        message: problem.to_owned(),
    });
    let excess = failures.len().saturating_sub(MAX_STANDBY_FAILURES);
    failures.drain(..excess);

    let message = format!(
        "{problem}; it was removed, and the control plane stays on cluster {}",
        subject.host()
    );
    if status.placement.requested_cluster == *cluster {
        let remedy = format!("{message}; check the log of that agent and repeat the move, or choose another cluster");
        status.placement.end_request();
        status.conditions.unset(RELOCATED);
        status
            .conditions
            .set(Condition::no(RELOCATED, MOVE_REJECTED, remedy), generation, now);
    }
    step.event = Some(Notice::warning(STANDBY_FAILED, &message));
    (message, step)
}
