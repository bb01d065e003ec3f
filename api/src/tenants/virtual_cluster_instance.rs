//! `management.loft.sh/v1` VirtualClusterInstance: a tenant cluster.

use super::InstanceKind;
use super::definition::Definition;
use super::deleted::{DeletionStatus, delete_after};
use super::kubernetes_version::Version;
use super::maintenance::{MaintenanceStatus, MaintenanceWindow};
use super::settings::Settings;
pub use super::sleep_status::SleepStatus;
use super::template::{AppliedTemplate, RenderInputs, TemplateRef};
use crate::access::grantors::Grantors;
use crate::access::holders::IssuedCredentials;
use crate::access::{AccessEntry, MAX_CUSTOM_ROLES, ObjectAccess, Owner, RoleRule, is_role_name};
use crate::fleet::StoreLimits;
use crate::fleet::intent::{Adoption, BackingStore, Runtime};
use crate::fleet::placement_status::PlacementStatus;
use crate::meta::{Condition, Object, add_preserved_fields, is_default};
use crate::name;
use crate::status::Cause;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

/// A tenant cluster.
pub type VirtualClusterInstance = Object<VciSpec, VciStatus>;

/// Location of a tenant cluster. Each field is immutable once set, as in vCluster Platform.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterRef {
    /// Name of the connected cluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster: String,
    /// Host namespace. Only a user who may update the connected cluster can choose it. It must not exist yet.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub namespace: String,
    /// Name in the host namespace, as shown by the `vcluster` CLI.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub virtual_cluster: String,
}

/// Desired state of a tenant cluster. Fields that this version does not implement are preserved.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct VciSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Host of the tenant cluster. Placement fills in empty fields.
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_ref: ClusterRef,
    /// Template that the tenant cluster is created from. It excludes `template`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub template_ref: Option<TemplateRef>,
    /// Values of the template's parameters, as YAML.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub parameters: String,
    /// Inline template that defines the tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub template: Option<Box<Definition>>,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// User or team that owns the object.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// Access list: the verbs that users and teams may use on the object.
    #[serde(skip_serializing_if = "is_default")]
    pub access: Vec<AccessEntry>,
    /// Rules that grant roles inside the tenant cluster.
    #[serde(skip_serializing_if = "is_default")]
    pub extra_access_rules: Vec<RoleRule>,
    /// Addresses that its load balancers must not use. A clone starts with those of its original.
    #[serde(skip_serializing_if = "is_default")]
    pub withheld_addresses: Vec<AddressRange>,
    /// When it takes patch releases of Kubernetes. The default is the window of its project.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance_window: Option<Box<MaintenanceWindow>>,
    /// Takes over the existing namespace in `clusterRef`, instead of creating one. It needs `update` on the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adoption: Option<Box<Adoption>>,
    /// True for a vCluster that was installed by other means. Immutable.
    #[serde(skip_serializing_if = "is_default")]
    pub external: bool,
    /// Set together with `external`. Hanse always connects through the host's agent.
    #[serde(skip_serializing_if = "is_default")]
    pub network_peer: bool,
    /// True if the tenant cluster has no host cluster. Not supported in this version.
    #[serde(skip_serializing_if = "is_default")]
    pub standalone: bool,
    /// The fields that vCluster Platform does not have.
    #[serde(flatten)]
    pub settings: Box<Settings>,
    /// Fields that Hanse does not read, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

impl VciSpec {
    /// Encodes it with the zero values that the document `tenant` has in its `spec`, if it has one.
    pub(crate) fn spelled_as(&self, tenant: &Value) -> Value {
        crate::json::encode_over(&tenant["spec"], self).unwrap_or_else(|_| serde_json::json!(self))
    }
}

/// A range of IPv4 addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AddressRange {
    /// Its first address.
    pub first: Ipv4Addr,
    /// Its last address.
    pub last: Ipv4Addr,
}

