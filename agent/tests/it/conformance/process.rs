//! The conformance suite on the `process` runtime.

use super::Harness;
use crate::tenant_lifecycle::{Cleanup, Fixture, kill};
use hanse_agent::Agent;
use hanse_api::fleet::intent::TenantIntent;
use hanse_base::supervisor::Supervisor;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

impl Harness for Fixture {
    const INSTANCES: usize = 3;

    fn tenant(&self) -> TenantIntent {
        self.tenant_intent(0)
    }

    async fn start_agent(&self) -> (Arc<Agent>, Supervisor) {
        self.agent().await
    }

    async fn gateway(&self, agent: &Arc<Agent>) -> SocketAddr {
        self.start_gateway(agent).await
    }

    fn instances(&self) -> BTreeMap<String, String> {
        let pids = self.pids().into_iter();
        pids.map(|(name, pid)| (name, pid.to_string())).collect()
    }

    fn crash_api_server(&self) {
        let pids = self.pids();
        kill(
            *pids
                .iter()
                .find(|(name, _)| name.starts_with("kube-apiserver"))
                .unwrap()
                .1,
        );
    }

    fn leftovers(&self) -> Vec<String> {
        let data_dir = self.data_dir();
        let mut found = hanse_agent::files::list_names(&data_dir.join("tenants")).unwrap();
        let ports: BTreeMap<String, u16> =
            serde_json::from_slice(&std::fs::read(data_dir.join("ports.json")).unwrap()).unwrap();
        found.extend(ports.into_keys());
        // The process table also shows processes whose records are lost.
        let shared = hanse_agent::isolation::shared_dir_of(&data_dir).unwrap();
        let root = shared.unwrap_or(data_dir).join("tenants").display().to_string();
        for entry in std::fs::read_dir("/proc").unwrap().flatten() {
            let command = std::fs::read_to_string(entry.path().join("cmdline")).unwrap_or_default();
            found.extend(command.contains(&root).then_some(command));
        }
        found
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn process_runtime_conforms() {
    let fixture = Fixture::new().await;
    let _cleanup = Cleanup(fixture.data_dir());
    Box::pin(super::run(&fixture)).await;
}
