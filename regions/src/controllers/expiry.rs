//! TTL controller: deletes expired access keys, tokens and logins, and events that are older than an hour.
//!
//! Expired credentials are rejected anyway, so this only reclaims storage. It runs infrequently, and the next pass
//! retries whatever failed.
//!
//! The leader of the management group runs it, with a few objects per transaction. An object that changed after it was
//! read is not deleted.

use crate::apiserver::backend::Backend;
use hanse_api::kinds::{
    ACCESS_KEYS, ENROLMENT_TOKENS, EVENTS, JOIN_TOKENS, KEY_ACTIVITIES, KindName, LOGIN_GRANTS, LOGIN_SESSIONS,
    OIDC_GRANTS, SPENT_LOGINS,
};
use hanse_api::resources::AccessKey;
use hanse_api::{ObjectMeta, Timestamp};
use hanse_runtime::BoxError;
use hanse_state::Role;
use hanse_state::objects::{ObjectError, ObjectKey, Op, StoredObject};
use serde::Deserialize;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between leadership checks.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Interval between passes.
const SWEEP_INTERVAL: Duration = Duration::from_secs(600);
/// Page size, and the maximum number of deletions per transaction.
const BATCH_SIZE: i64 = 100;
const DAY: Duration = Duration::from_secs(24 * 3600);
/// Default TTL of events in Kubernetes.
const HOUR: Duration = Duration::from_secs(3600);

/// Kinds that expire, with their retention after expiry. Credentials that users hold are kept for a day, so that users
/// can see that and when they expired.
const EXPIRING_KINDS: [(KindName, Duration); 9] = [
    (EVENTS, HOUR),
    (ACCESS_KEYS, DAY),
    (KEY_ACTIVITIES, Duration::ZERO),
    (ENROLMENT_TOKENS, DAY),
    (JOIN_TOKENS, DAY),
    (LOGIN_GRANTS, Duration::ZERO),
    (LOGIN_SESSIONS, Duration::ZERO),
    (SPENT_LOGINS, Duration::ZERO),
    (OIDC_GRANTS, Duration::ZERO),
];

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
    let object = serde_json::from_slice::<ExpiryFields>(value).ok();
    let expiry = object.and_then(|o| {
        if *kind == EVENTS {
            o.last_observed()
        } else {
            o.spec.expires
        }
    });
    expiry.is_some_and(|end| end.plus(retention) < now)
}

/// Returns true if an object expired more than `retention` ago, or records the activity of a deleted key.
async fn should_delete(
    backend: &Backend,
    kind: &KindName,
    stored: &StoredObject,
    (retention, now): (Duration, Timestamp),
) -> Result<bool, ObjectError> {
    if *kind == KEY_ACTIVITIES {
        let key = ObjectKey::new(&ACCESS_KEYS, "", &stored.name);
        return Ok(backend.objects.get_local(&key).await?.is_none());
    }
    if *kind == ACCESS_KEYS
        && let Ok(key) = serde_json::from_slice::<AccessKey>(&stored.value)
        && let Some(end) = backend.activity.idle_expiry(&key).await?
        && end.plus(retention) < now
    {
        return Ok(true);
    }
    Ok(is_expired(kind, &stored.value, retention, now))
}

/// Runs the controller until `stop` is cancelled.
pub(crate) async fn run(backend: Backend, stop: CancellationToken) -> Result<(), BoxError> {
    let clock = &backend.clock;
    let mut last: Option<Duration> = None;
    loop {
        let due = last.is_none_or(|last| clock.mono().saturating_sub(last) >= SWEEP_INTERVAL);
        if due && backend.objects.store().status().role == Role::Leader {
            last = Some(clock.mono());
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = sweep(&backend, clock.wall()) => {}
            }
        }
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            () = clock.sleep(LEADER_CHECK_INTERVAL) => {}
        }
    }
}

async fn sweep(backend: &Backend, now: Timestamp) {
    for (kind, retention) in &EXPIRING_KINDS {
        match sweep_kind(backend, kind, *retention, now).await {
            Ok(0) => {}
            Ok(deleted) => tracing::info!(kind = kind.plural, deleted, "deleted expired objects"),
            Err(error) => tracing::warn!(kind = kind.plural, %error, "cannot delete expired objects"),
        }
    }
}

/// Deletes the expired objects of one kind and returns their number.
async fn sweep_kind(
    backend: &Backend,
    kind: &KindName,
    retention: Duration,
    now: Timestamp,
) -> Result<usize, ObjectError> {
    let (objects, mut deleted) = (&backend.objects, 0);
    let mut pages = objects.pager(kind, None).page_size(BATCH_SIZE);
    while let Some(list) = pages.next().await? {
        let delete = |stored: &StoredObject| Op::Delete {
            key: ObjectKey::new(kind, stored.namespace.as_str(), stored.name.as_str()),
            expected: stored.revision,
        };
        let mut ops: Vec<Op> = Vec::new();
        for stored in &list.items {
            if should_delete(backend, kind, stored, (retention, now)).await? {
                ops.push(delete(stored));
            }
        }
        let count = ops.len();
        if count > 0 {
            match objects.commit(ops).await {
                Ok(_) => deleted += count,
                // One object was changed or consumed concurrently. The next pass deletes the others.
                Err(ObjectError::PreconditionFailed { .. }) => {}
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
        let (midnight, noon) = (
            expiring_at("\"1970-01-01T00:00:00Z\""),
            expiring_at("\"1970-01-01T12:00:00Z\""),
        );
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
        let (plain, repeated, far_future) = (
            event(""),
            event(",\"lastTimestamp\":null,\"series\":{\"lastObservedTime\":\"1970-01-01T02:00:00.5Z\"}"),
            event(",\"eventTime\":\"2999-01-01T00:00:00Z\""),
        );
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
