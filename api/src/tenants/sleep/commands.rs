//! Validates the annotations that a user writes, and translates the commands among them into requests.

use super::activity::list_items;
use super::annotations::{
    DELETE_AFTER, DISABLE_INGRESS_WAKEUP, DISABLE_METRICS_TRACKING, FORCE, FORCE_DURATION, IGNORE_ACTIVE_CONNECTIONS,
    IGNORE_ALL, IGNORE_GROUPS, IGNORE_INGRESSES, IGNORE_RESOURCE_NAMES, IGNORE_RESOURCE_VERBS, IGNORE_RESOURCES,
    IGNORE_USER_AGENTS, IGNORE_VERBS, LAST_ACTIVITY, PREFIX, REPORTED, SLEEP_AFTER, SLEEP_SCHEDULE, SLEEPING_SINCE,
    TIMEZONE, WAKEUP_SCHEDULE,
};
use super::settings::AutoSleep;
use super::state::Client;
use super::{bounded, from_unix_seconds, schedule};
use crate::access::limits::StringMap;
use crate::status::Cause;
use crate::tenants::request::TenantRequest;
use crate::tenants::sleep_status::{SleepType, WakeCause};
use crate::tenants::virtual_cluster_instance::definition;
use crate::tenants::{VirtualClusterInstance, instance_metadata};
use crate::time::Timestamp;
use jiff::tz::TimeZone;
use std::time::Duration;

/// Maximum value of an annotation in seconds: ten years.
const MAX_SECONDS: u64 = 10 * 365 * 86_400;

/// Maximum length of a list, in bytes. The gateway matches every request against it.
const MAX_LIST_BYTES: usize = 1024;

/// Time by which a client's clock may be behind. An older [`LAST_ACTIVITY`] comes from an old manifest.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(300);

/// Validates the annotations that differ from `old`. `defined` returns the settings of the tenant cluster's definition.
pub fn validate_annotations(
    old: &StringMap,
    vci: &VirtualClusterInstance,
    defined: impl Fn() -> AutoSleep,
) -> Vec<Cause> {
    let annotations = &vci.metadata.annotations;
    let zone = schedule::parse_zone(annotations.get(TIMEZONE).map(String::as_str)).unwrap_or(TimeZone::UTC);

    let mut errors = Vec::new();
    for (key, value) in annotations {
        if !key.starts_with(PREFIX) || old.get(key) == Some(value) {
            continue;
        }

        // The `vcluster` CLI always sends its time zone, so that one cannot be rejected.
        let is_setting = [SLEEP_AFTER, SLEEP_SCHEDULE, WAKEUP_SCHEDULE].contains(&key.as_str());
        let is_from_definition = || instance_metadata::of(definition(vci)).annotations.get(key) == Some(value);
        let result = if is_setting && !is_from_definition() && defined().overrides(definition(vci), key) {
            Err("the tenant cluster's template or vcluster.yaml decides this; change it there".to_owned())
        } else {
            validate_value(key, value, &zone)
        };
        if let Err(reason) = result {
            let message = format!("Invalid value: {:?}: {reason}", bounded(value));
            errors.push(Cause::invalid(format!("metadata.annotations[{key}]"), message));
        }
    }
    errors
}