/// Lifecycle phase of a tenant cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Phase {
    /// The cluster is not serving yet, or has stopped serving. The conditions give the reason.
    #[default]
    Pending,
    /// The cluster is serving requests.
    Ready,
    /// The cluster was put to sleep.
    Sleeping,
    /// The cluster has failed and needs manual intervention.
    Failed,
    /// The region that runs the cluster is cut off, so its state is not known.
    Unknown,
}

/// Returns the custom roles that the access rules of a tenant cluster and of its definition refer to, without invalid
/// names and truncated to the maximum number of bound roles.
pub fn custom_roles(vci: &VirtualClusterInstance) -> BTreeSet<String> {
    let named = named_roles(vci).into_iter().filter(|role| is_role_name(role));
    named.take(MAX_CUSTOM_ROLES).collect()
}

fn named_roles(vci: &VirtualClusterInstance) -> BTreeSet<String> {
    let roles = ObjectAccess::default().with_roles(&vci.spec.extra_access_rules, &definition(vci).access);
    roles.custom_roles()
}

/// Returns the settings that authorize a request for a tenant cluster or a space.
pub fn access(vci: &VirtualClusterInstance) -> ObjectAccess {
    let spec = &vci.spec;
    let roles = &definition(vci).access;
    let mut access = ObjectAccess::new(spec.owner.as_ref(), &spec.access).with_roles(&spec.extra_access_rules, roles);
    access.grantors.clone_from(&vci.status.grantors);
    access.template_rules = template_name(vci).map_or(0, |_| roles.rules.len());
    access
}

/// Returns the settings that a `spec` states itself, without those of its template.
pub fn stated_access(spec: &VciSpec) -> ObjectAccess {
    let inline = spec.template.as_deref().unwrap_or(Definition::empty());
    ObjectAccess::new(spec.owner.as_ref(), &spec.access).with_roles(&spec.extra_access_rules, &inline.access)
}

