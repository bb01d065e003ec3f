//! The command line, with one folder per product area. Each module defines the arguments of a command, or of a few
//! related commands, and implements it.

pub(crate) mod access;
mod apps;
mod completion;
#[cfg(feature = "server")]
mod config;
pub(crate) mod fleet;
mod help;
pub(crate) mod nodes;
pub(crate) mod services;
pub(crate) mod tenants;
mod ui;
mod version;

use crate::app::App;
use crate::current_project::{self, Need};
#[cfg(feature = "server")]
use crate::daemon::ProcessArgs;
use crate::flags::{KubeconfigArgs, OutputArgs};
use crate::partition;
use clap::{ArgMatches, FromArgMatches as _, Parser, Subcommand};
use hanse_local::error::{EXIT_CODES, Error, Result};
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use tenants::verbs::{TenantCommand, TenantVerb};

/// A multi-region control plane for fleets of tenant Kubernetes clusters
#[derive(Debug, Parser)]
#[command(name = "hanse", version, disable_help_subcommand = true, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    /// Directory of the local installation [default: ~/.local/share/hanse]
    #[cfg_attr(
        feature = "server",
        arg(long, global = true, env = "HANSE_HOME", value_name = "DIR"),
        arg(hide_env_values = true, help_heading = "Global options")
    )]
    #[cfg_attr(not(feature = "server"), arg(skip))]
    pub(crate) home: Option<PathBuf>,
    /// URL of an installation that you are logged in to [default: the most recent login]
    #[arg(
        long,
        global = true,
        env = "HANSE_SERVER",
        value_name = "URL",
        hide_env_values = true
    )]
    #[arg(help_heading = "Global options")]
    pub(crate) server: Option<String>,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The top-level commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a local installation with three regions and a tenant cluster
    #[cfg(feature = "server")]
    Up(fleet::up::UpArgs),
    /// Stop the local installation (`up` restarts it with its data)
    #[cfg(feature = "server")]
    Down(fleet::down::DownArgs),
    /// Kill a local region, so that its tenant clusters fail over
    #[cfg(feature = "server")]
    Kill(fleet::region::RegionArgs),
    /// Restart a local region
    ///
    /// Tenant clusters that have failed over return after five minutes, if they requested this region.
    #[cfg(feature = "server")]
    Start(fleet::region::RegionArgs),
    /// Log in with an identity provider, an access key or a password
    Login(access::login::LoginArgs),
    /// Log out and remove the installation's contexts from the kubeconfig
    Logout(KubeconfigArgs),
    /// Open the web UI in a browser, signed in with a one-time link
    Ui(ui::UiArgs),
    /// Show your user, your teams and the current project
    Whoami(OutputArgs),
    #[command(flatten)]
    Everyday(TenantVerb),
    /// All commands for tenant clusters
    #[command(subcommand)]
    Tenant(TenantCommand),
    /// Take, list, restore and delete snapshots of tenant clusters
    #[command(subcommand)]
    Snapshot(services::snapshot::SnapshotCommand),
    /// Show or rotate the key with which a tenant cluster encrypts its Secrets
    #[command(subcommand)]
    Encryption(tenants::encryption::EncryptionCommand),
    /// Plan, follow and enforce the patch releases of Kubernetes
    #[command(subcommand)]
    Maintenance(tenants::maintenance::MaintenanceCommand),
    /// Manage spaces, which are namespaces in connected clusters
    #[command(subcommand)]
    Space(tenants::space::SpaceCommand),
    /// Install Helm charts and manifests
    #[command(subcommand)]
    App(apps::AppCommand),
    /// Show the secrets of a project, and choose the sources of their values
    #[command(subcommand)]
    Secret(access::secret::SecretCommand),
    /// Send signed notifications about lifecycle events
    #[command(subcommand)]
    Webhook(services::webhook::WebhookCommand),
    /// Manage the machines and node pools of tenant clusters
    #[command(subcommand)]
    Node(nodes::node::NodeCommand),
    /// Manage node providers, which supply machines
    #[command(subcommand)]
    Provider(nodes::provider::ProviderCommand),
    /// Show the capacity, allocation, utilization and quota of GPUs
    Gpus(nodes::gpus::GpusArgs),
    /// Show the requests, errors, latency, size and callers of tenant clusters
    ///
    /// With a name, it also shows the largest resources and the workloads of that tenant cluster. It wakes nothing.
    Top(services::top::TopArgs),
    /// Show usage, cost and the savings from sleep
    ///
    /// The default period is the current month, or the last 24 hours with --step hour. Dates and months are in UTC.
    Cost(services::cost::CostArgs),
    /// Reserve GPUs for a project
    #[command(subcommand)]
    Reservation(nodes::reservation::ReservationCommand),
    /// Set where tenant clusters run, and whether they fail over
    #[command(subcommand)]
    PlacementPolicy(fleet::placement_policy::PlacementPolicyCommand),
    /// Add and remove the Kubernetes clusters that host tenant clusters
    #[command(subcommand)]
    Cluster(fleet::cluster::ClusterCommand),
    /// List, configure, drain or replace regions
    #[command(subcommand)]
    Region(fleet::drain::RegionCommand),
    /// Choose the servers that store the objects of tenant clusters
    #[command(subcommand)]
    StoreGroup(fleet::store_group::StoreGroupCommand),
    /// Rehearse the loss of a region, and show the results
    #[command(subcommand)]
    Drill(fleet::drill::DrillCommand),
    /// List and manage the templates of tenant clusters
    #[command(subcommand)]
    Template(tenants::template::TemplateCommand),
    /// Check manifests of vCluster Platform before you move them to Hanse
    #[command(subcommand)]
    Migrate(tenants::migrate::MigrateCommand),
    /// Inspect authorization and test identity providers
    #[command(subcommand)]
    Auth(access::auth::AuthCommand),
    /// Manage access keys
    #[command(subcommand)]
    Key(access::key::KeyCommand),
    /// Manage users, passwords and sessions
    #[command(subcommand)]
    User(access::user::UserCommand),
    /// Manage teams
    #[command(subcommand)]
    Team(access::team::TeamCommand),
    /// List, choose and manage projects
    #[command(subcommand)]
    Project(access::project::ProjectCommand),
    /// Show the limits and usage of a project, or change its limits
    Quota(access::quota::QuotaArgs),
    /// Manage the members of a project
    #[command(subcommand)]
    Member(access::members::MembersCommand),
    /// Hand over a tenant cluster, space or secret
    #[command(subcommand)]
    Owner(tenants::owner::OwnerCommand),
    /// Read the audit log of the installation, or of a project that you administer
    #[command(subcommand)]
    Audit(access::audit::AuditCommand),
    /// Create, list and restore backups of the installation
    #[command(subcommand)]
    #[cfg(feature = "server")]
    Backup(fleet::backup_command::BackupCommand),
    /// Export the recovery kit, without which no backup can be restored if all servers are lost
    #[command(subcommand)]
    #[cfg(feature = "server")]
    Kit(fleet::kit::KitCommand),
    /// Show or change where snapshots and scheduled backups are kept
    #[command(subcommand)]
    Storage(fleet::storage::StorageCommand),
    /// Say whether the installation is healthy, and show its regions (-o wide adds servers, Raft and agents)
    Status(OutputArgs),
    /// Check quorum, ports, certificates, clocks, disks, versions, backups and the checklist for production
    Doctor(fleet::doctor::DoctorArgs),
    /// Collect diagnostics without secrets into one archive
    SupportBundle(fleet::support_bundle::SupportBundleArgs),
    /// Print the client and server versions
    Version(OutputArgs),
    /// Print the script with which a shell completes commands and names
    Completion {
        /// Shell to generate the script for
        #[arg(value_parser = completion::SHELLS)]
        shell: String,
    },
    /// Validate or print the configuration of a server, agent or load balancer
    #[command(subcommand)]
    #[cfg(feature = "server")]
    Config(config::ConfigCommand),
    /// Manage servers
    Server(fleet::server::ServerArgs),
    /// Manage the agents of connected clusters
    Agent(fleet::agent::AgentArgs),
    /// Run the replicated store as a drop-in replacement for etcd
    #[command(disable_help_flag = true, disable_version_flag = true)]
    #[cfg(feature = "server")]
    Store {
        /// Flags in etcd's syntax (--help lists the supported ones)
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "FLAGS")]
        flags: Vec<String>,
    },
    /// Run the TCP load balancer for the local gateways
    #[command(hide = true)]
    #[cfg(feature = "server")]
    LoadBalancer(ProcessArgs),
}

