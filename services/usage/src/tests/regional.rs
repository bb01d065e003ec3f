//! Bills for delegated tenant clusters. The tests copy objects as the sync does.

use super::{START, World, claim, quantity, tenant};
use crate::calendar::timestamp;
use crate::controller::WATERMARK_DELAY;
use crate::journal::Journal;
use crate::writer::Writer;
use crate::{UsageController, UsageMetrics};
use hanse_api::kinds::{NODE_CLAIMS, REGIONAL_REGISTRIES, TENANT_STORES, VIRTUAL_CLUSTER_INSTANCES as TENANTS};
use hanse_api::services::cost::CostReport;
use hanse_api::services::cost::MeteredResource::{ControlPlane, Cpu, Node};
use hanse_controller::spool::Forwarder;
use hanse_controller::{Reconciler, Regional};
use hanse_state::{Access, pb};
use serde_json::{Value, json};

fn registry(generation: u64) -> Value {
    json!({ "spec": { "group": 2, "region": "eu", "generation": generation } })
}

fn delegated() -> Value {
    let mut dev = tenant("dev", START);
    dev["status"]["store"] = json!({ "delegation": { "group": 2, "generation": 1, "since": timestamp(START + 100) } });
    dev
}

fn seconds(bill: &CostReport) -> [u64; 2] {
    [ControlPlane, Node].map(|resource| quantity(&bill.total, resource))
}

struct Sides {
    management: World,
    region: World,
}

impl Sides {
    /// Runs `dev` and its machine `old` from the start, and marks them as delegated after 100 seconds.
    async fn new() -> Self {
        let management = World::new().await;
        let region = World::new().await;
        management.set(REGIONAL_REGISTRIES, "2", &registry(1)).await;
        region.set(REGIONAL_REGISTRIES, "2", &registry(1)).await;
        management.set(TENANTS, "dev", &tenant("dev", START)).await;
        management.set(NODE_CLAIMS, "old", &claim(START)).await;
        management.go_to(100).await;
        management.set(TENANTS, "dev", &delegated()).await;
        region.go_to(100).await;
        Self { management, region }
    }

    async fn copy_down(&self) {
        self.region.set(NODE_CLAIMS, "old", &claim(START)).await;
        self.region.set(TENANTS, "dev", &delegated()).await;
    }

    async fn take_back(&self, offset: i64) {
        self.management.go_to(offset).await;
        self.management.set(TENANTS, "dev", &tenant("dev", START)).await;
    }

    /// Meters the region up to `offset` with a new coordinator, and discards its history.
    async fn meter_region(&self, offset: i64) {
        self.region.go_to(offset + WATERMARK_DELAY).await;
        let store = self.region.ctx.objects.store();
        let metrics = UsageMetrics::default();
        let revision = store.revision();
        UsageController::new(metrics, Some(2))
            .step(&self.region.ctx, &())
            .await
            .unwrap();
        store.compact(&Access::registry(), revision).await.unwrap();
    }

    /// Returns the bill up to `offset` while the sides are connected.
    async fn bill(&self, offset: i64) -> CostReport {
        self.meter_region(offset).await;
        let regional = Regional {
            group: 2,
            region: "eu".into(),
            management: self.management.ctx.objects.clone(),
        };
        let mut forwarder = Forwarder::new(Journal, self.region.ctx.clone(), &regional);
        while forwarder.forward().await.unwrap() {}
        self.management.bill(offset).await
    }
}

