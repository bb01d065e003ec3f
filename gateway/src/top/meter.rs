//! Measures one request to a tenant cluster, and decides whether it counts.
//!
//! Anyone can address a request to any tenant cluster. It counts only if its caller has access, so that strangers can
//! neither change the figures nor appear among the callers.

use super::history::Origin;
use super::tracker::LoadTracker;
use crate::sleep::SleepState;
use hanse_api::services::top::{HOST_TIME_HEADER, RequestCounts, micros};
use hanse_apiserver::request_info::RequestInfo;
use hanse_audit::context::AuditContext;
use http::{Extensions, HeaderMap};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Maximum lengths in bytes of the texts that are kept of a caller.
const MAX_USER_BYTES: usize = 160;
const MAX_REQUEST_BYTES: usize = 80;
const MAX_CLIENT_BYTES: usize = 32;

/// What a request asks of the API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Read,
    Write,
    /// A watch, a log or a session. It has no latency.
    Stream,
    /// A request to an application behind the API server, whose errors are not those of the control plane.
    Application,
    /// Discovery, a review or the like, which needs no store.
    Other,
}

impl Class {
    fn of(info: &RequestInfo) -> Self {
        match info.verb.as_str() {
            _ if info.is_app_proxy() => Self::Application,
            _ if info.long_running() => Self::Stream,
            _ if !info.is_resource || info.resource.ends_with("reviews") => Self::Other,
            "get" | "list" => Self::Read,
            _ => Self::Write,
        }
    }
}

/// A request whose caller has access to the tenant cluster.
struct Authorized {
    /// UID of the tenant cluster.
    tenant: String,
    description: String,
    class: Class,
}

/// The attempt that got a response from a host.
#[derive(Clone, Copy, Debug)]
struct Exchange {
    round_trip: Duration,
    /// The part of the round trip that the agent claims.
    on_host: Duration,
}

/// What the proxy has found out about a request. It is an extension of every request to a tenant cluster.
#[derive(Default)]
pub(crate) struct Measurement {
    authorized: OnceLock<Authorized>,
    exchange: Mutex<Option<Exchange>>,
}

impl Measurement {
    /// Returns the measurement of the request with these `extensions`.
    pub(crate) fn of(extensions: &Extensions) -> Option<&Arc<Self>> {
        extensions.get()
    }

    /// Notes that the caller may send the request to the tenant cluster with the UID `tenant`.
    pub(crate) fn note_authorized(extensions: &Extensions, tenant: &str, info: &RequestInfo) {
        let Some(measurement) = Self::of(extensions) else {
            return;
        };
        measurement.authorized.get_or_init(|| Authorized {
            tenant: tenant.to_owned(),
            description: describe(info),
            class: Class::of(info),
        });
    }

    /// Notes that a host has responded with `headers` after `round_trip`.
    pub(crate) fn note_response(&self, round_trip: Duration, headers: &HeaderMap) {
        let claimed = headers.get(HOST_TIME_HEADER);
        let claimed = claimed.and_then(|value| value.to_str().ok()?.parse::<u64>().ok());

        // A project may run its own agent, which must not be able to inflate the sums of the fleet.
        *self.exchange.lock() = claimed.map(|micros| Exchange {
            round_trip,
            on_host: Duration::from_micros(micros).min(round_trip),
        });
    }
}

/// Returns what this server knows of the tenant cluster with a project and a name.
type KnownState<'a> = dyn Fn(&str, &str) -> Option<Arc<SleepState>> + Sync + 'a;

/// Counts a request when it is dropped, so that one whose client has given up waiting is not missed.
pub(crate) struct RequestMeter<'a> {
    tracker: &'a LoadTracker,
    known_state: &'a KnownState<'a>,
    audit: &'a AuditContext,
    measurement: Arc<Measurement>,
    started: Duration,
    /// Status of the response, once there is one.
    code: Option<u16>,
}

