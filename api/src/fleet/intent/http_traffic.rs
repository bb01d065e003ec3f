//! What an agent reports about the Ingresses and HTTPRoutes of a vCluster or a space.

use serde::{Deserialize, Serialize};

/// How much the agent sees of the HTTP requests to a vCluster or a space.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct HttpReport {
    /// How requests are counted while it is awake. `None` if it has no Ingress or HTTPRoute.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counting: Option<HttpCounting>,
    /// True if the agent has no address at which it could receive the requests during a sleep.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_address: bool,
    /// Reason why the agent cannot read or redirect its routes. Empty on success.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
}

/// What the metrics of the ingress controllers say about the routes of a vCluster or a space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HttpCounting {
    /// They count its requests by user agent.
    ByUserAgent,
    /// They count all of its requests together.
    Total,
    /// They have none of its requests. It has had none, or another controller serves it.
    NoRequestSeen,
    /// There is no ingress controller with metrics, or one cannot be read.
    NoMetrics,
}
