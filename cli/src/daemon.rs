//! Support for the long-running processes: their flags and async runtimes.

use clap::Args;
use hanse_base::cpu_shares::EVENT_INTERVAL;
use hanse_local::error::{Error, Result};
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Time after which an idle thread for blocking work exits.
///
/// mimalloc returns a thread's free memory only when that thread allocates often, or exits. Tokio wakes its threads in
/// turn, so with its default of 10 s, a few tasks per second keep all threads of the last burst alive, with about 5 MiB
/// each.
const BLOCKING_THREAD_KEEP_ALIVE: Duration = Duration::from_millis(50);

/// Options of a long-running process.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProcessArgs {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Run detached and record the process identity in this file
    #[arg(long, value_name = "FILE", hide = true)]
    pub(crate) pid_file: Option<PathBuf>,
}

/// Builds an async runtime with one worker thread per CPU.
pub(crate) fn async_runtime() -> Result<Runtime> {
    build_async_runtime(&mut Builder::new_multi_thread())
}

/// Builds an async runtime with the settings that all long-running processes share.
pub(crate) fn build_async_runtime(builder: &mut Builder) -> Result<Runtime> {
    builder
        .enable_all()
        .thread_stack_size(hanse_base::cpu_shares::STACK_BYTES)
        .thread_keep_alive(BLOCKING_THREAD_KEEP_ALIVE)
        .event_interval(EVENT_INTERVAL)
        .build()
        .map_err(|e| Error::failed(format!("cannot start the async runtime: {e}")))
}
