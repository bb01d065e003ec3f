//! A vCluster runs a pod, sleeps, wakes, and outlives its Kubernetes cluster or moves to another.

use anyhow::{Result, ensure};
use hanse_e2e::connected::{BUSYBOX, CLUSTER, REGION};
use hanse_e2e::{Installation, ensure_fails};
use std::time::Instant;

/// The cluster on which the tenant starts, and which is killed.
const FIRST: &str = "prod-lost";
/// kubectl with the one kubeconfig that the tenant's user has throughout the test.
const TENANT: &str = "kubectl --kubeconfig tenant.yaml --namespace shop";
const WORKLOAD: &str = "
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: web}, data: {GREETING: hello}}
---
{apiVersion: v1, kind: Secret, metadata: {name: web}, stringData: {CUSTOMER: world}}
---
{apiVersion: v1, kind: ServiceAccount, metadata: {name: web}}
---
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {selector: {app: web}, ports: [{port: 8080}]}}
---
apiVersion: v1
kind: Pod
metadata: {name: bare}
spec: {serviceAccountName: web, containers: [{name: bare, image: IMAGE, command: [node-probe, serve, bare]}]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      serviceAccountName: web
      containers:
        - name: web
          image: IMAGE
          command: [node-probe, serve, web]
          envFrom: [{configMapRef: {name: web}}, {secretRef: {name: web}}]
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: orders.example.com}
spec:
  group: example.com
  scope: Namespaced
  names: {kind: Order, plural: orders}
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
";

fn create_order(fixture: &Installation, name: &str) -> Result<String> {
    let order = format!("apiVersion: example.com/v1\nkind: Order\nmetadata: {{name: {name}}}");
    fixture.wait_for(&format!("{TENANT} apply -f - <<<'{order}'"))
}

/// Returns the identity and data of the tenant's objects. Services are left out, because they get new addresses.
fn objects(fixture: &Installation) -> Result<String> {
    fixture.wait_for(&format!(
        "{TENANT} get namespaces,configmaps,secrets,serviceaccounts,deployments,replicasets,orders \
           -o custom-columns=KIND:kind,NAME:metadata.name,UID:metadata.uid,DATA:data"
    ))
}

/// Waits until a command in the pod sees its configuration, and reaches its Service and the tenant's API server.
fn wait_for_workload(fixture: &Installation) -> Result<String> {
    fixture.wait_for(&format!(
        r#"in_pod() {{ timeout 30 {TENANT} exec deployment/web -- sh -c "$1"; }}
        in_pod 'echo $GREETING $CUSTOMER' | grep -x 'hello world'
        timeout 30 {TENANT} exec bare -- sh -c :
        address=$({TENANT} get service web -o jsonpath={{.spec.clusterIP}})
        in_pod "node-probe get http://$address:8080" | grep 'hello from web-'
        in_pod 'node-probe get https://$KUBERNETES_SERVICE_HOST/apis' | grep '"example.com"'"#
    ))
}

fn status(fixture: &Installation, field: &str) -> Result<String> {
    fixture.run(&format!(
        "kubectl -n p-default get virtualclusterinstance survivor -o 'jsonpath={{.status.{field}}}'"
    ))
}

/// Checks that the control plane in `namespace` reaches its store through the next agent pod, without a restart.
fn evict_agent(fixture: &Installation, namespace: &str) -> Result<()> {
    let control_plane = format!(
        "kubectl --context {FIRST} -n {namespace} get pods -l app=vcluster \
           -o 'custom-columns=UID:metadata.uid,RESTARTS:status.containerStatuses[*].restartCount'"
    );
    let before = fixture.run(&control_plane)?;
    fixture.kubectl(FIRST, "-n hanse-agent delete pods --all")?;
    create_order(fixture, "after-eviction")?;
    let after = fixture.run(&control_plane)?;
    ensure!(after == before, "before the eviction:\n{before}\nafter it:\n{after}");
    Ok(())
}

