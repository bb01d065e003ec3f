//! Spaces on a real cluster: their life cycle, and attempts to escape from them.

use anyhow::{Result, ensure};
use hanse_e2e::connected::{BUSYBOX, CLUSTER};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use serde_json::{Value, json};

/// A project, its member, a template and secrets. All of them are called NAME.
const SETUP: &str = r#"
apiVersion: management.loft.sh/v1
kind: User
metadata: {name: NAME}
---
apiVersion: management.loft.sh/v1
kind: SpaceTemplate
metadata: {name: NAME}
spec:
  parameters: [{variable: color, defaultValue: blue}]
  template:
    metadata: {labels: {test: NAME}}
    objects: |
      apiVersion: v1
      kind: ResourceQuota
      metadata: {name: size}
      spec: {hard: {pods: 2}}
      ---
      apiVersion: v1
      kind: ConfigMap
      metadata:
        name: {{ .Values.color }}
      data:
        cluster: {{ .Values.loft.cluster | quote }}
---
apiVersion: management.loft.sh/v1
kind: Project
metadata: {name: NAME}
spec:
  members: [{kind: User, name: NAME, clusterRole: loft-management-project-user}]
  allowedClusters: [{name: "*"}]
  allowedTemplates: [{kind: SpaceTemplate, name: NAME}]
  requireTemplate: {disabled: true}
  quotas: {project: {pods: "10"}}
---
apiVersion: management.loft.sh/v1
kind: ProjectSecret
metadata: {name: NAME, namespace: p-NAME}
spec: {data: {key: cHJvamVjdA==}}
---
apiVersion: management.loft.sh/v1
kind: SharedSecret
metadata: {name: NAME, namespace: vcluster-platform}
spec: {data: {key: c2hhcmVk}}
"#;

/// Creates the project `name`. Returns the administrator, and a member whose current context is their space `dev`.
pub(super) fn start(name: &str) -> Result<(Installation, Installation)> {
    let admin = Installation::attach()?;
    let objects = format!("user/{name} spacetemplate/{name} sharedsecret/{name} project/{name}");
    admin.defer(&format!(
        "kubectl --context {MANAGEMENT} -n vcluster-platform delete --ignore-not-found {objects}
         kubectl --context {MANAGEMENT} delete --ignore-not-found deletedproject/{name}"
    ));
    admin.apply(MANAGEMENT, SETUP.replace("NAME", name))?;
    let member = admin.as_user(admin.hanse(&["key", "create", "--user", name])?.trim())?;
    member.hanse(&["space", "create", "dev", "-p", name, "-t", name, "--set", "color=red"])?;
    member.hanse(&["space", "connect", "dev", "-p", name])?;
    member.wait_for("kubectl get serviceaccount default")?;
    Ok((admin, member))
}

/// Returns a pod with one more field in its spec.
fn pod(field: &str, value: Value) -> Value {
    let container = json!({ "name": "a", "image": BUSYBOX, "command": ["sleep", "3600"] });
    let mut spec = json!({ "containers": [container], "terminationGracePeriodSeconds": 1 });
    spec[field] = value;
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "a", "labels": { "app": "web" } }, "spec": spec })
}

