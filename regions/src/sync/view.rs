//! The index of both registries, without the contents of their objects. Each side is exact at one revision, because one
//! watch covers all its kinds.

use std::collections::{BTreeMap, BTreeSet};

use hanse_api::access::quota::allowance::parse_name;
use hanse_api::fleet::Delegation;
use hanse_api::kinds::{MERGE_BASES, NODE_PROVIDERS};
use hanse_api::{Timestamp, json};
use hanse_controller::ObjectRef;
use hanse_state::keys::split_object_key;
use hanse_state::objects::ObjectKey;
use serde::Deserialize;

use super::kinds::{INSTANCE, KINDS, Owner, Rule, STORE};

/// Positions of the two registries in arrays. Writes happen in this order.
pub(super) const REGION: usize = 0;
pub(super) const MANAGEMENT: usize = 1;

/// The position of an object's kind in [`KINDS`], and its name.
pub(super) type Key = (usize, ObjectRef);

/// Objects that are copied in order. Different units are copied concurrently.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Unit {
    /// What tenant clusters depend on.
    Shared,
    /// The objects of a kind that is only copied up.
    Kind(usize),
    Tenant(ObjectRef),
}

impl hanse_controller::QueueKey for Unit {
    fn holder(&self) -> String {
        match self {
            Self::Shared => String::new(),
            Self::Kind(index) => index.to_string(),
            Self::Tenant(tenant) => tenant.namespace.clone(),
        }
    }
}

impl Unit {
    /// Returns the key of the base of an object. It also records whose the object is, after its claim is gone.
    pub(super) fn base_key(&self, group: u32, (kind, object): &Key) -> ObjectKey {
        let tenant = match self {
            Self::Tenant(tenant) => format!("{}:{}", tenant.namespace, tenant.name),
            Self::Shared | Self::Kind(_) => ":".to_owned(),
        };
        let name = format!(
            "{tenant}:{}:{}:{}",
            KINDS[*kind].0.plural, object.namespace, object.name
        );
        ObjectKey::new(&MERGE_BASES, group.to_string(), name)
    }

    fn of_base(name: &str) -> Option<(Self, Key)> {
        let mut parts = name.splitn(5, ':');
        let (tenant, plural) = (ObjectRef::new(parts.next()?, parts.next()?), parts.next()?);
        let kind = KINDS.iter().position(|(kind, ..)| kind.plural == plural)?;
        let unit = if tenant.name.is_empty() {
            Self::Shared
        } else {
            Self::Tenant(tenant)
        };
        Some((unit, (kind, ObjectRef::new(parts.next()?, parts.next()?))))
    }
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Parent {
    Unit(Unit),
    Uid(String),
}

/// The fields of an object that decide whether and when it is copied.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Summary {
    metadata: SummaryMeta,
    spec: SummarySpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SummaryMeta {
    uid: String,
    deletion_timestamp: Option<Timestamp>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct SummarySpec {
    v_cluster_ref: String,
    provider_ref: String,
    tenant: String,
    delegation: Option<Delegation>,
}

struct Entry {
    revision: i64,
    parent: Parent,
    summary: Summary,
}

#[derive(Default)]
struct Side {
    entries: BTreeMap<Key, Entry>,
    children: BTreeSet<(Parent, Key)>,
    /// The tenant cluster of each claim and environment, by UID.
    owners: BTreeMap<String, Parent>,
    bases: BTreeSet<(Unit, Key)>,
    units_by_base: BTreeMap<Key, Unit>,
}

fn keys_of<T: Ord + Clone>(set: &BTreeSet<(T, Key)>, parent: &T) -> Vec<Key> {
    let following = set.range((parent.clone(), Key::default())..);
    following
        .take_while(|(other, _)| other == parent)
        .map(|(_, key)| key.clone())
        .collect()
}

/// What a job does with the objects of its unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Makes the region's objects equal to those of the management group.
    Handover,
    Merge,
    /// Merges, and ends the delegation once nothing differs.
    Return,
    /// Deletes the region's objects, and all bases.
    Erase,
}

/// An object to compare.
pub(super) struct Item {
    pub(super) key: Key,
    /// Its revision in each registry, or 0 if it is absent.
    pub(super) revisions: [i64; 2],
    /// True where an object of another tenant cluster has its name.
    pub(super) is_taken: [bool; 2],
    /// True if the region has it without its claim or environment. The management group sweeps those.
    pub(super) is_orphan: bool,
}

/// The work for one unit, as of one revision of each registry.
pub(super) struct Job {
    pub(super) unit: Unit,
    pub(super) mode: Mode,
    pub(super) revisions: [i64; 2],
    /// Revision of the last change of [`Unit::Shared`] in the management group.
    pub(super) shared: i64,
    pub(super) items: Vec<Item>,
}

#[derive(Default)]
pub(super) struct View {
    /// Store group and generation of the regional registry.
    registry: (u32, u64),
    sides: [Side; 2],
    shared: i64,
}

impl View {
    pub(super) fn new(group: u32, generation: u64) -> Self {
        Self {
            registry: (group, generation),
            ..Self::default()
        }
    }

