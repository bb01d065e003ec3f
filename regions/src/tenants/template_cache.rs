//! The cached templates, with their digests and an index from each template to its tenant clusters.

use std::sync::Arc;

use hanse_api::tenants::rollout::RolloutStatus;
use hanse_api::tenants::virtual_cluster_instance::template_name;
use hanse_api::tenants::{VirtualClusterInstance, VirtualClusterTemplate};
use hanse_controller::{Delta, Index, KindCache, ObjectRef};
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
        self.rollout().is_some_and(|rollout| rollout.released) && !self.object.spec.rollout.paused
    }
}

/// Cache of templates.
#[derive(Debug, Default)]
pub struct TemplateCache {
    templates: KindCache<CachedTemplate>,
    tenants: Index<String>,
}

impl TemplateCache {
    /// Returns the template called `name`.
    pub fn get(&self, name: &str) -> Option<&CachedTemplate> {
        self.templates.object(&ObjectRef::cluster_scoped(name))
    }

    /// Iterates over all templates, ordered by name.
    pub fn iter(&self) -> impl Iterator<Item = (&String, &CachedTemplate)> {
        self.templates.iter().map(|(key, cached)| (&key.name, &*cached.object))
    }

    /// Returns true if the template exists but this version cannot decode it.
    pub fn is_unreadable(&self, name: &str) -> bool {
        self.templates.is_unreadable(&ObjectRef::cluster_scoped(name))
    }

    /// Iterates over the tenant clusters that refer to the template called `name`, which need not exist.
    pub fn tenants_of(&self, name: &str) -> impl Iterator<Item = &ObjectRef> {
        self.tenants.get(name).iter()
    }

    /// Applies the delta of a template. Returns true if that concerns all of its tenant clusters, and not only a batch.
    pub(crate) fn apply(&mut self, delta: &Delta) -> bool {
        let mut unchanged = self.get(&delta.key.name).cloned();
        self.templates.apply_with(delta, |object: Arc<VirtualClusterTemplate>| {
            unchanged.take_if(|before| before.object.spec != object.spec);
            let digests = unchanged.as_ref().map(|before| Arc::clone(&before.digests));
            CachedTemplate {
                revision: delta.revision,
                digests: digests.unwrap_or_else(|| Arc::new(Digests::of(&object.spec))),
                object,
            }
        });
        let both = unchanged.zip(self.get(&delta.key.name));
        both.is_none_or(|(before, after)| after.is_released() && !before.is_released())
    }

    /// Records the template that a tenant cluster refers to. `tenant` is `None` if it was deleted.
    pub(crate) fn index(&mut self, object_ref: &ObjectRef, tenant: Option<&VirtualClusterInstance>) {
        self.tenants
            .set(object_ref, tenant.and_then(template_name).map(str::to_owned));
    }
}
