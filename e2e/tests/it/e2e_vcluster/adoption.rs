//! The migration guide's adoption of a vCluster that plain helm has installed, and of a namespace.

use super::sites::{LIMIT, Sites};
use anyhow::{Result, ensure};
use hanse_e2e::connected::{BUSYBOX, CHART_VERSION, CLUSTER, NEXT_CHART_VERSION};
use hanse_e2e::{Installation, MANAGEMENT, ensure_fails, guide};

/// Host namespace and name of the guide's vCluster.
const NAMESPACE: &str = "team-a";
const RELEASE: &str = "shop";
/// kubectl with the credentials that the vCluster had before its adoption.
const OLD: &str = "kubectl --kubeconfig old.yaml";
/// kubectl through the gateway.
const NEW: &str = "kubectl --kubeconfig new.yaml";

/// The route from Traefik to the vCluster's site.
const INGRESS: &str = "
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: site}
spec:
  rules:
    - host: shop.site.test
      http: {paths: [{path: /, pathType: Prefix, backend: {service: {name: site, port: {number: 80}}}}]}
";

/// Returns a site that serves a volume. Its first pod writes its own name there.
fn site() -> String {
    format!(
        "apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: pages}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Mi}}}}}}
---
apiVersion: apps/v1
kind: Deployment
metadata: {{name: site}}
spec:
  selector: {{matchLabels: {{app: site}}}}
  template:
    metadata: {{labels: {{app: site}}}}
    spec:
      terminationGracePeriodSeconds: 1
      volumes: [{{name: pages, persistentVolumeClaim: {{claimName: pages}}}}]
      containers:
        - name: site
          image: {BUSYBOX}
          command: [sh, -c, 'test -f /pages/index.html || hostname >/pages/index.html; exec httpd -f -p 8080 -h /pages']
          readinessProbe: {{httpGet: {{port: 8080}}, periodSeconds: 1}}
          volumeMounts: [{{name: pages, mountPath: /pages}}]
---
apiVersion: v1
kind: Service
metadata: {{name: site}}
spec: {{selector: {{app: site}}, ports: [{{port: 80, targetPort: 8080}}]}}
"
    )
}

fn follow(fixture: &Installation, heading: &str) -> Result<String> {
    let blocks = guide::section(
        &crate::deploy::read("docs/guides/migrate-from-vcluster-platform.md"),
        heading,
    )?;
    fixture.run(&String::from_iter(blocks.into_iter().map(|block| block.script)))
}

/// Returns what a restart of a pod, or a new volume, would alter. CoreDNS is left out.
fn workloads(fixture: &Installation, namespace: &str) -> Result<String> {
    fixture.run(&format!(
        "kubectl --context {CLUSTER} -n {namespace} get pods,pvc -l '!k8s-app' -o \
           'custom-columns=UID:metadata.uid,DELETED:metadata.deletionTimestamp,\
            RESTARTS:status.containerStatuses[*].restartCount'"
    ))
}

/// Returns what Hanse adds to a namespace.
fn additions(fixture: &Installation, namespace: &str) -> Result<String> {
    fixture.run(&format!(
        "kubectl --context {CLUSTER} get namespace {namespace} \
           -o 'jsonpath={{.metadata.labels}}{{.metadata.annotations}}'
         kubectl --context {CLUSTER} -n {namespace} get rolebindings,resourcequotas,networkpolicies -o name
         kubectl --context {CLUSTER} -n {namespace} get endpointslices -l hanse.dev/site -o name"
    ))
}

/// Waits until the site answers, and returns its page. `kubectl` reaches the cluster that it runs in.
fn page(fixture: &Installation, kubectl: &str) -> Result<String> {
    fixture.wait_for(&format!(
        "{kubectl} exec deploy/site -- wget -qO- http://127.0.0.1:8080"
    ))
}

/// Installs the vCluster with the site, and writes `old.yaml`, which reaches it without Hanse.
fn install(fixture: &Installation) -> Result<()> {
    let host = format!("kubectl --context {CLUSTER} -n {NAMESPACE}");
    fixture.defer(&format!("{host} delete namespace {NAMESPACE} --ignore-not-found"));
    fixture.run(&format!(
        "helm --kube-context {CLUSTER} -n {NAMESPACE} install {RELEASE} \"$CHARTS/vcluster-{CHART_VERSION}.tgz\" \
           --create-namespace --set controlPlane.statefulSet.image.repository=loft-sh/vcluster-oss \
           --set telemetry.enabled=false,sync.toHost.ingresses.enabled=true \
           --set controlPlane.distro.k8s.resources.limits.cpu=1"
    ))?;
    fixture.wait_for(&format!(
        "{host} get secret vc-{RELEASE} -o jsonpath={{.data.config}} | base64 -d >old.yaml; test -s old.yaml"
    ))?;

    fixture.write("site.yaml", format!("{}---{INGRESS}", site()))?;
    fixture.wait_for(&old(&format!("{OLD} apply -f site.yaml"))).map(drop)
}

