//! A summary of the objects that a tenant has in the connected cluster.

use super::error::with_remedy;
use crate::connected_cluster::host_namespace::{self, Owner};
use crate::tenant::audit;
use crate::tenant::component::Component;
use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{self as core, ContainerStatus, Namespace};
use kube::api::ObjectMeta;
use std::collections::BTreeMap;
use std::net::IpAddr;

/// Annotation of control plane pods with the fingerprint of their configuration.
pub(crate) const ANNOTATION_FINGERPRINT: &str = "hanse.dev/config";
/// Annotation of a sleeping workload with the number of replicas that it had.
pub(crate) const ANNOTATION_AWAKE_REPLICAS: &str = "hanse.dev/awake-replicas";
/// Description of the exit of a container that has reached its memory limit.
pub(crate) const OUT_OF_MEMORY: &str = "out of memory";
/// Number of exits after which a container that is not ready counts as failing.
const MAX_EXITS: i32 = 2;
/// Reasons for which a container waits that need a change of the values or the cluster.
const FATAL_REASONS: [&str; 4] = [
    "ImagePullBackOff",
    "ErrImageNeverPull",
    "InvalidImageName",
    "CreateContainerConfigError",
];

/// The objects of one tenant.
#[derive(Clone, Debug, Default)]
pub(crate) struct Observed {
    pub(crate) namespace: NamespaceState,
    /// The control plane, and its etcd if the chart deploys one.
    pub(crate) workloads: Vec<Workload>,
    /// The control plane pods.
    pub(crate) pods: Vec<Pod>,
    /// The reasons why admission rejects control plane pods, by fingerprint.
    pub(crate) rejections: BTreeMap<String, String>,
    /// True if pods that the vCluster has synced exist. Observed only while the tenant goes to sleep.
    pub(crate) has_synced_pods: bool,
}

/// The state of the host namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum NamespaceState {
    #[default]
    Missing,
    /// It was not created for this tenant.
    Foreign,
    /// It is being deleted. The text says what the deletion waits for.
    Terminating(String),
    /// It belongs to the tenant, but has lost its Pod Security label.
    Unprotected,
    Owned,
}

impl NamespaceState {
    pub(crate) fn of(namespace: Option<&Namespace>, owner: Owner<'_>) -> Self {
        match namespace {
            None => Self::Missing,
            Some(namespace) if !owner.owns(namespace) => Self::Foreign,
            Some(namespace) if namespace.metadata.deletion_timestamp.is_some() => {
                Self::Terminating(host_namespace::deletion_blockers(namespace))
            }
            Some(namespace) if host_namespace::enforces_pod_security(namespace) => Self::Owned,
            Some(_) => Self::Unprotected,
        }
    }

    /// Returns true if the agent may change the objects in the namespace.
    pub(crate) fn is_usable(&self) -> bool {
        matches!(self, Self::Owned | Self::Unprotected)
    }
}

/// A Deployment or StatefulSet of the release.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Workload {
    pub(crate) name: String,
    pub(crate) is_stateful: bool,
    pub(crate) replicas: i32,
    /// Number of replicas to restore, if the agent has scaled it to zero.
    pub(crate) awake_replicas: Option<i32>,
    /// Fingerprint in the pod template. Only the control plane has one.
    pub(crate) fingerprint: Option<String>,
    /// True if a rollout keeps the old pod after the new one is ready.
    pub(crate) is_held: bool,
}

fn annotation(meta: &ObjectMeta, key: &str) -> Option<String> {
    meta.annotations.as_ref()?.get(key).cloned()
}

impl Workload {
    fn new(meta: &ObjectMeta, replicas: Option<i32>, template: &core::PodTemplateSpec) -> Self {
        Self {
            name: meta.name.clone().unwrap_or_default(),
            replicas: replicas.unwrap_or(1),
            awake_replicas: annotation(meta, ANNOTATION_AWAKE_REPLICAS).and_then(|text| text.parse().ok()),
            fingerprint: template
                .metadata
                .as_ref()
                .and_then(|meta| annotation(meta, ANNOTATION_FINGERPRINT)),
            ..Self::default()
        }
    }
}

impl From<Deployment> for Workload {
    fn from(deployment: Deployment) -> Self {
        let meta = deployment.metadata;
        let spec = deployment.spec.unwrap_or_default();
        Self {
            is_held: spec.min_ready_seconds.is_some_and(|seconds| seconds > 0),
            ..Self::new(&meta, spec.replicas, &spec.template)
        }
    }
}

