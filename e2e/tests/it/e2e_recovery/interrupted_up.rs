//! Tests that `up` resumes from any state that an interrupted `up` left, and that `down` cleans up all of it.

use anyhow::{Result, ensure};
use hanse_e2e::{Background, Installation};
use std::fs;
use std::process::Stdio;
use std::time::Duration;

/// Starts `hanse up` and kills it after `millis`. Any moment is a valid one.
fn interrupt_up(installation: &Installation, millis: u64) -> Result<()> {
    let mut command = installation.up_command("");
    let _up = Background(command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()?);
    std::thread::sleep(Duration::from_millis(millis));
    Ok(())
}

#[test]
fn up_resumes_after_an_interrupted_start() -> Result<()> {
    let installation = Installation::new()?;
    for delay in [10, 40, 120, 300, 700, 1500] {
        interrupt_up(&installation, delay)?;
    }
    installation.hanse("down")?;
    ensure!(
        installation.all_processes().is_empty(),
        "processes survived `hanse down`: {:?}",
        installation.all_processes()
    );
    interrupt_up(&installation, 900)?;
    println!("up after seven interrupted ones: {:.1?}", installation.ensure_up()?);
    // Leave a stale PID file that points at another program, a truncated one, and other partial files.
    let run = installation.region_dir("eu").join("run");
    installation.process("server", "eu")?.kill()?;
    fs::write(
        run.join("server.pid"),
        format!("{{\"pid\":{},\"start\":1,\"boot\":\"x\"}}", std::process::id()),
    )?;
    installation.process("agent", "eu")?.kill()?;
    fs::write(run.join("agent.pid"), "{\"pid\":")?;
    installation.process("load-balancer", "")?.kill()?;
    fs::remove_file(installation.region_dir("us").join("agent.toml"))?;
    fs::write(installation.home().join("regions/eu/.server.toml.1.tmp"), "half")?;
    println!("up over stale and broken pid files: {:.1?}", installation.ensure_up()?);
    for role in ["server", "agent"] {
        installation.process(role, "eu")?;
    }
    ensure!(installation.region_dir("us").join("agent.toml").is_file());
    installation.hanse("create first --no-wait")?;
    installation.hanse("delete first --yes")?;
    installation.finish()
}

#[test]
fn damaged_installation_can_still_be_removed() -> Result<()> {
    let installation = Installation::up()?;
    fs::write(installation.home().join("installation.toml"), "damaged")?;
    let error = installation.hanse("up").unwrap_err().to_string();
    ensure!(
        error.contains("installation.toml is invalid") && error.contains("--delete"),
        "{error}"
    );
    installation.finish()
}
