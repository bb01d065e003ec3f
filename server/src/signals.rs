//! Termination signal handling.

use crate::error::ServerError;
use hanse_runtime::shutdown::Shutdown;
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