#[test]
fn space_runs_pods_sleeps_wakes_and_is_deleted_with_its_project() -> Result<()> {
    let (admin, member) = start("space-life")?;
    let manage = format!("kubectl --context {MANAGEMENT} -n p-space-life");
    ensure!(
        member
            .run("kubectl get configmap red -o jsonpath={.data.cluster}")?
            .trim()
            == CLUSTER
    );
    let patch = json!({ "spec": { "parameters": "color: green" } });
    admin.run(&format!("{manage} patch spaceinstance dev --type merge -p '{patch}'"))?;
    member.wait_for("kubectl get configmap green && ! kubectl get configmap red")?;

    for (secret, label) in [("a", "project-secret-name"), ("b", "sharedsecret-name")] {
        member.run(&format!("kubectl create secret generic {secret}"))?;
        member.run(&format!("kubectl label secret {secret} loft.sh/{label}=space-life"))?;
    }
    member.wait_for("kubectl get secret a -o yaml | grep cHJvamVjdA==")?;
    member.wait_for("kubectl get secret b -o yaml | grep 'no such secret'")?;
    let access = json!([{ "users": ["space-life"], "verbs": ["use"] }]);
    let patch = json!({ "spec": { "access": access, "projects": [{ "name": "space-life" }] } });
    admin.run(&format!(
        "{manage} -n vcluster-platform patch sharedsecret space-life --type merge -p '{patch}'"
    ))?;
    member.wait_for("kubectl get secret b -o yaml | grep c2hhcmVk")?;

    let mut pod = pod("restartPolicy", json!("Always"));
    pod["spec"]["containers"][0]["resources"] = json!({ "requests": { "cpu": "7m" } });
    let template = json!({ "metadata": pod["metadata"], "spec": pod["spec"] });
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": { "name": "web" },
        "spec": { "selector": { "matchLabels": { "app": "web" } }, "template": template },
    });
    member.run(&format!("kubectl create -f - <<< '{deployment}'"))?;
    member.wait_for("kubectl exec deployment/web -- true")?;
    let metered = format!("{manage} get spaceinstance dev -o jsonpath={{.status.hostRequests.cpu}} | grep -x");
    admin.wait_for(&format!("{metered} 7m"))?;

    let namespace = member.run("kubectl config view --minify -o jsonpath={..namespace}")?;
    let host = format!("kubectl --context {CLUSTER} -n {}", namespace.trim());
    member.run(&format!("kubectl create -f - <<< '{pod}'"))?;
    ensure_fails(member.run("hanse space sleep dev -p space-life"), "1 pod: ")?;
    member.run("hanse space sleep dev -p space-life --until-woken --yes")?;
    ensure!(!admin.run(&format!("{host} get pods"))?.contains("Running"));
    // The error names only one quota, and the template's is full until the host has counted the pods again.
    admin.run(&format!(
        "{host} wait quota size --for=jsonpath={{.status.used.pods}}=0"
    ))?;
    ensure_fails(
        admin.run(&format!("{host} create -f - <<< '{pod}'")),
        "hanse-space-sleep",
    )?;
    ensure_fails(member.run("kubectl get pods"), "hanse space wake dev")?;
    admin.wait_for(&format!("{metered} 0"))?;
    member.run("hanse space wake dev -p space-life")?;
    member.wait_for("kubectl exec deployment/web -- true")?;

    let sleep_after = format!("{manage} annotate spaceinstance dev sleepmode.loft.sh/sleep-after");
    admin.run(&format!("{sleep_after}=1"))?;
    member.wait_for("hanse space list | grep Sleeping")?;
    admin.run(&format!("{sleep_after}-"))?;
    member.run("kubectl get configmap green")?;
    member.wait_for("kubectl exec deployment/web -- true")?;

    // An agent that stops between the start of a Job and its record leaves this finalizer.
    let patch = json!({ "metadata": { "finalizers": ["hanse.dev/record-run"] } });
    member.run(&format!("kubectl patch configmap green -p '{patch}'"))?;
    ensure_fails(admin.run("hanse project delete space-life </dev/null"), "1 space(s)")?;
    admin.run("hanse project delete space-life --purge --yes")?;
    ensure_fails(admin.run(&format!("{host} get namespace {namespace}")), "NotFound").map(drop)
}

