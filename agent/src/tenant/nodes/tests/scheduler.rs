//! A real etcd, kube-apiserver and kube-scheduler, without controllers or kubelets.

use super::workload::{bound_to, volume};
use crate::tenant::nodes::fixtures::with;
use hanse_api::nodes::labels::ZONE;
use hanse_k8s::{ApiClient, Limits};
use hanse_runtime::clock::SystemClock;
use hanse_runtime::pki::LeafSpec;
use hanse_testkit::{eventually, lease_port, tool};
use hanse_tunnel::testing::TestPki;
use kube::config::{Config, KubeConfigOptions};
use serde_json::{Value, json};
use std::cell::Cell;
use tokio::process::{Child, Command};

pub(super) const NODES: &str = "/api/v1/nodes";
pub(super) const VOLUMES: &str = "/api/v1/persistentvolumes";
/// Name, label and taint of a node that is in no topology domain, and takes no workload.
const BARRIER: &str = "barrier";

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the path of a resource in the namespace of `object`.
pub(super) fn beside(object: &Value, resource: &str) -> String {
    format!(
        "/api/v1/namespaces/{}/{resource}",
        text(&object["metadata"]["namespace"])
    )
}

pub(super) struct Scheduler {
    pub(super) api: ApiClient,
    names: Cell<u64>,
    _children: [Child; 3],
    _dir: tempfile::TempDir,
}

