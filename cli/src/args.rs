//! Top-level command-line definitions.

use crate::access_args::{AuthCommand, KeyCommand, MembersCommand, ProjectCommand, TeamCommand, UserCommand};
use crate::agent_args::AgentArgs;
use crate::audit_args::AuditCommand;
use crate::backup_args::{BackupArgs, RestoreArgs};
use crate::error::EXIT_CODES;
use crate::output::Format;
use crate::server_args::ServerArgs;
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use std::path::PathBuf;
use std::time::Duration;

/// A multi-region control plane for fleets of tenant Kubernetes clusters
#[derive(Debug, Parser)]
#[command(name = "hanse", version, disable_help_subcommand = true, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    /// Directory of the local installation [default: ~/.local/share/hanse]
    #[arg(long, global = true, env = "HANSE_HOME", value_name = "DIR", hide_env_values = true)]
    pub(crate) home: Option<PathBuf>,
    /// URL of an installation that you are logged in to [default: the most recent login]
    #[arg(
        long,
        global = true,
        env = "HANSE_SERVER",
        value_name = "URL",
        hide_env_values = true
    )]
    pub(crate) server: Option<String>,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The `--output` flag.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct OutputArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: Format,
}

/// The `--project` flag.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProjectArgs {
    /// Project of the tenant cluster
    #[arg(short, long, default_value = "default", value_name = "NAME")]
    pub(crate) project: String,
}

/// The `--kubeconfig` flag.
#[derive(Clone, Debug, Args)]
pub(crate) struct KubeconfigArgs {
    /// Path to the kubeconfig file [default: $KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    pub(crate) kubeconfig: Option<PathBuf>,
}

/// The `--timeout` flag.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct TimeoutArgs {
    /// Maximum time to wait, such as 90s or 5m
    #[arg(long, default_value = "5m", value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Duration,
}

/// Options of a long-running process.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProcessArgs {
    /// Configuration file
    #[arg(long, value_name = "FILE")]
    pub(crate) config: PathBuf,
    /// Run detached and record the process identity in this file
    #[arg(long, value_name = "FILE", hide = true)]
    pub(crate) pid_file: Option<PathBuf>,
}

/// Options of `up`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UpArgs {
    /// Comma-separated region names for a new installation [default: eu,us,ap]
    #[arg(long, value_delimiter = ',', value_name = "NAMES")]
    pub(crate) regions: Option<Vec<String>>,
    /// Loopback address block for a new installation: addresses start at 127.<B>.0.1 [default: 0]
    #[arg(long, value_name = "B")]
    pub(crate) address_block: Option<u8>,
    /// Do not create an initial tenant cluster
    #[arg(long)]
    pub(crate) no_tenant: bool,
}

/// Options of `login`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LoginArgs {
    /// URL of the installation, such as https://hanse.example.com
    pub(crate) url: String,
    /// File with the access key, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) access_key_file: Option<PathBuf>,
    /// File with the installation's CA certificate [default: the system trust store]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// Skip verification of the server's certificate
    #[arg(long, conflicts_with = "ca_file")]
    pub(crate) insecure: bool,
    /// Log in with a password, as the user with this name or email address
    #[arg(long, value_name = "NAME", conflicts_with = "access_key_file")]
    pub(crate) user: Option<String>,
    /// File with the password (mode 0600), or - for standard input [default: prompt]
    #[arg(long, value_name = "FILE", requires = "user")]
    pub(crate) password_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) way: LoginFlowArgs,
}

/// Flags that select the flow for logging in through an identity provider.
#[derive(Clone, Copy, Debug, Args)]
#[group(multiple = false, conflicts_with_all = ["access_key_file", "user"])]
pub(crate) struct LoginFlowArgs {
    /// Log in through an identity provider, using the browser on this machine
    #[arg(long)]
    pub(crate) browser: bool,
    /// Log in through an identity provider, using any browser, and paste the resulting code here
    #[arg(long)]
    pub(crate) headless: bool,
    /// Log in through an identity provider, by approving a device code in any browser
    #[arg(long)]
    pub(crate) device: bool,
}

