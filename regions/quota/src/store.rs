//! The store through which tenants' API servers write. A tenant's administrator can remove any webhook, but cannot
//! avoid this path.
//!
//! A put of a counted object is wrapped in a transaction that compares what the decision was based on: the object that
//! it replaces, and the tenant's fence key. If a comparison fails, nothing was written and the decision is made again.

use crate::count::{FENCE_KEY, has_revision, read, txn};
use crate::reserve::{Denial, Reserver, Tenant};
use crate::usage::{resource_of, unspecified, usage};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::access::quota::{Amounts, CountedResource, growth};
use hanse_api::fleet::{HostFence, StoreLimits};
use hanse_base::clock::SharedClock;
use hanse_ledger::Refusal;
use hanse_ledger::allowances::registry_of;
use hanse_state::mvcc::Machine;
use hanse_state::objects::Objects;
use hanse_state::pb::{self, compare, request_op::Request, response_op::Response};
use hanse_state::store::{SpaceHash, Watch};
use hanse_state::{Access, KeySpaces, LocalKeySpaces, Store, StoreError, StoreStatus, WatchRequest};
use hanse_telemetry::metrics::{IntCounterVec, MetricFamily, Registry, counter, counter_vec, register};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of decisions about one write, while its object or the fence keep changing.
const MAX_ATTEMPTS: usize = 8;

/// What a server's cache knows about a tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subject {
    /// Namespace of the tenant cluster.
    pub namespace: String,
    /// Name of the tenant cluster.
    pub name: String,
    /// Names that the compute quotas of its project or its own quota limit.
    pub limited: BTreeSet<String>,
}

/// Looks up a tenant by the ID of its key space. The result may be stale: once a tenant is counted, its fence key
/// makes every server enforce the quota.
pub type Directory = Box<dyn Fn(&str) -> Option<Subject> + Send + Sync>;

/// A [`Store`] of one store group that enforces compute quotas.
#[derive(Clone)]
pub struct QuotaStore {
    inner: Arc<dyn Store>,
    directory: Arc<Directory>,
    reserver: Arc<Reserver>,
    regional: Option<Objects>,
    rejections: IntCounterVec,
}

/// The put of a counted object.
pub(crate) struct Write {
    resource: CountedResource,
    key: Bytes,
    value: Bytes,
    /// Revision that the object must have for the put to happen, if the transaction states one.
    expected: Option<i64>,
}

impl Write {
    /// Returns all puts of counted objects in a transaction.
    pub(crate) fn find(request: &pb::TxnRequest) -> Vec<Self> {
        let mut writes = Vec::new();
        let success = request.success.iter().map(|op| (op, true));
        for (op, on_success) in success.chain(request.failure.iter().map(|op| (op, false))) {
            match &op.request {
                Some(Request::RequestPut(put)) if !put.ignore_value => {
                    writes.extend(resource_of(&put.key).map(|resource| Self {
                        resource,
                        key: put.key.clone(),
                        value: put.value.clone(),
                        expected: expected_revision(request, &put.key).filter(|_| on_success),
                    }));
                }
                Some(Request::RequestTxn(nested)) => writes.extend(Self::find(nested)),
                Some(Request::RequestPut(_) | Request::RequestRange(_) | Request::RequestDeleteRange(_)) | None => {}
            }
        }
        writes
    }
}

fn expected_revision(request: &pb::TxnRequest, key: &Bytes) -> Option<i64> {
    request.compare.iter().find_map(|compare| match compare.target_union {
        Some(compare::TargetUnion::ModRevision(revision)) if *compare == has_revision(key.clone(), revision) => {
            Some(revision)
        }
        _ => None,
    })
}

impl QuotaStore {
    /// Wraps the store of one group, and registers the metrics. `tenants` reaches the key spaces of all groups, and
    /// `objects` is the management group.
    pub fn new(
        inner: Arc<dyn Store>,
        tenants: Arc<dyn KeySpaces>,
        objects: Objects,
        directory: Directory,
        clock: SharedClock,
        metrics: &Registry,
    ) -> Self {
        let help = "Transactions that reserve compute quota.";
        let reservations = register(metrics, counter("hanse_quota_reservations_total", help));
        let help = "Writes of tenants that were rejected because of a compute quota.";
        let rejections = counter_vec("hanse_quota_compute_rejections_total", help, &["reason"]);
        Self {
            reserver: Arc::new(Reserver::new(objects, tenants, clock, reservations)),
            rejections: register(metrics, rejections),
            inner,
            regional: None,
            directory: Arc::new(directory),
        }
    }

    /// Makes the reservations of delegated tenants in the `registry` of this group, if the group is regional.
    #[must_use]
    pub fn with_registry(self, registry: Objects) -> Self {
        let regional = registry_of(&registry).is_some().then_some(registry);
        Self { regional, ..self }
    }

    /// Wraps the store of another group. Both share their reservations and metrics.
    #[must_use]
    pub fn with_store(&self, inner: Arc<dyn Store>) -> Self {
        Self { inner, ..self.clone() }
    }

    /// Returns the error that rejects a write, with the message of a Kubernetes 403 response.
    fn deny(&self, write: &Write, reason: &str, message: &str) -> StoreError {
        self.rejections.with_label_values(&[reason]).inc();
        let name = write.key.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
        let resource = write.resource.name;
        let name = String::from_utf8_lossy(name);
        StoreError::QuotaDenied(format!("{resource} {name:?} is forbidden: {message}"))
    }

    fn deny_unknown(&self, write: &Write, problem: &str) -> StoreError {
        self.deny(
            write,
            "unknown",
            &format!("status unknown for quota: {problem}; try again"),
        )
    }

