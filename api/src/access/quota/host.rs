//! The part of a project's quotas that a vCluster or a space may use in its host cluster.
//!
//! The project is charged before the host raises a limit, and until the host has lowered it and the usage is gone.

use super::{Amounts, CountedResource, raise};
use crate::quantity::Quantity;
use serde::{Deserialize, Serialize};

/// Path of the store call that takes a [`HostUsage`]. The response is one line with an [`Allotment`], and ends when the
/// agent should call again.
pub const ALLOTMENT_PATH: &str = "/hanse.Quotas/Allotment";
/// Path of the store call that takes [`HostRequests`]. The response is empty.
pub const REQUESTS_PATH: &str = "/hanse.Quotas/Requests";
/// Maximum size in bytes of those requests, and of a response.
pub const MAX_CALL_BYTES: usize = 64 << 10;

/// What the unfinished pods of a host namespace request from their nodes. Its project is billed for that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostRequests {
    /// CPUs.
    pub cpu: Quantity,
    /// Bytes of memory.
    pub memory: Quantity,
    /// GPUs, including parts of one.
    pub gpus: Quantity,
}

/// What a host namespace uses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HostUsage {
    /// Version of the allotment that the host enforced when it measured `used`. It is 0 if that is not known.
    pub version: i64,
    /// Usage of everything that the allotment limits.
    pub used: Amounts,
    /// Number of a vCluster's pods that exist on the host. `None` if no more are expected there.
    pub pods: Option<u64>,
    /// The most that the host adds to one of those pods, by resource name.
    pub pod_overhead: Amounts,
}

/// The limits of a host namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Allotment {
    /// A number that increases whenever the limits change. It is 0 if the project has no quota.
    pub version: i64,
    /// The limits.
    pub limits: Amounts,
}

/// What a project is charged for one host namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HostShare {
    /// The latest allotment.
    pub allotment: Allotment,
    /// An upper bound on what the namespace uses or may use.
    pub held: Amounts,
}

impl HostShare {
    /// Returns the share after the host has reported `usage` and is allotted `limits` at the store's `revision`.
    #[must_use]
    pub fn next(&self, usage: &HostUsage, limits: Amounts, revision: i64) -> Self {
        // Until the host confirms the latest allotment, it may still enforce any earlier one.
        let mut held = if usage.version == self.allotment.version {
            self.allotment.limits.clone()
        } else {
            self.held.clone()
        };
        raise(&mut held, &usage.used);
        raise(&mut held, &limits);
        held.retain(|name, _| limits.contains_key(name));

        let version = if limits == self.allotment.limits {
            self.allotment.version
        } else {
            // The revisions of the registry that made the previous allotment may be higher.
            revision.max(self.allotment.version.saturating_add(1))
        };
        Self {
            allotment: Allotment { version, limits },
            held,
        }
    }
}

/// Returns true if the host of a vCluster enforces the limit `name`.
///
/// A vCluster shares its namespace with its control plane, and Kubernetes cannot count their ephemeral storage or most
/// of their objects separately.
pub fn is_enforced(name: &str) -> bool {
    match CountedResource::of_quota(name) {
        Some(CountedResource::PODS) => !name.ends_with("ephemeral-storage"),
        Some(CountedResource::CLAIMS) => true,
        _ => name.starts_with("services."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_of_an_allotment_increases_across_registries() {
        let usage = HostUsage::default();
        let limits = Amounts::from([("pods".into(), Quantity::ONE)]);
        let first = HostShare::default().next(&usage, limits, 7);
        assert_eq!(first.next(&usage, Amounts::new(), 7).allotment.version, 8);
    }
}
