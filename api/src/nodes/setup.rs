//! How a machine is set up: `privateNodes.joinNode` and `privateNodes.kubelet`, as parsed.

use super::scheduling::Taint;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::collections::BTreeMap;

/// Maximum size of a [`NodeSetup`] in JSON. It is part of the response to an enrolment, which has at most 64 KiB.
pub const MAX_SETUP_BYTES: usize = 24 << 10;

/// The settings that a machine applies when it joins. Only that machine interprets them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeSetup {
    /// Shell commands that run before the programs are installed.
    pub pre_install_commands: Vec<String>,
    /// Shell commands that run before the kubelet starts.
    pub pre_join_commands: Vec<String>,
    /// Shell commands that run once the kubelet has its certificate.
    pub post_join_commands: Vec<String>,
    /// Settings of containerd.
    pub containerd: Containerd,
    /// Additional taints that the node registers with.
    pub taints: Vec<Taint>,
    /// Additional arguments of the kubelet, as `--name=value`.
    pub kubelet_args: Vec<String>,
    /// Fields of a `KubeletConfiguration`.
    pub kubelet_config: Map<String, Value>,
}

impl NodeSetup {
    /// Returns true if a cloud controller manager initializes the nodes.
    pub fn has_cloud_controller(&self) -> bool {
        self.kubelet_args.iter().any(|arg| arg == "--cloud-provider=external")
    }
}

/// Settings of containerd.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Containerd {
    /// True if containerd is neither installed nor configured.
    pub is_disabled: bool,
    /// Image of pod sandboxes. If it is empty, containerd's own setting stays.
    pub pause_image: String,
    /// Directory of the image registries' `hosts.toml` files. Empty for the default.
    pub config_path: String,
    /// Settings by the name of an image registry, which is a valid file name.
    pub registries: BTreeMap<String, ImageRegistry>,
}

/// The contents of one `hosts.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageRegistry {
    /// The mirrors, in the order in which they are tried.
    pub hosts: Vec<ImageServer>,
    /// The server that is tried last. Without a URL, it is the image registry itself.
    pub fallback: ImageServer,
}

/// A server that has the images of an image registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ImageServer {
    /// Its URL.
    pub server: String,
    /// Paths of CA certificates on the machine.
    pub ca_cert: Vec<String>,
    /// True if its certificate is not verified.
    pub skip_verify: bool,
    /// What it is trusted for. Empty for `pull` and `resolve`.
    pub capabilities: Vec<String>,
    /// True if the URL contains the root of the registry API.
    pub override_path: bool,
}
