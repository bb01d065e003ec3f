//! Tests of the stored form of intents, with a real store.

use hanse_api::Conditions;
use hanse_api::kinds::{INTENT_RECORDS, INTENTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::clock::testing::PauseFreeClock;
use hanse_base::rng::SystemRng;
use hanse_controller::{Cache, Delta, Fence, ObjectRef, Reconciler, Scope, StepCtx, StepError, StepOutcome};
use hanse_crypto::seal::Sealer;
use hanse_state::objects::{ObjectKey, Objects, Op, Page, StoredObject};
use serde_json::json;

use super::intents::IntentCompiler;
use crate::tenants::lifecycle::{Step, TenantLifecycle};
use crate::testing::{Fixture, START, stores, tenant_ref, vci};

/// The cluster `eu`, whose intent is in a store.
struct Host {
    fixture: Fixture,
    ctx: StepCtx,
}

impl Host {
    async fn new() -> Self {
        let clock = PauseFreeClock::shared();
        let rng = SystemRng::shared();
        let (management, tenants) = stores(&clock, &rng);
        let ctx = StepCtx {
            objects: Objects::new(management),
            tenants: hanse_state::LocalKeySpaces::shared(tenants),
            sealer: Sealer::from_key(&Sealer::generate(rng.as_ref())).unwrap(),
            fence: Fence {
                scope: Scope::Region("eu".into()),
                token: 0,
            },
            clock,
            rng,
        };
        Self {
            fixture: Fixture::new(),
            ctx,
        }
    }

    fn add(&mut self, tenant: &VirtualClusterInstance) {
        self.fixture.tenant(tenant).store(&tenant.metadata.name, "eu");
    }

    /// Runs the controller's step, if it plans one.
    async fn step(&self) -> Option<Result<StepOutcome, StepError>> {
        let compiler = IntentCompiler {
            scope: self.ctx.fence.scope.clone(),
        };
        let planned = compiler
            .plan(&self.fixture.cache, &"eu".to_owned(), START)
            .steps
            .pop()?;
        Some(compiler.step(&self.ctx, &planned.step).await)
    }

    /// Copies the stored objects of a kind to the cache, and returns them.
    async fn load(&mut self, kind: hanse_api::kinds::KindName) -> Vec<StoredObject> {
        let items = self.ctx.objects.list(&kind, None, Page::default()).await.unwrap().items;
        for item in &items {
            let key = ObjectRef::new(&item.namespace, &item.name);
            self.fixture
                .cache
                .apply(&Delta::put(kind, key, item.value.clone(), item.revision));
        }
        items
    }

    /// Writes the intent, and returns its records.
    async fn settle(&mut self) -> Vec<StoredObject> {
        self.step().await.unwrap().unwrap();
        let records = self.load(INTENT_RECORDS).await;
        self.load(INTENTS).await;
        assert!(self.step().await.is_none());
        records
    }

    /// Returns the names of the tenants that the agent is told to run.
    fn listed(&self) -> Option<Vec<&str>> {
        let tenants = &self.fixture.cache.intents.get_by_name("eu")?.object.spec.tenants;
        Some(tenants.iter().map(|tenant| tenant.name.as_str()).collect())
    }

    fn synced_reason(&self, name: &str) -> String {
        let lifecycle = TenantLifecycle {
            scope: self.ctx.fence.scope.clone(),
            metrics: Default::default(),
        };
        let planned = lifecycle
            .plan(&self.fixture.cache, &tenant_ref(name), START)
            .steps
            .pop();
        let Some(Step::UpdateStatus { tenant, .. }) = planned.map(|planned| planned.step) else {
            panic!("expected a status");
        };
        tenant
            .status
            .conditions
            .find(crate::tenants::conditions::SYNCED)
            .unwrap()
            .reason
            .clone()
    }
}

fn with_long_roles(name: &str, count: usize) -> VirtualClusterInstance {
    let rules = (0..count).map(|n| json!({ "users": ["u"], "clusterRole": format!("{n:03}{}", "\"".repeat(250)) }));
    let mut tenant = vci(name);
    tenant.spec.extra_access_rules = serde_json::from_value(rules.collect()).unwrap();
    tenant
}

#[tokio::test]
async fn large_tenants_do_not_hold_up_the_others() {
    let mut host = Host::new().await;
    for n in 0..110 {
        host.add(&with_long_roles(&format!("large-{n}"), 30));
    }
    host.add(&with_long_roles("oversized", 64));
    let before = host.settle().await;
    assert!(before.iter().map(|record| record.value.len()).sum::<usize>() > 1536 << 10);
    host.add(&vci("other"));
    let after = host.settle().await;
    assert_eq!(after.iter().filter(|record| !before.contains(record)).count(), 1);
    assert_eq!(host.synced_reason("other"), "UpToDate");
    assert_eq!(host.synced_reason("large-0"), "UpToDate");
    assert_eq!(host.synced_reason("oversized"), "ConfigurationTooLarge");
    for n in 0..110 {
        host.fixture.store(&format!("large-{n}"), "us");
    }
    assert_eq!(host.settle().await.len(), 2, "unused records are deleted");
}

#[tokio::test]
async fn previous_intent_stays_in_effect_until_all_records_are_cached() {
    let mut host = Host::new().await;
    host.add(&vci("a"));
    host.settle().await;
    host.add(&vci("b"));
    host.step().await.unwrap().unwrap();
    assert!(matches!(host.step().await, Some(Err(StepError::Conflict(_)))));
    host.load(INTENTS).await;
    assert_eq!(host.listed().unwrap(), ["a"]);
    assert!(matches!(host.step().await, Some(Ok(StepOutcome::Converged))));
    host.load(INTENT_RECORDS).await;
    assert_eq!(host.listed().unwrap(), ["a", "b"]);
    host.add(&vci("c"));
    host.ctx.fence.token = 1;
    assert!(matches!(host.step().await, Some(Err(StepError::Fenced(_)))));
    assert_eq!(host.load(INTENT_RECORDS).await.len(), 2);
}

#[tokio::test]
async fn lost_or_damaged_record_removes_no_tenant_and_is_written_again() {
    for damage in [None, Some("{"), Some("{}")] {
        let mut host = Host::new().await;
        host.add(&vci("a"));
        let record = host.settle().await.remove(0);
        let key = ObjectKey::new(&INTENT_RECORDS, "eu", record.name);
        let expected = record.revision;
        let op = match damage {
            Some(text) => Op::Update {
                key,
                value: text.into(),
                expected,
            },
            None => Op::Delete { key, expected },
        };
        host.ctx.commit(vec![op]).await.unwrap();
        host.fixture.cache.intents = Default::default();
        host.load(INTENT_RECORDS).await;
        host.load(INTENTS).await;
        assert_eq!(host.listed(), None);
        host.fixture
            .put(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("a"), &"undecodable");
        assert!(host.step().await.is_none(), "nothing describes the tenant");
        host.fixture.cluster_with("eu", "eu", |_, status| {
            status.runtime = Some(hanse_api::fleet::intent::Runtime::Helm)
        });
        host.fixture.delete(VIRTUAL_CLUSTER_INSTANCES, &tenant_ref("a"));
        assert!(host.step().await.is_none(), "a deleted vCluster keeps its volumes");
        host.fixture.cluster("eu", "eu", true);
        host.add(&vci("a"));
        host.settle().await;
        assert_eq!(host.listed().unwrap(), ["a"]);
    }
}
