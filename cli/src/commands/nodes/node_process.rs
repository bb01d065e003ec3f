//! `hanse node join` and `hanse node run`: the commands that run on a machine of a tenant cluster.

use crate::app::App;
use crate::commands::version;
use crate::daemon::build_async_runtime;
use crate::duration::parse_ttl;
use crate::output::secret;
use crate::signal::shutdown_signal;
use clap::{Args, Subcommand};
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::{Supervisor, error_chain};
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_node::{DEFAULT_DATA_DIR, JoinOptions, NodeError, RunOptions, TunnelDeps};
use hanse_telemetry::logging;
use std::path::PathBuf;
use std::time::Duration;
use tokio::runtime::Builder;

/// Timeout for each phase of the shutdown.
const SHUTDOWN_PHASE_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Subcommand)]
pub(crate) enum NodeProcessCommand {
    /// Join this machine to a tenant cluster, and start its kubelet (as root)
    ///
    /// The command that `hanse node token` prints fetches hanse and runs this. The token is read from standard input.
    /// With systemd, this installs containerd, runc, the CNI plugins and the kubelet where they are missing, and starts
    /// hanse-node.service and hanse-kubelet.service. Without it, this installs nothing, and starts `hanse node run` in
    /// the background. It is safe to run the same command again.
    Join(JoinArgs),
    /// Connect a machine that has joined to its tenant cluster, and run its kubelet unless systemd does
    Run(DataDirArgs),
}

#[derive(Debug, Args)]
pub(crate) struct DataDirArgs {
    /// Directory for the keys and configuration of the node
    #[arg(long, value_name = "DIR", env = "HANSE_NODE_DATA_DIR", default_value = DEFAULT_DATA_DIR)]
    data_dir: PathBuf,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// The https:// URL of a gateway or a load balancer, or the HOST:PORT of a tunnel (UDP)
    #[arg(value_name = "ADDRESS", required = true)]
    addresses: Vec<String>,
    /// Read the token from this file instead of standard input
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
    #[command(flatten)]
    dir: DataDirArgs,
    /// The kubelet to run, whatever its version
    #[arg(long, value_name = "PATH")]
    kubelet: Option<PathBuf>,
    /// Write the cause of a failure to this file, from which the join script reports it
    #[arg(long, value_name = "FILE", hide = true)]
    failure_file: Option<PathBuf>,
    /// Additional argument of the kubelet (repeatable); settings go in kubelet.conf.d/*.conf in the data directory
    #[arg(long, value_name = "ARG", allow_hyphen_values = true)]
    kubelet_arg: Vec<String>,
    /// Keep running as `hanse node run` does, and install nothing
    #[arg(long)]
    foreground: bool,
    /// Time for which to keep trying while no server responds
    #[arg(long, value_name = "TIME", value_parser = parse_ttl, default_value = "5m")]
    timeout: Duration,
}

/// Runs `hanse node join` or `hanse node run`.
pub(crate) fn run(app: &App, command: NodeProcessCommand) -> Result<()> {
    logging::init(logging::Format::default());
    // One thread is enough for relaying, and the machine's CPUs belong to the tenant's pods.
    build_async_runtime(&mut Builder::new_current_thread())?.block_on(async {
        let deps = TunnelDeps {
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        };
        match command {
            NodeProcessCommand::Join(args) => Box::pin(join(app, args, &deps)).await,
            NodeProcessCommand::Run(args) => run_node(args.data_dir, &deps).await,
        }
    })
}

async fn join(app: &App, args: JoinArgs, deps: &TunnelDeps) -> Result<()> {
    let options = JoinOptions {
        data_dir: args.dir.data_dir,
        servers: args.addresses,
        kubelet: args.kubelet,
        kubelet_args: args.kubelet_arg,
        systemd: !args.foreground && hanse_node::has_systemd(),
        timeout: args.timeout,
    };

    let token = secret::read("the join token", args.token_file.as_deref())?;
    let failed = |error: NodeError| {
        if let Some(path) = &args.failure_file
            && let Some(report) = error.report()
            && let Err(error) = std::fs::write(path, report)
        {
            app.output.note(&format!("cannot write {}: {error}", path.display()));
        }
        to_error(error)
    };
    let name = hanse_node::join(&options, &token, deps).await.map_err(failed)?;
    drop(token);

    let finish = async {
        hanse_node::finish(&options, &*deps.clock).await.map_err(failed)?;
        app.output.line(&format!("joined as node {name}"))
    };
    if args.foreground {
        return tokio::select! {
            ended = run_node(options.data_dir.clone(), deps) => ended,
            Err(error) = finish => Err(error),
        };
    }

    let hanse = std::env::current_exe().map_err(|e| Error::failed(format!("cannot find this program: {e}")))?;
    let started = hanse_node::start(&options.data_dir, &hanse, &*deps.clock).await;
    let logs = started.map_err(failed)?;
    app.output
        .note(&format!("the kubelet is starting; for its log, see {logs}"));
    finish.await
}

async fn run_node(data_dir: PathBuf, deps: &TunnelDeps) -> Result<()> {
    let options = RunOptions::new(data_dir, version::CLIENT_VERSION);
    let outcome = tokio::select! {
        outcome = hanse_node::run(&options, deps) => outcome.map_err(to_error),
        signalled = shutdown_signal() => signalled,
    };
    deps.supervisor.shut_down(SHUTDOWN_PHASE_TIMEOUT).await;
    outcome
}

fn to_error(error: NodeError) -> Error {
    let class = match &error {
        // The systemd unit does not restart after this exit code.
        NodeError::Revoked(_) => ErrorClass::Denied,
        NodeError::AlreadyJoined { .. } | NodeError::Locked(_) => ErrorClass::Conflict,
        NodeError::Enrolment(error) if error.retryable() => ErrorClass::Unreachable,
        _ => ErrorClass::Failed,
    };
    Error::new(class, error_chain(&error))
}
