//! The unmodified `vcluster platform add vcluster` registers a vCluster that plain helm has installed.

use anyhow::{Result, ensure};
use hanse_e2e::connected::{CHART_VERSION, CLUSTER};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};

/// Host namespace of the release `legacy`.
const NAMESPACE: &str = "installed-by-helm";
const VCLUSTER: &str = "VCLUSTER_SKIP_VERSION_CHECK=true vcluster";
const TENANT: &str = "kubectl --kubeconfig tenant.yaml";

/// Returns what a change of the release, or a replacement of its control plane, would alter.
fn release_state(fixture: &Installation) -> Result<String> {
    fixture.run(&format!(
        "helm --kube-context {CLUSTER} -n {NAMESPACE} history legacy
        kubectl --context {CLUSTER} -n {NAMESPACE} get statefulsets,pods -l app=vcluster \
          -o custom-columns=UID:metadata.uid,GENERATION:metadata.generation,DELETED:metadata.deletionTimestamp
        kubectl --context {CLUSTER} get namespace {NAMESPACE} -o yaml"
    ))
}

fn wait_for_status(fixture: &Installation, name: &str, expected: &str) -> Result<String> {
    fixture.wait_for(&format!(
        "kubectl -n p-default get vci {name} -o 'jsonpath={{.status.phase}}/{{.status.reason}}: {{.status.message}}' \
           | tee /dev/stderr | grep '^{expected}'"
    ))
}

fn add(fixture: &Installation) -> Result<String> {
    fixture.run(&format!(
        "{VCLUSTER} platform add vcluster legacy --context {CLUSTER} -n {NAMESPACE} --import-name adopted \
           --restart=false"
    ))?;
    wait_for_status(fixture, "adopted", "Ready/")
}

#[test]
fn external_vcluster_is_reachable_and_its_release_is_untouched() -> Result<()> {
    let fixture = Installation::attach()?;
    fixture.run(r#"mkdir -p .vcluster; echo '{"telemetryDisabled": true}' >.vcluster/config.json"#)?;
    let host = format!("kubectl --context {CLUSTER} -n {NAMESPACE}");
    fixture.defer(&format!("{host} delete namespace {NAMESPACE} --ignore-not-found"));
    fixture.defer(&format!(
        "helm --kube-context {CLUSTER} -n {NAMESPACE} uninstall legacy --ignore-not-found"
    ));
    fixture.defer("kubectl -n p-default delete vci adopted claimed --ignore-not-found");
    fixture.run(&format!(
        "helm --kube-context {CLUSTER} -n {NAMESPACE} install legacy \"$CHARTS/vcluster-{CHART_VERSION}.tgz\" \
           --create-namespace --set controlPlane.statefulSet.image.repository=loft-sh/vcluster-oss \
           --set telemetry.enabled=false,controlPlane.coredns.enabled=false \
           --set controlPlane.distro.k8s.resources.limits.cpu=1
        {VCLUSTER} platform login {} --insecure --access-key \"$(cat '{}')\"",
        fixture.url(),
        fixture.home().join("pki/admin.key").display(),
    ))?;
    fixture.wait_for(&format!("{host} get secret vc-legacy"))?;
    let before = release_state(&fixture)?;

    // Naming the vCluster, even first, is not enough to get it.
    let claim = format!(
        "apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata: {{name: claimed, namespace: p-default}}
spec: {{external: true, clusterRef: {{cluster: {CLUSTER}, namespace: {NAMESPACE}, virtualCluster: legacy}}}}"
    );
    fixture.apply(MANAGEMENT, &claim)?;
    add(&fixture)?;
    wait_for_status(&fixture, "claimed", "Pending/WaitingForRegistration")?;

    fixture.hanse("connect adopted --kubeconfig tenant.yaml")?;
    fixture.wait_for(&format!("{TENANT} auth whoami | grep hanse:"))?;
    fixture.run(&format!("{TENANT} create configmap kept"))?;
    fixture.run(&format!("{VCLUSTER} platform list vclusters | grep adopted"))?;
    for command in [
        "sleep adopted",
        "move adopted --to us",
        "upgrade adopted --chart-version 0.36.2",
    ] {
        ensure_fails(fixture.run(&format!("hanse {command}")), "external")?;
    }

    // The host's administrator ends the access, and grants it again.
    fixture.run(&format!("{host} delete secret vcluster-platform-api-key"))?;
    wait_for_status(&fixture, "adopted", "Failed/")?;
    ensure_fails(
        fixture.run(&format!("{TENANT} get configmap kept --request-timeout 3s")),
        "exit status",
    )?;
    add(&fixture)?;
    fixture.wait_for(&format!("{TENANT} get configmap kept"))?;

    fixture.hanse("delete adopted --yes")?;
    let after = release_state(&fixture)?;
    ensure!(after == before, "before:\n{before}\nafter:\n{after}");
    Ok(())
}
