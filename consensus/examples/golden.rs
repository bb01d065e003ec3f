//! Writes the golden data directory and Raft snapshots of the highest feature level, which `tests/it/golden` opens:
//!
//! ```text
//! cargo run -p hanse-consensus --example golden
//! ```
//!
//! Run it after raising the feature level. It never replaces the directory of a level.

#![allow(
    missing_docs,
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::print_stdout,
    reason = "a program for tests"
)]

#[path = "../tests/it/golden/describe.rs"]
mod describe;

use bytes::Bytes;
use describe::{Server, describe};
use futures::StreamExt as _;
use hanse_base::clock::SystemClock;
use hanse_consensus::snapshot::view::{Pacer, SnapshotData, SnapshotTransfer, SnapshotView};
use hanse_consensus::types::{SnapshotMeta, Vote};
use hanse_consensus::{GROUPS, Node};
use hanse_meta::StoreLimits;
use hanse_state::engine::{RocksEngine, RocksOptions, SharedEngine};
use hanse_state::mvcc::feature_level::MAX_LEVEL;
use hanse_state::pb::command::restore_space::Action;
use hanse_state::pb::command::{RestoreBegin, RestoreEnd, RestoreRows, RestoreSpace};
use hanse_state::pb::{self, AlarmType, request_op::Request};
use hanse_state::{Access, Store};
use prost::Message as _;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::watch;

fn put(key: &str, value: impl Into<Bytes>, lease: i64) -> pb::RequestOp {
    let put = pb::PutRequest {
        key: key.to_owned().into(),
        value: value.into(),
        lease,
        ..Default::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestPut(put)),
    }
}

fn delete(key: &str) -> pb::RequestOp {
    let delete = pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    };
    pb::RequestOp {
        request: Some(Request::RequestDeleteRange(delete)),
    }
}

async fn txn(node: &Node, access: &Access, success: Vec<pb::RequestOp>) -> i64 {
    let txn = pb::TxnRequest {
        success,
        ..Default::default()
    };
    let store = node.store(access.space.default_group()).unwrap();
    store.txn(access, txn).await.unwrap().header.unwrap().revision
}

/// Fills one key space with every kind of data that a store supports.
async fn fill(node: &Node, access: &Access) {
    let store = node.store(access.space.default_group()).unwrap();
    for n in 0..20 {
        txn(
            node,
            access,
            vec![put(&format!("/keys/{:02}", n % 8), format!("value {n}"), 0)],
        )
        .await;
    }

    store.lease_grant(access, 77, 1_000_000_000).await.unwrap();
    txn(
        node,
        access,
        vec![put("/leased/a", "1", 77), put("/leased/b", "2", 77), delete("/keys/03")],
    )
    .await;

    let large = vec![b'L'; 20_000];
    let revision = txn(
        node,
        access,
        vec![put("/large", large, 0), put("/\u{0}odd\u{ff}", vec![0, 255, 10], 0)],
    )
    .await;

    store.compact(access, revision - 6).await.unwrap();
    txn(node, access, vec![put("/keys/01", "after the compaction", 0)]).await;
    txn(node, access, vec![delete("/keys/02"), delete("/leased/b")]).await;
}

/// Restores two keys into two key spaces. The second restore is left incomplete.
async fn restore(node: &Node) {
    let tenants = node.tenants();
    for (access, steps) in describe::restored().into_iter().zip([3, 2]) {
        fill(node, &access).await;

        let key = |key: &str| pb::KeyValue {
            key: key.to_owned().into(),
            create_revision: 2,
            mod_revision: 3,
            version: 2,
            value: "from a backup".into(),
            lease: 0,
        };
        let actions = [
            Action::Begin(RestoreBegin {}),
            Action::Rows(RestoreRows {
                keys: vec![key("/a"), key("/b")],
            }),
            Action::End(RestoreEnd { keys: 2 }),
        ];

        for action in actions.into_iter().take(steps) {
            let action = Some(action);
            let command = RestoreSpace { id: 5, action };
            tenants.restore(&access, command).await.unwrap();
        }
    }
}

