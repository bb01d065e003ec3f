//! Tests of the `templates` and `rollouts` controllers together, in a simulated installation.

use std::time::Duration;

use hanse_api::Conditions;
use hanse_api::kinds::{
    EVENTS, KindName, PLACEMENT_POLICIES, PLATFORM_NAMESPACE, VIRTUAL_CLUSTER_INSTANCES, VIRTUAL_CLUSTER_TEMPLATES,
};
use hanse_api::tenants::rollout::{RolloutPhase, RolloutStatus};
use hanse_api::tenants::{Phase, VirtualClusterInstance};
use hanse_controller::{ObjectRef, Scope};
use hanse_state::objects::Op;
use serde_json::{Value, json};

use crate::tenants::template_conditions::{TEMPLATE_RESOLVED, TEMPLATE_SYNCED};
use crate::testing::simulation::{AgentBehaviour, Simulation};
use crate::testing::{START, tenant_ref, vci};

const TEMPLATE: &str = "small";

fn definition(size: &str) -> Value {
    let objects = format!("apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: plan\ndata:\n  size: {size}\n");
    json!({ "objects": objects })
}

/// Creates or changes an object, as the gateway would.
async fn edit(sim: &Simulation, kind: KindName, object_ref: &ObjectRef, change: impl Fn(&mut Value)) {
    for _ in 0..20 {
        let key = object_ref.key(kind);
        let stored = sim.objects.get(&key).await.unwrap();
        let new = json!({ "metadata": { "name": object_ref.name, "uid": "uid" } });
        let mut object = stored
            .as_ref()
            .map_or(new, |s| serde_json::from_slice(&s.value).unwrap());
        change(&mut object);
        let value = object.to_string().into();
        let op = match stored.map(|stored| stored.revision) {
            Some(expected) => Op::Update { key, value, expected },
            None => Op::Create { key, value },
        };
        if sim.objects.commit(vec![op]).await.is_ok() {
            return;
        }
    }
    panic!("cannot change {object_ref}");
}

async fn edit_template(sim: &Simulation, change: impl Fn(&mut Value)) {
    edit(
        sim,
        VIRTUAL_CLUSTER_TEMPLATES,
        &ObjectRef::cluster_scoped(TEMPLATE),
        change,
    )
    .await;
}

async fn edit_tenant(sim: &Simulation, name: &str, change: impl Fn(&mut Value)) {
    edit(sim, VIRTUAL_CLUSTER_INSTANCES, &tenant_ref(name), change).await;
}

async fn set_size(sim: &Simulation, size: &str) {
    edit_template(sim, |template| template["spec"]["template"] = definition(size)).await;
}

async fn configure(sim: &Simulation, key: &str, value: Value) {
    edit_template(sim, |template| template["spec"]["rollout"][key] = value.clone()).await;
}

/// Creates a tenant cluster on the cluster that its name starts with.
async fn create(sim: &Simulation, name: &str, version: &str) {
    edit_tenant(sim, name, |tenant| {
        *tenant = json!(vci(name));
        tenant["spec"] = json!({
            "clusterRef": { "cluster": &name[..2] }, "templateRef": { "name": TEMPLATE, "version": version },
        });
    })
    .await;
}

/// Starts an installation in which `names` run the size `small` and follow the template.
async fn installation(names: &[&str]) -> Simulation {
    let sim = Simulation::three_regions().await;
    set_size(&sim, "small").await;
    for name in names {
        create(&sim, name, "x.x.x").await;
    }
    sim.run_until_quiet().await;
    sim
}

fn rollout(sim: &Simulation) -> RolloutStatus {
    let cache = sim.nodes.values().next().unwrap().regions.cache();
    let rollout = cache.read(|cache| cache.templates.get(TEMPLATE)?.rollout().cloned());
    rollout.unwrap_or_default()
}

async fn until_phase(sim: &Simulation, phase: RolloutPhase) -> RolloutStatus {
    sim.advance(Duration::from_secs(1)).await;
    sim.until(&format!("the rollout is {phase:?}"), |sim| rollout(sim).phase == phase)
        .await;
    sim.run_until_quiet().await;
    rollout(sim)
}

async fn sizes(sim: &Simulation, names: &[&str]) -> Vec<String> {
    let mut sizes = Vec::new();
    for name in names {
        let tenant = sim.vci(name).await.unwrap();
        let last_word = tenant
            .status
            .virtual_cluster
            .as_ref()
            .and_then(|rendered| rendered.objects.split_whitespace().last());
        sizes.push(last_word.unwrap_or_default().to_owned());
    }
    sizes
}

