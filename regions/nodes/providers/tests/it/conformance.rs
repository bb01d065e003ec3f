//! The rules that every provider follows.
//!
//! The provider under test has the type `small`, with capacity for at least three machines, and the type `scarce`,
//! with none.

use crate::fixture::{Fixture, JOIN_TOKEN, request, uid};
use async_trait::async_trait;
use bytes::Bytes;
use futures::future::join;
use hanse_base::BoxError;
use hanse_k8s::{ClusterApi, Recipient};
use hanse_providers::{MemoryRecords, NodeProvider, ProviderDeps, ProviderError, Record, Records, build};
use hanse_tunnel::Body;
use http::{Request, Response};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio_util::sync::CancellationToken;

/// Maximum number of points at which one call can be interrupted.
const MAX_STEPS: usize = 40;

/// What really exists, as seen without the provider.
#[async_trait]
pub trait Infrastructure: Sync {
    /// Returns the number of machines.
    async fn machines(&self) -> usize;
    /// Returns the number of objects that accompany machines, such as Secrets.
    async fn other_objects(&self) -> usize {
        0
    }
}

pub async fn check(fixture: &Fixture, infrastructure: &dyn Infrastructure) {
    let suite = Suite {
        fixture,
        infrastructure,
    };
    suite.calls_are_idempotent().await;
    suite.concurrent_claims_get_their_own_machines().await;
    suite.missing_capacity_is_reported().await;
    suite.unknown_type_is_invalid().await;
    suite.cancelled_call_changes_nothing().await;
    suite.other_provider_neither_lists_nor_deletes_a_machine().await;
    suite.delete_needs_no_node_type().await;
    suite.interrupted_create_neither_duplicates_nor_leaks(true).await;
    suite.interrupted_create_neither_duplicates_nor_leaks(false).await;
    suite.interrupted_delete_is_completed().await;
    assert!(!fixture.log.text().is_empty());
    assert!(!fixture.log.text().contains(JOIN_TOKEN));
}

/// Checks the power control of a type that has it. `is_on` looks at the only machine, without the provider.
pub async fn check_power(fixture: &Fixture, node_type: &str, is_on: impl AsyncFn() -> bool) {
    let request = request(node_type);
    let operation = fixture.log.operation();
    let power = async |on| fixture.provider().power(uid(&request), on, &operation).await;
    fixture.create(&request).await.unwrap();
    for on in [false, false, true, true, false] {
        power(on).await.unwrap();
        assert_eq!(is_on().await, on);
        assert_eq!(fixture.list().await.len(), 1, "a machine that is off is not lost");
    }
    fixture.delete(&request).await.unwrap();
    assert!(power(true).await.is_err() && fixture.list().await.is_empty());
}

struct Suite<'a> {
    fixture: &'a Fixture,
    infrastructure: &'a dyn Infrastructure,
}

