//! What the volume claims of a pod require of its node, as in kube-scheduler's volume plugins.

use super::devices::Demand;
use super::mobility;
use super::shape::{Amounts, HOSTNAME, node_terms, one_of};
use super::summary::{Pod, hash};
use super::table::{ENTRY_BYTES, Summary, Table};
use super::wire::{self, Object};
use hanse_api::nodes::labels::{REGION, ZONE};
use hanse_api::nodes::report::{ATTACHMENTS_PREFIX, Terms};
use hanse_api::quantity::Quantity;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Annotation of a claim whose binding is complete.
const BOUND: &str = "pv.kubernetes.io/bind-completed";
/// Annotation of a claim: the node for which its volume is being provisioned.
const SELECTED_NODE: &str = "volume.kubernetes.io/selected-node";
const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// Maximum number of different places of the unclaimed volumes of one class.
const MAX_PLACES: usize = 16;
/// Maximum number of a node's CSI drivers whose limits are kept.
const MAX_DRIVERS: usize = 16;
/// Limit of a driver that has none. It is reported to show that the driver has registered.
const UNLIMITED: u64 = 99_999;

/// The nodes that reach a volume.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Reach {
    pub(super) terms: Terms,
    /// Size of `terms` as JSON.
    pub(super) bytes: usize,
    digest: u64,
}

impl Reach {
    fn new(terms: Terms) -> Self {
        let json = serde_json::json!(terms).to_string();
        Self {
            terms,
            bytes: json.len(),
            digest: hash(json),
        }
    }

    /// Estimates its memory. Short strings take up several times the size of their JSON.
    const fn heap_bytes(&self) -> usize {
        4 * self.bytes
    }
}

/// A PersistentVolume.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Volume {
    /// Fingerprints of the names and labels of the nodes whose disks may hold its data.
    pub(super) holders: Box<[u64]>,
    reach: Reach,
    /// Its CSI driver. Empty if it has none.
    driver: String,
    /// True if every node that reaches it sees the same data.
    is_remote: bool,
    /// Its class, if it is unclaimed.
    available_in: Option<String>,
}

impl Summary for Volume {
    type Spec = wire::VolumeSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/api/v1/persistentvolumes";
    /// Enough for about 20,000 volumes.
    const MAX_BYTES: usize = 12 << 20;

    fn of(Object { metadata, spec, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let labels = [ZONE, REGION].map(|key| Some(one_of(key, metadata.labels.get(key)?.split("__"))));
        let labels = Vec::from_iter(labels.into_iter().flatten());
        let terms = node_terms(labels, spec.node_affinity.required.as_ref());
        Some(Self {
            holders: mobility::holders(&spec),
            reach: Reach::new(terms.unwrap_or_else(|_matches_no_node| vec![vec![one_of(HOSTNAME, [])]])),
            is_remote: spec.csi.is_some() || spec.nfs.is_some(),
            driver: spec.csi.map(|csi| csi.driver).unwrap_or_default(),
            available_in: spec.claim_ref.is_none().then_some(spec.storage_class_name),
        })
    }

    fn heap_bytes(&self) -> usize {
        size_of_val(&*self.holders)
            + self.reach.heap_bytes()
            + self.driver.len()
            + self.available_in.as_ref().map_or(0, String::len)
    }
}

/// A PersistentVolumeClaim.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Claim {
    volume: String,
    class: String,
    selected_node: Option<Box<Reach>>,
    is_bound: bool,
    is_deleted: bool,
    is_for_one_pod: bool,
    is_for_many_nodes: bool,
}

impl Summary for Claim {
    type Spec = wire::ClaimSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/api/v1/persistentvolumeclaims";
    /// Enough for about 20,000 claims.
    const MAX_BYTES: usize = 5 << 20;

