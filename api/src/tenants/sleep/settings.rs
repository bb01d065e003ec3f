//! The settings of automatic sleep, from a tenant cluster's definition and from its annotations.

use super::annotations::{SLEEP_AFTER, SLEEP_SCHEDULE, TIMEZONE, WAKEUP_SCHEDULE};
use super::{digest, schedule};
use crate::access::limits::StringMap;
use crate::status::Cause;
use crate::tenants::{Definition, instance_metadata};
use jiff::tz::TimeZone;
use std::time::Duration;

/// The `sleep.auto` section of `vcluster.yaml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AutoSleep {
    /// Time without activity after which the tenant cluster sleeps.
    pub after_inactivity: Option<Duration>,
    /// Cron schedule on which it sleeps.
    pub schedule: Option<String>,
    /// Cron schedule on which it wakes.
    pub wakeup_schedule: Option<String>,
    /// IANA time zone of the schedules.
    pub timezone: Option<String>,
}

impl AutoSleep {
    /// Validates the settings. The fields of the errors are paths in `vcluster.yaml`, such as `sleep.auto.schedule`.
    pub fn validate(&self) -> Vec<Cause> {
        let mut errors = Vec::new();
        let zone = schedule::parse_zone(self.timezone.as_deref()).unwrap_or_else(|reason| {
            errors.push(Cause::invalid(
                "sleep.auto.timezone",
                format!("Invalid value: {reason}"),
            ));
            TimeZone::UTC
        });
        for (field, expression) in [
            ("sleep.auto.schedule", &self.schedule),
            ("sleep.auto.wakeup.schedule", &self.wakeup_schedule),
        ] {
            if let Some(Err(reason)) = expression.as_deref().map(|text| schedule::validate(text, &zone)) {
                errors.push(Cause::invalid(field, format!("Invalid value: {reason}")));
            }
        }
        errors
    }

    /// Returns the settings that apply to a tenant cluster: these, which are from its `definition`, and those of its
    /// `annotations` that the definition does not override.
    #[must_use]
    pub(crate) fn with_annotations(&self, definition: &Definition, annotations: &StringMap) -> Self {
        let get = |key: &str| {
            let value = annotations.get(key).filter(|value| !value.is_empty());
            value.filter(|_| !self.overrides(definition, key)).cloned()
        };
        let annotated = get(SLEEP_AFTER).and_then(|text| text.parse().ok());
        let limit = annotated.map(Duration::from_secs).or(self.after_inactivity);
        Self {
            after_inactivity: limit.filter(|limit| !limit.is_zero()),
            schedule: get(SLEEP_SCHEDULE).or_else(|| self.schedule.clone()),
            wakeup_schedule: get(WAKEUP_SCHEDULE).or_else(|| self.wakeup_schedule.clone()),
            timezone: get(TIMEZONE).or_else(|| self.timezone.clone()),
        }
    }

    /// Returns the annotations that `definition` sets, although these settings of its `vcluster.yaml` take precedence.
    pub fn overridden_annotations(&self, definition: &Definition) -> Vec<&'static str> {
        let defined = instance_metadata::of(definition).annotations;
        let mut keys = vec![SLEEP_AFTER, SLEEP_SCHEDULE, WAKEUP_SCHEDULE];
        keys.retain(|key| defined.contains_key(*key) && self.overrides(definition, key));
        keys
    }

    /// Returns true if the annotation `key` has no effect, because it could weaken what the definition requires.
    pub(super) fn overrides(&self, definition: &Definition, key: &str) -> bool {
        // Template admission protects the annotations that the definition itself sets.
        let sources = [&definition.metadata, &definition.instance_template.metadata];
        let sets = |key: &str| sources.iter().any(|metadata| metadata.annotations.contains_key(key));
        let has_limit = self.after_inactivity.is_some_and(|limit| !limit.is_zero());
        let has_schedule = self.schedule.is_some() || sets(SLEEP_SCHEDULE);
        match key {
            SLEEP_AFTER => has_limit,
            SLEEP_SCHEDULE => self.schedule.is_some(),
            WAKEUP_SCHEDULE => {
                self.wakeup_schedule.is_some() || (!sets(key) && (has_limit || has_schedule || sets(SLEEP_AFTER)))
            }
            TIMEZONE => self.timezone.is_some() || (!sets(key) && (has_schedule || self.wakeup_schedule.is_some())),
            _ => false,
        }
    }

    /// Returns a digest of the schedules and their time zone. It is empty if there is no schedule.
    pub(super) fn schedule_digest(&self) -> String {
        if self.schedule.is_none() && self.wakeup_schedule.is_none() {
            return String::new();
        }
        let parts = [&self.schedule, &self.wakeup_schedule, &self.timezone];
        digest(&parts.map(|part| part.as_deref().unwrap_or_default()))
    }
}