impl<'a> RequestMeter<'a> {
    /// Starts to measure a request, unless it is not addressed to a tenant cluster.
    pub(crate) fn start(
        tracker: &'a LoadTracker,
        known_state: &'a KnownState<'a>,
        audit: &'a AuditContext,
        extensions: &mut Extensions,
    ) -> Option<Self> {
        audit.tenant()?;

        let measurement = Arc::<Measurement>::default();
        extensions.insert(Arc::clone(&measurement));
        Some(Self {
            tracker,
            known_state,
            audit,
            measurement,
            started: tracker.clock.mono(),
            code: None,
        })
    }

    /// Counts the request with the status of its response.
    pub(crate) fn finish(mut self, code: u16) {
        self.code = Some(code);
        drop(self);
    }

    fn tenant_state(&self) -> Option<Arc<SleepState>> {
        let (project, name) = self.audit.tenant()?;
        (self.known_state)(project, name)
    }

    fn record_authorized(&self, request: &Authorized, origin: Origin<'_>) {
        // Sleep is not a failure, and a client that polls a sleeping tenant cluster is no load on it.
        if self.code == Some(503) && self.tenant_state().is_some_and(|state| state.is_asleep()) {
            return;
        }

        let elapsed = self.tracker.clock.mono().saturating_sub(self.started);
        let exchange = *self.measurement.exchange.lock();
        let counts = count(request.class, self.code, elapsed, exchange);
        self.tracker.record_request(&request.tenant, origin, &counts);
    }

    /// Counts a request that the limits of its caller have rejected. They apply before authorization, and a rejection
    /// must stay cheap, so an earlier request stands in for that.
    fn record_throttled(&self, origin: Origin<'_>) {
        if let Some(state) = self.tenant_state()
            && self.tracker.has_served(&state.uid, origin.user)
        {
            let counts = count(Class::Other, self.code, Duration::ZERO, None);
            self.tracker.record_request(&state.uid, origin, &counts);
        }
    }
}

impl Drop for RequestMeter<'_> {
    fn drop(&mut self) {
        let Some(user) = self.audit.user_name() else {
            return;
        };

        let authorized = self.measurement.authorized.get();
        let origin = Origin {
            user: cut(user, MAX_USER_BYTES),
            client: product(self.audit.user_agent_text()),
            request: authorized.map(|request| request.description.as_str()),
        };
        match authorized {
            Some(request) => self.record_authorized(request, origin),
            None if self.code == Some(429) => self.record_throttled(origin),
            None => {}
        }
    }
}

/// Returns the counts of one request. It has no `code` if its client has gone away.
fn count(class: Class, code: Option<u16>, elapsed: Duration, exchange: Option<Exchange>) -> RequestCounts {
    let mut counts = RequestCounts {
        all: 1,
        ..RequestCounts::default()
    };

    let is_from_application = class == Class::Application && exchange.is_some();
    match code {
        _ if is_from_application => {}
        Some(429) => counts.throttled = 1,
        Some(500..) => counts.errors = 1,
        _ => {}
    }

    // Rejections are fast, so a flood of them would hide how slow the other requests are.
    if matches!(class, Class::Stream | Class::Application) || code == Some(429) {
        return counts;
    }
    counts.observe_latency(elapsed);

    if let Some(Exchange { round_trip, on_host }) = exchange {
        counts.timed = 1;
        counts.reads = u64::from(class == Class::Read);
        counts.writes = u64::from(class == Class::Write);
        counts.gateway_micros = micros(elapsed.saturating_sub(round_trip));
        counts.tunnel_micros = micros(round_trip.saturating_sub(on_host));
        counts.host_micros = micros(on_host);
    }
    counts
}

/// Returns a text such as `list pods`, `get pods/log` or `get /version`.
fn describe(info: &RequestInfo) -> String {
    let object = if info.is_resource { &info.resource } else { &info.path };
    let separator = if info.subresource.is_empty() { "" } else { "/" };

    let mut text = String::with_capacity(MAX_REQUEST_BYTES);
    for part in [
        info.verb.as_str(),
        " ",
        object.as_str(),
        separator,
        info.subresource.as_str(),
    ] {
        text.push_str(cut(part, MAX_REQUEST_BYTES - text.len()));
    }
    text
}

