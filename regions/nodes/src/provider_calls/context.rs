//! What the calls to providers share: [`Shared`] on one server, and [`Tenure`] under one of its leases.

use std::collections::BTreeMap;
use std::sync::Arc;

use hanse_api::kinds::{NODE_PROVIDERS, PLATFORM_NAMESPACE, SHARED_SECRETS};
use hanse_controller::{ObjectRef, SharedCache, StepCtx};
use hanse_providers::{NodeProvider, ProviderDeps, ProviderError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::attempt::Verb;
use super::records::StoredRecords;
use super::slots::{Slot, Slots};
use crate::cache::NodesCache;
use crate::deps::NodesDeps;
use crate::metrics::Metrics;

/// The state of one server.
pub(crate) struct Shared {
    pub(crate) deps: NodesDeps,
    pub(crate) cache: Arc<SharedCache<NodesCache>>,
    pub(crate) metrics: Metrics,
    slots: Slots,
    /// Each call for a tenant cluster holds a clone of its entry.
    calls: Mutex<BTreeMap<ObjectRef, Arc<()>>>,
}

impl Shared {
    pub(crate) fn new(deps: NodesDeps, cache: Arc<SharedCache<NodesCache>>) -> Self {
        Self {
            deps,
            cache,
            metrics: Metrics::default(),
            slots: Slots::default(),
            calls: Mutex::default(),
        }
    }

    /// Counts a call for `tenant` until the result is dropped.
    pub(crate) fn track_call(&self, tenant: ObjectRef) -> Arc<()> {
        let mut calls = self.calls.lock();
        calls.retain(|_, entry| Arc::strong_count(entry) > 1);
        Arc::clone(calls.entry(tenant).or_default())
    }

    pub(crate) fn has_calls(&self, tenant: &ObjectRef) -> bool {
        self.calls
            .lock()
            .get(tenant)
            .is_some_and(|entry| Arc::strong_count(entry) > 1)
    }

    /// Waits until a call for the project in `namespace` may start.
    pub(crate) async fn slot(&self, provider: &str, verb: Verb, namespace: &str) -> Slot {
        let is_terraform = self.cache.read(|cache| {
            let cached = cache.providers.get_by_name(provider);
            cached.is_some_and(|cached| cached.object.spec.terraform.is_some())
        });
        self.slots.acquire(provider, is_terraform, verb, namespace).await
    }
}

/// The period for which this server holds one lease.
pub(crate) struct Tenure {
    pub(crate) shared: Arc<Shared>,
    pub(crate) ctx: StepCtx,
    /// Cancelled when the lease ends.
    pub(crate) cancel: CancellationToken,
    /// Counts the calls in progress. At shutdown, the lease is kept until they have saved their state.
    pub(crate) running: Arc<watch::Sender<usize>>,
}

impl Tenure {
    /// Returns a provider with its current settings and credentials. Its writes are fenced by this lease.
    pub(crate) async fn provider(&self, name: &str) -> Result<Arc<dyn NodeProvider>, ProviderError> {
        let deps = &self.shared.deps;
        let cached = (self.shared.cache).read(|cache| cache.providers.get_by_name(name).cloned());
        let object = cached.map(|cached| cached.object).ok_or_else(|| {
            ProviderError::Invalid(format!(
                "{} {name} does not exist; create it again",
                NODE_PROVIDERS.kind
            ))
        })?;

        let secret = object.spec.terraform.as_ref().map_or("", |t| &t.credentials_secret);
        let mut credentials = BTreeMap::new();
        if !secret.is_empty() {
            let data = deps.secrets.read(&SHARED_SECRETS, PLATFORM_NAMESPACE, secret).await;
            let data = data.map_err(|status| ProviderError::Failed(status.message))?;
            let missing = "the SharedSecret in spec.terraform.credentialsSecret does not exist; create it";
            credentials = data.ok_or_else(|| ProviderError::Invalid(missing.to_owned()))?;
        }

        let provider_deps = ProviderDeps {
            records: Arc::new(StoredRecords::new(self.ctx.clone(), name)),
            clusters: Arc::clone(&deps.clusters),
            credentials,
            tofu: Arc::clone(&deps.tofu),
            clock: Arc::clone(&self.ctx.clock),
            rng: Arc::clone(&self.ctx.rng),
        };
        (deps.build)(&object, provider_deps)
    }
}
