//! The conformance suite and faults under the `pod` runtime. They use the cluster of the `helm` runtime's tests, which
//! enforces no NetworkPolicies, because the agent under test is not a pod.

use super::{Vcluster, cluster_dir, kubectl, on_node};
use crate::conformance::{Harness, STEP_TIMEOUT, Suite, create_config_map};
use hanse_agent::Agent;
use hanse_api::fleet::intent::TenantState::{Failed, Ready, Starting};
use hanse_api::fleet::intent::{ControlPlaneSize, TenantIntent};
use hanse_base::supervisor::Supervisor;
use hanse_testkit::{Run as _, eventually_within, local_node_dir, repo_path};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;

const PODS: &str = "pods --all-namespaces --selector app.kubernetes.io/name=hanse-control-plane";
const NAMESPACES: &str = "namespaces --selector hanse.dev/owner-kind=control-plane,hanse.dev/owner-cluster=eu";

struct Pods<'a>(&'a Vcluster);

fn node_script(script: &str) {
    let mut command = Command::new(repo_path("deploy/local-cluster/cluster.sh"));
    command.arg("run").arg(cluster_dir()).arg(script).run().unwrap();
}

impl<'a> Pods<'a> {
    fn new(host: &'a Vcluster) -> Self {
        let images = local_node_dir().with_file_name("control-plane").join("images");
        node_script(&format!(
            "for image in {images:?}/kube-*.tar; do ctr -n k8s.io images import $image; done"
        ));
        Self(host)
    }
}

impl Drop for Pods<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", kubectl("get pods,events --all-namespaces"));
        }
        kubectl(&format!("delete --timeout 2m {NAMESPACES}"));
    }
}

impl Harness for Pods<'_> {
    const INSTANCES: usize = 1;

    fn tenant(&self) -> TenantIntent {
        self.0.fixture.tenant_intent(0)
    }

    async fn start_agent(&self) -> (Arc<Agent>, Supervisor) {
        self.0.start_agent().await
    }

    async fn gateway(&self, agent: &Arc<Agent>) -> SocketAddr {
        self.0.gateway(agent).await
    }

    fn instances(&self) -> BTreeMap<String, String> {
        super::first_containers(PODS)
    }

    fn crash_api_server(&self) {
        let id = self.instances().pop_first().unwrap().1.replace("containerd://", "");
        node_script(&format!("ctr -n k8s.io tasks kill --signal KILL {id}"));
    }

    /// Kubernetes deletes a terminating namespace by itself.
    fn leftovers(&self) -> Vec<String> {
        let namespaces = kubectl(&format!(
            "get -o name {NAMESPACES} --field-selector status.phase=Active"
        ));
        let pods = kubectl(&format!("get -o name {PODS} --field-selector status.phase=Running"));
        namespaces.lines().chain(pods.lines()).map(str::to_owned).collect()
    }
}

#[test]
fn pod_runtime_conforms() {
    on_node(async |host| Box::pin(crate::conformance::run(&Pods::new(host))).await);
}

async fn faults_name_a_remedy(suite: &mut Suite<'_, Pods<'_>>) {
    suite.request(|tenant| tenant.kubernetes_version = "1.35".into());
    suite
        .wait_reported(Failed, "kube-apiserver:v1.35.0", "image registry")
        .await;
    suite.desired.kubernetes_version.clear();
    suite.request(|tenant| (tenant.size.memory_request, tenant.size.memory_limit) = (1 << 50, 1 << 50));
    suite
        .wait_reported(Starting, "Insufficient memory", "add capacity")
        .await;
    suite.request(|tenant| tenant.size = ControlPlaneSize::default());
    suite.wait_serving("the start", &suite.digest()).await;
    // The pod of the previous size keeps serving.
    let writes = suite.write_continuously();
    suite.request(|tenant| (tenant.size.memory_request, tenant.size.memory_limit) = (128 << 20, 128 << 20));
    suite.wait_reported(Ready, "out of memory", "limits.memory").await;
    suite.wait_reported(Ready, "rolled back", "limits.memory").await;
    suite.wait_serving("the removal of the new pod", &suite.digest()).await;
    suite.request(|tenant| tenant.size = ControlPlaneSize::default());
    suite.wait_serving("the previous size", &suite.digest()).await;
    writes.await;
}

async fn key_is_confirmed_once_all_replicas_have_it(suite: &mut Suite<'_, Pods<'_>>) {
    suite.request(|tenant| tenant.size.replicas = 2);
    suite
        .wait("two replicas", |report| report.unwrap().ready_replicas == Some(2))
        .await;
    let before = suite.harness.instances();
    let writes = suite.write_continuously();
    suite.request(|tenant| {
        let keys = &mut tenant.pki.as_mut().unwrap().encryption;
        keys.add("a", &[1; 32]);
        tenant.key_generation = keys.generation;
    });
    let confirmed = suite.desired.confirm_keys();
    suite.wait("the key", |report| report.unwrap().keys == confirmed).await;
    writes.await;
    assert!(suite.harness.instances().keys().all(|pod| !before.contains_key(pod)));
}

#[test]
fn pod_runtime_reports_faults_and_replaces_replicas() {
    on_node(async |host| {
        let harness = Pods::new(host);
        let mut suite = Suite::start(&harness).await;
        faults_name_a_remedy(&mut suite).await;
        key_is_confirmed_once_all_replicas_have_it(&mut suite).await;

        suite.request(|tenant| (tenant.epoch, tenant.size.replicas) = (100, 1));
        suite.wait("the new epoch", |report| report.unwrap().epoch == 100).await;
        suite.wait_serving("its pod", &suite.digest()).await;
        create_config_map(&suite.client, "data".into()).await.unwrap();

        // An agent that has lost its disk removes a tenant that has left meanwhile.
        std::fs::remove_file(host.fixture.data_dir().join("intent.json")).unwrap();
        let mut suite = suite.restart_agent().await;
        suite.send(Vec::new());
        let is_removed = async || harness.leftovers().is_empty();
        eventually_within("the removal", STEP_TIMEOUT, is_removed)
            .await
            .unwrap();
    });
}
