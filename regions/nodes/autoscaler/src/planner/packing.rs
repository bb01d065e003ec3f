//! The result of packing: where each pod goes, and which nodes must be claimed for that.

use super::catalog::Headroom;
use super::shapes::Pods;
use super::topology::Topology;

/// Pods that fit on a bin.
pub(super) struct Placement {
    pub(super) bin: usize,
    pub(super) pods: Pods,
}

/// A node to claim.
pub(super) struct NewNode {
    pub(super) offering: usize,
    pub(super) pods: Vec<Pods>,
}

/// Nodes for a set of pods.
pub(super) struct Packing {
    /// The pods that need no new node.
    pub(super) placements: Vec<Placement>,
    /// The topology with the related pods and their nodes.
    pub(super) topology: Topology,
    pub(super) nodes: Vec<NewNode>,
    /// The demand, in its order, without the pods that got a node.
    pub(super) left: Vec<Pods>,
    /// The limits once the nodes are claimed.
    pub(super) headroom: Headroom,
    pub(super) cost: u64,
    /// True if the effort ran out, so that more pods might get a node.
    pub(super) is_cut_short: bool,
}

impl Packing {
    pub(super) const fn new(headroom: Headroom, topology: Topology) -> Self {
        Self {
            placements: Vec::new(),
            topology,
            nodes: Vec::new(),
            left: Vec::new(),
            headroom,
            cost: 0,
            is_cut_short: false,
        }
    }

    pub(super) fn pods_left(&self) -> u64 {
        self.left.iter().map(|(_, count)| u64::from(*count)).sum()
    }
}
