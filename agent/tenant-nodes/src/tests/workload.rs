//! Generates workloads from a seed.

use crate::fixtures::with;
use crate::observed::shape::HOSTNAME;
use hanse_api::nodes::labels::ZONE;
use hanse_base::rng::{Rng, SeededRng};
use serde_json::{Value, json};

pub(super) const ZONES: [&str; 3] = ["a", "b", "c"];
/// Each has the label `team` with its name.
pub(super) const NAMESPACES: [&str; 2] = ["red", "blue"];
/// The taint of the nodes in the last zone, in some cases.
pub(super) const TAINT: &str = "dedicated";
/// A StorageClass that waits for the first pod.
pub(super) const CLASS: &str = "zonal";
pub(super) const DRIVER: &str = "disks.example.com";
const APPS: [&str; 4] = ["web", "db", "cache", "daemon"];
const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";

pub(super) struct Dice(pub(super) SeededRng);

impl Dice {
    pub(super) fn below(&self, limit: usize) -> usize {
        (self.0.unit() * limit as f64) as usize
    }

    pub(super) fn chance(&self, percent: usize) -> bool {
        self.below(100) < percent
    }

    fn pick<T: Copy>(&self, options: &[T]) -> T {
        options[self.below(options.len())]
    }
}

/// Returns a disk for a claim, with the same name.
pub(super) fn volume(claim: &Value, zone: &str) -> Value {
    let namespace = &claim["metadata"]["namespace"];
    let name = &claim["metadata"]["name"];
    json!({ "metadata": { "name": name }, "spec": {
        "capacity": { "storage": "1Gi" }, "accessModes": ["ReadWriteOnce"],
        "csi": { "driver": DRIVER, "volumeHandle": name }, "claimRef": { "namespace": namespace, "name": name },
        "nodeAffinity": { "required": zones("In", zone) },
    } })
}

/// Returns the patch that binds a claim.
pub(super) fn bound_to(volume: &str) -> Value {
    let annotations = json!({ "pv.kubernetes.io/bind-completed": "yes" });
    json!({ "metadata": { "annotations": annotations }, "spec": { "volumeName": volume } })
}

fn zones(operator: &str, zone: &str) -> Value {
    json!({ "nodeSelectorTerms": [{ "matchExpressions": [{ "key": ZONE, "operator": operator, "values": [zone] }] }] })
}

/// Returns the pod template of a DaemonSet for the first zone.
pub(super) fn daemon_template() -> Value {
    let container = json!({
        "name": "a", "image": "a", "resources": { "requests": { "cpu": "500m" } },
        "ports": [{ "containerPort": 80, "hostPort": 80 }],
    });
    json!({
        "metadata": { "labels": { "app": "daemon" } },
        "spec": { "nodeSelector": { ZONE: ZONES[0] }, "containers": [container] },
    })
}

/// Returns the patch that gives a pod a namespace and a controller.
pub(super) fn owned_by(kind: &str, namespace: &str) -> Value {
    let owner = json!({ "apiVersion": "apps/v1", "kind": kind, "name": "a", "uid": "a", "controller": true });
    json!({ "metadata": { "namespace": namespace, "ownerReferences": [owner] } })
}

#[derive(Default)]
pub(super) struct Workload {
    pub(super) pods: Vec<Value>,
    pub(super) claims: Vec<Value>,
    pub(super) volumes: Vec<Value>,
}

impl Workload {
    pub(super) fn generate(dice: &Dice, seed: u64) -> Self {
        let mut workload = Self::default();
        for _ in 0..2 + dice.below(3) {
            let template = template(dice);
            let has_claims = dice.chance(25);
            for _ in 0..=dice.below(5) {
                let mut pod = template.clone();
                if has_claims {
                    let name = format!("data-{seed}-{}", workload.pods.len());
                    pod["spec"]["volumes"] = json!([{ "name": "v", "persistentVolumeClaim": { "claimName": name } }]);
                    workload.add_claim(dice, &pod["metadata"]["namespace"], &name);
                }
                workload.pods.push(pod);
            }
        }
        workload
    }

