//! Connections to the control plane pods of one tenant.
//!
//! The agent connects to a pod and not to the Service, so that it decides when a new configuration receives requests.

use super::observed::{Instance, Observed};
use super::plan::Probed;
use crate::error::AgentError;
use crate::proxy::api_proxy::ApiTarget;
use crate::tenant::api_tasks::ApiTasks;
use crate::tenant::health::{Health, Origin};
use crate::tenant::{Host, renewal};
use futures::future::OptionFuture;
use hanse_api::fleet::intent::{KeyPair, TenantIntent};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Port on which a vCluster's pod serves its API.
const API_PORT: u16 = 8443;
/// Time for which a new pod must stay ready before it takes over. A vCluster starts its controllers after its API.
const SETTLE_TIME: Duration = Duration::from_secs(10);
/// Maximum time for the previous pod to finish its requests.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks of the agent's own count of those requests.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

struct Connection {
    pod: Instance,
    address: SocketAddr,
    tasks: ApiTasks,
    since: Duration,
}

/// The pod that serves a tenant's requests, the one that is about to, and the one that did before.
pub(super) struct Traffic<'a> {
    host: &'a Arc<Host>,
    tenant: &'a str,
    desired: watch::Receiver<Option<TenantIntent>>,
    serving: Option<Connection>,
    standby: Option<Connection>,
    /// The previous target, and the time at which it is closed at the latest.
    draining: Option<(Arc<ApiTarget>, Duration)>,
    /// The agent's client certificate, and the time at which it is renewed.
    admin: Option<(KeyPair, Duration)>,
}

impl<'a> Traffic<'a> {
    pub(super) fn new(host: &'a Arc<Host>, tenant: &'a str, desired: watch::Receiver<Option<TenantIntent>>) -> Self {
        Self {
            host,
            tenant,
            desired,
            serving: None,
            standby: None,
            draining: None,
            admin: None,
        }
    }

    /// Renews the agent's client certificate if it is due, or if the tenant has new keys.
    pub(super) fn renew(&mut self, intent: &TenantIntent) -> Result<(), AgentError> {
        let pki = intent.pki.as_ref().ok_or_else(|| AgentError::NoKeys {
            tenant: self.tenant.to_owned(),
        })?;
        let (now, lifetime) = (self.host.clock.mono(), self.host.certificate_lifetime);
        if self
            .admin
            .as_ref()
            .is_none_or(|(admin, due)| *due <= now || admin.key != pki.admin.key)
        {
            let admin = renewal::issue_admin(self.tenant, pki, lifetime, self.host.clock.wall())?;
            for connection in self.serving.iter().chain(&self.standby) {
                connection.tasks.update(intent, Some(&admin))?;
            }
            self.admin = Some((admin, now + lifetime / 2));
        }
        Ok(())
    }

    /// Disconnects from pods that are no longer ready, and from a standby that does not have the fingerprint `target`.
    pub(super) fn prune(&mut self, intent: &TenantIntent, observed: &Observed, target: &str) {
        let is_valid = |connection: &Connection| {
            connection.tasks.is_for(intent, connection.address)
                && observed.ready().any(|(pod, _)| *pod == connection.pod)
        };
        if self.serving.take_if(|serving| !is_valid(serving)).is_some() {
            self.host.targets.remove(self.tenant);
        }
        let is_served = self.serving().is_some_and(|serving| serving.fingerprint == target);
        self.standby
            .take_if(|standby| is_served || !is_valid(standby) || standby.pod.fingerprint != target);
    }

    /// Disconnects from all pods.
    pub(super) fn close(&mut self) {
        (self.serving, self.standby, self.admin) = (None, None, None);
        self.host.targets.remove(self.tenant);
        self.stop_draining();
    }

    fn stop_draining(&mut self) {
        if let Some((target, _)) = self.draining.take() {
            target.close();
        }
    }

    /// Starts to probe `pod`, as the standby.
    pub(super) fn probe(
        &mut self,
        intent: &TenantIntent,
        pod: Instance,
        ip: IpAddr,
        origin: Origin,
    ) -> Result<(), AgentError> {
        let (address, admin) = (
            SocketAddr::new(ip, API_PORT),
            self.admin.as_ref().map(|(admin, _)| admin),
        );
        self.standby = Some(Connection {
            tasks: ApiTasks::start(self.host, intent, admin, address, origin)?,
            pod,
            address,
            since: self.host.clock.mono(),
        });
        Ok(())
    }

    /// Sends new requests to the standby.
    pub(super) fn switch(&mut self) {
        if let Some(standby) = self.standby.take() {
            self.stop_draining();
            let previous = standby.tasks.serve(self.host, &self.desired);
            self.draining = previous.map(|target| (target, self.host.clock.mono() + DRAIN_TIMEOUT));
            self.serving = Some(standby);
        }
    }

    pub(super) fn serving(&self) -> Option<Probed<'_>> {
        self.serving.as_ref().map(|serving| Probed {
            fingerprint: &serving.pod.fingerprint,
            is_healthy: serving.tasks.health.borrow().ready,
        })
    }

    /// Returns the standby, with its health as of the observation at `observed_at`.
    pub(super) fn standby(&self, observed_at: Duration) -> Option<Probed<'_>> {
        self.standby.as_ref().map(|standby| Probed {
            fingerprint: &standby.pod.fingerprint,
            is_healthy: standby.tasks.can_take_over() && observed_at >= standby.since + SETTLE_TIME,
        })
    }

    /// Returns the agent's client for the serving pod.
    pub(super) fn client(&self) -> Option<kube::Client> {
        self.serving.as_ref().map(|serving| serving.tasks.client.clone())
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
        let settled = self.standby.as_ref().map(|standby| standby.since + SETTLE_TIME);
        [settled, self.admin.as_ref().map(|(_, due)| *due)]
    }

    /// Waits until the health of a pod changes, or the previous pod is drained.
    pub(super) async fn changed(&mut self) {
        let clock = &self.host.clock;
        let drained = self.draining.clone().map(|(target, deadline)| async move {
            while !target.is_idle() && clock.mono() < deadline {
                clock.sleep(DRAIN_CHECK_INTERVAL).await;
            }
        });
        let serving = self.serving.as_mut().map(|serving| serving.tasks.health.changed());
        let standby = self.standby.as_mut().map(|standby| standby.tasks.health.changed());
        tokio::select! {
            Some(Ok(())) = OptionFuture::from(serving) => {}
            Some(Ok(())) = OptionFuture::from(standby) => {}
            Some(()) = OptionFuture::from(drained) => self.stop_draining(),
            else => std::future::pending().await,
        }
    }
}
