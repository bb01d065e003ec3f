//! Property tests of the state machine. It is compared with a naive model that stores a full map per revision. The same
//! commands must also give the same outcomes and contents regardless of batching, restarts and pruning.

use crate::support::commands::{any_commands, delete_op, hashes, key_name, put_op, space};
use hanse_state::engine::{Cf, MemoryEngine, SharedEngine};
use hanse_state::mvcc::Machine;
use hanse_state::mvcc::feature_level::MAX_LEVEL;
use hanse_state::pb::CommandResult;
use hanse_state::pb::command::{self, command::Op};
use hanse_state::pb::{self, Command, Outcome, compare, request_op::Request, response_op::Response};
use hanse_state::{Access, GroupId, StoreError, WatchItem, WatchRequest};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

fn machine(engine: &SharedEngine) -> Machine {
    Machine::open(GroupId::TENANTS, engine.clone()).unwrap()
}

fn memory() -> SharedEngine {
    Arc::new(MemoryEngine::new())
}

#[derive(Clone, Debug)]
enum Step {
    Put(u8, u8),
    Delete(u8, u8),
    /// Puts both keys if `key` has this version, and reads it otherwise.
    Swap {
        key: u8,
        version: i64,
        value: u8,
        other: u8,
    },
    Compact(i64),
    Grant,
    /// Puts a key attached to the lease, if the lease exists.
    Attach(u8, u8),
    Revoke,
}

/// ID of the only lease.
const LEASE: i64 = 1;

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        5 => (0u8..6, any::<u8>()).prop_map(|(key, value)| Step::Put(key, value)),
        2 => (0u8..6, 0u8..7).prop_map(|(from, to)| Step::Delete(from, to)),
        3 => (0u8..6, 0i64..3, any::<u8>(), 6u8..8)
            .prop_map(|(key, version, value, other)| Step::Swap { key, version, value, other }),
        1 => (0i64..6).prop_map(Step::Compact),
        1 => Just(Step::Grant),
        2 => (0u8..6, any::<u8>()).prop_map(|(key, value)| Step::Attach(key, value)),
        1 => Just(Step::Revoke),
    ]
}

/// Reference model with a full map for each revision.
#[derive(Default)]
struct Model {
    maps: BTreeMap<i64, BTreeMap<u8, pb::KeyValue>>,
    revision: i64,
    compact_revision: i64,
    granted: bool,
}

/// The events of one revision by key: whether it was deleted, the new key-value pair and the previous one.
type EventsByKey = BTreeMap<bytes::Bytes, (bool, pb::KeyValue, Option<pb::KeyValue>)>;

impl Model {
    fn new() -> Self {
        Self {
            maps: BTreeMap::from([(1, BTreeMap::new())]),
            revision: 1,
            compact_revision: -1,
            granted: false,
        }
    }

    fn at(&self, revision: i64) -> &BTreeMap<u8, pb::KeyValue> {
        self.maps.range(..=revision).next_back().unwrap().1
    }

    fn change(&mut self, change: impl FnOnce(&mut BTreeMap<u8, pb::KeyValue>, i64)) {
        let mut map = self.at(self.revision).clone();
        let next = self.revision + 1;
        change(&mut map, next);
        if map != *self.at(self.revision) {
            self.revision = next;
            self.maps.insert(next, map);
        }
    }

    /// Returns the events that a watch must receive for a revision.
    fn events_at(&self, revision: i64) -> EventsByKey {
        let before = self.at(revision - 1);
        let after = self.at(revision);
        let changed = after.iter().filter(|(key, kv)| before.get(*key) != Some(*kv));
        let changed = changed.map(|(key, kv)| (kv.key.clone(), (false, kv.clone(), before.get(key).cloned())));
        let deleted = before
            .iter()
            .filter(|(key, _)| !after.contains_key(*key))
            .map(|(_, kv)| {
                let tombstone = pb::KeyValue {
                    key: kv.key.clone(),
                    mod_revision: revision,
                    ..Default::default()
                };
                (kv.key.clone(), (true, tombstone, Some(kv.clone())))
            });
        changed.chain(deleted).collect()
    }

