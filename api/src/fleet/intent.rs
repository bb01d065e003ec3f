//! Desired state that a coordinator sends to an agent, and the observed state that the agent reports back. Both are
//! sent as JSON on the control stream.

mod adoption;
mod helm;
mod http_traffic;
mod pki;
mod pod;
mod regional;
mod registration;
mod space;

use super::host_epochs::HostRole;
use crate::access::PolicyRule;
use crate::tenants::encryption::EncryptionKeys;
use crate::tenants::version_catalog::{CatalogEntry, Download};
use crate::time::Timestamp;
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

pub use adoption::{Adoption, DeletionPolicy};
pub use hanse_meta::KeyPair;
pub use helm::{BackingStore, ChartRef, HelmConfig, HelmIntent, Runtime};
pub use http_traffic::{HttpCounting, HttpReport};
pub use pki::{Authority, TenantPki};
pub use pod::{ControlPlaneSize, PodOffer};
pub use regional::{RegionalPosition, RegionalScope};
pub use registration::{ExternalRelease, Registration, TokenProof};
pub use space::{MAX_SPACES, SpaceIntent, SpaceReport, SpaceState};

/// Desired state of one connected cluster at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Intent {
    /// Connected cluster.
    pub cluster: String,
    /// Fencing token of the coordinator. An agent ignores intents with a lower epoch.
    pub epoch: i64,
    /// Store revision of the intent. Within one epoch, an agent ignores lower or equal revisions.
    pub revision: i64,
    /// Tenant clusters to run. Any tenant that is not listed is stopped and its files are removed.
    pub tenants: Vec<TenantIntent>,
    /// Spaces to maintain. The namespace of a space that is not listed is left as it is.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub spaces: Vec<SpaceIntent>,
    /// The attempts to deploy or uninstall apps that the agent is to make now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<AppTask>,
    /// Definitions of the roles that tenants refer to, for those that a platform administrator has defined.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub roles: BTreeMap<String, TenantRole>,
    /// ClusterRoles of the connected cluster itself that ClusterAccess objects refer to.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub cluster_roles: BTreeSet<String>,
    /// Version that the agent is asked to upgrade itself to, if any.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub agent_version: String,
    /// The Kubernetes versions that the agent can download.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub catalog: Vec<CatalogEntry>,
    /// The generation of each regional registry, by the ID of its store group. Only the management group sets it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub registries: BTreeMap<u32, u64>,
    /// Present in the intent of a regional registry, which has only tenants and their roles.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regional: Option<RegionalScope>,
    /// The regional intents that [`Self::merged_with`] has applied, by group.
    #[serde(skip)]
    pub merged: BTreeMap<u32, RegionalPosition>,
}

impl Intent {
    /// Returns true if the host runs no tenant cluster in any role. Spaces do not count, because they never fail over.
    pub fn is_idle(&self) -> bool {
        self.tenants.iter().all(TenantIntent::is_sleeping)
    }
}

/// A reference to the `status.operation` of an `AppInstance`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppTask {
    /// Namespace of the instance.
    pub namespace: String,
    /// Name of the instance.
    pub name: String,
    /// ID of the operation.
    pub id: String,
}

/// A ClusterRole to create in tenant clusters and connected clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TenantRole {
    /// Labels of the ClusterRole.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Rules of the ClusterRole.
    pub rules: Vec<PolicyRule>,
    /// True if the role's `spec.clusters` names this connected cluster. It is then created there even if it is unbound.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_synced: bool,
}

