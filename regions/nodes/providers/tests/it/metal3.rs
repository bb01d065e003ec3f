//! Tests of the `metal3` provider, with a stand-in for the Bare Metal Operator.

use crate::cluster::{self, Cluster, SECRETS, with_operator};
use crate::conformance::{self, Infrastructure};
use crate::fixture::{Fixture, request};
use async_trait::async_trait;
use futures::FutureExt as _;
use futures::future::join_all;
use hanse_providers::ProviderError;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

const HOSTS: &str = "/apis/metal3.io/v1alpha1/namespaces/machines/baremetalhosts";
const IMAGE_URL: &str = "metal3.vcluster.com/image-url";
const IMAGE: &str = "https://example.com/node.qcow2";
const MISSING_IMAGE: &str = "https://example.com/missing.qcow2";
/// An image whose error is cleared before the provider can read it.
const CORRUPT_IMAGE: &str = "https://example.com/corrupt.qcow2";

/// Returns a definition of BareMetalHost with only the part of the spec that the provider writes.
fn definition() -> Value {
    let text = json!({ "type": "string" });
    let one_of = |values: &[&str]| json!({ "type": "string", "enum": values });
    let object =
        |required: &[&str], fields: Value| json!({ "type": "object", "required": required, "properties": fields });
    let image = json!({
        "url": text,
        "checksum": text,
        "checksumType": one_of(&["auto", "md5", "sha256", "sha512"]),
        "format": one_of(&["live-iso", "qcow2", "raw", "vdi", "vmdk"]),
    });
    let consumer = json!({ "apiVersion": text, "kind": text, "name": text, "namespace": text, "uid": text });
    let spec = json!({
        "online": { "type": "boolean" },
        "automatedCleaningMode": one_of(&["disabled", "metadata"]),
        "consumerRef": object(&[], consumer),
        "customDeploy": object(&["method"], json!({ "method": text })),
        "image": object(&["url"], image),
        "userData": object(&[], json!({ "name": text, "namespace": text })),
    });
    let status = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    let schema = object(&[], json!({ "spec": object(&["online"], spec), "status": status }));
    json!({
        "metadata": { "name": "baremetalhosts.metal3.io" },
        "spec": {
            "group": "metal3.io",
            "scope": "Namespaced",
            "names": { "kind": "BareMetalHost", "plural": "baremetalhosts" },
            "versions": [{
                "name": "v1alpha1", "served": true, "storage": true, "subresources": { "status": {} },
                "schema": { "openAPIV3Schema": schema },
            }],
        },
    })
}

struct Metal3(Arc<Cluster>);

impl Metal3 {
    async fn start() -> Self {
        let cluster = Cluster::start().await;
        cluster.define(definition()).await;
        Self(cluster)
    }

    /// Replaces all objects with three unused hosts.
    async fn reset(&self) {
        self.0.clear(HOSTS).await;
        self.0.clear(SECRETS).await;

        for name in ["a", "b", "c"] {
            let host = json!({
                "apiVersion": "metal3.io/v1alpha1",
                "kind": "BareMetalHost",
                "metadata": { "name": name, "labels": { "size": "small" } },
                "spec": { "online": false },
            });
            self.0.create(HOSTS, host).await;
        }
        self.reconcile().await;
    }

    /// Moves each host to its next state.
    async fn reconcile(&self) {
        for host in self.0.list(HOSTS).await {
            let spec = &host["spec"];
            let state = host["status"]["provisioning"]["state"].as_str();
            let has_user_data = self.0.has_secret(&spec["userData"]["name"], "userData").await;
            let step = spec["customDeploy"]["method"].as_str();
            let (state, health) = match (state, spec["image"]["url"].as_str().or(step)) {
                (Some("provisioning" | "deprovisioning"), Some(CORRUPT_IMAGE)) => ("deprovisioning", "OK"),
                (None | Some("deprovisioning"), _) => ("available", "OK"),
                (Some("available"), Some(_)) if spec["online"] == true => ("provisioning", "OK"),
                (Some("provisioning"), Some(MISSING_IMAGE)) => ("provisioning", "error"),
                (Some("provisioning"), Some(_)) if has_user_data || step.is_some() => ("provisioned", "OK"),
                (Some("provisioning" | "provisioned"), None) => ("deprovisioning", "OK"),
                (Some(state), _) if spec["online"] != host["status"]["poweredOn"] => (state, "OK"),
                _ => continue,
            };
            let deployed = (state == "provisioned").then_some(&spec["customDeploy"]);
            let status = json!({
                "provisioning": { "ID": "", "state": state, "customDeploy": deployed },
                "poweredOn": spec["online"],
                "errorCount": 0,
                "errorMessage": "",
                "operationalStatus": health,
                "errorType": (health == "error").then_some("provisioning error"),
                "hardware": { "nics": [{ "ip": "10.0.0.7" }, {}] },
            });
            self.0.set_status(HOSTS, &host, status).await;
        }
    }

