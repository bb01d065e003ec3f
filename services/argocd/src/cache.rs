//! The parts of projects, clusters and registrations that the controller plans from.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hanse_api::access::{Project, Subject};
use hanse_api::fleet::Cluster;
use hanse_api::kinds::{ACCESS_KEYS, ARGOCD_REGISTRATIONS, CLUSTERS, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::services::argocd::LABEL_IMPORT;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::{Phase, access};
use hanse_api::{Conditions as _, Timestamp};
use hanse_controller::{Cache, Handlers, KindCache, ObjectRef};

use crate::registration::Registration;

/// What the controller needs to know about a tenant cluster. Other changes cause no pass.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tenant {
    name: String,
    is_deleted: bool,
    pub(crate) uid: String,
    /// True if it has [`LABEL_IMPORT`].
    pub(crate) is_imported: bool,
    pub(crate) is_ready: bool,
    /// Time since which it is ready, if it has ever been woken.
    pub(crate) resumed: Option<Timestamp>,
    /// Its owner, and everyone that it is shared with.
    pub(crate) subjects: Vec<Subject>,
}

/// Tenant clusters of one project, by name.
pub(crate) type Tenants = BTreeMap<String, Arc<Tenant>>;

impl Tenant {
    fn new(vci: &VirtualClusterInstance) -> Self {
        let meta = &vci.metadata;
        let status = &vci.status;
        let ready = status.sleep.last_wake.as_ref().and(status.conditions.met("Ready"));
        Self {
            name: meta.name.clone(),
            is_deleted: meta.deletion_timestamp.is_some(),
            uid: meta.uid.clone(),
            is_imported: meta.labels.get(LABEL_IMPORT).is_some_and(|value| value == "true"),
            is_ready: status.phase == Phase::Ready,
            resumed: ready.map(|condition| condition.last_transition_time),
            subjects: Subject::in_object(&access(vci)),
        }
    }
}

/// The cache of [`crate::ArgoCd`]. A change is the name of the affected project.
#[derive(Debug, Default)]
pub struct ArgoCdCache {
    pub(crate) projects: KindCache<Project>,
    pub(crate) clusters: KindCache<Cluster>,
    pub(crate) registrations: KindCache<Registration>,
    tenants: KindCache<Tenant>,
}

impl ArgoCdCache {
    /// Returns the names of all projects, including deleted ones whose Secrets are not removed yet.
    pub(crate) fn project_names(&self) -> Vec<String> {
        let registered = self.registrations.iter();
        let registered = registered.map(|(_, cached)| &cached.object.spec.destination.project);
        let existing = self.projects.iter().map(|(key, _)| &key.name);
        existing.chain(registered).cloned().collect()
    }

    /// Returns a tenant cluster, unless it is being deleted.
    pub(crate) fn tenant(&self, project: &str, name: &str) -> Option<&Tenant> {
        let tenant = self.tenants.object(&ObjectRef::new(project_namespace(project), name));
        tenant.filter(|tenant| !tenant.is_deleted)
    }

    /// Returns the names of the tenant clusters of a project that cannot be decoded.
    pub(crate) fn unreadable(&self, project: &str) -> BTreeSet<String> {
        let keys = self.tenants.unreadable_in(&project_namespace(project));
        keys.map(|key| key.name.clone()).collect()
    }

    /// Returns the tenant clusters of a project that are to be registered.
    pub(crate) fn imported(&self, project: &str) -> Tenants {
        let all = self.tenants.of_namespace(&project_namespace(project));
        all.filter(|cached| cached.object.is_imported && !cached.object.is_deleted)
            .map(|cached| (cached.object.name.clone(), Arc::clone(&cached.object)))
            .collect()
    }
}

impl Cache for ArgoCdCache {
    type Change = String;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .store(PROJECTS, |c| &mut c.projects, |key| key.name)
            .on(CLUSTERS, |c, delta| {
                c.clusters.apply(delta);
                if delta.is_deleted {
                    c.project_names()
                } else {
                    Vec::new()
                }
            })
            .on(VIRTUAL_CLUSTER_INSTANCES, |c, delta| {
                let project = project_of_namespace(&delta.key.namespace)?;
                c.tenants.summarize(delta, Tenant::new).then(|| project.to_owned())
            })
            .on(ARGOCD_REGISTRATIONS, |c, delta| {
                let before = c.registrations.apply(delta);
                Some(delta.object().or(before)?.spec.destination.project.clone())
            })
            .on(ACCESS_KEYS, |c, delta| {
                let has_key = |one: &&Registration| one.spec.keys.values().any(|key| key.name == delta.key.name);
                let registration = c.registrations.objects().find(has_key)?;
                Some(registration.spec.destination.project.clone())
            })
    }
}
