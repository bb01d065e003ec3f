//! Decides whether a tenant cluster changes its host, to which one, and when.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::access::Project;
use hanse_api::fleet::intent::TenantState;
use hanse_api::fleet::placement::{Candidate, PlacementError, PlacementRequest, Rules, check_target, choose};
use hanse_api::fleet::placement_status::{MAX_STANDBY_FAILURES, STANDBY_FAILED};
use hanse_api::fleet::{HostChangeReason, TenantStore, TenantStoreSpec};
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::external::is_external;
use hanse_api::tenants::sleep::SleepTransition;
use hanse_api::tenants::{VciStatus, VirtualClusterInstance};
use hanse_api::{Conditions, Timestamp};
use hanse_controller::{CachedObject, ObjectRef};

use super::{MOVE_REJECTED, health};
use crate::agents::health::AGENT_CONNECTED;
use crate::cache::ManagementCache;
use crate::placement::index::{Awaited, FAILBACK_BLOCKED, Start, refusal};
use crate::placement::reservations::{PACING_INTERVAL, Reservations};
use crate::placement::standby::is_stopped;
use crate::placement::status::{self, INVALID_POLICY};
use crate::tenants::conditions::{CONFIGURATION_APPLIED, READY};
use crate::tenants::upgrades::UPGRADING;

/// Number of moved control planes and standbys that are starting on one host at which the next one waits.
pub(super) const MAX_STARTS_PER_HOST: usize = 4;
/// Maximum number of one project's starts that count against another project. Members can make starts fail, so one
/// project must not be able to hold back all others.
const MAX_STARTS_OF_OTHER_PROJECT: usize = MAX_STARTS_PER_HOST / 2;
/// Longest time for which an upgrade delays a planned move. Members can prolong an upgrade by changing it repeatedly.
const MAX_UPGRADE_WAIT: Duration = Duration::from_secs(600);
/// Time after which a control plane that is not ready no longer holds back other moves.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Minimum wait for an agent that this server has not heard since it started. After a restart of all processes, agents
/// come up later than servers.
const STARTUP_GRACE: Duration = Duration::from_secs(30);
/// Time for which the status does not report a lost host, because the failover is about to replace it.
const FAILOVER_DEADLINE: Duration = Duration::from_secs(10);
/// Longest wait of a delayed move. It covers the rare changes that release none, such as a tenant that shrinks.
pub(super) const RETRY: Duration = Duration::from_secs(60);

/// Time for which a host on which a standby has failed gets no other one of that tenant cluster, except on request.
const STANDBY_RETRY: Duration = Duration::from_secs(600);

/// Time for which a failed probe does not make a planned move restart the control plane. An election can cause one.
const PROBE_GRACE: Duration = Duration::from_secs(15);

/// How a tenant cluster gets to another host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Method {
    /// Its standby there is ready, and takes over.
    Promote,
    /// It serves from its host until it has a standby there.
    AwaitStandby,
    /// Its hosts are fenced, and it starts there.
    Restart,
}

/// A tenant cluster that has a host, and is neither external nor being deleted.
pub(super) struct Subject<'a> {
    pub(super) key: &'a ObjectRef,
    pub(super) tenant: &'a CachedObject<VirtualClusterInstance>,
    pub(super) store: &'a CachedObject<TenantStore>,
    project: Option<&'a Project>,
}

impl<'a> Subject<'a> {
    pub(super) fn find(cache: &'a ManagementCache, key: &'a ObjectRef) -> Option<Self> {
        let (tenant, _) = cache.placed(key)?;
        let store = cache.stores.get(key)?;
        let project = project_of_namespace(&key.namespace).and_then(|name| cache.projects.get_by_name(name));
        let project = project.map(|project| project.object.as_ref());

        // The two kinds have separate watches, so the cache may show only half of a move.
        let epoch = tenant.object.status.placement.epoch;
        let spec = &store.object.spec;
        let is_usable = !spec.cluster.is_empty() && epoch <= spec.epochs.current() && !is_external(&tenant.object);
        (is_usable && cache.reconciles(key)).then_some(Self {
            key,
            tenant,
            store,
            project,
        })
    }

