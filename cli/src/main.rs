//! The `hanse` binary: the server, agent and load balancer processes, the local installation, and the user commands.
//!
//! - [`args`], [`access_args`], [`agent_args`], [`audit_args`], [`backup_args`], [`server_args`]: command-line
//!   definitions.
//! - [`error`]: errors and exit codes.
//! - [`output`]: tables, JSON and YAML documents, and progress messages.
//! - [`client`]: the HTTPS client and the management API client.
//! - [`logins`]: stored credentials.
//! - [`kubeconfig`]: kubeconfig contexts.
//! - [`local`]: the `up`, `down`, `kill` and `start` commands for a local installation.
//! - [`load_balancer`]: the TCP load balancer in front of the local gateways.
//! - [`verbs`]: all other user commands.
//! - [`role`]: entry points of the long-running processes.
//! - [`store`]: the standalone store with an etcd-compatible command line.

mod access_args;
mod agent_args;
mod app;
mod args;
mod audit_args;
mod backup_args;
mod client;
mod error;
mod files;
mod kubeconfig;
mod load_balancer;
mod local;
mod logins;
mod near;
mod output;
mod role;
mod server_args;
mod store;
mod verbs;

use agent_args::AgentArgs;
use app::App;
use args::{Cli, Command, ConnectArgs, CreateArgs, DeleteArgs, LoginArgs, LoginFlowArgs, ProcessArgs, UpArgs};
use clap::{CommandFactory as _, Parser as _};
use error::{Error, Result};
use kubeconfig::ContextTarget;
use local::{down, region, up};
use server_args::ServerArgs;
use std::process::ExitCode;
use verbs::sso::LoginFlow;
use verbs::{
    audit, auth, backup, connect, create, key, list, login, logs, people, project, restore, status, token, version,
};

// With the libc allocator, a busy store spent a fifth of its time allocating. RocksDB uses this allocator too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = Cli::parse();
    let output = output::Output::detect();
    match run(cli) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            output.print_error(&error);
            error.exit_code()
        }
    }
}

fn run(cli: Cli) -> Result<()> {
    let app = App::new(cli.home, cli.server);
    match cli.command {
        Command::LoadBalancer(process) => role::load_balancer(&process),
        Command::Config { command } => role::config(&command, &app.output),
        Command::Completion { shell } => completion(&app, shell),
        Command::Agent(args) => agent(&app, args),
        Command::Server(args) => server(&app, args),
        Command::Store { flags } => store::run(&flags, &app.output),
        command => runtime()?.block_on(run_client_command(&app, command)),
    }
}

fn runtime() -> Result<tokio::runtime::Runtime> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(|e| Error::failed(format!("cannot start the async runtime: {e}")))
}

/// Runs a `server` subcommand, or the server process itself.
fn server(app: &App, args: ServerArgs) -> Result<()> {
    let config = match &args.command {
        Some(command) => runtime()?.block_on(verbs::server::server(app, command))?,
        None => args.config,
    };
    let pid_file = args.pid_file;
    config.map_or(Ok(()), |config| role::server(&ProcessArgs { config, pid_file }))
}

/// Runs an `agent` subcommand, or the agent process itself.
fn agent(app: &App, args: AgentArgs) -> Result<()> {
    let AgentArgs {
        command,
        config,
        pid_file,
    } = args;
    match (command, config) {
        (Some(command), _) => runtime()?.block_on(verbs::agent::agent(app, &command)),
        (None, Some(config)) => role::agent(&ProcessArgs { config, pid_file }),
        (None, None) => Err(Error::usage("a configuration file is required: use --config FILE")),
    }
}

fn completion(app: &App, shell: clap_complete::Shell) -> Result<()> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "hanse", &mut script);
    app.output.write_bytes(&script)
}

