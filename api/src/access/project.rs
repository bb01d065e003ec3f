//! `management.loft.sh/v1` Project: the policy boundary for members and tenant clusters.

use super::quota::{QuotaStatus, Quotas};
use super::vault::VaultSpec;
use crate::access::grantors::Grantors;
use crate::access::holders::LostAccessPolicy;
use crate::access::{AccessEntry, Member, Owner, ProjectAccess};
use crate::fleet::placement_policy::validate_regions;
use crate::fleet::residency::Residency;
use crate::kinds::{LOFT_GROUP, STORAGE_GROUP, VIRTUAL_CLUSTER_TEMPLATES};
use crate::meta::{Condition, Object, is_default};
use crate::name;
use crate::nodes::labels::ALL_GPUS_QUOTA;
use crate::services::argocd::ArgoCdSpec;
use crate::status::Cause;
use crate::tenants::InstanceKind;
use crate::tenants::host_namespace::NamespacePattern;
use crate::tenants::maintenance::MaintenanceWindow;
use crate::tenants::settings::non_empty;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Cow;
use std::collections::BTreeMap;

/// Maximum number of pending invitations of a project.
const MAX_INVITATIONS: usize = 100;

/// Node types of a project without `allowedNodeTypes`. They are those of the built-in provider, which has no machines.
const DEFAULT_NODE_TYPES: &str = "simulated.*";

/// A kind that vCluster Platform lists in `allowedTemplates` by default. Hanse has no such templates.
pub(crate) const WORKSPACE_TEMPLATE: &str = "DevPodWorkspaceTemplate";

/// A project.
pub type Project = Object<ProjectSpec, ProjectStatus>;

/// A connected cluster that the project's tenant clusters may run on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AllowedCluster {
    /// Name of the cluster, or `*` for all clusters.
    pub name: String,
}

/// A template that the project's tenant clusters may be created from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AllowedTemplate {
    /// `VirtualClusterTemplate` (the default) or `SpaceTemplate`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub kind: String,
    /// API group of the kind: `storage.loft.sh` or `management.loft.sh`, which mean the same.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub group: String,
    /// Name of the template, or `*` for all templates.
    pub name: String,
    /// True for the template that is used if a member must use one and names none.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_default: bool,
}

impl AllowedTemplate {
    /// Creates an entry for a template of tenant clusters. The `vcluster` CLI recognizes a default only by its kind.
    pub fn new(name: &str) -> Self {
        Self {
            kind: VIRTUAL_CLUSTER_TEMPLATES.kind.to_owned(),
            group: STORAGE_GROUP.to_owned(),
            name: name.to_owned(),
            is_default: false,
        }
    }

    fn is_for(&self, kind: InstanceKind) -> bool {
        self.kind == kind.templates().kind || (self.kind.is_empty() && kind == InstanceKind::Tenant)
    }

    /// Returns true if the entry names a template of tenant clusters.
    pub fn is_for_tenants(&self) -> bool {
        self.is_for(InstanceKind::Tenant)
    }
}

/// Node types or node profiles that a project may use.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct AllowedName {
    /// An exact name, a prefix that ends in `.*`, as in `aws.*`, or `*` for all.
    pub name: String,
}

fn matches_pattern(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix(".*") {
        Some(prefix) => name.strip_prefix(prefix).is_some_and(|rest| rest.starts_with('.')),
        None => pattern == "*" || pattern == name,
    }
}

/// Returns true if `entries` allow `name`. An absent list stands for the pattern `default`.
fn is_allowed(entries: Option<&[AllowedName]>, default: &str, name: &str) -> bool {
    match entries {
        Some(entries) => entries.iter().any(|entry| matches_pattern(&entry.name, name)),
        None => matches_pattern(default, name),
    }
}

/// Returns the end of a message that says how `project` gets the node types that `pattern` matches.
pub fn node_type_remedy(project: &str, pattern: &str) -> String {
    format!(
        "an administrator can extend its spec.allowedNodeTypes with `hanse project update {project} \
         --allow-node-types '{pattern}'`, and limit its machines with `hanse quota set --project {project} \
         nodeclaims=COUNT`"
    )
}

/// Whether members must use templates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RequireTemplate {
    /// If true, no template is required.
    #[serde(skip_serializing_if = "is_default")]
    pub disabled: bool,
}

