//! Child processes that outlive the agent.
//!
//! Each process runs in its own process group and writes its output to files, so it does not depend on the agent. A
//! record on disk, written before the spawn and completed after it, lets a later agent adopt or stop the process. A
//! record never matches an unrelated process, because the boot ID, the start time and a marker in the environment are
//! checked.
//!
//! The process does not get its own session, because calling `setsid` after the fork requires `unsafe`, which this
//! workspace forbids. A background process group receives no signal when the agent's session ends.
//!
//! [`ports`] allocates the ports on which the processes listen.

mod owner;
pub mod ports;
mod record;
mod spawn;
mod stop;

pub use crate::error::ProcessError;
pub use owner::{real_uid, real_uids};
pub use record::{ProcessRecord, load_alive, load_all};
pub use spawn::{Process, ProcessExit, adopt, open_output, set_expendable, spawn, version_output};
pub use stop::{stop, stop_records};

use hanse_crypto::pki::sha256_hex;
use std::path::PathBuf;

/// Size in bytes above which a log is rotated.
pub const MAX_LOG_BYTES: u64 = 8 << 20;
/// Number of rotated files kept per log.
pub const MAX_ROTATED_LOGS: u32 = 2;

/// Environment variable that marks a process as started by the agent. Its value is the record's `mark`.
pub const MARKER_ENV_VAR: &str = "HANSE_PROCESS_MARK";

/// Specification of a process to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessSpec {
    /// Process name, unique within its record directory.
    pub name: String,
    /// Path of the binary.
    pub program: PathBuf,
    /// Arguments. They must not contain secrets, because any local user can list them.
    pub args: Vec<String>,
    /// The complete environment, apart from the marker. Nothing is inherited.
    pub env: Vec<(String, String)>,
    /// Working directory.
    pub dir: PathBuf,
    /// Digest of the files that the process reads, so that changed keys restart it.
    pub inputs: String,
    /// Ports that the process listens on.
    pub ports: Vec<u16>,
    /// Processes of a higher rank are stopped before those of a lower one.
    pub stop_rank: u8,
    /// True if the process must be unable to change the file system. It does not start if that cannot be enforced.
    pub read_only: bool,
    /// The only TCP ports that a `read_only` process may connect to, if the kernel can enforce that.
    pub connect_ports: Vec<u16>,
    /// True if its standard output goes to [`open_output`] instead of its log.
    pub pipes_output: bool,
}

impl ProcessSpec {
    /// Returns a digest of all fields whose change requires a restart.
    pub fn digest(&self) -> String {
        let mut text = String::new();
        let mut add = |part: &str| {
            text.push_str(part);
            text.push('\0');
        };

        add(&self.program.to_string_lossy());
        for arg in &self.args {
            add(arg);
        }
        for (name, value) in &self.env {
            add(name);
            add(value);
        }
        add(&self.dir.to_string_lossy());
        add(&self.inputs);
        add(if self.read_only { "read-only" } else { "writable" });
        for port in &self.connect_ports {
            add(&port.to_string());
        }

        sha256_hex(text.as_bytes())
    }
}
