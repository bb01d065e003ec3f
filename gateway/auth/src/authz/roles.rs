//! Authorization. Gathers the inputs for [`hanse_api::access::decide`], which makes the decision.

use crate::apiserver::backend::Backend;
use hanse_api::access::{
    Action, Decision, GROUP_ADMINS, GROUP_TEAM_PREFIX, Membership, ObjectAccess, Owner, PolicyRule, Principal, Role,
    Roles, Target, decide,
};
use hanse_api::kinds::{
    CLUSTERS, KindName, PLATFORM_NAMESPACE, PROJECT_SECRETS, PROJECTS, SHARED_SECRETS, TEAMS, USERS,
    VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::{check_label, project_namespace, project_of_namespace};
use hanse_api::resources::{Project, ProjectSpec, User};
use hanse_api::status::{Reason, Status};
use hanse_state::objects::ObjectKey;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Cache of one principal's roles. Each source is read at most once.
pub(crate) struct RoleCache<'a> {
    backend: &'a Backend,
    principal: &'a Principal,
    management: Option<Vec<Role>>,
    projects: HashMap<String, Membership>,
}

impl<'a> RoleCache<'a> {
    pub(crate) fn new(backend: &'a Backend, principal: &'a Principal) -> Self {
        Self {
            backend,
            principal,
            management: None,
            projects: HashMap::new(),
        }
    }

    /// Returns the principal that the roles belong to.
    pub(crate) const fn principal(&self) -> &'a Principal {
        self.principal
    }

    /// Returns the roles that apply to an object in `project` with the given `spec`.
    pub(crate) async fn for_object(&mut self, project: Option<&str>, spec: Option<&Value>) -> Roles {
        // Administrators need no roles, and scope checks do not use them.
        if self.principal.is_in(GROUP_ADMINS) {
            return Roles::default();
        }
        let project = match project.filter(|p| check_label(p).is_ok()) {
            Some(project) => self.membership(project).await,
            None => Membership::default(),
        };
        Roles {
            management: self.management().await,
            project,
            object: spec.map(ObjectAccess::from_spec).unwrap_or_default(),
            cluster: None,
            cluster_roles: BTreeSet::new(),
        }
    }

    /// Returns the global roles of the user and of the user's teams.
    pub(crate) async fn management(&mut self) -> Vec<Role> {
        if let Some(cached) = &self.management {
            return cached.clone();
        }
        let roles = management_roles(self.backend, self.principal).await;
        self.management = Some(roles.clone());
        roles
    }

    /// Returns the principal's roles in `project`.
    pub(crate) async fn membership(&mut self, project: &str) -> Membership {
        if let Some(cached) = self.projects.get(project) {
            return cached.clone();
        }
        let stored_project: Option<Project> = get_local(self.backend, &ObjectKey::new(&PROJECTS, "", project)).await;
        let membership = match stored_project {
            Some(stored_project) => membership(self.backend, self.principal, project, &stored_project.spec).await,
            None => Membership::default(),
        };
        self.projects.insert(project.to_owned(), membership.clone());
        membership
    }
}

/// Returns the roles that a project grants to `principal`.
pub(crate) async fn membership(
    backend: &Backend,
    principal: &Principal,
    project: &str,
    spec: &ProjectSpec,
) -> Membership {
    let rbac = backend.rbac.snapshot().await.unwrap_or_default();
    Membership::resolve(principal, project, spec, &|name| rbac.project_role(name))
}

async fn management_roles(backend: &Backend, principal: &Principal) -> Vec<Role> {
    let rbac = backend.rbac.snapshot().await.unwrap_or_default();
    // Pairs of a role and the team that grants it. The user's own roles come first.
    let mut names: Vec<(String, &str)> = Vec::new();
    if !principal.user.starts_with(GROUP_TEAM_PREFIX)
        && let Some(user) = get_local::<User>(backend, &ObjectKey::new(&USERS, "", &principal.user)).await
    {
        names.extend(user.spec.cluster_roles.into_iter().map(|r| (r.name, "")));
    }
    for team in principal.teams() {
        let roles = rbac.team(team).map(|t| t.cluster_roles.as_slice()).unwrap_or_default();
        names.extend(roles.iter().map(|r| (r.name.clone(), team)));
    }
    names.sort();
    names.dedup_by(|later, first| later.0 == first.0);
    let role = |(name, team): &(String, &str)| {
        rbac.role(name).map(|role| Role {
            team: (*team).to_owned(),
            ..role
        })
    };
    names.iter().filter_map(role).collect()
}

/// Reads from the local replica, so that authorization keeps working without a quorum. An unreadable object grants no
/// permissions.
async fn get_local<T: DeserializeOwned>(backend: &Backend, key: &ObjectKey) -> Option<T> {
    let stored = match backend.objects.get_local(key).await {
        Ok(stored) => stored?,
        Err(error) => {
            tracing::warn!(%error, kind = key.kind.kind, name = key.name, "cannot read object; it grants no permissions");
            return None;
        }
    };
    match serde_json::from_slice(&stored.value) {
        Ok(object) => Some(object),
        Err(error) => {
            tracing::warn!(%error, kind = key.kind.kind, name = key.name, "cannot decode object; it grants no permissions");
            None
        }
    }
}

