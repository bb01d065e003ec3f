//! The `pod` runtime: each control plane is a Deployment of the upstream images in the connected cluster
//! (docs/design/control-planes.md#the-pod-runtime). It keeps nothing on the agent's disk.
//!
//! - `manifests`, `secrets`: the objects of a tenant.
//! - `state`: the stored rollout, and which pods receive requests.
//! - `pods`, `plan`: what the agent has observed, and the pure function from that to the next state.
//! - `resize`: the size to deploy and to report while the resources change.
//! - `cluster`: the requests that change those objects.
//! - `worker`: the task that reconciles one tenant, and reports its state.

mod cluster;
mod manifests;
mod plan;
mod pods;
mod resize;
mod secrets;
mod state;
mod worker;

use super::KubernetesVersions;
use super::hosted::ConnectedCluster;
use super::hosted::error::Error;
use super::log_request;
use crate::config::PodConfig;
use crate::proxy::api_proxy::{tenant_display_name, unavailable};
use crate::tenant::audit;
use crate::tenant::component::Component;
use bytes::Bytes;
use cluster::Cluster;
use futures::{StreamExt, TryStreamExt, stream};
use hanse_api::fleet::intent::{Intent, TenantIntent};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::version_catalog::CatalogEntry;
use hanse_api::{ApiResult, Reason, Status};
use hanse_base::supervisor::TaskKind;
use hanse_tunnel::{Body, RequestHead, TunnelError};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyDataStream, BodyExt, StreamBody};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::io::StreamReader;
use worker::Worker;

/// Interval between searches for the namespaces of tenants that left while no agent ran.
const ORPHAN_INTERVAL: Duration = Duration::from_secs(60);

/// Runtime that runs control planes as Deployments.
#[derive(Debug)]
pub(super) struct PodRuntime {
    connected: Arc<ConnectedCluster>,
    settings: PodConfig,
    versions: watch::Sender<Option<KubernetesVersions>>,
}

fn offered(settings: &PodConfig, catalog: &[CatalogEntry]) -> Option<KubernetesVersions> {
    let (available, default) = match settings.kubernetes_versions.first() {
        Some(first) => (
            Version::parse_all(&settings.kubernetes_versions),
            Version::parse(first)?,
        ),
        None => {
            let all = BTreeSet::from_iter(catalog.iter().map(|entry| entry.version));
            let default = catalog.iter().max_by_key(|entry| (entry.spec.default, entry.version))?;
            (all.into_iter().rev().collect(), default.version)
        }
    };
    Some(KubernetesVersions {
        available,
        default,
        downloads: Vec::new(),
    })
}

/// Removes the namespaces of tenants that have left. It also runs while the runtime is turned off.
#[derive(Debug)]
pub(super) struct Collector {
    connected: Arc<ConnectedCluster>,
    /// The tenants of the latest intent. `None` until there is one.
    tenants: watch::Sender<Option<BTreeSet<String>>>,
}

impl Collector {
    pub(super) fn start(connected: Arc<ConnectedCluster>) -> Arc<Self> {
        let supervisor = connected.host.supervisor.clone();
        let started = Arc::new(Self {
            connected,
            tenants: watch::Sender::default(),
        });

        let collector = started.clone();
        let shutdown = supervisor.shutdown_token();
        supervisor.spawn(TaskKind::BestEffort, "orphaned control planes", async move {
            tokio::select! {
                () = shutdown.cancelled() => Ok(()),
                () = collector.connected.host.leadership.lead(collector.remove_orphans()) => Ok(()),
            }
        });
        started
    }

    async fn remove_orphans(&self) {
        let mut tenants = self.tenants.subscribe();
        while tenants.wait_for(Option::is_some).await.is_ok() {
            if let Err(error) = cluster::delete_orphans(&self.connected, |tenant| !self.hosts(tenant)).await {
                tracing::warn!(%error, "failed to remove orphaned control planes");
            }
            self.connected.host.clock.sleep(ORPHAN_INTERVAL).await;
        }
    }

    pub(super) fn prepare(&self, intent: &Intent) {
        let own = intent.tenants.iter();
        let own = own.filter(|tenant| tenant.helm.is_none() && tenant.external.is_none());
        self.tenants
            .send_replace(Some(own.map(|tenant| tenant.tenant.clone()).collect()));
    }

    /// Returns true if `tenant` should run under this runtime.
    pub(super) fn hosts(&self, tenant: &str) -> bool {
        self.tenants.borrow().iter().any(|tenants| tenants.contains(tenant))
    }
}

impl PodRuntime {
    pub(super) fn new(connected: Arc<ConnectedCluster>, settings: PodConfig) -> Self {
        let versions = watch::Sender::new(offered(&settings, &[]));
        Self {
            connected,
            settings,
            versions,
        }
    }

    pub(super) fn versions(&self) -> Option<KubernetesVersions> {
        self.versions.borrow().clone()
    }

    pub(super) fn prepare(&self, intent: &Intent) {
        self.versions.send_replace(offered(&self.settings, &intent.catalog));
    }

    pub(super) async fn run(&self, tenant: &str, desired: watch::Receiver<Option<TenantIntent>>) {
        let shutdown = self.connected.host.supervisor.shutdown_token();
        // Any step may be interrupted. The next agent continues from the objects in the cluster.
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = Box::pin(Worker::new(self, tenant, desired).run()) => {}
        }
    }

    /// Merges the logs of all replicas, because each serves a part of the requests and only one runs the controllers.
    pub(super) async fn logs(&self, tenant: &str, head: &RequestHead) -> ApiResult<Response<Body>> {
        let (options, permit) = log_request::admit(tenant, head)?;
        let reject = |message: &'static str| Box::new(Status::new(Reason::BadRequest, message));
        let failed = |error: Error| unavailable(&tenant_display_name(tenant), &error.message());
        if options.component == Some(Component::Kwok) {
            return Err(reject(
                "container: Invalid value: the pod runtime has no simulated nodes",
            ));
        }

        let cluster = Cluster::find(&self.connected, tenant).await.map_err(failed)?;
        let cluster = cluster.ok_or(Error::NoPod).map_err(failed)?;
        let is_audit = options.component.is_none();
        if is_audit {
            let state = cluster.load_state().await.map_err(failed)?;
            if state.is_none_or(|state| state.rollout.active().control_plane.audit_level.is_empty()) {
                return Err(reject(log_request::NO_AUDIT_LOG));
            }
        }

        let mut lines = stream::SelectAll::new();
        for log in cluster.open_logs(options).await.map_err(failed)? {
            let log = StreamReader::new(TryStreamExt::map_err(BodyDataStream::new(log), std::io::Error::other));
            lines.push(StreamExt::boxed(audit::separate(log, is_audit)));
        }

        let frames = lines.map(move |line| {
            let _held_until_the_body_is_dropped = &permit;
            let line = line.map_err(|error| TunnelError::Body(error.into()));
            line.map(|line| Frame::data(Bytes::from(line)))
        });
        Ok(log_request::response(StreamBody::new(frames).boxed_unsync()))
    }
}