/// One tenant cluster to run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TenantIntent {
    /// ID of the tenant's key space.
    pub tenant: String,
    /// Project.
    pub project: String,
    /// Name of the VirtualClusterInstance.
    pub name: String,
    /// Host epoch, sent with each store call.
    pub epoch: u64,
    /// Role of this host. It changes within an epoch, and is no part of [`Self::config_digest`].
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub role: HostRole,
    /// True while the standby's API server has an older version than this intent. An upgrade then replaces only the API
    /// server, and stays in [`UpgradeStage::Verifying`]: no controller may be newer than any API server.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub holds_controllers: bool,
    /// Number of simulated nodes.
    pub simulated_nodes: u32,
    /// GPUs per simulated node.
    pub simulated_gpus: u32,
    /// True if it has private nodes. The agent then watches their [intent](crate::nodes::intent), and reports them.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub private_nodes: bool,
    /// Its [public service account issuer](crate::tenants::issuer), except under the `helm` runtime.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub issuer: String,
    /// Roles that its access rules refer to, in addition to those that every tenant cluster binds.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub roles: BTreeSet<String>,
    /// Kubernetes version, such as `1.34` or `1.34.3`. If it is empty, the agent uses its default version.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kubernetes_version: String,
    /// Settings of the control plane's processes.
    #[serde(skip_serializing_if = "ControlPlaneConfig::is_default")]
    pub control_plane: ControlPlaneConfig,
    /// Replicas and resources, under the `pod` runtime. They are no part of [`Self::config_digest`].
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub size: ControlPlaneSize,
    /// The version and settings that last worked, if they are not the desired ones. A control plane that is not running
    /// starts with them, and is then upgraded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<PreviousConfig>,
    /// Digest of the objects to apply inside the tenant cluster. The agent fetches them with a store call.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub objects_digest: String,
    /// Release to run, under the `helm` runtime. The version and settings above are then empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub helm: Option<Box<HelmIntent>>,
    /// The vCluster of an external tenant cluster. The agent then only connects to it and binds the roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub external: Option<Box<ExternalRelease>>,
    /// [`TenantPki::generation`] when the intent was compiled. It is never sent with older keys.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub key_generation: u64,
    /// Keys and certificates. They are added when the intent is sent and are never stored in plain text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pki: Option<TenantPki>,
}

impl TenantIntent {
    /// Returns the keys for the tenant's Secrets.
    pub fn encryption_keys(&self) -> EncryptionKeys {
        self.pki.as_ref().map(|pki| pki.encryption.clone()).unwrap_or_default()
    }

    /// Returns the report that its keys are in effect. Keys that are ahead of this intent are not confirmed, because
    /// the next intent may come with earlier ones.
    pub fn confirm_keys(&self) -> Option<ApplyResult> {
        let pki = self.pki.as_ref()?;
        (pki.generation() == self.key_generation).then(|| ApplyResult {
            digest: pki.version(),
            ..ApplyResult::default()
        })
    }

    /// Returns the report on the renewal of certificates and tokens, while the previous authority is trusted. `pending`
    /// describes what remains.
    pub fn renewal(&self, pending: Option<String>) -> Option<Renewal> {
        let pki = self.pki.as_ref().filter(|pki| pki.trusts_previous())?;
        Some(Renewal {
            serial: pki.serial,
            is_complete: pending.is_none(),
            message: pending.unwrap_or_default(),
        })
    }

    /// Returns a short digest of the version and the settings of the control plane. Reports refer to them by it.
    pub fn config_digest(&self) -> String {
        match &self.helm {
            Some(helm) => helm.config.digest(),
            None => short_digest(&serde_json::json!([self.kubernetes_version, self.control_plane])),
        }
    }

    /// Returns true if the tenant is listed only so that its host keeps its release and its volumes.
    pub fn is_sleeping(&self) -> bool {
        self.helm.as_ref().is_some_and(|helm| helm.sleeping)
    }
}

fn short_digest(config: &serde_json::Value) -> String {
    let mut digest = HEXLOWER.encode(&Sha256::digest(config.to_string()));
    digest.truncate(CONFIG_DIGEST_LENGTH);
    digest
}

/// The version and settings with which a control plane last ran.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PreviousConfig {
    /// Kubernetes version, such as `1.33.4`.
    pub kubernetes_version: String,
    /// Settings of the control plane's processes.
    #[serde(skip_serializing_if = "ControlPlaneConfig::is_default")]
    pub control_plane: ControlPlaneConfig,
}

/// Number of hexadecimal digits of [`TenantIntent::config_digest`].
pub const CONFIG_DIGEST_LENGTH: usize = 16;

/// Settings of a control plane's processes, from `vcluster.yaml`. Changing one replaces the processes that it affects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ControlPlaneConfig {
    /// Extra arguments of kube-apiserver, each as `--name=value`. They follow the agent's own arguments.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_server_args: Vec<String>,
    /// Extra arguments of kube-controller-manager, in the same form.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub controller_manager_args: Vec<String>,
    /// Extra arguments of kube-scheduler, in the same form.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scheduler_args: Vec<String>,
    /// IPv4 address range of Services. Empty for the default.
    #[serde(rename = "serviceCIDR", skip_serializing_if = "String::is_empty")]
    pub service_cidr: String,
    /// IPv4 address range of pods. Empty for the default.
    #[serde(rename = "podCIDR", skip_serializing_if = "String::is_empty")]
    pub pod_cidr: String,
    /// DNS domain of Services. Empty for the default.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster_domain: String,
    /// Pod Security Standard that namespaces enforce by default: `baseline`, `restricted`, or empty for none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub pod_security: String,
    /// Level of the API server's audit log: `Metadata`, `Request`, `RequestResponse`, or empty for none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub audit_level: String,
    /// Whether new service account tokens name the public issuer, if the definition states it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public_issuer: Option<bool>,
}

