//! Rules for the requests that reach a vCluster or a space through an Ingress or an HTTPRoute
//! (docs/design/tenants.md#http-traffic).
//!
//! Its agent sees them, and passes them on in an [`HttpCall`]. Only the servers know the settings, and decide.

use super::VirtualClusterInstance;
use super::idle::IdlePolicy;
use super::sleep::{ActivityFilter, HTTP_TRAFFIC_TRACKED, REASON_CANNOT_WAKE};
use crate::fleet::intent::{HttpCounting, HttpReport};
use crate::meta::Condition;
use crate::time::Timestamp;
use hanse_meta::Conditions;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Path of the store call. The response is 204 if the instance is awake afterwards, and 409 if it is not.
pub const HTTP_CALL_PATH: &str = "/hanse.Sleep/HttpRequests";
/// Maximum number of user agents in a call.
pub const MAX_USER_AGENTS: usize = 32;
/// Maximum size of a call, in bytes.
pub const MAX_CALL_BYTES: usize = 32 << 10;

/// The requests that an agent has seen since its last call.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct HttpCall {
    /// How it has seen them.
    pub source: Source,
    /// Their user agents. The empty text stands for an unknown one.
    pub user_agents: BTreeSet<String>,
}

/// How an agent has learned of requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// From the metrics of an ingress controller. Their names are ambiguous, so they never wake an instance.
    Metrics,
    /// It has received them in place of the instance's pods.
    Received,
}

/// What a call does to its instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect<'a> {
    /// Nothing.
    Ignore,
    /// It counts as activity.
    Record,
    /// It wakes the instance, unless a fixed duration or a quota prevents that.
    Wake {
        /// User agent of a request that counts.
        user_agent: &'a str,
    },
}

impl HttpCall {
    /// Returns what the call does to an instance with this `filter`.
    pub fn effect(&self, filter: &ActivityFilter, is_asleep: bool) -> Effect<'_> {
        let mut user_agents = self.user_agents.iter().take(MAX_USER_AGENTS);
        let Some(user_agent) = user_agents.find(|user_agent| !filter.ignores_user_agent(user_agent)) else {
            return Effect::Ignore;
        };

        match (self.source, is_asleep) {
            (Source::Metrics, false) if filter.counts_http() => Effect::Record,
            (Source::Received, false) if filter.wakes_on_http() => Effect::Record,
            (Source::Received, true) if filter.wakes_on_http() => Effect::Wake { user_agent },
            _ => Effect::Ignore,
        }
    }
}

/// Updates the condition `HTTPTrafficTracked`. Without a `report`, as from an agent that has just started, it stays.
pub fn observe(
    instance: &mut VirtualClusterInstance,
    policy: &IdlePolicy,
    report: Option<&HttpReport>,
    now: Timestamp,
) {
    let is_asleep = instance.status.is_asleep();
    let depends_on_activity = policy.sleep.after_inactivity.is_some() || policy.delete_after.is_some();
    let is_relevant = if is_asleep {
        policy.activity.wakes_on_http()
    } else {
        (depends_on_activity || policy.sleep.schedule.is_some()) && !policy.activity.ignores_http()
    };

    let conditions = &mut instance.status.conditions;
    if !is_relevant {
        return conditions.unset(HTTP_TRAFFIC_TRACKED);
    }

    match report.map(|report| condition(report, &policy.activity, is_asleep)) {
        Some(Some(condition)) => conditions.set(condition, instance.metadata.generation, now),
        Some(None) => conditions.unset(HTTP_TRAFFIC_TRACKED),
        None => {}
    }
}

fn condition(report: &HttpReport, filter: &ActivityFilter, is_asleep: bool) -> Option<Condition> {
    if report.lacks_address && report.counting.is_some() && filter.wakes_on_http() {
        let message = "HTTP requests cannot wake it, so it does not sleep after inactivity; ask the cluster's \
                       administrator to set kubernetes.http_traffic.address for the agent, or set the annotation \
                       sleepmode.loft.sh/disable-ingress-wakeup to true";
        return Some(Condition::no(HTTP_TRAFFIC_TRACKED, REASON_CANNOT_WAKE, message));
    }
    if !report.error.is_empty() {
        let message = format!(
            "HTTP requests may neither count nor wake it; ask the cluster's administrator: {}",
            report.error
        );
        return Some(Condition::no(HTTP_TRAFFIC_TRACKED, "AgentFailed", message));
    }

    let counting = report.counting?;
    // An outage of an ingress controller must not cause a write for each sleeping instance.
    if is_asleep {
        let message = "its host receives the HTTP requests to its Ingresses and HTTPRoutes";
        return Some(Condition::yes(HTTP_TRAFFIC_TRACKED, "Listening", message));
    }
    filter.counts_http().then(|| counting_condition(counting, filter))
}

