//! `hanse down`: stops all local processes, each before the ones it depends on. With `--delete`, it also removes the
//! data.

use crate::app::App;
use crate::commands::access::login::remove_server_contexts;
use crate::confirm::ConfirmArgs;
use crate::flags::KubeconfigArgs;
use crate::logins::Logins;
use crate::output::progress::Step;
use clap::Args;
use futures::future::try_join_all;
use hanse_local::cleanup;
use hanse_local::error::Result;
use hanse_local::installation::{Installation, InstallationLock};
use hanse_local::layout::Layout;
use hanse_local::real_nodes::{self, Action};
use hanse_local::service::{Role, Service};
use std::io::IsTerminal as _;

/// Options of `down`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DownArgs {
    /// Also delete all data; on a terminal, this asks first
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs `hanse down`.
pub(crate) async fn down(app: &App, args: &DownArgs) -> Result<()> {
    let layout = app.layout()?;
    if !layout.home().exists() {
        app.output.note(&format!(
            "nothing to do: there is no installation in {}",
            layout.home().display()
        ));
        return Ok(());
    }

    if args.delete && std::io::stdin().is_terminal() {
        let home = layout.home().display();
        let warning = format!("this deletes the installation \"local\" in {home}, with all its tenant clusters");
        args.confirm.ask(app, &warning, "installation", "local")?;
    }

    let lock = InstallationLock::acquire(&layout, &*app.clock).await?;
    stop_all(app, &layout).await?;
    if !args.delete {
        app.output.note("stopped; run `hanse up` to restart with the same data");
        return Ok(());
    }

    // An unreadable plan must not prevent the removal of everything else.
    if let Ok(Some(installation)) = Installation::load(&layout) {
        let server = installation.plan.url();
        let mut logins = Logins::load()?;
        if logins.find(&server).is_some() {
            remove_server_contexts(app, &server, args.kubeconfig.path()).await?;
            logins.remove(&server);
            logins.save()?;
        }
    }

    let step = Step::start(app.output, &app.clock, "files");
    cleanup::remove_all(&layout)?;
    step.done("removed");
    drop(lock);
    Ok(())
}

/// Stops the processes of all regions that are found on disk.
async fn stop_all(app: &App, layout: &Layout) -> Result<()> {
    let regions = cleanup::regions_on_disk(layout)?;
    stop_role(app, layout, &regions, Role::Agent, "agents").await?;

    let step = Step::start(app.output, &app.clock, "tenants");
    let stops = regions
        .iter()
        .map(|region| cleanup::stop(layout, region, cleanup::SHUTDOWN_GRACE, &*app.clock));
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

    // A server that is still running could create another node.
    let halted = real_nodes::apply(layout, Action::Halt).await?;
    if halted > 0 {
        app.output.note(&stopped_summary(halted, "real node", "real nodes"));
    }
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
