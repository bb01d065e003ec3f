//! The transactional outbox: one stored delivery per event and webhook, committed together with the event's cause.

use crate::event::{self, Event};
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::kinds::{KindName, PLATFORM_NAMESPACE, WEBHOOK_DELIVERIES};
use hanse_api::meta::Object;
use hanse_api::name::project_of_namespace;
use hanse_api::services::webhook::{Webhook, WebhookEventType};
use hanse_base::clock::SharedClock;
use hanse_base::rng::{Rng, SharedRng};
use hanse_controller::spool::Spool;
use hanse_state::objects::{CommitHook, ObjectError, ObjectKey, Objects, Op, Stored, StoredObject};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Maximum number of deliveries that wait in a regional registry.
const MAX_UNSENT: i64 = 100_000;

/// An event that one webhook has not acknowledged yet. It is stored in the webhook's namespace.
pub(crate) type Delivery = Object<DeliverySpec, ()>;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct DeliverySpec {
    pub(crate) webhook: String,
    pub(crate) webhook_uid: String,
    /// Number of failed requests.
    pub(crate) attempts: u32,
    pub(crate) payload: Payload,
}

/// The body of a request.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Payload {
    pub(crate) id: String,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    pub(crate) timestamp: Timestamp,
    /// Revision of the commit that caused the event. It is filled in when the delivery is read.
    pub(crate) sequence: i64,
    pub(crate) data: Value,
}

impl Payload {
    pub(crate) fn new(kind: &str, data: Value, now: Timestamp, rng: &dyn Rng) -> Self {
        Self {
            id: format!("evt_{}", rng.uuid()),
            kind: kind.to_owned(),
            timestamp: now,
            sequence: 0,
            data,
        }
    }
}

/// The webhooks of one project and of the platform.
pub(crate) struct Subscribers {
    project: String,
    /// Revision of the registry. It begins the names of deliveries, so that a region sends them in order.
    revision: i64,
    webhooks: Vec<Stored<Webhook>>,
}

impl Subscribers {
    /// Reads the webhooks for the project with this namespace from the local replica.
    pub(crate) async fn load(objects: &Objects, namespace: &str) -> Result<Self, ObjectError> {
        let mut webhooks = Vec::new();
        for namespace in [namespace, PLATFORM_NAMESPACE] {
            let api = objects.api::<Webhook>().within(namespace).local();
            webhooks.extend(api.select(|hook| hook.metadata.deletion_timestamp.is_none()).await?);
        }
        let project = project_of_namespace(namespace).unwrap_or_default().to_owned();
        let revision = objects.store().revision();
        Ok(Self {
            project,
            revision,
            webhooks,
        })
    }

    /// Returns the webhooks that receive events of this type.
    pub(crate) fn of(&self, kind: WebhookEventType) -> impl Iterator<Item = &Stored<Webhook>> {
        self.webhooks.iter().filter(move |hook| hook.spec.subscribes_to(kind))
    }

    /// Returns the operations that store the deliveries of `event`. Their keys are new, so they cannot conflict.
    pub(crate) fn enqueue(&self, mut event: Event, now: Timestamp, rng: &dyn Rng) -> Result<Vec<Op>, ObjectError> {
        event.data["project"] = json!(self.project);
        let payload = Payload::new(event.kind.as_str(), event.data, now, rng);
        let create = |webhook: &Stored<Webhook>| {
            let name = format!("{:020}-{}", self.revision, rng.uuid());
            let key = ObjectKey::new(&WEBHOOK_DELIVERIES, &webhook.key.namespace, name);
            let spec = DeliverySpec {
                webhook: webhook.key.name.clone(),
                webhook_uid: webhook.metadata.uid.clone(),
                attempts: 0,
                payload: payload.clone(),
            };
            let delivery = Delivery::new(&key.kind, &key.namespace, &key.name, spec);
            Op::put(key, &delivery, None)
        };
        self.of(event.kind).map(create).collect()
    }
}

/// Returns a handle whose commits also store the deliveries of the events that they cause.
pub fn with_outbox(objects: &Objects, clock: &SharedClock, rng: &SharedRng) -> Objects {
    objects.with_hook(Arc::new(Outbox {
        clock: Arc::clone(clock),
        rng: Arc::clone(rng),
    }))
}

struct Outbox {
    clock: SharedClock,
    rng: SharedRng,
}

impl Outbox {
    async fn deliveries(&self, objects: &Objects, op: &Op) -> Result<Vec<Op>, ObjectError> {
        let (key, value, expected) = match op {
            Op::Create { key, value } => (key, value, 0),
            Op::Update { key, value, expected } => (key, value, *expected),
            Op::Delete { .. } | Op::Overwrite { .. } | Op::Require { .. } | Op::RequireNone { .. } => {
                return Ok(Vec::new());
            }
        };

        let subscribers = Subscribers::load(objects, &key.namespace).await?;
        if subscribers.webhooks.is_empty() {
            return Ok(Vec::new());
        }

        let mut old = objects.get_local(key).await?;
        if old.as_ref().map_or(0, |old| old.revision) != expected {
            // The replica may be behind. If the current revision differs too, the commit fails.
            old = objects.get(key).await?;
        }

        let mut ops = Vec::new();
        for event in event::of_change(key.kind, old.as_ref().map(|old| &old.value[..]), value) {
            ops.extend(subscribers.enqueue(event, self.clock.wall(), self.rng.as_ref())?);
        }
        Ok(ops)
    }
}

#[async_trait]
impl CommitHook for Outbox {
    async fn commit(&self, objects: Objects, mut ops: Vec<Op>) -> Result<i64, ObjectError> {
        let mut deliveries = Vec::new();
        for op in &ops {
            if event::SOURCES.contains(&op.key().kind) {
                deliveries.extend(self.deliveries(&objects, op).await?);
            }
        }
        ops.extend(deliveries);
        objects.commit(ops).await
    }
}

/// The deliveries of a regional registry, which the dispatcher sends once they are in the management group.
#[derive(Clone, Copy, Debug)]
pub struct RegionalOutbox;

impl Spool for RegionalOutbox {
    const KIND: KindName = WEBHOOK_DELIVERIES;

    fn limit(&self) -> i64 {
        MAX_UNSENT
    }

    /// Ends a batch before the second change of a tenant cluster, which must get a higher `sequence`.
    fn batch_len(&self, records: &[StoredObject]) -> usize {
        let mut revisions = BTreeMap::new();
        let is_first_change = |record: &&StoredObject| {
            let delivery = hanse_api::json::from_slice::<Delivery>(&record.value).ok();
            let tenant = delivery.map(|delivery| delivery.spec.payload.data["tenantUID"].to_string());
            *revisions.entry(tenant).or_insert(record.created) == record.created
        };
        records.iter().take_while(is_first_change).count()
    }
}
