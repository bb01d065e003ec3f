//! Runs a command with a small tmpfs in a private mount namespace. The file system is invisible to other processes and
//! disappears with the command. It needs root.

use anyhow::{Context as _, Result, ensure};
use std::path::Path;
use std::process::{Command, Output, Stdio};

/// Timeout of the command, in seconds.
const COMMAND_TIMEOUT_SECONDS: &str = "60";

/// Exit code of [`SCRIPT`] if it cannot mount the file system.
const MOUNT_FAILED: i32 = 99;

/// Arguments: `$1` mount point, `$2` size, `$3` bytes to prefill, `$4` output file for the list of remaining files,
/// then the command.
const SCRIPT: &str = r#"
mount -t tmpfs -o "size=$2" none "$1" || exit 99
head -c "$3" /dev/zero > "$1/taken" 2>/dev/null
place=$1 list=$4
shift 4
timeout "$0" "$@"
code=$?
find "$place" -mindepth 1 ! -name taken > "$list"
exit $code
"#;

/// Result of running a command on a small file system.
#[derive(Debug)]
pub struct SmallDiskRun {
    /// Exit status and output of the command.
    pub output: Output,
    /// Paths that the command left on the file system.
    pub leftovers: Vec<String>,
}

/// Runs `command` with a file system of `size` bytes mounted at `mount_point`, of which `used` bytes are already taken.
///
/// # Errors
///
/// Returns an error if `unshare` cannot mount the file system, or the list of remaining files cannot be read.
pub fn run_on(mount_point: &Path, size: u64, used: u64, command: &Command) -> Result<SmallDiskRun> {
    let list = tempfile::NamedTempFile::new().context("create a temporary file")?;

    let mut shell = Command::new(hanse_testkit::tool("unshare"));
    shell
        .args(["--mount", "sh", "-c", SCRIPT, COMMAND_TIMEOUT_SECONDS])
        .arg(mount_point);
    shell.args([size.to_string(), used.to_string()]).arg(list.path());
    shell.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => shell.env(name, value),
            None => shell.env_remove(name),
        };
    }

    let output = shell.stdin(Stdio::null()).output().context("run unshare")?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() != Some(MOUNT_FAILED) && !stderr.starts_with("unshare:"),
        "cannot mount a file system: {stderr}"
    );

    let leftovers = std::fs::read_to_string(list.path()).context("read the list of leftover files")?;
    let leftovers = leftovers.lines().map(str::to_owned).collect();
    Ok(SmallDiskRun { output, leftovers })
}
