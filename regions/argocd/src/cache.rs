//! The parts of projects, clusters and registrations that the controller plans from.

use std::collections::BTreeMap;
use std::sync::Arc;

use hanse_api::access::{ObjectAccess, Subject};
use hanse_api::kinds::{ACCESS_KEYS, ARGOCD_REGISTRATIONS, CLUSTERS, KindName, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::project_of_namespace;
use hanse_api::resources::argocd::LABEL_IMPORT;
use hanse_api::resources::{Cluster, Project};
use hanse_controller::{Cache, KindCache, RawObject};
use serde_json::Value;

use crate::registration::Registration;

/// What the controller needs to know about a tenant cluster. Other changes cause no pass.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tenant {
    pub(crate) uid: String,
    /// True if it has [`LABEL_IMPORT`].
    pub(crate) is_imported: bool,
    pub(crate) is_ready: bool,
    /// Its owner, and everyone that it is shared with.
    pub(crate) subjects: Vec<Subject>,
}

/// Tenant clusters of one project, by name.
pub(crate) type Tenants = BTreeMap<String, Arc<Tenant>>;

impl Tenant {
    /// Returns `None` for a tenant cluster that is being deleted or cannot be decoded.
    fn decode(raw: &RawObject) -> Option<Self> {
        let object: Value = serde_json::from_slice(&raw.value).ok()?;
        let (metadata, access) = (&object["metadata"], ObjectAccess::from_object(&object));
        metadata["deletionTimestamp"].is_null().then_some(Self {
            uid: metadata["uid"].as_str()?.to_owned(),
            is_imported: metadata["labels"][LABEL_IMPORT] == "true",
            is_ready: object["status"]["phase"] == "Ready",
            subjects: Subject::in_object(&access),
        })
    }
}

/// The cache of [`crate::ArgoCd`]. A change is the name of the affected project.
#[derive(Debug, Default)]
pub struct ArgoCdCache {
    pub(crate) projects: KindCache<Project>,
    pub(crate) clusters: KindCache<Cluster>,
    pub(crate) registrations: KindCache<Registration>,
    pub(crate) tenants: BTreeMap<String, Tenants>,
}

impl ArgoCdCache {
    /// Returns the names of all projects, including deleted ones whose Secrets are not removed yet.
    pub(crate) fn project_names(&self) -> Vec<String> {
        let registered = self.registrations.iter();
        let registered = registered.map(|(_, cached)| &cached.object.spec.destination.project);
        let existing = self.projects.iter().map(|(key, _)| &key.name);
        existing.chain(registered).cloned().collect()
    }

    fn set_tenant(&mut self, raw: &RawObject, tenant: Option<Tenant>) -> Option<String> {
        let (project, name) = (project_of_namespace(&raw.object_ref.namespace)?, &raw.object_ref.name);
        let tenants = self.tenants.entry(project.to_owned()).or_default();
        let is_changed = tenants.get(name).map(Arc::as_ref) != tenant.as_ref();
        match tenant {
            Some(tenant) => tenants.insert(name.clone(), Arc::new(tenant)),
            None => tenants.remove(name),
        };
        if tenants.is_empty() {
            self.tenants.remove(project);
        }
        is_changed.then(|| project.to_owned())
    }

    /// Returns the project that a project, a registration or one of its keys belongs to.
    fn project_of(&self, kind: KindName, raw: &RawObject) -> Option<String> {
        let name = &raw.object_ref.name;
        let mut registrations = self.registrations.iter().map(|(_, cached)| cached);
        let registration = match kind {
            PROJECTS => return Some(name.clone()),
            ARGOCD_REGISTRATIONS => self.registrations.get_by_name(name),
            ACCESS_KEYS => registrations.find(|cached| cached.object.spec.keys.values().any(|key| key.name == *name)),
            _ => None,
        };
        Some(registration?.object.spec.destination.project.clone())
    }
}

impl Cache for ArgoCdCache {
    type Change = String;

    fn kinds(&self) -> Vec<KindName> {
        vec![
            PROJECTS,
            CLUSTERS,
            VIRTUAL_CLUSTER_INSTANCES,
            ARGOCD_REGISTRATIONS,
            ACCESS_KEYS,
        ]
    }

    fn on_list(&mut self, objects: &[(KindName, RawObject)]) -> Vec<String> {
        *self = Self::default();
        for (kind, raw) in objects.iter().filter(|(kind, _)| *kind != ACCESS_KEYS) {
            self.on_put(*kind, raw);
        }
        self.project_names()
    }

    fn on_put(&mut self, kind: KindName, raw: &RawObject) -> Vec<String> {
        match kind {
            VIRTUAL_CLUSTER_INSTANCES => return Vec::from_iter(self.set_tenant(raw, Tenant::decode(raw))),
            PROJECTS => self.projects.put(kind, raw),
            CLUSTERS => self.clusters.put(kind, raw),
            ARGOCD_REGISTRATIONS => self.registrations.put(kind, raw),
            _ => {}
        }
        Vec::from_iter(self.project_of(kind, raw))
    }

    fn on_delete(&mut self, kind: KindName, raw: &RawObject) -> Vec<String> {
        let project = self.project_of(kind, raw);
        match kind {
            VIRTUAL_CLUSTER_INSTANCES => return Vec::from_iter(self.set_tenant(raw, None)),
            PROJECTS => self.projects.delete(&raw.object_ref),
            CLUSTERS => {
                self.clusters.delete(&raw.object_ref);
                return self.project_names();
            }
            ARGOCD_REGISTRATIONS => self.registrations.delete(&raw.object_ref),
            _ => {}
        }
        Vec::from_iter(project)
    }
}
