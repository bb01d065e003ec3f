//! The add-ons of real nodes: their settings, and their health as the agent reports it.

use crate::meta::is_default;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// Type of the tenant cluster's condition. It is absent without a real node, and does not affect readiness.
pub const ADDONS_READY: &str = "AddonsReady";

/// The settings of the add-ons.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Addons {
    /// The add-ons to install, by their sections of `vcluster.yaml`, such as `deploy.kubeProxy`.
    #[serde(skip_serializing_if = "is_default")]
    pub enabled: BTreeSet<String>,
    /// The images that replace a default, by the path of their setting.
    #[serde(skip_serializing_if = "is_default")]
    pub images: BTreeMap<String, String>,
    /// What replaces the host of each default image. Empty if there is no mirror.
    #[serde(skip_serializing_if = "is_default")]
    pub registry: String,
    /// Directory of the local volumes on a node. Empty for the default.
    #[serde(skip_serializing_if = "is_default")]
    pub volume_path: String,
    /// The first and the last address of each range for load balancers.
    #[serde(skip_serializing_if = "is_default")]
    pub load_balancer_ranges: Vec<(Ipv4Addr, Ipv4Addr)>,
    /// True if nodes answer ARP requests for those addresses.
    #[serde(skip_serializing_if = "is_default")]
    pub l2_advertisement: bool,
}

impl Addons {
    /// Returns the reference under which nodes pull a default image. `image` must start with its image registry's host.
    pub fn mirrored(&self, image: &str) -> String {
        match image.split_once('/') {
            Some((_, path)) if !self.registry.is_empty() => format!("{}/{path}", self.registry),
            _ => image.to_owned(),
        }
    }
}

/// The state of a tenant cluster's add-ons. Of several states, the greatest is reported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AddonState {
    /// All pods are ready.
    #[default]
    Running,
    /// A pod is not ready yet.
    Starting,
    /// A pod has been missing or not ready for too long.
    Unavailable,
    /// A container keeps exiting, or cannot be started.
    Crashing,
    /// A node cannot pull an image.
    ImagePullFailed,
    /// The API server rejects an object.
    ApplyFailed,
    /// A node has no addresses for pods, or its own is in one of the tenant cluster's ranges.
    AddressConflict,
}

/// The health of a tenant cluster's add-ons.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AddonHealth {
    /// The worst state.
    pub state: AddonState,
    /// Names the add-on or the node that is in this state, and the cause.
    pub message: String,
    /// The next step for the user. Empty if there is nothing to do.
    #[serde(skip_serializing_if = "is_default")]
    pub remedy: String,
}
