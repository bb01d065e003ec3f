//! The AWS example with the real plugin, against moto. Each start of the plugin takes seconds, so a test covers much.

use crate::fixture::{Fixture, JOIN_TOKEN, request};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_providers::{EnvironmentRequest, MachineRequest, MemoryRecords, ProviderAccess, ProviderError};
use hanse_testkit::{
    Run as _, TIMEOUT, eventually, eventually_within, lease_port, mirror_tofu_plugin, repo_path, tool,
};
use serde_json::{Value, json};
use std::sync::Arc;
use tempfile::TempDir;
use tokio::process::{Child, Command};

struct Ec2 {
    port: u16,
    mirror: TempDir,
    _process: Child,
}

impl Ec2 {
    /// Starts moto, and returns the example provider with only the type `node_type`.
    async fn start(node_type: &str) -> (Self, Fixture) {
        let port = lease_port();
        let mut python = Command::new(tool("moto-python").canonicalize().unwrap());
        python.args(["-c", include_str!("e2e_clouds.py"), &port.to_string()]);
        let ec2 = Self {
            port,
            mirror: tempfile::tempdir().unwrap(),
            _process: python.env_clear().kill_on_drop(true).spawn().unwrap(),
        };
        eventually("moto to start", async || ec2.view().is_object())
            .await
            .unwrap();
        let read = |name: &str| std::fs::read_to_string(repo_path("deploy/examples/nodes/aws").join(name)).unwrap();
        let mut spec = serde_saphyr::from_str::<Value>(&read("provider.yaml")).unwrap()["spec"].take();
        spec["terraform"]["nodeTemplate"] = json!({ "inline": read("main.tf") });
        spec["terraform"]["nodeEnvironmentTemplate"]["infrastructure"] =
            json!({ "inline": read("environment/main.tf") });
        let types = spec["terraform"]["nodeTypes"].as_array_mut().unwrap();
        types.retain(|declared| declared["name"] == node_type);
        for (key, value) in ec2.view()["properties"].as_object().unwrap() {
            spec["properties"][key] = value.clone();
        }
        let access = ProviderAccess {
            read: mirror_tofu_plugin(ec2.mirror.path(), "aws").unwrap(),
            ports: vec![port],
            ..ProviderAccess::default()
        };
        let mut fixture = Fixture::with_access(spec, access);
        let variables = json!({
            "AWS_ACCESS_KEY_ID": "moto-key", "AWS_SECRET_ACCESS_KEY": "moto-secret",
            "AWS_ENDPOINT_URL": format!("http://127.0.0.1:{port}"), "AWS_EC2_METADATA_DISABLED": "true",
            "TF_CLI_CONFIG_FILE": ec2.mirror.path().join("tofurc"), "CHECKPOINT_DISABLE": "1",
        });
        fixture.deps.credentials = serde_json::from_value(variables).unwrap();
        (ec2, fixture)
    }

    /// Returns what moto knows, or null while it starts.
    fn view(&self) -> Value {
        let mut curl = std::process::Command::new(tool("curl"));
        curl.env_clear().arg(format!("http://127.0.0.1:{}/view", self.port));
        serde_json::from_str(&curl.run().unwrap_or_default()).unwrap_or_default()
    }

    fn states(&self) -> Vec<Value> {
        let view = self.view();
        Vec::from_iter(view["instances"].as_array().unwrap().iter().map(|i| i["state"].clone()))
    }
}

/// Creates the environment of a tenant cluster, and returns a request for a machine in it.
async fn request_in(fixture: &Fixture, environment_uid: &str, node_type: &str) -> MachineRequest {
    let mut environment = EnvironmentRequest::default();
    environment_uid.clone_into(&mut environment.environment.metadata.uid);
    let operation = fixture.log.operation();
    let created = fixture.provider().create_environment(&environment, &operation).await;
    created.unwrap_or_else(|error| panic!("{error}\n{}", fixture.log.text()));

    MachineRequest {
        environment_uid: Some(environment_uid.to_owned()),
        ..request(node_type)
    }
}

