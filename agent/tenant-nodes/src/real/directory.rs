//! The real nodes of each tenant of a host, as the egress proxy needs to know them.

use ipnet::IpNet;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};

/// Why a host refuses real nodes (docs/design/isolation.md#egress).
pub const UNSUPPORTED_HOST: &str = "the host of this tenant cluster cannot confine its API server, so it \
     refuses real nodes; ask the operator to run the agent on Linux 6.7 or later, with Landlock enabled";

/// A registered node whose claim has a machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RealNode {
    /// Name of the node and of its claim.
    pub name: String,
    /// The addresses that its kubelet reports.
    pub addresses: Vec<IpAddr>,
    /// The range of its pods.
    pub pods: Option<IpNet>,
    /// True if it is ready, and is not being drained.
    pub is_available: bool,
}

/// The latest real nodes of one tenant.
pub type SharedNodes = Arc<Mutex<Vec<RealNode>>>;

/// Connects the task that watches a tenant's nodes with its egress proxy. Either can be replaced without the other.
#[derive(Debug, Default)]
pub struct NodeDirectory(Mutex<BTreeMap<String, Weak<Mutex<Vec<RealNode>>>>>);

impl NodeDirectory {
    /// Returns the nodes of `tenant`. They are forgotten when the last reference is dropped.
    pub fn of(&self, tenant: &str) -> SharedNodes {
        let mut tenants = self.0.lock();
        if let Some(nodes) = tenants.get(tenant).and_then(Weak::upgrade) {
            return nodes;
        }
        tenants.retain(|_, nodes| nodes.strong_count() > 0);
        let nodes = SharedNodes::default();
        tenants.insert(tenant.to_owned(), Arc::downgrade(&nodes));
        nodes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenants_do_not_share_nodes_and_leave_none_behind() {
        let directory = NodeDirectory::default();
        let first = directory.of("a");
        first.lock().push(RealNode {
            name: "n".to_owned(),
            addresses: vec![[192, 0, 2, 1].into()],
            pods: None,
            is_available: true,
        });
        assert_eq!((directory.of("a").lock().len(), directory.of("b").lock().len()), (1, 0));
        drop(first);
        assert!(directory.of("a").lock().is_empty());
    }
}