    /// Records the change or the deletion of a stored key, and returns the units that it affects.
    pub(super) fn apply(&mut self, side: usize, stored: &[u8], value: Option<&[u8]>, revision: i64) -> Vec<Unit> {
        if let Some((group, name)) = split_object_key(&MERGE_BASES, stored)
            && group.parse::<u32>() == Ok(self.registry.0)
            && let Some((unit, key)) = Unit::of_base(name)
        {
            let side = &mut self.sides[side];
            if value.is_some() {
                side.units_by_base.insert(key.clone(), unit.clone());
                side.bases.insert((unit.clone(), key));
            } else {
                side.units_by_base.remove(&key);
                side.bases.remove(&(unit.clone(), key));
            }
            return vec![unit];
        }
        let mut kinds = KINDS.iter().enumerate();
        let found = kinds.find_map(|(index, (kind, ..))| Some((index, split_object_key(kind, stored)?)));
        let Some(key) = found.map(|(index, (namespace, name))| (index, ObjectRef::new(namespace, name))) else {
            return Vec::new();
        };
        let mut units = self.units_of(&key);
        self.replace(side, &key, value.and_then(|value| self.entry(&key, value, revision)));
        units.extend(self.units_of(&key));
        if side == MANAGEMENT && units.contains(&Unit::Shared) {
            self.shared = self.shared.max(revision);
        }
        units
    }

    fn entry(&self, (kind, object): &Key, value: &[u8], revision: i64) -> Option<Entry> {
        let (_, owner, rule) = KINDS[*kind];
        let mut summary = Summary::default();
        if matches!(owner, Owner::Itself | Owner::Reference) {
            // An undecodable object has no UID and no tenant cluster, so it is left alone.
            let mut parsed = json::parse_stored(value).unwrap_or_default();
            // Users can store any value in a field that the kind does not define.
            let undefined = match *kind {
                STORE => serde_json::json!({}),
                INSTANCE => serde_json::json!({ "spec": null }),
                _ => serde_json::json!({ "spec": { "tenant": null, "delegation": null } }),
            };
            json::merge(&mut parsed, &undefined);
            summary = json::decode(&parsed).unwrap_or_default();
        }
        let is_own = || parse_name(&object.name).is_some_and(|name| (name.1, name.2) == self.registry);
        let tenant = |name: &str| Parent::Unit(Unit::Tenant(ObjectRef::new(&object.namespace, name)));
        let parent = match owner {
            Owner::Allowance if !is_own() => return None,
            Owner::Itself | Owner::SameName => tenant(&object.name),
            Owner::Reference => tenant(&summary.spec.v_cluster_ref),
            Owner::UidInName(part) => Parent::Uid(object.name.split('.').nth(part)?.to_owned()),
            _ if matches!(rule, Rule::Up | Rule::Event) => Parent::Unit(Unit::Kind(*kind)),
            Owner::Fleet | Owner::Allowance => Parent::Unit(Unit::Shared),
        };
        Some(Entry {
            revision,
            parent,
            summary,
        })
    }

    fn replace(&mut self, side: usize, key: &Key, entry: Option<Entry>) {
        let (_, owner, rule) = KINDS[key.0];
        let (is_listed, side) = (side == REGION || rule != Rule::Event, &mut self.sides[side]);
        if let Some(old) = side.entries.remove(key) {
            side.owners.remove(&old.summary.metadata.uid);
            side.children.remove(&(old.parent, key.clone()));
        }
        if let Some(new) = entry {
            if owner == Owner::Reference {
                side.owners.insert(new.summary.metadata.uid.clone(), new.parent.clone());
            }
            side.children
                .extend(is_listed.then(|| (new.parent.clone(), key.clone())));
            side.entries.insert(key.clone(), new);
        }
    }

