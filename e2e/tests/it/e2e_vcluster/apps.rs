//! Apps in tenant clusters of both runtimes, in a space and in a connected cluster, and attempts to gain rights.

use anyhow::Result;
use hanse_e2e::connected::{BUSYBOX, CHART_REPOSITORY, CLUSTER, REGION};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails};
use serde_json::{Value, json};

/// A project, its member, an app and templates. All of them are called NAME.
const SETUP: &str = r#"
apiVersion: management.loft.sh/v1
kind: User
metadata: {name: NAME}
---
apiVersion: management.loft.sh/v1
kind: App
metadata: {name: NAME}
spec:
  versions:
    - version: 1.0.0
      parameters: [{variable: color}]
      config: {chart: {name: web, version: 1.0.0, repoURL: "REPOSITORY/NAME"}}
    - version: 1.1.0
      parameters: [{variable: color}]
      config: {chart: {name: web, version: 1.1.0, repoURL: "REPOSITORY/NAME"}}
---
apiVersion: management.loft.sh/v1
kind: SpaceTemplate
metadata: {name: NAME}
spec:
  template:
    apps: [{name: NAME, releaseName: base}]
---
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata: {name: NAME}
spec:
  parameters:
    - {variable: greeting}
    - {variable: byHanse, type: boolean}
    - {variable: fault, defaultValue: none, options: [none, chart, rename]}
  template:
    # Hanse leaves an action and a bundle to vCluster.
    helmRelease:
      values: |
        experimental:
          deploy:
            vcluster:
              manifestsTemplate: |
                apiVersion: v1
                kind: ConfigMap
                metadata: {name: deployed, namespace: default}
                data: {by: '{{ if .Values.byHanse }}hanse{{ else }}{{ "{{ 1 }}" }}{{ end }}'}
              helm:
                - chart: {name: web, repo: "REPOSITORY/NAME"}
                  release: {name: {{ if eq .Values.fault "rename" }}renamed{{ else }}bundled{{ end }} }
                  bundle: "{{ if not .Values.byHanse }}BUNDLE{{ end }}"
                {{- if ne .Values.fault "none" }}
                - {chart: {name: broken}, release: {name: broken}, bundle: AAAA}
                {{- end }}
    access: {defaultClusterRole: edit}
    apps: [{name: hello, namespace: base, parameters: "greeting: {{ .Values.greeting | quote }}"}]
    charts: [{name: web, repoURL: "http://127.0.0.1:1"}]
---
apiVersion: management.loft.sh/v1
kind: Project
metadata: {name: NAME}
spec:
  members: [{kind: User, name: NAME, clusterRole: loft-management-project-user}]
  allowedClusters: [{name: "*"}]
  allowedTemplates: [{kind: SpaceTemplate, name: NAME}, {kind: VirtualClusterTemplate, name: NAME}]
"#;

/// Publishes two versions of the chart `web` in a repository of its own.
const PUBLISH: &str = r#"
mkdir -p web/templates "$CHARTS/NAME"
printf 'apiVersion: v2\nname: web\nversion: 1.0.0\n' > web/Chart.yaml
echo 'color: blue' > web/values.yaml
echo '{"properties": {"color": {"enum": ["blue", "red"]}}}' > web/values.schema.json
cat > web/templates/web.yaml <<'END'
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}
data:
  state: {{ .Values.color }}-{{ .Chart.Version }}
END
for version in 1.0.0 1.1.0; do helm package web --version $version --destination "$CHARTS/NAME"; done
helm repo index "$CHARTS/NAME"
"#;

/// Reads vCluster's record of what it has installed from `experimental.deploy`.
const RECORD: &str = "kubectl -n kube-system get configmap vcluster-deploy";

/// A user who works in the project NAME.
struct User {
    fixture: Installation,
    name: &'static str,
}

impl User {
    fn expand(&self, text: &str) -> String {
        text.replace("NAME", self.name)
            .replace("REPOSITORY", CHART_REPOSITORY)
            .replace("CLUSTER", CLUSTER)
    }

    fn run(&self, script: &str) -> Result<()> {
        self.fixture.run(&self.expand(script)).map(drop)
    }

    fn wait_for(&self, script: &str) -> Result<()> {
        self.fixture.wait_for(&self.expand(script)).map(drop)
    }

    fn fails(&self, script: &str, expected: &str) -> Result<()> {
        ensure_fails(self.fixture.run(&self.expand(script)), expected).map(drop)
    }

