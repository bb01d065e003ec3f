//! The webhooks and their backlogs. Payloads stay in the store.

use crate::outbox::Delivery;
use hanse_api::Timestamp;
use hanse_api::kinds::{PLATFORM_NAMESPACE, WEBHOOK_DELIVERIES, WEBHOOKS};
use hanse_api::services::webhook::Webhook;
use hanse_controller::{Cache, Handlers, Index, KindCache, ObjectRef};
use hanse_telemetry::metrics::{MetricFamily, gauge_value, with_label};

/// What planning needs to know about a stored delivery.
#[derive(Clone, Debug, Default, PartialEq)]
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
#[derive(Default)]
pub struct WebhookCache {
    pub(crate) webhooks: KindCache<Webhook>,
    deliveries: KindCache<Pending>,
    /// The deliveries by webhook. One that cannot be decoded belongs to no webhook, and is left alone.
    backlogs: Index<ObjectRef>,
}

impl WebhookCache {
    /// Returns all webhooks, including deleted ones that have left deliveries behind.
    pub(crate) fn keys(&self) -> Vec<ObjectRef> {
        let mut keys = self.webhooks.object_refs();
        keys.extend(self.backlogs.values().cloned());
        keys
    }

    pub(crate) fn backlog(&self, webhook: &ObjectRef) -> Vec<&Pending> {
        let keys = self.backlogs.get(webhook).iter();
        keys.filter_map(|key| self.deliveries.object(key)).collect()
    }

    pub(crate) fn gauges(&self) -> Vec<MetricFamily> {
        let help = "Events that wait for delivery. Only the fleet coordinator counts them.";
        let pending =
            |scope, count: u64| with_label(gauge_value("hanse_webhook_events_pending", help, count), "scope", scope);
        let all = self.deliveries.iter().count() as u64;
        let platform = self.deliveries.of_namespace(PLATFORM_NAMESPACE).count() as u64;
        vec![pending("project", all - platform), pending("platform", platform)]
    }
}

impl Cache for WebhookCache {
    type Change = ObjectRef;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .store(WEBHOOKS, |c| &mut c.webhooks, |key| key)
            .on(WEBHOOK_DELIVERIES, |c, delta| {
                let mut webhook = None;
                c.deliveries.summarize(delta, |Delivery { spec, .. }: &Delivery| {
                    webhook = Some(ObjectRef::new(&delta.key.namespace, &spec.webhook));
                    Pending {
                        name: delta.key.name.clone(),
                        revision: delta.revision,
                        webhook_uid: spec.webhook_uid.clone(),
                        attempts: spec.attempts,
                        since: spec.payload.timestamp,
                        project: spec.payload.data["project"].as_str().unwrap_or_default().to_owned(),
                    }
                });
                c.backlogs.set(&delta.key, webhook)
            })
    }
}
