//! Tests that backups round-trip and that invalid files are rejected.

use super::*;
use crate::engine::{MemoryEngine, SharedEngine};
use crate::mvcc::Machine;
use crate::mvcc::feature_level::MAX_LEVEL;
use crate::mvcc::limits::limits_command;
use crate::pb::command::command::Op;
use crate::pb::command::{Compact, DropSpace, LeaseGrant, SetFence, SetLevel};
use crate::pb::{PutRequest, RangeRequest, RequestOp, TxnRequest, request_op::Request};
use crate::store::Access;
use bytes::Bytes;
use hanse_meta::StoreLimits;
use proptest::prelude::*;
use std::io::{Read, Write};
use std::sync::Arc;
use zeroize::Zeroizing;

const GROUPS: [GroupId; 2] = [GroupId::MANAGEMENT, GroupId::TENANTS];

fn tenant(name: &str) -> KeySpace {
    KeySpace::Tenant(name.to_owned())
}

fn access(space: &KeySpace) -> Access {
    Access {
        space: space.clone(),
        epoch: None,
    }
}

fn change(requests: Vec<Request>) -> Op {
    let op = |request| RequestOp { request: Some(request) };
    Op::Txn(TxnRequest {
        compare: Vec::new(),
        success: requests.into_iter().map(op).collect(),
        failure: Vec::new(),
    })
}

fn put(key: &str, value: &[u8], lease: i64) -> Request {
    Request::RequestPut(PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value: Bytes::copy_from_slice(value),
        lease,
        ..Default::default()
    })
}

fn delete(key: &str) -> Request {
    Request::RequestDeleteRange(crate::pb::DeleteRangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        ..Default::default()
    })
}

fn run(machine: &Machine, at: i64, space: &KeySpace, op: Op) {
    let command = Machine::command(at, space, None, op);
    let marker = Bytes::from(format!("marker-{at}"));
    let outcomes = machine.apply(vec![command], Some(marker)).unwrap();
    let rejected = matches!(outcomes[0].result, Some(crate::pb::CommandResult::Error(_)));
    assert!(!rejected, "{outcomes:?}");
}

const LIMITS: StoreLimits = StoreLimits {
    bytes: 1 << 20,
    keys: 1000,
    writes_per_second: 10,
};

/// Returns an engine with every kind of state that a backup must include or omit.
fn populated_engine() -> SharedEngine {
    let engine: SharedEngine = Arc::new(MemoryEngine::new());
    let management = Machine::open(GroupId::MANAGEMENT, Arc::clone(&engine)).unwrap();
    for n in 0..20 {
        run(
            &management,
            n,
            &KeySpace::Registry,
            change(vec![put(&format!("/r/{n}"), b"{}", 0)]),
        );
    }
    let tenants = Machine::open(GroupId::TENANTS, Arc::clone(&engine)).unwrap();
    let a = tenant("a");
    let b = tenant("b");
    let gone = tenant("gone");
    run(&tenants, 1, &a, Op::LeaseGrant(LeaseGrant { id: 7, ttl_seconds: 60 }));
    for n in 0..300 {
        // Spans several chunks, and includes overwritten, leased and deleted keys.
        let value = vec![u8::try_from(n % 251).unwrap(); 2000];
        let key = format!("k\0{:03}", n % 200);
        run(
            &tenants,
            10 + n,
            &a,
            change(vec![put(&key, &value, if n % 3 == 0 { 7 } else { 0 })]),
        );
    }
    run(
        &tenants,
        400,
        &a,
        change(vec![delete("k\x00005"), put("two", b"in one", 0)]),
    );
    run(&tenants, 401, &a, Op::Compact(Compact { revision: 100 }));
    run(
        &tenants,
        402,
        &a,
        Op::SetFence(SetFence {
            epoch: 3,
            revoked_through: 4,
        }),
    );
    run(&tenants, 403, &b, change(vec![put("k", b"v", 0)]));
    run(&tenants, 403, &b, Op::SetLevel(SetLevel { level: MAX_LEVEL }));
    run(&tenants, 403, &b, Op::SetLimits(limits_command(LIMITS)));
    run(&tenants, 404, &gone, change(vec![put("k", b"v", 0)]));
    run(&tenants, 405, &gone, Op::DropSpace(DropSpace {}));
    engine
}

