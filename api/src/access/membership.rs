//! Project roles and their permissions.

use super::object::{AccessEntry, ObjectAccess, includes_principal};
use super::policy::{PolicyRule, Role, namespace_of, team_suffix};
use super::principal::Principal;
use super::subject::{Owner, Subject};
use super::target::Target;
use crate::kinds::{HANSE_GROUP, LOFT_GROUP, PROJECTS};
use crate::meta::add_preserved_fields;
use crate::name::project_namespace;
use schemars::{JsonSchema, Schema};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;

/// Role with all permissions in a project.
pub const PROJECT_ADMIN: &str = "loft-management-project-admin";
/// Role that can create tenant clusters, and see those that the member owns or that are shared with the member.
pub const PROJECT_USER: &str = "loft-management-project-user";
/// Role that can see a summary of each of the project's tenant clusters, and what is shared with the member.
pub const PROJECT_VIEWER: &str = "loft-management-project-viewer";

/// A user or team that belongs to a project.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
#[schemars(transform = extend_member_schema)]
pub struct Member {
    /// `User` or `Team`.
    pub kind: String,
    /// Name of the user or team, or `*` for all users.
    pub name: String,
    /// Role in the project.
    pub cluster_role: String,
}

/// Adds the vCluster Platform fields that are stored but not interpreted to the schema.
fn extend_member_schema(schema: &mut Schema) {
    add_preserved_fields(schema, &[("group", "string", "API group of the member's kind.")]);
}

/// The fields of a project's `spec` that determine access. It is converted from a `&ProjectSpec`.
#[derive(Clone, Copy, Debug)]
pub struct ProjectAccess<'a> {
    /// `spec.members`.
    pub members: &'a [Member],
    /// `spec.owner`.
    pub owner: Option<&'a Owner>,
    /// `spec.access`.
    pub access: &'a [AccessEntry],
    /// `spec.requireTemplate.disabled`.
    pub template_optional: bool,
}

/// A role in a project.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProjectRole {
    /// [`PROJECT_ADMIN`]. The project's owner also has this role.
    Admin,
    /// [`PROJECT_USER`].
    User,
    /// [`PROJECT_VIEWER`].
    Viewer,
    /// A role defined by an administrator.
    Custom(Role),
}

/// The roles of one caller in one project.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Membership {
    /// Name of the project.
    pub project: String,
    /// The caller's roles. Empty if the caller is not a member.
    pub roles: Vec<ProjectRole>,
    /// For each role, the team that grants it, for use in decision reasons. Empty or missing if the role is granted
    /// directly.
    pub teams: Vec<String>,
    /// True if members who may create tenant clusters may do so without a template.
    pub template_optional: bool,
    /// Permissions on the Project object that its access list grants to the caller, regardless of membership.
    pub access_list_rules: Vec<PolicyRule>,
}

const READ_VERBS: &[&str] = &["get", "list", "watch"];

/// Fields of a project's `spec` that [`Membership::resolve`] reads.
const ROLE_FIELDS: &[&str] = &["members", "owner", "access", "requireTemplate"];

/// Returns true if a change to a project's `spec` may affect role assignments or their permissions.
pub fn changes_roles(old: &Value, new: &Value) -> bool {
    ROLE_FIELDS.iter().any(|part| old.get(part) != new.get(part))
}

impl ProjectRole {
    /// Returns the name of the role.
    pub fn name(&self) -> &str {
        match self {
            Self::Admin => PROJECT_ADMIN,
            Self::User => PROJECT_USER,
            Self::Viewer => PROJECT_VIEWER,
            Self::Custom(role) => &role.name,
        }
    }