/// Desired state of a project. vCluster Platform fields that this version does not implement are preserved.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Users and teams that are members of the project.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<Member>,
    /// Users and teams that become members if they accept their ProjectInvitation. At most 100.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub invitations: Vec<Member>,
    /// Connected clusters that the project's tenant clusters may run on. An empty list allows none, and `*` allows all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed_clusters: Vec<AllowedCluster>,
    /// Name of the PlacementPolicy of the project's tenant clusters. The project's administrators cannot change it.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "non_empty")]
    pub placement_policy: Option<String>,
    /// Binds the project's data to regions. Only an administrator of the installation may change it.
    #[serde(skip_serializing_if = "is_default")]
    pub residency: Residency,
    /// When the tenant clusters without a window of their own take patch releases of Kubernetes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance_window: Option<Box<MaintenanceWindow>>,
    /// Templates that the project's tenant clusters may be created from. An empty list allows none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed_templates: Vec<AllowedTemplate>,
    /// Node types that the project may use. An absent list allows only `simulated.*`, and an empty one none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed_node_types: Option<Vec<AllowedName>>,
    /// Node profiles that the project may use. If the list is absent, it may use all. An empty list allows none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub allowed_node_profiles: Option<Vec<AllowedName>>,
    /// Node profile of the pools and claims that name none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub default_node_profile: String,
    /// Limits on the number of tenant clusters and on what runs in them.
    #[serde(skip_serializing_if = "Quotas::is_empty")]
    pub quotas: Quotas,
    /// With `disabled: true`, members may create tenant clusters without a template.
    #[serde(skip_serializing_if = "is_default")]
    pub require_template: RequireTemplate,
    /// Names of the host namespaces of new tenant clusters and spaces. The project's administrators cannot change it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace_pattern: Option<Box<NamespacePattern>>,
    /// What happens to the service account tokens and client certificates of a tenant cluster when a user who could
    /// have obtained one loses access. The project's administrators cannot change it.
    #[serde(skip_serializing_if = "is_default")]
    pub on_lost_access: LostAccessPolicy,
    /// Registers the tenant clusters that have the label `loft.sh/import-argocd: "true"` with Argo CD.
    #[serde(rename = "argoCD", skip_serializing_if = "is_default")]
    pub argo_cd: ArgoCdSpec,
    /// The Vault from which the project's secrets can take their values. The project's administrators cannot change it.
    #[serde(skip_serializing_if = "is_default")]
    pub vault: Box<VaultSpec>,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// User or team that owns the object.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// Access list: the verbs that users and teams may use on the object.
    #[serde(skip_serializing_if = "is_default")]
    pub access: Vec<AccessEntry>,
    /// Limits that replace the defaults, by name. Changing them needs the verb `update` on `limits.hanse.dev`.
    #[serde(skip_serializing_if = "is_default")]
    #[serde(deserialize_with = "crate::quantity::quantities")]
    #[schemars(extend("additionalProperties" = { "type": "string", "format": "quantity" }))]
    pub limits: BTreeMap<String, String>,
    /// Fields that Hanse does not read, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

/// Observed state of a project.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ProjectStatus {
    /// Set while `spec.argoCD` is enabled. The condition `ArgoCDSynced` reports the state of the integration.
    #[serde(rename = "argoCD", skip_serializing_if = "Option::is_none")]
    pub argo_cd: Option<crate::services::argocd::ArgoCdStatus>,
    /// Limits and usage of the quotas. Computed on get and list.
    #[serde(skip_serializing)]
    #[schemars(!skip_serializing)]
    pub quotas: Option<Box<QuotaStatus>>,
    /// Its limit `default-gpu-quota` when `spec.allowedNodeTypes` was set. It applies as the quota `nodeclaims.gpus`,
    /// unless `spec.quotas` limits the GPUs of machines.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_gpu_quota: Option<u32>,
    /// Set if it was restored after a deletion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deletion: Option<crate::tenants::deleted::ProjectDeletionStatus>,
    /// Conditions that describe the current state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "map", "x-kubernetes-list-map-keys" = ["type"]))]
    pub conditions: Vec<Condition>,
    /// The user or team that made each invitation.
    #[serde(skip_serializing_if = "is_default")]
    pub grantors: Grantors,
}

impl Project {
    /// Returns the quotas that apply: those of the spec, and the default GPU quota unless they have their own.
    pub fn quotas(&self) -> Cow<'_, Quotas> {
        let mut quotas = Cow::Borrowed(&self.spec.quotas);
        if let Some(gpus) = self.status.default_gpu_quota.filter(|_| !quotas.limits_gpus()) {
            let limits = &mut quotas.to_mut().project;
            limits.insert(ALL_GPUS_QUOTA.to_owned(), gpus.to_string());
        }
        quotas
    }
}

impl ProjectSpec {
    /// Returns true if the project's tenant clusters may run on `cluster`.
    pub fn allows_cluster(&self, cluster: &str) -> bool {
        self.allowed_clusters.iter().any(|c| c.name == "*" || c.name == cluster)
    }

