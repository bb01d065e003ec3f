//! `hanse.dev/v1` NodeLedger: the object that orders all allocations of machines.

use crate::meta::Object;
use serde::{Deserialize, Serialize};

/// The ledger's object. A commit that allocates machines or reserves GPUs rewrites it at the revision that its decision
/// saw, so that of two concurrent decisions only one is committed.
pub type NodeLedger = Object<NodeLedgerSpec, ()>;

/// Name of the only ledger.
pub const LEDGER_NAME: &str = "machines";

/// Contents of the ledger's object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeLedgerSpec {
    /// Number of commits so far. It makes each rewrite a change.
    pub sequence: u64,
}
