//! Users, teams and role templates.

use crate::access::{AccessEntry, IdentityStatus, Owner, PolicyRule};
use crate::meta::{Object, is_default};
use crate::name;
use crate::status::Cause;
use crate::tenants::definition::Metadata;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::borrow::Borrow;
use std::collections::BTreeMap;

/// Maximum number of connected clusters that a role names.
const MAX_ROLE_CLUSTERS: usize = 1000;

/// A user.
pub type User = Object<UserSpec, ()>;
/// A team.
pub type Team = Object<TeamSpec, ()>;
/// A role that administrators define.
pub type ClusterRoleTemplate = Object<ClusterRoleTemplateSpec, ()>;

/// Management role with all permissions.
pub const MANAGEMENT_ADMIN: &str = "loft-management-admin";

/// A reference to a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RoleName {
    /// Name of the role.
    pub name: String,
}

/// Profile, groups and roles of a user.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct UserSpec {
    /// Login name.
    pub username: String,
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Email address.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub email: String,
    /// Groups of the user, in addition to those that the system assigns.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Groups assigned by identity providers. Each login and revalidation replaces the groups from that provider.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sso_groups: Vec<String>,
    /// Roles in the management API. Each is a ClusterRoleTemplate with `management: true`, or `loft-management-admin`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cluster_roles: Vec<RoleName>,
    /// If true, the user's credentials are rejected.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// Issuer URL of the identity provider that has refused the user's account. While it is set, the user's credentials
    /// are rejected. A login through that provider clears it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub suspended_by: String,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// Profile picture.
    #[serde(skip_serializing_if = "is_default")]
    pub icon: String,
    /// Subject of the user at an identity provider.
    #[serde(skip_serializing_if = "is_default")]
    pub subject: String,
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

/// Summary of a team, as embedded in other objects.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct EntityInfo {
    /// Name of the object.
    pub name: String,
    /// Human-readable name.
    pub display_name: String,
    /// Login name.
    pub username: String,
}

/// Observed state of a user. It is computed on request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct UserStatus {
    /// Names of the teams that the user belongs to.
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub teams: Vec<String>,
    /// The identity provider accounts with which the user has logged in.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub identities: Vec<IdentityStatus>,
}

impl User {
    /// Returns true if the user is neither disabled, suspended nor being deleted.
    pub const fn is_enabled(&self) -> bool {
        !self.spec.disabled && self.spec.suspended_by.is_empty() && self.metadata.deletion_timestamp.is_none()
    }

    /// Returns the cause and the remedy, if only a suspension keeps the user from being enabled.
    pub fn suspension_message(&self) -> Option<String> {
        let issuer = &self.spec.suspended_by;
        if issuer.is_empty() || self.spec.disabled || self.metadata.deletion_timestamp.is_some() {
            return None;
        }
        Some(format!(
            "the user {:?} is suspended, because the identity provider {issuer} no longer confirms the account or its \
             last login; log in through that provider with `hanse login` to lift the suspension",
            self.metadata.name
        ))
    }
}

impl UserSpec {
    /// Returns the user's configured and identity provider groups, without reserved groups.
    pub fn own_groups(&self) -> Vec<String> {
        let sso = self.sso_groups.iter().filter(|g| !g.starts_with("system:"));
        let all = self.groups.iter().chain(sso).filter(|g| !is_reserved_group(g));
        all.cloned().collect()
    }
}

/// Members and roles of a team.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct TeamSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Short name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub username: String,
    /// Names of the users in the team.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<String>,
    /// Groups whose members are in the team.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub groups: Vec<String>,
    /// Roles in the management API. Each is a ClusterRoleTemplate with `management: true`, or `loft-management-admin`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cluster_roles: Vec<RoleName>,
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

impl TeamSpec {
    /// Returns true if the user is in the team, directly or through one of `groups`.
    pub fn has_member(&self, user: &str, groups: &[String]) -> bool {
        self.users.iter().any(|u| u == user) || self.groups.iter().any(|g| groups.contains(g))
    }
}

