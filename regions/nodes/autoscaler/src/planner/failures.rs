//! Claims that must go even if their pods cannot move: reclaimed and unhealthy ones.

use super::backoff::pool_key;
use super::members::Member;
use super::{Planner, grace_of};
use crate::blocker::{Blocker, clip};
use hanse_api::name::project_namespace;
use hanse_api::nodes::claim::HEALTHY;
use hanse_api::nodes::pool::Pool;
use hanse_api::nodes::report::NodeReport;
use hanse_api::{Conditions, Timestamp};
use std::time::Duration;

/// First pause of a pool after a claim has failed.
const POOL_BACKOFF: Duration = Duration::from_secs(30);
/// Time after its deletion for which a failed claim counts. One whose release is stuck does not pause its pool again.
const RECENT: Duration = Duration::from_secs(5 * 60);
/// Time for which a fault is tolerated. The values are those of EKS.
const GPU_FAULT_TOLERANCE: Duration = Duration::from_secs(10 * 60);
const FAULT_TOLERANCE: Duration = Duration::from_secs(30 * 60);
/// Share of a pool, rounded up, that may be unhealthy. More suggests a cause that new machines would not remove.
const MAX_UNHEALTHY_PERCENT: usize = 20;
/// Maximum time for the drain of a node that must go.
const FORCED_GRACE: Duration = Duration::from_secs(5 * 60);
const UNHEALTHY: &str = "Unhealthy";

/// Returns the time for the drain of a node that must go even if its pods object.
pub(super) fn forced_grace(pool: Option<&Pool>) -> Duration {
    pool.and_then(grace_of)
        .map_or(FORCED_GRACE, |grace| grace.min(FORCED_GRACE))
}

impl<'a> Planner<'a> {
    pub(super) fn release_reclaimed(&mut self) {
        let namespace = project_namespace(&self.input.project.metadata.name);
        let ledger = self.input.ledger;
        for reclaim in ledger.reclaims().iter().filter(|r| r.namespace == namespace) {
            if let Some(index) = self.members.iter().position(|member| member.name() == reclaim.name) {
                self.release_as(index, reclaim.release.clone());
            }
        }
    }

    /// Pauses the pools of claims that the claim controller deleted because they failed to launch or to join.
    pub(super) fn pause_failing_pools(&mut self) {
        for member in &self.members {
            let (meta, status) = (&member.claim.metadata, &member.claim.status);
            let (Some(pool), Some(release)) = (member.pool, &status.release) else {
                continue;
            };
            let key = pool_key(&pool.name);
            let is_recent = meta
                .deletion_timestamp
                .is_some_and(|time| self.input.now < time.plus(RECENT));
            // A claim from before the end of the latest pause belongs to an attempt that is already counted.
            let is_new_attempt = meta.creation_timestamp >= self.backoffs.until(&key);
            if matches!(release.reason.as_str(), "LaunchFailed" | "NotJoined") && is_recent && is_new_attempt {
                // The claim is soon gone, so this keeps its cause and its remedy.
                let message = format!("claim {} failed: {}", member.name(), release.message);
                self.backoffs.fail(key, POOL_BACKOFF, message);
            }
        }
    }

    /// Releases the nodes whose faults have lasted too long, unless too much of the pool is unhealthy. The pool's
    /// quantity or the evicted pods then cause their replacement.
    pub(super) fn repair(&mut self, pool: &'a Pool) {
        if self.input.report.is_none() {
            return;
        }
        let is_in_repair = |member: &&Member<'_>| {
            let release = member.claim.status.release.as_ref();
            member.is_in(pool) && member.is_leaving && release.is_some_and(|release| release.reason == UNHEALTHY)
        };
        let in_repair = self.members.iter().filter(is_in_repair).count();
        let staying = self.staying(pool);
        let faults = staying
            .iter()
            .filter_map(|&index| Some((index, first_fault(&self.members[index])?)));
        let faults = Vec::from_iter(faults);
        let (unhealthy, size) = (faults.len() + in_repair, staying.len() + in_repair);
        if !faults.is_empty() && unhealthy > (size * MAX_UNHEALTHY_PERCENT).div_ceil(100) {
            let message = format!(
                "repair is paused, because {unhealthy} of {size} nodes are unhealthy, which is more than \
                 {MAX_UNHEALTHY_PERCENT} %; remove the common cause, or delete the claims to replace them"
            );
            self.note(pool, Blocker::new("RepairPaused", message));
            return;
        }
        for (index, (due, fault)) in faults {
            if !self.is_due(due) {
                continue;
            }
            // A grace period permits deleting protected pods, but not volumes. Those of a missing node are unknown.
            let is_protected =
                |node: &NodeReport| node.has_local_volumes || (!node.blocked.is_empty() && grace_of(pool).is_none());
            if self.members[index].node.is_none_or(is_protected) {
                self.note_kept(index, "RepairBlocked");
            } else {
                let message = format!("the node is replaced, because it is unhealthy: {fault}");
                self.release(index, UNHEALTHY, message, forced_grace(Some(pool)));
            }
        }
    }
}

/// Returns the time at which an unhealthy node is replaced, and its fault.
fn first_fault(member: &Member<'_>) -> Option<(Timestamp, String)> {
    let initialized_at = member.initialized_at?;
    let unhealthy = member.claim.status.conditions.unmet(HEALTHY);
    let noticed_at = unhealthy.map(|condition| condition.last_transition_time);
    if member.node.is_none() {
        let due = noticed_at?.plus(FAULT_TOLERANCE);
        return Some((due, "its Node object is missing".to_owned()));
    }
    let faults = member.faults().filter_map(|fault| {
        let is_gpu = fault.condition == "AcceleratedHardwareReady" || fault.condition.to_lowercase().contains("gpu");
        let tolerance = if is_gpu { GPU_FAULT_TOLERANCE } else { FAULT_TOLERANCE };
        Some((fault.since.or(noticed_at)?.max(initialized_at).plus(tolerance), fault))
    });
    let (due, fault) = faults.min_by_key(|(due, _)| *due)?;
    Some((due, format!("{}: {}", clip(&fault.condition), clip(&fault.message))))
}
