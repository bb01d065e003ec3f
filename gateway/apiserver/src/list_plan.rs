//! A plan for a filtered list, which reads only some namespaces and objects instead of the whole collection.

use crate::backend::Backend;
use hanse_api::kinds::KindName;
use hanse_api::status::ApiResult;
use hanse_state::objects::{List, ObjectKey, Page, StoredObject};
use std::collections::BTreeMap;

/// Maximum number of individually read objects per page.
const BATCH_SIZE: usize = 100;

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
pub struct ListPlan {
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

impl ListPlan {
    /// Plans a list at `revision` that reads all of `namespaces`, and the `objects` with the given namespaces and
    /// names. `page` gives the page size and the starting point.
    pub fn new(
        kind: &'static KindName,
        revision: i64,
        page: &Page,
        namespaces: impl IntoIterator<Item = String>,
        objects: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let mut ranges = BTreeMap::new();
        for ns in namespaces {
            ranges.insert(sort_key(&ns, ""), Range::Namespace(ns, None));
        }
        for (ns, name) in objects {
            if !ranges.contains_key(&sort_key(&ns, "")) {
                ranges.insert(sort_key(&ns, &name), Range::Object(ns, name));
            }
        }

        let mut plan = Self {
            kind,
            revision,
            limit: page.limit,
            ranges,
        };
        if let Some((ns, name)) = &page.after {
            plan.resume_after(ns, name);
        }
        plan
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
    pub(crate) async fn next(&mut self, backend: &Backend) -> ApiResult<List> {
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
    ) -> ApiResult<Vec<StoredObject>> {
        let page = Page {
            limit: self.limit,
            after: after.map(|name| (ns.clone(), name)),
            revision: self.revision,
            local: true,
        };
        let list = backend.objects.list(self.kind, Some(&ns), page).await?;

        self.ranges.pop_first();
        if list.more
            && let Some(last) = list.items.last()
        {
            let rest = Range::Namespace(ns.clone(), Some(last.name.clone()));
            self.ranges.insert(sort_key(&ns, &last.name), rest);
        }
        Ok(list.items)
    }

    async fn read_objects(&mut self, backend: &Backend) -> ApiResult<Vec<StoredObject>> {
        let mut items = Vec::new();
        while items.len() < BATCH_SIZE
            && let Some(range) = self.ranges.first_entry()
            && let Range::Object(ns, name) = range.get()
        {
            let key = ObjectKey::new(self.kind, ns.as_str(), name.as_str());
            range.remove();
            let stored = backend.objects.get_at(&key, self.revision).await;
            items.extend(stored?);
        }
        Ok(items)
    }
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