/// Parses the command line, and runs the command in its project.
pub(crate) fn run() -> Result<()> {
    completion::exit_if_completing();

    let mut tree = help::tree();
    let parsed = tree.try_get_matches_from_mut(std::env::args_os());
    let matches = parsed.unwrap_or_else(|error| help::with_suggestions(error, &tree).exit());
    let decode = |matches: &ArgMatches| Cli::from_arg_matches(matches).unwrap_or_else(|error| error.exit());
    let cli = decode(&matches);
    let app = &App::new(cli.home, cli.server);

    let project = match current_project::need(&tree, &matches)? {
        Need::Named(project) => Some(project),
        // Without a login, the command says so, unless it finds an error in its arguments first.
        Need::Chosen if app.login().is_ok() => current_project::chosen(app)?,
        Need::Current if app.login().is_ok() => Some(match &cli.command {
            Command::Everyday(TenantVerb::Get(args))
            | Command::Tenant(TenantCommand::Everyday(TenantVerb::Get(args))) => {
                block_on(tenants::list::project_of(app, args))?
            }
            _ => block_on(current_project::current(app))?,
        }),
        Need::Nothing | Need::Chosen | Need::Current => None,
    };
    // Parse the command line again, now with the project as the default of `--project`.
    let command = match &project {
        Some(project) => decode(&current_project::with_default(help::tree(), project).get_matches()).command,
        None => cli.command,
    };

    // A server runs inside this function, and should not keep the tree in memory.
    drop((tree, matches));
    let outcome = run_command(app, command);

    if let Err(error) = app.save_gateways() {
        app.output
            .warn(&format!("cannot remember the installation's servers: {error}"));
    }

    if app.contact.is_in_doubt.load(Ordering::Relaxed) {
        block_on(async {
            partition::warn_about_server(app).await;
            Ok(())
        })?;
    }

    match (outcome, project) {
        (Err(error), Some(project)) => block_on(async { Err(current_project::explain(app, &project, error).await) }),
        (outcome, _) => outcome,
    }
}

