//! Decides which copies each file of the built-in storage needs, from the objects that it belongs to.

use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::fleet::backup_schedule::{BACKUP_SCHEDULE_NAME, BackupSchedule};
use hanse_api::fleet::{StoreGroup, TenantStore};
use hanse_api::kinds::{PROJECTS, RETAINED_STORES, TENANT_STORES};
use hanse_api::name::project_namespace;
use hanse_api::services::Snapshot;
use hanse_api::tenants::DeletedProject;
use hanse_state::objects::{ObjectError, Objects};
use hanse_storage::built_in::{Placement, Rule};
use hanse_storage::paths::Subject;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of servers that have a backup of the installation. Any one of their directories suffices for a restore.
const INSTALLATION_COPIES: usize = 3;
/// Number of servers that have any other file.
const COPIES: usize = 2;

/// The data that is bound to regions.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Bindings {
    /// Namespaces of the projects that are bound, or cannot be decoded. Deleted projects count until their purge.
    namespaces: BTreeSet<String>,
    /// IDs of the store groups that have data of those projects.
    group_ids: BTreeSet<u32>,
    /// All regional store groups by name, each with its region if it has such data.
    groups: BTreeMap<String, Option<String>>,
}

impl Bindings {
    pub(super) async fn read(objects: &Objects) -> Result<Self, ObjectError> {
        let mut bindings = Self::default();
        for stored in objects.api_of::<Value>(&PROJECTS).local().list().await? {
            if !hanse_api::json::decode::<Project>(&stored.object).is_ok_and(is_free) {
                bindings.namespaces.insert(project_namespace(&stored.key.name));
            }
        }
        let is_bound = |record: &DeletedProject| !record.spec.project().is_ok_and(is_free);
        for record in objects.api().local().select(is_bound).await? {
            bindings.namespaces.insert(project_namespace(&record.key.name));
        }

        for namespace in &bindings.namespaces {
            for store in stores_in(objects, namespace).await? {
                bindings.group_ids.extend(store.spec.group_ids());
            }
        }

        let is_regional = |group: &StoreGroup| group.spec.is_regional();
        for group in objects.api().local().select(is_regional).await? {
            let has_bound_data = bindings.group_ids.contains(&group.status.id);
            let region = has_bound_data.then(|| group.spec.region.clone());
            bindings.groups.insert(group.key.name, region);
        }
        Ok(bindings)
    }
}

fn is_free(project: Project) -> bool {
    !project.spec.residency.is_bound()
}

/// Returns the stores of a project's tenant clusters, including the deleted ones.
async fn stores_in(objects: &Objects, namespace: &str) -> Result<Vec<TenantStore>, ObjectError> {
    let mut stores = Vec::new();
    for kind in [TENANT_STORES, RETAINED_STORES] {
        let api = objects.api_of::<TenantStore>(&kind).within(namespace).local();
        for stored in api.select(|_| true).await? {
            stores.push(stored.object);
        }
    }
    Ok(stores)
}

/// Returns the region of the regional store group `name`, if it has data of a project that is bound to regions.
pub(crate) async fn bound_region(objects: &Objects, name: &str) -> Result<Option<String>, ObjectError> {
    let mut bindings = Box::pin(Bindings::read(objects)).await?;
    Ok(bindings.groups.remove(name).flatten())
}

/// The snapshots of one project.
#[derive(Debug, Default)]
struct ProjectSnapshots {
    /// Each by its UID, with the region that it must not leave.
    regions: BTreeMap<String, Option<String>>,
    has_undecodable: bool,
}

impl ProjectSnapshots {
    async fn read(objects: &Objects, namespace: &str, bindings: &Bindings) -> Result<Self, ObjectError> {
        let mut in_bound_group = BTreeSet::new();
        if !bindings.group_ids.is_empty() {
            for store in stores_in(objects, namespace).await? {
                if store.spec.group_ids().any(|id| bindings.group_ids.contains(&id)) {
                    in_bound_group.insert(store.spec.tenant);
                }
            }
        }

        let is_project_bound = bindings.namespaces.contains(namespace);
        let mut found = Self::default();
        let snapshots = objects.api::<Snapshot>().within(namespace).local();
        let scan = snapshots.scan(|snapshot| {
            let Ok(snapshot) = snapshot else {
                found.has_undecodable = true;
                return Ok(());
            };

            // One without a region belongs to the installation. The project's condition asks for its deletion.
            let is_bound = is_project_bound || in_bound_group.contains(&snapshot.spec.tenant_uid);
            let region = Some(snapshot.status.region.clone()).filter(|region| is_bound && !region.is_empty());
            found.regions.insert(snapshot.metadata.uid.clone(), region);
            Ok(())
        });
        scan.await?;
        Ok(found)
    }
}

/// What the rules for some files depend on.
#[derive(Debug, Default)]
struct Owners {
    bindings: Bindings,
    /// By namespace.
    snapshots: BTreeMap<String, ProjectSnapshots>,
    /// The period that backups cover. Without a schedule, none expires.
    retention: Option<Duration>,
}

impl Owners {
    fn rule(&self, path: &str, now: Timestamp) -> Rule {
        let keep = |copies, region| Rule::Keep(Placement { copies, region });
        match Subject::of(path) {
            Some(Subject::InstallationBackup) => keep(INSTALLATION_COPIES, None),
            Some(Subject::GroupBackup { group, time, region }) => {
                // No leader applies the retention of a group that was deleted.
                let current = self.bindings.groups.get(group);
                if current.is_none() && self.retention.is_some_and(|period| now.since(time) > period) {
                    return Rule::Delete;
                }

                // The region in its name still holds after the project has left the group.
                keep(COPIES, region.map(str::to_owned).or(current.cloned().flatten()))
            }
            Some(Subject::Snapshot { namespace, uid }) => {
                let Some(snapshots) = self.snapshots.get(namespace) else {
                    return Rule::Ignore;
                };
                match snapshots.regions.get(uid) {
                    Some(region) => keep(COPIES, region.clone()),
                    None if snapshots.has_undecodable => Rule::Ignore,
                    None => Rule::Delete,
                }
            }
            None => Rule::Ignore,
        }
    }
}

