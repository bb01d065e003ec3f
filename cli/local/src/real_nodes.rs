//! Starts and stops the real nodes of a local installation together with it.
//!
//! They outlive the server that created them. `deploy/examples/nodes/local/setup.sh` prepares their directory.

use crate::cleanup::names_in;
use crate::error::{Error, Result};
use crate::layout::Layout;
use std::process::Stdio;
use tokio::process::Command;

/// A command of `local-node.sh`.
#[derive(Clone, Copy, Debug)]
pub enum Action {
    /// Starts a node again, unless it is running.
    Boot,
    /// Ends a node's processes, and keeps its disk.
    Halt,
}

/// Applies `action` to every node, and returns their number.
///
/// # Errors
///
/// Returns an error if it fails for any node. The others are still handled.
pub async fn apply(layout: &Layout, action: Action) -> Result<usize> {
    let dir = layout.home().join("nodes");
    let script = dir.join("local-node.sh");
    let state = dir.join("state");
    let verb = match action {
        Action::Boot => "boot",
        Action::Halt => "halt",
    };

    let ids = names_in(&state)?;
    let mut result = Ok(ids.len());
    for id in &ids {
        let mut command = Command::new(&script);
        command.arg(verb).arg(id).stdin(Stdio::null());
        command.env("LOCAL_NODE_STATE", &state);
        let output = command.output().await.map_err(|e| Error::io("run", &script, &e))?;
        if !output.status.success() {
            let node = state.join(id);
            let cause = String::from_utf8_lossy(&output.stderr);
            let message = format!("cannot {verb} the node in {}: {}", node.display(), cause.trim());
            result = Err(Error::failed(message));
        }
    }

    result
}
