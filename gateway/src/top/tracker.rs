//! The histories of all tenant clusters that this server has served during the last hour.

use super::history::{History, Origin};
use hanse_api::Timestamp;
use hanse_api::services::top::{
    CallerSample, Counts, RequestCounts, Sample, SampleQuery, StoreCounts, micros, minute_of,
};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_telemetry::metrics::{IntCounter, Registry, counter, register};
use parking_lot::{Mutex, RwLock};
use std::cmp::Reverse;
use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::coop::consume_budget;
use tokio_util::sync::CancellationToken;

/// Maximum number of histories. Beyond it, further tenant clusters are not counted until some have expired.
const MAX_TENANTS: usize = 20_000;
/// Maximum number of callers that all histories together keep of past minutes. Each that has any gets an equal share.
const MAX_PAST_CALLERS: usize = 100_000;
/// Maximum number of callers in a sample.
const MAX_SAMPLED_CALLERS: usize = 50;
const TRIM_INTERVAL: Duration = Duration::from_mins(1);

type SharedHistory = Arc<Mutex<History>>;

/// The load on each tenant cluster during the last hour, as this server has seen it.
pub struct LoadTracker {
    /// By UID. Each has its own lock, so that tenant clusters wait neither for each other nor for a report.
    histories: RwLock<HashMap<String, SharedHistory>>,
    started: Timestamp,
    pub(super) clock: SharedClock,
    uncounted: IntCounter,
}

impl fmt::Debug for LoadTracker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LoadTracker(..)")
    }
}

impl LoadTracker {
    pub(crate) fn new(clock: SharedClock, registry: &Registry) -> Self {
        let uncounted = counter(
            "hanse_gateway_uncounted_calls_total",
            "Number of requests and store calls that hanse top lacks, because too many tenant clusters are counted.",
        );
        Self {
            histories: RwLock::default(),
            started: clock.wall(),
            clock,
            uncounted: register(registry, uncounted),
        }
    }

    fn current_minute(&self) -> i64 {
        minute_of(self.clock.wall())
    }

    /// Calls `change` with the history of `tenant`, which is created if necessary, and with the current minute.
    fn update(&self, tenant: &str, change: impl FnOnce(&mut History, i64)) {
        let now = self.current_minute();
        if let Some(history) = self.histories.read().get(tenant) {
            change(&mut history.lock(), now);
            return;
        }

        let mut histories = self.histories.write();
        if histories.len() >= MAX_TENANTS {
            self.uncounted.inc();
            return;
        }
        let history = histories.entry(tenant.to_owned()).or_default();
        change(&mut history.lock(), now);
    }

    fn get(&self, tenant: &str) -> Option<SharedHistory> {
        self.histories.read().get(tenant).cloned()
    }

    fn all(&self) -> Vec<(String, SharedHistory)> {
        let histories = self.histories.read();
        let copy = |(uid, history): (&String, &SharedHistory)| (uid.clone(), Arc::clone(history));
        histories.iter().map(copy).collect()
    }

    pub(super) fn record_request(&self, tenant: &str, origin: Origin<'_>, counts: &RequestCounts) {
        self.update(tenant, |history, now| history.add_requests(now, origin, counts));
    }

    /// Returns true if a request of `user` to `tenant` was authorized during the last hour, as far as is remembered.
    pub(super) fn has_served(&self, tenant: &str, user: &str) -> bool {
        self.get(tenant).is_some_and(|history| history.lock().has_served(user))
    }

    /// Counts a read of the store by the host of the tenant cluster with the UID `tenant`.
    pub fn record_store_read(&self, tenant: &str, duration: Duration) {
        let counts = StoreCounts {
            reads: 1,
            read_micros: micros(duration),
            ..StoreCounts::default()
        };
        self.update(tenant, |history, now| history.add_store_calls(now, &counts));
    }

    /// Like [`Self::record_store_read`], for a write.
    pub fn record_store_write(&self, tenant: &str, duration: Duration) {
        let counts = StoreCounts {
            writes: 1,
            write_micros: micros(duration),
            ..StoreCounts::default()
        };
        self.update(tenant, |history, now| history.add_store_calls(now, &counts));
    }

    /// Counts writes of a tenant cluster that the store has delayed or rejected.
    pub fn record_throttled_writes(&self, tenant: &str, throttled_writes: u64) {
        let counts = StoreCounts {
            throttled_writes,
            ..StoreCounts::default()
        };
        self.update(tenant, |history, now| history.add_store_calls(now, &counts));
    }

