//! The in-memory index of a key space: the versions of each key. Values stay in the engine.
//!
//! The index may contain versions that are staged but not yet durable. Readers never see them, because they read at the
//! published revision.

mod key_map;

use crate::mvcc::shares::{LiveUsage, Shares};
use bytes::Bytes;
use key_map::KeyMap;
use std::fmt;

/// Metadata of one version of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Version {
    /// Revision that wrote this version.
    pub(crate) modified: i64,
    /// Revision that created the key, or 0 for a tombstone.
    pub(crate) created: i64,
    /// Number of writes since the key was created, or 0 for a tombstone.
    pub(crate) version: i64,
    /// ID of the attached lease, or 0 if there is none.
    pub(crate) lease: i64,
    /// Size of the value in bytes.
    pub(crate) size: u32,
}

/// Fixed overhead in bytes of the two engine records of a version: the version record and the event record.
const RECORD_OVERHEAD: u64 = 96;

impl Version {
    /// Returns the uncompressed size of this version in the engine. Both of its records contain the key.
    pub(crate) fn stored_bytes(&self, key: &[u8]) -> u64 {
        stored_bytes(key.len(), self.size as usize)
    }

    pub(crate) fn tombstone(modified: i64) -> Self {
        Self {
            modified,
            created: 0,
            version: 0,
            lease: 0,
            size: 0,
        }
    }

    pub(crate) fn is_tombstone(&self) -> bool {
        self.version == 0
    }
}

/// Returns the uncompressed size in the engine of a version with the given key and value lengths.
pub(crate) fn stored_bytes(key: usize, value: usize) -> u64 {
    RECORD_OVERHEAD + 2 * key as u64 + value as u64
}

/// A range of keys, with the semantics of etcd's `key` and `range_end`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum KeyRange {
    /// A single key.
    One(Bytes),
    /// Keys from an inclusive start to an exclusive end.
    Between(Bytes, Bytes),
    /// All keys greater than or equal to the given key.
    From(Bytes),
}

impl KeyRange {
    pub(crate) fn new(key: &Bytes, end: &Bytes) -> Self {
        match end.as_ref() {
            [] => Self::One(key.clone()),
            [0] => Self::From(key.clone()),
            _ => Self::Between(key.clone(), end.clone()),
        }
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        self.is_within_end(key) && self.start() <= key
    }

    /// Returns the inclusive start of the range.
    fn start(&self) -> &[u8] {
        let (Self::One(start) | Self::Between(start, _) | Self::From(start)) = self;
        start
    }

    /// Returns the number of `keys` in the range. They must be sorted.
    pub(crate) fn count_in(&self, keys: &[&[u8]]) -> usize {
        let first = keys.partition_point(|key| *key < self.start());
        keys[first..].partition_point(|key| self.is_within_end(key))
    }

    /// Returns true if `key`, which must not be below the start, is in the range.
    fn is_within_end(&self, key: &[u8]) -> bool {
        match self {
            Self::One(one) => one == key,
            Self::Between(_, end) => key < end.as_ref(),
            Self::From(_) => true,
        }
    }
}

/// The versions of one key, oldest first. Most keys have only one.
#[derive(Clone, Debug)]
enum History {
    One(Version),
    Many(Vec<Version>),
}

impl History {
    fn all(&self) -> &[Version] {
        match self {
            Self::One(version) => std::slice::from_ref(version),
            Self::Many(versions) => versions,
        }
    }

    fn at(&self, revision: i64) -> Option<&Version> {
        let versions = self.all();
        versions[..versions.partition_point(|version| version.modified <= revision)].last()
    }

    fn push(&mut self, version: Version) {
        match self {
            Self::One(first) => *self = Self::Many(vec![*first, version]),
            Self::Many(versions) => versions.push(version),
        }
    }

    /// Removes and returns the versions that reads and watches from `compact_revision` on do not need. The version that
    /// was live just before it is kept, because it is the previous value of a change at the compact revision.
    fn prune(&mut self, compact_revision: i64) -> Vec<Version> {
        let versions = self.all();
        let Some(before) = versions.iter().rposition(|version| version.modified < compact_revision) else {
            return Vec::new();
        };

        let cut = if versions[before].is_tombstone() {
            before + 1
        } else {
            before
        };
        if cut == 0 {
            return Vec::new();
        }

        let removed = versions[..cut].to_vec();
        let mut retained = versions[cut..].to_vec();
        retained.shrink_to_fit();
        *self = match retained.as_slice() {
            [one] => Self::One(*one),
            _ => Self::Many(retained),
        };
        removed
    }
}

