//! `users/permissions` and `teams/permissions`: all permissions of a user or team and their sources, in the format of
//! vCluster Platform.

use crate::context::Context;
use crate::kinds::SERVED_KINDS;
use crate::kinds::dispatch::api_server;
use crate::request_schemas::merged;
use hanse_api::access::user::MANAGEMENT_ADMIN;
use hanse_api::access::{
    GROUP_ADMINS, Membership, PolicyRule, Principal, Project, ProjectRole, Roles, Subject, Target, Team, User,
    tenant_roles,
};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::status::ApiResult;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::access;
use hanse_apiserver::handlers::list::{ListScope, collect};
use hanse_apiserver::hooks::Caller;
use hanse_apiserver::options::ListOptions;
use hanse_apiserver::query::Query;
use hanse_auth::rbac_cache::RbacSnapshot;
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// Returns the `assignedVia` value: the team if one is given, and the user otherwise.
fn assigned_via(user: &str, team: &str, owner: bool) -> Value {
    let (kind, name) = if team.is_empty() {
        ("User", user)
    } else {
        ("Team", team)
    };
    json!({ "kind": kind, "name": name, "owner": owner })
}

/// Returns the permissions of a user.
pub(crate) async fn of_user(context: &Context, name: &str) -> ApiResult<Value> {
    let user = context.api::<User>().get(name).await?.object;
    let rbac = context.authorizer.rbac().snapshot().await?;
    let direct_roles: Vec<String> = user.spec.cluster_roles.iter().map(|role| role.name.clone()).collect();
    let principal = rbac.user_principal(user);

    let teams: Vec<Value> = principal
        .teams()
        .map(|team| json!({ "name": team, "displayName": rbac.entity(team).display_name }))
        .collect();
    let common = common_permissions(context, &rbac, &principal, &direct_roles).await?;
    Ok(merged(common, json!({ "teamMemberships": teams })))
}

/// Returns the permissions that a team grants its members, and those members.
pub(crate) async fn of_team(context: &Context, name: &str) -> ApiResult<Value> {
    let team = context.api::<Team>().get(name).await?;
    let rbac = context.authorizer.rbac().snapshot().await?;
    let common = common_permissions(context, &rbac, &rbac.team_principal(name), &[]).await?;
    let is_member = |user: &User| team.spec.has_member(user.name(), &user.spec.own_groups());
    let members = context.api().local().select(is_member).await?.into_iter();
    let members = members.map(|user| json!({ "name": user.name(), "displayName": user.spec.display_name }));
    Ok(merged(common, json!({ "members": Vec::from_iter(members) })))
}

/// Builds the fields common to users and teams. `direct_roles` are the roles assigned to the user directly.
async fn common_permissions(
    context: &Context,
    rbac: &RbacSnapshot,
    principal: &Principal,
    direct_roles: &[String],
) -> ApiResult<Value> {
    let (cluster_roles, management_roles) = management_roles(rbac, principal, direct_roles);
    let projects = memberships(context, principal).await?;
    Ok(json!({
        "clusterRoles": cluster_roles,
        "namespaceRoles": projects.iter().flat_map(ProjectMembership::rules).collect::<Vec<Value>>(),
        "projectMemberships": projects.iter().flat_map(|entry| entry.to_json(principal)).collect::<Vec<Value>>(),
        "managementRoles": management_roles,
        "clusterAccessRoles": cluster_access_roles(rbac, principal),
        "virtualClusterRoles": tenant_cluster_roles(context, principal, &projects).await?,
    }))
}

/// Returns the rules of the principal's management roles, and the source of each role.
fn management_roles(rbac: &RbacSnapshot, principal: &Principal, direct_roles: &[String]) -> (Vec<Value>, Vec<Value>) {
    let mut assignments: Vec<(String, Value)> = direct_roles
        .iter()
        .map(|role| (role.clone(), assigned_via(&principal.user, "", false)))
        .collect();
    for team in principal.teams() {
        let roles = rbac.team(team).map(|t| t.cluster_roles.as_slice()).unwrap_or_default();
        for role in roles {
            assignments.push((role.name.clone(), assigned_via("", team, false)));
        }
    }

    let mut rules: BTreeMap<&str, Vec<PolicyRule>> = BTreeMap::new();
    for (role, _) in &assignments {
        let role_rules = match role.as_str() {
            MANAGEMENT_ADMIN => Some(vec![PolicyRule::new(&["*"], &["*"], &["*"])]),
            name => rbac.role(name).map(|role| role.rules),
        };
        // A missing role grants nothing.
        if let Some(role_rules) = role_rules {
            rules.insert(role, role_rules);
        }
    }

    let cluster_roles = rules
        .iter()
        .map(|(role, rules)| json!({ "clusterRole": role, "rules": rules }))
        .collect();
    let management = assignments
        .iter()
        .filter(|(role, _)| rules.contains_key(role.as_str()))
        .map(|(role, source)| json!({ "name": role, "assignedVia": source }))
        .collect();
    (cluster_roles, management)
}

