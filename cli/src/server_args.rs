//! Command-line definitions of `server`: the server process and the subcommands that manage servers.

use crate::access_args::parse_ttl;
use crate::args::{OutputArgs, TimeoutArgs};
use clap::{Args, Subcommand};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

/// Options of `server`. With `--config` and no subcommand, it runs the server process.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct ServerArgs {
    #[command(subcommand)]
    pub(crate) command: Option<ServerCommand>,
    /// Configuration file
    #[arg(long, value_name = "FILE", required = true)]
    pub(crate) config: Option<PathBuf>,
    /// Run detached and record the process identity in this file
    #[arg(long, value_name = "FILE", hide = true)]
    pub(crate) pid_file: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum ServerCommand {
    /// List servers and their status
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Manage server join tokens
    Token {
        #[command(subcommand)]
        command: TokenCommand,
    },
    /// Create the initial administrator's access key, or replace it to recover access (run on a server's host)
    AdminKey {
        /// Server configuration to write the key's hash to (restart the server afterwards)
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Issue a one-day client certificate for etcdctl access to a tenant cluster's store (run on a server's host)
    EtcdCert(EtcdCertArgs),
    /// Join an installation as a new server, and write its key, certificate and configuration (run on the new host)
    Join(JoinArgs),
    /// Change the peer address of a server (update its configuration to match)
    Update {
        /// Name or ID of the server
        #[arg(value_name = "NAME|ID")]
        which: String,
        /// New address at which other servers reach its Raft port
        #[arg(long, value_name = "HOST:PORT")]
        peer_address: String,
    },
    /// Set the preferred region for Raft leaders (write latency is lowest near the leader)
    LeaderPreference(LeaderPreferenceArgs),
    /// Permanently remove a server (rejected if too few servers would remain)
    Remove(RemoveArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a one-time join token and print it (it cannot be shown again)
    Create {
        /// Region of the new server (an existing or a new region)
        #[arg(long, value_name = "NAME")]
        region: String,
        /// Lifetime of the token, such as 30m or 2h [default: 1h]
        #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
        ttl: Option<Duration>,
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// Options of `server etcd-cert`.
#[derive(Debug, Args)]
pub(crate) struct EtcdCertArgs {
    /// Name of the tenant cluster
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// Project of the tenant cluster
    #[arg(long, value_name = "NAME", default_value = "default")]
    pub(crate) project: String,
    /// Configuration file of the server
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Directory to write the certificate and key to
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
}

/// Options of `server join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Tunnel endpoint of a running server, as HOST or HOST:PORT (UDP, default port 8445)
    pub(crate) at: String,
    /// Unique name of the new server
    #[arg(long, value_name = "NAME")]
    pub(crate) name: String,
    /// File with the join token (mode 0600), or - for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: PathBuf,
    /// Host name or IP address at which clients, servers and agents reach the new server
    #[arg(long, value_name = "HOST")]
    pub(crate) address: String,
    /// IP address to listen on [default: --address, or all interfaces if that is a host name]
    #[arg(long, value_name = "IP")]
    pub(crate) listen: Option<IpAddr>,
    /// TCP port of the gateway, for clients
    #[arg(long, value_name = "PORT", default_value_t = 8443)]
    pub(crate) gateway_port: u16,
    /// TCP port for Raft traffic between servers
    #[arg(long, value_name = "PORT", default_value_t = 8444)]
    pub(crate) raft_port: u16,
    /// UDP port for agent tunnels
    #[arg(long, value_name = "PORT", default_value_t = 8445)]
    pub(crate) tunnel_port: u16,
    /// Directory for the new server's configuration, key, certificate and data
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// File with the installation's CA key, copied from a running server (tls.ca_key in its configuration)
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_key: PathBuf,
    /// File with the installation's seal key, copied from a running server (tls.seal_key in its configuration)
    #[arg(long, value_name = "FILE")]
    pub(crate) seal_key: PathBuf,
    /// Start the server in the foreground after joining
    #[arg(long)]
    pub(crate) start: bool,
}

/// Options of `server leader-preference`.
#[derive(Debug, Args)]
pub(crate) struct LeaderPreferenceArgs {
    /// Region whose servers should lead whenever one of them is able to
    #[arg(value_name = "REGION", required_unless_present = "clear")]
    pub(crate) region: Option<String>,
    /// Clear the preference and keep the current leaders
    #[arg(long, conflicts_with = "region")]
    pub(crate) clear: bool,
    /// Apply to one Raft group only: management (management API objects) or tenants (tenant cluster data)
    #[arg(long, value_name = "GROUP", value_parser = ["management", "tenants"])]
    pub(crate) group: Option<String>,
}

/// Options of `server remove`.
#[derive(Debug, Args)]
pub(crate) struct RemoveArgs {
    /// Name or ID of the server
    #[arg(value_name = "NAME|ID")]
    pub(crate) which: String,
    /// Keep retrying until the server is removed
    #[arg(long)]
    pub(crate) wait: bool,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}
