//! Claims that must go even if their pods cannot move: reclaimed and unhealthy ones.

use super::backoff::{boot_key, pool_key};
use super::catalog::find_profile;
use super::members::Member;
use super::relocation::REPLACEMENT_BACKOFF;
use super::{Planner, grace_of};
use crate::blocker::{Blocker, clip};
use crate::model::Reboot;
use hanse_api::name::project_namespace;
use hanse_api::nodes::claim::HEALTHY;
use hanse_api::nodes::health::{RepairAction, RepairRule};
use hanse_api::nodes::pool::Pool;
use hanse_api::nodes::power::PowerState;
use hanse_api::nodes::report::NodeReport;
use hanse_api::{Conditions, Timestamp};
use std::time::Duration;

/// First pause of a pool after a claim has failed.
const POOL_BACKOFF: Duration = Duration::from_secs(30);
/// Time after its deletion for which a failed claim counts. One whose release is stuck does not pause its pool again.
const RECENT: Duration = Duration::from_secs(5 * 60);
/// Time for which a missing Node object is tolerated.
const MISSING_TOLERANCE: Duration = Duration::from_secs(30 * 60);
/// Time after a reboot in which another fault leads to a replacement.
const REBOOT_MEMORY: Duration = Duration::from_secs(24 * 3600);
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
        let occupancy = self.input.occupancy;
        for reclaim in occupancy.reclaims().iter().filter(|r| r.namespace == namespace) {
            if let Some(index) = self.members.iter().position(|member| member.name() == reclaim.name) {
                self.release_as(index, reclaim.release.clone());
            }
        }
    }

    /// Pauses the pools of claims that the claim controller deleted because they failed to launch or to join.
    pub(super) fn pause_failing_pools(&mut self) {
        for member in &self.members {
            let meta = &member.claim.metadata;
            let status = &member.claim.status;
            let (Some(pool), Some(release)) = (member.pool, &status.release) else {
                continue;
            };
            // Nothing waits for a replacement, and pending pods may need other node types.
            let (key, pause) = if status.replaces.is_empty() {
                (pool_key(&pool.name), POOL_BACKOFF)
            } else {
                (boot_key(&member.claim.spec, status), REPLACEMENT_BACKOFF)
            };
            let is_recent = meta
                .deletion_timestamp
                .is_some_and(|time| self.input.now < time.plus(RECENT));
            // A claim from before the end of the latest pause belongs to an attempt that is already counted.
            let is_new_attempt = meta.creation_timestamp >= self.backoffs.until(&key);
            if release.is_failed_start() && is_recent && is_new_attempt {
                // The claim is soon gone, so this keeps its cause and its remedy.
                let message = format!("claim {} failed: {}", member.name(), release.message);
                self.backoffs.fail(key, pause, message);
            }
        }
    }

    /// Reboots or releases the nodes whose faults have lasted too long, unless too much of the pool is unhealthy. The
    /// pool's quantity or the evicted pods cause the replacement of a released one.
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
        let faults = Vec::from_iter(staying.iter().filter_map(|&index| {
            let member = &self.members[index];
            let profile = find_profile(&self.input, &member.claim.spec.profile_ref);
            let rules = profile.map_or(&[][..], |profile| &profile.repair_rules);
            Some((index, first_fault(member, rules, self.input.now)?))
        }));

        let unhealthy = faults.len() + in_repair;
        let size = staying.len() + in_repair;
        if !faults.is_empty() && unhealthy > (size * MAX_UNHEALTHY_PERCENT).div_ceil(100) {
            let message = format!(
                "repair is paused, because {unhealthy} of {size} nodes are unhealthy, which is more than \
                 {MAX_UNHEALTHY_PERCENT} %; remove the common cause, or delete the claims to replace them"
            );
            self.note(pool, Blocker::new("RepairPaused", message));
            return;
        }

        for (index, Repair { due, action, fault }) in faults {
            if action == RepairAction::Ignore || !self.is_due(due) {
                continue;
            }

            // A grace period permits deleting protected pods, but not volumes. Those of a missing node are unknown.
            let is_protected =
                |node: &NodeReport| node.has_local_volumes || (!node.blocked.is_empty() && grace_of(pool).is_none());
            if self.members[index].node.is_none_or(is_protected) {
                self.note_kept(index, "RepairBlocked");
                // A busy queue would keep the node for ever. Only a job that has no other place may return to it.
                let is_full = self.input.previous.waiting.iter().any(|pods| pods.is_blocked);
                let will_be_free = |node: &NodeReport| node.is_kept_by_jobs && !(node.has_partial_job && is_full);
                if self.members[index].node.is_some_and(will_be_free) {
                    self.cordon(index, UNHEALTHY.to_owned(), fault);
                }
            } else if action == RepairAction::Reboot {
                self.members[index].power = PowerState::Draining;
                self.plan.reboot.push(Reboot {
                    name: self.members[index].name().to_owned(),
                    fault,
                    deadline: self.input.now.plus(forced_grace(Some(pool))),
                });
            } else {
                let message = format!("the node is replaced, because it is unhealthy: {fault}");
                self.release(index, UNHEALTHY, message, forced_grace(Some(pool)));
            }
        }
    }
}

/// When and how an unhealthy node is repaired.
struct Repair {
    due: Timestamp,
    /// It is `Ignore` during a reboot.
    action: RepairAction,
    fault: String,
}

/// Returns the repair of a node for its most urgent fault, if it has any.
fn first_fault(member: &Member<'_>, rules: &[RepairRule], now: Timestamp) -> Option<Repair> {
    let initialized_at = member.initialized_at?;
    let status = &member.claim.status;
    if member.is_rebooting() {
        let (action, fault) = match status.power.failure.as_str() {
            "" => (RepairAction::Ignore, String::new()),
            failure => (RepairAction::Replace, format!("{}; {failure}", status.fault)),
        };
        return Some(Repair {
            due: now,
            action,
            fault,
        });
    }

    let unhealthy = status.conditions.unmet(HEALTHY);
    let noticed_at = unhealthy.map(|condition| condition.last_transition_time);
    let Some(node) = member.node else {
        return Some(Repair {
            due: noticed_at?.plus(MISSING_TOLERANCE),
            action: RepairAction::Replace,
            fault: "its Node object is missing".to_owned(),
        });
    };

    let faults = node.problems.iter().filter_map(|fault| {
        let (tolerance, action) = fault.repair(rules)?;
        let due = fault.since.or(noticed_at)?.max(initialized_at).plus(tolerance);
        Some((due, action, fault))
    });
    // Of the faults that are due, one that needs a new machine comes first.
    let (due, action, fault) =
        faults.min_by_key(|(due, action, _)| (now.max(*due), *action != RepairAction::Replace))?;
    let fault = format!("{}: {}", clip(&fault.condition), clip(&fault.message));

    if status.rebooted_at.is_some_and(|time| now < time.plus(REBOOT_MEMORY)) {
        return Some(Repair {
            due,
            action: RepairAction::Replace,
            fault: format!("{fault}; it was already rebooted in the last 24 hours"),
        });
    }
    Some(Repair { due, action, fault })
}
