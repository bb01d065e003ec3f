//! The check after the switch of an upgrade. The new controller manager and scheduler start their work only when they
//! get the leases of the previous pods.

use super::{LEASE_TIMEOUT, Worker};
use crate::error::AgentError;
use crate::runtimes::pod::manifests::CONTROLLER_MANAGER_PORT;
use crate::runtimes::pod::state::State;
use crate::tenant::api_tasks::keys;
use crate::tenant::component::Component;
use crate::tenant::component_health::{self, Check};
use crate::tenant::health;
use hanse_api::fleet::intent::TenantIntent;
use hanse_k8s::ApiClient;
use k8s_openapi::api::coordination::v1::Lease;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

/// Interval between checks.
const INTERVAL: Duration = Duration::from_millis(500);
/// The same interval once the failure is reported.
const FAILED_INTERVAL: Duration = Duration::from_secs(15);

/// A check that has not passed yet.
pub(super) struct Verification {
    /// The time of its first attempt.
    since: Duration,
    pub(super) retry_at: Duration,
    /// The description of the failure, once the check has run out of time.
    pub(super) failure: Option<String>,
}

/// A program that does not work, and the reason.
struct Unhealthy {
    component: Component,
    problem: String,
}

impl Worker<'_> {
    /// Checks the new programs once the previous pods are gone. Returns true if they have passed.
    pub(super) async fn verify(&mut self, intent: &TenantIntent) -> Result<bool, AgentError> {
        let is_due = |state: &State| state.rollout.is_verifying() && !self.pods.has_retired(state, self.now);
        if !self.pods.was_ready || !self.state.as_ref().is_some_and(is_due) || self.is_held(intent) {
            self.verification = None;
            return Ok(false);
        }
        // The programs of a standby never get the leases.
        if !intent.role.runs_controllers() {
            return Ok(true);
        }
        let Some(Unhealthy { component, problem }) = self.find_unhealthy(intent).await? else {
            self.verification = None;
            return Ok(true);
        };

        let now = self.host.clock.mono();
        let since = self.verification.as_ref().map_or(now, |earlier| earlier.since);
        let failure = component_health::failure(component, &problem, now.saturating_sub(since));
        let interval = if failure.is_some() { FAILED_INTERVAL } else { INTERVAL };
        self.verification = Some(Verification {
            since,
            retry_at: now + interval,
            failure,
        });
        Ok(false)
    }

    async fn find_unhealthy(&mut self, intent: &TenantIntent) -> Result<Option<Unhealthy>, AgentError> {
        let unhealthy = |component, problem| Ok(Some(Unhealthy { component, problem }));

        // The NetworkPolicy must close the scheduler's port. A scheduler asks for its lease only once it is ready.
        if let Err(problem) = self.leader(Component::Scheduler).await {
            return unhealthy(Component::Scheduler, problem);
        }

        let component = Component::ControllerManager;
        let address = match self.leader(component).await {
            Ok(ip) => SocketAddr::new(ip, CONTROLLER_MANAGER_PORT),
            Err(problem) => return unhealthy(component, problem),
        };
        let client = health::pod_component_client(self.tenant, address, keys(intent)?)?;
        match Check::Working.run(component, &client, &*self.host.clock).await {
            Ok(()) => Ok(None),
            Err(problem) => unhealthy(component, problem),
        }
    }

    /// Returns the address of the new pod that holds the lease of `component`. The error says why there is none.
    async fn leader(&mut self, component: Component) -> Result<IpAddr, String> {
        let client = self.traffic.client().ok_or("its API server is not running")?;
        let mut api = ApiClient::new(client, self.host.clock.clone());
        api.bounds.timeout = LEASE_TIMEOUT;

        let name = component.name();
        let path = format!("/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/{name}");
        let lease = api.get::<Lease>(&path).await;
        let lease = lease.map_err(|error| format!("its lease cannot be read: {error}"))?;
        let holder = lease.spec.and_then(|spec| spec.holder_identity).unwrap_or_default();

        let state = self.state.as_ref();
        let address = state.and_then(|state| state.address_of_holder(&self.pods.observed.pods, &holder));
        address.ok_or_else(|| format!("it has not acquired the Lease kube-system/{name}"))
    }
}