#[tokio::test]
async fn each_tenant_has_a_security_group_that_admits_only_itself() {
    let (ec2, fixture) = Ec2::start("l4").await;
    for environment in ["bank", "thief"] {
        fixture
            .create(&request_in(&fixture, environment, "l4").await)
            .await
            .unwrap();
    }

    let view = ec2.view();
    let groups = [0, 1].map(|index| &view["instances"][index]["groups"]);
    assert_ne!(groups[0], groups[1], "{view}");
    for own in groups {
        assert_eq!(view["sources"][own[0].as_str().unwrap()], *own, "{view}");
    }
}

#[tokio::test]
async fn security_group_of_a_killed_run_is_adopted_and_released() {
    let (ec2, mut fixture) = Ec2::start("l4").await;
    request_in(&fixture, "bank", "l4").await;
    let sources = ec2.view()["sources"].take();
    assert_eq!(sources.as_object().unwrap().len(), 1, "{sources}");

    // A killed run has saved no state.
    fixture.deps.records = Arc::new(MemoryRecords::default());
    request_in(&fixture, "bank", "l4").await;
    assert_eq!(ec2.view()["sources"], sources);

    let operation = fixture.log.operation();
    fixture
        .provider()
        .delete_environment("bank", None, &operation)
        .await
        .unwrap();
    assert_eq!(ec2.view()["sources"], json!({}));
}

#[tokio::test]
async fn instance_is_created_switched_off_and_on_and_released() {
    let (ec2, fixture) = Ec2::start("l4").await;
    fixture
        .test(&["Passed plan of the environment", "Passed module of l4"])
        .await;
    assert_eq!(ec2.view()["sources"], json!({}));
    let request = request_in(&fixture, "bank", "l4").await;
    let machine = fixture.create(&request).await.unwrap();
    let view = ec2.view();
    let id = view["instances"][0]["id"].as_str().unwrap();
    assert_eq!(machine.provider_id, format!("aws:///eu-central-1a/{id}"));
    assert_eq!(machine.addresses.len(), 1);
    assert_eq!(view["launches"][0]["InstanceType"], "g6.2xlarge");
    assert_eq!(view["launches"][0]["UserData"], STANDARD.encode(&request.user_data));
    for (on, state) in [(false, "stopped"), (true, "running")] {
        fixture.switch(&request, on).await.unwrap();
        assert_eq!(ec2.states(), [state]);
    }
    fixture.delete(&request).await.unwrap();
    assert_eq!(ec2.states(), ["terminated"]);
    assert!(fixture.list().await.is_empty() && !fixture.log.text().contains(JOIN_TOKEN));
}

#[tokio::test]
async fn spot_instance_of_a_killed_run_is_adopted_and_released() {
    let (ec2, fixture) = Ec2::start("l4-spot").await;
    let mut request = request_in(&fixture, "bank", "l4-spot").await;
    request.claim.metadata.name = "unanswered".to_owned();
    let is_launched = async || ec2.view()["launches"][0].is_object();
    tokio::select! {
        result = fixture.create(&request) => panic!("the module has ended: {result:?}"),
        launched = eventually_within("the instance", 2 * TIMEOUT, is_launched) => launched.unwrap(),
    }
    assert_eq!(ec2.view()["launches"][0]["InstanceMarketOptions.MarketType"], "spot");
    fixture.create(&request).await.unwrap();
    let switched = fixture.switch(&request, false).await;
    assert!(matches!(switched, Err(ProviderError::Invalid(_))), "{switched:?}");
    assert_eq!(ec2.states(), ["running"]);
    fixture.delete(&request).await.unwrap();
    assert_eq!(ec2.states(), ["terminated"]);
}

#[tokio::test]
async fn lack_of_capacity_is_recognized_and_leaves_nothing() {
    let (ec2, fixture) = Ec2::start("l4").await;
    let mut request = request_in(&fixture, "bank", "l4").await;
    request.claim.metadata.name = "sold-out".to_owned();
    let result = fixture.create(&request).await;
    assert!(matches!(result, Err(ProviderError::NoCapacity(_))), "{result:?}");
    fixture.delete(&request).await.unwrap();
    assert!(ec2.states().is_empty() && fixture.list().await.is_empty());
}