fn counting_condition(counting: HttpCounting, filter: &ActivityFilter) -> Condition {
    let wakes = if filter.wakes_on_http() {
        "the next request ends a sleep"
    } else {
        "requests do not end a sleep"
    };

    match counting {
        HttpCounting::Total if filter.has_user_agents() => Condition::yes(
            HTTP_TRAFFIC_TRACKED,
            "UserAgentsUnknown",
            "all HTTP requests keep it awake, also those of ignored user agents; to tell them apart, ask the \
             cluster's administrator to add the label useragent to the ingress controller's metrics",
        ),
        HttpCounting::Total | HttpCounting::ByUserAgent => {
            let message = format!("HTTP requests keep it awake, and {wakes}");
            Condition::yes(HTTP_TRAFFIC_TRACKED, "Counted", message)
        }
        HttpCounting::NoRequestSeen => {
            let message = format!(
                "the metrics of Traefik and ingress-nginx show no request to it; requests through another controller \
                 do not delay its sleep or deletion, and {wakes}"
            );
            Condition::unknown(HTTP_TRAFFIC_TRACKED, "NoRequestSeen", message)
        }
        HttpCounting::NoMetrics => {
            let message = format!(
                "HTTP requests do not delay its sleep or deletion, and {wakes}; ask the cluster's administrator to \
                 let the agent read the metrics of Traefik or ingress-nginx"
            );
            Condition::no(HTTP_TRAFFIC_TRACKED, "NoMetrics", message)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::config::TenantConfig;
    use crate::tenants::sleep::annotations::PREFIX;
    use crate::tenants::sleep::next_timer;
    use serde_json::json;

    /// Returns an instance with annotations such as `sleep-after=60 ignore-all=true`, and its policy.
    fn annotated(annotations: &str) -> (VirtualClusterInstance, IdlePolicy) {
        let mut instance = VirtualClusterInstance::default();
        for (key, value) in annotations.split(' ').filter_map(|pair| pair.split_once('=')) {
            let key = format!("{PREFIX}{key}");
            instance.metadata.annotations.insert(key, value.to_owned());
        }

        let policy = IdlePolicy::of(&instance, &TenantConfig::default());
        (instance, policy)
    }

    #[test]
    fn annotations_decide_whether_requests_count_and_wake() {
        for (annotations, counts, waker) in [
            ("", true, Some("bot/1")),
            ("ignore-ingresses=false", true, Some("bot/1")),
            ("ignore-verbs=get", true, Some("bot/1")),
            ("ignore-ingresses=true", false, None),
            ("ignore-all=true", false, None),
            ("disable-ingress-wakeup=true", true, None),
            ("disable-metrics-tracking=true", false, Some("bot/1")),
            ("ignore-user-agents=bot*", true, Some("firefox")),
            ("ignore-user-agents=bot*,firefox", false, None),
        ] {
            let filter = annotated(annotations).1.activity;
            let mut call = HttpCall {
                source: Source::Metrics,
                user_agents: ["bot/1", "firefox"].map(str::to_owned).into(),
            };
            assert_eq!(call.effect(&filter, false) == Effect::Record, counts, "{annotations}");
            assert_eq!(call.effect(&filter, true), Effect::Ignore, "{annotations}");

            call.source = Source::Received;
            let expected = waker.map_or(Effect::Ignore, |user_agent| Effect::Wake { user_agent });
            assert_eq!(call.effect(&filter, true), expected, "{annotations}");
        }
    }

    #[test]
    fn condition_says_what_is_seen_and_site_that_cannot_be_woken_stays_awake() {
        let total = json!({ "counting": "Total" });
        let no_address = json!({ "counting": "Total", "lacksAddress": true });
        for (annotations, report, reason) in [
            ("", json!({}), ""),
            ("", json!({ "lacksAddress": true }), ""),
            ("", total.clone(), "Counted"),
            ("", json!({ "counting": "NoMetrics" }), "NoMetrics"),
            ("", json!({ "counting": "NoRequestSeen" }), "NoRequestSeen"),
            ("", json!({ "error": "forbidden" }), "AgentFailed"),
            ("", no_address.clone(), REASON_CANNOT_WAKE),
            ("disable-ingress-wakeup=true", no_address.clone(), "Counted"),
            ("ignore-ingresses=true", no_address, ""),
            ("ignore-user-agents=a", total, "UserAgentsUnknown"),
            ("ignore-user-agents=a", json!({ "counting": "ByUserAgent" }), "Counted"),
        ] {
            let (mut instance, policy) = annotated(&format!("sleep-after=60 {annotations}"));
            let report: HttpReport = serde_json::from_value(report).unwrap();
            observe(&mut instance, &policy, Some(&report), Timestamp::default());
            // A new leader of the agent has no report at first.
            observe(&mut instance, &policy, None, Timestamp::default());

            let found = instance.status.conditions.find(HTTP_TRAFFIC_TRACKED);
            assert_eq!(found.map_or("", |found| found.reason.as_str()), reason, "{report:?}");
            let may_sleep = next_timer(&instance, &policy.sleep).is_some();
            assert_eq!(may_sleep, reason != REASON_CANNOT_WAKE, "{report:?}");
        }
    }
}
