//! The cached apps and their instances, with indexes by destination and by the cluster that has work to do.

use std::collections::BTreeSet;

use hanse_api::Timestamp;
use hanse_api::apps::app_instance::DestinationKind;
use hanse_api::apps::protocol::MAX_TASKS;
use hanse_api::apps::{App, AppInstance};
use hanse_api::fleet::intent::AppTask;
use hanse_controller::{Delta, Index, KindCache, ObjectRef};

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
    by_destination: Index<DestinationKey>,
    /// The operations, ordered by cluster and by the time of their request.
    operations: Index<(String, Timestamp)>,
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
    /// Applies the delta of an instance.
    pub(crate) fn apply(&mut self, delta: &Delta) -> AppChange {
        self.instances.apply(delta);
        let key = &delta.key;
        let instance = self.instances.object(&delta.key);
        let operation = instance.and_then(|instance| instance.status.operation.as_ref());
        let position = operation.map(|operation| (operation.cluster.clone(), operation.request_time));
        let positions = self.operations.set(key, position);

        AppChange::Instance {
            key: key.clone(),
            destination: self.by_destination.set(key, instance.and_then(destination_key)).pop(),
            clusters: positions.into_iter().map(|(cluster, _)| cluster).collect(),
        }
    }

    /// Iterates over the instances that have this destination.
    pub fn installed_in<'a>(&'a self, destination: &'a DestinationKey) -> impl Iterator<Item = &'a ObjectRef> {
        self.by_destination.get(destination).iter()
    }

    /// Returns the tasks that the agent of `cluster` is to run now: the oldest ones, and only one per destination, so
    /// that two helm processes never work on one release.
    pub fn tasks(&self, cluster: &str) -> Vec<AppTask> {
        let keys = self.operations.starting_at((cluster.to_owned(), Timestamp::default()));
        let operations = keys.filter_map(|key| {
            let instance = self.instances.object(key)?;
            Some((key, instance.status.operation.as_ref()?, destination_key(instance)?))
        });

        let mut tasks = Vec::<AppTask>::new();
        let mut busy = BTreeSet::new();
        for (key, operation, destination) in operations {
            if operation.cluster != cluster || tasks.len() == MAX_TASKS {
                break;
            }
            let in_project = tasks.iter().filter(|task| task.namespace == key.namespace).count();
            if in_project < MAX_TASKS_PER_PROJECT && busy.insert(destination) {
                tasks.push(AppTask {
                    namespace: key.namespace.clone(),
                    name: key.name.clone(),
                    id: operation.id.clone(),
                });
            }
        }
        tasks
    }
}
