//! TCP load balancer in front of the gateways of a local installation.
//!
//! It replaces the load balancer or DNS of a production installation. It does not terminate TLS, and tracks only the
//! set of gateways and their `/readyz` status.

pub(crate) mod backends;
pub mod config;
mod discovery;
mod health;
mod proxy;

use crate::error::{Error, Result};
use backends::{Backend, Backends};
use config::LoadBalancerConfig;
use discovery::Discovery;
use hanse_base::clock::SharedClock;
use hanse_base::config::load;
use hanse_base::supervisor::{Supervisor, TaskKind};
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpListener;

/// Timeout for each shutdown phase. It is short because open connections are simply closed.
const SHUTDOWN_PHASE_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs until `stop` completes.
///
/// # Errors
///
/// Returns an error if the configuration is invalid, the address cannot be bound, or a task fails.
pub async fn run(path: &Path, clock: SharedClock, stop: impl Future<Output = Result<()>>) -> Result<()> {
    let config: LoadBalancerConfig = load(path).map_err(|e| Error::usage(e.to_string()))?;
    let ca = crate::files::read_required(&config.ca)?;

    let listener = TcpListener::bind(config.listen)
        .await
        .map_err(|e| Error::failed(format!("cannot listen on {}: {e}", config.listen)))?;
    let supervisor = Supervisor::default();
    start(listener, &config, &ca, &supervisor, &clock)?;
    tracing::info!(listen = %config.listen, backends = config.backends.len(), "load balancer is listening");

    let shutdown = supervisor.shutdown_token();
    tokio::select! {
        signalled = stop => signalled?,
        () = shutdown.cancelled() => {}
    }

    supervisor.shut_down(SHUTDOWN_PHASE_TIMEOUT).await;
    match supervisor.failure() {
        Some(reason) => Err(Error::failed(reason)),
        None => Ok(()),
    }
}

/// Starts the health checks and the backend discovery, and accepts connections from `listener`.
pub(crate) fn start(
    listener: TcpListener,
    config: &LoadBalancerConfig,
    ca: &str,
    supervisor: &Supervisor,
    clock: &SharedClock,
) -> Result<Backends> {
    let (discovery, endpoints) = Discovery::load(config, ca, clock)?;
    let backends = Backends::new(&endpoints);

    let start_probe = {
        let ca = ca.to_owned();
        let supervisor = supervisor.clone();
        let clock = clock.clone();
        move |backend: Backend| {
            let name = format!("health check of {}", backend.name);
            match health::Probe::new(backend, &ca, &clock) {
                Ok(probe) => spawn_until_shutdown(&supervisor, TaskKind::Session, name, probe.run()),
                Err(error) => tracing::error!(%error, "cannot start the health check of a gateway"),
            }
        }
    };
    for backend in backends.all() {
        start_probe(backend);
    }

    let discover = discovery.run(backends.clone(), start_probe);
    spawn_until_shutdown(
        supervisor,
        TaskKind::BestEffort,
        "gateway discovery".to_owned(),
        discover,
    );

    let options = proxy::Options {
        proxy_protocol: config.proxy_protocol,
        source_address: config.source_address,
    };
    let accept = proxy::accept(listener, backends.clone(), options, supervisor.clone(), clock.clone());
    supervisor.spawn(TaskKind::Listener, "load balancer", accept);

    Ok(backends)
}

fn spawn_until_shutdown(
    supervisor: &Supervisor,
    kind: TaskKind,
    name: String,
    work: impl Future<Output = ()> + Send + 'static,
) {
    let shutdown = supervisor.shutdown_token();
    supervisor.spawn(kind, name, async move {
        tokio::select! {
            () = work => {}
            () = shutdown.cancelled() => {}
        }
        Ok(())
    });
}

#[cfg(test)]
mod tests;
