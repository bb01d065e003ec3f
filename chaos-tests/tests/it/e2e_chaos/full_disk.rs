//! Starts a server or a whole installation on a full file system. It must report the problem, exit, and leave nothing
//! that blocks the next start.

use anyhow::{Result, ensure};
use hanse_chaos_tests::small_disk::run_on;
use hanse_e2e::Installation;
use hanse_testkit::{AddressBlock, require_root};
use std::path::Path;

const MIB: u64 = 1 << 20;

/// Runs `hanse` with `args` on a small file system at `mount_point` and checks how it fails. It may leave only the
/// files in `may_leave`.
fn check_fails_cleanly(
    installation: &Installation,
    mount_point: &Path,
    [size, used]: [u64; 2],
    args: &[&str],
    may_leave: &[&str],
) -> Result<()> {
    let mut command = installation.hanse_command();
    command.args(args);
    let outcome = run_on(mount_point, size, used, &command)?;
    let stderr = String::from_utf8_lossy(&outcome.output.stderr).into_owned();
    let case = format!("hanse {} with {} bytes free", args.join(" "), size - used);
    println!("{case}: {}", stderr.trim_end());
    ensure!(outcome.output.status.code() == Some(1), "{case}: {:?}", outcome.output);
    ensure!(
        stderr.contains(&mount_point.display().to_string()),
        "{case}: the error does not name the mount point: {stderr}"
    );
    let advice = stderr.contains("free some space");
    ensure!(advice, "{case}: the error has no hint: {stderr}");
    ensure!(
        stderr.lines().count() <= 2 && !stderr.contains("panicked"),
        "{case}: {stderr}"
    );
    let allowed = |path: &String| {
        may_leave
            .iter()
            .any(|name| *path == mount_point.join(name).display().to_string())
    };
    ensure!(
        outcome.leftovers.iter().all(allowed),
        "{case} left {:?}",
        outcome.leftovers
    );
    Ok(())
}

#[test]
fn startup_on_a_full_disk_fails_cleanly() -> Result<()> {
    require_root();
    let installation = Installation::up_with_regions(&["eu"])?;
    installation.process("server", "eu")?.kill()?;
    let region = installation.region_dir("eu");
    let mount_point = region.join("server");
    let path = |name: &str| region.join(name).display().to_string();
    let config = path("server.toml");
    let pid_file = path("run/server.pid");
    let server = ["server", "--config", &config, "--pid-file", &pid_file];
    for size_and_used in [[MIB, MIB], [MIB, MIB - 4096], [64 * MIB, 0], [512 * MIB, 300 * MIB]] {
        check_fails_cleanly(&installation, &mount_point, size_and_used, &server, &["lock"])?;
    }
    // The PID file cannot be written either if the whole region is on the full file system.
    let run = region.join("run");
    check_fails_cleanly(&installation, &run, [MIB, MIB], &server, &["server.lock"])?;
    println!("{}", installation.hanse("start eu")?);
    installation.process("server", "eu")?;
    // A new installation on a full file system must not be partially created.
    let other = tempfile::tempdir()?;
    let home = other.path().join("h").display().to_string();
    let lease = AddressBlock::lease()?;
    let block = lease.number().to_string();
    let up = ["up", "--no-tenant", "--address-block", &block, "--home", &home];
    check_fails_cleanly(&installation, other.path(), [64 * MIB, 0], &up, &["h"])?;
    installation.finish()
}
