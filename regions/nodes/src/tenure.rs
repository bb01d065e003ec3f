//! What the node controllers of one server share, and what those of one lease share.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use hanse_api::kinds::{KindName, NODE_PROVIDERS, PLATFORM_NAMESPACE, SHARED_SECRETS};
use hanse_api::status::ApiResult;
use hanse_base::supervisor::Supervisor;
use hanse_controller::{ObjectRef, SharedCache, StepCtx};
use hanse_k8s::ClusterApi;
use hanse_providers::{NodeProvider, ProviderDeps, ProviderError, Tofu};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::cache::NodesCache;
use crate::calls::Verb;
use crate::credentials::Issuer;
use crate::metrics::Metrics;
use crate::records::StoredRecords;

/// Maximum number of OpenTofu runs of one provider that create something on one server, and of those that delete
/// something. Further calls wait. It is below the limit of [`Tofu`], so that creations leave some runs to releases.
const MAX_TERRAFORM_CALLS: usize = 12;
/// The same limit for the other providers, whose calls mostly wait.
const MAX_CALLS: usize = 256;

/// The secrets of the installation and of its projects.
#[async_trait]
pub trait Secrets: Send + Sync {
    /// Returns the decoded data of a SharedSecret or ProjectSecret, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns a message without any of the data if the secret cannot be read.
    async fn read(&self, kind: &KindName, namespace: &str, name: &str) -> ApiResult<Option<BTreeMap<String, String>>>;
}

/// A function with the signature of [`hanse_providers::build`].
pub type BuildProvider =
    dyn Fn(&hanse_api::nodes::NodeProvider, ProviderDeps) -> Result<Arc<dyn NodeProvider>, ProviderError> + Send + Sync;

/// Dependencies of [`Nodes`](crate::Nodes).
#[derive(Clone)]
pub struct NodesDeps {
    /// Issues the join tokens of real nodes.
    pub issuer: Issuer,
    /// Holds the credentials of providers, and the user data of standalone machines.
    pub secrets: Arc<dyn Secrets>,
    /// The Kubernetes API of connected clusters.
    pub clusters: Arc<dyn ClusterApi>,
    /// This server's OpenTofu installation.
    pub tofu: Arc<Tofu>,
    /// Returns the provider that an object describes.
    pub build: Arc<BuildProvider>,
    /// Runs the calls to providers.
    pub supervisor: Supervisor,
}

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

    /// Waits until a call may start. One project gets at most half of a provider's slots, and releases have their own,
    /// so that a module that hangs blocks neither other projects nor the release of machines.
    pub(crate) async fn slot(&self, provider: &str, verb: Verb, namespace: &str) -> [Option<OwnedSemaphorePermit>; 2] {
        let is_terraform = self.cache.read(|cache| {
            let cached = cache.providers.get_by_name(provider);
            cached.is_some_and(|cached| cached.object.spec.terraform.is_some())
        });
        self.slots.acquire(provider, is_terraform, verb, namespace).await
    }
}

/// The limits on calls that are in use, by name.
#[derive(Default)]
struct Slots(Mutex<BTreeMap<String, Arc<Semaphore>>>);

impl Slots {
    async fn acquire(
        &self,
        provider: &str,
        is_terraform: bool,
        verb: Verb,
        namespace: &str,
    ) -> [Option<OwnedSemaphorePermit>; 2] {
        let limit = if is_terraform { MAX_TERRAFORM_CALLS } else { MAX_CALLS };
        let verb = if verb == Verb::Delete { verb } else { Verb::Create };
        // All OpenTofu providers share the server's runs, so a project has one share for all of them.
        let pool = if is_terraform { "OpenTofu" } else { provider };
        let of_project = self.semaphore(format!("{pool}/{verb:?}/{namespace}"), limit / 2);
        let of_provider = self.semaphore(format!("{provider}/{verb:?}"), limit);
        // Acquiring fails only if a semaphore is closed, and these never are.
        let first = of_project.acquire_owned().await.ok();
        [first, of_provider.acquire_owned().await.ok()]
    }

    fn semaphore(&self, name: String, permits: usize) -> Arc<Semaphore> {
        let mut slots = self.0.lock();
        slots.retain(|_, semaphore| Arc::strong_count(semaphore) > 1);
        Arc::clone(slots.entry(name).or_insert_with(|| Arc::new(Semaphore::new(permits))))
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[test]
    fn project_has_one_share_of_the_runs_of_all_opentofu_providers() {
        let slots = Slots::default();
        let take = |provider: &str, verb, project: &str| slots.acquire(provider, true, verb, project).now_or_never();
        let held: Vec<_> = (0..16)
            .filter_map(|n| take(&n.to_string(), Verb::Create, "a"))
            .collect();
        assert_eq!(held.len(), MAX_TERRAFORM_CALLS / 2);
        assert!(take("0", Verb::Create, "b").is_some() && take("0", Verb::Delete, "a").is_some());
    }
}
