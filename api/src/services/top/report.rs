//! The request and the response of [`TOP_PATH`].

use crate::name::check_label;
use crate::tenants::Phase;
use crate::tenants::store_usage::ShareUsage;
use crate::time::Timestamp;
use serde::{Deserialize, Serialize};

/// Path at which every gateway serves a [`TopReport`]. Its query parameters are those of [`TopQuery`].
pub const TOP_PATH: &str = "/top";
/// Number of whole minutes that a server remembers.
pub const MAX_MINUTES: u32 = 60;
/// Maximum number of tenant clusters that a report lists.
pub const MAX_ROWS: usize = 500;

/// The figure by which tenant clusters are listed, largest first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TopOrder {
    /// Requests per second.
    #[default]
    Rate,
    /// Number of failed requests.
    Errors,
    /// The 99th percentile of the latency.
    Latency,
    /// Number of throttled requests and writes.
    Throttled,
    /// Used part of the store's limit, and then the size.
    Size,
}

impl TopOrder {
    /// All orders.
    pub const ALL: [Self; 5] = [Self::Rate, Self::Errors, Self::Latency, Self::Throttled, Self::Size];

    /// Returns the value of the query parameter `sort`.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Rate => "rate",
            Self::Errors => "errors",
            Self::Latency => "latency",
            Self::Throttled => "throttled",
            Self::Size => "size",
        }
    }
}

/// What a report covers. Without a project, that is every tenant cluster that the caller may get.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopQuery {
    /// Selects the tenant clusters of one project.
    pub project: Option<String>,
    /// Selects one tenant cluster of `project`.
    pub tenant: Option<String>,
    /// Number of whole minutes before the current one that the totals include, from 1 to [`MAX_MINUTES`].
    pub minutes: u32,
    /// The order of the tenant clusters.
    pub sort: TopOrder,
    /// Maximum number of tenant clusters to list, from 1 to [`MAX_ROWS`].
    pub limit: usize,
    /// True to also read the resources and the workloads of `tenant`, which takes longer.
    pub contents: bool,
}

impl TopQuery {
    /// Reads the query from the parameters that `parameter` looks up.
    ///
    /// # Errors
    ///
    /// Returns the message for an invalid parameter.
    pub fn parse<'a>(parameter: impl Fn(&str) -> Option<&'a str>) -> Result<Self, String> {
        let number = |name: &str, default: usize, max: usize| match parameter(name).map(str::parse::<usize>) {
            None => Ok(default),
            Some(Ok(number)) if (1..=max).contains(&number) => Ok(number),
            Some(_) => Err(format!("{name} must be a number from 1 to {max}")),
        };

        let project = parameter("project");
        if let Some(Err(error)) = project.map(check_label) {
            return Err(format!("project is not the name of a project: {error}"));
        }
        let tenant = parameter("tenant");
        if tenant.is_some() && project.is_none() {
            return Err("tenant needs the parameter project".to_owned());
        }

        let contents = match parameter("contents") {
            None | Some("false") => false,
            Some("true") if tenant.is_some() => true,
            Some(_) => return Err("contents must be true or false, and true needs the parameter tenant".to_owned()),
        };

        let wanted = parameter("sort").unwrap_or(TopOrder::default().as_str());
        let Some(sort) = TopOrder::ALL.into_iter().find(|order| order.as_str() == wanted) else {
            let names = TopOrder::ALL.map(TopOrder::as_str).join(", ");
            return Err(format!("sort must be one of {names}"));
        };

        Ok(Self {
            project: project.map(str::to_owned),
            tenant: tenant.map(str::to_owned),
            minutes: number("minutes", 1, MAX_MINUTES as usize)? as u32,
            sort,
            limit: number("limit", 20, MAX_ROWS)?,
            contents,
        })
    }
}

/// The load on the selected tenant clusters, summed over the gateways that responded.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TopReport {
    /// Start of the period that `total`, `tenants` and `callers` cover. It is no earlier than the start of the first
    /// server among those that responded.
    pub start: Timestamp,
    /// Time of the report, at which that period ends.
    pub end: Timestamp,
    /// Every server of the installation, by name.
    pub gateways: Vec<GatewayCoverage>,
    /// The sum of all selected tenant clusters, including those that are not listed.
    pub total: Load,
    /// The same sum for each minute of the last hour, oldest first and without gaps. The last minute is not over.
    pub series: Vec<LoadPoint>,
    /// Number of selected tenant clusters.
    pub tenant_count: usize,
    /// The first of them in the requested order.
    pub tenants: Vec<TenantLoad>,
    /// The callers with the most requests, most first.
    pub callers: Vec<Caller>,
    /// What the tenant cluster stores. Absent unless [`TopQuery::contents`] is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources: Option<Resources>,
    /// What the tenant cluster runs. Absent unless [`TopQuery::contents`] is set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workloads: Option<Workloads>,
}

