//! A view of the management group's store that seals the objects of some kinds before they enter the log.
//!
//! A template can copy a password parameter into any field, in any encoding, so whole objects are sealed. Each is bound
//! to its key.

use crate::error::StoreError;
use crate::keys;
use crate::mvcc::Machine;
use crate::pb::{self, compare, request_op::Request, response_op::Response};
use crate::store::{Access, SpaceHash, Store, StoreStatus};
use crate::watch::{Watch, WatchItem, WatchRequest, WatchSource};
use async_trait::async_trait;
use futures::Stream;
use hanse_base::rng::SharedRng;
use hanse_crypto::seal::Sealer;
use hanse_meta::kinds::KindName;
use hanse_meta::{HostFence, StoreLimits};
use hanse_telemetry::metrics::MetricFamily;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

/// The bytes before the sealed value of an object. No JSON document has them.
pub const MAGIC: &[u8] = b"\0sealed";

/// Returns the transaction that stores `row`, unless its key has changed since `row.mod_revision`.
pub fn replacement(row: pb::KeyValue) -> pb::TxnRequest {
    let unchanged = pb::Compare {
        result: compare::CompareResult::Equal.into(),
        target: compare::CompareTarget::Mod.into(),
        key: row.key.clone(),
        target_union: Some(compare::TargetUnion::ModRevision(row.mod_revision)),
        ..Default::default()
    };
    let request = Some(Request::RequestPut(pb::PutRequest {
        key: row.key,
        value: row.value,
        lease: row.lease,
        ..Default::default()
    }));
    pb::TxnRequest {
        compare: vec![unchanged],
        success: vec![pb::RequestOp { request }],
        ..Default::default()
    }
}

fn open<'a>(sealer: &Sealer, rows: impl IntoIterator<Item = &'a mut pb::KeyValue>) -> Result<(), StoreError> {
    for row in rows {
        if let Some(sealed) = row.value.strip_prefix(MAGIC) {
            let mut plain = sealer.open(sealed, &row.key).map_err(|_| {
                let key = row.key.escape_ascii();
                StoreError::Corrupt(format!(
                    "cannot unseal {key}; check that all servers have the same keyring"
                ))
            })?;
            row.value = std::mem::take(&mut *plain).into();
        }
    }
    Ok(())
}

/// The view. Transactions must not compare the values of sealed kinds.
pub struct SealedStore {
    inner: Arc<dyn Store>,
    prefixes: Vec<String>,
    sealer: Sealer,
    rng: SharedRng,
}

impl SealedStore {
    /// Creates the view of `inner` that seals the objects of `kinds`.
    pub fn new(inner: Arc<dyn Store>, kinds: &[KindName], sealer: Sealer, rng: SharedRng) -> Self {
        Self {
            inner,
            prefixes: kinds.iter().map(keys::kind_prefix).collect(),
            sealer,
            rng,
        }
    }

    fn seal_request(&self, txn: &mut pb::TxnRequest) -> Result<(), StoreError> {
        let is_listed = |key: &[u8]| self.prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
        for op in txn.success.iter_mut().chain(&mut txn.failure) {
            match &mut op.request {
                Some(Request::RequestPut(put)) if is_listed(&put.key) => {
                    let sealed = self.sealer.seal(self.rng.as_ref(), &put.value, &put.key);
                    let sealed = sealed.map_err(|error| StoreError::Corrupt(error.to_string()))?;
                    put.value = [MAGIC, &sealed].concat().into();
                }
                Some(Request::RequestTxn(nested)) => self.seal_request(nested)?,
                _ => {}
            }
        }
        Ok(())
    }

    fn open_response(&self, txn: &mut pb::TxnResponse) -> Result<(), StoreError> {
        for response in txn.responses.iter_mut().filter_map(|op| op.response.as_mut()) {
            match response {
                Response::ResponseRange(range) => open(&self.sealer, &mut range.kvs)?,
                Response::ResponsePut(put) => open(&self.sealer, &mut put.prev_kv)?,
                Response::ResponseDeleteRange(delete) => open(&self.sealer, &mut delete.prev_kvs)?,
                Response::ResponseTxn(nested) => self.open_response(nested)?,
            }
        }
        Ok(())
    }
}

struct OpeningWatch {
    /// `None` after an event that could not be opened.
    inner: Option<Watch>,
    sealer: Sealer,
}

impl Stream for OpeningWatch {
    type Item = WatchItem;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<WatchItem>> {
        let Some(inner) = &mut self.inner else {
            return Poll::Ready(None);
        };
        let mut item = ready!(Pin::new(inner).poll_next(context));
        if let Some(WatchItem::Events { events, .. }) = &mut item {
            let rows = events
                .iter_mut()
                .flat_map(|event| event.kv.iter_mut().chain(&mut event.prev_kv));
            if let Err(error) = open(&self.sealer, rows) {
                tracing::error!(%error, "cancelling a watch");
                self.inner = None;
                return Poll::Ready(Some(WatchItem::Lagged));
            }
        }
        Poll::Ready(item)
    }
}

