//! The `quota_alerts` controller: reports a quota when its usage reaches 80%, and again only after it was below 70%.
//!
//! Usage is not stored in one object, so the controller measures it after changes. The set of reported quotas commits
//! together with the deliveries, so a new coordinator neither repeats nor loses an event.

use crate::event::Event;
use crate::outbox::Subscribers;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::access::Project;
use hanse_api::access::quota::{QuotaStatus, Quotas};
use hanse_api::kinds::{
    NODE_CLAIMS, PLATFORM_NAMESPACE, PROJECTS, QUOTA_ACCOUNTS, QUOTA_ALERTS, SPACE_INSTANCES,
    VIRTUAL_CLUSTER_INSTANCES, WEBHOOKS,
};
use hanse_api::meta::Object;
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::quantity::Quantity;
use hanse_api::services::webhook::{Webhook, WebhookEventType};
use hanse_controller::{Cache, Delta, Handlers, KindCache, Manager, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::objects::{ObjectError, ObjectKey, Op};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Usage in percent at which a quota is reported.
const RAISE_PERCENT: u128 = 80;
/// Usage in percent below which a reported quota can be reported again.
const CLEAR_PERCENT: u128 = 70;
/// Maximum number of events in one transaction. The next run reports the rest.
const MAX_EVENTS: usize = 5;
/// Maximum number of reported quotas per project. Further ones are reported when others have cleared.
const MAX_RAISED: usize = 1000;
/// Delay before a measurement, so that a burst of changes is measured once.
const DEBOUNCE: Duration = Duration::from_secs(1);

/// The stored state of one project. It exists only while a quota is reported.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AlertState {
    project_uid: String,
    raised: BTreeSet<String>,
}

/// The usage of one limit, by the project or by one owner.
struct Reading<'a> {
    /// `user` or `team`, and the name.
    owner: Option<(&'static str, &'a str)>,
    resource: &'a str,
    used: &'a str,
    limit: &'a str,
}

impl Reading<'_> {
    fn holder(&self) -> String {
        self.owner
            .map_or_else(|| "the project".to_owned(), |(kind, name)| format!("{kind} {name}"))
    }

    fn id(&self) -> String {
        let (kind, name) = self.owner.unwrap_or_default();
        format!("{kind}:{name}:{}", self.resource)
    }

    fn reaches(&self, percent: u128) -> bool {
        let millis = |text: &str| {
            text.parse::<Quantity>()
                .map_or(0, |amount| u128::from(amount.as_millis()))
        };
        // A limit of zero forbids a resource, and is not nearly used.
        millis(self.used) > 0 && millis(self.used) * 100 >= millis(self.limit) * percent
    }

    fn event(&self) -> Event {
        let Self {
            resource, used, limit, ..
        } = self;
        let message = format!("{} uses {used} of {limit} {resource}", self.holder());
        let owner = self.owner.map(|(kind, name)| json!({ kind: name }));
        Event {
            kind: WebhookEventType::QuotaNearlyUsed,
            data: json!({ "resource": resource, "used": used, "limit": limit, "owner": owner, "message": message }),
        }
    }
}

fn readings(status: &QuotaStatus) -> Vec<Reading<'_>> {
    let mut holders = vec![(None, &status.project.limit, &status.project.used)];
    for (kind, owners) in [("user", &status.user.used.users), ("team", &status.user.used.teams)] {
        holders.extend(
            owners
                .iter()
                .map(|(name, used)| (Some((kind, name.as_str())), &status.user.limit, used)),
        );
    }
    let mut readings = Vec::new();
    for (owner, limits, usage) in holders {
        for (resource, limit) in limits {
            readings.extend(usage.get(resource).map(|used| Reading {
                owner,
                resource,
                used,
                limit,
            }));
        }
    }
    readings
}

/// Returns the quotas that count as reported after this measurement, and the events for the new ones.
fn evaluate(status: &QuotaStatus, before: &BTreeSet<String>) -> (BTreeSet<String>, Vec<Event>) {
    let readings = readings(status);
    let high = readings.iter().filter(|reading| reading.reaches(CLEAR_PERCENT));
    let mut raised: BTreeSet<String> = high.map(Reading::id).filter(|id| before.contains(id)).collect();

    let mut events = Vec::new();
    for reading in readings.iter().filter(|reading| reading.reaches(RAISE_PERCENT)) {
        if events.len() < MAX_EVENTS && raised.len() < MAX_RAISED && raised.insert(reading.id()) {
            events.push(reading.event());
        }
    }
    (raised, events)
}

/// The cache of the `quota_alerts` controller. Its changes are the names of the projects to measure.
#[derive(Debug, Default)]
pub struct QuotaAlertCache {
    projects: KindCache<Project>,
    states: KindCache<Object<AlertState, ()>>,
}

impl QuotaAlertCache {
    /// Returns the project called `name`, if it has quotas.
    fn limited(&self, name: &str) -> Option<&Project> {
        let project = self.projects.get_by_name(name)?.object.as_ref();
        (!project.quotas().is_empty()).then_some(project)
    }

    fn keys(&self) -> Vec<String> {
        let mut keys = self.projects.object_refs();
        keys.retain(|key| self.limited(&key.name).is_some());
        keys.extend(self.states.object_refs());
        keys.into_iter().map(|key| key.name).collect()
    }

    fn affected(&self, delta: &Delta) -> Vec<String> {
        if delta.key.namespace == PLATFORM_NAMESPACE {
            return self.keys();
        }
        let project = project_of_namespace(&delta.key.namespace).filter(|name| self.limited(name).is_some());
        Vec::from_iter(project.map(str::to_owned))
    }
}

