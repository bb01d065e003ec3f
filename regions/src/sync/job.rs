//! Decides from the view what to do with each object of a unit. No decision depends on an object's earlier contents.

use std::collections::BTreeSet;

use hanse_api::kinds::{NODE_CLAIMS, NODE_PROVIDERS};
use hanse_controller::ObjectRef;

use super::kinds::{INSTANCE, KINDS, Owner, Rule, STORE, Split};
use super::side::{Side, Sides};
use super::view::{Entry, Key, Parent, Summary, Unit, View};

/// What a job does with its unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Makes the region's objects equal to those of the management group.
    Handover,
    /// Copies each record from its writer.
    Follow,
    /// Like `Follow`, and ends the delegation once the management group has everything.
    Return,
    /// Deletes the region's objects.
    Erase,
}

/// What a job does with one object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Gives the region the version of the management group. If that has none, it deletes the region's.
    Down,
    /// Like `Down`, but the region keeps its own status.
    DownWithoutStatus,
    /// Gives the region a tenant cluster, whose status already has the effect of all requests.
    HandOver,
    /// Gives the management group the version of the region. If that has none, it deletes the copy.
    Up,
    /// Copies it up, and then deletes it in the region.
    MoveUp,
    /// Like `MoveUp` for an event, whose occurrences are added to those that the management group has.
    CountEvent,
    /// Copies each of its two parts from the registry that writes it.
    Exchange(Split),
    /// Deletes it in the region.
    Erase,
    /// Deletes the copy of a claim or an environment that the region has deleted.
    RemoveCopy,
    /// Deletes a claim or an environment whose copy a user has removed.
    Withdraw,
    /// Fails, because the registries have different objects with this name.
    Blocked,
}

/// An object to copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Item {
    pub(super) key: Key,
    pub(super) action: Action,
    /// Its revision in each registry, or 0 if it is absent.
    pub(super) revisions: Sides<i64>,
    /// The UID for which the region records a receipt in the same commit.
    pub(super) new_receipt: Option<String>,
}

/// The work for one unit, as of one revision of each registry.
pub(super) struct Job {
    pub(super) unit: Unit,
    pub(super) mode: Mode,
    pub(super) revisions: Sides<i64>,
    /// Revision of the last change of [`Unit::Shared`] in the management group.
    pub(super) shared: i64,
    pub(super) items: Vec<Item>,
}

/// Returns the job of `unit`, or `None` while it has to wait for the management group. `revisions` are those of the
/// view, and `is_new` is true if the regional registry has yet to be filled.
pub(super) fn plan(view: &View, unit: &Unit, revisions: Sides<i64>, is_new: bool) -> Option<Job> {
    let mode = match unit {
        Unit::Tenant(tenant) => mode_of(view, tenant)?,
        Unit::Shared if is_new => Mode::Handover,
        Unit::Shared | Unit::Kind(_) => Mode::Follow,
    };
    let planner = Planner {
        view,
        parent: Parent::Unit(unit.clone()),
        mode,
    };

    let mut items = Vec::from_iter(planner.keys().into_iter().filter_map(|key| planner.item(key)));
    items.sort_by_key(|item| comes_last(item, mode));
    Some(Job {
        unit: unit.clone(),
        mode,
        revisions,
        shared: view.shared,
        items,
    })
}

/// Returns true for an object that waits for the others of its job. A tenant cluster or a claim reaches the region
/// after its records, because controllers then act on it. A claim also leaves after them, because it shows whose they
/// are.
fn comes_last(item: &Item, mode: Mode) -> bool {
    let owner = item.key.kind().owner;
    match mode {
        Mode::Handover => owner == Owner::Itself,
        _ => owner == Owner::Reference && !matches!(item.action, Action::Up | Action::Exchange(_)),
    }
}

fn summary<'a>(view: &'a View, side: Side, index: usize, tenant: &ObjectRef) -> Option<&'a Summary> {
    Some(&view.sides[side].entries.get(&Key::new(index, tenant))?.summary)
}

