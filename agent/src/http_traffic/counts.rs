//! Derives from the request counters of Traefik and ingress-nginx when each site was last used.

use super::routes::Routes;
use crate::connected_cluster::backend_names::traefik_name;
use hanse_api::fleet::intent::{HttpCounting, MAX_MESSAGE_BYTES, printable_prefix};
use hanse_api::prometheus_text::read_series;
use hanse_api::tenants::http_traffic::MAX_USER_AGENTS;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Its label `service` joins the namespace, the Service and the port.
const TRAEFIK_REQUESTS: &str = "traefik_service_requests_total";
/// Its label `namespace` is that of the Ingress.
const NGINX_REQUESTS: &str = "nginx_ingress_controller_requests";
/// Maximum number of series of one pod, after those that differ only in other labels are added up.
const MAX_SERIES: usize = 20_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Series {
    /// Traefik's name of a service, or a namespace and a slash.
    backend: String,
    user_agent: Option<String>,
}

/// The request counters of one pod.
#[derive(Debug, Default)]
pub(super) struct Sample(BTreeMap<Series, u64>);

impl Sample {
    /// Adds a line of metrics, if it counts requests.
    pub(super) fn add(&mut self, line: &str) {
        if let Some((series, value)) = parse(line) {
            let sum = self.0.entry(series).or_default();
            *sum = sum.saturating_add(value);
        }
    }

    /// Returns true if it has more series than may be kept.
    pub(super) fn is_too_large(&self) -> bool {
        self.0.len() > MAX_SERIES
    }
}

fn parse(line: &str) -> Option<(Series, u64)> {
    let (name, labels) = line.split_once('{')?;
    let (backend_label, end) = match name {
        TRAEFIK_REQUESTS => ("service", ""),
        NGINX_REQUESTS => ("namespace", "/"),
        _ => return None,
    };

    let mut backend = None;
    let mut user_agent = None;
    let value = read_series(labels, |label, value| {
        if label == backend_label {
            backend = Some(format!("{value}{end}"));
        } else if label == "useragent" {
            user_agent = Some(printable_prefix(value, MAX_MESSAGE_BYTES));
        }
        Some(())
    })?;

    let backend = backend?;
    Some((Series { backend, user_agent }, value as u64))
}

/// The result of reading all ingress controllers once.
#[derive(Debug, Default)]
pub(super) struct Round {
    /// The sample of each pod, by UID. `None` if it could not be read.
    pub(super) samples: BTreeMap<String, Option<Sample>>,
    /// True if a pod could not be read, or the pods could not be listed.
    pub(super) has_failed: bool,
}

/// Compares each round with the previous one.
#[derive(Default)]
pub(super) struct Counter {
    /// The last sample of each pod. `None` before the first round, whose requests may be of any age.
    previous: Option<BTreeMap<String, Sample>>,
    changed_at: BTreeMap<Series, Duration>,
}

impl Counter {
    /// Returns the counts after a round that has ended at the monotonic time `now`.
    pub(super) fn advance(&mut self, round: Round, now: Duration) -> Counts {
        let is_complete = !round.has_failed && !round.samples.is_empty();
        let is_first = self.previous.is_none();
        let mut previous = self.previous.take().unwrap_or_default();

        let mut samples = BTreeMap::new();
        let mut changed_at = BTreeMap::new();
        for (pod, sample) in round.samples {
            let before = previous.remove(&pod).unwrap_or_default();
            let Some(sample) = sample else {
                samples.insert(pod, before);
                continue;
            };

            for (series, value) in &sample.0 {
                let known = self.changed_at.get(series).copied().unwrap_or_default();
                let time = changed_at.entry(series.clone()).or_insert(known);
                // A counter falls when its pod restarts, and a series appears only with a request.
                if !is_first && before.0.get(series) != Some(value) {
                    *time = now;
                }
            }
            samples.insert(pod, sample);
        }

        self.previous = Some(samples);
        self.changed_at.clone_from(&changed_at);
        Counts {
            at: now,
            is_complete,
            changed_at,
        }
    }
}

/// The time of the last request of each series.
pub(super) struct Counts {
    /// Monotonic time of the round.
    pub(super) at: Duration,
    is_complete: bool,
    changed_at: BTreeMap<Series, Duration>,
}

/// What the counts say about one site.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) counting: HttpCounting,
    /// User agents of the new requests. The empty text stands for an unknown one.
    pub(super) user_agents: BTreeSet<String>,
}

