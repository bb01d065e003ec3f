//! Tests that a host takes each role with the same kube-apiserver, and runs the controllers only in the right ones.

use super::{Cleanup, Fixture, Kubectl, report};
use hanse_agent::Agent;
use hanse_api::access::GROUP_TENANT_ADMINS;
use hanse_api::fleet::HostRole;
use hanse_api::fleet::intent::{Intent, TenantIntent, TenantState};
use hanse_testkit::{TIMEOUT, eventually};
use hanse_tunnel::AgentEvents;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};

const API_SERVER: &str = "kube-apiserver";

/// Sends the intent with `revision`, in which the tenant has `role`.
fn assign(fixture: &Fixture, agent: &Agent, revision: i64, role: HostRole) {
    let tenant = TenantIntent {
        role,
        ..fixture.tenant_intent(1)
    };
    let intent = Intent {
        cluster: "eu".into(),
        epoch: 1,
        revision,
        tenants: vec![tenant],
        ..Intent::default()
    };
    agent.intent("eu-1", serde_json::to_vec(&intent).unwrap().into());
}

/// Waits until `role` is in effect. The tenant must be ready all the time.
async fn await_role(agent: &Agent, role: HostRole) {
    let is_in_effect = async || {
        let now = report(agent);
        assert_eq!(now.state, TenantState::Ready, "{now:?}");
        now.role == role && now.drained == (role == HostRole::Leaving)
    };
    eventually("the role to be in effect", is_in_effect).await.unwrap();
}

fn processes(fixture: &Fixture) -> Vec<String> {
    fixture.pids().into_keys().collect()
}

async fn assert_standby_only_serves(fixture: &Fixture, agent: &Agent, kubectl: &Kubectl) {
    let now = report(agent);
    let intent = fixture.tenant_intent(1);
    assert_eq!((now.role, now.upgrade), (HostRole::Standby, None));
    assert_eq!(now.config_digest, intent.config_digest());
    assert_eq!(now.keys, intent.confirm_keys());

    kubectl.ok("create deployment web --image=nginx").await;
    assert_eq!(processes(fixture), [API_SERVER]);

    // The agent would have written these before it reported the tenant as ready.
    assert_eq!(kubectl.ok("get nodes,serviceaccounts -o name").await, "");
    let binding = format!("get clusterrolebinding {GROUP_TENANT_ADMINS} --ignore-not-found");
    assert_eq!(kubectl.ok(&binding).await, "");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn role_changes_without_a_restart_of_the_api_server() {
    let fixture = Fixture::new().await;
    let (agent, supervisor) = fixture.agent().await;
    let _cleanup = Cleanup(fixture.data_dir());
    let kubectl = fixture.kubectl(&agent).await;

    assign(&fixture, &agent, 1, HostRole::Standby);
    let is_ready = async || report(&agent).state == TenantState::Ready;
    eventually("the standby to be ready", is_ready).await.unwrap();
    assert_standby_only_serves(&fixture, &agent, &kubectl).await;
    let api_server = fixture.pids()[API_SERVER];

    // A running pod needs the agent's nodes and all three controllers.
    assign(&fixture, &agent, 2, HostRole::Sole);
    await_role(&agent, HostRole::Sole).await;
    let rollout = format!("rollout status deployment/web --timeout={}s", TIMEOUT.as_secs());
    kubectl.ok(&rollout).await;
    let all = fixture.pids();
    assert_eq!((all.len(), all[API_SERVER]), (4, api_server));

    assign(&fixture, &agent, 3, HostRole::Primary);
    await_role(&agent, HostRole::Primary).await;
    assert_eq!(fixture.pids(), all);

    let mut watch = kubectl
        .command("get --raw /api/v1/namespaces/default/serviceaccounts?watch=true")
        .stdout(std::process::Stdio::piped())
        .spawn()
        .unwrap();
    let mut events = BufReader::new(watch.stdout.take().unwrap()).lines();
    assert!(events.next_line().await.unwrap().unwrap().contains("ADDED"));

    assign(&fixture, &agent, 4, HostRole::Leaving);
    await_role(&agent, HostRole::Leaving).await;
    assert_eq!(processes(&fixture), [API_SERVER]);
    assert_eq!(fixture.pids()[API_SERVER], api_server);

    let exit = tokio::time::timeout(TIMEOUT, watch.wait()).await.unwrap().unwrap();
    assert!(exit.success(), "the watch must end cleanly: {exit}");
    let address = kubectl.server.trim_start_matches("http://");
    let refusal = super::fetch(address, "/api", |text| text.contains("\r\n")).await;
    assert!(refusal.starts_with("HTTP/1.1 503"), "{refusal}");

    agent.intent("eu-1", fixture.intent(5, None));
    let is_gone = async || agent.status_cache().all().is_empty();
    eventually("the tenant to be gone", is_gone).await.unwrap();
    supervisor.shut_down(Duration::from_secs(2)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tenant_that_arrives_as_leaving_starts_nothing() {
    let fixture = Fixture::new().await;
    let (agent, supervisor) = fixture.agent().await;
    let _cleanup = Cleanup(fixture.data_dir());

    assign(&fixture, &agent, 1, HostRole::Leaving);
    eventually("the drain", async || report(&agent).drained).await.unwrap();

    let now = report(&agent);
    assert_eq!((now.role, now.epoch), (HostRole::Leaving, 1));
    assert!(!fixture.run_dir().exists());
    supervisor.shut_down(Duration::from_secs(2)).await;
}
