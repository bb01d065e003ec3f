//! The simulated machines and their network, and the faults that affect them.

use crate::world::{AsyncRuntime, HOSTS, STEP_START, machine, world};
use anyhow::{Result, anyhow, ensure};
use futures::future::LocalBoxFuture;
use hanse_base::supervisor::Supervisor;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::task::spawn_local;

/// Simulated time of one step. No message is faster, so none arrives before it was sent.
const TICK: Duration = Duration::from_millis(5);
/// Maximum number of tasks that wait to be started on one machine.
const MAX_QUEUED_TASKS: usize = 1024;

/// Set if any task has panicked. tokio would only end that task.
static HAS_PANICKED: AtomicBool = AtomicBool::new(false);

/// Runs the server of a machine, until it fails.
pub(crate) type Server = fn(usize, Supervisor) -> LocalBoxFuture<'static, Result<()>>;

/// A fault of one machine. It lasts until [`Cluster::heal`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// All its links go silent, and deliver their messages when they heal.
    Isolate,
    /// The same for its link to one peer.
    CutLink,
    /// One peer's data to it is dropped and its connections are refused, so the peer takes it for dead.
    Firewall,
    /// Its messages are delayed by up to a second, like retransmissions.
    LossyLinks,
    SlowDisk,
    /// Its process ends, and the operating system closes its connections.
    Kill,
    /// It goes silent and loses unsynced writes.
    PowerLoss,
    /// Every server loses unsynced writes and restarts at once.
    Blackout,
}

/// The first machines of [`HOSTS`].
pub(crate) struct Cluster {
    sim: turmoil::Sim<'static>,
    size: usize,
    /// The shortest one-way delay of every link.
    latency: Duration,
}

impl Cluster {
    /// Creates `size` machines that each run `server`.
    pub(crate) fn new(size: usize, latency: Duration, server: Server) -> Self {
        let print_panic = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.store(true, Ordering::Relaxed);
            print_panic(panic);
        }));
        world(|world| world.latency = latency);

        let mut builder = turmoil::Builder::new();
        builder.rng_seed(rand::random()).tick_duration(TICK).tcp_capacity(4096);
        builder.simulation_duration(Duration::MAX);
        let mut sim = builder.enable_random_order().build();
        for (host, name) in HOSTS.into_iter().enumerate().take(size) {
            sim.host(name, move || boot(host, server));
        }
        Self { sim, size, latency }
    }

    /// Adds a machine that runs `clients`, and that no fault affects.
    pub(crate) fn add_clients(&mut self, clients: impl Future<Output = ()> + 'static) {
        self.sim.client("clients", async move {
            clients.await;
            Ok(())
        });
    }

    pub(crate) fn round_trip(&self) -> Duration {
        self.latency * 2
    }

    /// Runs all machines for one tick.
    pub(crate) fn step(&mut self) -> Result<()> {
        self.sim.step().map_err(|error| anyhow!("{error}"))?;
        STEP_START.set(self.sim.elapsed());
        ensure!(!HAS_PANICKED.load(Ordering::Relaxed), "panic: a task panicked");
        Ok(())
    }

    fn peers(&self, host: usize) -> impl Iterator<Item = usize> + use<> {
        (0..self.size).filter(move |peer| *peer != host)
    }

    /// Injects `fault` at `host`. Only the faults of one link use `peer`.
    pub(crate) fn inject(&mut self, fault: Fault, host: usize, peer: usize) -> Result<()> {
        match fault {
            Fault::Isolate => self.peers(host).for_each(|peer| self.hold(host, peer)),
            Fault::CutLink => self.hold(host, peer),
            Fault::Firewall => {
                self.sim.partition_oneway(HOSTS[peer], HOSTS[host]);
                world(|world| world.cut_links.insert((host.min(peer), host.max(peer))));
            }
            Fault::LossyLinks => self.set_jitter(host, Duration::from_secs(1)),
            Fault::SlowDisk => machine(host, |machine| machine.has_slow_disk = true),
            Fault::Kill => self.reboot(host, true),
            Fault::PowerLoss => {
                self.peers(host).for_each(|peer| self.hold(host, peer));
                self.lose_power(host, true)?;
            }
            Fault::Blackout => {
                for host in 0..self.size {
                    self.lose_power(host, machine(host, |machine| machine.is_down))?;
                }
            }
        }
        Ok(())
    }

    fn hold(&self, host: usize, peer: usize) {
        self.sim.hold(HOSTS[host], HOSTS[peer]);
        world(|world| world.cut_links.insert((host.min(peer), host.max(peer))));
    }

    /// Ends all faults, but does not start the machine `except`.
    pub(crate) fn heal(&mut self, except: Option<usize>) {
        tracing::info!("healing");
        world(|world| world.cut_links.clear());
        for (host, name) in HOSTS.into_iter().enumerate().take(self.size) {
            for peer in self.peers(host) {
                self.sim.release(name, HOSTS[peer]);
            }
            self.set_jitter(host, TICK * 4);
            machine(host, |machine| machine.has_slow_disk = false);
            if except != Some(host) && machine(host, |machine| machine.is_down) {
                self.reboot(host, false);
            }
        }
    }

    fn set_jitter(&self, host: usize, jitter: Duration) {
        for peer in self.peers(host) {
            self.sim.set_link_latency(HOSTS[host], HOSTS[peer], self.latency);
            self.sim
                .set_link_max_message_latency(HOSTS[host], HOSTS[peer], self.latency + jitter);
        }
    }

    /// Drops all tasks and sockets of a machine. Its server starts again in the next step, unless it stays down.
    pub(crate) fn reboot(&mut self, host: usize, stays_down: bool) {
        let ended = machine(host, |machine| {
            machine.is_down = stays_down;
            std::mem::take(&mut machine.process)
        });
        // Its destructors may use the world.
        drop(ended);
        self.sim.bounce(HOSTS[host]);
    }

    fn lose_power(&mut self, host: usize, stays_down: bool) -> Result<()> {
        self.reboot(host, stays_down);
        machine(host, |machine| {
            let survived = rand::random_range(machine.engine.surviving_batches());
            machine.engine = Arc::new(machine.engine.recover(survived)?);
            Ok(())
        })
    }
}

/// Runs a machine until its next crash. It never returns, so that a machine without a server refuses connections.
async fn boot(host: usize, server: Server) -> turmoil::Result {
    let (tasks, mut queue) = mpsc::channel(MAX_QUEUED_TASKS);
    machine(host, |machine| {
        machine.process.async_runtime = Some(AsyncRuntime {
            id: Handle::current().id(),
            tasks,
        });
    });
    if !machine(host, |machine| machine.is_down) {
        spawn_local(supervise(host, server));
    }

    while let Some(task) = queue.recv().await {
        spawn_local(task);
    }
    Ok(())
}

/// Runs a server, and records the error with which it ends.
async fn supervise(host: usize, server: Server) {
    let supervisor = Supervisor::default();
    let shutdown = supervisor.shutdown_token();
    let exit = tokio::select! {
        biased;
        () = shutdown.cancelled() => Some(supervisor.failure().unwrap_or_default()),
        result = server(host, supervisor.clone()) => result.err().map(|error| format!("{error:#}")),
    };
    machine(host, |machine| machine.process.exit = exit);
}
