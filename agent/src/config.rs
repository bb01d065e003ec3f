//! The agent's configuration file, `agent.toml`. Unknown keys are errors, and all validation errors are reported
//! together.
//!
//! The doc comments of the fields are the text of `docs/reference/configuration.md`. `cargo xtask api-docs` updates it.

mod helm;
mod http_traffic;
mod limits;
mod pod;

pub use helm::HelmConfig;
pub use http_traffic::HttpTrafficConfig;
pub use limits::{AllowList, Feature, LimitsConfig, ObjectLimit};
pub use pod::PodConfig;

use crate::paths::{ISOLATION_DIR_MAX, Layout, SOCKET_PATH_MAX};
use crate::proxy::egress::EgressConfig;
use hanse_api::fleet::server_list::MAX_SERVERS;
use hanse_api::name::{check_label, check_subdomain};
use hanse_api::tenants::kubernetes_version::MAX_VERSIONS;
use hanse_base::config::{ConfigErrors, Validate};
use hanse_crypto::renewal::{DEFAULT_LIFETIME_SECONDS, LIFETIME_ERROR, LIFETIME_SECONDS};
use hanse_telemetry::logging::Format;
use hanse_telemetry::metrics_endpoint::MetricsConfig;
use hanse_tunnel::address::{check_host_port, gateway_address};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;

/// Contents of `agent.toml`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AgentConfig {
    /// Name of the connected cluster that this agent serves.
    pub cluster: String,
    /// Directory for all of the agent's persistent state. The path must be absolute, and short enough for Unix sockets.
    pub data_dir: PathBuf,
    /// Region whose servers are preferred.
    #[serde(default)]
    pub region: String,
    /// Path of the installation's CA certificate, in PEM format. Server certificates must be issued by this CA.
    pub ca_file: PathBuf,
    /// Path of the enrolment token. It is read only if the agent has no certificate yet or has been revoked.
    #[serde(default)]
    pub enrolment_token_file: Option<PathBuf>,
    /// Directory of local Kubernetes programs, which are then the default version. Binaries are in the directory itself
    /// or in `bin/`, and kwok's stages in `kwok-stages/`. If unset, `HANSE_KUBE_TOOLS`, the user's cache and `PATH` are
    /// searched in that order.
    #[serde(default)]
    pub kube_tools: Option<PathBuf>,
    /// Directories with [further Kubernetes versions](docs/guides/kubernetes-versions.md#use-local-programs), each like
    /// `kube_tools`. Unless `kube_tools` is set, the versions in the user's cache are offered too.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub additional_kube_tools: Vec<PathBuf>,
    /// Address on which the tenant API servers listen. Keep it on loopback, because users connect through the tunnel.
    #[serde(default = "default_listen_address")]
    pub listen_address: IpAddr,
    /// Ports for the tenants' processes. A tenant needs five, and six after an upgrade.
    #[serde(default)]
    pub ports: PortRange,
    /// Simulated nodes.
    #[serde(default)]
    pub simulation: SimulationConfig,
    /// Destinations that the tenants' API servers may connect to.
    #[serde(default)]
    pub egress: EgressConfig,
    /// Isolation of tenants' processes from the host and from each other.
    #[serde(default)]
    pub isolation: IsolationConfig,
    /// Access to the connected cluster's own Kubernetes API, if it has one.
    #[serde(default)]
    pub kubernetes: Option<KubernetesConfig>,
    /// Runs tenants as [vClusters](docs/guides/vclusters.md) in the connected cluster, instead of as processes. It
    /// needs `[kubernetes]`, helm 4, and a route to pod addresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub helm: Option<HelmConfig>,
    /// Also runs tenants as [Deployments](docs/guides/connected-clusters.md#run-control-planes-in-pods) of the upstream
    /// images in the connected cluster. It needs `[helm]`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pod: Option<PodConfig>,
    /// Makes this process one of [several pods](docs/guides/connected-clusters.md#replicas), which elect a leader and
    /// keep their state in Secrets. The chart sets it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replicas: Option<ReplicasConfig>,
    /// Endpoint for [Prometheus](docs/guides/monitoring.md). Disabled if the section is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<MetricsConfig>,
    /// Lifetime in seconds of the [certificates](docs/guides/certificates.md) that the agent issues for tenant control
    /// planes.
    #[serde(default = "default_certificate_lifetime")]
    pub tenant_certificate_lifetime_seconds: u64,
    /// Log output format.
    #[serde(default)]
    pub log_format: Format,
    /// `https://` URL of a gateway, or of a load balancer in front of the gateways. It [needs only
    /// TCP](docs/guides/networking.md), and makes `[[server]]` optional.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// Initial servers, at most 32. They are required without `url`. Once connected, the agent receives the full server
    /// list and uses that instead.
    #[serde(rename = "server", default)]
    pub servers: Vec<ServerEntry>,
}