    /// Returns true if the project's instances of `kind` may be created from `template`.
    pub fn allows_template(&self, kind: InstanceKind, template: &str) -> bool {
        let mut entries = self.allowed_templates.iter();
        entries.any(|t| t.is_for(kind) && (t.name == "*" || t.name == template))
    }

    /// Returns true if the project may use the NodeType `name`, which is `<provider>.<type>`.
    pub fn allows_node_type(&self, name: &str) -> bool {
        is_allowed(self.allowed_node_types.as_deref(), DEFAULT_NODE_TYPES, name)
    }

    /// Allows the node types that `pattern` matches, in addition to those that the project may already use.
    pub fn allow_node_types(&mut self, pattern: &str) {
        let entry = |name: &str| AllowedName { name: name.to_owned() };
        let entries = self
            .allowed_node_types
            .get_or_insert_with(|| vec![entry(DEFAULT_NODE_TYPES)]);

        if !entries.contains(&entry(pattern)) {
            entries.push(entry(pattern));
        }
    }

    /// Returns true if the project may use the NodeProfile `name`.
    pub fn allows_node_profile(&self, name: &str) -> bool {
        is_allowed(self.allowed_node_profiles.as_deref(), "*", name)
    }

    /// Returns the profile of a pool or claim that asks for `requested`: that one, or else the project's default.
    pub fn node_profile<'a>(&'a self, requested: &'a str) -> Option<&'a str> {
        let names = [requested, self.default_node_profile.as_str()];
        names.into_iter().find(|name| !name.is_empty())
    }

    /// Returns the name of the default template for instances of `kind`.
    pub fn default_template(&self, kind: InstanceKind) -> Option<&str> {
        let mut entries = self.allowed_templates.iter();
        let default = entries.find(|t| t.is_for(kind) && t.is_default && t.name != "*");
        default.map(|t| t.name.as_str())
    }
}

impl<'a> From<&'a ProjectSpec> for ProjectAccess<'a> {
    fn from(spec: &'a ProjectSpec) -> Self {
        Self {
            members: &spec.members,
            owner: spec.owner.as_ref(),
            access: &spec.access,
            template_optional: spec.require_template.disabled,
        }
    }
}

/// Validates a project and returns all errors.
pub fn validate(project: &Project) -> Vec<Cause> {
    let mut errors = validate_regions("spec.residency.regions", &project.spec.residency.regions, &[]);
    if let Err(reason) = name::check_project_name(&project.metadata.name) {
        errors.push(Cause::invalid(
            "metadata.name",
            format!("Invalid value: {:?}: {reason}", project.metadata.name),
        ));
    }

    for (i, member) in project.spec.members.iter().enumerate() {
        if !matches!(member.kind.as_str(), "User" | "Team") {
            errors.push(Cause::not_supported(
                format!("spec.members[{i}].kind"),
                format!(
                    "Unsupported value: {:?}: supported values: \"User\", \"Team\"",
                    member.kind
                ),
            ));
        }
    }

    errors.extend(validate_invitations(&project.spec.invitations));
    errors.extend(project.spec.quotas.validate());
    errors.extend(
        project
            .spec
            .vault
            .if_enabled()
            .into_iter()
            .flat_map(VaultSpec::validate),
    );
    errors.extend(validate_allowed_templates(&project.spec.allowed_templates));
    errors.extend(validate_node_restrictions(&project.spec));
    errors
}

fn validate_invitations(invitations: &[Member]) -> Option<Cause> {
    if invitations.len() > MAX_INVITATIONS {
        return Some(Cause::invalid(
            "spec.invitations",
            format!("Too many: must have at most {MAX_INVITATIONS} items"),
        ));
    }
    let mut seen = std::collections::BTreeSet::new();
    let index = invitations.iter().position(|entry| {
        !matches!(entry.kind.as_str(), "User" | "Team")
            || [&entry.name, &entry.cluster_role]
                .iter()
                .any(|name| name::check_subdomain(name).is_err())
            || !seen.insert((&entry.kind, &entry.name))
    })?;
    let message = "Invalid value: must have a role, and the name of one User or Team that is not invited yet";
    Some(Cause::invalid(format!("spec.invitations[{index}]"), message))
}

