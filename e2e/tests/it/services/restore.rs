//! Clones a tenant cluster, and restores it from intact and from damaged snapshots.

use crate::tenants::{control_plane, status, uid};
use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, ensure_fails, wait_for_text};
use std::fs;

const WORK: &str = "hanse_work_restore";

#[test]
fn only_an_intact_snapshot_replaces_the_data_and_the_restore_can_be_undone() -> Result<()> {
    let installation = Installation::shared("restore")?;
    let run = |line: &str| installation.hanse(line);
    let inside = |line: &str| installation.kubectl(WORK, line);
    let names = || inside("get secrets -o=jsonpath={.items[*].metadata.name}");
    crate::storage::use_directory(&installation)?;
    installation.create_tenant("work", "eu")?;
    ensure_fails(run("snapshot restore work --yes"), "no completed")?;
    check_clone(&installation)?;

    inside("create secret generic old --from-literal=value=c4n4ry-in-a-tenant")?;
    let snapshot = installation.json("snapshot create work")?;
    run("backup create plain --tenant work --no-encrypt")?;
    installation.run("grep -q /registry/secrets/default/old plain && ! grep -q c4n4ry plain")?;
    inside("delete secret old")?;
    inside("create secret generic new")?;
    ensure_fails(run("snapshot restore work"), "--yes")?;

    let path = snapshot["status"]["file"]["path"]
        .as_str()
        .context("the snapshot has no file")?;
    let path = installation.home().join("storage").join(path);
    let intact = fs::read(&path)?;
    let mut tampered = intact.clone();
    *tampered.last_mut().context("the file is empty")? ^= 1;
    let name = snapshot["metadata"]["name"]
        .as_str()
        .context("the snapshot has no name")?;
    let phase = || installation.management(&format!("get vcs {name} -o=jsonpath={{.status.phase}}"));

    fs::write(&path, tampered)?;
    ensure_fails(run("snapshot restore work --yes"), "data is unchanged")?;
    ensure!(phase()? == "Unreadable", "a damaged snapshot is still the default");

    let restore = format!("snapshot restore work {name}");
    fs::write(&path, &intact[..intact.len() / 2])?;
    ensure_fails(run(&format!("{restore} --yes")), "data is unchanged")?;
    ensure_fails(run(&format!("{restore} --into copy")), "does not start")?;
    ensure!(names()? == "new");

    fs::write(&path, intact)?;
    run(&format!("{restore} --yes"))?;
    ensure!(names()? == "old" && phase()? == "Completed");
    let copy = status(&installation, "copy")?;
    ensure!(
        copy["phase"] == "Failed" && copy["kubernetesVersion"].is_null(),
        "{copy}"
    );

    run("sleep work")?;
    let restored = status(&installation, "work")?;
    let safety = restored["restore"]["safetySnapshot"]
        .as_str()
        .context("there is no safety snapshot")?;
    // The snapshot's key is gone afterwards.
    run("encryption rotate work")?;
    ensure!(status(&installation, "work")?["encryption"]["key"] != restored["encryption"]["key"]);
    run(&format!("snapshot restore work {safety} --yes"))?;
    ensure!(status(&installation, "work")?["phase"] == "Sleeping");
    ensure!(control_plane(&uid(&installation, "work")?).is_empty());
    ensure!(names()? == "new");
    let shown = run("auto-sleep work")?;
    ensure!(shown.contains("by a request from admin with kubectl/"), "{shown}");

    run("sleep work")?;
    let older = r#"{"status":{"kubernetesVersion":"v1.20.0"}}"#;
    installation.management(&format!("patch vci work --subresource=status --type=merge -p {older}"))?;
    ensure_fails(run("snapshot restore work --yes"), "newer than")?;
    installation.finish()
}

const DISKS: &str = "
apiVersion: v1
kind: PersistentVolume
metadata: {name: disk}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadWriteOnce]
  persistentVolumeReclaimPolicy: Delete
  csi: {driver: disks.example.com, volumeHandle: disk-1}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data, annotations: {note: kept}}
spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}}
---
apiVersion: storage.k8s.io/v1
kind: VolumeAttachment
metadata: {name: disk}
spec: {attacher: disks.example.com, nodeName: gpu-1, source: {persistentVolumeName: disk}}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {type: LoadBalancer, ports: [{port: 80}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec: {defaultBackend: {service: {name: web, port: {number: 80}}}}
";

/// Checks that a clone refers to no disk or load balancer of its source.
fn check_clone(installation: &Installation) -> Result<()> {
    const REQUESTS: &str = "pvc/data service/web ingress/web";
    installation.apply(WORK, DISKS)?;
    let address = r#"{"status":{"loadBalancer":{"ingress":[{"ip":"192.0.2.7"}]}}}"#;
    let patch = format!("patch service/web ingress/web --subresource=status --type=merge -p {address}");
    installation.kubectl(WORK, &patch)?;
    wait_for_text("Bound", || installation.kubectl(WORK, "get pvc data"))?;
    let uids = installation.kubectl(WORK, &format!("get {REQUESTS} -o=jsonpath={{.items[*].metadata.uid}}"))?;
    installation.hanse("snapshot create work")?;
    installation.hanse("snapshot restore work --into clone")?;
    installation.hanse("connect clone")?;

    let copy = "hanse_clone_restore";
    let disks = installation.kubectl(copy, "get pv,volumeattachments -o=name")?;
    ensure!(disks.is_empty(), "{disks}");
    let requests = installation.kubectl(copy, &format!("get {REQUESTS} -o=yaml"))?;
    for trace in uids.split(' ').chain(["volumeName", "pv.kubernetes.io", "192.0.2.7"]) {
        ensure!(!requests.contains(trace), "{trace}: {requests}");
    }
    ensure!(
        requests.contains("phase: Pending") && requests.contains("note: kept"),
        "{requests}"
    );
    installation.hanse("delete clone --no-wait --yes").map(drop)
}