/// Definition of a role.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterRoleTemplateSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// If true, this is a role of the management API, and the label `loft.sh/project-role: "true"` allows its use in
    /// projects. If false, the role is created in the tenant clusters whose access rules refer to it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub management: bool,
    /// Connected clusters in which the role is created as a ClusterRole, without a binding. `*` matches all clusters.
    /// It has no effect on a role of the management API.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub clusters: Vec<String>,
    /// Rules of the role.
    pub cluster_role_template: ClusterRoleRules,
    /// Human-readable description.
    #[serde(skip_serializing_if = "is_default")]
    pub description: String,
    /// User or team that owns the object.
    #[serde(skip_serializing_if = "is_default")]
    pub owner: Option<Owner>,
    /// Access list: the verbs that users and teams may use on the object.
    #[serde(skip_serializing_if = "is_default")]
    pub access: Vec<AccessEntry>,
    /// Fields that Hanse does not read, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

/// The rules of a role.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterRoleRules {
    /// Rules that the role grants.
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub rules: Vec<PolicyRule>,
    /// If set, the role aggregates the rules of other management API roles, and its own rules are ignored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub aggregation_rule: Option<AggregationRule>,
    /// Metadata of the ClusterRole that is created in tenant clusters. Only its labels are used.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("x-kubernetes-preserve-unknown-fields" = true))]
    pub metadata: Metadata,
}

/// Selects the roles that an aggregated role is built from.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct AggregationRule {
    /// Label selectors. A role is included if it matches any of them.
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub cluster_role_selectors: Vec<RoleSelector>,
}

/// Selects roles by label.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RoleSelector {
    /// Labels that the ClusterRoleTemplate must have. An empty map selects nothing.
    pub match_labels: BTreeMap<String, String>,
}

impl RoleSelector {
    fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        let has = |(name, value): (&String, &String)| labels.get(name) == Some(value);
        !self.match_labels.is_empty() && self.match_labels.iter().all(has)
    }
}

impl ClusterRoleTemplateSpec {
    /// Returns the entries of `clusters` that have an effect.
    pub fn synced_clusters(&self) -> &[String] {
        if self.management { &[] } else { &self.clusters }
    }

    /// Returns true if the role is created in `cluster` even if no ClusterAccess names it.
    pub fn is_synced_to(&self, cluster: &str) -> bool {
        self.synced_clusters().iter().any(|name| name == "*" || name == cluster)
    }

    /// Returns true if this role is aggregated, and takes the rules of `role`. Aggregated roles are never included, so
    /// aggregation does not recurse.
    pub fn aggregates(&self, role: &ClusterRoleTemplate) -> bool {
        let Some(aggregated) = &self.cluster_role_template.aggregation_rule else {
            return false;
        };
        let is_plain = role.spec.cluster_role_template.aggregation_rule.is_none();
        let selectors = &aggregated.cluster_role_selectors;
        is_plain && selectors.iter().any(|selector| selector.matches(&role.metadata.labels))
    }

    /// Returns the role's own rules or, for an aggregated role, the rules of the matching roles in `all`.
    pub fn effective_rules(&self, all: &[impl Borrow<ClusterRoleTemplate>]) -> Vec<PolicyRule> {
        if self.cluster_role_template.aggregation_rule.is_none() {
            return self.cluster_role_template.rules.clone();
        }
        let matches = |role: &&ClusterRoleTemplate| self.aggregates(role);
        let selected = all.iter().map(Borrow::borrow).filter(matches);
        selected
            .flat_map(|role| role.spec.cluster_role_template.rules.clone())
            .collect()
    }
}

/// Validates a user and returns all errors.
pub fn validate_user(user: &User) -> Vec<Cause> {
    let mut errors = Vec::new();
    // A subdomain cannot contain a colon, so no user can have a name like Kubernetes' `system:` identities.
    if let Err(reason) = name::check_subdomain(&user.metadata.name) {
        errors.push(Cause::invalid(
            "metadata.name",
            format!("Invalid value: {:?}: {reason}", user.metadata.name),
        ));
    }

    errors.extend(validate_groups("spec.groups", &user.spec.groups));
    errors.extend(validate_groups("spec.ssoGroups", &user.spec.sso_groups));
    for (i, group) in user.spec.sso_groups.iter().enumerate() {
        if group.starts_with("system:") {
            let text = format!("Invalid value: {group:?}: identity providers cannot assign system groups");
            errors.push(Cause::invalid(format!("spec.ssoGroups[{i}]"), text));
        }
    }
    errors
}

