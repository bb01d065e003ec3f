//! A provider with its dependencies, and requests for it.

use futures::future::BoxFuture;
use hanse_api::Timestamp;
use hanse_api::nodes::provider::ProviderTest;
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::rng::{Rng as _, SystemRng};
use hanse_k8s::NoClusters;
use hanse_providers::{
    ConnectionTest, IsolationConfig, Machine, MachineRequest, MemoryRecords, NodeProvider, Operation, OperationLog,
    ProviderAccess, ProviderDeps, ProviderError, Tofu, build,
};
use hanse_telemetry::metrics::Registry;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

pub const JOIN_TOKEN: &str = "join-0123456789abcdefghij";

/// The system clock, with a monotonic time that can jump ahead.
#[derive(Default)]
pub struct SkippingClock {
    system: SystemClock,
    skipped: Mutex<Duration>,
}

impl Clock for SkippingClock {
    fn wall(&self) -> Timestamp {
        self.system.wall()
    }

    fn mono(&self) -> Duration {
        self.system.mono() + *self.skipped.lock()
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        self.system.sleep(duration)
    }
}

/// A provisioning log. It skips the delays that a provider announces, if it has a clock.
#[derive(Default)]
pub struct Log {
    text: Mutex<String>,
    clock: Option<Arc<SkippingClock>>,
}

impl Log {
    pub fn text(&self) -> String {
        self.text.lock().clone()
    }

    pub fn operation(self: &Arc<Self>) -> Operation {
        Operation {
            cancel: CancellationToken::new(),
            log: self.clone(),
        }
    }
}

impl OperationLog for Log {
    fn line(&self, text: &str) {
        self.text.lock().push_str(&format!("{text}\n"));
        let announces_delay = text.starts_with("Waiting for an earlier run") || text.ends_with("ErrorUnschedulable");
        if let Some(clock) = self.clock.as_ref().filter(|_| announces_delay) {
            *clock.skipped.lock() += Duration::from_secs(30);
        }
    }
}

/// A NodeProvider object and the server that runs it.
pub struct Fixture {
    pub object: hanse_api::nodes::NodeProvider,
    pub deps: ProviderDeps,
    pub log: Arc<Log>,
    /// The directory of the server's OpenTofu installation.
    pub dir: TempDir,
}

impl Fixture {
    pub fn new(spec: Value) -> Self {
        Self::with_access(spec, ProviderAccess::default())
    }

    pub fn with_access(spec: Value, access: ProviderAccess) -> Self {
        let isolation = IsolationConfig {
            required: true,
            providers: [("test".to_owned(), access)].into(),
        };
        let dir = tempfile::tempdir().unwrap();
        let clock = Arc::new(SkippingClock::default());
        let object = json!({ "metadata": { "name": "test", "uid": SystemRng.uuid() }, "spec": spec });
        let tofu = Tofu::new(
            hanse_testkit::tool("tofu"),
            dir.path().to_owned(),
            isolation,
            &Registry::new(),
        );
        Self {
            object: serde_json::from_value(object).unwrap(),
            deps: ProviderDeps {
                records: Arc::new(MemoryRecords::default()),
                clusters: Arc::new(NoClusters),
                credentials: BTreeMap::new(),
                tofu: Arc::new(tofu),
                clock: clock.clone(),
                rng: SystemRng::shared(),
            },
            log: Arc::new(Log {
                text: Mutex::default(),
                clock: Some(clock),
            }),
            dir,
        }
    }

    /// Builds the provider. Every call gets a new one, as it would after a change of the coordinator.
    pub fn provider(&self) -> Arc<dyn NodeProvider> {
        build(&self.object, self.deps.clone()).unwrap()
    }

    pub async fn create(&self, request: &MachineRequest) -> Result<Machine, ProviderError> {
        self.provider().create(request, &self.log.operation()).await
    }

    pub async fn delete(&self, request: &MachineRequest) -> Result<(), ProviderError> {
        self.provider().delete(uid(request), &self.log.operation()).await
    }

    pub async fn switch(&self, request: &MachineRequest, on: bool) -> Result<(), ProviderError> {
        self.provider().power(uid(request), on, &self.log.operation()).await
    }

    /// Runs a connection test, and checks that it has a line `RESULT CHECK: MESSAGE` with each of the `expected` texts.
    pub async fn test(&self, expected: &[&str]) -> ProviderTest {
        let mut test = ConnectionTest::new("test", SystemRng.uuid());
        let result = self.provider().test(&mut test).await;
        let test = test.finish(result);
        let lines = Vec::from_iter(
            test.checks
                .iter()
                .map(|c| format!("{:?} {}: {}", c.result, c.check, c.message)),
        );
        for text in expected {
            assert!(lines.iter().any(|line| line.contains(text)), "no {text:?} in {test:#?}");
        }
        assert!(self.deps.records.list("").await.unwrap().is_empty());
        test
    }

    pub async fn list(&self) -> Vec<Machine> {
        self.provider().list().await.unwrap()
    }
}

/// Returns the request of a new claim.
pub fn request(node_type: &str) -> MachineRequest {
    let claim = json!({
        "metadata": { "name": "train-1", "namespace": "p-research", "uid": SystemRng.uuid() },
        "spec": { "providerRef": "test", "vClusterRef": "train" },
    });
    MachineRequest {
        project_uid: "uid-research".to_owned(),
        claim: serde_json::from_value(claim).unwrap(),
        project: "research".to_owned(),
        node_type: node_type.to_owned(),
        user_data: format!("#!/bin/sh\nprintf '%s' '{JOIN_TOKEN}' | hanse node join\n"),
        environment_uid: None,
    }
}

/// Returns the request of a new claim of the tenant cluster with this UID.
pub fn tenant_request(node_type: &str, tenant_uid: &str) -> MachineRequest {
    let mut request = request(node_type);
    tenant_uid.clone_into(&mut request.claim.status.tenant_uid);
    request
}

pub fn uid(request: &MachineRequest) -> &str {
    &request.claim.metadata.uid
}