/// Observed state of a tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(transform = extend_status_schema)]
pub struct VciStatus {
    /// Lifecycle phase.
    pub phase: Phase,
    /// Reason of the first failing condition.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
    /// Message of the first failing condition.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
    /// Generation of `spec` that the status was computed for.
    pub observed_generation: i64,
    /// Runtime of the control plane. A move can change it between `process` and `pod`, but `helm` is for life.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub runtime: Option<Runtime>,
    /// Requested number of replicas of the control plane, while it is awake under the `pod` runtime.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u32>,
    /// Number of those replicas that are ready.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ready_replicas: Option<u32>,
    /// Kind of nodes that its pods run on. Absent until it has a host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<super::NodeKind>,
    /// Its project's `default-simulated-nodes` when it was created. It applies under the `process` runtime, unless the
    /// tenant cluster has private nodes or `spec.simulatedNodes`.
    #[serde(skip_serializing_if = "is_default")]
    pub default_simulated_nodes: u32,
    /// Release of the vCluster chart, under the `helm` runtime.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub helm: Option<Box<super::helm_status::HelmStatus>>,
    /// UID of the Service of an external tenant cluster's vCluster.
    #[serde(rename = "serviceUID", skip_serializing_if = "String::is_empty")]
    pub service_uid: String,
    /// Hash of the latest registration token of an external tenant cluster, until an agent has found its vCluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub registration_hash: String,
    /// Version that the tenant's API server reports.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kubernetes_version: String,
    /// Version to which the tenant cluster is being upgraded. Empty if it runs the requested one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target_kubernetes_version: String,
    /// The patch release of Kubernetes that it takes next, and when. Absent if none is planned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<Box<MaintenanceStatus>>,
    /// Settings with which the control plane last ran successfully. It starts with them when it wakes.
    #[serde(skip_serializing_if = "crate::fleet::intent::ControlPlaneConfig::is_default")]
    #[schemars(with = "Value", extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub control_plane: crate::fleet::intent::ControlPlaneConfig,
    /// Address range of Services. It is recorded when the control plane is first deployed, and never changes.
    #[serde(rename = "serviceCIDR", skip_serializing_if = "String::is_empty")]
    pub service_cidr: String,
    /// Address range of pods. It is recorded once private nodes are enabled, and never changes.
    #[serde(rename = "podCIDR", skip_serializing_if = "String::is_empty")]
    pub pod_cidr: String,
    /// DNS domain of Services. It is recorded once private nodes are enabled, and never changes.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster_domain: String,
    /// Issuer of its service account tokens, for OpenID Connect discovery. Empty for a vCluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub service_account_issuer: String,
    /// URL of its host name, which also accepts client certificates. Empty unless the host name is enabled.
    #[serde(rename = "directURL", skip_serializing_if = "String::is_empty")]
    pub direct_url: String,
    /// True if the cluster's API is reachable through its agent.
    pub online: bool,
    /// Definition that was rendered from the template.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub virtual_cluster: Option<Box<Definition>>,
    /// The same for a space.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub space: Option<Box<Definition>>,
    /// The part of its project's compute quotas that a space holds.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(skip)]
    pub reserved_quota: crate::access::quota::Amounts,
    /// What a space holds in its host cluster.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(skip)]
    pub host_quota: crate::access::quota::host::HostShare,
    /// The `cpu`, `memory` and `gpus` that its pods request on shared nodes, as the host last reported them.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<BTreeMap<String, String>>")]
    pub host_requests: Option<Box<crate::access::quota::host::HostRequests>>,
    /// Template from which the definition was rendered. Absent until the template is resolved for the host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied_template: Option<AppliedTemplate>,
    /// Inputs for which the template could not be rendered. The condition `TemplateResolved` gives the reason.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_render: Option<RenderInputs>,
    /// Digest of the node pools and the Kubernetes version that a user has confirmed, until the template is applied.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub confirmed_change: String,
    /// Fingerprint of the loss that was confirmed with the latest update, until a request takes it to the region.
    #[serde(skip_serializing_if = "is_default")]
    pub confirmed_loss: String,
    /// The requests that its region has yet to answer. Until then, the status shows their expected effect.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "serde_json::Value", extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub requests: crate::fleet::requests::Requests<super::request::TenantRequest>,
    /// The earlier definition whose node pools it keeps, while it has the condition `NodePoolsHeld`.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(with = "serde_json::Value", extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub held_definition: Option<Box<Definition>>,
    /// Current host, and the latest failovers and moves.
    #[serde(skip_serializing_if = "is_default")]
    pub placement: PlacementStatus,
    /// Store group that has its objects, and its move to another.
    #[serde(skip_serializing_if = "is_default")]
    pub store: Box<crate::fleet::store_status::StoreStatus>,
    /// How much of its store it uses. Absent until that is first measured, and if its state is in its host cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_usage: Option<Box<super::store_usage::StoreUsage>>,
    /// Which failures it survives, and its last backup. Computed for a get or a list with `?extended=live`.
    #[serde(skip_serializing)]
    #[schemars(!skip_serializing)]
    pub survival: Option<Box<crate::fleet::survival_status::Survival>>,
    /// The latest restore from a snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<Box<crate::services::restore::RestoreStatus>>,
    /// The user or team that made each share.
    #[serde(skip_serializing_if = "is_default")]
    pub grantors: Grantors,
    /// The cut-off time of its service account tokens and client certificates, and the users who could have one.
    #[serde(skip_serializing_if = "is_default")]
    pub issued_credentials: Box<IssuedCredentials>,
    /// Its owner before the first change of ownership, as `user:NAME` or `team:NAME`. Absent until then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub first_owner: Option<String>,
    /// Number of the latest request to the subresource `rotateencryptionkey`.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_key_rotation: u64,
    /// Encryption of its Secrets. Absent if Hanse does not encrypt them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Box<super::encryption::EncryptionStatus>>,
    /// The requests to the subresource `rotatecredentials`.
    #[serde(skip_serializing_if = "is_default")]
    pub requested_credentials: super::rotation::CredentialRequests,
    /// Its CA and its key for service account tokens. Absent if Hanse does not issue them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub credentials: Option<Box<super::rotation::CredentialsStatus>>,
    /// The rotation of those or of its encryption key that is in progress.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key_rotation: Option<Box<super::rotation::RotationStatus>>,
    /// Sleep state and last activity.
    pub sleep: SleepStatus,
    /// Sleep settings and statistics. Computed on request.
    #[serde(skip_serializing)]
    #[schemars(!skip_serializing)]
    pub sleep_mode_config: Option<Box<super::sleep_status::SleepModeConfig>>,
    /// State of the schedule in `snapshots.auto`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshots: Option<Box<crate::services::snapshot::SnapshotScheduleStatus>>,
    /// The times to which it can be restored. Absent until its changes are first archived.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<Box<crate::services::history::HistoryStatus>>,
    /// Automatic deletion, and earlier deletions.
    #[serde(skip_serializing_if = "DeletionStatus::is_empty")]
    pub deletion: DeletionStatus,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
}