#[test]
fn member_cannot_escape_from_a_space() -> Result<()> {
    let (admin, member) = start("space-escape")?;
    let namespace = member.run("kubectl config view --minify -o jsonpath={..namespace}")?;
    let namespace = namespace.trim();
    // A service account with the member's role reaches the API server without the gateway, as a pod does.
    member.run("kubectl create rolebinding pods --clusterrole admin --group system:serviceaccounts")?;
    let direct = format!("kubectl --context {CLUSTER} -n {namespace} --as system:serviceaccount:{namespace}:default");
    admin.wait_for(&format!("{direct} get secrets"))?;
    let privileged = json!([{ "name": "a", "image": BUSYBOX, "securityContext": { "privileged": true } }]);
    let host_path = json!([{ "name": "a", "hostPath": { "path": "/" } }]);
    let pods = [
        pod("containers", privileged),
        pod("volumes", host_path),
        pod("hostPID", json!(true)),
    ];
    for (fixture, kubectl) in [(&member, "kubectl"), (&admin, direct.as_str())] {
        for arguments in [
            "get secrets -n kube-system",
            "get pods --all-namespaces",
            "get nodes",
            "create namespace escape",
            "label namespace OWN --overwrite pod-security.kubernetes.io/enforce=privileged",
            "delete namespace OWN",
            "delete resourcequota size",
            "delete resourcequota hanse-space-quota",
            "create clusterrole escape --verb get --resource secrets",
            "create role escape --verb delete --resource resourcequotas",
        ] {
            ensure_fails(
                fixture.run(&format!("{kubectl} {}", arguments.replace("OWN", namespace))),
                "Forbidden",
            )?;
        }
        let bind = format!("{kubectl} create rolebinding a --clusterrole cluster-admin --group system:authenticated");
        ensure_fails(fixture.run(&bind), "not currently held")?;
        for pod in &pods {
            ensure_fails(
                fixture.run(&format!("{kubectl} create -f - <<< '{pod}'")),
                "PodSecurity",
            )?;
        }
    }
    ensure_fails(member.run("kubectl get secrets --as admin"), "impersonate")?;
    let path = format!("/kubernetes/project/space-escape/space/dev/api/v1/namespaces/{namespace}");
    let own = format!("kubectl --server {} get --raw {path}", member.url());
    member.run(&format!("{own}/secrets"))?;
    for trick in ["/..", "%2f..", "/%252e%252e", "/pods/a/proxy/../../../.."] {
        ensure_fails(
            member.run(&format!("{own}{trick}/kube-system/configmaps")),
            "exit status",
        )?;
    }

    // The agent restores what a member may remove.
    member.run("kubectl delete --wait=false configmap/red rolebinding/hanse-space-admin")?;
    member.wait_for("kubectl get configmap/red rolebinding/hanse-space-admin")?;

    // The objects of a definition have no more permissions than the member.
    let binding = |kind: &str| {
        json!({
            "apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": { "name": "escape" },
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin" },
        })
    };
    let create = "hanse space create -p space-escape --quota pods=1";
    for (name, object, expected) in [
        ("a", binding("ClusterRoleBinding"), "not namespaced"),
        ("b", binding("RoleBinding"), "is forbidden"),
        ("c", pods[1].clone(), "PodSecurity"),
    ] {
        member.write("object.yaml", object)?;
        member.run(&format!("{create} {name} --no-wait --objects object.yaml"))?;
        member.wait_for(&format!("hanse space get {name} -p space-escape | grep '{expected}'"))?;
    }

    // Not even an administrator can claim a namespace that exists.
    let claim = format!("{create} claim --namespace {namespace}");
    ensure_fails(member.run(&claim), "only an administrator")?;
    ensure_fails(admin.run(&claim), "already exists")?;
    admin.run("hanse space delete claim -p space-escape --yes")?;
    ensure!(
        member
            .run(&format!("kubectl get namespace {namespace}"))?
            .contains("Active")
    );
    Ok(())
}

#[test]
fn vcluster_cli_manages_spaces() -> Result<()> {
    let (admin, member) = start("space-cli")?;
    let key = admin.hanse("key create --user space-cli")?;
    let vcluster = "VCLUSTER_SKIP_VERSION_CHECK=true vcluster --config $PWD/vcluster.json";
    member.write("vcluster.json", r#"{"telemetryDisabled": true}"#)?;
    let platform = |arguments: &str| member.run(&format!("{vcluster} platform {arguments} 2>&1"));
    platform(&format!(
        "login {} --insecure --access-key {}",
        member.url(),
        key.trim()
    ))?;
    platform("create namespace other --project space-cli --template space-cli --set color=pink")?;
    member.run("kubectl get configmap pink")?;
    ensure!(platform("list namespaces")?.contains("other"));
    for command in ["sleep", "wakeup", "delete"] {
        platform(&format!("{command} namespace other --project space-cli"))?;
    }
    Ok(())
}