    fn put(map: &mut BTreeMap<u8, pb::KeyValue>, revision: i64, key: u8, value: u8, lease: i64) {
        let old = map.get(&key);
        let kv = pb::KeyValue {
            key: key_name(key),
            create_revision: old.map_or(revision, |kv| kv.create_revision),
            mod_revision: revision,
            version: old.map_or(1, |kv| kv.version + 1),
            value: vec![value].into(),
            lease,
        };
        map.insert(key, kv);
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Put(key, value) => self.change(|map, revision| Self::put(map, revision, key, value, 0)),
            Step::Delete(from, to) => self.change(|map, _| map.retain(|key, _| !(from..to).contains(key))),
            Step::Swap {
                key,
                version,
                value,
                other,
            } => {
                if self.at(self.revision).get(&key).map_or(0, |kv| kv.version) == version {
                    self.change(|map, revision| {
                        Self::put(map, revision, key, value, 0);
                        Self::put(map, revision, other, value, 0);
                    });
                }
            }
            Step::Compact(back) => {
                let to = self.revision - back;
                if to > self.compact_revision {
                    self.compact_revision = to;
                }
            }
            Step::Grant => self.granted = true,
            Step::Attach(key, value) if self.granted => {
                self.change(|map, revision| Self::put(map, revision, key, value, LEASE));
            }
            Step::Attach(..) => {}
            Step::Revoke => {
                self.granted = false;
                self.change(|map, _| map.retain(|_, kv| kv.lease != LEASE));
            }
        }
    }
}

fn command_of(step: &Step, revision: i64) -> Command {
    let other = |op| Machine::command(0, &space(0), None, op);
    let txn = match *step {
        Step::Put(key, value) => pb::TxnRequest {
            success: vec![put_op(key, value, 0)],
            ..Default::default()
        },
        Step::Delete(from, to) => pb::TxnRequest {
            success: vec![delete_op(from, to)],
            ..Default::default()
        },
        Step::Swap {
            key,
            version,
            value,
            other,
        } => {
            let compare = pb::Compare {
                key: key_name(key),
                target_union: Some(compare::TargetUnion::Version(version)),
                ..Default::default()
            };
            let range = pb::RangeRequest {
                key: key_name(key),
                ..Default::default()
            };
            pb::TxnRequest {
                compare: vec![compare],
                success: vec![put_op(key, value, 0), put_op(other, value, 0)],
                failure: vec![pb::RequestOp {
                    request: Some(Request::RequestRange(range)),
                }],
            }
        }
        Step::Attach(key, value) => pb::TxnRequest {
            success: vec![put_op(key, value, LEASE)],
            ..Default::default()
        },
        Step::Compact(back) => {
            let revision = revision - back;
            return other(Op::Compact(command::Compact { revision }));
        }
        Step::Grant => {
            let id = LEASE;
            let ttl_seconds = 600;
            return other(Op::LeaseGrant(command::LeaseGrant { id, ttl_seconds }));
        }
        Step::Revoke => return other(Op::LeaseRevoke(command::LeaseRevoke { id: LEASE })),
    };
    other(Op::Txn(txn))
}

fn read(machine: &Machine, revision: i64) -> Result<Vec<pb::KeyValue>, StoreError> {
    let range = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        revision,
        ..Default::default()
    };
    let op = pb::RequestOp {
        request: Some(Request::RequestRange(range)),
    };
    let txn = pb::TxnRequest {
        success: vec![op],
        ..Default::default()
    };
    let access = Access {
        space: space(0),
        epoch: None,
    };
    match machine.read_txn(&access, &txn)?.responses.remove(0).response {
        Some(Response::ResponseRange(range)) => {
            assert_eq!(range.count, i64::try_from(range.kvs.len()).unwrap());
            Ok(range.kvs)
        }
        other => panic!("{other:?}"),
    }
}