impl WatchSource for OpeningWatch {
    fn progress(&self) -> Option<i64> {
        self.inner.as_ref()?.progress()
    }
}

#[async_trait]
impl Store for SealedStore {
    async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        let mut response = self.inner.range(access, req).await?;
        open(&self.sealer, &mut response.kvs)?;
        Ok(response)
    }

    async fn txn(&self, access: &Access, mut req: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        self.seal_request(&mut req)?;
        let mut response = self.inner.txn(access, req).await?;
        self.open_response(&mut response)?;
        Ok(response)
    }

    async fn txn_audited(&self, mut req: pb::TxnRequest, events: Vec<String>) -> Result<pb::TxnResponse, StoreError> {
        self.seal_request(&mut req)?;
        let mut response = self.inner.txn_audited(req, events).await?;
        self.open_response(&mut response)?;
        Ok(response)
    }

    async fn watch(&self, access: &Access, req: WatchRequest) -> Result<Watch, StoreError> {
        let watch = self.inner.watch(access, req).await?;
        let created = watch.created();
        let inner = Some(watch);
        let sealer = self.sealer.clone();
        Ok(Watch::new(created, Box::new(OpeningWatch { inner, sealer })))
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

    async fn set_fence(&self, tenant: &str, fence: HostFence) -> Result<(), StoreError> {
        self.inner.set_fence(tenant, fence).await
    }

    async fn set_limits(&self, tenant: &str, limits: StoreLimits) -> Result<(), StoreError> {
        self.inner.set_limits(tenant, limits).await
    }

    async fn restore(&self, access: &Access, step: pb::command::RestoreSpace) -> Result<i64, StoreError> {
        self.inner.restore(access, step).await
    }

    async fn drop_space(&self, tenant: &str) -> Result<(), StoreError> {
        self.inner.drop_space(tenant).await
    }

    async fn change_space(
        &self,
        tenant: &str,
        change: pb::command::ChangeSpace,
    ) -> Result<pb::command::SpaceState, StoreError> {
        self.inner.change_space(tenant, change).await
    }

    async fn linearize(&self) -> Result<(), StoreError> {
        self.inner.linearize().await
    }

    async fn set_alarm(&self, access: &Access, member: u64, kind: i32, raised: bool) -> Result<(), StoreError> {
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
        self.inner.has_leader()
    }

    fn staleness(&self) -> Duration {
        self.inner.staleness()
    }

    fn status(&self) -> StoreStatus {
        self.inner.status()
    }

    fn metric_families(&self) -> Vec<MetricFamily> {
        self.inner.metric_families()
    }

    fn header(&self) -> pb::ResponseHeader {
        self.inner.header()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{LogWriter, WriterOptions, memory::MemoryEngine};
    use crate::local::{LocalStore, LocalStoreDeps};
    use crate::objects::{ObjectError, ObjectEvent, ObjectKey, Objects, Op};
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SystemRng;
    use hanse_base::supervisor::Supervisor;

    const KIND: KindName = KindName {
        group: "example.com",
        kind: "Thing",
        plural: "things",
        namespaced: false,
        ..hanse_meta::kinds::AUDIT_CHAINS
    };

    #[tokio::test]
    async fn objects_are_sealed_and_bound_to_their_keys() {
        let rng = SystemRng::shared();
        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: SystemClock::shared(),
            rng: Arc::clone(&rng),
            supervisor: Supervisor::default(),
        };
        let inner: Arc<dyn Store> = LocalStore::open(keys::GroupId::MANAGEMENT, deps).unwrap();
        let sealer = Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap();
        let store = Arc::new(SealedStore::new(Arc::clone(&inner), &[KIND], sealer, rng));

        let raw = Objects::new(inner);
        let objects = Objects::new(store.clone());
        let key = |name: &str| ObjectKey::new(&KIND, "", name);
        let create = |name: &str, value: bytes::Bytes| vec![Op::Create { key: key(name), value }];

        objects.commit(create("old", "marker".into())).await.unwrap();
        let mut watch = objects.watch(&KIND, None, 0).await.unwrap();
        objects.commit(create("new", "marker".into())).await.unwrap();

        let mut event = watch.next().await;
        while matches!(event, Some(Ok(ObjectEvent::Progress { .. }))) {
            event = watch.next().await;
        }
        assert!(matches!(event, Some(Ok(ObjectEvent::Put { new, .. })) if new.value == "marker"));

        for name in ["old", "new"] {
            let stored = raw.get(&key(name)).await.unwrap().unwrap().value;
            assert!(!String::from_utf8_lossy(&stored).contains("marker"));
            assert_eq!(objects.get(&key(name)).await.unwrap().unwrap().value, "marker");

            let error = objects.commit(create(name, "x".into())).await.unwrap_err();
            assert!(matches!(error, ObjectError::PreconditionFailed { found: Some(o), .. } if o.value == "marker"));

            let moved = format!("{name}-moved");
            raw.commit(create(&moved, stored)).await.unwrap();
            assert!(objects.get(&key(&moved)).await.is_err());
        }
    }
}
