//! Loads the roles and access rules that [`hanse_api::access::decide`] needs for a decision.

use super::Authorizer;
use hanse_api::access::grantors::{Grantors, REGISTRATION};
use hanse_api::access::{
    Action, GROUP_ADMINS, GROUP_TEAM_PREFIX, Membership, ObjectAccess, Owner, Principal, Project, ProjectSpec, Role,
    Roles, Subject, Target, User, decide,
};
use hanse_api::kinds::{
    self, Access, CLUSTERS, KindName, PLATFORM_NAMESPACE, SPACE_INSTANCES, TEAMS, USERS, VIRTUAL_CLUSTER_INSTANCES,
};
use hanse_api::name::{check_label, project_namespace, project_of_namespace};
use hanse_api::services::Snapshot;
use hanse_apiserver::object::meta_str;
use hanse_state::objects::{Api, ObjectKey};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Cache of one principal's roles. Each source is read at most once.
pub struct RoleCache<'a> {
    pub(super) authorizer: &'a Authorizer,
    pub(super) principal: &'a Principal,
    management: Option<Vec<Role>>,
    projects: HashMap<String, Membership>,
}

impl<'a> RoleCache<'a> {
    /// Creates an empty cache.
    pub fn new(authorizer: &'a Authorizer, principal: &'a Principal) -> Self {
        Self {
            authorizer,
            principal,
            management: None,
            projects: HashMap::new(),
        }
    }

    /// Returns the roles that apply to a stored object in `project`.
    pub async fn for_object(&mut self, project: Option<&str>, object: Option<&Value>) -> Roles {
        // Administrators need no roles, and scope checks do not use them.
        if self.principal.is_in(GROUP_ADMINS) {
            return Roles::default();
        }
        let membership = match project.filter(|p| check_label(p).is_ok()) {
            Some(project) => self.membership(project).await,
            None => Membership::default(),
        };
        let object = object.map(ObjectAccess::from_object).unwrap_or_default();
        Roles {
            management: self.management().await,
            project: membership,
            object: self.effective_grants(project, object).await,
            ..Roles::default()
        }
    }

    /// Returns the grants of an object in `project` that apply to the principal.
    ///
    /// A share applies while its grantor belongs to the project. For a non-member, the object's owner must also belong
    /// to it, and the grantor must be able to see the subject outside the project.
    pub async fn effective_grants(&mut self, project: Option<&str>, mut object: ObjectAccess) -> ObjectAccess {
        let Some(project) = project.filter(|project| check_label(project).is_ok()) else {
            return object;
        };
        if Subject::first_match(&object, self.principal).is_none() {
            return object;
        }

        let is_member = self.membership(project).await.is_member();
        if !is_member && !owner_belongs_to_project(self.authorizer, &object, project).await {
            return ObjectAccess::default();
        }

        for subject in Subject::for_principal(self.principal) {
            let Some(grantor) = object.grantors.get(&subject.to_string()) else {
                continue;
            };
            let applies = match Box::pin(self.authorizer.grantor_in(grantor, project)).await {
                Some(grantor) => is_member || RoleCache::new(self.authorizer, &grantor).sees(&subject).await,
                None => false,
            };
            if !applies {
                object.end_share(&subject);
            }
        }
        object
    }

    /// Returns true if `subject` is the principal or one of its teams, or if a management role lets it read `subject`.
    pub async fn sees(&mut self, subject: &Subject) -> bool {
        let (kind, name) = match subject {
            Subject::User(name) => (USERS, name),
            Subject::Team(name) => (TEAMS, name),
        };
        let target = Target::Resource {
            group: kind.group,
            resource: kind.plural,
            subresource: None,
            namespace: None,
            name: Some(name),
        };
        let roles = Roles {
            management: self.management().await,
            ..Roles::default()
        };
        decide(self.principal, &Action { verb: "get" }, &target, &roles).allowed
    }

