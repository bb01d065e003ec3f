//! The objects of one control plane, as pure functions of its configuration.

use super::state::{Election, revision};
use crate::config::PodConfig;
use crate::connected_cluster::host_secrets::Files;
use crate::error::AgentError;
use crate::paths::{Layout, TenantDir, short_hash};
use crate::process::ProcessSpec;
use crate::proxy::egress;
use crate::runtimes::config::Config;
use crate::runtimes::hosted::observed::ANNOTATION_FINGERPRINT;
use crate::runtimes::traffic::{API_PORT, CANARY_PORT};
use crate::store::service::PORT;
use crate::tenant::component::Component;
use crate::tenant::component_health::STARTED_PATH;
use crate::tenant::render::{HostInfo, RenderedTenant, TenantPorts, Wiring, render_with};
use crate::tools::KubeTools;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::tenants::kubernetes_version::Version;
use k8s_openapi::api::core::v1::Service;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

/// Name of the Deployment, the PodDisruptionBudget and the NetworkPolicy.
const NAME: &str = "control-plane";
/// Key and value of the label of the Deployment and its pods.
pub(super) const LABEL: &str = "app.kubernetes.io/name";
pub(super) const APP: &str = "hanse-control-plane";
/// Names of the Secrets with the tenant's keys, and with its certificates for the agent.
pub(super) const PKI_SECRET: &str = "pki";
pub(super) const STORE_SECRET: &str = "store";
/// Name of the copy of the credentials for the image registry.
pub(super) const PULL_SECRET: &str = "registry";
/// Directory below which the Secrets are mounted.
const ROOT: &str = "/etc/hanse";
/// The unprivileged user of distroless images.
const USER: u32 = 65532;
/// `minReadySeconds` of a rollout that waits for the agent, and of one that does not.
const HOLD_SECONDS: i32 = 1_000_000_000;
const MIN_READY_SECONDS: i32 = 3;
/// Time for a pod to stop: the shutdown delay, and the minute after which the API server ends a request.
const GRACE_SECONDS: u32 = 70;
/// Time after which a pod on a lost node is replaced. The default is five minutes.
const LOST_NODE_SECONDS: u32 = 30;
/// The store is left out, because a check may cross regions, and an outage would affect all replicas alike.
const READINESS_PATH: &str = "/readyz?exclude=etcd&exclude=etcd-readiness";
/// Port of the controller manager's health endpoint. Only the kubelet and the agent can reach it.
pub(super) const CONTROLLER_MANAGER_PORT: u16 = 10257;
/// Each renewal is a write to the replicated store, and a leader that misses its deadline exits.
const LEADER_ELECTION: [&str; 3] = [
    "--leader-elect-lease-duration=40s",
    "--leader-elect-renew-deadline=30s",
    "--leader-elect-retry-period=3s",
];
/// The same for a pod that has no other to take over from. Its last attempt at a renewal is 30 s after the first.
const SINGLE_LEADER_ELECTION: [&str; 3] = [
    "--leader-elect-lease-duration=50s",
    "--leader-elect-renew-deadline=38s",
    "--leader-elect-retry-period=10s",
];

/// How the Deployment replaces its pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Strategy {
    /// All at once, because the old ones have never worked.
    Replace,
    /// It starts one new pod, and keeps all old ones.
    Hold,
    /// One by one.
    Proceed,
}

/// The objects of one configuration.
pub(super) struct Manifests {
    /// The revision of the configuration, followed by a digest of everything that its pods start with.
    pub(super) fingerprint: String,
    /// The keys that come with the intent.
    pub(super) keys: Files,
    pub(super) config_secret: Value,
    pub(super) deployment: Value,
}

impl Manifests {
    /// Renders `config`. `store` is the address of the agent's Service.
    pub(super) fn new(
        intent: &TenantIntent,
        config: &Config,
        settings: &PodConfig,
        store: SocketAddr,
        strategy: Strategy,
        election: Election,
    ) -> Result<Self, AgentError> {
        let mut intent = config.apply_to(intent);
        intent.kubernetes_version = config.version.to_string();
        let rendered = render(&intent, config.version, store)?;

        let files_in = |dir: &str| {
            Files::from_iter(rendered.files.iter().filter_map(|(path, content)| {
                let name = path.strip_prefix(Path::new(ROOT).join(dir)).ok()?;
                Some((name.display().to_string(), content.clone()))
            }))
        };

        let mut pod = pod_spec(&intent, &rendered, settings, election);
        if settings.image_pull_secret.is_some() {
            pod["imagePullSecrets"] = json!([{"name": PULL_SECRET}]);
        }

        let digest = short_hash(&format!("{pod}{}", rendered.desired.files));
        let fingerprint = format!("{}-{digest}", revision(config));
        let config_name = format!("config-{fingerprint}");

        let volumes = [
            ("pki", PKI_SECRET),
            ("store", STORE_SECRET),
            ("conf", config_name.as_str()),
        ];
        let volume = |(name, secret)| json!({"name": name, "secret": {"secretName": secret, "defaultMode": 0o440}});
        pod["volumes"] = json!(volumes.map(volume));

        let max_unavailable = if strategy == Strategy::Replace { "100%" } else { "0%" };
        let instance = format!("{}/{}", intent.project, intent.name);
        Ok(Self {
            keys: files_in("pki"),
            config_secret: json!({
                "metadata": {"name": config_name, "labels": {ANNOTATION_FINGERPRINT: fingerprint}},
                "immutable": true,
                "stringData": files_in("conf"),
            }),
            deployment: json!({
                "metadata": {"name": NAME, "labels": {LABEL: APP}, "annotations": {"hanse.dev/instance": instance}},
                "spec": {
                    "replicas": intent.size.replicas,
                    "selector": {"matchLabels": {LABEL: APP}},
                    "strategy": {"rollingUpdate": {"maxSurge": 1, "maxUnavailable": max_unavailable}},
                    "minReadySeconds": if strategy == Strategy::Hold { HOLD_SECONDS } else { MIN_READY_SECONDS },
                    "progressDeadlineSeconds": i32::MAX,
                    "revisionHistoryLimit": 0,
                    "template": {
                        "metadata": {"labels": {LABEL: APP}, "annotations": {ANNOTATION_FINGERPRINT: fingerprint}},
                        "spec": pod,
                    },
                },
            }),
            fingerprint,
        })
    }
}

