//! The points at which the deterministic simulation (`cargo xtask sim`) replaces threads and sockets.
//!
//! A server starts threads and blocking work through this module, so that a [`Simulator`] can run a whole installation
//! on one thread. Only the simulation's own binary installs one.

use crate::fault_injection::Bug;
use async_trait::async_trait;
use futures::future::{Either, LocalBoxFuture};
use std::pin::pin;
use std::sync::OnceLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{fmt, io, thread};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::oneshot;
use tokio::task::JoinError;

/// Factor by which a period is [`shortened`]. It makes a day last 20 seconds.
const SHORTENING_FACTOR: u32 = 4320;

static SIMULATOR: OnceLock<&'static dyn Simulator> = OnceLock::new();

/// A real or simulated TCP connection.
pub trait Connection: AsyncRead + AsyncWrite + fmt::Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + fmt::Debug + Send + Sync + Unpin> Connection for T {}

/// A simulated listening socket.
#[async_trait]
pub trait Port: Send + Sync {
    /// Returns the next connection.
    async fn accept(&self) -> io::Result<Box<dyn Connection>>;
}

/// The operating system of simulated servers. Each method acts on the server that calls it.
#[async_trait]
pub trait Simulator: Sync {
    /// Runs `task` in place of a thread.
    fn spawn(&self, task: LocalBoxFuture<'static, ()>);
    /// Runs `work` as a coroutine, in place of a thread that blocks.
    fn spawn_blocking(&self, work: Box<dyn FnOnce() + Send>);
    /// Returns the waker of the calling coroutine.
    fn waker(&self) -> Waker;
    /// Suspends the calling coroutine until it is woken.
    fn suspend(&self);
    /// Waits for as long as one disk operation takes.
    async fn wait_for_disk(&self);
    /// Listens on `host:port`.
    async fn listen(&self, address: &str) -> io::Result<Box<dyn Port>>;
    /// Connects to `host:port`.
    async fn connect(&self, address: &str) -> io::Result<Box<dyn Connection>>;
    /// Returns true if this run is meant to catch `bug`.
    fn is_planted(&self, bug: Bug) -> bool;
}

/// Installs the simulator of this process. Only the first call has an effect.
pub fn install(simulator: &'static dyn Simulator) {
    SIMULATOR.get_or_init(|| simulator);
}

/// Returns the simulator, if this process is a simulation.
pub fn simulator() -> Option<&'static dyn Simulator> {
    SIMULATOR.get().copied()
}

/// Returns true if this process is a simulation that is meant to catch `bug`.
pub fn is_planted(bug: Bug) -> bool {
    simulator().is_some_and(|simulator| simulator.is_planted(bug))
}

/// Returns `period`, or a small part of it in a simulation, whose runs last only minutes.
pub fn shortened(period: Duration) -> Duration {
    match simulator() {
        Some(_) => period / SHORTENING_FACTOR,
        None => period,
    }
}

/// Runs the future that `task` returns on a new thread, where it may block. A simulation has no thread to return.
///
/// # Errors
///
/// Returns an error if the thread cannot be started.
pub fn spawn_thread<F: Future<Output = ()> + 'static>(
    name: &str,
    task: impl FnOnce() -> F + Send + 'static,
) -> io::Result<Option<thread::JoinHandle<()>>> {
    if let Some(simulator) = simulator() {
        simulator.spawn(Box::pin(task()));
        return Ok(None);
    }
    let thread = thread::Builder::new().name(name.to_owned());
    thread.spawn(|| futures::executor::block_on(task())).map(Some)
}

/// Runs `work` on tokio's blocking threads. Once polled, it completes even if the caller cancels. It must not wait for
/// a task: use [`spawn_blocking`] for that.
///
/// # Errors
///
/// Returns an error if `work` panics or the async runtime shuts down.
pub async fn run_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    let Some(simulator) = simulator() else {
        return tokio::task::spawn_blocking(work).await;
    };
    let output = work();
    simulator.wait_for_disk().await;
    Ok(output)
}

/// Starts `work` on tokio's blocking threads, where it may call [`block_on`]. It continues if the result is dropped.
///
/// # Errors
///
/// Returns an error if `work` panics or the async runtime shuts down.
pub fn spawn_blocking<T, F>(work: F) -> impl Future<Output = Result<T, JoinError>> + Send + use<T, F>
where
    T: Send + 'static,
    F: FnOnce() -> T + Send + 'static,
{
    let Some(simulator) = simulator() else {
        return Either::Left(tokio::task::spawn_blocking(work));
    };

    let (sender, receiver) = oneshot::channel();
    simulator.spawn_blocking(Box::new(move || drop(sender.send(work()))));
    Either::Right(async move {
        match receiver.await {
            Ok(output) => Ok(output),
            // The simulated server has crashed.
            Err(_) => std::future::pending().await,
        }
    })
}

/// Blocks the work of [`spawn_blocking`] until `future` completes.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let Some(simulator) = simulator() else {
        return futures::executor::block_on(future);
    };

    let mut future = pin!(future);
    loop {
        match future.as_mut().poll(&mut Context::from_waker(&simulator.waker())) {
            Poll::Ready(output) => return output,
            Poll::Pending => simulator.suspend(),
        }
    }
}
