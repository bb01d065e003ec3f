//! Gives every key space exactly one owner after a restore, a recovery or a repair.
//!
//! Groups have no common point in time, so each may have stopped at another step of a migration. The newest complete
//! copy wins. A key space without one stays closed until it is restored, and is never served empty.

use hanse_api::fleet::store_group::{BUILT_IN_ID, StoreGroup, StoreGroupIds};
use hanse_api::fleet::{TenantStore, TenantStoreSpec};
use hanse_api::json;
use hanse_api::kinds::{KindName, RETAINED_STORES, STORE_GROUP_IDS, STORE_GROUPS, TENANT_STORES};
use hanse_base::BoxError;
use hanse_consensus::GroupId;
use hanse_state::backup::copies::{self, Part, SpaceCopy};
use hanse_state::backup::{BackupError, mark_restored};
use hanse_state::engine::{Reader, SharedEngine};
use hanse_state::keys::kind_prefix;
use hanse_state::pb::KeyValue;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// What has become of the regional groups, which neither a restore nor a recovery starts or changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RegionalData {
    /// They have no replicas, and wait for a repair.
    Lost,
    /// They may be running, or be repaired from a replica.
    Intact,
}

/// Returns the generation of a group, as the consensus layer counts it.
pub(crate) fn generation(group: &StoreGroup) -> u16 {
    u16::try_from(group.status.generation).unwrap_or(u16::MAX)
}

/// Reads objects with their rows. Undecodable ones are skipped, because only a running server can repair them.
fn read<K: DeserializeOwned>(view: &dyn Reader, kinds: &[KindName]) -> Result<Vec<(KeyValue, K)>, BackupError> {
    let mut objects = Vec::new();
    for kind in kinds {
        for row in copies::registry_rows(view, &kind_prefix(kind))? {
            match json::from_slice(&row.value) {
                Ok(object) => objects.push((row, object)),
                Err(error) => tracing::warn!(key = ?row.key, %error, "ignoring an object"),
            }
        }
    }
    Ok(objects)
}

fn tenant_stores(view: &dyn Reader) -> Result<Vec<(KeyValue, TenantStore)>, BackupError> {
    read(view, &[TENANT_STORES, RETAINED_STORES])
}

fn replace<K: Serialize + DeserializeOwned>(engine: &SharedEngine, mut row: KeyValue, new: &K) -> Result<(), BoxError> {
    row.value = serde_json::to_vec(&json::encode_over(&json::parse_stored(&row.value)?, new)?)?.into();
    Ok(copies::replace_registry_row(engine, &row)?)
}

/// Marks the keys of all tenant clusters in a restored store as compromised, because they may have been replaced after
/// the backup.
pub(super) fn expire_keys(engine: &SharedEngine) -> Result<(), BoxError> {
    for (row, mut store) in tenant_stores(engine.as_ref())? {
        let reason = "they were restored from a backup of the installation";
        store.spec.keys.mark_compromised(|_| Some(reason.to_owned()));
        replace(engine, row, &store)?;
    }
    engine.sync()?;
    Ok(())
}

/// Marks the regional groups in a restored store for their repair. One that was underway has lost its servers.
pub(super) fn await_repairs(engine: &SharedEngine) -> Result<(), BoxError> {
    for (row, mut group) in read::<StoreGroup>(engine.as_ref(), &[STORE_GROUPS])? {
        if group.spec.is_regional() && group.status.established {
            group.status.awaits_repair = true;
            group.status.repair = None;
            replace(engine, row, &group)?;
        }
    }
    engine.sync()?;
    Ok(())
}

/// Returns the store groups that can have data, apart from the built-in one.
pub(crate) fn store_groups(view: &dyn Reader) -> Result<Vec<StoreGroup>, BackupError> {
    let all = read::<StoreGroup>(view, &[STORE_GROUPS])?
        .into_iter()
        .map(|(_, group)| group);
    Ok(all
        .filter(|group| group.status.established && group.status.id > BUILT_IN_ID)
        .collect())
}

