//! Access key scopes. A scope never grants a permission: it is checked first and can only deny.

use super::target::{SELF_RESOURCES, Target, is_discovery};
use crate::kinds::{CLUSTERS, KindName, LOFT_GROUP, PROJECTS, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use crate::name::{project_namespace, project_of_namespace};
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
    /// Individual spaces that the key may access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spaces: Vec<ScopeSpace>,
    /// Connected clusters that the key may access.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub clusters: Vec<ScopeCluster>,
    /// If true, the key is valid only for the Kubernetes APIs of the clusters in the scope, and for no part of the
    /// management API.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub proxy_only: bool,
}

/// A project, tenant cluster or connected cluster that a scope names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScopeObject {
    /// Kind of the object.
    pub kind: &'static KindName,
    /// Namespace. Empty for a cluster-scoped kind.
    pub namespace: String,
    /// Name of the object.
    pub name: String,
}

impl ScopeObject {
    /// Returns the object that a pattern names, or `None` for `*`.
    fn named(kind: &'static KindName, namespace: String, pattern: &str) -> Option<Self> {
        (pattern != "*").then(|| Self {
            kind,
            namespace,
            name: pattern.to_owned(),
        })
    }

    /// Returns `RESOURCE/NAME` or `RESOURCE/NAMESPACE/NAME`.
    pub fn path(&self) -> String {
        match self.namespace.as_str() {
            "" => format!("{}/{}", self.kind.plural, self.name),
            namespace => format!("{}/{namespace}/{}", self.kind.plural, self.name),
        }
    }
}

impl ScopeProject {
    fn object(&self) -> Option<ScopeObject> {
        ScopeObject::named(&PROJECTS, String::new(), &self.project)
    }
}

impl ScopeVirtualCluster {
    fn object(&self) -> Option<ScopeObject> {
        let project = ScopeObject::named(&PROJECTS, String::new(), &self.project)?;
        let namespace = project_namespace(&self.project);
        ScopeObject::named(&VIRTUAL_CLUSTER_INSTANCES, namespace, &self.virtual_cluster).or(Some(project))
    }
}

impl ScopeSpace {
    fn object(&self) -> Option<ScopeObject> {
        let project = ScopeObject::named(&PROJECTS, String::new(), &self.project)?;
        ScopeObject::named(&SPACE_INSTANCES, project_namespace(&self.project), &self.space).or(Some(project))
    }
}

impl ScopeCluster {
    fn object(&self) -> Option<ScopeObject> {
        ScopeObject::named(&CLUSTERS, String::new(), &self.cluster)
    }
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

/// A space in a scope.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ScopeSpace {
    /// Name of the project, or `*` for all projects.
    pub project: String,
    /// Name of the space, or `*` for all spaces.
    pub space: String,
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

    /// Returns the objects that the entries name. A wildcard names none.
    pub fn objects(&self) -> Vec<ScopeObject> {
        let projects = self.projects.iter().filter_map(ScopeProject::object);
        let tenants = self.virtual_clusters.iter().filter_map(ScopeVirtualCluster::object);
        let clusters = self.clusters.iter().filter_map(ScopeCluster::object);
        let spaces = self.spaces.iter().filter_map(ScopeSpace::object);
        projects.chain(tenants).chain(spaces).chain(clusters).collect()
    }

    /// Returns the scope without the entries whose object is gone, or `None` if that removes the last entry. An empty
    /// scope would allow everything.
    pub fn retain(&self, exists: impl Fn(&ScopeObject) -> bool) -> Option<Self> {
        let keeps = |object: Option<ScopeObject>| object.is_none_or(|object| exists(&object));
        let mut scope = self.clone();
        scope.projects.retain(|entry| keeps(entry.object()));
        scope.virtual_clusters.retain(|entry| keeps(entry.object()));
        scope.spaces.retain(|entry| keeps(entry.object()));
        scope.clusters.retain(|entry| keeps(entry.object()));
        (scope.has_entries() || !self.has_entries()).then_some(scope)
    }

    /// Returns true if the scope lists a project, a tenant cluster or a connected cluster.
    pub fn has_entries(&self) -> bool {
        !(self.projects.is_empty()
            && self.virtual_clusters.is_empty()
            && self.spaces.is_empty()
            && self.clusters.is_empty())
    }

    /// Returns true if a key with this scope may create a token with the scope `token`. A scoped key may create only
    /// tokens for the Kubernetes APIs of its own clusters.
    pub fn may_derive(&self, token: &Self) -> bool {
        if token.is_everything() || self.is_everything() {
            return !token.is_everything();
        }
        let has_tenant = |v: &ScopeVirtualCluster| self.includes_tenant_cluster(&v.project, &v.virtual_cluster);
        token.proxy_only
            && token.projects.iter().all(|p| self.includes_project(&p.project))
            && token.virtual_clusters.iter().all(has_tenant)
            && token.spaces.iter().all(|s| self.includes_space(&s.project, &s.space))
            && token.clusters.iter().all(|c| self.includes_cluster(&c.cluster))
    }

