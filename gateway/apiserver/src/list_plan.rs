//! Plans a filtered list from the subject index, so that only the candidates are read instead of the whole collection.

use super::backend::{Backend, registry_error};
use crate::authz::RoleCache;
use crate::kinds::Kind;
use hanse_api::access::{Action, Principal, ProjectRole, Role, Roles, Scope, Target, decide};
use hanse_api::kinds::{KindName, PROJECTS};
use hanse_api::name::project_namespace;
use hanse_api::status::Status;
use hanse_state::objects::{List, ObjectKey, Page, StoredObject};
use std::collections::BTreeMap;

/// Maximum number of individually read objects per page.
const BATCH_SIZE: usize = 100;
/// Maximum number of attempts to get consistent results from both indexes.
const MAX_ATTEMPTS: usize = 3;
/// Placeholder name that no object can have.
const PLACEHOLDER_NAME: &str = "?";

/// A range of a collection to read.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Range {
    /// All objects in a namespace, optionally after a given name.
    Namespace(String, Option<String>),
    /// One object.
    Object(String, String),
}

/// The ranges that contain every object that the caller may see. Nothing else is read.
#[derive(Debug)]
pub(crate) struct ListPlan {
    kind: &'static KindName,
    /// Revision of the list.
    revision: i64,
    /// Maximum number of objects per page.
    limit: i64,
    ranges: BTreeMap<String, Range>,
}

/// Returns a sort key that matches the store's key order.
fn sort_key(namespace: &str, name: &str) -> String {
    format!("{namespace}/{name}")
}

/// Returns true if roles alone may allow getting objects in `namespace`, even if only some by name.
fn roles_may_grant(kind: &dyn Kind, principal: &Principal, namespace: Option<&str>, roles: &Roles) -> bool {
    // Ignore the scope here: it is applied later, and may name single objects.
    let unscoped = Principal {
        scope: Scope::default(),
        ..principal.clone()
    };
    let names = kind.names();
    let target = Target::Resource {
        group: names.group,
        resource: names.plural,
        subresource: None,
        namespace,
        name: Some(PLACEHOLDER_NAME),
    };
    let by_name = |role: &Role| role.rules.iter().any(|rule| !rule.resource_names.is_empty());
    let custom = |role: &ProjectRole| matches!(role, ProjectRole::Custom(role) if by_name(role));
    decide(&unscoped, &Action { verb: "get" }, &target, roles).allowed
        || roles.management.iter().any(by_name)
        || roles.project.roles.iter().any(custom)
}

impl ListPlan {
    /// Plans the list for the principal of `roles`. `page` gives the revision and the starting point. Returns `None` if
    /// a full scan is needed.
    pub(crate) async fn build(
        backend: &Backend,
        kind: &'static dyn Kind,
        namespace: Option<&str>,
        roles: &mut RoleCache<'_>,
        page: &Page,
    ) -> Result<Option<Self>, Box<Status>> {
        let principal = roles.principal();
        let global_roles = roles.for_object(None, None).await;
        let stored_as = kind.stored_as();
        if stored_as != kind.names() || roles_may_grant(kind, principal, None, &global_roles) {
            return Ok(None);
        }
        // A linearizable list must include every acknowledged write, but the indexes follow only the local replica.
        let min_revision = match (page.revision, page.local) {
            (0, false) => backend.objects.revision().await.map_err(|e| registry_error(&e))?,
            (revision, _) => revision,
        };
        let Some((revision, projects, objects)) =
            query_indexes(backend, stored_as, principal, page.revision, min_revision)
        else {
            return Ok(None);
        };
        let mut plan = Self {
            kind: stored_as,
            revision,
            limit: page.limit,
            ranges: BTreeMap::new(),
        };
        if stored_as.namespaced {
            for (_, project) in projects {
                let ns = project_namespace(&project);
                if namespace.is_none_or(|selected| selected == ns) {
                    let roles = roles.for_object(Some(&project), None).await;
                    if roles_may_grant(kind, principal, Some(&ns), &roles) {
                        plan.ranges.insert(sort_key(&ns, ""), Range::Namespace(ns, None));
                    }
                }
            }
        }
        for (ns, name) in objects {
            let is_selected = namespace.is_none_or(|selected| selected == ns);
            if is_selected && !plan.ranges.contains_key(&sort_key(&ns, "")) {
                plan.ranges.insert(sort_key(&ns, &name), Range::Object(ns, name));
            }
        }
        if let Some((ns, name)) = &page.after {
            plan.resume_after(ns, name);
        }
        Ok(Some(plan))
    }

