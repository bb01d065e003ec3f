//! Tables of synthetic histories, each with the number of violations that a checker must find.

use super::*;
use crate::history::Outcome::{Failed, Indeterminate, NotFound, Rejected, Stale};
use crate::history::{
    Action, AuditLog, Claims, HostWrite, Listing, MANAGEMENT, MachineChange, Outcome, Probe, QuotaUsage, Request,
    Sample, StoreWrite, Watch, WatchEvent,
};
use hanse_api::audit::Head;
use hanse_crypto::pki::sha256_hex;
use std::time::Duration;

/// Returns a history in which each request returns before the next one is sent.
fn sequence(steps: Vec<(Action, Outcome)>) -> History {
    let request = |(second, (action, outcome)): (u64, (Action, Outcome))| Request {
        sample: Sample {
            workload: MANAGEMENT.to_owned(),
            target: MANAGEMENT.to_owned(),
            region: "eu".to_owned(),
            start: Duration::from_secs(2 * second),
            end: Duration::from_secs(2 * second + 1),
            ok: true,
        },
        action,
        outcome,
    };
    History {
        requests: (0..).zip(steps).map(request).collect(),
        ..History::default()
    }
}

fn ok(revision: i64, value: u64) -> Outcome {
    Outcome::Ok { revision, value }
}

fn create(outcome: Outcome) -> (Action, Outcome) {
    (Action::Create("a".to_owned()), outcome)
}

fn delete(outcome: Outcome) -> (Action, Outcome) {
    (Action::Delete("a".to_owned()), outcome)
}

fn read(outcome: Outcome) -> (Action, Outcome) {
    (Action::Read("a".to_owned()), outcome)
}

fn write(value: u64, expected: Option<i64>, outcome: Outcome) -> (Action, Outcome) {
    let name = "a".to_owned();
    (Action::Write { name, value, expected }, outcome)
}

fn listing(region: &str, revision: Option<i64>) -> Listing {
    Listing {
        target: MANAGEMENT.to_owned(),
        region: region.to_owned(),
        objects: revision
            .map(|revision| ("a".to_owned(), revision))
            .into_iter()
            .collect(),
    }
}

/// Returns a watch with these revisions and names. An empty name is a bookmark.
fn watch(from: i64, events: &[(i64, &str)]) -> Watch {
    let event = |&(revision, name): &(i64, &str)| WatchEvent {
        revision,
        name: (!name.is_empty()).then(|| name.to_owned()),
    };
    Watch {
        target: MANAGEMENT.to_owned(),
        region: "eu".to_owned(),
        from,
        events: events.iter().map(event).collect(),
    }
}

#[track_caller]
fn assert_finds(check: Checker, history: &History, expected: usize, case: &str) {
    let violations = check(history).violations;
    assert_eq!(violations.len(), expected, "{case}: {violations:#?}");
}

#[test]
fn empty_history_exercises_no_checker() {
    let results = check_all(&History::default());
    assert_eq!(results.len(), 8);
    assert!(
        results
            .iter()
            .all(|result| result.checked == 0 && result.violations.is_empty())
    );
}

#[test]
fn registers_must_be_linearizable() {
    let cases = [
        ("swap", vec![write(2, Some(10), ok(25, 2)), read(ok(25, 2))], 0),
        ("old value", vec![write(2, None, ok(25, 2)), read(ok(10, 1))], 1),
        ("read marked as stale", vec![write(2, None, ok(25, 2)), read(Stale)], 0),
        ("register vanished", vec![read(NotFound)], 1),
        (
            "two swaps of one revision",
            vec![write(2, Some(10), ok(25, 2)), write(3, Some(10), ok(30, 3))],
            1,
        ),
        (
            "unseen write",
            vec![write(2, None, Indeterminate), write(3, Some(10), Rejected)],
            0,
        ),
        (
            "late write",
            vec![write(2, None, Indeterminate), read(ok(10, 1)), read(ok(40, 2))],
            0,
        ),
        (
            "undone write",
            vec![write(2, None, Indeterminate), read(ok(40, 2)), read(ok(10, 1))],
            1,
        ),
        ("failed write is read", vec![write(2, None, Failed), read(ok(25, 2))], 1),
        ("revision decreases", vec![write(2, None, ok(5, 2))], 1),
    ];
    for (case, steps, expected) in cases {
        let history = sequence([vec![read(NotFound), write(1, Some(0), ok(10, 1))], steps].concat());
        assert_finds(super::linearizability::check, &history, expected, case);
    }
}

