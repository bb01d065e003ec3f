//! Histories of acknowledged writes and of watch events, and pure checkers that compare them.
//!
//! Each object has a single writer, which resolves the outcome of each request before it sends the next. The writer's
//! record is therefore the complete history of the object, and any other observation is a violation.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

/// Maximum number of violations that a check reports. The rest are only counted.
const MAX_REPORTED: usize = 10;

/// History of one object, as recorded by its writer.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectHistory {
    /// UID assigned by the server.
    pub uid: String,
    /// Revisions of its creation and of each update.
    pub revisions: Vec<u64>,
    /// True if its deletion was acknowledged or it expired.
    pub deleted: bool,
    /// Time at which the first create request was sent.
    pub created_at: Option<Instant>,
    /// True if a create request had an indeterminate outcome. That request may still take effect later and create
    /// another object with this name.
    pub indeterminate_create: bool,
}

/// Histories of the objects of one kind, by name.
pub type WriteHistory = BTreeMap<String, ObjectHistory>;

/// Type of a watch event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventType {
    /// ADDED.
    Added,
    /// MODIFIED.
    Modified,
    /// DELETED.
    Deleted,
    /// BOOKMARK: all events up to this revision have been delivered.
    Bookmark,
}

/// A received watch event.
#[derive(Clone, Debug)]
pub struct ObservedEvent {
    /// Event type.
    pub change: EventType,
    /// Name of the object. Empty for a bookmark.
    pub name: String,
    /// UID of the object. Empty for a bookmark.
    pub uid: String,
    /// Revision of the event.
    pub revision: u64,
    /// Arrival time.
    pub at: Instant,
}

/// A relist after the watch's revision expired (410 Gone).
#[derive(Clone, Debug)]
pub struct Relist {
    /// The last revision seen before the relist.
    pub from: u64,
    /// The revision of the list.
    pub to: u64,
    /// Names and revisions of the listed objects.
    pub present: BTreeMap<String, u64>,
}

/// History of one reflector.
#[derive(Clone, Debug, Default)]
pub struct WatchHistory {
    /// Revision of its initial list.
    pub initial_revision: u64,
    /// Events in order of arrival.
    pub events: Vec<ObservedEvent>,
    /// Type of the last event before each disconnect.
    pub disconnects: Vec<Option<EventType>>,
    /// Relists in chronological order.
    pub relists: Vec<Relist>,
}

impl WatchHistory {
    fn is_covered_by_list(&self, revision: u64) -> bool {
        let within = |relist: &Relist| relist.from < revision && revision <= relist.to;
        revision <= self.initial_revision || self.relists.iter().any(within)
    }

    /// Returns true if a relist at or after revision `last` did not contain the object.
    fn listed_without(&self, name: &str, last: u64) -> bool {
        let gone = |relist: &Relist| relist.to >= last && !relist.present.contains_key(name);
        self.relists.iter().any(gone)
    }
}

/// Violations found by one check.
#[derive(Debug, Default)]
pub struct Violations {
    reported: Vec<String>,
    omitted: usize,
}

impl Violations {
    fn add(&mut self, violation: String) {
        if self.reported.len() < MAX_REPORTED {
            self.reported.push(violation);
        } else {
            self.omitted += 1;
        }
    }

    /// Returns one line per violation, or no lines if the check passed.
    pub fn lines(mut self) -> Vec<String> {
        if self.omitted > 0 {
            self.reported.push(format!("and {} more", self.omitted));
        }
        self.reported
    }
}

/// Checks `present`, which maps names to UID and revision, against `history`. It must have been read with no write in
/// flight, and may contain only objects in `history`.
pub fn check_state(history: &WriteHistory, present: &BTreeMap<String, (String, u64)>) -> Violations {
    let mut violations = Violations::default();
    for (name, object) in history {
        match present.get(name) {
            None if !object.deleted => violations.add(format!("{name} was acknowledged but is missing: {object:?}")),
            Some((uid, _)) if object.deleted && !(object.indeterminate_create && *uid != object.uid) => {
                violations.add(format!("{name} was deleted but still exists"));
            }
            Some((uid, revision)) if !object.deleted => {
                let last = object.revisions.last().copied().unwrap_or_default();
                if (uid, *revision) != (&object.uid, last) {
                    violations.add(format!(
                        "{name} has UID {uid} at revision {revision}, but {} at {last} was acknowledged",
                        object.uid
                    ));
                }
            }
            _ => {}
        }
    }
    for name in present.keys().filter(|name| !history.contains_key(*name)) {
        violations.add(format!("{name} exists but was never created"));
    }
    violations
}