    /// Checks that `manifests` cannot be installed, and that the failed instance can be removed.
    fn cannot_install(&self, destination: &str, manifests: &str, expected: &str) -> Result<()> {
        self.fixture.write("attack.yaml", manifests)?;
        self.fails(
            &format!("hanse app create attack -p NAME {destination} --manifests attack.yaml"),
            expected,
        )?;
        self.run("hanse app delete attack -p NAME --yes")
    }
}

/// Returns the administrator and the member.
fn start(name: &'static str) -> Result<(User, User)> {
    let admin = User {
        fixture: Installation::attach()?,
        name,
    };
    admin.fixture.defer(&admin.expand(
        "rm -rf \"$CHARTS/NAME\"; hanse project delete NAME --purge --yes
         kubectl --context hanse_management delete --ignore-not-found user/NAME \
         app/NAME spacetemplate/NAME virtualclustertemplate/NAME",
    ));
    admin.run(PUBLISH)?;
    let bundle = admin
        .fixture
        .run(&admin.expand("base64 -w 0 \"$CHARTS/NAME/web-1.0.0.tgz\""))?;
    admin
        .fixture
        .apply(MANAGEMENT, admin.expand(SETUP).replace("BUNDLE", &bundle))?;
    let key = admin.fixture.hanse(&["key", "create", "--user", name])?;
    let fixture = admin.fixture.as_user(key.trim())?;
    Ok((admin, User { fixture, name }))
}

fn cluster_admin_binding() -> Value {
    json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding", "metadata": { "name": "attack" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin" },
        "subjects": [{ "kind": "User", "name": "attacker" }],
    })
}

#[test]
fn chart_is_installed_upgraded_and_uninstalled_in_a_space() -> Result<()> {
    let (_admin, member) = start("apps-space")?;
    member.run("hanse space create dev -p NAME -t NAME; hanse space connect dev -p NAME")?;
    member.wait_for("kubectl get configmap base -o yaml | grep blue-1.1.0")?;
    member.run(
        "hanse app create NAME --name web -p NAME --space dev --version 1.0.0 --set color=red
         kubectl get configmap web -o yaml | grep red-1.0.0
         helm list | grep web-1.0.0",
    )?;
    member.fails("hanse app update web -p NAME --set color=green", "ValuesInvalid")?;
    member.run(
        "hanse app update web -p NAME --version 1.1.0 --unset color
         kubectl get configmap web -o yaml | grep blue-1.1.0
         hanse app get web -p NAME | grep -E 'Revision: +2'",
    )?;
    member.fails("hanse app create NAME --name base -p NAME --space dev", "ReleaseExists")?;
    member.run(
        "hanse app delete base -p NAME --yes
         hanse space sleep dev -p NAME
         hanse app delete web -p NAME --yes
         hanse space wake dev -p NAME
         kubectl get configmap base",
    )?;
    member.fails("kubectl get configmap web", "not found")?;
    member.run("hanse space delete dev -p NAME --no-wait --yes")?;
    member.wait_for("hanse app list -p NAME 2>&1 | grep 'no apps'")
}

#[test]
fn script_runs_as_a_job_and_keeps_no_role() -> Result<()> {
    let (admin, member) = start("apps-script")?;
    member.run("hanse space create dev -p NAME -t NAME; hanse space connect dev -p NAME")?;
    let apply = |script: &str, role: &str| {
        let bash = json!({ "script": script, "image": BUSYBOX, "clusterRole": role });
        let instance = json!({
            "apiVersion": "management.loft.sh/v1", "kind": "AppInstance",
            "metadata": { "name": "setup", "namespace": "p-apps-script" },
            "spec": {
                "owner": { "user": member.name }, "destination": { "space": { "name": "dev" } },
                "template": { "config": { "bash": bash } },
            },
        });
        admin.fixture.apply(MANAGEMENT, instance.to_string())
    };

    apply("echo hello {{ .Values.loft.project }}; exit 3", "")?;
    member.wait_for("hanse app get setup -p NAME > state; grep 'status 3' state; grep 'hello NAME' state")?;

    apply("echo done", "")?;
    member.wait_for("hanse app get setup -p NAME > state; grep -E 'Phase: +Ready' state; grep '  done' state")?;
    member.run("kubectl get rolebindings -o name > bindings; ! grep hanse:script bindings")?;

    apply("echo escalated", "system:node")?;
    member.wait_for("hanse app get setup -p NAME | grep Forbidden")?;

    // The script would run until its timeout, which is longer than the wait for its Job.
    apply("sleep 3000", "")?;
    member.wait_for("kubectl get pods | grep Running")?;
    member.run("hanse app delete setup -p NAME --yes")?;
    member.wait_for("kubectl get jobs -o name > jobs; ! grep setup-script jobs")
}

