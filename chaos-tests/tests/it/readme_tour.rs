//! Runs the commands of the README's tour as they are written, and what a reader tries next.

use anyhow::{Context as _, Result, ensure};
use hanse_chaos_tests::{Installation, guide};
use hanse_testkit::{hanse_binary, tool};
use std::path::Path;

const README: &str = include_str!("../../../README.md");

/// Runs `script` with `hanse` and `kubectl` on the path, and returns its output. Any failed command fails the script.
fn shell(installation: &Installation, script: &str) -> Result<String> {
    let programs = [hanse_binary(), tool("kubectl")];
    let dirs = programs.iter().filter_map(|program| program.parent());
    let path = std::env::join_paths(dirs.chain(["/usr/bin", "/bin"].map(Path::new)))?;
    let mut sh = installation.program_command(Path::new("sh"));
    sh.env("PATH", path).current_dir(installation.scratch_path(""));
    let output = sh.args(["-ec", script]).output().context("run sh")?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    ensure!(output.status.success(), "{script}\nfailed with:\n{text}");
    Ok(text)
}

/// The user that the tour adds can create and use tenant clusters, also in a new project.
fn member_creates_tenants(installation: &Installation) -> Result<()> {
    let script = format!(
        "hanse project create shop
        hanse members add --user ann --role user --project shop
        hanse key create laptop --user ann > ann.key
        export HANSE_CONFIG=$PWD/ann.toml KUBECONFIG=$PWD/ann.kubeconfig
        hanse login {} --access-key-file ann.key
        hanse create y --project shop --cluster ap --no-wait
        hanse delete y --project shop --wait
        hanse create x --region eu
        hanse connect x
        kubectl create namespace mine
        hanse delete x --wait",
        installation.url()
    );
    shell(installation, &script).map(drop)
}

/// A tenant cluster that is being deleted is neither created again nor restored, and both commands say why.
fn terminating_tenant_is_reported(installation: &Installation) -> Result<()> {
    let script = r#"hanse backup all.backup
        hanse connect --management
        kubectl -n p-default patch vci team-a --type=json \
            -p '[{"op":"add","path":"/metadata/finalizers/-","value":"example.com/hold"}]'
        hanse delete team-a"#;
    shell(installation, script)?;
    for command in ["hanse create team-a", "hanse restore all.backup --tenant team-a"] {
        let error = shell(installation, command).err().context("the command must fail")?;
        ensure!(error.to_string().contains("team-a is being deleted"), "{error}");
    }
    Ok(())
}

#[test]
fn tour_works_as_written() -> Result<()> {
    let installation = Installation::up(140)?;
    let blocks = guide::section(README, "A five-minute tour")?;
    ensure!(blocks.len() >= 4, "the tour was not found");
    // The tour is run from the root of the repository.
    let deploy = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");
    std::os::unix::fs::symlink(deploy, installation.scratch_path("deploy"))?;
    for block in blocks {
        shell(&installation, &block.script)?;
    }
    installation.ensure_up()?;
    member_creates_tenants(&installation)?;
    terminating_tenant_is_reported(&installation)?;
    installation.finish()
}
