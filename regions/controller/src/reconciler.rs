//! The [`Reconciler`] trait: maps changes to keys, plans the steps for a key, and executes one step.
//!
//! A reconciler has no loops, timers, retries or tasks. The controller in [`crate::controller`] provides those. `plan`
//! is a pure function of the cache, so it suits table-driven tests. `step` performs one idempotent effect and requires
//! the revisions that the plan was based on, so a stale plan has no effect and is made again.

use serde_json::Value;
use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use hanse_api::event::Notice;
use hanse_api::meta::Object;
use hanse_api::{Resource, Timestamp, json, stored};
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::rng::SharedRng;
use hanse_crypto::seal::Sealer;
use hanse_state::KeySpaces;
use hanse_state::objects::{Conflict, ObjectError, ObjectKey, Objects, Op};
use serde::Serialize;

use crate::cache::Cache;
use crate::delta::MANAGED_FIELDS;
use crate::error::StepError;
use crate::events::Recorder;
use crate::fair_queue::QueueKey;
use crate::scope::Scope;

/// Timeout for one commit.
pub const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Resync interval of the controllers that have a key for each tenant cluster, most of which sleep. Such a controller
/// must not rely on the resync: it selects a key for every change that its plan reads, and requeues it for deadlines.
pub const TENANT_RESYNC_INTERVAL: Duration = Duration::from_secs(3600);
/// Number of independent commits of one step that are in flight at a time.
const CONCURRENT_COMMITS: usize = 8;

/// Reconciliation logic of one controller.
#[async_trait]
pub trait Reconciler: Send + Sync + 'static {
    /// State that plans are made from.
    type Cache: Cache;
    /// Work queue key. It identifies an object and carries no data, which is read from the cache.
    type Key: QueueKey + Display + Debug + Send + Sync + 'static;
    /// One effect of a plan.
    type Step: Debug + Send + Sync + 'static;

    /// Name of the controller in logs and status.
    const NAME: &'static str;
    /// Maximum number of keys reconciled concurrently. One project gets at most seven eighths, and at least one.
    const CONCURRENCY: usize = 8;
    /// Interval at which every key is reconciled, even without changes.
    const RESYNC_INTERVAL: Duration = Duration::from_secs(300);
    /// Longest delay of a key whose runs keep making changes. Lower it if one key collects many objects' changes.
    const MAX_HOT_LOOP_DELAY: Duration = Duration::MAX;

    /// Returns the keys that `change` may affect. `cache` already includes the change.
    fn affected_keys(&self, cache: &Self::Cache, change: &<Self::Cache as Cache>::Change) -> Vec<Self::Key>;
    /// Returns all keys, for a full resync.
    fn keys(&self, cache: &Self::Cache) -> Vec<Self::Key>;
    /// Returns the number of objects that the plan of `key` visits, if that grows with the fleet. The plan is delayed
    /// in proportion, so that many changes share it.
    fn scanned_objects(&self, _cache: &Self::Cache, _key: &Self::Key) -> usize {
        0
    }
    /// Plans the steps for `key`. The plan is empty if the actual state matches the desired state.
    fn plan(&self, cache: &Self::Cache, key: &Self::Key, now: Timestamp) -> Plan<Self::Step>;
    /// Executes one step.
    ///
    /// # Errors
    ///
    /// Returns an error if the lease is lost, the plan is stale, or the effect fails.
    async fn step(&self, ctx: &StepCtx, step: &Self::Step) -> Result<StepOutcome, StepError>;
    /// Plans the reaction to repeated failures of `key`, usually a condition that reports them.
    fn on_give_up(&self, cache: &Self::Cache, key: &Self::Key, now: Timestamp, failure: &str) -> Plan<Self::Step> {
        let _ = (cache, key, now, failure);
        Plan::converged()
    }
}

/// A step and the reason for it.
#[derive(Debug)]
pub struct PlannedStep<S> {
    /// Reason for the step, for logs.
    pub reason: String,
    /// The step.
    pub step: S,
}

/// An ordered list of steps, and an optional time at which to requeue the key.
#[derive(Debug)]
pub struct Plan<S> {
    /// Steps to execute in order. If one fails, the rest are dropped.
    pub steps: Vec<PlannedStep<S>>,
    /// Time at which to reconcile again without a change, such as the end of a grace period.
    pub requeue_at: Option<Timestamp>,
}

impl<S> Plan<S> {
    /// Returns a plan with nothing to do.
    pub const fn converged() -> Self {
        Self {
            steps: Vec::new(),
            requeue_at: None,
        }
    }

    /// Returns an empty plan that requeues the key at `at`.
    pub const fn requeue(at: Timestamp) -> Self {
        Self {
            steps: Vec::new(),
            requeue_at: Some(at),
        }
    }

    /// Returns a plan with one step.
    pub fn one(reason: impl Into<String>, step: S) -> Self {
        Self::converged().then(reason, step)
    }

