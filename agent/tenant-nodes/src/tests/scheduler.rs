//! A real etcd, kube-apiserver and kube-scheduler, without controllers or kubelets.

use super::workload::{bound_to, volume};
use crate::fixtures::with;
use hanse_agent_testing::ApiServer;
use hanse_api::nodes::labels::ZONE;
use hanse_k8s::ApiClient;
use hanse_testkit::eventually;
use serde_json::{Value, json};
use std::cell::Cell;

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
    _server: ApiServer,
}

impl Scheduler {
    pub(super) async fn start() -> Self {
        let mut server = ApiServer::start().await;
        let api = server.api.clone();
        let node = json!({
            "metadata": { "name": BARRIER }, "spec": { "taints": [{ "key": BARRIER, "effect": "NoSchedule" }] },
            "status": { "capacity": { "pods": "10" } },
        });
        api.create(NODES, &node).await.unwrap();
        let args = "--kubeconfig=kubeconfig --leader-elect=false --secure-port=0 --kube-api-qps=5000";
        server.run("kube-scheduler", args);
        Self {
            api,
            names: Cell::new(0),
            _server: server,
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
        let name = self.name("pod");
        let pods = beside(template, "pods");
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