/// Returns the rule for each of `paths`, by this server's replica.
pub(crate) async fn read(objects: &Objects, paths: &[String], now: Timestamp) -> Result<Vec<Rule>, ObjectError> {
    let schedules = objects.api::<BackupSchedule>().local();
    let schedule = schedules.get_readable(BACKUP_SCHEDULE_NAME).await?;
    let retention_days = schedule.map(|schedule| u64::from(schedule.spec.retention_days));
    let mut owners = Owners {
        bindings: Box::pin(Bindings::read(objects)).await?,
        snapshots: BTreeMap::new(),
        retention: retention_days.map(|days| Duration::from_secs(days * 86_400)),
    };

    for path in paths {
        if let Some(Subject::Snapshot { namespace, .. }) = Subject::of(path)
            && !owners.snapshots.contains_key(namespace)
        {
            let snapshots = Box::pin(ProjectSnapshots::read(objects, namespace, &owners.bindings)).await?;
            owners.snapshots.insert(namespace.to_owned(), snapshots);
        }
    }
    Ok(paths.iter().map(|path| owners.rule(path, now)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::kinds::{BACKUP_SCHEDULES, SNAPSHOTS, STORE_GROUPS};
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SystemRng;
    use hanse_base::supervisor::Supervisor;
    use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
    use hanse_state::objects::{ObjectKey, Op};
    use hanse_state::{GroupId, LocalStore, LocalStoreDeps};
    use serde_json::json;
    use std::sync::Arc;

    /// 2024-10-04.
    const NOW: Timestamp = Timestamp::from_millis(20_000 * 86_400_000);

    /// Returns a registry in which the bound project `bank` shares the group `eu-bank` with a tenant of `shop`.
    async fn objects() -> Objects {
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        };
        let objects = Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps).unwrap());

        let bound = json!({ "spec": { "residency": { "regions": ["eu"] } } });
        let group = |id: u32| json!({ "spec": { "region": "eu" }, "status": { "id": id } });
        let store = |tenant: &str, group: u32| json!({ "spec": { "tenant": tenant, "group": group } });
        let snapshot = |uid: &str, region: &str| {
            let status = json!({ "region": region });
            json!({ "metadata": { "uid": uid }, "spec": { "tenantUID": uid }, "status": status })
        };
        for (kind, namespace, name, object) in [
            (BACKUP_SCHEDULES, "", BACKUP_SCHEDULE_NAME, json!({ "spec": {} })),
            (PROJECTS, "", "bank", bound),
            (PROJECTS, "", "shop", json!({ "spec": {} })),
            (STORE_GROUPS, "", "eu-bank", group(5)),
            (STORE_GROUPS, "", "eu-free", group(6)),
            (RETAINED_STORES, "p-bank", "vault", store("vault", 5)),
            (TENANT_STORES, "p-shop", "near", store("near", 5)),
            (TENANT_STORES, "p-shop", "web", store("web", 6)),
            (SNAPSHOTS, "p-bank", "purged", snapshot("purged", "eu")),
            (SNAPSHOTS, "p-bank", "early", snapshot("early", "")),
            (SNAPSHOTS, "p-shop", "near", snapshot("near", "eu")),
            (SNAPSHOTS, "p-shop", "web", snapshot("web", "eu")),
            (SNAPSHOTS, "p-odd", "damaged", json!({ "spec": { "tenant": 1 } })),
        ] {
            let create = Op::put(ObjectKey::new(&kind, namespace, name), &object, None).unwrap();
            objects.commit(vec![create]).await.unwrap();
        }
        objects
    }

    #[tokio::test]
    async fn bound_data_stays_in_its_region_and_only_files_without_a_subject_are_deleted() {
        let objects = objects().await;
        let keep = |copies, region: Option<&str>| {
            let region = region.map(str::to_owned);
            Rule::Keep(Placement { copies, region })
        };
        for (path, expected) in [
            ("backups/20200101T000000Z-a.age", keep(3, None)),
            ("store-groups/eu-free/20200101T000000Z-a.age", keep(2, None)),
            ("store-groups/eu-bank/20241003T000000Z-a.age", keep(2, Some("eu"))),
            ("store-groups/eu-free/20241003T000000Z-a-e-u.json", keep(2, Some("e-u"))),
            ("store-groups/gone/20241003T000000Z-a-eu.age", keep(2, Some("eu"))),
            ("store-groups/gone/20240901T000000Z-a.age", Rule::Delete),
            ("snapshots/p-bank/purged/a.age", keep(2, Some("eu"))),
            ("snapshots/p-bank/early/a.age", keep(2, None)),
            ("snapshots/p-shop/near/a.age", keep(2, Some("eu"))),
            ("snapshots/p-shop/web/a.age", keep(2, None)),
            ("snapshots/p-shop/deleted/a.age", Rule::Delete),
            ("snapshots/p-odd/unknown/a.age", Rule::Ignore),
            ("notes.txt", Rule::Ignore),
        ] {
            let rules = read(&objects, &[path.to_owned()], NOW).await.unwrap();
            assert_eq!(rules, [expected], "{path}");
        }
    }
}
