//! Collects the changes of a chain, gives each its time, and tracks which times can be restored. No I/O.
//!
//! The store does not record when a change was made, so a change gets the time at which it is received. One that is
//! replayed after an interruption may be much older than that. It ends the current interval, and starts another.

use crate::change_file::Revision;
use crate::restore::is_never_restored;
use bytes::Bytes;
use hanse_api::Timestamp;
use hanse_api::services::history::{ChangeArchive, TimeInterval};
use hanse_state::pb::Event;
use hanse_state::pb::event::EventType;
use prost::Message as _;
use std::time::Duration;

/// Longest time by which a replayed change may get too late a time, without a gap between the intervals.
const MAX_LATENESS: Duration = Duration::from_secs(3);
/// Time by which the clock may be behind a recorded time, because servers take turns. The chain ends beyond that.
const MAX_CLOCK_SETBACK: Duration = Duration::from_secs(5);
/// Time after which a change is written. With the write itself, it is archived within a minute.
const WRITE_DELAY: Duration = Duration::from_secs(50);
/// Size of the changes that are written without that delay.
const WRITE_BYTES: usize = 2 << 20;
/// Size of the changes at which no more are received. The store has them until it compacts.
const MAX_PENDING_BYTES: usize = 8 << 20;

/// Prefixes of the keys that change in an idle cluster, and that expire or mean nothing after a restore.
const TRANSIENT_PREFIXES: [&str; 4] = [
    "/registry/events/",
    "/registry/masterleases/",
    "/registry/peerserverleases/",
    "compact_rev_key",
];
const LEASES_PREFIX: &str = "/registry/leases/";

/// Why a chain ends.
const COMPACTED: &str = "the store no longer has the next changes, because of a restore or a long interruption";
const CLOCK_SET_BACK: &str = "the clock of a server was set back, or differs from that of another one";

/// Returns true if a restore needs the change.
fn is_archived(event: &Event) -> bool {
    let Some(stored) = &event.kv else {
        return false;
    };

    let under = |prefix: &str| stored.key.starts_with(prefix.as_bytes());
    // The creation and deletion of a Lease count, so that none is restored without its namespace.
    let is_renewal = under(LEASES_PREFIX) && event.r#type() == EventType::Put && stored.version > 1;
    !is_renewal && !TRANSIENT_PREFIXES.into_iter().any(under) && !is_never_restored(&stored.key)
}

/// What one write adds to a chain.
#[derive(Debug)]
pub(super) struct Batch {
    /// The revision that the chain must have before the write.
    pub(super) previous_revision: i64,
    pub(super) revision: i64,
    /// The changes, in the format of a file. It may be empty.
    pub(super) changes: Bytes,
    pub(super) changed_at: Option<Timestamp>,
    /// All intervals of the chain.
    pub(super) intervals: Vec<TimeInterval>,
    pub(super) end_reason: Option<&'static str>,
}

/// The state of a chain, including the changes that are not written yet.
#[derive(Debug)]
pub(super) struct Recording {
    /// Revision up to which all changes have been received.
    revision: i64,
    /// Revision of the last batch.
    written_revision: i64,
    /// Revision of the store when the current watch began. `None` without a watch.
    replayed_until: Option<i64>,
    pending: Vec<u8>,
    pending_since: Option<Timestamp>,
    /// Time of the last change.
    changed_at: Option<Timestamp>,
    /// The intervals before the current one.
    earlier: Vec<TimeInterval>,
    /// Start of the current interval.
    from: Timestamp,
    /// Time up to which every change has been received. `None` from a gap until the replay has ended.
    known_until: Option<Timestamp>,
    /// The current interval as of the last batch.
    written_interval: Option<TimeInterval>,
    end_reason: Option<&'static str>,
}

impl Recording {
    /// Continues a stored chain.
    pub(super) fn resume(stored: &ChangeArchive, now: Timestamp) -> Self {
        // Changes long after the last interval were written in the middle of a replay.
        let changed_at = stored.changed_at.unwrap_or_default();
        let mut earlier = stored.intervals.clone();
        let current = earlier.pop_if(|last| changed_at.since(last.until) <= MAX_LATENESS);

        Self {
            revision: stored.revision,
            written_revision: stored.revision,
            replayed_until: None,
            pending: Vec::new(),
            pending_since: None,
            changed_at: stored.changed_at,
            earlier,
            from: current.map_or(now.max(changed_at).ceil_to_second(), |interval| interval.from),
            known_until: current.map(|interval| interval.until),
            // Only another write clears the error.
            written_interval: current.filter(|_| stored.write_error.is_empty()),
            end_reason: None,
        }
    }