    fn includes_cluster(&self, name: &str) -> bool {
        self.clusters.iter().any(|c| matches_name(&c.cluster, name))
    }

    fn includes_space(&self, project: &str, name: &str) -> bool {
        let matches = |s: &ScopeSpace| matches_name(&s.project, project) && matches_name(&s.space, name);
        self.includes_project(project) || self.spaces.iter().any(matches)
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
            Target::Path(_) | Target::Resource { .. } if self.proxy_only => false,
            Target::Path(path) => is_discovery(path),
            Target::Tenant { project, name } => self.includes_tenant_cluster(project, name),
            Target::Space { project, name } => self.includes_space(project, name),
            Target::Cluster { name } => self.includes_cluster(name),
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
            return match resource {
                "ownedaccesskeys" | "projectinvitations" => false,
                // The review lists the owner's permissions regardless of the scope.
                "selfsubjectrulesreviews" => !self.projects.is_empty(),
                _ => true,
            };
        }

        if let Some(namespace) = namespace {
            let Some(project) = project_of_namespace(namespace) else {
                return false;
            };
            let is_tenant_get =
                (group, resource, subresource, verb) == (LOFT_GROUP, "virtualclusterinstances", None, "get");
            let is_space_get =
                (group, resource, subresource, verb) == (LOFT_GROUP, SPACE_INSTANCES.plural, None, "get");
            return self.includes_project(project)
                || (is_space_get && name.is_some_and(|n| self.includes_space(project, n)))
                || (is_tenant_get && name.is_some_and(|n| self.includes_tenant_cluster(project, n)));
        }

        match (group, resource, name) {
            (LOFT_GROUP, "projects", Some(name)) => {
                let includes_tenant = self.virtual_clusters.iter().any(|v| matches_name(&v.project, name));
                // `vcluster connect` reads the project and its clusters.
                let is_for_connect = verb == "get" && matches!(subresource, None | Some("clusters"));
                self.includes_project(name) || (is_for_connect && includes_tenant)
            }
            // The handler checks the scope for each project.
            (crate::kinds::HANSE_GROUP, "costreports", _) => verb == "get" && !self.projects.is_empty(),
            (LOFT_GROUP, "apps", _) | (crate::kinds::HANSE_GROUP, "kubernetesversions", _) => {
                matches!(verb, "get" | "list") && !self.projects.is_empty()
            }
            (LOFT_GROUP, "clusters", Some(name)) => {
                verb == "get" && subresource.is_none() && self.includes_cluster(name)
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
            ("create", hanse_resource("scopedtokens"), true),
            ("get", resource("users", None, Some("ann")), false),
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

    #[test]
    fn scope_without_any_remaining_object_is_void_and_not_unrestricted() {
        let scope = parse_scope(serde_json::json!({
            "projects": [{ "project": "x" }],
            "virtualClusters": [{ "project": "y", "virtualCluster": "a" }, { "project": "z", "virtualCluster": "*" }],
        }));
        let paths: Vec<String> = scope.objects().iter().map(ScopeObject::path).collect();
        assert_eq!(paths, ["projects/x", "virtualclusterinstances/p-y/a", "projects/z"]);
        let rest = scope.retain(|object| object.name == "a").unwrap();
        assert!(rest.allows("get", &tenant("y", "a")));
        assert!(!rest.allows("get", &tenant("x", "a")) && !rest.allows("get", &tenant("z", "a")));
        assert_eq!(scope.retain(|_| false), None);
        assert_eq!(Scope::default().retain(|_| false), Some(Scope::default()));
    }

    #[test]
    fn token_of_a_scoped_key_stays_within_its_clusters() {
        let tenant = |name: &str, proxy_only: bool| {
            let tenants = serde_json::json!([{ "project": "x", "virtualCluster": name }]);
            parse_scope(serde_json::json!({ "virtualClusters": tenants, "proxyOnly": proxy_only }))
        };
        let key = tenant("a", false);
        assert!(key.may_derive(&tenant("a", true)));
        let project = parse_scope(serde_json::json!({ "projects": [{ "project": "x" }], "proxyOnly": true }));
        let cluster = parse_scope(serde_json::json!({ "clusters": [{ "cluster": "eu" }], "proxyOnly": true }));
        for wider in [
            tenant("b", true),
            tenant("*", true),
            tenant("a", false),
            project,
            cluster,
        ] {
            assert!(!key.may_derive(&wider), "{wider:?}");
        }
        assert!(!Scope::default().may_derive(&Scope::default()));
    }
}
