//! The webhook and RBAC rows of the suite `repair`, under the runtimes `helm` and `pod`.

use crate::tenants::damage::{
    self, DEFAULT_ACCOUNT, Damage, POLICY, POLICY_WITHOUT_PARAMETERS, QUOTA, RBAC, RBAC_OF_CONTROLLERS, Victim, WEBHOOK,
};
use crate::tenants::status;
use anyhow::{Result, ensure};
use hanse_e2e::connected::{CLUSTER, REGION};
use hanse_e2e::{Installation, MANAGEMENT, wait_for_output, wait_for_text};
use hanse_testkit::local_node_dir;

/// The cluster on which the tenant clusters start, and which is killed.
const FIRST: &str = "prod-damaged";

/// Each is named after its runtime.
const VICTIMS: [Victim; 2] = [victim("helm"), victim("pod")];

const fn victim(name: &'static str) -> Victim {
    Victim {
        name,
        damage: &[RBAC_OF_CONTROLLERS, WEBHOOK, RBAC, DEFAULT_ACCOUNT],
        culprit: "ValidatingWebhookConfiguration dead",
    }
}

fn ensure_run_on(installation: &Installation, cluster: &str) -> Result<()> {
    for victim in &VICTIMS {
        let status = status(installation, victim.name)?;
        ensure!(
            status["runtime"] == victim.name && status["placement"]["cluster"] == cluster,
            "{status:#}"
        );
    }
    Ok(())
}

#[test]
fn no_damage_prevents_an_operation_on_a_connected_cluster() -> Result<()> {
    let installation = Installation::attach()?;
    let first = installation.start_cluster(FIRST)?;
    for image in std::fs::read_dir(local_node_dir().with_file_name("control-plane").join("images"))? {
        let image = image?.path();
        first.import_image(&image)?;
        installation.cluster().import_image(&image)?;
    }
    installation.defer(&format!(
        "kubectl --context {MANAGEMENT} delete cluster {FIRST} --ignore-not-found"
    ));
    installation.hanse(&["cluster", "add", FIRST, "--kube-context", FIRST, "--region", REGION])?;

    // Otherwise a failover could change the runtime from `pod` to `process`.
    let set_unusable = |value| {
        format!("kubectl --context {MANAGEMENT} patch cluster {REGION} --type merge -p 'spec: {{unusable: {value}}}'")
    };
    installation.defer(&set_unusable(false));
    installation.run(&set_unusable(true))?;

    let private_nodes = installation.write("private-nodes.yaml", "privateNodes: {enabled: true}")?;
    let flags = [String::new(), format!("-f {private_nodes}")];
    for (victim, flags) in VICTIMS.iter().zip(flags) {
        let name = victim.name;
        installation.defer(&format!(
            "if hanse get {name}; then hanse delete {name} --purge --force --yes; fi"
        ));
        victim.create(&installation, &format!("--cluster {FIRST} --kubernetes 1.33 {flags}"))?;
    }
    ensure_run_on(&installation, FIRST)?;

    damage::cross_with_operations(&installation, &VICTIMS, || first.kill())?;
    ensure_run_on(&installation, CLUSTER)?;

    for victim in &VICTIMS {
        let uid = crate::tenants::uid(&installation, victim.name)?;
        let namespaces = format!("get namespaces --selector hanse.dev/owner-uid={uid} -o name");
        ensure!(!installation.kubectl(CLUSTER, &namespaces)?.is_empty());

        victim.inflict(&installation)?;
        installation.hanse(&["delete", victim.name, "--purge", "--yes"])?;
        wait_for_output("", || installation.kubectl(CLUSTER, &namespaces))?;
    }
    installation
        .hanse(&["cluster", "remove", FIRST, "--keep-agent", "--yes"])
        .map(drop)
}

/// The agent cannot edit the store of this vCluster.
#[test]
fn no_damage_prevents_the_start_of_a_vcluster_whose_state_is_in_its_host() -> Result<()> {
    const NAME: &str = "own-store";
    let victim = |damage: &'static [Damage], culprit| Victim {
        name: NAME,
        damage,
        culprit,
    };
    let installation = Installation::attach()?;
    let hanse = |verb: &str, flags: &str| installation.hanse(&format!("{verb} {NAME} {flags}"));

    installation.defer(&format!(
        "kubectl --context {MANAGEMENT} delete placementpolicy {NAME} --ignore-not-found"
    ));
    installation.defer(&format!(
        "if hanse get {NAME}; then hanse delete {NAME} --purge --force --yes; fi"
    ));
    hanse("placement-policy create", "--backing-store cluster")?;

    let woken = victim(&[WEBHOOK, RBAC, DEFAULT_ACCOUNT], "ValidatingWebhookConfiguration dead");
    let flags = format!("--cluster {CLUSTER} --placement-policy {NAME} --kubernetes 1.33");
    woken.create(&installation, &flags)?;
    woken.inflict(&installation)?;
    hanse("sleep", "--yes")?;
    hanse("wake", "")?;
    woken.recover(&installation)?;

    // The policy also rejects the agent's edits of the webhook and the quota.
    let upgraded = victim(&[QUOTA, WEBHOOK, POLICY, RBAC], "deny-all");
    upgraded.inflict(&installation)?;
    hanse("upgrade", "--kubernetes 1.34")?;
    upgraded.recover(&installation)?;
    upgraded.kubectl(&installation, "-n kube-system delete quota none")?;

    // No exemption helps against this policy, so its owner starts the vCluster without policies.
    let blocked = victim(&[POLICY_WITHOUT_PARAMETERS, RBAC], "");
    blocked.inflict(&installation)?;
    hanse("sleep", "--yes")?;
    hanse("wake", "--no-wait")?;
    wait_for_text("ValidatingAdmissionPolicy parameters", || hanse("get", ""))?;

    let values = "controlPlane: {distro: {k8s: {apiServer: {extraArgs: \
                  [--disable-admission-plugins=ValidatingAdmissionPolicy]}}}}";
    let values = installation.write("without-policies.yaml", values)?;
    hanse("update", &format!("--values {values} --yes"))?;
    blocked.remove_obstacles(&installation)
}