#[test]
fn member_gains_no_rights_on_the_host() -> Result<()> {
    let (admin, member) = start("apps-attack")?;
    member.run("hanse space create dev -p NAME -t NAME; hanse space connect dev -p NAME")?;
    member.wait_for("kubectl get serviceaccount default")?;
    // The member could add a hook to a release in this namespace.
    admin.cannot_install(
        &format!(
            "--cluster CLUSTER -n {}",
            hanse_api::tenants::space::default_namespace(admin.name, "dev")
        ),
        r#"{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "attack"} }"#,
        "belongs to a space",
    )?;
    let pod = |security: Value, volumes: Value| {
        let spec =
            json!({ "containers": [{ "name": "a", "image": "a", "securityContext": security }], "volumes": volumes });
        json!({ "apiVersion": "v1", "kind": "Pod", "metadata": { "name": "attack" }, "spec": spec })
    };
    let mut hook = cluster_admin_binding();
    hook["metadata"]["annotations"] = json!({ "helm.sh/hook": "pre-install" });
    let elsewhere = json!({ "name": "attack", "namespace": "kube-system" });
    for (object, expected) in [
        (cluster_admin_binding(), "is forbidden"),
        (hook, "is forbidden"),
        (
            json!({ "apiVersion": "v1", "kind": "ConfigMap", "metadata": elsewhere }),
            "is forbidden",
        ),
        (pod(json!({ "privileged": true }), json!([])), "PodSecurity"),
        (
            pod(json!({}), json!([{ "name": "a", "hostPath": { "path": "/" } }])),
            "PodSecurity",
        ),
    ] {
        member.cannot_install("--space dev", &format!("{object:#}"), expected)?;
    }
    member.cannot_install(
        "--space dev",
        r#"{{ lookup "v1" "Secret" "hanse-agent" "" | toJson | fail }}"#,
        "is forbidden",
    )?;
    member.fails(
        "hanse app create web -p NAME --space dev --repo REPOSITORY/NAME",
        "egress.allow",
    )?;
    member.fails(
        "hanse app create agent -p NAME --space dev --repo /var/lib/hanse",
        "repoURL",
    )?;
    member.fails("hanse app create hello -p NAME --cluster CLUSTER", "cannot")?;
    admin.fails("kubectl --context CLUSTER get clusterrolebinding attack", "not found")
}

#[test]
fn interrupted_installation_and_upgrade_are_recovered_in_a_cluster() -> Result<()> {
    let (admin, _member) = start("apps-cluster")?;
    admin
        .fixture
        .defer(&admin.expand("kubectl --context CLUSTER delete namespace NAME --ignore-not-found"));
    let endless_hook = json!({
        "apiVersion": "batch/v1", "kind": "Job",
        "metadata": { "name": "hook", "annotations": { "helm.sh/hook": "pre-install,pre-upgrade" } },
        "spec": {
            "suspend": true,
            "template": { "spec": { "restartPolicy": "Never", "containers": [{ "name": "a", "image": "a" }] } },
        },
    });
    admin.fixture.write("slow.yaml", format!("{endless_hook:#}"))?;
    for (command, status) in [
        ("create web --cluster CLUSTER -n NAME", "pending-install"),
        ("update web", "pending-upgrade"),
    ] {
        admin.run(&format!("hanse app {command} -p NAME --manifests slow.yaml --no-wait"))?;
        admin.wait_for(&format!(
            "kubectl --context CLUSTER -n NAME get secret -l status={status} | grep web"
        ))?;
        // The change makes the agent kill helm.
        admin.run(
            "hanse app update web -p NAME --manifests web/templates/web.yaml -f web/values.yaml
             kubectl --context CLUSTER -n NAME get configmap web -o yaml | grep blue",
        )?;
    }
    admin.run("hanse app delete web -p NAME --yes")?;
    admin.fails("helm --kube-context CLUSTER -n NAME history web", "not found")
}

