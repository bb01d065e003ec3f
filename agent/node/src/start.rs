//! Starts the services of a machine that has joined.

use crate::error::{NodeError, POST_JOIN};
use crate::install::write_file;
use crate::join::JoinOptions;
use crate::kubelet::CLIENT_CERT;
use crate::state::{DataDir, LOG, RUN_LOCK};
use crate::supervise::{run_command, run_user_commands};
use crate::systemd::{self, KUBELET_UNIT, NODE_UNIT, UNIT_DIR};
use hanse_api::nodes::join::API_SERVER_ADDRESS;
use hanse_base::clock::{Clock, timeout};
use hanse_os::process::append_output;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::process::Command;

/// Time within which `hanse node run` must listen.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit of one attempt to connect to it, and delay before the next.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks of a kubelet that is starting.
const KUBELET_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Number of restarts after which a new kubelet has failed.
const MAX_RESTARTS: u32 = 4;

/// Starts `hanse node run` and the kubelet in the background, and returns where their logs are.
/// `hanse` is the absolute path of the binary. Only with systemd do they start again after a reboot.
///
/// # Errors
///
/// Returns an error if the machine has not joined, or if the units or the process cannot be started.
pub async fn start(data_dir: &Path, hanse: &Path, clock: &dyn Clock) -> Result<String, NodeError> {
    let dir = DataDir::new(data_dir)?;
    let state = dir.state()?;
    let text = |path: &Path| path.display().to_string();
    let args = ["node", "run", "--data-dir", text(dir.root()).as_str()].map(str::to_owned);
    if !state.systemd {
        return detach(&dir, hanse, &args, clock).await;
    }

    let node = Vec::from_iter([text(hanse)].into_iter().chain(args));
    let kubelet = Vec::from_iter([text(&state.kubelet)].into_iter().chain(state.all_kubelet_args()));
    for (name, content) in systemd::units(&node, &kubelet) {
        write_file(Path::new(UNIT_DIR).join(name), &content)?;
    }

    // The first also reloads the units, and the second makes `finish` count restarts from zero.
    for verb in ["enable", "reset-failed", "restart"] {
        run_command("systemctl", &[verb, NODE_UNIT, KUBELET_UNIT], clock).await?;
    }

    let logs = format!("`journalctl -u {NODE_UNIT} -u {KUBELET_UNIT}`");
    if is_listening(clock).await {
        Ok(logs)
    } else {
        Err(NodeError::NotStarted(logs))
    }
}

/// Waits until the kubelet has its certificate, for at most the timeout in `options`, and runs `postJoinCommands`.
///
/// # Errors
///
/// Returns an error if the kubelet keeps exiting under systemd, or if a command fails.
pub async fn finish(options: &JoinOptions, clock: &dyn Clock) -> Result<(), NodeError> {
    let dir = DataDir::new(&options.data_dir)?;
    let state = dir.state()?;
    let began = clock.mono();
    while (state.systemd || !state.post_join_commands.is_empty()) && !dir.path(CLIENT_CERT).exists() {
        if clock.mono().saturating_sub(began) >= options.timeout {
            tracing::warn!("the kubelet has no certificate yet, and keeps trying; see `kubectl describe csr`");
            break;
        }
        clock.sleep(KUBELET_POLL_INTERVAL).await;
        if state.systemd {
            check_kubelet(clock).await?;
        }
    }
    run_user_commands(&dir, POST_JOIN, &state.post_join_commands, clock).await
}

async fn check_kubelet(clock: &dyn Clock) -> Result<(), NodeError> {
    let restarts = run_command(
        "systemctl",
        &["show", "--value", "--property=NRestarts", KUBELET_UNIT],
        clock,
    )
    .await?;
    if restarts.trim().parse().unwrap_or(0) < MAX_RESTARTS {
        return Ok(());
    }

    let log = run_command(
        "journalctl",
        &["--output=cat", "--lines=1000", "--unit", KUBELET_UNIT],
        clock,
    )
    .await;
    let log = log.unwrap_or_default();
    let line = log
        .lines()
        .rev()
        .find_map(|line| line.split_once("\"command failed\" err="));
    let cause = line.map_or("its journal has the cause", |(_, cause)| cause);
    // The kubelet appends its whole configuration to the message that it is invalid.
    Err(NodeError::Kubelet(
        cause.split(", path: &").next().unwrap_or(cause).replace('"', ""),
    ))
}

async fn detach(dir: &DataDir, hanse: &Path, args: &[String], clock: &dyn Clock) -> Result<String, NodeError> {
    let path = dir.path(LOG);
    let logs = path.display().to_string();
    match dir.lock(RUN_LOCK) {
        Ok(lock) => drop(lock),
        Err(NodeError::Locked(_)) => return Ok(logs),
        Err(error) => return Err(error),
    }

    let mut command = Command::new(hanse);
    command.args(args).current_dir("/").process_group(0);
    append_output(command.stdin(Stdio::null()).as_std_mut(), &path).map_err(NodeError::file("open", &path))?;
    let mut child = command.spawn().map_err(NodeError::file("run", hanse))?;

    let started = tokio::select! {
        started = is_listening(clock) => started,
        _exited = child.wait() => false,
    };
    if started {
        Ok(logs)
    } else {
        Err(NodeError::NotStarted(logs))
    }
}

/// Waits for up to [`START_TIMEOUT`] until the node-local address of the API server accepts connections.
async fn is_listening(clock: &dyn Clock) -> bool {
    let poll = async {
        loop {
            // Until the address exists, the attempt is routed away from the machine, and gets no response.
            let attempt = timeout(clock, POLL_INTERVAL, TcpStream::connect(API_SERVER_ADDRESS)).await;
            if matches!(attempt, Ok(Ok(_))) {
                return;
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    };
    timeout(clock, START_TIMEOUT, poll).await.is_ok()
}