    /// Appends a step.
    pub fn then(mut self, reason: impl Into<String>, step: S) -> Self {
        self.steps.push(PlannedStep {
            reason: reason.into(),
            step,
        });
        self
    }

    /// Also requeues the key at `at`.
    pub fn with_requeue(mut self, at: Option<Timestamp>) -> Self {
        self.requeue_at = at;
        self
    }
}

/// Result of a successful step.
#[derive(Debug)]
pub enum StepOutcome {
    /// The step had no effect on the management group, so there is nothing to wait for.
    Done,
    /// The step read the store and left nothing to do, which the plan could not tell from the cache. If all steps of a
    /// plan return this, the key is treated as if the plan had been empty.
    Converged,
    /// The step committed a change. The controller waits for it to reach the cache before planning again.
    Committed(Commit),
}

/// A committed transaction.
#[derive(Clone, Debug)]
pub struct Commit {
    /// Revision of the commit.
    pub revision: i64,
    /// Keys of the objects that it wrote.
    pub keys: Vec<ObjectKey>,
}

/// The lease under which a coordinator writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fence {
    /// Scope of the lease.
    pub scope: Scope,
    /// Fencing token: the mod revision of the lease object.
    pub token: i64,
}

/// Dependencies available to steps.
#[derive(Clone)]
pub struct StepCtx {
    /// Object store of the management group.
    pub objects: Objects,
    /// Key spaces of the tenant clusters.
    pub tenants: Arc<dyn KeySpaces>,
    /// Seals the tenants' private keys.
    pub sealer: Sealer,
    /// Lease that every commit requires.
    pub fence: Fence,
    /// Source of time.
    pub clock: SharedClock,
    /// Source of randomness.
    pub rng: SharedRng,
}

impl StepCtx {
    /// Returns the recorder of events.
    pub const fn events(&self) -> Recorder<'_> {
        Recorder::new(&self.objects, &self.clock, &self.rng)
    }

    /// Commits a new version of one object whose current revision is `expected`.
    ///
    /// # Errors
    ///
    /// Returns an error if the object cannot be encoded, or if [`Self::commit`] fails.
    pub async fn update<K: Serialize>(
        &self,
        key: ObjectKey,
        object: &K,
        expected: i64,
    ) -> Result<StepOutcome, StepError> {
        self.commit(vec![Op::put(key, object, Some(expected))?]).await
    }

    /// Returns the operations that replace the revision `expected` with `object`, and record events about it.
    ///
    /// # Errors
    ///
    /// Returns an error if the object cannot be encoded, or the store cannot be read.
    pub async fn update_ops(
        &self,
        key: ObjectKey,
        object: &Object<impl Serialize, impl Serialize>,
        expected: i64,
        notices: &[Notice],
    ) -> Result<Vec<Op>, StepError> {
        let mut ops = self.events().record(key.kind, &object.metadata, notices).await?;
        ops.insert(0, Op::put(key, object, Some(expected))?);
        Ok(ops)
    }

    /// Commits each of `ops` on its own, so that an object that is large or keeps changing does not hold up the others.
    /// Returns the latest commit.
    ///
    /// # Errors
    ///
    /// Returns one of the errors of [`Self::commit`], after all operations have been tried or the lease is lost.
    pub async fn commit_each(&self, ops: Vec<Op>) -> Result<StepOutcome, StepError> {
        let commits = futures::stream::iter(ops).map(|op| self.commit(vec![op]));
        let mut results = commits.buffer_unordered(CONCURRENT_COMMITS);

        let mut done = Vec::new();
        let mut failure = None::<StepError>;
        while let Some(result) = results.next().await {
            match result {
                Ok(StepOutcome::Committed(commit)) => done.push(commit),
                Ok(StepOutcome::Done | StepOutcome::Converged) => {}
                Err(fenced @ StepError::Fenced(_)) => return Err(fenced),
                // A conflict must not hide a failure that is worth reporting.
                Err(error) => failure = failure.filter(|first| !first.is_conflict()).or(Some(error)),
            }
        }
        if let Some(error) = failure {
            return Err(error);
        }

        let latest = done.into_iter().max_by_key(|commit| commit.revision);
        Ok(latest.map_or(StepOutcome::Converged, StepOutcome::Committed))
    }

    /// Restores the user's spelling of the `spec` in an update. Encoding a Rust type drops zero values and adds
    /// defaults, which Argo CD and OpenTofu would report as drift. It also restores [`MANAGED_FIELDS`].
    async fn keep_as_written(&self, op: &mut Op) -> Result<(), ObjectError> {
        // With another revision, the commit fails anyway.
        if let Op::Update { key, value, expected } = op
            && stored::is_user_written(&key.kind)
            && let Some(old) = self.objects.get_local(key).await?
            && old.revision == *expected
            && let Some(object) = as_written(key, &old.value, value)
        {
            *value = object.to_string().into();
        }
        Ok(())
    }

    /// Commits `ops` atomically, provided that this coordinator still holds its lease and all expected revisions match.
    ///
    /// # Errors
    ///
    /// Returns [`StepError::Fenced`] if the lease is lost, [`StepError::Conflict`] if a revision differs, or another
    /// error if the commit fails or times out.
    pub async fn commit(&self, ops: Vec<Op>) -> Result<StepOutcome, StepError> {
        let keys: Vec<ObjectKey> = ops.iter().filter(|op| op.is_write()).map(Op::key).cloned().collect();
        let names: Vec<String> = ops.iter().map(|op| describe(op.key())).collect();

        let mut fenced = vec![Op::Require {
            key: self.fence.scope.lease_key(),
            revision: self.fence.token,
        }];
        let commit = async {
            for mut op in ops {
                self.keep_as_written(&mut op).await?;
                fenced.push(op);
            }
            self.objects.commit(fenced).await
        };

        match timeout(self.clock.as_ref(), COMMIT_TIMEOUT, Box::pin(commit)).await {
            Ok(Ok(revision)) => Ok(StepOutcome::Committed(Commit { revision, keys })),
            Ok(Err(ObjectError::PreconditionFailed { index: 0, .. })) => {
                Err(StepError::Fenced(self.fence.scope.clone()))
            }
            Ok(Err(ObjectError::PreconditionFailed { index, .. })) => Err(StepError::Conflict(
                names.into_iter().nth(index - 1).unwrap_or_default(),
            )),
            Ok(Err(error)) => Err(StepError::Management(error)),
            Err(_) => Err(StepError::Timeout("committing to the management group")),
        }
    }
}