/// The index of one key space.
#[derive(Default)]
pub(crate) struct Index {
    keys: KeyMap<History>,
    /// Sum of [`Version::stored_bytes`] over all versions.
    bytes: u64,
    live: Shares<LiveUsage>,
}

impl fmt::Debug for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Index").field("keys", &self.len()).finish()
    }
}

impl Index {
    /// Returns the latest version of a key, including tombstones and staged versions.
    pub(crate) fn latest(&self, key: &[u8]) -> Option<&Version> {
        self.keys.get(key)?.all().last()
    }

    /// Returns the greatest key, including staged keys and deleted ones that have not been pruned.
    pub(crate) fn last_key(&self) -> Option<&[u8]> {
        self.keys.last_key()
    }

    /// Returns the version of a key that is visible at `revision`, including tombstones.
    pub(crate) fn at(&self, key: &[u8], revision: i64) -> Option<&Version> {
        self.keys.get(key)?.at(revision)
    }

    /// Returns the keys in `range` that are live at `revision`, in ascending order.
    pub(crate) fn range<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: i64,
    ) -> impl Iterator<Item = (&'a [u8], &'a Version)> + 'a {
        let found = self.keys.iter_from(range.start());
        let found = found.take_while(|(key, _)| range.is_within_end(key));
        found.filter_map(move |(key, history)| {
            let version = history.at(revision).filter(|version| !version.is_tombstone())?;
            Some((key, version))
        })
    }

    /// Returns the keys in `range` that pruning to `compact_revision` keeps, each with its version at `revision` if it
    /// is live then. The result is the same on all members, whether or not they have pruned.
    pub(crate) fn retained_range<'a>(
        &'a self,
        range: &'a KeyRange,
        revision: i64,
        compact_revision: i64,
    ) -> impl Iterator<Item = (&'a [u8], Option<&'a Version>)> + 'a {
        let found = self.keys.iter_from(range.start());
        let found = found.take_while(|(key, _)| range.is_within_end(key));
        found.filter_map(move |(key, history)| {
            let last = history.all().last()?;
            let is_retained = !last.is_tombstone() || last.modified >= compact_revision;
            is_retained.then(|| (key, history.at(revision).filter(|version| !version.is_tombstone())))
        })
    }

    /// Returns the size of all versions in the engine, including history.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the number and size of live keys, including staged changes.
    pub(crate) fn live(&self) -> Shares<LiveUsage> {
        self.live
    }

    fn update_live_usage(&mut self, key: &[u8], before: Option<Version>, now: Option<Version>) {
        let size = |version: Option<Version>| {
            let version = version.filter(|version| !version.is_tombstone())?;
            Some(version.stored_bytes(key))
        };
        let before = size(before);
        let now = size(now);
        let live = self.live.of_key(key);
        live.bytes = live.bytes.saturating_sub(before.unwrap_or(0)) + now.unwrap_or(0);
        live.keys = live.keys.saturating_sub(u64::from(before.is_some())) + u64::from(now.is_some());
    }

    /// Appends a new version of a key.
    pub(crate) fn push(&mut self, key: &[u8], version: Version) {
        self.bytes += version.stored_bytes(key);
        let before = match self.keys.get_mut(key) {
            Some(history) => {
                let before = history.all().last().copied();
                history.push(version);
                before
            }
            None => {
                self.keys.insert(key, History::One(version));
                None
            }
        };
        self.update_live_usage(key, before, Some(version));
    }

    /// Adds all versions of a key while the index is being rebuilt. `others` must be ordered newest first.
    pub(crate) fn load(&mut self, key: &[u8], latest: Version, mut others: Vec<Version>) {
        let all = std::iter::once(&latest).chain(&others);
        self.bytes += all.map(|version| version.stored_bytes(key)).sum::<u64>();
        self.update_live_usage(key, None, Some(latest));
        let history = if others.is_empty() {
            History::One(latest)
        } else {
            others.reverse();
            others.push(latest);
            History::Many(others)
        };
        self.keys.push(key, history);
    }

    /// Returns every key with all its versions, oldest first.
    pub(crate) fn histories(&self) -> impl Iterator<Item = (&[u8], &[Version])> {
        self.keys.iter_from(&[]).map(|(key, history)| (key, history.all()))
    }

    /// Prunes up to `budget` keys, starting at `from`. Returns the removed versions and the key at which to continue.
    pub(crate) fn prune(
        &mut self,
        from: &Bytes,
        compact_revision: i64,
        budget: usize,
    ) -> (Vec<(Bytes, Version)>, Option<Bytes>) {
        let mut removed = Vec::new();
        let next = self.keys.retain_from(from, budget, |key, history| {
            let pruned = history.prune(compact_revision).into_iter();
            removed.extend(pruned.map(|version| (Bytes::copy_from_slice(key), version)));
            !history.all().is_empty()
        });
        let freed: u64 = removed.iter().map(|(key, version)| version.stored_bytes(key)).sum();
        self.bytes = self.bytes.saturating_sub(freed);
        (removed, next.map(Bytes::from))
    }

    /// Returns the number of keys, including deleted keys that have not been pruned.
    pub(crate) fn len(&self) -> usize {
        self.keys.len()
    }
}

