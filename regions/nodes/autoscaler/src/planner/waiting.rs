//! What the pending pods of each shape wait for, as the status shows it.

use super::Planner;
use super::backoff::shape_key;
use crate::blocker::{Blocker, clip};
use hanse_api::nodes::labels::{NODE_POOL, NODE_TYPE};
use hanse_api::nodes::pool_set::{CAPACITY_BOOKED, WaitingPods};
use hanse_api::nodes::report::PendingPods;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time after which a pod that fits a node and is still pending counts as rejected by the scheduler.
pub(super) const REJECTION_TIMEOUT: Duration = Duration::from_secs(5 * 60);
/// First pause of rejected pods for which an empty node was kept.
pub(super) const REJECTION_BACKOFF: Duration = Duration::from_secs(10 * 60);
pub(super) const REJECTED: &str = "SchedulerRejected";

/// The pending pods of one shape.
pub(super) struct Waiting<'a> {
    pub(super) pods: &'a PendingPods,
    /// Number of them that have no node yet.
    pub(super) left: u32,
    /// Why those get none.
    pub(super) blocker: Option<Blocker>,
}

/// The pending pods, by the index of their shape.
pub(super) type Demand<'a> = BTreeMap<usize, Waiting<'a>>;

impl<'a> Planner<'a> {
    /// Returns the status of the pods of one shape, which this plan expects on `bins`.
    pub(super) fn describe(
        &mut self,
        shape: usize,
        waiting: Waiting<'a>,
        bins: &[usize],
        is_booked: bool,
    ) -> WaitingPods {
        let rejection = self.rejection(shape, waiting.pods, bins);
        let blocker = waiting.blocker.filter(|_| waiting.left > 0);
        let count = if blocker.is_some() {
            waiting.left
        } else {
            waiting.pods.count
        };

        let blocker = blocker.or(rejection);
        let is_blocked = blocker.is_some();
        let cause = blocker.unwrap_or_else(|| self.progress(waiting.pods, bins, is_booked));
        WaitingPods {
            shape: self.shapes.all[shape].id.to_owned(),
            example: clip(&waiting.pods.example).to_owned(),
            count,
            is_blocked,
            reason: cause.reason.to_owned(),
            message: cause.message,
        }
    }

    /// Returns what pods wait for although they all have a place on `bins`.
    fn progress(&self, pods: &PendingPods, bins: &[usize], is_booked: bool) -> Blocker {
        let bins = bins.iter().map(|bin| &self.bins[*bin]);
        let starting = Vec::from_iter(bins.filter(|bin| !bin.is_initialized));
        if !starting.is_empty() {
            let label = |key: &str| starting.iter().filter_map(|bin| bin.labels.get(key)).min();
            let node_type = label(NODE_TYPE)
                .map(|name| format!(" of type {name}"))
                .unwrap_or_default();
            let pool = label(NODE_POOL)
                .map(|name| format!(" in pool {name}"))
                .unwrap_or_default();
            return Blocker::new("Provisioning", format!("waiting for new nodes{node_type}{pool}"));
        }

        let (reason, message) = if !pods.are_planned() {
            let message = "a node has space for the pod; if it stays pending, `kubectl describe pod` shows why";
            ("NodeAvailable", message)
        } else if is_booked {
            (CAPACITY_BOOKED, "ready nodes have space for all pods of the request")
        } else {
            (
                "Provisioning",
                "waiting until all nodes of the request can take its pods",
            )
        };
        Blocker::new(reason, message.to_owned())
    }

    /// Returns a blocker if the scheduler has long refused a node that the pods fit. Another node would not help. If
    /// the node is empty and was kept for them, they are paused, so that the next plan releases it.
    fn rejection(&mut self, shape: usize, pods: &PendingPods, bins: &[usize]) -> Option<Blocker> {
        let id = self.shapes.all[shape].id;
        let spec = self.shapes.all[shape].spec;
        let members = Vec::from_iter(bins.iter().map(|bin| Some(self.members[self.bins[*bin].member?])));

        // A gang scheduler binds no pod until all nodes are ready. The gang's timeout covers that wait.
        if let Some(gang) = &spec.gang {
            let is_claimed = self
                .members
                .iter()
                .any(|m| !m.is_leaving && m.claim.status.gang == gang.name);
            if (is_claimed && !pods.are_planned())
                || members.iter().any(|m| m.is_none_or(|m| m.initialized_at.is_none()))
            {
                return None;
            }
        }

        // Rules may hold only once the related pods have their nodes too.
        let mut pending_since = pods.since.unwrap_or_default();
        if !spec.rules.is_empty() {
            for bin in self.bins.iter().filter(|bin| !bin.placed.is_empty()) {
                pending_since = pending_since.max(self.members[bin.member?].initialized_at?);
            }
        }

        let mut rejection = None;
        for (member, bin) in members.into_iter().zip(bins) {
            let Some(member) = member.filter(|m| m.initialized_at.is_some()) else {
                continue;
            };
            let since = member.unchanged_since().max(pending_since);
            // The pods of a request do not exist, so the node's report stands in for the scheduler.
            if (pods.are_planned() && !self.falls_short(*bin, shape)) || !self.is_due(since.plus(REJECTION_TIMEOUT)) {
                continue;
            }

            let message = rejection_message(member.name(), pods);
            if member.is_dynamic() && member.is_empty() {
                self.backoffs
                    .fail(shape_key(id, pods.count), REJECTION_BACKOFF, message.clone());
                self.continue_later();
            }
            rejection.get_or_insert(Blocker::new(REJECTED, message));
        }
        rejection
    }
}

fn rejection_message(node: &str, pods: &PendingPods) -> String {
    if pods.are_planned() {
        format!(
            "the new node {node} is smaller than its type, or has other taints or labels, so no further node is \
             claimed; request less, or ask an administrator to correct the node type"
        )
    } else {
        format!(
            "the scheduler did not bind the pod to node {node}, which should fit it, so no further node is claimed; \
             the pod's FailedScheduling event names the cause, such as a node that is smaller than its type"
        )
    }
}

/// Returns the reason for pods that a plan did not reach.
pub(super) fn deferred() -> Blocker {
    let message = "there are too many different pending pods for one plan, so older ones come first; wait, or use \
                   fewer combinations of requests, selectors and tolerations";
    Blocker::new("Deferred", message.to_owned())
}