    pub(super) fn host(&self) -> &'a str {
        &self.store.object.spec.cluster
    }

    pub(super) fn spec(&self) -> &'a TenantStoreSpec {
        &self.store.object.spec
    }

    /// Returns true if the API server on its host is ready, and that host is connected.
    pub(super) fn is_serving(&self, cache: &ManagementCache) -> bool {
        self.is_ready() && cache.session_state(self.host()).connected
    }

    fn is_ready(&self) -> bool {
        self.status().online && !is_stopped(self.status())
    }

    fn is_reported_ready(&self, cache: &ManagementCache, cluster: &str) -> bool {
        let report = cache.report_of(self.spec(), cluster);
        report.is_some_and(|report| report.state == TenantState::Ready)
    }

    /// Returns how the tenant cluster gets to the cluster `to` for `reason`.
    pub(super) fn method(&self, cache: &ManagementCache, to: &str, reason: HostChangeReason, now: Timestamp) -> Method {
        let status = self.status();
        if self.is_fenced() || is_stopped(status) || status.helm.is_some() {
            return Method::Restart;
        }

        let has_standby = self.spec().epochs.standby().is_some_and(|it| it.cluster == to);
        if has_standby && self.is_reported_ready(cache, to) {
            // The host begins to reject requests at once, so gateways must already know the other route.
            let is_known = status.placement.standby.as_ref().is_some_and(|it| it.ready);
            if is_known || !self.is_serving(cache) {
                return Method::Promote;
            }
        }

        // Just after a promotion, the status still describes the previous host.
        let is_connected = cache.session_state(self.host()).connected;
        let is_ready = self.is_ready() || (is_connected && self.is_reported_ready(cache, self.host()));

        // A short silence of the host does not waste a standby that is starting.
        let is_reachable = is_connected || has_standby;
        let may_recover = end_of_probe_grace(status).is_some_and(|end| now < end);
        let can_wait = is_reachable && (is_ready || may_recover);
        // A member can make standbys fail, and must not evade the residency in that way.
        let is_forced = self.is_misplaced(cache) && self.failed_standbys(now).next().is_some();
        if can_wait && !is_forced && reason != HostChangeReason::Failover {
            Method::AwaitStandby
        } else {
            Method::Restart
        }
    }

    /// Iterates over the hosts on which a standby has recently failed.
    fn failed_standbys(&self, now: Timestamp) -> impl Iterator<Item = &'a str> + use<'a> {
        let failures = self.status().placement.standby_failures.iter();
        let recent = failures.filter(move |failure| now.since(failure.time) < STANDBY_RETRY);
        recent.map(|failure| failure.cluster.as_str())
    }

    /// Marks the `candidates` on which a standby has recently failed as unfit, and all of them after too many failures.
    /// Returns true if there was any.
    pub(super) fn avoid_failed_standbys(&self, candidates: &mut [Candidate], now: Timestamp) -> bool {
        let failed = Vec::from_iter(self.failed_standbys(now));
        let standby = self.spec().epochs.standby();
        for candidate in candidates {
            let is_avoided = failed.len() >= MAX_STANDBY_FAILURES || failed.contains(&candidate.cluster.as_str());
            // A user may have asked for another attempt there.
            if is_avoided && standby.is_none_or(|standby| standby.cluster != candidate.cluster) {
                let reason = "it is avoided for ten minutes, because standbys have failed (see the events)";
                candidate.runtime_problem.get_or_insert((reason, "repair its agent"));
            }
        }
        !failed.is_empty()
    }

    /// Returns the host of the standby, if that is among the `candidates` that fit.
    pub(super) fn fitting_standby(&self, candidates: &[Candidate]) -> Option<&'a str> {
        let cluster = self.spec().epochs.standby()?.cluster.as_str();
        let fits = candidates.iter().any(|it| it.cluster == cluster && it.fits());
        fits.then_some(cluster)
    }

    /// Returns true if a move was interrupted, so that the fence may already exclude the host.
    pub(super) fn is_fenced(&self) -> bool {
        self.store.object.spec.epochs.announced().is_some()
    }

    /// Returns the epoch that a move will announce, or has announced.
    pub(super) fn next_epoch(&self) -> u64 {
        let mut epochs = self.store.object.spec.epochs.clone();
        epochs.announce()
    }

    /// Returns the fingerprint of the loss that a user has confirmed for a change of host for `reason`, or "".
    pub(super) fn confirmed_loss(&self, reason: HostChangeReason) -> &str {
        let is_requested = reason == HostChangeReason::Move && !self.is_failback(reason);
        if is_requested {
            &self.status().placement.confirmed_loss
        } else {
            ""
        }
    }

    /// Returns true if the policy lets a failover or a drain delete the volumes.
    pub(super) fn discards_volumes(&self, cache: &ManagementCache) -> bool {
        self.rules(cache).is_ok_and(|(_, rules)| rules.discard_volumes)
    }

    /// Returns why the connected host cannot run the control plane, once the wait for that is over.
    pub(super) fn failure(&self, cache: &ManagementCache, now: Timestamp) -> Option<&'a str> {
        let is_due = cache.session_state(self.host()).connected && failover_due_at(cache, self)? <= now;
        is_due.then_some(self.status().conditions.unmet(READY)?.message.as_str())
    }

    /// Returns true if a change of host for `reason` is a failback, which is a move without a request.
    pub(super) fn is_failback(&self, reason: HostChangeReason) -> bool {
        reason == HostChangeReason::Move && self.status().placement.requested_cluster.is_empty()
    }

    /// Returns true if the loss of its host matters only once it wakes. A host that will not return is left at once.
    pub(super) fn ignores_lost_host(&self, cache: &ManagementCache) -> bool {
        let may_return = cache.clusters.get_by_name(self.host()).is_some() && !cache.is_revoked(self.host());
        may_return && status::is_absent_from_host(self.status())
    }

    /// Returns true if the project's residency or its regional store group requires a host in another region.
    pub(super) fn is_misplaced(&self, cache: &ManagementCache) -> bool {
        let Some((project, region)) = self.project.zip(cache.region_of_cluster(self.host())) else {
            return false;
        };
        let is_apart = !["", region].contains(&self.status().store.region.as_str());
        !project.spec.residency.allows_region(region)
            || (is_apart && self.rules(cache).is_ok_and(|(_, rules)| !rules.allows_region(region)))
    }

    /// Describes the other connected clusters as its next host.
    pub(super) fn candidates(&self, cache: &ManagementCache, project: &Project, rules: &Rules) -> Vec<Candidate> {
        let mut candidates = status::candidates(cache, self.key, &self.tenant.object, project, rules);
        candidates.retain(|candidate| candidate.cluster != self.host());
        for candidate in &mut candidates {
            // The status shows a loss only after a grace period.
            candidate.online &= cache.session_state(&candidate.cluster).connected;

            // The second host has its slots already, and a standby is no new tenant.
            if let Some(second) = self.spec().epochs.second().filter(|it| it.cluster == candidate.cluster) {
                candidate.slots = 0;
                candidate.unusable &= second.is_leaving;
            }
        }
        candidates
    }

    pub(super) fn status(&self) -> &'a VciStatus {
        &self.tenant.object.status
    }

    pub(super) fn rules(&self, cache: &ManagementCache) -> Result<(&'a Project, Rules), PlacementError> {
        let project = self
            .project
            .ok_or_else(|| PlacementError("its project does not exist; create it again".to_owned()))?;
        Ok((project, status::rules(cache, project, &self.tenant.object)?))
    }
}