/// The pods of one agent.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicasConfig {
    /// Name of their Lease, and prefix of their Secrets. The Secret `NAME-state` must exist.
    pub name: String,
}

/// Credentials for the connected cluster's own Kubernetes API.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct KubernetesConfig {
    /// Absolute path of a kubeconfig with a client certificate or token. It is required without `in_cluster`. Its user
    /// must be allowed to impersonate users and groups, and to create ClusterRoles and ClusterRoleBindings.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kubeconfig: Option<PathBuf>,
    /// Uses the service account of the agent's pod instead of a kubeconfig. Such an agent runs no tenant processes,
    /// because they would end with the pod and could read its token. It therefore runs tenants only with `[helm]`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    #[schemars(!skip_serializing_if)]
    pub in_cluster: bool,
    /// Context to use. Defaults to the kubeconfig's current context.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub context: Option<String>,
    /// Service in the agent's namespace that leads to port 8443 of its pod. vClusters reach the tenant store through
    /// it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub store_service: Option<String>,
    /// Limits of every vCluster and space.
    #[serde(default, skip_serializing_if = "hanse_api::meta::is_default")]
    pub limits: LimitsConfig,
    /// How the agent learns of [HTTP requests](docs/guides/sleep.md#http-traffic) to vClusters and spaces.
    #[serde(default, skip_serializing_if = "hanse_api::meta::is_default")]
    pub http_traffic: HttpTrafficConfig,
}

impl KubernetesConfig {
    fn validate(&self, errors: &mut ConfigErrors) {
        self.http_traffic.validate(errors);
        if self.in_cluster {
            let message = "cannot be combined with kubernetes.kubeconfig or kubernetes.context";
            errors.require(
                self.kubeconfig.is_none() && self.context.is_none(),
                "kubernetes.in_cluster",
                message,
            );
        } else {
            let is_absolute = self.kubeconfig.as_ref().is_some_and(|path| path.is_absolute());
            errors.require(is_absolute, "kubernetes.kubeconfig", "must be an absolute path");
        }
    }
}

impl AgentConfig {
    /// Returns true if the agent runs in a pod of the connected cluster.
    pub fn is_in_cluster(&self) -> bool {
        self.kubernetes.as_ref().is_some_and(|access| access.in_cluster)
    }
}

/// A server to stay connected to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerEntry {
    /// Server name, as it appears in the server's certificate.
    pub name: String,
    /// Region of the server.
    pub region: String,
    /// Address of its tunnel endpoint (UDP), as `host:port`. The host is a DNS name or an IP address.
    pub address: String,
}

/// Inclusive range of ports that the agent may allocate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PortRange {
    /// First port.
    pub first: u16,
    /// Last port, inclusive.
    pub last: u16,
}

impl Default for PortRange {
    fn default() -> Self {
        // Below Linux's ephemeral port range (32768 and up).
        Self {
            first: 20_000,
            last: 29_999,
        }
    }
}

/// Simulated nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SimulationConfig {
    /// Allows `kubectl exec` in a simulated pod to run the command on this host, also for any local user who connects
    /// to kwok. The command runs as the tenant's user, and never as root. It can use the host's files and network, so
    /// enable this only on development hosts.
    #[serde(default)]
    pub exec_on_host: bool,
}

/// Isolation of tenants' processes. The limits apply to all processes of one tenant together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct IsolationConfig {
    /// Refuses to start the agent unless tenants and helm are fully [isolated](docs/guides/agents.md#isolate-tenants).
    pub required: bool,
    /// Runs each tenant as its own user, if the agent is root.
    pub separate_users: bool,
    /// Directory for the programs, files and sockets that the tenants' users open. Its path has at most 40 bytes.
    pub directory: PathBuf,
    /// Memory limit per tenant, in MiB.
    pub memory_mib: u32,
    /// CPU limit per tenant, in thousandths of a CPU.
    pub cpu_millis: u32,
    /// Maximum number of processes and threads per tenant.
    pub max_tasks: u32,
    /// User and group IDs for tenants.
    pub uids: UidRange,
}

impl Default for IsolationConfig {
    fn default() -> Self {
        Self {
            required: false,
            separate_users: true,
            directory: "/var/lib/hanse-tenants".into(),
            // An idle tenant uses about 400 MiB and 50 threads, and a starting one about two CPUs.
            memory_mib: 4096,
            cpu_millis: 4000,
            max_tasks: 4096,
            // Above the ranges of useradd, subuid(5) and systemd's containers.
            uids: UidRange {
                first: 1_900_000_000,
                last: 1_900_065_535,
            },
        }
    }
}

