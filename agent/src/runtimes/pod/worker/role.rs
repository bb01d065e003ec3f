//! What the host's role means for the pods: which of them may lead, when they take over, and when they have drained
//! (docs/design/control-planes.md#roles-of-a-host).

use super::{BACKOFF, LEASE_TIMEOUT, REPAIR_INTERVAL, Worker};
use crate::runtimes::config;
use crate::store::socket::Leaders;
use crate::tenant::component::Component;
use hanse_api::fleet::HostRole;
use hanse_api::fleet::intent::TenantIntent;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use k8s_openapi::api::coordination::v1::Lease;
use kube::Api;
use kube::api::PostParams;
use std::time::Duration;

/// Minimum duration of a drain. The other replicas of the agent also have requests, which this one cannot count.
const MIN_DRAIN_TIME: Duration = Duration::from_secs(2);
/// Interval between checks of a drain.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The drain of a tenant that is leaving this host.
pub(super) struct Drain {
    /// Monotonic time at which it began.
    since: Duration,
    pub(super) is_complete: bool,
}

impl Drain {
    pub(super) fn next_check(&self, now: Duration) -> Duration {
        if self.is_complete {
            now + REPAIR_INTERVAL
        } else {
            now + DRAIN_CHECK_INTERVAL
        }
    }
}

/// The attempts to free the Leases of pods that are gone, or on another host.
pub(super) struct LeaseRelease {
    /// The pods as of the last attempt that succeeded.
    pods: Vec<String>,
    backoff: Backoff,
    /// Monotonic time before which a failed attempt is not repeated.
    pub(super) retry_at: Duration,
}

impl Default for LeaseRelease {
    fn default() -> Self {
        Self {
            pods: Vec::new(),
            backoff: BACKOFF,
            retry_at: Duration::ZERO,
        }
    }
}

impl Worker<'_> {
    /// Puts the role of `desired` into effect. It needs no request, so it does not depend on the connected cluster.
    pub(super) fn assume_role(&mut self, desired: Option<&TenantIntent>) {
        let drain = self.drain.take();
        let Some(intent) = desired else { return };
        self.role = intent.role;

        if let Some(grant) = self.grant.as_ref().filter(|grant| grant.epoch() == intent.epoch) {
            grant.set_leaders(self.leaders(intent));
            if intent.role != HostRole::Sole {
                grant.set_starting(false, &self.host.targets);
            }
        }

        if intent.role == HostRole::Leaving {
            let is_idle = self.host.targets.drain(self.tenant);
            let since = drain.map_or(self.now, |drain| drain.since);
            self.drain = Some(Drain {
                since,
                is_complete: is_idle && self.now >= since + MIN_DRAIN_TIME,
            });
        }
    }

    /// Returns true if the new controllers of an upgrade must wait for the standby.
    pub(super) fn is_held(&self, intent: &TenantIntent) -> bool {
        let state = self.state.as_ref();
        state.is_some_and(|state| config::is_held(&state.rollout, intent))
    }

    /// Returns the pods whose controllers may lead.
    pub(super) fn leaders(&self, intent: &TenantIntent) -> Leaders {
        if !intent.role.runs_controllers() {
            return Leaders::Only(Vec::new());
        }
        let state = self.state.as_ref();
        state.map_or(Leaders::Any, |state| state.leaders(&self.pods.observed.pods, intent))
    }

    /// Frees the Leases of pods that are gone, or on a previous host. Otherwise no controller would run until they
    /// expire, after every wake, promotion and upgrade.
    pub(super) async fn release_leases(&mut self, intent: &TenantIntent) {
        // The Leases that a standby sees are those of the primary.
        if self.leaders(intent) != Leaders::Any || !self.traffic.health().ready {
            return;
        }
        let (Some(namespace), Some(client)) = (&mut self.namespace, self.traffic.client()) else {
            return;
        };

        let leases = &mut namespace.leases;
        let pods = Vec::from_iter(self.pods.observed.pods.iter().map(|pod| pod.instance.name.clone()));
        if pods == leases.pods || self.now < leases.retry_at {
            return;
        }

        let clock = &*self.host.clock;
        let outcome = timeout(clock, LEASE_TIMEOUT, Box::pin(release(client, &pods))).await;
        if matches!(outcome, Ok(Ok(()))) {
            leases.pods = pods;
            leases.backoff.reset();
        } else {
            tracing::debug!(
                tenant = self.tenant,
                ?outcome,
                "cannot release the leases of previous pods"
            );
            leases.retry_at = clock.mono() + leases.backoff.next(&*self.host.rng);
        }
    }
}

/// Removes the holder of each of the two Leases, unless it is one of `pods`.
async fn release(client: kube::Client, pods: &[String]) -> Result<(), kube::Error> {
    let api = Api::<Lease>::namespaced(client, "kube-system");
    for component in [Component::ControllerManager, Component::Scheduler] {
        let mut lease = api.get_opt(component.name()).await?.unwrap_or_default();
        let holder = lease.spec.as_mut().and_then(|spec| spec.holder_identity.take());
        if holder.is_some_and(|holder| !holder.is_empty() && !pods.iter().any(|pod| holder.starts_with(pod))) {
            api.replace(component.name(), &PostParams::default(), &lease).await?;
        }
    }
    Ok(())
}