impl Scheduler {
    pub(super) async fn start() -> Self {
        let (dir, clock) = (tempfile::tempdir().unwrap(), SystemClock::shared());
        let (store, peer, port) = (lease_port(), lease_port(), lease_port());
        let pki = TestPki::new(clock.wall()).unwrap();
        let spec = LeafSpec {
            ips: vec![[127, 0, 0, 1].into()],
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = pki.authority().issue(&spec, clock.wall()).unwrap();
        let server = format!("https://127.0.0.1:{port}");
        let kubeconfig = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "a",
            "clusters": [{ "name": "a", "cluster": { "server": server, "insecure-skip-tls-verify": true } }],
            "users": [{ "name": "a", "user": { "token": "test" } }],
            "contexts": [{ "name": "a", "context": { "cluster": "a", "user": "a" } }],
        });
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write("cert", &leaf.cert);
        write("key", &leaf.key);
        write("tokens", "test,admin,admin,system:masters\n");
        write("kubeconfig", &kubeconfig.to_string());
        let run = |program: &str, args: &str| {
            let log = std::fs::File::create(dir.path().join(format!("{program}.log"))).unwrap();
            let mut command = Command::new(tool(program));
            command
                .args(args.split(' '))
                .current_dir(&dir)
                .stderr(log)
                .kill_on_drop(true)
                .spawn()
                .unwrap()
        };
        let store = format!("http://127.0.0.1:{store}");
        let args = format!(
            "--listen-client-urls={store} --advertise-client-urls={store} --listen-peer-urls=http://127.0.0.1:{peer} \
             --unsafe-no-fsync"
        );
        let etcd = run("etcd", &args);
        let args = format!(
            "--etcd-servers={store} --bind-address=127.0.0.1 --secure-port={port} --tls-cert-file=cert \
             --tls-private-key-file=key --token-auth-file=tokens --service-account-issuer=test \
             --service-account-key-file=cert --service-account-signing-key-file=key --endpoint-reconciler-type=none \
             --service-cluster-ip-range=10.96.0.0/16 --enable-priority-and-fairness=false \
             --disable-admission-plugins=ServiceAccount,Priority,TaintNodesByCondition,StorageObjectInUseProtection"
        );
        let api_server = run("kube-apiserver", &args);
        let options = KubeConfigOptions::default();
        let config = Config::from_custom_kubeconfig(serde_json::from_value(kubeconfig).unwrap(), &options).await;
        let api = ApiClient::new(hanse_k8s::connect(config.unwrap(), Limits::TENANT).unwrap(), clock);
        eventually("the API server", async || {
            api.get_metadata("/api/v1/namespaces/default").await
        })
        .await
        .unwrap();
        let node = json!({
            "metadata": { "name": BARRIER }, "spec": { "taints": [{ "key": BARRIER, "effect": "NoSchedule" }] },
            "status": { "capacity": { "pods": "10" } },
        });
        api.create(NODES, &node).await.unwrap();
        let args = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --kube-api-qps=5000";
        Self {
            api,
            names: Cell::new(0),
            _children: [run("kube-scheduler", args), api_server, etcd],
            _dir: dir,
        }
    }

    /// Returns a name that no object has had.
    pub(super) fn name(&self, prefix: &str) -> String {
        format!("{prefix}-{}", self.names.replace(self.names.get() + 1))
    }

    pub(super) async fn list(&self, path: &str) -> Vec<Value> {
        let mut list: Value = self.api.get(path).await.unwrap();
        std::mem::take(list["items"].as_array_mut().unwrap())
    }

    pub(super) async fn delete(&self, path: &str) {
        self.api
            .delete_with(path, &json!({ "gracePeriodSeconds": 0 }))
            .await
            .unwrap();
    }

    pub(super) async fn delete_pod(&self, pod: &Value) {
        self.delete(&format!("{}/{}", beside(pod, "pods"), text(&pod["metadata"]["name"])))
            .await;
    }

    /// Waits until the scheduler has seen all earlier changes of nodes and pods.
    pub(super) async fn catch_up(&self) {
        let labels = json!({ BARRIER: self.name(BARRIER) });
        let patch = json!({ "metadata": { "labels": labels } });
        self.api.merge(&format!("{NODES}/{BARRIER}"), &patch).await.unwrap();
        let pod = json!({ "metadata": { "namespace": "default" }, "spec": {
            "nodeSelector": labels, "tolerations": [{ "key": BARRIER }], "containers": [{ "name": "a", "image": "a" }],
        } });
        let bound = eventually("the scheduler", async || self.offer(&pod).await.ok())
            .await
            .unwrap();
        self.delete_pod(&bound).await;
    }

    /// Creates a pod, and returns it once it is bound. An unschedulable pod is deleted and returned as the error, so
    /// that nothing happens between calls.
    pub(super) async fn offer(&self, template: &Value) -> Result<Value, Value> {
        let (name, pods) = (self.name("pod"), beside(template, "pods"));
        let pod = with(template.clone(), json!({ "metadata": { "name": name } }));
        self.api.create(&pods, &pod).await.unwrap();
        let decision = eventually("a decision of the scheduler", async || {
            self.provision(template).await;
            let pod: Value = self.api.get(&format!("{pods}/{name}")).await.unwrap();
            let is_decided =
                pod["spec"]["nodeName"].is_string() || pod["status"]["conditions"][0]["reason"] == "Unschedulable";
            if is_decided { Ok(pod) } else { Err(pod) }
        });
        let pod = decision.await.unwrap();
        if pod["spec"]["nodeName"].is_string() {
            return Ok(pod);
        }
        self.delete_pod(&pod).await;
        Err(pod)
    }

    /// Binds the claim of a pod as a CSI driver would, if the scheduler has selected a node for it.
    async fn provision(&self, pod: &Value) -> Option<()> {
        let name = pod["spec"]["volumes"][0]["persistentVolumeClaim"]["claimName"].as_str()?;
        let path = format!("{}/{name}", beside(pod, "persistentvolumeclaims"));
        let claim = self
            .api
            .get::<Value>(&path)
            .await
            .ok()
            .filter(|claim| claim["spec"]["volumeName"].is_null())?;
        let node = claim["metadata"]["annotations"]["volume.kubernetes.io/selected-node"].as_str()?;
        let node: Value = self.api.get(&format!("{NODES}/{node}")).await.unwrap();
        self.api
            .create(VOLUMES, &volume(&claim, text(&node["metadata"]["labels"][ZONE])))
            .await
            .unwrap();
        self.api.merge(&path, &bound_to(name)).await.ok()
    }
}
