//! The nodes that are kept for evicted pods.
//!
//! An evicted pod is in no report until its controller has recreated it and the scheduler has tried it. That takes long
//! if either is down, as after an upgrade, and the drained node may be gone by then. So the status records how many
//! pods of a shape existed during the drain, and their new nodes stay while there are fewer.

use super::Planner;
use hanse_api::nodes::pool_set::Arrival;
use hanse_api::nodes::report::NodesReport;
use std::collections::BTreeSet;
use std::time::Duration;

/// Maximum time for which a node is kept for missing pods. Their workload may have been deleted or scaled down.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// Maximum number of arrivals in a status. Those on nodes that already run pods are left out first.
const MAX_ARRIVALS: usize = 256;

impl Planner<'_> {
    /// Keeps the arrivals of the previous plan whose pods are missing, until their timeout.
    pub(super) fn keep_missing_arrivals(&mut self) {
        let previous = self.input.previous;
        let Some(report) = self.input.report else {
            self.plan.status.arrivals.clone_from(&previous.arrivals);
            return;
        };

        for arrival in &previous.arrivals {
            let is_missing = count_pods(report, &arrival.shape) < arrival.total_pods;
            let until = arrival.until.unwrap_or(self.whole_second().plus(ARRIVAL_TIMEOUT));
            if is_missing && !self.is_due(until) {
                self.plan.status.arrivals.push(Arrival {
                    until: Some(until),
                    ..arrival.clone()
                });
            }
        }
    }

    /// Returns true if a node is kept for evicted pods that are missing.
    pub(super) fn awaits_arrival(&self, member: usize) -> bool {
        let name = self.members[member].name();
        let mut arrivals = self.plan.status.arrivals.iter();
        arrivals.any(|arrival| arrival.node == name && arrival.until.is_some())
    }

    /// Records the nodes on which this plan expects the pods of the nodes that are being drained.
    pub(super) fn record_arrivals(&mut self) {
        let leaving = self.members.iter().filter(|m| m.is_leaving && !m.is_undecided);
        let evicted: BTreeSet<usize> = leaving
            .filter_map(|member| member.node)
            .flat_map(|node| self.shapes.pods_of(node))
            .map(|(shape, _)| shape)
            .collect();

        let mut targets = Vec::new();
        for bin in &self.bins {
            if let Some(index) = bin.member {
                let shapes = bin.placed.keys().filter(|shape| evicted.contains(*shape));
                targets.extend(shapes.map(|shape| (self.members[index], self.shapes.all[*shape].id)));
            }
        }
        targets.sort_by_key(|(member, _)| !member.is_empty());

        let arrivals = &mut self.plan.status.arrivals;
        for (member, shape) in targets {
            if arrivals.len() >= MAX_ARRIVALS {
                break;
            }
            let node = member.name();
            if !arrivals.iter().any(|known| known.node == node && known.shape == shape) {
                arrivals.push(Arrival {
                    node: node.to_owned(),
                    shape: shape.to_owned(),
                    total_pods: count_pods(self.report, shape),
                    until: None,
                });
            }
        }
    }
}

/// Returns the number of pods of a shape that are pending or on a node.
fn count_pods(report: &NodesReport, shape: &str) -> u32 {
    let pending = report.pending.get(shape).map_or(0, |pods| pods.count);
    let nodes = report.nodes.iter().chain(&report.other_nodes);
    let bound = nodes.filter_map(|node| node.pods.get(shape));
    bound.fold(pending, |total, count| total.saturating_add(*count))
}
