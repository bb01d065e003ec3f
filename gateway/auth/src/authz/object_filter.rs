//! Filters lists and watches by permission. Lists are planned from the subject index, so that only the candidates are
//! read (docs/design/management-api.md#filtered-lists-and-watches).

use super::Authorizer;
use super::roles::{RoleCache, tenant_of_snapshot};
use async_trait::async_trait;
use hanse_api::access::{Action, Membership, Principal, Project, ProjectRole, Role, Roles, Scope, Target, decide};
use hanse_api::kinds::{HANSE_GROUP, InProject, KindName, LOFT_GROUP, PROJECTS};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::status::ApiResult;
use hanse_apiserver::authorization::{AccessControl, Fallback, ObjectFilter};
use hanse_apiserver::kind::Kind;
use hanse_apiserver::list_plan::ListPlan;
use hanse_apiserver::object;
use hanse_apiserver::request_info::RequestInfo;
use hanse_state::objects::{Page, StoredObject};
use serde_json::Value;

/// Maximum number of attempts to get consistent results from both indexes.
const MAX_ATTEMPTS: usize = 3;

/// Placeholder name that no object can have.
const PLACEHOLDER_NAME: &str = "?";

/// Returns true if roles alone may allow getting objects in `namespace`, even if only some by name.
fn roles_may_grant(kind: &dyn Kind, principal: &Principal, namespace: Option<&str>, roles: &Roles) -> bool {
    // Ignore the scope here: it is applied later, and may name single objects.
    let unscoped = Principal {
        scope: Scope::default(),
        ..principal.clone()
    };
    let by_name = |role: &Role| role.rules.iter().any(|rule| !rule.resource_names.is_empty());
    let custom = |role: &ProjectRole| matches!(role, ProjectRole::Custom(role) if by_name(role));
    allows_get(&unscoped, kind.names(), namespace, PLACEHOLDER_NAME, roles)
        || roles.management.iter().any(by_name)
        || roles.project.roles.iter().any(custom)
}

type ObjectNames = std::collections::BTreeSet<crate::subject_index::NamespacedName>;

/// Returns a revision at which both indexes are valid, the projects that name the caller, and the objects that do.
/// `exact_revision` is the required revision, or 0 for any that is at least `min_revision`.
fn query_indexes(
    authorizer: &Authorizer,
    kind: &KindName,
    principal: &Principal,
    exact_revision: i64,
    min_revision: i64,
) -> Option<(i64, ObjectNames, ObjectNames)> {
    for _ in 0..MAX_ATTEMPTS {
        let projects = authorizer.subject_index.lookup(&PROJECTS, principal)?;
        let objects = authorizer.subject_index.lookup(kind, principal)?;
        let revision = match exact_revision {
            0 => projects.valid_to.min(objects.valid_to),
            exact_revision => exact_revision,
        };
        let covers = |from: i64, to: i64| (from..=to).contains(&revision);
        if revision >= min_revision
            && covers(projects.valid_from, projects.valid_to)
            && covers(objects.valid_from, objects.valid_to)
        {
            return Some((revision, projects.objects, objects.objects));
        }
    }
    None
}

/// Returns true if a caller who may not list all objects of `kind` gets the visible ones. Kubernetes' own kinds and the
/// storage group deny such a list, as their clients expect.
fn has_filtered_lists(kind: &KindName) -> bool {
    *kind == PROJECTS || kind.traits.project != InProject::No && [LOFT_GROUP, HANSE_GROUP].contains(&kind.group)
}

/// Returns the treatment of a denied request for objects of `kind`.
async fn fallback(authorizer: &Authorizer, principal: &Principal, kind: &dyn Kind, info: &RequestInfo) -> Fallback {
    if principal.scope.proxy_only || !info.subresource.is_empty() || !has_filtered_lists(kind.names()) {
        return Fallback::Forbidden;
    }
    let is_collection = info.name.is_empty() && matches!(info.verb.as_str(), "list" | "watch");
    if info.namespace.is_empty() {
        return if is_collection {
            Fallback::Filtered
        } else {
            Fallback::Forbidden
        };
    }
    let roles = authorizer.roles_in(principal, &info.namespace).await;
    match (is_collection, info.verb.as_str()) {
        _ if !roles.project.is_member() => Fallback::Forbidden,
        (true, _) => Fallback::Filtered,
        (false, "get") => Fallback::NotFound,
        (false, _) => Fallback::Forbidden,
    }
}

#[async_trait]
impl AccessControl for Authorizer {
    async fn authorize(&self, principal: &Principal, verbs: &[&str], target: &Target<'_>) -> ApiResult<()> {
        Self::authorize(self, principal, verbs, target).await
    }

    async fn fallback(&self, principal: &Principal, kind: &dyn Kind, info: &RequestInfo) -> Fallback {
        fallback(self, principal, kind, info).await
    }

