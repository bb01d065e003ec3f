//! The server process, and the subcommands of `hanse server` that work on the files of its host.

mod admin_key;
mod etcd_cert;
mod init;
mod install;
mod join;
mod pod;
mod recover;
mod restore;
mod setup;
#[cfg(test)]
mod testing;

use crate::app::App;
use crate::commands::block_on;
use crate::commands::fleet::install::uninstall_server;
use crate::daemon::{self, ProcessArgs};
use clap::Subcommand;
use etcd_cert::EtcdCertArgs;
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, Result};
use hanse_local::service::register_process;
use init::InitArgs;
use join::JoinArgs;
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
pub(crate) enum HostCommand {
    /// Create an installation: its CA, keys, first server and first administrator (run once, on the first host)
    Init(InitArgs),
    /// Join an installation as a new server, with a join token (run on the new host)
    Join(JoinArgs),
    /// Restore a lost installation from its recovery kit and its newest backup (run on one new host)
    ///
    /// It shows what is lost, and asks. This machine becomes the only server, and the others join it afterwards. Read
    /// "Restore an installation" in docs/guides/backup.md first.
    Restore(Box<restore::RestoreArgs>),
    /// Stop and remove the services of this machine, and keep their data and keys (run on a server's host)
    Uninstall,
    /// Create the initial administrator's access key, or replace it to recover access (run on a server's host)
    AdminKey {
        /// Server configuration to write the key's hash to (restart the server afterwards)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Issue a one-day client certificate for etcdctl access to a tenant cluster's store (run on a server's host)
    EtcdCert(EtcdCertArgs),
    /// Initialize or join if necessary, and run the server (the command of the Helm chart)
    #[command(hide = true)]
    Pod(pod::PodArgs),
    /// Make a stopped server the only voter, after a majority was lost permanently (run on its host)
    ///
    /// Writes that this server has not received are lost, and the servers that do not respond are locked out. Read
    /// "Recover from the loss of a majority" in docs/guides/runbook.md first.
    Recover(recover::RecoverArgs),
}

/// Runs a subcommand, and then the server if the subcommand asks for it.
pub(super) fn run(app: &App, command: &HostCommand) -> Result<()> {
    let config = block_on(run_subcommand(app, command))?;
    config.map_or(Ok(()), |config| run_process(&ProcessArgs { config, pid_file: None }))
}

/// Runs the server until it fails or receives a shutdown signal.
pub(super) fn run_process(args: &ProcessArgs) -> Result<()> {
    let _pid_guard = args.pid_file.as_deref().map(register_process).transpose()?;
    let outcome = daemon::async_runtime()?.block_on(hanse_server::run(&args.config, hanse_web::files()));
    outcome.map_err(|e| Error::failed(error_chain(&e)))
}

/// Returns a configuration path if this process should continue as a server.
async fn run_subcommand(app: &App, command: &HostCommand) -> Result<Option<PathBuf>> {
    match command {
        HostCommand::AdminKey { config } => admin_key::create_admin_key(app, config).map(|()| None),
        HostCommand::EtcdCert(args) => etcd_cert::issue_etcd_cert(app, args).await.map(|()| None),
        HostCommand::Init(args) if args.setup.install.enabled => {
            Box::pin(init::init_and_install(app, args)).await.map(|()| None)
        }
        HostCommand::Join(args) if args.setup.install.enabled => {
            Box::pin(join::join_and_install(app, args)).await.map(|()| None)
        }
        HostCommand::Uninstall => Box::pin(uninstall_server(app, &install::server_name()))
            .await
            .map(|()| None),
        HostCommand::Init(args) => Ok(args.setup.start.then_some(init::init(app, args).await?)),
        HostCommand::Join(args) => Ok(args.setup.start.then_some(join::join(app, args).await?)),
        HostCommand::Restore(args) => Ok(args.start.then_some(Box::pin(restore::restore(app, args)).await?)),
        HostCommand::Pod(args) => pod::prepare(app, args).await,
        HostCommand::Recover(args) => recover::recover(app, args).await.map(|()| None),
    }
}
