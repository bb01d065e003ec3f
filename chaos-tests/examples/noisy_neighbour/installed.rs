//! A system as `hanse up` makes it, with real tenant clusters. Calls come where their API servers' do: by gRPC to the agent's socket, and through the tunnel.

use crate::Options;
use crate::tenant::{Tenant, Way};
use anyhow::{Context as _, Result};
use hanse_chaos_tests::World;
use hanse_chaos_tests::bench::turn::Turn;
use hanse_state::pb::kv_client::KvClient;
use std::path::Path;
use tokio::runtime::{Builder, Runtime};

/// Of loopback addresses; no test has it.
const BLOCK: u8 = 131;
const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// A thread for clients. They share the machine with the system, and are to be as if each had one of its own.
fn thread(turn: Turn) -> Result<Runtime> {
    let started = move || {
        if !turn.take() {
            eprintln!("without `chrt`, or without the right to it, clients hold each other up: times are too long");
        }
    };
    Ok(Builder::new_multi_thread()
        .worker_threads(1)
        .on_thread_start(started)
        .enable_all()
        .build()?)
}

async fn tenant(world: &World, name: String, region: &str, threads: &Runtime) -> Result<Tenant> {
    let before = world.store_sockets();
    world.tenant(&name, region)?;
    let socket = world
        .store_sockets()
        .into_iter()
        .find(|socket| !before.contains(socket));
    let socket = socket.with_context(|| format!("{name} has no API server"))?;
    let way = Way::Door(
        threads.spawn(KvClient::connect(socket)).await??,
        threads.handle().clone(),
    );
    Ok(Tenant { name, way })
}

/// Brings the system up, and does `work` with the quiet tenant and the loud ones.
pub(crate) async fn with(hanse: &Path, options: &Options, work: impl AsyncFnOnce(Tenant, Vec<Tenant>)) -> Result<()> {
    let world = World::of(hanse.canonicalize().context("find the program")?, BLOCK)?;
    world.go_on()?;
    world.hanse(&["server", "lead", REGIONS[0]])?;
    let (first, last) = (thread(Turn::First)?, thread(Turn::Last)?);
    let quiet = tenant(&world, "quiet".to_owned(), REGIONS[0], &first).await?;
    let mut loud = Vec::new();
    for n in 0..options.loud {
        loud.push(
            tenant(
                &world,
                format!("loud-{n}"),
                REGIONS[options.place(n, REGIONS.len())],
                &last,
            )
            .await?,
        );
    }
    // This one takes the times. Not earlier: the system's processes would inherit its place.
    Turn::First.take();
    work(quiet, loud).await;
    first.shutdown_background();
    last.shutdown_background();
    world.finish()
}