impl Counts {
    /// Returns the usage of the `routes` of `namespace` after the monotonic time `since`.
    pub(super) fn usage(&self, namespace: &str, routes: &Routes, since: Duration) -> Usage {
        let mut counting = None;
        let mut user_agents = BTreeSet::new();
        for prefix in prefixes(namespace, routes) {
            let first = Series {
                backend: prefix.clone(),
                user_agent: None,
            };
            let from = self.changed_at.range(first..);
            for (series, time) in from.take_while(|(series, _time)| series.backend.starts_with(&prefix)) {
                if series.user_agent.is_none() {
                    counting = Some(HttpCounting::Total);
                }
                counting.get_or_insert(HttpCounting::ByUserAgent);

                if *time > since && user_agents.len() < MAX_USER_AGENTS {
                    user_agents.insert(series.user_agent.clone().unwrap_or_default());
                }
            }
        }

        let counting = match counting {
            Some(counting) => counting,
            None if self.is_complete => HttpCounting::NoRequestSeen,
            None => HttpCounting::NoMetrics,
        };
        Usage { counting, user_agents }
    }
}

/// Returns the beginnings of the names under which ingress controllers count the `routes` of `namespace`.
fn prefixes(namespace: &str, routes: &Routes) -> Vec<String> {
    let mut prefixes = vec![format!("{namespace}/")];
    for backend in &routes.backends {
        let service = &backend.service;
        let port = &backend.port;
        prefixes.push(traefik_name(&format!("{namespace}-{service}-{port}")) + "@kubernetes");
        prefixes.push(traefik_name(&format!("{namespace}-{service}-http-{port}")) + "@kubernetesgateway");
    }

    // Later releases of Traefik 3.7 name the backends of an HTTPRoute after the route.
    for route in &routes.http_routes {
        prefixes.push(traefik_name(&format!("httproute-{namespace}-{route}")) + "-gw-");
    }
    prefixes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connected_cluster::ingresses::Backend;

    fn traefik(service: &str, value: u32) -> String {
        format!("{TRAEFIK_REQUESTS}{{code=\"200\",service=\"{service}\"}} {value}")
    }

    /// Advances by a round with one pod, and returns the use of the site `ns` in it.
    fn advance(counter: &mut Counter, seconds: u64, pod: &str, line: Option<&str>) -> Usage {
        let sample = line.map(|line| {
            let mut sample = Sample::default();
            sample.add(line);
            sample
        });
        let round = Round {
            has_failed: sample.is_none(),
            samples: [(pod.to_owned(), sample)].into(),
        };
        let backend = Backend {
            service: "web--a".to_owned(),
            port: "80".to_owned(),
        };
        let routes = Routes {
            backends: [backend].into(),
            http_routes: ["shop".to_owned()].into(),
        };

        let counts = counter.advance(round, Duration::from_secs(seconds));
        counts.usage("ns", &routes, Duration::from_secs(seconds - 1))
    }

    #[test]
    fn only_series_of_the_site_count() {
        use HttpCounting::{ByUserAgent, NoRequestSeen, Total};
        let labelled = |labels: &str| format!("{TRAEFIK_REQUESTS}{{{labels}}} 1e+06");
        for (line, counting, user_agent) in [
            (traefik("ns-web-a-80@kubernetes", 1), Total, Some("")),
            (traefik("ns-web-a-http-80@kubernetesgateway", 1), Total, Some("")),
            (traefik("httproute-ns-shop-gw-a-svc-0@a", 1), Total, Some("")),
            (format!("{NGINX_REQUESTS}{{namespace=\"ns\"}} 1"), Total, Some("")),
            (format!("{NGINX_REQUESTS}{{namespace=\"ns-2\"}} 1"), NoRequestSeen, None),
            (traefik("ns-web-a-8080@kubernetes", 1), NoRequestSeen, None),
            (traefik("other-ns-web-a-80@kubernetes", 1), NoRequestSeen, None),
            (
                labelled(r#"service="ns-web-a-80@kubernetes",useragent="curl""#),
                ByUserAgent,
                Some("curl"),
            ),
            (
                labelled(r#"service="b",useragent="\",service=\"ns-web-a-80@kubernetes""#),
                NoRequestSeen,
                None,
            ),
        ] {
            let mut counter = Counter::default();
            advance(&mut counter, 1, "a", Some(""));
            let user_agents = BTreeSet::from_iter(user_agent.map(str::to_owned));
            let expected = Usage { counting, user_agents };
            assert_eq!(advance(&mut counter, 2, "a", Some(&line)), expected, "{line}");
        }
    }

    #[test]
    fn site_is_used_when_a_counter_changes() {
        let rounds = [
            ("the first round", "a", Some(5), false),
            ("no request", "a", Some(5), false),
            ("a request", "a", Some(6), true),
            ("a failure", "a", None, false),
            ("no request since the failure", "a", Some(6), false),
            ("a restart", "a", Some(1), true),
            ("a new pod", "b", Some(1), true),
        ];

        let mut counter = Counter::default();
        for (seconds, (what, pod, value, is_used)) in (1..).zip(rounds) {
            let line = value.map(|value| traefik("ns-web-a-80@kubernetes", value));
            let usage = advance(&mut counter, seconds, pod, line.as_deref());
            assert_eq!(!usage.user_agents.is_empty(), is_used, "{what}");
            assert_eq!(usage.counting == HttpCounting::NoMetrics, value.is_none(), "{what}");
        }
    }
}
