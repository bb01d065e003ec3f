//! The command line, with one folder per product area. Each module defines the arguments of a command, or of a few
//! related commands, and implements it.

pub(crate) mod access;
mod apps;
mod config;
pub(crate) mod fleet;
pub(crate) mod nodes;
pub(crate) mod services;
pub(crate) mod tenants;
mod ui;
mod version;

use crate::app::App;
use crate::daemon::ProcessArgs;
use crate::flags::{KubeconfigArgs, OutputArgs};
use clap::{CommandFactory as _, Parser, Subcommand};
use clap_complete::Shell;
use hanse_local::error::{EXIT_CODES, Error, Result};
use std::path::PathBuf;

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

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a local installation: three regions with one server and one agent each, and an initial tenant cluster
    Up(fleet::up::UpArgs),
    /// Stop the local installation (`up` restarts it with its data)
    Down(fleet::down::DownArgs),
    /// Kill all processes of a local region with SIGKILL; its tenant clusters fail over to other regions
    Kill(fleet::region::RegionArgs),
    /// Restart a region of the local installation; tenant clusters that have failed over do not move back
    Start(fleet::region::RegionArgs),
    /// Log in to an installation with an identity provider, an access key or a password
    Login(access::login::LoginArgs),
    /// Log out and remove the installation's contexts from the kubeconfig
    Logout(KubeconfigArgs),
    /// Open the web UI in a browser, signed in with a one-time link
    Ui(ui::UiArgs),
    /// Create a tenant cluster and wait until its API server is ready
    Create(tenants::create::CreateArgs),
    /// Change the template, template version, parameters, vcluster.yaml or placement policy of a tenant cluster
    Update(tenants::update::UpdateArgs),
    /// Change the Kubernetes version, the chart version or the vcluster.yaml of a tenant cluster
    ///
    /// The new API server starts beside the old one, and receives requests only once it is ready. If it does not become
    /// ready, the old one keeps serving and the command fails. Minor versions cannot be skipped or downgraded.
    Upgrade(tenants::upgrade::UpgradeArgs),
    /// List the Kubernetes versions that a project's tenant clusters can run
    KubernetesVersions(tenants::upgrade::VersionsArgs),
    /// Add a kubeconfig context for a tenant cluster and switch to it
    Connect(tenants::connect::ConnectArgs),
    /// Print a one-hour token for a cluster (for scripts, and for kubectl after `connect --no-key`)
    Token(access::token::TokenArgs),
    /// Switch back to the context that was current before `connect`
    Disconnect(KubeconfigArgs),
    /// List tenant clusters
    #[command(visible_alias = "ls")]
    List(tenants::list::ListArgs),
    /// Show a tenant cluster and its conditions
    Get(tenants::list::GetArgs),
    /// Stop the processes of a tenant cluster and keep its API objects; the next request wakes it
    Sleep(tenants::sleep::SleepArgs),
    /// Wake a sleeping tenant cluster and wait until its API server is ready
    Wake(tenants::sleep::WakeArgs),
    /// Show or set when a tenant cluster sleeps and wakes automatically, and show its last activity
    AutoSleep(tenants::sleep::AutoSleepArgs),
    /// Move the control plane of a tenant cluster to another connected cluster
    ///
    /// Its objects, certificates and kubeconfigs stay the same. New requests wait during the switch, and watches and
    /// exec sessions have to reconnect.
    Move(tenants::move_tenant::MoveArgs),
    /// Print the control plane logs of a tenant cluster
    Logs(tenants::logs::LogsArgs),
    /// Delete a tenant cluster (`undelete` restores it, by default for 24 hours)
    Delete(tenants::delete::DeleteArgs),
    /// Restore a deleted tenant cluster with its API objects, or list those that can be restored
    Undelete(tenants::undelete::UndeleteArgs),
    /// Take, list, restore and delete snapshots of tenant clusters
    #[command(subcommand)]
    Snapshot(services::snapshot::SnapshotCommand),
    /// Show or rotate the key with which a tenant cluster encrypts its Secrets
    #[command(subcommand)]
    Encryption(tenants::encryption::EncryptionCommand),
    /// Manage spaces, which are namespaces in connected clusters
    #[command(subcommand)]
    Space(tenants::space::SpaceCommand),
    /// Install Helm charts and manifests into tenant clusters, spaces and connected clusters
    #[command(subcommand)]
    App(apps::AppCommand),
    /// Send signed notifications about lifecycle events to your own endpoints
    #[command(subcommand)]
    Webhook(services::webhook::WebhookCommand),
    /// Show the node pools and nodes of a tenant cluster, and why its pods wait for nodes
    Nodes(nodes::node::NodesArgs),
    /// Manage node claims, list providers, node types and pools, or join a machine to a tenant cluster
    #[command(subcommand)]
    Node(nodes::node::NodeCommand),
    /// Show the capacity, allocation and quota of GPUs by model, project or region
    Gpus(nodes::gpus::GpusArgs),
    /// Show usage, cost and the savings from sleep by tenant cluster, project or owner
    Cost(services::cost::CostArgs),
    /// Manage reservations of GPUs (administrators only)
    #[command(subcommand)]
    Reservation(nodes::reservation::ReservationCommand),
    /// Manage placement policies, which set where tenant clusters run and whether they fail over
    #[command(subcommand)]
    PlacementPolicy(fleet::placement_policy::PlacementPolicyCommand),
    /// Connect and disconnect the Kubernetes clusters that run tenant clusters, spaces and apps
    #[command(subcommand)]
    Cluster(fleet::cluster::ClusterCommand),
    /// List regions, or drain one for maintenance (administrators only)
    #[command(subcommand)]
    Region(fleet::drain::RegionCommand),
    /// Rehearse the loss of a region, and show the results (administrators only)
    #[command(subcommand)]
    Drill(fleet::drill::DrillCommand),
    /// Inspect templates of tenant clusters
    #[command(subcommand)]
    Template(tenants::template::TemplateCommand),
    /// Inspect authorization and test identity providers
    #[command(subcommand)]
    Auth(access::auth::AuthCommand),
    /// Manage access keys
    #[command(subcommand)]
    Key(access::key::KeyCommand),
    /// Rotate the installation's CA and add encryption keys
    #[command(subcommand)]
    Keyring(fleet::keyring::KeyringCommand),
    /// Manage users, passwords and sessions
    #[command(subcommand)]
    User(access::user::UserCommand),
    /// Manage teams
    #[command(subcommand)]
    Team(access::team::TeamCommand),
    /// Manage projects
    #[command(subcommand)]
    Project(access::project::ProjectCommand),
    /// Show the limits and usage of a project, or change its limits
    Quota(access::quota::QuotaArgs),
    /// Manage the members of a project
    #[command(subcommand)]
    Members(access::members::MembersCommand),
    /// Hand over a tenant cluster, space or secret
    #[command(subcommand)]
    Owner(tenants::owner::OwnerCommand),
    /// List, verify and export the audit log (administrators only)
    #[command(subcommand)]
    Audit(access::audit::AuditCommand),
    /// Write an online backup of the installation or of one tenant cluster (administrators only)
    Backup(fleet::backup::BackupArgs),
    /// Restore a server's data directory offline, or one tenant cluster online, from a backup
    Restore(fleet::restore::RestoreArgs),
    /// Show the status of regions, servers, agents and tenant clusters
    Status(OutputArgs),
    /// Check quorum, ports, certificates, clocks, disks and versions, and say what to do (administrators only)
    Doctor(fleet::doctor::DoctorArgs),
    /// Collect diagnostics without secrets into one archive (administrators only)
    SupportBundle(fleet::support_bundle::SupportBundleArgs),
    /// Print the client and server versions
    Version(OutputArgs),
    /// Print a shell completion script
    Completion {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Validate or print the configuration of a server, agent or load balancer
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Run a server, or manage servers
    Server(fleet::server::ServerArgs),
    /// Run the agent of a connected cluster, or manage agents
    Agent(fleet::agent::AgentArgs),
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

/// Runs the command that the user selected.
pub(crate) fn run(cli: Cli) -> Result<()> {
    let app = &App::new(cli.home, cli.server);
    match cli.command {
        Command::Up(args) => block_on(fleet::up::up(app, &args)),
        Command::Down(args) => block_on(fleet::down::down(app, &args)),
        Command::Kill(args) => block_on(fleet::region::kill(app, &args)),
        Command::Start(args) => block_on(fleet::region::start(app, &args)),
        Command::Login(args) => block_on(access::login::login(app, &args)),
        Command::Logout(kubeconfig) => block_on(access::login::logout(app, kubeconfig.path())),
        Command::Ui(args) => block_on(ui::ui(app, &args)),
        Command::Create(args) => block_on(tenants::create::create(app, args)),
        Command::Update(args) => block_on(tenants::update::update(app, &args)),
        Command::Upgrade(args) => block_on(tenants::upgrade::upgrade(app, &args)),
        Command::KubernetesVersions(args) => block_on(tenants::upgrade::versions(app, &args)),
        Command::Connect(args) => block_on(tenants::connect::connect(app, &args)),
        Command::Token(args) => block_on(access::token::token(app, &args)),
        Command::Disconnect(kubeconfig) => block_on(tenants::connect::disconnect(app, kubeconfig.path())),
        Command::List(args) => block_on(tenants::list::list(app, &args)),
        Command::Get(args) => block_on(tenants::list::get(app, &args)),
        Command::Sleep(args) => block_on(tenants::sleep::sleep(app, &args)),
        Command::Wake(args) => block_on(tenants::sleep::wake(app, &args)),
        Command::AutoSleep(args) => block_on(tenants::sleep::auto_sleep(app, &args)),
        Command::Move(args) => block_on(tenants::move_tenant::move_tenant(app, &args)),
        Command::PlacementPolicy(command) => block_on(fleet::placement_policy::placement_policy(app, &command)),
        Command::Cluster(command) => block_on(fleet::cluster::cluster(app, &command)),
        Command::Region(command) => block_on(fleet::drain::region(app, &command)),
        Command::Drill(command) => block_on(fleet::drill::drill(app, &command)),
        Command::Logs(args) => block_on(tenants::logs::logs(app, &args)),
        Command::Delete(args) => block_on(tenants::delete::delete(app, &args)),
        Command::Template(command) => block_on(tenants::template::template(app, &command)),
        Command::Snapshot(command) => block_on(services::snapshot::snapshot(app, &command)),
        Command::Encryption(command) => block_on(tenants::encryption::run(app, &command)),
        Command::Undelete(args) => block_on(tenants::undelete::undelete(app, &args)),
        Command::Webhook(command) => block_on(services::webhook::run(app, &command)),
        Command::App(command) => block_on(apps::run(app, &command)),
        Command::Space(command) => block_on(tenants::space::space(app, &command)),
        Command::Nodes(args) => block_on(nodes::node::nodes(app, &args)),
        Command::Node(nodes::node::NodeCommand::Client(command)) => block_on(nodes::node::node(app, &command)),
        Command::Node(nodes::node::NodeCommand::Process(command)) => nodes::node_process::run(app, command),
        Command::Cost(args) => block_on(services::cost::cost(app, &args)),
        Command::Gpus(args) => block_on(nodes::gpus::gpus(app, &args)),
        Command::Reservation(command) => block_on(nodes::reservation::reservation(app, &command)),
        Command::Auth(command) => block_on(access::auth::auth(app, &command)),
        Command::Key(command) => block_on(access::key::key(app, &command)),
        Command::Keyring(command) => block_on(fleet::keyring::keyring(app, &command)),
        Command::User(command) => block_on(access::user::user(app, command)),
        Command::Team(command) => block_on(access::team::team(app, command)),
        Command::Quota(args) => block_on(access::quota::quota(app, args)),
        Command::Project(command) => block_on(access::project::project(app, command)),
        Command::Members(command) => block_on(access::members::members(app, command)),
        Command::Owner(command) => block_on(tenants::owner::owner(app, command)),
        Command::Audit(command) => block_on(access::audit::audit(app, &command)),
        Command::Backup(args) => block_on(fleet::backup::backup(app, &args)),
        Command::Restore(args) => block_on(fleet::restore::restore(app, &args)),
        Command::Status(args) => block_on(fleet::status::status(app, args.output)),
        Command::Doctor(args) => block_on(fleet::doctor::doctor(app, &args)),
        Command::SupportBundle(args) => block_on(fleet::support_bundle::support_bundle(app, &args)),
        Command::Version(args) => block_on(version::version(app, args.output)),
        Command::Completion { shell } => completion(app, shell),
        Command::Config(command) => config::config(&command, &app.output),
        Command::Server(args) => fleet::server::run(app, args),
        Command::Agent(args) => fleet::agent::run(app, args),
        Command::Store { flags } => fleet::store::run(&flags, &app.output),
        Command::LoadBalancer(args) => fleet::load_balancer::run(&args),
    }
}

/// Runs a client command on a single-threaded runtime. Long-running processes build their own runtimes.
fn block_on<T>(command: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Error::failed(format!("cannot start the async runtime: {e}")))?;
    runtime.block_on(command)
}

/// Runs `hanse completion`.
fn completion(app: &App, shell: Shell) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "hanse", &mut script);
    app.output.write_bytes(&script)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
