//! `hanse node get`, `logs`, `power` and `delete`: commands on one existing node claim.

use super::tables;
use crate::app::App;
use crate::client::http::HttpRequest;
use crate::client::management::path;
use crate::client::{ManagementClient, Served};
use crate::confirm::ConfirmArgs;
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs};
use crate::output::progress::Step;
use crate::output::style::Painter;
use crate::output::table::sanitize;
use crate::suggest::name_list;
use crate::wait::{Progress, Wait};
use crate::{objects, tenant};
use clap::{Args, ValueEnum};
use hanse_api::Timestamp;
use hanse_api::kinds::NODE_CLAIMS;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::labels::{CAPACITY_TYPE, NVLINK_DOMAIN, ZONE};
use hanse_api::nodes::power::{ANNOTATION_REBOOT, DesiredPower};
use hanse_local::error::{Error, Result};
use std::time::Duration;

/// The name and project of a claim.
#[derive(Debug, Args)]
pub(crate) struct ClaimArgs {
    /// Name of the node claim, which is also the name of its node
    #[arg(value_name = flags::NAME, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
}

/// Options of `node get`.
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    #[command(flatten)]
    claim: ClaimArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `node delete`.
#[derive(Debug, Args)]
pub(crate) struct ReleaseArgs {
    #[command(flatten)]
    claim: ClaimArgs,
    /// Do not wait until the provider has released the machine
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Options of `node power`.
#[derive(Debug, Args)]
pub(crate) struct PowerArgs {
    #[command(flatten)]
    claim: ClaimArgs,
    /// What to do; a machine that is off keeps its disks, and is still billed
    #[arg(value_enum)]
    action: PowerAction,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum PowerAction {
    On,
    Off,
    Reboot,
}

/// Returns the claim. If it does not exist, the error lists the existing ones.
async fn require(management: &ManagementClient, args: &ClaimArgs) -> Result<Served<NodeClaim>> {
    let name = &args.name;
    let project = &args.project.project;
    let claims = management.api().project(project);
    if let Some(claim) = claims.get(name).await? {
        return Ok(claim);
    }

    let all = tenant::list_in(claims, Some(project)).await?;
    let existing = name_list(&all);
    let hint = if existing.is_empty() {
        "it has no claims; use --project NAME for another project".to_owned()
    } else {
        format!("the node claims are: {existing}")
    };
    Err(Error::not_found(format!("there is no node claim {name:?} in project {project:?}")).with_hint(hint))
}

/// Follows `claim` until `is_done` is true for it, and shows progress in `step`. Returns `None` once it is gone.
pub(super) async fn wait(
    management: &ManagementClient,
    claim: &NodeClaim,
    step: &mut Step,
    timeout: Duration,
    is_done: impl Fn(&NodeClaim) -> bool,
) -> Result<Option<Served<NodeClaim>>> {
    let name = claim.name();
    let project = objects::project(&claim.metadata);
    let hint = format!("it continues in the background; check it with `hanse node get {name} --project {project}`");
    Wait::new(step, timeout, |waited, status| {
        format!("after {waited}, node claim {name} is still {status}")
    })
    .hint(hint)
    .wait_for(management.api::<NodeClaim>().project(project), name, async |found| {
        Ok(match found.filter(|found| found.metadata.uid == claim.metadata.uid) {
            Some(current) if !is_done(&current) => {
                let status = tables::join(&[tables::phase(&current), &tables::message(&current)], ": ");
                Progress::Waiting(sanitize(status))
            }
            outcome => Progress::Done(outcome),
        })
    })
    .await
}

/// Runs `hanse node get`.
pub(super) async fn get(app: &App, args: &GetArgs) -> Result<()> {
    let claim = require(&app.management()?, &args.claim).await?;
    let text = describe(&claim, app.clock.wall(), app.output.out);
    app.output.show(args.output.output, &claim, &text)?;
    let project = objects::project(&claim.metadata).to_owned();
    crate::partition::warn_about_claims(app, Some(&project), &[claim]).await
}

/// Runs `hanse node logs`.
pub(super) async fn logs(app: &App, args: &ClaimArgs) -> Result<()> {
    let management = app.management()?;
    let claim = require(&management, args).await?;

    let object = path(&NODE_CLAIMS, claim.metadata.namespace.as_deref(), Some(&args.name));
    let reply = management.send(&HttpRequest::get(format!("{object}/log"))).await?;
    let log = management.check_status(reply)?.body;

    if log.is_empty() {
        app.output
            .note("the log is empty; `hanse node get` shows what the claim waits for");
    }
    app.output.write_bytes(&log)
}

/// Runs `hanse node power`.
pub(super) async fn power(app: &App, args: &PowerArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.claim.name;
    let claim = require(&management, &args.claim).await?;

    let request = |claim: &mut NodeClaim| match args.action {
        PowerAction::On => claim.spec.power.state = DesiredPower::On,
        PowerAction::Off => claim.spec.power.state = DesiredPower::Off,
        PowerAction::Reboot => objects::annotate(&mut claim.metadata, ANNOTATION_REBOOT, "true"),
    };
    management
        .api()
        .project(&args.claim.project.project)
        .update_with(name, request)
        .await?;

    let (phase, done) = match args.action {
        PowerAction::On => ("Available", "powered on"),
        PowerAction::Off => ("Off", "powered off"),
        PowerAction::Reboot => ("Available", "rebooted"),
    };
    let has_failed = |NodeClaim { metadata, status, .. }: &NodeClaim| {
        status.release.is_some()
            || (!status.power.failure.is_empty() && status.power.observed_generation == metadata.generation)
    };
    let is_done = |current: &NodeClaim| {
        let has_begun = !current.metadata.annotations.contains_key(ANNOTATION_REBOOT);
        current.status.release.is_some() || (has_begun && (has_failed(current) || current.status.phase == phase))
    };

    let mut step = Step::start(app.output, &app.clock, &format!("machine {name}"));
    let current = wait(&management, &claim, &mut step, args.timeout.timeout, is_done).await?;
    let current = current.ok_or_else(|| Error::failed(format!("node claim {name} was deleted meanwhile")))?;
    if has_failed(&current) {
        return Err(Error::failed(sanitize(tables::message(&current))));
    }

    step.done(done);
    app.output.line(&format!("{name} {done}"))
}

/// Runs `hanse node delete`.
pub(super) async fn release(app: &App, args: &ReleaseArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.claim.name;
    let claim = require(&management, &args.claim).await?;

    let warning = format!("this evicts the pods of {name}, and releases the machine with its local disks");
    args.confirm.ask(app, &warning, "node", name)?;

    let namespace = claim.metadata.namespace.as_deref();
    let deleted = management.api::<NodeClaim>().within(namespace).delete(name).await?;
    if !claim.status.pool.is_empty() {
        let pool = &claim.status.pool;
        app.output
            .note(&format!("pool {pool} replaces the node if it is still needed"));
    }

    if deleted.is_some() && args.no_wait {
        return app.output.line(&format!("{name} is being released"));
    }

    let mut step = Step::start(app.output, &app.clock, &format!("node {name}"));
    wait(&management, &claim, &mut step, args.timeout.timeout, |_| false).await?;
    step.done("released");
    app.output.line(&format!("{name} released"))
}

/// Describes a claim and its conditions.
pub(super) fn describe(claim: &NodeClaim, now: Timestamp, paint: Painter) -> String {
    let spec = &claim.spec;
    let status = &claim.status;
    let mut out = String::new();
    let mut line = |key: &str, value: &str| {
        if !value.is_empty() {
            let value = paint.state(&sanitize(value.to_owned()));
            out.push_str(&format!("{:<13} {value}\n", format!("{key}:")));
        }
    };

    line("Name", &claim.metadata.name);
    line("Project", objects::project(&claim.metadata));
    line("Tenant", &spec.v_cluster_ref);
    line("Pool", &status.pool);
    line("Gang", &status.gang);
    line("Phase", tables::phase(claim));
    line("Message", &tables::message(claim));
    line("Fault", &status.fault);
    line("Provider", &spec.provider_ref);
    line("Type", &tables::node_type(claim));
    line("Profile", &spec.profile_ref);

    if let Some(machine) = &status.allocation {
        line("Resources", &tables::pairs(&machine.resources));
        line("GPUs in use", &tables::gpu_use(claim));
        line("Region", &machine.region);
        for (label, key) in [("Zone", ZONE), ("NVLink", NVLINK_DOMAIN), ("Capacity", CAPACITY_TYPE)] {
            line(label, &tables::property(&machine.properties, key));
        }
        line("Cost/hour", &tables::cost(machine.cost));
    }

    line("Provider ID", &status.provider_id);
    line("Addresses", &status.addresses.join(", "));
    if let Some(time) = status.retry_at {
        line("Next attempt", &format!("{time} ({} failed)", status.attempts));
    }
    if let Some(time) = status.release.as_ref().and_then(|release| release.deadline) {
        line("Drain ends", &time.to_string());
    }

    line("Age", &objects::age(&claim.metadata, now));
    out + &objects::conditions(&status.conditions, now, paint)
}
