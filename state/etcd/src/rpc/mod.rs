//! The gRPC services, and the state that their handlers share. Each etcd service is implemented on [`Service`] in a
//! module of the same name.

mod chunked_body;
mod cluster;
mod deadline;
mod election;
mod grpc_errors;
mod grpc_metrics;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
mod quota;
mod range_stream;
mod services;
mod snapshot;
mod wait_queue;
mod watch;
mod watch_set;

pub use grpc_metrics::GrpcMetrics;
pub use services::Services;

use crate::admin::ClusterAdmin;
use bytes::Bytes;
use hanse_base::clock::{SharedClock, SystemClock};
use hanse_state::store::{Access, Store};
use hanse_state::{StoreError, pb};
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Semaphore;
use tonic::{Request, Status};

/// Maximum size of a received message: etcd's maximum request size plus its 512 KiB of overhead.
pub const MAX_RECV_MESSAGE_SIZE: usize = hanse_state::mvcc::MAX_REQUEST_BYTES + 512 * 1024;
/// Maximum size of a sent message. Range responses are unbounded, and clients accept up to 2 GiB.
pub const MAX_SEND_MESSAGE_SIZE: usize = i32::MAX as usize;
/// The etcd version reported to clients. Older versions lack features that kube-apiserver checks for, and newer ones
/// imply features that are not implemented here.
pub const VERSION: &str = "3.6.11";
/// The storage version reported to clients. It corresponds to [`VERSION`].
pub(crate) const STORAGE_VERSION: &str = "3.6.0";

/// Optional features of a listener.
#[derive(Clone, Debug, Default)]
pub struct ListenerSettings {
    /// Maximum size of the key space's keys and history in bytes, above which this member raises the NOSPACE alarm.
    /// `None` means unlimited.
    pub quota: Option<u64>,
    /// Directory in which snapshots are written before they are sent. `None` disables snapshots.
    pub spool: Option<PathBuf>,
    /// If true, serves only the health and metrics endpoints, and no gRPC.
    pub metrics_only: bool,
    /// gRPC metrics. The listeners of a member share them, so that each one exports the totals.
    pub grpc_metrics: Arc<GrpcMetrics>,
}

/// State shared by all etcd gRPC handlers.
#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) clock: SharedClock,
    pub(crate) admin: Option<Arc<dyn ClusterAdmin>>,
    pub(crate) settings: Arc<ListenerSettings>,
    pub(crate) grpc_metrics: Arc<GrpcMetrics>,
    /// Limits the number of concurrent snapshots.
    snapshot_permits: Arc<Semaphore>,
    /// Held while a key space is automatically compacted to limit its history.
    compaction_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Service {
    pub(crate) fn new(
        store: Arc<dyn Store>,
        clock: SharedClock,
        admin: Option<Arc<dyn ClusterAdmin>>,
        settings: ListenerSettings,
    ) -> Self {
        Self {
            store,
            clock,
            admin,
            grpc_metrics: Arc::clone(&settings.grpc_metrics),
            settings: Arc::new(settings),
            snapshot_permits: Arc::new(Semaphore::new(snapshot::MAX_CONCURRENT_SNAPSHOTS)),
            compaction_lock: Arc::default(),
        }
    }

    /// Fails if the host epoch of `access` is fenced. The store checks it only when a watch is created, so a stream
    /// calls this after it has built a response. A member applies the fence before any write of the next host.
    fn check_fence(&self, access: &Access) -> Result<(), Status> {
        match access.epoch.map(|_| self.store.machine().watchers(access)) {
            // The watches of a migrating key space end by themselves, after the revision from which they resume.
            None | Some(Ok(_) | Err(StoreError::NotOwner { .. })) => Ok(()),
            Some(Err(error)) => Err(error.status()),
        }
    }

    /// Returns the caller's [`Access`]. Fails if there is none, or if the request requires a leader and there is none.
    fn access<T>(&self, request: &Request<T>) -> Result<Access, Status> {
        let access = granted_access(request)?;
        if requires_leader(request) && !self.store.has_leader() {
            return Err(StoreError::NoLeader.status());
        }
        Ok(access)
    }

    /// Fills in a response header in which only the revision is set.
    fn fill_header(&self, header: &mut Option<pb::ResponseHeader>) {
        let mut full = self.store.header();
        if let Some(header) = header {
            full.revision = header.revision;
        }
        *header = Some(full);
    }

    /// Waits until this member has applied everything that was committed before the call.
    async fn read_barrier(&self, access: &Access) -> Result<(), Status> {
        self.store.range(access, probe_request()).await.map_err(to_status)?;
        Ok(())
    }

    fn header_at(&self, revision: i64) -> Option<pb::ResponseHeader> {
        Some(pb::ResponseHeader {
            revision,
            ..self.store.header()
        })
    }
}

/// Returns the [`Access`] that the listener has granted to the caller.
fn granted_access<T>(request: &Request<T>) -> Result<Access, Status> {
    let access = request.extensions().get::<Access>().cloned();
    access.ok_or_else(|| Status::permission_denied("hanse: the client has no access to any key space"))
}

/// Returns true if the request has etcd's `hasleader` metadata, so it must fail on a member without a leader.
fn requires_leader<T>(request: &Request<T>) -> bool {
    request.metadata().get("hasleader").is_some_and(|value| value == "true")
}

/// Returns a minimal range request, used as a read barrier or a health probe.
pub(crate) fn probe_request() -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(&[0]),
        count_only: true,
        ..Default::default()
    }
}

fn to_status(error: StoreError) -> Status {
    error.status()
}

/// Returns the etcd gRPC services. Every request must have an [`Access`] in its extensions.
pub fn services(store: Arc<dyn Store>) -> Services {
    services_with_clock(store, SystemClock::shared())
}

/// Like [`services()`], but counts the calls in `grpc_metrics`, which several stores may share.
pub fn services_with_metrics(store: Arc<dyn Store>, grpc_metrics: Arc<GrpcMetrics>) -> Services {
    let settings = ListenerSettings {
        grpc_metrics,
        ..ListenerSettings::default()
    };
    Services::new(Service::new(store, SystemClock::shared(), None, settings))
}

/// Like [`services()`], but with a custom clock.
pub fn services_with_clock(store: Arc<dyn Store>, clock: SharedClock) -> Services {
    Services::new(Service::new(store, clock, None, ListenerSettings::default()))
}