    /// Returns the revision up to which all changes have been received.
    pub(super) const fn revision(&self) -> i64 {
        self.revision
    }

    /// Returns true unless the chain has ended, or too many changes are waiting for a write.
    pub(super) fn wants_changes(&self) -> bool {
        self.end_reason.is_none() && self.pending.len() < MAX_PENDING_BYTES
    }

    /// Returns true if a watch is open, and has delivered everything up to `revision` and up to its own start.
    pub(super) fn has_reached(&self, revision: i64) -> bool {
        self.replayed_until
            .is_some_and(|start| self.revision >= start.max(revision))
    }

    /// Records that a watch has begun, when the store was at the revision `current`.
    pub(super) fn connect(&mut self, current: i64) {
        self.replayed_until = Some(current);
        if current < self.revision {
            self.lose_changes();
        }
    }

    /// Records that the store has ended the watch.
    pub(super) fn interrupt(&mut self, now: Timestamp) {
        if self.has_reached(self.revision) {
            self.confirm(now);
        }
        self.disconnect();
    }

    /// Records that the watch was dropped, although it may have had more changes.
    pub(super) const fn disconnect(&mut self) {
        self.replayed_until = None;
    }

    /// Ends the chain, because the store cannot continue it.
    pub(super) const fn lose_changes(&mut self) {
        self.end_reason = Some(COMPACTED);
    }

    /// Ends the chain if `now` is before its times, which would then be wrong.
    pub(super) fn check_clock(&mut self, now: Timestamp) {
        let latest = self.known_until.max(self.changed_at).unwrap_or_default().max(self.from);
        if latest.since(now) > MAX_CLOCK_SETBACK {
            self.end_reason = Some(CLOCK_SET_BACK);
        }
    }

    /// Records that every change before `time` has been received.
    pub(super) fn confirm(&mut self, time: Timestamp) {
        self.known_until = self.known_until.max(Some(time));
    }

    /// Records that there are no more changes up to `revision`.
    pub(super) fn advance(&mut self, revision: i64) {
        self.revision = self.revision.max(revision);
    }

    /// Adds the events of the next revision.
    pub(super) fn add(&mut self, revision: i64, mut events: Vec<Event>, now: Timestamp) {
        self.advance(revision);
        events.retain(is_archived);
        if events.is_empty() {
            return;
        }

        let time = self.time_of_change(now);
        let is_replayed = self.replayed_until.is_none_or(|start| revision <= start);
        if !is_replayed {
            self.confirm(time);
        } else if self.known_until.is_none_or(|known| time.since(known) > MAX_LATENESS) {
            self.earlier.extend(self.current_interval());
            self.from = self.from.max(time.ceil_to_second());
            self.known_until = None;
        }

        let time_millis = time.as_millis();
        let encoded = Revision { time_millis, events }.encode_length_delimited_to_vec();
        self.pending.extend_from_slice(&encoded);
        self.pending_since.get_or_insert(time);
        self.changed_at = Some(time);
    }

    /// Returns the time of a change that is received `now`. It never changes what an earlier time restores.
    fn time_of_change(&self, now: Timestamp) -> Timestamp {
        let restorable = self.known_until.unwrap_or_default().floor_to_second();
        let after_restorable = restorable.plus(Duration::from_millis(1));
        now.max(after_restorable).max(self.changed_at.unwrap_or_default())
    }

    fn current_interval(&self) -> Option<TimeInterval> {
        let from = self.from;
        let until = self.known_until?.floor_to_second();
        (from <= until).then_some(TimeInterval { from, until })
    }

    /// Returns the time at which the next write is due. `requested` is the time that a restore is waiting for.
    pub(super) fn next_write(&self, requested: Option<Timestamp>) -> Option<Timestamp> {
        if self.end_reason.is_some() || self.pending.len() >= WRITE_BYTES {
            return Some(Timestamp::default());
        }
        let Some(written) = self.written_interval.filter(|written| written.from == self.from) else {
            return Some(self.from);
        };

        let for_changes = self.pending_since.map(|time| time.plus(WRITE_DELAY));
        let for_restore = requested.filter(|time| *time > written.until);
        for_changes.into_iter().chain(for_restore).min()
    }

