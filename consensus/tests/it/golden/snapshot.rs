//! Installs the Raft snapshots that an earlier version has sent of its golden data directory.

use super::{copy, golden};
use bytes::Bytes;
use hanse_consensus::codec::pb::SnapshotFrame;
use hanse_consensus::codec::pb::snapshot_frame::Frame;
use hanse_consensus::snapshot::spool::{Spool, SpooledSnapshot};
use hanse_consensus::snapshot::view::read_head;
use hanse_consensus::{GROUPS, GroupId};
use hanse_state::engine::{Cf, MemoryEngine, RocksEngine, RocksOptions, SharedEngine};
use hanse_state::keys::{META_MACHINE, meta_key, prefix_end};
use prost::Message as _;
use std::fs;
use std::sync::Arc;

/// Receives a sequence of length-delimited frames.
fn receive(spool: &Spool, mut frames: &[u8]) -> SpooledSnapshot {
    let mut incoming = spool.receive(1).unwrap();
    loop {
        let SnapshotFrame { frame, checksum } = SnapshotFrame::decode_length_delimited(&mut frames).unwrap();
        match frame.unwrap() {
            Frame::Head(head) => {
                let (_vote, meta) = read_head(head).unwrap();
                assert_eq!(Vec::from_iter(meta.last_membership.voter_ids()), [7]);
            }
            Frame::Chunk(chunk) => incoming.add(&chunk, checksum).unwrap(),
            Frame::Tail(tail) => return incoming.finish(&tail).unwrap(),
        }
    }
}

/// Returns the rows of a group's state machine in one column family.
fn rows(engine: &SharedEngine, group: GroupId, family: Cf) -> Vec<(Bytes, Bytes)> {
    let prefix = match family {
        Cf::Meta => meta_key(group, META_MACHINE),
        _ => group.prefix().to_vec(),
    };
    engine.scan(family, &prefix, &prefix_end(&prefix), usize::MAX).unwrap()
}

#[test]
fn snapshot_of_every_earlier_version_installs_the_rows_of_its_sender() {
    for dir in golden() {
        let work = tempfile::tempdir().unwrap();
        let store = work.path().join("store");
        copy(&dir.join("data/store"), &store);
        let sender: SharedEngine = Arc::new(RocksEngine::open(&store, &RocksOptions::default()).unwrap());
        let receiver: SharedEngine = Arc::new(MemoryEngine::new());

        for group in GROUPS {
            let spool = Spool::new(work.path(), group);
            let frames = fs::read(dir.join(format!("snapshot-{group}"))).unwrap();
            spool.install(receive(&spool, &frames), &receiver).unwrap();

            for family in [Cf::Rev, Cf::Key, Cf::Lease, Cf::Meta] {
                let sent = rows(&sender, group, family);
                let is_equal = !sent.is_empty() && rows(&receiver, group, family) == sent;
                assert!(is_equal, "{family:?} of group {group} in {}", dir.display());
            }
        }
    }
}
