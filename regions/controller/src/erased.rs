//! The object-safe form of a [`Reconciler`] and its cache. Through it, the controller loop is compiled once for each
//! type of key, and not for each reconciler.

use std::sync::Arc;

use futures::future::BoxFuture;
use hanse_api::Timestamp;

use crate::cache::{Cache, Changes, SharedCache};
use crate::error::StepError;
use crate::reconciler::{Commit, Plan, PlannedStep, Reconciler, StepCtx, StepOutcome};

/// A step that runs when its future is awaited.
pub(crate) struct ErasedStep<'a>(pub(crate) BoxFuture<'a, Result<StepOutcome, StepError>>);

/// Computes the keys that a change affects.
pub(crate) type AffectedKeys<K> = Box<dyn FnOnce() -> Vec<K> + Send>;

/// A reconciler with its cache. Methods without a comment call that of [`Reconciler`] with the current cache.
pub(crate) trait ErasedReconciler<K>: Send + Sync {
    /// Returns [`Reconciler::NAME`].
    fn name(&self) -> &'static str;
    fn keys(&self) -> Vec<K>;
    fn scanned_objects(&self, key: &K) -> usize;
    fn plan<'a>(&'a self, ctx: &'a StepCtx, key: &K, now: Timestamp) -> Plan<ErasedStep<'a>>;
    fn on_give_up<'a>(&'a self, ctx: &'a StepCtx, key: &K, now: Timestamp, failure: &str) -> Plan<ErasedStep<'a>>;

    /// Subscribes to all future changes of the cache.
    fn subscribe(self: Arc<Self>) -> Box<dyn ErasedChanges<K>>;
    /// Returns the cache.
    fn cache(&self) -> &dyn ErasedCache;
}

/// What the controller loop asks of a [`SharedCache`].
pub(crate) trait ErasedCache: Sync {
    /// Returns true if the cache is live and allows plans.
    fn is_ready(&self) -> bool;
    /// Waits until [`Self::is_ready`] is true.
    fn ready(&self) -> BoxFuture<'_, ()>;
    /// Waits until the cache contains `commit`.
    fn synced<'a>(&'a self, commit: &'a Commit) -> BoxFuture<'a, ()>;
}

/// A subscription to the changes of a cache.
pub(crate) trait ErasedChanges<K>: Send {
    /// Waits like [`Changes::recv`]. This method is cancel safe.
    fn recv(&mut self) -> BoxFuture<'_, Option<AffectedKeys<K>>>;
}

/// Joins `reconciler` with the cache that it plans from.
pub(crate) fn erase<R: Reconciler>(
    reconciler: R,
    cache: Arc<SharedCache<R::Cache>>,
) -> Arc<dyn ErasedReconciler<R::Key>> {
    Arc::new(Adapter { reconciler, cache })
}

struct Adapter<R: Reconciler> {
    reconciler: R,
    cache: Arc<SharedCache<R::Cache>>,
}

impl<R: Reconciler> Adapter<R> {
    fn erase_steps<'a>(&'a self, ctx: &'a StepCtx, plan: Plan<R::Step>) -> Plan<ErasedStep<'a>> {
        let mut erased = Plan::converged().with_requeue(plan.requeue_at);
        for PlannedStep { reason, step } in plan.steps {
            let step = ErasedStep(Box::pin(async move { self.reconciler.step(ctx, &step).await }));
            erased = erased.then(reason, step);
        }
        erased
    }
}

impl<R: Reconciler> ErasedReconciler<R::Key> for Adapter<R> {
    fn name(&self) -> &'static str {
        R::NAME
    }

    fn keys(&self) -> Vec<R::Key> {
        self.cache.read(|cache| self.reconciler.keys(cache))
    }

    fn scanned_objects(&self, key: &R::Key) -> usize {
        self.cache.read(|cache| self.reconciler.scanned_objects(cache, key))
    }

    fn plan<'a>(&'a self, ctx: &'a StepCtx, key: &R::Key, now: Timestamp) -> Plan<ErasedStep<'a>> {
        let plan = self.cache.read(|cache| self.reconciler.plan(cache, key, now));
        self.erase_steps(ctx, plan)
    }

    fn on_give_up<'a>(&'a self, ctx: &'a StepCtx, key: &R::Key, now: Timestamp, failure: &str) -> Plan<ErasedStep<'a>> {
        let plan = self
            .cache
            .read(|cache| self.reconciler.on_give_up(cache, key, now, failure));
        self.erase_steps(ctx, plan)
    }

    fn subscribe(self: Arc<Self>) -> Box<dyn ErasedChanges<R::Key>> {
        let changes = self.cache.subscribe();
        Box::new(Subscription { adapter: self, changes })
    }

    fn cache(&self) -> &dyn ErasedCache {
        self.cache.as_ref()
    }
}

impl<C: Cache> ErasedCache for SharedCache<C> {
    fn is_ready(&self) -> bool {
        self.read(|contents| self.is_live() && contents.can_plan())
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.wait_until(|contents| self.is_live() && contents.can_plan()))
    }

    fn synced<'a>(&'a self, commit: &'a Commit) -> BoxFuture<'a, ()> {
        Box::pin(self.wait_for_writes(&commit.keys, commit.revision))
    }
}

struct Subscription<R: Reconciler> {
    adapter: Arc<Adapter<R>>,
    changes: Changes<R::Cache>,
}

impl<R: Reconciler> ErasedChanges<R::Key> for Subscription<R> {
    fn recv(&mut self) -> BoxFuture<'_, Option<AffectedKeys<R::Key>>> {
        Box::pin(async move {
            let change = self.changes.recv().await?;

            let adapter = Arc::clone(&self.adapter);
            let keys: AffectedKeys<R::Key> = Box::new(move || {
                adapter
                    .cache
                    .read(|cache| adapter.reconciler.affected_keys(cache, &change))
            });
            Some(keys)
        })
    }
}
