//! Read-only RBAC kinds that present Hanse's permissions (`hanse_api::access`) in the format that Kubernetes tools and
//! auditors know.
//!
//! They are never stored, so they cannot become a second, hidden source of permissions. Permissions come from the roles
//! of users and teams, project members and ClusterRoleTemplates.

use crate::admission::TypedKind;
use crate::columns::{Column, cell, column, wide_column};
use async_trait::async_trait;
use hanse_api::access::user::MANAGEMENT_ADMIN;
use hanse_api::access::{
    self, GROUP_ADMINS, GROUP_AUTHENTICATED, GROUP_TEAM_PREFIX, Membership, PROJECT_ADMIN, PROJECT_USER,
    PROJECT_VIEWER, PolicyRule, Principal, ProjectRole, Roles,
};
use hanse_api::access::{ClusterRoleTemplate, Project, Team, User};
use hanse_api::kinds::{self, KindName, RBAC_GROUP};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::status::ApiResult;
use hanse_apiserver::kind::{BuiltinTraits, KindInfo, VirtualStorage};
use hanse_apiserver::protobuf::descriptors::{FieldType, METADATA, Message, field, message};
use hanse_state::objects::{Objects, Stored};
use serde_json::{Value, json};
use std::collections::BTreeMap;

static RULE: Message = message(&[
    field(1, "verbs", FieldType::StringList, "Allowed verbs."),
    field(
        2,
        "apiGroups",
        FieldType::StringList,
        "API groups; the core group is \"\".",
    ),
    field(
        3,
        "resources",
        FieldType::StringList,
        "Resources, `resource` or `resource/subresource`.",
    ),
    field(
        4,
        "resourceNames",
        FieldType::StringList,
        "Names of individual objects. Empty means all.",
    ),
    field(5, "nonResourceURLs", FieldType::StringList, "Non-resource URL paths."),
]);

static ROLE_REFERENCE: Message = message(&[
    field(1, "apiGroup", FieldType::String, "API group of the role."),
    field(2, "kind", FieldType::String, "Kind of the role."),
    field(3, "name", FieldType::String, "Name of the role."),
]);

static SUBJECT: Message = message(&[
    field(1, "kind", FieldType::String, "`User` or `Group`."),
    field(2, "apiGroup", FieldType::String, "API group of the subject."),
    field(3, "name", FieldType::String, "Name of the user or group."),
]);

static ROLE: Message = message(&[
    METADATA,
    field(2, "rules", FieldType::MessageList(&RULE, None), "Rules of the role."),
]);

static BINDING: Message = message(&[
    METADATA,
    field(
        2,
        "subjects",
        FieldType::MessageList(&SUBJECT, None),
        "Users and groups that have the role.",
    ),
    field(3, "roleRef", FieldType::Message(&ROLE_REFERENCE), "The role."),
]);

/// The source of the objects of one RBAC kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RbacResource {
    ClusterRoles,
    ClusterRoleBindings,
    Roles,
    RoleBindings,
}

const fn info(names: &'static KindName, message: &'static Message, source: &'static RbacResource) -> KindInfo {
    KindInfo {
        verbs: &["get", "list"],
        native: Some(BuiltinTraits {
            message,
            allows_unconditional_update: false,
            allows_create_on_update: false,
            selectable_fields: &[],
        }),
        virtual_storage: Some(source),
        ..KindInfo::new(names)
    }
}

pub(crate) struct ClusterRolesView;

impl TypedKind for ClusterRolesView {
    type Object = Value;

    const INFO: KindInfo = KindInfo {
        description: "A role of the management API in Kubernetes' format: a ClusterRoleTemplate or a built-in role. \
            It is computed, not stored.",
        ..info(&kinds::CLUSTER_ROLES, &ROLE, &RbacResource::ClusterRoles)
    };
    const COLUMNS: &[Column<Self::Object>] = &[];
}

pub(crate) struct ClusterRoleBindingsView;

impl TypedKind for ClusterRoleBindingsView {
    type Object = Value;

    const INFO: KindInfo = KindInfo {
        description: "The users and teams that have a global role, derived from their `clusterRoles`. It is computed, \
            not stored.",
        ..info(
            &kinds::CLUSTER_ROLE_BINDINGS,
            &BINDING,
            &RbacResource::ClusterRoleBindings,
        )
    };
    const COLUMNS: &[Column<Self::Object>] = BINDING_COLUMNS;
}

