//! Tests that a joining server inherits the shared settings, and that a later difference is reported.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::Installation;
use hanse_chaos_tests::joining_server::{JoiningServer, wait_for_voters};
use std::fs;
use std::time::Duration;

const BLOCK: u8 = 143;
const TIMEOUT: Duration = Duration::from_secs(120);

#[test]
fn joining_server_inherits_settings_and_a_later_difference_is_reported() -> Result<()> {
    let installation = Installation::up_with_regions(BLOCK, &["eu"])?;
    installation.hanse(&["down"])?;
    let first = installation.region_dir("eu").join("server.toml");
    let text = fs::read_to_string(&first)?.replace("[gateway]\n", "[gateway]\npassword_logins = false\n");
    fs::write(&first, text)?;
    installation.ensure_up()?;

    let taken = JoiningServer::new(&installation, "eu-1", (BLOCK, 2), "us");
    let token = taken.token(&installation, "us")?;
    let error = taken
        .join(&installation, &token)
        .err()
        .context("a name was used twice")?;
    let error = format!("{error:#}");
    ensure!(
        error.contains("choose another name") && !error.contains("retry"),
        "{error}"
    );

    let mut us = JoiningServer::new(&installation, "us-1", (BLOCK, 2), "us");
    installation.wait_until("the join", TIMEOUT, || us.join(&installation, &token).map(|_| ()))?;
    let config = us.dir.join("server.toml");
    let inherited = fs::read_to_string(&config)?;
    ensure!(inherited.contains("password_logins = false"), "{inherited}");
    us.start(&installation)?;
    wait_for_voters(&installation, &["eu-1", "us-1"])?;
    let listed = installation.hanse(&["server", "list"])?;
    ensure!(!listed.contains("warning"), "{listed}");

    us.stop(&installation)?;
    fs::write(
        &config,
        inherited.replace("password_logins = false", "password_logins = true"),
    )?;
    us.start(&installation)?;
    installation.wait_until("the report of the difference", TIMEOUT, || {
        for command in [&["server", "list"][..], &["status"]] {
            let output = installation.hanse(command)?;
            let warning = "us-1 differs from other servers in gateway.password_logins;";
            ensure!(output.contains(warning), "{output}");
        }
        let log = fs::read_to_string(us.dir.join("log"))?;
        ensure!(log.contains("these settings differ"), "the log has no error");
        Ok(())
    })?;
    drop(us);
    installation.finish()
}
