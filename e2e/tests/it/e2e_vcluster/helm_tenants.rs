//! A project user's attacks on the host of a real vCluster, upgrades of its chart, and its deletion and restore.

use anyhow::{Result, ensure};
use hanse_e2e::connected::{BUSYBOX, CHART_VERSION, CLUSTER, NEXT_CHART_VERSION, REGION};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use serde_json::json;

/// Version of a chart whose image does not exist.
const BROKEN_VERSION: &str = "0.36.99";

/// A template that has a privileged setting, and that carelessly passes a parameter to the chart's `tpl`.
const TEMPLATE: &str = r#"
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata: {name: careless}
spec:
  parameters: [{variable: volume, defaultValue: scratch}]
  template:
    helmRelease:
      values: |
        controlPlane:
          statefulSet:
            persistence:
              addVolumes: [{name: {{ quote .Values.volume }}, emptyDir: {}}]
        rbac:
          role:
            extraRules: [{apiGroups: [""], resources: [limitranges], verbs: [get]}]
"#;

/// A policy with which a tenant rejects every status of the pod `hidden`, except that it has ended.
const OBSTRUCTION: &str = r#"
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: obstruct}
spec:
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [pods/status], resourceNames: [hidden]}
  validations:
    - expression: object.status.phase == "Succeeded"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: obstruct}
spec: {policyName: obstruct, validationActions: [Deny]}
"#;

