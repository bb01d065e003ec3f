//! Routes gRPC requests to the etcd services.

use super::grpc_metrics::Instrumented;
use super::{MAX_RECV_MESSAGE_SIZE, MAX_SEND_MESSAGE_SIZE, Service};
use cluster_server::ClusterServer;
use futures::FutureExt;
use futures::future::BoxFuture;
use hanse_state::pb::election::election_server::{self, ElectionServer};
use hanse_state::pb::health::health_server::{self, HealthServer};
use hanse_state::pb::lock::lock_server::{self, LockServer};
use hanse_state::pb::{cluster_server, kv_server, lease_server, maintenance_server, watch_server};
use kv_server::KvServer;
use lease_server::LeaseServer;
use maintenance_server::MaintenanceServer;
use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use watch_server::WatchServer;

/// The etcd gRPC services. Every request must have an [`Access`](hanse_state::Access) in its extensions.
///
/// Each call clones this value, so the services share a single `Arc`.
#[derive(Clone)]
pub struct Services(Arc<ServiceTable>);

struct ServiceTable {
    kv: Instrumented<KvServer<Service>>,
    watch: Instrumented<WatchServer<Service>>,
    lease: Instrumented<LeaseServer<Service>>,
    maintenance: Instrumented<MaintenanceServer<Service>>,
    cluster: Instrumented<ClusterServer<Service>>,
    lock: Instrumented<LockServer<Service>>,
    election: Instrumented<ElectionServer<Service>>,
    health: Instrumented<HealthServer<Service>>,
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Services(..)")
    }
}

impl Services {
    pub(crate) fn new(service: Service) -> Self {
        let service = Arc::new(service);
        macro_rules! server {
            ($server:ident) => {
                Instrumented::new(
                    $server::from_arc(Arc::clone(&service))
                        .max_decoding_message_size(MAX_RECV_MESSAGE_SIZE)
                        .max_encoding_message_size(MAX_SEND_MESSAGE_SIZE),
                    &service,
                )
            };
        }
        Self(Arc::new(ServiceTable {
            kv: server!(KvServer),
            watch: server!(WatchServer),
            lease: server!(LeaseServer),
            maintenance: server!(MaintenanceServer),
            cluster: server!(ClusterServer),
            lock: server!(LockServer),
            election: server!(ElectionServer),
            health: server!(HealthServer),
        }))
    }
}

fn service_name(path: &str) -> Option<&str> {
    let (service, _) = path.strip_prefix('/')?.split_once('/')?;
    Some(service)
}

impl tower::Service<http::Request<Body>> for Services {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let ServiceTable {
            kv,
            watch,
            lease,
            maintenance,
            cluster,
            lock,
            election,
            health,
        } = self.0.as_ref();
        match service_name(request.uri().path()) {
            Some(kv_server::SERVICE_NAME) => kv.clone().call(request),
            Some(watch_server::SERVICE_NAME) => watch.clone().call(request),
            Some(lease_server::SERVICE_NAME) => lease.clone().call(request),
            Some(maintenance_server::SERVICE_NAME) => maintenance.clone().call(request),
            Some(cluster_server::SERVICE_NAME) => cluster.clone().call(request),
            Some(lock_server::SERVICE_NAME) => lock.clone().call(request),
            Some(election_server::SERVICE_NAME) => election.clone().call(request),
            Some(health_server::SERVICE_NAME) => health.clone().call(request),
            _ => std::future::ready(Ok(Status::unimplemented("").into_http())).boxed(),
        }
    }
}
