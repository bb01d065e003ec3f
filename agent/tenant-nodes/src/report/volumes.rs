//! What the volume claims of a pod require of its node, as in kube-scheduler's volume plugins.

use super::devices::Demand;
use crate::observed::fingerprint::hash;
use crate::observed::pod::Pod;
use crate::observed::table::Table;
use crate::observed::volumes::{Claim, Class, Reach, Volume};
use std::collections::BTreeMap;
use std::sync::Arc;

const NO_PROVISIONER: &str = "kubernetes.io/no-provisioner";
/// Maximum number of different places of the unclaimed volumes of one class.
const MAX_PLACES: usize = 16;

/// What the claims of one pod require.
#[derive(Default)]
pub(crate) struct Needs<'a> {
    /// The places in which each volume may be, by their digest.
    pub(crate) places: BTreeMap<u64, Vec<&'a Reach>>,
    /// Number of volumes by driver.
    pub(crate) drivers: BTreeMap<&'a str, u64>,
    /// What its ResourceClaims require.
    pub(crate) devices: Option<Arc<Demand>>,
    /// Why the pod cannot run on any node.
    pub(crate) problem: Option<String>,
    /// True if it may not get its data on another node that meets these needs.
    pub(crate) is_tied: bool,
}

impl<'a> Needs<'a> {
    pub(crate) fn with_devices(self, devices: Option<Arc<Demand>>) -> Self {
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

/// The pods that use a claim.
#[derive(Clone, Copy)]
struct Users<'a> {
    /// The pod that counts as the first: a bound one, if there is any.
    first: &'a Pod,
    /// True if there are more.
    is_shared: bool,
}

impl<'a> Users<'a> {
    const fn only(pod: &'a Pod) -> Self {
        Self {
            first: pod,
            is_shared: false,
        }
    }

    fn add(&mut self, pod: &'a Pod) {
        self.is_shared = true;
        if !pod.node.is_empty() {
            self.first = pod;
        }
    }
}

/// The volumes of a cluster.
pub(crate) struct Storage<'a> {
    claims: &'a Table<Claim>,
    volumes: &'a Table<Volume>,
    classes: &'a Table<Class>,
    /// The places of the unclaimed volumes, by class and digest.
    available: BTreeMap<&'a str, BTreeMap<u64, &'a Reach>>,
    /// The users of each claim, by its `namespace/name`.
    users: BTreeMap<&'a str, Users<'a>>,
}

impl<'a> Storage<'a> {
    pub(crate) fn new(
        pods: &'a Table<Pod>,
        claims: &'a Table<Claim>,
        volumes: &'a Table<Volume>,
        classes: &'a Table<Class>,
    ) -> Self {
        let mut available = BTreeMap::<&str, BTreeMap<u64, &Reach>>::new();
        for volume in volumes.entries().values() {
            let Some(class) = volume.available_in.as_deref() else {
                continue;
            };
            let places = available.entry(class).or_default();
            if places.len() < MAX_PLACES {
                places.insert(volume.reach.digest, &volume.reach);
            }
        }

        let mut users = BTreeMap::<&'a str, Users<'a>>::new();
        for pod in pods.entries().values() {
            for claim in &pod.claims {
                users
                    .entry(claim.as_str())
                    .and_modify(|users| users.add(pod))
                    .or_insert(Users::only(pod));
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

    pub(crate) fn needs(&self, pod: &Pod) -> Needs<'a> {
        let mut needs = Needs::default();
        for key in &pod.claims {
            if let Err(problem) = self.add_claim(&mut needs, key, pod) {
                let are_all_known = self.claims.is_complete && self.volumes.is_complete && self.classes.is_complete;
                needs.problem = Some(if are_all_known {
                    format!("PersistentVolumeClaim {key} {problem}")
                } else {
                    "the cluster has more volumes than the agent tracks".to_owned()
                });
                needs.is_tied = true;
                break;
            }
        }
        needs
    }

    fn add_claim(&self, needs: &mut Needs<'a>, key: &str, pod: &Pod) -> Result<(), &'static str> {
        let claim = self.claims.entries().get(key).ok_or("does not exist")?;
        let Users { first, is_shared } = self.users.get(key).copied().unwrap_or(Users::only(pod));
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
            let place = claim.selected_node.as_deref().unwrap_or(&class.reach);
            needs.add(vec![place], &class.provisioner);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Cluster, at, node, pending, running, table, with};
    use crate::observed::volumes::{BOUND, SELECTED_NODE, attachments};
    use hanse_api::nodes::labels::ZONE;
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
