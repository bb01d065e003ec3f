//! Asks an agent what the adoption of a namespace would do.

use std::time::Duration;

use hanse_api::access::Principal;
use hanse_api::tenants::adoption::AdoptionPlan;
use hanse_base::BoxError;
use hanse_k8s::Recipient;
use hanse_tunnel::Target;

use super::{Inspector, MAX_RESPONSE_BYTES, USER};

/// Time within which the agent must send the plan. The CLI waits for 30 s.
const PLAN_TIMEOUT: Duration = Duration::from_secs(25);

impl Inspector {
    /// Returns the plan for adopting `namespace` of the connected cluster `cluster`.
    ///
    /// # Errors
    ///
    /// Returns an error if the agent is not connected, or cannot read its cluster in time.
    pub async fn adoption_plan(&self, cluster: &str, namespace: &str) -> Result<AdoptionPlan, BoxError> {
        let clusters = self.clusters.clone().ok_or("no cluster is connected")?;
        let recipient = Recipient {
            cluster: cluster.to_owned(),
            target: Target::AdoptionPlan {
                namespace: namespace.to_owned(),
            },
            principal: Principal {
                user: USER.to_owned(),
                ..Principal::default()
            },
            max_response_bytes: MAX_RESPONSE_BYTES,
        };

        let mut api = recipient.client(clusters, self.clock.clone());
        api.bounds.timeout = PLAN_TIMEOUT;
        Ok(api.get("/").await?)
    }
}
