//! `hanse server recover`: makes a stopped server the only voter, after a majority was lost permanently.

use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::output::progress::Step;
use clap::Args;
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, Result};
use hanse_server::ServerError;
use hanse_server::membership::majority_loss::Survivor;
use std::path::PathBuf;

/// Options of `server recover`.
#[derive(Debug, Args)]
pub(crate) struct RecoverArgs {
    /// Configuration of the surviving server, which must be stopped
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs `hanse server recover`.
pub(super) async fn recover(app: &App, args: &RecoverArgs) -> Result<()> {
    let failed = |error: ServerError| Error::failed(error_chain(&error));
    let survivor = Survivor::open(&args.config).map_err(failed)?;
    let name = survivor.name().to_owned();

    let step = Step::start(app.output, &app.clock, "contact the other servers");
    let plan = survivor.check(&app.clock).await.map_err(failed)?;
    step.done("they form no quorum");
    for other in &plan.kept {
        app.output.note(&format!("  keeps {other}, which is running"));
    }
    for (other, state) in &plan.removed {
        app.output.note(&format!("  removes {other} at {state}"));
    }
    for group in &plan.groups_to_repair {
        app.output.note(&format!(
            "warning: store group {group} has no quorum without the removed servers, and loses their replicas; if one \
             of its servers has survived, start it first"
        ));
    }

    let warning = format!(
        "this permanently removes the servers that do not respond, and loses the writes that {name} has not received; \
         make sure that they are destroyed or switched off, and not merely unreachable. All tenant control planes \
         restart. A regional store group that has its quorum keeps its data, but the service account tokens and client \
         certificates of its tenant clusters are revoked, because the record of who has them may be lost"
    );
    args.confirm.show_and_ask(app, &warning, "server", &name)?;

    let step = Step::start(app.output, &app.clock, "recover");
    let warnings = survivor.recover(&plan, &app.clock, &app.rng).await.map_err(failed)?;
    step.done("the lost servers are locked out");

    for warning in warnings {
        app.output.note(&format!("warning: {warning}"));
    }
    app.output.line(&format!(
        "{name} is now the only voter: start it, and run `hanse region replace REGION` for each lost region"
    ))
}