    fn of(Object { metadata, spec, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let is_bound = !spec.volume_name.is_empty() && metadata.annotations.contains_key(BOUND);
        let node = metadata.annotations.get(SELECTED_NODE).filter(|_| !is_bound);
        Some(Self {
            selected_node: node.map(|name| Box::new(Reach::new(vec![vec![one_of(HOSTNAME, [name.as_str()])]]))),
            is_bound,
            is_deleted: metadata.deletion_timestamp.is_some(),
            is_for_one_pod: spec.access_modes.iter().any(|mode| mode == "ReadWriteOncePod"),
            is_for_many_nodes: spec.access_modes.iter().any(|mode| mode.ends_with("Many")),
            volume: spec.volume_name,
            class: spec.storage_class_name,
        })
    }

    fn heap_bytes(&self) -> usize {
        self.volume.len() + self.class.len() + self.selected_node.as_deref().map_or(0, Reach::heap_bytes)
    }
}

/// A StorageClass whose claims wait for their first pod.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Class {
    provisioner: String,
    reach: Reach,
}

impl Summary for Class {
    type Spec = IgnoredAny;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/storage.k8s.io/v1/storageclasses";
    const MAX_BYTES: usize = 256 << 10;

    fn of(class: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let terms = class
            .allowed_topologies
            .into_iter()
            .map(|term| term.match_label_expressions);
        (class.volume_binding_mode == "WaitForFirstConsumer").then(|| Self {
            provisioner: class.provisioner,
            reach: Reach::new(terms.filter(|term| !term.is_empty()).collect()),
        })
    }

    fn heap_bytes(&self) -> usize {
        self.provisioner.len() + self.reach.heap_bytes()
    }
}

/// The numbers of volumes that a CSINode permits, as resources.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct AttachLimits(pub(super) Amounts);

impl Summary for AttachLimits {
    type Spec = wire::CsiNodeSpec;
    type Status = IgnoredAny;
    const PATH: &'static str = "/apis/storage.k8s.io/v1/csinodes";
    const MAX_BYTES: usize = 2 << 20;

    fn of(Object { spec, .. }: Object<Self::Spec, Self::Status>) -> Option<Self> {
        let limit = |driver: wire::CsiDriver| {
            (
                attachments(&driver.name),
                Quantity::whole(driver.allocatable.count.unwrap_or(UNLIMITED)),
            )
        };
        let limits = Amounts::from_iter(spec.drivers?.into_iter().map(limit).take(MAX_DRIVERS));
        (!limits.is_empty()).then_some(Self(limits))
    }

    fn heap_bytes(&self) -> usize {
        self.0.keys().map(|name| ENTRY_BYTES + name.len()).sum()
    }
}

/// Returns the resource that counts the volumes of a driver.
pub(super) fn attachments(driver: &str) -> String {
    format!("{ATTACHMENTS_PREFIX}{driver}")
}

/// What the claims of one pod require.
#[derive(Default)]
pub(super) struct Needs<'a> {
    /// The places in which each volume may be, by their digest.
    pub(super) places: BTreeMap<u64, Vec<&'a Reach>>,
    /// Number of volumes by driver.
    pub(super) drivers: BTreeMap<&'a str, u64>,
    /// What its ResourceClaims require.
    pub(super) devices: Option<Arc<Demand>>,
    /// Why the pod cannot run on any node.
    pub(super) problem: Option<String>,
    /// True if it may not get its data on another node that meets these needs.
    pub(super) is_tied: bool,
}

impl<'a> Needs<'a> {
    pub(super) fn with_devices(self, devices: Option<Arc<Demand>>) -> Self {
        let is_tied = self.is_tied || devices.as_ref().is_some_and(|demand| demand.is_tied);
        Self {
            devices,
            is_tied,
            ..self
        }
    }

    fn add(&mut self, places: Vec<&'a Reach>, driver: &'a str) {
        if places.iter().all(|reach| !reach.terms.is_empty()) {
            self.places
                .insert(hash(Vec::from_iter(places.iter().map(|reach| reach.digest))), places);
        }
        if !driver.is_empty() {
            *self.drivers.entry(driver).or_default() += 1;
        }
    }
}