impl IsolationConfig {
    fn validate(&self, simulation: &SimulationConfig, errors: &mut ConfigErrors) {
        errors.require(
            !self.required || self.separate_users && !simulation.exec_on_host,
            "isolation.required",
            "needs isolation.separate_users = true and simulation.exec_on_host = false",
        );
        if !self.directory.is_absolute() || self.directory.as_os_str().len() > ISOLATION_DIR_MAX {
            let message = format!("must be an absolute path of at most {ISOLATION_DIR_MAX} bytes");
            errors.add("isolation.directory", message);
        }
        for (key, value, min, max) in [
            ("isolation.memory_mib", self.memory_mib, 64, 1 << 24),
            ("isolation.cpu_millis", self.cpu_millis, 100, 1_000_000),
            ("isolation.max_tasks", self.max_tasks, 64, 1 << 22),
            // Lower IDs belong to system accounts, and some programs treat higher ones as negative.
            ("isolation.uids.first", self.uids.first, 1000, u32::MAX / 2),
            ("isolation.uids.last", self.uids.last, self.uids.first, u32::MAX / 2),
        ] {
            if !(min..=max).contains(&value) {
                errors.add(key, format!("must be between {min} and {max}"));
            }
        }
    }
}

/// Inclusive range of user IDs that the agent may allocate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UidRange {
    /// First ID.
    pub first: u32,
    /// Last ID, inclusive.
    pub last: u32,
}

const fn default_certificate_lifetime() -> u64 {
    DEFAULT_LIFETIME_SECONDS
}

const fn default_listen_address() -> IpAddr {
    IpAddr::V4(Ipv4Addr::LOCALHOST)
}

/// Number of ports that one tenant needs to start. Its first upgrade needs one more.
const PORTS_PER_TENANT: u16 = 5;

impl Validate for AgentConfig {
    fn validate(&self, errors: &mut ConfigErrors) {
        if let Err(error) = check_subdomain(&self.cluster) {
            errors.add("cluster", error.to_string());
        }

        errors.require(self.data_dir.is_absolute(), "data_dir", "must be an absolute path");
        let longest = Layout::new(&self.data_dir).socket("any").as_os_str().len();
        if longest > SOCKET_PATH_MAX {
            let max_len = self.data_dir.as_os_str().len() + SOCKET_PATH_MAX - longest;
            errors.add(
                "data_dir",
                format!(
                    "must not be longer than {max_len} bytes, because the Unix socket paths under it are limited \
                     to {SOCKET_PATH_MAX} bytes"
                ),
            );
        }

        if !self.region.is_empty()
            && let Err(error) = check_label(&self.region)
        {
            errors.add("region", error.to_string());
        }

        if let Some(kubernetes) = &self.kubernetes {
            kubernetes.validate(errors);
            errors.require(
                !kubernetes.in_cluster || self.kube_tools.is_none() && self.additional_kube_tools.is_empty(),
                "kube_tools",
                "cannot be combined with kubernetes.in_cluster, because an agent in a pod runs no tenant processes",
            );
        }

        errors.require(
            !self.listen_address.is_unspecified(),
            "listen_address",
            "must be a specific address, not a wildcard",
        );
        if self.additional_kube_tools.len() >= MAX_VERSIONS {
            errors.add(
                "additional_kube_tools",
                format!("must have fewer than {MAX_VERSIONS} entries"),
            );
        }

        let in_range = LIFETIME_SECONDS.contains(&self.tenant_certificate_lifetime_seconds);
        errors.require(in_range, "tenant_certificate_lifetime_seconds", LIFETIME_ERROR);

        let PortRange { first, last } = self.ports;
        errors.require(first > 1023, "ports.first", "must be above 1023");
        errors.require(
            last.checked_sub(first).is_some_and(|span| span >= PORTS_PER_TENANT - 1),
            "ports.last",
            "must be greater than ports.first by at least 4",
        );

        if let Some(helm) = &self.helm {
            errors.require(self.kubernetes.is_some(), "helm", "needs the section [kubernetes]");
            helm.validate(errors);
        }
        if let Some(pod) = &self.pod {
            errors.require(self.helm.is_some(), "pod", "needs the section [helm]");
            pod.validate(errors);
        }

        self.validate_replicas(errors);
        self.isolation.validate(&self.simulation, errors);
        if let Some(metrics) = &self.metrics {
            metrics.validate(errors);
        }
        self.validate_servers(errors);
    }
}

impl AgentConfig {
    /// Returns the servers, with those in the preferred region first.
    pub fn servers_by_preference(&self) -> Vec<&ServerEntry> {
        let mut servers: Vec<&ServerEntry> = self.servers.iter().collect();
        servers.sort_by_key(|server| server.region != self.region);
        servers
    }

