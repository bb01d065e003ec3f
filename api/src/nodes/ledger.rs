//! `hanse.dev/v1` NodeLedger: the object that orders the allocations of machines that share a limit.

use crate::meta::Object;
use serde::{Deserialize, Serialize};

/// The ledger's object. A commit that allocates machines or reserves GPUs rewrites it at the revision that its decision
/// saw, so that of two concurrent decisions only one is committed.
pub type NodeLedger = Object<NodeLedgerSpec, ()>;

/// Name of the fleet's ledger. Changes of limits rewrite it, and allocations require it to be unchanged.
pub const LEDGER_NAME: &str = "machines";

/// Contents of the ledger's object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeLedgerSpec {
    /// Number of commits so far. It makes each rewrite a change.
    pub sequence: u64,
}
