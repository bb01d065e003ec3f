//! `hanse load-balancer`: runs the load balancer of a local installation.

use crate::daemon::{self, ProcessArgs};
use crate::signal;
use hanse_base::clock::SystemClock;
use hanse_local::error::Result;
use hanse_local::load_balancer;
use hanse_local::service::register_process;
use hanse_telemetry::logging::{self, Format};

/// Runs `hanse load-balancer`.
pub(crate) fn run(args: &ProcessArgs) -> Result<()> {
    let _pid_guard = args.pid_file.as_deref().map(register_process).transpose()?;
    logging::init(Format::Json);
    let balancer = load_balancer::run(&args.config, SystemClock::shared(), signal::shutdown_signal());
    daemon::async_runtime()?.block_on(balancer)
}
