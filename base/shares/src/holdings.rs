//! Who holds how much of one resource, and who loses when it is full. This module does no I/O.
//!
//! The usage forms a tree, with a level for each part of a [`Holder`] and a leaf for each entry. The loser is found by
//! following the largest branch, which gives hierarchical max-min fairness. That takes time in proportion to the number
//! of siblings, but only while the resource is full.

use crate::holder::{Holder, Part};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The size of a resource, in its own unit.
#[derive(Clone, Copy, Debug)]
pub struct Capacity {
    /// Amount that all holders may have together.
    pub total: u64,
    /// Amount that one customer may have, even if more is free.
    pub per_customer: u64,
}

impl Capacity {
    /// Returns a capacity that one customer may use in full while no other needs it.
    pub const fn of(total: u64) -> Self {
        Self {
            total,
            per_customer: total,
        }
    }
}

/// Identifies an entry within one [`Holdings`]. Later entries have higher IDs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId(u64);

/// A new entry, and the entries that were evicted for it.
#[derive(Debug)]
pub struct Admitted<T> {
    /// The new entry.
    pub id: EntryId,
    /// The holder and the value of each evicted entry.
    pub evicted: Vec<(Holder, T)>,
}

#[derive(Debug)]
struct Entry<T> {
    holder: Holder,
    amount: u64,
    value: T,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Part(Part),
    Entry(EntryId),
}

/// Which of several equally large branches loses.
#[derive(Clone, Copy)]
enum Tie {
    Oldest,
    Newest,
}

#[derive(Debug, Default)]
struct Branch {
    used: u64,
    /// The entry with which the branch began.
    since: EntryId,
    children: BTreeMap<Key, Branch>,
}

impl Branch {
    fn add(&mut self, path: &[Part], id: EntryId, amount: u64) {
        self.used += amount;

        let mut branch = self;
        for key in path.iter().cloned().map(Key::Part).chain([Key::Entry(id)]) {
            branch = branch.children.entry(key).or_insert_with(|| Self {
                since: id,
                ..Self::default()
            });
            branch.used += amount;
        }
    }

    fn remove(&mut self, path: &[Part], id: EntryId, amount: u64) {
        self.used -= amount;

        let Some((part, rest)) = path.split_first() else {
            self.children.remove(&Key::Entry(id));
            return;
        };
        let key = Key::Part(part.clone());
        if let Some(child) = self.children.get_mut(&key) {
            child.remove(rest, id, amount);
            if child.children.is_empty() {
                self.children.remove(&key);
            }
        }
    }

    fn child(&self, part: &Part) -> Option<&Self> {
        self.children.get(&Key::Part(part.clone()))
    }

    fn largest_child(&self, tie: Tie) -> Option<&Self> {
        let children = self.children.values();
        match tie {
            Tie::Oldest => children.max_by_key(|child| (child.used, Reverse(child.since))),
            Tie::Newest => children.max_by_key(|child| (child.used, child.since)),
        }
    }

    /// Returns the entry at the end of the largest branch.
    fn loser(&self, tie: Tie) -> EntryId {
        self.largest_child(tie).map_or(self.since, |child| child.loser(tie))
    }

    /// Returns an entry of a party that holds more than the one at `path` would with `amount` added.
    fn loser_to(&self, path: &[Part], amount: u64) -> Option<EntryId> {
        let (part, rest) = path.split_first()?;
        let own = self.child(part);
        let wanted = own.map_or(0, |own| own.used).saturating_add(amount);

        let largest = self.largest_child(Tie::Newest)?;
        if largest.used > wanted {
            return Some(largest.loser(Tie::Newest));
        }
        own?.loser_to(rest, amount)
    }
}

/// The entries of one resource. Each has a value, with which the caller ends it if it is evicted.
#[derive(Debug)]
pub struct Holdings<T> {
    capacity: Capacity,
    root: Branch,
    entries: BTreeMap<EntryId, Entry<T>>,
    last_id: EntryId,
}

impl<T> Holdings<T> {
    /// Creates holdings without entries.
    pub fn new(capacity: Capacity) -> Self {
        Self {
            capacity,
            root: Branch::default(),
            entries: BTreeMap::new(),
            last_id: EntryId::default(),
        }
    }

    /// Returns the total amount of all entries.
    pub const fn used(&self) -> u64 {
        self.root.used
    }