    fn validate_replicas(&self, errors: &mut ConfigErrors) {
        let Some(replicas) = &self.replicas else { return };
        errors.require(self.is_in_cluster(), "replicas", "needs kubernetes.in_cluster");
        if let Err(error) = check_subdomain(&replicas.name) {
            errors.add("replicas.name", error.to_string());
        }
    }

    fn validate_servers(&self, errors: &mut ConfigErrors) {
        let has_any = self.url.is_some() || !self.servers.is_empty();
        errors.require(has_any, "url", "is required unless there is a [[server]]");
        if let Some(Err(error)) = self.url.as_deref().map(gateway_address) {
            errors.add("url", error);
        }
        errors.require(self.servers.len() <= MAX_SERVERS, "server", "has more than 32 entries");

        let mut names = BTreeSet::new();
        for (n, server) in self.servers.iter().enumerate().take(MAX_SERVERS) {
            for (key, value) in [("name", &server.name), ("region", &server.region)] {
                if let Err(error) = check_label(value) {
                    errors.add(format!("server[{n}].{key}"), error.to_string());
                }
            }
            if !names.insert(&server.name) {
                errors.add(
                    format!("server[{n}].name"),
                    format!("{:?} is listed more than once", server.name),
                );
            }
            if let Err(error) = check_host_port(&server.address) {
                errors.add(format!("server[{n}].address"), error);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::config::parse_text;
    use std::path::Path;

    const VALID_CONFIG: &str = r#"
        cluster = "eu"
        data_dir = "/var/lib/hanse/agent"
        region = "eu"
        ca_file = "/etc/hanse/ca.crt"
        listen_address = "127.0.2.1"
        [[server]]
        name = "eu-1"
        region = "eu"
        address = "127.0.1.1:8445"
    "#;

    fn parse(text: &str) -> Result<AgentConfig, ConfigErrors> {
        parse_text(text, Path::new("agent.toml"))
    }

    #[test]
    fn omitted_keys_get_defaults() {
        let config = parse(VALID_CONFIG).unwrap();
        assert_eq!(
            config.ports,
            PortRange {
                first: 20_000,
                last: 29_999
            }
        );
        assert!(!config.simulation.exec_on_host);
        assert_eq!(config.servers.len(), 1);
    }

    #[test]
    fn all_validation_errors_are_reported() {
        let text = r#"
            cluster = "EU"
            data_dir = "relative"
            region = "a.b"
            ca_file = "x"
            listen_address = "0.0.0.0"
            ports = { first = 80, last = 81 }
            [[server]]
            name = "a"
            region = "eu"
            address = "127.0.0.1:0"
            [[server]]
            name = "a"
            region = "_"
            address = "127.0.0.1:1"
        "#;
        let errors = parse(text).unwrap_err();
        let keys: Vec<&str> = errors.entries().iter().map(|(key, _)| key.as_str()).collect();
        assert_eq!(
            keys,
            [
                "cluster",
                "data_dir",
                "region",
                "listen_address",
                "ports.first",
                "ports.last",
                "server[0].address",
                "server[1].region",
                "server[1].name"
            ]
        );
    }

    #[test]
    fn unsafe_isolation_settings_are_rejected() {
        for (settings, key) in [
            ("isolation.uids = { first = 0, last = 5 }", "isolation.uids.first"),
            ("isolation.uids = { first = 2000, last = 1999 }", "isolation.uids.last"),
            ("isolation.memory_mib = 0", "isolation.memory_mib"),
            ("isolation.directory = \"tenants\"", "isolation.directory"),
            (
                "isolation = { required = true, separate_users = false }",
                "isolation.required",
            ),
            (
                "isolation.required = true\nsimulation.exec_on_host = true",
                "isolation.required",
            ),
        ] {
            let errors = parse(&format!("{settings}\n{VALID_CONFIG}")).unwrap_err();
            let keys: Vec<&str> = errors.entries().iter().map(|(key, _)| key.as_str()).collect();
            assert_eq!(keys, [key], "{settings}");
        }
    }

    #[test]
    fn data_dir_too_long_for_sockets_is_rejected_with_the_limit() {
        let text = VALID_CONFIG.replace("/var/lib/hanse/agent", &format!("/{}", "x".repeat(90)));
        let error = parse(&text).unwrap_err().to_string();
        assert!(error.contains("data_dir: must not be longer than"), "{error}");
    }

    #[test]
    fn config_without_servers_or_with_unknown_keys_is_rejected() {
        let text = "cluster = \"eu\"\ndata_dir = \"/d\"\nca_file = \"x\"\n";
        assert!(parse(text).unwrap_err().to_string().contains("[[server]]"));
        assert!(
            parse(&format!("color = 1\n{VALID_CONFIG}"))
                .unwrap_err()
                .to_string()
                .contains("color")
        );
    }
}
