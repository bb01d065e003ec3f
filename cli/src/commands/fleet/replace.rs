//! `hanse region replace`: gives up the lost machines of a region. A server plans the steps that it takes.

use super::store_repair;
use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::{ConfirmArgs, with_losses};
use crate::flags::TimeoutArgs;
use crate::output::progress::Step;
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::fleet::replacement::{ReplacementPlan, ReplacementStep, replace_command};
use hanse_api::fleet::server::join_command;
use hanse_api::fleet::{Cluster, Region, Server, StoreGroup};
use hanse_api::name::check_label;
use hanse_local::error::{Error, ErrorClass, Result};
use serde_json::json;
use std::time::Duration;

/// Maximum number of plans that one run follows.
const MAX_PLANS: usize = 5;
/// Maximum time to wait for tenant clusters to leave the lost hosts. Spaces, and some tenant clusters, never do.
const EMPTY_HOSTS_TIMEOUT: Duration = Duration::from_secs(90);

/// What follows from the removal of a server or a host.
const ROTATIONS: &str = "The tenant clusters whose keys the lost machines knew get new ones while they keep running. \
    Their service account tokens and client certificates work for another 30 days, unless they are listed above.\n\
    The keys of the installation do not change by themselves. Unless the disks of lost servers are destroyed, run \
    `hanse server keyring rotate-encryption-key` and `hanse server keyring rotate-ca add` afterwards.\n\
    After a theft, run `hanse agent revoke NAME` first and `hanse server report-compromise` afterwards, so that the \
    old keys of tenant clusters are rejected at once.";

/// Options of `region replace`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ReplaceArgs {
    /// Name of the region
    region: String,
    /// Only show the steps and what would be lost
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs `hanse region replace`.
pub(super) async fn replace(app: &App, args: &ReplaceArgs) -> Result<()> {
    let region = &args.region;
    check_label(region).map_err(|reason| Error::usage(format!("region {region:?}: {reason}")))?;
    let management = app.management()?;

    let plan = fetch_plan(&management, region).await?;
    if plan.steps.is_empty() {
        let outcome = if plan.postponed.is_empty() {
            format!("nothing to do: no server or host of region {region} is lost")
        } else {
            format!("nothing to do yet in region {region}")
        };
        return app.output.line(&with_next_steps(outcome, region, &plan));
    }

    let description = describe(region, &plan);
    if args.dry_run {
        return app.output.line(&description);
    }
    args.confirm.show_and_ask(app, &description, "region", region)?;

    let left = Box::pin(take_steps(app, &management, args, plan)).await?;
    let outcome = format!("the lost machines of region {region} are given up");
    app.output.line(&with_next_steps(outcome, region, &left))
}

async fn fetch_plan(management: &ManagementClient, region: &str) -> Result<ReplacementPlan> {
    let path = format!("{}/replaceplan", management.api::<Region>().path(region));
    management.fetch(&path).await.map_err(|error| {
        if error.kind() != ErrorClass::Unreachable {
            return error;
        }
        error.with_hint(
            "this needs a majority of the servers; if half of them or more are lost for good, first run `hanse server \
             recover --config FILE` on a survivor",
        )
    })
}

fn describe(region: &str, plan: &ReplacementPlan) -> String {
    let steps = Vec::from_iter(plan.steps.iter().map(ToString::to_string));
    let mut parts = vec![with_losses(
        &format!("replacing region {region} takes these steps:"),
        &steps,
    )];
    if !plan.losses.is_empty() {
        parts.push(with_losses("It loses:", &plan.losses));
    }
    if !plan.postponed.is_empty() {
        parts.push(with_losses("It may leave to a later run:", &plan.postponed));
    }
    if plan
        .steps
        .iter()
        .any(|step| matches!(step, ReplacementStep::WriteOff { .. }))
    {
        parts.push(format!(
            "One run is enough if you first add the new server, under another address than the lost one:\n{}",
            join_commands(region, plan)
        ));
    }

    if plan
        .steps
        .iter()
        .any(|step| starts_rotations(step) && !plan.is_removal_of_revoked_host(step))
    {
        parts.push(ROTATIONS.to_owned());
    }
    parts.push(
        "Make sure that the lost machines have stopped. If they are only cut off, whatever they accept is lost."
            .to_owned(),
    );
    parts.join("\n")
}

