//! Tests of the controller and of reports over a real store. `properties` tests the pure core.

mod properties;
mod regional;
mod scenarios;

use crate::calendar::{seconds, timestamp};
use crate::controller::WATERMARK_DELAY;
use crate::storage::put;
use crate::{ReportQuery, UsageController, UsageMetrics, Visibility, report};
use hanse_api::kinds::{KindName, PROJECTS, REGION_LEASES};
use hanse_api::services::cost::{CostGrouping, CostReport, MeteredResource, Usage};
use hanse_base::clock::testing::ManualClock;
use hanse_base::clock::{Clock, SystemClock};
use hanse_base::rng::SystemRng;
use hanse_base::supervisor::Supervisor;
use hanse_controller::{Fence, Reconciler, Scope, StepCtx};
use hanse_crypto::seal::Sealer;
use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
use hanse_state::objects::{ObjectKey, Objects, Op};
use hanse_state::{GroupId, LocalStore, LocalStoreDeps, Store};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// 2026-01-01T00:00:00Z.
const START: i64 = 1_767_225_600;

fn condition(kind: &str, at: i64) -> Value {
    json!({ "type": kind, "status": "True", "lastTransitionTime": timestamp(at) })
}

/// Returns a tenant cluster whose UID is its name.
fn tenant(name: &str, placed: i64) -> Value {
    json!({
        "metadata": { "name": name, "uid": name }, "spec": { "owner": { "user": "ann" } },
        "status": { "conditions": [condition("Scheduled", placed)] },
    })
}

/// Returns a claim of the tenant cluster `dev`, with 8 GPUs at 36 per hour.
fn claim(launched: i64) -> Value {
    let allocation = json!({ "nodeType": "dc.big", "cost": 36_000, "gpuModel": "h100", "gpus": 8 });
    json!({
        "metadata": { "uid": "node" }, "spec": { "providerRef": "dc", "vClusterRef": "dev" },
        "status": { "tenantUID": "dev", "allocation": allocation, "billedSince": timestamp(launched) },
    })
}

fn quantity(usage: &Usage, resource: MeteredResource) -> u64 {
    let items = usage.items.iter().filter(|item| item.resource == resource);
    items.map(|item| item.quantity).sum()
}

fn coordinator() -> UsageController {
    UsageController::new(UsageMetrics::default(), None)
}

/// The project `lab`, in an installation that has been metered since [`START`].
struct World {
    ctx: StepCtx,
    clock: ManualClock,
    _supervisor: Supervisor,
}

impl World {
    async fn new() -> Self {
        let supervisor = Supervisor::default();
        let rng = SystemRng::shared();
        let clock = ManualClock::new(timestamp(START));
        let open = |group: GroupId| -> Arc<dyn Store> {
            let deps = LocalStoreDeps {
                writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
                clock: SystemClock::shared(),
                rng: SystemRng::shared(),
                supervisor: supervisor.clone(),
            };
            LocalStore::open(group, deps).unwrap()
        };
        let ctx = StepCtx {
            objects: Objects::new(open(GroupId::MANAGEMENT)),
            tenants: hanse_state::LocalKeySpaces::shared(open(GroupId::TENANTS)),
            sealer: Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap(),
            // This token is valid until the lease is first written.
            fence: Fence {
                scope: Scope::Fleet,
                token: 0,
            },
            clock: Arc::new(clock.clone()),
            rng,
        };
        let world = Self {
            ctx,
            clock,
            _supervisor: supervisor,
        };
        world
            .set(PROJECTS, "lab", &json!({ "metadata": { "uid": "first" } }))
            .await;
        world.meter().await;
        world
    }

    /// Writes an object, or deletes it if `value` is null.
    async fn set(&self, kind: KindName, name: &str, value: &Value) {
        let key = ObjectKey::new(&kind, if kind.namespaced { "p-lab" } else { "" }, name);
        let revision = self.ctx.objects.get(&key).await.unwrap().map(|stored| stored.revision);
        let op = match revision.filter(|_| value.is_null()) {
            Some(expected) => Op::Delete { key, expected },
            None => put(key, value, revision).unwrap(),
        };
        self.ctx.objects.commit(vec![op]).await.unwrap();
    }

    /// Sets the time to `offset` seconds after the start, and renews a lease.
    async fn go_to(&self, offset: i64) {
        let step = (START + offset - seconds(self.clock.wall())).try_into().unwrap();
        self.clock.advance(Duration::from_secs(step));
        let renewal = json!({ "metadata": { "creationTimestamp": self.clock.wall() } });
        self.set(REGION_LEASES, "eu.renewal", &renewal).await;
    }

    /// Runs one pass of a new coordinator.
    async fn meter(&self) {
        coordinator().step(&self.ctx, &()).await.unwrap();
    }

    /// Meters up to `offset`, and returns all usage.
    async fn bill(&self, offset: i64) -> CostReport {
        self.go_to(offset + WATERMARK_DELAY).await;
        self.meter().await;
        self.report(&Visibility::All).await
    }

    async fn report(&self, visibility: &Visibility) -> CostReport {
        let query = ReportQuery::parse(CostGrouping::Tenant, [("start", "2026-01-01T00:00:00Z")]).unwrap();
        report(&self.ctx.objects, &query, visibility, self.clock.wall())
            .await
            .unwrap()
    }
}

#[tokio::test]
async fn tenants_of_an_unreachable_group_give_up_their_turn_unread() {
    let world = World::new().await;
    let key = hanse_controller::ObjectRef::new("p-lab", "dev");
    let failures = hanse_telemetry::metrics::counter("failures", "Failures.");
    for (group, is_read) in [(1, true), (9, false)] {
        let due = vec![(&key, "dev", hanse_quota::PodRequests::default()); 2];
        let sampled = crate::sampler::sample_group(&world.ctx, Some(group), due, &failures).await;
        assert_eq!(Vec::from_iter(sampled.iter().map(|sample| sample.1)), [is_read; 2]);
    }
    assert_eq!(failures.get(), 2);
}