fn reason<'a>(tenant: &'a VirtualClusterInstance, kind: &str) -> &'a str {
    let condition = tenant.status.conditions.find(kind);
    condition.map_or("", |condition| &condition.reason)
}

fn is_running(sim: &Simulation, name: &str) -> bool {
    let intent = sim.agents[&name[..2]].last_intent().unwrap();
    intent.tenants.iter().any(|tenant| tenant.name == name)
}

#[tokio::test]
async fn template_gates_only_the_first_start() {
    let sim = Simulation::three_regions().await;
    create(&sim, "eu-new", "").await;
    sim.create_vci("eu-old", Some("eu")).await;
    sim.run_until_quiet().await;
    edit_tenant(&sim, "eu-old", |t| t["spec"]["templateRef"]["name"] = TEMPLATE.into()).await;
    sim.run_until_quiet().await;
    let new = sim.vci("eu-new").await.unwrap();
    let old = sim.vci("eu-old").await.unwrap();
    assert_eq!(new.status.reason, "TemplateNotResolved", "{:#?}", new.status);
    assert!(new.status.message.contains("template small does not exist"));
    assert_eq!(
        (old.status.phase, reason(&old, TEMPLATE_RESOLVED)),
        (Phase::Ready, "TemplateNotFound")
    );
    assert_eq!((is_running(&sim, "eu-new"), is_running(&sim, "eu-old")), (false, true));

    set_size(&sim, "small").await;
    sim.run_until_quiet().await;
    let new = sim.vci("eu-new").await.unwrap();
    assert_eq!(
        (new.status.phase, reason(&new, TEMPLATE_SYNCED)),
        (Phase::Ready, "UpToDate")
    );

    let key = ObjectRef::cluster_scoped(TEMPLATE).key(VIRTUAL_CLUSTER_TEMPLATES);
    let expected = sim.objects.get(&key).await.unwrap().unwrap().revision;
    sim.objects.commit(vec![Op::Delete { key, expected }]).await.unwrap();
    sim.run_until_quiet().await;
    let new = sim.vci("eu-new").await.unwrap();
    assert_eq!(
        (new.status.phase, reason(&new, TEMPLATE_RESOLVED)),
        (Phase::Ready, "TemplateNotFound")
    );
    assert_eq!(sizes(&sim, &["eu-new"]).await, ["small"]);
}

#[tokio::test]
async fn unversioned_change_waits_for_sync_once_and_a_render_failure_keeps_the_definition() {
    let sim = installation(&[]).await;
    create(&sim, "eu-a", "").await;
    sim.run_until_quiet().await;
    set_size(&sim, "{{ fail \"no size\" }}").await;
    sim.run_until_quiet().await;
    let tenant = sim.vci("eu-a").await.unwrap();
    assert_eq!(reason(&tenant, TEMPLATE_SYNCED), "TemplateChangesAvailable");

    edit_tenant(&sim, "eu-a", |t| t["spec"]["templateRef"]["syncOnce"] = true.into()).await;
    sim.run_until_quiet().await;
    let tenant = sim.vci("eu-a").await.unwrap();
    assert_eq!(reason(&tenant, TEMPLATE_RESOLVED), "ErrorRenderingTemplate");
    assert_eq!(tenant.status.phase, Phase::Ready);
    assert_eq!(sizes(&sim, &["eu-a"]).await, ["small"]);

    set_size(&sim, "large").await;
    sim.run_until_quiet().await;
    assert_eq!(sizes(&sim, &["eu-a"]).await, ["large"]);
    assert!(!sim.vci("eu-a").await.unwrap().spec.template_ref.unwrap().sync_once);
}

#[tokio::test]
async fn published_versions_reach_the_tenants_whose_pattern_matches() {
    let sim = Simulation::three_regions().await;
    let versions = |all: &[&str]| -> Value {
        let version = |version: &&str| json!({ "version": version, "template": definition(&format!("v{version}")) });
        all.iter().map(version).collect()
    };
    edit_template(&sim, |t| t["spec"]["versions"] = versions(&["1.0.0"])).await;
    let names = ["ap-a", "eu-a", "us-a"];
    for (name, pattern) in names.into_iter().zip(["1.x.x", "1.0.x", "1.0.0"]) {
        create(&sim, name, pattern).await;
    }
    sim.run_until_quiet().await;
    let all = ["1.0.0", "1.0.1", "1.9.0", "1.10.0", "2.0.0"];
    edit_template(&sim, |t| t["spec"]["versions"] = versions(&all)).await;
    let done = until_phase(&sim, RolloutPhase::Complete).await;
    assert_eq!((done.total, done.verified), (2, 2));
    assert_eq!(sizes(&sim, &names).await, ["v1.10.0", "v1.0.1", "v1.0.0"]);
    let pinned = sim.vci("us-a").await.unwrap();
    assert_eq!(reason(&pinned, TEMPLATE_SYNCED), "NewTemplateVersionAvailable");
}