/// Returns the store groups that are on every server, with the built-in one and those that are being created.
pub(crate) fn multi_region_groups(view: &dyn Reader) -> Result<Vec<GroupId>, BackupError> {
    let mut ids = vec![GroupId::TENANTS];
    for (_, group) in read::<StoreGroup>(view, &[STORE_GROUPS])? {
        if !group.spec.is_regional() && group.status.id > BUILT_IN_ID {
            ids.push(GroupId(group.status.id));
        }
    }
    Ok(ids)
}

/// Returns the highest ID that a store group has had.
pub(crate) fn last_group_id(view: &dyn Reader) -> Result<GroupId, BackupError> {
    let records = read::<StoreGroupIds>(view, &[STORE_GROUP_IDS])?;
    Ok(GroupId(records.first().map_or(BUILT_IN_ID, |(_, ids)| ids.spec.last)))
}

/// Returns true if a key space that belongs in `groups` has left one replica in `view`, and not yet reached another.
pub(super) fn is_in_transit(view: &dyn Reader, groups: &[GroupId]) -> Result<bool, BackupError> {
    let newest = copies::newest(view, groups)?;
    Ok(tenant_stores(view)?.iter().any(|(_, TenantStore { spec, .. })| {
        newest.get(&spec.tenant) == Some(&None) && spec.group_ids().all(|id| groups.contains(&GroupId(id)))
    }))
}

/// Gives each key space of the multi-region groups in a stopped store one owner, and ends its migration, unless an
/// intact regional group has a say in that. Returns a warning for each tenant cluster whose data is missing from those
/// groups. It is safe to repeat this after an interruption.
pub(crate) fn settle(engine: &SharedEngine, regional_data: RegionalData) -> Result<Vec<String>, BoxError> {
    let groups = store_groups(engine.as_ref())?;
    if groups.is_empty() {
        return Ok(Vec::new());
    }
    let regional_group = |id: u32| groups.iter().find(|one| one.status.id == id && one.spec.is_regional());

    let mut warnings = Vec::new();
    let local = multi_region_groups(engine.as_ref())?;
    let newest = copies::newest(engine.as_ref(), &local)?;
    for (row, mut store) in tenant_stores(engine.as_ref())? {
        let spec = &mut store.spec;
        // A deposed controller can leave an empty key space in any group.
        let copy = newest.get(&spec.tenant).copied().flatten();
        let copy = copy.filter(|copy| copy.has_rows || spec.group_ids().any(|id| id == copy.group.0));

        let is_regional = spec.group_ids().any(|id| regional_group(id).is_some());
        let has_taken_over = copy.is_some_and(|copy| has_arrived_since(copy, &row));
        if regional_data == RegionalData::Intact && is_regional && !has_taken_over {
            seal_copies(engine, &local, spec, copy)?;
            continue;
        }

        let owner = copy.map_or(GroupId(spec.group_id()), |copy| copy.group);
        let mut is_missing = !local.contains(&owner);
        for group in local.iter().copied() {
            let part = if group == owner { Part::Owner } else { Part::None };
            is_missing |= copies::assign(engine, group, &spec.tenant, part, spec.epochs.fence(), spec.limits)?;
        }

        if is_missing || spec.migration.is_some() || spec.group_id() != owner.0 {
            spec.migration = None;
            spec.staging = None;
            spec.group = Some(owner.0).filter(|id| *id != BUILT_IN_ID);
            replace(engine, row, &store)?;
        }

        if is_missing && regional_group(owner.0).is_none() {
            let namespace = store.metadata.namespace.as_deref().unwrap_or_default();
            let name = store.name();
            warnings.push(format!(
                "{namespace}/{name} has no data, and is unavailable until `hanse backup restore FILE --tenant {name}`"
            ));
        }
    }

    engine.sync()?;
    Ok(warnings)
}

/// Returns true if `copy` is the result of a migration that the TenantStore in `row` does not know of. The number of a
/// migration is the revision that the TenantStore had just before it.
fn has_arrived_since(copy: SpaceCopy, row: &KeyValue) -> bool {
    copy.is_settled && copy.migration >= row.mod_revision.unsigned_abs()
}

