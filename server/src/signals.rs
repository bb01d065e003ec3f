//! Termination signal handling.

use crate::error::ServerError;
use hanse_base::clock::{Clock, timeout};
use hanse_base::shutdown::Shutdown;
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// Waits for SIGTERM, SIGINT or the start of the server's own shutdown.
pub(crate) async fn wait_for_shutdown(shutdown: &Shutdown) -> Result<(), ServerError> {
    let map_error = |error| ServerError::component("signal handling", error);
    let mut term = signal(SignalKind::terminate()).map_err(map_error)?;
    let mut int = signal(SignalKind::interrupt()).map_err(map_error)?;
    tokio::select! {
        _ = term.recv() => tracing::info!("SIGTERM: stopping"),
        _ = int.recv() => tracing::info!("SIGINT: stopping"),
        () = shutdown.cancelled() => {}
    }
    Ok(())
}

/// Waits like [`wait_for_shutdown`], then fails the readiness check and keeps serving for `delay`, so that load
/// balancers stop sending connections before the listeners close. A second signal or a failure ends the delay.
pub(crate) async fn wait_for_delayed_shutdown(
    shutdown: &Shutdown,
    clock: &dyn Clock,
    delay: Duration,
) -> Result<(), ServerError> {
    wait_for_shutdown(shutdown).await?;
    if delay.is_zero() || shutdown.is_cancelled() {
        return Ok(());
    }
    tracing::info!(?delay, "no longer ready; serving until load balancers have noticed");
    shutdown.announce();
    timeout(clock, delay, wait_for_shutdown(shutdown))
        .await
        .unwrap_or(Ok(()))
}
