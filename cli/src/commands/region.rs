//! `hanse kill` and `hanse start`: simulate the failure and recovery of a region, for demos and drills.

use super::down::require_region;
use super::installation::InstallationLock;
use super::ports;
use super::service::{Role, Service};
use super::{tenants, up};
use crate::app::App;
use crate::error::Result;
use crate::output::progress::Step;
use std::time::Duration;

/// Runs `hanse kill`: sends SIGKILL to all processes of the region, including tenant control planes.
pub(crate) async fn kill(app: &App, region: &str) -> Result<()> {
    let layout = app.layout()?;
    require_region(&layout, region)?;
    let _lock = InstallationLock::acquire(&layout, &*app.clock).await?;
    let step = Step::start(app.output, &app.clock, &format!("kill -9 of region {region}"));
    let (server, agent) = (
        Service::in_region(&layout, region, Role::Server),
        Service::in_region(&layout, region, Role::Agent),
    );
    let (server, agent) = futures::try_join!(server.kill(&*app.clock), agent.kill(&*app.clock))?;
    let processes = tenants::stop(&layout, region, Duration::ZERO, &*app.clock).await?;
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
    app.output.note(&format!(
        "run `hanse status` to check the remaining regions, and `hanse start {region}` to restart this one"
    ));
    Ok(())
}

/// Runs `hanse start`: restarts a region.
pub(crate) async fn start(app: &App, region: &str) -> Result<()> {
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
    let up = up::Launcher::new(app, &installation, &lock)?;
    up.start_servers(std::slice::from_ref(&planned)).await?;
    up.start_agents(std::slice::from_ref(&planned)).await?;
    up.wait_for_tenants_in(std::slice::from_ref(&planned)).await
}