pub(crate) struct RolesView;

impl TypedKind for RolesView {
    type Object = Value;

    const INFO: KindInfo = KindInfo {
        description: "Always empty. Projects have no roles of their own; role bindings grant cluster roles to their \
            members.",
        ..info(&kinds::ROLES, &ROLE, &RbacResource::Roles)
    };
    const COLUMNS: &[Column<Self::Object>] = &[];
}

pub(crate) struct RoleBindingsView;

impl TypedKind for RoleBindingsView {
    type Object = Value;

    const INFO: KindInfo = KindInfo {
        description: "The subjects that have a role in a project, derived from its owner and `members`. It is \
            computed, not stored.",
        ..info(&kinds::ROLE_BINDINGS, &BINDING, &RbacResource::RoleBindings)
    };
    const COLUMNS: &[Column<Self::Object>] = BINDING_COLUMNS;
}

const BINDING_COLUMNS: &[Column<Value>] = &[
    column("Role", "The role", |binding| cell(&binding["roleRef"]["name"])),
    wide_column("Subjects", "Users and groups that have the role", |binding| {
        let subjects = binding["subjects"].as_array().into_iter().flatten();
        Vec::from_iter(subjects.filter_map(|subject| subject["name"].as_str())).join(", ")
    }),
];

#[async_trait]
impl VirtualStorage for RbacResource {
    async fn list(&self, objects: &Objects, namespace: &str) -> ApiResult<Vec<Value>> {
        match self {
            RbacResource::ClusterRoles => cluster_roles(objects).await,
            RbacResource::ClusterRoleBindings => cluster_bindings(objects).await,
            RbacResource::Roles => Ok(Vec::new()),
            RbacResource::RoleBindings => {
                let selected = project_of_namespace(namespace);
                let is_selected = |project: &Project| namespace.is_empty() || selected == Some(project.name());
                let projects = objects.api().local().select(is_selected).await?;
                Ok(projects.iter().flat_map(|project| project_bindings(project)).collect())
            }
        }
    }
}

fn role(name: &str, rules: &[PolicyRule]) -> Value {
    json!({ "metadata": { "name": name }, "rules": rules })
}

async fn cluster_roles(objects: &Objects) -> ApiResult<Vec<Value>> {
    let everything = [
        PolicyRule::new(&["*"], &["*"], &["*"]),
        PolicyRule {
            non_resource_urls: vec!["*".to_owned()],
            ..PolicyRule::new(&["*"], &[], &[])
        },
    ];

    let mut all = BTreeMap::from([(MANAGEMENT_ADMIN.to_owned(), role(MANAGEMENT_ADMIN, &everything))]);
    for (name, project_role) in [
        (PROJECT_ADMIN, ProjectRole::Admin),
        (PROJECT_USER, ProjectRole::User),
        (PROJECT_VIEWER, ProjectRole::Viewer),
    ] {
        all.insert(name.to_owned(), role(name, &project_rules(project_role)));
    }

    // The other templates are roles inside tenant clusters.
    let applies = |role: &ClusterRoleTemplate| role.spec.management && role.metadata.deletion_timestamp.is_none();
    for template in objects.api().local().select(applies).await? {
        let role = role(template.name(), &template.spec.cluster_role_template.rules);
        all.entry(template.key.name).or_insert(role);
    }
    Ok(all.into_values().collect())
}

/// Returns the rules that a role adds in a project's namespace, beyond those of every user.
fn project_rules(role: ProjectRole) -> Vec<PolicyRule> {
    let anonymous = Principal::default();
    let rules = |roles: Vec<ProjectRole>| {
        let project = Membership {
            project: "x".to_owned(),
            roles,
            ..Membership::default()
        };
        let roles = Roles {
            project,
            ..Roles::default()
        };
        access::rules(&anonymous, &project_namespace("x"), &roles)
    };

    let baseline = rules(Vec::new());
    let mut rules = rules(vec![role]);
    rules.retain(|rule| rule.resource_names.is_empty() && !baseline.contains(rule));
    rules
}

fn subject(kind: &str, name: &str) -> Value {
    json!({ "kind": kind, "apiGroup": RBAC_GROUP, "name": name })
}