    fn units_of(&self, key: &Key) -> Vec<Unit> {
        let mut units = Vec::new();
        for side in &self.sides {
            let parent = match side.entries.get(key).map(|entry| &entry.parent) {
                Some(Parent::Uid(uid)) => self.sides.iter().find_map(|side| side.owners.get(uid)),
                parent => parent,
            };
            if let Some(Parent::Unit(unit)) = parent {
                units.push(unit.clone());
            }
            units.extend(side.units_by_base.get(key).cloned());
        }
        units
    }

    /// Returns the mode of a tenant cluster, or `None` while it has to wait for the management group.
    fn mode(&self, tenant: &ObjectRef) -> Option<Mode> {
        let summary = |side: usize, kind: usize| Some(&self.sides[side].entries.get(&(kind, tenant.clone()))?.summary);
        let Some(store) = summary(MANAGEMENT, STORE) else {
            return Some(Mode::Erase);
        };
        let Some(wanted) = store
            .spec
            .delegation
            .filter(|d| (d.group, d.generation) == self.registry)
        else {
            return (!store.spec.tenant.is_empty()).then_some(Mode::Erase);
        };
        let is_live = summary(MANAGEMENT, INSTANCE).is_some_and(|Summary { metadata, .. }| {
            metadata.uid == store.spec.tenant && metadata.deletion_timestamp.is_none()
        });
        match summary(REGION, STORE).map(|own| own.spec.delegation) {
            Some(None) => None,
            Some(Some(held)) if held.since != wanted.since || held.recalled_at > wanted.recalled_at => {
                Some(Mode::Erase)
            }
            Some(Some(held)) if held.recalled_at.is_some() => Some(Mode::Return),
            // The region learns of a deletion only together with the recall.
            _ if !is_live && wanted.recalled_at.is_none() => None,
            Some(Some(_)) => Some(Mode::Merge),
            None => Some(Mode::Handover),
        }
    }

    /// Returns the job of `unit`, given the `revisions` that have been applied.
    pub(super) fn job(&self, unit: &Unit, revisions: [i64; 2]) -> Option<Job> {
        let mode = if let Unit::Tenant(tenant) = unit {
            self.mode(tenant)?
        } else {
            Mode::Merge
        };
        let parent = Parent::Unit(unit.clone());
        let sides = if mode == Mode::Erase {
            &self.sides[..=REGION]
        } else {
            &self.sides[..]
        };
        let mut keys = BTreeSet::from_iter(self.sides.iter().flat_map(|side| keys_of(&side.bases, unit)));
        for side in sides {
            for key in keys_of(&side.children, &parent) {
                if KINDS[key.0].1 == Owner::Reference {
                    let uid = Parent::Uid(side.entries.get(&key)?.summary.metadata.uid.clone());
                    keys.extend(sides.iter().flat_map(|side| keys_of(&side.children, &uid)));
                }
                keys.insert(key);
            }
        }
        let is_foreign = |entry: &Entry| matches!(entry.parent, Parent::Unit(_)) && entry.parent != parent;
        let is_orphan =
            |entry: &Entry| matches!(&entry.parent, Parent::Uid(uid) if !self.sides[REGION].owners.contains_key(uid));
        let mut items = Vec::from_iter(keys.into_iter().map(|key| {
            let entries = self.sides.each_ref().map(|side| side.entries.get(&key));
            Item {
                revisions: entries.map(|entry| entry.map_or(0, |entry| entry.revision)),
                is_taken: entries.map(|entry| entry.is_some_and(is_foreign)),
                is_orphan: entries[REGION].is_some_and(is_orphan),
                key,
            }
        }));
        items.retain(|item| !self.is_still_needed(item));
        // A tenant cluster arrives last. A claim arrives before its records, and leaves after them.
        items.sort_by_key(|item| match (KINDS[item.key.0].1, mode) {
            (Owner::Itself, Mode::Handover) | (Owner::Reference, Mode::Erase) => true,
            (Owner::Reference, Mode::Merge | Mode::Return) => {
                item.revisions[REGION] == 0 && self.sides.iter().any(|side| side.units_by_base.contains_key(&item.key))
            }
            _ => false,
        });
        Some(Job {
            unit: unit.clone(),
            mode,
            revisions,
            shared: self.shared,
            items,
        })
    }

    /// Returns true for a provider that was deleted without knowledge of the machines that the region has from it.
    fn is_still_needed(&self, Item { key, revisions, .. }: &Item) -> bool {
        let mut entries = self.sides[REGION].entries.values();
        revisions[MANAGEMENT] == 0
            && KINDS[key.0].0 == NODE_PROVIDERS
            && entries.any(|entry| entry.summary.spec.provider_ref == key.1.name)
    }
}