/// What happens to a tenant cluster.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Decision {
    /// It has no cause to move. It may have one at the given time.
    Stay(Option<Timestamp>),
    /// It has to move, but waits for a change on these hosts, or until this time.
    Wait(Awaited, Timestamp),
    /// It moves to the cluster `to`.
    Move { to: String, reason: HostChangeReason },
    /// It should move, but cannot. The message has the remedy.
    Blocked {
        reason: &'static str,
        message: String,
        retry_at: Option<Timestamp>,
    },
}

/// Returns what happens to a tenant cluster at `now`, apart from a failback.
pub(super) fn decide(
    cache: &ManagementCache,
    reserved: &mut Reservations,
    subject: &Subject<'_>,
    now: Timestamp,
) -> Decision {
    let reason = match cause(cache, subject, now) {
        Ok(reason) => reason,
        Err(decision) => return decision,
    };

    let retry_at = next_check(cache, subject, now);
    let blocked = |otherwise: &'static str, message: String| Decision::Blocked {
        reason: if reason == HostChangeReason::Move {
            MOVE_REJECTED
        } else {
            otherwise
        },
        message,
        retry_at: Some(retry_at),
    };

    let (project, rules) = match subject.rules(cache) {
        Ok(found) => found,
        Err(PlacementError(message)) => return blocked(INVALID_POLICY, message),
    };

    // A planned move whose host is already fenced is an outage, and so it does not wait.
    let may_wait = reason == HostChangeReason::Failover || !subject.is_fenced();
    if may_wait && is_deferred(cache, subject, reason, now) {
        return Decision::Wait(Awaited::Host(subject.host().to_owned()), retry_at);
    }

    let mut candidates = subject.candidates(cache, project, &rules);
    if reason == HostChangeReason::Failover
        && subject.failure(cache, now).is_some()
        && let Err(message) = narrow_after_failure(subject, &mut candidates, now)
    {
        return blocked("FailoverStopped", message);
    }

    // A standby is ahead of any other host, unless it would have to restart too.
    if let Some(standby) = subject.fitting_standby(&candidates)
        && (reason != HostChangeReason::Move || standby == subject.status().placement.requested_cluster)
        && subject.method(cache, standby, reason, now) != Method::Restart
    {
        let to = standby.to_owned();
        return Decision::Move { to, reason };
    }

    let needs_standby = reason == HostChangeReason::Drain && subject.is_serving(cache) && !subject.is_misplaced(cache);
    let has_failed_standbys = needs_standby && subject.avoid_failed_standbys(&mut candidates, now);
    let best = match target(subject, reason, &candidates) {
        Ok(best) => best.clone(),
        Err(message) if has_failed_standbys => return blocked(STANDBY_FAILED, message),
        Err(message) if reason == HostChangeReason::Drain => return blocked("DrainBlocked", message),
        Err(message) => return blocked("FailoverBlocked", message),
    };

    // A move to a third host would stop the only API server that answers. It continues from the standby instead.
    if !subject.is_serving(cache)
        && let Some(standby) = subject.fitting_standby(&candidates)
        && subject.method(cache, standby, HostChangeReason::Failover, now) == Method::Promote
    {
        return Decision::Move {
            to: standby.to_owned(),
            reason: HostChangeReason::Failover,
        };
    }

    // The tenants of a lost host are down already, so they start as new or woken ones do.
    let is_lost = reason == HostChangeReason::Failover && !cache.session_state(subject.host()).connected;
    candidates.retain(|c| c.preference == best.preference);
    let is_paced = may_wait && !is_lost;
    let turn_at = keep_available(cache, reserved, subject, &mut candidates, is_paced, now);
    match target(subject, reason, &candidates) {
        Ok(target) => Decision::Move {
            to: target.cluster.clone(),
            reason,
        },
        Err(_) => Decision::Wait(Awaited::Any, turn_at.min(retry_at)),
    }
}

