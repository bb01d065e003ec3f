//! A memory-efficient ordered map for millions of short keys.
//!
//! A `BTreeMap` of byte strings allocates each key separately, leaves its nodes half empty when keys are inserted in
//! order, and follows a pointer for each comparison. Here, adjacent keys share a leaf and are stored contiguously in
//! one buffer, and only the leaves are in a `BTreeMap`. The result is a B+ tree (Comer, "The Ubiquitous B-Tree", 1979)
//! whose upper levels come from the standard library.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included, Unbounded};

/// Maximum number of keys in a leaf. An insert shifts half of them on average.
const MAX_LEAF_KEYS: usize = 64;
/// Maximum total size of a leaf's keys in bytes, unless it has only one key.
const MAX_LEAF_BYTES: usize = 16 << 10;
/// A full leaf grows by its length divided by this number. Doubling would leave a quarter of the memory unused.
const GROWTH_DIVISOR: usize = 4;

/// A map from byte strings to values, in lexicographic key order.
pub(crate) struct KeyMap<V> {
    /// The leaves, by lower bound. A bound is greater than all keys of the previous leaf, and not greater than any key
    /// of its own. No leaf is empty.
    leaves: BTreeMap<Box<[u8]>, Leaf<V>>,
    len: usize,
}

impl<V> Default for KeyMap<V> {
    fn default() -> Self {
        Self {
            leaves: BTreeMap::new(),
            len: 0,
        }
    }
}

impl<V> KeyMap<V> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&V> {
        let (_, leaf) = self.leaf(key)?;
        leaf.values.get(leaf.find(key).ok()?)
    }

    pub(crate) fn get_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        let leaf = self.leaf_mut(key)?;
        let at = leaf.find(key).ok()?;
        leaf.values.get_mut(at)
    }

    /// Returns the greatest key.
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        let (_, last) = self.leaves.last_key_value()?;
        Some(last.key(last.len() - 1))
    }

    /// Sets the value of a key.
    pub(crate) fn insert(&mut self, key: &[u8], value: V) {
        let leaf = match self.leaf_mut(key) {
            Some(leaf) => leaf,
            None => self.leaves.entry(Box::default()).or_default(),
        };
        let at = match leaf.find(key) {
            Ok(at) => {
                leaf.values[at] = value;
                return;
            }
            Err(at) => at,
        };

        leaf.insert(at, key, value);
        let upper = leaf.split();
        self.leaves
            .extend(upper.into_iter().map(|leaf| (leaf.key(0).into(), leaf)));
        self.len += 1;
    }

    /// Like [`KeyMap::insert`], but skips the search if `key` is greater than all existing keys.
    pub(crate) fn push(&mut self, key: &[u8], value: V) {
        let last = self.leaves.last_entry().map(|last| last.into_mut());
        let Some(last) = last.filter(|last| last.key(last.len() - 1) < key) else {
            return self.insert(key, value);
        };
        if fits(last.len() + 1, last.keys.len() + key.len()) {
            last.insert(last.len(), key, value);
        } else {
            // Expect the new leaf to grow to the size of the previous one.
            let mut next = Leaf {
                keys: Vec::with_capacity(last.keys.len().min(MAX_LEAF_BYTES)),
                ends: Vec::with_capacity(last.len()),
                values: Vec::with_capacity(last.len()),
            };
            next.insert(0, key, value);
            self.leaves.insert(key.into(), next);
        }
        self.len += 1;
    }

    /// Returns all entries from `start` on, in ascending order.
    pub(crate) fn iter_from<'a>(&'a self, start: &'a [u8]) -> impl Iterator<Item = (&'a [u8], &'a V)> {
        let first = self.leaf(start).map(|(_, leaf)| leaf.entries(leaf.lower_bound(start)));
        // Look up later leaves lazily, because most callers need only one key.
        let later = std::iter::once_with(move || self.leaves.range::<[u8], _>((Excluded(start), Unbounded)));
        let later = later.flatten().map(|(_, leaf)| leaf.entries(0));
        first.into_iter().chain(later).flatten()
    }

    /// Calls `keep` on up to `budget` entries from `start` on, and removes those for which it returns false. Returns
    /// the next key, if there is one.
    pub(crate) fn retain_from(
        &mut self,
        start: &[u8],
        budget: usize,
        mut keep: impl FnMut(&[u8], &mut V) -> bool,
    ) -> Option<Vec<u8>> {
        let first = self.leaf(start).map_or(start, |(bound, _)| bound).to_vec();
        let mut left = budget;
        let mut next = None;
        let mut shrunk_leaves = Vec::new();
        for (bound, leaf) in self.leaves.range_mut::<[u8], _>((Included(&*first), Unbounded)) {
            let mut at = leaf.lower_bound(start);
            let before = leaf.len();
            while at < leaf.len() && left > 0 {
                left -= 1;
                if keep(&leaf.keys[leaf.span(at)], &mut leaf.values[at]) {
                    at += 1;
                } else {
                    leaf.remove(at);
                }
            }

            if leaf.len() < before {
                self.len -= before - leaf.len();
                shrunk_leaves.push(bound.clone());
            }
            if at < leaf.len() {
                next = Some(leaf.key(at).to_vec());
                break;
            }
        }

        for bound in shrunk_leaves {
            self.merge(bound);
        }
        next
    }

    /// Reclaims the memory of a leaf that has lost keys. Merges it into the previous leaf if it fits, and shrinks it
    /// otherwise.
    fn merge(&mut self, bound: Box<[u8]>) {
        let Some(mut leaf) = self.leaves.remove(&bound).filter(|leaf| leaf.len() > 0) else {
            return;
        };
        match self.leaf_mut(&bound) {
            Some(before) if fits(before.len() + leaf.len(), before.keys.len() + leaf.keys.len()) => before.append(leaf),
            _ => {
                leaf.shrink();
                self.leaves.insert(bound, leaf);
            }
        }
    }

    /// Returns the leaf that `key` belongs in, with its lower bound.
    fn leaf(&self, key: &[u8]) -> Option<(&[u8], &Leaf<V>)> {
        let mut below = self.leaves.range::<[u8], _>((Unbounded, Included(key)));
        below.next_back().map(|(bound, leaf)| (&**bound, leaf))
    }

    fn leaf_mut(&mut self, key: &[u8]) -> Option<&mut Leaf<V>> {
        let mut below = self.leaves.range_mut::<[u8], _>((Unbounded, Included(key)));
        below.next_back().map(|(_, leaf)| leaf)
    }
}