fn check_tenant(name: &'static str, cluster: &str) -> Result<()> {
    let (admin, member) = start(name)?;
    member.run(&format!(
        "hanse create shop -p NAME -t NAME --cluster {cluster} --set greeting=Moin; hanse connect shop -p NAME"
    ))?;
    member.wait_for("kubectl -n base get configmap hello -o yaml | grep Moin")?;
    member.wait_for("hanse app list | grep -E 'chart/web.*ChartUnavailable'")?;
    let applied =
        format!("kubectl --context {MANAGEMENT} -n p-NAME wait vci/shop --for condition=ConfigurationApplied");
    let uids = "kubectl get configmap deployed bundled -o jsonpath={..uid}";
    if cluster == CLUSTER {
        member.wait_for(&format!("{uids} > uids; {RECORD} -o yaml | grep bundled"))?;
        member.run("hanse update shop -p NAME --set fault=chart --yes")?;
        member.wait_for(&format!("{RECORD} -o yaml | grep broken"))?;
        admin.wait_for(&applied)?;
        member.run("hanse update shop -p NAME --set fault=rename --yes --no-wait")?;
        member.wait_for("hanse get shop -p NAME | grep 'could uninstall the release bundled'")?;
        member.run("hanse update shop -p NAME --set fault=none --yes")?;
        admin.wait_for(&applied)?;
        member.wait_for(&format!("{RECORD} -o yaml | grep bundled"))?;
    }
    member.run("hanse update shop -p NAME --set greeting=Ahoi --set byHanse=true --yes")?;
    member.wait_for("kubectl get configmap deployed -o yaml | grep 'by: hanse'")?;
    if cluster == CLUSTER {
        // The next control plane no longer has the manifest and the chart in its values, and must not uninstall them.
        member.wait_for(&format!(
            "{RECORD} --ignore-not-found > record; test ! -s record
             hanse app list | grep -E 'bundled.*ReleaseExists'"
        ))?;
        admin.wait_for(&applied)?;
        member.run(&format!("{uids} | cmp uids"))?;
    }
    member.wait_for("kubectl -n base get configmap hello -o yaml | grep Ahoi")?;
    member.run(
        "hanse app create hello -p NAME --tenant shop; kubectl get configmap hello -o yaml | grep 'project: NAME'",
    )?;
    member.cannot_install(
        "--tenant shop",
        &format!("{:#}", cluster_admin_binding()),
        "is forbidden",
    )?;
    member.run("hanse sleep shop -p NAME; hanse app delete hello -p NAME --yes")?;
    member.fails("kubectl get configmap hello", "not found")?;
    member.run("hanse delete shop -p NAME --yes")?;
    member.wait_for("hanse app list -p NAME 2>&1 | grep 'no apps'")
}

#[test]
fn apps_work_in_a_tenant_of_the_process_runtime() -> Result<()> {
    check_tenant("apps-process", REGION)
}

/// A template whose `spaceTemplate` has a label, objects and an app.
const SPACE_TEMPLATE: &str = r#"
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata: {name: NAME}
spec:
  parameters: [{variable: object, options: [first, second], defaultValue: first}]
  template:
    spaceTemplate:
      metadata: {labels: {tier: "{{ .Values.object }}"}}
      apps: [{name: NAME, releaseName: beside}]
      objects: |
        apiVersion: v1
        kind: ConfigMap
        metadata: {name: {{ .Values.object }} }
"#;

#[test]
fn space_template_fills_the_host_namespace_of_a_vcluster() -> Result<()> {
    let (admin, member) = start("apps-host")?;
    admin.fixture.apply(MANAGEMENT, admin.expand(SPACE_TEMPLATE))?;
    member.run("hanse create shop -p NAME -t NAME --cluster CLUSTER")?;

    let host = "kubectl --context CLUSTER -n loft-NAME-v-shop";
    admin.wait_for(&format!("{host} get configmap first beside"))?;
    admin.run(&format!("{host} delete configmap first"))?;
    admin.wait_for(&format!("{host} get configmap first"))?;

    member.run("hanse update shop -p NAME --set object=second --yes")?;
    admin.wait_for(&format!(
        "{host} get configmap second; {host} get namespace -l tier=second | grep loft-NAME-v-shop
         test -z \"$({host} get configmap first --ignore-not-found)\""
    ))
}

#[test]
fn apps_work_in_a_tenant_of_the_helm_runtime() -> Result<()> {
    check_tenant("apps-helm", CLUSTER)
}
