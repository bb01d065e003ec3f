//! The index of both registries, without the contents of their objects. Each side is exact at one revision, because one
//! watch covers all its kinds.

use std::collections::{BTreeMap, BTreeSet};

use hanse_api::access::quota::allowance::parse_name;
use hanse_api::fleet::Delegation;
use hanse_api::{Timestamp, json};
use hanse_controller::ObjectRef;
use hanse_state::keys::split_object_key;
use hanse_state::objects::ObjectKey;
use serde::Deserialize;

use super::kinds::{INSTANCE, KINDS, Kind, Owner, RECEIPT, Rule, STORE};
use super::side::{Side, Sides};

/// An object of a kind that is copied.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// Position of its kind in [`KINDS`].
    pub(super) index: usize,
    pub(super) object: ObjectRef,
}

impl Key {
    pub(super) fn new(index: usize, object: &ObjectRef) -> Self {
        Self {
            index,
            object: object.clone(),
        }
    }

    /// Returns the key of the receipt for the claim or environment with this UID.
    pub(super) fn of_receipt(namespace: &str, uid: &str) -> Self {
        Self::new(RECEIPT, &ObjectRef::new(namespace, uid))
    }

    pub(super) fn kind(&self) -> &'static Kind {
        &KINDS[self.index]
    }

    pub(super) fn stored(&self) -> ObjectKey {
        self.object.key(self.kind().name)
    }

    fn parse(stored: &[u8]) -> Option<Self> {
        KINDS.iter().enumerate().find_map(|(index, kind)| {
            let (namespace, name) = split_object_key(&kind.name, stored)?;
            let object = ObjectRef::new(namespace, name);
            Some(Self { index, object })
        })
    }
}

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

/// What an object is copied with.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Parent {
    Unit(Unit),
    /// The claim or environment with this UID.
    Uid(String),
}