impl Cache for QuotaAlertCache {
    type Change = String;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .store(PROJECTS, |c| &mut c.projects, |key| key.name)
            .store(QUOTA_ALERTS, |c| &mut c.states, |key| key.name)
            .on(VIRTUAL_CLUSTER_INSTANCES, |c, delta| c.affected(delta))
            .on(SPACE_INSTANCES, |c, delta| c.affected(delta))
            .on(QUOTA_ACCOUNTS, |c, delta| c.affected(delta))
            .on(NODE_CLAIMS, |c, delta| c.affected(delta))
            .on(WEBHOOKS, |c, delta| {
                let is_status_update = |hook: Arc<Webhook>| hook.status.observed_generation == hook.metadata.generation;
                if delta.object().is_some_and(is_status_update) {
                    Vec::new()
                } else {
                    c.affected(delta)
                }
            })
    }
}

/// The step of the `quota_alerts` controller. A project that is gone has no quotas.
#[derive(Debug)]
pub struct Measurement {
    project: String,
    uid: String,
    quotas: Quotas,
}

impl Measurement {
    /// Measures the project if a webhook is interested, and returns what to commit.
    async fn ops(&self, ctx: &StepCtx) -> Result<Vec<Op>, ObjectError> {
        let subscribers = Subscribers::load(&ctx.objects, &project_namespace(&self.project)).await?;
        let is_wanted = subscribers.of(WebhookEventType::QuotaNearlyUsed).next().is_some();
        let status = if is_wanted && !self.quotas.is_empty() {
            ctx.clock.sleep(DEBOUNCE).await;
            hanse_quota::project_status(&ctx.objects, &self.project, &self.quotas).await?
        } else {
            QuotaStatus::default()
        };

        let key = ObjectKey::new(&QUOTA_ALERTS, "", &self.project);
        let stored = ctx.objects.get_local(&key).await?;
        let before = stored
            .as_ref()
            .and_then(|stored| hanse_api::json::from_slice::<Object<AlertState, ()>>(&stored.value).ok())
            .map(|object| object.spec)
            .filter(|state| state.project_uid == self.uid)
            .unwrap_or_default();

        let (raised, events) = evaluate(&status, &before.raised);
        let after = AlertState {
            project_uid: self.uid.clone(),
            raised,
        };
        let after = Object::<_, ()>::new(&QUOTA_ALERTS, "", &self.project, after);

        let mut ops = match stored.map(|stored| stored.revision) {
            Some(expected) if after.spec.raised.is_empty() => vec![Op::Delete { key, expected }],
            _ if after.spec.raised == before.raised => Vec::new(),
            expected => vec![Op::put(key, &after, expected)?],
        };
        for event in events {
            ops.extend(subscribers.enqueue(event, ctx.clock.wall(), ctx.rng.as_ref())?);
        }
        Ok(ops)
    }
}

/// Reconciler that reports nearly used quotas.
#[derive(Debug)]
pub struct QuotaAlerts;

impl QuotaAlerts {
    /// Registers the controller.
    pub fn register(manager: &mut Manager) {
        let cache = manager.cache(QuotaAlertCache::default());
        manager.on_fleet_lease(move |tenure| tenure.run(&cache, Self));
    }
}

#[async_trait]
impl Reconciler for QuotaAlerts {
    type Cache = QuotaAlertCache;
    type Key = String;
    type Step = Measurement;

    const NAME: &'static str = "quota_alerts";
    const CONCURRENCY: usize = 32;

    fn affected_keys(&self, _cache: &QuotaAlertCache, change: &String) -> Vec<String> {
        vec![change.clone()]
    }

    fn keys(&self, cache: &QuotaAlertCache) -> Vec<String> {
        cache.keys()
    }

    fn plan(&self, cache: &QuotaAlertCache, key: &String, _now: Timestamp) -> Plan<Measurement> {
        let parts = |project: &Project| (project.metadata.uid.clone(), project.quotas().into_owned());
        let project = key.clone();
        let (uid, quotas) = cache.limited(key).map(parts).unwrap_or_default();
        Plan::one("usage has crossed a threshold", Measurement { project, uid, quotas })
    }

    async fn step(&self, ctx: &StepCtx, measurement: &Measurement) -> Result<StepOutcome, StepError> {
        let ops = measurement.ops(ctx).await?;
        if ops.is_empty() {
            return Ok(StepOutcome::Converged);
        }
        ctx.commit(ops).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn quota_is_reported_again_only_after_usage_has_fallen() {
        let mut raised = BTreeSet::new();
        for (used, expected) in [
            ("7900m", 0),
            ("8", 1),
            ("10", 0),
            ("7", 0),
            ("9", 0),
            ("6900m", 0),
            ("7", 0),
            ("8", 1),
        ] {
            let project = json!({ "limit": { "cpu": "10", "pods": "0" }, "used": { "cpu": used, "pods": "0" } });
            let (after, events) = evaluate(&serde_json::from_value(json!({ "project": project })).unwrap(), &raised);
            assert_eq!(events.len(), expected, "{used}");
            raised = after;
        }
    }

    #[test]
    fn owners_are_reported_separately_and_in_batches() {
        let users = BTreeMap::from_iter((0..=MAX_EVENTS).map(|n| (format!("u{n}"), json!({ "pods": "4" }))));
        let status = json!({ "user": { "limit": { "pods": "5" }, "used": { "users": users } } });
        let status = serde_json::from_value(status).unwrap();
        let (raised, events) = evaluate(&status, &BTreeSet::new());
        assert_eq!(events[0].data["message"], "user u0 uses 4 of 5 pods");
        assert_eq!((events.len(), evaluate(&status, &raised).1.len()), (MAX_EVENTS, 1));
    }
}
