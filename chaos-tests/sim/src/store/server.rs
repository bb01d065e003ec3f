//! The process of a simulated server. It starts a consensus node as `hanse server` does.

use super::{migration, workloads};
use crate::world::{HOSTS, Role, machine, member};
use anyhow::Result;
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_consensus::{JoinInfo, Node, NodeConfig, NodeDeps, Rejoin, Settings, TlsPem, Trust};
use hanse_state::engine::{LogWriter, WriterOptions};
use std::sync::Arc;
use std::time::Duration;

/// Time limit for joining the cluster. It outlasts a run.
const JOIN_TIMEOUT: Duration = Duration::from_secs(3600);
const NO_TLS: TlsPem = TlsPem {
    ca: String::new(),
    cert: String::new(),
    key: String::new(),
};

/// Runs the server of `host`, if the machine has one.
pub(super) async fn run(host: usize, supervisor: Supervisor) -> Result<()> {
    match machine(host, |machine| machine.identity.clone()) {
        Some(identity) => serve(host, identity, &supervisor).await,
        None => std::future::pending().await,
    }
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

async fn serve(host: usize, mut identity: JoinInfo, supervisor: &Supervisor) -> Result<()> {
    let (role, engine) = machine(host, |machine| (machine.role, Arc::clone(&machine.engine)));
    let me = member(host);
    let clock = SystemClock::shared();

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
            machine.identity = Some(identity.clone());
            machine.role = Role::Member;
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