    /// Adds a claim that is missing, is never bound, waits for its pod, or is bound.
    fn add_claim(&mut self, dice: &Dice, namespace: &Value, name: &str) {
        let claim = json!({
            "metadata": { "namespace": namespace, "name": name },
            "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } },
        });
        match dice.below(12) {
            0 => {}
            1 => self.claims.push(claim),
            2 | 3 => self
                .claims
                .push(with(claim, json!({ "spec": { "storageClassName": CLASS } }))),
            kind => {
                self.volumes
                    .push(volume(&claim, if kind == 4 { "elsewhere" } else { dice.pick(&ZONES) }));
                self.claims.push(with(claim, bound_to(name)));
            }
        }
    }
}

fn template(dice: &Dice) -> Value {
    let app = dice.pick(&APPS[..3]);
    let requests = json!({
        "cpu": dice.pick(&["250m", "500m", "1", "1500m", "3"]),
        "ephemeral-storage": dice.pick(&["0", "0", "50Mi", "8Gi"]),
    });
    let mut spec = json!({
        "containers": [{ "name": "a", "image": "a", "resources": { "requests": requests } }],
        "priority": dice.pick(&[0, 0, 100]), "preemptionPolicy": "Never",
    });
    if dice.chance(15) {
        spec["containers"][0]["ports"] = json!([{ "containerPort": 80, "hostPort": dice.pick(&[80, 81]) }]);
    }
    if dice.chance(50) {
        spec["tolerations"] = json!([{ "key": TAINT }]);
    }
    if dice.chance(25) {
        spec["affinity"]["nodeAffinity"][REQUIRED] = zones(dice.pick(&["In", "NotIn"]), dice.pick(&ZONES));
    }
    for (kind, percent) in [("podAffinity", 20), ("podAntiAffinity", 35)] {
        if dice.chance(percent) {
            spec["affinity"][kind][REQUIRED] = (0..dice.pick(&[1, 1, 2])).map(|_| affinity(dice, app)).collect();
        }
    }
    let keys = [ZONE, HOSTNAME].into_iter().filter(|_| dice.chance(30));
    spec["topologySpreadConstraints"] = keys.map(|key| spread(dice, app, key)).collect();
    let labels = json!({ "app": app, "revision": dice.pick(&["1", "2"]) });
    let owner = owned_by("ReplicaSet", NAMESPACES[usize::from(dice.chance(25))]);
    with(json!({ "metadata": { "labels": labels }, "spec": spec }), owner)
}

fn term(dice: &Dice, app: &str, key: &str) -> Value {
    let other = dice.pick(&APPS);
    let selector = match dice.below(12) {
        0 => json!({}),
        1 => json!({ "matchExpressions": [{ "key": "app", "operator": "NotIn", "values": [other] }] }),
        2..6 => json!({ "matchLabels": { "app": other } }),
        _ => json!({ "matchLabels": { "app": app } }),
    };
    let keys = Vec::from_iter(dice.chance(20).then_some("revision"));
    json!({ "topologyKey": key, "labelSelector": selector, "matchLabelKeys": keys })
}

fn affinity(dice: &Dice, app: &str) -> Value {
    let namespaces = match dice.below(8) {
        0 => json!({ "namespaces": [dice.pick(&NAMESPACES)] }),
        1 => json!({ "namespaceSelector": { "matchLabels": { "team": dice.pick(&NAMESPACES) } } }),
        2 => json!({ "namespaceSelector": {} }),
        _ => json!({}),
    };
    with(term(dice, app, dice.pick(&[ZONE, HOSTNAME])), namespaces)
}

fn spread(dice: &Dice, app: &str, key: &str) -> Value {
    let policy = || dice.pick(&[None, Some("Honor"), Some("Ignore")]);
    let settings = json!({
        "whenUnsatisfiable": "DoNotSchedule", "maxSkew": dice.pick(&[1, 1, 2]),
        "minDomains": dice.pick(&[None, None, Some(2), Some(3), Some(4)]),
        "nodeAffinityPolicy": policy(), "nodeTaintsPolicy": policy(),
    });
    with(term(dice, app, key), settings)
}
