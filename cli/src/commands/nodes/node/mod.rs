//! `hanse nodes` and `hanse node`: the private nodes of tenant clusters, and standalone machines.
//!
//! - [`overview`], [`watch`]: `hanse nodes`.
//! - [`claim`], [`create`], [`token`]: commands on node claims.
//! - [`catalog`]: lists of providers, node types and pools.
//! - [`tables`]: how claims and pools are shown.

mod catalog;
mod claim;
mod create;
mod overview;
mod tables;
mod token;
mod watch;

use super::node_process::NodeProcessCommand;
use crate::app::App;
use crate::flags::OutputArgs;
use clap::Subcommand;
use hanse_local::error::Result;

pub(crate) use watch::{NodesArgs, nodes};

/// The subcommands of `node`.
#[derive(Debug, Subcommand)]
pub(crate) enum NodeCommand {
    #[command(flatten)]
    Client(ClientCommand),
    #[command(flatten)]
    Process(NodeProcessCommand),
}

/// The subcommands of `node` that use the management API.
#[derive(Debug, Subcommand)]
pub(crate) enum ClientCommand {
    /// List the node claims of a project, including standalone machines
    #[command(visible_alias = "ls")]
    List(catalog::ScopeArgs),
    /// Show a node claim and its conditions
    #[command(visible_alias = "describe")]
    Get(claim::GetArgs),
    /// Print the provisioning log of a node claim
    Logs(claim::ClaimArgs),
    /// Claim a machine from a provider, on its own or for a tenant cluster, and wait until it is available
    Create(create::CreateArgs),
    /// Drain a node and release its machine; its pool replaces it if it is still needed
    #[command(visible_alias = "delete")]
    Release(claim::ReleaseArgs),
    /// List node providers (administrators only)
    Providers(OutputArgs),
    /// List the node types that a project may use, with their cost and capacity
    Types(catalog::ScopeArgs),
    /// List the node pools of a project's tenant clusters
    Pools(catalog::ScopeArgs),
    /// Print a command that joins one machine of your own to a tenant cluster
    Token(token::TokenArgs),
}

/// Runs a subcommand of `node` that uses the management API.
pub(crate) async fn node(app: &App, command: &ClientCommand) -> Result<()> {
    match command {
        ClientCommand::List(args) => catalog::claims(app, args).await,
        ClientCommand::Get(args) => claim::get(app, args).await,
        ClientCommand::Logs(args) => claim::logs(app, args).await,
        ClientCommand::Create(args) => create::create(app, args).await,
        ClientCommand::Release(args) => claim::release(app, args).await,
        ClientCommand::Providers(args) => catalog::providers(app, args.output).await,
        ClientCommand::Types(args) => catalog::types(app, args).await,
        ClientCommand::Pools(args) => catalog::pools(app, args).await,
        ClientCommand::Token(args) => token::token(app, args).await,
    }
}
