//! Store wrapper with which a test can inject faults into the reads, commits and watches of one server.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{FutureExt, Stream};
use hanse_api::fleet::{HostFence, StoreLimits};
use hanse_base::rng::{Rng as _, SystemRng};
use hanse_state::mvcc::Machine;
use hanse_state::pb;
use hanse_state::store::{SpaceHash, Watch};
use hanse_state::watch::WatchSource;
use hanse_state::{Access, Store, StoreError, StoreStatus, WatchItem, WatchRequest};
use hanse_telemetry::metrics::MetricFamily;
use tokio::sync::watch;

/// Longest random delay of a transaction.
const MAX_DELAY: Duration = Duration::from_secs(3);
/// Share of the transactions that [`LinkState::Reordering`] delays.
const REORDERED_SHARE: f64 = 0.3;

/// State of a server's link to the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Requests pass normally.
    Open,
    /// Reads and writes fail and watches stall, as on a server without a quorum.
    Partitioned,
    /// Writes and linearizable reads fail, but the local replica can be read.
    LocalOnly,
    /// Reads and writes block until the link opens and watches stall, as on a paused server.
    Paused,
    /// Transactions block until the link opens, and then commit as they were planned.
    Delaying,
    /// Some transactions wait for a random time, so that others overtake them.
    Reordering,
    /// Every transaction that writes an object of this resource waits for a random time.
    Slowing(&'static str),
    /// Transactions that write an object of a resource block until a state is set again, and then commit as planned.
    Holding {
        /// The plural name of the resource, or another part of the keys.
        resource: &'static str,
        /// Number of those transactions that still pass.
        after: usize,
    },
    /// Transactions commit, but report a timeout.
    Unconfirmed,
    /// Watches stall, so caches fall behind.
    Lagging,
}

impl LinkState {
    const fn stalls_watches(self) -> bool {
        matches!(self, Self::Partitioned | Self::Paused | Self::Lagging)
    }
}

/// A store behind a controllable link.
pub struct FaultyStore {
    inner: Arc<dyn Store>,
    link: watch::Sender<LinkState>,
    /// Number of requests in flight.
    in_flight: AtomicUsize,
    /// Number of transactions that changed anything other than leases. Shared by all servers.
    writes: Arc<AtomicU64>,
    /// Value of `writes` from which all requests fail.
    write_limit: AtomicU64,
    /// If true, writes of leases commit but report a timeout.
    pub late_leases: AtomicBool,
}

impl std::fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("FaultyStore").field(&*self.link.borrow()).finish()
    }
}

impl FaultyStore {
    /// Puts `inner` behind an open link. `writes` counts the transactions that change anything other than leases.
    pub fn new(inner: Arc<dyn Store>, writes: Arc<AtomicU64>) -> Arc<Self> {
        Arc::new(Self {
            inner,
            link: watch::Sender::new(LinkState::Open),
            in_flight: AtomicUsize::new(0),
            writes,
            write_limit: AtomicU64::new(u64::MAX),
            late_leases: AtomicBool::new(false),
        })
    }

    /// Changes the state of the link.
    pub fn set(&self, link: LinkState) {
        self.link.send_replace(link);
    }

    /// Fails all requests once `count` more writes have been made, as if the server died right after them.
    pub fn fail_after(&self, count: u64) {
        self.write_limit
            .store(self.writes.load(Ordering::Relaxed) + count, Ordering::Relaxed);
    }

    /// Returns the store without the link.
    pub fn inner(&self) -> Arc<dyn Store> {
        Arc::clone(&self.inner)
    }

    /// Returns true if the link has no fault.
    pub fn is_open(&self) -> bool {
        *self.link.borrow() == LinkState::Open
    }

    /// Returns true if a request is in flight.
    pub fn is_busy(&self) -> bool {
        self.in_flight.load(Ordering::Relaxed) > 0
    }

