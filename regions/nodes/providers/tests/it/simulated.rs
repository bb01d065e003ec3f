//! Tests of the `simulated` provider.

use crate::conformance::{self, Infrastructure};
use crate::fixture::{Fixture, request};
use async_trait::async_trait;
use futures::poll;
use hanse_base::clock::testing::ManualClock;
use hanse_providers::Records;
use serde_json::json;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// A simulated machine is nothing but its record.
struct Stored(Arc<dyn Records>);

#[async_trait]
impl Infrastructure for Stored {
    async fn machines(&self) -> usize {
        self.0.list("").await.unwrap().len()
    }
}

#[tokio::test]
async fn conforms() {
    let types = json!([{ "name": "small" }, { "name": "scarce" }]);
    let fixture = Fixture::new(json!({ "simulated": { "nodeTypes": types, "exhaustedNodeTypes": ["scarce"] } }));
    conformance::check(&fixture, &Stored(fixture.deps.records.clone())).await;
    conformance::check_power(&fixture, "small", async || fixture.log.text().ends_with("is on\n")).await;
}

#[tokio::test]
async fn machine_is_incomplete_for_the_provisioning_time() {
    let spec = json!({ "simulated": { "nodeTypes": [{ "name": "small" }], "provisioningSeconds": 10 } });
    let mut fixture = Fixture::new(spec);
    let clock = ManualClock::default();
    let request = request("small");
    fixture.deps.clock = Arc::new(clock.clone());
    let mut creation = pin!(fixture.create(&request));
    assert!(poll!(&mut creation).is_pending());
    clock.advance(Duration::from_secs(9));
    assert!(poll!(&mut creation).is_pending());
    assert_eq!(fixture.list().await[0].provider_id, "");
    clock.advance(Duration::from_secs(1));
    assert_ne!(creation.await.unwrap().provider_id, "");
}
