//! Tests of the `kubeVirt` provider, with a stand-in for KubeVirt's controllers.

use crate::cluster::{self, Cluster, SECRETS, any_object, object, strings, with_operator};
use crate::conformance::{self, Infrastructure};
use crate::fixture::{Fixture, request, uid, until};
use async_trait::async_trait;
use hanse_providers::ProviderError;
use serde_json::{Value, json};
use std::pin::pin;
use std::sync::Arc;

const MACHINES: &str = "/apis/kubevirt.io/v1/namespaces/machines/virtualmachines";
const INSTANCES: &str = "/apis/kubevirt.io/v1/namespaces/machines/virtualmachineinstances";

struct KubeVirt(Arc<Cluster>);

impl KubeVirt {
    /// Defines the part of KubeVirt's schema that the provider and these tests write.
    async fn start() -> Self {
        let (cluster, text) = (Cluster::start().await, json!({ "type": "string" }));
        let list = |items: Value| json!({ "type": "array", "items": items });
        let volume = json!({
            "name": text,
            "containerDisk": strings(&["image"]),
            "cloudInitNoCloud": object(json!({ "secretRef": strings(&["name"]) })),
        });
        let domain = json!({
            "cpu": object(json!({ "cores": { "type": "integer" } })),
            "memory": strings(&["guest"]),
            "devices": object(json!({ "disks": list(object(json!({ "name": text, "disk": strings(&["bus"]) }))) })),
        });
        let instance =
            json!({ "domain": object(domain), "volumes": list(object(volume)), "nodeSelector": any_object() });
        let template = object(json!({ "metadata": any_object(), "spec": object(instance) }));
        let spec = object(json!({ "runStrategy": text, "template": template }));
        cluster.define("kubevirt.io", "v1", "VirtualMachine", spec).await;
        cluster
            .define("kubevirt.io", "v1", "VirtualMachineInstance", any_object())
            .await;
        Self(cluster)
    }

    /// Starts each machine once its user data exists. No host matches a node selector.
    async fn reconcile(&self) {
        let (machines, instances) = (self.0.list(MACHINES).await, self.0.list(INSTANCES).await);
        let named = |objects: &[Value], name: &Value| {
            let mut objects = objects.iter();
            objects.find(|object| object["metadata"]["name"] == *name).cloned()
        };
        for machine in machines.iter().filter(|machine| machine["status"].is_null()) {
            let (name, template) = (&machine["metadata"]["name"], &machine["spec"]["template"]);
            let secret = &template["spec"]["volumes"][1]["cloudInitNoCloud"]["secretRef"]["name"];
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
                let (version, kind) = ("kubevirt.io/v1", "VirtualMachineInstance");
                let instance = json!({ "apiVersion": version, "kind": kind, "metadata": metadata });
                self.0.create(INSTANCES, instance).await;
            }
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
                with("scarce", json!({ "nodeSelector": { "gpu": "h100" } })),
                with("misspelled", json!({ "nodeSelectr": {} })),
            ],
        }}));
        fixture.deps.clusters = self.0.clone();
        fixture
    }
}

#[async_trait]
impl Infrastructure for KubeVirt {
    async fn machines(&self) -> usize {
        self.0.list(MACHINES).await.len()
    }

    async fn other_objects(&self) -> usize {
        self.0.list(SECRETS).await.len()
    }
}

#[tokio::test]
async fn conforms() {
    let kubevirt = KubeVirt::start().await;
    let fixture = kubevirt.fixture();
    with_operator(
        async || kubevirt.reconcile().await,
        conformance::check(&fixture, &kubevirt),
    )
    .await;
}

#[tokio::test]
async fn misspelled_field_and_missing_operator_are_errors() {
    let kubevirt = KubeVirt::start().await;
    let fixture = kubevirt.fixture();
    let result = fixture.create(&request("misspelled")).await;
    assert!(
        matches!(&result, Err(ProviderError::Invalid(message)) if message.contains("nodeSelectr")),
        "{result:?}"
    );

    // An empty inventory would make the controllers replace every machine.
    let definition = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/virtualmachines.kubevirt.io";
    assert_eq!(kubevirt.0.send("DELETE", definition, None).await.0, 200);
    until("the API is gone", async || {
        kubevirt.0.send("GET", MACHINES, None).await.0 == 404
    })
    .await;
    let error = fixture.provider().list().await.unwrap_err();
    assert!(error.to_string().contains("install the operator"), "{error}");
}

#[tokio::test]
async fn delete_waits_until_the_instance_is_gone() {
    let (kubevirt, request) = (KubeVirt::start().await, request("small"));
    let (fixture, path) = (kubevirt.fixture(), format!("{INSTANCES}/hanse-{}", uid(&request)));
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
        () = until("the provider waits", is_waiting) => {}
    }
    set_finalizers(Value::Null).await;
    deletion.await.unwrap();
}