    /// Returns the role's rules in the project's namespace. See [`Membership::template_optional`] for the parameter.
    pub fn namespace_rules(&self, template_optional: bool) -> Vec<PolicyRule> {
        let loft = |verbs: &[&str], resources: &[&str]| PolicyRule::new(verbs, &[LOFT_GROUP], resources);
        let readable = || {
            vec![
                PolicyRule::new(READ_VERBS, &[""], &["namespaces", "events"]),
                loft(READ_VERBS, &["nodeclaims", "nodeenvironments"]),
                PolicyRule::new(&["list"], &[HANSE_GROUP], &["usagerecords"]),
                loft(&["get"], &["nodeclaims/log", "nodeenvironments/log"]),
                PolicyRule::new(READ_VERBS, &[HANSE_GROUP], &["nodepoolsets"]),
            ]
        };

        match self {
            Self::Admin => vec![PolicyRule::new(&["*"], &["*"], &["*"])],
            Self::User => {
                let mut rules = vec![
                    loft(
                        &["create"],
                        &["virtualclusterinstances", "spaceinstances", "appinstances"],
                    ),
                    loft(&["create", "get", "list", "watch", "use"], &["projectsecrets"]),
                    // Admission limits these to the tenant clusters that the member may update.
                    loft(&["create", "delete"], &["nodeclaims"]),
                    PolicyRule::new(&["create"], &[HANSE_GROUP], &["virtualclustersnapshots"]),
                ];
                rules.extend(readable());
                if template_optional {
                    rules.push(loft(
                        &["create"],
                        &["virtualclusterinstances/restricted", "spaceinstances/restricted"],
                    ));
                }
                rules
            }
            Self::Viewer => readable(),
            Self::Custom(role) => role.rules.clone(),
        }
    }

    /// Returns the role's rules for the Project object itself.
    fn project_rules(&self, project: &str) -> Vec<PolicyRule> {
        let on = |verbs: &[&str], resources: &[&str]| PolicyRule::new(verbs, &[LOFT_GROUP], resources).named(project);
        let resources = [
            "projects",
            "projects/clusters",
            "projects/templates",
            "projects/members",
            "projects/nodetypes",
        ];

        let mut rules = vec![on(&["get"], &resources)];
        if matches!(self, Self::Admin | Self::Viewer) {
            rules.push(on(&["get"], &["projects/tenants"]));
        }
        if matches!(self, Self::Admin) {
            rules.push(on(&["update", "patch"], &["projects", "projects/members"]));
            rules.push(on(&["get"], &["projects/auditevents"]));
        }
        rules
    }
}

