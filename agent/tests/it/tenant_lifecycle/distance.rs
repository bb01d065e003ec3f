//! Counts the round trips of a real API server whose store has its quorum in another region.

use super::*;
use bytes::Bytes;
use hanse_tunnel::{Body, StoreHead, TunnelError, Uplink, full_body};
use http_body_util::BodyExt;
use parking_lot::Mutex;

/// Simulated latency of a commit or a linearizable read.
const LATENCY: Duration = Duration::from_millis(300);

/// Delays the calls that need a quorum, and loses the first write of one default role.
struct DistantQuorum {
    etcd: EtcdUplink,
    /// Length of the longest chain of such calls in which each began after the previous had ended.
    round_trips: Mutex<usize>,
    lost_role: Mutex<Option<&'static str>>,
    nearby_reads: Mutex<usize>,
}

#[async_trait::async_trait]
impl Uplink for DistantQuorum {
    async fn store_call(&self, head: StoreHead, body: Body) -> Result<http::Response<Body>, TunnelError> {
        let is_write = head.path.ends_with("/Txn");
        if !is_write && !head.path.ends_with("/Range") {
            return self.etcd.store_call(head, body).await;
        }
        let frame = body.collect().await?.to_bytes();
        let text = String::from_utf8_lossy(&frame).into_owned();
        if is_write && self.lost_role.lock().take_if(|key| text.contains(*key)).is_some() {
            return Err(TunnelError::NotConnected { peer: "eu-1".into() });
        }
        // `RangeRequest.serializable` is field 7.
        if !is_write && frame.ends_with(&[7 << 3, 1]) {
            *self.nearby_reads.lock() += 1;
        } else {
            let before = *self.round_trips.lock();
            SystemClock::new().sleep(LATENCY).await;
            let mut round_trips = self.round_trips.lock();
            *round_trips = (before + 1).max(*round_trips);
        }
        self.etcd.store_call(head, full_body(frame)).await
    }

    fn report(&self, _report: Bytes) {}
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn creation_and_wake_take_few_round_trips_and_lose_no_default_role() {
    let fixture = Fixture::new().await;
    let (agent, _supervisor) = fixture.agent_without_uplink(|_config| {}).await;
    let _guard = Cleanup(fixture.data_dir());
    let store = Arc::new(DistantQuorum {
        etcd: EtcdUplink::new(&fixture.etcd).await,
        round_trips: Mutex::new(0),
        lost_role: Mutex::new(Some("/registry/clusterroles/system:kube-dns")),
        nearby_reads: Mutex::new(0),
    });
    agent.attach(store.clone());
    let kubectl = fixture.kubectl(&agent).await;
    // A creation takes over 300 if each call waits for a quorum.
    for (revision, limit) in [(1, 60), (3, 12)] {
        *store.round_trips.lock() = 0;
        agent.intent("eu-1", fixture.intent(revision, Some(0)));
        assert_eq!(kubectl.statuses_until_ok().await, ["503"]);
        let round_trips = *store.round_trips.lock();
        fixture.log_step(&format!("serving after {round_trips} round trips"));
        assert!(round_trips <= limit, "{round_trips}");
        wait_ready(&agent, &fixture).await;

        let nearby_reads = std::mem::take(&mut *store.nearby_reads.lock());
        assert!(nearby_reads > 40, "{nearby_reads}");
        assert_eq!(*store.lost_role.lock(), None);
        kubectl.ok("get clusterrole/system:kube-dns").await;
        assert_eq!(*store.nearby_reads.lock(), 0, "a user's reads must be linearizable");

        agent.intent("eu-1", fixture.intent(revision + 1, None));
        let is_removed = async || agent.status_cache().all().is_empty();
        eventually("the tenant to stop", is_removed).await.unwrap();
    }
}