fn validate_value(key: &str, value: &str, zone: &TimeZone) -> Result<(), String> {
    let require = |is_valid: bool, reason: &str| if is_valid { Ok(()) } else { Err(reason.to_owned()) };
    let is_short = value.len() <= MAX_LIST_BYTES;
    match key {
        FORCE
        | IGNORE_ALL
        | IGNORE_ACTIVE_CONNECTIONS
        | IGNORE_INGRESSES
        | DISABLE_INGRESS_WAKEUP
        | DISABLE_METRICS_TRACKING => require(matches!(value, "true" | "false"), "must be true or false"),
        FORCE_DURATION | SLEEP_AFTER => require(
            value.parse::<u64>().is_ok_and(|seconds| seconds <= MAX_SECONDS),
            &format!("must be a whole number of seconds from 0 to {MAX_SECONDS}"),
        ),
        LAST_ACTIVITY => require(value.parse::<i64>().is_ok(), "must be a Unix time in seconds"),
        SLEEP_SCHEDULE | WAKEUP_SCHEDULE if value.is_empty() => Ok(()),
        SLEEP_SCHEDULE | WAKEUP_SCHEDULE => schedule::validate(value, zone).map_err(|error| error.to_string()),
        TIMEZONE => schedule::parse_zone(Some(value))
            .map(drop)
            .map_err(|error| error.to_string()),
        IGNORE_GROUPS | IGNORE_VERBS | IGNORE_RESOURCES | IGNORE_USER_AGENTS => {
            require(is_short, &format!("must have at most {MAX_LIST_BYTES} bytes"))
        }
        IGNORE_RESOURCE_VERBS | IGNORE_RESOURCE_NAMES => require(
            is_short && list_items(value).all(|rule| rule.contains('=')),
            &format!("must be a list such as \"pods=a b, deployments.apps=c\", of at most {MAX_LIST_BYTES} bytes"),
        ),
        // The rules for deletion validate it.
        DELETE_AFTER => Ok(()),
        _ if REPORTED.contains(&key) => Ok(()),
        _ => Err("this annotation is not supported on tenant clusters; remove it".to_owned()),
    }
}

/// Returns the request of a write that changes the annotations from `old` to those of `vci`, whose status is the stored
/// one. The annotations must be valid.
pub fn command(
    old: &StringMap,
    vci: &VirtualClusterInstance,
    client: Client<'_>,
    now: Timestamp,
) -> Option<TenantRequest> {
    if vci.metadata.deletion_timestamp.is_some() {
        return None;
    }

    let new = &vci.metadata.annotations;
    let changed = |key: &str| old.get(key) != new.get(key);
    let is_forced = |annotations: &StringMap| annotations.get(FORCE).is_some_and(|value| value == "true");
    let duration = new.get(FORCE_DURATION).and_then(|text| text.parse::<u64>().ok());
    let sleep = &vci.status.sleep;

    // A manifest from before this sleep lacks its annotations, but does not ask to end it.
    let knows_state = !changed(SLEEPING_SINCE);
    let unforced = is_forced(old) && !is_forced(new) && knows_state;
    let forced = (is_forced(new) && !is_forced(old))
        || (changed(FORCE_DURATION) && duration.is_some())
        || (changed(FORCE_DURATION) && is_forced(new) && knows_state);
    // A manifest that was exported during an earlier sleep does not ask for another one.
    let forced = forced && (knows_state || !new.contains_key(SLEEPING_SINCE) || sleep.last_wake.is_none());

    let reported = new.get(LAST_ACTIVITY).filter(|_| changed(LAST_ACTIVITY));
    let reported = reported.and_then(|text| text.parse().ok()).map(from_unix_seconds);
    let is_active = reported.is_some_and(|time| {
        time.plus(MAX_CLOCK_SKEW) >= now || sleep.sleeping_since.is_some_and(|since| time >= since)
    });
    // A new limit starts now. The gateways may not have recorded recent activity yet.
    let has_new_limit = changed(SLEEP_AFTER) && new.contains_key(SLEEP_AFTER);

    let is_asleep = vci.status.is_asleep();
    if is_asleep && (unforced || (is_active && !forced && !sleep.is_locked(now))) {
        Some(TenantRequest::Wake(client.wake(WakeCause::Manual, now)))
    } else if forced {
        Some(TenantRequest::Sleep {
            time: now,
            sleep_type: if duration.is_some() {
                SleepType::ForcedDuration
            } else {
                SleepType::Forced
            },
            seconds: duration.unwrap_or(0),
            confirmed_loss: vci.status.confirmed_loss.clone(),
        })
    } else if !is_asleep && (is_active || has_new_limit) {
        Some(TenantRequest::Activity { time: now, info: None })
    } else {
        None
    }
}