fn describe(key: &ObjectKey) -> String {
    if key.namespace.is_empty() {
        return format!("{} {}", key.kind.kind, key.name);
    }
    format!("{} {}/{}", key.kind.kind, key.namespace, key.name)
}

/// Returns the key of `object`.
pub fn key_of<Spec, Stat>(object: &Object<Spec, Stat>) -> ObjectKey
where
    Object<Spec, Stat>: Resource,
{
    ObjectKey::new(&Object::<Spec, Stat>::KIND, object.namespace(), object.name())
}

/// Returns the operation that updates `object`, or deletes it if it is marked for deletion and has no finalizer left.
///
/// # Errors
///
/// Returns an error if the object cannot be encoded.
pub fn update_or_remove(
    key: ObjectKey,
    object: &Object<impl Serialize, impl Serialize>,
    expected: i64,
) -> Result<Op, ObjectError> {
    if object.metadata.deletion_timestamp.is_some() && object.metadata.finalizers.is_empty() {
        Ok(Op::Delete { key, expected })
    } else {
        Op::put(key, object, Some(expected))
    }
}

/// Returns `new` with the managed fields of `old` and its spelling of the `spec`, or `None` if it already has both, or
/// if either cannot be decoded.
fn as_written(key: &ObjectKey, old: &[u8], new: &[u8]) -> Option<Value> {
    let old = json::parse_stored(old).ok()?;
    let mut new = json::parse_stored(new).ok()?;
    let is_respelled = respell_spec(key, &old, &mut new).is_some();
    if let Some(managed) = old["metadata"].get(MANAGED_FIELDS)
        && let Some(Value::Object(meta)) = new.get_mut("metadata")
        && !meta.contains_key(MANAGED_FIELDS)
    {
        meta.insert(MANAGED_FIELDS.to_owned(), managed.clone());
        return Some(new);
    }
    is_respelled.then_some(new)
}

/// Spells the `spec` of `new` as in `old`. Returns `None` if it already is, or if either cannot be decoded.
fn respell_spec(key: &ObjectKey, old: &Value, new: &mut Value) -> Option<()> {
    let written = old.get("spec")?;
    let spec = new.get_mut("spec").filter(|spec| **spec != *written)?;
    let alone = |spec: &Value| serde_json::json!({ "spec": spec });
    *spec = stored::respell(&key.kind, &alone(written), &alone(spec))
        .ok()?
        .get_mut("spec")?
        .take();
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::delta::Delta;
    use crate::object_ref::ObjectRef;
    use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES as KIND;
    use hanse_api::tenants::VirtualClusterInstance;

    #[test]
    fn managed_fields_of_a_tenant_are_not_cached_and_survive_an_update() {
        let old = r#"{"metadata": {"managedFields": [{"manager": "argocd"}], "future": 1}}"#;
        let delta = Delta::put(KIND, ObjectRef::new("p-a", "dev"), old, 1);
        let cached: Arc<VirtualClusterInstance> = delta.object().unwrap();
        assert_eq!(Vec::from_iter(cached.metadata.other.keys()), ["future"]);
        assert!(stored::is_user_written(&KIND));
        let new = serde_json::to_vec(&*cached).unwrap();
        let written = as_written(&delta.key.key(KIND), old.as_bytes(), &new).unwrap();
        assert_eq!(written["metadata"][MANAGED_FIELDS][0]["manager"], "argocd");
    }
}
