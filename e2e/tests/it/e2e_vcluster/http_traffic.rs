//! Sites behind a real Traefik: they stay awake while they have visitors, sleep without, and wake for the next.

use super::helm_tenants::member;
use anyhow::{Result, ensure};
use hanse_e2e::connected::{BUSYBOX, CLUSTER};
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

const TEMPLATE: &str = r#"
apiVersion: management.loft.sh/v1
kind: VirtualClusterTemplate
metadata: {name: site}
spec:
  template:
    helmRelease:
      values: "sync: {toHost: {ingresses: {enabled: true}}}"
"#;

/// A web server at NAME.site.test, which responds with `this is NAME`.
const SITE: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      terminationGracePeriodSeconds: 1
      containers:
        - name: web
          image: IMAGE
          command: [sh, -c, "echo this is NAME >/index.html; exec httpd -f -p 8080 -h /"]
          readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {app: web}, ports: [{port: 80, targetPort: 8080}]}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: web}
spec:
  rules:
    - host: NAME.site.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: web, port: {number: 80}}}}]}
"#;

/// The inactivity limit, in seconds.
const LIMIT: u32 = 40;

struct Sites {
    admin: Installation,
    /// Address of Traefik's pod.
    proxy: String,
}

impl Sites {
    fn start() -> Result<Self> {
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
        Ok(Self { admin, proxy })
    }

    /// Deploys the site `name` in the current context of `user`. `object` is its vCluster or space.
    fn deploy(&self, user: &Installation, object: &str, name: &str) -> Result<()> {
        let namespace = self.field(object, ".spec.clusterRef.namespace")?;
        self.admin.run(&format!(
            "kubectl --context {CLUSTER} annotate namespace {namespace} allow.hanse.dev/ingress_domains=site.test"
        ))?;

        user.write("site.yaml", SITE.replace("IMAGE", BUSYBOX).replace("NAME", name))?;
        user.wait_for("kubectl apply -f site.yaml")?;
        self.wait_for_page(name, "firefox", &format!("this is {name}"))
    }

    fn field(&self, object: &str, path: &str) -> Result<String> {
        self.admin.run(&format!(
            "kubectl --context {MANAGEMENT} -n p-visited get {object} -o jsonpath='{{{path}}}'"
        ))
    }

    fn wait_for_field(&self, object: &str, path: &str, expected: &str) -> Result<()> {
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

    fn wait_for_page(&self, name: &str, user_agent: &str, text: &str) -> Result<()> {
        eventually(&format!("{name} to respond with {text:?}"), || -> Result<()> {
            let page = self.admin.cluster().run(&self.request(name, user_agent))?;
            ensure!(page.contains(text), "{page}");
            Ok(())
        })
    }
}

#[test]
fn site_stays_awake_under_requests_sleeps_without_and_wakes_on_one() -> Result<()> {
    let sites = Sites::start()?;
    let admin = &sites.admin;
    admin.defer(&format!("kubectl --context {MANAGEMENT} delete vct site"));
    admin.apply(MANAGEMENT, TEMPLATE)?;
    let user = member(admin, "visited")?;
    let both = [("vci/app", "app"), ("spaceinstance/dev", "dev")];

    user.run(&format!(
        "hanse create app -p visited --cluster {CLUSTER} --template site; hanse connect app -p visited"
    ))?;
    sites.deploy(&user, "vci/app", "app")?;
    user.run("hanse space create dev -p visited; hanse space connect dev -p visited")?;
    sites.deploy(&user, "spaceinstance/dev", "dev")?;

    admin.run(&format!(
        "kubectl --context {MANAGEMENT} -n p-visited annotate vci/app spaceinstance/dev \
           sleepmode.loft.sh/sleep-after={LIMIT} sleepmode.loft.sh/ignore-user-agents=monitor"
    ))?;
    let visits = both.map(|(_, name)| format!("{} | grep 'this is {name}'", sites.request(name, "firefox")));
    let visits = visits.join("; ");
    let script = format!("while ((SECONDS < 2 * {LIMIT})); do {visits}; sleep 2; done");
    admin.cluster().run(&script)?;
    for (object, _) in both {
        ensure!(sites.field(object, ".status.sleep.lastWake")?.is_empty());
        ensure!(sites.field(object, ".status.sleep.lastActivityInfo.http")? == "true");
        let reason = r#".status.conditions[?(@.type=="HTTPTrafficTracked")].reason"#;
        sites.wait_for_field(object, reason, "Counted")?;
    }

    // The requests of a monitor neither keep a site awake nor wake it.
    for (object, name) in both {
        sites.wait_for_page(name, "monitor", "Its owner can wake it")?;
        sites.wait_for_field(object, ".status.phase", "Sleeping")?;
    }

    let agent = format!("kubectl --context {CLUSTER} -n hanse-agent");
    admin.run(&format!(
        "{agent} rollout restart deployment/hanse-agent; {agent} rollout status deployment/hanse-agent"
    ))?;

    for (object, name) in both {
        // The other site's visitor has not woken this one.
        sites.wait_for_page(name, "monitor", "Its owner can wake it")?;
        sites.wait_for_page(name, "firefox", "is starting")?;
        ensure!(sites.field(object, ".status.sleep.lastWake.cause")? == "Http");

        sites.wait_for_page(name, "firefox", &format!("this is {name}"))?;
        let namespace = sites.field(object, ".spec.clusterRef.namespace")?;
        admin.wait_for(&format!(
            "slices=$(kubectl --context {CLUSTER} -n {namespace} get endpointslices -l hanse.dev/site -o name)
             test -z \"$slices\""
        ))?;
    }
    Ok(())
}