/// Returns the tenant cluster in the management group, unless its store belongs to an earlier one with this name.
fn owner_of_store<'a>(view: &'a View, tenant: &ObjectRef) -> Option<&'a Summary> {
    let store = summary(view, Side::Management, STORE, tenant)?;
    summary(view, Side::Management, INSTANCE, tenant).filter(|instance| instance.metadata.uid == store.spec.tenant)
}

/// Returns the mode of a tenant cluster's job, from the delegation that the management group wants and the one that the
/// region holds. Returns `None` if the job has to wait.
fn mode_of(view: &View, tenant: &ObjectRef) -> Option<Mode> {
    let Some(store) = summary(view, Side::Management, STORE, tenant) else {
        return Some(Mode::Erase);
    };
    let delegation = store.spec.delegation;
    let Some(wanted) = delegation.filter(|wanted| view.is_of(wanted.group, wanted.generation)) else {
        let is_decodable = !store.spec.tenant.is_empty();
        return is_decodable.then_some(Mode::Erase);
    };
    let is_recalled = wanted.recalled_at.is_some();

    let own = summary(view, Side::Region, STORE, tenant);
    if let Some(own) = own {
        let held = own.spec.delegation?;
        let has_seen_recall = held.recalled_at.is_some();

        let is_of_earlier_delegation = held.since != wanted.since || (has_seen_recall && !is_recalled);
        if is_of_earlier_delegation {
            return Some(Mode::Erase);
        }
        if has_seen_recall {
            return Some(Mode::Return);
        }
    }

    // The region learns of a deletion only together with the recall.
    let is_live = owner_of_store(view, tenant).is_some_and(|owner| owner.metadata.deletion_timestamp.is_none());
    if !is_live && !is_recalled {
        return None;
    }

    Some(if own.is_some() { Mode::Follow } else { Mode::Handover })
}

/// Plans the objects of one unit.
struct Planner<'a> {
    view: &'a View,
    parent: Parent,
    mode: Mode,
}