/// Validates a team and returns all errors.
pub fn validate_team(team: &Team) -> Vec<Cause> {
    let mut errors = Vec::new();
    if let Err(reason) = name::check_subdomain(&team.metadata.name) {
        errors.push(Cause::invalid(
            "metadata.name",
            format!("Invalid value: {:?}: {reason}", team.metadata.name),
        ));
    }
    errors.extend(validate_groups("spec.groups", &team.spec.groups));
    errors
}

/// Validates a role and returns all errors.
pub fn validate_role(role: &ClusterRoleTemplate) -> Vec<Cause> {
    let clusters = &role.spec.clusters;
    if clusters.len() > MAX_ROLE_CLUSTERS {
        let message = format!("Too many: must have at most {MAX_ROLE_CLUSTERS} items; use * for all clusters");
        return vec![Cause::too_many("spec.clusters", message)];
    }

    let mut errors = Vec::new();
    for (i, cluster) in clusters.iter().enumerate() {
        if cluster != "*" && name::check_subdomain(cluster).is_err() {
            let message = format!("Invalid value: {cluster:?}: must be the name of a connected cluster, or *");
            errors.push(Cause::invalid(format!("spec.clusters[{i}]"), message));
        }
    }
    errors
}

/// Returns true for groups that only the system assigns and that cannot be set in a spec.
pub fn is_reserved_group(group: &str) -> bool {
    group.starts_with("loft:") || group.starts_with("hanse:") || group == "system:authenticated"
}

fn validate_groups(field: &str, groups: &[String]) -> Vec<Cause> {
    let error = |(i, group): (usize, &String)| {
        let text = format!("Invalid value: {group:?}: this group is reserved for the system");
        (group.is_empty() || is_reserved_group(group)).then(|| Cause::invalid(format!("{field}[{i}]"), text))
    };
    groups.iter().enumerate().filter_map(error).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_groups_cannot_be_assigned() {
        let mut user = User::default();
        user.metadata.name = "ann".into();
        user.spec.groups = vec!["devs".into(), "system:hanse:admins".into()];
        assert!(
            validate_user(&user).is_empty(),
            "the gateway decides who may assign these groups"
        );
        user.spec.groups = ["loft:team:x", "hanse:tenant-admins", "", "system:authenticated"]
            .map(str::to_owned)
            .into();
        assert_eq!(validate_user(&user).len(), 4);
        user.spec.groups.clear();
        user.spec.sso_groups = ["corp:devs", "system:hanse:admins", "loft:team:x"]
            .map(str::to_owned)
            .into();
        assert_eq!(validate_user(&user).len(), 2);
        assert_eq!(
            user.spec.own_groups(),
            ["corp:devs"],
            "reserved groups are ignored even if stored"
        );
        user.spec.sso_groups.clear();
        user.metadata.name = "system:admin".into();
        assert_eq!(validate_user(&user)[0].field, "metadata.name");
    }

    #[test]
    fn aggregated_role_collects_rules_by_label() {
        let role = |name: &str, labels: Value, role: Value| -> ClusterRoleTemplate {
            let object = serde_json::json!({
                "metadata": { "name": name, "labels": labels }, "spec": { "clusterRoleTemplate": role },
            });
            serde_json::from_value(object).unwrap()
        };
        let rules = |verb: &str| serde_json::json!({ "rules": [{ "verbs": [verb] }] });
        let sum = serde_json::json!({
            "rules": [{ "verbs": ["lost"] }],
            "aggregationRule": { "clusterRoleSelectors": [{ "matchLabels": { "to": "sum" } }, {}] },
        });
        let all = [
            role("a", serde_json::json!({ "to": "sum" }), rules("get")),
            role("b", serde_json::json!({ "to": "other" }), rules("delete")),
            role("c", serde_json::json!({ "to": "sum" }), rules("list")),
            role("sum", serde_json::json!({ "to": "sum" }), sum),
        ];
        let verbs: Vec<_> = all[3]
            .spec
            .effective_rules(&all)
            .into_iter()
            .map(|rule| rule.verbs)
            .collect();
        assert_eq!(verbs, [["get"], ["list"]]);
        assert_eq!(all[1].spec.effective_rules(&all).len(), 1);
    }

    #[test]
    fn teams_have_members_by_name_and_by_group() {
        let team = TeamSpec {
            users: vec!["ann".into()],
            groups: vec!["devs".into()],
            ..TeamSpec::default()
        };
        assert!(team.has_member("ann", &[]) && team.has_member("bob", &["devs".into()]));
        assert!(!team.has_member("bob", &["ops".into()]));
    }
}