#[test]
fn acknowledged_writes_must_last() {
    let created = || create(ok(5, 0));
    let cases = [
        ("stored", vec![created()], Some(5), 0),
        ("missing", vec![created()], None, 1),
        ("other revision", vec![created()], Some(6), 1),
        ("indeterminate and missing", vec![create(Indeterminate)], None, 0),
        ("indeterminate and stored", vec![create(Indeterminate)], Some(5), 0),
        ("failed but stored", vec![create(Failed)], Some(5), 1),
        ("deleted", vec![created(), delete(ok(0, 0))], None, 0),
        ("deletion lost", vec![created(), delete(ok(0, 0))], Some(5), 1),
        (
            "gone before its deletion",
            vec![created(), delete(Failed), delete(NotFound)],
            None,
            1,
        ),
        (
            "perhaps deleted",
            vec![created(), delete(Indeterminate), delete(NotFound)],
            None,
            0,
        ),
        (
            "created after its deletion",
            vec![create(Indeterminate), delete(NotFound)],
            Some(9),
            0,
        ),
        ("overwritten", vec![write(1, None, ok(5, 1))], Some(9), 0),
        ("rolled back", vec![write(1, None, ok(5, 1))], Some(4), 1),
    ];
    for (case, steps, stored, expected) in cases {
        let mut history = sequence(steps);
        history.listings.push(listing("eu", stored));
        assert_finds(lost_writes::check, &history, expected, case);
    }
}

#[test]
fn watches_must_be_ordered_and_complete() {
    let cases = [
        ("complete", vec![watch(1, &[(5, "a"), (7, "b"), (9, "")])], 0),
        ("not there yet", vec![watch(1, &[(3, "b")])], 0),
        ("listed later", vec![watch(5, &[(7, "b")])], 0),
        ("skipped", vec![watch(1, &[(7, "b")])], 1),
        ("early bookmark", vec![watch(1, &[(6, "")])], 1),
        ("repeated", vec![watch(1, &[(5, "a"), (5, "a")])], 1),
        ("reordered", vec![watch(1, &[(7, "b"), (5, "a")])], 1),
        ("wrong object", vec![watch(1, &[(5, "b")])], 1),
        ("seen by another", vec![watch(1, &[(3, "b")]), watch(1, &[(5, "a")])], 1),
    ];
    for (case, all, expected) in cases {
        let mut history = sequence(vec![create(ok(5, 0)), write(1, None, Indeterminate)]);
        history.watches = all;
        assert_finds(watches::check, &history, expected, case);
    }
}

#[test]
fn epochs_of_controllers_must_not_decrease() {
    let cases = [
        ("failover", vec![("a", 1, 1), ("a", 2, 2)], 0),
        ("lagging member", vec![("a", 1, 1), ("a", 2, 2), ("a", 1, 1)], 0),
        ("two tenants", vec![("a", 1, 2), ("b", 2, 1)], 0),
        (
            "previous host",
            vec![("a", 1, 1), ("a", 2, 2), ("a", 3, 1), ("a", 4, 2)],
            1,
        ),
    ];
    for (case, writes, expected) in cases {
        let mut history = History::default();
        for (tenant, revision, epoch) in writes {
            let tenant = tenant.to_owned();
            history.store_writes.push(StoreWrite {
                tenant,
                revision,
                epoch,
            });
        }
        assert_finds(fencing::check, &history, expected, case);
    }
}

#[test]
fn only_listed_hosts_write_and_only_one_runs_controllers() {
    // Each write has its epoch, the two numbers of its fence, and whether a controller made it.
    let cases = [
        ("standby", vec![(4, 4, 0, true), (5, 4, 0, false), (4, 4, 0, true)], 0),
        (
            "promotion",
            vec![(5, 4, 0, false), (4, 4, 0, true), (5, 5, 0, true), (6, 5, 0, false)],
            0,
        ),
        ("replaced standby", vec![(6, 4, 5, false), (4, 4, 5, true)], 0),
        ("fenced host", vec![(4, 5, 0, false)], 1),
        ("fenced standby", vec![(5, 4, 5, false)], 1),
        ("forgotten fence", vec![(4, 4, 5, false), (5, 4, 0, false)], 1),
        ("promotion without a fence", vec![(5, 4, 0, true), (4, 4, 0, false)], 1),
        ("two sets of controllers", vec![(5, 4, 0, true), (4, 4, 0, true)], 1),
    ];
    for (case, writes, expected) in cases {
        let mut history = History::default();
        for (revision, (epoch, fence, revoked_through, is_of_controller)) in (1..).zip(writes) {
            let write = StoreWrite {
                tenant: "a".to_owned(),
                revision,
                epoch,
            };
            if is_of_controller {
                history.store_writes.push(write.clone());
            }
            history.host_writes.push(HostWrite {
                write,
                fence,
                revoked_through,
            });
        }
        assert_finds(fencing::check, &history, expected, case);
    }
}

