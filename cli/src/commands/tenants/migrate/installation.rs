//! The installation that the check assumes, and the steps with which its operator prepares it for a tenant cluster.

use hanse_api::fleet::Cluster;
use hanse_api::fleet::intent::{PodOffer, Runtime};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::config::helm::{self, DEFAULT_CHART_VERSION, DEFAULT_KUBERNETES_VERSION};
use hanse_api::tenants::kubernetes_version::{self, Version};
use hanse_api::tenants::version_catalog::INITIAL_VERSIONS;
use serde_json::{Value, json};

/// The values for which the chart creates a ClusterRole.
const NEED_CLUSTER_ROLE: [&str; 22] = [
    "controlPlane.advanced.virtualScheduler.enabled",
    "controlPlane.distro.k8s.scheduler.enabled",
    "integrations.metricsServer.enabled",
    "networking.replicateServices.fromHost",
    "rbac.clusterRole.enabled",
    "rbac.clusterRole.extraRules",
    "sync.fromHost.configMaps.enabled",
    "sync.fromHost.csiDrivers.enabled",
    "sync.fromHost.csiNodes.enabled",
    "sync.fromHost.gatewayClasses.enabled",
    "sync.fromHost.gateways.enabled",
    "sync.fromHost.ingressClasses.enabled",
    "sync.fromHost.nodes.enabled",
    "sync.fromHost.priorityClasses.enabled",
    "sync.fromHost.runtimeClasses.enabled",
    "sync.fromHost.secrets.enabled",
    "sync.fromHost.storageClasses.enabled",
    "sync.toHost.gatewayApi.enabled",
    "sync.toHost.gatewayApi.httpRoutes.enabled",
    "sync.toHost.persistentVolumes.enabled",
    "sync.toHost.priorityClasses.enabled",
    "sync.toHost.storageClasses.enabled",
];

/// A release of Kubernetes that a tenant cluster requests, and that its runtime does not offer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MissingVersion {
    is_for_helm: bool,
    version: Version,
}

/// A new installation with default settings.
pub(super) struct Installation {
    /// The kinds of hosts that it has, in the order in which placement prefers them.
    pub(super) hosts: Vec<Cluster>,
    /// The Kubernetes versions of all hosts. Empty for the defaults of each runtime.
    versions: Vec<Version>,
}

fn host(runtime: Runtime) -> Cluster {
    let mut host = Cluster::default();
    host.status.runtime = Some(runtime);
    DEFAULT_CHART_VERSION.clone_into(&mut host.status.default_chart_version);
    host
}

impl Installation {
    /// Describes one that has only `runtime`, or else a connected Kubernetes cluster and an agent on a machine.
    pub(super) fn new(runtime: Option<Runtime>, versions: Vec<Version>) -> Self {
        let hosts = match runtime {
            Some(runtime) => vec![host(runtime)],
            None => {
                let mut kubernetes = host(Runtime::Helm);
                kubernetes.status.pod = Some(PodOffer::default());
                vec![kubernetes, host(Runtime::Process)]
            }
        };
        Self { hosts, versions }
    }

    fn offered(&self, is_for_helm: bool) -> Vec<Version> {
        if !self.versions.is_empty() {
            return self.versions.clone();
        }
        if is_for_helm {
            return Vec::from_iter(Version::parse(DEFAULT_KUBERNETES_VERSION));
        }
        Vec::from_iter(INITIAL_VERSIONS.iter().filter_map(|(name, ..)| Version::parse(name)))
    }

    /// Returns the version that a placed tenant cluster requests, unless a release of its minor version is offered.
    pub(super) fn missing_version(&self, tenant: &VirtualClusterInstance) -> Option<MissingVersion> {
        let config = TenantConfig::of(tenant);
        let requested = config.requested_version(tenant)?;
        let is_for_helm = tenant.status.runtime? == Runtime::Helm;
        if kubernetes_version::resolve(requested, None, &self.offered(is_for_helm)).is_ok() {
            return None;
        }

        let version = kubernetes_version::choose(requested, None, &[]).ok()?;
        Some(MissingVersion { is_for_helm, version })
    }

    /// Returns the step that adds `missing`. An agent's list is replaced as a whole, so its command has `all` of them.
    pub(super) fn version_step(&self, missing: MissingVersion, all: &[MissingVersion]) -> String {
        let version = missing.version;
        if !missing.is_for_helm {
            let metadata = json!({ "name": version.to_string() });
            let entry = json!({ "apiVersion": "hanse.dev/v1", "kind": "KubernetesVersion", "metadata": metadata });
            return format!(
                "offer Kubernetes {version}: echo '{entry}' | kubectl --context hanse_management apply -f -"
            );
        }

        let mut versions = self.offered(true);
        for other in all.iter().filter(|other| other.is_for_helm) {
            if !versions.contains(&other.version) {
                versions.push(other.version);
            }
        }
        let list = Vec::from_iter(versions.iter().map(Version::to_string)).join(",");
        let chart = concat!("hanse-agent-", env!("CARGO_PKG_VERSION"), ".tgz");
        format!(
            "offer Kubernetes {version} on the host: helm upgrade hanse-agent {chart} --namespace hanse-agent \
             --reuse-values --set 'vcluster.kubernetesVersions={{{list}}}'"
        )
    }
}

/// Returns what the host of a placed tenant cluster must allow for the values of its chart.
pub(super) fn host_steps(tenant: &VirtualClusterInstance) -> Vec<String> {
    if tenant.status.helm.is_none() {
        return Vec::new();
    }
    let Ok(release) = helm::resolve(tenant, &TenantConfig::of(tenant), DEFAULT_CHART_VERSION) else {
        return Vec::new();
    };

    let values = Value::Object(release.values);
    let mut steps = Vec::new();
    if is_on(&values, "sync.toHost.ingresses.enabled") {
        steps.push("list the domains of its Ingresses in limits.allow.ingress_domains of the agent's chart".to_owned());

        // vCluster's own default is to have no NetworkPolicies.
        let rules = "policies.networkPolicy.workload.ingress";
        if is_on(&values, "policies.networkPolicy.enabled") && !is_on(&values, rules) {
            steps.push(format!(
                "if the host enforces NetworkPolicies, admit its ingress controller in vcluster.values.{rules} of the \
                 agent's chart"
            ));
        }
    }
    if let Some(path) = NEED_CLUSTER_ROLE.iter().find(|path| is_on(&values, path)) {
        steps.push(format!(
            "let the group hanse:vcluster-installers manage ClusterRoles on the host, because {path} needs one"
        ));
    }
    steps
}

fn is_on(values: &Value, path: &str) -> bool {
    match path.split('.').fold(values, |section, key| &section[key]) {
        Value::Bool(is_on) => *is_on,
        Value::String(text) => text == "true",
        Value::Array(items) => !items.is_empty(),
        Value::Null | Value::Number(_) | Value::Object(_) => false,
    }
}