/// The fields of an object that decide whether and when it is copied.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Summary {
    pub(super) metadata: SummaryMeta,
    pub(super) spec: SummarySpec,
    pub(super) status: SummaryStatus,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SummaryMeta {
    pub(super) uid: String,
    pub(super) deletion_timestamp: Option<Timestamp>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct SummarySpec {
    v_cluster_ref: String,
    pub(super) provider_ref: String,
    pub(super) tenant: String,
    pub(super) delegation: Option<Delegation>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SummaryStatus {
    pub(super) pool: String,
}

impl Summary {
    /// Decodes an object of the kind at `index`. An undecodable one has no UID and no tenant cluster.
    fn decode(index: usize, value: &[u8]) -> Self {
        // Users can store any value in a field that the kind does not define.
        let undefined = match index {
            STORE => serde_json::json!({ "status": null }),
            INSTANCE => serde_json::json!({ "spec": null, "status": null }),
            _ => serde_json::json!({ "spec": { "tenant": null, "delegation": null } }),
        };

        let mut parsed = json::parse_stored(value).unwrap_or_default();
        json::merge(&mut parsed, &undefined);
        json::decode(&parsed).unwrap_or_default()
    }
}

/// What the view knows of one object.
pub(super) struct Entry {
    pub(super) revision: i64,
    pub(super) parent: Parent,
    pub(super) summary: Summary,
}

impl Entry {
    pub(super) fn uid(&self) -> &str {
        &self.summary.metadata.uid
    }
}

/// The index of one registry.
#[derive(Default)]
pub(super) struct RegistryIndex {
    pub(super) entries: BTreeMap<Key, Entry>,
    children: BTreeSet<(Parent, Key)>,
    /// The claims and environments, by UID.
    pub(super) owners: BTreeMap<String, Key>,
    /// The receipts, by the UID of their claim or environment.
    pub(super) receipts: BTreeMap<String, Key>,
}

impl RegistryIndex {
    pub(super) fn children_of<'a>(&'a self, parent: &'a Parent) -> impl Iterator<Item = &'a Key> {
        let following = self.children.range((parent.clone(), Key::default())..);
        following
            .take_while(move |(other, _)| other == parent)
            .map(|(_, key)| key)
    }

    fn by_uid(&mut self, key: &Key) -> Option<&mut BTreeMap<String, Key>> {
        match key.kind().owner {
            Owner::Reference if key.index == RECEIPT => Some(&mut self.receipts),
            Owner::Reference => Some(&mut self.owners),
            _ => None,
        }
    }

    /// Returns the parent of the claim or environment with this UID. A receipt remembers it after that is gone.
    fn parent_of(&self, uid: &str) -> Option<&Parent> {
        let key = self.owners.get(uid).or_else(|| self.receipts.get(uid))?;
        Some(&self.entries.get(key)?.parent)
    }

    fn remove(&mut self, key: &Key) {
        let Some(old) = self.entries.remove(key) else {
            return;
        };
        if let Some(by_uid) = self.by_uid(key) {
            by_uid.remove(old.uid());
        }
        self.children.remove(&(old.parent, key.clone()));
    }

    fn insert(&mut self, key: &Key, entry: Entry) {
        if let Some(by_uid) = self.by_uid(key) {
            by_uid.insert(entry.uid().to_owned(), key.clone());
        }
        self.children.insert((entry.parent.clone(), key.clone()));
        self.entries.insert(key.clone(), entry);
    }
}

/// The index of both registries.
#[derive(Default)]
pub(super) struct View {
    /// Store group of the regional registry.
    group: u32,
    /// Generation of the regional registry.
    generation: u64,
    pub(super) sides: Sides<RegistryIndex>,
    /// Revision of the last change of [`Unit::Shared`] in the management group.
    pub(super) shared: i64,
}

impl View {
    pub(super) fn new(group: u32, generation: u64) -> Self {
        Self {
            group,
            generation,
            ..Self::default()
        }
    }

    /// Returns true if this is the view of that generation of the registry of `group`.
    pub(super) const fn is_of(&self, group: u32, generation: u64) -> bool {
        self.group == group && self.generation == generation
    }

    /// Records the change or the deletion of a stored key, and returns the units that it affects.
    pub(super) fn apply(&mut self, side: Side, stored: &[u8], value: Option<&[u8]>, revision: i64) -> Vec<Unit> {
        let Some(key) = Key::parse(stored) else {
            return Vec::new();
        };

        let mut units = self.units_of(&key);
        self.sides[side].remove(&key);
        if let Some(entry) = value.and_then(|value| self.entry(&key, value, revision)) {
            self.sides[side].insert(&key, entry);
        }
        units.extend(self.units_of(&key));

        if side == Side::Management && units.contains(&Unit::Shared) {
            self.shared = self.shared.max(revision);
        }
        units
    }

    /// Returns the entry for a stored value, or `None` if the object is not copied to or from this region.
    fn entry(&self, key: &Key, value: &[u8], revision: i64) -> Option<Entry> {
        let kind = key.kind();
        let summary = match kind.owner {
            Owner::Itself | Owner::Reference => Summary::decode(key.index, value),
            _ => Summary::default(),
        };

        let name = &key.object.name;
        let tenant = |name: &str| Parent::Unit(Unit::Tenant(ObjectRef::new(&key.object.namespace, name)));
        let parent = match kind.owner {
            Owner::Allowance if !self.is_own_allowance(name) => return None,
            Owner::Itself | Owner::SameName => tenant(name),
            Owner::Reference => tenant(&summary.spec.v_cluster_ref),
            Owner::UidInName(part) => Parent::Uid(name.split('.').nth(part)?.to_owned()),
            _ if matches!(kind.rule, Rule::Up | Rule::Event) => Parent::Unit(Unit::Kind(key.index)),
            Owner::Fleet | Owner::Allowance => Parent::Unit(Unit::Shared),
        };

        Some(Entry {
            revision,
            parent,
            summary,
        })
    }

    fn is_own_allowance(&self, name: &str) -> bool {
        parse_name(name).is_some_and(|(_, group, generation)| self.is_of(group, generation))
    }

    /// Returns the unit of `key` in each registry that has it.
    fn units_of(&self, key: &Key) -> Vec<Unit> {
        let mut units = Vec::new();
        for entry in self.sides.iter().filter_map(|side| side.entries.get(key)) {
            let parent = match &entry.parent {
                Parent::Uid(uid) => self.sides.iter().find_map(|side| side.parent_of(uid)),
                unit => Some(unit),
            };
            if let Some(Parent::Unit(unit)) = parent {
                units.push(unit.clone());
            }
        }
        units
    }
}
