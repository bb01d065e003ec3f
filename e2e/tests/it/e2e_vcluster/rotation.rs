//! Rotates the CA, the signing key and the encryption key of a real vCluster.

use anyhow::Result;
use hanse_e2e::Installation;
use hanse_e2e::connected::{BUSYBOX, CLUSTER};
use serde_json::json;

/// Waits until the API server has the `verdict` on the first credentials, and the Secrets and the pod work.
fn check_credentials(admin: &Installation, verdict: &str) -> Result<()> {
    let forward = format!("kubectl --context {CLUSTER} -n loft-rotates-v-app port-forward service/app :443");
    admin.wait_for(&format!("bash check.sh {verdict} {forward}")).map(drop)
}

#[test]
fn rotation_waits_for_the_restart_of_a_pod_and_then_ends_the_old_credentials() -> Result<()> {
    let admin = Installation::attach()?;
    admin.write("check.sh", include_str!("../../../credentials/check.sh"))?;
    admin.hanse("project create rotates")?;
    admin.defer("hanse project delete rotates --purge --yes");
    admin.hanse(&format!("create app -p rotates --cluster {CLUSTER} --timeout 10m"))?;
    admin.hanse("connect app -p rotates")?;

    let pod = json!({ "spec": { "terminationGracePeriodSeconds": 1 } });
    let start_pod = format!("kubectl run web --image {BUSYBOX} --overrides '{pod}' --command -- sleep 3600");
    admin.wait_for(&start_pod)?;
    admin.run(include_str!("../../../credentials/issue.sh"))?;
    check_credentials(&admin, "accepted")?;

    // With a grace period, the command returns in the phase `Renewing`. CoreDNS must be replaced without any help.
    admin.hanse("tenant rotate-credentials app -p rotates --grace-period 1s --yes --timeout 10m")?;
    let progress = "hanse tenant credentials app -p rotates";
    admin.wait_for(&format!("{progress} | grep 'restart 1 pod.*default/web'"))?;
    check_credentials(&admin, "accepted")?;

    admin.run(&format!("kubectl delete pod web; {start_pod}"))?;
    admin.wait_for(&format!("{progress} | grep 'the CA expires'"))?;
    check_credentials(&admin, "rejected")
}
