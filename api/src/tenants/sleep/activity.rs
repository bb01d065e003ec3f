//! Which requests count as activity, and how often activity is recorded. Only such a request wakes a tenant cluster.

use super::annotations::{
    DISABLE_INGRESS_WAKEUP, DISABLE_METRICS_TRACKING, IGNORE_ACTIVE_CONNECTIONS, IGNORE_ALL, IGNORE_GROUPS,
    IGNORE_INGRESSES, IGNORE_RESOURCE_NAMES, IGNORE_RESOURCE_VERBS, IGNORE_RESOURCES, IGNORE_USER_AGENTS, IGNORE_VERBS,
};
use super::state::Client;
use super::{bounded, digest};
use crate::access::limits::StringMap;
use crate::tenants::VirtualClusterInstance;
use crate::tenants::sleep_status::{ActivityInfo, SleepStatus};
use crate::time::Timestamp;
use std::time::Duration;

/// Header of a request that must not count as activity, such as one from a live view. Its value is `true`.
pub const NO_ACTIVITY_HEADER: &str = "x-hanse-no-activity";
/// Maximum number of clients in `status.sleep.watchers`. Further ones can wake the tenant cluster through other
/// servers.
pub const MAX_WATCHERS: usize = 128;
/// Time after a manual sleep for which its watchers cannot wake a tenant cluster, unless its spec sets it.
const DEFAULT_IGNORE_WATCHERS: Duration = Duration::from_secs(1800);
/// Minimum time between two records of a tenant cluster's activity.
const MIN_RECORDING_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum time between two records of a tenant cluster's activity.
const MAX_RECORDING_INTERVAL: Duration = Duration::from_secs(60);
/// First segments of the paths of probes.
const PROBES: [&str; 4] = ["healthz", "readyz", "livez", "version"];

/// The attributes of a request to a tenant cluster.
#[derive(Clone, Copy, Debug, Default)]
pub struct Request<'a> {
    /// The sender.
    pub client: Client<'a>,
    /// Groups of the user.
    pub groups: &'a [String],
    /// Kubernetes verb.
    pub verb: &'a str,
    /// Path below the root of the API server.
    pub path: &'a str,
    /// API group.
    pub api_group: &'a str,
    /// Resource. Empty if the request is not for one.
    pub resource: &'a str,
    /// Subresource.
    pub subresource: &'a str,
    /// Name of the object.
    pub name: &'a str,
}

impl Request<'_> {
    /// Returns true if the request is for a health check or the version.
    pub fn is_probe(&self) -> bool {
        self.path.split('/').nth(1).is_some_and(|first| PROBES.contains(&first))
    }

    /// Returns true if the request opens a session that keeps the tenant cluster awake.
    pub fn is_session(&self) -> bool {
        matches!(self.subresource, "exec" | "attach" | "portforward")
    }

    /// Returns what the status records of the request.
    pub fn info(&self) -> ActivityInfo {
        ActivityInfo {
            subject: bounded(self.client.user),
            verb: bounded(self.verb),
            api_group: bounded(self.api_group),
            resource: bounded(if self.resource.is_empty() {
                self.path
            } else {
                self.resource
            }),
            subresource: bounded(self.subresource),
            http: false,
        }
    }

    /// Returns true if `text`, such as `pods` or `deployments.apps`, names the request's resource.
    fn is_for(&self, text: &str) -> bool {
        text.split_once('.').unwrap_or((text, "")) == (self.resource, self.api_group)
    }
}

/// The `ignore-` annotations of a tenant cluster. They can only make it sleep sooner.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ActivityFilter {
    /// True if open sessions do not keep the tenant cluster awake.
    pub ignores_sessions: bool,
    ignores_all: bool,
    ignores_ingresses: bool,
    disables_ingress_wakeup: bool,
    disables_metrics_tracking: bool,
    groups: Vec<String>,
    verbs: Vec<String>,
    resources: Vec<String>,
    resource_verbs: Vec<String>,
    resource_names: Vec<String>,
    user_agents: Vec<String>,
}

/// Iterates over the items of a comma-separated list.
pub(super) fn list_items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(str::trim).filter(|item| !item.is_empty())
}

