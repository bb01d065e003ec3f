//! Checks the systemd units and the example configurations in `deploy/`.

use anyhow::{Result, ensure};
use hanse_testkit::{Run as _, hanse_binary, tool};
use std::fs;
use std::process::Command;

#[test]
fn systemd_units_are_valid_and_hardened() -> Result<()> {
    let dir = tempfile::tempdir()?;
    // The exposure ranges from 0 to 100. A unit without any restrictions has 96.
    for (name, max_exposure) in [("hanse-server.service", 20), ("hanse-agent.service", 50)] {
        let unit = dir.path().join(name);
        let text = super::read(&format!("deploy/systemd/{name}"));
        fs::write(
            &unit,
            text.replace("/usr/local/bin/hanse", &hanse_binary().to_string_lossy()),
        )?;
        let analyze = |args: &[&str]| Command::new(tool("systemd-analyze")).args(args).arg(&unit).output();
        let verified = analyze(&["verify"])?;
        let messages = String::from_utf8_lossy(&verified.stderr);
        // Unknown keys and bad values are only warnings. `DelegateSubgroup` is unknown before systemd 254.
        let has_warning = messages
            .lines()
            .any(|line| line.contains(name) && !line.contains("'DelegateSubgroup'"));
        ensure!(verified.status.success() && !has_warning, "{messages}");
        let rated = analyze(&["security", "--offline=true", &format!("--threshold={max_exposure}")])?;
        ensure!(rated.status.success(), "{rated:?}");
    }
    Ok(())
}

#[test]
fn example_configurations_are_valid_with_and_without_their_optional_settings() -> Result<()> {
    let dir = tempfile::tempdir()?;
    for name in ["server.toml", "agent.toml"] {
        let text = super::read(&format!("deploy/examples/{name}"));
        let enabled: Vec<&str> = text
            .lines()
            .map(|line| {
                line.strip_prefix('#')
                    .filter(|rest| !rest.starts_with(' '))
                    .unwrap_or(line)
            })
            .collect();
        for variant in [&text, &enabled.join("\n")] {
            let file = dir.path().join(name);
            fs::write(&file, variant)?;
            Command::new(hanse_binary()).args(["config", "check"]).arg(file).run()?;
        }
    }
    Ok(())
}
