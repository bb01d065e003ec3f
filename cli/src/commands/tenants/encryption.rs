//! `hanse encryption`: shows and rotates the key with which a tenant cluster encrypts its Secrets.

use super::credentials::{ShowArgs, describe_rotation};
use crate::app::App;
use crate::flags::{TenantArgs, TimeoutArgs};
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::{Args, Subcommand};
use hanse_api::commands::RotateEncryptionKey;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::rotation::RotationPhase;
use hanse_local::error::{Error, Result};

const NOT_ENCRYPTED: &str = "Hanse does not encrypt its Secrets: either its state is not in Hanse's store, its values \
     configure their own encryption, or it is waiting for an upgrade of the servers and its agent";

/// The subcommands of `encryption`.
#[derive(Debug, Subcommand)]
pub(crate) enum EncryptionCommand {
    /// Show the key of a tenant cluster and the progress of its rotation
    Get(ShowArgs),
    /// Encrypt all Secrets of a tenant cluster with a new key, and delete the previous one
    ///
    /// The API server is replaced three times, so watches have to reconnect. A sleeping tenant cluster stays asleep.
    /// Earlier snapshots and backups can still be restored.
    Rotate(RotateArgs),
}

/// Options of `encryption rotate`.
#[derive(Debug, Args)]
pub(crate) struct RotateArgs {
    #[command(flatten)]
    tenant: TenantArgs,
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
        EncryptionCommand::Get(args) => show(app, args).await,
    }
}

async fn show(app: &App, args: &ShowArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.tenant.name;
    let instance = Instance::tenant(&management, &args.tenant.project.project, name);
    let vci = instance.require().await?;

    let text = format!("{name}: {}", describe(&vci));
    app.output.show(args.output.output, &vci.status.encryption, &text)
}

async fn rotate(app: &App, args: &RotateArgs) -> Result<()> {
    let management = app.management()?;
    let name = &args.tenant.name;
    let project = &args.tenant.project.project;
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

/// Returns true if all Secrets are encrypted with the newest key.
fn is_rewritten(vci: &VirtualClusterInstance) -> bool {
    let phase = vci.status.key_rotation.as_ref().map(|rotation| rotation.phase);
    matches!(phase, None | Some(RotationPhase::Renewing | RotationPhase::Retiring))
}

/// Returns true if the Secrets are encrypted, and no rotation of their key is requested or in progress.
fn is_settled(vci: &VirtualClusterInstance) -> bool {
    let key = vci.status.encryption.as_ref();
    is_rewritten(vci) && key.is_some_and(|key| vci.status.requested_key_rotation <= key.request)
}

/// Describes the key, or the progress of its rotation.
fn describe(vci: &VirtualClusterInstance) -> String {
    let Some(status) = &vci.status.encryption else {
        return NOT_ENCRYPTED.to_owned();
    };

    if is_settled(vci) {
        return format!(
            "its Secrets are encrypted with the key {} of {}",
            status.key, status.key_created_at
        );
    }
    let progress = describe_rotation(&vci.status).filter(|_| !is_rewritten(vci));
    progress.unwrap_or_else(|| "waiting for the rotation to start".to_owned())
}
