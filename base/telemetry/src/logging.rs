//! Setup of logging.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;

/// Format of log lines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Format {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Log filter that applies unless `HANSE_LOG` is set.
///
/// It silences two noisy libraries. openraft warns on every attempt to reach a server that is down, which the server
/// status already shows. The Kubernetes client logs an error for each probe of an API server that is still starting,
/// and its callers report the errors that matter.
pub const DEFAULT_FILTER: &str = "info,openraft=error,kube_client::client::builder=off";

/// Sends logs to standard error. The filter comes from `HANSE_LOG` (such as `debug` or `info,hanse_tunnel=trace`), or
/// else from [`DEFAULT_FILTER`]. Later calls have no effect.
pub fn init(format: Format) {
    let filter = EnvFilter::try_from_env("HANSE_LOG").unwrap_or_else(|_| EnvFilter::new(DEFAULT_FILTER));
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(false);
    let result = match format {
        Format::Text => builder.try_init(),
        Format::Json => builder.json().flatten_event(true).try_init(),
    };
    match result {
        Ok(()) => hanse_base::fault_injection::log_active_switches(),
        Err(_) => tracing::debug!("logging is already initialized"),
    }
}