/// Checks a reflector's events against `history`. `expires` is true for kinds with a TTL, of which many objects can be
/// deleted at one revision.
pub fn check_watch(history: &WriteHistory, log: &WatchHistory, expires: bool) -> Violations {
    let mut violations = Violations::default();
    check_order(log, expires, &mut violations);

    let mut by_name: HashMap<&str, Vec<&ObservedEvent>> = HashMap::new();
    for seen in log.events.iter().filter(|seen| seen.change != EventType::Bookmark) {
        by_name.entry(&seen.name).or_default().push(seen);
    }

    for (name, object) in history {
        let seen = by_name.remove(name.as_str()).unwrap_or_default();
        check_object(name, object, &seen, log, expires, &mut violations);
    }
    for (name, seen) in by_name {
        violations.add(format!("{name} was delivered but never created: {seen:?}"));
    }
    violations
}

/// Checks that revisions increase and that no event arrives after a bookmark that covers it. Only objects that expire
/// together may share a revision.
fn check_order(log: &WatchHistory, expires: bool, violations: &mut Violations) {
    for pair in log.events.windows(2) {
        let [before, after] = pair else { continue };
        let both_expired = expires && [before, after].iter().all(|seen| seen.change == EventType::Deleted);
        let in_order = if after.change == EventType::Bookmark || both_expired {
            before.revision <= after.revision
        } else {
            before.revision < after.revision
        };
        if !in_order {
            violations.add(format!("out of order: {before:?}, then {after:?}"));
        }
    }
}

fn check_object(
    name: &str,
    object: &ObjectHistory,
    seen: &[&ObservedEvent],
    log: &WatchHistory,
    expires: bool,
    violations: &mut Violations,
) {
    let (own, others): (Vec<&ObservedEvent>, Vec<&ObservedEvent>) =
        seen.iter().partition(|seen| seen.uid == object.uid);
    if !others.is_empty() && !object.indeterminate_create {
        violations.add(format!(
            "{name} came back with another UID: {others:?}, expected {object:?}"
        ));
    }

    let first = object.revisions.first().copied();
    let mut written = Vec::new();
    for &revision in &object.revisions {
        if log.is_covered_by_list(revision) {
            continue;
        }
        let change = if first == Some(revision) {
            EventType::Added
        } else {
            EventType::Modified
        };
        written.push((change, revision));
    }

    let delivered: Vec<(EventType, u64)> = own
        .iter()
        .filter(|seen| seen.change != EventType::Deleted)
        .map(|seen| (seen.change, seen.revision))
        .collect();
    if delivered != written {
        violations.add(format!("{name}: delivered {delivered:?}, written {written:?}"));
    }

    let deletions = own.iter().filter(|seen| seen.change == EventType::Deleted).count();
    let last = object.revisions.last().copied().unwrap_or_default();
    // A watch resumes after a revision. If it breaks between deletions that share one, the rest are never delivered.
    // Kubernetes watches behave this way on any store.
    let excused = log.listed_without(name, last) || expires && log.disconnects.contains(&Some(EventType::Deleted));
    match (object.deleted, deletions) {
        (true, 1) if own.last().is_some_and(|seen| seen.change == EventType::Deleted) => {}
        (true, 0) if excused => {}
        (false, 0) => {}
        _ => violations.add(format!("{name}: {deletions} deletions delivered, expected {object:?}")),
    }
}

/// Checks that no object expired before its `ttl`.
pub fn check_ttl(history: &WriteHistory, log: &WatchHistory, ttl: Duration) -> Violations {
    let mut violations = Violations::default();
    for seen in log.events.iter().filter(|seen| seen.change == EventType::Deleted) {
        let created_at = history.get(&seen.name).and_then(|object| object.created_at);
        let lived = created_at.map(|created_at| seen.at.saturating_duration_since(created_at));
        if lived.is_some_and(|lived| lived < ttl) {
            violations.add(format!(
                "{} has a TTL of {ttl:?} but expired after {lived:?}",
                seen.name
            ));
        }
    }
    violations
}

#[cfg(test)]
mod tests {
    use super::*;
    use EventType::{Added, Bookmark, Deleted, Modified};

    fn object(uid: &str, revisions: &[u64], deleted: bool) -> ObjectHistory {
        ObjectHistory {
            uid: uid.into(),
            revisions: revisions.to_vec(),
            deleted,
            ..ObjectHistory::default()
        }
    }

    fn event(change: EventType, name: &str, uid: &str, revision: u64) -> ObservedEvent {
        ObservedEvent {
            change,
            name: name.into(),
            uid: uid.into(),
            revision,
            at: Instant::now(),
        }
    }

