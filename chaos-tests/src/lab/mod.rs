//! A three-region installation of real processes in network namespaces, and the faults to inject into it.
//!
//! `hanse up` creates the installation inside the hub namespace. The lab then restarts each server and agent in the
//! namespace of its region, with the same configuration. No namespace is connected to the host's network.
//!
//! - `fault`: the faults.
//! - `sandbox`: the directory, namespaces and mounts of a lab, and their removal.
//! - `namespace`, `network`: network namespaces, their addresses and their routes.
//! - `link`, `relay`, `packet`: the model of the links between regions, and the relay that applies it to packets.
//! - `services`: starts, kills and pauses the processes.
//! - `disk`: the servers' file systems.
//! - `membership`: adds and removes servers.
//! - `access`: clients and the CLI.
//! - [`machines`]: empty machines with systemd on the same kind of network, without an installation.

mod access;
mod disk;
mod fault;
mod link;
pub mod machines;
mod membership;
mod namespace;
mod network;
mod packet;
mod relay;
mod sandbox;
mod services;
mod tools;

pub use access::Access;
pub use fault::Fault;
pub use tools::preflight;

use anyhow::{Context as _, Result, ensure};
use relay::Relay;
use sandbox::Sandbox;
use services::{Role, Services};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;
use tokio::task::JoinSet;

/// The regions of every lab. Each has one connected cluster of the same name.
pub const REGIONS: [&str; 3] = ["eu", "us", "ap"];

/// Interval between checks for processes that have exited.
const SUPERVISION_INTERVAL: Duration = Duration::from_millis(250);

/// Settings of a lab.
#[derive(Clone, Debug)]
pub struct Options {
    /// Directory in which the lab leaves the logs, under `logs`. All other files are removed with the lab.
    pub dir: PathBuf,
    /// The `hanse` binary. Clock skew and slow disks need a build with debug assertions.
    pub hanse: PathBuf,
    /// Seed of packet loss and jitter.
    pub seed: u64,
    /// Additional environment variables of the `hanse` processes.
    pub env: Vec<(String, String)>,
}

/// A running installation. Dropping it removes everything, as [`Lab::stop`] does.
#[derive(Debug)]
pub struct Lab {
    /// The membership change in progress for each region and role. Dropping a set cancels its task.
    changes: BTreeMap<(usize, Role), JoinSet<Result<()>>>,
    _supervision: JoinSet<()>,
    active: Vec<Fault>,
    /// True if the binary has the switches for clock skew and slow disks.
    has_switches: bool,
    /// Number in the name of the last server that was added.
    last_server: u32,
    access: Access,
    services: Services,
    relay: Relay,
    sandbox: Sandbox,
}

impl Lab {
    /// Removes the leftovers of killed labs, starts an installation without tenants, and waits until it is ready.
    ///
    /// # Errors
    ///
    /// Returns an error if [`preflight`] fails or the installation does not become ready. Only the logs remain.
    pub async fn start(options: Options) -> Result<Self> {
        preflight()?;
        let sandbox = Sandbox::create(&options)?;
        let layout = sandbox.layout();
        layout.install().await?;
        network::connect(&layout.hub(), &REGIONS.map(|region| layout.namespace(region)))?;

        let access = Access::new(layout.clone())?;
        let relay = Relay::start(&layout.hub(), options.seed)?;
        let services = Services::new(layout.clone());

        let mut supervision = JoinSet::new();
        let supervised = services.clone();
        supervision.spawn(async move {
            while supervised.supervise() {
                tokio::time::sleep(SUPERVISION_INTERVAL).await;
            }
        });

        let mut lab = Self {
            changes: BTreeMap::new(),
            _supervision: supervision,
            active: Vec::new(),
            has_switches: false,
            last_server: 1,
            access,
            services,
            relay,
            sandbox,
        };

        let ready = lab.access.wait_until_ready().await;
        let logs = options.dir.join("logs");
        let exits = lab.unexpected_exits();
        ready.with_context(|| format!("start the lab; see {} (exits: {exits:?})", logs.display()))?;
        lab.has_switches = services::has_switches(lab.sandbox.layout())?;
        Ok(lab)
    }

    /// Returns the names of the regions.
    pub fn regions(&self) -> Vec<String> {
        self.access.regions()
    }

    /// Returns the means to reach the installation.
    pub fn access(&self) -> Access {
        self.access.clone()
    }

    /// Returns a description of each exit of a server, an agent or the load balancer that no fault explains. The lab
    /// restarts such a process, as a service manager would. Tenant control planes are supervised by their agents.
    pub fn unexpected_exits(&self) -> Vec<String> {
        self.services.unexpected_exits()
    }

