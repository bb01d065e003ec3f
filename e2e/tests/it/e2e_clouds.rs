//! The contract of vCluster's auto-nodes modules, with the real Kubernetes plugin and a real tenant cluster.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use hanse_testkit::{Run as _, mirror_tofu_plugin};
use std::fs;

const TRAIN: &str = "hanse_train_default";
const NETWORK: &str = "get configmap cloud -n kube-system -o jsonpath={.data.network}";

fn start() -> Result<Installation> {
    let installation = Installation::up_with_regions(&["eu"])?;
    installation.add_tools(&["tofu"])?;
    installation.hanse("down")?;
    let mirror = installation.scratch_path("mirror");
    let read = mirror_tofu_plugin(&mirror, "kubernetes")?;
    let config = installation.region_dir("eu").join("server.toml");
    let section = format!("\n[isolation.providers.cloud]\nread = {read:?}\nenvironment = ['TF_CLI_CONFIG_FILE']\n");
    fs::write(&config, fs::read_to_string(&config)? + &section)?;
    let mut up = installation.up_command("--regions=eu");
    up.env("TF_CLI_CONFIG_FILE", mirror.join("tofurc")).run()?;
    installation.apply(MANAGEMENT, include_str!("e2e_clouds.yaml"))?;
    installation.hanse("project update default --allow-node-types=*")?;
    Ok(installation)
}

#[test]
fn modules_get_their_tenant_cluster_properties_and_user_data() -> Result<()> {
    let installation = start()?;
    let values = installation.write("vcluster.yaml", "privateNodes: {enabled: true}")?;
    installation.hanse(&["create", "train", "--values", &values])?;
    installation.hanse("connect train")?;
    let claim = |name: &str, flags: &str, region: &str| {
        installation.hanse(&format!(
            "node create {name} --type cloud.small --tenant train --no-wait {flags}"
        ))?;
        installation.wait_for(&format!(
            "hanse node get {name} | tee /dev/stderr | grep cloud://{region}"
        ))?;
        ensure!(installation.kubectl(TRAIN, NETWORK)? == format!("main-{region}"));
        installation.hanse(&format!("node delete {name} --yes"))
    };
    let release = || installation.management("delete nodeenvironment train.cloud -n p-default --timeout=5m");

    claim("a", "--require region=south", "south")?;
    let path = "/apis/management.loft.sh/v1/namespaces/p-default/nodeenvironments/train.cloud";
    let log = installation.management(&format!("get --raw {path}/log"))?;
    ensure!(log.contains("http://hanse:[redacted]@127.0.0.1"), "{log}");

    // The object stays in a tenant cluster that sleeps, and the next environment adopts it.
    installation.hanse("sleep train")?;
    release()?;
    installation.hanse("wake train")?;
    ensure!(installation.kubectl(TRAIN, NETWORK)? == "main-south");
    claim("b", "", "north")?;
    release()?;
    ensure_fails(installation.kubectl(TRAIN, NETWORK), "NotFound")?;

    installation.write("key.pub", "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAA ann\n")?;
    installation.write("init.sh", "#!/bin/sh\nlogin hunter2\n")?;
    let create = "node create own --type cloud.small --user-data init.sh --ssh-key";
    ensure_fails(installation.hanse(&format!("{create} init.sh")), "public SSH keys")?;
    let own = installation.json(&format!("{create} key.pub"))?;
    ensure!(
        own["status"]["addresses"][1] == "found" && !own.to_string().contains("hunter2"),
        "{own}"
    );
    installation.hanse("node delete own --yes")?;
    installation.management("wait --for=delete projectsecret/own-user-data -n p-default --timeout=3m")?;
    installation.finish()
}
