//! In-memory cache of the most recent log entries.
//!
//! Every member reads each entry right after appending it, to apply it. The leader also reads it once per follower. The
//! cache saves these readers from decoding it from the engine again. The engine remains the source of truth and serves
//! older entries.

use crate::types::Entry;
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::entry::RaftEntry;
use std::collections::VecDeque;

/// Estimated size of an entry without its command.
const ENTRY_OVERHEAD: usize = 128;

/// A contiguous run of entries that ends at the end of the log.
pub(crate) struct EntryCache {
    entries: VecDeque<Entry>,
    bytes: usize,
    limit: usize,
}

fn size(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(proposal) => ENTRY_OVERHEAD + proposal.command.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_OVERHEAD,
    }
}

impl EntryCache {
    /// Creates a cache of about `limit` bytes. The newest entry is always cached, whatever its size.
    pub(crate) fn new(limit: usize) -> Self {
        Self {
            entries: VecDeque::new(),
            bytes: 0,
            limit,
        }
    }

    /// Returns the estimated size of the cached entries in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the half-open range of cached indexes.
    fn span(&self) -> Option<(u64, u64)> {
        let first = self.entries.front()?;
        let last = self.entries.back()?;
        Some((first.index(), last.index() + 1))
    }

    /// Adds appended entries, evicting the oldest ones.
    pub(crate) fn append(&mut self, entries: impl IntoIterator<Item = Entry>) {
        for mut entry in entries {
            // A command from a peer is a slice of a receive buffer, all of which it would keep allocated.
            if let EntryPayload::Normal(proposal) = &mut entry.payload {
                proposal.command = Bytes::copy_from_slice(&proposal.command);
            }

            if self.span().is_some_and(|(_, next)| next != entry.index()) {
                self.clear();
            }
            self.bytes += size(&entry);
            self.entries.push_back(entry);
            while self.bytes > self.limit && self.entries.len() > 1 {
                self.evict_oldest();
            }
        }
    }

    fn evict_oldest(&mut self) {
        if let Some(entry) = self.entries.pop_front() {
            self.bytes -= size(&entry);
        }
    }

    fn clear(&mut self) {
        self.entries.clear();
        self.bytes = 0;
    }

    /// Removes the entries from `end` onward.
    pub(crate) fn truncate(&mut self, end: u64) {
        while let Some(entry) = self.entries.pop_back_if(|entry| entry.index() >= end) {
            self.bytes -= size(&entry);
        }
    }

    /// Removes the entries before `start`.
    pub(crate) fn purge(&mut self, start: u64) {
        while self.entries.front().is_some_and(|entry| entry.index() < start) {
            self.evict_oldest();
        }
    }

    /// Returns the entries in `[start, end)` that fit in `max_bytes`. The first may exceed it. Returns `None` if
    /// `start` is not cached.
    pub(crate) fn read(&self, start: u64, end: u64, max_bytes: usize) -> Option<Vec<Entry>> {
        let (first, next) = self.span().filter(|(first, next)| (*first..*next).contains(&start))?;
        let from = start - first;
        let to = end.clamp(start, next) - first;

        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            let is_first = bytes == 0;
            bytes += size(entry);
            is_first || bytes <= max_bytes
        };

