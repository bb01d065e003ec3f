//! Sums the requested and the measured CPU and memory of pods by workload.

use hanse_api::name::SUBDOMAIN_MAX;
use hanse_api::quantity::Quantity;
use hanse_api::services::top::{Workload, Workloads};
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::ControlFlow;

/// Maximum number of pods that are counted.
pub(super) const MAX_PODS: usize = 10_000;
/// Maximum number of workloads that are listed.
const MAX_WORKLOADS: usize = 20;

/// The fields of a pod that are needed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Pod {
    metadata: Metadata,
    spec: PodSpec,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    namespace: String,
    name: String,
    labels: Labels,
    owner_references: Vec<Owner>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct Labels {
    pod_template_hash: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Owner {
    kind: String,
    name: String,
    controller: bool,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    containers: Vec<Container>,
    init_containers: Vec<Container>,
    resources: Requirements,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Container {
    resources: Requirements,
    restart_policy: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Requirements {
    requests: Amounts,
}

/// The fields of a `PodMetrics` of `metrics.k8s.io/v1beta1` that are needed.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct PodMetrics {
    metadata: Metadata,
    containers: Vec<ContainerMetrics>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ContainerMetrics {
    usage: Amounts,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
struct Amounts {
    cpu: Quantity,
    memory: Quantity,
}

impl Amounts {
    fn plus(self, other: Self) -> Self {
        Self {
            cpu: self.cpu.plus(other.cpu),
            memory: self.memory.plus(other.memory),
        }
    }
}

impl Pod {
    /// Returns what the running containers request. A request of the whole pod replaces theirs.
    fn requests(&self) -> Amounts {
        let spec = &self.spec;
        let sidecars = spec.init_containers.iter().filter(|it| it.restart_policy == "Always");
        let running = spec.containers.iter().chain(sidecars);
        let sum = running.fold(Amounts::default(), |sum, it| sum.plus(it.resources.requests));

        // Kubernetes rejects a request of the pod that is below the sum.
        let whole = spec.resources.requests;
        Amounts {
            cpu: whole.cpu.max(sum.cpu),
            memory: whole.memory.max(sum.memory),
        }
    }

    fn workload(&self) -> Id {
        let metadata = &self.metadata;
        let Some(owner) = metadata.owner_references.iter().find(|owner| owner.controller) else {
            return Id::of_pod(metadata);
        };

        // A Deployment names its ReplicaSets after itself and the hash of their template.
        let hash = metadata.labels.pod_template_hash.as_deref();
        let deployment = hash.and_then(|hash| owner.name.strip_suffix(hash)?.strip_suffix('-'));
        match deployment {
            Some(name) if owner.kind == "ReplicaSet" => Id::new(&metadata.namespace, "Deployment", name),
            _ => Id::new(&metadata.namespace, &owner.kind, &owner.name),
        }
    }
}

/// Identifies a pod or a workload.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Id {
    namespace: String,
    kind: String,
    name: String,
}

impl Id {
    /// Returns an ID of limited size, whatever the tenant has sent.
    fn new(namespace: &str, kind: &str, name: &str) -> Self {
        let cut = |text: &str| text[..text.floor_char_boundary(SUBDOMAIN_MAX)].to_owned();
        Self {
            namespace: cut(namespace),
            kind: cut(kind),
            name: cut(name),
        }
    }

    fn of_pod(metadata: &Metadata) -> Self {
        Self::new(&metadata.namespace, "Pod", &metadata.name)
    }
}

struct CountedPod {
    workload: Id,
    requested: Amounts,
    used: Option<Amounts>,
}

/// The sums of some pods.
#[derive(Default)]
struct Sums {
    pods: u64,
    measured_pods: u64,
    requested: Amounts,
    used: Option<Amounts>,
}

impl Sums {
    fn add(&mut self, pod: &CountedPod) {
        self.pods += 1;
        self.requested = self.requested.plus(pod.requested);
        if let Some(used) = pod.used {
            self.measured_pods += 1;
            self.used = Some(used.plus(self.used.unwrap_or_default()));
        }
    }

    fn into_workload(self, id: Id) -> Workload {
        Workload {
            namespace: id.namespace,
            kind: id.kind,
            name: id.name,
            pods: self.pods,
            measured_pods: self.measured_pods,
            requested_cpu_millis: self.requested.cpu.as_millis(),
            requested_memory_bytes: self.requested.memory.in_units_of(Quantity::ONE),
            cpu_millis: self.used.map(|used| used.cpu.as_millis()),
            memory_bytes: self.used.map(|used| used.memory.in_units_of(Quantity::ONE)),
        }
    }
}

/// The pods that have been read. Add all pods before their metrics.
#[derive(Default)]
pub(super) struct Tally(BTreeMap<Id, CountedPod>);

impl Tally {
    /// Adds a running pod, and breaks at the limit on pods.
    pub(super) fn add_pod(&mut self, pod: &Pod) -> ControlFlow<()> {
        let counted = CountedPod {
            workload: pod.workload(),
            requested: pod.requests(),
            used: None,
        };
        self.0.insert(Id::of_pod(&pod.metadata), counted);

        if self.is_full() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Adds the measurement of a pod. It ignores other pods, and never breaks.
    pub(super) fn add_metrics(&mut self, metrics: &PodMetrics) -> ControlFlow<()> {
        if let Some(pod) = self.0.get_mut(&Id::of_pod(&metrics.metadata)) {
            let usages = metrics.containers.iter().map(|container| container.usage);
            pod.used = usages.reduce(Amounts::plus);
        }
        ControlFlow::Continue(())
    }

    pub(super) fn is_full(&self) -> bool {
        self.0.len() >= MAX_PODS
    }

    pub(super) fn has_unmeasured_pods(&self) -> bool {
        self.0.values().any(|pod| pod.used.is_none())
    }

    /// Returns the total and the largest workloads, without a note.
    pub(super) fn finish(self) -> Workloads {
        let mut total = Sums::default();
        let mut workloads = BTreeMap::<Id, Sums>::new();
        for pod in self.0.into_values() {
            total.add(&pod);
            workloads.entry(pod.workload.clone()).or_default().add(&pod);
        }

        let mut items = Vec::from_iter(workloads.into_iter().map(|(id, sums)| sums.into_workload(id)));
        items.sort_by_key(|workload| Reverse((workload.cpu_millis, workload.requested_cpu_millis)));
        items.truncate(MAX_WORKLOADS);
        Workloads {
            total: Some(total.into_workload(Id::default())),
            items,
            note: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(metadata: Value, spec: Value) -> Pod {
        serde_json::from_value(json!({ "metadata": metadata, "spec": spec })).unwrap()
    }

    fn requesting(cpu: &str) -> Value {
        json!({ "resources": { "requests": { "cpu": cpu, "memory": "1Ki" } } })
    }

    #[test]
    fn pod_belongs_to_its_controller() {
        for (kind, name, controller, expected) in [
            ("ReplicaSet", "web-5d4", true, ("Deployment", "web")),
            ("ReplicaSet", "manual", true, ("ReplicaSet", "manual")),
            ("StatefulSet", "db-5d4", true, ("StatefulSet", "db-5d4")),
            ("ConfigMap", "settings", false, ("Pod", "one")),
        ] {
            let owner = json!({ "kind": kind, "name": name, "controller": controller });
            let labels = json!({ "pod-template-hash": "5d4" });
            let metadata = json!({ "name": "one", "labels": labels, "ownerReferences": [owner] });
            let id = pod(metadata, json!({})).workload();
            assert_eq!((id.kind.as_str(), id.name.as_str()), expected);
        }
    }

    #[test]
    fn requests_are_those_of_what_runs() {
        let mut sidecar = requesting("20m");
        sidecar["restartPolicy"] = "Always".into();
        for (spec, expected) in [
            (json!({ "containers": [{}] }), 0),
            (json!({ "containers": [requesting("1"), requesting("100m")] }), 1100),
            (json!({ "initContainers": [requesting("8"), sidecar] }), 20),
            (
                json!({ "containers": [requesting("1")], "resources": requesting("2")["resources"] }),
                2000,
            ),
        ] {
            assert_eq!(pod(json!({}), spec).requests().cpu.as_millis(), expected);
        }
    }

    #[test]
    fn unmeasured_workload_has_no_usage_instead_of_zero() {
        let mut tally = Tally::default();
        for (name, owner) in [("a", "db"), ("b", "web"), ("c", "web")] {
            let owner = json!({ "kind": "StatefulSet", "name": owner, "controller": true });
            let metadata = json!({ "name": name, "ownerReferences": [owner] });
            let spec = json!({ "containers": [requesting("500m")] });
            assert!(tally.add_pod(&pod(metadata, spec)).is_continue());
        }
        for name in ["b", "ended"] {
            let container = json!({ "usage": { "cpu": "60000000n", "memory": "2Ki" } });
            let metrics = json!({ "metadata": { "name": name }, "containers": [container, container] });
            assert!(
                tally
                    .add_metrics(&serde_json::from_value(metrics).unwrap())
                    .is_continue()
            );
        }
        assert!(tally.has_unmeasured_pods());

        let workloads = tally.finish();
        let figures = |it: &Workload| (it.pods, it.requested_cpu_millis, it.cpu_millis, it.memory_bytes);
        assert_eq!(figures(&workloads.total.unwrap()), (3, 1500, Some(120), Some(4096)));
        assert_eq!(
            Vec::from_iter(workloads.items.iter().map(figures)),
            [(2, 1000, Some(120), Some(4096)), (1, 500, None, None)]
        );
    }
}
