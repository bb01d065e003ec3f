//! The machines and the history, which outlive the servers' processes. One thread runs all of them.

use async_trait::async_trait;
use futures::future::LocalBoxFuture;
use generator::Gn;
use hanse_base::fault_injection::{Bug, PLANTED_BUG_VARIABLE};
use hanse_base::simulation::{Connection, Port, Simulator};
use hanse_chaos_tests::history::History;
use hanse_chaos_tests::linearizability::Operation;
use hanse_consensus::{GroupId, JoinInfo, Member, MembershipChange, Node};
use hanse_fakes::{FaultyStore, LinkState};
use hanse_server::simulated::Endpoints;
use hanse_state::engine::crash::CrashEngine;
use hanse_tunnel::testing::LoopbackHub;
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::mem::ManuallyDrop;
use std::net::Ipv4Addr;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::runtime::{self, Handle};
use tokio::sync::mpsc;
use turmoil::net::{TcpListener, TcpStream};

/// The names of the machines, and of their regions. Three or more of them are members.
pub(crate) const HOSTS: [&str; 5] = ["eu", "us", "ap", "sa", "af"];
/// The key space of the clients, and the groups that own it in turn.
pub(crate) const TENANT: &str = "tenant";
pub(crate) const STORE_GROUPS: [GroupId; 2] = [GroupId::TENANTS, GroupId(2)];
/// The group with a regional registry.
pub(crate) const REGIONAL_GROUP: GroupId = GroupId(3);
/// The Raft port.
pub(crate) const PORT: u16 = 2380;
/// Size of the stack of a coroutine, in machine words.
const COROUTINE_STACK_WORDS: usize = 1 << 18;

thread_local! {
    static WORLD: RefCell<World> = RefCell::default();
    /// The simulated time at the start of the current step.
    pub(crate) static STEP_START: Cell<Duration> = Cell::default();
    /// The bytes that the servers have sent to each other.
    pub(crate) static PEER_BYTES: Cell<u64> = Cell::default();
    /// The waker of the coroutine that runs.
    static COROUTINE_WAKER: RefCell<Waker> = RefCell::new(Waker::noop().clone());
}

#[derive(Default)]
pub(crate) struct World {
    pub(crate) machines: [Machine; HOSTS.len()],
    /// The pairs of machines between which nothing gets through, each with the lower index first.
    pub(crate) cut_links: BTreeSet<(usize, usize)>,
    /// The shortest one-way delay of every link.
    pub(crate) latency: Duration,
    /// The membership change that the administrator repeats until it succeeds.
    pub(crate) change: Option<MembershipChange>,
    /// The operations on the key space that may have had an effect, by number.
    pub(crate) operations: BTreeMap<u64, Operation>,
    pub(crate) last_operation: u64,
    /// The watch of each machine, and the writes of lease holders.
    pub(crate) history: History,
    /// The machine that has acquired each fencing token.
    pub(crate) tokens: BTreeMap<i64, usize>,
    pub(crate) directory: Directory,
    /// For the management group and the regional registry, whether nothing is copied from it, and how often it grew.
    pub(crate) is_sync_cut: [bool; 2],
    pub(crate) admissions: [u64; 2],
    /// For each store group, the latest state that any of its replicas has had.
    pub(crate) ownership: [OwnerState; 2],
}

/// What a store group says about the key space. A later state is greater, so the order of the fields matters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct OwnerState {
    /// The number of the group's latest migration.
    pub(crate) number: u64,
    pub(crate) has_ended: bool,
    pub(crate) is_sealed: bool,
    pub(crate) is_active: bool,
}

/// Stands in for the tenant's record in the management group. Groups are indexes into [`STORE_GROUPS`].
#[derive(Debug, Default)]
pub(crate) struct Directory {
    pub(crate) is_created: bool,
    pub(crate) owner: usize,
    pub(crate) running: Option<Move>,
    /// The numbers of completed and of aborted migrations.
    pub(crate) moves: u64,
    pub(crate) aborts: u64,
}

/// A request for a migration from `source` to the other group.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Move {
    pub(crate) number: u64,
    pub(crate) source: usize,
    pub(crate) abort: bool,
}

#[derive(Default)]
pub(crate) struct Machine {
    /// The server's ID and peers, or `None` for a spare machine.
    pub(crate) identity: Option<JoinInfo>,
    pub(crate) role: Role,
    pub(crate) engine: Arc<CrashEngine>,
    pub(crate) is_down: bool,
    pub(crate) has_slow_disk: bool,
    /// The offset of its wall clock, in milliseconds.
    pub(crate) clock_skew: Arc<AtomicI64>,
    pub(crate) process: Process,
}

/// The state of a server's membership, which determines how its process starts and why it may exit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Role {
    /// It may bootstrap the cluster.
    Founder,
    #[default]
    Member,
    /// It has lost synced data, and has not noticed yet.
    Damaged,
    /// It has noticed, and needs a new ID.
    Rejoining,
    /// The administrator is removing it.
    Leaving,
}

/// The async runtime of a process.
pub(crate) struct AsyncRuntime {
    pub(crate) id: runtime::Id,
    /// The queue of the tasks that it is to start.
    pub(crate) tasks: mpsc::Sender<LocalBoxFuture<'static, ()>>,
}