/// Options of `create`.
#[derive(Clone, Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the tenant cluster
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Region to place the tenant cluster in [default: any]
    #[arg(long, value_name = "NAME", conflicts_with = "cluster")]
    pub(crate) region: Option<String>,
    /// Connected cluster to place the tenant cluster on [default: any]
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<String>,
    /// Number of simulated nodes [default: 3]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=1000))]
    pub(crate) simulated_nodes: Option<u32>,
    /// Number of GPUs per simulated node [default: 0]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=64))]
    pub(crate) gpus: Option<u32>,
    #[command(flatten)]
    pub(crate) limits: StoreLimitArgs,
    /// Do not wait for the tenant cluster to become ready
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

/// Store limits of a tenant cluster. The server validates them.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct StoreLimitArgs {
    /// Storage quota in bytes (minimum 16777216) [default: no limit]
    #[arg(long, value_name = "N")]
    pub(crate) store_bytes: Option<u64>,
    /// Maximum number of stored objects (minimum 1000) [default: no limit]
    #[arg(long, value_name = "N")]
    pub(crate) store_keys: Option<u64>,
    /// Maximum store writes per second on each server (minimum 20) [default: no limit]
    #[arg(long, value_name = "N")]
    pub(crate) store_writes_per_second: Option<u32>,
}

/// Options of `connect`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ConnectArgs {
    /// Name of the tenant cluster
    #[arg(required_unless_present_any = ["management", "cluster"])]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Add a context for the management API instead
    #[arg(long, conflicts_with = "name")]
    pub(crate) management: bool,
    /// Add a context for this connected cluster instead (its agent must have a kubeconfig for it)
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "management", "project"])]
    pub(crate) cluster: Option<String>,
    /// Do not switch the current context
    #[arg(long)]
    pub(crate) no_switch: bool,
    /// Keep your access key out of the kubeconfig: all contexts of this installation run `hanse token` to get a
    /// one-hour token
    #[arg(long)]
    pub(crate) no_key: bool,
    /// Print a kubeconfig instead of modifying the kubeconfig file
    #[arg(long, conflicts_with_all = ["no_switch", "kubeconfig"])]
    pub(crate) print: bool,
    #[command(flatten)]
    pub(crate) kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
}

/// Options of `delete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Name of the tenant cluster
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Wait until the tenant cluster is deleted
    #[arg(long)]
    pub(crate) wait: bool,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
    #[command(flatten)]
    pub(crate) kubeconfig: KubeconfigArgs,
}

/// Options of `token`.
#[derive(Clone, Debug, Args)]
pub(crate) struct TokenArgs {
    /// Name of the tenant cluster [default: the cluster requested by kubectl]
    pub(crate) name: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Print a token for this connected cluster instead
    #[arg(long, value_name = "NAME", conflicts_with_all = ["name", "project"])]
    pub(crate) cluster: Option<String>,
}