fn run_command(app: &App, command: Command) -> Result<()> {
    match command {
        #[cfg(feature = "server")]
        Command::Up(args) => block_on(fleet::up::up(app, &args)),
        #[cfg(feature = "server")]
        Command::Down(args) => block_on(fleet::down::down(app, &args)),
        #[cfg(feature = "server")]
        Command::Kill(args) => block_on(fleet::region::kill(app, &args)),
        #[cfg(feature = "server")]
        Command::Start(args) => block_on(fleet::region::start(app, &args)),
        Command::Login(args) => block_on(access::login::login(app, &args)),
        Command::Logout(kubeconfig) => block_on(access::login::logout(app, kubeconfig.path())),
        Command::Ui(args) => block_on(ui::ui(app, &args)),
        Command::Whoami(args) => block_on(access::whoami::whoami(app, args.output)),
        Command::Everyday(verb) => tenants::verbs::run(app, TenantCommand::Everyday(verb)),
        Command::Tenant(command) => tenants::verbs::run(app, command),
        Command::PlacementPolicy(command) => block_on(fleet::placement_policy::placement_policy(app, &command)),
        Command::Cluster(command) => block_on(fleet::cluster::cluster(app, &command)),
        Command::Region(command) => block_on(fleet::drain::region(app, &command)),
        Command::StoreGroup(command) => block_on(fleet::store_group::run(app, &command)),
        Command::Drill(command) => block_on(fleet::drill::drill(app, &command)),
        Command::Migrate(command) => tenants::migrate::run(app, &command),
        Command::Template(command) => block_on(tenants::template::template(app, &command)),
        Command::Snapshot(command) => block_on(services::snapshot::snapshot(app, &command)),
        Command::Maintenance(command) => block_on(tenants::maintenance::run(app, &command)),
        Command::Encryption(command) => block_on(tenants::encryption::run(app, &command)),
        Command::Secret(command) => block_on(access::secret::run(app, &command)),
        Command::Webhook(command) => block_on(services::webhook::run(app, &command)),
        Command::App(command) => block_on(apps::run(app, &command)),
        Command::Space(command) => block_on(tenants::space::space(app, &command)),
        Command::Node(nodes::node::NodeCommand::Client(command)) => block_on(nodes::node::node(app, &command)),
        #[cfg(feature = "server")]
        Command::Node(nodes::node::NodeCommand::Process(command)) => nodes::node_process::run(app, command),
        Command::Top(args) => block_on(services::top::top(app, &args)),
        Command::Cost(args) => block_on(services::cost::cost(app, &args)),
        Command::Provider(command) => block_on(nodes::provider::provider(app, &command)),
        Command::Gpus(args) => block_on(nodes::gpus::gpus(app, &args)),
        Command::Reservation(command) => block_on(nodes::reservation::reservation(app, &command)),
        Command::Auth(command) => block_on(access::auth::auth(app, &command)),
        Command::Key(command) => block_on(access::key::key(app, &command)),
        Command::User(command) => block_on(access::user::user(app, command)),
        Command::Team(command) => block_on(access::team::team(app, command)),
        Command::Quota(args) => block_on(access::quota::quota(app, args)),
        Command::Project(command) => block_on(access::project::project(app, command)),
        Command::Member(command) => block_on(access::members::members(app, command)),
        Command::Owner(command) => block_on(tenants::owner::owner(app, command)),
        Command::Audit(command) => block_on(access::audit::audit(app, &command)),
        #[cfg(feature = "server")]
        Command::Backup(command) => block_on(fleet::backup_command::run(app, &command)),
        #[cfg(feature = "server")]
        Command::Kit(command) => block_on(fleet::kit::run(app, &command)),
        Command::Storage(command) => block_on(fleet::storage::run(app, &command)),
        Command::Status(args) => block_on(fleet::status::status(app, args.output)),
        Command::Doctor(args) => block_on(fleet::doctor::doctor(app, &args)),
        Command::SupportBundle(args) => block_on(fleet::support_bundle::support_bundle(app, &args)),
        Command::Version(args) => block_on(version::version(app, args.output)),
        Command::Completion { shell } => completion::print_script(app, &shell),
        #[cfg(feature = "server")]
        Command::Config(command) => config::config(&command, &app.output),
        Command::Server(args) => fleet::server::run(app, args),
        Command::Agent(args) => fleet::agent::run(app, args),
        #[cfg(feature = "server")]
        Command::Store { flags } => fleet::store::run(&flags, &app.output),
        #[cfg(feature = "server")]
        Command::LoadBalancer(args) => fleet::load_balancer::run(&args),
    }
}

/// Runs a client command on a single-threaded async runtime. Long-running processes build their own.
fn block_on<T>(command: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Error::failed(format!("cannot start the async runtime: {e}")))?;
    runtime.block_on(command)
}

#[cfg(test)]
mod tests;
