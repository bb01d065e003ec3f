//! The `residency` controller: reports on each project that is bound to regions whether all of its data is there.
//! It moves nothing. The controllers that choose hosts and store groups do.

use std::collections::BTreeSet;

use async_trait::async_trait;
use hanse_api::access::Project;
use hanse_api::fleet::residency::{CONDITION_RESIDENCY, Residency};
use hanse_api::fleet::store_group::StoreGroup;
use hanse_api::fleet::{Cluster, Server, TenantStore};
use hanse_api::meta::Condition;
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::services::Snapshot;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::{Conditions, Timestamp, kinds};
use hanse_controller::{
    Cache, Handlers, KindCache, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome, key_of,
};

use crate::space_cache;

/// Maximum number of objects that the condition names.
const MAX_NAMED: usize = 3;

/// The locations of the projects' data. A change of a cluster-scoped object can affect every project.
#[derive(Debug, Default)]
pub(crate) struct Locations {
    projects: KindCache<Project>,
    groups: KindCache<StoreGroup>,
    servers: KindCache<Server>,
    stores: KindCache<TenantStore>,
    retained: KindCache<TenantStore>,
    snapshots: KindCache<Snapshot>,
    /// Region of each connected cluster.
    clusters: KindCache<String>,
    /// Host of each space.
    spaces: KindCache<String>,
}

impl Cache for Locations {
    type Change = ObjectRef;

    fn handlers(&self) -> Handlers<Self> {
        let of_project = |key: ObjectRef| ObjectRef::new(project_namespace(&key.name), "");
        Handlers::<Self>::default()
            .store(kinds::PROJECTS, |c| &mut c.projects, of_project)
            .store(kinds::STORE_GROUPS, |c| &mut c.groups, |key| key)
            .store(kinds::SERVERS, |c| &mut c.servers, |key| key)
            .store(kinds::TENANT_STORES, |c| &mut c.stores, |key| key)
            .store(kinds::RETAINED_STORES, |c| &mut c.retained, |key| key)
            .store(kinds::SNAPSHOTS, |c| &mut c.snapshots, |key| key)
            .on(kinds::CLUSTERS, |c, delta| {
                let region = |cluster: &Cluster| cluster.spec.region.clone();
                c.clusters.summarize(delta, region).then(|| delta.key.clone())
            })
            .on(kinds::SPACE_INSTANCES, |c, delta| {
                let host = |space: &VirtualClusterInstance| space_cache::host(space).unwrap_or_default().to_owned();
                c.spaces.summarize(delta, host).then(|| delta.key.clone())
            })
    }
}

/// Returns the names of the objects in `namespace` that do not fit, or cannot be decoded.
fn misfits<'a, T>(objects: &'a KindCache<T>, namespace: &str, fits: impl Fn(&T) -> bool) -> Vec<&'a str> {
    let keys = objects.refs_in(namespace).chain(objects.unreadable_in(namespace));
    let keys = keys.filter(|key| !objects.object(key).is_some_and(&fits));
    keys.map(|key| key.name.as_str()).collect()
}

impl Locations {
    fn condition(&self, namespace: &str, residency: &Residency) -> Condition {
        let region_of = |name: &str| Some(self.servers.get_by_name(name)?.object.spec.region.as_str());
        let groups = self.groups.objects().filter(|g| residency.allows_group(g, region_of));
        let groups = BTreeSet::from_iter(groups.map(|group| group.status.id));
        let is_stored = |store: &TenantStore| store.spec.group_ids().all(|id| groups.contains(&id));
        let is_hosted = |host: &str| {
            let region = self.clusters.get_by_name(host);
            host.is_empty() || region.is_some_and(|region| residency.allows_region(&region.object))
        };
        let is_filed = |Snapshot { status, .. }: &Snapshot| {
            let has_file = status.file.is_some() || (status.attempts > 0 && !status.phase.is_finished());
            !has_file || (status.bucket.is_none() && residency.allows_region(&status.region))
        };

        let stores = misfits(&self.stores, namespace, is_stored);
        let hosts = misfits(&self.stores, namespace, |store| {
            store.spec.hosts().all(|host| is_hosted(host.cluster))
        });
        let spaces = misfits(&self.spaces, namespace, |host| is_hosted(host));
        let deleted = misfits(&self.retained, namespace, is_stored);
        let snapshots = misfits(&self.snapshots, namespace, is_filed);
        let checks = [
            (stores, "stores", "`hanse get` shows the state of each move"),
            (hosts, "control planes", "`hanse get` shows the state of each move"),
            (spaces, "spaces", "delete them, and create them again"),
            (deleted, "deleted tenant clusters", "undelete or purge them"),
            (snapshots, "snapshots", "take new ones, and delete these"),
        ];

        let regions = residency.regions.join(", ");
        let Some((mut names, what, remedy)) = checks.into_iter().find(|(names, ..)| !names.is_empty()) else {
            return Condition::yes(CONDITION_RESIDENCY, "InRegions", format!("its data is in {regions}"));
        };

        let count = names.len();
        names.truncate(MAX_NAMED);
        let names = names.join(", ");
        let message = format!("{what} outside {regions}: {count}, such as {names}; {remedy}");
        Condition::no(CONDITION_RESIDENCY, "DataElsewhere", message)
    }
}