/// Kinds whose objects carry their own access rules.
pub(crate) const KINDS_WITH_ACCESS_RULES: [&KindName; 6] = [
    &CLUSTERS,
    &VIRTUAL_CLUSTER_INSTANCES,
    &PROJECT_SECRETS,
    &SHARED_SECRETS,
    &USERS,
    &TEAMS,
];

/// Returns the access rules of the object that `target` names, if its kind has any. Projects are covered by
/// [`Membership`] instead.
///
/// Falls back to a linearizable read, because the object may just have been created through another server.
async fn load_object_access(backend: &Backend, target: &Target<'_>) -> Option<ObjectAccess> {
    let key = match *target {
        Target::Tenant { project, name } => {
            ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, project_namespace(project), name)
        }
        Target::Resource {
            group,
            resource,
            namespace,
            name: Some(name),
            ..
        } => {
            let kind = KINDS_WITH_ACCESS_RULES
                .into_iter()
                .find(|k| (k.group, k.plural, k.namespaced) == (group, resource, namespace.is_some()))?;
            ObjectKey::new(kind, namespace.unwrap_or_default(), name)
        }
        Target::Cluster { name } => ObjectKey::new(&CLUSTERS, "", name),
        Target::Resource { .. } | Target::Path(_) => return None,
    };
    let valid_namespace = match project_of_namespace(&key.namespace) {
        Some(project) => check_label(project).is_ok(),
        None => !key.kind.namespaced || key.namespace == PLATFORM_NAMESPACE,
    };
    if !valid_namespace || hanse_api::name::check_subdomain(&key.name).is_err() {
        return None;
    }
    let object: Value = match get_local(backend, &key).await {
        Some(object) => object,
        None => {
            let stored = backend.objects.get(&key).await.ok()??;
            serde_json::from_slice(&stored.value).ok()?
        }
    };
    Some(object_access(&key.kind, &object["spec"]))
}

/// Extracts the access rules from the `spec` of an object of `kind`.
pub(crate) fn object_access(kind: &KindName, spec: &Value) -> ObjectAccess {
    match [USERS, TEAMS].contains(kind) {
        true => ObjectAccess::from_non_cluster_spec(spec),
        false => ObjectAccess::from_spec(spec),
    }
}

fn project_of<'a>(target: &Target<'a>) -> Option<&'a str> {
    match *target {
        Target::Tenant { project, .. } => Some(project),
        Target::Resource {
            namespace: Some(namespace),
            ..
        } => project_of_namespace(namespace),
        Target::Resource {
            resource: "projects",
            name,
            ..
        } => name,
        Target::Resource { .. } | Target::Path(_) | Target::Cluster { .. } => None,
    }
}

/// Returns all roles and access rules that affect a decision about `target`.
pub(crate) async fn roles_for(backend: &Backend, principal: &Principal, target: &Target<'_>) -> Arc<Roles> {
    if principal.is_in(GROUP_ADMINS) {
        return Arc::default();
    }
    // The cache key covers every input of `load_roles`.
    let cache_key = format!("{:?} {:?} {target:?}", principal.user, principal.groups);
    let load_roles = load_roles(backend, principal, target);
    backend.rbac.roles(cache_key.into_bytes(), load_roles).await
}

async fn load_roles(backend: &Backend, principal: &Principal, target: &Target<'_>) -> Roles {
    let mut roles = RoleCache::new(backend, principal)
        .for_object(project_of(target), None)
        .await;
    if let Some(object) = load_object_access(backend, target).await {
        roles.object = object;
    }
    if let Some((access, cluster_roles)) = cluster_access(backend, principal, target).await {
        roles.cluster = Some(access);
        roles.cluster_roles = cluster_roles;
    }
    roles
}

/// Returns the name of a ClusterAccess that admits the caller to the target connected cluster, and the roles that all
/// matching ones grant there.
async fn cluster_access(
    backend: &Backend,
    principal: &Principal,
    target: &Target<'_>,
) -> Option<(String, BTreeSet<String>)> {
    let cluster = match *target {
        Target::Cluster { name } => name,
        Target::Resource {
            group,
            resource,
            name: Some(name),
            ..
        } if (group, resource) == (CLUSTERS.group, CLUSTERS.plural) => name,
        _ => return None,
    };
    let rbac = backend.rbac.snapshot().await.ok()?;
    let access = rbac.cluster_access(principal, cluster)?.to_owned();
    Some((access, rbac.cluster_roles(principal, cluster)))
}

/// Returns the roles that apply in `namespace`.
pub(crate) async fn roles_in(backend: &Backend, principal: &Principal, namespace: &str) -> Roles {
    RoleCache::new(backend, principal)
        .for_object(project_of_namespace(namespace), None)
        .await
}

