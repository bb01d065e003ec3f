//! The state that the tasks of one tenant share during one host epoch. Each channel has one task that writes to it.

use crate::observed::buffers::Buffer;
use crate::observed::devices;
use crate::observed::namespace::Namespace;
use crate::observed::node::Node;
use crate::observed::pod::{BlockingBudget, DaemonSet, Pod, PriorityClass};
use crate::observed::requests::{Request, Template};
use crate::observed::table::Table;
use crate::observed::volumes::{AttachLimits, Attachment, Claim, Class, Volume};
use hanse_api::nodes::intent::NodesIntent;
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_k8s::{ApiClient, ApiError};
use hanse_tunnel::Uplink;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Bounds of the backoff after a failure.
const RETRY_MIN: Duration = Duration::from_millis(250);
pub(crate) const RETRY_MAX: Duration = Duration::from_secs(15);
/// Number of requests that one task sends to the API server at the same time.
pub(crate) const CONCURRENCY: usize = 8;
/// Length of a task's pause, as a multiple of the time for which it has computed.
const PAUSE_FACTOR: u32 = 20;

/// State of the tasks of one tenant.
pub(crate) struct Session {
    pub(crate) tenant: String,
    pub(crate) epoch: u64,
    pub(crate) api: ApiClient,
    pub(crate) uplink: Arc<dyn Uplink>,
    pub(crate) clock: SharedClock,
    pub(crate) rng: SharedRng,
    /// The latest intent. `None` until a server has sent one.
    pub(crate) intent: watch::Sender<Option<Arc<NodesIntent>>>,
    /// Number of calls that have delivered an intent.
    pub(crate) connections: watch::Sender<u64>,
    /// Revision of the latest intent for which all changes to nodes have succeeded.
    pub(crate) applied_revision: watch::Sender<i64>,
    /// The API server's reason for refusing an eviction, by the name of the node that is being drained.
    pub(crate) refusals: watch::Sender<BTreeMap<String, String>>,
    /// The ID under which the shape of each pending pod is reported, by the UID of the pod.
    pub(crate) pending_shapes: watch::Sender<BTreeMap<String, String>>,
    /// The change of each ProvisioningRequest whose status is outdated, by `namespace/name`.
    pub(crate) request_patches: watch::Sender<BTreeMap<String, serde_json::Value>>,
    /// The same for CapacityBuffers.
    pub(crate) buffer_patches: watch::Sender<BTreeMap<String, serde_json::Value>>,
    pub(crate) requests: watch::Sender<Table<Request>>,
    pub(crate) buffers: watch::Sender<Table<Buffer>>,
    pub(crate) templates: watch::Sender<Table<Template>>,
    pub(crate) pods: watch::Sender<Table<Pod>>,
    pub(crate) nodes: watch::Sender<Table<Node>>,
    pub(crate) daemon_sets: watch::Sender<Table<DaemonSet>>,
    pub(crate) priorities: watch::Sender<Table<PriorityClass>>,
    pub(crate) budgets: watch::Sender<Table<BlockingBudget>>,
    pub(crate) volumes: watch::Sender<Table<Volume>>,
    pub(crate) namespaces: watch::Sender<Table<Namespace>>,
    pub(crate) claims: watch::Sender<Table<Claim>>,
    pub(crate) classes: watch::Sender<Table<Class>>,
    pub(crate) devices: devices::Tables,
    pub(crate) attach_limits: watch::Sender<Table<AttachLimits>>,
    pub(crate) attachments: watch::Sender<Table<Attachment>>,
}

impl Session {
    pub(crate) fn new(tenant: &str, epoch: u64, api: ApiClient, uplink: Arc<dyn Uplink>, rng: SharedRng) -> Self {
        Self {
            tenant: tenant.to_owned(),
            epoch,
            clock: api.clock.clone(),
            api,
            uplink,
            rng,
            intent: watch::Sender::new(None),
            connections: watch::Sender::new(0),
            applied_revision: watch::Sender::new(0),
            refusals: watch::Sender::new(BTreeMap::new()),
            request_patches: watch::Sender::new(BTreeMap::new()),
            buffer_patches: watch::Sender::new(BTreeMap::new()),
            requests: watch::Sender::new(Table::new()),
            buffers: watch::Sender::new(Table::new()),
            templates: watch::Sender::new(Table::new()),
            pods: watch::Sender::new(Table::new()),
            nodes: watch::Sender::new(Table::new()),
            daemon_sets: watch::Sender::new(Table::new()),
            priorities: watch::Sender::new(Table::new()),
            attachments: watch::Sender::new(Table::new()),
            volumes: watch::Sender::new(Table::new()),
            namespaces: watch::Sender::new(Table::new()),
            claims: watch::Sender::new(Table::new()),
            classes: watch::Sender::new(Table::new()),
            devices: devices::Tables::new(),
            attach_limits: watch::Sender::new(Table::new()),
            pending_shapes: watch::Sender::new(BTreeMap::new()),
            budgets: watch::Sender::new(Table::new()),
        }
    }

    /// Returns the result of `compute`, and the pause that limits the tenant's share of the agent's CPU.
    pub(crate) fn measure<T>(&self, compute: impl FnOnce() -> T) -> (T, Duration) {
        let started_at = self.clock.mono();
        let result = compute();
        (result, self.clock.mono().saturating_sub(started_at) * PAUSE_FACTOR)
    }
}

pub(crate) const fn backoff() -> Backoff {
    Backoff::new(RETRY_MIN, RETRY_MAX)
}

/// Stores `value`, and notifies subscribers if it has changed.
pub(crate) fn publish<T: PartialEq>(channel: &watch::Sender<T>, value: T) {
    channel.send_if_modified(|current| {
        let is_changed = *current != value;
        *current = value;
        is_changed
    });
}

/// Ignores the errors for an object that has been created, changed or deleted meanwhile. A watch event follows them.
pub(crate) fn ignore_race(result: Result<(), ApiError>) -> Result<(), ApiError> {
    match result {
        Err(ApiError::Rejected { code: 404 | 409, .. }) => Ok(()),
        other => other,
    }
}
