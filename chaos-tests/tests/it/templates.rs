//! Tests the built-in templates with the `hanse` CLI, as an administrator and as a project user who is limited to them.

use anyhow::{Result, ensure};
use hanse_chaos_tests::Installation;
use std::fs;
use std::time::Duration;

const BLOCK: u8 = 152;
/// Timeout for a change to reach a tenant cluster on a slow machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Context of the tenant cluster.
const DEV: &str = "hanse_dev_shop";

/// Runs `hanse` with Bob's login, checks its exit code, and returns all of its output.
fn as_bob(installation: &Installation, line: &str, code: i32) -> Result<String> {
    let mut command = installation.hanse_command();
    command.env("HANSE_CONFIG", installation.scratch_path("bob.toml"));
    command.current_dir(installation.scratch_path(""));
    let output = command.args(line.split(' ')).output()?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    println!("--- hanse {line}\n{text}");
    ensure!(output.status.code() == Some(code), "hanse {line}: {}", output.status);
    Ok(text)
}

fn as_admin(installation: &Installation, line: &str) -> Result<String> {
    installation.hanse(&line.split(' ').collect::<Vec<_>>())
}

fn wait_for(installation: &Installation, query: &str, expected: &str) -> Result<()> {
    let args: Vec<&str> = query.split(' ').collect();
    let waited = installation.wait_until(query, TIMEOUT, || {
        let actual = installation.kubectl(DEV, &args)?;
        ensure!(actual == expected, "{actual:?}");
        Ok(())
    });
    waited.map(drop)
}

#[test]
fn project_user_creates_and_changes_a_tenant_from_built_in_templates() -> Result<()> {
    let installation = Installation::up_with_regions(BLOCK, &["eu"])?;
    let (admin, bob) = (
        |line: &str| as_admin(&installation, line),
        |line: &str, code: i32| as_bob(&installation, line, code),
    );
    admin("project create shop --allowed-templates gpu --default-template small --require-template")?;
    admin("user create bob")?;
    admin("members add --project shop --user bob --role user")?;
    let key = admin("key create laptop --user bob")?;
    let key_file = installation.scratch_path("bob.key");
    fs::write(&key_file, key)?;
    fs::set_permissions(&key_file, std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    bob(
        &format!("login {} --insecure --access-key-file bob.key", installation.url()),
        0,
    )?;

    let listed = bob("template list", 0)?;
    ensure!(listed.contains("small (default)") && !listed.contains("standard"));
    ensure!(bob("template show small", 0)?.contains("unassigned"));
    fs::write(installation.scratch_path("vcluster.yaml"), "sleep: {}\n")?;
    ensure!(bob("create dev -p shop --values vcluster.yaml", 4)?.contains("requires a template"));
    ensure!(bob("create dev -p shop --template standard", 4)?.contains("does not allow"));
    ensure!(bob("create dev -p shop --set team=Not_Valid", 2)?.contains("spec.parameters[team]"));
    ensure!(bob("create dev -p shop --simulated-nodes 5", 4)?.contains("the template sets"));

    bob("create dev -p shop", 0)?;
    bob("connect dev -p shop", 0)?;
    let team = "get configmap tenant-info -o jsonpath={.data.team}";
    wait_for(&installation, team, "unassigned")?;
    bob("update dev -p shop --set team=blue", 0)?;
    wait_for(&installation, team, "blue")?;
    ensure!(bob("update dev -p shop --set team=blue", 0)?.contains("unchanged"));
    bob("update dev -p shop --sync", 0)?;
    bob("update dev -p shop --template gpu --set gpus=4", 0)?;
    wait_for(&installation, "get nodes -o name", "")?;
    installation.wait_until("the pool", TIMEOUT, || {
        ensure!(bob("nodes dev -p shop", 0)?.contains("nvidia.com/gpu=4"));
        Ok(())
    })?;
    ensure!(bob("node types -p shop", 0)?.contains("simulated.h100x1") && bob("gpus", 0)?.contains("h100"));
    bob("node providers", 4)?;
    ensure!(bob("list -o wide", 0)?.contains("gpu"));

    admin("connect --management")?;
    installation.kubectl("hanse_management", &["delete", "vct", "standard"])?;
    installation.ensure_up()?;
    let listed = admin("template list --project default")?;
    ensure!(listed.contains("small") && !listed.contains("standard"), "{listed}");
    installation.finish()
}
