//! The webhooks and their backlogs. Payloads stay in the store.

use crate::metrics::Metrics;
use crate::outbox::Delivery;
use hanse_api::Timestamp;
use hanse_api::kinds::{KindName, WEBHOOK_DELIVERIES, WEBHOOKS};
use hanse_api::resources::webhook::Webhook;
use hanse_controller::{Cache, KindCache, ObjectRef, RawObject};
use hanse_runtime::metrics::GaugeGuard;
use std::collections::BTreeMap;

/// What planning needs to know about a stored delivery.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pending {
    pub(crate) name: String,
    pub(crate) revision: i64,
    pub(crate) webhook_uid: String,
    /// The project in which the event happened.
    pub(crate) project: String,
    pub(crate) attempts: u32,
    pub(crate) since: Timestamp,
}

/// The cache of the `webhooks` controller. Its changes are the webhooks that they affect.
pub struct WebhookCache {
    pub(crate) webhooks: KindCache<Webhook>,
    /// The deliveries of each webhook, by name.
    backlogs: BTreeMap<ObjectRef, BTreeMap<String, (Pending, GaugeGuard)>>,
    metrics: Metrics,
}

impl WebhookCache {
    pub(crate) fn new(metrics: Metrics) -> Self {
        Self {
            webhooks: KindCache::default(),
            backlogs: BTreeMap::new(),
            metrics,
        }
    }

    /// Returns all webhooks, including deleted ones that have left deliveries behind.
    pub(crate) fn keys(&self) -> Vec<ObjectRef> {
        let mut keys = self.webhooks.object_refs();
        keys.extend(self.backlogs.keys().cloned());
        keys
    }

    pub(crate) fn backlog(&self, webhook: &ObjectRef) -> Vec<&Pending> {
        let deliveries = self.backlogs.get(webhook).into_iter().flat_map(BTreeMap::values);
        deliveries.map(|(pending, _)| pending).collect()
    }
}

/// Returns a delivery and its webhook. One that cannot be decoded belongs to no webhook, and is left alone.
fn decode(object: &RawObject) -> Option<(ObjectRef, Pending)> {
    let Delivery { spec, .. } = serde_json::from_slice(&object.value)
        .inspect_err(|error| tracing::error!(object = %object.object_ref, %error, "cannot decode a webhook delivery"))
        .ok()?;
    let pending = Pending {
        name: object.object_ref.name.clone(),
        revision: object.revision,
        webhook_uid: spec.webhook_uid,
        attempts: spec.attempts,
        since: spec.payload.timestamp,
        project: spec.payload.data["project"].as_str().unwrap_or_default().to_owned(),
    };
    Some((ObjectRef::new(&object.object_ref.namespace, spec.webhook), pending))
}

impl Cache for WebhookCache {
    type Change = ObjectRef;

    fn kinds(&self) -> Vec<KindName> {
        vec![WEBHOOKS, WEBHOOK_DELIVERIES]
    }

    fn on_list(&mut self, objects: &[(KindName, RawObject)]) -> Vec<ObjectRef> {
        *self = Self::new(self.metrics.clone());
        for (kind, object) in objects {
            self.on_put(*kind, object);
        }
        self.keys()
    }

    fn on_put(&mut self, kind: KindName, object: &RawObject) -> Vec<ObjectRef> {
        if kind == WEBHOOKS {
            self.webhooks.put(kind, object);
            return vec![object.object_ref.clone()];
        }
        let Some((webhook, pending)) = decode(object) else {
            return Vec::new();
        };
        let counted = GaugeGuard::new(&self.metrics.of(&webhook.namespace).pending);
        let backlog = self.backlogs.entry(webhook.clone()).or_default();
        backlog.insert(pending.name.clone(), (pending, counted));
        vec![webhook]
    }

    fn on_delete(&mut self, kind: KindName, object: &RawObject) -> Vec<ObjectRef> {
        if kind == WEBHOOKS {
            self.webhooks.delete(&object.object_ref);
            return vec![object.object_ref.clone()];
        }
        let Some((webhook, pending)) = decode(object) else {
            return Vec::new();
        };
        if let Some(backlog) = self.backlogs.get_mut(&webhook) {
            backlog.remove(&pending.name);
            if backlog.is_empty() {
                self.backlogs.remove(&webhook);
            }
        }
        vec![webhook]
    }
}