impl From<StatefulSet> for Workload {
    fn from(set: StatefulSet) -> Self {
        let spec = set.spec.unwrap_or_default();
        Self {
            is_stateful: true,
            ..Self::new(&set.metadata, spec.replicas, &spec.template)
        }
    }
}

/// Returns the fingerprint of the pods of `set` and the reason, if admission rejects them.
///
/// The Deployment has a copy of this condition, but keeps its message when another ReplicaSet fails differently.
pub(crate) fn rejection(set: ReplicaSet) -> Option<(String, String)> {
    let fingerprint = annotation(&set.spec?.template?.metadata?, ANNOTATION_FINGERPRINT)?;
    let mut conditions = set.status?.conditions?.into_iter();
    let message = conditions.find(|found| found.type_ == "ReplicaFailure")?.message?;
    (message.contains("forbidden") || message.contains("denied")).then_some((fingerprint, message))
}

/// One run of a control plane pod. A restart of its container begins another run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Instance {
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) restarts: u32,
    pub(crate) fingerprint: String,
}

/// A control plane pod.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pod {
    pub(crate) instance: Instance,
    /// Its address, if it is ready and not terminating.
    pub(crate) ready_address: Option<IpAddr>,
    pub(crate) is_terminating: bool,
    pub(crate) problem: Option<Problem>,
    pub(crate) address: Option<IpAddr>,
    /// Its kube-apiserver, if that runs in a container of its own.
    pub(crate) api_server: Option<Container>,
    /// The restart count of its kube-scheduler, while that is ready and not terminating.
    pub(crate) scheduler_run: Option<i32>,
}

/// A running container.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Container {
    pub(crate) restarts: i32,
    pub(crate) is_ready: bool,
}

/// A reason why a control plane is not ready.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Problem {
    /// Something that may pass by itself.
    Waiting(String),
    /// No node has capacity for the pod, which may also pass.
    Unschedulable(String),
    /// Something that needs a change, with its remedy.
    Fatal(String),
    /// A container keeps exiting. Its log has the cause.
    Crashing {
        pod: Instance,
        container: String,
        exit: String,
    },
}

impl From<core::Pod> for Pod {
    fn from(pod: core::Pod) -> Self {
        let meta = pod.metadata;
        let status = pod.status.unwrap_or_default();
        let containers = status
            .init_container_statuses
            .iter()
            .chain(&status.container_statuses)
            .flatten();
        let condition = |name: &str| status.conditions.iter().flatten().find(|found| found.type_ == name);

        let is_terminating = meta.deletion_timestamp.is_some();
        let is_ready = !is_terminating && condition("Ready").is_some_and(|ready| ready.status == "True");
        let instance = Instance {
            fingerprint: annotation(&meta, ANNOTATION_FINGERPRINT).unwrap_or_default(),
            name: meta.name.unwrap_or_default(),
            uid: meta.uid.unwrap_or_default(),
            restarts: containers
                .clone()
                .map(|container| container.restart_count.unsigned_abs())
                .fold(0, u32::saturating_add),
        };

        let unscheduled = condition("PodScheduled").and_then(|scheduled| scheduled.message.as_ref());
        let unscheduled =
            unscheduled.map(|reason| Problem::Unschedulable(format!("its pod cannot be scheduled: {reason}")));

        let api_server = containers.clone().find(|found| {
            found.name == Component::ApiServer.name() && found.state.iter().any(|state| state.running.is_some())
        });

        // Nothing updates the containers of a lost node. Only the pod's condition changes.
        let is_lost = !is_ready && containers.clone().all(|container| container.ready);
        let address = status.pod_ip.as_ref().and_then(|ip| ip.parse().ok());
        let scheduler = containers
            .clone()
            .find(|found| found.name == Component::Scheduler.name());
        let scheduler = scheduler.filter(|found| found.ready && !is_lost && !is_terminating);

        let mut unready = containers.filter(|container| !container.ready);
        Self {
            address,
            ready_address: address.filter(|_| is_ready),
            api_server: api_server.map(|container| Container {
                restarts: container.restart_count,
                is_ready: container.ready && !is_lost,
            }),
            scheduler_run: scheduler.map(|container| container.restart_count),
            is_terminating,
            problem: unready
                .find_map(|container| container_problem(&instance, container))
                .or(unscheduled),
            instance,
        }
    }
}