#[tokio::test]
async fn usage_inside_a_partition_is_billed_once_even_if_it_arrives_after_the_take_back() {
    let sides = Sides::new().await;
    let Sides { management, region } = &sides;
    sides.copy_down().await;
    assert_eq!(seconds(&sides.bill(200).await), [200, 200]);
    for (offset, value) in [(300, claim(START + 300)), (310, Value::Null)] {
        region.go_to(offset).await;
        for index in 0..150 {
            region.set(NODE_CLAIMS, &format!("brief-{index}"), &value).await;
        }
        sides.meter_region(offset).await;
    }
    region.go_to(400).await;
    region.set(NODE_CLAIMS, "old", &Value::Null).await;
    region.set(NODE_CLAIMS, "new", &claim(START + 400)).await;
    let partial = management.bill(500).await;
    assert_eq!(
        (seconds(&partial), partial.metered_until),
        ([200, 200], timestamp(START + 200))
    );
    assert!(partial.warnings[0].contains("region eu"), "{partial:?}");

    management.set(NODE_CLAIMS, "old", &Value::Null).await;
    management.set(NODE_CLAIMS, "new", &claim(START + 400)).await;
    sides.take_back(600).await;
    assert_eq!(management.bill(700).await.metered_until, timestamp(START + 200));
    region.go_to(750).await;
    region.set(NODE_CLAIMS, "new", &Value::Null).await;
    region.set(TENANTS, "dev", &Value::Null).await;
    // The watermark follows once the backlog is gone.
    sides.bill(900).await;
    let bill = sides.bill(1000).await;
    assert_eq!(
        (seconds(&bill), bill.metered_until),
        ([1000, 1000 + 150 * 10], timestamp(START + 1000))
    );
    assert!(bill.warnings.is_empty(), "{bill:?}");
    assert!(
        Writer::load(&management.ctx.objects)
            .await
            .unwrap()
            .metering
            .regional
            .is_empty()
    );
}

#[tokio::test]
async fn handover_that_never_reaches_the_region_leaves_no_gap() {
    let sides = Sides::new().await;
    sides.take_back(200).await;
    assert_eq!(seconds(&sides.bill(300).await), [300, 300]);
}

#[tokio::test]
async fn machine_that_is_gone_before_the_copy_ends_at_the_handover() {
    let sides = Sides::new().await;
    sides.region.set(TENANTS, "dev", &delegated()).await;
    assert_eq!(seconds(&sides.bill(300).await), [300, 100]);
}

#[tokio::test]
async fn region_that_is_written_off_is_estimated_and_not_billed_again_when_it_returns() {
    let sides = Sides::new().await;
    sides.copy_down().await;
    sides.bill(200).await;
    sides.region.set(NODE_CLAIMS, "orphan", &claim(START + 205)).await;
    sides.management.set(REGIONAL_REGISTRIES, "2", &registry(2)).await;
    sides.take_back(600).await;
    let bill = sides.bill(700).await;
    assert_eq!(
        (seconds(&bill), bill.metered_until),
        ([700, 700], timestamp(START + 700))
    );
    assert!(
        bill.warnings[0].contains("00:03:20Z to 2026-01-01T00:10:00Z"),
        "{bill:?}"
    );
    assert_eq!(seconds(&sides.bill(800).await), [800, 800]);
}

#[tokio::test]
async fn pods_are_sampled_by_the_region() {
    let sides = Sides::new().await;
    sides.copy_down().await;
    sides
        .region
        .set(TENANT_STORES, "dev", &json!({ "spec": { "tenant": "dev" } }))
        .await;
    // In protobuf, a scheduled pod with one container that requests 2 CPUs.
    let field = |body: Vec<u8>, number: u8| [vec![number * 8 + 2, body.len().try_into().unwrap()], body].concat();
    let container = [2, 8, 2]
        .into_iter()
        .fold(b"\x0a\x03cpu\x12\x03\x0a\x012".to_vec(), field);
    let pod = field(field([container, field(b"node".to_vec(), 10)].concat(), 2), 2);
    let request = Some(pb::request_op::Request::RequestPut(pb::PutRequest {
        key: "/registry/pods/default/web".into(),
        value: [b"k8s\0".to_vec(), pod].concat().into(),
        ..Default::default()
    }));
    let txn = pb::TxnRequest {
        success: vec![pb::RequestOp { request }],
        ..Default::default()
    };
    sides.region.ctx.tenants.txn(&Access::tenant("dev"), txn).await.unwrap();
    sides.meter_region(200).await;
    assert_eq!(quantity(&sides.bill(300).await.total, Cpu), 100 * 2000);
}
