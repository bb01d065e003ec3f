//! `management.loft.sh/v1` NodeProvider: a source of machines, and the node types that it offers.

use super::devices::Devices;
use super::health::QuarantinedMachine;
use crate::Timestamp;
use crate::meta::{Condition, Object, is_default};
use crate::nodes::{Labels, ResourceList};
use crate::quantity::quantities;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Condition: the machines of one tenant cluster cannot reach those of another.
pub const TENANTS_SEPARATED: &str = "TenantsSeparated";
/// Time limit of a connection test.
pub const TEST_TIMEOUT: Duration = Duration::from_secs(600);

/// A node provider.
pub type NodeProvider = Object<NodeProviderSpec, NodeProviderStatus>;

/// Desired state of a node provider. Exactly one kind of provider is set, and it cannot be changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeProviderSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "is_default")]
    pub display_name: String,
    /// Properties that all of its node types inherit.
    #[serde(skip_serializing_if = "is_default")]
    pub properties: Labels,
    /// For `metal3` and `simulated`: the number of machines that can be in quarantine for the faults that one project
    /// has reported. The default is 3.
    #[serde(skip_serializing_if = "is_default")]
    pub max_quarantined_per_project: Option<u32>,
    /// States that its modules, or something outside Hanse, keep the machines of one tenant cluster from reaching those
    /// of another. Hanse cannot verify this. It changes only the condition `TenantsSeparated`, and `hanse doctor`.
    #[serde(skip_serializing_if = "is_default")]
    pub separates_tenants: bool,
    /// Nodes without machines, which kwok runs.
    #[serde(skip_serializing_if = "is_default")]
    pub simulated: Option<SimulatedProvider>,
    /// Machines that an OpenTofu module creates.
    #[serde(skip_serializing_if = "is_default")]
    pub terraform: Option<TerraformProvider>,
    /// KubeVirt virtual machines in a connected cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub kube_virt: Option<KubeVirtProvider>,
    /// Metal3 hosts in a connected cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub metal3: Option<Metal3Provider>,
    /// A kind of provider that is not implemented. [`crate::compatibility::fields`] has its schema.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub bcm: Option<Value>,
    /// Another such kind.
    #[serde(rename = "clusterAPI", skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub cluster_api: Option<Value>,
}

impl NodeProviderSpec {
    /// Returns the module that creates objects in each tenant cluster.
    pub fn kubernetes_module(&self) -> Option<&TerraformTemplate> {
        let template = self.terraform.as_ref()?.node_environment_template.as_ref()?;
        template.kubernetes.as_ref()
    }

    /// Returns the node types that the provider declares.
    pub fn node_types(&self) -> &[ProviderNodeType] {
        let types = (self.simulated.as_ref().map(|provider| &provider.node_types))
            .or(self.terraform.as_ref().map(|provider| &provider.node_types))
            .or(self.kube_virt.as_ref().map(|provider| &provider.node_types))
            .or(self.metal3.as_ref().map(|provider| &provider.node_types));
        types.map_or(&[], Vec::as_slice)
    }
}

/// A node type as its provider declares it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProviderNodeType {
    /// Name within the provider. The NodeType is named `<provider>.<name>`.
    #[serde(skip_serializing_if = "is_default")]
    pub name: String,
    /// Human-readable name.
    #[serde(skip_serializing_if = "is_default")]
    pub display_name: String,
    /// Properties that selectors match. Nodes get them as labels.
    #[serde(skip_serializing_if = "is_default")]
    pub properties: Labels,
    /// Capacity of one machine.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "quantities")]
    #[schemars(extend("additionalProperties" = { "type": "string", "format": "quantity" }))]
    pub resources: ResourceList,
    /// Devices of one machine that pods request with ResourceClaims. Its GPUs are either here or in `resources`.
    #[serde(skip_serializing_if = "is_default")]
    pub devices: Vec<Devices>,
    /// Resources that pods cannot use.
    #[serde(skip_serializing_if = "is_default")]
    pub overhead: Overhead,
    /// Cost of one machine. The cheapest type that fits is chosen. It is in thousandths of the price list's currency
    /// per hour. The default is 10 per CPU, 2 per GB of memory and 10,000 per unit of any other resource.
    #[serde(skip_serializing_if = "is_default")]
    pub cost: Option<u64>,
    /// Maximum number of machines. Unset means no limit.
    #[serde(skip_serializing_if = "is_default")]
    pub max_capacity: Option<u32>,
    /// For `terraform`: replaces the provider's module.
    #[serde(skip_serializing_if = "is_default")]
    pub node_template: Option<TerraformTemplate>,
    /// For `kubeVirt`: replaces the provider's template.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub virtual_machine_template: Option<Value>,
    /// For `kubeVirt`: a JSON merge patch for the provider's template.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub merge_virtual_machine_template: Option<Value>,
    /// For `metal3`: the hosts of this type.
    #[serde(skip_serializing_if = "is_default")]
    pub bare_metal_hosts: Option<BareMetalHosts>,
}