#[test]
fn vcluster_sleeps_wakes_and_outlives_its_cluster() -> Result<()> {
    let started = Instant::now();
    let done = |step: &str| println!("{:.1?}: {step}", started.elapsed());
    let fixture = Installation::attach()?;
    let first = fixture.start_cluster(FIRST)?;
    fixture.defer(&format!("kubectl delete cluster {FIRST} --ignore-not-found"));
    fixture.hanse(&["cluster", "add", FIRST, "--kube-context", FIRST, "--region", REGION])?;
    done("connected");

    fixture.defer("if hanse get survivor; then hanse delete survivor --purge --force --yes; fi");
    fixture.hanse(&["create", "survivor", "--cluster", FIRST, "--template", "small"])?;
    done("created");
    let namespace = status(&fixture, "helm.namespace")?;
    fixture.run(&format!(
        "helm --kube-context {FIRST} -n {namespace} list | grep deployed"
    ))?;
    fixture.hanse("connect survivor --kubeconfig tenant.yaml")?;
    fixture.write("shop.yaml", WORKLOAD.replace("IMAGE", BUSYBOX))?;
    // The quota rejects a pod without requests until the agent has added the LimitRange to the new namespace.
    fixture.run(&format!("{TENANT} create namespace shop --save-config"))?;
    fixture.wait_for(&format!("{TENANT} get limitrange hanse-limit-range"))?;
    fixture.run(&format!("{TENANT} apply -f shop.yaml"))?;
    create_order(&fixture, "before-sleep")?;
    wait_for_workload(&fixture)?;
    done("the pod runs");
    evict_agent(&fixture, &namespace)?;
    done("the agent was replaced");

    let before = objects(&fixture)?;
    fixture.hanse("sleep survivor --yes")?;
    let pods = fixture.kubectl(FIRST, &["-n", &namespace, "get", "pods", "-o", "name"])?;
    ensure!(pods.is_empty(), "the sleeping tenant has pods:\n{pods}");
    done("asleep");
    let after = objects(&fixture)?;
    ensure!(after == before, "before sleep:\n{before}\nafter it:\n{after}");
    wait_for_workload(&fixture)?;
    done("woken by a request");

    create_order(&fixture, "before-loss")?;
    let before = objects(&fixture)?;
    ensure!(
        status(&fixture, "placement.cluster")? == FIRST,
        "the tenant moved too early"
    );
    first.kill()?;
    done("cluster killed");
    wait_for_workload(&fixture)?;
    done("the pod runs on the other cluster");
    ensure!(status(&fixture, "placement.cluster")? == CLUSTER);
    let after = objects(&fixture)?;
    ensure!(after == before, "before the loss:\n{before}\nafter it:\n{after}");
    create_order(&fixture, "after-loss")?;

    fixture.hanse("delete survivor --purge --yes")?;
    hanse_e2e::wait_for_output("", || {
        fixture.kubectl(CLUSTER, &["get", "namespace", &namespace, "--ignore-not-found"])
    })?;
    fixture
        .hanse(&["cluster", "remove", FIRST, "--keep-agent", "--yes"])
        .map(drop)
}

#[test]
fn vcluster_moves_with_its_project_secret_but_keeps_its_volumes_by_default() -> Result<()> {
    const TARGET: &str = "prod-next";
    const SECRET: &str = "apiVersion: management.loft.sh/v1\nkind: ProjectSecret\n\
                          metadata: {name: mover, namespace: p-default}\nspec: {data: {key: cHJvamVjdA==}}";
    const CLAIM: &str = "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: data}\n\
                         spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}";
    let fixture = Installation::attach()?;
    let _target = fixture.start_cluster(TARGET)?;
    fixture.defer(&format!(
        "kubectl -n p-default delete cluster/{TARGET} projectsecret/mover --ignore-not-found"
    ));
    fixture.defer("if hanse get mover; then hanse delete mover --purge --force --yes; fi");
    fixture.run(&format!(
        "hanse cluster add {TARGET} --kube-context {TARGET} --region {REGION}
         kubectl apply -f - <<<'{SECRET}'
         hanse create mover --cluster {CLUSTER}; hanse connect mover --kubeconfig tenant.yaml
         {TENANT} create namespace shop; {TENANT} apply -f - <<<'{CLAIM}'
         {TENANT} create secret generic synced; {TENANT} label secret synced loft.sh/project-secret-name=mover"
    ))?;
    let has_secret = format!("{TENANT} get secret synced -o yaml | grep cHJvamVjdA==");
    fixture.wait_for(&has_secret)?;

    ensure_fails(fixture.run(&format!("hanse move mover --to {TARGET}")), "1 volume: ")?;
    fixture.run(&format!(
        "hanse move mover --to {TARGET} --yes
         helm --kube-context {TARGET} -n loft-default-v-mover list | grep deployed
         {has_secret}
         kubectl --context {CLUSTER} wait --for=delete namespace/loft-default-v-mover --timeout=4m"
    ))?;
    Ok(())
}