/// The volumes of a cluster.
pub(super) struct Storage<'a> {
    claims: &'a Table<Claim>,
    volumes: &'a Table<Volume>,
    classes: &'a Table<Class>,
    /// The places of the unclaimed volumes, by class and digest.
    available: BTreeMap<&'a str, BTreeMap<u64, &'a Reach>>,
    /// The first pod that uses each claim, preferably a bound one, and whether there are more.
    users: BTreeMap<&'a str, (&'a Pod, bool)>,
}

impl<'a> Storage<'a> {
    pub(super) fn new(
        pods: &'a Table<Pod>,
        claims: &'a Table<Claim>,
        volumes: &'a Table<Volume>,
        classes: &'a Table<Class>,
    ) -> Self {
        let mut available = BTreeMap::<_, BTreeMap<_, _>>::new();
        let mut users = BTreeMap::<_, (&Pod, bool)>::new();
        for volume in volumes.entries().values() {
            let places = volume
                .available_in
                .as_deref()
                .map(|class| available.entry(class).or_default());
            if let Some(places) = places.filter(|places| places.len() < MAX_PLACES) {
                places.insert(volume.reach.digest, &volume.reach);
            }
        }
        for pod in pods.entries().values() {
            for claim in &pod.claims {
                let add = |user: &mut (&'a Pod, bool)| *user = (if pod.node.is_empty() { user.0 } else { pod }, true);
                users.entry(claim.as_str()).and_modify(add).or_insert((pod, false));
            }
        }
        Self {
            claims,
            volumes,
            classes,
            available,
            users,
        }
    }

    pub(super) fn needs(&self, pod: &Pod) -> Needs<'a> {
        let mut needs = Needs::default();
        for key in &pod.claims {
            if let Err(problem) = self.add_claim(&mut needs, key, pod) {
                let problem = match self.claims.is_complete && self.volumes.is_complete && self.classes.is_complete {
                    true => format!("PersistentVolumeClaim {key} {problem}"),
                    false => "the cluster has more volumes than the agent tracks".to_owned(),
                };
                (needs.problem, needs.is_tied) = (Some(problem), true);
                break;
            }
        }
        needs
    }

