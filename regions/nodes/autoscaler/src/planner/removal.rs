//! The steps of every voluntary removal: cordon the node, decide again, evict its pods, and delete its claim.
//!
//! Only the last step is final. A cordon lasts while each plan comes to the same decision, and an eviction until its
//! timeout.

use super::rules::is_met_by_new_node;
use super::shapes::Pods;
use super::{Planner, grace_of};
use crate::blocker::{Blocker, clip};
use crate::model::TenantState;
use hanse_api::Timestamp;
use hanse_api::nodes::pool::DEFAULT_DRAIN_TIMEOUT;
use hanse_api::nodes::pool_set::Removal;
use hanse_api::nodes::report::MAX_CONSTRAINTS;

pub(super) const SCALED_DOWN: &str = "ScaledDown";
pub(super) const SCALE_DOWN_BLOCKED: &str = "ScaleDownBlocked";

impl Planner<'_> {
    /// Takes the next step in the removal of a node, which this plan has decided on.
    pub(super) fn remove(&mut self, index: usize, reason: &str, message: String) {
        let member = self.members[index];
        let grace = member.pool.and_then(grace_of);
        let Some(node) = member.node.filter(|_| self.input.state == TenantState::Awake) else {
            return self.release(index, reason, message, grace.unwrap_or(DEFAULT_DRAIN_TIMEOUT));
        };

        let since = member.removal.and_then(|removal| removal.since);
        let is_cordoned = since.is_some() && node.cordon == since;
        let is_evicting = is_cordoned && !member.is_empty();
        // With a grace period, the pool permits deleting the pods that cannot be evicted.
        if is_cordoned && (node.drained || grace.is_some()) {
            self.release(index, reason, message.clone(), grace.unwrap_or(DEFAULT_DRAIN_TIMEOUT));
        } else {
            self.members[index].is_leaving = true;
            self.members[index].is_undecided = !is_evicting;
        }

        self.plan
            .status
            .removals
            .retain(|removal| !removal.is_waiting || removal.node != member.name());
        // It is listed even if its claim is released, because the status is committed first.
        self.plan.status.removals.push(Removal {
            node: member.name().to_owned(),
            reason: reason.to_owned(),
            message,
            is_evicting,
            since: since.filter(|_| !is_evicting).or(Some(self.whole_second())),
            is_waiting: false,
        });
    }

    /// Keeps new pods off a node, and leaves those that it has.
    pub(super) fn cordon(&mut self, index: usize, reason: String, message: String) {
        let member = self.members[index];
        if self.plan.status.removals.iter().any(|own| own.node == member.name()) {
            return;
        }
        self.plan.status.removals.push(Removal {
            node: member.name().to_owned(),
            reason,
            message,
            is_evicting: false,
            is_waiting: true,
            since: member
                .removal
                .and_then(|removal| removal.since)
                .or(Some(self.whole_second())),
        });
    }

    /// Returns the time as it is stored, and as the agent returns it.
    pub(super) fn whole_second(&self) -> Timestamp {
        Timestamp::from_millis(self.input.now.as_millis() / 1000 * 1000)
    }

    /// Releases the nodes whose pods have been evicted. A node whose eviction has failed is an ordinary one again.
    pub(super) fn continue_evictions(&mut self) {
        for index in 0..self.members.len() {
            let member = self.members[index];
            let Some(removal) = member
                .removal
                .filter(|removal| removal.is_evicting && !member.is_leaving)
            else {
                continue;
            };
            let is_drained = member.node.is_some_and(|node| node.drained);
            if is_drained && member.obstacle().is_none() {
                self.release(index, &removal.reason, removal.message.clone(), DEFAULT_DRAIN_TIMEOUT);
            } else if is_drained || self.is_due(removal.since.unwrap_or_default().plus(DEFAULT_DRAIN_TIMEOUT)) {
                continue;
            } else {
                let cause = clip(member.obstacle().unwrap_or(&removal.message));
                let note = Blocker::new("Evicting", format!("node {} is being drained: {cause}", removal.node));
                self.notes.entry(&member.claim.status.pool).or_insert(note);
            }
            self.members[index].is_leaving = true;
            self.plan.status.removals.push(removal.clone());
        }
    }

    /// Removes the nodes of pools that no longer exist.
    pub(super) fn empty_removed_pools(&mut self) {
        for index in 0..self.members.len() {
            let member = self.members[index];
            let pool = &member.claim.status.pool;
            if member.pool.is_some() || pool.is_empty() || member.is_leaving {
                continue;
            }
            if self.may_remove(index) {
                self.remove(
                    index,
                    SCALED_DOWN,
                    format!("pool {pool} was removed from privateNodes.autoNodes"),
                );
            } else {
                self.note_kept(index, SCALE_DOWN_BLOCKED);
            }
        }
    }

    /// Returns true if a claim is known to have nothing on its machine that must stay. No other node is planned for
    /// its pods, so they must not depend on where it is.
    pub(super) fn may_remove(&self, index: usize) -> bool {
        let member = &self.members[index];
        let is_free = |&(shape, _): &Pods| {
            let spec = self.shapes.all[shape].spec;
            spec.volumes.is_empty() && spec.rules.len() <= MAX_CONSTRAINTS && spec.rules.iter().all(is_met_by_new_node)
        };
        match member.node {
            Some(node) => member.obstacle().is_none() && self.shapes.pods_of(node).iter().all(is_free),
            None => member.initialized_at.is_none(),
        }
    }

    /// Shows in the status of its pool why a node stays.
    pub(super) fn note_kept(&mut self, index: usize, reason: &'static str) {
        let member = self.members[index];
        let claim = member.claim;
        let constraint = member
            .node
            .map(|node| node.immovable.as_str())
            .filter(|cause| !cause.is_empty());

        let name = member.name();
        let cause = clip(member.obstacle().or(constraint).unwrap_or("its state is unknown"));
        let message =
            format!("node {name} stays, because {cause}; to remove it anyway, run `hanse node delete {name}`");
        self.notes
            .entry(&claim.status.pool)
            .or_insert(Blocker::new(reason, message));
    }
}
