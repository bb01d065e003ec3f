//! Decides when a tenant's private nodes are managed, and by which host and replica. [`hanse_tenant_nodes`] does
//! the work.

use super::Host;
use super::health::Health;
use crate::error::AgentError;
use crate::replica::leadership::Leadership;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::nodes::addons::AddonHealth;
use hanse_tenant_nodes::{Deps, NodeSyncer, RealNodeDeps};
use kube::Client;
use std::sync::Arc;
use tokio::sync::watch;

/// What this host does for the private nodes of a tenant. A change restarts all tasks.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Duty {
    epoch: u64,
    /// False if the host only follows the nodes, which its egress proxy needs for webhooks, logs and exec.
    is_managing: bool,
}

impl Duty {
    /// Returns `None` unless the tenant has private nodes.
    fn of(intent: Option<&TenantIntent>) -> Option<Self> {
        intent.filter(|intent| intent.private_nodes).map(|intent| Self {
            epoch: intent.epoch,
            is_managing: intent.role.runs_controllers(),
        })
    }
}

/// Task that manages the private nodes of one tenant. It is idle while the tenant has none.
pub(crate) struct NodeTask {
    syncer: NodeSyncer,
    leadership: Leadership,
    desired: watch::Receiver<Option<TenantIntent>>,
    health: watch::Receiver<Health>,
}

impl NodeTask {
    pub(crate) fn new(
        host: &Arc<Host>,
        tenant: &str,
        desired: &watch::Receiver<Option<TenantIntent>>,
        health: &watch::Receiver<Health>,
    ) -> Self {
        Self {
            syncer: NodeSyncer::new(deps(host, tenant), tenant, desired.clone()),
            leadership: host.leadership.clone(),
            desired: desired.clone(),
            health: health.clone(),
        }
    }

    /// Runs until the future is dropped or the tenant is no longer managed. Failures are logged and retried.
    pub(crate) async fn run(mut self, client: Client) -> Result<(), AgentError> {
        let mut desired = self.desired.clone();
        loop {
            let duty = Duty::of(desired.borrow_and_update().as_ref());
            let changed = async {
                let changed = desired.wait_for(|intent| Duty::of(intent.as_ref()) != duty);
                changed.await.is_ok()
            };

            let is_managed = match duty {
                Some(duty) => tokio::select! {
                    () = Box::pin(self.run_session(&client, duty)) => false,
                    is_managed = changed => is_managed,
                },
                None => changed.await,
            };
            if !is_managed {
                return Ok(());
            }
        }
    }

    /// Runs all tasks of one duty. Returns only if the API server's health is no longer published.
    async fn run_session(&mut self, client: &Client, Duty { epoch, is_managing }: Duty) {
        if self.health.wait_for(|health| health.ready).await.is_err() {
            return;
        }
        if !is_managing {
            return Box::pin(self.syncer.follow(client, epoch)).await;
        }

        let leadership = &self.leadership;
        tokio::select! {
            biased;
            () = leadership.acquired() => {}
            () = Box::pin(self.syncer.follow(client, epoch)) => {}
        }
        tokio::select! {
            biased;
            () = leadership.resigned() => {}
            () = Box::pin(self.syncer.lead(client, epoch)) => {}
        }
        Box::pin(self.syncer.follow(client, epoch)).await;
    }
}

fn deps(host: &Arc<Host>, tenant: &str) -> Deps {
    let report_addons = {
        let host = host.clone();
        let tenant = tenant.to_owned();
        move |health: Option<AddonHealth>| host.status_cache.set_addons(&tenant, health)
    };
    Deps {
        uplink: host.uplink.clone(),
        clock: host.clock.clone(),
        rng: host.rng.clone(),
        real_nodes: RealNodeDeps {
            is_confined: host.info.restricts_ports,
            directory: host.real_nodes.clone(),
            gpu_samples: host.gpu_samples.clone(),
            report_addons: Box::new(report_addons),
        },
    }
}