/// Returns the time at which a delayed move is decided again if nothing changes.
pub(super) fn next_check(cache: &ManagementCache, subject: &Subject<'_>, now: Timestamp) -> Timestamp {
    let status = subject.status();
    let deadlines = [
        failover_due_at(cache, subject),
        upgrade_deadline(status),
        end_of_probe_grace(status),
    ];
    let ahead = deadlines.into_iter().flatten().filter(|at| *at > now);
    ahead.fold(now.plus(RETRY), Ord::min)
}

/// Returns the end of [`PROBE_GRACE`], if the API server runs and has stopped responding.
fn end_of_probe_grace(status: &VciStatus) -> Option<Timestamp> {
    let is_unhealthy = status.conditions.unmet(READY)?.reason == "Unhealthy";
    let since = status.placement.failing_since.filter(|_| is_unhealthy)?;
    Some(since.plus(PROBE_GRACE))
}

/// Adds the reserved load to `candidates`. If the move `is_paced`, removes those on which too many others start.
/// Returns the time at which one may become available without a change of the cache.
pub(super) fn keep_available(
    cache: &ManagementCache,
    reserved: &mut Reservations,
    subject: &Subject<'_>,
    candidates: &mut Vec<Candidate>,
    is_paced: bool,
    now: Timestamp,
) -> Timestamp {
    reserved.prune(cache, now);
    let turn_at = if candidates.iter().any(|c| reserved.has_any_on(&c.cluster)) {
        now.plus(PACING_INTERVAL)
    } else {
        let starting = candidates.iter().flat_map(|c| cache.placement.starting.get(&c.cluster));
        let deadlines = starting.filter_map(|key| start_deadline(cache, key, now));
        deadlines.fold(now.plus(RETRY), Ord::min)
    };

    reserved.add_load(cache, subject.key, candidates);
    if is_paced && !subject.status().is_asleep() {
        candidates.retain(|c| starts_on(cache, reserved, &c.cluster, subject.key, now) < MAX_STARTS_PER_HOST);
    }
    turn_at
}