    /// Returns true if the principal has a place in `project`, as a member or through a management role.
    pub async fn belongs_to(&mut self, project: &str) -> bool {
        if self.principal.is_in(GROUP_ADMINS) || self.membership(project).await.is_member() {
            return true;
        }
        let management = self.management().await;
        let namespace = project_namespace(project);
        kinds::with(|traits| traits.shareable).iter().any(|kind| {
            let all = |subresource| Target::Resource {
                group: kind.group,
                resource: kind.plural,
                subresource,
                namespace: Some(&namespace),
                name: None,
            };
            management
                .iter()
                .any(|role| role.allows("create", &all(None)) || role.allows("update", &all(Some("access"))))
        })
    }

    /// Returns the global roles of the user and of the user's teams.
    pub async fn management(&mut self) -> Vec<Role> {
        if let Some(cached) = &self.management {
            return cached.clone();
        }
        let roles = management_roles(self.authorizer, self.principal).await;
        self.management = Some(roles.clone());
        roles
    }

    /// Uses `spec` for `project`, instead of the stored version.
    pub(super) async fn assume_project(&mut self, project: &str, spec: &ProjectSpec) {
        let membership = self.authorizer.membership(self.principal, project, spec).await;
        self.projects.insert(project.to_owned(), membership);
    }

    /// Returns the principal's roles in `project`.
    pub async fn membership(&mut self, project: &str) -> Membership {
        if let Some(cached) = self.projects.get(project) {
            return cached.clone();
        }
        let stored_project: Option<Project> = get_local(self.authorizer.objects.api(), project).await;
        let membership = match stored_project {
            Some(stored_project) => {
                self.authorizer
                    .membership(self.principal, project, &stored_project.spec)
                    .await
            }
            None => Membership::default(),
        };
        self.projects.insert(project.to_owned(), membership.clone());
        membership
    }
}

impl Authorizer {
    /// Returns the roles that a project grants to `principal`.
    pub async fn membership(&self, principal: &Principal, project: &str, spec: &ProjectSpec) -> Membership {
        let rbac = self.rbac.snapshot().await.unwrap_or_default();
        Membership::resolve(principal, project, spec, &|name| rbac.project_role(name))
    }

    /// Returns the roles that apply in `namespace`.
    pub async fn roles_in(&self, principal: &Principal, namespace: &str) -> Roles {
        RoleCache::new(self, principal)
            .for_object(project_of_namespace(namespace), None)
            .await
    }
}

async fn management_roles(authorizer: &Authorizer, principal: &Principal) -> Vec<Role> {
    let rbac = authorizer.rbac.snapshot().await.unwrap_or_default();
    let user = if principal.user.starts_with(GROUP_TEAM_PREFIX) {
        None
    } else {
        get_local::<User>(authorizer.objects.api(), &principal.user).await
    };
    rbac.management_roles(&user.map(|user| user.spec.cluster_roles).unwrap_or_default(), principal)
}

/// Returns true if the user and the team that own an object of `project` belong to that project, or if the object has
/// never had an owner.
async fn owner_belongs_to_project(authorizer: &Authorizer, object: &ObjectAccess, project: &str) -> bool {
    let Owner { user, team } = object.owner.clone();
    let owners = [Owner::user(&user), Owner::team(&team)];
    for owner in &owners {
        if *owner != Owner::default() && !belongs_to_project(authorizer, owner, project).await {
            return false;
        }
    }
    !object.is_orphaned
}

/// Returns true if a user or team exists and has a place in `project`, as a member or through a management role.
async fn belongs_to_project(authorizer: &Authorizer, subject: &Owner, project: &str) -> bool {
    let Ok(principal) = authorizer.rbac.principal_of(subject).await else {
        return false;
    };
    RoleCache::new(authorizer, &principal).belongs_to(project).await
}

/// Reads from the local replica, so that authorization keeps working without a quorum. An unreadable object grants no
/// permissions.
pub(super) async fn get_local<K: Serialize + DeserializeOwned>(api: Api<'_, K>, name: &str) -> Option<K> {
    let found = api.local().get_opt(name).await;
    let found = found.inspect_err(|error| tracing::warn!(%error, name, "an unreadable object grants no permissions"));
    Some(found.ok()??.object)
}

