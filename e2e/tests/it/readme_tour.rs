//! Runs the commands of the README's tour as they are written, and what a reader tries next.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, ensure_fails, guide};
use hanse_testkit::repo_path;

/// The user that the tour adds can create and use tenant clusters, also in a new project.
fn member_creates_tenants(installation: &Installation) -> Result<()> {
    let script = "hanse project create shop
        hanse member add --user ann --role user --project shop
        hanse key create laptop --user ann > ann.key
        export HANSE_CONFIG=$PWD/ann.toml KUBECONFIG=$PWD/ann.kubeconfig
        hanse login $HANSE_URL --access-key-file ann.key
        hanse create y --project shop --cluster ap --no-wait
        hanse delete y --project shop --yes
        hanse create x --region eu
        hanse connect x
        kubectl create namespace mine
        kubectl --context hanse_x_default_us get namespace mine
        hanse project use shop
        hanse whoami | grep 'Project: *shop'
        hanse share default/x --user ann --role edit | grep 'ann *edit'
        hanse share default/x --user ann --remove
        hanse update default/x --protect --delete-after 2d
        hanse get default/x | grep Protected
        hanse update default/x --protect=false
        hanse delete default/x --yes";
    installation.run(script).map(drop)
}

/// A tenant cluster that is being deleted is neither created again nor restored, and both commands say why.
fn terminating_tenant_is_reported(installation: &Installation) -> Result<()> {
    let script = r#"hanse backup create all.backup --no-encrypt
        hanse connect --management
        kubectl -n p-default patch vci team-a --type=json \
            -p '[{"op":"add","path":"/metadata/finalizers/-","value":"example.com/hold"}]'
        hanse delete team-a --no-wait --yes"#;
    installation.run(script)?;
    for command in [
        "hanse create team-a",
        "hanse backup restore all.backup --tenant team-a --yes",
    ] {
        ensure_fails(installation.run(command), "team-a is being deleted")?;
    }
    Ok(())
}

#[test]
fn tour_works_as_written() -> Result<()> {
    let installation = Installation::new()?;
    installation.ensure_up()?;
    let blocks = guide::section(&crate::deploy::read("README.md"), "A five-minute tour")?;
    ensure!(blocks.len() >= 4, "the tour was not found");
    // The tour is run from the root of the repository.
    std::os::unix::fs::symlink(repo_path("deploy"), installation.scratch_path("deploy"))?;
    for block in blocks {
        installation.run(&block.script)?;
    }
    installation.ensure_up()?;
    member_creates_tenants(&installation)?;
    terminating_tenant_is_reported(&installation)?;
    installation.finish()
}