/// Returns the time by which a tenant cluster should have a new host, if it is about to fail over from a lost one.
pub(crate) fn expected_by(cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Option<Timestamp> {
    let subject = Subject::find(cache, key)?;
    let status = subject.status();
    let lost_at = offline_since(cache, subject.host())?;
    let woken_at = status.sleep.last_wake.as_ref().map(|wake| wake.time);
    let deadline = woken_at.max(Some(lost_at))?.plus(FAILOVER_DEADLINE);
    let is_free = refusal(status).is_none_or(|c| [FAILBACK_BLOCKED, MOVE_REJECTED].contains(&c.reason.as_str()));
    let is_due = is_free && cause(cache, &subject, now) == Ok(HostChangeReason::Failover);
    (is_due && now < deadline).then_some(deadline)
}

/// Keeps the `candidates` that a failing tenant cluster may try next. The error says why it stops, with the remedy.
fn narrow_after_failure(subject: &Subject<'_>, candidates: &mut Vec<Candidate>, now: Timestamp) -> Result<(), String> {
    let failures = health::failures(&subject.status().placement.history, now);
    candidates.retain(|c| failures.len() < health::MAX_FAILED_HOSTS && failures.iter().all(|f| f.from != c.cluster));
    if failures.is_empty() || choose(&PlacementRequest::default(), candidates).is_ok() {
        return Ok(());
    }

    let tried = Vec::from_iter(failures.iter().take(health::MAX_FAILED_HOSTS).map(|f| f.from.as_str()));
    Err(format!(
        "the control plane fails on cluster {} and has also failed on {}, so it stays; find the cause with `hanse get` \
         and `hanse logs`, then correct its settings or repair this host, or run `hanse move` to a host that works",
        subject.host(),
        tried.join(", ")
    ))
}

/// Returns why a tenant cluster has to move, or else the decision to leave it where it is.
fn cause(cache: &ManagementCache, subject: &Subject<'_>, now: Timestamp) -> Result<HostChangeReason, Decision> {
    let host = subject.host();
    let requested = &subject.status().placement.requested_cluster;
    if requested == host {
        return Err(Decision::Stay(None));
    }
    if !requested.is_empty() {
        return Ok(HostChangeReason::Move);
    }

    let due_at = failover_due_at(cache, subject).filter(|_| !subject.ignores_lost_host(cache));
    let has_failed = subject.failure(cache, now).is_some();
    let is_due = if has_failed {
        // A tenant that has stopped failing over must not hold up a drain.
        !cache.is_draining(host) && !subject.is_misplaced(cache)
    } else {
        due_at.is_some_and(|at| at <= now) && is_confirmed_offline(cache, host)
    };
    if is_due && (!cache.most_agents_lost() || lost_before_wake(cache, subject).is_some()) {
        return Ok(HostChangeReason::Failover);
    }

    if subject.is_misplaced(cache) || cache.is_draining(host) {
        return Ok(HostChangeReason::Drain);
    }

    if !is_due {
        return Err(Decision::Stay(due_at.filter(|at| *at > now)));
    }
    Err(Decision::Blocked {
        reason: "FailoverSuspended",
        message: "more than half of the agents are unreachable, so the fault may be in the servers' network and \
                  nothing fails over; restore the agents, revoke those that are gone, or run `hanse move`"
            .to_owned(),
        retry_at: None,
    })
}

/// Returns the end of the wait for a lost host or a failing control plane, unless failover is disabled.
fn failover_due_at(cache: &ManagementCache, subject: &Subject<'_>) -> Option<Timestamp> {
    // An invalid policy moves nothing, but is reported after the default wait.
    let rules = subject
        .rules(cache)
        .map_or_else(|_| Rules::default(), |(_, rules)| rules);
    let wait = rules.failover_wait(subject.status().runtime.unwrap_or_default())?;

    if cache.session_state(subject.host()).connected {
        let store_failed_at = cache.groups.failed_at(subject.store.object.spec.group_id());
        return health::due_at(subject.status(), wait, cache.observing_since().max(store_failed_at));
    }

    let due_at = loss_due_at(cache, subject.host(), wait);
    Some(lost_before_wake(cache, subject).map_or(due_at, |lost_at| due_at.min(lost_at.plus(wait))))
}

/// Returns the time at which the agent of `cluster`, which is not connected, has been missing for `wait`.
pub(super) fn loss_due_at(cache: &ManagementCache, cluster: &str, wait: Duration) -> Timestamp {
    let since = cache.session_state(cluster).since;
    let grace = if cache.has_heard(cluster) {
        Duration::ZERO
    } else {
        STARTUP_GRACE
    };
    since.max(cache.observing_since()).plus(wait).max(since.plus(grace))
}

/// Returns the time since which the status of `cluster` has reported it as offline.
fn offline_since(cache: &ManagementCache, cluster: &str) -> Option<Timestamp> {
    let status = &cache.clusters.get_by_name(cluster)?.object.status;
    Some(status.conditions.unmet(AGENT_CONNECTED)?.last_transition_time)
}

/// Returns the time at which the host went offline, if the tenant cluster has woken since. It then runs nowhere, so
/// the precautions against a false failover do not apply.
fn lost_before_wake(cache: &ManagementCache, subject: &Subject<'_>) -> Option<Timestamp> {
    let status = subject.status();
    let lost_at = offline_since(cache, subject.host())?;
    let is_starting = status.sleep.transition == Some(SleepTransition::Starting) && status.helm.is_none();
    (is_starting && lost_at <= status.sleep.last_wake.as_ref()?.time).then_some(lost_at)
}

/// Returns true if the coordinator of the cluster's region has lost the agent too, or if the cluster was removed.
pub(super) fn is_confirmed_offline(cache: &ManagementCache, cluster: &str) -> bool {
    let key = ObjectRef::cluster_scoped(cluster);
    !cache.clusters.is_unreadable(&key) && cache.clusters.get(&key).is_none_or(|c| !c.object.status.online)
}

/// Returns true if something else comes first: the end of an upgrade, or the tenants that are awake.
fn is_deferred(cache: &ManagementCache, subject: &Subject<'_>, reason: HostChangeReason, now: Timestamp) -> bool {
    let is_connected = cache.session_state(subject.host()).connected;
    let waits_for_upgrade = |status: &VciStatus| is_connected && is_upgrading(status, now);
    if !subject.status().is_asleep() {
        return waits_for_upgrade(subject.status());
    }

    let others = cache.active_on(subject.host());
    let mut others = others.filter_map(|(key, _)| Subject::find(cache, key));
    let can_move = |status: &VciStatus| !status.is_asleep() && refusal(status).is_none() && !waits_for_upgrade(status);
    reason != HostChangeReason::Move
        && others.any(|other| can_move(other.status()) && cause(cache, &other, now).is_ok())
}

/// Returns true if a tenant cluster is being upgraded, and for less than [`MAX_UPGRADE_WAIT`].
pub(super) fn is_upgrading(status: &VciStatus, now: Timestamp) -> bool {
    upgrade_deadline(status).is_some_and(|at| now < at)
}

fn upgrade_deadline(status: &VciStatus) -> Option<Timestamp> {
    let condition = status.conditions.find(CONFIGURATION_APPLIED)?;
    (condition.reason == UPGRADING).then(|| condition.last_transition_time.plus(MAX_UPGRADE_WAIT))
}

/// Returns the time until which the start of a moved control plane holds back other moves, if it still does.
fn start_deadline(cache: &ManagementCache, key: &ObjectRef, now: Timestamp) -> Option<Timestamp> {
    let (tenant, _) = cache.placed(key)?;
    let deadline = Start::of(&tenant.object.status)?.since.plus(START_TIMEOUT);
    (now < deadline).then_some(deadline)
}

/// Returns the requested host, or else the best one. The error has the reason and the remedy.
fn target<'c>(
    subject: &Subject<'_>,
    reason: HostChangeReason,
    candidates: &'c [Candidate],
) -> Result<&'c Candidate, String> {
    if reason == HostChangeReason::Move {
        return check_target(&subject.status().placement.requested_cluster, candidates).map_err(|error| error.0);
    }
    let remedy = "connect another cluster, or make one fit; the move is retried automatically";
    if candidates.is_empty() {
        return Err(format!("there is no other connected cluster; {remedy}"));
    }
    choose(&PlacementRequest::default(), candidates).map_err(|error| format!("{error}; {remedy}"))
}

/// Returns the number of moved control planes that are starting on `cluster` and count against a move of `own`.
fn starts_on(
    cache: &ManagementCache,
    reserved: &Reservations,
    cluster: &str,
    own: &ObjectRef,
    now: Timestamp,
) -> usize {
    let starting = cache.placement.starting.get(cluster).iter();
    let starting = starting.filter(|key| start_deadline(cache, key, now).is_some());
    let planned = reserved.starts_on(cache, cluster).filter(|key| *key != own);
    count_starts(
        starting.chain(planned).map(|key| key.namespace.as_str()),
        &own.namespace,
    )
}

/// Returns how many starts count against a move in the namespace `own`. `starts` has the namespace of each.
pub(super) fn count_starts<'a>(starts: impl Iterator<Item = &'a str>, own: &str) -> usize {
    let mut counts = BTreeMap::<&str, usize>::new();
    for namespace in starts {
        *counts.entry(namespace).or_default() += 1;
    }
    let of_own = counts.remove(own).unwrap_or(0);
    let of_others = counts.into_values().map(|count| count.min(MAX_STARTS_OF_OTHER_PROJECT));
    of_own + of_others.sum::<usize>()
}
