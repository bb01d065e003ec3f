//! The health of the add-ons, as a pure function of the tenant's pods and nodes.

use super::manifests::{APP_LABEL, Addon};
use super::ranges::ClusterRanges;
use super::real_claims;
use crate::observed::node::Node;
use crate::observed::pod::{ADDON_LABEL, Fault, Pod};
use crate::observed::table::Table;
use hanse_api::fleet::intent::{MAX_MESSAGE_BYTES, printable_prefix};
use hanse_api::nodes::addons::{AddonHealth, AddonState};
use hanse_api::nodes::intent::NodesIntent;
use hanse_api::tenants::config::objects::{Manifest, ObjectId};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

/// Time after which a pod that is still missing or not ready is a failure.
const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Time for which a failure must be gone. A container that keeps crashing is briefly ready after each restart.
const RECOVERY_TIME: Duration = Duration::from_secs(10);
/// Prefix length of a node's part of the range of pods.
const NODE_PREFIX: u8 = 24;

/// A DaemonSet or a Deployment of an add-on.
#[derive(PartialEq, Eq)]
pub(super) struct Workload {
    addon: &'static Addon,
    id: ObjectId,
    /// Value of its pods' [`APP_LABEL`].
    app: String,
}

impl Workload {
    pub(super) fn of(addon: &'static Addon, object: &Manifest) -> Option<Self> {
        let app = object.body["spec"]["template"]["metadata"]["labels"][APP_LABEL].as_str()?;
        Some(Self {
            addon,
            id: object.id.clone(),
            app: app.to_owned(),
        })
    }
}

/// The outcome of applying the manifests.
#[derive(Default, PartialEq, Eq)]
pub(super) struct Installed {
    pub(super) workloads: Vec<Workload>,
    pub(super) failure: Option<String>,
}

/// The state of a tenant cluster.
pub(super) struct Observed<'a> {
    pub(super) intent: &'a NodesIntent,
    pub(super) ranges: ClusterRanges,
    pub(super) pods: &'a Table<Pod>,
    pub(super) nodes: &'a Table<Node>,
}

/// The real nodes that are not being removed, by name.
type Nodes<'a> = BTreeMap<&'a str, &'a Node>;

fn health(state: AddonState, message: &str, remedy: &str) -> AddonHealth {
    AddonHealth {
        state,
        message: printable_prefix(message, MAX_MESSAGE_BYTES),
        remedy: printable_prefix(remedy, MAX_MESSAGE_BYTES),
    }
}

/// Returns the first of the worst problems, which is the likeliest cause of the others. Returns `None` if nothing is
/// expected to run.
pub(super) fn assess(installed: &Installed, observed: &Observed<'_>) -> Option<AddonHealth> {
    let claims = real_claims(observed.intent).filter(|claim| claim.drain.is_none());
    let nodes = Nodes::from_iter(claims.filter_map(|claim| {
        let node = observed.nodes.entries().get(&claim.name)?;
        node.belongs_to(&claim.claim_uid).then_some((claim.name.as_str(), node))
    }));

    if let Some(conflict) = nodes
        .iter()
        .find_map(|(name, node)| address_conflict(name, node, observed))
    {
        return Some(conflict);
    }
    if let Some(failure) = &installed.failure {
        let remedy = "this is retried; if it lasts, change the webhook, quota or object that is in the way";
        return Some(health(AddonState::ApplyFailed, failure, remedy));
    }
    if nodes.is_empty() || installed.workloads.is_empty() {
        return None;
    }

    let problems = installed
        .workloads
        .iter()
        .filter_map(|workload| problem(workload, &nodes, observed.pods));
    // Of several maximums, `max_by_key` returns the last.
    if let Some(worst) = problems.rev().max_by_key(|problem| problem.state) {
        return Some(worst);
    }

    let mut names = Vec::from_iter(installed.workloads.iter().map(|workload| workload.addon.name));
    names.dedup();
    let message = format!("these add-ons are running: {}", names.join(", "));
    Some(health(AddonState::Running, &message, ""))
}

