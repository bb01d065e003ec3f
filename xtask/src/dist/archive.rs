//! Archives and checksums, made with GNU tar and sha256sum.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};

use crate::step::stdout;

/// Returns a command that archives entries of `dir`. The result does not depend on the user, the umask or the time.
pub(super) fn tar(dir: &Path, archive: &Path) -> Command {
    let mut tar = Command::new("tar");
    tar.args(["--create", "--sort=name", "--mtime=@0", "--mode=u+w,go=rX"]);
    tar.args(["--owner=0", "--group=0", "--numeric-owner"]);
    tar.arg("--file").arg(archive).arg("--directory").arg(dir);
    tar
}

/// Returns the SHA-256 of a file, in hex.
pub(super) fn sha256(file: &Path) -> Result<String> {
    let line = stdout(Command::new("sha256sum").arg("--zero").arg(file))?;
    Ok(line.get(..64).context("sha256sum printed no checksum")?.to_owned())
}
