//! The `webhooks` controller: sends the stored deliveries, and deletes each one after its receiver has acknowledged it.
//!
//! A crash between the response and the commit repeats the request. Each webhook has at most one request in flight.

use crate::cache::WebhookCache;
use crate::metrics::Metrics;
use crate::outbox::{Delivery, Payload};
use crate::plan::{Batch, Decision, decide, next_status};
use crate::sender::{Sender, Unseal};
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::kinds::{WEBHOOK_DELIVERIES, WEBHOOKS};
use hanse_api::name::project_of_namespace;
use hanse_api::services::webhook::{Webhook, WebhookAttempt};
use hanse_base::clock::{SharedClock, timeout};
use hanse_controller::{COMMIT_TIMEOUT, Manager, ObjectRef, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_net::http_client::Guard;
use hanse_state::objects::{ObjectKey, Op, Stored, StoredObject};
use hanse_telemetry::metrics::Registry;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Time after which a batch starts no further request, and commits its progress.
const BATCH_TIME: Duration = Duration::from_secs(2);

/// Reconciler that delivers events to webhooks. Cheap to clone.
#[derive(Clone)]
pub struct Dispatcher {
    sender: Arc<Sender>,
    metrics: Metrics,
}

/// The step of the `webhooks` controller: one batch for one webhook.
#[derive(Debug)]
pub struct Step {
    webhook: ObjectRef,
    /// Revision of the webhook that was planned from, if it existed.
    revision: Option<i64>,
    batch: Batch,
}

impl Step {
    fn delivery_key(&self, name: &str) -> ObjectKey {
        ObjectKey::new(&WEBHOOK_DELIVERIES, &self.webhook.namespace, name)
    }

    /// Reads the webhook linearizably, so that a server without a quorum sends nothing.
    async fn read_webhook(&self, ctx: &StepCtx) -> Result<Option<StoredObject>, StepError> {
        let key = self.webhook.key(WEBHOOKS);
        let read = timeout(ctx.clock.as_ref(), COMMIT_TIMEOUT, ctx.objects.get(&key)).await;
        read.map_err(|_| StepError::Timeout("reading a webhook"))?
            .map_err(StepError::Management)
    }

    /// Reads the deliveries that are due. Returns `None` if any delivery of the batch has changed since it was planned.
    async fn read_due(&self, ctx: &StepCtx) -> Result<Option<Vec<StoredObject>>, StepError> {
        let mut all = Vec::new();
        for pending in Vec::from_iter(self.batch.due.iter().chain(self.batch.discarded())) {
            let stored = ctx.objects.get_local(&self.delivery_key(&pending.name)).await;
            match stored? {
                Some(stored) if stored.revision == pending.revision => all.push(stored),
                Some(_) | None => return Ok(None),
            }
        }
        all.truncate(self.batch.due.len());
        Ok(Some(all))
    }

    /// Returns the write of the status, unless the webhook has been deleted. A user may have edited it meanwhile.
    async fn status_op(
        &self,
        ctx: &StepCtx,
        planned: &StoredObject,
        attempts: &[WebhookAttempt],
    ) -> Result<Option<Op>, StepError> {
        let current = self.read_webhook(ctx).await?;
        let Some(current) = current.filter(|current| current.created == planned.created) else {
            return Ok(None);
        };
        let mut planned = Stored::<Webhook>::decode(&WEBHOOKS, planned.clone())?;
        // `Stored::update` keeps the sealed secret, which is not part of the type.
        let mut current = Stored::<Webhook>::decode(&WEBHOOKS, current)?;

        // The attempts belong to the planned generation, but admission and commands may have changed the status since.
        planned.status.clone_from(&current.status);
        current.status = next_status(&planned, &self.batch, attempts, ctx.clock.wall(), ctx.rng.unit());
        Ok(Some(current.update()?))
    }
}

impl Dispatcher {
    /// Registers the controller and its metrics.
    pub fn register(manager: &mut Manager, guard: Guard, unseal: Unseal, clock: SharedClock, registry: &Registry) {
        let dispatcher = Self {
            sender: Arc::new(Sender::new(guard, unseal, clock)),
            metrics: Metrics::new(registry),
        };
        let cache = manager.cache(WebhookCache::default());
        cache.export_gauges(registry, "webhooks", WebhookCache::gauges);
        manager.on_fleet_lease(move |tenure| tenure.run(&cache, dispatcher.clone()));
    }

    async fn send_test(&self, ctx: &StepCtx, webhook: &StoredObject) -> WebhookAttempt {
        let project = project_of_namespace(&webhook.namespace).unwrap_or_default();
        let data = json!({ "project": project, "webhook": webhook.name, "message": "this is a test" });
        let payload = Payload::new("webhook.test", data, ctx.clock.wall(), ctx.rng.as_ref());
        self.sender
            .attempt(&self.sender.receiver(webhook).await, &payload)
            .await
    }

    /// Sends `due` in order until one fails, and appends the operations that record the outcomes to `ops`.
    async fn send(
        &self,
        ctx: &StepCtx,
        webhook: &StoredObject,
        due: &[StoredObject],
        ops: &mut Vec<Op>,
    ) -> Result<Vec<WebhookAttempt>, StepError> {
        let receiver = self.sender.receiver(webhook).await;
        let metrics = self.metrics.of(&webhook.namespace);
        let deadline = ctx.clock.mono() + BATCH_TIME;

        let mut attempts = Vec::new();
        for stored in due {
            let mut delivery = Stored::<Delivery>::decode(&WEBHOOK_DELIVERIES, stored.clone())?;
            let spec = &mut delivery.spec;
            spec.payload.sequence = stored.created;
            let attempt = self.sender.attempt(&receiver, &spec.payload).await;
            let succeeded = attempt.succeeded;
            attempts.push(attempt);

            if !succeeded {
                metrics.failures.inc();
                spec.attempts = spec.attempts.saturating_add(1);
                ops.push(delivery.update()?);
                break;
            }

            metrics.successes.inc();
            ops.push(delivery.delete());
            if ctx.clock.mono() >= deadline {
                break;
            }
        }
        Ok(attempts)
    }

    fn report_drops(&self, step: &Step) {
        let expired = step.batch.expired.len() as u64;
        let overflowed = step.batch.overflowed.len() as u64;
        if expired + overflowed > 0 {
            let metrics = self.metrics.of(&step.webhook.namespace);
            metrics.expired.inc_by(expired);
            metrics.overflowed.inc_by(overflowed);
            tracing::warn!(webhook = %step.webhook, expired, overflowed, "discarded events that were not delivered");
        }
    }
}

#[async_trait]
impl Reconciler for Dispatcher {
    type Cache = WebhookCache;
    type Key = ObjectRef;
    type Step = Step;

    const NAME: &'static str = "webhooks";
    /// A slow receiver occupies one slot, and a project can have only ten of them.
    const CONCURRENCY: usize = 512;

    fn affected_keys(&self, _cache: &WebhookCache, change: &ObjectRef) -> Vec<ObjectRef> {
        vec![change.clone()]
    }

    fn keys(&self, cache: &WebhookCache) -> Vec<ObjectRef> {
        cache.keys()
    }

    fn plan(&self, cache: &WebhookCache, key: &ObjectRef, now: Timestamp) -> Plan<Step> {
        if cache.webhooks.is_unreadable(key) {
            return Plan::converged();
        }
        let cached = cache.webhooks.get(key);
        match decide(cached.map(|cached| cached.object.as_ref()), cache.backlog(key), now) {
            Decision::Wait(until) => Plan::converged().with_requeue(until),
            Decision::Run(batch) => {
                let webhook = key.clone();
                let revision = cached.map(|cached| cached.revision);
                Plan::one(
                    "deliveries are due",
                    Step {
                        webhook,
                        revision,
                        batch,
                    },
                )
            }
        }
    }

    /// Reports convergence even after a commit, because a long backlog is progress and not a hot loop. The commit, like
    /// any change that has made the plan stale, queues the webhook again when it reaches the cache.
    async fn step(&self, ctx: &StepCtx, step: &Step) -> Result<StepOutcome, StepError> {
        let webhook = step.read_webhook(ctx).await?;
        let is_current = webhook.as_ref().map(|webhook| webhook.revision) == step.revision;
        let Some(due) = step.read_due(ctx).await?.filter(|_| is_current) else {
            return Ok(StepOutcome::Converged);
        };

        let mut ops = Vec::from_iter(step.batch.discarded().map(|pending| Op::Delete {
            key: step.delivery_key(&pending.name),
            expected: pending.revision,
        }));
        if let Some(webhook) = webhook.filter(|_| step.batch.orphaned.is_empty()) {
            let attempts = match step.batch.test {
                Some(_) => vec![self.send_test(ctx, &webhook).await],
                None => self.send(ctx, &webhook, &due, &mut ops).await?,
            };
            ops.extend(step.status_op(ctx, &webhook, &attempts).await?);
        }

        ctx.commit(ops).await?;
        self.report_drops(step);
        Ok(StepOutcome::Converged)
    }
}