    /// Waits while the link is paused. The request counts as in flight until the returned guard is dropped.
    async fn enter(&self) -> Result<InFlight<'_>, StoreError> {
        let mut link = self.link.subscribe();
        let link = link.wait_for(|link| *link != LinkState::Paused).await.map(|link| *link);
        let link = link.map_err(|_| StoreError::Stopped)?;
        let is_dead = self.writes.load(Ordering::Relaxed) >= self.write_limit.load(Ordering::Relaxed);
        if matches!(link, LinkState::Partitioned | LinkState::LocalOnly) || is_dead {
            return Err(StoreError::NoLeader);
        }
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        Ok(InFlight(&self.in_flight))
    }

    /// Waits for a random time, if the link's state delays `txn`.
    async fn delay(&self, txn: &pb::TxnRequest) {
        let is_delayed = match *self.link.borrow() {
            LinkState::Reordering => changes_objects(txn) && SystemRng.unit() < REORDERED_SHARE,
            LinkState::Slowing(resource) => writes(txn).any(|(key, _)| is_of(key, resource)),
            _ => false,
        };
        if is_delayed {
            tokio::time::sleep(MAX_DELAY.mul_f64(SystemRng.unit())).await;
        }
    }

    /// Waits for as long as the link's state holds `txn`.
    async fn hold(&self, txn: &pb::TxnRequest) -> Result<(), StoreError> {
        let LinkState::Holding { resource, after } = *self.link.borrow() else {
            return Ok(());
        };
        if !writes(txn).any(|(key, _)| is_of(key, resource)) {
            return Ok(());
        }

        if let Some(after) = after.checked_sub(1) {
            self.set(LinkState::Holding { resource, after });
            return Ok(());
        }
        self.link.subscribe().changed().await.map_err(|_| StoreError::Stopped)
    }

    /// Runs the transaction `request` with `run`.
    async fn commit<F>(
        &self,
        request: pb::TxnRequest,
        run: impl FnOnce(pb::TxnRequest) -> F,
    ) -> Result<pb::TxnResponse, StoreError>
    where
        F: Future<Output = Result<pb::TxnResponse, StoreError>>,
    {
        let counts = changes_objects(&request);
        self.delay(&request).await;
        self.hold(&request).await?;

        // Renewals pass, so that a delayed commit is not simply fenced.
        if counts {
            let mut link = self.link.subscribe();
            if link.wait_for(|link| *link != LinkState::Delaying).await.is_err() {
                return Err(StoreError::Stopped);
            }
        }

        let _in_flight = self.enter().await?;
        let traced = tracing::enabled!(tracing::Level::TRACE).then(|| request.clone());
        let response = run(request).await?;
        if counts && response.succeeded {
            self.writes.fetch_add(1, Ordering::Relaxed);
            for (key, value) in traced.iter().flat_map(writes) {
                let group = self.inner.machine().group();
                let value = std::str::from_utf8(value).unwrap_or("(encrypted)");
                tracing::trace!("group {group} wrote {} {value}", key.escape_ascii());
            }
        }

        let is_late = !counts && self.late_leases.load(Ordering::Relaxed);
        if is_late || (counts && *self.link.borrow() == LinkState::Unconfirmed) {
            return Err(StoreError::Timeout);
        }
        Ok(response)
    }
}

struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

fn is_of(key: &[u8], resource: &str) -> bool {
    key.windows(resource.len()).any(|window| window == resource.as_bytes())
}

/// Returns the keys that `txn` writes, with their values. That of a deletion is empty.
fn writes(txn: &pb::TxnRequest) -> impl Iterator<Item = (&[u8], &[u8])> {
    txn.success.iter().filter_map(|op| match &op.request {
        Some(pb::request_op::Request::RequestPut(put)) => Some((&put.key[..], &put.value[..])),
        Some(pb::request_op::Request::RequestDeleteRange(delete)) => Some((&delete.key[..], &[][..])),
        _ => None,
    })
}

/// Returns true if `txn` writes anything other than leases and incident logs, which are written on a timer.
fn changes_objects(txn: &pb::TxnRequest) -> bool {
    writes(txn).any(|(key, _)| !is_of(key, "regionleases") && !is_of(key, "incidentlogs"))
}

#[async_trait]
impl Store for FaultyStore {
    async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        if req.serializable && *self.link.borrow() == LinkState::LocalOnly {
            return self.inner.range(access, req).await;
        }

