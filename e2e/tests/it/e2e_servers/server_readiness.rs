//! Tests a server that was down long enough for the agents' reconnect backoff to reach its maximum. Load balancers rely
//! on `/readyz`, so it must not pass before the server can reach the tenants.

use anyhow::{Context as _, Result};
use hanse_e2e::Installation;
use hanse_testkit::TIMEOUT;
use std::time::{Duration, Instant};

/// Downtime of the server. It is long enough for an agent's backoff to reach its maximum, so that agents are between
/// two attempts.
const DOWNTIME: Duration = Duration::from_secs(8);

async fn get(client: &kube::Client, path: &str) -> Result<String> {
    let request = http::Request::get(path).body(Vec::new())?;
    client
        .request_text(request)
        .await
        .with_context(|| format!("GET {path}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ready_server_can_reach_the_tenants() -> Result<()> {
    let installation = Installation::up()?;
    let context = installation.create_tenant("work", "us")?;
    let through_eu = installation.client(&format!("{context}_eu")).await?;
    let eu = installation.client("hanse_management_eu").await?;
    get(&through_eu, "/version")
        .await
        .context("request /version before the fault")?;
    installation.process("server", "eu")?.kill()?;
    tokio::time::sleep(DOWNTIME).await;
    let mut command = installation.hanse_command();
    let started = Instant::now();
    let mut start = command.args(["start", "eu"]).spawn().context("run hanse start")?;
    // The next request must follow at once, so the interval is fixed, unlike that of `eventually`.
    let ready = tokio::time::timeout(TIMEOUT, async {
        while get(&eu, "/readyz").await.is_err() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    });
    ready.await.context("the server did not become ready")?;
    println!("eu is ready {:.1?} after its start", started.elapsed());
    get(&through_eu, "/version")
        .await
        .context("request /version right after /readyz succeeded")?;
    let status = start.wait().context("wait for hanse start")?;
    anyhow::ensure!(status.success(), "`hanse start eu` failed: {status}");
    installation.finish()
}

/// Clients use a region as soon as `hanse start` reports that it is back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn started_region_can_reach_the_tenants() -> Result<()> {
    let installation = Installation::up()?;
    let context = installation.create_tenant("work", "us")?;
    let through_eu = installation.client(&format!("{context}_eu")).await?;
    installation.process("server", "eu")?.kill()?;
    tokio::time::sleep(DOWNTIME).await;
    installation.hanse("start eu")?;
    get(&through_eu, "/version")
        .await
        .context("request /version right after `hanse start`")?;
    installation.finish()
}

/// A removed server is not restarted, and the installation works without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn installation_restarts_without_a_removed_server() -> Result<()> {
    let installation = Installation::up()?;
    let context = installation.create_tenant("work", "eu")?;
    installation.hanse("server remove eu-1 --no-wait --yes")?;
    installation.hanse("down")?;
    installation.ensure_up()?;
    installation.kubectl(&context, "get namespace default")?;
    installation.finish()
}