    fn history() -> WriteHistory {
        WriteHistory::from([
            ("a".into(), object("1", &[5, 7], true)),
            ("b".into(), object("2", &[6], false)),
        ])
    }

    fn log() -> WatchHistory {
        WatchHistory {
            initial_revision: 4,
            events: vec![
                event(Added, "a", "1", 5),
                event(Added, "b", "2", 6),
                event(Modified, "a", "1", 7),
                event(Bookmark, "", "", 7),
                event(Deleted, "a", "1", 8),
            ],
            ..WatchHistory::default()
        }
    }

    fn watch_violations(history: &WriteHistory, log: &WatchHistory) -> String {
        check_watch(history, log, false).lines().join("; ")
    }

    #[test]
    fn watch_that_delivers_every_event_once_passes() {
        assert_eq!(watch_violations(&history(), &log()), "");
    }

    #[test]
    fn watch_that_skips_repeats_or_reorders_fails() {
        for lost in 0..5 {
            let mut invalid = log();
            let gone = invalid.events.remove(lost);
            assert_eq!(
                watch_violations(&history(), &invalid).is_empty(),
                gone.change == Bookmark,
                "without {gone:?}"
            );
        }
        for twice in 0..5 {
            let mut invalid = log();
            invalid.events.insert(twice, invalid.events[twice].clone());
            assert_eq!(watch_violations(&history(), &invalid).is_empty(), twice == 3, "{twice}");
        }
        for at in 0..4 {
            let mut invalid = log();
            invalid.events.swap(at, at + 1);
            assert!(!watch_violations(&history(), &invalid).is_empty(), "{at}");
        }
        let mut invalid = log();
        invalid.events.push(event(Added, "a", "9", 9));
        assert!(watch_violations(&history(), &invalid).contains("came back"));
        invalid = log();
        invalid.events.push(event(Added, "c", "9", 9));
        assert!(watch_violations(&history(), &invalid).contains("never created"));
    }

    #[test]
    fn events_covered_by_a_relist_may_be_missing() {
        let mut log = log();
        log.events.drain(2..);
        assert!(!watch_violations(&history(), &log).is_empty());
        log.relists.push(Relist {
            from: 6,
            to: 8,
            present: BTreeMap::from([("b".into(), 6)]),
        });
        assert_eq!(watch_violations(&history(), &log), "");
    }

    #[test]
    fn late_creation_is_allowed_only_after_an_indeterminate_create() {
        let mut history = history();
        let mut log = log();
        log.events.push(event(Added, "a", "9", 9));
        assert!(!watch_violations(&history, &log).is_empty());
        history.get_mut("a").unwrap().indeterminate_create = true;
        assert_eq!(watch_violations(&history, &log), "");
    }

    #[test]
    fn final_state_must_match_the_acknowledged_writes() {
        let present = |entries: &[(&str, &str, u64)]| {
            let entries = entries.iter();
            entries
                .map(|(name, uid, revision)| ((*name).to_owned(), ((*uid).to_owned(), *revision)))
                .collect()
        };
        let violations = |entries: &[(&str, &str, u64)]| check_state(&history(), &present(entries)).lines();
        assert!(violations(&[("b", "2", 6)]).is_empty());
        let invalid = [
            &[][..],
            &[("b", "2", 5)],
            &[("b", "3", 6)],
            &[("b", "2", 6), ("a", "1", 7)],
            &[("b", "2", 6), ("c", "1", 7)],
        ];
        for entries in invalid {
            assert_eq!(violations(entries).len(), 1, "{entries:?}");
        }
    }

    #[test]
    fn expired_objects_may_share_a_revision_but_must_not_expire_early() {
        let history = WriteHistory::from([
            ("a".into(), object("1", &[5], true)),
            ("b".into(), object("2", &[6], true)),
        ]);
        let started = Instant::now();
        let mut log = log();
        log.events = vec![event(Added, "a", "1", 5), event(Added, "b", "2", 6)];
        log.events
            .extend([event(Deleted, "a", "1", 9), event(Deleted, "b", "2", 9)]);
        assert!(check_watch(&history, &log, true).lines().is_empty());
        assert!(!check_watch(&history, &log, false).lines().is_empty());
        let mut history = history;
        history.get_mut("a").unwrap().created_at = Some(started);
        assert_eq!(check_ttl(&history, &log, Duration::from_secs(9)).lines().len(), 1);
        log.events[2].at = started + Duration::from_secs(9);
        assert!(check_ttl(&history, &log, Duration::from_secs(9)).lines().is_empty());
    }
}
