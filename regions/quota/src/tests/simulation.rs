//! Random interleavings of the steps of writes and counts on several servers. Any step may be delayed or lost.

use super::{NAMESPACE, World, pod, pod_key, put_pod};
use crate::count::{Count, count, read};
use crate::store::Write;
use crate::{QuotaStore, Subject};
use futures::FutureExt;
use futures::future::BoxFuture;
use hanse_api::Timestamp;
use hanse_api::quantity::Quantity;
use hanse_base::clock::Clock;
use hanse_base::rng::{Rng, SeededRng};
use hanse_state::{Access, StoreError, pb};
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const TENANTS: [(&str, &str); 3] = [("a", "ann"), ("b", "ann"), ("c", "bob")];
const CPU: &str = "requests.cpu";

/// A clock on which pauses end at once, and timeouts never do.
#[derive(Default)]
struct NoPauses(AtomicU64);

impl Clock for NoPauses {
    fn wall(&self) -> Timestamp {
        Timestamp::default()
    }

    fn mono(&self) -> Duration {
        Duration::from_secs(self.0.fetch_add(1, Ordering::Relaxed))
    }

    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()> {
        match duration == crate::reserve::RESERVE_TIMEOUT {
            true => futures::future::pending().boxed(),
            false => futures::future::ready(()).boxed(),
        }
    }
}

/// A write that was admitted and has not reached the store yet.
type Admitted = (Access, Vec<pb::Compare>, pb::TxnRequest);

/// Decides about creating or resizing a pod. Returns `None` if the quota rejects it.
async fn admit(world: &World, server: &QuotaStore, tenant: &str, name: &str, cpu: usize) -> Option<Admitted> {
    let access = Access::tenant(tenant);
    let old = read(world.tenants.as_ref(), &access, pod_key(name), true)
        .await
        .unwrap();
    let request = put_pod(name, pod(&cpu.to_string()), old.mod_revision);
    let subject = Subject {
        namespace: NAMESPACE.to_owned(),
        name: tenant.to_owned(),
        limited: [CPU.to_owned()].into(),
    };
    let write = Write::find(&request).remove(0);
    match server.decide(&access, &subject, &write, true).await {
        Ok(guards) => Some((access, guards, request)),
        Err(StoreError::QuotaDenied(message)) if message.contains("exceeded quota") => None,
        Err(error) => panic!("{error}"),
    }
}

/// Runs one history, and returns how often the project was full and how many admitted writes were refused later.
async fn run(seed: u64) -> (usize, usize) {
    let world = World::new(&TENANTS).await;
    world
        .set_quotas(json!({ "project": { CPU: "8" }, "user": { CPU: "6" } }))
        .await;
    let servers = [(); 3].map(|()| world.server(&[CPU], Arc::new(NoPauses::default())));
    let rng = SeededRng::new(seed);
    let pick = |count: usize| (rng.unit() * count as f64) as usize % count;
    let mut writes: Vec<Admitted> = Vec::new();
    let mut counts: Vec<Count> = Vec::new();
    let mut full = 0;
    let mut refused = 0;
    for step in 0..200 {
        let server = &servers[pick(3)];
        let tenant = TENANTS[pick(3)].0;
        let name = pick(6).to_string();
        match pick(12) {
            0..=3 => writes.extend(admit(&world, server, tenant, &name, 1 + pick(3)).await),
            4..=7 if !writes.is_empty() => {
                let (access, guards, request) = writes.swap_remove(pick(writes.len()));
                refused += usize::from(server.guarded(&access, guards, &request).await.unwrap().is_none());
            }
            8 => world.delete_pod(tenant, &name).await,
            9 => counts.push(
                count(&world.objects, world.tenants.as_ref(), NAMESPACE, tenant)
                    .await
                    .unwrap(),
            ),
            10 | 11 if !counts.is_empty() => {
                let ops = counts.swap_remove(pick(counts.len())).ops;
                world.objects.commit(ops).await.ok();
            }
            _ => {}
        }
        let of_ann = world.actual("a", CPU).await.plus(world.actual("b", CPU).await);
        let of_bob = world.actual("c", CPU).await;
        let total = of_ann.plus(of_bob);
        let charged = world.charged(CPU).await;
        let is_safe = total <= charged && total <= Quantity::whole(8) && of_ann.max(of_bob) <= Quantity::whole(6);
        assert!(
            is_safe,
            "seed {seed}, step {step}: ann {of_ann}, bob {of_bob}, charged {charged}"
        );
        full += usize::from(total == Quantity::whole(8));
    }
    (full, refused)
}

#[tokio::test]
async fn no_interleaving_of_writes_and_counts_exceeds_a_quota() {
    let mut full = 0;
    let mut refused = 0;
    for seed in 0..6 {
        let outcome = run(seed).await;
        (full, refused) = (full + outcome.0, refused + outcome.1);
    }
    assert!(full > 0 && refused > 0, "the histories are too tame: {full} {refused}");
}
