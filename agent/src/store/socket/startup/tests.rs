use super::*;
use crate::store::socket::status_headers;
use hanse_api::Timestamp;
use hanse_base::clock::testing::ManualClock;
use hanse_tunnel::Uplink;

/// A store with the revisions of its leader and of the nearby replica. Zero makes a call fail.
#[derive(Default)]
struct FakeStore {
    revisions: Mutex<(i64, i64)>,
    calls: Mutex<Vec<&'static str>>,
    /// True if every key exists.
    has_keys: bool,
}

#[async_trait::async_trait]
impl Uplink for FakeStore {
    async fn store_call(&self, _head: StoreHead, body: Body) -> Outcome {
        let is_nearby = body.collect().await?.to_bytes().ends_with(SERIALIZABLE);
        let (leader, replica) = *self.revisions.lock();
        let (name, revision) = if is_nearby {
            ("replica", replica)
        } else {
            ("leader", leader)
        };
        self.calls.lock().push(name);
        if revision == 0 {
            return Ok(pending());
        }
        let header = ResponseHeader { revision }.encode_length_delimited_to_vec();
        // One empty entry in `kvs`, and a `count` of 1.
        let found: &[u8] = if self.has_keys { &[0x12, 0, 0x20, 1] } else { &[] };
        let body = full_body(key_space::frame(&[&[0x0a][..], &header, found].concat()));
        let trailers = std::future::ready(Some(Ok(status_headers(0, ""))));
        Ok(Response::new(body.with_trailers(trailers).boxed_unsync()))
    }

    fn report(&self, _report: Bytes) {}
}

fn start(is_shared: bool, has_keys: bool) -> (Arc<Startup>, Arc<FakeStore>, ManualClock) {
    let store = Arc::new(FakeStore {
        has_keys,
        ..FakeStore::default()
    });
    let clock = ManualClock::new(Timestamp::default());
    let keys = KeySpace {
        tenant: "t1".into(),
        epoch: 1,
        uplink: store.clone(),
        clock: Arc::new(clock.clone()),
    };
    let startup = Startup::new(keys, Arc::default(), Supervisor::default(), is_shared);
    (startup, store, clock)
}

#[tokio::test]
async fn reads_are_linearizable_if_a_user_may_write_through_another_pod() {
    for (is_shared, has_binding, key, expected) in [
        (true, true, "/registry/roles/a", "leader"),
        (true, false, "/registry/events/a", "leader"),
        (true, false, "/registry/roles/a", "replica"),
        (false, true, "/registry/events/a", "replica"),
    ] {
        let (startup, store, _) = start(is_shared, has_binding);
        *store.revisions.lock() = (5, 5);
        let head = startup.keys.head("Range");
        let body = full_body(key_space::frame(key.as_bytes()));
        startup.call(head, body).await.unwrap();
        assert_eq!(
            store.calls.lock().pop(),
            Some(expected),
            "{is_shared} {has_binding} {key}"
        );
    }
}

#[tokio::test]
async fn reads_are_never_older_than_the_barrier_or_an_earlier_response() {
    let (startup, store, clock) = start(false, false);
    assert!(!startup.is_over());
    for (case, method, revisions, calls, expected) in [
        ("no quorum", "Range", (0, 4), "leader leader", None),
        ("behind the barrier", "Range", (5, 4), "leader replica leader", Some(5)),
        ("current", "Range", (6, 5), "replica", Some(5)),
        ("write", "Txn", (7, 5), "leader", Some(7)),
        ("behind the write", "Range", (7, 6), "replica leader", Some(7)),
        ("caught up", "Range", (9, 9), "replica", Some(9)),
        ("another server", "Range", (9, 8), "replica leader", Some(9)),
        ("failing replica", "Range", (9, 0), "replica leader", Some(9)),
        ("reconnected", "Range", (10, 9), "leader replica leader", Some(10)),
    ] {
        if case == "reconnected" {
            startup.require_barrier();
        }
        *store.revisions.lock() = revisions;
        let call = startup
            .clone()
            .call(startup.keys.head(method), full_body(key_space::frame(&[])));
        assert_eq!(peek_revision(call.await.unwrap()).await.unwrap().1, expected, "{case}");
        assert_eq!(std::mem::take(&mut *store.calls.lock()).join(" "), calls, "{case}");
    }
    clock.advance(MAX_DURATION);
    assert!(startup.is_over());
}

#[test]
fn only_the_first_slow_creation_of_a_default_role_is_deferred() {
    for (key, value, revision, is_new, (read, write), expected) in [
        ("roles/a/b", "rbac-defaults", 0, true, (1, 100), true),
        ("roles/a/b", "rbac-defaults", 3, true, (1, 100), false),
        ("roles/a/b", "rbac-defaults", 0, false, (1, 100), false),
        ("roles/a/b", "rbac-defaults", 0, true, (1, 5), false),
        ("roles/a/b", "rbac-defaults", 0, true, (20, 100), false),
        ("roles/a/b", "rbac-defaults", 0, true, (200, 400), false),
        ("roles/a/b", "other", 0, true, (1, 100), false),
        ("secrets/a/b", "rbac-defaults", 0, true, (1, 100), false),
    ] {
        let mut state = State {
            is_new,
            fastest_read: Some(Duration::from_millis(read)),
            fastest_write: Some(Duration::from_millis(write)),
            ..State::default()
        };
        let txn = key_space::replacement(format!("/registry/{key}").into(), revision, value.into());
        let frame = key_space::frame(&txn.encode_to_vec());
        assert_eq!(state.defer(&frame), expected, "{txn:?} {is_new} {read} {write}");
        assert!(!state.defer(&frame));
    }
}