impl Suite<'_> {
    async fn assert_empty(&self, context: &str) {
        assert_eq!(self.infrastructure.machines().await, 0, "{context}");
        assert_eq!(self.infrastructure.other_objects().await, 0, "{context}");
        assert!(self.fixture.list().await.is_empty(), "{context}");
        let records = self.fixture.deps.records.list("").await.unwrap();
        assert!(records.is_empty(), "{context}: {:?}", records.keys());
    }

    /// Checks that the sweep would find whatever exists.
    async fn assert_listed(&self, context: &str) {
        let remains = self.infrastructure.machines().await + self.infrastructure.other_objects().await;
        assert!(remains == 0 || self.fixture.list().await.len() == 1, "{context}");
    }

    async fn calls_are_idempotent(&self) {
        let fixture = self.fixture;
        let request = request("small");
        fixture.delete(&request).await.unwrap();
        let machine = fixture.create(&request).await.unwrap();
        assert_eq!(machine.claim_uid, uid(&request));
        assert!(!machine.provider_id.is_empty());
        assert_eq!(fixture.create(&request).await.unwrap(), machine);
        assert_eq!(fixture.list().await, [machine]);
        assert_eq!(self.infrastructure.machines().await, 1);
        fixture.delete(&request).await.unwrap();
        self.assert_empty("after a delete").await;
        fixture.delete(&request).await.unwrap();
    }

    async fn concurrent_claims_get_their_own_machines(&self) {
        let fixture = self.fixture;
        let first = request("small");
        let second = request("small");
        let (released, kept) = join(fixture.create(&first), fixture.create(&second)).await;
        let kept = kept.unwrap();
        assert_ne!(released.unwrap().provider_id, kept.provider_id);
        assert_eq!(self.infrastructure.machines().await, 2);
        fixture.delete(&first).await.unwrap();
        assert_eq!(fixture.list().await, [kept]);
        assert_eq!(self.infrastructure.machines().await, 1);
        fixture.delete(&second).await.unwrap();
    }

    async fn missing_capacity_is_reported(&self) {
        let request = request("scarce");
        let result = self.fixture.create(&request).await;
        assert!(matches!(result, Err(ProviderError::NoCapacity(_))), "{result:?}");
        self.fixture.delete(&request).await.unwrap();
        self.assert_empty("without capacity").await;
    }

    async fn unknown_type_is_invalid(&self) {
        let result = self.fixture.create(&request("unknown")).await;
        assert!(matches!(result, Err(ProviderError::Invalid(_))), "{result:?}");
        self.assert_empty("with an unknown type").await;
    }

    async fn cancelled_call_changes_nothing(&self) {
        let provider = self.fixture.provider();
        let cancelled = self.fixture.log.operation();
        let request = request("small");
        cancelled.cancel.cancel();
        assert_eq!(
            provider.create(&request, &cancelled).await,
            Err(ProviderError::Cancelled)
        );
        self.assert_empty("after a cancellation").await;
        self.fixture.create(&request).await.unwrap();
        assert_eq!(
            provider.delete(uid(&request), &cancelled).await,
            Err(ProviderError::Cancelled)
        );
        assert_eq!(self.infrastructure.machines().await, 1);
        self.fixture.delete(&request).await.unwrap();
    }

    async fn other_provider_neither_lists_nor_deletes_a_machine(&self) {
        let request = request("small");
        self.fixture.create(&request).await.unwrap();
        let mut object = self.fixture.object.clone();
        let mut deps = self.fixture.deps.clone();
        object.metadata.uid = "other".to_owned();
        deps.records = Arc::new(MemoryRecords::default());
        let other = build(&object, deps).unwrap();
        assert!(other.list().await.unwrap().is_empty());
        other
            .delete(uid(&request), &self.fixture.log.operation())
            .await
            .unwrap();
        assert_eq!(self.infrastructure.machines().await, 1);
        self.fixture.delete(&request).await.unwrap();
    }

    async fn delete_needs_no_node_type(&self) {
        let request = request("small");
        self.fixture.create(&request).await.unwrap();
        let mut object = serde_json::to_value(&self.fixture.object).unwrap();
        for kind in object["spec"].as_object_mut().unwrap().values_mut() {
            kind.as_object_mut().unwrap().retain(|field, _| field == "clusterRef");
        }
        let emptied = build(&serde_json::from_value(object).unwrap(), self.fixture.deps.clone()).unwrap();
        emptied
            .delete(uid(&request), &self.fixture.log.operation())
            .await
            .unwrap();
        self.assert_empty("without node types").await;
    }

    async fn interrupted_create_neither_duplicates_nor_leaks(&self, is_repeated: bool) {
        for step in 0..MAX_STEPS {
            let request = request("small");
            let context = format!("create, interrupted at step {step}");
            let (provider, crashed) = self.crashing_at(step);
            let operation = self.fixture.log.operation();
            let result = crashed.run_until_cancelled(provider.create(&request, &operation)).await;
            self.assert_listed(&context).await;
            if is_repeated {
                self.fixture.create(&request).await.expect(&context);
                assert_eq!(self.infrastructure.machines().await, 1, "{context}");
            }
            self.fixture.delete(&request).await.expect(&context);
            self.assert_empty(&context).await;
            if let Some(result) = result {
                return assert!(result.is_ok() && step > 0, "{context}: {result:?}");
            }
        }
        panic!("create has too many steps");
    }

    async fn interrupted_delete_is_completed(&self) {
        for step in 0..MAX_STEPS {
            let request = request("small");
            let context = format!("delete, interrupted at step {step}");
            self.fixture.create(&request).await.expect(&context);
            let (provider, crashed) = self.crashing_at(step);
            let operation = self.fixture.log.operation();
            let result = crashed
                .run_until_cancelled(provider.delete(uid(&request), &operation))
                .await;
            self.assert_listed(&context).await;
            self.fixture.delete(&request).await.expect(&context);
            self.assert_empty(&context).await;
            if let Some(result) = result {
                return assert!(result.is_ok() && step > 0, "{context}: {result:?}");
            }
        }
        panic!("delete has too many steps");
    }

    /// Returns a provider that hangs at a step, and a token that is cancelled then. Dropping its call is a crash.
    fn crashing_at(&self, step: usize) -> (Arc<dyn NodeProvider>, CancellationToken) {
        let mut deps = self.fixture.deps.clone();
        let crashing = Arc::new(Crashing {
            inner: deps.clone(),
            step,
            steps: AtomicUsize::new(0),
            crashed: CancellationToken::new(),
        });
        deps.records = crashing.clone();
        deps.clusters = crashing.clone();
        (build(&self.fixture.object, deps).unwrap(), crashing.crashed.clone())
    }
}

/// Storage and clusters with a step before and after each write.
struct Crashing {
    inner: ProviderDeps,
    step: usize,
    steps: AtomicUsize,
    crashed: CancellationToken,
}

impl Crashing {
    async fn step(&self) {
        if self.steps.fetch_add(1, Ordering::Relaxed) >= self.step {
            self.crashed.cancel();
            std::future::pending::<()>().await;
        }
    }
}

#[async_trait]
impl Records for Crashing {
    async fn get(&self, key: &str) -> Result<Option<Record>, ProviderError> {
        self.inner.records.get(key).await
    }

    async fn put(&self, key: &str, value: Vec<u8>, expected: Option<i64>) -> Result<i64, ProviderError> {
        self.step().await;
        let result = self.inner.records.put(key, value, expected).await;
        self.step().await;
        result
    }

    async fn delete(&self, key: &str) -> Result<(), ProviderError> {
        self.step().await;
        let result = self.inner.records.delete(key).await;
        self.step().await;
        result
    }

    async fn list(&self, prefix: &str) -> Result<BTreeMap<String, Record>, ProviderError> {
        self.inner.records.list(prefix).await
    }
}

#[async_trait]
impl ClusterApi for Crashing {
    async fn send(&self, to: &Recipient, request: Request<Bytes>) -> Result<Response<Body>, BoxError> {
        let method = request.method().clone();
        if method != "GET" {
            self.step().await;
        }
        let result = self.inner.clusters.send(to, request).await;
        if method != "GET" {
            self.step().await;
        }
        result
    }
}
