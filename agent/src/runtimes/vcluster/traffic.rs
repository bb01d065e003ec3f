//! Switches the requests of a vCluster from one pod to the next.
//!
//! The agent connects to a pod and not to the Service, so that it decides when a new configuration receives requests.

use super::controllers;
use super::plan::{Probed, SETTLE_TIME};
use crate::error::AgentError;
use crate::proxy::api_proxy::ApiTarget;
use crate::proxy::egress::front_proxy;
use crate::runtimes::hosted::observed::{Instance, Observed};
use crate::runtimes::traffic::{self, API_PORT, Connection};
use crate::tenant::api_tasks::{ApiTasks, keys};
use crate::tenant::health::{Health, Origin};
use hanse_api::fleet::intent::{BackingStore, TenantIntent};
use hanse_k8s::ApiClient;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

/// Maximum time for the previous pod to finish its requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Lifetime of the agent's front-proxy certificate, in days. It exists only in memory, and only as long as its pod.
const FRONT_PROXY_DAYS: u32 = 3650;

/// The pod that serves a tenant's requests, at most one that is about to, and the one that did before.
pub(super) type Traffic<'a> = traffic::Traffic<'a, Instance>;

impl Traffic<'_> {
    /// Disconnects from pods that are no longer ready, and from a spare that does not have the fingerprint `target`.
    pub(super) fn prune(&mut self, intent: &TenantIntent, observed: &Observed, target: &str) {
        let is_valid = |connection: &Connection<Instance>| {
            connection.tasks.is_for(intent, connection.address)
                && observed.ready().any(|(pod, _)| *pod == connection.pod)
        };
        if self.serving.take_if(|serving| !is_valid(serving)).is_some() {
            self.host.targets.remove(self.tenant);
        }
        let is_served = self.serving().is_some_and(|serving| serving.fingerprint == target);
        self.spare
            .retain(|spare| !is_served && is_valid(spare) && spare.pod.fingerprint == target);
    }

    /// Starts to probe `pod`, as the spare.
    pub(super) fn probe(
        &mut self,
        intent: &TenantIntent,
        pod: Instance,
        ip: IpAddr,
        origin: Origin,
    ) -> Result<(), AgentError> {
        let address = SocketAddr::new(ip, API_PORT);
        let target = Arc::new(self.target(intent, address)?);
        let admin = self.admin.as_ref().map(|(admin, _)| admin);

        let tasks = ApiTasks::start_with(self.host, intent, admin, address, origin, target)?;

        let backing_store = intent.helm.as_ref().map(|helm| helm.backing_store);
        if backing_store == Some(BackingStore::Platform) {
            tasks.restore_lost_services(self.host);
        }

        self.spare = vec![Connection {
            tasks,
            pod,
            address,
            since: self.host.clock.mono(),
            canary: Default::default(),
        }];
        Ok(())
    }

    /// Returns the target for the requests of users. It does not impersonate them, because a vCluster authorizes each
    /// impersonation with an access review, which a webhook of the tenant can reject.
    fn target(&self, intent: &TenantIntent, address: SocketAddr) -> Result<ApiTarget, AgentError> {
        let pki = keys(intent)?;
        let clock = self.host.clock.clone();
        let supervisor = self.host.supervisor.clone();
        // An adopted vCluster does not trust the agent's front-proxy CA.
        if intent.helm.as_ref().is_some_and(|helm| helm.adoption.is_some()) {
            return ApiTarget::new(self.tenant, address, pki, clock, supervisor);
        }

        let now = self.host.clock.wall();
        let identity = front_proxy::derive_ca(&pki.ca)
            .and_then(|ca| ca.issue(&front_proxy::client(FRONT_PROXY_DAYS), now))
            .map_err(AgentError::keys(&format!("tenant {}", self.tenant)))?;
        ApiTarget::front_proxy(self.tenant, address, pki, &identity, clock, supervisor)
    }

    /// Sends new requests to the spare.
    pub(super) fn switch(&mut self) {
        if let Some(spare) = self.spare.pop() {
            self.stop_draining();
            let previous = spare.tasks.serve(self.host, &self.desired);
            self.draining = previous.map(|target| (target, self.host.clock.mono() + DRAIN_TIMEOUT));
            self.serving = Some(spare);
        }
    }

    pub(super) fn serving(&self) -> Option<Probed<'_>> {
        self.serving.as_ref().map(|serving| Probed {
            fingerprint: &serving.pod.fingerprint,
            is_healthy: serving.tasks.health.borrow().ready,
            since: serving.since,
        })
    }

    pub(super) fn spare(&self) -> Option<Probed<'_>> {
        self.spare.first().map(|spare| Probed {
            fingerprint: &spare.pod.fingerprint,
            is_healthy: spare.tasks.can_take_over(),
            since: spare.since,
        })
    }

    /// Returns true if the spare could take over at `observed_at`, but its controllers have yet to start.
    pub(super) async fn awaits_controllers(&self, observed_at: Duration) -> bool {
        let has_settled = |spare: &&Connection<Instance>| observed_at >= spare.since + SETTLE_TIME;
        let settled = self.spare.first().filter(has_settled);
        let Some(spare) = settled.filter(|spare| spare.tasks.can_take_over()) else {
            return false;
        };

        let api = ApiClient::new(spare.tasks.client.clone(), self.host.clock.clone());
        controllers::are_starting(api).await.unwrap_or_else(|error| {
            // The chart may lack the endpoint, and a tenant's webhook can block it. Neither may prevent an upgrade.
            tracing::info!(tenant = self.tenant, %error, "cannot check the controllers of a new control plane");
            false
        })
    }

    pub(super) fn is_draining(&self) -> bool {
        self.draining.is_some()
    }

    /// Returns the health of the serving pod.
    pub(super) fn health(&self) -> Health {
        let serving = self.serving.as_ref();
        serving
            .map(|serving| serving.tasks.health.borrow().clone())
            .unwrap_or_default()
    }

    /// Returns the times at which something changes without an event.
    pub(super) fn deadlines(&self) -> [Option<Duration>; 2] {
        let settled = self.spare.first().map(|spare| spare.since + SETTLE_TIME);
        [settled, self.renewal()]
    }
}
