//! Runs the `garbage_collector` and `expiry` controllers beside the fixture's gateway, as a server does.

use async_trait::async_trait;
use hanse_api::ownership::{Propagation, ServedKind};
use hanse_api::status::ApiResult;
use hanse_base::supervisor::Supervisor;
use hanse_controller::lease::{LeaseWriter, ObservedLease};
use hanse_controller::{Fence, Manager, NoCache, Scope, StepCtx};
use hanse_gateway::{Gateway, GatewayDeps, served_kinds};
use hanse_regions::{ApiServer, Expiry, GarbageCollector};
use hanse_state::objects::{ObjectKey, Op};
use std::sync::Arc;

struct LocalApiServer(Gateway);

#[async_trait]
impl ApiServer for LocalApiServer {
    fn kinds(&self) -> Vec<ServedKind> {
        served_kinds()
    }

    async fn prepare_delete(&self, key: &ObjectKey, revision: Option<i64>, policy: Propagation) -> ApiResult<Vec<Op>> {
        self.0.prepare_delete(key, revision, policy).await
    }
}

/// Acquires the fleet lease, and returns the context for steps under it.
///
/// The lease is never renewed. No other server competes for it, and renewals would change the store's revision while
/// tests compare it.
pub async fn acquire_fleet_lease(deps: &GatewayDeps) -> StepCtx {
    let writer = LeaseWriter {
        objects: deps.objects.clone(),
        clock: deps.clock.clone(),
        rng: deps.rng.clone(),
        server: "eu-1".into(),
    };
    let scope = Scope::Fleet;
    // A commit can time out on a loaded machine, so the token is read back from the store.
    let token = loop {
        writer.acquire(&scope, &ObservedLease::default()).await.ok();
        if let Some(lease) = deps.objects.get(&scope.lease_key()).await.unwrap() {
            break lease.revision;
        }
    };
    StepCtx {
        objects: deps.objects.clone(),
        tenants: hanse_state::LocalKeySpaces::shared(deps.objects.store().clone()),
        sealer: deps.sealer.clone(),
        fence: Fence { scope, token },
        clock: deps.clock.clone(),
        rng: deps.rng.clone(),
    }
}

/// Starts both controllers. They stop when `supervisor` shuts down.
pub fn start(gateway: &Gateway, ctx: StepCtx, supervisor: &Supervisor) {
    let mut manager = Manager::default();
    GarbageCollector::new(Arc::new(LocalApiServer(gateway.clone()))).register(&mut manager);
    let no_cache = manager.cache(NoCache);
    manager.on_fleet_lease(move |tenure| tenure.run(&no_cache, Expiry));
    manager.start_with_lease(ctx, supervisor);
}