    /// Adds an entry of `amount`, if necessary at the expense of the newest entries of larger holders. Returns `None`,
    /// and evicts nothing, if `holder` already has its share.
    pub fn admit(&mut self, holder: &Holder, amount: u64, value: T) -> Option<Admitted<T>> {
        let (customer, members) = holder.parts().split_first()?;

        let mut taken = Vec::new();
        loop {
            let own = self.root.child(customer);
            let loser = if own.map_or(0, |own| own.used).saturating_add(amount) > self.capacity.per_customer {
                own.and_then(|own| own.loser_to(members, amount))
            } else if self.used().saturating_add(amount) > self.capacity.total {
                self.root.loser_to(holder.parts(), amount)
            } else {
                break;
            };

            let Some(evicted) = loser.and_then(|id| Some((id, self.take(id)?))) else {
                for (id, entry) in taken {
                    self.put(id, entry);
                }
                return None;
            };
            taken.push(evicted);
        }

        Some(Admitted {
            id: self.add(holder, amount, value),
            evicted: Vec::from_iter(taken.into_iter().map(|(_, entry)| (entry.holder, entry.value))),
        })
    }

    /// Adds an entry of `amount` in any case, at the expense of the largest holder, which may be `holder`. Of equal
    /// entries, the oldest is lost first.
    pub fn displace(&mut self, holder: &Holder, amount: u64, value: T) -> Admitted<T> {
        let evicted = self.shed_to(self.capacity.total.saturating_sub(amount));
        Admitted {
            id: self.add(holder, amount, value),
            evicted,
        }
    }

    /// Records an amount that is already in use, even beyond the capacity. See [`Self::shed`].
    pub fn add(&mut self, holder: &Holder, amount: u64, value: T) -> EntryId {
        self.last_id.0 += 1;
        let entry = Entry {
            holder: holder.clone(),
            amount,
            value,
        };
        self.put(self.last_id, entry);
        self.last_id
    }

    /// Evicts the largest entries of the largest holders until the rest fits, and returns their holders and values.
    pub fn shed(&mut self) -> Vec<(Holder, T)> {
        self.shed_to(self.capacity.total)
    }

    /// Removes an entry. Does nothing if it was evicted.
    pub fn release(&mut self, id: EntryId) {
        self.take(id);
    }

    /// Charges an entry to another holder. Does nothing if it was evicted.
    pub fn reassign(&mut self, id: EntryId, holder: &Holder) {
        if let Some(mut entry) = self.take(id) {
            entry.holder = holder.clone();
            self.put(id, entry);
        }
    }

    /// Returns the holders and values of the remaining entries, oldest first.
    pub fn into_entries(self) -> impl Iterator<Item = (Holder, T)> {
        self.entries.into_values().map(|entry| (entry.holder, entry.value))
    }

    fn shed_to(&mut self, total: u64) -> Vec<(Holder, T)> {
        let mut evicted = Vec::new();
        while self.used() > total.min(self.capacity.per_customer) {
            let largest = self.root.largest_child(Tie::Oldest);
            let largest = largest.filter(|largest| self.used() > total || largest.used > self.capacity.per_customer);
            let loser = largest.map(|largest| largest.loser(Tie::Oldest));
            let Some(entry) = loser.and_then(|id| self.take(id)) else {
                break;
            };
            evicted.push((entry.holder, entry.value));
        }
        evicted
    }

    fn put(&mut self, id: EntryId, entry: Entry<T>) {
        self.root.add(entry.holder.parts(), id, entry.amount);
        self.entries.insert(id, entry);
    }