    fn fixture(&self) -> Fixture {
        let node_type = |name: &str, size: &str, image: &str| {
            let hosts = json!({ "selector": { "matchLabels": { "size": size } } });
            let properties = json!({
                IMAGE_URL: image,
                "metal3.vcluster.com/image-checksum": format!("{image}.sha256"),
                "metal3.vcluster.com/image-checksum-type": "sha256",
                "metal3.vcluster.com/image-format": "qcow2",
                "metal3.hanse.dev/disks-are-erased": (name == "erased").to_string(),
            });
            json!({ "name": name, "bareMetalHosts": hosts, "properties": properties })
        };
        let types = [
            node_type("small", "small", IMAGE),
            node_type("erased", "small", IMAGE),
            node_type("scarce", "large", IMAGE),
            node_type("broken", "small", MISSING_IMAGE),
            node_type("corrupt", "small", CORRUPT_IMAGE),
        ];
        let mut fixture = Fixture::new(json!({ "metal3": { "clusterRef": cluster::reference(), "nodeTypes": types } }));
        fixture.deps.clusters = self.0.clone();
        fixture
    }
}

#[async_trait]
impl Infrastructure for Metal3 {
    async fn machines(&self) -> usize {
        let mut hosts = self.0.list(HOSTS).await;
        hosts.retain(|host| host["spec"]["consumerRef"].is_object() || host["spec"]["image"].is_object());
        hosts.len()
    }

    async fn other_objects(&self) -> usize {
        self.0.list(SECRETS).await.len()
    }
}

/// The cases share one API server, because its start costs more than most of them.
#[tokio::test]
async fn provider_works_with_a_real_api_server() {
    let metal3 = Metal3::start().await;
    let cases = [
        conforms(&metal3).boxed_local(),
        claims_never_share_a_host_and_projects_only_an_erased_one(&metal3).boxed_local(),
        host_that_fails_with_the_administrators_image_is_reported_and_released(&metal3).boxed_local(),
        failure_is_reported_after_the_operator_has_cleared_the_error(&metal3).boxed_local(),
        connection_test_finds_each_missing_permission_and_claims_no_host(&metal3).boxed_local(),
        host_has_power_control(&metal3).boxed_local(),
        host_goes_to_another_project_only_if_it_is_erased_and_not_quarantined(&metal3).boxed_local(),
    ];

    for case in cases {
        metal3.reset().await;
        case.await;
    }
}

async fn conforms(metal3: &Metal3) {
    let fixture = metal3.fixture();
    with_operator(async || metal3.reconcile().await, conformance::check(&fixture, metal3)).await;
}

async fn claims_never_share_a_host_and_projects_only_an_erased_one(metal3: &Metal3) {
    let fixture = metal3.fixture();
    let requests = ["small"; 5].map(request);
    let test = async {
        let mut hosts = BTreeSet::new();
        for result in join_all(requests.iter().map(|request| fixture.create(request))).await {
            match result {
                Ok(machine) => assert!(hosts.insert(machine.provider_id)),
                Err(error) => assert!(matches!(error, ProviderError::NoCapacity(_)), "{error}"),
            }
        }
        assert_eq!(hosts.len(), 3);
        for request in &requests {
            fixture.delete(request).await.unwrap();
        }
        assert_eq!(metal3.machines().await + metal3.other_objects().await, 0);
        for (node_type, project, is_created) in [
            ("small", "other", false),
            ("small", "research", true),
            ("erased", "other", true),
        ] {
            let mut next = request(node_type);
            next.project_uid = format!("uid-{project}");
            assert_eq!(fixture.create(&next).await.is_ok(), is_created, "{node_type} {project}");
        }
    };
    with_operator(async || metal3.reconcile().await, test).await;
}