/// Returns the access rules of the object that `target` names, if its kind has any. Projects are covered by
/// [`Membership`] instead.
///
/// Falls back to a linearizable read, because the object may just have been created through another server.
pub(super) async fn load_object_access(authorizer: &Authorizer, target: &Target<'_>) -> Option<ObjectAccess> {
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
            let kind = kinds::find(group, resource)
                .filter(|kind| kind.traits.access != Access::None && kind.namespaced == namespace.is_some())?;
            ObjectKey::new(kind, namespace.unwrap_or_default(), name)
        }
        Target::Space { project, name } => ObjectKey::new(&SPACE_INSTANCES, project_namespace(project), name),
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

    let stored = match authorizer.objects.get_local(&key).await {
        Ok(Some(stored)) => stored,
        Ok(None) | Err(_) => authorizer.objects.get(&key).await.ok()??,
    };

    // An undecodable object grants no permissions.
    let object = hanse_api::stored::parse(&key.kind, &stored.value).ok()?;
    let tenant = tenant_of_snapshot(authorizer, &key.kind, &object).await;
    Some(object_access(&key.kind, tenant.as_ref().unwrap_or(&object)))
}

/// Returns the tenant cluster whose owner and access list apply to `object`, if that is a snapshot. Once the tenant
/// cluster is deleted, only the owner in the snapshot applies.
pub(super) async fn tenant_of_snapshot(authorizer: &Authorizer, kind: &KindName, object: &Value) -> Option<Value> {
    if kind.traits.access != Access::OfTenant {
        return None;
    }
    let snapshot: Box<Snapshot> = hanse_api::json::decode(object).ok()?;
    let tenants = authorizer.objects.api_of(&VIRTUAL_CLUSTER_INSTANCES);
    let tenant = Box::pin(get_local(tenants.within(snapshot.namespace()), &snapshot.spec.tenant)).await?;
    (meta_str(&tenant, "uid") == snapshot.spec.tenant_uid).then_some(tenant)
}

/// Extracts the access rules from a stored object of `kind`. The rules in a template's definition apply to its tenant
/// clusters, not to the template.
pub fn object_access(kind: &KindName, object: &Value) -> ObjectAccess {
    if kind.traits.access != Access::List {
        return ObjectAccess::from_object(object);
    }

    let mut access = ObjectAccess::from_non_cluster_spec(&object["spec"]);
    access.grantors = Grantors::of(object);
    access
}

fn project_of<'a>(target: &Target<'a>) -> Option<&'a str> {
    match *target {
        Target::Tenant { project, .. } | Target::Space { project, .. } => Some(project),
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
pub(crate) async fn roles_for(authorizer: &Authorizer, principal: &Principal, target: &Target<'_>) -> Arc<Roles> {
    if principal.is_in(GROUP_ADMINS) {
        return Arc::default();
    }
    // The cache key covers every input of `load_roles`.
    let cache_key = format!("{:?} {:?} {target:?}", principal.user, principal.groups);
    let load_roles = load_roles(authorizer, principal, target);
    authorizer.rbac.roles(cache_key.into_bytes(), load_roles).await
}

async fn load_roles(authorizer: &Authorizer, principal: &Principal, target: &Target<'_>) -> Roles {
    let mut cache = RoleCache::new(authorizer, principal);
    let mut roles = cache.for_object(project_of(target), None).await;
    if let Some(object) = load_object_access(authorizer, target).await {
        if let (Target::Tenant { project, .. }, Some(grantor)) = (target, object.grantors.get(REGISTRATION))
            && Box::pin(authorizer.grantor_in(grantor, project)).await.is_none()
        {
            roles.ended_registration = Some(grantor.name().to_owned());
        }
        roles.object = cache.effective_grants(project_of(target), object).await;
    }
    if let Some((access, cluster_roles)) = cluster_access(authorizer, principal, target).await {
        roles.cluster = Some(access);
        roles.cluster_roles = cluster_roles;
    }
    roles
}

/// Returns the name of a ClusterAccess that admits the caller to the target connected cluster, and the roles that all
/// matching ones grant there.
async fn cluster_access(
    authorizer: &Authorizer,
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
    let rbac = authorizer.rbac.snapshot().await.ok()?;
    let access = rbac.cluster_access(principal, cluster)?.to_owned();
    Some((access, rbac.cluster_roles(principal, cluster)))
}