#[tokio::test]
async fn rollout_survives_its_coordinator_and_updates_sleeping_tenants_last() {
    let names = ["ap-a", "eu-a", "eu-asleep", "us-a", "us-b"];
    let mut sim = installation(&names).await;
    edit_tenant(&sim, "eu-asleep", |t| {
        t["status"]["sleep"]["sleepingSince"] = json!(START)
    })
    .await;
    configure(&sim, "batchSize", json!(2)).await;
    sim.run_until_quiet().await;
    *sim.agents["us"].behaviour.lock() = AgentBehaviour::IgnoresObjects;
    set_size(&sim, "large").await;
    sim.until("the second batch waits", |sim| rollout(sim).verified == 2)
        .await;
    sim.run_until_quiet().await;
    assert_eq!(sizes(&sim, &names).await, ["large", "large", "small", "large", "small"]);
    assert_eq!(
        reason(&sim.vci("us-b").await.unwrap(), TEMPLATE_SYNCED),
        "RolloutPending"
    );

    let coordinator = sim.coordinators(&Scope::Fleet).pop_first().unwrap();
    sim.kill(coordinator.trim_end_matches("-1"));
    *sim.agents["us"].behaviour.lock() = AgentBehaviour::Normal;
    let done = until_phase(&sim, RolloutPhase::Complete).await;
    assert_eq!((done.total, done.verified, done.pending), (5, 4, 0));
    assert_eq!(sizes(&sim, &names).await, ["large"; 5]);
    assert!(sim.vci("eu-asleep").await.unwrap().status.is_asleep());

    sim.advance(Duration::from_secs(30)).await;
    let writes = sim.writes();
    sim.advance(Duration::from_secs(30)).await;
    assert_eq!(sim.writes(), writes, "a complete rollout writes nothing");
}

#[tokio::test]
async fn failing_objects_pause_the_rollout_until_it_is_resumed() {
    let names = ["ap-a", "eu-a", "us-a"];
    let sim = installation(&names).await;
    configure(&sim, "paused", json!(true)).await;
    set_size(&sim, "large").await;
    assert_eq!(until_phase(&sim, RolloutPhase::Paused).await.pending, 3);
    *sim.agents["ap"].behaviour.lock() = AgentBehaviour::FailsObjects;
    configure(&sim, "paused", json!(false)).await;
    sim.until("the first batch starts", |sim| !rollout(sim).batch.is_empty())
        .await;
    let paused = until_phase(&sim, RolloutPhase::Paused).await;
    assert_eq!(
        json!(paused.failures),
        json!([{ "uid": "uid-ap-a", "reason": "ObjectsFailed" }])
    );
    assert_eq!(sizes(&sim, &names).await, ["large", "small", "small"]);

    let key = ObjectRef::new(PLATFORM_NAMESPACE, "small.toomanyfailures").key(EVENTS);
    let event: Value = serde_json::from_slice(&sim.objects.get(&key).await.unwrap().unwrap().value).unwrap();
    assert!(
        event["message"]
            .as_str()
            .unwrap()
            .ends_with("p-default/ap-a: ObjectsFailed"),
        "{event}"
    );
    let families = sim.nodes["eu-1"].regions.cache().read(super::metrics::families);
    let metrics = hanse_telemetry::metrics::encode(&families);
    assert!(metrics.contains("{state=\"failed\",template=\"small\"} 1"), "{metrics}");

    edit_template(&sim, |template| template["status"]["requestedResume"] = 1.into()).await;
    assert_eq!(until_phase(&sim, RolloutPhase::Complete).await.skipped, ["uid-ap-a"]);
    assert_eq!(sizes(&sim, &names).await, ["large"; 3]);
}

#[tokio::test]
async fn render_failure_pauses_the_rollout_and_a_revert_ends_it() {
    let names = ["ap-a", "eu-a"];
    let sim = installation(&names).await;
    set_size(&sim, "{{ fail \"no size\" }}").await;
    let paused = until_phase(&sim, RolloutPhase::Paused).await;
    assert_eq!(
        (paused.failures[0].reason.as_str(), paused.pending),
        ("RenderFailed", 1)
    );
    set_size(&sim, "small").await;
    assert!(until_phase(&sim, RolloutPhase::Complete).await.failures.is_empty());
    for name in names {
        assert_eq!(reason(&sim.vci(name).await.unwrap(), TEMPLATE_SYNCED), "UpToDate");
    }
}