async fn host_that_fails_with_the_administrators_image_is_reported_and_released(metal3: &Metal3) {
    let mut request = request("broken");
    request
        .claim
        .spec
        .properties
        .insert(IMAGE_URL.to_owned(), IMAGE.to_owned());
    let fixture = metal3.fixture();
    let test = async {
        let error = fixture.create(&request).await.unwrap_err();
        assert!(error.to_string().contains("provisioning error"), "{error}");
        fixture.delete(&request).await.unwrap();
        assert_eq!(metal3.machines().await, 0);
    };
    with_operator(async || metal3.reconcile().await, test).await;
}

async fn failure_is_reported_after_the_operator_has_cleared_the_error(metal3: &Metal3) {
    let request = request("corrupt");
    let fixture = metal3.fixture();
    let test = async {
        let error = fixture.create(&request).await.unwrap_err();
        assert!(error.to_string().contains("is being cleaned"), "{error}");
        fixture.delete(&request).await.unwrap();
        assert_eq!(metal3.machines().await, 0);
    };
    with_operator(async || metal3.reconcile().await, test).await;
}

async fn connection_test_finds_each_missing_permission_and_claims_no_host(metal3: &Metal3) {
    let mut fixture = metal3.fixture();
    fixture.deps.clusters = Arc::new(cluster::Impersonating(metal3.0.clone()));
    for verb in ["list", "create", "delete", "patch"] {
        let denied = fixture
            .test(&[&format!("Failed {verb} "), "to the user hanse:node-provider"])
            .await;
        metal3.0.grant(verb).await;
        let gets_further = async || fixture.test(&[]).await.checks.len() > denied.checks.len();
        hanse_testkit::eventually("the role to apply", gets_further)
            .await
            .unwrap();
    }
    fixture
        .test(&["Passed node type small", "Warning node type scarce", "Skipped machine"])
        .await;
    assert_eq!((metal3.machines().await, metal3.other_objects().await), (0, 0));
}

async fn host_has_power_control(metal3: &Metal3) {
    let is_on = async || {
        metal3
            .0
            .list(HOSTS)
            .await
            .iter()
            .any(|host| host["status"]["poweredOn"] == true)
    };
    let fixture = metal3.fixture();
    with_operator(
        async || metal3.reconcile().await,
        conformance::check_power(&fixture, "small", is_on),
    )
    .await;
}

async fn host_goes_to_another_project_only_if_it_is_erased_and_not_quarantined(metal3: &Metal3) {
    let mut fixture = metal3.fixture();
    let mut other = request("small");
    other.project_uid = "uid-other".into();
    let test = async {
        let mut used = Vec::new();
        // The operator fails these steps as it does the images.
        for step in ["erase_disks", MISSING_IMAGE, CORRUPT_IMAGE] {
            fixture
                .object
                .spec
                .properties
                .insert("metal3.hanse.dev/erase-step".into(), step.into());
            let request = request("small");
            used.push((fixture.create(&request).await.unwrap(), request));
        }
        let erased = &used[0].0;
        let entries = json!([{ "providerID": erased.provider_id }]);
        fixture.object.status.quarantined = serde_json::from_value(entries).unwrap();
        for (_, request) in &used {
            fixture.delete(request).await.unwrap();
        }
        for provider in [&fixture, &metal3.fixture()] {
            assert!(matches!(
                provider.create(&other).await,
                Err(ProviderError::NoCapacity(_))
            ));
        }
        // Beyond the limit, the project that reported the fault gets the host first, and no other does.
        fixture
            .object
            .spec
            .properties
            .insert("metal3.hanse.dev/erase-step".into(), "erase_disks".into());
        for (limit, gets_it) in [(1, false), (0, true)] {
            fixture.object.spec.max_quarantined_per_project = Some(limit);
            assert!(fixture.create(&other).await.is_err());
            let own = request("small");
            assert_eq!(
                fixture.create(&own).await.unwrap().provider_id == erased.provider_id,
                gets_it
            );
            if gets_it {
                fixture.delete(&own).await.unwrap();
            }
        }
        fixture.object.status.quarantined.clear();
        assert_eq!(fixture.create(&other).await.unwrap().provider_id, erased.provider_id);
        fixture.create(&request("small")).await.unwrap();
    };
    with_operator(async || metal3.reconcile().await, test).await;
}
