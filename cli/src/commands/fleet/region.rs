//! `hanse kill` and `hanse start`: simulate the failure and recovery of a region, in a local installation.

use super::up::launcher::Launcher;
use crate::app::App;
use crate::output::progress::Step;
use clap::Args;
use hanse_api::fleet::placement_policy::DEFAULT_FAILOVER_AFTER_SECONDS;
use hanse_local::error::{Error, Result};
use hanse_local::installation::{Installation, InstallationLock};
use hanse_local::layout::Layout;
use hanse_local::service::{Role, Service};
use hanse_local::{cleanup, ports};
use std::time::Duration;

/// Options of `kill` and `start`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RegionArgs {
    /// Name of the region
    region: String,
}

/// Runs `hanse kill`: sends SIGKILL to all processes of the region, including tenant control planes.
pub(crate) async fn kill(app: &App, args: &RegionArgs) -> Result<()> {
    let region = args.region.as_str();
    let layout = app.layout()?;
    let installation = require_region(&layout, region)?;
    let _lock = InstallationLock::acquire(&layout, &*app.clock).await?;

    let step = Step::start(app.output, &app.clock, &format!("kill -9 of region {region}"));
    let server = Service::in_region(&layout, region, Role::Server);
    let agent = Service::in_region(&layout, region, Role::Agent);
    let (server, agent) = futures::try_join!(server.kill(&*app.clock), agent.kill(&*app.clock))?;
    let processes = cleanup::stop(&layout, region, Duration::ZERO, &*app.clock).await?;

    let describe = |killed: bool, label: &str| {
        if killed {
            format!("{label} killed")
        } else {
            format!("{label} was not running")
        }
    };
    step.done(&format!(
        "{}, {}, {processes} tenant processes killed",
        describe(server, "server"),
        describe(agent, "agent")
    ));

    let names = &installation.plan.regions;
    let is_running = |name: &&String| Service::in_region(&layout, name, Role::Server).running().is_some();
    let running = names.iter().filter(is_running).count();
    app.output.note(&consequence(region, running, names.len()));
    app.output.note(&format!(
        "run `hanse status` to check the remaining regions, and `hanse start {region}` to restart this one"
    ));
    Ok(())
}

/// Describes what happens to the tenant clusters of a killed region, if `running` of `total` local servers remain.
fn consequence(region: &str, running: usize, total: usize) -> String {
    if running > total / 2 {
        format!(
            "the tenant clusters of {region} fail over to other regions after {DEFAULT_FAILOVER_AFTER_SECONDS} s, \
             unless a placement policy or a regional store prevents it"
        )
    } else {
        format!("{running} of {total} local servers are running; without a quorum, nothing is written or fails over")
    }
}

/// Runs `hanse start`: restarts a region.
pub(crate) async fn start(app: &App, args: &RegionArgs) -> Result<()> {
    let region = args.region.as_str();
    let layout = app.layout()?;
    let installation = require_region(&layout, region)?;
    let lock = InstallationLock::acquire(&layout, &*app.clock).await?;

    let planned = installation.plan.region(region)?;
    let server = Service::in_region(&layout, region, Role::Server);
    server.wait_while_exiting(&*app.clock).await;
    if server.running().is_none() {
        for (address, protocol, label) in planned.ports() {
            ports::check(address, protocol, &format!("{label} of {region}"))?;
        }
    }

    let launcher = Launcher::new(app, &installation, &lock)?;
    let regions = std::slice::from_ref(&planned);
    launcher.start_servers(regions).await?;
    launcher.start_agents(regions).await?;
    launcher.wait_for_tenants_in(regions).await?;
    launcher.report_failovers_from(region).await
}

/// Loads the installation and checks that it has `region`. The error lists the valid regions.
fn require_region(layout: &Layout, region: &str) -> Result<Installation> {
    let installation = Installation::require(layout)?;
    installation.plan.region(region).map(|_| ())?;
    if layout.region(region, "server.toml").is_file() {
        return Ok(installation);
    }
    Err(Error::failed(format!("the files of region {region} are missing")).with_hint("run `hanse up` to recreate them"))
}
