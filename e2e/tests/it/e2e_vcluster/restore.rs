//! Restores a real vCluster from a snapshot and a backup, and clones it on the same host.

use anyhow::{Result, ensure};
use hanse_e2e::Installation;
use hanse_e2e::connected::{BUSYBOX, CLUSTER};
use serde_json::json;

#[test]
fn restored_and_cloned_vclusters_run_the_workloads_of_the_snapshot() -> Result<()> {
    let admin = Installation::attach()?;
    admin.hanse("project create restores")?;
    admin.defer("hanse project delete restores --purge --yes");
    let container = json!({
        "name": "web", "image": BUSYBOX, "command": ["sleep", "3600"],
        "envFrom": [{ "configMapRef": { "name": "settings" } }],
    });
    let pod = json!({ "spec": { "terminationGracePeriodSeconds": 1, "containers": [container] } });
    admin.run(&format!(
        "hanse create app -p restores --cluster {CLUSTER} --timeout 10m; hanse connect app -p restores
         kubectl create configmap settings --from-literal STATE=old
         kubectl create secret generic login --from-literal value=c4n4ry
         kubectl create service clusterip web --tcp 80
         kubectl run web --image {BUSYBOX} --overrides '{pod}'"
    ))?;
    let host = |name: &str| format!("kubectl --context {CLUSTER} -n loft-restores-v-{name}");
    let has_old_state = |name: &str| {
        admin.wait_for(&format!(
            "hanse connect {name} -p restores; kubectl exec web -- env | grep STATE=old
             kubectl get secret login -o jsonpath={{.data.value}} | base64 -d | grep c4n4ry
             address=$({host} get service web-x-default-x-{name} -o jsonpath={{.spec.clusterIP}})
             kubectl get service web | grep -F \" $address \"
             test -z \"$({host} get service later-x-default-x-{name} --ignore-not-found)\"",
            host = host(name)
        ))
    };
    has_old_state("app")?;
    admin.run(
        r#"hanse snapshot create app -p restores
           kubectl patch configmap settings -p '{"data":{"STATE":"new"}}'
           kubectl delete service web; kubectl create service clusterip later --tcp 80"#,
    )?;
    admin.wait_for(&format!(
        "{} get cm settings-x-default-x-app -o yaml | grep 'STATE: new'",
        host("app")
    ))?;

    admin.run(
        "hanse backup create plain --tenant app -p restores --no-encrypt
         grep -q /registry/secrets/default/login plain && ! grep -q c4n4ry plain",
    )?;
    admin.run("hanse encryption rotate app -p restores --timeout 10m")?;
    admin.run("hanse snapshot restore app -p restores --yes --timeout 10m")?;
    has_old_state("app")?;
    admin.run("hanse snapshot restore app -p restores --into copy --timeout 10m")?;
    has_old_state("copy")?;
    has_old_state("app")?;
    admin.run("hanse delete copy -p restores --purge --yes")?;
    restore_backup_under_a_running_pod(&admin, &host("app"))
}

/// Checks that the restore of a backup reaches the host's copy of a ConfigMap, deletes the copies of newer objects, and
/// keeps the running pod and the older volume claim.
fn restore_backup_under_a_running_pod(admin: &Installation, host: &str) -> Result<()> {
    let has_state = |state| format!("{host} get cm settings-x-default-x-app -o yaml | grep 'STATE: {state}'");
    let create_claim = |name: &str| {
        let spec = json!({ "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } });
        let metadata = json!({ "name": name });
        let claim = json!({ "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec });
        admin.run(&format!("kubectl create -f - <<<'{claim}'"))?;
        admin.wait_for(&format!("{host} get pvc {name}-x-default-x-app"))
    };
    let older_uid = || admin.run(&format!("{host} get pvc older-x-default-x-app -o jsonpath={{..uid}}"));
    create_claim("older")?;
    let uid = older_uid()?;
    admin.run(
        r#"kubectl exec web -- touch /dev/shm/running
           hanse backup create second --tenant app -p restores --no-encrypt
           kubectl patch configmap settings -p '{"data":{"STATE":"new"}}'
           kubectl create secret generic newer; kubectl annotate secret newer vcluster.loft.sh/force-sync=true"#,
    )?;
    create_claim("newer")?;
    admin.wait_for(&format!("{host} get secret newer-x-default-x-app"))?;
    admin.wait_for(&has_state("new"))?;

    admin.run("hanse backup restore second --tenant app -p restores --yes")?;
    admin.wait_for(&has_state("old"))?;
    admin.wait_for(&format!(
        r#"newer=$({host} get secret,pvc newer-x-default-x-app --ignore-not-found); test -z "$newer"
           newer=$(kubectl get secret,pvc newer --ignore-not-found); test -z "$newer""#
    ))?;
    ensure!(older_uid()? == uid, "the older volume claim was replaced");
    admin.wait_for("kubectl exec web -- ls /dev/shm/running").map(drop)
}
