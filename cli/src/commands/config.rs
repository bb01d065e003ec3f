//! Entry points of the long-running processes, and the `config` commands that validate their configuration.

use crate::args::{ConfigCommand, ProcessArgs};
use crate::error::{Error, Result};
use crate::files;
use crate::load_balancer::{self, config::LoadBalancerConfig};
use crate::local::service::register_process;
use crate::output::Output;
use crate::verbs::version;
use hanse_agent::{Agent, AgentConfig, Deps};
use hanse_runtime::clock::SystemClock;
use hanse_runtime::config::{Validate, load};
use hanse_runtime::cpu_isolation::EVENT_INTERVAL;
use hanse_runtime::rng::SystemRng;
use hanse_runtime::supervisor::{Supervisor, error_chain};
use hanse_runtime::telemetry::{self, Format};
use hanse_server::ServerConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::Path;
use std::thread::available_parallelism;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};

/// Timeout for each phase of the agent's shutdown.
const SHUTDOWN_PHASE_TIMEOUT: Duration = Duration::from_secs(3);
/// Number of CPUs per worker thread of the agent.
const CPUS_PER_AGENT_THREAD: usize = 4;

/// Runs `hanse load-balancer`.
pub(crate) fn load_balancer(args: &ProcessArgs) -> Result<()> {
    let _pid_guard = args.pid_file.as_deref().map(register_process).transpose()?;
    telemetry::init(Format::Json);
    runtime()?.block_on(load_balancer::run(&args.config, SystemClock::shared()))
}

/// Runs `hanse server`.
pub(crate) fn server(args: &ProcessArgs) -> Result<()> {
    let _pid_guard = args.pid_file.as_deref().map(register_process).transpose()?;
    let outcome = runtime()?.block_on(hanse_server::run(&args.config));
    outcome.map_err(|e| Error::failed(error_chain(&e)))
}

/// Runs `hanse agent`.
pub(crate) fn agent(args: &ProcessArgs) -> Result<()> {
    let config: AgentConfig = load(&args.config).map_err(|e| Error::usage(e.to_string()))?;
    let _pid_guard = args.pid_file.as_deref().map(register_process).transpose()?;
    telemetry::init(config.log_format);
    agent_runtime()?.block_on(async {
        let supervisor = Supervisor::default();
        let deps = Deps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: supervisor.clone(),
            version: version::CLIENT_VERSION.to_owned(),
        };
        let outcome = tokio::select! {
            outcome = Agent::run(config, deps) => outcome.map_err(|e| Error::failed(error_chain(&e))),
            signalled = shutdown_signal() => signalled,
        };
        if let Err(error) = &outcome {
            tracing::error!(%error, "agent is stopping after an error");
        }
        supervisor.shut_down(SHUTDOWN_PHASE_TIMEOUT).await;
        outcome?;
        supervisor.failure().map_or(Ok(()), |reason| Err(Error::failed(reason)))
    })
}

/// Completes when the process receives SIGTERM or SIGINT.
pub(crate) async fn shutdown_signal() -> Result<()> {
    let to_error = |e: std::io::Error| Error::failed(format!("cannot install signal handlers: {e}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(to_error)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(to_error)?;
    tokio::select! {
        _ = terminate.recv() => tracing::info!("SIGTERM: stopping"),
        _ = interrupt.recv() => tracing::info!("SIGINT: stopping"),
    }
    Ok(())
}

/// Builds the runtime for a server process.
pub(crate) fn runtime() -> Result<Runtime> {
    build_runtime(&mut Builder::new_multi_thread())
}

/// Builds the runtime for an agent, with few worker threads.
///
/// The agent only forwards requests, which cost the control planes on the same machine far more to process. With fewer
/// threads, there are also fewer cross-thread wake-ups.
fn agent_runtime() -> Result<Runtime> {
    let processors = available_parallelism().map_or(1, usize::from);
    build_runtime(Builder::new_multi_thread().worker_threads(processors.div_ceil(CPUS_PER_AGENT_THREAD)))
}

fn build_runtime(builder: &mut Builder) -> Result<Runtime> {
    builder
        .enable_all()
        .event_interval(EVENT_INTERVAL)
        .build()
        .map_err(|e| Error::failed(format!("cannot start the async runtime: {e}")))
}

/// Runs `config check` or `config dump`.
pub(crate) fn config(command: &ConfigCommand, output: &Output) -> Result<()> {
    let (file, dump) = match command {
        ConfigCommand::Check { file } => (file, false),
        ConfigCommand::Dump { file } => (file, true),
    };
    let text = files::read_required(file)?;
    let (kind, dumped) = match detect_kind(&text) {
        ConfigKind::Server => ("server", load_and_dump::<ServerConfig>(file)?),
        ConfigKind::Agent => ("agent", load_and_dump::<AgentConfig>(file)?),
        ConfigKind::LoadBalancer => ("load balancer", load_and_dump::<LoadBalancerConfig>(file)?),
    };
    if dump {
        output.print(&dumped)
    } else {
        output.line(&format!("{}: valid {kind} configuration", file.display()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConfigKind {
    Server,
    Agent,
    LoadBalancer,
}

/// Detects the type of a configuration by its distinguishing keys. Defaults to a server configuration.
fn detect_kind(text: &str) -> ConfigKind {
    let has = |key: &str| {
        text.lines().map(str::trim).any(|line| match key.strip_prefix('[') {
            Some(_) => line.starts_with(key),
            None => line
                .strip_prefix(key)
                .is_some_and(|rest| rest.trim_start().starts_with('=')),
        })
    };
    if has("[[backend]]") || has("listen") && !has("[gateway]") && !has("[raft]") {
        ConfigKind::LoadBalancer
    } else if has("cluster") || has("[[server]]") {
        ConfigKind::Agent
    } else {
        ConfigKind::Server
    }
}

fn load_and_dump<T: DeserializeOwned + Serialize + Validate>(file: &Path) -> Result<String> {
    let config: T = load(file).map_err(|e| Error::usage(e.to_string()))?;
    toml::to_string(&config).map_err(|e| Error::failed(format!("cannot serialize the configuration: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_kind_is_detected_by_keys() {
        for (text, expected) in [
            ("name = \"a\"\n[gateway]\nlisten = \"x\"\n", ConfigKind::Server),
            ("", ConfigKind::Server),
            ("cluster = \"eu\"\ndata_dir = \"x\"\n", ConfigKind::Agent),
            ("data_dir = \"x\"\n[[server]]\nname = \"a\"\n", ConfigKind::Agent),
            ("listen = \"x\"\n", ConfigKind::LoadBalancer),
            ("[[backend]]\n", ConfigKind::LoadBalancer),
        ] {
            assert_eq!(detect_kind(text), expected, "{text}");
        }
    }
}
