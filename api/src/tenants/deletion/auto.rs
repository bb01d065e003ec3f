//! Deletion of tenant clusters and spaces after inactivity.
//!
//! The deadline is the last activity plus the limit. The final warning fixes the time of the deletion: the deadline, or
//! the end of a notice period if that is later. It is due two notice periods before the deadline, so it postpones the
//! deletion only if it is late, because the limit is new or the platform was down. Unfinished work makes the limit
//! start again, so that its results are not deleted as soon as it ends.

use super::protection;
use crate::meta::ObjectMeta;
use crate::tenants::VirtualClusterInstance;
use crate::tenants::adoption;
use crate::tenants::config::TenantConfig;
use crate::tenants::deleted::delete_after;
use crate::tenants::sleep::last_activity;
use crate::time::Timestamp;
use std::time::Duration;

/// Time that is added to the deadline, so that a request just before it can still be recorded.
pub const RECORDING_MARGIN: Duration = Duration::from_secs(30);
/// Range of the notice period, which is an eighth of the limit.
const MIN_NOTICE: Duration = Duration::from_secs(30);
const MAX_NOTICE: Duration = Duration::from_secs(3600);
/// Maximum time between the first warning and the deadline, which is otherwise a quarter of the limit.
const MAX_EARLY_NOTICE: Duration = Duration::from_secs(7 * 24 * 3600);
/// Delay after which a deletion that was not carried out needs a new final warning.
const MAX_DELAY: Duration = Duration::from_secs(600);
/// Prefixes of the annotations that keep requests from counting as activity.
const ACTIVITY_FILTERS: [&str; 2] = ["sleepmode.loft.sh/ignore-", "sleepmode.loft.sh/force-duration"];

/// What is due for a tenant cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It has no limit.
    Off,
    /// It has a limit, but cannot be deleted.
    Blocked {
        /// Machine-readable reason, in CamelCase.
        reason: &'static str,
        /// The way to allow the deletion.
        remedy: String,
    },
    /// It was used recently.
    Active {
        /// Time of the first warning.
        until: Timestamp,
    },
    /// It had unfinished work at the last check.
    Postponed {
        /// Time of the next check.
        until: Timestamp,
    },
    /// The first warning is due.
    Warning {
        /// Expected time of the deletion.
        at: Timestamp,
        /// Time of the final warning.
        until: Timestamp,
    },
    /// The final warning is due.
    FinalWarning {
        /// Time of the deletion.
        at: Timestamp,
    },
    /// It must be deleted.
    Delete,
}

impl Stage {
    /// Returns the time at which the next stage is due, if time alone ends this one.
    pub const fn end(&self) -> Option<Timestamp> {
        match self {
            Self::Active { until } | Self::Postponed { until } | Self::Warning { until, .. } => Some(*until),
            Self::FinalWarning { at } => Some(*at),
            Self::Off | Self::Blocked { .. } | Self::Delete => None,
        }
    }

    /// Returns true for the warnings and the deletion, which unfinished work prevents.
    pub const fn leads_to_deletion(&self) -> bool {
        matches!(self, Self::Warning { .. } | Self::FinalWarning { .. } | Self::Delete)
    }
}

/// Returns the inactivity limit of a tenant cluster. `vcluster.yaml` takes precedence over the annotation.
pub fn limit(meta: &ObjectMeta, config: &TenantConfig) -> Option<Duration> {
    let configured = config.delete_after.filter(|limit| !limit.is_zero());
    configured.or_else(|| delete_after(meta).ok().flatten())
}

/// Returns what is due at `now`.
pub fn stage(vci: &VirtualClusterInstance, config: &TenantConfig, now: Timestamp) -> Stage {
    let Some(limit) = limit(&vci.metadata, config) else {
        return Stage::Off;
    };
    if let Some(remedy) = protection(&vci.metadata, config) {
        return Stage::Blocked {
            reason: "DeletionProtected",
            remedy,
        };
    }
    if adoption::is_released_by_deletion(vci) {
        return Stage::Blocked {
            reason: "Adopted",
            remedy: adoption::ALLOW_DELETION.to_owned(),
        };
    }
    // The part that cannot be read may be the protection.
    if let Some(error) = config.errors.first() {
        let remedy = format!("correct the invalid setting {} first", error.field);
        return Stage::Blocked {
            reason: "InvalidConfiguration",
            remedy,
        };
    }

    let postponed = vci.status.deletion.postponed_at.filter(|at| *at >= last_activity(vci));
    let idle_since = postponed.unwrap_or_else(|| last_activity(vci));
    // Only whole seconds are stored.
    let deadline = idle_since.plus(limit).plus(RECORDING_MARGIN).ceil_to_second();

    let notice = (limit / 8).clamp(MIN_NOTICE, MAX_NOTICE);
    let final_warning = deadline.minus(notice * 2);
    let first_warning = deadline.minus((limit / 4).min(MAX_EARLY_NOTICE)).min(final_warning);

    if let Some(at) = postponed {
        let until = first_warning.max(at.plus(MIN_NOTICE));
        if now < until {
            return Stage::Postponed { until };
        }
    }
    if now < first_warning {
        return Stage::Active { until: first_warning };
    }
    if now < final_warning {
        return Stage::Warning {
            at: deadline,
            until: final_warning,
        };
    }

    let scheduled = vci.status.deletion.scheduled_at;
    match scheduled.filter(|at| *at >= deadline && now <= at.plus(MAX_DELAY)) {
        Some(at) if now >= at => Stage::Delete,
        Some(at) => Stage::FinalWarning { at },
        None => Stage::FinalWarning {
            at: deadline.max(now.plus(notice).ceil_to_second()),
        },
    }
}

