//! Simulates a power failure at every write and sync. Acknowledged writes must survive, other writes must be atomic,
//! and the applied state must match its marker.

use crate::support::commands::{any_commands, hashes};
use crate::support::{Fixture, put_op, range};
use hanse_state::engine::SharedEngine;
use hanse_state::engine::crash::CrashEngine;
use hanse_state::mvcc::Machine;
use hanse_state::{Access, GroupId, Store, StoreError, pb};
use proptest::prelude::*;
use std::sync::Arc;
use std::time::Duration;

fn machine(engine: &CrashEngine, survived: usize) -> Machine {
    let disk: SharedEngine = Arc::new(engine.recover(survived).unwrap());
    Machine::open(GroupId::TENANTS, disk).unwrap()
}

/// The values that are equal for two machines in the same state.
type Fingerprint = (i64, Option<i64>, Vec<Result<(u64, i64), StoreError>>);

fn fingerprint(machine: &Machine) -> Fingerprint {
    (machine.revision(), machine.next_deadline(), hashes(machine))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    /// As under Raft, nothing is synced, because the commands are already in the log. The marker says where to resume.
    #[test]
    fn recovered_state_matches_its_marker_and_can_resume(
        commands in any_commands(),
        cuts in proptest::collection::vec(1usize..8, 360),
    ) {
        let engine = Arc::new(CrashEngine::new());
        let reference = Machine::open(GroupId::TENANTS, engine.clone()).unwrap();
        // Expected state, indexed by the number of applied commands.
        let mut expected = vec![None; commands.len() + 1];
        expected[0] = Some(fingerprint(&reference));
        let mut outcomes = Vec::new();
        let mut done = 0;
        for size in cuts {
            let next = commands.len().min(done + size);
            let marker = next.to_string();
            outcomes.extend(reference.apply(commands[done..next].to_vec(), Some(marker.into())).unwrap());
            done = next;
            expected[done] = Some(fingerprint(&reference));
            // Keep pruning in progress throughout.
            reference.prune(2).unwrap();
            if done == commands.len() {
                break;
            }
        }
        for survived in engine.surviving_batches() {
            let found = machine(&engine, survived);
            let marker = found.marker().unwrap();
            let done = marker.map_or(0, |marker| std::str::from_utf8(&marker).unwrap().parse().unwrap());
            prop_assert_eq!(Some(fingerprint(&found)), expected[done].clone(), "{} batches survived", survived);
            let rest = found.apply(commands[done..].to_vec(), None).unwrap();
            prop_assert_eq!(rest.as_slice(), &outcomes[done..]);
            prop_assert_eq!(fingerprint(&found), fingerprint(&reference));
        }
    }
}

const CLIENTS: usize = 3;
/// Transactions of each client.
const WRITES: i64 = 5;

/// Progress of one client.
#[derive(Clone, Copy, Debug, Default)]
struct ClientProgress {
    /// Number of its last acknowledged transaction.
    acknowledged: i64,
    /// Number of the last transaction that it sent.
    sent: i64,
}

fn access() -> Access {
    Access::tenant("t")
}

/// Writes two keys per transaction until the store fails.
async fn client(store: Arc<dyn Store>, client: usize) -> ClientProgress {
    let mut progress = ClientProgress::default();
    for number in 1..=WRITES {
        progress.sent = number;
        let put = |end: &str| put_op(&format!("{client}-{end}"), &number.to_string());
        let txn = pb::TxnRequest {
            success: vec![put("a"), put("b")],
            ..Default::default()
        };
        if store.txn(&access(), txn).await.is_err() {
            break;
        }
        progress.acknowledged = number;
    }
    progress
}

fn stored(machine: &Machine, client: usize, end: &str) -> i64 {
    let read = pb::request_op::Request::RequestRange(range(&format!("{client}-{end}")));
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp { request: Some(read) }],
        ..Default::default()
    };
    let response = machine.read_txn(&access(), &txn).unwrap().responses.remove(0);
    let Some(pb::response_op::Response::ResponseRange(found)) = response.response else {
        panic!("expected a range response")
    };
    let value = found
        .kvs
        .first()
        .map(|kv| std::str::from_utf8(&kv.value).unwrap().to_owned());
    value.map_or(0, |value| value.parse().unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn acknowledged_writes_survive_power_failure_at_any_point() {
    let mut losses = 0;
    for call in 0.. {
        let engine = Arc::new(CrashEngine::failing_at(call));
        let fixture = Fixture::with_engine(engine.clone());
        let store: Arc<dyn Store> = fixture.store.clone();
        let lease = store.lease_grant(&access(), 7, 600).await.is_ok();
        let clients = (0..CLIENTS).map(|n| client(store.clone(), n));
        let progress = futures::future::join_all(clients).await;
        let compacted = store.compact(&access(), 2).await.is_ok();
        drop(store);
        fixture.supervisor.shut_down(Duration::from_secs(10)).await;
        for survived in engine.surviving_batches() {
            let machine = machine(&engine, survived);
            let case = format!("power failed at call {call}, {survived} batches survived: {progress:?}");
            for (client, progress) in progress.iter().enumerate() {
                let a = stored(&machine, client, "a");
                let b = stored(&machine, client, "b");
                assert_eq!(a, b, "a transaction of client {client} was applied partially; {case}");
                assert!(
                    (progress.acknowledged..=progress.sent).contains(&a),
                    "recovered value {a} of client {client} is out of range; {case}"
                );
            }
            assert!(!lease || machine.leases(&access()).unwrap() == [7], "{case}");
            assert!(
                !compacted || machine.usage(&access()).unwrap().compact_revision == 2,
                "{case}"
            );
        }
        if compacted {
            break;
        }
        losses += 1;
    }
    assert!(losses >= 6, "only {losses} crash points were tested");
}
