//! Tests of the `kubeVirt` provider, with a stand-in for KubeVirt's controllers.

use crate::cluster::{self, Cluster, SECRETS, with_operator};
use crate::conformance::{self, Infrastructure};
use crate::fixture::{Fixture, request, tenant_request, uid};
use async_trait::async_trait;
use futures::FutureExt as _;
use hanse_providers::ProviderError;
use hanse_testkit::{Run as _, eventually, tool};
use serde_json::{Value, json};
use std::pin::pin;
use std::process::Command;
use std::sync::Arc;

const MACHINES: &str = "/apis/kubevirt.io/v1/namespaces/machines/virtualmachines";
const INSTANCES: &str = "/apis/kubevirt.io/v1/namespaces/machines/virtualmachineinstances";
const POLICIES: &str = "/apis/networking.k8s.io/v1/namespaces/machines/networkpolicies";

struct KubeVirt(Arc<Cluster>);

impl KubeVirt {
    /// Installs the definitions that are derived from KubeVirt's Go types.
    async fn start() -> Self {
        let output = Command::new(tool("kubevirt-crds")).run().unwrap();
        let definitions: Vec<Value> = serde_json::from_str(&output).unwrap();
        let cluster = Cluster::start().await;
        for definition in definitions {
            cluster.define(definition).await;
        }
        Self(cluster)
    }

    /// Deletes all machines and their objects.
    async fn reset(&self) {
        for path in [MACHINES, INSTANCES, SECRETS, POLICIES] {
            self.0.clear(path).await;
        }
    }