fn address_conflict(name: &str, node: &Node, observed: &Observed<'_>) -> Option<AddonHealth> {
    let ClusterRanges { pods, services } = observed.ranges;
    let addons = &observed.intent.addons;
    let conflict = |message: String, remedy: &str| Some(health(AddonState::AddressConflict, &message, remedy));

    for ip in &node.addresses {
        for (range, setting) in [(pods, "networking.podCIDR"), (services, "networking.serviceCIDR")] {
            if range.contains(ip) {
                let remedy = "give the machine another address, or create a tenant cluster with another range";
                return conflict(
                    format!("the address {ip} of node {name} is in {setting}, {range}"),
                    remedy,
                );
            }
        }

        let mut ranges = addons.load_balancer_ranges.iter();
        if ranges.any(|(first, last)| (IpAddr::V4(*first)..=IpAddr::V4(*last)).contains(ip)) {
            let remedy = "remove it from deploy.metallb.ipAddressPool.addresses";
            return conflict(
                format!("the address {ip} of node {name} is in a range of load balancers"),
                remedy,
            );
        }
    }

    let capacity = 1_usize << NODE_PREFIX.saturating_sub(pods.prefix_len());
    if node.pod_cidr.is_none()
        && observed.nodes.entries().len() > capacity
        && addons.enabled.contains("deploy.cni.flannel")
    {
        let remedy = "remove a node, or create a tenant cluster with a larger networking.podCIDR";
        return conflict(
            format!("node {name} has no addresses for pods: {pods} is enough for {capacity} nodes"),
            remedy,
        );
    }
    None
}

fn problem(workload: &Workload, nodes: &Nodes<'_>, pods: &Table<Pod>) -> Option<AddonHealth> {
    let addon = workload.addon.name;
    let namespace = &workload.id.namespace;

    // For each node with a pod of the workload, whether one is ready.
    let mut readiness = BTreeMap::<&str, bool>::new();
    // `0` is the character after `/`.
    for (key, pod) in pods.entries().range(format!("{namespace}/")..format!("{namespace}0")) {
        if !pod.labels.has_pair(ADDON_LABEL, addon)
            || pod.deleted_at.is_some()
            || !nodes.contains_key(pod.node.as_str())
        {
            continue;
        }
        if let Some(fault) = &pod.fault {
            return Some(explain(workload.addon, key, &pod.node, fault));
        }
        if pod.labels.has_pair(APP_LABEL, &workload.app) {
            *readiness.entry(&pod.node).or_default() |= pod.is_serving();
        }
    }

    let is_served = nodes
        .iter()
        .any(|(name, node)| node.is_ready && readiness.get(name) == Some(&true));
    // A pod that is not ready on a node that is not ready either is a problem of the node, which its claim reports.
    let lacking = nodes
        .iter()
        .find(|(name, node)| readiness.get(*name).is_none_or(|is_ready| !is_ready && node.is_ready));

    let is_daemon_set = workload.id.kind == "DaemonSet";
    let has_ready_pod = readiness.values().any(|is_ready| *is_ready);
    let message = match lacking {
        Some((node, _)) if is_daemon_set => format!("{addon} has no ready pod on node {node}"),
        _ if is_served || (is_daemon_set && has_ready_pod) => return None,
        _ => format!("{addon} has no ready pod"),
    };
    let remedy = format!("`kubectl events -n {namespace} --types Warning` shows why");
    Some(health(AddonState::Starting, &message, &remedy))
}

fn explain(addon: &Addon, key: &str, node: &str, fault: &Fault) -> AddonHealth {
    let name = addon.name;
    let section = addon.section;
    let pod = key.replace('/', " ");
    match fault {
        Fault::Image(image) => health(
            AddonState::ImagePullFailed,
            &format!("{name}: node {node} cannot pull the image {image}"),
            &format!(
                "let the node reach the registry, set a mirror in controlPlane.advanced.defaultImageRegistry, or set \
                 another image in {section}"
            ),
        ),
        Fault::Container(container) => health(
            AddonState::Crashing,
            &format!("{name}: the container {container} fails on node {node}"),
            &format!(
                "see `kubectl logs -n {pod} -c {container}` and the pod's events; {section} sets another image or \
                 turns the add-on off"
            ),
        ),
    }
}

/// Decides what to report from how long an assessment has lasted.
#[derive(Default)]
pub(super) struct Settling {
    pub(super) reported: Option<AddonHealth>,
    latest: Option<AddonHealth>,
    since: Duration,
}

fn state(health: Option<&AddonHealth>) -> AddonState {
    health.map(|health| health.state).unwrap_or_default()
}

