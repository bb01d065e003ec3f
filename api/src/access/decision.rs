//! The single authorization decision: `(principal, action, target, roles) -> Decision`.

use super::membership::Membership;
use super::object::{CLUSTER_ADMIN, ObjectAccess};
use super::policy::{Role, team_suffix};
use super::principal::{GROUP_ADMINS, Principal};
use super::target::{PUBLIC_RESOURCES, SELF_RESOURCES, Target, is_discovery};
use crate::kinds::{HANSE_GROUP, LOFT_GROUP};
use std::collections::BTreeSet;

/// The requested action, as a Kubernetes verb (`get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `use`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action<'a> {
    /// Verb.
    pub verb: &'a str,
}

/// Roles and grants that apply to a request. The caller of [`decide`] gathers them. Omitting one can only reduce the
/// permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roles {
    /// Management roles, which apply everywhere.
    pub management: Vec<Role>,
    /// Roles in the project that the target belongs to.
    pub project: Membership,
    /// Owner and access list of the target object.
    pub object: ObjectAccess,
    /// Name of a ClusterAccess that grants access to the target connected cluster.
    pub cluster: Option<String>,
    /// ClusterRoles that ClusterAccess objects grant in that cluster.
    pub cluster_roles: BTreeSet<String>,
    /// Name of the former member who registered the target, if that is an external tenant cluster.
    pub ended_registration: Option<String>,
}

/// Result of an authorization check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// True if the request is allowed.
    pub allowed: bool,
    /// Human-readable description of the rule that decided.
    pub reason: String,
}

/// Authorizes a request. The first rule that allows it wins, and the default is to deny. The scope of the caller's
/// access key is checked first and can only restrict.
pub fn decide(principal: &Principal, action: &Action<'_>, target: &Target<'_>, roles: &Roles) -> Decision {
    let verb = action.verb;
    if !is_in_scope(principal, verb, target) {
        let reason = format!(
            "the access key of user {:?} is not scoped to this request",
            principal.user
        );
        return Decision { allowed: false, reason };
    }

    if writes_status(verb, target) && allowed_globally(principal, verb, target, roles).is_none() {
        let reason = "the status is written by the server; only a management role allows writing it".to_owned();
        return Decision { allowed: false, reason };
    }

    let allowed_by = allowed_globally(principal, verb, target, roles)
        .or_else(|| roles.project.allows(verb, target))
        .or_else(|| allowed_by_cluster_access(verb, target, roles))
        .or_else(|| {
            let is_named = !matches!(target, Target::Resource { name: None, .. });
            let allowed_by = roles.object.allows(principal, verb, target).filter(|_| is_named);
            allowed_by.map(str::to_owned)
        });

    match allowed_by {
        Some(reason) => Decision { allowed: true, reason },
        None => Decision {
            allowed: false,
            reason: format!("no role of user {:?} allows {verb}", principal.user),
        },
    }
}

/// Returns true if the scope of the caller's key permits the request. A key that is scoped to projects may also read
/// its own user or team, which the `vcluster` CLI does at login.
fn is_in_scope(principal: &Principal, verb: &str, target: &Target<'_>) -> bool {
    let is_own_object = match *target {
        Target::Resource {
            group: LOFT_GROUP,
            resource,
            subresource: None,
            namespace: None,
            name: Some(name),
        } => match resource {
            "users" => name == principal.user,
            "teams" => principal.teams().any(|team| team == name),
            _ => false,
        },
        _ => false,
    };
    let scope = &principal.scope;
    scope.allows(verb, target) || (is_own_object && verb == "get" && !scope.projects.is_empty() && !scope.proxy_only)
}

/// Returns true for a write to `/status`, which neither ownership, an access list nor a project role allows.
fn writes_status(verb: &str, target: &Target<'_>) -> bool {
    let is_status = matches!(
        target,
        Target::Resource {
            subresource: Some("status"),
            ..
        }
    );
    is_status && !matches!(verb, "get" | "list" | "watch")
}

/// Returns the reason if a ClusterAccess allows the request. Access to a connected cluster includes reading its Cluster
/// object, because clients read it before they connect.
fn allowed_by_cluster_access(verb: &str, target: &Target<'_>, roles: &Roles) -> Option<String> {
    let applies = match *target {
        Target::Cluster { .. } => true,
        Target::Resource {
            group: LOFT_GROUP,
            resource: "clusters",
            subresource: None,
            namespace: None,
            name: Some(_),
        } => matches!(verb, "get" | "use"),
        _ => false,
    };
    let access = roles.cluster.as_ref().filter(|_| applies)?;
    Some(format!("cluster access {access}"))
}

