//! The first commands of a new project member, which a reader tries after the README's tour.

use anyhow::Result;
use hanse_e2e::{Installation, ensure_fails};

/// Checks that a tenant cluster that is being deleted is neither created again nor restored, and that both commands say
/// why.
fn check_terminating_tenant_is_reported(admin: &Installation, member: &Installation) -> Result<()> {
    admin.hanse("backup create mine.backup --tenant mine --no-encrypt")?;
    let hold = r#"[{"op":"add","path":"/metadata/finalizers/-","value":"example.com/hold"}]"#;
    admin.management(&["patch", "vci", "mine", "--type=json", "-p", hold])?;
    member.hanse("delete default/mine --no-wait --yes")?;

    for command in ["create mine", "backup restore mine.backup --tenant mine --yes"] {
        ensure_fails(admin.hanse(command), "mine is being deleted")?;
    }
    Ok(())
}

#[test]
fn member_creates_and_uses_tenants_in_the_default_project_and_a_new_one() -> Result<()> {
    let admin = Installation::shared_without_project()?;
    admin.defer("kubectl -n p-default delete vci mine --ignore-not-found --wait=false");
    admin.defer("kubectl delete project members --ignore-not-found --wait=false");
    let member = admin.add_user("mia", "user")?;
    admin.hanse("project create members")?;
    admin.hanse("member add --user mia --role user --project members")?;

    // On the machine of a local installation, the first login needs no CA file.
    member.run(&format!(
        "HANSE_HOME='{}' HANSE_CONFIG=$PWD/local.toml hanse login $HANSE_URL --access-key-file access.key",
        admin.home().display()
    ))?;

    member.run(
        "hanse create other --project members --cluster eu --no-wait
        hanse delete other --project members --yes
        hanse create mine --region eu
        hanse connect mine
        kubectl create namespace mine
        kubectl --context hanse_mine_default_eu get namespace mine
        hanse project use members
        hanse whoami | grep 'Project: *members'
        hanse share default/mine --user mia --role edit | grep 'mia *edit'
        hanse share default/mine --user mia --remove
        hanse update default/mine --protect --delete-after 2d
        hanse get default/mine | grep Protected
        hanse update default/mine --protect=false",
    )?;

    check_terminating_tenant_is_reported(&admin, &member)?;
    admin.finish()
}