impl ActivityFilter {
    /// Reads the filter from the annotations of a tenant cluster.
    pub(crate) fn new(annotations: &StringMap) -> Self {
        let text = |key: &str| annotations.get(key).map_or("", String::as_str);
        let list = |key: &str| Vec::from_iter(list_items(text(key)).map(str::to_owned));
        Self {
            ignores_sessions: text(IGNORE_ACTIVE_CONNECTIONS) == "true",
            ignores_all: text(IGNORE_ALL) == "true",
            ignores_ingresses: text(IGNORE_INGRESSES) == "true",
            disables_ingress_wakeup: text(DISABLE_INGRESS_WAKEUP) == "true",
            disables_metrics_tracking: text(DISABLE_METRICS_TRACKING) == "true",
            groups: list(IGNORE_GROUPS),
            verbs: list(IGNORE_VERBS),
            resources: list(IGNORE_RESOURCES),
            resource_verbs: list(IGNORE_RESOURCE_VERBS),
            resource_names: list(IGNORE_RESOURCE_NAMES),
            user_agents: list(IGNORE_USER_AGENTS),
        }
    }

    /// Returns true if `request` counts as activity.
    pub fn counts(&self, request: &Request<'_>) -> bool {
        let has_rule = |rules: &[String], value: &str| {
            let mut rules = rules.iter().filter_map(|rule| rule.split_once('='));
            rules.any(|(resource, values)| {
                request.is_for(resource.trim()) && values.split_whitespace().any(|listed| listed == value)
            })
        };
        let is_ignored = self.ignores_all
            || request.verb == "watch"
            || request.is_probe()
            || self.groups.iter().any(|group| request.groups.contains(group))
            || self.verbs.iter().any(|verb| verb == request.verb)
            || self.resources.iter().any(|resource| request.is_for(resource))
            || has_rule(&self.resource_verbs, request.verb)
            || has_rule(&self.resource_names, request.name)
            || self.ignores_user_agent(request.client.user_agent);
        !is_ignored
    }

    pub(crate) fn ignores_user_agent(&self, user_agent: &str) -> bool {
        self.user_agents.iter().any(|pattern| match pattern.strip_suffix('*') {
            Some(prefix) => user_agent.starts_with(prefix),
            None => user_agent == pattern.as_str(),
        })
    }

    pub(crate) const fn has_user_agents(&self) -> bool {
        !self.user_agents.is_empty()
    }

    /// Returns true if requests through an Ingress or an HTTPRoute have no effect.
    pub(crate) const fn ignores_http(&self) -> bool {
        self.ignores_all || self.ignores_ingresses
    }

    /// Returns true if those requests keep the tenant cluster awake.
    pub(crate) const fn counts_http(&self) -> bool {
        !self.ignores_http() && !self.disables_metrics_tracking
    }

    /// Returns true if they wake it.
    pub(crate) const fn wakes_on_http(&self) -> bool {
        !self.ignores_http() && !self.disables_ingress_wakeup
    }
}

/// Returns the time that may pass between two records of activity, given the inactivity limits of a tenant cluster. It
/// is a fraction of the shortest one, so the record of an active tenant cluster never reaches a limit.
pub fn recording_interval(limits: impl IntoIterator<Item = Duration>) -> Duration {
    match limits.into_iter().min() {
        Some(limit) => (limit / 4).clamp(MIN_RECORDING_INTERVAL, MAX_RECORDING_INTERVAL),
        None => MAX_RECORDING_INTERVAL,
    }
}

/// Returns the digest that identifies a client: its access key, which may be empty, its user and its user agent.
pub fn client_digest(key: &str, client: Client<'_>) -> String {
    digest(&[key, client.user, client.user_agent])
}

/// Records clients that had a watch open, if the tenant cluster was put to sleep manually.
pub fn add_watchers<'a>(sleep: &mut SleepStatus, clients: impl IntoIterator<Item = &'a String>) {
    for client in clients {
        if sleep.is_manual() && sleep.watchers.len() < MAX_WATCHERS && !sleep.watchers.contains(client) {
            sleep.watchers.push(client.clone());
        }
    }
}

/// Returns the time until which the clients that had a watch open cannot wake a tenant cluster. Returns `None` unless
/// it was put to sleep manually.
pub fn watchers_ignored_until(vci: &VirtualClusterInstance) -> Option<Timestamp> {
    let sleep = &vci.status.sleep;
    let since = sleep.sleeping_since.filter(|_| sleep.is_manual())?;
    let seconds = vci.spec.settings.ignore_watchers_seconds.map(u64::from);
    Some(since.plus(seconds.map_or(DEFAULT_IGNORE_WATCHERS, Duration::from_secs)))
}
