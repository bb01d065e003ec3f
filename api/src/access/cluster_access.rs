//! ClusterAccess: permissions of users and teams in connected clusters themselves, as opposed to the tenant clusters
//! that run there.

use super::RoleName;
use crate::access::{AccessEntry, MAX_CUSTOM_ROLES, Owner, Principal, canonical_role_name, is_role_name};
use crate::meta::{Object, add_preserved_fields, is_default};
use crate::status::Cause;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;

/// Grants users and teams access to connected clusters.
pub type ClusterAccess = Object<ClusterAccessSpec, ()>;

/// Connected clusters, and the users and teams that may access them.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ClusterAccessSpec {
    /// Human-readable name.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub display_name: String,
    /// Names of connected clusters. `*` matches all clusters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub clusters: Vec<String>,
    /// Users, teams and roles that apply in each of the clusters.
    pub local_cluster_access_template: LocalAccess,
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

/// Access settings that apply in each of the clusters.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LocalAccess {
    /// Users and teams, and their roles in the cluster.
    pub spec: LocalAccessSpec,
    /// All other fields, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

/// Users and teams with their roles.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(transform = extend_local_schema)]
pub struct LocalAccessSpec {
    /// Users or teams that are granted access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub users: Vec<UserOrTeam>,
    /// Names of teams that are granted access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub teams: Vec<String>,
    /// Roles that are granted in the clusters. Each is a ClusterRole of the cluster, such as `view`, or a
    /// ClusterRoleTemplate without `management: true`, which the agent creates there. `loft-cluster-space-admin` stands
    /// for `admin`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schemars(extend("x-kubernetes-list-type" = "atomic"))]
    pub cluster_roles: Vec<RoleName>,
    /// All other fields, preserved as they are.
    #[serde(flatten)]
    #[schemars(skip)]
    pub other: BTreeMap<String, Value>,
}

/// A reference to either a user or a team.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UserOrTeam {
    /// Name of a user. `*` matches all users.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub user: String,
    /// Name of a team.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub team: String,
}

impl ClusterAccessSpec {
    /// Returns true if this grants `principal` access to `cluster`.
    pub fn grants_access(&self, principal: &Principal, cluster: &str) -> bool {
        let local = &self.local_cluster_access_template.spec;
        let in_team = |name: &str| principal.teams().any(|team| team == name);
        let is_principal = |entry: &UserOrTeam| {
            (!entry.user.is_empty() && (entry.user == "*" || entry.user == principal.user)) || in_team(&entry.team)
        };
        self.applies_to(cluster)
            && (local.users.iter().any(is_principal) || local.teams.iter().any(|team| in_team(team)))
    }
}

impl ClusterAccessSpec {
    /// Returns true if this applies to `cluster`.
    pub fn applies_to(&self, cluster: &str) -> bool {
        self.clusters.iter().any(|name| name == "*" || name == cluster)
    }

    /// Returns the ClusterRoles that this grants. Names that are not safe to send in a header are skipped.
    pub fn roles(&self) -> impl Iterator<Item = String> {
        let named = self.local_cluster_access_template.spec.cluster_roles.iter();
        named
            .filter(|role| is_role_name(&role.name))
            .map(|role| canonical_role_name(&role.name))
    }
}

/// Validates a ClusterAccess and returns all errors.
pub fn validate(access: &ClusterAccess) -> Vec<Cause> {
    let local = &access.spec.local_cluster_access_template.spec;
    let mut errors = Vec::new();
    for (i, entry) in local.users.iter().enumerate() {
        if entry.user.is_empty() == entry.team.is_empty() {
            let field = format!("spec.localClusterAccessTemplate.spec.users[{i}]");
            errors.push(Cause::invalid(
                &field,
                "Invalid value: must name a user or a team, and not both",
            ));
        }
    }

    for (i, role) in local.cluster_roles.iter().enumerate() {
        if !is_role_name(&role.name) {
            let field = format!("spec.localClusterAccessTemplate.spec.clusterRoles[{i}].name");
            errors.push(Cause::invalid(
                &field,
                "Invalid value: must be the name of a ClusterRole: up to 253 visible ASCII characters without / and %",
            ));
        }
    }

    if local.cluster_roles.len() > MAX_CUSTOM_ROLES {
        let field = "spec.localClusterAccessTemplate.spec.clusterRoles";
        errors.push(Cause::invalid(
            field,
            format!("Too many: must have at most {MAX_CUSTOM_ROLES} roles"),
        ));
    }
    errors
}

/// Adds the vCluster Platform fields that are stored but not interpreted to the schema.
fn extend_local_schema(schema: &mut Schema) {
    add_preserved_fields(
        schema,
        &[
            ("displayName", "string", "Human-readable name."),
            ("description", "string", "Human-readable description."),
        ],
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn cluster_access(users: Value, teams: Value) -> ClusterAccess {
        let spec = json!({ "clusters": ["eu"], "localClusterAccessTemplate": { "spec": {
            "users": users, "teams": teams, "clusterRoles": [{ "name": "view" }] } } });
        serde_json::from_value(json!({ "spec": spec })).unwrap()
    }

    #[test]
    fn listed_subjects_may_access_listed_clusters() {
        let ann = Principal {
            user: "ann".into(),
            groups: vec!["loft:team:ops".into()],
            ..Principal::default()
        };
        for (users, teams, want) in [
            (json!([{ "user": "ann" }]), json!([]), true),
            (json!([{ "user": "*" }]), json!([]), true),
            (json!([{ "team": "ops" }]), json!([]), true),
            (json!([]), json!(["ops"]), true),
            (json!([{ "user": "eve" }]), json!(["devs"]), false),
            (json!([]), json!([]), false),
        ] {
            let access = cluster_access(users, teams);
            assert!(validate(&access).is_empty());
            assert_eq!(access.spec.grants_access(&ann, "eu"), want, "{access:?}");
            assert!(!access.spec.grants_access(&ann, "us"));
            assert!(access.spec.roles().eq(["view"]));
        }
        assert_eq!(
            validate(&cluster_access(json!([{}, { "user": "a", "team": "b" }]), json!([]))).len(),
            2
        );
    }
}
