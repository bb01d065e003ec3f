//! What a server counts. Counts of any periods, tenant clusters and servers can be added; rates and percentiles cannot.

use super::report::{Latency, Load, Stages, StoreLoad};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Response header in which an agent tells the gateway for how many microseconds it had the request. The agent replaces
/// any value from the API server, and the gateway does not pass it on.
pub const HOST_TIME_HEADER: &str = "x-hanse-host-micros";

/// Upper bounds of the latency buckets in milliseconds. The last bucket also has all slower requests.
const BOUNDS_MS: [u32; 16] = [
    1, 2, 5, 10, 20, 50, 100, 200, 500, 1000, 2000, 5000, 10_000, 20_000, 40_000, 80_000,
];

/// Returns `time` in whole microseconds. The result saturates.
pub fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Returns the mean of `count` durations that add up to `micros`, in milliseconds.
fn mean_ms(micros: u64, count: u64) -> Option<f64> {
    (count > 0).then(|| micros as f64 / count as f64 / 1000.0)
}

/// Returns the rate of `count` events. A period counts as at least a second, so that its first event is not a spike.
pub(super) fn per_second(count: u64, period: Duration) -> f64 {
    count as f64 / period.as_secs_f64().max(1.0)
}

/// Requests through a gateway.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestCounts {
    /// Number of all requests.
    pub all: u64,
    /// Number of those that failed with a 5xx status.
    pub errors: u64,
    /// Number of those that were rejected with 429.
    pub throttled: u64,
    /// Number of those whose stages were measured. The following numbers and sums cover only these.
    pub timed: u64,
    /// Number of requests that read a resource.
    pub reads: u64,
    /// Number of requests that changed a resource.
    pub writes: u64,
    /// Time in the gateway.
    pub gateway_micros: u64,
    /// Time between the gateway and the agent.
    pub tunnel_micros: u64,
    /// Time on the host, including that which the API server waited for the store.
    pub host_micros: u64,
    /// Number of requests in each latency bucket, whether or not their stages were measured.
    pub latencies: [u32; BOUNDS_MS.len()],
}

impl RequestCounts {
    /// Adds one request to the histogram of latencies.
    pub fn observe_latency(&mut self, latency: Duration) {
        let bucket = BOUNDS_MS.partition_point(|bound| Duration::from_millis(u64::from(*bound)) < latency);
        let count = &mut self.latencies[bucket.min(BOUNDS_MS.len() - 1)];
        *count = count.saturating_add(1);
    }

    /// Adds `other`.
    pub fn add(&mut self, other: &Self) {
        self.all += other.all;
        self.errors += other.errors;
        self.throttled += other.throttled;
        self.timed += other.timed;
        self.reads += other.reads;
        self.writes += other.writes;
        self.gateway_micros += other.gateway_micros;
        self.tunnel_micros += other.tunnel_micros;
        self.host_micros += other.host_micros;
        for (count, more) in self.latencies.iter_mut().zip(other.latencies) {
            *count = count.saturating_add(more);
        }
    }

    /// Returns the latency that `fraction` of the requests did not exceed, like Prometheus' `histogram_quantile`.
    fn percentile_ms(&self, fraction: f64) -> Option<f64> {
        let total: f64 = self.latencies.into_iter().map(f64::from).sum();

        let mut rank = total * fraction;
        let mut lower = 0.0;
        for (count, upper) in self.latencies.into_iter().zip(BOUNDS_MS) {
            let count = f64::from(count);
            let upper = f64::from(upper);
            if count > 0.0 && rank <= count {
                return Some(lower + (upper - lower) * rank / count);
            }
            rank -= count;
            lower = upper;
        }
        None
    }
}

/// Calls of API servers to the store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StoreCounts {
    /// Number of reads.
    pub reads: u64,
    /// Their total duration.
    pub read_micros: u64,
    /// Number of writes.
    pub writes: u64,
    /// Their total duration.
    pub write_micros: u64,
    /// Number of writes that a rate limit delayed, or that flow control rejected.
    pub throttled_writes: u64,
}

impl StoreCounts {
    /// Adds `other`.
    pub fn add(&mut self, other: &Self) {
        self.reads += other.reads;
        self.read_micros += other.read_micros;
        self.writes += other.writes;
        self.write_micros += other.write_micros;
        self.throttled_writes += other.throttled_writes;
    }
}

/// Everything that is counted, apart from the callers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// The requests.
    pub requests: RequestCounts,
    /// The store calls.
    pub store: StoreCounts,
}

impl Counts {
    /// Adds `other`.
    pub fn add(&mut self, other: &Self) {
        self.requests.add(&other.requests);
        self.store.add(&other.store);
    }

    /// Returns the load that these counts amount to during `period`.
    pub fn load(&self, period: Duration) -> Load {
        let store = StoreLoad {
            reads_per_second: per_second(self.store.reads, period),
            writes_per_second: per_second(self.store.writes, period),
            read_ms: mean_ms(self.store.read_micros, self.store.reads),
            write_ms: mean_ms(self.store.write_micros, self.store.writes),
            throttled_writes: self.store.throttled_writes,
        };
        Load {
            requests: self.requests.all,
            requests_per_second: per_second(self.requests.all, period),
            errors: self.requests.errors,
            throttled: self.requests.throttled,
            latency: self.latency(&store),
            store,
        }
    }

    fn latency(&self, store: &StoreLoad) -> Option<Latency> {
        Some(Latency {
            p50_ms: self.requests.percentile_ms(0.5)?,
            p99_ms: self.requests.percentile_ms(0.99)?,
            stages: self.stages(store),
        })
    }

    fn stages(&self, store: &StoreLoad) -> Option<Stages> {
        let requests = &self.requests;
        let host_ms = mean_ms(requests.host_micros, requests.timed)?;

        // An API server does not say for which request it calls the store.
        let reading_ms = requests.reads as f64 * store.read_ms.unwrap_or_default();
        let writing_ms = requests.writes as f64 * store.write_ms.unwrap_or_default();
        let store_ms = host_ms.min((reading_ms + writing_ms) / requests.timed as f64);

        Some(Stages {
            gateway_ms: mean_ms(requests.gateway_micros, requests.timed)?,
            tunnel_ms: mean_ms(requests.tunnel_micros, requests.timed)?,
            api_server_ms: host_ms - store_ms,
            store_ms,
        })
    }
}

/// The requests of one user to one tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CallerCounts {
    /// Number of requests.
    pub requests: u64,
    /// Number of those that failed with a 5xx status.
    pub errors: u64,
    /// Number of those that were rejected with 429.
    pub throttled: u64,
    /// The prevailing request.
    pub request: String,
    /// The program that sent it.
    pub client: String,
    /// Number of votes by which that request leads.
    pub lead: u64,
}

impl CallerCounts {
    /// Adds `other`.
    pub fn add(&mut self, other: &Self) {
        self.requests += other.requests;
        self.errors += other.errors;
        self.throttled += other.throttled;
        self.vote(&other.request, &other.client, other.lead);
    }

    /// Counts `votes` for a kind of request. One that has a majority prevails in any order, and the others need no
    /// memory (Boyer and Moore, "MJRTY: A Fast Majority Vote Algorithm", 1991).
    pub fn vote(&mut self, request: &str, client: &str, votes: u64) {
        if self.request == request && self.client == client {
            self.lead += votes;
            return;
        }

        let is_unset = self.request.is_empty();
        if votes > self.lead || is_unset {
            request.clone_into(&mut self.request);
            client.clone_into(&mut self.client);
        }
        self.lead = self.lead.abs_diff(votes);
    }
}