/// What one server has contributed to a report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct GatewayCoverage {
    /// Name of the server.
    pub name: String,
    /// Time at which it started, and before which it remembers nothing. Absent if it did not respond, so that the
    /// report lacks all of its requests.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub counting_since: Option<Timestamp>,
}

/// The requests and store calls of a period. Only requests through a gateway count, not those of pods and nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Load {
    /// Number of requests.
    pub requests: u64,
    /// The same per second.
    pub requests_per_second: f64,
    /// Number of requests that failed with a 5xx status.
    pub errors: u64,
    /// Number of requests that the gateway or the API server rejected with 429.
    pub throttled: u64,
    /// Time until the response began, without streams. Absent if there was no such request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub latency: Option<Latency>,
    /// The calls of the API server to the store, including those for controllers and pods.
    pub store: StoreLoad,
}

/// The latency of requests in milliseconds. The percentiles are interpolated from a histogram.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Latency {
    /// The median.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// Where the time went. Absent if no request got a response from the tenant cluster's host.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stages: Option<Stages>,
}

/// The mean time of a request in each stage, in milliseconds. The four add up to the mean latency.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Stages {
    /// Authentication, queues, and waiting for a wake or a failover.
    pub gateway_ms: f64,
    /// The way to the host and back.
    pub tunnel_ms: f64,
    /// The API server with its webhooks, without the store.
    pub api_server_ms: f64,
    /// The store. It is an estimate: one call of average duration for each request for a resource.
    pub store_ms: f64,
}

/// The calls of an API server to the store, without watches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreLoad {
    /// Reads per second.
    pub reads_per_second: f64,
    /// Writes per second.
    pub writes_per_second: f64,
    /// Mean duration of a read in milliseconds. Absent if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_ms: Option<f64>,
    /// Mean duration of a write in milliseconds. Absent if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub write_ms: Option<f64>,
    /// Number of writes that a rate limit delayed, or that flow control rejected.
    pub throttled_writes: u64,
}

/// The load of one minute.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct LoadPoint {
    /// Start of the minute.
    pub time: Timestamp,
    /// Its load.
    pub load: Load,
}

/// The load on one tenant cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TenantLoad {
    /// Name of its project.
    pub project: String,
    /// Its name.
    pub name: String,
    /// Its phase.
    pub phase: Phase,
    /// Its load.
    pub load: Load,
    /// Size of its objects apart from Events, with their limits. Absent if its status has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size: Option<ShareUsage>,
}

/// The requests of one user to one tenant cluster. The numbers are lower bounds if it has many callers.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Caller {
    /// Project of the tenant cluster.
    pub project: String,
    /// Name of the tenant cluster.
    pub tenant: String,
    /// The authenticated user or service account, before any impersonation.
    pub user: String,
    /// The prevailing request, such as `list pods`.
    pub request: String,
    /// The program that sent it, from its `User-Agent`, such as `kubectl`. The caller chooses this text.
    pub client: String,
    /// Number of requests.
    pub requests: u64,
    /// The same per second.
    pub requests_per_second: f64,
    /// Number of requests that failed with a 5xx status.
    pub errors: u64,
    /// Number of requests that were rejected with 429.
    pub throttled: u64,
}

/// The resources that take the most space in a tenant cluster's store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Resources {
    /// The largest ones, largest first.
    pub items: Vec<ResourceSize>,
    /// Why they are missing or incomplete, as a sentence for users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// The objects of one resource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ResourceSize {
    /// Name of the resource, such as `pods` or `certificates.cert-manager.io`.
    pub resource: String,
    /// Number of objects.
    pub objects: u64,
    /// Their size, as the store's limit counts it.
    pub bytes: u64,
}

/// The CPU and memory of a tenant cluster's running pods, read with the caller's rights in it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Workloads {
    /// The sum of all workloads, without a namespace, kind or name. Absent if the pods could not be read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub total: Option<Workload>,
    /// The workloads that use the most CPU, or else request the most.
    pub items: Vec<Workload>,
    /// Why the workloads or their measurements are missing, as a sentence for users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// The running pods of one controller, or one pod without a controller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Workload {
    /// Its namespace.
    pub namespace: String,
    /// Its kind, such as `Deployment` or `Pod`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// Number of running pods.
    pub pods: u64,
    /// Number of those that have a measurement.
    pub measured_pods: u64,
    /// Requested CPU, in thousandths of a CPU.
    pub requested_cpu_millis: u64,
    /// Requested memory.
    pub requested_memory_bytes: u64,
    /// Used CPU of the measured pods, in thousandths of a CPU. Absent if no pod is measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpu_millis: Option<u64>,
    /// Working set of the measured pods. Absent if no pod is measured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_bytes: Option<u64>,
}