        let entries = self
            .entries
            .range(usize::try_from(from).ok()?..usize::try_from(to).ok()?);
        Some(entries.take_while(fits).cloned().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{LogId, Proposal, ProposalId, TypeConfig};
    use openraft::type_config::alias::CommittedLeaderIdOf;
    use proptest::prelude::*;

    fn entry(index: u64, length: usize) -> Entry {
        let id = ProposalId {
            origin: 1,
            sequence: index,
        };
        let command = vec![0; length].into();
        Entry {
            log_id: LogId::new(CommittedLeaderIdOf::<TypeConfig>::new(1), index),
            payload: EntryPayload::Normal(Proposal { id, command }),
        }
    }

    fn indexes(entries: Option<Vec<Entry>>) -> Option<Vec<u64>> {
        entries.map(|all| all.iter().map(RaftEntry::index).collect())
    }

    #[test]
    fn first_entry_is_returned_regardless_of_size() {
        let mut cache = EntryCache::new(1 << 20);
        cache.append((1..=3).map(|index| entry(index, 1000)));
        assert_eq!(indexes(cache.read(1, 9, 10)), Some(vec![1]));
        assert_eq!(indexes(cache.read(2, 9, 2 * (1000 + ENTRY_OVERHEAD))), Some(vec![2, 3]));
        assert_eq!(
            indexes(cache.read(0, 2, 10)),
            None,
            "an older entry may be in the engine"
        );
        assert_eq!(
            indexes(cache.read(4, 9, 10)),
            None,
            "a read past the end of the cache is a miss"
        );
    }

    #[test]
    fn oversized_entry_is_cached_alone() {
        let mut cache = EntryCache::new(500);
        cache.append([entry(1, 10), entry(2, 10), entry(3, 4000)]);
        assert_eq!(indexes(cache.read(3, 4, 0)), Some(vec![3]));
        assert_eq!(indexes(cache.read(2, 4, 0)), None);
    }

    #[test]
    fn cached_entry_does_not_keep_its_receive_buffer() {
        let buffer = Bytes::from(vec![0; 8192]);
        let mut received = entry(1, 0);
        received.payload = EntryPayload::Normal(Proposal {
            id: ProposalId { origin: 1, sequence: 1 },
            command: buffer.slice(..10),
        });

        let mut cache = EntryCache::new(500);
        cache.append([received]);

        assert_eq!(cache.bytes(), ENTRY_OVERHEAD + 10);
        assert!(buffer.is_unique());
    }

    #[derive(Clone, Debug)]
    enum Step {
        Append(usize, usize),
        /// Removes this many entries from the end.
        Truncate(u64),
        /// Removes this many entries from the front.
        Purge(u64),
        /// Installs a snapshot, so the log continues after a gap.
        Jump(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (1..5_usize, 0..300_usize).prop_map(|(count, length)| Step::Append(count, length)),
            1 => (0..6_u64).prop_map(Step::Truncate),
            1 => (0..6_u64).prop_map(Step::Purge),
            1 => (1..4_u64).prop_map(Step::Jump),
        ]
    }

    proptest! {
        /// Every cache hit equals a read from the complete log.
        #[test]
        fn cache_hits_match_the_full_log(steps in prop::collection::vec(step(), 1..40), start in 0..60_u64, length in 0..60_u64) {
            let mut cache = EntryCache::new(2_000);
            let mut log = Vec::<u64>::new();
            let mut next = 1;
            for step in steps {
                match step {
                    Step::Append(count, length) => {
                        cache.append((0..count).map(|n| entry(next + n as u64, length)));
                        log.extend(next..next + count as u64);
                        next += count as u64;
                    }
                    Step::Truncate(count) => {
                        next = next.saturating_sub(count).max(log.first().copied().unwrap_or(next));
                        cache.truncate(next);
                        log.retain(|index| *index < next);
                    }
                    Step::Purge(count) => {
                        let first = log.first().copied().unwrap_or(next) + count;
                        cache.purge(first);
                        log.retain(|index| *index >= first);
                        next = next.max(first);
                    }
                    Step::Jump(count) => {
                        log.clear();
                        next += count;
                        cache.purge(next);
                    }
                }
                if let Some(found) = indexes(cache.read(start, start + length, usize::MAX)) {
                    let whole: Vec<u64> = (start..start + length).filter(|index| log.contains(index)).collect();
                    prop_assert_eq!(found, whole);
                }
                let cached_bytes: usize = cache.entries.iter().map(size).sum();
                prop_assert_eq!(cached_bytes, cache.bytes);
                prop_assert!(cached_bytes <= 2_000 || cache.entries.len() == 1);
            }
        }
    }
}