/// The part of a machine that a crash resets.
#[derive(Default)]
pub(crate) struct Process {
    pub(crate) async_runtime: Option<AsyncRuntime>,
    /// Set once the server has joined every group.
    pub(crate) node: Option<Node>,
    /// Set once a server with controllers accepts requests.
    pub(crate) endpoints: Option<Endpoints>,
    /// Its connections to agents.
    pub(crate) hub: Arc<LoopbackHub>,
    /// The stores of its registries, and the fault of all of them.
    pub(crate) registries: Vec<Weak<FaultyStore>>,
    pub(crate) registry_fault: Option<LinkState>,
    /// The error with which the process has ended.
    pub(crate) exit: Option<String>,
    /// The call time of its latest acknowledged write.
    pub(crate) wrote_at: Duration,
    pub(crate) holds_lease: bool,
}

impl Process {
    pub(crate) fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        let is_queued = self
            .async_runtime
            .as_ref()
            .is_some_and(|runtime| runtime.tasks.try_send(task).is_ok());
        assert!(is_queued, "cannot start a task");
    }
}

/// Calls `edit` with the world. Calls must not be nested.
pub(crate) fn world<T>(edit: impl FnOnce(&mut World) -> T) -> T {
    WORLD.with_borrow_mut(edit)
}

pub(crate) fn machine<T>(host: usize, edit: impl FnOnce(&mut Machine) -> T) -> T {
    world(|world| edit(&mut world.machines[host]))
}

fn calling_machine<T>(edit: impl FnOnce(&mut Machine) -> T) -> T {
    let current = Some(Handle::current().id());
    let is_caller = |machine: &Machine| machine.process.async_runtime.as_ref().map(|runtime| runtime.id) == current;
    match world(|world| world.machines.iter().position(is_caller)) {
        Some(host) => machine(host, edit),
        None => panic!("the caller is not a simulated server"),
    }
}

pub(crate) fn member(host: usize) -> Member {
    Member {
        name: HOSTS[host].to_owned(),
        address: format!("{}:{PORT}", HOSTS[host]),
    }
}

pub(crate) fn step_start() -> Duration {
    STEP_START.get()
}

pub(crate) fn pick<T: Copy>(choices: &[T]) -> T {
    choices[rand::random_range(0..choices.len())]
}

pub(crate) fn random_millis(range: RangeInclusive<u64>) -> Duration {
    Duration::from_millis(rand::random_range(range))
}

/// Gives the servers turmoil's network, and tasks in place of threads.
pub(crate) struct OperatingSystem;

#[async_trait]
impl Simulator for OperatingSystem {
    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        calling_machine(|machine| machine.process.spawn(task));
    }

    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>) {
        // A crash must not unwind the coroutine, because a real thread would not run its destructors either.
        let mut coroutine = ManuallyDrop::new(Gn::<()>::new_opt(COROUTINE_STACK_WORDS, work));
        self.spawn(Box::pin(async move {
            let resume = |context: &mut Context<'_>| {
                COROUTINE_WAKER.set(context.waker().clone());
                coroutine.resume();
                if coroutine.is_done() {
                    Poll::Ready(())
                } else {
                    Poll::Pending
                }
            };
            std::future::poll_fn(resume).await;
            drop(ManuallyDrop::into_inner(coroutine));
        }));
    }

    fn waker(&self) -> Waker {
        COROUTINE_WAKER.with_borrow(Waker::clone)
    }

    #[expect(
        deprecated,
        reason = "the replacement needs a scope, which the blocking code cannot pass on"
    )]
    fn suspend(&self) {
        generator::yield_with(());
    }

    async fn wait_for_disk(&self) {
        let is_slow = calling_machine(|machine| machine.has_slow_disk);
        tokio::time::sleep(random_millis(if is_slow { 20..=400 } else { 0..=10 })).await;
    }

    async fn listen(&self, _address: &str) -> io::Result<Box<dyn Port>> {
        Ok(Box::new(RaftPort(
            TcpListener::bind((Ipv4Addr::UNSPECIFIED, PORT)).await?,
        )))
    }

    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(CountedStream(TcpStream::connect(address).await?)))
    }

    fn is_planted(&self, bug: Bug) -> bool {
        std::env::var_os(PLANTED_BUG_VARIABLE).is_some_and(|name| name == bug.name())
    }
}

struct RaftPort(TcpListener);

#[async_trait]
impl Port for RaftPort {
    async fn accept(&self) -> io::Result<Box<dyn Connection>> {
        Ok(Box::new(self.0.accept().await?.0))
    }
}

/// A connection that adds the bytes of both directions to [`PEER_BYTES`].
#[derive(Debug)]
struct CountedStream(TcpStream);

impl AsyncRead for CountedStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let outcome = Pin::new(&mut self.0).poll_read(cx, buf);
        PEER_BYTES.set(PEER_BYTES.get() + (buf.filled().len() - before) as u64);
        outcome
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let outcome = Pin::new(&mut self.0).poll_write(cx, buf);
        if let Poll::Ready(Ok(bytes)) = outcome {
            PEER_BYTES.set(PEER_BYTES.get() + bytes as u64);
        }
        outcome
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
