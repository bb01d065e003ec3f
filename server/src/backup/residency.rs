//! Finds the projects and tenant clusters whose data is bound to regions, in this server's replica.

use hanse_api::access::Project;
use hanse_api::fleet::TenantStore;
use hanse_api::kinds::{PROJECTS, RETAINED_STORES, TENANT_STORES};
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::tenants::DeletedProject;
use hanse_consensus::GroupId;
use hanse_state::objects::{ObjectError, Objects};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The projects that are bound to regions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Bindings {
    /// Namespaces of the projects that are bound, or cannot be decoded. Deleted projects count until their purge.
    namespaces: BTreeSet<String>,
}

impl Bindings {
    pub(super) async fn read(objects: &Objects) -> Result<Self, ObjectError> {
        let mut namespaces = BTreeSet::new();
        for stored in objects.api_of::<Value>(&PROJECTS).local().list().await? {
            if !hanse_api::json::decode::<Project>(&stored.object).is_ok_and(is_free) {
                namespaces.insert(project_namespace(&stored.key.name));
            }
        }

        let is_bound = |record: &DeletedProject| !record.spec.project().is_ok_and(is_free);
        for record in objects.api().local().select(is_bound).await? {
            namespaces.insert(project_namespace(&record.key.name));
        }
        Ok(Self { namespaces })
    }

    /// Returns true if the project with `namespace` is bound.
    pub(super) fn is_bound(&self, namespace: &str) -> bool {
        self.namespaces.contains(namespace)
    }
}

fn is_free(project: Project) -> bool {
    !project.spec.residency.is_bound()
}

/// The tenant clusters that may have data in a store group, including deleted ones and those that are moving.
#[derive(Debug, Default)]
pub(super) struct GroupTenants {
    /// Those of bound projects, as `project/name`.
    pub(super) bound: Vec<String>,
    /// The others by ID, each with its namespace.
    pub(super) unbound: BTreeMap<String, String>,
}

impl GroupTenants {
    pub(super) async fn read(objects: &Objects, group: GroupId) -> Result<Self, ObjectError> {
        let bindings = Box::pin(Bindings::read(objects)).await?;

        let mut tenants = Self::default();
        for kind in [TENANT_STORES, RETAINED_STORES] {
            let is_here = |store: &TenantStore| store.spec.group_ids().any(|id| id == group.0);
            let stores = objects.api_of::<TenantStore>(&kind).local();
            for store in stores.select(is_here).await? {
                let namespace = store.key.namespace;
                if bindings.is_bound(&namespace) {
                    let project = project_of_namespace(&namespace).unwrap_or_default();
                    tenants.bound.push(format!("{project}/{}", store.key.name));
                } else {
                    tenants.unbound.insert(store.object.spec.tenant, namespace);
                }
            }
        }
        Ok(tenants)
    }
}