impl InstanceKind {
    /// Returns the kind of `instance`.
    pub fn of(instance: &VirtualClusterInstance) -> Self {
        Self::named(&instance.kind)
    }
}

impl VciStatus {
    /// Lets the node pools follow the current definition again.
    pub fn release_pools(&mut self) {
        self.held_definition = None;
        self.conditions.retain(|condition| condition.kind != POOLS_HELD);
    }

    /// Returns true if its objects are stored in its connected cluster, and not in the tenant store.
    pub fn has_state_in_cluster(&self) -> bool {
        let is_external = !self.service_uid.is_empty();
        is_external
            || self
                .helm
                .as_ref()
                .is_some_and(|helm| helm.backing_store == BackingStore::Cluster)
    }

    /// Returns true if the control plane must not run, because its data is being restored.
    pub fn is_stopped_by_restore(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.stops_tenant())
    }

    /// Returns true if the tenant cluster is out of service, because its data is being restored.
    pub fn is_held_by_restore(&self) -> bool {
        self.restore.as_ref().is_some_and(|restore| restore.holds_tenant())
    }

    /// Returns true if the control plane should not run, because the tenant cluster was put to sleep.
    pub const fn is_asleep(&self) -> bool {
        self.sleep.sleeping_since.is_some()
    }

    /// Returns true if it has no host, because no connected cluster can take it.
    pub fn is_unschedulable(&self) -> bool {
        let is_refusal = |condition: &Condition| condition.kind == "Scheduled" && condition.is_false();
        self.conditions.iter().any(is_refusal)
    }
}

/// Returns the version whose programs a host needs to run `tenant` as it last ran. A vCluster has images instead.
pub fn version_in_use(tenant: &VirtualClusterInstance) -> Option<Version> {
    let has_programs = tenant.status.helm.is_none() && !tenant.spec.external;
    Version::parse(&tenant.status.kubernetes_version).filter(|_| has_programs)
}

/// Returns the connected cluster that hosts a tenant cluster. Before placement it is the requested one, or empty.
pub fn host(vci: &VirtualClusterInstance) -> &str {
    match vci.status.placement.cluster.as_str() {
        "" => &vci.spec.cluster_ref.cluster,
        cluster => cluster,
    }
}

/// Returns the name of the template that a tenant cluster refers to.
pub fn template_name(vci: &VirtualClusterInstance) -> Option<&str> {
    let name = vci.spec.template_ref.as_ref().map(|reference| reference.name.as_str());
    name.filter(|name| !name.is_empty())
}

/// Returns the definition of a tenant cluster or a space: the rendered template, or else the inline one.
pub fn find_definition(vci: &VirtualClusterInstance) -> Option<&Definition> {
    match template_name(vci) {
        Some(_) if InstanceKind::of(vci) == InstanceKind::Space => vci.status.space.as_deref(),
        Some(_) => vci.status.virtual_cluster.as_deref(),
        None => vci.spec.template.as_deref(),
    }
}

/// Like [`find_definition`], but returns an empty definition if there is none.
pub fn definition(vci: &VirtualClusterInstance) -> &Definition {
    find_definition(vci).unwrap_or(Definition::empty())
}

/// Returns the path of a tenant cluster's definition.
pub fn definition_path(vci: &VirtualClusterInstance) -> &'static str {
    match template_name(vci) {
        Some(_) => "status.virtualCluster",
        None => "spec.template",
    }
}

