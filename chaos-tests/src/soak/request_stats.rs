//! Request statistics of a soak run, and the classification of expected errors.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// Maximum number of recorded errors. A run that reaches it has failed anyway.
const MAX_ERRORS: usize = 100_000;

/// Returns the cause of `error` if a member's failure or restart can explain it, and `None` otherwise.
///
/// kube-apiserver never retries a write, because it cannot know whether the first attempt took effect. It returns its
/// store client's error instead.
pub(super) fn transient_cause(error: &kube::Error) -> Option<&'static str> {
    const CONNECTION_ERRORS: [&str; 8] = [
        // For watches. etcd members also cancel watches that require a leader while they have none.
        "etcdserver: no leader",
        "code = Unavailable",
        "connection refused",
        "connection reset",
        "error reading from server",
        "transport is closing",
        "leader changed",
        "request timed out",
    ];

    let status = match error {
        kube::Error::Api(status) => status,
        // kube-apiserver closes the connection of a request that exceeds its timeout. Its liveness is checked
        // separately.
        kube::Error::Service(_) | kube::Error::HyperError(_) => return Some("the API server closed the connection"),
        _ => return None,
    };

    let mentions = |patterns: &[&str]| patterns.iter().any(|pattern| status.message.contains(pattern));
    match status.code {
        // The connection to the member broke during the request.
        500 | 503 if mentions(&CONNECTION_ERRORS) => Some("the store's connection broke"),
        500 | 504 if mentions(&["context deadline exceeded", "request did not complete", "Timeout"]) => {
            Some("the store took too long")
        }
        // The watch cache lost its own watch of the store and is reinitializing.
        429 if mentions(&["storage is (re)initializing", "please try again"]) => {
            Some("the watch cache is reinitializing")
        }
        503 if mentions(&["storage is (re)initializing", "unable to handle the request"]) => {
            Some("the watch cache is reinitializing")
        }
        _ => None,
    }
}

/// Recorder of request outcomes.
#[derive(Debug)]
pub(super) struct RequestRecorder {
    inner: Mutex<Inner>,
}

#[derive(Debug)]
struct Inner {
    /// Latency of each acknowledged request, in microseconds, by verb.
    latencies: BTreeMap<&'static str, Vec<u32>>,
    errors: Vec<(Instant, String)>,
    last_write: Instant,
    /// The longest time without an acknowledged write.
    longest_write_gap: Duration,
}

/// Latency statistics of one verb.
#[derive(Clone, Debug)]
pub struct VerbLatency {
    /// The verb, such as `create` or `update`.
    pub verb: &'static str,
    /// Number of acknowledged requests.
    pub count: usize,
    /// Median latency, in milliseconds.
    pub p50: f64,
    /// 99th percentile latency, in milliseconds.
    pub p99: f64,
    /// Maximum latency, in milliseconds.
    pub max: f64,
}

impl RequestRecorder {
    pub(super) fn new(now: Instant) -> Self {
        let inner = Inner {
            latencies: BTreeMap::new(),
            errors: Vec::new(),
            last_write: now,
            longest_write_gap: Duration::ZERO,
        };
        Self {
            inner: Mutex::new(inner),
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn record_success(&self, verb: &'static str, latency: Duration, now: Instant) {
        let mut inner = self.lock();
        let micros = u32::try_from(latency.as_micros()).unwrap_or(u32::MAX);
        inner.latencies.entry(verb).or_default().push(micros);
        if matches!(verb, "create" | "update" | "delete") {
            let gap = now.saturating_duration_since(inner.last_write);
            inner.longest_write_gap = inner.longest_write_gap.max(gap);
            inner.last_write = now;
        }
    }

    pub(super) fn record_failure(&self, reason: &str, now: Instant) {
        let mut inner = self.lock();
        if inner.errors.len() < MAX_ERRORS {
            inner.errors.push((now, reason.to_owned()));
        }
    }

    pub(super) fn count(&self) -> (usize, usize) {
        let inner = self.lock();
        (inner.latencies.values().map(Vec::len).sum(), inner.errors.len())
    }

    pub(super) fn longest_write_gap(&self) -> Duration {
        self.lock().longest_write_gap
    }

    pub(super) fn errors(&self) -> Vec<(Instant, String)> {
        self.lock().errors.clone()
    }

    pub(super) fn errors_by_cause(&self) -> BTreeMap<String, usize> {
        let mut causes = BTreeMap::new();
        for (_, reason) in self.errors() {
            *causes.entry(reason).or_default() += 1;
        }
        causes
    }

    pub(super) fn latency_by_verb(&self) -> Vec<VerbLatency> {
        let inner = self.lock();
        let line = |(verb, samples): (&&'static str, &Vec<u32>)| {
            let mut samples = samples.clone();
            samples.sort_unstable();
            let percentile = |percent: usize| {
                let index = (samples.len() * percent / 100).min(samples.len().saturating_sub(1));
                f64::from(samples.get(index).copied().unwrap_or_default()) / 1000.0
            };
            VerbLatency {
                verb,
                count: samples.len(),
                p50: percentile(50),
                p99: percentile(99),
                max: percentile(100),
            }
        };
        inner.latencies.iter().map(line).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(code: u16, message: &str) -> kube::Error {
        let status = kube::core::Status {
            code,
            message: message.into(),
            ..Default::default()
        };
        kube::Error::Api(Box::new(status))
    }

    #[test]
    fn only_errors_caused_by_a_lost_member_are_transient() {
        for (code, message) in [
            (
                500,
                "rpc error: code = Unavailable desc = error reading from server: EOF",
            ),
            (500, "etcdserver: request timed out"),
            (500, "etcdserver: no leader"),
            (504, "Timeout: request did not complete within the allotted timeout"),
            (429, "storage is (re)initializing"),
        ] {
            assert!(transient_cause(&error(code, message)).is_some(), "{code} {message}");
        }
        for (code, message) in [
            (500, "etcdserver: mvcc: database space exceeded"),
            (500, "illegal base64 data"),
            (403, "leader changed"),
            (404, "not found"),
            (429, "slow down"),
        ] {
            assert!(transient_cause(&error(code, message)).is_none(), "{code} {message}");
        }
    }

    #[test]
    fn longest_write_gap_ignores_reads() {
        let started = Instant::now();
        let after = |secs| started + Duration::from_secs(secs);
        let recorder = RequestRecorder::new(started);
        recorder.record_success("create", Duration::from_millis(2), after(1));
        recorder.record_success("get", Duration::from_millis(2), after(3));
        recorder.record_success("update", Duration::from_millis(4), after(6));
        recorder.record_success("update", Duration::from_millis(8), after(7));
        assert_eq!(recorder.longest_write_gap(), Duration::from_secs(5));
        let lines = recorder.latency_by_verb();
        let update = lines.iter().find(|line| line.verb == "update").unwrap();
        assert_eq!((update.count, update.p50, update.max), (2, 8.0, 8.0));
    }
}
