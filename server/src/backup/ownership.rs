//! Gives every key space exactly one owner after a restore, a recovery or a promotion.
//!
//! Groups have no common point in time, so each may have stopped at another step of a migration. The newest complete
//! copy wins. A key space without one stays closed until it is restored, and is never served empty.

use hanse_api::fleet::TenantStore;
use hanse_api::fleet::store_group::{BUILT_IN_ID, StoreGroup};
use hanse_api::json;
use hanse_api::kinds::{KindName, RETAINED_STORES, STORE_GROUPS, TENANT_STORES};
use hanse_base::BoxError;
use hanse_consensus::identity::stored_groups;
use hanse_consensus::recovery::survivor::begin_generation;
use hanse_consensus::{GroupId, Member, NodeId};
use hanse_state::backup::copies::{self, Part};
use hanse_state::backup::{BackupError, mark_restored};
use hanse_state::engine::{Reader, SharedEngine};
use hanse_state::keys::kind_prefix;
use hanse_state::pb::KeyValue;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// Returns the number of promotions of a group, as the consensus layer counts them.
pub(crate) fn generation(group: &StoreGroup) -> u16 {
    u16::try_from(group.status.promotions).unwrap_or(u16::MAX)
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

fn replace(engine: &SharedEngine, mut row: KeyValue, store: &TenantStore) -> Result<(), BoxError> {
    row.value = serde_json::to_vec(&json::encode_over(&json::parse_stored(&row.value)?, store)?)?.into();
    Ok(copies::replace_registry_row(engine, &row)?)
}

/// Keeps all control planes out of a restored store, until they have restarted with a new host epoch. Their keys may
/// have been replaced after the backup, so those count as compromised.
pub(super) fn expire_epochs_and_keys(engine: &SharedEngine) -> Result<(), BoxError> {
    for (row, mut store) in tenant_stores(engine.as_ref())? {
        // A deleted tenant cluster has no host.
        if !store.spec.cluster.is_empty() {
            store.spec.epochs.mark_restored();
        }
        let reason = "they were restored from a backup of the installation";
        store.spec.keys.mark_compromised(|_| Some(reason.to_owned()));
        replace(engine, row, &store)?;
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

/// Returns true if a key space that belongs in `groups` has left one replica in `view`, and not yet reached another.
pub(super) fn is_in_transit(view: &dyn Reader, groups: &[GroupId]) -> Result<bool, BackupError> {
    let newest = copies::newest(view, groups)?;
    Ok(tenant_stores(view)?.iter().any(|(_, TenantStore { spec, .. })| {
        newest.get(&spec.tenant) == Some(&None) && spec.group_ids().all(|id| groups.contains(&GroupId(id)))
    }))
}

/// Ends all migrations in the stopped store of server `me`, and starts its store groups with `members`. Returns a
/// warning for each tenant cluster whose data is missing. It is safe to repeat this after an interruption.
pub(crate) fn settle(
    engine: &SharedEngine,
    me: NodeId,
    members: &BTreeMap<NodeId, Member>,
) -> Result<Vec<String>, BoxError> {
    let groups = store_groups(engine.as_ref())?;
    let stored = stored_groups(engine)?;
    if groups.is_empty() {
        return Ok(Vec::new());
    }

    let mut local = vec![GroupId::TENANTS];
    for group in &groups {
        let id = GroupId(group.status.id);
        let mut voters = members.clone();
        // A group whose own servers are all lost waits for them on the others.
        if members.values().any(|member| group.spec.voters.contains(&member.name)) {
            voters.retain(|_, member| group.spec.voters.contains(&member.name));
        }

        if voters.contains_key(&me) {
            if !stored.contains(&id) {
                copies::recreate_group(engine, id)?;
            }
            begin_generation(engine, id, generation(group), &voters)?;
            local.push(id);
        }
    }

    let mut warnings = Vec::new();
    let newest = copies::newest(engine.as_ref(), &local)?;
    for (row, mut store) in tenant_stores(engine.as_ref())? {
        let spec = &mut store.spec;
        // A deposed controller can leave an empty key space in any group.
        let copy = newest.get(&spec.tenant).copied().flatten();
        let copy = copy.filter(|copy| copy.has_rows || spec.group_ids().any(|id| id == copy.group.0));
        let owner = copy.map_or(GroupId(spec.group_id()), |copy| copy.group);

        let mut is_missing = !local.contains(&owner);
        for group in local.iter().copied() {
            let part = if group == owner { Part::Owner } else { Part::None };
            is_missing |= copies::assign(engine, group, &spec.tenant, part, spec.epochs.current(), spec.limits)?;
        }

        if is_missing || spec.migration.is_some() || spec.group_id() != owner.0 {
            spec.migration = None;
            spec.staging = None;
            spec.group = Some(owner.0).filter(|id| *id != BUILT_IN_ID);
            replace(engine, row, &store)?;
        }

        if is_missing {
            let regional = groups
                .iter()
                .find(|group| group.status.id == owner.0 && group.spec.is_regional());
            let namespace = store.metadata.namespace.as_deref().unwrap_or_default();
            let name = store.name();
            let flag = regional.map_or(format!("--tenant {name}"), |group| {
                format!("--store-group {}", group.name())
            });
            warnings.push(format!(
                "{namespace}/{name} has no data, and is unavailable until `hanse backup restore FILE {flag}`"
            ));
        }
    }

    engine.sync()?;
    Ok(warnings)
}

/// Brings the stopped replica of a promoted learner in line with the TenantStores, and makes its clients list again.
pub(crate) fn settle_promoted(engine: &SharedEngine, group: GroupId) -> Result<(), BoxError> {
    for (_, TenantStore { spec, .. }) in tenant_stores(engine.as_ref())? {
        let part = match spec.migration {
            Some(migration) if migration.target == group.0 => continue,
            _ if spec.group_id() != group.0 => Part::None,
            Some(migration) => Part::Source(migration.number),
            None => Part::Owner,
        };
        if copies::assign(engine, group, &spec.tenant, part, spec.epochs.current(), spec.limits)? {
            tracing::error!(
                tenant = spec.tenant,
                "the learner has no copy of a tenant cluster; restore or delete it"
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

    #[test]
    fn restored_key_space_has_one_complete_owner_or_stays_closed() {
        let [old, new] = [(); 2].map(|()| Arc::new(MemoryEngine::new()) as SharedEngine);
        for id in 2..=4 {
            let group = format!(r#"{{"status": {{"id": {id}, "established": true}}}}"#);
            apply(&old, 0, "", put(object_key(&STORE_GROUPS, "", &id.to_string()), group));
        }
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
            assert_eq!(settle(&new, 1, &[(1, Member::default())].into()).unwrap().len(), 1);
            let check = |group, tenant: &str| open(&new, group).check_open(&Access::tenant(tenant));
            assert!(check(2, "shop").is_ok() && check(3, "shop").is_err());
            assert_eq!(open(&new, 2).describe("shop").unwrap().live_keys, 1);
            assert!(matches!(check(4, "bank"), Err(StoreError::Restoring(_))));
            let inventory = copies::inventory(new.as_ref(), &[2, 3, 4].map(GroupId)).unwrap();
            assert_eq!(inventory.complete, ["shop"]);
            assert_eq!(inventory.closed, ["bank"]);
            assert_eq!(tenant_stores(new.as_ref()).unwrap()[1].1.spec.group, Some(2));
        }
    }
}