fn backup(engine: &SharedEngine, scope: &Scope) -> Vec<u8> {
    let mut out = Vec::new();
    let header = Header {
        program: "test".to_owned(),
        taken_at_millis: 5,
        ..Header::default()
    };
    let mut emit = |bytes: Bytes| {
        out.extend_from_slice(&bytes);
        Ok(())
    };
    take(engine.snapshot().as_ref(), header, scope, &mut emit).unwrap();
    out
}

fn full_backup(engine: &SharedEngine) -> Vec<u8> {
    backup(engine, &Scope::Groups(GROUPS.to_vec()))
}

async fn read(machine: &Machine, space: &KeySpace, revision: i64) -> Result<crate::pb::RangeResponse, StoreError> {
    let request = RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        revision,
        ..Default::default()
    };
    machine.range(&access(space), request).await
}

#[tokio::test]
async fn restored_store_has_same_contents_at_higher_revision_without_history() {
    let engine = populated_engine();
    let file = full_backup(&engine);
    let summary = verify(file.as_slice()).unwrap();
    let names: Vec<_> = summary
        .spaces
        .iter()
        .map(|s| (s.space.tenant(), s.keys, s.leases))
        .collect();
    assert_eq!(names, [("", 20, 0), ("a", 200, 1), ("b", 1, 0), ("gone", 0, 0)]);
    let before = Machine::open(GroupId::TENANTS, Arc::clone(&engine)).unwrap();
    for space in summary
        .spaces
        .iter()
        .filter(|s| s.group == GroupId::TENANTS && !s.dropped)
    {
        let found = before.hash_at(&access(&space.space), 0).unwrap();
        assert_eq!(found.hash, space.hash, "the backup has the same hash as the store");
    }

    let fresh: SharedEngine = Arc::new(MemoryEngine::new());
    let restored = restore_engine(&fresh, file.as_slice()).unwrap();
    assert_eq!(restored.summary, summary);
    assert_eq!(restored.markers[&GroupId::TENANTS], "marker-405");
    let after = Machine::open(GroupId::TENANTS, Arc::clone(&fresh)).unwrap();
    let gap = restore_full::revision_gap(GroupId::TENANTS);
    assert_eq!(after.revision(), before.revision() + gap);
    let old = read(&before, &tenant("a"), 0).await.unwrap();
    let new = read(&after, &tenant("a"), 0).await.unwrap();
    assert_eq!(old.kvs, new.kvs, "key revisions and versions must be preserved");
    let stale = read(&after, &tenant("a"), before.revision()).await.unwrap_err();
    assert!(matches!(stale, StoreError::Compacted { .. }), "{stale}");
    // Limits, fences and dropped key spaces are preserved.
    assert_eq!(after.limits(&access(&tenant("b"))), Ok(LIMITS));
    assert_eq!(after.level(), MAX_LEVEL);
    for (space, epoch) in [("a", 2), ("a", 4), ("gone", 99)] {
        let access = access(&tenant(space)).with_epoch(epoch);
        let request = RangeRequest {
            key: Bytes::from_static(b"k"),
            ..Default::default()
        };
        let rejected = after.range(&access, request).await.unwrap_err();
        assert!(matches!(rejected, StoreError::Fenced { .. }), "{rejected}");
    }
    run(&after, 500, &tenant("a"), change(vec![put("k\x00001", b"new", 0)]));
    let second_backup = verify(full_backup(&fresh).as_slice()).unwrap();
    assert_eq!(second_backup.spaces[2..], summary.spaces[2..]);
    assert_ne!(second_backup.hash(), summary.hash(), "a write must change the hash");
}

#[tokio::test]
async fn second_restore_of_a_backup_reuses_no_revision() {
    const NOW: i64 = 1_800_000_000_000;
    let file = full_backup(&populated_engine());
    let mut seen = 0;
    for now in [NOW, NOW + 1000] {
        let engine: SharedEngine = Arc::new(MemoryEngine::new());
        restore_engine(&engine, file.as_slice()).unwrap();
        let machine = Machine::open(GroupId::TENANTS, Arc::clone(&engine)).unwrap();
        let request = crate::WatchRequest {
            key: "k".into(),
            start_revision: seen.max(machine.revision()) + 1,
            ..Default::default()
        };
        let mut watch = machine.watch(&access(&tenant("a")), request).unwrap();
        run(&machine, now, &tenant("a"), change(vec![put("k", b"new", 0)]));
        assert!(machine.revision() > seen, "{} was used before", machine.revision());
        let item = watch.next().await;
        assert!(matches!(item, Some(crate::WatchItem::Compacted { .. })), "{item:?}");
        // The revision is raised only once, also after a restart.
        let before = machine.revision();
        let machine = Machine::open(GroupId::TENANTS, engine).unwrap();
        run(&machine, now + 500, &tenant("a"), change(vec![put("k", b"newer", 0)]));
        seen = machine.revision();
        assert_eq!(seen, before + 1);
    }
}

