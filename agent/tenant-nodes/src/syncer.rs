//! Starts the tasks of one tenant.

use crate::changes::{apply, drain, events, orphans, requests, simulated_devices, validation};
use crate::real::{self, RealNodeDeps};
use crate::session::Session;
use crate::{calls, reflector};
use hanse_api::fleet::intent::TenantIntent;
use hanse_base::clock::SharedClock;
use hanse_base::rng::SharedRng;
use hanse_k8s::ApiClient;
use hanse_tunnel::Uplink;
use kube::Client;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// What a [`NodeSyncer`] needs from its agent.
pub struct Deps {
    /// Connection to the servers.
    pub uplink: Arc<dyn Uplink>,
    /// Time source.
    pub clock: SharedClock,
    /// Random number generator.
    pub rng: SharedRng,
    /// What only real nodes need.
    pub real_nodes: RealNodeDeps,
}

/// Manages the private nodes of one tenant. Its methods run until they are dropped, and log and retry failures.
pub struct NodeSyncer {
    deps: Deps,
    tenant: String,
    desired: watch::Receiver<Option<TenantIntent>>,
}

impl NodeSyncer {
    /// Returns the syncer of `tenant`, whose latest intent is in `desired`.
    pub fn new(deps: Deps, tenant: &str, desired: watch::Receiver<Option<TenantIntent>>) -> Self {
        Self {
            deps,
            tenant: tenant.to_owned(),
            desired,
        }
    }

    fn session(&self, client: &Client, epoch: u64) -> Session {
        let Deps { uplink, clock, rng, .. } = &self.deps;
        let api = ApiClient::new(client.clone(), clock.clone());
        Session::new(&self.tenant, epoch, api, uplink.clone(), rng.clone())
    }

    /// Tells the egress proxy where the real nodes are during the host epoch `epoch`, and changes nothing.
    pub async fn follow(&self, client: &Client, epoch: u64) {
        let session = self.session(client, epoch);
        tokio::join!(
            reflector::run(&session, &session.nodes),
            calls::watch_intent(&session),
            real::publish_nodes(&session, &self.deps.real_nodes.directory),
        );
    }

    /// Runs all tasks for the host epoch `epoch`. Only one replica of an agent may do this at a time.
    pub async fn lead(&self, client: &Client, epoch: u64) {
        let session = &self.session(client, epoch);

        // Kueue looks for this API only when it starts. No pod can start before the tasks below have added a node.
        Box::pin(requests::install(session)).await;

        let (deleted, to_clear) = mpsc::channel(hanse_api::nodes::pool::MAX_NODES);
        tokio::join!(
            Box::pin(reflector::run(session, &session.pods)),
            Box::pin(reflector::run(session, &session.nodes)),
            Box::pin(reflector::run(session, &session.daemon_sets)),
            Box::pin(reflector::run(session, &session.priorities)),
            Box::pin(reflector::run(session, &session.budgets)),
            Box::pin(reflector::run(session, &session.volumes)),
            Box::pin(reflector::run(session, &session.namespaces)),
            Box::pin(reflector::run(session, &session.claims)),
            Box::pin(reflector::run(session, &session.classes)),
            Box::pin(reflector::run(session, &session.attach_limits)),
            Box::pin(reflector::run(session, &session.attachments)),
            Box::pin(sync_devices(session)),
            Box::pin(calls::watch_intent(session)),
            Box::pin(calls::send_reports(session)),
            Box::pin(apply::run(session, deleted)),
            Box::pin(orphans::run(session, to_clear)),
            Box::pin(drain::run(session)),
            Box::pin(validation::run(session)),
            Box::pin(requests::run(session)),
            Box::pin(events::run(session)),
            Box::pin(real::run(session, &self.deps.real_nodes, &self.desired)),
        );
    }
}

/// Maintains the tables of devices, and the slices of simulated nodes.
async fn sync_devices(session: &Session) {
    let tables = &session.devices;
    tokio::join!(
        Box::pin(reflector::run(session, &tables.claims)),
        Box::pin(reflector::run(session, &tables.templates)),
        Box::pin(reflector::run(session, &tables.classes)),
        Box::pin(reflector::run(session, &tables.slices)),
        Box::pin(simulated_devices::run(session)),
    );
}