    fn add_claim(&self, needs: &mut Needs<'a>, key: &str, pod: &Pod) -> Result<(), &'static str> {
        let claim = self.claims.entries().get(key).ok_or("does not exist")?;
        let (first, is_shared) = self.users.get(key).copied().unwrap_or((pod, false));
        if claim.is_deleted {
            return Err("is being deleted");
        }
        if claim.is_for_one_pod && first.uid != pod.uid {
            return Err("is ReadWriteOncePod, and another pod uses it");
        }
        if claim.is_bound {
            let volume = self.volumes.entries().get(&claim.volume).ok_or("has lost its volume")?;
            // The scheduler would not keep the pods of a ReadWriteOnce volume together.
            needs.is_tied |= !volume.is_remote || (is_shared && !claim.is_for_many_nodes);
            needs.add(vec![&volume.reach], &volume.driver);
            return Ok(());
        }
        let class = self
            .classes
            .entries()
            .get(&claim.class)
            .filter(|_| claim.volume.is_empty());
        let class = class.ok_or("is not bound, and has no StorageClass with WaitForFirstConsumer")?;
        needs.is_tied = true;
        if class.provisioner == NO_PROVISIONER {
            let places = self
                .available
                .get(claim.class.as_str())
                .ok_or("is not bound, and its StorageClass has no volume left")?;
            needs.add(places.values().copied().collect(), "");
        } else {
            needs.add(
                vec![claim.selected_node.as_deref().unwrap_or(&class.reach)],
                &class.provisioner,
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenant::nodes::fixtures::{Cluster, at, node, pending, running, table, with};
    use serde_json::{Value, json};

    /// Returns a cluster whose pods use the claim `data`, which is bound to a disk in zone b before its change.
    fn cluster(pods: &[Value], claim_change: Value, volume_change: Value) -> Cluster {
        let mount = json!({ "spec": { "volumes": [{ "persistentVolumeClaim": { "claimName": "data" } }] } });
        let mut cluster = Cluster::new(
            node("n"),
            pods.iter().map(|pod| with(pod.clone(), mount.clone())).collect(),
        );
        let metadata = json!({ "namespace": "ml", "name": "data", "annotations": { BOUND: "yes" } });
        cluster.claims = table([with(
            json!({ "metadata": metadata, "spec": { "volumeName": "v" } }),
            claim_change,
        )]);
        let volume = json!({
            "metadata": { "name": "v", "labels": { ZONE: "b" } },
            "spec": { "csi": { "driver": "disks" }, "storageClassName": "static" },
        });
        cluster.volumes = table([with(volume, volume_change)]);
        let classes = [
            ("zonal", "disks"),
            ("static", NO_PROVISIONER),
            ("empty", NO_PROVISIONER),
        ];
        cluster.classes = table(classes.map(|(name, provisioner)| {
            json!({
                "metadata": { "name": name }, "provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer",
                "allowedTopologies": [{ "matchLabelExpressions": [{ "key": ZONE, "values": ["c"] }] }],
            })
        }));
        let drivers = json!([{ "name": "disks", "allocatable": { "count": 4 } }, { "name": "files" }]);
        cluster.attach_limits = table([json!({ "metadata": { "name": "n" }, "spec": { "drivers": drivers } })]);
        cluster
    }

    #[test]
    fn claim_gives_a_place_or_a_problem() {
        let unbound = |class: &str| json!({ "spec": { "volumeName": null, "storageClassName": class } });
        let selected = json!({ "metadata": { "annotations": { SELECTED_NODE: "m" } } });
        for (change, expected) in [
            (json!({}), Ok("b")),
            (unbound("zonal"), Ok("c")),
            (unbound("static"), Ok("b")),
            (with(unbound("zonal"), selected), Ok("m")),
            (unbound("empty"), Err("no volume left")),
            (unbound("immediate"), Err("is not bound")),
            (
                json!({ "metadata": { "name": "other" } }),
                Err("ml/data does not exist"),
            ),
            (
                json!({ "metadata": { "deletionTimestamp": at(0) } }),
                Err("being deleted"),
            ),
            (json!({ "spec": { "volumeName": "gone" } }), Err("lost its volume")),
            (
                json!({ "spec": { "accessModes": ["ReadWriteOncePod"] } }),
                Err("another pod"),
            ),
        ] {
            let mut cluster = cluster(&[pending("p"), running("q", "n")], change, json!({}));
            let report = cluster.report(0);
            let shape = &report.shapes[&cluster.reporter.pending_shapes["uid-p"]];
            match expected {
                Ok(place) => assert_eq!(shape.volumes[0][0][0].values, [place]),
                Err(text) => assert!(
                    shape.lacks_volume && shape.unsupported.contains(text),
                    "{text}: {shape:?}"
                ),
            }
        }
    }

    #[test]
    fn pod_moves_only_if_its_data_follows() {
        let pods = [running("p", "n"), running("q", "n")];
        for (count, claim, volume, expected) in [
            (1, json!({}), json!({}), true),
            (1, json!({}), json!({ "csi": null, "hostPath": {} }), false),
            (2, json!({}), json!({}), false),
            (2, json!({ "accessModes": ["ReadWriteMany"] }), json!({}), true),
        ] {
            let report = cluster(&pods[..count], json!({ "spec": claim }), json!({ "spec": volume })).report(0);
            assert_eq!(report.nodes[0].is_modelled, expected, "{count} {claim} {volume}");
        }
    }

    #[test]
    fn attached_volumes_are_a_resource() {
        let node = cluster(&[running("p", "n")], json!({}), json!({}))
            .report(0)
            .nodes
            .remove(0);
        let name = attachments("disks");
        assert_eq!([&node.requested[&name], &node.allocatable[&name]], ["1", "4"]);
        assert!(node.allocatable.contains_key(&attachments("files")));
    }
}