    /// Starts each machine once its user data exists. No host matches a node selector.
    async fn reconcile(&self) {
        let machines = self.0.list(MACHINES).await;
        let instances = self.0.list(INSTANCES).await;
        let named = |objects: &[Value], name: &Value| {
            let mut objects = objects.iter();
            objects.find(|object| object["metadata"]["name"] == *name).cloned()
        };
        for machine in machines.iter().filter(|machine| machine["status"].is_null()) {
            let name = &machine["metadata"]["name"];
            let template = &machine["spec"]["template"];
            let volume = &template["spec"]["volumes"][1];
            let source = volume
                .get("cloudInitConfigDrive")
                .unwrap_or(&volume["cloudInitNoCloud"]);
            let secret = &source["secretRef"]["name"];
            if template["spec"]["nodeSelector"].is_object() {
                self.0
                    .set_status(MACHINES, machine, json!({ "printableStatus": "ErrorUnschedulable" }))
                    .await;
            } else if let Some(instance) = named(&instances, name) {
                self.0
                    .set_status(
                        INSTANCES,
                        &instance,
                        json!({ "interfaces": [{ "ipAddress": "10.0.0.7" }] }),
                    )
                    .await;
                self.0
                    .set_status(MACHINES, machine, json!({ "printableStatus": "Running" }))
                    .await;
            } else if self.0.has_secret(secret, "userdata").await {
                let metadata = json!({ "name": name, "labels": template["metadata"]["labels"] });
                let version = "kubevirt.io/v1";
                let kind = "VirtualMachineInstance";
                let spec = &template["spec"];
                let instance = json!({ "apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec });
                self.0.create(INSTANCES, instance).await;
            }
        }
        for machine in &machines {
            let state = match (
                machine["spec"]["runStrategy"] == "Halted",
                machine["status"]["printableStatus"].as_str(),
            ) {
                (true, Some("Running")) => "Stopped",
                (false, Some("Stopped")) => "Running",
                _ => continue,
            };
            self.0
                .set_status(MACHINES, machine, json!({ "printableStatus": state }))
                .await;
        }
        for name in instances.iter().map(|instance| &instance["metadata"]["name"]) {
            if named(&machines, name).is_none() {
                self.0
                    .send("DELETE", &format!("{INSTANCES}/{}", name.as_str().unwrap()), None)
                    .await;
            }
        }
    }

    fn fixture(&self) -> Fixture {
        let resources = json!({ "cpu": "2", "memory": "4Gi" });
        let with = |name: &str, instance: Value| {
            let patch = json!({ "spec": { "template": { "spec": instance } } });
            json!({ "name": name, "resources": resources, "mergeVirtualMachineTemplate": patch })
        };
        let instance = json!({
            "domain": { "devices": { "disks": [{ "name": "root" }] } },
            "volumes": [{ "name": "root", "containerDisk": { "image": "example.com/node" } }],
        });
        let mut fixture = Fixture::new(json!({ "kubeVirt": {
            "clusterRef": cluster::reference(),
            "virtualMachineTemplate": { "spec": { "template": { "spec": instance } } },
            "nodeTypes": [
                with("small", json!({})),
                with("durable", json!({ "volumes": [{ "name": "root", "dataVolume": { "name": "root" } }] })),
                with("scarce", json!({ "nodeSelector": { "gpu": "h100" } })),
                { "name": "gpu", "resources": resources, "virtualMachineTemplate": gpu_template() },
                with("misspelled", json!({ "nodeSelectr": {} })),
            ],
        }}));
        fixture.deps.clusters = self.0.clone();
        fixture
    }
}

/// Returns a template with a GPU, a disk that is imported, and a cloud-init volume of its own.
fn gpu_template() -> Value {
    let disk = json!({
        "source": { "http": { "url": "https://example.com/node.qcow2" } },
        "storage": { "resources": { "requests": { "storage": "20Gi" } } },
    });
    let devices = json!({
        "disks": [{ "name": "root" }, { "name": "init" }],
        "gpus": [{ "name": "gpu", "deviceName": "nvidia.com/AD104GL_L4" }],
    });
    let volumes = json!([
        { "name": "root", "dataVolume": { "name": "root" } },
        { "name": "init", "cloudInitConfigDrive": { "networkData": "{}" } },
    ]);
    json!({ "spec": {
        "running": true,
        "dataVolumeTemplates": [{ "metadata": { "name": "root" }, "spec": disk }],
        "template": { "spec": { "domain": { "devices": devices }, "volumes": volumes } },
    }})
}

#[async_trait]
impl Infrastructure for KubeVirt {
    async fn machines(&self) -> usize {
        self.0.list(MACHINES).await.len()
    }

    async fn other_objects(&self) -> usize {
        let of_claims = format!("{POLICIES}?labelSelector=hanse.dev/node-claim-uid");
        self.0.list(SECRETS).await.len() + self.0.list(&of_claims).await.len()
    }
}

/// The cases share one API server, because its start costs more than most of them.
#[tokio::test]
async fn provider_works_with_a_real_api_server() {
    let kubevirt = KubeVirt::start().await;
    let cases = [
        conforms(&kubevirt).boxed_local(),
        machine_with_a_gpu_and_an_imported_disk_starts(&kubevirt).boxed_local(),
        machine_accepts_connections_only_from_its_own_tenant(&kubevirt).boxed_local(),
        delete_waits_until_the_instance_is_gone(&kubevirt).boxed_local(),
        connection_test_tries_each_type_and_creates_nothing(&kubevirt).boxed_local(),
        only_a_machine_that_keeps_its_disks_has_power_control(&kubevirt).boxed_local(),
        // This one removes the API, so it is last.
        misspelled_field_and_missing_operator_are_errors(&kubevirt).boxed_local(),
    ];

    for case in cases {
        kubevirt.reset().await;
        case.await;
    }
}

async fn conforms(kubevirt: &KubeVirt) {
    let fixture = kubevirt.fixture();
    with_operator(
        async || kubevirt.reconcile().await,
        conformance::check(&fixture, kubevirt),
    )
    .await;
}

async fn machine_with_a_gpu_and_an_imported_disk_starts(kubevirt: &KubeVirt) {
    let request = request("gpu");
    let fixture = kubevirt.fixture();
    let creation = async { assert_eq!(fixture.create(&request).await.unwrap().addresses, ["10.0.0.7"]) };
    with_operator(async || kubevirt.reconcile().await, creation).await;
    let machines = kubevirt.0.list(MACHINES).await;
    let disk = &machines[0]["spec"]["dataVolumeTemplates"][0]["metadata"]["name"];
    assert_eq!(*disk, format!("hanse-{}-root", uid(&request)));
}

/// Returns true if a label selector matches the pod of a VirtualMachine.
fn selects(selector: &Value, machine: &Value) -> bool {
    let labels = &machine["spec"]["template"]["metadata"]["labels"];
    let mut values = selector["matchLabels"].as_object().into_iter().flatten();
    let mut expressions = selector["matchExpressions"].as_array().into_iter().flatten();
    values.all(|(key, value)| labels[key] == *value)
        && expressions.all(|it| it["operator"] == "Exists" && labels[it["key"].as_str().unwrap()].is_string())
}

/// Returns true if a network plugin would let one VirtualMachine connect to another.
fn admits(policies: &[Value], from: &Value, to: &Value) -> bool {
    let specs = policies.iter().map(|policy| &policy["spec"]);
    let applying = Vec::from_iter(specs.filter(|spec| selects(&spec["podSelector"], to)));
    let rules = applying.iter().filter_map(|spec| spec["ingress"].as_array()).flatten();
    let mut peers = rules.flat_map(|rule| rule["from"].as_array().unwrap());
    applying.is_empty() || peers.any(|peer| selects(&peer["podSelector"], from))
}

async fn machine_accepts_connections_only_from_its_own_tenant(kubevirt: &KubeVirt) {
    let fixture = kubevirt.fixture();
    // The names of the tenant clusters are the same. Standalone machines have no tenant.
    let tenants = ["a", "a", "b", "", ""];
    let mut requests = tenants.map(|tenant| tenant_request("small", tenant));
    "uid-other".clone_into(&mut requests[4].project_uid);
    let creation = async {
        for request in &requests {
            fixture.create(request).await.unwrap();
        }
    };
    with_operator(async || kubevirt.reconcile().await, creation).await;

    let listed = kubevirt.0.list(MACHINES).await;
    let machines = requests.each_ref().map(|request| {
        let name = format!("hanse-{}", uid(request));
        listed.iter().find(|it| it["metadata"]["name"] == name).unwrap()
    });
    let mut policies = kubevirt.0.list(POLICIES).await;
    let networks = ["a", "a", "b", "research", "other"];
    for (from, source) in machines.iter().zip(networks) {
        for (to, target) in machines.iter().zip(networks) {
            assert_eq!(admits(&policies, from, to), source == target, "{source} to {target}");
        }
    }

    // A machine is closed before its own policy is created, and after that is deleted.
    policies.retain(|policy| policy["metadata"]["ownerReferences"].is_null());
    assert!(!admits(&policies, machines[2], machines[0]));
}

async fn misspelled_field_and_missing_operator_are_errors(kubevirt: &KubeVirt) {
    let fixture = kubevirt.fixture();
    let result = fixture.create(&request("misspelled")).await;
    assert!(
        matches!(&result, Err(ProviderError::Invalid(message)) if message.contains("nodeSelectr")),
        "{result:?}"
    );

    // An empty inventory would make the controllers replace every machine.
    let definition = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/virtualmachines.kubevirt.io";
    assert_eq!(kubevirt.0.send("DELETE", definition, None).await.0, 200);
    eventually("the API to be gone", async || {
        kubevirt.0.send("GET", MACHINES, None).await.0 == 404
    })
    .await
    .unwrap();
    let error = fixture.provider().list().await.unwrap_err();
    assert!(error.to_string().contains("install the operator"), "{error}");
    fixture
        .test(&["Failed list virtualmachines", "install the operator"])
        .await;
}

async fn delete_waits_until_the_instance_is_gone(kubevirt: &KubeVirt) {
    let request = request("small");
    let fixture = kubevirt.fixture();
    let path = format!("{INSTANCES}/hanse-{}", uid(&request));
    let set_finalizers = async |finalizers: Value| {
        let patch = json!({ "metadata": { "finalizers": finalizers } });
        assert_eq!(kubevirt.0.send("PATCH", &path, Some(patch)).await.0, 200);
    };
    let creation = async { assert_eq!(fixture.create(&request).await.unwrap().addresses, ["10.0.0.7"]) };
    with_operator(async || kubevirt.reconcile().await, creation).await;
    set_finalizers(json!(["example.com/shutting-down"])).await;

    let mut deletion = pin!(fixture.delete(&request));
    let is_terminating = async || kubevirt.0.list(INSTANCES).await[0]["metadata"]["deletionTimestamp"].is_string();
    let is_waiting = async || is_terminating().await && fixture.log.text().contains("being deleted");
    tokio::select! {
        result = &mut deletion => panic!("the instance still exists: {result:?}"),
        waited = eventually("the provider to wait", is_waiting) => waited.unwrap(),
    }
    set_finalizers(Value::Null).await;
    deletion.await.unwrap();
}

async fn connection_test_tries_each_type_and_creates_nothing(kubevirt: &KubeVirt) {
    let mut fixture = kubevirt.fixture();
    fixture
        .test(&["Passed node type gpu", "Failed node type misspelled", "nodeSelectr"])
        .await;
    assert_eq!((kubevirt.machines().await, kubevirt.other_objects().await), (0, 0));
    fixture.object.spec.kube_virt.as_mut().unwrap().cluster_ref.namespace = "missing".into();
    fixture.test(&["Failed create secrets", "create the namespace"]).await;
    fixture.deps.clusters = Arc::new(hanse_k8s::NoClusters);
    fixture.test(&["Failed list virtualmachines"]).await;
}

async fn only_a_machine_that_keeps_its_disks_has_power_control(kubevirt: &KubeVirt) {
    let fixture = kubevirt.fixture();
    let request = request("small");
    let is_on = async || kubevirt.0.list(MACHINES).await[0]["status"]["printableStatus"] == "Running";
    let test = async {
        conformance::check_power(&fixture, "durable", &is_on).await;
        fixture.create(&request).await.unwrap();
        let result = fixture
            .provider()
            .power(uid(&request), false, &fixture.log.operation())
            .await;
        assert!(
            matches!(result, Err(ProviderError::Invalid(_))) && is_on().await,
            "{result:?}"
        );
    };
    with_operator(async || kubevirt.reconcile().await, test).await;
}