#[tokio::test]
async fn rolled_back_configuration_reaches_no_second_tenant_and_a_revert_repairs_the_first() {
    let names = ["eu-a", "eu-b"];
    let sim = installation(&names).await;
    *sim.agents["eu"].behaviour.lock() = AgentBehaviour::RollsBackArguments;

    let values = "controlPlane: {distro: {k8s: {apiServer: {extraArgs: [--kubernetes-service-node-port=1]}}}}";
    let mut broken = definition("large");
    broken["helmRelease"]["values"] = values.into();
    edit_template(&sim, |template| template["spec"]["template"] = broken.clone()).await;
    let paused = until_phase(&sim, RolloutPhase::Paused).await;
    assert_eq!(
        json!(paused.failures),
        json!([{ "uid": "uid-eu-a", "reason": "RolledBack" }])
    );
    assert_eq!(sizes(&sim, &names).await, ["large", "small"]);

    set_size(&sim, "small").await;
    assert!(until_phase(&sim, RolloutPhase::Complete).await.failures.is_empty());
    assert_eq!(sizes(&sim, &names).await, ["small"; 2]);
}

#[tokio::test]
async fn controllers_keep_a_spec_as_it_was_written() {
    let sim = installation(&[]).await;
    let written = json!({
        "templateRef": { "name": TEMPLATE, "version": "x.x.x", "syncOnce": false },
        "displayName": "", "external": false, "access": [{ "users": ["ann"], "teams": [] }],
    });
    edit_tenant(&sim, "eu-a", |tenant| {
        *tenant = json!(vci("eu-a"));
        tenant["spec"] = written.clone();
    })
    .await;
    sim.run_until_quiet().await;
    let key = tenant_ref("eu-a").key(VIRTUAL_CLUSTER_INSTANCES);
    let mut stored: Value = serde_json::from_slice(&sim.objects.get(&key).await.unwrap().unwrap().value).unwrap();
    assert_eq!(stored["status"]["phase"], "Ready");
    stored["spec"].as_object_mut().unwrap().remove("clusterRef");
    assert_eq!(stored["spec"], written);
}

#[tokio::test]
async fn rollout_skips_a_tenant_that_uses_an_api_that_the_new_version_removes() {
    let names = ["eu-a", "eu-b"];
    let sim = installation(&names).await;
    let record = br#"{"things.v1beta1.a": "1.37"}"#;
    sim.put_in_tenant("eu-a", "hanse/deprecated-apis", record).await;

    // The fake agents have only one version, so the other tenant cluster fails after it has received the change.
    configure(&sim, "maxFailures", json!(1)).await;
    edit_template(&sim, |template| {
        let values = "controlPlane: {distro: {k8s: {version: v1.37}}}";
        template["spec"]["template"] = definition("large");
        template["spec"]["template"]["helmRelease"] = json!({ "values": values });
    })
    .await;
    let rollout = until_phase(&sim, RolloutPhase::Complete).await;

    assert_eq!(sizes(&sim, &names).await, ["small", "large"]);
    assert_eq!(rollout.render_errors, 1, "{rollout:?}");
    let skipped = sim.vci("eu-a").await.unwrap();
    let condition = skipped.status.conditions.find(TEMPLATE_SYNCED).unwrap();
    assert_eq!(condition.reason, "ConfirmationRequired");
    assert!(condition.message.contains("things.v1beta1.a"), "{condition:?}");
}

#[tokio::test]
async fn rollout_ends_the_failover_of_a_tenant_only_after_a_sync() {
    let names = ["eu-a"];
    let sim = installation(&names).await;
    edit(
        &sim,
        PLACEMENT_POLICIES,
        &ObjectRef::cluster_scoped("manual"),
        |policy| {
            policy["spec"] = json!({ "failover": { "enabled": false } });
        },
    )
    .await;

    edit_template(&sim, |template| {
        template["spec"]["template"] = definition("large");
        template["spec"]["template"]["instanceTemplate"] = json!({ "spec": { "placementPolicy": "manual" } });
    })
    .await;
    until_phase(&sim, RolloutPhase::Complete).await;

    assert_eq!(sizes(&sim, &names).await, ["small"]);
    let held = sim.vci("eu-a").await.unwrap();
    let condition = held.status.conditions.find(TEMPLATE_SYNCED).unwrap();
    assert!(condition.message.contains("survives at most nothing"), "{condition:?}");

    edit_tenant(&sim, "eu-a", |tenant| {
        tenant["spec"]["templateRef"]["syncOnce"] = json!(true);
    })
    .await;
    sim.run_until_quiet().await;
    assert_eq!(sizes(&sim, &names).await, ["large"]);
}
