//! Reservations of the L4 GPUs in `dc.rack1` and `dc.rack2`, which have one machine each.

use super::*;
use crate::limits::allocation_guard::tests::{Fleet, provider};
use hanse_api::kinds::{GPU_RESERVATIONS, NODE_PROVIDERS, NODE_TYPES, PROJECTS};
use serde_json::{Value, json};

impl Fleet {
    async fn with_two_racks() -> Self {
        let mut dc = provider(None);
        dc["status"] = json!({ "phase": "Available" });

        let mut fleet = Self::new().await;
        fleet.put(NODE_PROVIDERS, "dc", dc).await;
        fleet.put(NODE_TYPES, "dc.cloud", json!({ "spec": {} })).await;
        fleet
    }

    async fn allow(&mut self, project: &str, node_type: &str) {
        let spec = json!({ "allowedNodeTypes": [{ "name": node_type }] });
        self.put(PROJECTS, project, json!({ "spec": spec })).await;
    }

    /// Reserves one GPU for `project`, under its name.
    async fn reserve(&mut self, project: &str) {
        let spec = json!({ "project": project, "model": "l4", "gpus": 1, "end": Timestamp::from_millis(9000) });
        self.put(GPU_RESERVATIONS, project, json!({ "spec": spec })).await;
    }

    /// Runs the controller, and returns the machines of a reservation and the reason of its condition.
    async fn reconciled(&mut self, name: &str) -> Value {
        for _ in 0..4 {
            self.run(Reservations).await;
        }
        let status = json!(self.cache.reservations.get_by_name(name).unwrap().object.status);
        json!([status["machines"], status["conditions"][0]["reason"]])
    }
}

#[tokio::test]
async fn other_project_cannot_take_the_only_type_that_the_reserving_project_may_claim() {
    let mut fleet = Fleet::with_two_racks().await;
    fleet.allow("a", "dc.rack1").await;
    fleet.reserve("a").await;
    fleet.reconciled("a").await;

    for tenant in ["p-free/train", "p-a/train"] {
        fleet.scale(tenant, "l4", 1).await;
        fleet.run(fleet.pools()).await;
        assert_eq!(fleet.state(tenant), (1, ""), "{tenant}");
    }
    assert_eq!(fleet.reconciled("a").await, json!([{ "dc.rack1": 1 }, "Satisfied"]));
}

#[tokio::test]
async fn machines_and_condition_follow_the_node_types_of_the_project() {
    let mut fleet = Fleet::with_two_racks().await;
    fleet.reserve("free").await;
    assert_eq!(fleet.reconciled("free").await, json!([{ "dc.rack1": 1 }, "Satisfied"]));

    fleet.allow("a", "dc.rack1").await;
    fleet.reserve("a").await;
    assert_eq!(fleet.reconciled("a").await, json!([{ "dc.rack1": 1 }, "Satisfied"]));
    assert_eq!(fleet.reconciled("free").await, json!([{ "dc.rack2": 1 }, "Satisfied"]));

    fleet.allow("a", "dc.h100").await;
    assert_eq!(fleet.reconciled("a").await, json!([null, "TooFewMachines"]));
}