/// Stores the definition that was rendered from the template of a tenant cluster or a space, and returns the last one.
pub fn replace_rendered(instance: &mut VirtualClusterInstance, definition: Definition) -> Definition {
    let rendered = match InstanceKind::of(instance) {
        InstanceKind::Tenant => &mut instance.status.virtual_cluster,
        InstanceKind::Space => &mut instance.status.space,
    };
    *rendered.replace(Box::new(definition)).unwrap_or_default()
}

/// Condition: the node pools do not follow the definition, because that would lose more than was confirmed.
pub const POOLS_HELD: &str = "NodePoolsHeld";
/// Condition that is false while an object inside the tenant cluster blocks new pods or a repair.
pub const UNBLOCKED: &str = "Unblocked";

/// Returns the number of simulated nodes that a tenant cluster has under the `process` runtime, without those of node
/// claims.
pub fn fixed_simulated_nodes(vci: &VirtualClusterInstance, has_private_nodes: bool) -> u32 {
    let default = if has_private_nodes {
        0
    } else {
        vci.status.default_simulated_nodes
    };
    vci.spec.settings.simulated_nodes.unwrap_or(default)
}

/// Store limits of a tenant cluster that sets none.
pub const DEFAULT_STORE_LIMITS: StoreLimits = StoreLimits {
    bytes: 1 << 30,
    keys: 500_000,
    writes_per_second: 5000,
};

/// Returns the limits of a tenant cluster's key space. 0 means no limit.
pub fn store_limits(vci: &VirtualClusterInstance) -> StoreLimits {
    let settings = &vci.spec.settings;
    let default = DEFAULT_STORE_LIMITS;
    StoreLimits {
        bytes: settings.store_bytes.unwrap_or(default.bytes),
        keys: settings.store_keys.unwrap_or(default.keys),
        writes_per_second: settings.store_writes_per_second.unwrap_or(default.writes_per_second),
    }
}

/// Validates the roles that the access rules refer to.
fn validate_roles(vci: &VirtualClusterInstance) -> Vec<Cause> {
    let named = named_roles(vci);
    let bad = named.iter().filter(|role| !is_role_name(role));
    let mut errors: Vec<Cause> = bad
        .map(|role| {
            let reason = format!("Invalid value: {role:?}: not a valid ClusterRole name");
            Cause::invalid("spec.extraAccessRules", reason)
        })
        .collect();
    if named.len() > MAX_CUSTOM_ROLES {
        let reason = format!(
            "Too many: access rules refer to {} roles, but at most {MAX_CUSTOM_ROLES} can be bound",
            named.len()
        );
        errors.push(Cause::invalid("spec.extraAccessRules", reason));
    }
    errors
}

/// Validates a tenant cluster and returns all errors.
pub fn validate(vci: &VirtualClusterInstance) -> Vec<Cause> {
    let mut errors = Vec::new();
    if let Err(reason) = name::check_label(&vci.metadata.name) {
        errors.push(Cause::invalid(
            "metadata.name",
            format!("Invalid value: {:?}: {reason}", vci.metadata.name),
        ));
    }
    errors.extend(vci.spec.settings.validate());
    errors.extend(delete_after(&vci.metadata).err());
    errors.extend(validate_roles(vci));
    errors
}

/// Validates an update and returns all errors. The host is immutable once set.
pub fn validate_update(old: &VirtualClusterInstance, new: &VirtualClusterInstance) -> Vec<Cause> {
    let mut errors = validate(new);
    // Errors that the stored object already has must not block unrelated changes.
    let mut existing_errors = validate_roles(old);
    existing_errors.extend(delete_after(&old.metadata).err());
    errors.retain(|error| !existing_errors.contains(error));

    let before = &old.spec.cluster_ref;
    let after = &new.spec.cluster_ref;
    for (field, before, after) in [
        ("spec.clusterRef.cluster", &before.cluster, &after.cluster),
        ("spec.clusterRef.namespace", &before.namespace, &after.namespace),
        (
            "spec.clusterRef.virtualCluster",
            &before.virtual_cluster,
            &after.virtual_cluster,
        ),
    ] {
        if !before.is_empty() && before != after {
            errors.push(Cause::invalid(
                field,
                format!("Invalid value: {after:?}: field is immutable"),
            ));
        }
    }
    errors
}