    fn object_filter<'a>(&'a self, principal: &'a Principal) -> Box<dyn ObjectFilter + 'a> {
        Box::new(RoleCache::new(self, principal))
    }

    fn granting_kind(&self, kind: &dyn Kind) -> Option<&'static KindName> {
        (kind.stored_as() != &PROJECTS).then_some(&PROJECTS)
    }

    async fn grants_same_permissions(&self, principal: &Principal, old: &StoredObject, new: &StoredObject) -> bool {
        membership_in(self, principal, old).await == membership_in(self, principal, new).await
    }
}

/// Returns the roles that this version of a project grants to `principal`.
async fn membership_in(authorizer: &Authorizer, principal: &Principal, project: &StoredObject) -> Option<Membership> {
    let object: Project = hanse_api::json::from_slice(&project.value).ok()?;
    Some(authorizer.membership(principal, &project.name, &object.spec).await)
}

/// Returns true if `roles` allow getting the object `name`.
fn allows_get(principal: &Principal, kind: &KindName, namespace: Option<&str>, name: &str, roles: &Roles) -> bool {
    let target = Target::Resource {
        group: kind.group,
        resource: kind.plural,
        subresource: None,
        namespace,
        name: Some(name),
    };
    decide(principal, &Action { verb: "get" }, &target, roles).allowed
}

#[async_trait]
impl ObjectFilter for RoleCache<'_> {
    async fn may_get(&mut self, kind: &dyn Kind, object: &Value) -> bool {
        let namespace = object::meta_str(object, "namespace");
        let name = object::name(object);
        let project = if *kind.names() == PROJECTS {
            Some(name)
        } else {
            project_of_namespace(namespace)
        };
        let Some(project) = project.filter(|_| has_filtered_lists(kind.names())) else {
            return false;
        };

        let tenant = tenant_of_snapshot(self.authorizer, kind.names(), object).await;
        let granting = if kind.names().namespaced {
            Some(tenant.as_ref().unwrap_or(object))
        } else {
            None
        };
        let roles = self.for_object(Some(project), granting).await;

        let namespace = Some(namespace).filter(|namespace| !namespace.is_empty());
        allows_get(self.principal, kind.names(), namespace, name, &roles)
    }

    async fn may_see_version(&mut self, kind: &dyn Kind, stored: &StoredObject, object: &Value) -> bool {
        if kind.stored_as() != &PROJECTS {
            return self.may_get(kind, object).await;
        }
        // A project is authorized by the members in this version of it.
        let roles = Roles {
            management: self.management().await,
            project: membership_in(self.authorizer, self.principal, stored)
                .await
                .unwrap_or_default(),
            ..Roles::default()
        };
        allows_get(self.principal, &PROJECTS, None, &stored.name, &roles)
    }

    async fn plan_list(
        &mut self,
        kind: &dyn Kind,
        namespace: Option<&str>,
        page: &Page,
    ) -> ApiResult<Option<ListPlan>> {
        let plan = plan_from_index(self, kind, namespace, page).await?;
        let index = &self.authorizer.subject_index;
        match plan {
            Some(_) => index.indexed_lists.inc(),
            None => index.scanned_lists.inc(),
        }
        Ok(plan)
    }
}

/// Plans a list from the subject index. Returns `None` if a full scan is needed.
async fn plan_from_index(
    roles: &mut RoleCache<'_>,
    kind: &dyn Kind,
    namespace: Option<&str>,
    page: &Page,
) -> ApiResult<Option<ListPlan>> {
    let authorizer = roles.authorizer;
    let principal = roles.principal;
    let global_roles = roles.for_object(None, None).await;
    let stored_as = kind.stored_as();
    if stored_as != kind.names() || roles_may_grant(kind, principal, None, &global_roles) {
        return Ok(None);
    }

    // A linearizable list must include every acknowledged write, but the indexes follow only the local replica.
    let min_revision = match (page.revision, page.local) {
        (0, false) => authorizer.objects.revision().await?,
        (revision, _) => revision,
    };
    let Some((revision, projects, mut objects)) =
        query_indexes(authorizer, stored_as, principal, page.revision, min_revision)
    else {
        return Ok(None);
    };

    let is_selected = |ns: &str| namespace.is_none_or(|selected| selected == ns);
    let mut namespaces = Vec::new();
    for (_, project) in projects {
        let ns = project_namespace(&project);
        if stored_as.namespaced && is_selected(&ns) {
            let roles = roles.for_object(Some(&project), None).await;
            if roles_may_grant(kind, principal, Some(&ns), &roles) {
                namespaces.push(ns);
            }
        }
    }

    objects.retain(|(ns, _)| is_selected(ns));
    Ok(Some(ListPlan::new(stored_as, revision, page, namespaces, objects)))
}