    /// Takes out everything that is not written yet. If that write fails, this recording must be dropped.
    pub(super) fn take_batch(&mut self) -> Batch {
        self.pending_since = None;
        self.written_interval = self.current_interval();
        Batch {
            previous_revision: std::mem::replace(&mut self.written_revision, self.revision),
            revision: self.revision,
            changes: std::mem::take(&mut self.pending).into(),
            changed_at: self.changed_at.map(Timestamp::ceil_to_second),
            intervals: self.earlier.iter().copied().chain(self.written_interval).collect(),
            end_reason: self.end_reason,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_state::pb::KeyValue;

    fn second(number: i64) -> Timestamp {
        Timestamp::from_millis(number * 1000)
    }

    fn interval(from: i64, until: i64) -> TimeInterval {
        TimeInterval {
            from: second(from),
            until: second(until),
        }
    }

    fn put(key: &'static str, version: i64) -> Vec<Event> {
        let stored = KeyValue {
            key: key.into(),
            version,
            ..KeyValue::default()
        };
        vec![Event {
            kv: Some(stored),
            ..Event::default()
        }]
    }

    /// Returns a chain at revision 10, with the times from 100 to 200.
    fn stored() -> ChangeArchive {
        ChangeArchive {
            revision: 10,
            intervals: vec![interval(100, 200)],
            changed_at: Some(second(150)),
            ..ChangeArchive::default()
        }
    }

    #[test]
    fn only_a_change_that_a_restore_needs_causes_a_write() {
        for (key, version, is_written) in [
            ("/registry/leases/kube-system/kube-scheduler", 2, false),
            ("/registry/leases/kube-node-lease/a", 1, false),
            ("/registry/minions/a", 2, false),
            ("/registry/events/default/a", 1, false),
            ("/registry/masterleases/10.0.0.1", 2, false),
            ("compact_rev_key", 2, false),
            ("hanse/quota", 2, false),
            ("/registry/leases/kube-system/kube-scheduler", 1, true),
            ("/registry/pods/default/a", 2, true),
            ("!hanse/encryption-keys/hanse-a", 1, true),
        ] {
            let mut recording = Recording::resume(&stored(), second(300));
            recording.connect(10);
            recording.add(11, put(key, version), second(301));

            let expected = is_written.then_some(second(301).plus(WRITE_DELAY));
            assert_eq!(recording.next_write(None), expected, "{key}");
        }
    }

    #[test]
    fn change_that_is_replayed_late_leaves_a_gap() {
        let pod = "/registry/pods/default/a";
        for (case, key, revision, received, expected) in [
            ("soon", pod, 11, 202, vec![interval(100, 400)]),
            ("late", pod, 11, 300, vec![interval(100, 200), interval(300, 400)]),
            ("not archived", "compact_rev_key", 11, 300, vec![interval(100, 400)]),
            ("not replayed", pod, 21, 300, vec![interval(100, 400)]),
        ] {
            let mut recording = Recording::resume(&stored(), second(received));
            recording.connect(20);
            recording.add(revision, put(key, 1), second(received));
            recording.confirm(second(400));

            assert_eq!(recording.take_batch().intervals, expected, "{case}");
        }
    }

    #[test]
    fn watch_that_is_resumed_at_once_leaves_no_gap_however_long_it_was_idle() {
        let mut recording = Recording::resume(&stored(), second(200));
        recording.connect(10);
        recording.interrupt(second(900));
        recording.connect(20);
        recording.add(11, put("/registry/pods/default/a", 1), second(901));
        recording.confirm(second(902));

        assert_eq!(recording.take_batch().intervals, [interval(100, 902)]);
    }

    #[test]
    fn gap_survives_a_write_in_the_middle_of_a_replay() {
        let mut first = Recording::resume(&stored(), second(300));
        first.connect(20);
        first.add(11, put("/registry/pods/default/a", 1), second(300));
        let batch = first.take_batch();

        let written = ChangeArchive {
            revision: batch.revision,
            intervals: batch.intervals,
            changed_at: batch.changed_at,
            ..ChangeArchive::default()
        };
        let mut successor = Recording::resume(&written, second(310));
        successor.connect(20);
        successor.confirm(second(320));

        let expected = [interval(100, 200), interval(310, 320)];
        assert_eq!(successor.take_batch().intervals, expected);
    }

    #[test]
    fn chain_ends_if_the_store_or_the_clock_goes_back() {
        for (current, now, expected) in [
            (10, 196, None),
            (9, 200, Some(COMPACTED)),
            (10, 194, Some(CLOCK_SET_BACK)),
        ] {
            let mut recording = Recording::resume(&stored(), second(now));
            recording.connect(current);
            recording.check_clock(second(now));

            assert_eq!(recording.take_batch().end_reason, expected);
        }
    }
}
