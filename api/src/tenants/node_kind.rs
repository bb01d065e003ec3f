//! The kind of nodes that the pods of a tenant cluster run on.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The kind of nodes that a tenant cluster has, or gets when its pods need them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum NodeKind {
    /// The nodes of its connected cluster.
    Shared,
    /// Machines of its own.
    Private,
    /// Simulated nodes, on which no container runs.
    Simulated,
    /// Machines of its own, and simulated nodes.
    PartlySimulated,
    /// No nodes, so its pods stay pending.
    None,
}

impl NodeKind {
    /// Returns true if any node is simulated.
    pub const fn has_simulated(self) -> bool {
        matches!(self, Self::Simulated | Self::PartlySimulated)
    }

    /// Returns what a user must know in order not to mistake the state of pods.
    pub const fn warning(self) -> Option<&'static str> {
        match self {
            Self::Shared | Self::Private => None,
            Self::Simulated => Some(
                "the nodes of this tenant cluster are simulated: pods show as Running or Completed, but no container \
                 runs",
            ),
            Self::PartlySimulated => Some(
                "some nodes of this tenant cluster are simulated: no container runs on a node that has the role \
                 simulated",
            ),
            Self::None => Some(
                "this tenant cluster has no nodes, so its pods stay pending; set privateNodes.enabled in its \
                 vcluster.yaml, and add a machine",
            ),
        }
    }
}