/// Reconciler of the condition `ResidencySatisfied`.
#[derive(Debug)]
pub(crate) struct ResidencyStatus;

#[async_trait]
impl Reconciler for ResidencyStatus {
    type Cache = Locations;
    /// Name of the project.
    type Key = String;
    /// The changed project, and the revision that it replaces.
    type Step = (Box<Project>, i64);

    const NAME: &'static str = "residency";

    fn affected_keys(&self, cache: &Locations, change: &ObjectRef) -> Vec<String> {
        let Some(name) = project_of_namespace(&change.namespace) else {
            return self.keys(cache);
        };
        let project = cache.projects.get_by_name(name);
        Vec::from_iter(project.and_then(|project| key_with_work(&project.object)))
    }

    fn keys(&self, cache: &Locations) -> Vec<String> {
        cache.projects.objects().filter_map(key_with_work).collect()
    }

    fn plan(&self, cache: &Locations, name: &String, now: Timestamp) -> Plan<Self::Step> {
        let Some(cached) = cache.projects.get_by_name(name) else {
            return Plan::converged();
        };

        let mut project = Project::clone(&cached.object);
        let conditions = &mut project.status.conditions;
        if project.spec.residency.is_bound() {
            let condition = cache.condition(&project_namespace(name), &project.spec.residency);
            conditions.set(condition, project.metadata.generation, now);
        } else {
            conditions.unset(CONDITION_RESIDENCY);
        }

        if project.status == cached.object.status {
            return Plan::converged();
        }
        Plan::one("the location of its data changed", (Box::new(project), cached.revision))
    }

    async fn step(&self, ctx: &StepCtx, step: &Self::Step) -> Result<StepOutcome, StepError> {
        ctx.update(key_of(&*step.0), &step.0, step.1).await
    }
}

fn key_with_work(project: &Project) -> Option<String> {
    let has_work = project.spec.residency.is_bound() || project.status.conditions.find(CONDITION_RESIDENCY).is_some();
    has_work.then(|| project.metadata.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_controller::Delta;
    use serde_json::json;

    #[test]
    fn condition_names_whatever_is_outside_the_regions() {
        let regions = vec!["eu".to_owned()];
        let residency = Residency { regions };
        let stores = kinds::TENANT_STORES;
        let group = json!({ "spec": { "region": "eu" }, "status": { "id": 2 } }).to_string();
        for (kind, fields, expected) in [
            (stores, json!({ "group": 2 }), "its data is in eu"),
            (stores, json!({ "migration": { "target": 2 } }), "stores"),
            (stores, json!({ "group": 2, "migration": { "target": 1 } }), "stores"),
            (stores, json!({ "group": 2, "cluster": "us" }), "control planes"),
            (kinds::RETAINED_STORES, json!({}), "deleted"),
            (kinds::SNAPSHOTS, json!({ "file": {} }), "snapshots"),
            (kinds::SNAPSHOTS, json!({ "file": {}, "region": "eu" }), "its data"),
        ] {
            let mut cache = Locations::default();
            let key = ObjectRef::cluster_scoped("local");
            let part = if kind == kinds::SNAPSHOTS { "status" } else { "spec" };
            let object = json!({ part: fields }).to_string();
            cache.apply(&Delta::put(kinds::STORE_GROUPS, key, group.clone(), 1));
            cache.apply(&Delta::put(kind, ObjectRef::new("p-a", "x"), object, 2));
            let message = cache.condition("p-a", &residency).message;
            assert!(message.starts_with(expected), "{fields}: {message}");
            assert!(cache.condition("p-b", &residency).is_true());
        }
    }

    #[test]
    fn space_counts_only_once_it_is_placed() {
        let regions = vec!["eu".to_owned()];
        let residency = Residency { regions };
        let mut cache = Locations::default();
        for (revision, scheduled, is_satisfied) in [(1, "False", true), (2, "True", false)] {
            let status = json!({ "conditions": [{ "type": "Scheduled", "status": scheduled }] });
            let space = json!({ "spec": { "clusterRef": { "cluster": "us" } }, "status": status }).to_string();
            let key = ObjectRef::new("p-a", "x");
            cache.apply(&Delta::put(kinds::SPACE_INSTANCES, key, space, revision));
            assert_eq!(cache.condition("p-a", &residency).is_true(), is_satisfied);
        }
    }
}