fn check_against(model: &Model, machine: &Machine) {
    assert_eq!(machine.revision(), model.revision);
    for revision in 1..=model.revision {
        match read(machine, revision) {
            Ok(kvs) => {
                assert!(revision >= model.compact_revision);
                let want: Vec<_> = model.at(revision).values().cloned().collect();
                assert_eq!(kvs, want, "at {revision}");
            }
            Err(error) => {
                assert_eq!(
                    error,
                    StoreError::Compacted {
                        compact_revision: model.compact_revision
                    }
                );
                assert!(revision < model.compact_revision);
            }
        }
    }
    let future = read(machine, model.revision + 1);
    assert_eq!(
        future,
        Err(StoreError::FutureRevision {
            current: model.revision
        })
    );
}

/// Checks that a watch from any revision receives each later change once, in order and with its previous value.
async fn check_watches(model: &Model, machine: &Machine) {
    let access = Access {
        space: space(0),
        epoch: None,
    };
    for start in 1..=model.revision + 1 {
        let request = WatchRequest {
            key: "k".into(),
            range_end: "l".into(),
            start_revision: start,
            prev_kv: true,
            ..Default::default()
        };
        let mut watch = machine.watch(&access, request).unwrap();
        if start < model.compact_revision {
            let revision = model.compact_revision;
            assert_eq!(
                watch.next().await,
                Some(WatchItem::Compacted { revision }),
                "from {start}"
            );
            continue;
        }
        for expected in start.max(2)..=model.revision {
            let Some(WatchItem::Events { revision, events }) = watch.next().await else {
                panic!("no events at revision {expected} in the watch from {start}")
            };
            let received = events.into_iter().map(|event| {
                let kv = event.kv.unwrap();
                (kv.key.clone(), (event.r#type == 1, kv, event.prev_kv))
            });
            assert_eq!(
                (revision, received.collect::<EventsByKey>()),
                (expected, model.events_at(expected)),
                "from {start}"
            );
        }
    }
}

fn prune(machine: &Machine) {
    while machine.prune(2).unwrap() {}
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn reads_and_watches_match_the_model_at_every_revision(steps in proptest::collection::vec(step(), 1..60), pruned: bool) {
        let engine = memory();
        let machine = machine(&engine);
        let mut model = Model::new();
        for step in &steps {
            let command = command_of(step, model.revision);
            model.run(step);
            machine.apply(vec![command], None).unwrap();
            if pruned {
                prune(&machine);
            }
        }
        check_against(&model, &machine);
        let again = Machine::open(GroupId::TENANTS, engine).unwrap();
        check_against(&model, &again);
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(check_watches(&model, if pruned { &machine } else { &again }));
    }
}

fn content(engine: &SharedEngine) -> Vec<Vec<(bytes::Bytes, bytes::Bytes)>> {
    Cf::ALL
        .iter()
        .map(|cf| engine.scan(*cf, b"", b"", usize::MAX).unwrap())
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn state_is_independent_of_batching_restarts_and_pruning(
        commands in any_commands(),
        cuts in proptest::collection::vec(1usize..12, 360),
    ) {
        let one = memory();
        let single_batch = machine(&one);
        let outcomes = single_batch.apply(commands.clone(), Some("end".into())).unwrap();

        let cut = memory();
        let mut batched = machine(&cut);
        let pruned = memory();
        let pruning = machine(&pruned);
        let mut responses: Vec<Outcome> = Vec::new();
        let mut rest = commands.as_slice();
        for (index, size) in cuts.into_iter().enumerate() {
            let (part, after) = rest.split_at(size.min(rest.len()));
            rest = after;
            let marker = if rest.is_empty() { "end".to_owned() } else { index.to_string() };
            let outcomes = batched.apply(part.to_vec(), Some(marker.clone().into())).unwrap();
            prop_assert_eq!(&pruning.apply(part.to_vec(), Some(marker.into())).unwrap(), &outcomes);
            responses.extend(outcomes);
            prune(&pruning);
            if index % 3 == 2 {
                batched = machine(&cut);
            }
            if rest.is_empty() {
                break;
            }
        }
        prop_assert_eq!(responses, outcomes);
        prop_assert_eq!(batched.revision(), single_batch.revision());
        prop_assert_eq!(batched.marker().unwrap().unwrap(), "end");
        prop_assert_eq!(batched.next_deadline(), single_batch.next_deadline());
        prop_assert_eq!(content(&cut), content(&one));
        prop_assert_eq!(hashes(&batched), hashes(&single_batch));
        prop_assert_eq!(hashes(&pruning), hashes(&single_batch));
        prop_assert_eq!(hashes(&machine(&pruned)), hashes(&single_batch));
    }
}

#[test]
fn installing_a_snapshot_replaces_the_state() {
    let from = memory();
    let to = memory();
    let source = machine(&from);
    let target = machine(&to);
    for value in 0..20 {
        let txn = pb::TxnRequest {
            success: vec![put_op(value % 3, value, 0)],
            ..Default::default()
        };
        source
            .apply(
                vec![Machine::command(0, &space(0), None, Op::Txn(txn))],
                Some("m".into()),
            )
            .unwrap();
    }
    let stale = pb::TxnRequest {
        success: vec![put_op(9, 9, 0)],
        ..Default::default()
    };
    target
        .apply(vec![Machine::command(0, &space(1), None, Op::Txn(stale))], None)
        .unwrap();
    let result = target.replace_state(&mut || {
        let mut batch = hanse_state::engine::WriteBatch::new();
        for cf in [Cf::Rev, Cf::Key, Cf::Lease, Cf::Meta] {
            batch.delete_range(cf, bytes::Bytes::new(), vec![0xff].as_slice().to_vec());
        }
        for cf in [Cf::Rev, Cf::Key, Cf::Lease, Cf::Meta] {
            for (key, value) in from.scan(cf, b"", b"", usize::MAX)? {
                batch.put(cf, key, value);
            }
        }
        to.write(batch, true)
    });
    result.unwrap();
    assert_eq!(target.revision(), source.revision());
    assert_eq!(hashes(&target), hashes(&source));
    assert_eq!(target.marker().unwrap().unwrap(), "m");
    let next = pb::TxnRequest {
        success: vec![put_op(0, 99, 0)],
        ..Default::default()
    };
    let command = Machine::command(0, &space(0), None, Op::Txn(next));
    assert_eq!(
        target.apply(vec![command.clone()], None).unwrap(),
        source.apply(vec![command], None).unwrap()
    );
}

/// Uses more keys than fit in one load batch, so that they are read and indexed on separate threads.
#[test]
fn many_keys_in_several_spaces_survive_a_restart() {
    const KEYS: u32 = 9_500;
    let engine = memory();
    let before = machine(&engine);
    let grant = Op::LeaseGrant(command::LeaseGrant {
        id: 7,
        ttl_seconds: 3600,
    });
    before
        .apply(vec![Machine::command(0, &space(0), None, grant)], None)
        .unwrap();
    let put = |key: u32, value: u8, lease: i64| {
        let name = [b"k".as_slice(), &key.to_be_bytes()].concat();
        pb::RequestOp {
            request: Some(Request::RequestPut(pb::PutRequest {
                key: name.into(),
                value: vec![value].into(),
                lease,
                ..Default::default()
            })),
        }
    };
    for (tenant, value, every) in [(0, 1, 1), (1, 2, 1), (0, 3, 3), (0, 4, 17)] {
        let lease = if value == 4 { 7 } else { 0 };
        let puts: Vec<_> = (0..KEYS).step_by(every).map(|key| put(key, value, lease)).collect();
        let txn = |success: &[pb::RequestOp]| {
            let success = success.to_vec();
            Machine::command(
                0,
                &space(tenant),
                None,
                Op::Txn(pb::TxnRequest {
                    success,
                    ..Default::default()
                }),
            )
        };
        before.apply(puts.chunks(100).map(txn).collect(), None).unwrap();
    }
    let after = machine(&engine);
    assert_eq!(hashes(&after), hashes(&before));
    for revision in [2, 50, 100, 200, before.revision()] {
        assert_eq!(read(&after, revision), read(&before, revision), "at {revision}");
    }
    // Lease attachments were rebuilt, so revoking the lease deletes its keys.
    let revoke = Machine::command(0, &space(0), None, Op::LeaseRevoke(command::LeaseRevoke { id: 7 }));
    assert_eq!(
        after.apply(vec![revoke.clone()], None),
        before.apply(vec![revoke], None)
    );
    let left = read(&after, after.revision()).unwrap().len();
    assert_eq!(left as u32, KEYS - KEYS.div_ceil(17));
}

#[test]
fn command_of_newer_format_stops_the_machine() {
    let engine = memory();
    let machine = machine(&engine);
    let mut command = command_of(&Step::Put(1, 1), 1);
    command.version = MAX_LEVEL + 1;
    assert!(matches!(
        machine.apply(vec![command], None),
        Err(StoreError::Corrupt(_))
    ));
    let after = machine.apply(vec![command_of(&Step::Put(1, 1), 1)], None);
    assert!(
        matches!(after, Err(StoreError::Corrupt(_))),
        "nothing is applied after an entry fails to apply"
    );
    assert_eq!(machine.revision(), 1);
}

#[test]
fn time_never_runs_backwards() {
    let engine = memory();
    let machine = machine(&engine);
    let run = |at: i64, op: Op| {
        machine
            .apply(vec![Machine::command(at, &space(0), None, op)], None)
            .unwrap()
            .remove(0)
    };
    run(100_000, Op::LeaseGrant(command::LeaseGrant { id: 1, ttl_seconds: 10 }));
    // A proposer with a slow clock cannot give a lease an earlier deadline than a previous lease with the same TTL.
    run(1_000, Op::LeaseGrant(command::LeaseGrant { id: 2, ttl_seconds: 10 }));
    assert_eq!(machine.next_deadline(), Some(110_000));
    let expired = run(109_999, Op::ExpireLeases(command::ExpireLeases { limit: 10 }));
    assert!(matches!(
        expired.result,
        Some(CommandResult::Expired(command::Expired { leases: 0, .. }))
    ));
    let expired = run(110_000, Op::ExpireLeases(command::ExpireLeases { limit: 10 }));
    assert!(matches!(
        expired.result,
        Some(CommandResult::Expired(command::Expired { leases: 2, .. }))
    ));
}

#[test]
fn new_leader_keeps_the_deadlines_of_leases_apart_from_a_grace_period() {
    // The lease is granted at 0. All times are in seconds.
    for (ttl_seconds, elections, deadline) in [
        (120, vec![70], 120),
        (120, vec![30, 60, 90], 120),
        (120, vec![70, 110], 125),
        (120, vec![1000], 1015),
        (5, vec![1000], 1005),
    ] {
        let engine = memory();
        let restart_and_run = |seconds: i64, op: Op| {
            let command = Machine::command(seconds * 1000, &space(0), None, op);
            machine(&engine).apply(vec![command], None).unwrap();
        };

        restart_and_run(0, Op::LeaseGrant(command::LeaseGrant { id: 1, ttl_seconds }));
        for at in &elections {
            restart_and_run(*at, Op::ExtendLeases(command::ExtendLeases {}));
        }
        assert_eq!(machine(&engine).next_deadline(), Some(deadline * 1000), "{elections:?}");
    }
}
