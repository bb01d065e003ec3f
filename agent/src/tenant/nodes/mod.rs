//! The private nodes of a tenant cluster (docs/design/0042-node-pools.md). This module reports the tenant's nodes and
//! pending pods to a server, and applies the intent that the server derives from the tenant's node claims.
//!
//! The tenant's administrator controls every object that is read here, and the agent also serves other tenants. Only
//! summaries are kept, within a memory budget, and every loop pauses in proportion to its work.
//!
//! - `wire`, `shape`, `summary`: the fields that are decoded, and what is kept of them.
//! - `relations`, `volumes`, `resolve`: what other pods and volume claims add to the shape of a pod.
//! - `devices`: the same for ResourceClaims, and the devices of nodes.
//! - `mobility`: the pods and volumes that tie a node down.
//! - `table`, `reflector`: the summaries of one resource, and the list and watch that maintain them.
//! - `session`: the state that the tasks share.
//! - `calls`, `report`: the two store calls, and the content of the report.
//! - `apply`, `drain`, `orphans`, `validation`, `events`: the changes inside the tenant cluster.
//! - `requests`: ProvisioningRequests.
//! - `real`: TLS bootstrap, add-ons and heartbeats of nodes that have a machine.

mod apply;
mod calls;
mod devices;
mod drain;
mod events;
#[cfg(test)]
mod fixtures;
mod mobility;
mod orphans;
mod real;
mod reflector;
mod relations;
mod report;
mod requests;
mod resolve;
mod session;
mod shape;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod validation;
mod volumes;
mod wire;

pub(crate) use self::real::SampleSources;
pub(crate) use self::shape::PodRequests;

use self::session::Session;
use crate::error::AgentError;
use crate::tenant::Host;
use crate::tenant::health::Health;
use hanse_api::fleet::intent::TenantIntent;
use kube::Client;
use std::sync::Arc;
use tokio::sync::{mpsc, watch};

/// Returns the host epoch if the tenant has private nodes.
fn epoch_of(intent: Option<&TenantIntent>) -> Option<u64> {
    intent.filter(|intent| intent.private_nodes).map(|intent| intent.epoch)
}

/// Task that manages the private nodes of one tenant. It is idle while the tenant has none.
pub(crate) struct NodeSyncer {
    host: Arc<Host>,
    tenant: String,
    desired: watch::Receiver<Option<TenantIntent>>,
    health: watch::Receiver<Health>,
}

impl NodeSyncer {
    pub(crate) fn new(
        host: &Arc<Host>,
        tenant: &str,
        desired: &watch::Receiver<Option<TenantIntent>>,
        health: &watch::Receiver<Health>,
    ) -> Self {
        Self {
            host: host.clone(),
            tenant: tenant.to_owned(),
            desired: desired.clone(),
            health: health.clone(),
        }
    }

    /// Runs until the future is dropped or the tenant is no longer managed. Failures are logged and retried.
    pub(crate) async fn run(mut self, client: Client) -> Result<(), AgentError> {
        let mut desired = self.desired.clone();
        loop {
            let epoch = epoch_of(desired.borrow_and_update().as_ref());
            let changed = async {
                let changed = desired.wait_for(|intent| epoch_of(intent.as_ref()) != epoch);
                changed.await.is_ok()
            };
            let is_managed = match epoch {
                Some(epoch) => tokio::select! {
                    () = Box::pin(self.run_session(&client, epoch)) => false,
                    is_managed = changed => is_managed,
                },
                None => changed.await,
            };
            if !is_managed {
                return Ok(());
            }
        }
    }

    /// Runs all tasks for one host epoch. Returns only if the API server's health is no longer published.
    async fn run_session(&mut self, client: &Client, epoch: u64) {
        if self.health.wait_for(|health| health.ready).await.is_err() {
            return;
        }
        let session = || Session::new(&self.host, &self.tenant, epoch, client.clone());
        let leadership = &self.host.leadership;
        tokio::select! {
            biased;
            () = leadership.acquired() => {}
            () = Box::pin(self.follow(session())) => {}
        }
        tokio::select! {
            biased;
            () = leadership.resigned() => {}
            () = Box::pin(self.lead(session())) => {}
        }
        Box::pin(self.follow(session())).await;
    }

    /// Tells the egress proxy where the real nodes are, and changes nothing.
    async fn follow(&self, session: Session) {
        tokio::join!(
            reflector::run(&session, &session.nodes),
            calls::watch_intent(&session),
            real::publish_nodes(&session, &self.host),
        );
    }

    async fn lead(&self, session: Session) {
        let session = &session;
        // Kueue looks for this API only when it starts. No pod can start before the tasks below have added a node.
        Box::pin(requests::install(session)).await;
        let (deleted, to_clear) = mpsc::channel(hanse_api::nodes::pool::MAX_NODES);
        tokio::join!(
            Box::pin(reflector::run(session, &session.pods)),
            Box::pin(reflector::run(session, &session.nodes)),
            Box::pin(reflector::run(session, &session.daemon_sets)),
            Box::pin(reflector::run(session, &session.budgets)),
            Box::pin(reflector::run(session, &session.volumes)),
            Box::pin(reflector::run(session, &session.namespaces)),
            Box::pin(reflector::run(session, &session.claims)),
            Box::pin(reflector::run(session, &session.classes)),
            Box::pin(reflector::run(session, &session.attach_limits)),
            Box::pin(reflector::run(session, &session.attachments)),
            Box::pin(devices::run(session)),
            Box::pin(calls::watch_intent(session)),
            Box::pin(calls::send_reports(session)),
            Box::pin(apply::run(session, deleted)),
            Box::pin(orphans::run(session, to_clear)),
            Box::pin(drain::run(session)),
            Box::pin(validation::run(session)),
            Box::pin(requests::run(session)),
            Box::pin(events::run(session)),
            Box::pin(real::run(session, &self.host, &self.desired)),
        );
    }
}