const fn starts_rotations(step: &ReplacementStep) -> bool {
    matches!(
        step,
        ReplacementStep::RevokeAgent { .. } | ReplacementStep::RemoveServer { .. } | ReplacementStep::RemoveHost { .. }
    )
}

/// Takes steps until none is left, and returns the last plan. A plan that has changed is confirmed again.
async fn take_steps(
    app: &App,
    management: &ManagementClient,
    args: &ReplaceArgs,
    mut confirmed: ReplacementPlan,
) -> Result<ReplacementPlan> {
    let region = &args.region;
    let hint = format!("run `{}` again to see the remaining steps", replace_command(region));

    for _ in 0..MAX_PLANS {
        let plan = Box::pin(take_confirmed_steps(app, management, args, &confirmed)).await?;
        if plan.steps.is_empty() {
            return Ok(plan);
        }

        // A machine that is joining or restarting looks lost, and a user who passed `--yes` did not mean that one.
        let is_new_loss = |step: &&ReplacementStep| !confirmed.covers(step) && !step.only_restores();
        if args.confirm.yes
            && let Some(step) = plan.steps.iter().find(is_new_loss)
        {
            let message = format!("the plan has changed since it was confirmed, and would now also {step}");
            return Err(Error::failed(message).with_hint(hint));
        }

        let description = format!("the plan has changed; {}", describe(region, &plan));
        args.confirm.show_and_ask(app, &description, "region", region)?;
        confirmed = plan;
    }
    Err(Error::failed("the plan keeps changing").with_hint(hint))
}

/// Takes the steps that `confirmed` covers, and returns the plan that remains. Each comes from a new plan, so that a
/// machine which has returned is spared.
async fn take_confirmed_steps(
    app: &App,
    management: &ManagementClient,
    args: &ReplaceArgs,
    confirmed: &ReplacementPlan,
) -> Result<ReplacementPlan> {
    // A step can lead to one more, as a revocation does to the removal of its host.
    for _ in 0..=2 * confirmed.steps.len() + confirmed.revoked_hosts.len() {
        let mut plan = fetch_plan(management, &args.region).await?;
        if plan.awaits_empty_hosts() {
            plan = Box::pin(wait_for_empty_host(app, management, args)).await?;
        }

        let Some(step) = plan.steps.first().filter(|step| confirmed.covers(step)) else {
            return Ok(plan);
        };
        take_step(app, management, args, step).await?;
    }
    fetch_plan(management, &args.region).await
}

/// Waits until a lost host is empty, and returns the plan. After the time limit, the plan still postpones its removal.
async fn wait_for_empty_host(app: &App, management: &ManagementClient, args: &ReplaceArgs) -> Result<ReplacementPlan> {
    let region = &args.region;
    let has_emptied = async || -> Result<Progress<ReplacementPlan>> {
        let plan = fetch_plan(management, region).await?;
        if plan.awaits_empty_hosts() {
            return Ok(Progress::Polling(format!(
                "some are still on {}",
                plan.revoked_hosts.join(", ")
            )));
        }
        Ok(Progress::Done(plan))
    };

    let mut progress = Step::start(
        app.output,
        &app.clock,
        "wait for tenant clusters to leave the lost hosts",
    );
    let limit = args.timeout.timeout.min(EMPTY_HOSTS_TIMEOUT);
    let message = |waited: &str, status: &str| format!("after {waited}, {status}");
    let outcome = Wait::new(&mut progress, limit, message).poll(has_emptied).await;

    match outcome {
        Ok(plan) => {
            progress.done("");
            Ok(plan)
        }
        Err(error) if error.kind() == ErrorClass::TimedOut => {
            progress.done(&error.to_string());
            fetch_plan(management, region).await
        }
        Err(error) => Err(error),
    }
}