/// Resources of a machine that pods cannot use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Overhead {
    /// Resources that are reserved for the kubelet and the container runtime.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "quantities")]
    #[schemars(extend("additionalProperties" = { "type": "string", "format": "quantity" }))]
    pub kube_reserved: ResourceList,
}

/// A provider of simulated nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SimulatedProvider {
    /// Its node types.
    #[serde(skip_serializing_if = "is_default")]
    pub node_types: Vec<ProviderNodeType>,
    /// Time that it takes to create a machine.
    #[serde(skip_serializing_if = "is_default")]
    pub provisioning_seconds: u32,
    /// Time between a node's registration and the appearance of its GPUs.
    #[serde(skip_serializing_if = "is_default")]
    pub gpu_startup_seconds: u32,
    /// Names of the types for which it reports that it has no capacity.
    #[serde(skip_serializing_if = "is_default")]
    pub exhausted_node_types: Vec<String>,
}

/// A provider that runs OpenTofu.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TerraformProvider {
    /// Its node types.
    #[serde(skip_serializing_if = "is_default")]
    pub node_types: Vec<ProviderNodeType>,
    /// The module that creates one machine.
    #[serde(skip_serializing_if = "is_default")]
    pub node_template: Option<TerraformTemplate>,
    /// Modules for what the machines of one tenant cluster share.
    #[serde(skip_serializing_if = "is_default")]
    pub node_environment_template: Option<EnvironmentTemplate>,
    /// Name of a SharedSecret whose keys become environment variables of OpenTofu.
    #[serde(skip_serializing_if = "is_default")]
    pub credentials_secret: String,
    /// Properties that pools and claims may pass to the module although they are in the domain `vcluster.com`, or
    /// although the provider sets them. Each has a list of the permitted values, or `["*"]`.
    #[serde(skip_serializing_if = "is_default")]
    pub member_properties: BTreeMap<String, Vec<String>>,
}

/// The modules of a node environment.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EnvironmentTemplate {
    /// The module that creates shared infrastructure, such as a network.
    #[serde(skip_serializing_if = "is_default")]
    pub infrastructure: Option<TerraformTemplate>,
    /// The module that runs after it, and creates objects in the tenant cluster, such as a CSI driver.
    #[serde(skip_serializing_if = "is_default")]
    pub kubernetes: Option<TerraformTemplate>,
    /// The infrastructure module, as earlier versions of vCluster Platform had it.
    #[serde(flatten)]
    pub deprecated: TerraformTemplate,
}

impl EnvironmentTemplate {
    /// Returns the module that creates the shared infrastructure.
    pub fn module(&self) -> Option<&TerraformTemplate> {
        let deprecated = Some(&self.deprecated).filter(|module| !is_default(*module));
        self.infrastructure.as_ref().or(deprecated)
    }
}

/// An OpenTofu module. Either `inline` or `git` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TerraformTemplate {
    /// Source of the module.
    #[serde(skip_serializing_if = "is_default")]
    pub inline: String,
    /// Location of the module.
    #[serde(skip_serializing_if = "is_default")]
    pub git: Option<GitSource>,
    /// Time limit of one run, such as `30m`. The default is `60m`.
    #[serde(skip_serializing_if = "is_default")]
    pub timeout: String,
}

/// A directory in a Git repository. At most one of `branch`, `tag` and `commit` is set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct GitSource {
    /// URL of the repository.
    #[serde(skip_serializing_if = "is_default")]
    pub repository: String,
    /// Branch.
    #[serde(skip_serializing_if = "is_default")]
    pub branch: String,
    /// Tag.
    #[serde(skip_serializing_if = "is_default")]
    pub tag: String,
    /// Commit.
    #[serde(skip_serializing_if = "is_default")]
    pub commit: String,
    /// Directory of the module.
    #[serde(skip_serializing_if = "is_default")]
    pub sub_path: String,
}

/// A namespace of a connected cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProviderClusterRef {
    /// Name of the connected cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster: String,
    /// Namespace.
    #[serde(skip_serializing_if = "is_default")]
    pub namespace: String,
}

