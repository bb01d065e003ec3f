//! `hanse down`: stops all local processes, each before the ones it depends on. With `--delete`, it also removes the
//! data.

use super::installation::{Installation, InstallationLock};
use super::layout::Layout;
use super::service::{Role, Service};
use super::tenants;
use crate::app::App;
use crate::error::{Error, Result};
use crate::logins::Logins;
use crate::output::progress::Step;
use crate::verbs::login::remove_server_contexts;
use futures::future::try_join_all;
use std::path::Path;

/// Runs `hanse down`.
pub(crate) async fn down(app: &App, delete: bool, kubeconfig: Option<&Path>) -> Result<()> {
    let layout = app.layout()?;
    if !layout.home().exists() {
        app.output.note(&format!(
            "nothing to do: there is no installation in {}",
            layout.home().display()
        ));
        return Ok(());
    }
    let lock = InstallationLock::acquire(&layout, &*app.clock).await?;
    stop_all(app, &layout).await?;
    if !delete {
        app.output.note("stopped; run `hanse up` to restart with the same data");
        return Ok(());
    }
    // An unreadable plan must not prevent the removal of everything else.
    if let Ok(Some(installation)) = Installation::load(&layout) {
        let server = installation.plan.url();
        let mut logins = Logins::load()?;
        if logins.find(&server).is_some() {
            remove_server_contexts(app, &server, kubeconfig).await?;
            logins.remove(&server);
            logins.save()?;
        }
    }
    let step = Step::start(app.output, &app.clock, "files");
    tenants::remove_all(&layout)?;
    step.done("removed");
    drop(lock);
    Ok(())
}

/// Stops the processes of all regions that are found on disk.
async fn stop_all(app: &App, layout: &Layout) -> Result<()> {
    let regions = tenants::regions_on_disk(layout)?;
    stop_role(app, layout, &regions, Role::Agent, "agents").await?;
    let step = Step::start(app.output, &app.clock, "tenants");
    let stops = regions
        .iter()
        .map(|region| tenants::stop(layout, region, tenants::SHUTDOWN_GRACE, &*app.clock));
    let count: usize = try_join_all(stops).await?.into_iter().sum();
    step.done(&stopped_summary(count, "process", "processes"));
    // Stop servers one at a time, so that each transfers leadership to a server that is still running.
    for region in &regions {
        let server = std::slice::from_ref(region);
        stop_role(app, layout, server, Role::Server, &format!("server of {region}")).await?;
    }
    let step = Step::start(app.output, &app.clock, "load balancer");
    let was_running = Service::load_balancer(layout).stop(&*app.clock).await?;
    step.done(if was_running { "stopped" } else { "not running" });
    Ok(())
}

async fn stop_role(app: &App, layout: &Layout, regions: &[String], role: Role, title: &str) -> Result<()> {
    let step = Step::start(app.output, &app.clock, title);
    let services: Vec<Service> = regions
        .iter()
        .map(|region| Service::in_region(layout, region, role))
        .collect();
    let count = try_join_all(services.iter().map(|s| s.stop(&*app.clock))).await?;
    step.done(&stopped_summary(
        count.into_iter().filter(|was_running| *was_running).count(),
        "process",
        "processes",
    ));
    Ok(())
}

fn stopped_summary(count: usize, singular: &str, plural: &str) -> String {
    match count {
        0 => "none running".to_owned(),
        1 => format!("1 {singular} stopped"),
        n => format!("{n} {plural} stopped"),
    }
}

/// Loads the installation and checks that it has `region`. The error lists the valid regions.
pub(crate) fn require_region(layout: &Layout, region: &str) -> Result<Installation> {
    let installation = Installation::require(layout)?;
    installation.plan.region(region).map(|_| ())?;
    if layout.region(region, "server.toml").is_file() {
        return Ok(installation);
    }
    Err(Error::failed(format!("the files of region {region} are missing")).hint("run `hanse up` to recreate them"))
}
