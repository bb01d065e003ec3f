//! The cached spaces and their templates, with indexes by UID and by host.

use std::collections::BTreeSet;

use hanse_api::access::Project;
use hanse_api::fleet::intent::{Adoption, DeletionPolicy, SpaceIntent};
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::SharedConfig;
use hanse_api::tenants::space::{INITIALIZED, bundle, has_condition};
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_controller::{Delta, Index, KindCache, ObjectRef};

use crate::tenants::conditions::SCHEDULED;
use crate::tenants::template_cache::TemplateCache;

/// Cache of spaces.
#[derive(Debug, Default)]
pub struct SpaceCache {
    /// Spaces.
    pub instances: KindCache<VirtualClusterInstance>,
    /// Their templates.
    pub templates: TemplateCache,
    /// The digest of each space's objects, and its parsed definition, which is held so that no plan has to parse YAML.
    derived: KindCache<(String, SharedConfig)>,
    by_uid: Index<String>,
    by_host: Index<String>,
    /// The spaces without a host.
    pub(crate) unplaced: BTreeSet<ObjectRef>,
}

/// Returns the connected cluster on which a space has been placed.
pub(crate) fn host(space: &VirtualClusterInstance) -> Option<&str> {
    has_condition(space, SCHEDULED).then_some(&space.spec.cluster_ref.cluster)
}

/// Returns the adoption of `space` for its agent. One that has not completed is undone, whatever its policy.
fn adoption(space: &VirtualClusterInstance) -> Option<Box<Adoption>> {
    let mut adoption = space.spec.adoption.clone()?;
    if !has_condition(space, INITIALIZED) {
        adoption.deletion_policy = DeletionPolicy::Release;
    }
    Some(adoption)
}

impl SpaceCache {
    /// Applies the delta of a space. Returns its current or else its previous host, which is empty if it had none.
    pub(crate) fn apply(&mut self, delta: &Delta) -> String {
        self.instances.apply(delta);
        let key = &delta.key;
        let space = self.instances.object(&delta.key);
        self.templates.index(key, space);
        self.by_uid.set(key, space.map(|space| space.metadata.uid.clone()));
        if space.is_some_and(|space| host(space).is_none()) {
            self.unplaced.insert(key.clone());
        } else {
            self.unplaced.remove(key);
        }

        let mut hosts = self.by_host.set(key, space.and_then(host).map(str::to_owned));
        self.derived
            .apply_with(delta, |space| (bundle(&space).digest(), delta.config()));
        hosts.pop().unwrap_or_default()
    }

    /// Returns the space with this UID.
    pub fn by_uid(&self, uid: &str) -> Option<&VirtualClusterInstance> {
        self.instances.object(self.by_uid.get(uid).first()?)
    }

    /// Iterates over the spaces that have been placed on `cluster`.
    pub fn hosted_by(&self, cluster: &str) -> impl Iterator<Item = &ObjectRef> {
        self.by_host.get(cluster).iter()
    }

    /// Returns the connected clusters that host spaces of `project`.
    pub(crate) fn hosts_of_project(&self, project: &str) -> Vec<String> {
        let is_in_project = |key: &ObjectRef| project_of_namespace(&key.namespace) == Some(project);
        let has_project = |host: &&String| self.hosted_by(host).any(is_in_project);
        self.by_host.values().filter(has_project).cloned().collect()
    }

    /// Returns the desired state of the spaces on `cluster`.
    pub(crate) fn intents(&self, projects: &KindCache<Project>, cluster: &str) -> Vec<SpaceIntent> {
        let spaces = self.hosted_by(cluster).filter_map(|key| self.instances.get(key));
        spaces.map(|space| self.intent(projects, &space.object)).collect()
    }

    /// Returns the desired state of a cached space.
    pub(crate) fn intent(&self, projects: &KindCache<Project>, space: &VirtualClusterInstance) -> SpaceIntent {
        let meta = &space.metadata;
        let reserved = &space.status.reserved_quota;
        let project_name = meta.namespace.as_deref().and_then(project_of_namespace);
        let project = project_name.and_then(|name| projects.get_by_name(name));
        let quota = match project {
            Some(project) => {
                let limited = project.object.spec.quotas.compute_limits().names().into_iter();
                limited
                    .map(|name| (name.clone(), reserved.get(&name).copied().unwrap_or_default()))
                    .collect()
            }
            None => reserved.clone(),
        };

        let derived = self
            .by_uid
            .get(&meta.uid)
            .first()
            .and_then(|key| self.derived.object(key));
        SpaceIntent {
            space: meta.uid.clone(),
            project: project_name.unwrap_or_default().to_owned(),
            namespace: space.spec.cluster_ref.namespace.clone(),
            adoption: adoption(space),
            labels: definition(space).metadata.labels.clone(),
            annotations: definition(space).metadata.annotations.clone(),
            quota,
            objects_digest: derived.map(|(digest, _)| digest.clone()).unwrap_or_default(),
            sleeping: space.status.is_asleep(),
            deleting: meta.deletion_timestamp.is_some(),
        }
    }
}
