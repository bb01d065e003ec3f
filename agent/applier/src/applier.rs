//! Keeps sets of objects, and prunes the others of their scope.

use crate::entry::{Entry, Goal};
use crate::error::ApplyError;
use hanse_api::tenants::config::objects::ObjectId;
use hanse_k8s::{ApiClient, Resource};
use std::collections::BTreeMap;

/// Maximum number of objects of a [`Scope`] that one pass reads in addition to the desired ones.
const MAX_SURPLUS: usize = 2000;

/// The objects of one kind that belong to a feature.
pub struct Scope<'a> {
    /// API group and version of the kind.
    pub api_version: &'a str,
    /// Name of the kind.
    pub kind: &'a str,
    /// `None` for a kind that has no namespaces.
    pub namespace: Option<&'a str>,
    /// Label selector, escaped for a query.
    pub selector: &'a str,
}

/// An object that needs no request until its entry changes.
#[derive(Default)]
struct Settled {
    /// Digest of the entry, if there was one.
    digest: Option<u64>,
    /// Resource version of the object. Empty if it is unknown, or the object is gone.
    version: String,
    is_removed: bool,
}

/// Brings sets of objects to their goals, and remembers those that have reached them. A new one checks every object.
pub struct Applier {
    api: ApiClient,
    /// The objects that have reached their goals, by path.
    settled: BTreeMap<String, Settled>,
}

impl Applier {
    /// Returns an applier that has not settled any object yet.
    pub fn new(api: &ApiClient) -> Self {
        Self {
            api: api.clone(),
            settled: BTreeMap::new(),
        }
    }

    /// Enforces `entry`, unless its object is known to have reached that goal.
    pub async fn keep(&mut self, entry: &Entry) -> Result<(), ApplyError> {
        let digest = Some(entry.digest());
        if self
            .settled
            .get(&entry.path)
            .is_some_and(|settled| settled.digest == digest)
        {
            return Ok(());
        }

        // A request that fails may still have had its effect.
        self.forget(&entry.path);
        let version = entry.enforce(&self.api).await?;
        self.settle(entry, version.unwrap_or_default());
        Ok(())
    }

    fn settle(&mut self, entry: &Entry, version: String) {
        let settled = Settled {
            digest: Some(entry.digest()),
            version,
            is_removed: matches!(entry.goal, Goal::Absent(_)),
        };
        self.settled.insert(entry.path.clone(), settled);
    }

    /// Keeps `entries` in their order, and returns the first failure. One that fails does not hold up the others.
    pub async fn keep_all(&mut self, entries: &[Entry]) -> Result<(), ApplyError> {
        let mut outcome = Ok(());
        for entry in entries {
            outcome = outcome.and(self.keep(entry).await);
        }
        outcome
    }

    /// Like [`Self::keep_all`], but first deletes all other objects of `scope`.
    pub async fn keep_only(&mut self, scope: &Scope<'_>, entries: &[Entry]) -> Result<(), ApplyError> {
        let pruned = self.prune(scope, entries).await;
        self.keep_all(entries).await.and(pruned)
    }

    async fn prune(&mut self, scope: &Scope<'_>, entries: &[Entry]) -> Result<(), ApplyError> {
        let resource = Resource::well_known(scope.api_version, scope.kind, scope.namespace.is_some());
        let selected = format!(
            "{}?labelSelector={}",
            resource.collection(scope.namespace),
            scope.selector
        );

        // The cluster's users can label any objects, so only their metadata is read.
        let listed = self.api.list(&selected, entries.len() + MAX_SURPLUS).await;
        let listed = listed.map_err(|error| ApplyError::named("list", format!("the {} objects", scope.kind), error))?;

        let desired: BTreeMap<&str, &Entry> = entries.iter().map(|entry| (entry.path.as_str(), entry)).collect();
        let mut outcome = Ok(());
        for object in listed {
            let id = ObjectId {
                api_version: scope.api_version.to_owned(),
                kind: scope.kind.to_owned(),
                namespace: scope.namespace.unwrap_or("default").to_owned(),
                name: object.name,
            };
            let removal = Entry::removal(&resource, id, object.uid);
            match desired.get(removal.path.as_str()) {
                None => outcome = outcome.and(removal.enforce(&self.api).await.map(drop)),
                // The list has shown that it exists.
                Some(entry) if entry.goal == Goal::Exists => self.settle(entry, object.resource_version),
                Some(_) => {}
            }
        }
        outcome
    }

    /// Returns true if the object at `path` has not changed since it was kept or accepted.
    pub fn is_settled(&self, path: &str) -> bool {
        self.settled.contains_key(path)
    }

    /// Accepts the object at `path` as it is at the resource version `version`.
    pub fn accept(&mut self, path: String, version: String) {
        let settled = Settled {
            version,
            ..Settled::default()
        };
        self.settled.insert(path, settled);
    }

    /// Handles an event of a watch, in which a deleted object has no `version`. Returns true if a settled object has
    /// changed, and so must be kept again.
    pub fn observe(&mut self, path: &str, version: Option<&str>) -> bool {
        let settled = self.settled.get(path);
        let has_drifted = settled.is_some_and(|settled| version != Some(settled.version.as_str()));
        if has_drifted {
            self.forget(path);
        }
        has_drifted
    }

    /// Has the object at `path` checked again when it is next kept.
    pub fn forget(&mut self, path: &str) {
        self.settled.remove(path);
    }

    /// Has all objects checked again, apart from the removed ones. A feature without watches calls this periodically.
    pub fn resync(&mut self) {
        self.settled.retain(|_, settled| settled.is_removed);
    }
}