impl Settling {
    pub(super) fn update(&mut self, mut current: Option<AddonHealth>, now: Duration) {
        if current != self.latest {
            self.latest = current.clone();
            self.since = now;
        }
        let lasted = now.saturating_sub(self.since);
        if let Some(health) = &mut current
            && health.state == AddonState::Starting
            && lasted >= START_TIMEOUT
        {
            health.state = AddonState::Unavailable;
        }
        let recovers =
            state(self.reported.as_ref()) == AddonState::Crashing && state(current.as_ref()) < AddonState::Crashing;
        if !recovers || lasted >= RECOVERY_TIME {
            self.reported = current;
        }
    }

    /// Returns true if the report may change although the assessment does not.
    pub(super) fn depends_on_time(&self) -> bool {
        matches!(
            state(self.reported.as_ref()),
            AddonState::Starting | AddonState::Crashing
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{intent, node, running, table, with};
    use crate::real::manifests::ADDONS;
    use AddonState::{AddressConflict, Crashing, ImagePullFailed, Running, Starting, Unavailable};
    use serde_json::{Value, json};

    /// Assesses a workload with a healthy pod on node `a`. The arguments change the status of node `b` and of its pod.
    fn assess_with(kind: &str, node_status: &Value, pod_status: &Value) -> AddonHealth {
        let labels = json!({ APP_LABEL: "app", ADDON_LABEL: "flannel" });
        let metadata = json!({ "metadata": { "namespace": "kube-system", "labels": labels } });
        let object = Manifest::new(json!({
            "apiVersion": "apps/v1", "kind": kind, "metadata": { "name": "w", "namespace": "kube-system" },
            "spec": { "template": metadata },
        }));
        let installed = Installed {
            workloads: Vec::from_iter(Workload::of(&ADDONS[2], &object.unwrap())),
            failure: None,
        };
        let pod = |name: &str| with(running(name, name), metadata.clone());
        let mut intent = intent(json!([{ "name": "a" }, { "name": "b" }]));
        intent.addons.load_balancer_ranges = vec![([192, 0, 2, 8].into(), [192, 0, 2, 9].into())];
        let observed = Observed {
            intent: &intent,
            ranges: ClusterRanges {
                pods: "10.244.0.0/16".parse().unwrap(),
                services: "10.96.0.0/16".parse().unwrap(),
            },
            pods: &table([pod("a"), with(pod("b"), json!({ "status": pod_status }))]),
            nodes: &table([node("a"), with(node("b"), json!({ "status": node_status }))]),
        };
        assess(&installed, &observed).unwrap()
    }

    #[test]
    fn health_names_the_cause() {
        let same = json!({});
        let unready = json!({ "conditions": [] });
        let at = |ip: &str| json!({ "addresses": [{ "address": ip }] });
        let waiting = |reason: &str| {
            let container = json!({ "name": "c", "image": "i", "state": { "waiting": { "reason": reason } } });
            json!({ "conditions": [], "initContainerStatuses": [container] })
        };
        for (node, pod, state, text) in [
            (&same, &same, Running, "running: flannel"),
            (&unready, &unready, Running, "running"),
            (&same, &waiting("PodInitializing"), Starting, "no ready pod on node b"),
            (&unready, &waiting("ErrImagePull"), ImagePullFailed, "the image i"),
            (&unready, &waiting("CrashLoopBackOff"), Crashing, "c fails on node b"),
            (&at("10.244.0.7"), &unready, AddressConflict, "networking.podCIDR"),
            (&at("10.96.0.7"), &same, AddressConflict, "networking.serviceCIDR"),
            (&at("192.0.2.9"), &same, AddressConflict, "load balancers"),
        ] {
            let health = assess_with("DaemonSet", node, pod);
            assert!(health.state == state && health.message.contains(text), "{health:?}");
        }
        assert_eq!(assess_with("Deployment", &same, &unready).state, Running);
    }

    #[test]
    fn slow_start_is_a_failure_and_a_restart_is_no_recovery() {
        let mut settling = Settling::default();
        for (seconds, assessed, reported) in [
            (0, Starting, Starting),
            (120, Starting, Unavailable),
            (121, Crashing, Crashing),
            (122, Running, Crashing),
            (132, Running, Running),
        ] {
            settling.update(Some(health(assessed, "", "")), Duration::from_secs(seconds));
            assert_eq!(state(settling.reported.as_ref()), reported, "{seconds}");
        }
    }
}