pub(crate) const DEFAULT_SERVICE_CIDR: &str = "10.96.0.0/16";
pub(crate) const DEFAULT_POD_CIDR: &str = "10.244.0.0/16";
pub(crate) const DEFAULT_CLUSTER_DOMAIN: &str = "cluster.local";

const fn or_default<'a>(setting: &'a str, default: &'a str) -> &'a str {
    if setting.is_empty() { default } else { setting }
}

impl ControlPlaneConfig {
    /// Returns the address range of Services.
    pub fn service_cidr(&self) -> &str {
        or_default(&self.service_cidr, DEFAULT_SERVICE_CIDR)
    }

    /// Returns the address range of pods.
    pub fn pod_cidr(&self) -> &str {
        or_default(&self.pod_cidr, DEFAULT_POD_CIDR)
    }

    /// Returns the DNS domain of Services.
    pub fn cluster_domain(&self) -> &str {
        or_default(&self.cluster_domain, DEFAULT_CLUSTER_DOMAIN)
    }

    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// An agent's complete observed state. It is sent on every change and at least every few seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AgentReport {
    /// Connected cluster. The server trusts the certificate, not this field.
    pub cluster: String,
    /// Version of the agent binary.
    pub version: String,
    /// True if the agent upgrades itself on request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub can_upgrade: bool,
    /// Reason why the requested upgrade has failed, if it has.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub upgrade_error: String,
    /// Runtime of the agent.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub runtime: Runtime,
    /// Present if the agent has the `pod` runtime besides `helm`. It runs the tenants that have no release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodOffer>,
    /// Version of the vCluster chart for tenant clusters that request none, under the `helm` runtime.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub default_chart_version: String,
    /// Kubernetes versions that the agent can run.
    pub kubernetes_versions: Vec<String>,
    /// Kubernetes version of tenant clusters that request none.
    pub default_kubernetes_version: String,
    /// The offered Kubernetes versions that the agent has not downloaded.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub kubernetes_downloads: Vec<Download>,
    /// Epoch of the intent that the agent is applying.
    pub intent_epoch: i64,
    /// Revision of the intent that the agent is applying.
    pub intent_revision: i64,
    /// Generation of the regional registry that issued that intent, or 0 for the management group.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub intent_generation: u64,
    /// Time of the observation, by the agent's clock.
    pub observed_at: Timestamp,
    /// One entry per tenant on the host.
    pub tenants: Vec<TenantReport>,
    /// The vClusters that have a registration token, and that the agent does not serve yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub registrations: Vec<Registration>,
    /// The spaces of the intent that the agent has worked on. `None` if it cannot manage spaces.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub spaces: Option<Vec<SpaceReport>>,
}

impl AgentReport {
    /// Cuts the texts that a tenant or a space can influence, so that none of them can make the report too large.
    pub fn truncate_messages(&mut self) {
        let truncate = |text: &mut String| *text = printable_prefix(text, MAX_MESSAGE_BYTES);

        for tenant in &mut self.tenants {
            let results = tenant
                .objects
                .iter_mut()
                .chain(&mut tenant.host_objects)
                .chain(&mut tenant.failed_config)
                .chain(&mut tenant.keys);
            for result in results {
                truncate(&mut result.error);
                truncate(&mut result.retained);
            }
            if let Some(renewal) = &mut tenant.renewal {
                truncate(&mut renewal.message);
            }
            truncate(&mut tenant.message);
            truncate(&mut tenant.kubernetes_version);
            truncate(&mut tenant.obstacle);
        }

        for space in self.spaces.iter_mut().flatten() {
            if let Some(result) = &mut space.objects {
                truncate(&mut result.error);
                truncate(&mut result.retained);
            }
            truncate(&mut space.message);
        }
    }
}

/// Maximum length of a text in a report, in bytes.
pub const MAX_MESSAGE_BYTES: usize = 256;

/// Returns at most `max` bytes of `text`, with spaces for control characters, which would reach users' terminals.
pub fn printable_prefix(text: &str, max: usize) -> String {
    text[..text.floor_char_boundary(max)].replace(char::is_control, " ")
}

