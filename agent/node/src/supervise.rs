//! Child processes: short commands, and the kubelet on a machine without systemd.

use crate::error::NodeError;
use crate::state::{DataDir, LOG, State};
use hanse_runtime::backoff::Backoff;
use hanse_runtime::clock::{Clock, timeout};
use hanse_runtime::process;
use hanse_tunnel::TunnelDeps;
use std::convert::Infallible;
use std::io;
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// Timeout for a short command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// Minimum and maximum delay before the kubelet is restarted.
const RESTART_BACKOFF: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(10));
/// Run time after which the backoff is reset.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Size in bytes above which the log is rotated. One older file is kept.
const MAX_LOG_BYTES: u64 = 20 << 20;
/// Interval between checks of the log's size.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Runs a command to its end.
pub(crate) async fn run_command(program: &str, args: &[&str], clock: &dyn Clock) -> Result<(), NodeError> {
    let mut command = Command::new(program);
    let ended = process::output(command.args(args), &[], Command::spawn);
    let reason = match timeout(clock, COMMAND_TIMEOUT, ended).await {
        Ok(Ok(output)) if output.status.success() => return Ok(()),
        Ok(Ok(output)) => format!("{} ({})", output.stderr.trim(), output.status),
        Ok(Err(error)) if error.kind() == io::ErrorKind::NotFound => {
            return Err(NodeError::MissingProgram(program.to_owned()));
        }
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    let command = format!("{program} {}", args.join(" "));
    Err(NodeError::Command { command, reason })
}

/// Keeps the kubelet running, unless systemd does. Dropping the future kills it, which leaves its pods running.
pub(crate) async fn kubelet(state: &State, deps: &TunnelDeps) -> Infallible {
    if state.systemd {
        return std::future::pending().await;
    }
    let mut backoff = Backoff::new(RESTART_BACKOFF.0, RESTART_BACKOFF.1);
    loop {
        let began = deps.clock.mono();
        let mut command = Command::new(&state.kubelet);
        command
            .args(state.all_kubelet_args())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        match command.status().await {
            Ok(status) => tracing::warn!(%status, "the kubelet exited; restarting it"),
            Err(error) => tracing::error!(path = %state.kubelet.display(), %error, "cannot start the kubelet"),
        }
        if deps.clock.mono().saturating_sub(began) >= STABLE_AFTER {
            backoff.reset();
        }
        deps.clock.sleep(backoff.next(&*deps.rng)).await;
    }
}

/// Bounds the log that a detached node and its kubelet append to.
pub(crate) async fn rotate_log(dir: &DataDir, clock: &dyn Clock) -> Infallible {
    let path = dir.path(LOG);
    loop {
        clock.sleep(LOG_CHECK_INTERVAL).await;
        if let Err(error) = process::rotate(&path, MAX_LOG_BYTES, 1) {
            tracing::warn!(path = %path.display(), %error, "cannot rotate the log");
        }
    }
}
