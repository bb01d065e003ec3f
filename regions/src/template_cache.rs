//! The cached templates, with their digests and an index from each template to its tenant clusters.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hanse_api::kinds::KindName;
use hanse_api::resources::rollout::{RolloutStatus, is_paused};
use hanse_api::resources::virtual_cluster_instance::template_name;
use hanse_api::resources::{VirtualClusterInstance, VirtualClusterTemplate};
use hanse_controller::{KindCache, ObjectRef, RawObject};
use hanse_template::TemplateError;
use hanse_template::update::{Digests, Target};

/// A cached template.
#[derive(Clone, Debug)]
pub struct CachedTemplate {
    /// Revision of the template's last change.
    pub revision: i64,
    /// The template.
    pub object: Arc<VirtualClusterTemplate>,
    /// Digests of its content.
    pub digests: Arc<Digests>,
}

impl CachedTemplate {
    /// Returns the content that `pattern` selects.
    ///
    /// # Errors
    ///
    /// Returns an error if the pattern is invalid or matches no version.
    pub fn target(&self, pattern: &str) -> Result<Target<'_>, TemplateError> {
        Target::find(&self.object.spec, &self.digests, pattern)
    }

    /// Returns the rollout of the current content, if it has started.
    pub fn rollout(&self) -> Option<&RolloutStatus> {
        let rollout = self.object.status.rollout.as_ref();
        rollout.filter(|rollout| rollout.revision == self.digests.revision)
    }

    /// Returns true if the rollout lets every tenant cluster update.
    pub fn is_released(&self) -> bool {
        self.rollout().is_some_and(|rollout| rollout.released) && !is_paused(&self.object.metadata)
    }
}

/// Cache of templates.
#[derive(Debug, Default)]
pub struct TemplateCache {
    objects: KindCache<VirtualClusterTemplate>,
    templates: BTreeMap<String, CachedTemplate>,
    tenants: BTreeMap<String, BTreeSet<ObjectRef>>,
    template_of: BTreeMap<ObjectRef, String>,
}

impl TemplateCache {
    /// Returns the template called `name`.
    pub fn get(&self, name: &str) -> Option<&CachedTemplate> {
        self.templates.get(name)
    }

    /// Iterates over all templates, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &CachedTemplate)> {
        self.templates.iter()
    }

    /// Returns true if the template exists but this version cannot decode it.
    pub fn is_unreadable(&self, name: &str) -> bool {
        self.objects.is_unreadable(&ObjectRef::cluster_scoped(name))
    }

    /// Iterates over the tenant clusters that refer to the template called `name`, which need not exist.
    pub fn tenants_of(&self, name: &str) -> impl Iterator<Item = &ObjectRef> {
        self.tenants.get(name).into_iter().flatten()
    }

    pub(crate) fn object_refs(&self) -> Vec<ObjectRef> {
        self.objects.object_refs()
    }

    /// Inserts or updates a template. Returns true if that concerns all of its tenant clusters, and not only a batch.
    pub(crate) fn put(&mut self, kind: KindName, raw: &RawObject) -> bool {
        let before = self.templates.remove(&raw.object_ref.name);
        self.objects.put(kind, raw);
        let Some(cached) = self.objects.get(&raw.object_ref) else {
            return true;
        };
        let unchanged = before.filter(|before| before.object.spec == cached.object.spec);
        let digests = unchanged.as_ref().map(|before| Arc::clone(&before.digests));
        let template = CachedTemplate {
            revision: cached.revision,
            object: Arc::clone(&cached.object),
            digests: digests.unwrap_or_else(|| Arc::new(Digests::of(&cached.object.spec))),
        };
        let concerns_all = unchanged.is_none_or(|before| template.is_released() && !before.is_released());
        self.templates.insert(raw.object_ref.name.clone(), template);
        concerns_all
    }

    pub(crate) fn delete(&mut self, object_ref: &ObjectRef) {
        self.objects.delete(object_ref);
        self.templates.remove(&object_ref.name);
    }

    /// Records the template that a tenant cluster refers to. `tenant` is `None` if it was deleted.
    pub(crate) fn index(&mut self, object_ref: &ObjectRef, tenant: Option<&VirtualClusterInstance>) {
        let name = tenant.and_then(template_name);
        if self.template_of.get(object_ref).map(String::as_str) == name {
            return;
        }
        if let Some(old) = self.template_of.remove(object_ref)
            && let Some(tenants) = self.tenants.get_mut(&old)
        {
            tenants.remove(object_ref);
            if tenants.is_empty() {
                self.tenants.remove(&old);
            }
        }
        if let Some(name) = name {
            self.template_of.insert(object_ref.clone(), name.to_owned());
            let tenants = self.tenants.entry(name.to_owned()).or_default();
            tenants.insert(object_ref.clone());
        }
    }
}
