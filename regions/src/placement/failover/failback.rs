//! Decides when a tenant cluster returns to the requested region that it had to leave.
//!
//! Only the loss of a host and a drain set `status.placement.displacedFrom`. A tenant cluster that leaves because its
//! control plane fails there stays away.

use hanse_api::Timestamp;
use hanse_api::fleet::placement::{Candidate, PlacementRequest, Rules, choose};
use hanse_api::fleet::{HostChange, HostChangeReason};

use super::MOVE_REJECTED;
use super::decision::{Decision, RETRY, Subject, is_upgrading, keep_available};
use super::health::suspect_hosts;
use crate::cache::ManagementCache;
use crate::placement::index::{Awaited, FAILBACK_BLOCKED, refusal};
use crate::placement::reservations::Reservations;

/// Returns true if `change` is a requested move that has succeeded.
pub(super) fn sets_region(change: &HostChange) -> bool {
    change.is_requested() && (change.ready_at.is_some() || change.asleep)
}

/// Returns the region of the latest requested move that has not failed, or else the one in the spec, or else
/// the most preferred one.
fn requested_region<'a>(subject: &Subject<'a>, rules: &'a Rules) -> Option<&'a String> {
    let mut changes = subject.status().placement.history.iter().rev();
    let moved = changes.find(|change| sets_region(change));
    let requested = subject.tenant.object.spec.settings.region.as_ref();
    let chosen = moved.map(|change| &change.to_region).or(requested);
    chosen.or(rules.preferred_regions.first())
}

/// Returns the region to return to after `change`, or an empty string.
pub(super) fn displaced_from(cache: &ManagementCache, subject: &Subject<'_>, change: &HostChange) -> String {
    let is_requested = |(_, rules): (_, Rules)| requested_region(subject, &rules) == Some(&change.from_region);
    if change.reason == HostChangeReason::Move || subject.is_misplaced(cache) {
        String::new()
    } else if change.failure.is_empty() && subject.rules(cache).is_ok_and(is_requested) {
        change.from_region.clone()
    } else {
        subject.status().placement.displaced_from.clone()
    }
}

/// Returns true unless `region` is drained, or has servers of which none coordinates it.
fn is_in_service(cache: &ManagementCache, region: &str) -> bool {
    cache.regions.get_by_name(region).is_none_or(|found| {
        let is_local = cache.region_of_server(&found.object.status.coordinator) == Some(region);
        !found.object.spec.drain && (is_local || cache.servers_of(region).next().is_none())
    })
}

/// Returns what happens to a tenant cluster that has no other cause to move.
pub(super) fn decide(
    cache: &ManagementCache,
    reserved: &mut Reservations,
    subject: &Subject<'_>,
    now: Timestamp,
) -> Decision {
    let status = subject.status();
    let placement = &status.placement;
    let region = &placement.displaced_from;
    let is_serving = subject.is_serving(cache);
    // A refusal of the failback would hide why a requested move was rejected.
    let is_rejected = refusal(status).is_some_and(|refusal| refusal.reason == MOVE_REJECTED);
    let is_busy = is_rejected || status.is_held_by_restore() || !placement.requested_cluster.is_empty();
    if region.is_empty() || is_busy || !(is_serving || status.sleep.is_stopped()) || !is_in_service(cache, region) {
        return Decision::Stay(None);
    }

    let Ok((project, rules)) = subject.rules(cache) else {
        return Decision::Stay(None);
    };
    let confined = Rules::default().confined(project, &subject.tenant.object);
    let is_requested = requested_region(subject, &rules) == Some(region) && confined.allows_region(region);
    let Some(wait) = rules.failback_after.filter(|_| is_requested) else {
        return Decision::Stay(None);
    };

    let moved_at = placement.history.last().and_then(|change| change.moved_at);
    let earliest = cache.observing_since().max(moved_at.unwrap_or_default());
    let due_at = |c: &Candidate| cache.session_state(&c.cluster).since.max(earliest).plus(wait);
    let mut candidates = subject.candidates(cache, project, &rules);
    candidates.retain(|c| c.region == *region && c.online && !c.must_download);
    let next_due = candidates.iter().map(due_at).min();
    let later = candidates.iter().map(due_at).filter(|at| *at > now).min();

    let suspect = suspect_hosts(cache, &subject.tenant.object, now);
    candidates.retain(|c| due_at(c) <= now && !suspect.contains(&c.cluster.as_str()));
    if candidates.is_empty() || is_upgrading(status, now) {
        return Decision::Stay(next_due.map(|at| if at > now { at } else { now.plus(RETRY) }));
    }

    if let Some(standby) = subject.fitting_standby(&candidates) {
        return Decision::Move {
            to: standby.to_owned(),
            reason: HostChangeReason::Move,
        };
    }

    subject.avoid_failed_standbys(&mut candidates, now);
    let any = PlacementRequest::default();
    if let Err(error) = choose(&any, &candidates) {
        return Decision::Blocked {
            reason: FAILBACK_BLOCKED,
            message: format!("it cannot return to region {region}: {error}; make one fit, or turn failback off"),
            retry_at: Some(now.plus(RETRY)),
        };
    }

    let is_paced = !subject.is_fenced();
    let turn_at = keep_available(cache, reserved, subject, &mut candidates, is_paced, now);
    match choose(&any, &candidates) {
        Ok(target) => Decision::Move {
            to: target.cluster.clone(),
            reason: HostChangeReason::Move,
        },
        Err(_) => {
            let until = later.map_or(turn_at, |at| at.min(turn_at));
            Decision::Wait(Awaited::Region(region.clone()), until)
        }
    }
}
