//! `hanse encryption`: shows and rotates the key with which a tenant cluster encrypts its Secrets.

use crate::app::App;
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs};
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::{Args, Subcommand};
use hanse_api::commands::RotateEncryptionKey;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::encryption::EncryptionPhase;
use hanse_local::error::{Error, Result};

const NOT_ENCRYPTED: &str = "Hanse does not encrypt its Secrets: either its state is not in Hanse's store, its values \
     configure their own encryption, or it is waiting for an upgrade of the servers and its agent";

/// The subcommands of `encryption`.
#[derive(Debug, Subcommand)]
pub(crate) enum EncryptionCommand {
    /// Show the key of a tenant cluster and the progress of its rotation
    Get {
        /// Name of the tenant cluster
        #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
        name: String,
        #[command(flatten)]
        project: ProjectArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Encrypt all Secrets of a tenant cluster with a new key, and delete the previous one
    ///
    /// The API server is replaced three times, so watches have to reconnect. A sleeping tenant cluster stays asleep.
    /// Earlier snapshots and backups can still be restored.
    Rotate(RotateArgs),
}

/// Options of `encryption rotate`.
#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// Do not wait until the Secrets are rewritten
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

/// Runs an `encryption` subcommand.
pub(crate) async fn run(app: &App, command: &EncryptionCommand) -> Result<()> {
    match command {
        EncryptionCommand::Rotate(args) => rotate(app, args).await,
        EncryptionCommand::Get { name, project, output } => {
            let vci = Instance::tenant(&app.management()?, &project.project, name)
                .require()
                .await?;
            let text = format!("{name}: {}", describe(&vci));
            app.output.show(output.output, &vci.status.encryption, &text)
        }
    }
}

async fn rotate(app: &App, args: &RotateArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.name;
    let project = &args.project.project;
    let instance = Instance::tenant(&management, project, name);
    let vci = instance.require().await?;
    tenant::require_not_terminating(&vci)?;
    if vci.status.encryption.is_none() {
        return Err(Error::failed(format!("{name} has no key to rotate")).with_hint(NOT_ENCRYPTED));
    }

    instance.api().command(&vci, RotateEncryptionKey {}).await?;
    let follow = format!("`hanse encryption get {name} --project {project}` shows the progress");
    if args.no_wait {
        return app.output.line(&format!("requested a new key for {name}; {follow}"));
    }

    let mut step = Step::start(app.output, &app.clock, &format!("encryption key of {name}"));
    let wait = Wait::new(&mut step, args.timeout.timeout, |waited, status| {
        format!("the rotation is not complete after {waited}: {status}")
    });
    let wait = wait.hint(format!("it continues; {follow}"));
    let rotated = instance.wait_for(wait, async |vci| {
        if is_settled(vci) {
            Ok(Progress::Done(describe(vci)))
        } else {
            Ok(Progress::Waiting(describe(vci)))
        }
    });
    let text = rotated.await?;

    step.done("rotated");
    app.output.line(&format!("{name}: {text}"))
}

/// Returns true if the Secrets are encrypted, and no rotation is requested or in progress.
fn is_settled(vci: &VirtualClusterInstance) -> bool {
    vci.status.encryption.as_ref().is_some_and(|status| {
        status.phase == EncryptionPhase::Encrypted && vci.status.requested_key_rotation <= status.request
    })
}

/// Describes the key, or the progress of its rotation.
fn describe(vci: &VirtualClusterInstance) -> String {
    let Some(status) = &vci.status.encryption else {
        return NOT_ENCRYPTED.to_owned();
    };

    let is_requested = vci.status.requested_key_rotation > status.request;
    match status.phase {
        _ if !status.message.is_empty() => status.message.clone(),
        EncryptionPhase::Encrypted if is_requested => "waiting for the rotation to start".to_owned(),
        EncryptionPhase::Encrypted => {
            format!(
                "its Secrets are encrypted with the key {} of {}",
                status.key, status.key_created_at
            )
        }
        EncryptionPhase::Rewriting if status.remaining == 0 => "step 3 of 3: rewriting its Secrets".to_owned(),
        EncryptionPhase::Rewriting => {
            let total = status.rewritten + status.remaining;
            format!("step 3 of 3: {} of {total} Secrets are rewritten", status.rewritten)
        }
        _ if tenant::phase(vci) != "Ready" => {
            "waiting for its API server to run; if its host is lost, continue on another with `hanse move`".to_owned()
        }
        EncryptionPhase::Distributing => "step 1 of 3: giving the new key to its API server".to_owned(),
        EncryptionPhase::Activating => "step 2 of 3: switching its API server to the new key".to_owned(),
    }
}