/// Adds the vCluster Platform fields that are stored but not interpreted to the schema.
fn extend_status_schema(schema: &mut Schema) {
    add_preserved_fields(
        schema,
        &[
            ("deployHash", "string", "Hash of the deployed configuration."),
            (
                "virtualClusterObjects",
                "object",
                "Objects applied inside the tenant cluster.",
            ),
            ("spaceObjects", "object", "Objects applied in the host namespace."),
            (
                "ignoreReconciliation",
                "boolean",
                "True if reconciliation is suspended.",
            ),
            (
                "canUse",
                "boolean",
                "True if the caller may use the tenant cluster. Computed on request.",
            ),
            (
                "canUpdate",
                "boolean",
                "True if the caller may update the tenant cluster. Computed on request.",
            ),
        ],
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::meta::ObjectMeta;

    #[test]
    fn tenant_with_private_nodes_has_simulated_nodes_only_on_request() {
        for (default, requested, expected) in [
            (0, None, [0, 0]),
            (3, None, [3, 0]),
            (3, Some(0), [0, 0]),
            (0, Some(2), [2, 2]),
        ] {
            let mut vci = VirtualClusterInstance::default();
            vci.status.default_simulated_nodes = default;
            vci.spec.settings.simulated_nodes = requested;
            assert_eq!(
                [false, true].map(|is_private| fixed_simulated_nodes(&vci, is_private)),
                expected
            );
        }
    }

    #[test]
    fn absent_store_limits_have_their_defaults() {
        let mut vci = VirtualClusterInstance::default();
        assert_eq!(store_limits(&vci), DEFAULT_STORE_LIMITS);

        vci.spec.settings.store_bytes = Some(64 << 20);
        vci.spec.settings.store_keys = Some(0);
        let expected = StoreLimits {
            bytes: 64 << 20,
            keys: 0,
            ..DEFAULT_STORE_LIMITS
        };
        assert_eq!(store_limits(&vci), expected);
    }

    #[test]
    fn access_rules_must_use_valid_role_names() {
        let with = |roles: &[String]| {
            let rules: Vec<Value> = roles.iter().map(|r| serde_json::json!({ "clusterRole": r })).collect();
            let mut vci = VirtualClusterInstance::default();
            vci.metadata.name = "a".into();
            vci.spec.extra_access_rules = crate::json::decode(&rules.into()).unwrap();
            vci
        };
        let good = with(&["deployer".into(), "system:node".into(), "edit".into()]);
        assert!(validate(&good).is_empty());
        let bad = with(&["a/b".into(), "ok".into()]);
        assert_eq!(validate(&bad).len(), 1);
        assert!(
            validate_update(&bad, &bad).is_empty(),
            "existing errors do not block updates"
        );
        assert!(custom_roles(&bad).iter().eq(["ok"]));
        let many: Vec<String> = (0..=MAX_CUSTOM_ROLES).map(|n| format!("r{n}")).collect();
        assert_eq!(validate_update(&good, &with(&many)).len(), 1);
        assert_eq!(custom_roles(&with(&many)).len(), MAX_CUSTOM_ROLES);
    }

    #[test]
    fn cluster_ref_is_immutable_once_set() {
        let at = |cluster: &str| VirtualClusterInstance {
            metadata: ObjectMeta {
                name: "a".into(),
                ..Default::default()
            },
            spec: VciSpec {
                cluster_ref: ClusterRef {
                    cluster: cluster.into(),
                    ..Default::default()
                },
                ..Default::default()
            },
            ..Default::default()
        };
        assert!(validate_update(&at(""), &at("eu")).is_empty());
        assert!(validate_update(&at("eu"), &at("eu")).is_empty());
        assert_eq!(
            validate_update(&at("eu"), &at("us"))[0].field,
            "spec.clusterRef.cluster"
        );
    }
}
