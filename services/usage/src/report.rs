//! Reads a cost report: the records, plus each meter's usage up to the watermark, all at one revision.

use crate::calendar::{seconds, timestamp};
use crate::meter::Meter;
use crate::metering::Cursor;
use crate::query::ReportQuery;
use crate::record::Records;
use crate::storage::{View, cursor_key, decode};
use crate::summary::Summary;
use hanse_api::Timestamp;
use hanse_api::fleet::delegation::RegionalRegistry;
use hanse_api::kinds::{PRICE_LISTS, USAGE_METERS, USAGE_RECORDS};
use hanse_api::name::project_namespace;
use hanse_api::services::cost::CostReport;
use hanse_api::services::price_list::{PRICE_LIST_NAME, PriceList};
use hanse_state::objects::{ObjectError, ObjectKey, Objects, Stored};
use std::collections::BTreeMap;
use std::ops::Range;

/// Age of the watermark, in seconds, from which a report warns that metering is behind.
const MAX_DELAY: i64 = 120;
/// Seconds by which a region may be behind the management group before a report warns.
const MAX_REGIONAL_DELAY: i64 = 30;

/// The usage that the caller may see.
#[derive(Clone, Debug)]
pub enum Visibility {
    /// That of all projects, including deleted ones.
    All,
    /// That of these projects, as UIDs by name.
    Projects(BTreeMap<String, String>),
}

/// Computes a cost report. Any server can do so.
///
/// # Errors
///
/// Returns [`ObjectError::Rejected`] if the period or the step is unavailable or the report is too large, and another
/// error if the store cannot be read.
pub async fn report(
    objects: &Objects,
    query: &ReportQuery,
    visibility: &Visibility,
    now: Timestamp,
) -> Result<CostReport, ObjectError> {
    let view = View::latest(objects).await?;
    let cursor = view.get(&cursor_key()).await?;
    let cursor: Cursor = cursor.as_ref().map(decode).transpose()?.unwrap_or_default();
    let prices = view.get(&ObjectKey::new(&PRICE_LISTS, "", PRICE_LIST_NAME)).await?;
    let prices = prices.map(|stored| Stored::<PriceList>::decode(&PRICE_LISTS, stored));
    let prices = prices.transpose()?.map(|stored| stored.object).unwrap_or_default();

    let now = seconds(now).max(cursor.now);
    let period = query.period(now)?;
    let currency = query.currency.as_ref().unwrap_or(&prices.spec.currency);
    let mut summary = Summary::new(query, period.clone(), currency, now);

    let mut partitions = view.partitions().await?;
    partitions.retain(|partition| partition.start < period.end && period.start < partition.end());
    let projects = match visibility {
        Visibility::All => vec![None],
        Visibility::Projects(projects) => projects.iter().map(Some).collect(),
    };
    // The watermarks of the store groups whose tenant clusters the report includes.
    let mut groups = BTreeMap::<u32, i64>::new();
    for project in projects {
        let prefixes = project.map(|(name, uid)| (format!("{}/", project_namespace(name)), format!("{uid}.")));
        let (meter_prefix, record_prefix) = prefixes.unwrap_or_default();

        for partition in &partitions {
            let mut scan = view.scan(USAGE_RECORDS, &format!("{}/{record_prefix}", partition.namespace()));
            while let Some(page) = scan.next().await? {
                for stored in &page {
                    summary.add(&decode(stored)?)?;
                }
            }
        }

        let mut scan = view.scan(USAGE_METERS, &meter_prefix);
        while let Some(page) = scan.next().await? {
            let mut unrecorded = Records::default();
            for stored in &page {
                let meter: Meter = decode(stored)?;
                let account = &meter.state.labels.account;
                let is_selected = project.is_none_or(|(_, uid)| *uid == account.project_uid) && query.matches(account);
                if !is_selected {
                    continue;
                }

                let mut until = cursor.until;
                if meter.regional.is_some()
                    && let Some(delegation) = meter.state.delegation
                {
                    until = until.min(cursor.regional_watermark(&meter));
                    let lowest = groups.entry(delegation.group).or_insert(until);
                    *lowest = until.min(*lowest);
                }
                meter.accrue(until.min(period.end), now, &mut unrecorded);
            }
            for record in unrecorded.0.values() {
                summary.add(record)?;
            }
        }
    }

    let mut report = summary.finish();
    report.warnings.extend(warnings(&cursor, &period, now));
    let until = groups.values().copied().fold(cursor.until, i64::min);
    report.metered_until = timestamp(until);
    report.prices = prices.spec;

    groups.retain(|_, until| *until < period.end.min(cursor.until - MAX_REGIONAL_DELAY));
    for (group, until) in groups {
        report.warnings.push(regional_warning(objects, group, until).await?);
    }
    Ok(report)
}

async fn regional_warning(objects: &Objects, group: u32, until: i64) -> Result<String, ObjectError> {
    let registry = objects
        .api::<RegionalRegistry>()
        .local()
        .get_opt(&group.to_string())
        .await?;
    let region = registry.map_or_else(|| "a region".to_owned(), |r| format!("region {}", r.spec.region));
    let until = timestamp(until);
    Ok(format!(
        "{region} has not sent its usage after {until}; it is added when the region is connected again"
    ))
}

fn warnings(cursor: &Cursor, period: &Range<i64>, now: i64) -> Vec<String> {
    let gaps = cursor
        .gaps
        .iter()
        .filter(|(start, end)| *start < period.end && period.start < *end);
    let mut warnings = Vec::from_iter(gaps.map(|(start, end)| {
        let start = timestamp(*start);
        let end = timestamp(*end);
        format!("usage from {start} to {end} is estimated, because the history of that time was no longer available")
    }));
    if cursor.until == 0 {
        warnings.push("metering has not started yet".to_owned());
    } else if cursor.until < period.end.min(now - MAX_DELAY) {
        warnings.push(format!(
            "metering is behind: usage after {} is missing",
            timestamp(cursor.until)
        ));
    }
    warnings
}
