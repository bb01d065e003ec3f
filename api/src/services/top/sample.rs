//! What one server tells another about the load, and the report that follows from the samples of all.

use super::counts::{CallerCounts, Counts, per_second};
use super::report::{Caller, GatewayCoverage, LoadPoint, MAX_MINUTES, TenantLoad, TopOrder, TopQuery, TopReport};
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};
use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const MINUTE_MILLIS: i64 = 60_000;
/// Maximum number of callers in a report.
const MAX_CALLERS: usize = 10;

/// Returns the number of the minute that contains `time`, counted from 1970.
pub const fn minute_of(time: Timestamp) -> i64 {
    time.as_millis().div_euclid(MINUTE_MILLIS)
}

const fn start_of(minute: i64) -> Timestamp {
    Timestamp::from_millis(minute * MINUTE_MILLIS)
}

/// What a server is asked for. The server that asks has checked that its caller may see these tenant clusters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SampleQuery {
    /// UIDs of the tenant clusters.
    pub tenants: BTreeSet<String>,
    /// The first minute that counts for [`Sample::tenants`] and [`Sample::callers`].
    pub first_minute: i64,
}

impl SampleQuery {
    /// Returns what [`summarize`] needs from each server for the same arguments.
    pub fn new(query: &TopQuery, tenants: &BTreeMap<String, TenantLoad>, now: Timestamp) -> Self {
        Self {
            tenants: tenants.keys().cloned().collect(),
            first_minute: first_minute(query, now),
        }
    }
}

fn first_minute(query: &TopQuery, now: Timestamp) -> i64 {
    minute_of(now) - i64::from(query.minutes)
}

/// What one server has counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Sample {
    /// Time at which the server started.
    pub counting_since: Timestamp,
    /// The sum of the tenant clusters in each minute that the server remembers.
    pub minutes: BTreeMap<i64, Counts>,
    /// The counts of each tenant cluster that has any, by UID.
    pub tenants: BTreeMap<String, Counts>,
    /// The callers with the most requests.
    pub callers: Vec<CallerSample>,
}

/// One caller in a [`Sample`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CallerSample {
    /// UID of the tenant cluster.
    pub tenant: String,
    /// Name of the user.
    pub user: String,
    /// The user's requests.
    pub counts: CallerCounts,
}

/// The sample of each server by name, or `None` if it did not respond.
pub type Samples = BTreeMap<String, Option<Sample>>;

/// Returns the report on `tenants`, which are keyed by UID and have no load yet. It has no resources and no workloads.
pub fn summarize(
    query: &TopQuery,
    mut tenants: BTreeMap<String, TenantLoad>,
    samples: &Samples,
    now: Timestamp,
) -> TopReport {
    let responses = Vec::from_iter(samples.values().flatten());

    // Time in which no server counted would lower the rates. Another server's clock may be ahead of `now`.
    let earliest = responses.iter().map(|sample| sample.counting_since).min();
    let counting_since = earliest.unwrap_or_default().min(now);
    let start = start_of(first_minute(query, now)).max(counting_since);
    let period = now.since(start);

    let callers = callers(&tenants, &responses, period);

    let mut total = Counts::default();
    for (uid, tenant) in &mut tenants {
        let counts = sum(responses.iter().filter_map(|sample| sample.tenants.get(uid)));
        tenant.load = counts.load(period);
        total.add(&counts);
    }

    let tenant_count = tenants.len();
    let mut tenants = Vec::from_iter(tenants.into_values());
    tenants.sort_by(|a, b| compare(query.sort, a, b));
    tenants.truncate(query.limit);

    let coverage = |(name, sample): (&String, &Option<Sample>)| GatewayCoverage {
        name: name.clone(),
        counting_since: sample.as_ref().map(|sample| sample.counting_since),
    };
    TopReport {
        start,
        end: now,
        gateways: samples.iter().map(coverage).collect(),
        total: total.load(period),
        series: series(&responses, counting_since, now),
        tenant_count,
        tenants,
        callers,
        resources: None,
        workloads: None,
    }
}

fn sum<'a>(parts: impl Iterator<Item = &'a Counts>) -> Counts {
    let mut total = Counts::default();
    for part in parts {
        total.add(part);
    }
    total
}

fn series(samples: &[&Sample], counting_since: Timestamp, now: Timestamp) -> Vec<LoadPoint> {
    let point = |minute: i64| {
        let time = start_of(minute);
        let counts = sum(samples.iter().filter_map(|sample| sample.minutes.get(&minute)));
        let end = start_of(minute + 1).min(now);
        let load = counts.load(end.since(time.max(counting_since)));
        LoadPoint { time, load }
    };

    let current = minute_of(now);
    (current - i64::from(MAX_MINUTES)..=current).map(point).collect()
}

fn callers(tenants: &BTreeMap<String, TenantLoad>, samples: &[&Sample], period: Duration) -> Vec<Caller> {
    let mut merged = BTreeMap::<(&str, &str), CallerCounts>::new();
    for caller in samples.iter().flat_map(|sample| &sample.callers) {
        let key = (caller.tenant.as_str(), caller.user.as_str());
        merged.entry(key).or_default().add(&caller.counts);
    }

    let mut callers = Vec::new();
    for ((uid, user), counts) in merged {
        let Some(tenant) = tenants.get(uid) else { continue };
        callers.push(Caller {
            project: tenant.project.clone(),
            tenant: tenant.name.clone(),
            user: user.to_owned(),
            request: counts.request,
            client: counts.client,
            requests: counts.requests,
            requests_per_second: per_second(counts.requests, period),
            errors: counts.errors,
            throttled: counts.throttled,
        });
    }

    callers.sort_by_key(|caller| Reverse(caller.requests));
    callers.truncate(MAX_CALLERS);
    callers
}

/// Orders tenant clusters by the chosen figure, then by their size, and then by name.
fn compare(order: TopOrder, a: &TenantLoad, b: &TenantLoad) -> Ordering {
    let figure = |tenant: &TenantLoad| match order {
        TopOrder::Rate => tenant.load.requests as f64,
        TopOrder::Errors => tenant.load.errors as f64,
        TopOrder::Latency => tenant.load.latency.unwrap_or_default().p99_ms,
        TopOrder::Throttled => (tenant.load.throttled + tenant.load.store.throttled_writes) as f64,
        TopOrder::Size => tenant.size.unwrap_or_default().percent() as f64,
    };
    let bytes = |tenant: &TenantLoad| tenant.size.unwrap_or_default().bytes;

    figure(b)
        .total_cmp(&figure(a))
        .then_with(|| bytes(b).cmp(&bytes(a)))
        .then_with(|| (&a.project, &a.name).cmp(&(&b.project, &b.name)))
}
