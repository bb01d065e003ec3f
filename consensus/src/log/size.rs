//! Tracks the size of a log in segments of about one megabyte. That is precise enough to compute how far the log must
//! be purged to fit a size limit.

use std::collections::VecDeque;

/// Size at which a segment is closed.
const SEGMENT_BYTES: u64 = 1 << 20;

/// A contiguous range of log entries.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Segment {
    last: u64,
    bytes: u64,
}

/// Sizes of a log's segments, oldest first.
#[derive(Clone, Debug, Default)]
pub(crate) struct LogSize {
    closed: VecDeque<Segment>,
    /// The segment that receives new entries.
    open: Segment,
    /// Total size of all segments.
    bytes: u64,
}

impl LogSize {
    /// Records an appended entry.
    pub(crate) fn append(&mut self, index: u64, bytes: u64) {
        self.open.last = index;
        self.open.bytes += bytes;
        self.bytes += bytes;
        if self.open.bytes >= SEGMENT_BYTES {
            self.closed.push_back(std::mem::take(&mut self.open));
        }
    }

    /// Records that entries from `end` onward were truncated. A partly truncated segment is forgotten entirely, which
    /// is acceptable because truncations are small.
    pub(crate) fn truncate(&mut self, end: u64) {
        if self.open.last >= end {
            self.bytes -= std::mem::take(&mut self.open).bytes;
        }
        while let Some(segment) = self.closed.pop_back_if(|segment| segment.last >= end) {
            self.bytes -= segment.bytes;
        }
    }

    /// Records that entries before `start` were purged.
    pub(crate) fn purge(&mut self, start: u64) {
        while let Some(segment) = self.closed.pop_front_if(|segment| segment.last < start) {
            self.bytes -= segment.bytes;
        }
        if self.open.last < start {
            self.bytes -= std::mem::take(&mut self.open).bytes;
        }
    }

    /// Returns the size of the log. A partly purged oldest segment is counted in full.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the index up to which the log must be purged to fit in `keep` bytes, or `None` if it already fits.
    pub(crate) fn purge_index_for(&self, keep: u64) -> Option<u64> {
        let mut bytes = self.open.bytes;
        for segment in self.closed.iter().rev() {
            bytes += segment.bytes;
            if bytes > keep {
                return Some(segment.last);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[derive(Clone, Debug)]
    enum Step {
        Append(u64),
        Truncate(u64),
        Purge(u64),
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            20 => (0..2 * SEGMENT_BYTES).prop_map(Step::Append),
            1 => (0..5_u64).prop_map(Step::Truncate),
            1 => (0..20_u64).prop_map(Step::Purge),
        ]
    }

    proptest! {
        /// A log that is purged as advised stays within the limit, and not far below it.
        #[test]
        fn retained_size_is_bounded(steps in prop::collection::vec(step(), 1..200), keep in 0..40 * SEGMENT_BYTES) {
            let mut size = LogSize::default();
            let mut log = Vec::<(u64, u64)>::new();
            let mut next = 1;
            let mut lost = 0;
            for step in steps {
                match step {
                    Step::Append(bytes) => {
                        size.append(next, bytes);
                        log.push((next, bytes));
                        next += 1;
                    }
                    Step::Truncate(count) => {
                        let first = log.first().map_or(next, |(index, _)| *index);
                        next = next.saturating_sub(count).max(first);
                        size.truncate(next);
                        log.retain(|(index, _)| *index < next);
                        // At most one segment is partly retained.
                        lost += 3 * SEGMENT_BYTES;
                    }
                    Step::Purge(count) => {
                        let start = log.first().map_or(next, |(index, _)| *index) + count;
                        size.purge(start);
                        log.retain(|(index, _)| *index >= start);
                        next = next.max(start);
                    }
                }
                let real: u64 = log.iter().map(|(_, bytes)| bytes).sum();
                prop_assert_eq!(size.bytes(), size.closed.iter().map(|segment| segment.bytes).sum::<u64>() + size.open.bytes);
                prop_assert!(size.bytes() <= real + 3 * SEGMENT_BYTES && real <= size.bytes() + lost);
                let upto = size.purge_index_for(keep).unwrap_or(0);
                let retained: u64 = log.iter().filter(|(index, _)| *index > upto).map(|(_, bytes)| bytes).sum();
                prop_assert!(retained <= keep + SEGMENT_BYTES + lost, "{retained} bytes retained, target {keep}");
                if upto > 0 && lost == 0 {
                    prop_assert!(retained + 3 * SEGMENT_BYTES > keep, "only {retained} bytes retained, target {keep}");
                }
            }
        }
    }
}
