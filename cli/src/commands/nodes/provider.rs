//! `hanse provider`: manages node providers.

use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::flags::OutputArgs;
use crate::manifest::ManifestArgs;
use crate::objects;
use crate::output::Format;
use crate::output::progress::Step;
use crate::output::table::{Table, sanitize};
use crate::wait::{Progress, Wait};
use clap::Subcommand;
use hanse_api::commands::{ReleaseUnclaimed, ReturnMachines, Test};
use hanse_api::nodes::NodeProvider;
use hanse_api::nodes::health::QuarantinedMachine;
use hanse_api::nodes::provider::{ProviderCheck, TEST_TIMEOUT, requested_test};
use hanse_local::error::{Error, Result};

/// The subcommands of `provider`.
#[derive(Debug, Subcommand)]
pub(crate) enum ProviderCommand {
    /// List node providers
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a node provider
    Get {
        /// Name of the node provider
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Create a node provider from a manifest
    Create(ManifestArgs),
    /// Change a node provider to match a manifest
    Update(ManifestArgs),
    /// Check a node provider's credentials, modules and permissions, without creating a machine
    Test {
        /// Name of the node provider
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// List the machines that were taken out of service because of a fault
    Quarantined(OutputArgs),
    /// Return a quarantined machine to service
    Return {
        /// Name of the node provider
        name: String,
        /// ID of the machine, or the name of its last node
        machine: String,
    },
    /// Release the machines whose claims were lost in a recovery
    ReleaseUnclaimed {
        /// Name of the node provider
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Delete a node provider
    Delete {
        /// Name of the node provider
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// Runs a subcommand of `provider`.
pub(crate) async fn provider(app: &App, command: &ProviderCommand) -> Result<()> {
    match command {
        ProviderCommand::List(output) => list(app, output.output).await,
        ProviderCommand::Get { name, output } => objects::get::<NodeProvider>(app, name, output.output).await,
        ProviderCommand::Create(args) => args.create::<NodeProvider>(app).await,
        ProviderCommand::Update(args) => args.update::<NodeProvider>(app).await,
        ProviderCommand::Test { name, output } => test(app, name, output.output).await,
        ProviderCommand::Quarantined(output) => quarantined(app, output.output).await,
        ProviderCommand::Return { name, machine } => return_machine(app, name, machine).await,
        ProviderCommand::ReleaseUnclaimed { name, confirm } => release_unclaimed(app, name, *confirm).await,
        ProviderCommand::Delete { name, confirm } => {
            objects::delete::<NodeProvider>(app, name, "no pool can then claim its node types", *confirm).await
        }
    }
}

async fn list(app: &App, format: Format) -> Result<()> {
    let providers = app.management()?.api::<NodeProvider>().list().await?;
    let mut table = Table::new(&["NAME", "KIND", "TYPES", "PHASE", "AGE", "MESSAGE"]);
    for provider in &providers {
        let spec = &provider.spec;
        let status = &provider.status;
        let kinds = [
            spec.simulated.as_ref().map(|_| "simulated"),
            spec.terraform.as_ref().map(|_| "terraform"),
            spec.kube_virt.as_ref().map(|_| "kubeVirt"),
            spec.metal3.as_ref().map(|_| "metal3"),
        ];
        let phase = hanse_api::nodes::provider::shown_phase(provider);
        // A shared network must not hide a failure.
        let unmet = status.conditions.iter().filter(|condition| !condition.is_true());
        let unmet = unmet.min_by_key(|condition| condition.kind == hanse_api::nodes::provider::TENANTS_SEPARATED);

        table.row(vec![
            provider.metadata.name.clone(),
            kinds.into_iter().flatten().collect(),
            spec.node_types().len().to_string(),
            phase.to_owned(),
            objects::age(&provider.metadata, app.clock.wall()),
            unmet.map(|condition| condition.message.clone()).unwrap_or_default(),
        ]);
    }

    let if_empty = "no node providers found; create one with `hanse provider create -f FILE`";
    app.output.list(format, &providers, &table.or_note(if_empty))
}

async fn quarantined(app: &App, format: Format) -> Result<()> {
    let providers = app.management()?.api::<NodeProvider>().list().await?;
    let mut table = Table::new(&["PROVIDER", "MACHINE", "TYPE", "PROJECT", "NODE", "SINCE", "FAULT"]);
    let mut machines = Vec::new();
    for provider in &providers {
        for machine in &provider.status.quarantined {
            table.row(vec![
                provider.metadata.name.clone(),
                machine.provider_id.clone(),
                machine.node_type.clone(),
                machine.project.clone(),
                machine.claim.clone(),
                machine.since.to_string(),
                machine.fault.clone(),
            ]);
            machines.push(machine);
        }
    }

    app.output
        .list(format, &machines, &table.or_note("no machine is quarantined"))
}

async fn return_machine(app: &App, name: &str, machine: &str) -> Result<()> {
    let providers = app.management()?.api::<NodeProvider>();
    let provider = providers.require(name).await?;

    let is_named = |found: &&QuarantinedMachine| found.provider_id == machine || found.claim == machine;
    let named = Vec::from_iter(provider.status.quarantined.iter().filter(is_named));
    let [found] = named[..] else {
        let message = format!(
            "{} quarantined machines of node provider {name:?} match {machine:?}",
            named.len()
        );
        return Err(Error::not_found(message).with_hint("use an ID that `hanse provider quarantined` lists"));
    };

    let claim_uids = vec![found.claim_uid.clone()];
    providers.command(&provider, ReturnMachines { claim_uids }).await?;
    app.output.line(&format!("{machine} is being returned to service"))
}

async fn release_unclaimed(app: &App, name: &str, confirm: ConfirmArgs) -> Result<()> {
    let providers = app.management()?.api::<NodeProvider>();
    let provider = providers.require(name).await?;
    if !provider.status.keeps_unclaimed_machines {
        return app.output.line(&format!("{name} keeps no machines without a claim"));
    }

    let warning = "this releases the machines that have no claim, and their data is lost";
    confirm.ask(app, warning, "provider", name)?;

    providers.command(&provider, ReleaseUnclaimed {}).await?;
    app.output
        .line(&format!("the unclaimed machines of {name} are being released"))
}

async fn test(app: &App, name: &str, format: Format) -> Result<()> {
    let providers = app.management()?.api::<NodeProvider>();
    let provider = providers.require(name).await?;
    providers.command(&provider, Test {}).await?;

    let mut step = Step::start(app.output, &app.clock, &format!("testing node provider {name}"));
    // The test may wait for another one, or be repeated by another server.
    let test = Wait::new(&mut step, TEST_TIMEOUT * 2, |_, _| "the test has not ended".to_owned())
        .hint("check the servers with `hanse status`")
        .wait_for(providers, name, async |found| {
            let provider = found.filter(|found| found.status.requested_test > 0);
            let provider = provider.ok_or_else(|| Error::failed("the test was dismissed, or the provider deleted"))?;
            Ok(match requested_test(&provider) {
                Some(test) => Progress::Done(test.clone()),
                None => Progress::Waiting(String::new()),
            })
        })
        .await?;
    match test.failure() {
        None => step.done("no check failed"),
        // A step that is dropped is shown as failed.
        Some(_) => drop(step),
    }

    let row = |c: &ProviderCheck| vec![objects::variant(c.result), c.check.clone(), c.message.clone()];
    let table = Table::of(&["RESULT", "CHECK", "MESSAGE"], &test.checks, row);
    app.output.list(format, &test, &table)?;

    let Some(failed) = test.failure() else { return Ok(()) };
    for line in &test.log {
        app.output.note(&sanitize(line.clone()));
    }
    Err(Error::failed(format!(
        "node provider {name:?} failed the check {:?}",
        failed.check
    )))
}
