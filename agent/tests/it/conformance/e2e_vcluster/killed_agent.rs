//! Kills an agent with SIGKILL while helm upgrades a vCluster.

use super::faults::wait_for_release;
use super::on_node;
use super::webhook::{self, Fault};
use crate::conformance::{Harness, NEW_VERSION, Suite, create_config_map};
use hanse_agent::{Agent, Deps};
use hanse_api::fleet::intent::Intent;
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_tunnel::testing::TestPki;
use std::ffi::OsString;
use std::time::Duration;

/// Environment variable that makes the test's process an agent. It has the path of the configuration.
const AGENT_CONFIG: &str = "HANSE_TEST_AGENT_CONFIG";

/// Runs an agent on its stored intent, without servers.
#[tokio::main]
async fn run_agent(config: OsString) {
    let config = serde_json::from_slice(&std::fs::read(config).unwrap()).unwrap();
    let deps = Deps {
        clock: SystemClock::shared(),
        rng: SystemRng::shared(),
        supervisor: Supervisor::default(),
        version: "test".into(),
    };
    let ca = TestPki::new(deps.clock.wall()).unwrap().ca().unwrap();
    let _agent = Agent::start_offline(&config, &deps, Vec::new(), &ca).await.unwrap();
    std::future::pending().await
}

#[test]
fn pending_upgrade_is_completed_after_the_agent_is_killed() {
    if let Some(config) = std::env::var_os(AGENT_CONFIG) {
        return run_agent(config);
    }
    on_node(async |harness| {
        let mut suite = Suite::start(harness).await;
        let fault = webhook::start().await;
        // The agent that is killed has no store to offer.
        suite.request(|tenant| {
            tenant.helm.as_mut().unwrap().backing_store = hanse_api::fleet::intent::BackingStore::Cluster
        });
        suite.wait_serving("the installation", &suite.digest()).await;
        create_config_map(&suite.client, "data".into()).await.unwrap();
        suite.supervisor.shut_down(Duration::from_secs(2)).await;
        let mut desired = suite.desired.clone();
        let revision = suite.revision;
        drop(suite);

        desired.control_plane.api_server_args = vec!["--event-ttl=2h".into()];
        let path = hanse_agent::paths::Layout::new(&harness.fixture.data_dir()).intent_store();
        let mut intent: Intent = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
        intent.tenants = vec![harness.translate(desired.clone())];
        std::fs::write(path, serde_json::to_vec(&intent).unwrap()).unwrap();
        fault.send_replace(Fault::Hang("StatefulSet"));
        let mut agent = tokio::process::Command::new(std::env::current_exe().unwrap())
            .args(["--exact", std::thread::current().name().unwrap()])
            .env(AGENT_CONFIG, harness.config_file())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        wait_for_release("pending-upgrade").await;
        agent.kill().await.unwrap();
        fault.send_replace(Fault::None);
        wait_for_release("pending-upgrade").await;

        let mut suite = Suite {
            desired,
            revision,
            ..Suite::start(harness).await
        };
        suite.wait_serving("the upgrade", &suite.digest()).await;
        wait_for_release("deployed").await;
        suite.assert_version_and_data(NEW_VERSION).await;
        suite.remove().await;
    });
}
