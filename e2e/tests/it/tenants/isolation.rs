//! Tests that a tenant's administrator can neither run commands on the host nor delete its files.

use anyhow::{Result, ensure};
use hanse_e2e::Installation;
use hanse_testkit::blocking::eventually;
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt;

/// Waits until the status and reason of a condition of the tenant cluster satisfy `is_expected`.
fn wait_for_condition(
    installation: &Installation,
    tenant: &str,
    kind: &str,
    is_expected: impl Fn(&str) -> bool,
) -> Result<()> {
    let path = format!("jsonpath={{.status.conditions[?(@.type==\"{kind}\")]['status','reason']}}");
    let tenants = "virtualclusterinstances.management.loft.sh";
    eventually(kind, || {
        let args = ["get", tenants, tenant, "-o", &path];
        let condition = installation.management(&args)?;
        ensure!(is_expected(&condition), "{condition}");
        Ok(())
    })
}

/// Has kube-controller-manager reclaim a `hostPath` volume, which it does by deleting the path.
fn check_volume_reclaim(installation: &Installation, context: &str) -> Result<()> {
    // The volume plugin deletes only paths that contain `/tmp/`.
    let parent = tempfile::tempdir_in("/tmp")?;
    fs::set_permissions(parent.path(), fs::Permissions::from_mode(0o777))?;
    let victim = parent.path().join("victim");
    fs::write(&victim, "")?;
    let volume = json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": { "name": "host" },
        "spec": {
            "capacity": { "storage": "1Gi" },
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Delete",
            "hostPath": { "path": victim },
            "claimRef": { "namespace": "default", "name": "gone", "uid": "gone" },
        },
    });
    installation.apply(context, volume)?;
    eventually("the attempt to reclaim the volume", || {
        let phase = installation.kubectl(context, "get pv -o jsonpath={.items[*].status.phase}")?;
        // The volume is gone if the attempt succeeded.
        ensure!(phase == "Failed" || phase.is_empty(), "{phase}");
        Ok(())
    })?;
    ensure!(victim.exists(), "a tenant deleted a file on the host");
    Ok(())
}

fn is_reported(condition: &str) -> bool {
    condition.starts_with(['T', 'F']) && !condition.contains("ExecOnHost")
}

fn user_id(installation: &Installation, context: &str) -> Result<u32> {
    Ok(installation.kubectl(context, "exec p -- id -u")?.trim().parse()?)
}

/// Checks a tenant cluster that has a simulated node, and leaves the pod `p` running in it.
pub fn check_host_is_out_of_reach(installation: &Installation, tenant: &str, context: &str) -> Result<()> {
    wait_for_condition(installation, tenant, "Isolated", is_reported)?;
    check_volume_reclaim(installation, context)?;

    eventually("a pod", || installation.kubectl(context, "run p --image=nginx"))?;
    installation.kubectl(context, "wait --for=condition=Ready pod/p --timeout=3m")?;
    ensure!(
        user_id(installation, context).is_err(),
        "a command ran on the host by default"
    );
    Ok(())
}

/// Tests that reconfigure the agent.
mod e2e_clients {
    use super::*;

    #[test]
    fn tenant_reaches_the_host_only_with_exec_on_host() -> Result<()> {
        let installation = Installation::up_with_regions(&["eu"])?;
        let context = installation.create_tenant("work", "eu")?;
        check_host_is_out_of_reach(&installation, "work", &context)?;

        installation.start("--exec-on-host")?;
        wait_for_condition(&installation, "work", "Isolated", |text| text == "False ExecOnHost")?;
        wait_for_condition(&installation, "work", "Ready", |text| text.starts_with("True"))?;
        eventually("exec on the host, not as root", || {
            ensure!(user_id(&installation, &context)? != 0);
            Ok(())
        })?;

        installation.ensure_up()?;
        wait_for_condition(&installation, "work", "Isolated", is_reported)?;
        eventually("the pod's log", || installation.kubectl(&context, "logs p"))?;
        ensure!(user_id(&installation, &context).is_err(), "exec on the host stayed on");
        installation.finish()
    }
}
