//! Connects and disconnects one real cluster in each of the supported ways.

use anyhow::{Result, ensure};
use hanse_e2e::connected::{CLUSTER, REGION};
use hanse_e2e::{Installation, ensure_fails};
use hanse_testkit::repo_path;

const CHART: &str = "deploy/charts/hanse-agent";
const CONNECT: &str = "hanse cluster add edge --kube-context edge";
const AGENT: &str = "kubectl --context edge --namespace hanse-agent";

fn wait_for_status(fixture: &Installation, args: &str, pattern: &str) -> Result<()> {
    let status = fixture.wait_for(&format!(
        "hanse cluster get {args} | tee /dev/stderr | grep -E '{pattern}'"
    ))?;
    eprintln!("{status}");
    Ok(())
}

/// Makes one mistake after another, and corrects each by running the command again.
fn connect_after_mistakes(fixture: &Installation) -> Result<()> {
    ensure_fails(fixture.run(&format!("{CONNECT} --set replicas=0")), "replicas")?;
    ensure_fails(fixture.run("hanse cluster get edge"), "there is no cluster")?;
    for (flags, reason) in [
        ("--image localhost/missing", "ImagePull.*localhost/missing"),
        (
            "--image localhost/hanse --url https://127.0.0.1:1",
            "exited.*127.0.0.1:1",
        ),
    ] {
        ensure_fails(fixture.run(&format!("{CONNECT} {flags} --timeout 1s")), "is not online")?;
        wait_for_status(fixture, "edge --kube-context edge", reason)?;
    }
    // This is what helm leaves if it is killed during the first installation.
    fixture.run(&format!(
        r#"{AGENT} delete secret sh.helm.release.v1.hanse-agent.v2
        revision=secret/sh.helm.release.v1.hanse-agent.v1
        data=$({AGENT} get $revision -o jsonpath={{.data.release}} | base64 -d | base64 -d | gunzip |
          sed 's/"superseded"/"pending-install"/' | gzip | base64 -w0)
        {AGENT} patch $revision -p "stringData: {{release: $data}}"
        {AGENT} label $revision --overwrite status=pending-install"#
    ))?;
    eprintln!(
        "{}",
        fixture.run(&format!("{CONNECT} --image localhost/hanse --region {REGION} 2>&1"))?
    );
    fixture.run(&format!("hanse cluster list | grep -E '^edge +{REGION} +Online +helm'"))?;

    let pod = || fixture.run(&format!("{AGENT} get pods -o name"));
    fixture.wait_for(&format!("[ $({AGENT} get pods -o name | wc -l) = 2 ]"))?;
    let before = pod()?;
    fixture.run(CONNECT)?;
    ensure!(pod()? == before, "connecting again restarted the agent");
    Ok(())
}

fn identity_survives_the_pod(fixture: &Installation) -> Result<()> {
    fixture.run(&format!(
        "{AGENT} delete secret hanse-agent-enrolment; {AGENT} delete pods --all; hanse connect --cluster edge"
    ))?;
    fixture.wait_for("kubectl get namespace kube-system")?;
    ensure_fails(fixture.run("hanse cluster remove edge"), "goes through Hanse").map(drop)
}

/// Tries to connect the cluster again as `twin`. That agent stays, and enrols once `edge` is disconnected.
fn second_connection_is_rejected(fixture: &Installation) -> Result<()> {
    ensure_fails(
        fixture.run("hanse cluster add twin --kube-context edge"),
        "already connected as edge",
    )?;
    let helm = format!(
        "hanse agent token create --cluster twin --region {REGION} |
           helm --kube-context edge install twin '{chart}' --namespace twin --create-namespace \
             --set url={},image.repository=localhost/hanse --set-file token=/dev/stdin",
        fixture.url(),
        chart = repo_path(CHART).display()
    );
    ensure_fails(fixture.run(&helm), "cannot be imported into the current release")?;
    fixture.run(&format!("{helm} --set rbac.workloads=false"))?;
    wait_for_status(fixture, "twin", "AlreadyConnected.*edge")
}

fn disconnect(fixture: &Installation, args: &str, namespace: &str) -> Result<()> {
    let output = fixture.run(&format!("hanse cluster remove {args} --yes --kube-context edge 2>&1"))?;
    eprintln!("{output}");
    ensure!(
        output.contains(&format!("namespace/{namespace}")),
        "the namespace is not listed"
    );
    fixture.wait_for(&format!(
        "left=$(kubectl --context edge -n {namespace} get all,secrets,leases,roles -o name)
         echo $left >&2; [ -z \"$left\" ]"
    ))?;
    Ok(())
}

#[test]
fn cluster_connects_only_once_and_disconnects_without_leftovers() -> Result<()> {
    let fixture = &Installation::attach()?;
    let _cluster = fixture.start_cluster("edge")?;
    fixture.defer("kubectl --context hanse_management delete cluster edge twin added --ignore-not-found");
    connect_after_mistakes(fixture)?;
    identity_survives_the_pod(fixture)?;
    second_connection_is_rejected(fixture)?;
    ensure_fails(
        fixture.run(&format!("hanse cluster remove edge --kube-context {CLUSTER}")),
        "not as edge",
    )?;
    disconnect(fixture, "edge --namespace hanse-agent", "hanse-agent")?;

    wait_for_status(fixture, "twin", "Status: +Online")?;
    fixture.run("hanse cluster remove twin --keep-agent")?;
    ensure_fails(fixture.run(CONNECT), "--force")?;
    disconnect(fixture, "twin --force", "twin")?;

    fixture.run(&format!(
        r#"export VCLUSTER_SKIP_VERSION_CHECK=true
        mkdir -p .vcluster; echo '{{"telemetryDisabled": true}}' >.vcluster/config.json
        vcluster platform login {} --insecure --access-key "$(cat '{}/pki/admin.key')"
        vcluster platform add cluster added --context edge --helm-chart-path '{chart}' --wait"#,
        fixture.url(),
        fixture.home().display(),
        chart = repo_path(CHART).display()
    ))?;
    wait_for_status(fixture, "added", "Runtime: +helm")?;
    fixture.wait_for("hanse connect --cluster added; kubectl get namespace kube-system")?;
    disconnect(fixture, "added", "vcluster-platform")?;
    let roles = fixture.run("kubectl --context edge get clusterroles,clusterrolebindings -o name")?;
    ensure!(!roles.contains("hanse"), "{roles}");
    Ok(())
}