/// Returns true if a change of a tenant cluster can make it be deleted sooner.
pub fn hastens_deletion(
    old: &ObjectMeta,
    old_config: &TenantConfig,
    new: &ObjectMeta,
    new_config: &TenantConfig,
) -> bool {
    let is_blocked =
        |meta: &ObjectMeta, config: &TenantConfig| protection(meta, config).is_some() || !config.errors.is_empty();
    // A limit counts even under protection, because it takes effect when another user lifts that.
    let Some(after) = limit(new, new_config) else {
        return false;
    };
    let is_new_filter = |(key, value): (&String, &String)| {
        ACTIVITY_FILTERS.iter().any(|prefix| key.starts_with(prefix)) && old.annotations.get(key) != Some(value)
    };
    limit(old, old_config).is_none_or(|before| after < before)
        || (is_blocked(old, old_config) && !is_blocked(new, new_config))
        || new.annotations.iter().any(is_new_filter)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::ANNOTATION_NON_DELETABLE;
    use crate::tenants::deleted::ANNOTATION_DELETE_AFTER;

    const HOUR: i64 = 3600;
    const TWO_DAYS: (&str, &str) = (ANNOTATION_DELETE_AFTER, "172800");

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_millis(1_700_000_000_000 + seconds * 1000)
    }

    fn tenant(annotations: &[(&str, &str)]) -> VirtualClusterInstance {
        let mut vci = VirtualClusterInstance::default();
        vci.metadata.creation_timestamp = Some(at(0));
        let pairs = annotations
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
        vci.metadata.annotations = pairs.collect();
        vci
    }

    /// Acts as the controller does, once a minute while `is_up`. Returns the second of the deletion.
    fn deletion_time(mut vci: VirtualClusterInstance, is_up: impl Fn(i64) -> bool) -> i64 {
        for second in (0..200 * HOUR).step_by(60).filter(|second| is_up(*second)) {
            vci.status.deletion.scheduled_at = match stage(&vci, &TenantConfig::default(), at(second)) {
                Stage::Delete => return second,
                Stage::FinalWarning { at } => Some(at),
                _ => None,
            };
        }
        panic!("it was never deleted");
    }

    #[test]
    fn deletion_is_punctual_unless_the_warning_was_late() {
        for (outage, expected) in [
            (0..0, 48 * HOUR + 60),
            (10 * HOUR..46 * HOUR, 48 * HOUR + 60),
            // A failover delays the deletion by no more than its own duration.
            (48 * HOUR..48 * HOUR + 300, 48 * HOUR + 300),
            // After a long outage, or when the limit is new, a full notice period follows.
            (40 * HOUR..48 * HOUR - 60, 49 * HOUR - 60),
            (47 * HOUR..60 * HOUR, 61 * HOUR),
            (0..100 * HOUR, 101 * HOUR),
        ] {
            let time = deletion_time(tenant(&[TWO_DAYS]), |second| !outage.contains(&second));
            assert_eq!(time, expected, "outage {outage:?}");
        }
    }

    #[test]
    fn activity_cancels_a_scheduled_deletion() {
        let mut vci = tenant(&[TWO_DAYS]);
        let config = TenantConfig::default();
        let deadline = at(48 * HOUR + 30);
        let until = at(46 * HOUR + 30);
        assert_eq!(
            stage(&vci, &config, at(40 * HOUR)),
            Stage::Warning { at: deadline, until }
        );
        vci.status.deletion.scheduled_at = Some(deadline);
        assert_eq!(stage(&vci, &config, deadline), Stage::Delete);
        vci.status.sleep.last_activity = Some(at(47 * HOUR));
        assert_eq!(
            stage(&vci, &config, deadline),
            Stage::Active {
                until: at(83 * HOUR + 30)
            }
        );
    }

    #[test]
    fn configuration_wins_over_the_annotation_and_protection_over_both() {
        let vci = tenant(&[TWO_DAYS]);
        let mut config = TenantConfig {
            delete_after: Some(Duration::from_secs(60)),
            ..TenantConfig::default()
        };
        assert_eq!(limit(&vci.metadata, &config), config.delete_after);
        config.prevent_deletion = true;
        assert!(matches!(
            stage(&vci, &config, at(HOUR)),
            Stage::Blocked {
                reason: "DeletionProtected",
                ..
            }
        ));
        for text in ["0", "-1", "2d", "99999999999"] {
            let vci = tenant(&[(ANNOTATION_DELETE_AFTER, text)]);
            assert_eq!(stage(&vci, &TenantConfig::default(), at(HOUR)), Stage::Off, "{text}");
            assert_eq!(delete_after(&vci.metadata).is_ok(), text == "0", "{text}");
        }
    }

    #[test]
    fn only_changes_towards_deletion_hasten_it() {
        let protected = (ANNOTATION_NON_DELETABLE, "true");
        let ignore = ("sleepmode.loft.sh/ignore-all", "true");
        let shorter = (ANNOTATION_DELETE_AFTER, "60");
        let hastens = |old: &[(&str, &str)], new: &[(&str, &str)]| {
            let config = TenantConfig::default();
            hastens_deletion(&tenant(old).metadata, &config, &tenant(new).metadata, &config)
        };
        assert!(hastens(&[], &[TWO_DAYS]));
        assert!(hastens(&[TWO_DAYS], &[shorter]));
        assert!(hastens(&[TWO_DAYS, protected], &[TWO_DAYS]));
        assert!(hastens(&[TWO_DAYS], &[TWO_DAYS, ignore]));
        assert!(!hastens(&[shorter], &[TWO_DAYS]));
        assert!(!hastens(&[TWO_DAYS, ignore], &[TWO_DAYS, ignore]));
        assert!(!hastens(&[TWO_DAYS], &[]));
        assert!(!hastens(&[protected], &[ignore]));
    }
}