/// Options of `logs`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LogsArgs {
    /// Name of the tenant cluster
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Control plane component to show logs for
    #[arg(long, value_name = "NAME", default_value = "kube-apiserver")]
    #[arg(value_parser = ["kube-apiserver", "kube-controller-manager", "kube-scheduler", "kwok"])]
    pub(crate) component: String,
    /// Number of recent lines to show
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub(crate) tail: u64,
    /// Stream new log lines
    #[arg(short, long)]
    pub(crate) follow: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a local installation: three regions with one server and one agent each, and an initial tenant cluster
    Up(UpArgs),
    /// Stop the local installation (`up` restarts it with its data)
    Down {
        /// Also delete all data
        #[arg(long)]
        delete: bool,
        #[command(flatten)]
        kubeconfig: KubeconfigArgs,
    },
    /// Kill all processes of a local region with SIGKILL
    Kill {
        /// Name of the region
        region: String,
    },
    /// Restart a region of the local installation
    Start {
        /// Name of the region
        region: String,
    },
    /// Log in to an installation with an identity provider, an access key or a password
    Login(LoginArgs),
    /// Log out and remove the installation's contexts from the kubeconfig
    Logout {
        #[command(flatten)]
        kubeconfig: KubeconfigArgs,
    },
    /// Create a tenant cluster and wait until its API server is ready
    Create(CreateArgs),
    /// Add a kubeconfig context for a tenant cluster and switch to it
    Connect(ConnectArgs),
    /// Print a one-hour token for a cluster (for scripts, and for kubectl after `connect --no-key`)
    Token(TokenArgs),
    /// Switch back to the context that was current before `connect`
    Disconnect {
        #[command(flatten)]
        kubeconfig: KubeconfigArgs,
    },
    /// List tenant clusters
    #[command(visible_alias = "ls")]
    List {
        /// Only list tenant clusters in this project
        #[arg(short, long, value_name = "NAME")]
        project: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show a tenant cluster and its conditions
    Get {
        /// Name of the tenant cluster
        name: String,
        #[command(flatten)]
        project: ProjectArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print the control plane logs of a tenant cluster
    Logs(LogsArgs),
    /// Delete a tenant cluster and all its data
    Delete(DeleteArgs),
    /// Inspect authorization and test identity providers
    Auth {
        #[command(subcommand)]
        command: AuthCommand,
    },
    /// Manage access keys
    Key {
        #[command(subcommand)]
        command: KeyCommand,
    },
    /// Manage users, passwords and sessions
    User {
        #[command(subcommand)]
        command: UserCommand,
    },
    /// Manage teams
    Team {
        #[command(subcommand)]
        command: TeamCommand,
    },
    /// Manage projects
    Project {
        #[command(subcommand)]
        command: ProjectCommand,
    },
    /// Manage the members of a project
    Members {
        #[command(subcommand)]
        command: MembersCommand,
    },
    /// List, verify and export the audit log (administrators only)
    Audit {
        #[command(subcommand)]
        command: AuditCommand,
    },
    /// Write an online backup of the installation or of one tenant cluster (administrators only)
    Backup(BackupArgs),
    /// Restore a server's data directory offline, or one tenant cluster online, from a backup
    Restore(RestoreArgs),
    /// Show the status of regions, servers, agents and tenant clusters
    Status {
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print the client and server versions
    Version {
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print a shell completion script
    Completion {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Validate or print the configuration of a server, agent or load balancer
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Run a server, or manage servers
    Server(ServerArgs),
    /// Run the agent of a connected cluster, or manage agents
    Agent(AgentArgs),
    /// Run the replicated store as a drop-in replacement for etcd, with etcd's flags and ETCD_* variables
    #[command(disable_help_flag = true, disable_version_flag = true)]
    Store {
        /// Flags in etcd's syntax (--help lists the supported ones)
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FLAGS")]
        flags: Vec<String>,
    },
    /// Run the TCP load balancer for the local gateways
    #[command(hide = true)]
    LoadBalancer(ProcessArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate a configuration file and report all errors
    Check {
        /// Configuration file
        file: PathBuf,
    },
    /// Print a configuration file with all defaults filled in
    Dump {
        /// Configuration file
        file: PathBuf,
    },
}

/// Maximum value of `--timeout`.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// Parses a duration such as `90`, `90s`, `5m` or `2h`.
fn parse_duration(text: &str) -> Result<Duration, String> {
    let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
    let number: u64 = digits
        .parse()
        .map_err(|_| "must be a whole number followed by s, m or h, such as 90s or 5m".to_owned())?;
    let unit = match &text[digits.len()..] {
        "" | "s" => 1,
        "m" => 60,
        "h" => 3600,
        other => return Err(format!("unknown unit {other:?}: use s, m or h")),
    };
    let duration = Duration::from_secs(number.saturating_mul(unit));
    if duration > MAX_TIMEOUT {
        Err("must be at most 24h".to_owned())
    } else {
        Ok(duration)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory as _;

    #[test]
    fn command_definition_is_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn parses_durations() {
        assert_eq!(parse_duration("90"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_duration("5m"), Ok(Duration::from_secs(300)));
        for bad in ["", "m", "-1s", "1.5m", "5 m", "5d", "25h", "99999999999999999999h"] {
            assert!(parse_duration(bad).is_err(), "{bad}");
        }
    }
}