#[test]
fn usage_must_be_within_the_quota_and_violations_are_bounded() {
    for (used, lists, expected) in [(2, 1, 0), (3, 1, 1), (3, 100, MAX_VIOLATIONS + 1)] {
        let usage = QuotaUsage {
            revision: 1,
            limit: 2,
            objects: vec![String::new(); used],
        };
        let history = History {
            quota_usage: vec![usage; lists],
            ..History::default()
        };
        let found: usize = check_all(&history).iter().map(|result| result.violations.len()).sum();
        assert_eq!(found, expected, "{used} {lists}");
    }
}

#[test]
fn machines_must_match_claims() {
    let cases = [
        ("released twice", vec![(1, false), (2, true), (3, true)], vec![], 0),
        ("journal out of order", vec![(2, true), (1, false)], vec![], 0),
        ("claimed", vec![(1, false)], vec!["a"], 0),
        ("created after the list", vec![(11, false)], vec![], 0),
        ("leaked", vec![(1, false)], vec![], 1),
        (
            "leaked by a second attempt",
            vec![(1, false), (2, true), (3, false)],
            vec![],
            1,
        ),
        ("two machines", vec![(1, false), (2, false)], vec!["a"], 1),
        ("two claims", vec![(1, false)], vec!["a", "b"], 1),
    ];
    for (case, changes, active, expected) in cases {
        let active = active.into_iter().map(str::to_owned).collect();
        let claims = Claims {
            revision: 10,
            active,
            releasing: Vec::new(),
        };
        let mut history = History {
            claims: vec![claims.clone()],
            final_claims: Some(claims),
            ..History::default()
        };
        for (revision, released) in changes {
            let claim = "a".to_owned();
            history.machine_changes.push(MachineChange {
                claim,
                revision,
                released,
            });
        }
        assert_finds(machines::check, &history, expected, case);
    }
}

#[test]
fn audit_chain_must_be_intact_and_cover_every_write() {
    type Edit = fn(&mut AuditLog);
    let cases: [(&str, i64, Edit, usize); 6] = [
        ("intact", 4, |_| {}, 0),
        ("write without an event", 9, |_| {}, 1),
        ("changed", 4, |log| log.events[1].1.push(' '), 1),
        ("removed", 4, |log| drop(log.events.remove(1)), 1),
        ("truncated", 4, |log| log.events.truncate(2), 1),
        (
            "trimmed by retention",
            4,
            |log| log.anchor = log.events.remove(0).0.head(),
            0,
        ),
    ];
    for (case, written, edit, expected) in cases {
        let mut log = AuditLog {
            anchor: Head::start(0),
            head: Head::start(0),
            events: Vec::new(),
        };
        for revision in 4..7 {
            let link = log.head.chain(revision, 0, "{}", sha256_hex);
            log.head = link.head();
            log.events.push((link, "{}".to_owned()));
        }
        edit(&mut log);
        let mut history = sequence(vec![create(ok(written, 0))]);
        history.audit_log = Some(log);
        assert_finds(audit_chain::check, &history, expected, case);
    }
}

#[test]
fn probes_regions_and_watchers_must_converge() {
    let cases = [
        ("converged", None, Some(5), 5, 0),
        ("failed probe", Some("offline"), Some(5), 5, 1),
        ("regions disagree", None, None, 5, 1),
        ("stuck watcher", None, Some(5), 4, 1),
    ];
    for (case, problem, in_us, position, expected) in cases {
        let mut history = sequence(vec![create(ok(5, 0))]);
        history.probes.push(Probe {
            condition: "it is online".to_owned(),
            problem: problem.map(str::to_owned),
        });
        history.listings = vec![listing("eu", Some(5)), listing("us", in_us)];
        history.watches = vec![watch(1, &[]), watch(position, &[])];
        assert_finds(convergence::check, &history, expected, case);
    }
}
