//! `hanse agent --config`: the agent process.

use crate::daemon::{ProcessArgs, build_async_runtime};
use crate::signal::shutdown_signal;
use hanse_agent::{Agent, AgentConfig, Deps};
use hanse_base::clock::SystemClock;
use hanse_base::config::load;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::{Supervisor, error_chain};
use hanse_local::error::{Error, Result};
use hanse_local::service::register_process;
use hanse_telemetry::logging;
use std::thread::available_parallelism;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Timeout for each phase of the agent's shutdown.
const SHUTDOWN_PHASE_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of CPUs per worker thread of the agent.
const CPUS_PER_AGENT_THREAD: usize = 4;

/// Runs the agent until it fails or receives a shutdown signal.
pub(super) fn run(args: &ProcessArgs) -> Result<()> {
    let config: AgentConfig = load(&args.config).map_err(|e| Error::usage(e.to_string()))?;
    let _pid_guard = args.pid_file.as_deref().map(register_process).transpose()?;
    logging::init(config.log_format);

    agent_async_runtime()?.block_on(async {
        hanse_telemetry::traces::init("hanse-agent", &config.cluster, SystemClock::shared())
            .map_err(|e| Error::usage(error_chain(&e)))?;

        let supervisor = Supervisor::default();
        let deps = Deps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: supervisor.clone(),
            version: hanse_base::version().to_owned(),
        };

        let mut signalled = Ok(());
        let outcome = Agent::run_until(config, deps, async { signalled = shutdown_signal().await }).await;
        let outcome = outcome.map_err(|e| Error::failed(error_chain(&e))).and(signalled);
        if let Err(error) = &outcome {
            tracing::error!(%error, "agent is stopping after an error");
        }

        supervisor.shut_down(SHUTDOWN_PHASE_TIMEOUT).await;
        hanse_telemetry::traces::shut_down().await;
        outcome?;
        match supervisor.failure() {
            Some(reason) => Err(Error::failed(reason)),
            None => Ok(()),
        }
    })
}

/// Builds the async runtime for an agent, with few worker threads.
///
/// The agent only forwards requests, which cost the control planes on the same machine far more to process. With fewer
/// threads, there are also fewer cross-thread wake-ups.
fn agent_async_runtime() -> Result<Runtime> {
    let processors = available_parallelism().map_or(1, usize::from);
    build_async_runtime(Builder::new_multi_thread().worker_threads(processors.div_ceil(CPUS_PER_AGENT_THREAD)))
}