fn render(intent: &TenantIntent, version: Version, store: SocketAddr) -> Result<RenderedTenant, AgentError> {
    let root = Path::new(ROOT);
    let credentials = Path::new(ROOT).join("store");
    let container = HostInfo {
        layout: Layout::new(root),
        tools: KubeTools::default(),
        address: Ipv4Addr::LOCALHOST.into(),
        exec_on_host: false,
        root: false,
        read_only: true,
        restricts_ports: true,
        portworx: Some(version) < Version::parse("1.36.0"),
    };
    let wiring = Wiring {
        dir: TenantDir::mounted(root),
        store_url: format!("https://{store}"),
        egress_config: egress::tcp_selector_config(store, &credentials.join("ca.crt"), &credentials),
        bind_address: Ipv4Addr::UNSPECIFIED.into(),
        leader_elect: true,
    };
    let ports = TenantPorts {
        api: API_PORT,
        kubelet: 0,
        pods: 0,
        controller_manager: CONTROLLER_MANAGER_PORT,
        scheduler: CANARY_PORT,
    };
    render_with(intent, &container, ports, wiring)
}

fn pod_spec(intent: &TenantIntent, rendered: &RenderedTenant, settings: &PodConfig, election: Election) -> Value {
    let spread = |key: &str, otherwise: &str| {
        json!({
            "topologyKey": key, "maxSkew": 1, "whenUnsatisfiable": otherwise, "nodeTaintsPolicy": "Honor",
            "labelSelector": {"matchLabels": {LABEL: APP}}, "matchLabelKeys": ["pod-template-hash"],
        })
    };
    let tolerations = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"].map(
        |key| json!({"key": key, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": LOST_NODE_SECONDS}),
    );

    let specs = rendered.specs.iter();
    let containers = specs.map(|(component, spec)| container(intent, *component, spec, settings, election));
    json!({
        "containers": Vec::from_iter(containers),
        "automountServiceAccountToken": false,
        "enableServiceLinks": false,
        // The egress proxy resolves names.
        "dnsPolicy": "None",
        "dnsConfig": {"nameservers": ["127.0.0.1"]},
        "securityContext": {
            "runAsNonRoot": true, "runAsUser": USER, "runAsGroup": USER, "fsGroup": USER,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        "terminationGracePeriodSeconds": GRACE_SECONDS,
        "priorityClassName": settings.priority_class_name,
        "nodeSelector": settings.node_selector,
        "tolerations": tolerations,
        "topologySpreadConstraints": [
            spread("kubernetes.io/hostname", "DoNotSchedule"),
            spread("topology.kubernetes.io/zone", "ScheduleAnyway"),
        ],
    })
}

/// Returns the arguments that `component` needs only in a pod.
fn pod_args(intent: &TenantIntent, component: Component, election: Election) -> Vec<String> {
    let mut args = match component {
        Component::ApiServer => vec![
            format!("--etcd-cafile={ROOT}/store/ca.crt"),
            format!("--etcd-certfile={ROOT}/store/tls.crt"),
            format!("--etcd-keyfile={ROOT}/store/tls.key"),
            // The agent needs this time to notice that the pod is being deleted.
            "--shutdown-delay-duration=5s".to_owned(),
            "--shutdown-watch-termination-grace-period=5s".to_owned(),
        ],
        _ if election == Election::Slow => SINGLE_LEADER_ELECTION.map(str::to_owned).to_vec(),
        _ => LEADER_ELECTION.map(str::to_owned).to_vec(),
    };
    if component == Component::ApiServer && !intent.control_plane.audit_level.is_empty() {
        // The events share the container's log. In the text format, a message with a line break could forge one.
        args.push("--logging-format=json".to_owned());
    }
    args
}

fn container(
    intent: &TenantIntent,
    component: Component,
    spec: &ProcessSpec,
    settings: &PodConfig,
    election: Election,
) -> Value {
    // Each component's share of the size is in eighths.
    let (share, volumes): (u64, &[&str]) = match component {
        Component::ApiServer => (5, &["pki", "conf", "store"]),
        Component::ControllerManager => (2, &["pki", "conf"]),
        Component::Scheduler | Component::Kwok => (1, &["pki", "conf"]),
    };
    let part = |amount: u64| (amount.saturating_mul(share) / 8).max(1);
    let amounts = |cpu, memory| json!({"cpu": format!("{}m", part(cpu)), "memory": part(memory).to_string()});

    let name = component.name();
    let size = intent.size;
    let mount = |name| json!({"name": name, "mountPath": format!("{ROOT}/{name}"), "readOnly": true});
    let mut container = json!({
        "name": name,
        "image": format!("{}/{name}:v{}", settings.image_repository, intent.kubernetes_version),
        "command": [format!("/usr/local/bin/{name}")],
        "args": Vec::from_iter(pod_args(intent, component, election).iter().chain(&spec.args)),
        "env": Vec::from_iter(spec.env.iter().map(|(name, value)| json!({"name": name, "value": value}))),
        "resources": {
            "requests": amounts(size.cpu_request, size.memory_request),
            "limits": amounts(size.cpu_limit, size.memory_limit),
        },
        "securityContext": {
            "allowPrivilegeEscalation": false, "readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]},
        },
        "volumeMounts": Vec::from_iter(volumes.iter().map(mount)),
    });

    if component == Component::ApiServer {
        let request = json!({"scheme": "HTTPS", "port": API_PORT, "path": READINESS_PATH});
        container["readinessProbe"] = json!({"httpGet": request, "periodSeconds": 2, "timeoutSeconds": 5});
        // The upstream program has this file capability, and cannot be executed without it.
        container["securityContext"]["capabilities"]["add"] = json!(["NET_BIND_SERVICE"]);
    }
    if component.is_configurable_client() {
        // A pod must not take over before these programs have accepted their arguments. The check of the NetworkPolicy
        // must also know that the scheduler's port is open.
        let request = json!({"scheme": "HTTPS", "port": spec.ports.first(), "path": STARTED_PATH});
        container["startupProbe"] =
            json!({"httpGet": request, "periodSeconds": 1, "timeoutSeconds": 5, "failureThreshold": 600});
    }
    container
}

/// Returns a budget that evicts one pod at a time. Neither a single replica nor a broken one blocks a drain.
pub(super) fn disruption_budget() -> Value {
    let selector = json!({"matchLabels": {LABEL: APP}});
    json!({
        "metadata": {"name": NAME},
        "spec": {"selector": selector, "maxUnavailable": 1, "unhealthyPodEvictionPolicy": "AlwaysAllow"},
    })
}

/// Returns a policy that allows only traffic from and to the pods behind the agent's `service`.
pub(super) fn network_policy(service: &Service) -> Value {
    let selector = service.spec.as_ref().and_then(|spec| spec.selector.clone());
    let agent = json!([{
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": service.metadata.namespace}},
        "podSelector": {"matchLabels": selector.unwrap_or_default()},
    }]);
    json!({
        "metadata": {"name": NAME},
        "spec": {
            "podSelector": {},
            "policyTypes": ["Ingress", "Egress"],
            "ingress": [{"from": agent, "ports": [{"port": API_PORT}, {"port": CONTROLLER_MANAGER_PORT}]}],
            "egress": [{"to": agent, "ports": [{"port": PORT}]}],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::fleet::intent::TenantPki;

    #[test]
    fn slow_election_renews_the_leases_less_often() {
        let intent = TenantIntent::default();
        for (election, period) in [(Election::Slow, "10s"), (Election::Fast, "3s")] {
            let expected = format!("--leader-elect-retry-period={period}");
            for component in [Component::ControllerManager, Component::Scheduler] {
                assert!(
                    pod_args(&intent, component, election).contains(&expected),
                    "{election:?}"
                );
            }
        }
    }

    #[test]
    fn every_container_is_probed_at_the_port_on_which_it_listens() {
        let intent = TenantIntent {
            tenant: "t".into(),
            pki: Some(TenantPki::default()),
            ..TenantIntent::default()
        };
        let store = SocketAddr::from((Ipv4Addr::LOCALHOST, PORT));
        let rendered = render(&intent, Version::parse("1.34.3").unwrap(), store).unwrap();
        let pod = pod_spec(&intent, &rendered, &PodConfig::default(), Election::Slow);

        let containers = pod["containers"].as_array().unwrap();
        assert_eq!(containers.len(), 3);
        for container in containers {
            let probe = container.get("readinessProbe").unwrap_or(&container["startupProbe"]);
            let listens = json!(format!("--secure-port={}", probe["httpGet"]["port"]));
            assert!(container["args"].as_array().unwrap().contains(&listens), "{container}");
        }
    }
}
