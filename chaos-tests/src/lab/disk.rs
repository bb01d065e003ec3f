//! The disk of a server: a tmpfs of its own, which can be filled without affecting the machine.

use super::tools;
use anyhow::{Context as _, Result, bail};
use hanse_testkit::Run as _;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

/// Size of a disk in bytes. It uses only as much memory as its files.
const SIZE: u64 = 4 << 30;
/// Free space that remains when a disk is shrunk, in bytes. The server may allocate a new log file at that moment.
const SHRINK_MARGIN: u64 = 96 << 20;
/// Name of the file that takes up the free space.
const FILLER: &str = "filler";

/// Creates the directory `disk` and mounts an empty file system on it.
pub(super) fn mount(disk: &Path) -> Result<()> {
    fs::create_dir_all(disk).with_context(|| format!("create {}", disk.display()))?;
    let options = format!("size={SIZE},mode=0700");
    tools::command("mount")
        .args(["-t", "tmpfs", "-o", &options, "hanse-lab"])
        .arg(disk)
        .run()
        .map(drop)
}

/// Unmounts `disk` if it is mounted.
pub(super) fn unmount(disk: &Path) -> Result<()> {
    let device = |path: &Path| fs::metadata(path).map(|file| file.dev()).ok();
    if device(disk) == device(&disk.join("..")) {
        return Ok(());
    }
    tools::command("umount").arg("--lazy").arg(disk).run().map(drop)
}

fn resize(disk: &Path, size: u64) -> Result<()> {
    tools::command("mount")
        .args(["-o", &format!("remount,size={size}")])
        .arg(disk)
        .run()
        .map(drop)
}

/// Leaves no free space on `disk`. It is shrunk first, so that this takes little memory.
pub(super) fn fill(disk: &Path) -> Result<()> {
    let usage = rustix::fs::statvfs(disk).context("read the disk usage")?;
    let size = (usage.f_blocks - usage.f_bfree) * usage.f_frsize + SHRINK_MARGIN;
    resize(disk, size)?;
    let mut filler = File::create(disk.join(FILLER)).context("create the filler")?;
    match io::copy(&mut io::repeat(0).take(size + 1), &mut filler) {
        Err(error) if error.kind() == ErrorKind::StorageFull => Ok(()),
        Err(error) => Err(error).context("fill the disk"),
        Ok(_) => bail!("{} holds more than its size of {size} bytes", disk.display()),
    }
}

/// Reverses [`fill`].
pub(super) fn free(disk: &Path) -> Result<()> {
    resize(disk, SIZE)?;
    fs::remove_file(disk.join(FILLER)).context("remove the filler")
}

/// Deletes the server's files from `disk`.
pub(super) fn wipe(disk: &Path) -> Result<()> {
    for entry in fs::read_dir(disk).context("list the disk")? {
        let path = entry.context("list the disk")?.path();
        if path.is_dir() {
            fs::remove_dir_all(&path).context("wipe the disk")?;
        } else if !path.ends_with(FILLER) {
            fs::remove_file(&path).context("wipe the disk")?;
        }
    }
    Ok(())
}
