//! The system programs that a lab runs, and the check that this machine can run one.

use anyhow::{Context as _, Result, ensure};
use hanse_testkit::Run as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The programs, each with the Debian package that contains it.
const PROGRAMS: [(&str, &str); 5] = [
    ("ip", "iproute2"),
    ("nsenter", "util-linux"),
    ("unshare", "util-linux"),
    ("mount", "mount"),
    ("umount", "mount"),
];

/// Checks that this machine can run a lab. It changes nothing.
///
/// # Errors
///
/// Returns an error with the remedy if the user is not root, a program is missing, or the kernel does not permit
/// network namespaces, veth devices or mounts.
pub fn preflight() -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "chaos tests create network namespaces and need root; run the command as root, for example with `sudo -E`"
    );

    for (program, package) in PROGRAMS {
        ensure!(
            find(program).is_some(),
            "chaos tests need the program `{program}`; install it, for example with `apt-get install {package}`"
        );
    }

    // The namespaces of this probe disappear with its process.
    let mut probe = command("unshare");
    probe.args(["--net", "--mount"]).arg(path("ip"));
    probe.args(["link", "add", "probe", "type", "veth"]).run().context(
        "chaos tests need network and mount namespaces and veth devices; in a container, run it with `--privileged`",
    )?;
    Ok(())
}

/// Searches `PATH` and the directories of system programs, which `PATH` may lack.
fn find(program: &str) -> Option<PathBuf> {
    let system = ["/usr/sbin", "/sbin"].into_iter();
    let mut candidates = system.map(|dir| Path::new(dir).join(program));
    hanse_testkit::optional_tool(program).or_else(|| candidates.find(|file| file.is_file()))
}

fn path(program: &str) -> PathBuf {
    find(program).unwrap_or_else(|| program.into())
}

/// Builds a command in a process group of its own, so that Ctrl-C reaches only the harness, which then cleans up.
pub(super) fn command(program: &str) -> Command {
    let mut command = Command::new(path(program));
    command.stdin(Stdio::null()).process_group(0);
    command
}