#[test]
fn recreated_group_exceeds_the_revisions_of_recent_recoveries() {
    const NOW: i64 = 1_800_000_000_000;
    const MINUTE: i64 = 60_000;
    let write = |engine: &SharedEngine, now| {
        let machine = Machine::open(GroupId::TENANTS, Arc::clone(engine)).unwrap();
        run(&machine, now, &tenant("a"), change(vec![put("k", b"new", 0)]));
        machine.revision()
    };

    let lost = populated_engine();
    let mut backed_up = 0;
    for minute in 0..3 {
        mark_restored(&lost, GroupId::TENANTS).unwrap();
        backed_up = write(&lost, NOW + minute * MINUTE);
    }

    let recreated: SharedEngine = Arc::new(MemoryEngine::new());
    copies::recreate_group(&recreated, GroupId::TENANTS).unwrap();
    let revision = write(&recreated, NOW + 3 * MINUTE);
    assert!(revision > backed_up, "a backup at {backed_up} is ahead of {revision}");
}

#[test]
fn single_space_backup_cannot_restore_an_installation() {
    let engine = populated_engine();
    let file = backup(&engine, &Scope::Space(GroupId::TENANTS, tenant("a")));
    let part = verify(file.as_slice()).unwrap();
    let whole = verify(full_backup(&engine).as_slice()).unwrap();
    assert_eq!(part.spaces[0], whole.spaces[1]);
    assert_eq!((part.spaces.len(), part.header.tenant.as_str()), (1, "a"));
    let rejected = restore_engine(&(Arc::new(MemoryEngine::new()) as SharedEngine), file.as_slice()).unwrap_err();
    assert!(rejected.to_string().contains("tenant a"), "{rejected}");
}

#[test]
fn backup_of_some_tenants_has_no_other_key_space() {
    let engine = populated_engine();
    let ids = ["a".to_owned(), "elsewhere".to_owned()];
    let file = backup(&engine, &Scope::Tenants(GroupId::TENANTS, ids.into()));

    let part = verify(file.as_slice()).unwrap();
    let whole = verify(full_backup(&engine).as_slice()).unwrap();
    assert_eq!(part.spaces, whole.spaces[1..2]);
}

fn small_backup() -> Vec<u8> {
    let engine: SharedEngine = Arc::new(MemoryEngine::new());
    let machine = Machine::open(GroupId::TENANTS, Arc::clone(&engine)).unwrap();
    run(
        &machine,
        1,
        &tenant("t"),
        Op::LeaseGrant(LeaseGrant { id: 1, ttl_seconds: 60 }),
    );
    run(
        &machine,
        2,
        &tenant("t"),
        change(vec![put("key", b"value", 1), put("other", b"", 0)]),
    );
    full_backup(&engine)
}

#[test]
fn every_bit_flip_and_truncation_is_rejected() {
    let file = small_backup();
    verify(file.as_slice()).unwrap();
    for at in 0..file.len() {
        for bit in 0..8 {
            let mut bad = file.clone();
            bad[at] ^= 1 << bit;
            assert!(
                verify(bad.as_slice()).is_err(),
                "flipping bit {bit} of byte {at} was not detected"
            );
        }
        let cut = verify(&file[..at]).unwrap_err();
        let expected = if at < format::MAGIC.len() {
            "not a Hanse backup"
        } else {
            "truncated"
        };
        assert!(cut.to_string().contains(expected), "truncated at {at}: {cut}");
    }
    let longer = [file.as_slice(), b"x"].concat();
    assert!(verify(longer.as_slice()).is_err());
}

fn passphrase(text: &str) -> Passphrase {
    Passphrase::new(Zeroizing::new(text.to_owned()))
}

/// Size of an encrypted chunk in the age format, including its tag.
const AGE_CHUNK_BYTES: usize = 64 * 1024 + 16;

fn encrypted(plain: &[u8]) -> Vec<u8> {
    let mut writer = encrypt(Vec::new(), &passphrase("correct horse battery\n")).unwrap();
    writer.write_all(plain).unwrap();
    writer.finish().unwrap()
}

