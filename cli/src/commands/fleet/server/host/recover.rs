//! `hanse server recover`: makes a stopped server the only member, after a majority was lost permanently.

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
    let others = survivor.check(&app.clock).await.map_err(failed)?;
    step.done("they form no quorum");
    for (other, state) in others {
        app.output.note(&format!("  {other} at {state}"));
    }

    let groups = survivor
        .store_groups()
        .map_err(|error| Error::failed(error_chain(&error)))?;
    for (group, _) in groups.iter().filter(|(_, copy)| copy.is_none()) {
        app.output.note(&format!(
            "warning: {name} has no copy of store group {group}; if one of its servers survives, stop it and run \
             `hanse backup create FILE --store-group {group} --config server.toml` there before you empty it"
        ));
    }

    let warning = format!(
        "this permanently removes every server except {name}, and loses the writes that {name} has not received; \
             make sure that the others are destroyed or switched off, and not merely unreachable"
    );
    args.confirm.ask(app, &warning, "server", &name)?;

    let step = Step::start(app.output, &app.clock, "recover");
    let warnings = survivor.recover(&app.clock, &app.rng).await.map_err(failed)?;
    step.done("the other servers are locked out");

    for warning in warnings {
        app.output.note(&format!("warning: {warning}"));
    }
    app.output.line(&format!(
        "{name} is now the only server: start it, and add others with `hanse server join`"
    ))
}
