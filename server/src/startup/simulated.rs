//! Starts a server for the deterministic simulation (`cargo xtask sim`).
//!
//! It has everything but the listeners, the QUIC tunnel, and what needs those: joins, drills, the rotation of the
//! installation's CA, the key service, and the relay for nodes.

use super::{
    GatewayParts, ProcessContext, Startup, WrapStore, credentials_and_signer, install, node_config, open_registry,
    seed, start_consensus,
};
use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::keys::keyring::SharedKeyring;
use crate::keys::rotation::KeyRotation;
use crate::keys::secrets::read_secrets;
use crate::membership::shared_settings::SettingDigests;
use crate::status;
use hanse_api::fleet::diagnostics::facts::{DiskSpace, Health};
use hanse_base::clock::SharedClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::{Node, Trust};
use hanse_controller::Manager;
use hanse_gateway::Gateway;
use hanse_net::http_client::Guard;
use hanse_nodes::BuildProvider;
use hanse_state::engine::SharedEngine;
use hanse_storage::built_in::MeasureDisk;
use hanse_telemetry::metrics::Registry;
use hanse_tunnel::{AgentHub, ServerEvents};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::watch;

/// The disk that a simulated server reports.
const DISK: DiskSpace = DiskSpace {
    free_bytes: 500 << 30,
    total_bytes: 1 << 40,
};

/// What a simulation provides in place of a server's machine.
#[expect(missing_debug_implementations, reason = "its fields are trait objects")]
pub struct Machine {
    /// The disk.
    pub engine: SharedEngine,
    /// The connections of agents.
    pub hub: Arc<dyn AgentHub>,
    /// The clock.
    pub clock: SharedClock,
    /// The clouds.
    pub providers: Arc<BuildProvider>,
    /// The faults of commits and watches.
    pub wrap_registry: WrapStore,
    /// Owns the server's tasks.
    pub supervisor: Supervisor,
}

/// The ways into a simulated server.
#[derive(Clone)]
#[expect(missing_debug_implementations, reason = "its fields are trait objects")]
pub struct Endpoints {
    /// The consensus node.
    pub node: Node,
    /// Serves users.
    pub gateway: Gateway,
    /// Serves agents.
    pub tunnel: Arc<dyn ServerEvents>,
    /// The keys that the server has.
    pub keyring: SharedKeyring,
    /// The metrics.
    pub metrics: Registry,
}

/// Runs a server until the future is dropped. It calls `on_start` once it accepts requests.
///
/// # Errors
///
/// Returns an error if the server cannot start.
pub async fn run(
    config: &ServerConfig,
    machine: Machine,
    on_start: impl FnOnce(Endpoints),
) -> Result<Infallible, ServerError> {
    let Machine { engine, hub, .. } = machine;
    let context = ProcessContext {
        outbound: Guard::new(config.outbound.clone(), Arc::clone(&machine.clock)),
        clock: machine.clock,
        rng: SystemRng::shared(),
        supervisor: machine.supervisor,
        metrics: Registry::new(),
        web_files: &[],
        providers: machine.providers,
        wrap_registry: machine.wrap_registry,
    };
    let secrets = read_secrets(config, &context.clock).await?;

    let mut node_config = node_config(config, &secrets);
    node_config.settings.trust = Trust::Open;
    node_config.settings.peer_keys = None;
    node_config.settings.renewing = None;
    let node = start_consensus(node_config, &context, &engine, None).await?;

    let mut manager = Manager::default();
    let objects = open_registry(node.management(), &config.name, &secrets, &context);
    let startup = Startup::new(config, &context, &secrets, &node, &objects, &mut manager);
    let rotation = startup.start_key_rotation();
    report_status(&node, &hub, &context.clock, &rotation);

    let (_, signer) = credentials_and_signer(&secrets)?;
    let measure_disk: MeasureDisk = Arc::new(|| Ok(DISK));
    let (backups, storage) = startup.start_backups(Arc::clone(&engine), measure_disk).await;
    let handlers = startup.tunnel_handlers()?;
    let gateway = startup.start_gateway(GatewayParts {
        hub: Arc::clone(&hub),
        signer: Arc::clone(&signer),
        backups: Arc::clone(&backups),
        keyring: rotation,
        offers: startup.start_repairs(&engine, &storage),
        storage: Arc::clone(&storage.admin) as _,
        engine,
    })?;

    let shared = startup.shared_by_controllers(&gateway, hub, &signer)?;
    let files = crate::snapshots::files(&backups, &storage, &gateway, &objects, &secrets.keyring, &config.region);
    let regions = startup.start_management_controllers(manager, &shared, files);
    install(&handlers, regions.clone(), gateway.clone());

    // Every run would pay for the first backups. A history that needs them creates the schedule.
    let mut seed = seed(config, &secrets.cert_pem);
    seed.backup_schedule = false;
    startup.spawn_bootstrap(seed);

    on_start(Endpoints {
        node: node.clone(),
        gateway,
        tunnel: Arc::clone(&handlers) as _,
        keyring: secrets.keyring.clone(),
        metrics: context.metrics.clone(),
    });

    let regional = startup.run_regional_controllers(&shared, regions.hosts(), &handlers.regional);
    Ok(regional.await)
}

/// Reports a constant health to the other servers, because that of the real machine would differ between runs.
fn report_status(node: &Node, hub: &Arc<dyn AgentHub>, clock: &SharedClock, rotation: &KeyRotation) {
    let (_, health) = watch::channel(Health {
        disk: Some(DISK),
        ..Health::default()
    });
    let settings = SettingDigests::default();
    status::report_extra(
        node,
        Arc::clone(hub),
        settings,
        health,
        Arc::clone(clock),
        rotation.reporter(None),
    );
}
