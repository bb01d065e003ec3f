//! The `snapshots` section. A field without effect is an error here, because its author would rely on snapshots that
//! do not exist.

use super::reader::Reader;
use super::unsupported::report_remaining;
use crate::compatibility::Impact;
use crate::name::check_subdomain;
use crate::services::history::MAX_HISTORY_HOURS;
use crate::services::retention::{MIN_COPIES_FOR_PERIOD, Retention, Schedule, ScheduleError};
use crate::services::snapshot::ProjectBucket;
use crate::services::snapshot_rules::SnapshotSettings;
use crate::services::storage::{BucketUrl, Service};
use crate::status::Cause;
use std::ops::RangeInclusive;

/// Default of `retention.period` and of `retention.maxSnapshots`.
const DEFAULT_RETENTION: u32 = 30;
/// Range of `retention.period`, in days.
const PERIOD_DAYS: RangeInclusive<u32> = 1..=3650;
/// Range of `retention.maxSnapshots`.
const MAX_SNAPSHOTS: RangeInclusive<u32> = MIN_COPIES_FOR_PERIOD..=365;
/// Range of `historyHours`.
const HISTORY_HOURS: RangeInclusive<u32> = 0..=MAX_HISTORY_HOURS;
const STORAGE_TYPE: &str = "auto.storage.type";

/// Takes the whole section out of `values`, so that it never reaches a control plane.
pub(super) fn read(values: &mut Reader) -> SnapshotSettings {
    let section = values.take("snapshots").unwrap_or_default();
    let mut section = values.nested("snapshots", section);
    let settings = SnapshotSettings {
        is_disabled: section.boolean("auto.enabled") == Some(false),
        schedule: schedule(&mut section),
        history_hours: number(&mut section, "auto.historyHours", &HISTORY_HOURS),
        bucket: bucket(&mut section),
    };
    if settings.is_disabled && settings.schedule.is_some() {
        section.reject::<()>("auto.enabled", "remove the schedule too, to turn snapshots off");
    } else if settings.is_disabled && settings.history_hours > Some(0) {
        section.reject::<()>("auto.enabled", "remove historyHours too, to turn snapshots off");
    }

    if section.errors.is_empty() {
        report_remaining(&mut section);
        let message = "Invalid value: this field is not supported, or does not belong to storage.type; remove it";
        let errors = section.unsupported.iter().map(|finding| match finding.impact {
            Impact::Unknown => Cause::invalid(&finding.field, format!("Invalid value: it {}", finding.message)),
            _ => Cause::invalid(&finding.field, message),
        });
        section.errors.extend(errors);
    }

    if section.errors.is_empty() {
        return settings;
    }
    values.errors.append(&mut section.errors);
    SnapshotSettings::default()
}

fn schedule(section: &mut Reader) -> Option<(Schedule, Retention)> {
    let needs_schedule = !section.peek("auto.retention").is_null() || !section.peek("auto.timezone").is_null();
    let retention = Retention {
        period_days: number(section, "auto.retention.period", &PERIOD_DAYS).unwrap_or(DEFAULT_RETENTION),
        max_count: number(section, "auto.retention.maxSnapshots", &MAX_SNAPSHOTS).unwrap_or(DEFAULT_RETENTION),
    };
    let zone = section.string("auto.timezone");
    match section
        .string("auto.schedule")
        .map(|text| Schedule::parse(&text, zone.as_deref()))
    {
        Some(Ok(schedule)) => Some((schedule, retention)),
        Some(Err(ScheduleError::Expression(reason))) => section.reject("auto.schedule", &reason),
        Some(Err(ScheduleError::Zone(reason))) => section.reject("auto.timezone", &reason),
        None if needs_schedule => section.reject("auto.schedule", "is required with retention or timezone"),
        None => None,
    }
}

fn number(section: &mut Reader, path: &str, range: &RangeInclusive<u32>) -> Option<u32> {
    let text = section.string(path)?;
    let number = text.parse().ok().filter(|number| range.contains(number));
    let reason = format!("must be a whole number from {} to {}", range.start(), range.end());
    number.or_else(|| section.reject(path, &reason))
}

fn bucket(section: &mut Reader) -> Option<ProjectBucket> {
    let kind = section.string(STORAGE_TYPE)?;
    let (service, url_field) = match kind.as_str() {
        "s3" => (Service::S3, "url"),
        "gcs" => (Service::Gcs, "url"),
        "azure" => (Service::Azure, "blobUrl"),
        _ => {
            let reason = "must be s3, gcs or azure; omit storage to use the installation's storage";
            return section.reject(STORAGE_TYPE, reason);
        }
    };

    let [url_path, name_path, namespace_path] = [url_field, "credential.secretName", "credential.secretNamespace"]
        .map(|field| format!("auto.storage.{kind}.{field}"));

    let url = section.string(&url_path).unwrap_or_default();
    match BucketUrl::parse(&url) {
        Ok(parsed) if parsed.service == service => {}
        Ok(_) => return section.reject(&url_path, &format!("must be a URL for the storage type {kind}")),
        Err(reason) => return section.reject(&url_path, &reason.0),
    }

    if section.take(&namespace_path).is_some() {
        let reason = "the secret is always a ProjectSecret of the tenant cluster's project; remove this field";
        return section.reject(&namespace_path, reason);
    }
    match section.string(&name_path).filter(|name| check_subdomain(name).is_ok()) {
        Some(secret_name) => Some(ProjectBucket { url, secret_name }),
        None => section.reject(&name_path, "must be the name of a ProjectSecret with the credentials"),
    }
}
