//! Tests that a joining server inherits the shared settings, and that a later difference is reported.

use anyhow::{Result, ensure};
use hanse_chaos_tests::joining_server::{JoiningServer, wait_for_voters};
use hanse_e2e::{Installation, ensure_fails};
use hanse_testkit::blocking::eventually;
use std::fs;

#[test]
fn joining_server_inherits_settings_and_a_later_difference_is_reported() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    installation.hanse("down")?;
    let first = installation.region_dir("eu").join("server.toml");
    let text = fs::read_to_string(&first)?.replace("[gateway]\n", "[gateway]\npassword_logins = false\n");
    fs::write(&first, text)?;
    installation.ensure_up()?;

    let taken = JoiningServer::new(&installation, "eu-1", 2, "us");
    let token = taken.token(&installation, "us")?;
    let error = ensure_fails(taken.join(&installation, &token), "choose another name")?;
    ensure!(!error.contains("retry"), "{error}");

    let mut us = JoiningServer::new(&installation, "us-1", 2, "us");
    eventually("the join", || us.join(&installation, &token))?;
    let config = us.dir.join("server.toml");
    let inherited = fs::read_to_string(&config)?;
    ensure!(inherited.contains("password_logins = false"), "{inherited}");
    us.start(&installation)?;
    wait_for_voters(&installation, &["eu-1", "us-1"])?;
    let listed = installation.hanse("server list")?;
    ensure!(!listed.contains("warning"), "{listed}");

    us.stop()?;
    fs::write(
        &config,
        inherited.replace("password_logins = false", "password_logins = true"),
    )?;
    us.start(&installation)?;
    eventually("the report of the difference", || {
        for command in ["server list", "status"] {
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