/// Returns the principal's roles in connected clusters.
fn cluster_access_roles(rbac: &RbacSnapshot, principal: &Principal) -> Vec<Value> {
    let mut entries = Vec::new();
    for (name, access) in rbac.cluster_accesses(principal) {
        let clusters: Vec<Value> = access
            .clusters
            .iter()
            .map(|cluster| json!({ "name": cluster }))
            .collect();
        let source = json!({ "kind": "ClusterAccess", "name": name, "displayName": access.display_name });
        for role in &access.local_cluster_access_template.spec.cluster_roles {
            entries.push(json!({ "name": role.name, "clusters": clusters, "assignedVia": source }));
        }
    }
    entries
}

/// A principal's membership in one project.
struct ProjectMembership {
    membership: Membership,
    display_name: String,
    is_owner: bool,
}

impl ProjectMembership {
    /// Returns the roles, each with the team that grants it.
    fn roles(&self) -> impl Iterator<Item = (&ProjectRole, &str)> {
        let teams = self.membership.teams.iter().map(String::as_str);
        self.membership.roles.iter().zip(teams.chain(std::iter::repeat("")))
    }

    fn to_json(&self, principal: &Principal) -> Vec<Value> {
        let entry = |(role, team): (&ProjectRole, &str)| {
            let is_admin = matches!(role, ProjectRole::Admin);
            json!({
                "name": self.membership.project, "displayName": self.display_name,
                "role": { "name": role.name(), "isAdmin": is_admin },
                "assignedVia": assigned_via(&principal.user, team, is_admin && self.is_owner),
            })
        };
        self.roles().map(entry).collect()
    }

    fn rules(&self) -> Vec<Value> {
        let namespace = project_namespace(&self.membership.project);
        let entry = |(role, _): (&ProjectRole, &str)| {
            json!({
                "clusterRole": role.name(), "namespace": namespace, "rules": role.namespace_rules(self.membership.template_optional),
            })
        };
        self.roles().map(entry).collect()
    }
}

/// Returns the projects in which the principal has a role.
async fn memberships(context: &Context, principal: &Principal) -> ApiResult<Vec<ProjectMembership>> {
    let mut projects = Vec::new();
    for project in context.api::<Project>().local().select(|_| true).await? {
        let Project { metadata, spec, .. } = project.object;
        let membership = context.authorizer.membership(principal, &metadata.name, &spec).await;
        if membership.is_member() {
            projects.push(ProjectMembership {
                membership,
                is_owner: spec.owner.is_some_and(|owner| owner.is(principal)),
                display_name: spec.display_name,
            });
        }
    }
    Ok(projects)
}

/// Returns the tenant clusters that the principal may use, with the roles inside them. Empty for administrators, whose
/// management role covers all of them.
async fn tenant_cluster_roles(
    context: &Context,
    principal: &Principal,
    projects: &[ProjectMembership],
) -> ApiResult<Vec<Value>> {
    if principal.is_in(GROUP_ADMINS) {
        return Ok(Vec::new());
    }
    let names = &VIRTUAL_CLUSTER_INSTANCES;
    let Some(kind) = SERVED_KINDS.find(names.group, names.version, names.plural) else {
        return Ok(Vec::new());
    };

    let scope = ListScope {
        namespace: None,
        filtered: true,
    };
    let caller = Caller {
        principal,
        extended: false,
        live: false,
    };
    let options = ListOptions::read(&Query::default(), false, &[])?;
    let visible = collect(&api_server(context), kind, scope, &options, caller).await?;

    let mut entries = Vec::new();
    for item in visible.items {
        // An undecodable tenant cluster grants nothing.
        let Ok(tenant) = hanse_api::json::decode::<VirtualClusterInstance>(&item.value()?) else {
            continue;
        };

        let namespace = tenant.namespace();
        let name = tenant.name();
        let project = project_of_namespace(namespace).unwrap_or_default();
        let object = access(&tenant);
        let project_entry = projects.iter().find(|entry| entry.membership.project == project);
        let membership = project_entry.map(|entry| entry.membership.clone()).unwrap_or_default();

        let source = if let Some(subject) = Subject::first_match(&object, principal) {
            let is_owner = object.owner.is(principal);
            match subject {
                Subject::User(_) => assigned_via(&principal.user, "", is_owner),
                Subject::Team(team) => assigned_via("", &team, is_owner),
            }
        } else {
            let first_role = project_entry.and_then(|entry| entry.roles().next());
            let team = first_role.map_or("", |(_, team)| team);
            assigned_via(&principal.user, team, false)
        };

        let roles = Roles {
            project: membership,
            object,
            ..Roles::default()
        };
        let target = Target::Tenant { project, name };
        for role in tenant_roles(principal, &target, &roles) {
            entries.push(json!({ "name": name, "namespace": namespace, "role": role, "assignedVia": source }));
        }
    }
    Ok(entries)
}
