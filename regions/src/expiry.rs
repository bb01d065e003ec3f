//! The `expiry` controller: deletes expired access keys, tokens and logins, and events that are older than an hour.
//!
//! Expired credentials are rejected anyway, so this only reclaims storage. The controller therefore watches nothing. At
//! each resync it scans every expiring kind, and deletes a page of objects per transaction. An object that changed
//! after it was read is not deleted.

use std::time::Duration;

use async_trait::async_trait;
use hanse_api::access::limits::quota::Charge;
use hanse_api::access::{AccessKey, AccessKeySpec, KeyActivity, Owner};
use hanse_api::kinds::{
    ACCESS_KEYS, CHARGES, ENROLMENT_TOKENS, EVENTS, JOIN_TOKENS, KEY_ACTIVITIES, KindName, LOGIN_GRANTS,
    LOGIN_SESSIONS, OIDC_GRANTS, SPENT_LOGINS,
};
use hanse_api::{ObjectMeta, Timestamp, json};
use hanse_controller::{NoCache, Plan, Reconciler, StepCtx, StepError, StepOutcome};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Op, Stored, StoredObject};
use serde::Deserialize;

/// Page size, and the maximum number of deletions per transaction.
const BATCH_SIZE: i64 = 100;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Default TTL of events in Kubernetes.
const HOUR: Duration = Duration::from_secs(3600);

/// Kinds that expire, with their retention after expiry. Credentials that users hold are kept for a day, so that users
/// can see that and when they expired.
const EXPIRING_KINDS: [(KindName, Duration); 10] = [
    (EVENTS, HOUR),
    (CHARGES, Duration::ZERO),
    (ACCESS_KEYS, DAY),
    (KEY_ACTIVITIES, Duration::ZERO),
    (ENROLMENT_TOKENS, DAY),
    (JOIN_TOKENS, DAY),
    (LOGIN_GRANTS, Duration::ZERO),
    (LOGIN_SESSIONS, Duration::ZERO),
    (SPENT_LOGINS, Duration::ZERO),
    (OIDC_GRANTS, Duration::ZERO),
];

/// Reconciler that deletes expired objects. Its keys are the plural names of the expiring kinds.
#[derive(Debug)]
pub struct Expiry;

/// Step that deletes the objects of one kind that expired more than `retention` before `now`.
#[derive(Debug)]
pub struct DeleteExpired {
    kind: KindName,
    retention: Duration,
    now: Timestamp,
}

#[async_trait]
impl Reconciler for Expiry {
    type Cache = NoCache;
    type Key = &'static str;
    type Step = DeleteExpired;

    const NAME: &'static str = "expiry";
    const CONCURRENCY: usize = 1;
    const RESYNC_INTERVAL: Duration = Duration::from_secs(600);

    fn affected_keys(&self, _cache: &NoCache, _change: &()) -> Vec<&'static str> {
        Vec::new()
    }

    fn keys(&self, _cache: &NoCache) -> Vec<&'static str> {
        EXPIRING_KINDS.iter().map(|(kind, _)| kind.plural).collect()
    }

    fn plan(&self, _cache: &NoCache, key: &&'static str, now: Timestamp) -> Plan<DeleteExpired> {
        match EXPIRING_KINDS.into_iter().find(|(kind, _)| kind.plural == *key) {
            Some((kind, retention)) => Plan::one("objects may have expired", DeleteExpired { kind, retention, now }),
            None => Plan::converged(),
        }
    }

    async fn step(&self, ctx: &StepCtx, step: &DeleteExpired) -> Result<StepOutcome, StepError> {
        let deleted = delete_expired(ctx, step).await?;
        if deleted > 0 {
            tracing::info!(kind = step.kind.plural, deleted, "deleted expired objects");
        }
        Ok(StepOutcome::Converged)
    }
}

/// The fields of an object that determine its expiry.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ExpiryFields {
    #[serde(default)]
    spec: ExpirySpec,
    #[serde(default)]
    metadata: ObjectMeta,
    /// This and the following fields apply to events only.
    last_timestamp: Option<Timestamp>,
    event_time: Option<Timestamp>,
    #[serde(default)]
    series: EventSeries,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct EventSeries {
    last_observed_time: Option<Timestamp>,
}

#[derive(Default, Deserialize)]
struct ExpirySpec {
    expires: Option<Timestamp>,
}

impl ExpiryFields {
    /// Returns when an event was last observed, capped at one day after its creation.
    fn last_observed(&self) -> Option<Timestamp> {
        let created = self.metadata.creation_timestamp?;
        let times = [self.last_timestamp, self.event_time, self.series.last_observed_time];
        let last = times.into_iter().flatten().fold(created, Timestamp::max);
        Some(last.min(created.plus(DAY)))
    }
}

/// Returns true if a stored object expired more than `retention` ago. Undecodable objects and those without an expiry
/// never expire.
fn is_expired(kind: &KindName, value: &[u8], retention: Duration, now: Timestamp) -> bool {
    let object = json::from_slice::<ExpiryFields>(value).ok();
    let expiry = object.and_then(|o| {
        if *kind == EVENTS {
            o.last_observed()
        } else {
            o.spec.expires
        }
    });
    expiry.is_some_and(|end| end.plus(retention) < now)
}

