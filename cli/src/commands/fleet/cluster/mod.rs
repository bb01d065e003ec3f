//! `hanse cluster`: adds and removes Kubernetes clusters, and shows their status.
//!
//! - `connect`, `disconnect`, `status`: the commands.
//! - `kubernetes`, `helm`: access to the Kubernetes cluster, with the user's own kubeconfig.
//! - `diagnosis`: the reason why an agent is not running.

mod connect;
mod diagnosis;
mod disconnect;
mod helm;
mod kubernetes;
mod status;

use crate::app::App;
use crate::flags::OutputArgs;
use clap::Subcommand;
use hanse_local::error::Result;

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// Install the agent in a Kubernetes cluster with helm, and wait until it is online
    ///
    /// Run the command again to continue after an error, or to change values. Earlier values are kept.
    Add(Box<connect::ConnectArgs>),
    /// Revoke and uninstall the agent of a cluster that hosts nothing, and list what stays
    ///
    /// Tenant clusters that ran there get new keys. Their earlier service account tokens and client certificates work
    /// for another 30 days. If the host was compromised, run `hanse agent revoke` first.
    Remove(disconnect::DisconnectArgs),
    /// List connected clusters
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a connected cluster; with --kube-context or --kubeconfig, also inspect the pod of its agent
    Get(status::StatusArgs),
}

/// Runs a `cluster` subcommand.
pub(crate) async fn cluster(app: &App, command: &ClusterCommand) -> Result<()> {
    match command {
        ClusterCommand::Add(args) => Box::pin(connect::connect(app, args)).await,
        ClusterCommand::Remove(args) => Box::pin(disconnect::disconnect(app, args)).await,
        ClusterCommand::List(output) => status::list(app, output.output).await,
        ClusterCommand::Get(args) => Box::pin(status::status(app, args)).await,
    }
}
