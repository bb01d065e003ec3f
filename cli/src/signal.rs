//! The signals that stop a process or a command.

use hanse_local::error::{Error, Result};

/// Completes when the process receives SIGTERM or SIGINT.
#[cfg(unix)]
pub(crate) async fn shutdown_signal() -> Result<()> {
    use tokio::signal::unix::{SignalKind, signal};

    let to_error = |e: std::io::Error| Error::failed(format!("cannot install signal handlers: {e}"));
    let mut terminate = signal(SignalKind::terminate()).map_err(to_error)?;
    let mut interrupt = signal(SignalKind::interrupt()).map_err(to_error)?;
    tokio::select! {
        _ = terminate.recv() => tracing::info!("SIGTERM: stopping"),
        _ = interrupt.recv() => tracing::info!("SIGINT: stopping"),
    }
    Ok(())
}

/// Completes when the user presses Ctrl-C.
#[cfg(not(unix))]
pub(crate) async fn shutdown_signal() -> Result<()> {
    let pressed = tokio::signal::ctrl_c().await;
    pressed.map_err(|e| Error::failed(format!("cannot install a handler for Ctrl-C: {e}")))
}