/// Lifecycle state of a tenant control plane.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum TenantState {
    /// Processes are being started.
    #[default]
    Starting,
    /// The API server passed `/readyz` and the built-in objects exist. A change of the host's role does not end it.
    Ready,
    /// The processes are running, but the API server does not respond.
    Unhealthy,
    /// Being stopped.
    Stopping,
    /// The release is scaled to zero, as [`HelmIntent::sleeping`] requests.
    Sleeping,
    /// The control plane cannot run. The message gives the reason.
    Failed,
}

/// Observed state of one tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TenantReport {
    /// ID of the tenant's key space.
    pub tenant: String,
    /// Host epoch that the control plane runs with.
    pub epoch: u64,
    /// The role that is in effect. It follows [`TenantIntent::role`].
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub role: HostRole,
    /// True if the host is leaving, runs no controllers, and has finished its requests.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drained: bool,
    /// Lifecycle state.
    pub state: TenantState,
    /// Human-readable description of what is pending or what failed.
    pub message: String,
    /// Version that its API server reports.
    pub kubernetes_version: String,
    /// Number of process restarts since the agent started managing the tenant.
    pub restarts: u32,
    /// Number of ready replicas that have the desired size, under the `pod` runtime. `message` says why one is missing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready_replicas: Option<u32>,
    /// The desired size that `ready_replicas` refers to.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub size: ControlPlaneSize,
    /// Isolation of the tenant's processes. `None` until the agent has set it up.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub isolation: Option<TenantIsolation>,
    /// [`TenantIntent::config_digest`] of the configuration that serves requests. Empty until one does.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub config_digest: String,
    /// Progress of the upgrade, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upgrade: Option<UpgradeStage>,
    /// The desired configuration, if it did not become ready and was rolled back. If it is the one that serves
    /// requests, a component other than the API server keeps failing.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_config: Option<ApplyResult>,
    /// True if the controller manager or the scheduler keeps failing. A rollback hides that from `failedConfig`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub crashing: bool,
    /// [`TenantPki::version`] of the desired keys once every API server has them, or else the obstacle.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<ApplyResult>,
    /// Progress of replacing the certificates and tokens of the previous authority, while that is trusted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub renewal: Option<Renewal>,
    /// Health of the add-ons. `None` without a real node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub addons: Option<crate::nodes::addons::AddonHealth>,
    /// Names the object of the tenant that blocks a repair or new pods, and says what it blocks. Empty if none does.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub obstacle: String,
    /// What the agent sees of the HTTP requests to a vCluster. `None` until it has looked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<HttpReport>,
    /// Result of the last attempt to apply the objects of [`TenantIntent::objects_digest`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub objects: Option<ApplyResult>,
    /// The same for the objects of [`HelmIntent::host_objects_digest`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_objects: Option<ApplyResult>,
}

impl TenantReport {
    /// Returns true if every API server on the host has the keys with this [`TenantPki::version`].
    pub fn has_keys(&self, version: &str) -> bool {
        self.keys.as_ref().is_some_and(|keys| keys.digest == version)
    }
}

/// Progress of replacing the certificates and tokens inside a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Renewal {
    /// [`Authority::serial`] of the authority that signs the new ones.
    pub serial: u64,
    /// True if nothing in the tenant cluster needs the previous authority.
    pub is_complete: bool,
    /// What the agent is waiting for otherwise.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
}

/// Stage of an upgrade of the version or the settings of a control plane.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum UpgradeStage {
    /// The new API server waits for the old one to start, or for other upgrades on the host.
    Waiting,
    /// The new API server is starting beside the old one.
    Starting,
    /// The new API server is serving, and the old one finishes its requests.
    Draining,
    /// The other components are being replaced, and must then become healthy.
    Verifying,
}

/// Result of applying a configuration or a set of objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ApplyResult {
    /// Digest of what was applied.
    pub digest: String,
    /// Reason of the failure. Empty on success.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// Names the objects that have left the definition, but are kept because they may hold data.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub retained: String,
}

/// The parts of the isolation between a tenant's processes and their host that are in effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TenantIsolation {
    /// True if the processes run as a user that no other tenant has.
    pub own_user: bool,
    /// True if their memory, CPU time and number are limited.
    pub limited: bool,
    /// True if they cannot change the host's file system.
    pub read_only: bool,
    /// True if `kubectl exec` in a simulated pod runs commands on the host.
    pub exec_on_host: bool,
}