    /// Returns what this server has counted of the tenant clusters that `query` names.
    pub async fn sample(&self, query: &SampleQuery) -> Sample {
        let mut sample = Sample {
            counting_since: self.started,
            ..Sample::default()
        };
        for uid in &query.tenants {
            if let Some(history) = self.get(uid) {
                add_to_sample(&mut sample, uid, &history.lock(), query.first_minute);
            }
            consume_budget().await;
        }
        sample
    }

    /// Returns the UIDs and the totals of the `limit` tenant clusters with the most requests during the last `minutes`.
    /// Store calls decide between those with equally many.
    pub(super) fn busiest(&self, minutes: i64, limit: usize) -> Vec<(String, Counts)> {
        let first = self.current_minute() - minutes;
        let mut all = self.all();
        all.sort_by_cached_key(|(uid, history)| {
            let Counts { requests, store } = history.lock().counts_since(first);
            (Reverse(requests.all), Reverse(store.reads + store.writes), uid.clone())
        });

        let with_total = |(uid, history): (String, SharedHistory)| {
            let total = history.lock().total();
            (uid, total)
        };
        all.into_iter().take(limit).map(with_total).collect()
    }

    /// Removes what is older than an hour, and the callers that exceed their limit.
    async fn trim(&self) {
        let now = self.current_minute();
        let all = self.all();
        let with_callers = all.iter().filter(|(_, history)| history.lock().has_callers()).count();
        let allowance = MAX_PAST_CALLERS / with_callers.max(1);

        for (_, history) in all {
            history.lock().trim(now, allowance);
            consume_budget().await;
        }
        self.histories.write().retain(|_, history| !history.lock().is_empty());
    }

    /// Keeps the histories within their limits until `stop` is cancelled.
    pub(crate) async fn run(self: Arc<Self>, stop: CancellationToken) -> Result<(), BoxError> {
        loop {
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.clock.sleep(TRIM_INTERVAL) => self.trim().await,
            }
        }
    }
}

fn add_to_sample(sample: &mut Sample, uid: &str, history: &History, first_minute: i64) {
    for (minute, counts) in history.minutes() {
        sample.minutes.entry(minute).or_default().add(&counts);
    }
    sample
        .tenants
        .insert(uid.to_owned(), history.counts_since(first_minute));

    for (user, counts) in history.callers_since(first_minute) {
        let place = sample
            .callers
            .partition_point(|larger| larger.counts.requests >= counts.requests);
        if place < MAX_SAMPLED_CALLERS {
            let caller = CallerSample {
                tenant: uid.to_owned(),
                user: user.to_owned(),
                counts,
            };
            sample.callers.insert(place, caller);
            sample.callers.truncate(MAX_SAMPLED_CALLERS);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::testing::ManualClock;

    fn request(tracker: &LoadTracker, tenant: &str, all: u64) {
        let origin = Origin {
            user: "ann",
            client: "kubectl",
            request: Some("list pods"),
        };
        let counts = RequestCounts {
            all,
            ..RequestCounts::default()
        };
        tracker.record_request(tenant, origin, &counts);
    }

    #[tokio::test]
    async fn histories_are_limited_and_idle_ones_are_removed() {
        let clock = ManualClock::default();
        let tracker = LoadTracker::new(Arc::new(clock.clone()), &Registry::new());
        for index in 0..=MAX_TENANTS {
            tracker.record_store_read(&index.to_string(), Duration::ZERO);
        }
        assert_eq!((tracker.all().len(), tracker.uncounted.get()), (MAX_TENANTS, 1));

        clock.advance(Duration::from_mins(61));
        request(&tracker, "7", 1);
        tracker.trim().await;
        assert_eq!(Vec::from_iter(tracker.all().into_iter().map(|(uid, _)| uid)), ["7"]);
    }

    #[tokio::test]
    async fn sample_has_only_the_named_tenants_and_their_largest_callers() {
        let tracker = LoadTracker::new(Arc::new(ManualClock::default()), &Registry::new());
        for size in 1..=100 {
            request(&tracker, &size.to_string(), size);
        }

        let query = SampleQuery {
            tenants: (1..=80).map(|size: u64| size.to_string()).collect(),
            first_minute: tracker.current_minute(),
        };
        let sample = tracker.sample(&query).await;
        assert!(sample.tenants.keys().eq(&query.tenants));
        assert_eq!(sample.minutes[&query.first_minute].requests.all, 80 * 81 / 2);

        let sizes = Vec::from_iter(sample.callers.iter().map(|caller| caller.counts.requests));
        assert_eq!(sizes, Vec::from_iter((31..=80).rev()));
    }
}