async fn run_client_command(app: &App, command: Command) -> Result<()> {
    match command {
        Command::Up(args) => up(app, args).await,
        Command::Down { delete, kubeconfig } => down::down(app, delete, kubeconfig.kubeconfig.as_deref()).await,
        Command::Kill { region } => region::kill(app, &region).await,
        Command::Start { region } => region::start(app, &region).await,
        Command::Login(args) => login(app, args).await,
        Command::Logout { kubeconfig } => login::logout(app, kubeconfig.kubeconfig.as_deref()).await,
        Command::Create(args) => create(app, args).await,
        Command::Delete(args) => delete(app, args).await,
        Command::Connect(args) => connect(app, args).await,
        Command::Token(args) => {
            token::token(app, selected_cluster(args.name, args.cluster, args.project.project)).await
        }
        Command::Disconnect { kubeconfig } => connect::disconnect(app, kubeconfig.kubeconfig.as_deref()).await,
        Command::List { project, output } => list::list(app, project.as_deref(), output.output).await,
        Command::Get { name, project, output } => list::get(app, &name, &project.project, output.output).await,
        Command::Logs(args) => logs::logs(app, &args).await,
        Command::Auth { command } => auth::auth(app, &command).await,
        Command::Key { command } => key::key(app, &command).await,
        Command::User { command } => people::user(app, command).await,
        Command::Team { command } => people::team(app, command).await,
        Command::Project { command } => project::project(app, command).await,
        Command::Members { command } => people::members(app, command).await,
        Command::Audit { command } => audit::audit(app, &command).await,
        Command::Backup(args) => backup::backup(app, &args).await,
        Command::Restore(args) => restore::restore(app, &args).await,
        Command::Status { output } => status::status(app, output.output).await,
        Command::Version { output } => version::version(app, output.output).await,
        Command::Completion { .. }
        | Command::Config { .. }
        | Command::Server(_)
        | Command::Store { .. }
        | Command::Agent(_)
        | Command::LoadBalancer(_) => Err(Error::failed(
            "internal error: this command cannot run as a client command",
        )),
    }
}

async fn up(app: &App, args: UpArgs) -> Result<()> {
    let options = up::UpOptions {
        regions: args.regions,
        address_block: args.address_block,
        tenant: !args.no_tenant,
    };
    up::up(app, &options).await
}

async fn login(app: &App, args: LoginArgs) -> Result<()> {
    let options = login::LoginOptions {
        access_key_file: args.access_key_file.as_deref(),
        ca_file: args.ca_file.as_deref(),
        insecure: args.insecure,
        password: args.user.as_deref().map(|user| (user, args.password_file.as_deref())),
        flow: login_flow(args.way),
    };
    login::login(app, &args.url, options).await
}

const fn login_flow(args: LoginFlowArgs) -> Option<LoginFlow> {
    match args {
        LoginFlowArgs { browser: true, .. } => Some(LoginFlow::Browser),
        LoginFlowArgs { headless: true, .. } => Some(LoginFlow::Headless),
        LoginFlowArgs { device: true, .. } => Some(LoginFlow::Device),
        LoginFlowArgs { .. } => None,
    }
}

async fn create(app: &App, args: CreateArgs) -> Result<()> {
    let options = create::NewTenant {
        name: args.name,
        project: args.project.project,
        region: args.region,
        cluster: args.cluster,
        simulated_nodes: args.simulated_nodes,
        gpus: args.gpus,
        limits: args.limits,
    };
    create::create(app, &options, !args.no_wait, args.timeout.timeout).await
}

async fn delete(app: &App, args: DeleteArgs) -> Result<()> {
    let limit = args.wait.then_some(args.timeout.timeout);
    let kubeconfig = args.kubeconfig.kubeconfig.as_deref();
    create::delete(app, &args.name, &args.project.project, limit, kubeconfig).await
}

/// Returns the tenant cluster or connected cluster selected by the arguments, if any.
fn selected_cluster(tenant: Option<String>, cluster: Option<String>, project: String) -> Option<ContextTarget> {
    let tenant = tenant.map(|name| ContextTarget::Tenant { project, name });
    tenant.or_else(|| cluster.map(|name| ContextTarget::Cluster { name }))
}

async fn connect(app: &App, args: ConnectArgs) -> Result<()> {
    let names = selected_cluster(args.name, args.cluster, args.project.project).unwrap_or(ContextTarget::Management);
    let options = connect::ConnectOptions {
        kubeconfig: args.kubeconfig.kubeconfig.as_deref(),
        switch: !args.no_switch,
        print: args.print,
        embed_key: !args.no_key,
        timeout: args.timeout.timeout,
    };
    connect::connect(app, &names, options).await
}
