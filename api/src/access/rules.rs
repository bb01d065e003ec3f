//! Lists all of a caller's permissions as rules, for SelfSubjectRulesReview and similar queries.
//!
//! [`super::decide`] is authoritative. A test checks that the two agree.

use super::decision::Roles;
use super::policy::PolicyRule;
use super::principal::{GROUP_ADMINS, Principal};
use super::target;
use crate::kinds::{KUBERNETES_VERSIONS, LOFT_GROUP, PLACEMENT_POLICIES};

/// Returns the rules that apply to `principal` in `namespace` and to cluster-scoped resources. Per-object grants are
/// not included. A scoped access key may allow less.
pub fn rules(principal: &Principal, namespace: &str, roles: &Roles) -> Vec<PolicyRule> {
    let paths = |verbs: &[&str], urls: Vec<String>| PolicyRule {
        non_resource_urls: urls,
        ..PolicyRule::new(verbs, &[], &[])
    };
    if principal.is_in(GROUP_ADMINS) {
        return vec![
            PolicyRule::new(&["*"], &["*"], &["*"]),
            paths(&["*"], vec!["*".to_owned()]),
        ];
    }

    let mut rules: Vec<PolicyRule> = target::SELF_RESOURCES
        .iter()
        .map(|(group, resource)| PolicyRule::new(&["*"], &[group], &[resource]))
        .collect();
    let public = target::PUBLIC_RESOURCES.iter();
    rules.extend(public.map(|(group, resource)| PolicyRule::new(&["get", "list"], &[group], &[resource])));
    rules.push(PolicyRule::new(
        &["get", "list", "watch"],
        &[PLACEMENT_POLICIES.group],
        &[PLACEMENT_POLICIES.plural, KUBERNETES_VERSIONS.plural],
    ));
    rules.push(PolicyRule::new(&["get", "list", "watch"], &[LOFT_GROUP], &["apps"]));

    let readable = ["users", "users/permissions", "users/accesskeys"];
    rules.push(PolicyRule::new(&["get"], &[LOFT_GROUP], &readable).named(&principal.user));
    let writable = ["users/profile", "users/signout"];
    rules.push(PolicyRule::new(&["create"], &[LOFT_GROUP], &writable).named(&principal.user));
    let team_resources = ["teams", "teams/permissions", "teams/accesskeys"];
    let teams = principal.teams();
    rules.extend(teams.map(|team| PolicyRule::new(&["get"], &[LOFT_GROUP], &team_resources).named(team)));

    rules.extend(roles.management.iter().flat_map(|role| role.rules.iter().cloned()));
    rules.extend(roles.project.rules(namespace));

    let discovery_urls = target::DISCOVERY_PATHS
        .iter()
        .flat_map(|root| [(*root).to_owned(), format!("{root}/*")]);
    rules.push(paths(&["get"], discovery_urls.collect()));
    rules
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{Action, Membership, ProjectRole, Role, Target, decide};

    fn user(groups: &[&str]) -> Principal {
        Principal {
            user: "u".into(),
            groups: groups.iter().map(|g| (*g).to_owned()).collect(),
            ..Default::default()
        }
    }

    fn roles(role: ProjectRole) -> Roles {
        Roles {
            management: vec![Role {
                name: "auditor".into(),
                rules: vec![PolicyRule::new(&["list"], &["hanse.dev"], &["regions"])],
                team: String::new(),
            }],
            project: Membership {
                project: "x".into(),
                roles: vec![role],
                template_optional: true,
                ..Membership::default()
            },
            ..Roles::default()
        }
    }

    /// Checks every listed rule against the authorization decision.
    #[test]
    fn every_listed_rule_is_allowed() {
        let caller = user(&["loft:team:devs"]);
        for role in [ProjectRole::Admin, ProjectRole::User, ProjectRole::Viewer] {
            let roles = roles(role);
            for rule in rules(&caller, "p-x", &roles) {
                let verb = rule.verbs[0].replace('*', "create");
                let action = Action { verb: &verb };
                for path in &rule.non_resource_urls {
                    let path = path.replace('*', "x");
                    assert!(decide(&caller, &action, &Target::Path(&path), &roles).allowed, "{path}");
                }
                for resource in &rule.resources {
                    let (resource, subresource) = resource
                        .split_once('/')
                        .map_or((resource.as_str(), None), |(r, s)| (r, Some(s)));
                    let is_cluster_scoped = [
                        "projects",
                        "users",
                        "teams",
                        "regions",
                        "features",
                        "announcements",
                        "costreports",
                        "gpucapacities",
                        "placementpolicies",
                        "kubernetesversions",
                        "apps",
                    ]
                    .contains(&resource)
                        || rule.api_groups[0].contains("k8s.io")
                        || target::SELF_RESOURCES.iter().any(|(_, r)| *r == resource);
                    let target = Target::Resource {
                        group: &rule.api_groups[0],
                        resource,
                        subresource,
                        namespace: Some("p-x").filter(|_| !is_cluster_scoped),
                        name: rule.resource_names.first().map(String::as_str),
                    };
                    assert!(decide(&caller, &action, &target, &roles).allowed, "{rule:?}");
                }
            }
        }
    }

    #[test]
    fn project_rules_are_listed_only_in_their_namespace() {
        let all = PolicyRule::new(&["*"], &["*"], &["*"]);
        let admin = roles(ProjectRole::Admin);
        assert!(rules(&user(&[]), "p-x", &admin).contains(&all));
        assert!(!rules(&user(&[]), "p-y", &admin).contains(&all));
        assert!(rules(&user(&[GROUP_ADMINS]), "", &Roles::default()).contains(&all));
    }
}
