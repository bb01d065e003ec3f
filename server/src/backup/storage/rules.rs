//! Decides which copies each file of the built-in storage needs, from the objects that it belongs to.

use crate::backup::residency::Bindings;
use hanse_api::Timestamp;
use hanse_api::fleet::StoreGroup;
use hanse_api::fleet::backup_schedule::{BACKUP_SCHEDULE_NAME, BackupSchedule};
use hanse_api::services::Snapshot;
use hanse_state::objects::{ObjectError, Objects};
use hanse_storage::built_in::{Placement, Rule};
use hanse_storage::paths::Subject;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of servers that have a backup of the installation. Any one of their directories suffices for a restore.
const INSTALLATION_COPIES: usize = 3;
/// Number of servers that have any other file.
const COPIES: usize = 2;

/// The snapshots of one project.
#[derive(Debug, Default)]
struct ProjectSnapshots {
    /// Each by its UID, with the region that it must not leave.
    regions: BTreeMap<String, Option<String>>,
    has_undecodable: bool,
}

impl ProjectSnapshots {
    async fn read(objects: &Objects, namespace: &str, bindings: &Bindings) -> Result<Self, ObjectError> {
        let is_bound = bindings.is_bound(namespace);
        let mut found = Self::default();
        let snapshots = objects.api::<Snapshot>().within(namespace).local();
        let scan = snapshots.scan(|snapshot| {
            let Ok(snapshot) = snapshot else {
                found.has_undecodable = true;
                return Ok(());
            };

            // One without a region belongs to the installation. The project's condition asks for its deletion.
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
    /// Names of the regional store groups.
    groups: BTreeSet<String>,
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
                let is_expired = self.retention.is_some_and(|period| now.since(time) > period);
                if is_expired && !self.groups.contains(group) {
                    return Rule::Delete;
                }

                // Only the name tells what is in the file. The tenants that the group has now do not.
                keep(COPIES, region.map(str::to_owned))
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

    let is_regional = |group: &StoreGroup| group.spec.is_regional();
    let groups = objects.api().local().select(is_regional).await?;
    let mut owners = Owners {
        groups: groups.into_iter().map(|group| group.key.name).collect(),
        snapshots: BTreeMap::new(),
        retention: retention_days.map(|days| Duration::from_secs(days * 86_400)),
    };

    let bindings = Box::pin(Bindings::read(objects)).await?;
    for path in paths {
        if let Some(Subject::Snapshot { namespace, .. }) = Subject::of(path)
            && !owners.snapshots.contains_key(namespace)
        {
            let snapshots = Box::pin(ProjectSnapshots::read(objects, namespace, &bindings)).await?;
            owners.snapshots.insert(namespace.to_owned(), snapshots);
        }
    }
    Ok(paths.iter().map(|path| owners.rule(path, now)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backup::residency::GroupTenants;
    use hanse_api::kinds::{BACKUP_SCHEDULES, PROJECTS, RETAINED_STORES, SNAPSHOTS, STORE_GROUPS, TENANT_STORES};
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
            ("store-groups/eu-bank/20241003T000000Z-a.age", keep(2, None)),
            ("store-groups/eu-bank/20241003T000000Z-a-eu.age", keep(2, Some("eu"))),
            ("store-groups/eu-free/20241003T000000Z-a-e-u.json", keep(2, Some("e-u"))),
            ("store-groups/gone/20241003T000000Z-a-eu.age", keep(2, Some("eu"))),
            ("store-groups/gone/20240901T000000Z-a.age", Rule::Delete),
            ("snapshots/p-bank/purged/a.age", keep(2, Some("eu"))),
            ("snapshots/p-bank/early/a.age", keep(2, None)),
            ("snapshots/p-shop/near/a.age", keep(2, None)),
            ("snapshots/p-shop/web/a.age", keep(2, None)),
            ("snapshots/p-shop/deleted/a.age", Rule::Delete),
            ("snapshots/p-odd/unknown/a.age", Rule::Ignore),
            ("notes.txt", Rule::Ignore),
        ] {
            let rules = read(&objects, &[path.to_owned()], NOW).await.unwrap();
            assert_eq!(rules, [expected], "{path}");
        }
    }

    #[tokio::test]
    async fn tenants_of_a_group_are_divided_by_the_binding_of_their_own_project() {
        let objects = objects().await;

        let shared = GroupTenants::read(&objects, GroupId(5)).await.unwrap();
        assert_eq!(shared.bound, ["bank/vault"]);
        assert_eq!(Vec::from_iter(shared.unbound.keys()), ["near"]);

        let free = GroupTenants::read(&objects, GroupId(6)).await.unwrap();
        assert!(free.bound.is_empty());
        assert_eq!(Vec::from_iter(free.unbound.keys()), ["web"]);
    }
}
