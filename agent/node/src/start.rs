//! Starts the services of a machine that has joined.

use crate::error::NodeError;
use crate::state::{DataDir, LOG, RUN_LOCK};
use crate::supervise::run_command;
use crate::systemd::{self, KUBELET_UNIT, NODE_UNIT, UNIT_DIR};
use hanse_api::nodes::join::API_SERVER_ADDRESS;
use hanse_runtime::clock::{Clock, timeout};
use hanse_runtime::fs::{FileMode, write_atomic};
use hanse_runtime::process::append_output;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::process::Command;

/// Time within which `hanse node run` must listen.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time limit of one attempt to connect to it, and delay before the next.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Starts `hanse node run` and the kubelet in the background, unless they are running, and returns where their logs
/// are. `hanse` is the absolute path of the binary. Only with systemd do they start again after a reboot.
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
        let path = Path::new(UNIT_DIR).join(name);
        write_atomic(&path, content.as_bytes(), FileMode::Exact(0o644)).map_err(NodeError::file("write", &path))?;
    }
    run_command("systemctl", &["daemon-reload"], clock).await?;
    run_command("systemctl", &["enable", "--now", NODE_UNIT, KUBELET_UNIT], clock).await?;
    let logs = format!("`journalctl -u {NODE_UNIT} -u {KUBELET_UNIT}`");
    if is_listening(clock).await {
        Ok(logs)
    } else {
        Err(NodeError::NotStarted(logs))
    }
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
