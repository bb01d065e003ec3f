//! A system as `hanse up` makes it, with real tenant clusters. Calls come where their API servers' do: by gRPC to the agent's socket, and through the tunnel.

use crate::Options;
use crate::tenant::{Tenant, Way};
use anyhow::{Context as _, Result};
use hanse_chaos_tests::World;
use hanse_state::pb::kv_client::KvClient;
use std::path::Path;

/// Of loopback addresses; no test has it.
const BLOCK: u8 = 131;
const REGIONS: [&str; 3] = ["eu", "us", "ap"];

async fn tenant(world: &World, name: String, region: &str) -> Result<Tenant> {
    let before = world.store_sockets();
    world.tenant(&name, region)?;
    let socket = world
        .store_sockets()
        .into_iter()
        .find(|socket| !before.contains(socket));
    let socket = socket.with_context(|| format!("{name} has no API server"))?;
    let way = Way::Door(KvClient::connect(socket).await?);
    Ok(Tenant { name, way })
}

/// Brings the system up, and does `work` with the quiet tenant and the loud ones.
pub(crate) async fn with(hanse: &Path, options: &Options, work: impl AsyncFnOnce(Tenant, Vec<Tenant>)) -> Result<()> {
    let world = World::of(hanse.canonicalize().context("find the program")?, BLOCK)?;
    world.go_on()?;
    world.hanse(&["server", "lead", REGIONS[0]])?;
    let quiet = tenant(&world, "quiet".to_owned(), REGIONS[0]).await?;
    let mut loud = Vec::new();
    for n in 0..options.loud {
        loud.push(tenant(&world, format!("loud-{n}"), REGIONS[options.place(n, REGIONS.len())]).await?);
    }
    work(quiet, loud).await;
    world.finish()
}