fn team(name: &str) -> Value {
    subject("Group", &format!("{GROUP_TEAM_PREFIX}{name}"))
}

fn binding(role: &str, subjects: &[Value]) -> Value {
    json!({
        "metadata": { "name": role }, "subjects": subjects,
        "roleRef": { "apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": role },
    })
}

async fn cluster_bindings(objects: &Objects) -> ApiResult<Vec<Value>> {
    let admins = (MANAGEMENT_ADMIN.to_owned(), vec![subject("Group", GROUP_ADMINS)]);
    let mut by_role = BTreeMap::from([admins]);
    let mut bind = |role: String, subject| by_role.entry(role).or_default().push(subject);

    for Stored { key, object, .. } in objects.api::<User>().local().select(|_| true).await? {
        for role in object.spec.cluster_roles {
            bind(role.name, subject("User", &key.name));
        }
    }
    for Stored { key, object, .. } in objects.api::<Team>().local().select(|_| true).await? {
        for role in object.spec.cluster_roles {
            bind(role.name, team(&key.name));
        }
    }

    Ok(by_role.iter().map(|(role, subjects)| binding(role, subjects)).collect())
}

/// Returns one binding for each role that a project grants.
fn project_bindings(project: &Project) -> Vec<Value> {
    let mut by_role: BTreeMap<&str, Vec<Value>> = BTreeMap::new();
    let owner = project.spec.owner.clone().unwrap_or_default();
    if !owner.user.is_empty() {
        by_role
            .entry(PROJECT_ADMIN)
            .or_default()
            .push(subject("User", &owner.user));
    }
    if !owner.team.is_empty() {
        by_role.entry(PROJECT_ADMIN).or_default().push(team(&owner.team));
    }

    for member in &project.spec.members {
        let member_subject = match (member.kind.as_str(), member.name.as_str()) {
            ("User", "*") => subject("Group", GROUP_AUTHENTICATED),
            ("User", name) => subject("User", name),
            (_, name) => team(name),
        };
        by_role.entry(&member.cluster_role).or_default().push(member_subject);
    }

    let namespace = project_namespace(&project.metadata.name);
    let bindings = by_role.iter().map(|(role, subjects)| {
        let mut binding = binding(role, subjects);
        binding["metadata"]["namespace"] = namespace.as_str().into();
        if let Some(created) = project.metadata.creation_timestamp {
            binding["metadata"]["creationTimestamp"] = created.to_string().into();
        }
        binding
    });
    bindings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::served;

    #[test]
    fn members_and_owners_have_bindings() {
        let project: Project = serde_json::from_value(json!({
            "metadata": { "name": "x" },
            "spec": {
                "owner": { "team": "ops" },
                "members": [
                    { "kind": "User", "name": "*", "clusterRole": PROJECT_VIEWER },
                    { "kind": "User", "name": "ann", "clusterRole": PROJECT_ADMIN },
                ],
            },
        }))
        .unwrap();
        let all = project_bindings(&project);
        let rows: Vec<(&str, Vec<Value>)> = all
            .iter()
            .map(|b| {
                (
                    b["metadata"]["name"].as_str().unwrap(),
                    served::<RoleBindingsView>()
                        .cells(b)
                        .into_iter()
                        .map(Value::from)
                        .collect(),
                )
            })
            .collect();
        assert_eq!(
            rows,
            [
                (PROJECT_ADMIN, vec![json!(PROJECT_ADMIN), json!("loft:team:ops, ann")]),
                (
                    PROJECT_VIEWER,
                    vec![json!(PROJECT_VIEWER), json!("system:authenticated")]
                ),
            ]
        );
        assert_eq!(all[0]["metadata"]["namespace"], "p-x");
    }

    #[test]
    fn project_roles_list_only_their_own_rules() {
        assert_eq!(
            project_rules(ProjectRole::Admin),
            [PolicyRule::new(&["*"], &["*"], &["*"])]
        );
        let viewer = project_rules(ProjectRole::Viewer);
        let mut verbs: Vec<_> = viewer.iter().flat_map(|rule| &rule.verbs).collect();
        verbs.sort();
        verbs.dedup();
        assert_eq!(verbs, ["get", "list", "watch"]);
    }
}