/// Takes one step. A conflict is a reason to wait, because a store group may still be changing its servers, or a region
/// may not count as cut off yet.
async fn take_step(app: &App, management: &ManagementClient, args: &ReplaceArgs, step: &ReplacementStep) -> Result<()> {
    let region = &args.region;
    let limit = args.timeout.timeout;
    let is_taken = async || -> Result<Progress<bool>> {
        let conflict = match Box::pin(send(management, region, step)).await {
            Err(error) if error.kind() == ErrorClass::Conflict => error,
            sent => return sent.map(|()| Progress::Done(true)),
        };
        if fetch_plan(management, region).await?.steps.first() == Some(step) {
            return Ok(Progress::Polling(conflict.to_string()));
        }
        Ok(Progress::Done(false))
    };

    let mut progress = Step::start(app.output, &app.clock, &step.to_string());
    if matches!(step, ReplacementStep::RemoveServer { .. }) {
        progress.set_status("waiting for the other servers to agree");
    }

    let message = |waited: &str, reason: &str| format!("the step has not succeeded after {waited}: {reason}");
    let hint = format!("run `{}` again to continue", replace_command(region));
    if !Wait::new(&mut progress, limit, message)
        .hint(hint)
        .poll(is_taken)
        .await?
    {
        progress.done("skipped, because the plan has changed");
        return Ok(());
    }

    if let ReplacementStep::Repair { group, .. } | ReplacementStep::FinishRepair { group } = step {
        progress.done("it is underway");
        return store_repair::wait(app, group, limit).await;
    }
    progress.done("");
    Ok(())
}

/// Sends the request of `step`, if it has one.
async fn send(management: &ManagementClient, region: &str, step: &ReplacementStep) -> Result<()> {
    match step {
        ReplacementStep::Repair { group, plan } => store_repair::request(management, group, "", plan).await,
        ReplacementStep::FinishRepair { .. } => Ok(()),
        ReplacementStep::WriteOff { group } => {
            let path = format!("{}/writeoff", management.api::<Region>().path(region));
            let body = json!({ "spec": { "storeGroup": group } });
            management.post(path, &body).await.map(drop)
        }
        ReplacementStep::SetMembers { group, voters, learner } => {
            let edit = |changed: &mut StoreGroup| {
                changed.spec.voters.clone_from(voters);
                changed.spec.learner.clone_from(learner);
            };
            management.api::<StoreGroup>().update_with(group, edit).await
        }
        ReplacementStep::RevokeAgent { host } => {
            let path = format!("{}/agentrevocation", management.api::<Cluster>().path(host));
            let body = json!({ "spec": { "destroyed": true } });
            management.post(path, &body).await.map(drop)
        }
        ReplacementStep::RemoveServer { server, .. } => management.api::<Server>().delete(server).await.map(drop),
        ReplacementStep::RemoveHost { host } => management.api::<Cluster>().delete(host).await.map(drop),
    }
}

/// Returns the lines with the commands that add a server to `region`.
fn join_commands(region: &str, plan: &ReplacementPlan) -> String {
    let join = join_command(&plan.join_url, Some(region));
    format!("  hanse server token create --region {region}\n  {join}")
}

/// Returns `outcome`, followed by the commands that add the machines which `region` lacks, and by what is postponed.
fn with_next_steps(outcome: String, region: &str, plan: &ReplacementPlan) -> String {
    let url = &plan.join_url;
    let mut parts = vec![outcome];
    if plan.lacks_server {
        parts.push(format!(
            "To add a machine with a server and a host, create a token here, and paste it there:\n{}",
            join_commands(region, plan)
        ));
    }
    if plan.lacks_host {
        parts.push(format!(
            "To add a machine that is only a host:\n  hanse agent token create --cluster NAME --region {region}\n  \
             hanse agent join {url} --region {region} --install"
        ));
    }

    if !plan.postponed.is_empty() {
        let heading = format!("Run `{}` again for the rest:", replace_command(region));
        parts.push(with_losses(&heading, &plan.postponed));
    }
    parts.join("\n")
}