async fn first_run(dir: &Path) {
    let server = Server::start(dir).await;
    let node = &server.node;
    for group in GROUPS {
        let machine = node.store(group).unwrap();
        hanse_testkit::eventually("the feature level", async || machine.machine().level() == MAX_LEVEL)
            .await
            .unwrap();
    }

    let tenants = node.tenants();
    let limits = StoreLimits {
        bytes: 64 << 20,
        keys: 5000,
        writes_per_second: 0,
    };
    let spaces = hanse_state::LocalKeySpaces::shared(node.tenants());
    spaces.create("gold", 3, limits).await.unwrap();

    for access in describe::spaces() {
        fill(node, &access).await;
    }
    tenants.drop_space("gone").await.unwrap();
    restore(node).await;

    // A store handle keeps the engine open.
    drop((tenants, spaces));
    server.stop().await;
}

/// Leaves its writes in the engine's write-ahead log. Those of the first run are in SST files.
async fn second_run(dir: &Path) -> String {
    let server = Server::start(dir).await;
    let silver = Access::tenant("silver");
    for n in 0..5 {
        txn(&server.node, &silver, vec![put("/second", format!("{n}"), 0)]).await;
    }

    let alarm = AlarmType::Nospace.into();
    server.node.tenants().set_alarm(&silver, 7, alarm, true).await.unwrap();

    let text = describe(&server.node).await;
    server.stop().await;
    text
}

/// Saves the frames in which each group's snapshot is sent. It reads a copy, because opening the engine changes files.
async fn save_snapshots(dir: &Path) {
    let copy = tempfile::tempdir().unwrap();
    for file in std::fs::read_dir(dir.join("data/store")).unwrap() {
        let file = file.unwrap();
        std::fs::copy(file.path(), copy.path().join(file.file_name())).unwrap();
    }
    let engine: SharedEngine = Arc::new(RocksEngine::open(copy.path(), &RocksOptions::default()).unwrap());

    for group in GROUPS {
        let view = SnapshotView::take_view(Arc::clone(&engine), group, Arc::default());
        let (applied, view) = view.await.unwrap();
        let meta = SnapshotMeta {
            last_log_id: applied.last,
            last_membership: applied.membership,
        };
        let vote = Vote::new_committed(1, 7);
        let transfer = SnapshotTransfer::new(group, 1, &vote, &meta, SnapshotData::SnapshotView(view)).unwrap();

        let pacer = Pacer::new(SystemClock::shared(), 0, watch::Sender::new(()));
        let frames = transfer.frames(0, pacer);
        let bytes = frames.map(|frame| frame.encode_length_delimited_to_vec()).concat();
        std::fs::write(dir.join(format!("snapshot-{group}")), bytes.await).unwrap();
    }
}

/// Removes files that are specific to this machine or run.
fn tidy(dir: &Path) {
    for file in std::fs::read_dir(dir).unwrap() {
        let path = file.unwrap().path();
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let extra = ["LOG", "OPTIONS-", "LOCK"].iter().any(|start| name.starts_with(start));
        if path.is_dir() {
            tidy(&path);
        } else if extra {
            std::fs::remove_file(path).unwrap();
        }
    }
}

#[tokio::main]
async fn main() {
    let dir = hanse_testkit::repo_path("consensus/tests/golden").join(format!("level-{MAX_LEVEL}"));
    std::fs::create_dir(&dir).expect("the files of a level are frozen once they exist");

    let data = dir.join("data");
    first_run(&data).await;
    let text = second_run(&data).await;
    save_snapshots(&dir).await;
    tidy(&data);

    std::fs::write(dir.join("expected.txt"), &text).unwrap();
    println!("{text}");
}