/// Returns the versions that [`Index::prune`] would keep, oldest first. The result is the same on all members, whether
/// or not they have pruned.
pub(crate) fn retained(versions: &[Version], compact_revision: i64) -> &[Version] {
    match versions.iter().rposition(|version| version.modified < compact_revision) {
        Some(before) if versions[before].is_tombstone() => &versions[before + 1..],
        Some(before) => &versions[before..],
        None => versions,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(modified: i64) -> Version {
        Version {
            modified,
            created: 1,
            version: 1,
            lease: 0,
            size: 0,
        }
    }

    fn index(versions: &[Version]) -> Index {
        let mut index = Index::default();
        for version in versions {
            index.push(b"k", *version);
        }
        index
    }

    #[test]
    fn ranges_follow_etcd_semantics() {
        let b = |text: &'static str| Bytes::from_static(text.as_bytes());
        let mut index = Index::default();
        for key in ["a", "b", "c"] {
            index.push(&b(key), put(2));
        }
        let cases = [
            ("a", "", "a"),
            ("a", "c", "ab"),
            ("b", "\0", "bc"),
            ("c", "a", ""),
            ("b", "b", ""),
            ("x", "", ""),
        ];
        for (key, end, want) in cases {
            let range = KeyRange::new(&b(key), &b(end));
            let found: Vec<_> = index.range(&range, 2).map(|(key, _)| key).collect();
            assert_eq!(found.concat(), want.as_bytes(), "{key:?} {end:?}");
            assert_eq!(range.count_in(&[b"a", b"b", b"c"]), want.len());
            for key in ["a", "b", "c"] {
                assert_eq!(range.contains(key.as_bytes()), want.contains(key));
            }
        }
    }

    #[test]
    fn pruning_keeps_versions_needed_from_the_compact_revision() {
        let cases: [(&[Version], i64, &[i64]); 6] = [
            (&[put(2), put(4), put(6)], 5, &[4, 6]),
            // A change at the compact revision keeps its previous value.
            (&[put(2), put(4), put(6)], 4, &[2, 4, 6]),
            (&[put(2), Version::tombstone(4)], 4, &[2, 4]),
            (&[put(2), Version::tombstone(4)], 5, &[]),
            (&[put(2), Version::tombstone(4), put(6)], 5, &[6]),
            (&[put(7)], 5, &[7]),
        ];
        for (versions, compact_revision, want) in cases {
            let mut index = index(versions);
            let before: Vec<_> = retained(versions, compact_revision)
                .iter()
                .map(|version| version.modified)
                .collect();
            assert_eq!(before, want);
            index.prune(&Bytes::new(), compact_revision, 10);
            let left: Vec<_> = index
                .histories()
                .flat_map(|(_, v)| v.iter().map(|v| v.modified))
                .collect();
            assert_eq!(left, want);
            assert_eq!(index.len(), usize::from(!want.is_empty()));
            assert_eq!(index.bytes(), stored_bytes(1, 0) * want.len() as u64);
        }
    }
}