/// Returns the reason if a permission that applies everywhere allows the request.
fn allowed_globally(principal: &Principal, verb: &str, target: &Target<'_>, roles: &Roles) -> Option<String> {
    if principal.is_in(GROUP_ADMINS) {
        return Some(format!("member of {GROUP_ADMINS}"));
    }
    if let Some(reason) = allowed_for_all_users(principal, verb, target) {
        return Some(reason.to_owned());
    }

    let role = roles.management.iter().find(|role| role.allows(verb, target))?;
    Some(format!("management role {}{}", role.name, team_suffix(&role.team)))
}

/// Returns the reason if the request needs no role.
fn allowed_for_all_users(principal: &Principal, verb: &str, target: &Target<'_>) -> Option<&'static str> {
    match *target {
        Target::Path(path) if matches!(verb, "get" | "head") && is_discovery(path) => {
            Some("discovery is open to every caller")
        }
        Target::Resource {
            group,
            resource,
            namespace: None,
            ..
        } if SELF_RESOURCES.contains(&(group, resource)) => Some("every user may access their own data"),
        Target::Resource {
            group,
            resource,
            subresource: None,
            namespace: None,
            ..
        } if matches!(verb, "get" | "list") && PUBLIC_RESOURCES.contains(&(group, resource)) => {
            Some("every user may read features, announcements, and reports on their own projects")
        }
        Target::Resource {
            group: HANSE_GROUP,
            resource: "placementpolicies" | "kubernetesversions",
            subresource: None,
            namespace: None,
            ..
        } if matches!(verb, "get" | "list" | "watch") => {
            Some("every user may read placement policies and Kubernetes versions")
        }
        Target::Resource {
            group: LOFT_GROUP,
            resource: "apps",
            subresource: None,
            namespace: None,
            ..
        } if matches!(verb, "get" | "list" | "watch") => Some("every user may read the catalog of apps"),
        Target::Resource {
            group: LOFT_GROUP,
            resource: "users",
            subresource: Some("profile" | "signout"),
            namespace: None,
            name: Some(name),
        } if name == principal.user => Some("every user may change their own profile, password and sessions"),
        Target::Resource {
            group: LOFT_GROUP,
            resource,
            subresource: None | Some("permissions" | "object-permissions" | "clusters" | "accesskeys"),
            namespace: None,
            name: Some(name),
        } if verb == "get" => {
            let is_own = match resource {
                "users" => name == principal.user,
                "teams" => principal.teams().any(|t| t == name),
                _ => false,
            };
            is_own.then_some("every user may read their own user and teams")
        }
        _ => None,
    }
}

/// Returns the caller's cluster roles in a tenant cluster. The caller must already be authorized to access it.
pub fn tenant_roles(principal: &Principal, target: &Target<'_>, roles: &Roles) -> Vec<String> {
    if allowed_globally(principal, "use", target, roles).is_some() || roles.project.is_admin() {
        return vec![CLUSTER_ADMIN.to_owned()];
    }
    roles.object.tenant_roles(principal)
}

/// Returns the caller's cluster roles in a connected cluster. The caller must already be authorized to access it.
///
/// An access list grants access but no roles, so a caller who is only on the access list has none.
pub fn cluster_roles(principal: &Principal, target: &Target<'_>, roles: &Roles) -> Vec<String> {
    if allowed_globally(principal, "use", target, roles).is_some() || roles.object.owner.is(principal) {
        return vec![CLUSTER_ADMIN.to_owned()];
    }
    roles.cluster_roles.iter().cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::{PolicyRule, ProjectRole, ProjectSpec};
    use serde_json::json;

    fn in_project(project: &str, roles: &[ProjectRole]) -> Roles {
        Roles {
            project: Membership {
                project: project.into(),
                roles: roles.to_vec(),
                ..Membership::default()
            },
            ..Roles::default()
        }
    }

    fn vcis<'a>(namespace: &'a str, name: Option<&'a str>) -> Target<'a> {
        Target::Resource {
            group: "management.loft.sh",
            resource: "virtualclusterinstances",
            subresource: None,
            namespace: Some(namespace),
            name,
        }
    }

    fn is_allowed(principal: &Principal, verb: &str, target: &Target<'_>, roles: &Roles) -> bool {
        decide(principal, &Action { verb }, target, roles).allowed
    }

    fn user(groups: &[&str]) -> Principal {
        Principal {
            user: "u".into(),
            groups: groups.iter().map(|g| (*g).to_owned()).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn nothing_is_allowed_by_default() {
        let roles = Roles::default();
        let targets = [
            Target::Tenant {
                project: "p",
                name: "t",
            },
            Target::Cluster { name: "c" },
            Target::Resource {
                group: "g",
                resource: "r",
                subresource: None,
                namespace: None,
                name: None,
            },
            Target::Resource {
                group: "g",
                resource: "r",
                subresource: None,
                namespace: Some("p-x"),
                name: None,
            },
        ];
        for target in targets {
            assert!(
                !decide(&user(&[]), &Action { verb: "get" }, &target, &roles).allowed,
                "{target:?}"
            );
        }
    }

    #[test]
    fn project_admins_stay_in_their_project() {
        let roles = in_project("x", &[ProjectRole::Admin]);
        let tenant = |project| Target::Tenant { project, name: "t" };
        assert!(is_allowed(&user(&[]), "create", &tenant("x"), &roles));
        assert!(!is_allowed(&user(&[]), "create", &tenant("y"), &roles));
        assert!(is_allowed(&user(&[]), "list", &vcis("p-x", None), &roles));
        assert!(!is_allowed(&user(&[]), "list", &vcis("p-y", None), &roles));
    }

    #[test]
    fn project_users_create_tenants_and_viewers_only_read() {
        let project = |name| Target::Resource {
            group: "management.loft.sh",
            resource: "projects",
            subresource: None,
            namespace: None,
            name: Some(name),
        };
        let bob = user(&[]);
        let mut roles = in_project("x", &[ProjectRole::User]);
        for (verb, target, want) in [
            ("create", vcis("p-x", None), true),
            ("create", vcis("p-y", None), false),
            ("list", vcis("p-x", None), false),
            ("get", vcis("p-x", Some("others")), false),
            ("get", project("x"), true),
            ("update", project("x"), false),
            ("get", project("y"), false),
        ] {
            assert_eq!(is_allowed(&bob, verb, &target, &roles), want, "{verb} {target:?}");
        }
        roles.object = ObjectAccess::from_spec(&json!({ "owner": { "user": "u" } }));
        for verb in ["get", "delete", "patch", "use"] {
            assert!(is_allowed(&bob, verb, &vcis("p-x", Some("own")), &roles), "{verb}");
        }
        assert!(
            !is_allowed(&bob, "list", &vcis("p-x", None), &roles),
            "owning one object must not allow listing all"
        );
        let viewer = in_project("x", &[ProjectRole::Viewer]);
        assert!(!is_allowed(&bob, "create", &vcis("p-x", None), &viewer));
        assert!(is_allowed(&bob, "get", &project("x"), &viewer));
        let membership = Membership::resolve(
            &bob,
            "x",
            &serde_json::from_value::<ProjectSpec>(json!({
                "members": [{ "kind": "Team", "name": "t", "clusterRole": "loft-management-project-user" }],
                "requireTemplate": { "disabled": true },
            }))
            .unwrap(),
            &|_| None,
        );
        assert!(
            membership.template_optional && !membership.is_member(),
            "the user is in no team"
        );
    }

    #[test]
    fn owner_and_access_list_apply_to_their_object() {
        let spec = json!({
            "owner": { "team": "devs" },
            "access": [{ "verbs": ["get", "update"], "subresources": ["log"], "users": ["u"] }],
            "extraAccessRules": [{ "teams": ["ops"], "clusterRole": "view" }],
        });
        let roles = Roles {
            object: ObjectAccess::from_spec(&spec),
            ..Roles::default()
        };
        let tenant = Target::Tenant {
            project: "x",
            name: "t",
        };
        let one = vcis("p-x", Some("t"));
        let log = Target::Resource {
            group: "management.loft.sh",
            resource: "virtualclusterinstances",
            subresource: Some("log"),
            namespace: Some("p-x"),
            name: Some("t"),
        };
        let named = user(&[]);
        let dev = Principal {
            user: "v".into(),
            groups: vec!["loft:team:devs".into()],
            ..Principal::default()
        };
        let ops = Principal {
            user: "w".into(),
            groups: vec!["loft:team:ops".into()],
            ..Principal::default()
        };
        let other = Principal {
            user: "x".into(),
            ..Principal::default()
        };
        for (principal, verb, target, want) in [
            (&named, "update", &one, true),
            (&named, "delete", &one, false),
            (&named, "get", &log, true),
            (&named, "get", &tenant, false),
            (&dev, "delete", &one, true),
            (&dev, "create", &tenant, true),
            (&ops, "get", &one, true),
            (&ops, "update", &one, false),
            (&ops, "get", &log, false),
            (&ops, "create", &tenant, true),
            (&other, "get", &one, false),
            (&other, "get", &tenant, false),
        ] {
            assert_eq!(
                is_allowed(principal, verb, target, &roles),
                want,
                "{} {verb} {target:?}",
                principal.user
            );
        }
        assert_eq!(tenant_roles(&dev, &tenant, &roles), ["cluster-admin"]);
        assert_eq!(tenant_roles(&ops, &tenant, &roles), ["view"]);
        assert_eq!(tenant_roles(&user(&[GROUP_ADMINS]), &tenant, &roles), ["cluster-admin"]);
    }

    #[test]
    fn default_role_applies_to_the_owner_and_project_administrators_are_cluster_admins() {
        let tenant = Target::Tenant {
            project: "x",
            name: "t",
        };
        let defaulted = Roles {
            object: ObjectAccess::from_spec(
                &json!({ "owner": { "user": "u" }, "template": { "access": { "defaultClusterRole": "edit" } } }),
            ),
            ..Roles::default()
        };
        assert_eq!(tenant_roles(&user(&[]), &tenant, &defaulted), ["edit"]);
        assert_eq!(
            tenant_roles(&user(&[]), &tenant, &in_project("x", &[ProjectRole::Admin])),
            ["cluster-admin"]
        );
    }

    #[test]
    fn management_roles_apply_everywhere_and_scopes_only_restrict() {
        let auditor = Role {
            name: "auditor".into(),
            rules: vec![PolicyRule::new(&["get", "list", "watch"], &["*"], &["*"])],
            team: "ops".into(),
        };
        let roles = Roles {
            management: vec![auditor],
            ..Roles::default()
        };
        let mut bob = user(&[]);
        assert!(is_allowed(&bob, "list", &vcis("p-x", None), &roles));
        let reason = decide(&bob, &Action { verb: "list" }, &vcis("p-x", None), &roles).reason;
        assert_eq!(reason, "management role auditor of team ops");
        assert!(!is_allowed(&bob, "delete", &vcis("p-x", Some("a")), &roles));
        let tenant = Target::Tenant {
            project: "x",
            name: "t",
        };
        assert!(
            !is_allowed(&bob, "get", &tenant, &roles),
            "permission to read the object does not grant access to the cluster"
        );
        bob.groups.push(GROUP_ADMINS.into());
        bob.scope = serde_json::from_value(json!({ "projects": [{ "project": "y" }] })).unwrap();
        assert!(!is_allowed(&bob, "list", &vcis("p-x", None), &roles));
        assert!(is_allowed(&bob, "list", &vcis("p-y", None), &roles));
        let reason = decide(&bob, &Action { verb: "get" }, &tenant, &roles).reason;
        assert!(reason.contains("scope"), "{reason}");
    }

    #[test]
    fn every_user_may_use_discovery_and_self_resources() {
        let is_allowed =
            |verb, target: &Target<'_>| decide(&user(&[]), &Action { verb }, target, &Roles::default()).allowed;
        for path in ["/", "/api", "/apis/hanse.dev/v1", "/openapi/v3", "/version"] {
            assert!(is_allowed("get", &Target::Path(path)), "{path}");
        }
        for path in ["/metrics", "/apisx", "/debug"] {
            assert!(!is_allowed("get", &Target::Path(path)), "{path}");
        }
        assert!(!is_allowed("post", &Target::Path("/api")));
        let resource = |group, resource, name| Target::Resource {
            group,
            resource,
            subresource: None,
            namespace: None,
            name,
        };
        assert!(is_allowed("create", &resource("management.loft.sh", "selves", None)));
        assert!(!is_allowed("create", &resource("other", "selves", None)));
        assert!(is_allowed("get", &resource("management.loft.sh", "users", Some("u"))));
        assert!(!is_allowed("get", &resource("management.loft.sh", "users", Some("v"))));
        assert!(!is_allowed(
            "delete",
            &resource("management.loft.sh", "users", Some("u"))
        ));
        assert!(!is_allowed("list", &resource("management.loft.sh", "users", None)));
    }

    #[test]
    fn admins_are_allowed() {
        let decision = decide(
            &user(&[GROUP_ADMINS]),
            &Action { verb: "delete" },
            &Target::Cluster { name: "c" },
            &Roles::default(),
        );
        assert!(decision.allowed, "{}", decision.reason);
    }
}
