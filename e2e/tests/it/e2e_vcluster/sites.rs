//! A real Traefik, and requests to the sites behind it.

use anyhow::{Result, ensure};
use hanse_e2e::connected::CLUSTER;
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{repo_path, tool};

/// Traefik, with the labels and the port for metrics that its chart gives it.
const TRAEFIK: &str = r#"
apiVersion: v1
kind: Namespace
metadata: {name: traefik}
---
apiVersion: v1
kind: ServiceAccount
metadata: {name: traefik, namespace: traefik}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {name: traefik}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: cluster-admin}
subjects: [{kind: ServiceAccount, name: traefik, namespace: traefik}]
---
apiVersion: v1
kind: Pod
metadata: {name: traefik, namespace: traefik, labels: {app.kubernetes.io/name: traefik}}
spec:
  serviceAccountName: traefik
  terminationGracePeriodSeconds: 1
  containers:
    - name: traefik
      image: localhost/traefik:local
      ports: [{name: metrics, containerPort: 9100}]
      readinessProbe: {tcpSocket: {port: 8000}, periodSeconds: 1}
      args:
        - --global.checkNewVersion=false
        - --global.sendAnonymousUsage=false
        - --entryPoints.web.address=:8000
        - --entryPoints.metrics.address=:9100
        - --metrics.prometheus.entryPoint=metrics
        - --metrics.prometheus.headerLabels.useragent=User-Agent
        - --providers.kubernetesIngress
"#;

/// The inactivity limit, in seconds.
pub(super) const LIMIT: u32 = 40;

/// Traefik, and the vClusters and spaces of one project. The site NAME is at NAME.site.test.
pub(super) struct Sites {
    pub(super) admin: Installation,
    project: &'static str,
    /// Address of Traefik's pod.
    proxy: String,
}

impl Sites {
    pub(super) fn start(project: &'static str) -> Result<Self> {
        let admin = Installation::attach()?;
        let cluster = admin.cluster();
        let out = tempfile::tempdir_in(cluster.dir())?;
        // Traefik needs the dynamic loader, which comes with any program.
        admin.run(&format!(
            r#"out='{}'; mkdir "$out/images"; . '{}'
               add_program "$work/traefik" /usr/bin/env /usr/bin/env
               add_program "$work/traefik" '{}' /traefik
               entrypoint='["/traefik"]' image traefik null"#,
            out.path().display(),
            repo_path("deploy/examples/nodes/local/oci.sh").display(),
            tool("traefik").display(),
        ))?;
        cluster.import_image(&out.path().join("images/traefik.tar"))?;

        let host = format!("kubectl --context {CLUSTER} -n traefik");
        admin.defer(&format!("{host} delete namespace/traefik clusterrolebinding/traefik"));
        admin.apply(CLUSTER, TRAEFIK)?;
        admin.run(&format!("{host} wait pod/traefik --for condition=Ready --timeout 2m"))?;
        let proxy = admin.run(&format!("{host} get pod traefik -o jsonpath={{.status.podIP}}"))?;
        Ok(Self { admin, project, proxy })
    }

    pub(super) fn field(&self, object: &str, path: &str) -> Result<String> {
        let project = self.project;
        self.admin.run(&format!(
            "kubectl --context {MANAGEMENT} -n p-{project} get {object} -o jsonpath='{{{path}}}'"
        ))
    }

    pub(super) fn wait_for_field(&self, object: &str, path: &str, expected: &str) -> Result<()> {
        eventually(&format!("{path} of {object} to be {expected}"), || -> Result<()> {
            let found = self.field(object, path)?;
            ensure!(found == expected, "it is {found}");
            Ok(())
        })
    }

    /// Returns the command with which the node requests the site `name`.
    fn request(&self, name: &str, user_agent: &str) -> String {
        let proxy = self.proxy.trim();
        format!("curl -sS --max-time 10 -A {user_agent} -H 'Host: {name}.site.test' http://{proxy}:8000/")
    }

    pub(super) fn wait_for_page(&self, name: &str, user_agent: &str, text: &str) -> Result<()> {
        eventually(&format!("{name} to respond with {text:?}"), || -> Result<()> {
            let page = self.admin.cluster().run(&self.request(name, user_agent))?;
            ensure!(page.contains(text), "{page}");
            Ok(())
        })
    }

    /// Requests the sites for twice the inactivity limit. Each response must be a success.
    pub(super) fn visit(&self, names: &[&str]) -> Result<()> {
        let visit = |name: &&str| format!("{} --fail || exit 1", self.request(name, "firefox"));
        let visits = Vec::from_iter(names.iter().map(visit)).join("; ");
        let script = format!("while ((SECONDS < 2 * {LIMIT})); do {visits}; sleep 2; done");
        self.admin.cluster().run(&script).map(drop)
    }

    /// Checks that `object` has never slept, and that its last use was an HTTP request.
    pub(super) fn ensure_kept_awake(&self, object: &str) -> Result<()> {
        ensure!(self.field(object, ".status.sleep.lastWake")?.is_empty());
        ensure!(self.field(object, ".status.sleep.lastActivityInfo.http")? == "true");

        let reason = r#".status.conditions[?(@.type=="HTTPTrafficTracked")].reason"#;
        self.wait_for_field(object, reason, "Counted")
    }

    /// Wakes `object` with the first request to its site `name` that reaches the agent.
    pub(super) fn wake(&self, object: &str, name: &str) -> Result<()> {
        self.wait_for_page(name, "firefox", "is starting")?;
        ensure!(self.field(object, ".status.sleep.lastWake.cause")? == "Http");
        Ok(())
    }
}