/// A provider of KubeVirt virtual machines.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct KubeVirtProvider {
    /// Its node types.
    #[serde(skip_serializing_if = "is_default")]
    pub node_types: Vec<ProviderNodeType>,
    /// Where the virtual machines are created. It cannot be changed.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_ref: ProviderClusterRef,
    /// The `metadata` and `spec` of each VirtualMachine.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub virtual_machine_template: Option<Value>,
}

impl KubeVirtProvider {
    /// Returns the template of one of its node types, with that type's patch applied. It is null if there is none.
    pub fn template_of(&self, declared: &ProviderNodeType) -> Value {
        let own = declared.virtual_machine_template.as_ref();
        let mut template = own
            .or(self.virtual_machine_template.as_ref())
            .cloned()
            .unwrap_or_default();
        if let Some(patch) = &declared.merge_virtual_machine_template {
            crate::json::merge(&mut template, patch);
        }
        template
    }
}

/// A provider of Metal3 hosts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Metal3Provider {
    /// Its node types.
    #[serde(skip_serializing_if = "is_default")]
    pub node_types: Vec<ProviderNodeType>,
    /// Where the BareMetalHosts are. It cannot be changed.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_ref: ProviderClusterRef,
}

/// The hosts of a node type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct BareMetalHosts {
    /// Selects BareMetalHosts.
    #[serde(skip_serializing_if = "is_default")]
    pub selector: HostSelector,
}

/// A label selector.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct HostSelector {
    /// Labels that a host must have.
    #[serde(skip_serializing_if = "is_default")]
    pub match_labels: Labels,
}

/// Observed state of a node provider.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeProviderStatus {
    /// `Pending`, `Available` or `Failed`.
    #[serde(skip_serializing_if = "is_default")]
    pub phase: String,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
    /// Number of the latest request to the subresource `test`.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_test: u64,
    /// The latest connection test.
    #[serde(skip_serializing_if = "is_default")]
    pub last_test: Option<ProviderTest>,
    /// Machines that were released with a fault. The subresource `returnmachines` returns them to service.
    #[serde(skip_serializing_if = "is_default")]
    pub quarantined: Vec<QuarantinedMachine>,
    /// The entries that a region has added to that list or changed, until the management group has them. It is never
    /// served.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub unreported_quarantine: Vec<QuarantinedMachine>,
    /// Number of times that a machine was released with a fault, but a limit prevented its quarantine. The machines of
    /// regional tenant clusters count only in the metric of their registry.
    #[serde(skip_serializing_if = "is_default")]
    pub not_quarantined: u32,
    /// True while machines without a claim are kept, because a recovery may have lost their claims. It ends when there
    /// are none, or with the subresource `releaseunclaimed`.
    #[serde(skip_serializing_if = "is_default")]
    pub keeps_unclaimed_machines: bool,
}

/// The result of a connection test, which creates no machine.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProviderTest {
    /// Number of the request that it was run for.
    pub request: u64,
    /// Generation of the provider that was tested.
    pub observed_generation: i64,
    /// Time at which it ended.
    pub time: Timestamp,
    /// What was and was not checked. The test ends at the first failure.
    pub checks: Vec<ProviderCheck>,
    /// The last lines that OpenTofu and Git printed in a failed check, without credentials.
    #[serde(skip_serializing_if = "is_default")]
    pub log: Vec<String>,
}

impl ProviderTest {
    /// Returns the check that failed.
    pub fn failure(&self) -> Option<&ProviderCheck> {
        self.checks.iter().find(|check| check.result == CheckResult::Failed)
    }
}

/// One part of a connection test.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProviderCheck {
    /// Its subject.
    pub check: String,
    /// Its result.
    pub result: CheckResult,
    /// What it found.
    pub message: String,
}

/// The result of a check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum CheckResult {
    /// It works.
    Passed,
    /// There is no capacity now.
    Warning,
    /// It does not work.
    Failed,
    /// It was not checked.
    #[default]
    Skipped,
}

/// Returns the result of the latest requested test, once it has ended.
pub fn requested_test(provider: &NodeProvider) -> Option<&ProviderTest> {
    let status = &provider.status;
    status
        .last_test
        .as_ref()
        .filter(|test| test.request == status.requested_test)
}

/// Returns the state of a provider that users see. A `Degraded` one accepts claims, but its latest check has failed.
pub fn shown_phase(provider: &NodeProvider) -> &str {
    // A provider whose tenants share a network still works.
    let is_failure = |condition: &Condition| condition.is_false() && condition.kind != TENANTS_SEPARATED;
    match provider.status.phase.as_str() {
        _ if provider.metadata.deletion_timestamp.is_some() => "Terminating",
        "" => "Pending",
        "Available" if provider.status.conditions.iter().any(is_failure) => "Degraded",
        phase => phase,
    }
}