impl Planner<'_> {
    fn entries(&self, key: &Key) -> Sides<Option<&Entry>> {
        self.view.sides.map(|side| side.entries.get(key))
    }

    fn has_receipt(&self, uid: &str) -> bool {
        self.view.sides.region.receipts.contains_key(uid)
    }

    /// Returns the objects of the unit, including the records of its claims and environments.
    fn keys(&self) -> BTreeSet<Key> {
        let is_events = matches!(self.parent, Parent::Unit(Unit::Kind(index)) if KINDS[index].rule == Rule::Event);
        let mut sides = vec![&self.view.sides.region];
        if !is_events && self.mode != Mode::Erase {
            sides.push(&self.view.sides.management);
        }

        let mut keys = BTreeSet::new();
        for side in &sides {
            for key in side.children_of(&self.parent) {
                keys.insert(key.clone());

                if key.kind().owner == Owner::Reference
                    && let Some(owner) = side.entries.get(key)
                {
                    let uid = Parent::Uid(owner.uid().to_owned());
                    keys.extend(sides.iter().flat_map(|side| side.children_of(&uid)).cloned());
                }
            }
        }
        keys
    }

    fn item(&self, key: Key) -> Option<Item> {
        let action = self.action(&key)?;
        let entries = self.entries(&key);

        let is_in_both = key.kind().owner == Owner::Reference && matches!(action, Action::Down | Action::Exchange(_));
        let uid = entries.management.map(Entry::uid);
        let new_receipt = uid.filter(|uid| is_in_both && !self.has_receipt(uid));
        Some(Item {
            action,
            revisions: entries.map(|entry| entry.map_or(0, |entry| entry.revision)),
            new_receipt: new_receipt.map(str::to_owned),
            key,
        })
    }

    /// Returns what to do with an object, or `None` to leave it alone.
    fn action(&self, key: &Key) -> Option<Action> {
        if self.mode == Mode::Erase {
            return Some(Action::Erase);
        }

        let kind = key.kind();
        let Sides {
            region: own,
            management: copy,
        } = self.entries(key);
        if kind.name == NODE_PROVIDERS && copy.is_none() && self.has_machines_of(&key.object.name) {
            // The provider was deleted without knowledge of these machines, and only it can release them.
            return None;
        }

        let usual = match kind.rule {
            Rule::Receipt => return self.is_forgotten(own?.uid()).then_some(Action::Erase),
            _ if self.mode == Mode::Handover => Action::Down,
            Rule::Down => Action::Down,
            Rule::DownWithoutStatus => Action::DownWithoutStatus,
            Rule::Up => Action::Up,
            Rule::Event => Action::CountEvent,
            Rule::Split(split) if own.is_some() && copy.is_some() => Action::Exchange(split),
            Rule::Split(Split::Store | Split::Tenant | Split::Provider) => Action::Down,
            Rule::Split(Split::Environment | Split::Claim | Split::Credential) => Action::Up,
        };

        let entry = own.or(copy)?;
        let action = if key.index == INSTANCE {
            self.instance_action(key, usual)
        } else if kind.owner == Owner::Reference {
            self.claim_action(key, usual)
        } else if let Parent::Uid(uid) = &entry.parent
            && self.mode != Mode::Handover
        {
            self.record_action(uid, usual)
        } else {
            usual
        };
        Some(action)
    }

    /// Decides on a `VirtualClusterInstance`. The region has it only together with its own store.
    fn instance_action(&self, key: &Key, usual: Action) -> Action {
        if owner_of_store(self.view, &key.object).is_none() {
            Action::Erase
        } else if usual == Action::Down {
            Action::HandOver
        } else {
            usual
        }
    }

    /// Decides on a claim or an environment. If only one registry has it, its receipt tells whether it is new there, or
    /// was deleted in the other.
    fn claim_action(&self, key: &Key, usual: Action) -> Action {
        let entries = self.entries(key);
        if entries.iter().flatten().any(|entry| entry.uid().is_empty()) {
            return Action::Blocked;
        }

        // An object of another tenant cluster may have the name.
        let own = entries.region.filter(|entry| entry.parent == self.parent);
        let copy = entries.management.filter(|entry| entry.parent == self.parent);

        let is_handover = self.mode == Mode::Handover;
        match (own, copy) {
            (Some(own), Some(copy)) if is_handover || own.uid() == copy.uid() => usual,
            (Some(_), None) if is_handover => Action::Erase,
            (_, Some(_)) if !is_handover && !self.is_undelivered(key) => Action::RemoveCopy,
            (Some(own), _) if self.has_receipt(own.uid()) => Action::Withdraw,
            (Some(_), None) if entries.management.is_none() => Action::Up,
            (None, Some(_)) if entries.region.is_none() => Action::Down,
            _ => Action::Blocked,
        }
    }

    /// Decides on a credential, a provider record or a log of the claim or environment with this UID.
    fn record_action(&self, uid: &str, usual: Action) -> Action {
        let own = self.view.sides.region.owners.get(uid);
        let copy = self.view.sides.management.owners.get(uid);
        match (own, copy) {
            (None, Some(claim)) if self.is_undelivered(claim) => Action::Down,
            // Only the management group sweeps what has no claim.
            (None, None) => Action::MoveUp,
            _ => usual,
        }
    }

    /// Returns true if `key` is a claim that a user has created, and that the region has never had.
    fn is_undelivered(&self, key: &Key) -> bool {
        let copy = self.entries(key).management.filter(|_| key.kind().name == NODE_CLAIMS);
        copy.is_some_and(|copy| copy.summary.status.pool.is_empty() && !self.has_receipt(copy.uid()))
    }

    /// Returns true if neither registry has the claim or environment with this UID, and the region none of its records.
    fn is_forgotten(&self, uid: &str) -> bool {
        let sides = &self.view.sides;
        let parent = Parent::Uid(uid.to_owned());
        let has_records = sides.region.children_of(&parent).next().is_some();
        !has_records && sides.iter().all(|side| !side.owners.contains_key(uid))
    }

    fn has_machines_of(&self, provider: &str) -> bool {
        let mut entries = self.view.sides.region.entries.values();
        entries.any(|entry| entry.summary.spec.provider_ref == provider)
    }
}