/// Keeps the `local` groups from serving a key space that a regional group may be serving. Their newest `copy` stays as
/// a sealed one, which the controllers erase or reopen once they have asked that group.
fn seal_copies(
    engine: &SharedEngine,
    local: &[GroupId],
    spec: &TenantStoreSpec,
    copy: Option<SpaceCopy>,
) -> Result<(), BackupError> {
    for group in local.iter().copied() {
        let part = match (spec.migration, copy) {
            (Some(migration), _) if migration.target == group.0 => continue,
            (Some(migration), _) if migration.source == group.0 => Part::Source(migration.number),
            (_, Some(copy)) if copy.group == group => Part::Source(copy.migration),
            _ => Part::None,
        };
        copies::assign(engine, group, &spec.tenant, part, spec.epochs.fence(), spec.limits)?;
    }
    Ok(())
}

/// Brings the stopped replica of a repaired group in line with the TenantStores, and makes its clients list again.
pub(crate) fn settle_repaired(engine: &SharedEngine, group: GroupId) -> Result<(), BoxError> {
    for (_, TenantStore { spec, .. }) in tenant_stores(engine.as_ref())? {
        let part = match spec.migration {
            Some(migration) if migration.target == group.0 => continue,
            _ if spec.group_id() != group.0 => Part::None,
            Some(migration) => Part::Source(migration.number),
            None => Part::Owner,
        };
        if copies::assign(engine, group, &spec.tenant, part, spec.epochs.fence(), spec.limits)? {
            tracing::warn!(
                tenant = spec.tenant,
                "a repaired group starts without the data of a tenant cluster"
            );
        }
    }
    Ok(mark_restored(engine, group)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_state::backup::{Header, Scope, restore_engine, take};
    use hanse_state::engine::MemoryEngine;
    use hanse_state::keys::object_key;
    use hanse_state::mvcc::Machine;
    use hanse_state::pb::command::{ChangeSpace, CreateSpace, Step, change_space::Action, command::Op};
    use hanse_state::pb::{PutRequest, RequestOp, TxnRequest, request_op::Request};
    use hanse_state::{Access, KeySpace, StoreError};
    use std::sync::Arc;

    fn open(engine: &SharedEngine, group: u32) -> Machine {
        Machine::open(GroupId(group), Arc::clone(engine)).unwrap()
    }

    fn apply(engine: &SharedEngine, group: u32, tenant: &str, op: Op) {
        let command = Machine::command(1, &KeySpace::from_tenant(tenant).unwrap(), None, op);
        open(engine, group).apply(vec![command], None).unwrap();
    }

    fn put(key: String, value: String) -> Op {
        let key = key.into();
        let value = value.into();
        let request = Some(Request::RequestPut(PutRequest {
            key,
            value,
            ..Default::default()
        }));
        Op::Txn(TxnRequest {
            success: vec![RequestOp { request }],
            ..Default::default()
        })
    }

    /// Adds the multi-region groups 2 and 3, and the regional group 4.
    fn add_groups(engine: &SharedEngine) {
        for (id, class) in [(2, "MultiRegion"), (3, "MultiRegion"), (4, "Regional")] {
            let group = format!(r#"{{"spec": {{"class": "{class}"}}, "status": {{"id": {id}, "established": true}}}}"#);
            let key = object_key(&STORE_GROUPS, "", &id.to_string());
            apply(engine, 0, "", put(key, group));
        }
    }

    #[test]
    fn recovery_serves_no_copy_that_a_regional_group_may_have_replaced() {
        let moving = r#""group": 2, "migration": {"number": 1, "source": 2, "target": 4}"#;
        let moving_on = r#""group": 3, "migration": {"number": 5, "source": 3, "target": 4}"#;
        // Group 2 has an active copy with this number. The revision of the TenantStore is below 1,000.
        for (case, fields, number, owner, is_served) in [
            ("the replica lacks a move", r#""group": 4"#, 1, 4, false),
            ("the target may have taken over", moving, 1, 2, false),
            ("the replica of the source lacks the data", moving_on, 1, 3, false),
            ("the registry lacks a move", r#""group": 4"#, 1000, 2, true),
        ] {
            let engine: SharedEngine = Arc::new(MemoryEngine::new());
            add_groups(&engine);
            let store = format!(r#"{{"spec": {{"tenant": "shop", {fields}}}}}"#);
            apply(&engine, 0, "", put(object_key(&TENANT_STORES, "p", "shop"), store));
            for action in [Action::Create(CreateSpace::default()), Action::Unpin(Step {})] {
                let action = Some(action);
                let change = Op::ChangeSpace(Box::new(ChangeSpace { number, action }));
                apply(&engine, 2, "shop", change);
            }
            apply(&engine, 2, "shop", put("key".into(), "value".into()));

            for _ in 0..2 {
                assert!(settle(&engine, RegionalData::Intact).unwrap().is_empty(), "{case}");
                let stores = tenant_stores(engine.as_ref()).unwrap();
                assert_eq!(stores[0].1.spec.group_id(), owner, "{case}");

                let machine = open(&engine, 2);
                assert_eq!(machine.check_open(&Access::tenant("shop")).is_ok(), is_served, "{case}");
                assert_eq!(machine.describe("shop").unwrap().live_keys, 1, "{case}");
            }
        }
    }

    #[test]
    fn restored_key_space_has_one_complete_owner_or_stays_closed() {
        let [old, new] = [(); 2].map(|()| Arc::new(MemoryEngine::new()) as SharedEngine);
        add_groups(&old);
        // The registry has seen `shop` arrive in group 3, whose replica is still importing. Group 4 is not backed up.
        for (name, group) in [("shop", 3), ("bank", 4)] {
            let store = format!(r#"{{"spec": {{"tenant": "{name}", "group": {group}}}}}"#);
            apply(&old, 0, "", put(object_key(&TENANT_STORES, "p", name), store));
        }
        let step = |group, action| {
            let action = Some(action);
            apply(
                &old,
                group,
                "shop",
                Op::ChangeSpace(Box::new(ChangeSpace { number: 7, action })),
            );
        };
        step(2, Action::Create(CreateSpace::default()));
        apply(&old, 2, "shop", put("key".into(), "value".into()));
        step(2, Action::Pin(Step {}));
        step(3, Action::Prepare(open(&old, 2).describe("shop").unwrap()));
        step(2, Action::Seal(Step {}));
        let groups = [0, 1, 2, 3].map(GroupId);
        let mut file = Vec::new();
        let mut emit = |chunk: bytes::Bytes| {
            file.extend(chunk);
            Ok(())
        };
        take(
            old.as_ref(),
            Header::default(),
            &Scope::Groups(groups.into()),
            &mut emit,
        )
        .unwrap();
        assert!(!is_in_transit(old.as_ref(), &groups).unwrap());
        step(2, Action::Release(Step {}));
        assert!(is_in_transit(old.as_ref(), &groups).unwrap());

        restore_engine(&new, file.as_slice()).unwrap();
        for _ in 0..2 {
            assert!(settle(&new, RegionalData::Lost).unwrap().is_empty());
            await_repairs(&new).unwrap();
            let groups = store_groups(new.as_ref()).unwrap();
            let awaiting = groups.iter().filter(|group| group.status.awaits_repair);
            assert_eq!(Vec::from_iter(awaiting.map(|group| group.status.id)), [4]);

            copies::recreate_group(&new, GroupId(4)).unwrap();
            settle_repaired(&new, GroupId(4)).unwrap();

            let check = |group, tenant: &str| open(&new, group).check_open(&Access::tenant(tenant));
            assert!(check(2, "shop").is_ok() && check(3, "shop").is_err());
            assert_eq!(open(&new, 2).describe("shop").unwrap().live_keys, 1);
            assert!(matches!(check(4, "bank"), Err(StoreError::Restoring(_))));
            let inventory = copies::inventory(new.as_ref(), &[2, 3, 4].map(GroupId)).unwrap();
            assert_eq!(inventory.complete, ["shop"]);
            assert_eq!(inventory.closed, ["bank"]);
            let of_group = copies::inventory(new.as_ref(), &[GroupId(4)]).unwrap();
            assert!(of_group.revision > 0 && inventory.revision == 0);
            assert_eq!(tenant_stores(new.as_ref()).unwrap()[1].1.spec.group, Some(2));
        }
    }
}
