//! Ownership of key spaces, and their migration between groups.

use crate::support::commands::{delete_op, put_op};
use crate::support::{Fixture, put, range};
use futures::FutureExt;
use futures::future::BoxFuture;
use hanse_meta::{HostFence, StoreLimits};
use hanse_state::backup::copies::{self, Part};
use hanse_state::engine::{Cf, MemoryEngine, WriteBatch};
use hanse_state::key_spaces::require_ownership;
use hanse_state::migration::{Migration, Progress, erase_leftover};
use hanse_state::mvcc::export::ExportItem;
use hanse_state::pb::command::{ChangeSpace, Ownership, Step, change_space::Action};
use hanse_state::pb::command::{RestoreBegin, RestoreSpace, restore_space};
use hanse_state::{Access, GroupId, KeySpaces, LocalKeySpaces, Store, StoreError, WatchItem, WatchRequest, pb};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

const LIMITS: StoreLimits = StoreLimits {
    bytes: 1 << 20,
    keys: 100,
    writes_per_second: 7,
};

fn tenant() -> Access {
    Access::tenant("t")
}

fn spaces(group: &Fixture) -> Arc<dyn KeySpaces> {
    LocalKeySpaces::shared(group.store.clone())
}

/// Opens a group that has a neighbouring tenant and, if `owns`, the tenant with two leases.
async fn group(id: u32, owns: bool) -> Fixture {
    let group = Fixture::for_group(GroupId(id), Arc::new(MemoryEngine::new()));
    spaces(&group).create("neighbour", 1, LIMITS).await.unwrap();
    if owns {
        spaces(&group).create("t", 3, LIMITS).await.unwrap();
        for id in [1, 2] {
            group.store.lease_grant(&tenant(), id, 600).await.unwrap();
        }
    }
    group
}

async fn reopen(group: Fixture) -> Fixture {
    let id = group.store.machine().group();
    let engine = group.writer.engine().clone();
    group.stop().await;
    Fixture::for_group(id, engine)
}

type Driver = BoxFuture<'static, Result<Progress, StoreError>>;

/// Completes or aborts a migration.
fn drive(source: &Fixture, target: &Fixture, number: u64, abort: bool) -> Driver {
    let source = spaces(source);
    let target = spaces(target);
    Box::pin(async move {
        let migration = Migration::new(&*source, &*target, "t", number).with_page_bytes(250);
        loop {
            let progress = if abort {
                migration.abort().await?
            } else {
                migration.step().await?
            };
            match progress {
                Progress::Copying { .. } => continue,
                Progress::Activated => migration.finish().await?,
                Progress::Aborted { .. } => {}
            }
            return Ok(progress);
        }
    })
}

/// Erases the copies in a group that does not own the key space.
async fn erase_leftovers(group: &Fixture) {
    let spaces = spaces(group);
    for copy in spaces.closed_copies(group.store.machine().group()).await.unwrap() {
        erase_leftover(&*spaces, &copy).await.unwrap();
    }
}

fn serves(group: &Fixture) -> bool {
    group.store.machine().check_open(&tenant()).is_ok()
}

/// Returns the history and leases of the tenant, with revisions translated by `map`.
fn contents(group: &Fixture, map: impl Fn(i64) -> i64) -> Vec<String> {
    let mut items = Vec::new();
    let mut collect = |mut item: ExportItem| {
        match &mut item {
            ExportItem::Head {
                revision,
                compact_revision,
            } => (*revision, *compact_revision) = (0, map(*compact_revision)),
            ExportItem::Change { kv, .. } => {
                (kv.create_revision, kv.mod_revision) = (map(kv.create_revision), map(kv.mod_revision))
            }
            ExportItem::Lease { .. } => {}
        }
        items.push(format!("{item:?}"));
        Ok(())
    };
    group.store.machine().export(&tenant(), &mut collect).unwrap();
    items
}

#[derive(Clone, Debug)]
enum Event {
    Write(Vec<pb::RequestOp>),
    Compact,
    /// Starts a further driver, which aborts if true.
    Start(bool),
    /// Lets every driver, also those of earlier migrations, make about one call.
    Poll,
    Reopen,
}