    fn resume_after(&mut self, namespace: &str, name: &str) {
        let whole_namespace = self.ranges.remove(&sort_key(namespace, ""));
        let rest = self.ranges.split_off(&sort_key(namespace, name));
        self.ranges = rest;
        self.ranges.remove(&sort_key(namespace, name));
        if let Some(Range::Namespace(ns, _)) = whole_namespace.filter(|_| !namespace.is_empty()) {
            let remainder = Range::Namespace(ns, Some(name.to_owned()));
            self.ranges.insert(sort_key(namespace, name), remainder);
        }
    }

    /// Reads the next page. `more` is true if ranges remain, even though they may be empty.
    pub(crate) async fn next(&mut self, backend: &Backend) -> Result<List, Box<Status>> {
        let items = match self.ranges.first_key_value().map(|(_, range)| range.clone()) {
            Some(Range::Namespace(ns, after)) => self.read_namespace(backend, ns, after).await?,
            Some(Range::Object(..)) => self.read_objects(backend).await?,
            None => Vec::new(),
        };
        Ok(List {
            items,
            revision: self.revision,
            more: !self.ranges.is_empty(),
            remaining: 0,
        })
    }

    async fn read_namespace(
        &mut self,
        backend: &Backend,
        ns: String,
        after: Option<String>,
    ) -> Result<Vec<StoredObject>, Box<Status>> {
        let page = Page {
            limit: self.limit,
            after: after.map(|name| (ns.clone(), name)),
            revision: self.revision,
            local: true,
        };
        let list = backend.objects.list(self.kind, Some(&ns), page).await;
        let list = list.map_err(|e| registry_error(&e))?;
        self.ranges.pop_first();
        if let Some(last) = list.items.last().filter(|_| list.more) {
            let rest = Range::Namespace(ns.clone(), Some(last.name.clone()));
            self.ranges.insert(sort_key(&ns, &last.name), rest);
        }
        Ok(list.items)
    }

    async fn read_objects(&mut self, backend: &Backend) -> Result<Vec<StoredObject>, Box<Status>> {
        let mut items = Vec::new();
        while items.len() < BATCH_SIZE
            && let Some(range) = self.ranges.first_entry()
            && let Range::Object(ns, name) = range.get()
        {
            let key = ObjectKey::new(self.kind, ns.as_str(), name.as_str());
            range.remove();
            let stored = backend.objects.get_at(&key, self.revision).await;
            items.extend(stored.map_err(|e| registry_error(&e))?);
        }
        Ok(items)
    }
}

type ObjectNames = std::collections::BTreeSet<crate::named::NamespacedName>;

/// Returns a revision at which both indexes are valid, the projects that name the caller, and the objects that do.
/// `exact_revision` is the required revision, or 0 for any that is at least `min_revision`.
fn query_indexes(
    backend: &Backend,
    kind: &KindName,
    principal: &Principal,
    exact_revision: i64,
    min_revision: i64,
) -> Option<(i64, ObjectNames, ObjectNames)> {
    for _ in 0..MAX_ATTEMPTS {
        let projects = backend.subject_index.lookup(&PROJECTS, principal)?;
        let objects = backend.subject_index.lookup(kind, principal)?;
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

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;

    fn plan() -> ListPlan {
        let one = |ns: &str, name: &str| (sort_key(ns, name), Range::Object(ns.into(), name.into()));
        let whole_namespace = |ns: &str| (sort_key(ns, ""), Range::Namespace(ns.into(), None));
        let ranges = [
            one("p-a", "x"),
            one("p-a", "y"),
            whole_namespace("p-a-b"),
            one("p-c", "x"),
        ];
        ListPlan {
            kind: &VIRTUAL_CLUSTER_INSTANCES,
            revision: 1,
            limit: 10,
            ranges: ranges.into(),
        }
    }

    #[test]
    fn ranges_follow_store_order_and_resume_after_the_last_key() {
        let after = |ns: &str, name: &str| {
            let mut plan = plan();
            plan.resume_after(ns, name);
            plan.ranges.into_keys().collect::<Vec<_>>()
        };
        let all: Vec<String> = plan().ranges.into_keys().collect();
        // Byte order: the dash sorts before the slash.
        assert_eq!(all, ["p-a-b/", "p-a/x", "p-a/y", "p-c/x"]);
        assert_eq!(after("p-a-b", "m"), ["p-a-b/m", "p-a/x", "p-a/y", "p-c/x"]);
        assert_eq!(after("p-a", "x"), ["p-a/y", "p-c/x"]);
        assert_eq!(after("p-a", "xx"), ["p-a/y", "p-c/x"]);
        assert_eq!(after("p-c", "x"), [""; 0]);
    }
}
