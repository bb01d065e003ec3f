//! A CSI volume on a real node, with the mock driver of Kubernetes' own tests.

use super::{CLAIMS, Journey, MANAGEMENT, Machine, READY, TENANT};
use anyhow::{Result, ensure};
use hanse_testkit::tool;

const VALUES: &str = "
privateNodes: {enabled: true}
deploy: {cni: {flannel: {enabled: false}}, localPathProvisioner: {enabled: false}}
controlPlane: {coredns: {enabled: false}}
";

#[test]
fn volume_is_attached_expanded_and_detached_before_its_machine_is_released() -> Result<()> {
    let machine = Machine::new()?;
    let journey = Journey::start()?;
    let kubectl = |line: &str| journey.kubectl(TENANT, line);
    journey.create_tenant(VALUES, "0")?;
    let id = format!("{}-csi", std::process::id());
    machine.run("start", &id, &journey.0.hanse("node token real --node-name one")?)?;
    let program = tool("csi-mock").canonicalize()?;
    let manifest = include_str!("csi.yaml").replace("PROGRAM", &program.to_string_lossy());
    kubectl(&format!("apply -f {}", journey.0.write("csi.yaml", &manifest)?))?;

    // The driver refuses to mount a volume that is not attached.
    journey.wait_for(TENANT, &format!("get pod db {READY}"), "True")?;
    let attachment = kubectl("get volumeattachments -o=name")?;
    let log = journey
        .0
        .hanse("logs real --component kube-controller-manager --tail 2000")?;
    ensure!(
        log.contains("mkdir /proc/flexvolume-is-disabled"),
        "FlexVolume is not off"
    );

    kubectl(r#"patch pvc data -p {"spec":{"resources":{"requests":{"storage":"101Gi"}}}}"#)?;
    journey.wait_for(TENANT, "get events", "ExternalExpanding")?;
    journey.wait_for(TENANT, "get pv disk", "101Gi")?;
    // The kubelet would otherwise notice the new size only after a minute.
    kubectl("annotate pod db resized=true")?;
    journey.wait_for(TENANT, "get pvc data -o=jsonpath={.status.capacity}", "101Gi")?;
    ensure!(kubectl("logs daemonset/driver")?.contains("NodeExpandVolume <nil>"));

    let hold = r#"{"metadata":{"finalizers":["example.com/slow"]}}"#;
    kubectl(&format!("patch {attachment} -p {hold}"))?;
    journey.kubectl(MANAGEMENT, "delete nodeclaim one -n p-default --wait=false")?;
    let finalizers = format!("get {attachment} -o=jsonpath={{.metadata.finalizers}}");
    journey.wait_for(TENANT, &finalizers, r#"["example.com/slow"]"#)?;
    ensure!(kubectl("logs daemonset/driver")?.contains("NodeUnstageVolume <nil>"));
    journey.wait_for(MANAGEMENT, "get nodeclaims -A -o=wide", "is not detached yet")?;
    let release = r#"{"metadata":{"finalizers":null}}"#;
    kubectl(&format!("patch {attachment} -p {release}"))?;
    journey.wait_for(MANAGEMENT, CLAIMS, "")?;
    journey.wait_for(TENANT, "get nodes,volumeattachments -o=name", "")?;
    machine.run("stop", &id, "")?;
    journey.0.finish()
}