    fn take(&mut self, id: EntryId) -> Option<Entry<T>> {
        let entry = self.entries.remove(&id)?;
        self.root.remove(entry.holder.parts(), id, entry.amount);
        Some(entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const TOTAL: u64 = 24;
    const PROJECTS: u8 = 4;

    fn holder(project: u8, user: u8) -> Holder {
        Holder::project(&project.to_string()).member(&user.to_string())
    }

    fn held<T>(holdings: &Holdings<T>, project: u8) -> u64 {
        let name = project.to_string();
        let entries = holdings.entries.values();
        let own = entries.filter(|entry| entry.holder.project_name() == Some(&name));
        own.map(|entry| entry.amount).sum()
    }

    fn values<T>(evicted: Vec<(Holder, T)>) -> Vec<T> {
        evicted.into_iter().map(|(_, value)| value).collect()
    }

    #[test]
    fn admission_evicts_the_newest_entry_and_displacement_the_oldest() {
        let mut holdings = Holdings::new(Capacity::of(4));
        for number in 0..4 {
            holdings.admit(&holder(0, 0), 1, number).unwrap();
        }

        assert!(holdings.admit(&holder(0, 0), 1, 4).is_none());
        assert_eq!(values(holdings.admit(&holder(1, 0), 1, 5).unwrap().evicted), [3]);
        assert_eq!(values(holdings.displace(&holder(0, 0), 1, 6).evicted), [0]);
    }

    #[test]
    fn members_divide_the_share_of_a_customer_that_is_at_its_ceiling() {
        let mut holdings = Holdings::new(Capacity {
            total: 100,
            per_customer: 4,
        });
        let mut fill = |user| (0..9).map_while(|_| holdings.admit(&holder(0, user), 1, ())).count();

        assert_eq!([fill(0), fill(1)], [4, 2]);
        assert_eq!(holdings.used(), 4);
    }

    #[test]
    fn many_small_entries_lose_before_a_large_one_of_a_smaller_holder() {
        let mut holdings = Holdings::new(Capacity::of(TOTAL));
        holdings.add(&holder(0, 0), 10, "large");
        for user in 0..30 {
            holdings.add(&holder(1, user), 1, "small");
        }

        assert_eq!(values(holdings.shed()), ["small"; 16]);
    }

    #[derive(Clone, Debug)]
    enum Step {
        Admit { project: u8, user: u8, amount: u64 },
        Measure { project: u8, user: u8, amount: u64 },
        Release(prop::sample::Index),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let request = || (0..PROJECTS, 0..20_u8, 1..5_u64);
        let step = prop_oneof![
            4 => request().prop_map(|(project, user, amount)| Step::Admit { project, user, amount }),
            2 => request().prop_map(|(project, user, amount)| Step::Measure { project, user, amount }),
            1 => any::<prop::sample::Index>().prop_map(Step::Release),
        ];
        prop::collection::vec(step, 0..200)
    }

    proptest! {
        #[test]
        fn customer_within_an_equal_share_is_never_rejected_or_evicted(steps in steps(), ceiling in 6..=TOTAL) {
            let equal_share = TOTAL / u64::from(PROJECTS);
            let mut holdings = Holdings::new(Capacity { total: TOTAL, per_customer: ceiling });

            for step in steps {
                let mut wanted = Vec::from_iter((0..PROJECTS).map(|project| held(&holdings, project)));
                match step {
                    Step::Admit { project, user, amount } => {
                        let before = holdings.used();
                        if holdings.admit(&holder(project, user), amount, ()).is_some() {
                            wanted[usize::from(project)] += amount;
                        } else {
                            prop_assert!(wanted[usize::from(project)] + amount > equal_share);
                            prop_assert_eq!(holdings.used(), before, "a rejection must evict nothing");
                        }
                    }
                    Step::Measure { project, user, amount } => {
                        holdings.add(&holder(project, user), amount, ());
                        holdings.shed();
                        wanted[usize::from(project)] += amount;
                    }
                    Step::Release(index) => {
                        let ids = Vec::from_iter(holdings.entries.keys().copied());
                        if !ids.is_empty() {
                            holdings.release(*index.get(&ids));
                        }
                        continue;
                    }
                }

                let now = Vec::from_iter((0..PROJECTS).map(|project| held(&holdings, project)));
                prop_assert_eq!(now.iter().sum::<u64>(), holdings.used());
                prop_assert!(holdings.used() <= TOTAL);
                for (now, wanted) in now.into_iter().zip(wanted) {
                    prop_assert!(now <= ceiling);
                    prop_assert!(now == wanted || wanted > equal_share);
                }
            }

            for id in Vec::from_iter(holdings.entries.keys().copied()) {
                holdings.release(id);
            }
            prop_assert!(holdings.root.children.is_empty());
        }

        #[test]
        fn more_members_get_a_customer_no_more(users in prop::collection::vec(any::<u8>(), 0..200)) {
            let mut holdings = Holdings::new(Capacity::of(TOTAL));
            for user in users {
                holdings.admit(&holder(0, user), 1, ());
            }

            for user in 0..100 {
                holdings.admit(&holder(1, 0), 1, ());
                holdings.admit(&holder(0, user), 1, ());
            }
            prop_assert!(held(&holdings, 1) >= TOTAL / 2);
        }
    }
}