/// Returns `script` with a port forwarding to the vCluster, as its kubeconfig expects one.
fn old(script: &str) -> String {
    format!(
        "rm -f forward.log
         kubectl --context {CLUSTER} -n {NAMESPACE} port-forward service/{RELEASE} :443 >forward.log 2>&1 &
         forwarder=$!; trap 'kill $forwarder || true' EXIT
         until grep -qs Forwarding forward.log; do kill -0 $forwarder; sleep 0.1; done
         port=$(sed -n 's/^Forwarding from 127.0.0.1:\\([0-9]*\\).*/\\1/p' forward.log)
         sed -i \"s|server: .*|server: https://localhost:$port|\" old.yaml
         {script}"
    )
}

/// Checks that an adoption which does not match the vCluster fails, and that its deletion touches nothing.
fn fail_to_adopt(fixture: &Installation) -> Result<()> {
    let uid = fixture.run(&format!(
        "kubectl --context {CLUSTER} get namespace {NAMESPACE} -o jsonpath={{.metadata.uid}}"
    ))?;
    let stale = format!(
        "apiVersion: management.loft.sh/v1
kind: VirtualClusterInstance
metadata: {{name: stale, namespace: p-default}}
spec:
  clusterRef: {{cluster: {CLUSTER}, namespace: {NAMESPACE}, virtualCluster: {RELEASE}}}
  adoption: {{namespaceUID: '{uid}', chartVersion: 0.30.0, kubernetesVersion: 1.33.0, deletionPolicy: Delete}}"
    );
    fixture.defer("kubectl -n p-default delete vci stale --ignore-not-found");
    fixture.apply(hanse_e2e::MANAGEMENT, &stale)?;
    fixture.wait_for("hanse get stale | grep 'does not match spec.adoption'")?;
    fixture.run("hanse sleep stale --yes --no-wait; hanse delete stale --yes")?;
    fixture.wait_for("! hanse get stale")?;

    // An undelete needs no administrator, so it must not try the adoption again.
    ensure_fails(fixture.hanse("undelete stale"), "stale").map(drop)
}

#[test]
fn vcluster_is_adopted_as_the_migration_guide_says() -> Result<()> {
    let sites = Sites::start("default")?;
    let fixture = &sites.admin;
    install(fixture)?;
    fixture.defer(&format!("kubectl -n p-default delete vci {RELEASE} --ignore-not-found"));
    let read_page = old(&format!("{OLD} exec deploy/site -- wget -qO- http://127.0.0.1:8080"));
    let first_page = fixture.wait_for(&read_page)?;
    ensure!(!first_page.trim().is_empty());
    sites.wait_for_page(RELEASE, "firefox", first_page.trim())?;

    let helm = format!("helm --kube-context {CLUSTER} -n {NAMESPACE}");
    let history = fixture.run(&format!("{helm} history {RELEASE}"))?;
    let running = workloads(fixture, NAMESPACE)?;
    let unmanaged = additions(fixture, NAMESPACE)?;

    let adopt = format!("hanse tenant adopt {RELEASE} --cluster {CLUSTER} --namespace {NAMESPACE}");
    let plan = fixture.run(&format!("{adopt} --dry-run"))?;
    ensure!(plan.contains(CHART_VERSION) && !plan.contains("could not be"), "{plan}");
    fail_to_adopt(fixture)?;
    ensure!(additions(fixture, NAMESPACE)? == unmanaged);

    follow(fixture, "Adopt a running vCluster")?;
    fixture.run(&adopt)?;
    fixture.hanse(&format!("connect {RELEASE} --kubeconfig new.yaml"))?;
    ensure!(page(fixture, NEW)? == first_page);
    ensure!(fixture.run(&read_page)? == first_page);
    ensure!(workloads(fixture, NAMESPACE)? == running);
    ensure!(fixture.run(&format!("{helm} history {RELEASE}"))? == history);
    ensure_fails(fixture.run(&format!("{adopt} --dry-run")), "belongs to")?;
    ensure_fails(fixture.run(&format!("hanse move {RELEASE} --to us")), "cannot move")?;

    sleep_and_wake(&sites, first_page.trim())?;
    manage(fixture, &first_page)?;
    ensure!(fixture.wait_for(&read_page)? == first_page);

    // A release wakes it, and gives the namespace back.
    fixture.run(&format!("hanse sleep {RELEASE} --yes; hanse delete {RELEASE} --yes"))?;
    fixture.wait_for(&format!(
        "! kubectl --context {CLUSTER} get ns {NAMESPACE} -o yaml | grep hanse.dev/owner"
    ))?;
    ensure!(additions(fixture, NAMESPACE)? == unmanaged);
    ensure!(fixture.wait_for(&read_page)? == first_page);
    Ok(())
}

