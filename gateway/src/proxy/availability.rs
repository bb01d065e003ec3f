//! Which host of a tenant cluster can serve a request now (docs/design/failover.md#requests-during-a-failover).

use crate::partition;
use crate::sleep::{TrackedRequest, TrackedTenant};
use crate::state::GatewayState;
use hanse_api::tenants::InstanceKind;
use hanse_tunnel::routing;

/// Returns the host for the next attempt of a request. `located` is the host that was found for it, or that of its
/// previous attempt if that `has_failed`.
pub(super) fn choose_host(
    state: &GatewayState,
    tracked: Option<&TrackedRequest>,
    located: &str,
    has_failed: bool,
) -> String {
    let current = tracked.map(|tracked| tracked.tenant.state());
    // A status that does not list the host is older or newer than the request's view, which a hold then renews.
    let Some(current) = current.filter(|current| current.routes.lists(located)) else {
        return located.to_owned();
    };
    routing::choose_host(&*state.deps.hub, &current.routes, has_failed.then_some(located)).to_owned()
}

/// Completes when `host` is lost, and another host serves the tenant cluster of the request.
pub(super) async fn replaced(state: &GatewayState, tracked: Option<&TrackedRequest>, host: &str) {
    let Some(tracked) = tracked else {
        return std::future::pending().await;
    };

    // Most tenant clusters have one host, and their requests need not watch it.
    let tenant = &tracked.tenant;
    tenant.wait_for(|current| current.routes.second.is_some()).await;

    let routes = || Some(tenant.state().routes.clone());
    routing::wait_until_replaced(&*state.deps.hub, &*state.deps.clock, host, routes).await;
}

/// What this server knows about a control plane and its host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Availability {
    /// True if the control plane is starting after a wake or a change of host.
    is_starting: bool,
    /// True if no server hears the host's agent or this one cannot reach it, and no standby can serve instead.
    pub(super) is_silent: bool,
    /// True if the status says that the tenant cluster has failed, or that its host is offline and no failover is due.
    is_stuck: bool,
    /// True if this server would not learn of a new host, because it has no quorum.
    is_cut_off: bool,
}

/// What happens to a held request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Forward,
    Wait,
    /// Waiting is pointless.
    Reject,
}

impl Availability {
    /// Returns the availability of `tenant`. `located` is its host unless its status names one.
    pub(super) fn of(state: &GatewayState, tenant: &TrackedTenant, located: &str) -> Self {
        let current = tenant.state();

        // A space never gets another host.
        let can_fail_over = tenant.kind() == InstanceKind::Tenant;
        let can_serve = |host: &str| !state.deps.hub.is_silent(host);
        let standby = current.routes.ready_standby.as_deref();
        let is_silent = can_fail_over && !can_serve(current.host_or(located)) && !standby.is_some_and(can_serve);

        Self {
            is_starting: current.is_starting(),
            is_silent,
            is_stuck: current.is_stuck,
            is_cut_off: is_silent && !current.is_regional() && partition::is_cut_off(state),
        }
    }

    pub(super) const fn verdict(self) -> Verdict {
        if !self.is_starting && !self.is_silent {
            Verdict::Forward
        } else if self.is_stuck || self.is_cut_off {
            Verdict::Reject
        } else {
            Verdict::Wait
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn request_waits_only_while_a_host_can_be_expected() {
        for (facts, expected) in [
            ("", Verdict::Forward),
            ("stuck", Verdict::Forward),
            ("starting", Verdict::Wait),
            ("silent", Verdict::Wait),
            ("starting, silent", Verdict::Wait),
            ("starting, stuck", Verdict::Reject),
            ("silent, stuck", Verdict::Reject),
            ("silent, cut off", Verdict::Reject),
        ] {
            let availability = Availability {
                is_starting: facts.contains("starting"),
                is_silent: facts.contains("silent"),
                is_stuck: facts.contains("stuck"),
                is_cut_off: facts.contains("cut off"),
            };
            assert_eq!(availability.verdict(), expected, "{facts}");
        }
    }
}