impl Membership {
    /// Resolves the roles of `principal` in `project`. `custom` looks up roles defined by administrators.
    pub fn resolve<'a>(
        principal: &Principal,
        project: &str,
        spec: impl Into<ProjectAccess<'a>>,
        custom: &dyn Fn(&str) -> Option<Role>,
    ) -> Self {
        let spec = spec.into();
        let mut roles = Vec::new();
        let mut teams = Vec::new();

        let owner = spec.owner.cloned().unwrap_or_default();
        if owner.is(principal) {
            roles.push(ProjectRole::Admin);
            let team = if owner.user == principal.user {
                ""
            } else {
                owner.team.as_str()
            };
            teams.push(team.to_owned());
        }

        for member in spec.members {
            let is_user = member.kind == "User";
            let names = std::slice::from_ref(&member.name);
            let is_subject = if is_user {
                includes_principal(names, &[], principal)
            } else {
                includes_principal(&[], names, principal)
            };
            if !is_subject {
                continue;
            }

            let role = match member.cluster_role.as_str() {
                PROJECT_ADMIN => Some(ProjectRole::Admin),
                PROJECT_USER => Some(ProjectRole::User),
                PROJECT_VIEWER => Some(ProjectRole::Viewer),
                other => custom(other).map(ProjectRole::Custom),
            };
            if let Some(role) = role.filter(|r| !roles.contains(r)) {
                roles.push(role);
                teams.push(if is_user { String::new() } else { member.name.clone() });
            }
        }

        Self {
            project: project.to_owned(),
            roles,
            teams,
            template_optional: spec.template_optional,
            access_list_rules: ObjectAccess::rules(spec.access, principal, &PROJECTS, project),
        }
    }

    /// Returns true if the caller has at least one role.
    pub fn is_member(&self) -> bool {
        !self.roles.is_empty()
    }

    /// Returns true if the caller has all permissions in the project.
    pub fn is_admin(&self) -> bool {
        self.roles.contains(&ProjectRole::Admin)
    }

    /// Returns all rules that apply in `namespace` or to cluster-scoped resources.
    pub(super) fn rules(&self, namespace: &str) -> Vec<PolicyRule> {
        let in_namespace = namespace == project_namespace(&self.project);
        let rules = self.roles.iter().flat_map(|role| {
            let mut rules = role.project_rules(&self.project);
            if in_namespace {
                rules.extend(role.namespace_rules(self.template_optional));
            }
            rules
        });
        rules.chain(self.access_list_rules.iter().cloned()).collect()
    }

    /// Returns the reason if a role or the project's access list allows the request.
    pub(super) fn allows(&self, verb: &str, target: &Target<'_>) -> Option<String> {
        let in_namespace = namespace_of(target).is_some_and(|n| n == project_namespace(&self.project));
        let targets_project = matches!(target, Target::Resource { group, resource, namespace: None, .. }
            if (*group, *resource) == (PROJECTS.group, PROJECTS.plural));

        let found = self.roles.iter().enumerate().find(|(_, role)| {
            let rules = if in_namespace {
                role.namespace_rules(self.template_optional)
            } else if targets_project {
                role.project_rules(&self.project)
            } else {
                return false;
            };
            rules.iter().any(|r| r.allows(verb, target))
        });

        let Some((index, role)) = found else {
            let is_listed = targets_project && self.access_list_rules.iter().any(|rule| rule.allows(verb, target));
            return is_listed.then(|| format!("the access list of project {} names the caller", self.project));
        };

        let team = team_suffix(self.teams.get(index).map_or("", String::as_str));
        Some(format!("role {} in project {}{team}", role.name(), self.project))
    }
}

impl From<&Member> for Subject {
    fn from(member: &Member) -> Self {
        match member.kind.as_str() {
            "User" => Self::User(member.name.clone()),
            _ => Self::Team(member.name.clone()),
        }
    }
}

impl Subject {
    /// Returns the subjects in a project's `spec`. They include every member and every subject of its access list.
    pub fn in_project<'a>(spec: impl Into<ProjectAccess<'a>>) -> Vec<Self> {
        let spec = spec.into();
        let mut subjects = BTreeSet::from_iter(Self::in_object(&ObjectAccess::new(spec.owner, spec.access)));
        subjects.extend(spec.members.iter().map(Self::from));
        Vec::from_iter(subjects)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::ProjectSpec;
    use serde_json::json;

    #[test]
    fn changes_roles_detects_every_membership_change() {
        let ann = Principal {
            user: "ann".into(),
            ..Principal::default()
        };
        let membership = |spec: &Value| {
            let spec: ProjectSpec = serde_json::from_value(spec.clone()).unwrap();
            Membership::resolve(&ann, "x", &spec, &|_| None)
        };
        let old = json!({ "displayName": "X" });
        for (part, value, expected) in [
            ("displayName", json!("Y"), false),
            ("description", json!("d"), false),
            ("allowedClusters", json!([{ "name": "eu" }]), false),
            ("owner", json!({ "user": "ann" }), true),
            (
                "members",
                json!([{ "kind": "User", "name": "ann", "clusterRole": PROJECT_USER }]),
                true,
            ),
            ("access", json!([{ "verbs": ["get"], "users": ["ann"] }]), true),
            ("requireTemplate", json!({ "disabled": true }), true),
        ] {
            let mut new = old.clone();
            new[part] = value;
            assert_eq!(changes_roles(&old, &new), expected, "{part}");
            assert_eq!(membership(&old) != membership(&new), expected, "{part}");
        }
    }
}
