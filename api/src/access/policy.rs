//! Policy rules, with the semantics of Kubernetes RBAC.

use super::target::Target;
use crate::kinds::{CLUSTERS, KindName, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use crate::name::project_namespace;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A rule that allows verbs on resources or paths. `*` matches everything and an empty list nothing, except in
/// `resourceNames`: there, names match exactly and an empty list matches all.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct PolicyRule {
    /// Verbs that the rule allows.
    pub verbs: Vec<String>,
    /// API groups; the core group is "".
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub api_groups: Vec<String>,
    /// Resources, as `resource` or `resource/subresource`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resources: Vec<String>,
    /// Names of individual objects. An empty list matches all objects. `*` is not a wildcard here.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub resource_names: Vec<String>,
    /// Non-resource paths. A trailing `*` matches any suffix.
    #[serde(rename = "nonResourceURLs", skip_serializing_if = "Vec::is_empty")]
    pub non_resource_urls: Vec<String>,
}

/// A named list of rules.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// Name of the role, for use in decision reasons.
    pub name: String,
    /// Rules of the role.
    pub rules: Vec<PolicyRule>,
    /// Team that grants the role, for use in decision reasons. Empty if the role is granted directly.
    pub team: String,
}

/// Returns ` of team x`, or an empty string if there is no team.
pub(super) fn team_suffix(team: &str) -> String {
    match team {
        "" => String::new(),
        team => format!(" of team {team}"),
    }
}

fn matches_any(list: &[String], wanted: &str) -> bool {
    list.iter().any(|x| x == "*" || x == wanted)
}

impl PolicyRule {
    /// Creates a rule that allows `verbs` on `resources` in `groups`.
    pub fn new(verbs: &[&str], groups: &[&str], resources: &[&str]) -> Self {
        let texts = |list: &[&str]| list.iter().map(|t| (*t).to_owned()).collect();
        Self {
            verbs: texts(verbs),
            api_groups: texts(groups),
            resources: texts(resources),
            ..Self::default()
        }
    }

    /// Restricts the rule to the object `name`.
    #[must_use]
    pub fn named(mut self, name: &str) -> Self {
        self.resource_names = vec![name.to_owned()];
        self
    }

    fn matches_name(&self, name: Option<&str>) -> bool {
        self.resource_names.is_empty() || self.resource_names.iter().any(|allowed| Some(allowed.as_str()) == name)
    }

    fn matches_resource(&self, resource: &str, subresource: Option<&str>) -> bool {
        let Some(sub) = subresource else {
            return matches_any(&self.resources, resource);
        };
        let matches = |wanted: &String| {
            wanted == "*"
                || wanted
                    .split_once('/')
                    .is_some_and(|(r, s)| (r == "*" || r == resource) && (s == "*" || s == sub))
        };
        self.resources.iter().any(matches)
    }

    /// Returns true if the rule allows `verb` on `target`. Any request to a tenant cluster or connected cluster
    /// requires the verb `use` on its object.
    pub fn allows(&self, verb: &str, target: &Target<'_>) -> bool {
        let allows_use = |kind: &KindName, name: &str| {
            matches_any(&self.verbs, "use")
                && matches_any(&self.api_groups, kind.group)
                && self.matches_resource(kind.plural, None)
                && self.matches_name(Some(name))
        };

        match target {
            Target::Resource {
                group,
                resource,
                subresource,
                name,
                ..
            } => {
                matches_any(&self.verbs, verb)
                    && matches_any(&self.api_groups, group)
                    && self.matches_resource(resource, *subresource)
                    && self.matches_name(*name)
            }
            Target::Path(path) => {
                let covers = |url: &String| url.strip_suffix('*').map_or(url == path, |root| path.starts_with(root));
                matches_any(&self.verbs, verb) && self.non_resource_urls.iter().any(covers)
            }
            Target::Tenant { name, .. } => allows_use(&VIRTUAL_CLUSTER_INSTANCES, name),
            Target::Space { name, .. } => allows_use(&SPACE_INSTANCES, name),
            Target::Cluster { name } => allows_use(&CLUSTERS, name),
        }
    }
}

impl Role {
    /// Returns true if any rule of the role allows the request.
    pub fn allows(&self, verb: &str, target: &Target<'_>) -> bool {
        self.rules.iter().any(|r| r.allows(verb, target))
    }
}

/// Returns the namespace of a target. A tenant cluster is in its project's namespace.
pub(super) fn namespace_of(target: &Target<'_>) -> Option<String> {
    match target {
        Target::Resource { namespace, .. } => namespace.map(str::to_owned),
        Target::Tenant { project, .. } | Target::Space { project, .. } => Some(project_namespace(project)),
        Target::Path(_) | Target::Cluster { .. } => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resource<'a>(resource: &'a str, subresource: Option<&'a str>, name: Option<&'a str>) -> Target<'a> {
        Target::Resource {
            group: "g",
            resource,
            subresource,
            namespace: None,
            name,
        }
    }

    #[test]
    fn rules_follow_kubernetes_rbac_semantics() {
        let rule = PolicyRule::new(&["get", "list"], &["g"], &["things", "things/log", "*/scale"]);
        for (verb, target, want) in [
            ("get", resource("things", None, Some("a")), true),
            ("list", resource("things", None, None), true),
            ("delete", resource("things", None, Some("a")), false),
            ("get", resource("others", None, Some("a")), false),
            ("get", resource("things", Some("log"), Some("a")), true),
            ("get", resource("things", Some("exec"), Some("a")), false),
            ("get", resource("others", Some("scale"), Some("a")), true),
            ("get", Target::Path("/metrics"), false),
        ] {
            assert_eq!(rule.allows(verb, &target), want, "{verb} {target:?}");
        }
        let one = rule.named("a");
        assert!(one.allows("get", &resource("things", None, Some("a"))));
        assert!(!one.allows("get", &resource("things", None, Some("b"))));
        assert!(
            !one.allows("list", &resource("things", None, None)),
            "a list request covers all names"
        );
        let all = PolicyRule::new(&["*"], &["*"], &["*"]);
        assert!(all.allows("x", &resource("y", Some("z"), None)));
        assert!(!all.allows("get", &Target::Path("/metrics")));
        let paths = PolicyRule {
            verbs: vec!["get".into()],
            non_resource_urls: vec!["/metrics".into(), "/debug/*".into()],
            ..PolicyRule::default()
        };
        for (path, want) in [
            ("/metrics", true),
            ("/metricsx", false),
            ("/debug/x", true),
            ("/", false),
        ] {
            assert_eq!(paths.allows("get", &Target::Path(path)), want, "{path}");
        }
    }

    #[test]
    fn tenant_access_requires_the_use_verb() {
        let tenant = Target::Tenant {
            project: "p",
            name: "t",
        };
        let rule = |verb: &str| PolicyRule::new(&[verb], &["management.loft.sh"], &["virtualclusterinstances"]);
        assert!(rule("use").allows("delete", &tenant));
        assert!(!rule("get").allows("get", &tenant));
        assert!(!rule("use").named("other").allows("get", &tenant));
    }

    #[test]
    fn star_in_resource_names_is_not_a_wildcard() {
        let rule = |name| PolicyRule::new(&["*"], &["*"], &["*"]).named(name);
        let user = Target::Resource {
            group: "management.loft.sh",
            resource: "users",
            subresource: None,
            namespace: None,
            name: Some("eu"),
        };
        for target in [user, Target::Cluster { name: "eu" }] {
            assert!(rule("eu").allows("get", &target));
            assert!(!rule("*").allows("get", &target));
        }
    }
}