/// Returns true if one leaf can store `keys` keys with a total size of `bytes`.
fn fits(keys: usize, bytes: usize) -> bool {
    keys <= 1 || keys <= MAX_LEAF_KEYS && bytes <= MAX_LEAF_BYTES
}

fn reserve<T>(items: &mut Vec<T>, additional: usize) {
    if items.capacity() - items.len() < additional {
        items.reserve_exact(additional.max(items.len() / GROWTH_DIVISOR));
    }
}

/// A run of adjacent keys in ascending order, and their values.
struct Leaf<V> {
    keys: Vec<u8>,
    /// End offset of each key in `keys`.
    ends: Vec<usize>,
    values: Vec<V>,
}

impl<V> Default for Leaf<V> {
    fn default() -> Self {
        Self {
            keys: Vec::new(),
            ends: Vec::new(),
            values: Vec::new(),
        }
    }
}

impl<V> Leaf<V> {
    fn len(&self) -> usize {
        self.ends.len()
    }

    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| self.ends[before])
    }

    fn span(&self, at: usize) -> std::ops::Range<usize> {
        self.start(at)..self.ends[at]
    }

    fn key(&self, at: usize) -> &[u8] {
        &self.keys[self.span(at)]
    }

    /// Searches for `key`. Returns its index, or the index at which it would be inserted.
    fn find(&self, key: &[u8]) -> Result<usize, usize> {
        let mut low = 0;
        let mut high = self.len();
        while low < high {
            let middle = low.midpoint(high);
            match self.key(middle).cmp(key) {
                Ordering::Less => low = middle + 1,
                Ordering::Equal => return Ok(middle),
                Ordering::Greater => high = middle,
            }
        }
        Err(low)
    }

    fn lower_bound(&self, key: &[u8]) -> usize {
        let (Ok(at) | Err(at)) = self.find(key);
        at
    }

    fn entries(&self, from: usize) -> impl Iterator<Item = (&[u8], &V)> {
        (from..self.len()).map(|at| (self.key(at), &self.values[at]))
    }

    fn insert(&mut self, at: usize, key: &[u8], value: V) {
        reserve(&mut self.keys, key.len());
        reserve(&mut self.ends, 1);
        reserve(&mut self.values, 1);
        let start = self.start(at);
        self.keys.extend_from_slice(key);
        self.keys[start..].rotate_right(key.len());
        self.ends.insert(at, start);
        self.ends[at..].iter_mut().for_each(|end| *end += key.len());
        self.values.insert(at, value);
    }

    fn remove(&mut self, at: usize) {
        let bytes = self.keys.drain(self.span(at)).len();
        self.ends.remove(at);
        self.ends[at..].iter_mut().for_each(|end| *end -= bytes);
        self.values.remove(at);
    }

    /// Halves the leaf until every part is within the limits. Returns the parts that were split off.
    fn split(&mut self) -> Vec<Self> {
        let mut parts = Vec::new();
        while !fits(self.len(), self.keys.len()) {
            let at = self.len() / 2;
            let start = self.start(at);
            let mut upper = Self {
                keys: self.keys.split_off(start),
                ends: self.ends.drain(at..).map(|end| end - start).collect(),
                values: self.values.split_off(at),
            };
            self.shrink();
            parts.extend(upper.split());
            parts.push(upper);
        }
        parts
    }

    fn append(&mut self, upper: Self) {
        let start = self.keys.len();
        self.keys.extend(upper.keys);
        self.ends.extend(upper.ends.iter().map(|end| start + end));
        self.values.extend(upper.values);
        self.shrink();
    }

    fn shrink(&mut self) {
        // `shrink_to_fit` is not enough: allocators keep a block at its size unless it shrinks by more than half.
        fn reallocate<T>(items: &mut Vec<T>) {
            let mut exact = Vec::with_capacity(items.len());
            exact.append(items);
            *items = exact;
        }
        reallocate(&mut self.keys);
        reallocate(&mut self.ends);
        reallocate(&mut self.values);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    #[derive(Clone, Debug)]
    enum Step {
        Insert(Vec<Vec<u8>>),
        /// Pushes keys in ascending order, regardless of the existing keys.
        Push(BTreeSet<Vec<u8>>),
        /// Visits a number of keys from a start key, and retains those whose value is a multiple of a divisor.
        Retain(Vec<u8>, usize, u32),
    }

    /// Generates keys with duplicates and shared prefixes, the empty key, and keys that fill a whole leaf.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let padding = prop_oneof![200 => Just(0), 1 => 0..2 * MAX_LEAF_BYTES];
        (vec(0..5_u8, 0..7), padding).prop_map(|(key, padding)| [key, vec![2; padding]].concat())
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            vec(key(), 1..300).prop_map(Step::Insert),
            btree_set(key(), 1..300).prop_map(Step::Push),
            (key(), 0..400_usize, 1..80_u32).prop_map(|(start, budget, divisor)| Step::Retain(start, budget, divisor)),
        ]
    }

    proptest! {
        #[test]
        fn behaves_like_btree_map(steps in vec((step(), key()), 1..12)) {
            let mut map = KeyMap::default();
            let mut model = BTreeMap::new();
            let mut values = 1_u32..;
            for (step, probe) in steps {
                match step {
                    Step::Insert(keys) => for (key, value) in keys.into_iter().zip(&mut values) {
                        map.insert(&key, value);
                        model.insert(key, value);
                    },
                    Step::Push(keys) => for (key, value) in keys.into_iter().zip(&mut values) {
                        map.push(&key, value);
                        model.insert(key, value);
                    },
                    Step::Retain(start, budget, divisor) => {
                        let mut visited = Vec::new();
                        let next = map.retain_from(&start, budget, |key, value| {
                            visited.push(key.to_vec());
                            value.is_multiple_of(divisor)
                        });
                        let mut keys = model.range(start..).map(|(key, _)| key.clone());
                        prop_assert_eq!(&visited, &Vec::from_iter(keys.by_ref().take(budget)));
                        prop_assert_eq!(next, keys.next());
                        model.retain(|key, value| value.is_multiple_of(divisor) || visited.binary_search(key).is_err());
                    }
                }
                prop_assert_eq!(map.len(), model.len());
                prop_assert_eq!(map.get_mut(&probe), model.get_mut(&probe));
                prop_assert!(model.iter().all(|(key, value)| map.get(key) == Some(value)));
                let expected = model.range(probe.clone()..).map(|(key, value)| (key.as_slice(), value));
                prop_assert!(map.iter_from(&probe).eq(expected));
                prop_assert!(map.leaves.values().all(|leaf| leaf.len() > 0 && fits(leaf.len(), leaf.keys.len())));
            }
        }
    }

    #[test]
    fn unused_capacity_stays_small_for_any_insertion_order() {
        const KEYS: u64 = 20_000;
        let check = |map: &KeyMap<u64>, what: &str| {
            let capacity: usize = map.leaves.values().map(|leaf| leaf.values.capacity()).sum();
            let keys = map.len();
            let leaves = map.leaves.len();
            assert!(
                capacity <= keys + keys / GROWTH_DIVISOR,
                "{what}: capacity {capacity}, {keys} keys"
            );
            assert!(
                leaves <= 2 * keys / MAX_LEAF_KEYS + 1,
                "{what}: {leaves} leaves, {keys} keys"
            );
        };
        for (order, stride) in [("ascending", 1), ("descending", KEYS - 1), ("scattered", 7919)] {
            let mut map = KeyMap::default();
            (0..KEYS).for_each(|n| map.insert(&(n * stride % KEYS).to_be_bytes(), n));
            check(&map, order);
            map.retain_from(&[], usize::MAX, |_, n| n.is_multiple_of(50));
            check(&map, &format!("{order}, thinned"));
        }
    }
}