    /// Executes `request` if all `guards` are true. Otherwise returns `None`.
    pub(crate) async fn guarded(
        &self,
        access: &Access,
        guards: Vec<pb::Compare>,
        request: &pb::TxnRequest,
    ) -> Result<Option<pb::TxnResponse>, StoreError> {
        let wrapped = txn(guards, Request::RequestTxn(request.clone()));
        let mut outer = self.inner.txn(access, wrapped).await?;
        Ok(match outer.responses.pop().and_then(|op| op.response) {
            Some(Response::ResponseTxn(inner)) => Some(pb::TxnResponse {
                header: outer.header,
                ..inner
            }),
            _ => None,
        })
    }

    /// Decides about a write, and returns the comparisons under which it may be applied. They cover everything that is
    /// read, so the reads may be `local`.
    pub(crate) async fn decide(
        &self,
        access: &Access,
        subject: &Subject,
        write: &Write,
        local: bool,
    ) -> Result<Vec<pb::Compare>, StoreError> {
        let group = LocalKeySpaces::shared(Arc::clone(&self.inner));
        let old = read(group.as_ref(), access, write.key.clone(), local).await?;
        let mut guards = vec![has_revision(write.key.clone(), old.mod_revision)];
        if write.expected.is_some_and(|expected| expected != old.mod_revision) {
            // The put will not happen, and the API server should see its own conflict.
            return Ok(guards);
        }

        let undecodable = |_| self.deny(write, "undecodable", "failed quota: the object cannot be decoded");
        let after = usage(write.resource, &write.key, &write.value).map_err(undecodable)?;
        let exists = old.mod_revision > 0;
        if !exists && write.resource == CountedResource::PODS {
            let missing = unspecified(&write.value, &subject.limited)
                .map_err(undecodable)?
                .join(",");
            if !missing.is_empty() {
                let message = format!("failed quota: must specify {missing} for every container; see `hanse quota`");
                return Err(self.deny(write, "unspecified", &message));
            }
        }

        let before = if exists {
            usage(write.resource, &write.key, &old.value).unwrap_or_default()
        } else {
            Amounts::new()
        };
        let mut growth = growth(&before, &after);
        if growth.is_empty() {
            return Ok(guards);
        }

        let fence = read(group.as_ref(), access, Bytes::from_static(FENCE_KEY), local).await?;
        let fenced: BTreeSet<&[u8]> = fence.value.split(|byte| *byte == b'\n').collect();
        let mut revision = fence.mod_revision;
        // A fence that no known quota explains may be obsolete. A reservation finds out, and then removes it.
        let is_unexplained = subject.limited.is_empty() && revision > 0;
        let is_limited = |name: &String| subject.limited.contains(name) || fenced.contains(name.as_bytes());
        if is_unexplained || growth.keys().any(is_limited) {
            growth.retain(|name, _| CountedResource::of_quota(name).is_some());
            let tenant = Tenant {
                regional: self.regional.as_ref(),
                id: access.space.tenant(),
                namespace: &subject.namespace,
                name: &subject.name,
            };
            let verdict = self.reserver.reserve(tenant, &growth).await;
            revision = verdict.map_err(|denial| self.deny_reservation(access, write, denial))?;
        }

        guards.push(has_revision(Bytes::from_static(FENCE_KEY), revision));
        Ok(guards)
    }

    /// Returns the error for a write whose reservation has failed.
    fn deny_reservation(&self, access: &Access, write: &Write, denial: Denial) -> StoreError {
        match denial {
            Denial::Refused(Refusal::Exceeded(limit)) => self.deny(write, "exceeded", &limit.to_string()),
            Denial::Refused(Refusal::Short(message)) => self.deny(write, "allowance", &message),
            Denial::Unknown(problem) => match self.inner.machine().check_open(access) {
                // The write is repeated in the key space's next group.
                Err(error @ StoreError::NotOwner(_)) => error,
                _ => self.deny_unknown(write, &problem),
            },
        }
    }

    async fn counted_txn(
        &self,
        access: &Access,
        request: &pb::TxnRequest,
        write: &Write,
        is_only_write: bool,
    ) -> Result<pb::TxnResponse, StoreError> {
        let subject = (self.directory)(access.space.tenant());
        if subject.as_ref().is_none_or(|subject| subject.limited.is_empty()) {
            let unfenced = vec![has_revision(Bytes::from_static(FENCE_KEY), 0)];
            if let Some(response) = self.guarded(access, unfenced, request).await? {
                return Ok(response);
            }
        }

        let Some(subject) = subject else {
            return Err(self.deny_unknown(write, "this server does not know the tenant cluster"));
        };
        if !is_only_write {
            return Err(self.deny(
                write,
                "undecodable",
                "failed quota: a transaction may write only one object",
            ));
        }

        for attempt in 0..MAX_ATTEMPTS {
            // The first attempt reads the local replica. If that is stale, the guards fail.
            let is_local = attempt == 0;
            let guards = Box::pin(self.decide(access, &subject, write, is_local)).await?;
            if let Some(response) = self.guarded(access, guards, request).await? {
                return Ok(response);
            }
        }
        Err(self.deny_unknown(write, "the usage keeps changing"))
    }
}

#[async_trait]
impl Store for QuotaStore {
    async fn txn(&self, access: &Access, req: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        let writes = Write::find(&req);
        match writes.first() {
            Some(write) => self.counted_txn(access, &req, write, writes.len() == 1).await,
            None => self.inner.txn(access, req).await,
        }
    }

    async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        self.inner.range(access, req).await
    }

    async fn txn_audited(&self, req: pb::TxnRequest, events: Vec<String>) -> Result<pb::TxnResponse, StoreError> {
        self.inner.txn_audited(req, events).await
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
        self.inner.watch(access, req).await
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