/// Returns the name of the program in a `User-Agent`.
fn product(user_agent: &str) -> &str {
    let name = cut(user_agent, MAX_CLIENT_BYTES).split(['/', ' ']).next();
    name.unwrap_or_default()
}

fn cut(text: &str, max_bytes: usize) -> &str {
    &text[..text.floor_char_boundary(max_bytes)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_apiserver::query::Query;
    use hanse_apiserver::request_info;
    use http::{HeaderValue, Method};

    const ELAPSED: Duration = Duration::from_millis(12);
    const ROUND_TRIP: Duration = Duration::from_millis(10);

    #[test]
    fn requests_are_classified_and_described_briefly() {
        let long = format!("/{}", "x".repeat(500));
        let shortened = format!("get /{}", "x".repeat(75));
        for (method, path, class, description) in [
            (Method::GET, "/api/v1/pods", Class::Read, "list pods"),
            (
                Method::PUT,
                "/api/v1/nodes/a/status",
                Class::Write,
                "update nodes/status",
            ),
            (
                Method::GET,
                "/api/v1/namespaces/a/pods/b/log",
                Class::Stream,
                "get pods/log",
            ),
            (
                Method::GET,
                "/api/v1/nodes/a/proxy/x",
                Class::Application,
                "get nodes/proxy",
            ),
            (
                Method::POST,
                "/apis/a.io/v1/tokenreviews",
                Class::Other,
                "create tokenreviews",
            ),
            (Method::GET, "/version", Class::Other, "get /version"),
            (Method::GET, long.as_str(), Class::Other, shortened.as_str()),
        ] {
            let info = request_info::parse(path, &method, &Query::default()).unwrap();
            assert_eq!((Class::of(&info), describe(&info).as_str()), (class, description));
        }

        assert_eq!(product("kubectl/v1.34.1 (linux/amd64)"), "kubectl");
        assert_eq!(product(&"€".repeat(100)), "€".repeat(10));
    }

    #[test]
    fn outcome_decides_what_is_counted() {
        let answered = Some(Exchange {
            round_trip: ROUND_TRIP,
            on_host: ROUND_TRIP,
        });

        // The expected numbers are those of errors, throttled requests, latencies and timed requests.
        for (class, code, exchange, expected) in [
            (Class::Read, Some(200), answered, [0, 0, 1, 1]),
            (Class::Read, Some(404), answered, [0, 0, 1, 1]),
            (Class::Write, Some(500), answered, [1, 0, 1, 1]),
            (Class::Write, Some(429), answered, [0, 1, 0, 0]),
            (Class::Read, Some(503), None, [1, 0, 1, 0]),
            (Class::Read, None, None, [0, 0, 1, 0]),
            (Class::Stream, Some(500), answered, [1, 0, 0, 0]),
            (Class::Application, Some(500), answered, [0, 0, 0, 0]),
            (Class::Application, Some(503), None, [1, 0, 0, 0]),
        ] {
            let counts = count(class, code, ELAPSED, exchange);
            let latencies: u64 = counts.latencies.into_iter().map(u64::from).sum();
            let found = [counts.errors, counts.throttled, latencies, counts.timed];
            assert_eq!((counts.all, found), (1, expected), "{class:?} {code:?}");
        }
    }

    #[test]
    fn host_cannot_claim_more_than_the_round_trip() {
        // The expected times are those of the gateway, the tunnel and the host.
        for (claimed, expected) in [
            ("7000", [2000, 3000, 7000]),
            ("18446744073709551615", [2000, 0, 10_000]),
            ("-1", [0, 0, 0]),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(HOST_TIME_HEADER, HeaderValue::from_static(claimed));
            let measurement = Measurement::default();
            measurement.note_response(ROUND_TRIP, &headers);

            let counts = count(Class::Read, Some(200), ELAPSED, *measurement.exchange.lock());
            let found = [counts.gateway_micros, counts.tunnel_micros, counts.host_micros];
            assert_eq!(found, expected, "{claimed}");
        }
    }
}