    /// Adds `rtt` to the round trip between regions for the rest of the lab's life. It does not count as a fault.
    pub fn add_round_trip(&self, rtt: Duration) {
        let millis = u32::try_from(rtt.as_millis() / 2).unwrap_or(u32::MAX);
        self.relay.add(&Fault::Delay { millis });
    }

    /// Injects `fault`. The server of a [`Fault::MembershipChange`] joins in the background, as soon as it can.
    ///
    /// # Errors
    ///
    /// Returns an error if the fault names an unknown region, is a wiped disk or a membership change that is already
    /// active, or cannot be applied.
    pub async fn inject(&mut self, fault: &Fault) -> Result<()> {
        for region in fault.regions() {
            network::region_index(&region)?;
        }

        let change = changed_server(fault)?;
        if let Some(key) = change {
            ensure!(
                !self.active.contains(fault),
                "\"{fault}\" is already active; heal it first"
            );
            membership::finish(self.changes.remove(&key)).await?;
        }

        let is_first = !self.active.contains(fault);
        self.active.push(fault.clone());
        self.relay.add(fault);
        self.services.apply(&self.active)?;

        match (fault, change) {
            (Fault::FullDisk { region }, _) if is_first => disk::fill(&self.sandbox.layout().disk(region))?,
            (Fault::WipeDisk { region }, Some((index, role))) => {
                self.services.retire(index, role)?;
                disk::wipe(&self.sandbox.layout().disk(region))?;
            }
            (_, Some(key)) => {
                let server = self.new_server(key);
                self.spawn_change(key, async move { server.join().await });
            }
            (_, None) => {}
        }
        Ok(())
    }

    /// Returns true if `fault` is active, the binary supports it, and no other fault hides it.
    pub fn is_in_effect(&self, fault: &Fault) -> bool {
        services::is_in_effect(fault, &self.active, self.has_switches)
    }

    /// Heals `fault` and restarts the processes that no other fault keeps down, without waiting for them to be ready.
    ///
    /// A server with a wiped disk is removed and added again, and an additional server is removed. Both need a quorum,
    /// so they proceed in the background. The call that heals the last active fault waits for them.
    ///
    /// # Errors
    ///
    /// Returns an error if the fault is not active, cannot be healed, or a membership change does not complete.
    pub async fn heal(&mut self, fault: &Fault) -> Result<()> {
        let position = self.active.iter().position(|active| active == fault);
        let position = position.with_context(|| format!("\"{fault}\" is not active"))?;
        self.active.remove(position);
        self.relay.remove(fault)?;

        if let Fault::FullDisk { region } = fault
            && !self.active.contains(fault)
        {
            disk::free(&self.sandbox.layout().disk(region))?;
        }
        self.services.apply(&self.active)?;

        if let Some(key) = changed_server(fault)? {
            let (index, role) = key;
            let access = self.access();
            let services = self.services.clone();
            let previous = self.changes.remove(&key);
            let replacement = if role == Role::Server {
                Some(self.new_server(key))
            } else {
                None
            };
            self.spawn_change(key, async move {
                membership::finish(previous).await?;
                membership::remove(&access, &services, index, role).await?;
                match replacement {
                    Some(server) => server.join().await,
                    None => Ok(()),
                }
            });
        }

        while self.active.is_empty()
            && let Some((_, change)) = self.changes.pop_first()
        {
            membership::finish(Some(change)).await?;
        }
        Ok(())
    }

    /// Kills all processes, and removes the cgroups, mounts, namespaces and files of the lab.
    ///
    /// # Errors
    ///
    /// Returns an error if anything remains. The next lab tries again to remove it.
    pub async fn stop(mut self) -> Result<()> {
        let removal = tokio::task::spawn_blocking(move || {
            self.changes.clear();
            let stopped = self.services.stop();
            self.sandbox.remove().and(stopped)
        });
        removal.await.context("remove the lab")?
    }

    fn new_server(&mut self, (region, role): (usize, Role)) -> membership::NewServer {
        self.last_server += 1;
        membership::NewServer {
            access: self.access(),
            services: self.services.clone(),
            name: format!("{}-{}", REGIONS[region], self.last_server),
            region,
            role,
        }
    }

    fn spawn_change(&mut self, key: (usize, Role), change: impl Future<Output = Result<()>> + Send + 'static) {
        self.changes.entry(key).or_default().spawn(change);
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // The processes must not be restarted while the sandbox is being removed.
        if let Err(error) = self.services.stop() {
            eprintln!("cannot stop the lab's processes: {error:#}");
        }
    }
}

/// Returns the region and role of the server that `fault` adds or replaces, if any.
fn changed_server(fault: &Fault) -> Result<Option<(usize, Role)>> {
    Ok(match fault {
        Fault::WipeDisk { region } => Some((network::region_index(region)?, Role::Server)),
        Fault::MembershipChange { region } => Some((network::region_index(region)?, Role::ExtraServer)),
        _ => None,
    })
}
