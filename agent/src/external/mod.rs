//! [External tenants](hanse_api::tenants::external): vClusters on the connected cluster that were installed by other
//! means. This module only reads from that cluster.
//!
//! - `discovery`: finds the vClusters that have a registration token.
//! - `worker`: connects the proxy to one of them, once the intent lists it.
//! - `snapshots`: the watches of both.

mod discovery;
mod snapshots;
mod worker;

pub(crate) use discovery::SERVICE_SELECTOR;
pub(crate) use worker::{credentials_secret, read_credentials};

use crate::tenant::Host;
use discovery::Inventory;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::tenants::external::{MAX_REGISTRATIONS, Registration};
use hanse_base::supervisor::TaskKind;
use std::sync::Arc;
use tokio::sync::watch;

/// The external tenants of the connected cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ExternalTenants {
    host: Arc<Host>,
    inventory: watch::Receiver<Inventory>,
}

impl ExternalTenants {
    /// Starts to look for vClusters, if the agent has the rights of the `helm` runtime.
    pub(crate) fn start(host: &Arc<Host>, has_rights: bool) -> Self {
        let (sender, inventory) = watch::channel(Err(if has_rights {
            "the agent has not been able to list the Secrets and Services of its cluster yet"
        } else {
            "the agent may not read Secrets; install its chart with rbac.workloads=true"
        }));
        if has_rights {
            let shutdown = host.supervisor.shutdown_token();
            let work = discovery::run(host.clone(), sender);
            let work = Box::pin(work);
            host.supervisor
                .spawn(TaskKind::BestEffort, "external tenants", async move {
                    tokio::select! {
                        () = shutdown.cancelled() => {}
                        () = work => {}
                    }
                    Ok(())
                });
        }
        Self {
            host: host.clone(),
            inventory,
        }
    }

    /// Returns the registrations of the vClusters that the agent does not serve yet.
    pub(crate) fn registrations(&self) -> Vec<Registration> {
        let inventory = self.inventory.borrow();
        let all = inventory.iter().flatten().map(|vcluster| &vcluster.registration);
        let waiting = all.filter(|registration| self.host.targets.get(&registration.proof.tenant).is_none());
        waiting.take(MAX_REGISTRATIONS).cloned().collect()
    }

    /// Serves `tenant` until `desired` becomes `None`, or the agent shuts down.
    pub(crate) async fn run(&self, tenant: &str, desired: watch::Receiver<Option<TenantIntent>>) {
        let shutdown = self.host.supervisor.shutdown_token();
        tokio::select! {
            () = shutdown.cancelled() => return,
            () = Box::pin(worker::run(&self.host, self.inventory.clone(), desired)) => {}
        }
        self.host.targets.remove(tenant);
        self.host.status_cache.remove(tenant);
    }
}