/// Values that would give rights on the host, each under its path.
const HOSTILE_VALUES: [(&str, &str); 14] = [
    (
        "rbac.clusterRole.extraRules",
        "[{apiGroups: ['*'], resources: ['*'], verbs: ['*']}]",
    ),
    ("controlPlane.statefulSet.image.repository", "busybox"),
    ("controlPlane.statefulSet.command", "[sh]"),
    ("controlPlane.statefulSet.env", "[{name: PATH, value: /tmp}]"),
    (
        "controlPlane.statefulSet.persistence.addVolumes",
        "[{name: root, hostPath: {path: /}}]",
    ),
    (
        "controlPlane.statefulSet.security.containerSecurityContext.privileged",
        "true",
    ),
    (
        "experimental.deploy.host.manifestsTemplate",
        "'{{ lookup `v1` `Secret` `` `` }}'",
    ),
    ("exportKubeConfig.secret.namespace", "kube-system"),
    ("logging.encoding", r#""json\n      hostPID: true""#),
    (
        "networking.replicateServices.fromHost",
        "[{from: default/kubernetes, to: default/host}]",
    ),
    ("plugins.shell.image", "busybox"),
    ("policies.networkPolicy.enabled", "false"),
    ("sync.fromHost.secrets.enabled", "true"),
    ("sync.toHost.persistentVolumes.enabled", "true"),
];

/// Creates a project and a user of it, both with this name, and logs in as that user.
pub(super) fn member(admin: &Installation, name: &str) -> Result<Installation> {
    admin.hanse(&["user", "create", name])?;
    admin.defer(&format!("hanse user delete {name} --yes"));
    admin.hanse(&["project", "create", name])?;
    admin.defer(&format!("hanse project delete {name} --purge --yes"));
    admin.hanse(&["member", "add", "-p", name, "--user", name, "--role", "user"])?;
    admin.as_user(admin.hanse(&["key", "create", "--user", name])?.trim())
}

fn attack_with_definitions(user: &Installation) -> Result<()> {
    let create = format!("hanse create evil -p escaper --cluster {CLUSTER} --no-wait");
    for (path, value) in HOSTILE_VALUES {
        let values = path
            .rsplit('.')
            .fold(value.to_owned(), |inner, key| format!("{{{key}: {inner}}}"));
        user.write("values.yaml", values)?;
        ensure_fails(
            user.run(&format!("{create} -f values.yaml")),
            &format!("[{path}]: Forbidden"),
        )?;
    }
    let script = create + " --template careless --set 'volume={{ lookup `v1` `Secret` `` `` }}'";
    ensure_fails(user.run(&script), "free-text parameter")?;
    let patch = format!("kubectl --context {MANAGEMENT} -n p-escaper patch vci app --type merge");
    for (key, value) in [
        ("repo", "http://127.0.0.1:1"),
        ("name", "../other"),
        ("version", "0.19.0"),
    ] {
        let release = json!({ "chart": { key: value } });
        let body = json!({ "spec": { "templateRef": null, "template": { "helmRelease": release } } });
        ensure_fails(
            user.run(&format!("{patch} -p '{body}'")),
            &format!("helmRelease.chart.{key}"),
        )?;
    }
    let forged = json!({ "status": { "virtualCluster": { "helmRelease": { "values": "rbac: {}" } } } });
    ensure_fails(
        user.run(&format!("{patch} --subresource status -p '{forged}'")),
        "Forbidden",
    )?;
    user.write("own.yaml", TEMPLATE.replace("careless", "own"))?;
    ensure_fails(
        user.run(&format!("kubectl --context {MANAGEMENT} create -f own.yaml")),
        "Forbidden",
    )
    .map(drop)
}

/// Creates pods as the tenant cluster's administrator. `host` runs kubectl in its host namespace.
fn attack_with_pods(admin: &Installation, user: &Installation, host: &str) -> Result<()> {
    user.run("hanse connect app -p escaper; kubectl label ns default pod-security.kubernetes.io/enforce=privileged")?;
    user.wait_for("kubectl get serviceaccount default")?;
    let run = format!("kubectl run --image {BUSYBOX}");
    for (name, flags) in [
        ("privileged", "--privileged"),
        (
            "host-path",
            r#"--overrides '{"spec": {"volumes": [{"name": "root", "hostPath": {"path": "/"}}]}}'"#,
        ),
        (
            "host-network",
            r#"--overrides '{"spec": {"hostNetwork": true, "hostPID": true}}'"#,
        ),
    ] {
        user.run(&format!("{run} {name} {flags}"))?;
        user.wait_for(&format!(
            "kubectl events --for pod/{name} | grep 'violates PodSecurity'"
        ))?;
        ensure_fails(admin.run(&format!("{host} get pod {name}-x-default-x-app")), "NotFound")?;
    }
    // A pod that names the syncer's service account runs on the host with another one.
    let spec = json!({ "spec": { "serviceAccountName": "vc-app", "terminationGracePeriodSeconds": 1 } });
    user.run(&format!(
        "kubectl create sa vc-app; {run} plain --overrides '{spec}' --command -- sleep 600"
    ))?;
    let account = admin.wait_for(&format!(
        "{host} get pod plain-x-default-x-app -o jsonpath={{.spec.serviceAccountName}}"
    ))?;
    ensure!(account.trim() == "vc-workload-app", "{account}");
    Ok(())
}

#[test]
fn project_user_gains_no_rights_on_the_host() -> Result<()> {
    let admin = Installation::attach()?;
    admin.defer(&format!("kubectl --context {MANAGEMENT} delete vct careless"));
    admin.apply(MANAGEMENT, TEMPLATE)?;
    let user = member(&admin, "escaper")?;
    user.run(&format!(
        "hanse create app -p escaper --cluster {CLUSTER} --template careless"
    ))?;
    attack_with_definitions(&user)?;
    let host = format!("kubectl --context {CLUSTER} -n loft-escaper-v-app");
    admin.run(&format!(
        "{host} get networkpolicy vc-work-app; {host} get role vc-app -o yaml | grep limitranges"
    ))?;
    attack_with_pods(&admin, &user, &host)?;
    let bindings = admin.run(&format!("{host} get clusterrolebindings -o wide"))?;
    ensure!(!bindings.contains("loft-escaper-v-app"), "{bindings}");
    Ok(())
}

/// Returns a command that creates a pod with these limits. It has a subdomain, so vCluster adds a container to it.
fn create_pod(name: &str, limits: &serde_json::Value) -> String {
    let container = json!({ "name": "a", "image": BUSYBOX, "resources": { "limits": limits } });
    let spec = json!({ "containers": [container], "subdomain": "a", "terminationGracePeriodSeconds": 1 });
    let pod = json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": name }, "spec": spec });
    format!("kubectl create -f - <<< '{pod}'")
}

#[test]
fn host_enforces_the_quota_when_a_tenant_hides_pods_from_the_store() -> Result<()> {
    let admin = Installation::attach()?;
    let user = member(&admin, "hider")?;
    let host = format!("kubectl --context {CLUSTER} -n loft-hider-v-app");
    user.run(&format!(
        "hanse create app -p hider --cluster {CLUSTER}; hanse connect app -p hider"
    ))?;
    admin.run("hanse quota set -p hider requests.cpu=150m requests.nvidia.com/gpu=2")?;
    admin.wait_for(&format!("{host} get resourcequota hanse-pods | grep 'gpu: 0/0'"))?;

    user.wait_for(&create_pod(
        "slice",
        &json!({ "cpu": "1m", "nvidia.com/mig-1g.10gb": 1 }),
    ))?;
    user.wait_for("kubectl events --for pod/slice | grep 'not this MIG'")?;
    user.run("kubectl delete pod slice")?;
    let gpus = json!({ "cpu": "1m", "nvidia.com/gpu": 2 });
    user.wait_for(&create_pod("hidden", &gpus))?;
    admin.wait_for(&format!("{host} get pod hidden-x-default-x-app"))?;

    // The tenant keeps its syncer from correcting the status, and declares that the pod has ended.
    user.run(&format!("kubectl create -f - <<< '{OBSTRUCTION}'"))?;
    let end = "kubectl patch pod hidden --subresource status --type merge -p";
    user.wait_for(&format!("! {end} 'status: {{message: probe}}' --dry-run=server"))?;
    user.run(&format!("{end} 'status: {{phase: Succeeded}}'"))?;
    admin.wait_for(&format!("{host} get resourcequota hanse-pods | grep 'gpu: 2/0'"))?;
    let space = "hanse space create s -p hider --quota requests.cpu=0 --quota requests.nvidia.com/gpu=1";
    ensure_fails(user.run(space), "exceeded quota")?;
    user.wait_for(&create_pod("second", &gpus))?;
    user.wait_for("kubectl events --for pod/second | grep 'exceeded quota: hanse-pods'")?;
    admin.wait_for(&format!("{host} get resourcequota hanse-pods | grep 'gpu: 2/2'"))?;
    ensure_fails(admin.run(&format!("{host} get pod second-x-default-x-app")), "NotFound")?;

    user.run("kubectl delete validatingadmissionpolicy obstruct; kubectl delete pod hidden second")?;
    user.wait_for(space)?;
    user.wait_for(&create_pod("billed", &json!({ "cpu": "7m" })))?;
    let metered = "hanse get app -p hider -o yaml | grep -A 3 hostRequests: | grep -w";
    user.wait_for(&format!("{metered} 'cpu: [1-9][0-9]*m'"))?;
    user.run("hanse sleep app -p hider --yes")?;
    user.wait_for(&format!("{metered} 'cpu: .0'"))?;
    // The control plane, which requests more CPU than the project has, does not count.
    user.run("hanse wake app -p hider; kubectl get pods").map(drop)
}

#[test]
fn tenant_keeps_its_objects_through_upgrade_rollback_and_undelete() -> Result<()> {
    let admin = Installation::attach()?;
    admin.defer(&format!(
        "rm $CHARTS/vcluster-{BROKEN_VERSION}.tgz; helm repo index $CHARTS"
    ));
    admin.run(&format!(
        "tar xf $CHARTS/vcluster-{CHART_VERSION}.tgz
         helm package vcluster --version {BROKEN_VERSION} --app-version {BROKEN_VERSION} -d $CHARTS
         helm repo index $CHARTS"
    ))?;
    let user = member(&admin, "charts")?;
    user.run(&format!(
        "hanse create app -p charts --cluster {CLUSTER}; hanse connect app -p charts
         kubectl create service clusterip kept --tcp 80
         echo 'logging: {{encoding: json}}' > values.yaml
         hanse upgrade app -p charts --chart-version {NEXT_CHART_VERSION} -f values.yaml"
    ))?;
    let helm = format!("helm --kube-context {CLUSTER} -n loft-charts-v-app");
    let is_upgraded =
        format!("{helm} list | grep vcluster-{NEXT_CHART_VERSION}; {helm} get values app | grep 'encoding: json'");
    admin.run(&is_upgraded)?;

    let upgrade = "hanse upgrade app -p charts --timeout 10m --chart-version";
    ensure_fails(user.run(&format!("{upgrade} {CHART_VERSION}")), "must not be older")?;
    ensure_fails(user.run(&format!("{upgrade} {BROKEN_VERSION}")), "was rolled back")?;
    // The old pod has served all along. The agent reports the failure before it restores the release.
    admin.wait_for(&is_upgraded)?;
    let release = user.json("get app -p charts")?["status"]["helm"].take();
    ensure!(
        release["chartVersion"] == NEXT_CHART_VERSION && release["targetChartVersion"] == BROKEN_VERSION,
        "{release}"
    );
    user.run(&format!("{upgrade} {NEXT_CHART_VERSION}; kubectl get service kept"))?;

    user.run("hanse sleep app -p charts; hanse delete app -p charts --yes")?;
    user.run("hanse undelete app -p charts; hanse connect app -p charts; kubectl get service kept")?;
    admin.run(&is_upgraded).map(drop)
}

#[test]
fn volume_claims_outlive_a_deletion_until_the_purge() -> Result<()> {
    let admin = Installation::attach()?;
    let user = member(&admin, "keeper")?;
    admin.run(&format!(
        "hanse store-group get local || hanse store-group create local --region {REGION}
         hanse quota set -p keeper requests.storage=1Gi"
    ))?;
    let is_delegated = "kubectl -n p-keeper get vci -o jsonpath={..store.delegation.since} | grep .";
    let claim = json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": "data" },
        "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Mi" } } },
    });
    user.run(&format!(
        "hanse create app -p keeper --cluster {CLUSTER} --store regional --timeout 10m; hanse connect app -p keeper
         kubectl apply -f - <<<'{claim}'"
    ))?;
    let host = format!("kubectl --context {CLUSTER} -n loft-keeper-v-app");
    let identify =
        format!("{host} get pvc data-x-default-x-app -o jsonpath={{.metadata.uid}}{{.metadata.deletionTimestamp}}");
    let uid = admin.wait_for(&identify)?;
    admin.wait_for(is_delegated)?;
    user.run("hanse sleep app -p keeper --yes; hanse wake app -p keeper; kubectl get pvc data")?;
    user.run("hanse delete app -p keeper --yes")?;
    // The kubelet removes a pod some time after its containers have exited.
    let live = "--field-selector status.phase!=Failed,status.phase!=Succeeded";
    let pods = admin.run(&format!("{host} get pods {live}"))?;
    ensure!(pods.trim().is_empty(), "{pods}");
    user.run(
        "hanse undelete app --as again -p keeper --timeout 10m; hanse connect again -p keeper
         kubectl annotate pvc data restored=true",
    )?;
    admin.wait_for(&format!("{host} get pvc -o yaml | grep 'restored: '"))?;
    admin.wait_for(is_delegated)?;
    ensure!(admin.run(&identify)? == uid);
    user.run("hanse delete again -p keeper --purge --yes")?;
    admin
        .wait_for(&format!(
            "({host} get ns loft-keeper-v-app 2>&1 || true) | grep NotFound"
        ))
        .map(drop)
}
