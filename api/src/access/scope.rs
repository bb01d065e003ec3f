//! Access key scopes. A scope never grants a permission: it is checked first and can only deny.

use super::decision::{SELF_RESOURCES, Target, is_discovery};
use crate::kinds::LOFT_GROUP;
use crate::name::project_of_namespace;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Restrictions on an access key. An empty scope leaves the key with all of its owner's permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Scope {
    /// Predefined scopes for automated clients.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<ScopeRole>,
    /// Projects that the key may access, including their tenant clusters.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub projects: Vec<ScopeProject>,
    /// Individual tenant clusters that the key may access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub virtual_clusters: Vec<ScopeVirtualCluster>,
    /// Connected clusters that the key may access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clusters: Vec<ScopeCluster>,
}

/// A predefined scope for automated clients.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ScopeRole {
    /// Name of the role. `vcluster` allows the requests that a tenant cluster makes about itself.
    pub role: String,
}

/// A project in a scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ScopeProject {
    /// Name of the project, or `*` for all projects.
    pub project: String,
}

/// A tenant cluster in a scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ScopeVirtualCluster {
    /// Name of the project, or `*` for all projects.
    pub project: String,
    /// Name of the tenant cluster, or `*` for all tenant clusters.
    pub virtual_cluster: String,
}

/// A connected cluster in a scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ScopeCluster {
    /// Name of the connected cluster, or `*` for all clusters.
    pub cluster: String,
}

/// Valid role names in a scope.
pub const SCOPE_ROLES: &[&str] = &["vcluster"];

fn matches_name(pattern: &str, name: &str) -> bool {
    pattern == "*" || pattern == name
}

impl Scope {
    /// Returns true if the scope imposes no restriction.
    pub fn is_everything(&self) -> bool {
        *self == Self::default()
    }

    fn includes_project(&self, project: &str) -> bool {
        self.projects.iter().any(|p| matches_name(&p.project, project))
    }

    fn includes_tenant_cluster(&self, project: &str, name: &str) -> bool {
        let matches =
            |v: &ScopeVirtualCluster| matches_name(&v.project, project) && matches_name(&v.virtual_cluster, name);
        self.includes_project(project) || self.virtual_clusters.iter().any(matches)
    }

    /// Returns true if the scope permits `verb` on `target`. The request still needs a role that allows it.
    ///
    /// A scoped key can never create or revoke keys, because a new key would not inherit the scope.
    pub fn allows(&self, verb: &str, target: &Target<'_>) -> bool {
        if self.is_everything() {
            return true;
        }
        match *target {
            Target::Path(path) => is_discovery(path),
            Target::Tenant { project, name } => self.includes_tenant_cluster(project, name),
            Target::Cluster { name } => self.clusters.iter().any(|c| matches_name(&c.cluster, name)),
            Target::Resource {
                group,
                resource,
                subresource,
                namespace,
                name,
            } => self.allows_resource(verb, (group, resource, subresource), namespace, name),
        }
    }

    fn allows_resource(
        &self,
        verb: &str,
        (group, resource, subresource): (&str, &str, Option<&str>),
        namespace: Option<&str>,
        name: Option<&str>,
    ) -> bool {
        if SELF_RESOURCES.contains(&(group, resource)) {
            return !matches!(resource, "ownedaccesskeys" | "scopedtokens");
        }
        if let Some(namespace) = namespace {
            let Some(project) = project_of_namespace(namespace) else {
                return false;
            };
            let is_tenant_get =
                (group, resource, subresource, verb) == (LOFT_GROUP, "virtualclusterinstances", None, "get");
            return self.includes_project(project)
                || (is_tenant_get && name.is_some_and(|n| self.includes_tenant_cluster(project, n)));
        }
        match (group, resource, name) {
            (LOFT_GROUP, "users" | "teams", Some(_)) => verb == "get",
            (LOFT_GROUP, "projects", Some(name)) => {
                let includes_tenant = self.virtual_clusters.iter().any(|v| matches_name(&v.project, name));
                self.includes_project(name) || (verb == "get" && includes_tenant)
            }
            (LOFT_GROUP, "clusters", Some(name)) => {
                verb == "get" && subresource.is_none() && self.clusters.iter().any(|c| matches_name(&c.cluster, name))
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse_scope(value: serde_json::Value) -> Scope {
        serde_json::from_value(value).unwrap()
    }

    fn resource<'a>(resource: &'a str, namespace: Option<&'a str>, name: Option<&'a str>) -> Target<'a> {
        Target::Resource {
            group: LOFT_GROUP,
            resource,
            subresource: None,
            namespace,
            name,
        }
    }

    fn hanse_resource(resource: &str) -> Target<'_> {
        Target::Resource {
            group: "hanse.dev",
            resource,
            subresource: None,
            namespace: None,
            name: None,
        }
    }

    fn tenant<'a>(project: &'a str, name: &'a str) -> Target<'a> {
        Target::Tenant { project, name }
    }

    #[test]
    fn scope_denies_everything_it_does_not_list() {
        let is_tenant_get =
            parse_scope(serde_json::json!({ "virtualClusters": [{ "project": "x", "virtualCluster": "a" }] }));
        let vcis = "virtualclusterinstances";
        for (verb, target, want) in [
            ("create", tenant("x", "a"), true),
            ("get", tenant("x", "b"), false),
            ("get", tenant("y", "a"), false),
            ("get", resource(vcis, Some("p-x"), Some("a")), true),
            ("delete", resource(vcis, Some("p-x"), Some("a")), false),
            ("list", resource(vcis, Some("p-x"), None), false),
            ("get", resource("projects", None, Some("x")), true),
            ("update", resource("projects", None, Some("x")), false),
            ("get", resource("projects", None, Some("y")), false),
            ("create", resource("selves", None, None), true),
            ("create", resource("ownedaccesskeys", None, None), false),
            ("create", hanse_resource("scopedtokens"), false),
            ("list", resource("users", None, None), false),
            ("get", Target::Path("/version"), true),
            ("get", Target::Path("/metrics"), false),
            ("get", Target::Cluster { name: "eu" }, false),
        ] {
            assert_eq!(is_tenant_get.allows(verb, &target), want, "{verb} {target:?}");
        }
        let project =
            parse_scope(serde_json::json!({ "projects": [{ "project": "x" }], "clusters": [{ "cluster": "eu" }] }));
        assert!(project.allows("create", &resource(vcis, Some("p-x"), None)));
        assert!(!project.allows("create", &resource(vcis, Some("p-y"), None)));
        assert!(!project.allows("get", &resource(vcis, Some("kube-system"), Some("a"))));
        assert!(project.allows("get", &Target::Cluster { name: "eu" }));
        assert!(!project.allows("get", &Target::Cluster { name: "us" }));
        assert!(Scope::default().allows("delete", &resource("users", None, Some("x"))));
        let role = parse_scope(serde_json::json!({ "roles": [{ "role": "vcluster" }] }));
        assert!(role.allows("create", &resource("selves", None, None)));
        assert!(!role.allows("get", &tenant("x", "a")));
    }
}
