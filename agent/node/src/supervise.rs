//! Child processes: short commands, and the kubelet on a machine without systemd.

use crate::error::NodeError;
use crate::state::{DataDir, LOG, State};
use crate::systemd::KUBELET_UNIT;
use hanse_base::backoff::Backoff;
use hanse_base::clock::{Clock, SharedClock, timeout};
use hanse_os::process;
use hanse_tunnel::TunnelDeps;
use std::convert::Infallible;
use std::io;
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;
use tokio::sync::Notify;

/// Timeout for a short command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for one list of commands from `vcluster.yaml`.
const USER_COMMANDS_TIMEOUT: Duration = Duration::from_secs(1800);
/// Minimum delay before the kubelet is restarted.
const MIN_RESTART_BACKOFF: Duration = Duration::from_millis(500);
/// Maximum delay before the kubelet is restarted.
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(10);
/// Run time after which the backoff is reset.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Size in bytes above which the log is rotated. One older file is kept.
const MAX_LOG_BYTES: u64 = 20 << 20;
/// Interval between checks of the log's size.
const LOG_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Runs a command to its end, and returns its output.
///
/// # Errors
///
/// Returns an error if the program is missing, fails, or takes more than two minutes.
pub async fn run_command(program: &str, args: &[&str], clock: &dyn Clock) -> Result<String, NodeError> {
    let mut command = Command::new(program);
    let ended = process::output(command.args(args), &[], Command::spawn);
    let reason = match timeout(clock, COMMAND_TIMEOUT, ended).await {
        Ok(Ok(output)) if output.status.success() => return Ok(output.stdout),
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

/// Runs the commands in `field` of `vcluster.yaml` as one script, unless the same script has succeeded before.
pub(crate) async fn run_user_commands(
    dir: &DataDir,
    field: &'static str,
    commands: &[String],
    clock: &dyn Clock,
) -> Result<(), NodeError> {
    let script = commands.join("\n");
    let done = format!("{field}.done");
    if commands.is_empty() || dir.read_optional(&done)?.as_ref() == Some(&script) {
        return Ok(());
    }

    // Unlike an argument, a file keeps their secrets out of the list of processes.
    let pending = format!("{field}.sh");
    dir.write(&pending, &script)?;

    let has_bash = std::path::Path::new("/bin/bash").exists();
    let mut shell = Command::new(if has_bash { "/bin/bash" } else { "/bin/sh" });
    shell
        .arg("-e")
        .arg(dir.path(&pending))
        .stdin(Stdio::null())
        .kill_on_drop(true);

    let reason = match timeout(clock, USER_COMMANDS_TIMEOUT, shell.status()).await {
        Ok(Ok(status)) if status.success() => return dir.write(&done, &script),
        Ok(Ok(status)) => status.to_string(),
        Ok(Err(error)) => error.to_string(),
        Err(elapsed) => elapsed.to_string(),
    };
    Err(NodeError::UserCommands(field, reason))
}

/// Restarts the kubelet on request.
#[derive(Clone)]
pub(crate) enum Restarter {
    /// systemd runs it.
    Systemd(SharedClock),
    /// [`kubelet`] runs it, and waits for this signal.
    Child(Arc<Notify>),
}

impl Restarter {
    pub(crate) fn new(state: &State, clock: &SharedClock) -> Self {
        if state.systemd {
            Self::Systemd(Arc::clone(clock))
        } else {
            Self::Child(Arc::default())
        }
    }

    /// Replaces the kubelet's process, which leaves its pods running.
    pub(crate) async fn restart(&self) -> Result<(), NodeError> {
        match self {
            Self::Systemd(clock) => {
                run_command("systemctl", &["restart", KUBELET_UNIT], &**clock).await?;
            }
            Self::Child(signal) => signal.notify_one(),
        }
        Ok(())
    }
}

/// Keeps the kubelet running, unless systemd does. Dropping the future kills it, which leaves its pods running.
pub(crate) async fn kubelet(state: &State, restarter: &Restarter, deps: &TunnelDeps) -> Infallible {
    let Restarter::Child(restart) = restarter else {
        return std::future::pending().await;
    };
    let mut backoff = Backoff::new(MIN_RESTART_BACKOFF, MAX_RESTART_BACKOFF);
    loop {
        let began = deps.clock.mono();
        let mut command = Command::new(&state.kubelet);
        command
            .args(state.all_kubelet_args())
            .stdin(Stdio::null())
            .kill_on_drop(true);
        let exit = tokio::select! {
            exit = command.status() => exit,
            // The next kubelet waits for the lock file of this one.
            () = restart.notified() => continue,
        };
        match exit {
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