        let _in_flight = self.enter().await?;
        self.inner.range(access, req).await
    }

    async fn txn(&self, access: &Access, req: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        self.commit(req, |req| self.inner.txn(access, req)).await
    }

    async fn txn_audited(&self, req: pb::TxnRequest, events: Vec<String>) -> Result<pb::TxnResponse, StoreError> {
        self.commit(req, |req| self.inner.txn_audited(req, events)).await
    }

    async fn compact(&self, access: &Access, revision: i64) -> Result<i64, StoreError> {
        self.inner.compact(access, revision).await
    }

    async fn lease_grant(&self, access: &Access, id: i64, ttl: i64) -> Result<pb::LeaseGrantResponse, StoreError> {
        self.inner.lease_grant(access, id, ttl).await
    }

    async fn lease_revoke(&self, access: &Access, id: i64) -> Result<i64, StoreError> {
        self.inner.lease_revoke(access, id).await
    }

    async fn lease_keep_alive(&self, access: &Access, id: i64) -> Result<pb::LeaseKeepAliveResponse, StoreError> {
        self.inner.lease_keep_alive(access, id).await
    }

    async fn lease_time_to_live(
        &self,
        access: &Access,
        id: i64,
        keys: bool,
    ) -> Result<pb::LeaseTimeToLiveResponse, StoreError> {
        self.inner.lease_time_to_live(access, id, keys).await
    }

    async fn leases(&self, access: &Access) -> Result<Vec<i64>, StoreError> {
        self.inner.leases(access).await
    }

    async fn watch(&self, access: &Access, req: WatchRequest) -> Result<Watch, StoreError> {
        let _in_flight = self.enter().await?;
        let inner = self.inner.watch(access, req).await?;
        let link = self.link.subscribe();
        Ok(Watch::new(
            inner.created(),
            Box::new(GatedWatch {
                inner,
                link,
                opened: None,
            }),
        ))
    }

    async fn set_limits(&self, tenant: &str, limits: StoreLimits) -> Result<(), StoreError> {
        let _in_flight = self.enter().await?;
        self.inner.set_limits(tenant, limits).await
    }

    async fn set_fence(&self, tenant: &str, fence: HostFence) -> Result<(), StoreError> {
        let _in_flight = self.enter().await?;
        self.inner.set_fence(tenant, fence).await
    }

    async fn restore(&self, access: &Access, step: pb::command::RestoreSpace) -> Result<i64, StoreError> {
        let _in_flight = self.enter().await?;
        self.inner.restore(access, step).await
    }

    async fn drop_space(&self, tenant: &str) -> Result<(), StoreError> {
        let _in_flight = self.enter().await?;
        self.inner.drop_space(tenant).await
    }

    async fn change_space(
        &self,
        tenant: &str,
        change: pb::command::ChangeSpace,
    ) -> Result<pb::command::SpaceState, StoreError> {
        let _in_flight = self.enter().await?;
        self.inner.change_space(tenant, change).await
    }

    async fn linearize(&self) -> Result<(), StoreError> {
        let _in_flight = self.enter().await?;
        self.inner.linearize().await
    }

    async fn set_alarm(&self, access: &Access, member: u64, kind: i32, raised: bool) -> Result<(), StoreError> {
        let _in_flight = self.enter().await?;
        self.inner.set_alarm(access, member, kind, raised).await
    }

    fn machine(&self) -> &Arc<Machine> {
        self.inner.machine()
    }

    async fn hash(&self, access: &Access) -> Result<SpaceHash, StoreError> {
        self.inner.hash(access).await
    }

    fn revision(&self) -> i64 {
        self.inner.revision()
    }

    fn has_leader(&self) -> bool {
        *self.link.borrow() != LinkState::Partitioned && self.inner.has_leader()
    }

    fn staleness(&self) -> Duration {
        self.inner.staleness()
    }

    fn metric_families(&self) -> Vec<MetricFamily> {
        self.inner.metric_families()
    }

    fn status(&self) -> StoreStatus {
        self.inner.status()
    }
}

/// A watch that yields nothing while the link stalls it.
struct GatedWatch {
    inner: Watch,
    link: watch::Receiver<LinkState>,
    opened: Option<BoxFuture<'static, ()>>,
}

impl Stream for GatedWatch {
    type Item = WatchItem;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<WatchItem>> {
        loop {
            if !self.link.borrow().stalls_watches() {
                self.opened = None;
                return Pin::new(&mut self.inner).poll_next(cx);
            }
            let mut link = self.link.clone();
            let opened = self
                .opened
                .get_or_insert_with(|| async move { drop(link.wait_for(|link| !link.stalls_watches()).await) }.boxed());
            if opened.poll_unpin(cx).is_pending() {
                return Poll::Pending;
            }
            self.opened = None;
        }
    }
}

impl WatchSource for GatedWatch {
    fn progress(&self) -> Option<i64> {
        self.inner.progress()
    }
}
