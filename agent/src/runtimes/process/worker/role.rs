//! The worker's part in changes of the host's role (docs/design/control-planes.md#roles-of-a-host). A standby needs
//! nothing here, because the plan omits its controllers.

use super::Worker;
use crate::error::AgentError;
use crate::tenant::component::Component;
use hanse_api::fleet::HostRole;
use std::time::Duration;

/// Interval between checks of whether a leaving tenant has finished its requests.
const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(25);

impl Worker {
    /// Puts `role` into effect, as far as the servers rely on that when they see it in a report.
    pub(super) fn assume_role(&mut self, role: HostRole) {
        if role != HostRole::Sole
            && let Some(socket) = &self.socket
        {
            socket.end_startup();
        }
        self.role = role;
    }

    /// Refuses new requests, stops the controllers, and starts nothing. Returns the time of the next check.
    pub(super) async fn leave(&mut self) -> Result<Option<Duration>, AgentError> {
        let is_idle = self.host.targets.drain(&self.tenant);

        // A permit that is kept for a start that never finishes would hold up other tenants.
        self.startup_permit = None;
        self.stop(&self.controllers()).await?;

        Ok((!is_idle).then(|| self.host.clock.mono() + DRAIN_CHECK_INTERVAL))
    }

    /// Returns true if the tenant is leaving, and nothing is left that the next host has to wait for.
    pub(super) fn is_drained(&self) -> bool {
        self.role == HostRole::Leaving && self.controllers().is_empty() && self.host.targets.drain(&self.tenant)
    }

    /// Returns the running clients of the API server.
    fn controllers(&self) -> Vec<Component> {
        let running = self.running.keys().copied();
        running.filter(|component| *component != Component::ApiServer).collect()
    }
}
