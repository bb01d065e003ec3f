//! The starts of a vCluster whose state is in its host. The agent cannot reach that store, so it removes the tenant's
//! objects from the path of a start through the pod's kube-apiserver, which serves before the vCluster does
//! (docs/design/isolation.md#repair).

use super::traffic::Traffic;
use crate::error::AgentError;
use crate::runtimes::hosted::observed::Observed;
use crate::store::start_blockers::{self, Objects};
use crate::store::vcluster_state::KUBE_API_SERVER_PORT;
use crate::tenant::api_tasks::keys;
use crate::tenant::health::vcluster_api_server_client;
use hanse_api::fleet::intent::TenantIntent;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::{TaskKind, error_chain};
use hanse_k8s::ApiClient;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// Interval between the attempts for one pod. A blocked API server exits after 30 s.
const INTERVAL: Duration = Duration::from_secs(1);

/// One task for each pod that is not ready. Dropping it stops them.
#[derive(Default)]
pub(super) struct Unblockers {
    tasks: BTreeMap<IpAddr, DropGuard>,
    blockers: Arc<Mutex<Vec<String>>>,
}

impl Unblockers {
    /// Starts and stops the tasks, so that they match the `observed` pods.
    pub(super) fn follow(
        &mut self,
        traffic: &Traffic<'_>,
        intent: &TenantIntent,
        observed: &Observed,
    ) -> Result<(), AgentError> {
        let pods = observed.pods.iter();
        let starting = pods.filter(|pod| pod.ready_address.is_none() && !pod.is_terminating);
        let addresses = Vec::from_iter(starting.filter_map(|pod| pod.address));
        self.tasks.retain(|address, _| addresses.contains(address));

        for address in addresses {
            if !self.tasks.contains_key(&address) {
                let task = self.start(traffic, intent, address)?;
                self.tasks.insert(address, task);
            }
        }
        Ok(())
    }

    /// Returns the tenant's policies and quotas that may still block a start.
    pub(super) fn blockers(&self) -> Vec<String> {
        self.blockers.lock().clone()
    }

    fn start(&self, traffic: &Traffic<'_>, intent: &TenantIntent, ip: IpAddr) -> Result<DropGuard, AgentError> {
        let mut pki = keys(intent)?.clone();
        if let Some((renewed, _due)) = &traffic.admin {
            pki.admin = renewed.clone();
        }
        let client = vcluster_api_server_client(traffic.tenant, SocketAddr::new(ip, KUBE_API_SERVER_PORT), &pki)?;

        let host = traffic.host;
        let objects = Objects::Api(ApiClient::new(client, host.clock.clone()));
        let tenant = traffic.tenant.to_owned();
        let work = Box::pin(unblock(tenant, objects, host.clock.clone(), self.blockers.clone()));
        let work = host.leadership.lead(work);

        let stop = CancellationToken::new();
        let guard = stop.clone().drop_guard();
        let shutdown = host.supervisor.shutdown_token();
        let name = format!("start blockers of {}", traffic.tenant);
        host.supervisor.spawn(TaskKind::BestEffort, name, async move {
            tokio::select! {
                () = stop.cancelled() => Ok(()),
                () = shutdown.cancelled() => Ok(()),
                result = work => Ok(result?),
            }
        });
        Ok(guard)
    }
}

/// Repeats the edits until the future is dropped, because the API server can restart at any time.
async fn unblock(
    tenant: String,
    objects: Objects,
    clock: SharedClock,
    blockers: Arc<Mutex<Vec<String>>>,
) -> Result<(), AgentError> {
    loop {
        let mut found = Vec::new();
        let outcome = start_blockers::try_remove(&objects, &mut found).await;

        // An API server that has exited tells nothing about the cause.
        if outcome.is_ok() || !found.is_empty() {
            *blockers.lock() = found;
        }
        if let Err(error) = outcome {
            tracing::debug!(
                tenant,
                error = error_chain(&*error),
                "cannot exempt a vCluster from admission yet"
            );
        }
        clock.sleep(INTERVAL).await;
    }
}