/// Returns true if an object expired more than `retention` ago, is the activity or charge of a deleted object, or is a
/// key that can never be valid again.
async fn should_delete(objects: &Objects, step: &DeleteExpired, stored: &StoredObject) -> Result<bool, ObjectError> {
    let DeleteExpired { kind, retention, now } = *step;
    if kind == CHARGES {
        let Ok(charge) = json::from_slice::<Charge>(&stored.value) else {
            return Ok(true);
        };
        let value = objects.get_local_value(&charge.spec.key).await?;
        return Ok(charge.spec.remaining(value.as_deref()).is_none());
    }
    if kind == KEY_ACTIVITIES {
        let key = ObjectKey::new(&ACCESS_KEYS, "", &stored.name);
        return Ok(objects.get_local(&key).await?.is_none());
    }
    if kind == ACCESS_KEYS
        && let Ok(key) = Stored::<AccessKey>::decode(&kind, stored.clone())
    {
        let idle_end = idle_expiry(objects, &key).await?;
        if idle_end.is_some_and(|end| end.plus(retention) < now) || is_orphaned(objects, &key.spec).await? {
            return Ok(true);
        }
    }
    Ok(is_expired(&kind, &stored.value, retention, now))
}

/// Returns true if the owner, creator or parent of an access key was deleted.
async fn is_orphaned(objects: &Objects, spec: &AccessKeySpec) -> Result<bool, ObjectError> {
    let Some(binding) = &spec.binding else {
        return Ok(false);
    };

    let key_of = |subject: Owner| {
        let (kind, name) = subject.kind_and_name();
        ObjectKey::new(kind, "", name)
    };
    let mut required = vec![(key_of(spec.owner()), &binding.owner_uid)];
    if let Some(creator) = &binding.creator {
        required.push((key_of(creator.subject()), &creator.uid));
    }
    if let Some(parent) = &binding.parent {
        required.push((ObjectKey::new(&ACCESS_KEYS, "", &parent.name), &parent.uid));
    }

    for (key, uid) in required {
        let is_replaced = |found: StoredObject| {
            json::from_slice::<ExpiryFields>(&found.value).is_ok_and(|object| object.metadata.uid != *uid)
        };
        if objects.get_local(&key).await?.is_none_or(is_replaced) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the time at which an access key expires from inactivity, if it has an idle timeout.
///
/// The stored time of its last use lags by a few minutes, which is far less than the retention.
async fn idle_expiry(objects: &Objects, key: &Stored<AccessKey>) -> Result<Option<Timestamp>, ObjectError> {
    if key.spec.idle_timeout().is_none() {
        return Ok(None);
    }
    let activity = objects.api::<KeyActivity>().local().get_readable(&key.key.name).await?;
    let last_use = activity.map(|activity| activity.spec.last);
    Ok(key.spec.idle_expiry(key.metadata.creation_timestamp, last_use))
}

/// Deletes the expired objects of one kind and returns their number.
async fn delete_expired(ctx: &StepCtx, step: &DeleteExpired) -> Result<usize, StepError> {
    let mut deleted = 0;
    let mut pages = ctx.objects.pager(&step.kind, None).page_size(BATCH_SIZE);
    while let Some(list) = pages.next().await? {
        let mut ops = Vec::new();
        for stored in &list.items {
            if should_delete(&ctx.objects, step, stored).await? {
                ops.push(Op::Delete {
                    key: ObjectKey::new(&step.kind, &stored.namespace, &stored.name),
                    expected: stored.revision,
                });
            }
        }

        let count = ops.len();
        if count > 0 {
            let result = match ctx.commit(ops.clone()).await {
                Err(StepError::Conflict(_)) => ctx.commit_each(ops).await,
                result => result,
            };
            match result {
                Ok(_) => deleted += count,
                // One object was changed or consumed concurrently. The others are deleted.
                Err(StepError::Conflict(_)) => {}
                Err(error) => return Err(error),
            }
        }
    }
    Ok(deleted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_objects_past_their_retention_are_expired() {
        let day = Timestamp::from_millis(24 * 3600 * 1000);
        let expiring_at = |end: &str| format!("{{\"spec\":{{\"expires\":{end}}}}}");
        let expired = |object: &str, retention| is_expired(&ACCESS_KEYS, object.as_bytes(), retention, day);
        let midnight = expiring_at("\"1970-01-01T00:00:00Z\"");
        let noon = expiring_at("\"1970-01-01T12:00:00Z\"");
        assert!(expired(&midnight, Duration::ZERO) && expired(&noon, Duration::ZERO));
        assert!(!expired(&midnight, DAY), "the retention must have passed completely");
        assert!(expired(&midnight, DAY - Duration::from_millis(1)) && !expired(&noon, DAY));
        let later = expiring_at("\"1970-01-02T00:00:00Z\"");
        for never in [
            later.as_str(),
            &expiring_at("null"),
            "{\"spec\":{}}",
            "{}",
            "",
            &expiring_at("\"soon\""),
        ] {
            assert!(!expired(never, Duration::ZERO), "{never}");
        }
    }

    #[test]
    fn events_expire_an_hour_after_they_were_last_observed() {
        let event = |more: &str| format!("{{\"metadata\":{{\"creationTimestamp\":\"1970-01-01T00:00:00Z\"}}{more}}}");
        let plain = event("");
        let repeated = event(",\"lastTimestamp\":null,\"series\":{\"lastObservedTime\":\"1970-01-01T02:00:00.5Z\"}");
        let far_future = event(",\"eventTime\":\"2999-01-01T00:00:00Z\"");
        let expired = |event: &str, hours: i64| {
            is_expired(
                &EVENTS,
                event.as_bytes(),
                HOUR,
                Timestamp::from_millis(hours * 3_600_000 + 1),
            )
        };
        assert!(expired(&plain, 1) && !expired(&plain, 0));
        assert!(expired(&repeated, 4) && !expired(&repeated, 3));
        assert!(expired(&far_future, 25) && !expired(&far_future, 24));
    }
}