fn any_event() -> impl Strategy<Value = Event> {
    prop_oneof![
        10 => (0u8..6, any::<u8>(), 0i64..3).prop_map(|(k, v, lease)| Event::Write(vec![put_op(k, v, lease)])),
        4 => (0u8..6, 0u8..6).prop_map(|(from, to)| Event::Write(vec![delete_op(from, to), put_op(7, to, 0)])),
        3 => Just(Event::Compact),
        3 => proptest::bool::weighted(0.2).prop_map(Event::Start),
        30 => Just(Event::Poll),
        1 => Just(Event::Reopen),
    ]
}

/// Runs one migration per round, back and forth. A round ends with an abort if its flag is set.
async fn compare_with_oracle(rounds: Vec<(Vec<Event>, bool)>) {
    let mut source = group(2, true).await;
    let mut target = group(3, false).await;
    let oracle = group(4, true).await;
    let deadline = source.store.machine().next_deadline();
    let mut revisions = BTreeMap::from([(-1, -1), (0, 0)]);
    let mut drivers = Vec::new();
    for (number, (events, abort)) in (1..).zip(rounds) {
        drivers.push(drive(&source, &target, number, false));
        let mut may_abort = abort;
        for event in events {
            assert!(!(serves(&target) && serves(&source)), "two groups serve");
            let owner = Arc::clone(if serves(&target) { &target.store } else { &source.store });
            let (&last, &oracle_last) = revisions.last_key_value().unwrap();
            match event {
                Event::Write(success) => {
                    let txn = pb::TxnRequest {
                        success,
                        ..Default::default()
                    };
                    let written = owner.txn(&tenant(), txn.clone()).await;
                    if !matches!(written, Err(StoreError::NotOwner(_))) {
                        let revision = written.unwrap().header.unwrap().revision;
                        assert!(revision > last);
                        let expected = oracle.store.txn(&tenant(), txn).await.unwrap();
                        revisions.insert(revision, expected.header.unwrap().revision);
                    }
                }
                Event::Compact => {
                    if owner.compact(&tenant(), last).await.is_ok() {
                        oracle.store.compact(&tenant(), oracle_last).await.unwrap();
                    }
                    while owner.machine().prune(100).unwrap() {}
                }
                Event::Start(abort) => {
                    may_abort |= abort;
                    drivers.push(drive(&source, &target, number, abort));
                }
                Event::Poll => {
                    drivers.retain_mut(|driver| driver.now_or_never().is_none());
                    for group in [&source, &target, &target] {
                        put(&group.store, &Access::tenant("neighbour"), "k\0", "other").await;
                    }
                }
                Event::Reopen => {
                    // A group stops only once nothing refers to its store.
                    drop((owner, drivers));
                    (source, target) = (reopen(source).await, reopen(target).await);
                    drivers = vec![drive(&source, &target, number, false)];
                }
            }
        }
        match drive(&source, &target, number, abort).await.unwrap() {
            Progress::Activated => std::mem::swap(&mut source, &mut target),
            other => assert!(may_abort, "{other:?}"),
        }
        // Every other round finds the leftover of an aborted one.
        if number % 2 == 0 {
            erase_leftovers(&target).await;
            let left = target.store.machine().describe("t").unwrap();
            assert!(matches!(left.ownership(), Ownership::Absent | Ownership::Moved));
            assert_eq!(left.bytes, 0);
        }
        assert!(!serves(&target));
        assert_eq!(
            contents(&source, |revision| revisions[&revision]),
            contents(&oracle, |revision| revision)
        );
        let leased = |group: &Fixture| {
            group
                .store
                .machine()
                .lease_time_to_live(&tenant(), 1, true, 0)
                .unwrap()
                .keys
        };
        assert_eq!(leased(&source), leased(&oracle));
        assert_eq!(source.store.machine().next_deadline(), deadline);
        assert_eq!(target.store.machine().next_deadline(), None);
    }
    drop(drivers);
    for group in [source, target, oracle] {
        group.stop().await;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn migrated_key_space_equals_one_that_stayed(
        rounds in prop::collection::vec((prop::collection::vec(any_event(), 0..60), any::<bool>()), 1..5),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(compare_with_oracle(rounds));
    }
}

#[tokio::test]
async fn group_adopts_used_key_spaces_and_serves_no_others() {
    let group = Fixture::memory();
    put(&group.store, &Access::tenant("old"), "k", "v").await;
    assert!(serves(&group));
    require_ownership(&*group.store).await.unwrap();
    let group = reopen(group).await;
    put(&group.store, &Access::tenant("old"), "k", "w").await;
    let not_owner = Some(StoreError::NotOwner("t".to_owned()));
    assert_eq!(group.store.range(&tenant(), range("k")).await.err(), not_owner);
    assert_eq!(group.store.set_fence("t", HostFence::at(1)).await.err(), not_owner);
    group.store.drop_space("t").await.unwrap();
    let revived = spaces(&group).create("t", 1, LIMITS).await;
    assert!(matches!(revived, Err(StoreError::Fenced { .. })));
}

#[tokio::test]
async fn watch_ends_at_the_seal_and_resumes_in_a_target_that_had_an_orphan() {
    let source = group(2, true).await;
    let target = group(3, false).await;
    spaces(&target).create("t", 1, StoreLimits::default()).await.unwrap();
    let from = |start_revision| WatchRequest {
        key: "k".into(),
        start_revision,
        ..Default::default()
    };
    let mut unread = source.store.watch(&tenant(), from(0)).await.unwrap();
    let revision = put(&source.store, &tenant(), "k", "v").await;
    let mut idle = source.store.watch(&tenant(), from(0)).await.unwrap();
    source.store.set_alarm(&tenant(), 1, 1, true).await.unwrap();
    let fence = HostFence {
        epoch: 3,
        revoked_through: 4,
    };
    source.store.set_fence("t", fence).await.unwrap();
    for action in [Action::Pin(Step {}), Action::Seal(Step {})].map(Some) {
        source
            .store
            .change_space("t", ChangeSpace { number: 1, action })
            .await
            .unwrap();
    }
    put(&source.store, &Access::tenant("neighbour"), "k", "later").await;
    for (watch, revision) in [(&mut idle, revision), (&mut unread, revision - 1)] {
        assert_eq!(watch.progress(), None);
        assert_eq!(watch.next().await, Some(WatchItem::Progress { revision }));
        assert_eq!(watch.next().await, Some(WatchItem::Lagged));
    }
    let source = reopen(source).await;
    assert_eq!(source.store.machine().next_deadline(), None);
    assert_eq!(drive(&source, &target, 1, false).await, Ok(Progress::Activated));
    let item = target
        .store
        .watch(&tenant(), from(revision))
        .await
        .unwrap()
        .next()
        .await;
    assert!(matches!(item, Some(WatchItem::Events { revision: at, .. }) if at == revision));
    let state = target.store.machine().describe("t").unwrap();
    assert_eq!((state.fence, state.store_limits(), state.alarms.len()), (3, LIMITS, 1));
    assert_eq!(state.revoked_through, 4);
    let revived = spaces(&source).create("t", 1, LIMITS).await;
    assert!(matches!(revived, Err(StoreError::NotOwner(_))));
}

#[tokio::test]
async fn source_aborts_alone_and_the_leftover_harms_no_later_migration() {
    let source = group(2, true).await;
    let target = group(3, false).await;
    for key in 0..20 {
        put(&source.store, &tenant(), &key.to_string(), "v").await;
    }
    let from = spaces(&source);
    let to = spaces(&target);
    let first = Migration::new(&*from, &*to, "t", 1).with_page_bytes(1);
    assert!(matches!(first.step().await, Ok(Progress::Copying { .. })));

    let unavailable = LocalKeySpaces::of_groups(Vec::new());
    let aborted = Migration::new(&*from, &*unavailable, "t", 1).abort().await;
    assert!(matches!(aborted, Ok(Progress::Aborted { .. })), "{aborted:?}");

    // The target returns, with a driver that knows nothing of the abort.
    assert!(matches!(first.step().await, Ok(Progress::Aborted { .. })));
    assert!(serves(&source) && !serves(&target));
    let leftovers = to.closed_copies(GroupId(3)).await.unwrap();
    assert_eq!(leftovers.len(), 1);

    // The leftover is erased only after the next migration has begun.
    put(&source.store, &tenant(), "later", "v").await;
    let second = Migration::new(&*from, &*to, "t", 2).with_page_bytes(1);
    assert!(matches!(second.step().await, Ok(Progress::Copying { .. })));
    erase_leftover(&*to, &leftovers[0]).await.unwrap();
    assert_eq!(drive(&source, &target, 2, false).await, Ok(Progress::Activated));
    erase_leftover(&*to, &leftovers[0]).await.unwrap();
    assert!(!serves(&source) && serves(&target));
    assert_eq!(to.describe("t").await.unwrap().live_keys, 21);
}

#[tokio::test]
async fn damaged_copy_is_not_activated() {
    let source = group(2, true).await;
    let target = group(3, false).await;
    for key in 0..20 {
        put(&source.store, &tenant(), &key.to_string(), "v").await;
    }
    let from = spaces(&source);
    let to = spaces(&target);
    Migration::new(&*from, &*to, "t", 1)
        .with_page_bytes(1)
        .step()
        .await
        .unwrap();
    let engine = target.writer.engine();
    let (key, value) = engine.last(Cf::Key, &[0], &[1]).unwrap().unwrap();
    let mut batch = WriteBatch::new();
    batch.put(Cf::Key, key, [&value[..value.len() - 1], b"x".as_slice()].concat());
    engine.write(batch, false).unwrap();
    let progress = drive(&source, &target, 1, false).await.unwrap();
    assert!(matches!(progress, Progress::Aborted { reason } if reason.contains("hash")));
    assert!(serves(&source) && !serves(&target));
}

/// Restarts `group` with its `part` in the tenant's key space, as a repair or a recovery does.
async fn repair(group: Fixture, part: Part) -> Fixture {
    let id = group.store.machine().group();
    let engine = group.writer.engine().clone();
    group.stop().await;
    copies::assign(&engine, id, "t", part, HostFence::at(3), LIMITS).unwrap();
    Fixture::for_group(id, engine)
}

#[tokio::test]
async fn move_of_a_key_space_that_awaits_a_restore_is_aborted() {
    for (case, has_left, part) in [
        ("the move began before the repair", false, Part::Source(2)),
        ("the move began after the repair", false, Part::Owner),
        ("the replica has missed the tenant's return", true, Part::Source(2)),
    ] {
        let source = group(2, has_left).await;
        if has_left {
            let other = group(4, false).await;
            assert_eq!(drive(&source, &other, 1, false).await, Ok(Progress::Activated));
        }
        let source = repair(source, part).await;
        let target = group(3, false).await;

        let ended = drive(&source, &target, 2, false).await;
        assert!(matches!(ended, Ok(Progress::Aborted { .. })), "{case}: {ended:?}");
        assert!(!serves(&source) && !serves(&target), "{case}");

        let begin = RestoreSpace {
            id: 1,
            action: Some(restore_space::Action::Begin(RestoreBegin {})),
        };
        let begun = spaces(&source).restore(&tenant(), begin).await;
        assert!(begun.is_ok(), "{case}: {begun:?}");
    }
}

#[tokio::test]
async fn move_completes_if_its_source_loses_the_data_after_the_activation() {
    for abort in [false, true] {
        let source = group(2, true).await;
        let target = group(3, false).await;
        put(&source.store, &tenant(), "k", "v").await;
        assert_eq!(drive(&source, &target, 1, false).await, Ok(Progress::Activated));

        let source = repair(group(2, false).await, Part::Source(1)).await;
        assert_eq!(drive(&source, &target, 1, abort).await, Ok(Progress::Activated));
        assert!(!serves(&source) && serves(&target));
        assert_eq!(target.store.machine().describe("t").unwrap().live_keys, 1);
    }
}

#[tokio::test]
async fn copy_does_not_continue_from_a_repaired_source() {
    for has_data in [false, true] {
        let source = group(2, true).await;
        let target = group(3, false).await;
        for key in 0..20 {
            put(&source.store, &tenant(), &key.to_string(), "v").await;
        }
        let from = spaces(&source);
        let to = spaces(&target);
        let begun = Migration::new(&*from, &*to, "t", 1).with_page_bytes(1).step().await;
        assert!(matches!(begun, Ok(Progress::Copying { .. })), "{begun:?}");
        drop(from);

        let replica = if has_data { source } else { group(2, false).await };
        let source = repair(replica, Part::Source(1)).await;
        let ended = drive(&source, &target, 1, false).await;
        assert!(matches!(ended, Ok(Progress::Aborted { .. })), "{ended:?}");
        assert_eq!(serves(&source), has_data);
        assert!(!serves(&target));
    }
}