/// Returns the size of an age file's header, including the nonce.
fn age_header_bytes() -> usize {
    encrypted(&[]).len() - 16
}

fn decrypt_and_verify(file: &[u8]) -> Result<Summary, BackupError> {
    open(file, Some(&passphrase("correct horse battery"))).and_then(verify)
}

#[test]
fn encrypted_backup_requires_passphrase_and_detects_damage() {
    let file = encrypted(&small_backup());
    decrypt_and_verify(&file).unwrap();
    assert!(
        !file.windows(5).any(|bytes| bytes == b"value"),
        "the file contains plaintext"
    );
    let wrong = open(file.as_slice(), Some(&passphrase("correct horse batterx")))
        .err()
        .unwrap();
    assert!(matches!(wrong, BackupError::WrongPassphrase), "{wrong}");
    let none = open(file.as_slice(), None).err().unwrap();
    assert!(matches!(none, BackupError::NeedsPassphrase), "{none}");
    // Key derivation is slow, so test only a sample of offsets.
    let header = age_header_bytes();
    for at in (8..header).step_by(12).chain((header..file.len()).step_by(71)) {
        let mut bad = file.clone();
        bad[at] ^= 0x10;
        let flipped = decrypt_and_verify(&bad).unwrap_err();
        assert!(
            at < header || matches!(flipped, BackupError::Damaged(_)),
            "byte {at}: {flipped}"
        );
        let cut = decrypt_and_verify(&file[..at]).unwrap_err();
        assert!(cut.to_string().contains("truncated"), "truncated at {at}: {cut}");
    }
    assert!(decrypt_and_verify(&[file.as_slice(), b"x"].concat()).is_err());
    let short = encrypt(Vec::new(), &passphrase("short")).err().unwrap();
    assert!(matches!(short, BackupError::ShortPassphrase), "{short}");
}

#[test]
fn encrypted_backup_is_a_standard_age_file() {
    let plain = small_backup();
    let identity = age::scrypt::Identity::new("correct horse battery".into());
    assert_eq!(age::decrypt(&identity, &encrypted(&plain)).unwrap(), plain);
}

#[test]
fn forged_age_header_cannot_demand_unbounded_work_or_memory() {
    let mut file = encrypted(&small_backup());
    let work_factor = file.windows(3).position(|bytes| bytes == b" 4\n").unwrap() + 1;
    file.insert(work_factor, b'3');
    let error = decrypt_and_verify(&file).unwrap_err();
    assert!(error.to_string().contains("work factor is 34"), "{error}");

    let endless = b"age-encryption.org/v1\n-> ".as_slice().chain(io::repeat(b'a'));
    let error = open(endless, None).err().unwrap();
    assert!(error.to_string().contains("header is too large"), "{error}");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(6))]
    #[test]
    fn encryption_round_trips_at_chunk_boundaries(chunks in 0usize..3, more in -2isize..=2, step in 1usize..100_000) {
        let length = (chunks * 64 * 1024).saturating_add_signed(more);
        let plain: Vec<u8> = (0..length).map(|n| u8::try_from(n % 253).unwrap()).collect();
        let good = passphrase("correct horse battery");
        let mut writer = encrypt(Vec::new(), &good).unwrap();
        for chunk in plain.chunks(step) {
            writer.write_all(chunk).unwrap();
        }
        let file = writer.finish().unwrap();
        let mut decrypted = Vec::new();
        open(file.as_slice(), Some(&good)).unwrap().read_to_end(&mut decrypted).unwrap();
        prop_assert_eq!(decrypted, plain);
        // Truncation at a chunk boundary is detected, because that chunk is not marked as the last one.
        let boundary = age_header_bytes() + AGE_CHUNK_BYTES;
        if file.len() > boundary {
            let read = open(&file[..boundary], Some(&good)).unwrap().read_to_end(&mut Vec::new());
            prop_assert_eq!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
        }
    }
}

mod e2e_fuzz {
    use super::*;

    #[test]
    fn snapshots() {
        let engine = populated_engine();
        let seeds =
            [tenant("b"), KeySpace::Registry].map(|space| backup(&engine, &Scope::Space(space.default_group(), space)));
        hanse_testkit::Fuzzer::DOCUMENT.bytes(&seeds, |file| verify(file).is_ok());
    }
}
