//! Command-line definitions of `agent`: the agent process and the subcommands that manage agents.

use crate::access_args::parse_ttl;
use crate::args::OutputArgs;
use clap::{Args, Subcommand};
use std::path::PathBuf;
use std::time::Duration;

/// Options of `agent`. With `--config` and no subcommand, it runs the agent process.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct AgentArgs {
    #[command(subcommand)]
    pub(crate) command: Option<AgentCommand>,
    /// Configuration file
    #[arg(long, value_name = "FILE", required = true)]
    pub(crate) config: Option<PathBuf>,
    /// Run detached and record the process identity in this file
    #[arg(long, value_name = "FILE", hide = true)]
    pub(crate) pid_file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum AgentCommand {
    /// List connected clusters and the status of their agents
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Manage agent enrolment tokens
    Token {
        #[command(subcommand)]
        command: AgentTokenCommand,
    },
    /// Revoke the agent of a connected cluster immediately (a new token is required to enrol again)
    Revoke {
        /// Name of the connected cluster
        cluster: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum AgentTokenCommand {
    /// Create and print a one-time enrolment token (the new agent replaces the cluster's current one)
    Create {
        /// Connected cluster that the agent will manage
        #[arg(long, value_name = "NAME")]
        cluster: String,
        /// Lifetime of the token, such as 30m or 2h [default: 1h]
        #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
        ttl: Option<Duration>,
        #[command(flatten)]
        output: OutputArgs,
    },
}
