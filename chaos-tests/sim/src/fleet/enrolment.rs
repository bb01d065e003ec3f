//! The enrolment of the fake agents. The servers count a revocation only if a key has enrolled.

use super::client::{Client, LOFT, text};
use super::network::{self, servers_of};
use super::state::{CLUSTERS, Enrolment, agent, fleet};
use anyhow::{Context as _, Result, anyhow};
use hanse_crypto::pki::generate_csr;
use hanse_server::simulated::Endpoints;
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

/// Interval at which the operator looks whether a revoked agent can be replaced.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Enrols a new key for the agent with this index, with a new token.
pub(super) async fn enrol(index: usize) -> Result<()> {
    let cluster = CLUSTERS[index].name;
    let server = *servers_of(index).first().context("no server responds")?;

    let path = format!("{LOFT}/clusters/{cluster}/enrolmenttoken");
    let issued = Client::operator(server).post(&path, &json!({})).await.ok()?;
    let token = text(&issued, "/status/token").to_owned();

    let (_key, csr) = generate_csr(cluster)?;
    let exchange = move |Endpoints { tunnel, .. }| async move { tunnel.enrol(&token, &csr).await };
    let outcome = network::call(CLUSTERS[index].region, server, exchange).await;
    let enrolled = outcome.context("the connection was lost")?;
    enrolled.map(drop).map_err(|error| anyhow!("{error}"))
}

/// Enrols the agent with this index again after each revocation, once the faults have healed.
pub(super) async fn keep_enrolled(index: usize) {
    loop {
        sleep(RETRY_INTERVAL).await;
        let is_due = fleet(|fleet| fleet.healed_at.is_some() && fleet.agents[index].enrolment == Enrolment::Revoked);
        if !is_due {
            continue;
        }

        match enrol(index).await {
            Ok(()) => agent(index, |agent| agent.enrolment = Enrolment::Enrolled),
            Err(error) => tracing::info!("{} cannot enrol: {error:#}", CLUSTERS[index].name),
        }
    }
}
