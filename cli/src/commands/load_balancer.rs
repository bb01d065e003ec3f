//! `hanse load-balancer`: runs the load balancer of a local installation.

use crate::daemon::{self, ProcessArgs};
use crate::error::Result;
use crate::load_balancer;
use crate::local::service::register_process;
use hanse_runtime::clock::SystemClock;
use hanse_runtime::telemetry::{self, Format};

/// Runs `hanse load-balancer`.
pub(crate) fn run(args: &ProcessArgs) -> Result<()> {
    let _pid_guard = args.pid_file.as_deref().map(register_process).transpose()?;
    telemetry::init(Format::Json);
    daemon::runtime()?.block_on(load_balancer::run(&args.config, SystemClock::shared()))
}