fn container_problem(pod: &Instance, container: &ContainerStatus) -> Option<Problem> {
    let state = container.state.as_ref()?;
    let mut exits = container.restart_count;
    if state.running.is_none() {
        exits = exits.saturating_add(1);
    }
    let last_exit = container.last_state.as_ref().and_then(|last| last.terminated.as_ref());
    if exits >= MAX_EXITS
        && let Some(exit) = state.terminated.as_ref().or(last_exit)
    {
        return Some(Problem::Crashing {
            pod: pod.clone(),
            container: container.name.clone(),
            exit: match exit.reason.as_deref() {
                Some("OOMKilled") => OUT_OF_MEMORY.to_owned(),
                _ => format!("exit code {}", exit.exit_code),
            },
        });
    }

    let waiting = state.waiting.as_ref()?;
    let reason = waiting.reason.as_deref()?;
    let message = format!("{reason}: {}", waiting.message.as_ref()?);
    if FATAL_REASONS.contains(&reason) {
        let remedy = "check the version, the values and the image registry";
        return Some(Problem::Fatal(with_remedy(&message, remedy)));
    }
    Some(Problem::Waiting(message))
}

impl Observed {
    /// Returns the workload of the control plane.
    pub(crate) fn control_plane(&self) -> Option<&Workload> {
        self.workloads.iter().find(|workload| workload.fingerprint.is_some())
    }

    /// Returns the ready pods and their addresses.
    pub(crate) fn ready(&self) -> impl Iterator<Item = (&Instance, IpAddr)> {
        self.pods
            .iter()
            .filter_map(|pod| Some((&pod.instance, pod.ready_address?)))
    }

    /// Returns what is known to keep the pods with `fingerprint` from becoming ready.
    pub(crate) fn problem(&self, fingerprint: &str) -> Option<Problem> {
        let is_current = |pod: &&Pod| pod.instance.fingerprint == fingerprint && !pod.is_terminating;
        let mut pods = self.pods.iter().filter(is_current).peekable();
        if pods.peek().is_some() {
            return pods.find_map(|pod| pod.problem.clone());
        }
        let remedy = "change the values, or ask the connected cluster's administrator";
        Some(Problem::Fatal(with_remedy(self.rejections.get(fingerprint)?, remedy)))
    }
}

/// Returns the part of a container's log that most likely explains why it exited.
pub(crate) fn exit_cause(log: &str) -> Option<&str> {
    let lines = log.lines().filter(|line| !audit::is_event(line));
    // A Kubernetes component prints its error first. The vCluster then logs only that the component has ended.
    let after = |marker: &str| lines.clone().rev().find_map(|line| Some(line.split_once(marker)?.1));
    let cause = ["Error: ", "\"err\": ", "err=", "\"error\": ", "\"err\":"]
        .into_iter()
        .find_map(after);
    // A tab separates the message from its structured fields.
    let cause = cause.and_then(|cause| cause.split('\t').next());
    cause.or_else(|| lines.clone().rfind(|line| !line.trim().is_empty()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn only_lasting_container_problems_are_failures() {
        let waiting = |reason: &str| json!({"waiting": {"reason": reason, "message": "details"}});
        let exited = json!({"terminated": {"exitCode": 137, "reason": "OOMKilled"}});
        for (restarts, state, expected) in [
            (0, waiting("ErrImagePull"), "Waiting"),
            (0, waiting("ImagePullBackOff"), "Fatal"),
            (0, exited.clone(), "None"),
            (1, json!({"running": {}}), "None"),
            (1, waiting("CrashLoopBackOff"), "out of memory"),
            (2, json!({"running": {}}), "Crashing"),
        ] {
            let container = json!({"restartCount": restarts, "state": state, "lastState": exited});
            let pod: core::Pod = serde_json::from_value(json!({"status": {"containerStatuses": [container]}})).unwrap();
            let problem = format!("{:?}", Pod::from(pod).problem);
            assert!(problem.contains(expected), "{container}: {problem}");
        }
    }

    #[test]
    fn error_of_a_component_is_preferred_to_the_last_line() {
        assert_eq!(
            exit_cause("INFO Error: unknown flag\t{}\nERROR exit status 1\n"),
            Some("unknown flag")
        );
        assert_eq!(exit_cause("first\nlast\n\n"), Some("last"));
    }
}
