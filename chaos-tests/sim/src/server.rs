//! The process of a simulated server. It starts a consensus node as `hanse server` does.

use crate::world::{HOSTS, Role, machine, member};
use crate::{migration, workloads};
use anyhow::{Result, bail};
use hanse_consensus::{JoinInfo, Node, NodeConfig, NodeDeps, Rejoin, Settings, TlsPem, Trust};
use hanse_runtime::clock::SystemClock;
use hanse_runtime::rng::SystemRng;
use hanse_runtime::supervisor::Supervisor;
use hanse_state::engine::{LogWriter, WriterOptions};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_local;

/// Time limit for joining the cluster. It outlasts a run.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3600);
/// Maximum number of tasks that wait to be started.
const MAX_QUEUED_TASKS: usize = 256;
const NO_TLS: TlsPem = TlsPem {
    ca: String::new(),
    cert: String::new(),
    key: String::new(),
};

/// Runs a machine until its next crash. It never returns, so that a machine without a server refuses connections.
pub(crate) async fn boot(host: usize) -> turmoil::Result {
    let (tasks, mut queue) = mpsc::channel(MAX_QUEUED_TASKS);
    machine(host, |machine| {
        machine.process.runtime = Some((Handle::current().id(), tasks))
    });
    if let Some(identity) = machine(host, |machine| machine.identity.clone().filter(|_| !machine.is_down)) {
        spawn_local(async move {
            let exit = supervise(host, identity).await.err();
            machine(host, |machine| {
                machine.process.exit = exit.map(|error| format!("{error:#}"))
            });
        });
    }
    while let Some(task) = queue.recv().await {
        spawn_local(task);
    }
    Ok(())
}

/// Returns the product's settings, but with a log so short that a member needs a snapshot after a few seconds.
fn settings() -> Settings {
    Settings {
        trust: Trust::Open,
        snapshot_every: 20,
        keep_entries: 5,
        purge_batch_size: 5,
        ..Settings::default()
    }
}

async fn supervise(host: usize, identity: JoinInfo) -> Result<()> {
    let supervisor = Supervisor::default();
    let shutdown = supervisor.shutdown_token();
    tokio::select! {
        biased;
        () = shutdown.cancelled() => bail!(supervisor.failure().unwrap_or_default()),
        result = serve(host, identity, &supervisor) => result,
    }
}

async fn serve(host: usize, mut identity: JoinInfo, supervisor: &Supervisor) -> Result<()> {
    let (role, engine) = machine(host, |machine| (machine.role, Arc::clone(&machine.engine)));
    let (me, clock) = (member(host), SystemClock::shared());
    if role == Role::Rejoining {
        let rejoin = Rejoin {
            old: identity.id,
            name: me.name.clone(),
            address: me.address.clone(),
            members: identity.members,
            tls: NO_TLS,
            settings: settings(),
        };
        identity = rejoin.run(&clock, JOIN_TIMEOUT).await?;
        tracing::info!(id = identity.id, "rejoined");
        machine(host, |machine| {
            (machine.identity, machine.role) = (Some(identity.clone()), Role::Member)
        });
    }
    let config = NodeConfig {
        id: identity.id,
        name: me.name,
        listen: me.address,
        data_dir: HOSTS[host].into(),
        tls: NO_TLS,
        members: identity.members,
        addresses: Default::default(),
        settings: settings(),
        version: "simulated".to_owned(),
    };
    let deps = NodeDeps {
        writer: LogWriter::start(engine, WriterOptions::default())?,
        supervisor: supervisor.clone(),
        clock,
        rng: SystemRng::shared(),
        listener: None,
    };
    let node = Node::start(config, deps).await?;
    if role == Role::Founder {
        node.initialize(JOIN_TIMEOUT).await?;
    } else {
        node.join(JOIN_TIMEOUT).await?;
    }
    migration::prepare(&node).await;
    machine(host, |machine| machine.process.node = Some(node.clone()));
    workloads::run(host, &node, supervisor).await
}
