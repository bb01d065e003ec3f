//! The cached spaces and their templates, with indexes by UID and by host.

use std::collections::{BTreeMap, BTreeSet};

use hanse_api::intent::SpaceIntent;
use hanse_api::kinds::SPACE_INSTANCES;
use hanse_api::name::project_of_namespace;
use hanse_api::resources::virtual_cluster_instance::definition;
use hanse_api::resources::{Project, SpaceInstance};
use hanse_api::space::{bundle, has_condition};
use hanse_api::tenant_config::{SharedConfig, TenantConfig};
use hanse_controller::{KindCache, ObjectRef, RawObject};

use crate::conditions::SCHEDULED;
use crate::template_cache::TemplateCache;

/// Cache of spaces.
#[derive(Debug, Default)]
pub struct SpaceCache {
    /// Spaces.
    pub instances: KindCache<SpaceInstance>,
    /// Their templates.
    pub templates: TemplateCache,
    /// Each space and the digest of its objects, by UID.
    by_uid: BTreeMap<String, (ObjectRef, String)>,
    /// Holds the parsed definitions, so that no plan has to parse YAML.
    configs: BTreeMap<ObjectRef, SharedConfig>,
    by_host: BTreeMap<String, BTreeSet<ObjectRef>>,
}

/// Returns the connected cluster on which a space has been placed.
pub(crate) fn host(space: &SpaceInstance) -> Option<&str> {
    has_condition(space, SCHEDULED).then_some(&space.spec.cluster_ref.cluster)
}

impl SpaceCache {
    /// Inserts or updates a space. Returns its host, which is empty if it has none.
    pub(crate) fn put(&mut self, raw: &RawObject) -> String {
        let key = &raw.object_ref;
        let previous_host = self.delete(key);
        self.instances.put(SPACE_INSTANCES, raw);
        let Some(space) = self.instances.get(key).map(|cached| cached.object.as_ref()) else {
            return previous_host;
        };
        self.templates.index(key, Some(space));
        self.configs
            .insert(key.clone(), TenantConfig::shared(definition(space)));
        self.by_uid
            .insert(space.metadata.uid.clone(), (key.clone(), bundle(space).digest()));
        let Some(host) = host(space) else {
            return previous_host;
        };
        self.by_host.entry(host.to_owned()).or_default().insert(key.clone());
        host.to_owned()
    }

    /// Removes a space. Returns its host, which is empty if it had none.
    pub(crate) fn delete(&mut self, key: &ObjectRef) -> String {
        let removed = self.instances.get(key).cloned();
        self.instances.delete(key);
        self.templates.index(key, None);
        self.configs.remove(key);
        let Some(removed) = removed else {
            return String::new();
        };
        self.by_uid.remove(&removed.object.metadata.uid);
        let host = host(&removed.object).unwrap_or_default();
        if self
            .by_host
            .get_mut(host)
            .is_some_and(|keys| keys.remove(key) && keys.is_empty())
        {
            self.by_host.remove(host);
        }
        host.to_owned()
    }

    /// Returns the space with this UID.
    pub fn by_uid(&self, uid: &str) -> Option<&SpaceInstance> {
        Some(&self.instances.get(&self.by_uid.get(uid)?.0)?.object)
    }

    /// Iterates over the spaces that have been placed on `cluster`.
    pub fn hosted_by(&self, cluster: &str) -> impl Iterator<Item = &ObjectRef> {
        self.by_host.get(cluster).into_iter().flatten()
    }

    /// Returns the connected clusters that host spaces of `project`.
    pub(crate) fn hosts_of_project(&self, project: &str) -> Vec<String> {
        let is_in_project = |key: &ObjectRef| project_of_namespace(&key.namespace) == Some(project);
        let hosts = self.by_host.iter().filter(|(_, keys)| keys.iter().any(is_in_project));
        hosts.map(|(host, _)| host.clone()).collect()
    }

    /// Returns the desired state of the spaces on `cluster`.
    pub(crate) fn intents(&self, projects: &KindCache<Project>, cluster: &str) -> Vec<SpaceIntent> {
        let spaces = self.hosted_by(cluster).filter_map(|key| self.instances.get(key));
        spaces.map(|space| self.intent(projects, &space.object)).collect()
    }

    /// Returns the desired state of a cached space.
    pub(crate) fn intent(&self, projects: &KindCache<Project>, space: &SpaceInstance) -> SpaceIntent {
        let (meta, reserved) = (&space.metadata, &space.status.reserved_quota);
        let project = meta
            .namespace
            .as_deref()
            .and_then(project_of_namespace)
            .and_then(|name| projects.get_by_name(name));
        let quota = project.map_or_else(
            || reserved.clone(),
            |project| {
                let limited = project.object.spec.quotas.compute_limits().names().into_iter();
                limited
                    .map(|name| (name.clone(), reserved.get(&name).copied().unwrap_or_default()))
                    .collect()
            },
        );
        SpaceIntent {
            space: meta.uid.clone(),
            namespace: space.spec.cluster_ref.namespace.clone(),
            labels: definition(space).metadata.labels.clone(),
            annotations: definition(space).metadata.annotations.clone(),
            quota,
            objects_digest: self
                .by_uid
                .get(&meta.uid)
                .map(|(_, digest)| digest.clone())
                .unwrap_or_default(),
            sleeping: space.status.is_asleep(),
            deleting: meta.deletion_timestamp.is_some(),
        }
    }
}