/// Checks that the adopted vCluster stays awake under requests, sleeps without them, and wakes on one with its data.
fn sleep_and_wake(sites: &Sites, first_page: &str) -> Result<()> {
    let object = format!("vci/{RELEASE}");
    let annotate =
        format!("kubectl --context {MANAGEMENT} -n p-default annotate {object} sleepmode.loft.sh/sleep-after");
    let site_pod = format!("kubectl --context {CLUSTER} -n {NAMESPACE} get pods -l app=site -o jsonpath={{..uid}}");
    let first_pod = sites.admin.run(&site_pod)?;

    sites.admin.run(&format!("{annotate}={LIMIT}"))?;
    sites.visit(&[RELEASE])?;
    sites.ensure_kept_awake(&object)?;
    ensure!(!first_pod.is_empty() && sites.admin.run(&site_pod)? == first_pod);

    sites.wait_for_field(&object, ".status.phase", "Sleeping")?;
    sites
        .admin
        .wait_for(&format!("pods=$({site_pod}); test -z \"$pods\""))?;

    // The new pod has another name, so it serves this page only if it has the volume.
    sites.wake(&object, RELEASE)?;
    sites.wait_for_page(RELEASE, "firefox", first_page)?;
    sites.admin.run(&format!("{annotate}-")).map(drop)
}

/// Checks that apps, upgrades and sleep work in the adopted vCluster, and keep its values and its data.
fn manage(fixture: &Installation, first_page: &str) -> Result<()> {
    fixture.write(
        "app.yaml",
        "{apiVersion: v1, kind: ConfigMap, metadata: {name: from-app}}",
    )?;
    fixture.defer("kubectl -n p-default delete appinstance shop-extra --ignore-not-found");
    fixture.run(&format!(
        "hanse app create shop-extra --tenant {RELEASE} --namespace default --manifests app.yaml
         {NEW} get configmap from-app; hanse app delete shop-extra --yes"
    ))?;

    let site_pod = format!("kubectl --context {CLUSTER} -n {NAMESPACE} get pods -l app=site -o jsonpath={{..uid}}");
    let before = fixture.run(&site_pod)?;
    fixture.run(&format!(
        "hanse upgrade {RELEASE} --chart-version {NEXT_CHART_VERSION} --timeout 10m
         helm --kube-context {CLUSTER} -n {NAMESPACE} get values {RELEASE} | grep -A1 ingresses: | grep 'enabled: true'"
    ))?;
    ensure!(!before.is_empty() && fixture.run(&site_pod)? == before);

    fixture.run(&format!("hanse sleep {RELEASE} --yes"))?;
    ensure!(fixture.run(&site_pod)?.is_empty());

    // The vCluster writes the agent's credentials again when it starts.
    fixture.run(&format!(
        "kubectl --context {CLUSTER} -n {NAMESPACE} delete secret vc-{RELEASE}"
    ))?;
    fixture.run(&format!("hanse wake {RELEASE}"))?;
    ensure!(page(fixture, NEW)? == first_page);
    Ok(())
}

#[test]
fn namespace_is_adopted_and_released_as_the_migration_guide_says() -> Result<()> {
    let fixture = Installation::attach()?;
    let host = format!("kubectl --context {CLUSTER} -n team-b");
    fixture.defer(&format!("{host} delete namespace team-b --ignore-not-found"));
    fixture.defer("kubectl -n p-default delete spaceinstance tools --ignore-not-found");
    fixture.write("site.yaml", site())?;
    fixture.run(&format!("{host} create namespace team-b; {host} apply -f site.yaml"))?;
    let first_page = page(&fixture, &host)?;

    let adopt = format!("hanse space adopt tools --cluster {CLUSTER} --namespace team-b");
    let overrides = r#"{"spec": {"securityContext": {"seccompProfile": {"type": "Unconfined"}},
        "terminationGracePeriodSeconds": 1}}"#;
    fixture.run(&format!(
        "{host} run debug --image {BUSYBOX} --overrides '{overrides}' --command -- sleep 600
         {adopt} --dry-run | grep 'debug: violates PodSecurity'"
    ))?;
    ensure_fails(fixture.run(&format!("{adopt} </dev/null")), "--yes")?;
    fixture.run(&format!("{host} delete pod debug"))?;

    let running = workloads(&fixture, "team-b")?;
    let unmanaged = additions(&fixture, "team-b")?;
    follow(&fixture, "Adopt a namespace")?;
    fixture.hanse("space connect tools --kubeconfig new.yaml")?;
    ensure!(page(&fixture, NEW)? == first_page);
    ensure!(workloads(&fixture, "team-b")? == running);
    ensure_fails(
        fixture.run(&format!("{NEW} run debug --image {BUSYBOX} --overrides '{overrides}'")),
        "violates PodSecurity",
    )?;

    fixture.run("hanse space sleep tools --yes; hanse space delete tools --yes")?;
    ensure!(additions(&fixture, "team-b")? == unmanaged);
    ensure!(page(&fixture, &host)? == first_page);

    fixture.run(&format!(
        "{adopt} --delete-with-namespace; hanse space delete tools --yes"
    ))?;
    ensure_fails(fixture.run(&format!("{host} get namespace team-b")), "NotFound").map(drop)
}
