//! Whether a tenant cluster's host can serve a request now (docs/design/failover.md#requests-during-a-failover).

use crate::partition;
use crate::sleep::TrackedTenant;
use crate::state::GatewayState;
use hanse_api::tenants::InstanceKind;

/// What this server knows about a control plane and its host.
#[derive(Clone, Copy, Debug)]
pub(super) struct Availability {
    /// True if the control plane is starting after a wake or a change of host.
    is_starting: bool,
    /// True if no server hears the host's agent, or if this one cannot reach it.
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
        let is_silent = can_fail_over && state.deps.hub.is_silent(current.host_or(located));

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