/// Fails with 403 unless `principal` is allowed every verb in `verbs` on `target`.
pub(crate) async fn authorize(
    backend: &Backend,
    principal: &Principal,
    verbs: &[&str],
    target: &Target<'_>,
) -> Result<(), Box<Status>> {
    for verb in verbs {
        let decision = decision(backend, principal, &Action { verb }, target).await;
        if !decision.allowed {
            tracing::info!(user = principal.user, verb, ?target, reason = decision.reason, "denied");
            return Err(forbidden(principal, verb, target));
        }
    }
    Ok(())
}

/// Returns the decision for one action, with its reason.
pub(crate) async fn decision(
    backend: &Backend,
    principal: &Principal,
    action: &Action<'_>,
    target: &Target<'_>,
) -> Decision {
    let roles = roles_for(backend, principal, target).await;
    decide(principal, action, target, &roles)
}

/// Authorization context for admission checks: the requesting principal, and access to its other permissions.
#[derive(Clone, Copy)]
pub(crate) struct AuthzContext<'a> {
    pub(crate) backend: &'a Backend,
    pub(crate) principal: &'a Principal,
}

impl AuthzContext<'_> {
    /// Fails with 403 unless the caller is allowed `verb` on an object of `kind`, or on its `subresource`.
    pub(crate) async fn require(
        &self,
        verb: &str,
        kind: &KindName,
        subresource: Option<&str>,
        (namespace, name): (&str, Option<&str>),
    ) -> Result<(), Box<Status>> {
        let target = Target::Resource {
            group: kind.group,
            resource: kind.plural,
            subresource,
            namespace: Some(namespace).filter(|n| !n.is_empty()),
            name,
        };
        authorize(self.backend, self.principal, &[verb], &target).await
    }

    /// Returns true if `owner` already has a role in `project`.
    pub(crate) async fn has_member(&self, project: Option<&str>, owner: &Owner) -> bool {
        // If both a user and a team were accepted, the membership of one could make the other an owner.
        let is_unambiguous = owner.user.is_empty() || owner.team.is_empty();
        let (Some(project), true, Ok(principal)) =
            (project, is_unambiguous, self.backend.rbac.principal_of(owner).await)
        else {
            return false;
        };
        let mut roles = RoleCache::new(self.backend, &principal);
        !roles.membership(project).await.roles.is_empty()
    }

    /// Returns true if the caller's management roles cover all of `rule`.
    pub(crate) async fn covers_rule(&self, rule: &PolicyRule) -> bool {
        if !self.principal.scope.is_everything() {
            return false;
        }
        let roles = management_roles(self.backend, self.principal).await;
        let allows = |verb: &str, target: &Target<'_>| roles.iter().any(|r| r.allows(verb, target));
        let names: Vec<Option<&str>> = match rule.resource_names.as_slice() {
            [] => vec![None],
            names => names.iter().map(|n| Some(n.as_str())).collect(),
        };
        rule.verbs.iter().all(|verb| {
            let on_resources = rule.api_groups.iter().all(|group| {
                rule.resources.iter().all(|resource| {
                    let (resource, subresource) = resource
                        .split_once('/')
                        .map_or((resource.as_str(), None), |(r, s)| (r, Some(s)));
                    names.iter().all(|name| {
                        let target = Target::Resource {
                            group,
                            resource,
                            subresource,
                            namespace: None,
                            name: *name,
                        };
                        allows(verb, &target)
                    })
                })
            });
            on_resources
                && rule
                    .non_resource_urls
                    .iter()
                    .all(|url| allows(verb, &Target::Path(url)))
        })
    }

    /// Returns true if the caller is an administrator with an unrestricted scope.
    pub(crate) fn is_admin(&self) -> bool {
        self.principal.is_in(GROUP_ADMINS) && self.principal.scope.is_everything()
    }
}

pub(crate) fn forbidden(principal: &Principal, verb: &str, target: &Target<'_>) -> Box<Status> {
    let user = &principal.user;
    let message = match target {
        Target::Resource {
            group,
            resource,
            subresource,
            namespace,
            name,
        } => {
            let resource = subresource.map_or_else(|| (*resource).to_owned(), |sub| format!("{resource}/{sub}"));
            let scope = namespace.map_or_else(
                || "at the cluster scope".to_owned(),
                |n| format!("in the namespace {n:?}"),
            );
            let prefix = name.map_or_else(String::new, |n| format!("{resource}.{group} {n:?} is forbidden: "));
            format!("{prefix}User {user:?} cannot {verb} resource {resource:?} in API group {group:?} {scope}")
        }
        Target::Path(path) => format!("User {user:?} cannot {verb} path {path:?}"),
        Target::Tenant { project, name } => {
            format!("User {user:?} cannot {verb} in tenant cluster {name:?} of project {project:?}")
        }
        Target::Cluster { name } => format!("User {user:?} cannot {verb} in connected cluster {name:?}"),
    };
    Box::new(Status::new(Reason::Forbidden, message))
}