fn validate_node_restrictions(spec: &ProjectSpec) -> Vec<Cause> {
    let mut errors = Vec::new();
    for (field, entries) in [
        ("allowedNodeTypes", &spec.allowed_node_types),
        ("allowedNodeProfiles", &spec.allowed_node_profiles),
    ] {
        for (i, AllowedName { name }) in entries.iter().flatten().enumerate() {
            if name != "*" && name::check_subdomain(name.strip_suffix(".*").unwrap_or(name)).is_err() {
                let message = format!("Invalid value: {name:?}: must be a name, a prefix such as aws.*, or * for all");
                errors.push(Cause::invalid(format!("spec.{field}[{i}].name"), message));
            }
        }
    }
    let default = &spec.default_node_profile;
    if !default.is_empty() && (name::check_subdomain(default).is_err() || !spec.allows_node_profile(default)) {
        let message = format!("Invalid value: {default:?}: must name a profile that spec.allowedNodeProfiles allows");
        errors.push(Cause::invalid("spec.defaultNodeProfile", message));
    }
    errors
}

fn validate_allowed_templates(entries: &[AllowedTemplate]) -> Vec<Cause> {
    let mut errors = Vec::new();
    let mut kinds_with_default = std::collections::BTreeSet::new();
    for (i, entry) in entries.iter().enumerate() {
        if entry.kind == WORKSPACE_TEMPLATE {
            continue;
        }
        let mut reject = |field: &str, value: &dyn std::fmt::Debug, reason: &str| {
            let path = format!("spec.allowedTemplates[{i}].{field}");
            errors.push(Cause::invalid(&path, format!("Invalid value: {value:?}: {reason}")));
        };

        if !entry.is_for_tenants() && entry.kind != "SpaceTemplate" {
            reject("kind", &entry.kind, "must be VirtualClusterTemplate or SpaceTemplate");
        }
        if !["", STORAGE_GROUP, LOFT_GROUP].contains(&entry.group.as_str()) {
            reject("group", &entry.group, "must be storage.loft.sh or management.loft.sh");
        }
        if entry.name != "*" && name::check_subdomain(&entry.name).is_err() {
            reject("name", &entry.name, "must be the name of a template, or *");
        }
        if entry.is_default && entry.name == "*" {
            reject("isDefault", &true, "the default must name one template");
        } else if entry.is_default && !kinds_with_default.insert(entry.is_for_tenants()) {
            reject("isDefault", &true, "only one template can be the default");
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_simulated_node_types_are_allowed_by_default() {
        for (list, name, expected) in [
            (json!(null), "aws.large", false),
            (json!(null), "simulated.h100", true),
            (json!(null), "simulated-2.h100", false),
            (json!([]), "simulated.h100", false),
            (json!([{ "name": "*" }]), "aws.large", true),
            (json!([{ "name": "aws.*" }]), "simulated.h100", false),
            (json!([]), "aws.large", false),
            (json!([{ "name": "aws.large" }]), "aws.large", true),
            (json!([{ "name": "aws.large" }]), "aws.larger", false),
            (json!([{ "name": "aws.*" }]), "aws.large", true),
            (json!([{ "name": "aws.*" }]), "awsx.large", false),
            (json!([{ "name": "aws*" }]), "aws.large", false),
        ] {
            let spec: ProjectSpec = crate::json::decode(&json!({ "allowedNodeTypes": list })).unwrap();
            assert_eq!(spec.allows_node_type(name), expected, "{list} {name}");
        }
    }

    #[test]
    fn allowing_node_types_keeps_those_that_were_allowed() {
        for (list, expected) in [
            (json!(null), vec!["simulated.*", "aws.*"]),
            (json!([]), vec!["aws.*"]),
            (json!([{ "name": "dc.l4" }]), vec!["dc.l4", "aws.*"]),
            (json!([{ "name": "aws.*" }]), vec!["aws.*"]),
        ] {
            let mut spec: ProjectSpec = crate::json::decode(&json!({ "allowedNodeTypes": list })).unwrap();
            spec.allow_node_types("aws.*");

            let entries = spec.allowed_node_types.iter().flatten();
            assert_eq!(
                Vec::from_iter(entries.map(|entry| entry.name.as_str())),
                expected,
                "{list}"
            );
        }
    }

    #[test]
    fn allowed_name_is_a_name_a_prefix_or_a_wildcard() {
        for (name, is_valid) in [
            ("*", true),
            ("aws.*", true),
            ("aws.large", true),
            ("aws*", false),
            ("*.*", false),
            ("", false),
        ] {
            let mut spec = ProjectSpec::default();
            spec.allow_node_types(name);
            assert_eq!(validate_node_restrictions(&spec).is_empty(), is_valid, "{name}");
        }
    }

    #[test]
    fn default_node_profile_must_be_allowed() {
        let spec = json!({ "allowedNodeProfiles": [], "defaultNodeProfile": "gpu" });
        let errors = validate_node_restrictions(&serde_json::from_value(spec).unwrap());
        assert_eq!(errors[0].field, "spec.defaultNodeProfile");
    }
}
