//! Full setup: an installation from `hanse up` with real tenant clusters. Calls take the same path as those of the API
//! servers: gRPC to the agent's store socket, and then the tunnel.

use super::Options;
use super::tenant::{Tenant, Transport};
use crate::measure::priority::SchedPriority;
use anyhow::{Context as _, Result};
use hanse_e2e::{Installation, REGIONS};
use hanse_state::pb::kv_client::KvClient;
use tokio::runtime::{Builder, Runtime};

/// Builds a one-thread async runtime for clients with the given priority. The priorities approximate clients on
/// separate machines.
fn client_runtime(priority: SchedPriority) -> Result<Runtime> {
    let on_start = move || {
        if !priority.apply() {
            eprintln!("`chrt` is missing or not permitted, so clients compete for CPUs and latencies are overstated");
        }
    };
    Ok(Builder::new_multi_thread()
        .worker_threads(1)
        .on_thread_start(on_start)
        .enable_all()
        .build()?)
}

async fn tenant(installation: &Installation, name: String, region: &str, runtime: &Runtime) -> Result<Tenant> {
    let before = installation.store_sockets();
    installation.create_tenant(&name, region)?;

    // Only tenants of one group compete for a log.
    let (group, _) = installation.store_group(&name)?;
    if group != REGIONS[0] {
        installation.hanse(&["move", &name, "--store-group", REGIONS[0], "--yes"])?;
    }

    let socket = installation
        .store_sockets()
        .into_iter()
        .find(|socket| !before.contains(socket));
    let socket = socket.with_context(|| format!("{name} has no API server"))?;

    let transport = Transport::Grpc(
        runtime.spawn(KvClient::connect(socket)).await??,
        runtime.handle().clone(),
    );
    Ok(Tenant { name, transport })
}

/// Starts the installation and runs `work` with the quiet tenant and the noisy ones.
pub(crate) async fn run(options: &Options, work: impl AsyncFnOnce(Tenant, Vec<Tenant>)) -> Result<()> {
    let installation = Installation::up()?;
    installation.hanse(&["server", "leader-preference", REGIONS[0]])?;

    let quiet_runtime = client_runtime(SchedPriority::RealTime)?;
    let noisy_runtime = client_runtime(SchedPriority::Idle)?;

    let quiet = tenant(&installation, "quiet".to_owned(), REGIONS[0], &quiet_runtime).await?;
    let mut noisy = Vec::new();
    for n in 0..options.noisy {
        let region = REGIONS[options.server_index(n, REGIONS.len())];
        noisy.push(tenant(&installation, format!("noisy-{n}"), region, &noisy_runtime).await?);
    }

    // This thread measures the latencies. Raise its priority only now, or the installation's processes would inherit
    // it.
    SchedPriority::RealTime.apply();
    work(quiet, noisy).await;

    quiet_runtime.shutdown_background();
    noisy_runtime.shutdown_background();
    installation.finish()
}
