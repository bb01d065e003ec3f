//! The cached apps and their instances, with indexes by destination and by the cluster that has work to do.

use std::collections::{BTreeMap, BTreeSet};

use hanse_api::Timestamp;
use hanse_api::apps::protocol::MAX_TASKS;
use hanse_api::intent::AppTask;
use hanse_api::kinds::APP_INSTANCES;
use hanse_api::resources::app_instance::DestinationKind;
use hanse_api::resources::{App, AppInstance};
use hanse_controller::{KindCache, ObjectRef, RawObject};

/// Maximum number of one project's tasks in an intent, so that its slow charts do not block other projects.
const MAX_TASKS_PER_PROJECT: usize = MAX_TASKS - 1;

/// A tenant cluster, a space or a connected cluster.
pub type DestinationKey = (DestinationKind, ObjectRef);

/// A change of an app or an instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppChange {
    /// An app of the catalog.
    Catalog(String),
    /// An instance.
    Instance {
        /// Its namespace and name.
        key: ObjectRef,
        /// Its destination.
        destination: Option<DestinationKey>,
        /// The clusters of its previous and its current operation.
        clusters: Vec<String>,
    },
}

impl AppChange {
    /// Returns the clusters whose tasks may have changed.
    pub fn clusters(&self) -> Vec<String> {
        match self {
            Self::Catalog(_) => Vec::new(),
            Self::Instance { clusters, .. } => clusters.clone(),
        }
    }
}

/// Cached apps and instances.
#[derive(Debug, Default)]
pub struct AppCache {
    /// The catalog.
    pub catalog: KindCache<App>,
    /// The instances.
    pub instances: KindCache<AppInstance>,
    by_destination: BTreeSet<(DestinationKey, ObjectRef)>,
    /// The operations, ordered by cluster and by the time of their request.
    operations: BTreeMap<(String, Timestamp, ObjectRef), (String, DestinationKey)>,
}

/// Returns the destination of `instance`.
pub fn destination_key(instance: &AppInstance) -> Option<DestinationKey> {
    let (kind, destination) = instance.spec.destination.get()?;
    let namespace = instance
        .metadata
        .namespace
        .as_deref()
        .filter(|_| kind.names().namespaced);
    Some((kind, ObjectRef::new(namespace.unwrap_or_default(), &destination.name)))
}

impl AppCache {
    /// Stores the instance `key`, or removes it if `raw` is `None`.
    pub(crate) fn set_instance(&mut self, key: &ObjectRef, raw: Option<&RawObject>) -> AppChange {
        let mut clusters = Vec::new();
        let before = self.index(key, false, &mut clusters);
        match raw {
            Some(raw) => self.instances.put(APP_INSTANCES, raw),
            None => self.instances.delete(key),
        }
        let destination = self.index(key, true, &mut clusters).or(before);
        AppChange::Instance {
            key: key.clone(),
            destination,
            clusters,
        }
    }

    /// Adds an instance to the indexes or removes it, and returns its destination.
    fn index(&mut self, key: &ObjectRef, add: bool, clusters: &mut Vec<String>) -> Option<DestinationKey> {
        let instance = &self.instances.get(key)?.object;
        let destination = destination_key(instance)?;
        let entry = (destination.clone(), key.clone());
        match add {
            true => self.by_destination.insert(entry),
            false => self.by_destination.remove(&entry),
        };
        if let Some(operation) = &instance.status.operation {
            clusters.push(operation.cluster.clone());
            let position = (operation.cluster.clone(), operation.request_time, key.clone());
            match add {
                true => self
                    .operations
                    .insert(position, (operation.id.clone(), destination.clone())),
                false => self.operations.remove(&position),
            };
        }
        Some(destination)
    }

    /// Iterates over the instances that have this destination.
    pub fn installed_in<'a>(&'a self, destination: &'a DestinationKey) -> impl Iterator<Item = &'a ObjectRef> {
        let following = self.by_destination.range((destination.clone(), ObjectRef::default())..);
        following
            .take_while(move |(other, _)| other == destination)
            .map(|(_, key)| key)
    }

    /// Returns the tasks that the agent of `cluster` is to run now: the oldest ones, and only one per destination, so
    /// that two helm processes never work on one release.
    pub fn tasks(&self, cluster: &str) -> Vec<AppTask> {
        let first = (cluster.to_owned(), Timestamp::default(), ObjectRef::default());
        let (mut tasks, mut busy) = (Vec::<AppTask>::new(), BTreeSet::new());
        for ((host, _, key), (id, destination)) in self.operations.range(first..) {
            if host != cluster || tasks.len() == MAX_TASKS {
                break;
            }
            let in_project = tasks.iter().filter(|task| task.namespace == key.namespace).count();
            if in_project < MAX_TASKS_PER_PROJECT && busy.insert(destination) {
                tasks.push(AppTask {
                    namespace: key.namespace.clone(),
                    name: key.name.clone(),
                    id: id.clone(),
                });
            }
        }
        tasks
    }
}
