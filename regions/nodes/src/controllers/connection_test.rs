//! The `node_provider_test` controller: runs the connection tests that administrators request.
//!
//! A request has a number, and stays open until its result is in the status. The next coordinator therefore repeats
//! a test that was interrupted.

use std::sync::Arc;

use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::nodes::NodeProvider;
use hanse_api::nodes::provider::{ProviderTest, TEST_TIMEOUT, requested_test};
use hanse_base::clock::timeout;
use hanse_controller::{COMMIT_TIMEOUT, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_providers::{ConnectionTest, ProviderError};

use crate::cache::{Change, NodesCache};
use crate::provider_calls::context::Tenure;
use crate::transaction::{self, Write};

/// Reconciler of test requests. Its keys are the names of providers.
pub(crate) struct Tester(pub(crate) Arc<Tenure>);

/// One test.
#[derive(Debug)]
pub(crate) struct Step {
    provider: Arc<NodeProvider>,
    request: u64,
}

#[async_trait]
impl Reconciler for Tester {
    type Cache = NodesCache;
    type Key = String;
    type Step = Step;

    const NAME: &'static str = "node_provider_test";
    /// Tests share the server's OpenTofu runs with claims.
    const CONCURRENCY: usize = 2;

    fn affected_keys(&self, cache: &NodesCache, change: &Change) -> Vec<String> {
        match change {
            Change::Provider(name) => vec![name.clone()],
            Change::All => self.keys(cache),
            _ => Vec::new(),
        }
    }

    fn keys(&self, cache: &NodesCache) -> Vec<String> {
        cache.providers.iter().map(|(key, _)| key.name.clone()).collect()
    }

    fn plan(&self, cache: &NodesCache, name: &String, _: Timestamp) -> Plan<Step> {
        let step = cache.providers.get_by_name(name).and_then(|cached| {
            let provider = Arc::clone(&cached.object);
            let request = provider.status.requested_test;
            let is_open = request > 0 && requested_test(&provider).is_none();
            is_open.then_some(Step { provider, request })
        });
        step.map_or_else(Plan::converged, |step| Plan::one("a test was requested", step))
    }

    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let Some(result) = self.0.cancel.run_until_cancelled(self.run(ctx, step)).await else {
            return Ok(StepOutcome::Converged);
        };

        // The provider may have changed, or been replaced, during the test.
        let tested = &step.provider.metadata;
        let providers = ctx.objects.api::<NodeProvider>();
        let stored = timeout(ctx.clock.as_ref(), COMMIT_TIMEOUT, providers.get_opt(&tested.name)).await;
        let stored = stored.map_err(|_| StepError::Timeout("reading a node provider"))??;
        let Some(mut stored) = stored.filter(|stored| stored.metadata.uid == tested.uid) else {
            return Ok(StepOutcome::Converged);
        };

        stored.status.last_test = Some(result);
        transaction::commit(ctx, &[Write::put(&stored.object, Some(stored.revision))]).await
    }
}

impl Tester {
    async fn run(&self, ctx: &StepCtx, Step { provider, request }: &Step) -> ProviderTest {
        let mut test = ConnectionTest::new(provider.name(), ctx.rng.uuid());
        let testing = async { self.0.provider(provider.name()).await?.test(&mut test).await };
        let result = timeout(ctx.clock.as_ref(), TEST_TIMEOUT, testing).await;
        let result = result.unwrap_or_else(|_| {
            Err(ProviderError::Failed(format!(
                "the test did not end within {} minutes; check the servers' network access",
                TEST_TIMEOUT.as_secs() / 60
            )))
        });
        ProviderTest {
            request: *request,
            observed_generation: provider.metadata.generation,
            time: ctx.clock.wall(),
            ..test.finish(result)
        }
    }
}
