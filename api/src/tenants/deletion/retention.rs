//! What is kept of a deleted tenant cluster, what a restore makes of it, and how many are kept.

use crate::access::Owner;
use crate::fleet::TenantStore;
use crate::fleet::intent::{HelmIntent, Runtime};
use crate::json;
use crate::kinds::{DELETED_VIRTUAL_CLUSTERS, FINALIZER_TENANT, VIRTUAL_CLUSTER_INSTANCES};
use crate::meta::{Object, ObjectMeta};
use crate::tenants::deleted::DeletionStatus;
use crate::tenants::helm_status::HelmStatus;
use crate::tenants::{DeletedVirtualCluster, DeletedVirtualClusterSpec, VciStatus, VirtualClusterInstance};
use crate::time::Timestamp;
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::time::Duration;

/// Annotations that request or record sleep. A restored tenant cluster starts awake.
const SLEEP_ANNOTATIONS: [&str; 6] = [
    "sleepmode.loft.sh/force",
    "sleepmode.loft.sh/force-duration",
    "sleepmode.loft.sh/last-activity",
    "sleepmode.loft.sh/last-activity-info",
    "sleepmode.loft.sh/sleep-type",
    "sleepmode.loft.sh/sleeping-since",
];

/// Returns the name under which the tenant cluster with this name and UID is retained.
pub fn record_name(name: &str, uid: &str) -> String {
    let digest = HEXLOWER.encode(&Sha256::digest(uid));
    format!("{name}-{digest:.8}")
}

/// Returns true if the control plane of a tenant cluster has ever run, so that it may have data.
///
/// An adoption has its version from the start, but has run only once it has completed. If one that has failed were
/// retained, a member could undelete it, and so adopt the namespace without an administrator.
pub fn has_run(vci: &VirtualClusterInstance) -> bool {
    let status = &vci.status;
    let has_served = if vci.spec.adoption.is_some() {
        status.helm.as_ref().is_some_and(|release| release.applied.is_some())
    } else {
        !status.kubernetes_version.is_empty()
    };
    has_served || status.deletion.restores > 0
}

/// Returns the tenant cluster as which a key space without one is retained. `release` is what its host has installed.
pub fn stand_in(store: &TenantStore, release: Option<&HelmIntent>) -> VirtualClusterInstance {
    let mut vci = VirtualClusterInstance::default();
    vci.metadata.name.clone_from(&store.metadata.name);
    vci.metadata.namespace.clone_from(&store.metadata.namespace);
    vci.metadata.uid.clone_from(&store.spec.tenant);
    vci.metadata.generation = 1;
    vci.spec.adoption = release.and_then(|release| release.adoption.clone());

    let status = &mut vci.status;
    status.deletion.previous_cluster.clone_from(&store.spec.cluster);
    // Each deletion raises the epoch, so no scoped key is bound to this number of restores.
    status.deletion.restores = store.spec.epochs.current().cast_signed();
    status.encryption = store.spec.keys.encryption.clone().map(Box::new);
    status.runtime = Some(if release.is_some() {
        Runtime::Helm
    } else {
        Runtime::Process
    });
    status.helm = release.map(|release| {
        Box::new(HelmStatus {
            namespace: release.namespace.clone(),
            release: release.release.clone(),
            backing_store: release.backing_store,
            ..HelmStatus::default()
        })
    });
    vci
}

/// Returns the record of a tenant cluster that is deleted at `now`. The caller sets its UID, and the uptime at which
/// it expires. `written` is the stored document of the tenant cluster, or null if there is none.
pub fn record(
    vci: &VirtualClusterInstance,
    written: &Value,
    project_uid: &str,
    now: Timestamp,
    period: Duration,
) -> DeletedVirtualCluster {
    let meta = &vci.metadata;
    let status = &vci.status;
    let mut spec = vci.spec.clone();
    // Only the owner is at the top level, so that users with whom it was shared have no access to the record.
    let owner = spec.owner.take();

    let kept = VciStatus {
        kubernetes_version: status.kubernetes_version.clone(),
        control_plane: status.control_plane.clone(),
        deletion: DeletionStatus {
            restores: status.deletion.restores,
            ..DeletionStatus::default()
        },
        runtime: status.runtime,
        default_simulated_nodes: status.default_simulated_nodes,
        helm: status.helm.clone(),
        grantors: status.grantors.clone(),
        issued_credentials: status.issued_credentials.clone(),
        first_owner: status.first_owner.clone(),
        requested_key_rotation: status.requested_key_rotation,
        encryption: status.encryption.clone(),
        requested_credentials: status.requested_credentials,
        credentials: status.credentials.clone(),
        service_cidr: status.service_cidr.clone(),
        pod_cidr: status.pod_cidr.clone(),
        cluster_domain: status.cluster_domain.clone(),
        virtual_cluster: status.virtual_cluster.clone(),
        applied_template: status.applied_template.clone(),
        ..VciStatus::default()
    };
    let metadata = ObjectMeta {
        labels: meta.labels.clone(),
        annotations: meta.annotations.clone(),
        generation: meta.generation,
        ..ObjectMeta::default()
    };
    let cluster = match crate::tenants::virtual_cluster_instance::host(vci) {
        "" => status.deletion.previous_cluster.as_str(),
        cluster => cluster,
    };

    Object {
        api_version: DELETED_VIRTUAL_CLUSTERS.api_version(),
        kind: DELETED_VIRTUAL_CLUSTERS.kind.to_owned(),
        metadata: ObjectMeta {
            name: record_name(&meta.name, &meta.uid),
            namespace: meta.namespace.clone(),
            generation: 1,
            creation_timestamp: Some(now),
            ..ObjectMeta::default()
        },
        spec: DeletedVirtualClusterSpec {
            name: meta.name.clone(),
            uid: meta.uid.clone(),
            project_uid: project_uid.to_owned(),
            cluster: cluster.to_owned(),
            automatic: status.deletion.automatic,
            with_project: false,
            orphaned: false,
            expires: Some(now.plus(period)),
            expires_uptime_seconds: 0,
            owner,
            instance: json!({ "metadata": metadata, "spec": spec.spelled_as(written), "status": kept }),
        },
        status: (),
    }
}

/// Returns the tenant cluster that a restore under `name` creates. It has no host yet.
///
/// # Errors
///
/// Returns an error if the record does not hold a tenant cluster.
pub fn restored(
    record: &DeletedVirtualCluster,
    name: &str,
    now: Timestamp,
) -> Result<VirtualClusterInstance, json::Error> {
    let spec = &record.spec;
    let mut vci = spec.instance()?;
    vci.api_version = VIRTUAL_CLUSTER_INSTANCES.api_version();
    vci.kind = VIRTUAL_CLUSTER_INSTANCES.kind.to_owned();

    let meta = &mut vci.metadata;
    meta.name = name.to_owned();
    meta.namespace.clone_from(&record.metadata.namespace);
    meta.uid.clone_from(&spec.uid);
    meta.creation_timestamp = Some(now);
    meta.finalizers = vec![FINALIZER_TENANT.to_owned()];
    meta.annotations
        .retain(|key, _| !SLEEP_ANNOTATIONS.contains(&key.as_str()));

    vci.spec.owner.clone_from(&spec.owner);
    let host = &mut vci.spec.cluster_ref;
    host.cluster.clear();
    if name != spec.name {
        host.namespace.clear();
        host.virtual_cluster = name.to_owned();
    }

    vci.status.sleep.last_activity = Some(now);
    vci.status.deletion = DeletionStatus {
        restores: vci.status.deletion.restores + 1,
        previous_cluster: spec.cluster.clone(),
        ..DeletionStatus::default()
    };
    Ok(vci)
}

/// Returns an owner as one string, such as `user:ann`.
pub fn owner_id(owner: Option<&Owner>) -> String {
    let owner = owner.cloned().unwrap_or_default();
    match owner.team.as_str() {
        "" => format!("user:{}", owner.user),
        team => format!("team:{team}"),
    }
}

/// The owners that a retained tenant cluster counts against.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owners {
    /// Its owner when it was deleted.
    pub last: String,
    /// Its first owner. Members can give tenant clusters to each other, which must not use up the recipient's share.
    pub first: String,
}

impl Owners {
    /// Returns the owners of a record.
    pub fn of(record: &DeletedVirtualCluster) -> Self {
        let last = owner_id(record.spec.owner.as_ref());
        let first = record.spec.instance["status"]["firstOwner"].as_str();
        Self {
            first: first.unwrap_or(&last).to_owned(),
            last,
        }
    }
}

/// Returns the positions of the records to purge so that a project's limits hold. `records` is ordered by age, oldest
/// first.
///
/// A record displaces the oldest one with the same owners. In a full project it may instead displace one with the same
/// first owner, or one of a first owner who has more than `per_owner`. If there is none, it is purged itself.
pub fn excess(records: &[&Owners], per_owner: usize, per_project: usize) -> Vec<usize> {
    let mut kept = Vec::<usize>::new();
    let mut purged = Vec::new();
    for (position, &new) in records.iter().enumerate() {
        let same_owners = kept.iter().filter(|&&old| records[old] == new).count();
        if same_owners < per_owner && kept.len() < per_project {
            kept.push(position);
            continue;
        }
        let share = |first: &str| kept.iter().filter(|&&old| records[old].first == first).count();
        let displaced = kept
            .iter()
            .position(|&old| records[old] == new)
            .or_else(|| kept.iter().position(|&old| records[old].first == new.first))
            .or_else(|| kept.iter().position(|&old| share(&records[old].first) > per_owner));
        match displaced {
            Some(index) => {
                purged.push(kept.remove(index));
                kept.push(position);
            }
            None => purged.push(position),
        }
    }
    purged
}

impl DeletedVirtualClusterSpec {
    /// Decodes the tenant cluster, which has no owner.
    ///
    /// # Errors
    ///
    /// Returns an error if the record does not hold one.
    pub fn instance(&self) -> Result<VirtualClusterInstance, crate::json::Error> {
        crate::json::decode(&self.instance)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word names the first and the last owner of a record with one letter each.
    fn purged(words: &str, per_owner: usize, per_project: usize) -> Vec<usize> {
        let owners = |word: &str| Owners {
            first: word[..1].to_owned(),
            last: word[1..].to_owned(),
        };
        let all: Vec<Owners> = words.split(' ').map(owners).collect();
        excess(&all.iter().collect::<Vec<_>>(), per_owner, per_project)
    }

    #[test]
    fn members_displace_only_their_own_records() {
        assert_eq!(purged("vv aa aa aa aa", 2, 10), [1, 2]);
        // Tenant clusters that were given to the victim do not count as the victim's.
        assert_eq!(purged("vv vv av av av", 2, 10), [2]);
        assert_eq!(purged("vv vv aa av ax", 2, 3), [2, 3]);
        // A member who has filled the project with gifts cannot keep others out.
        assert_eq!(purged("aa ax ay vv", 2, 3), [0]);
        assert_eq!(purged("aa bb cc vv", 2, 3), [3]);
        assert_eq!(purged("aa bb", 0, 3), [0, 1]);
    }

    #[test]
    fn restore_keeps_the_definition_and_drops_what_caused_or_blocked_the_deletion() {
        let vci: VirtualClusterInstance = serde_json::from_value(json!({
            "metadata": {
                "name": "dev", "namespace": "p-a", "uid": "u", "generation": 4, "labels": { "team": "blue" },
                "annotations": { "note": "kept", "sleepmode.loft.sh/force": "true" },
                "finalizers": ["example.com/keep"], "ownerReferences": [{ "uid": "gone" }],
                "deletionTimestamp": "2026-01-01T00:00:00Z",
            },
            "spec": {
                "owner": { "user": "ann" }, "access": [{ "users": ["bob"] }], "templateRef": { "name": "small" },
                "clusterRef": { "cluster": "eu", "namespace": "loft-a-v-dev", "virtualCluster": "dev" },
            },
            "status": {
                "kubernetesVersion": "v1.34.3", "virtualCluster": { "objects": "x" }, "appliedTemplate": {},
                "controlPlane": { "publicIssuer": true },
                "sleep": { "sleepingSince": "2025-01-01T00:00:00Z" }, "deletion": { "automatic": true },
            },
        }))
        .unwrap();
        let now = Timestamp::from_millis(1_800_000_000_000);
        let stored = serde_json::to_vec(&record(&vci, &json!(vci), "project", now, Duration::from_secs(60))).unwrap();
        let record: DeletedVirtualCluster = json::from_slice(&stored).unwrap();
        assert!(record.spec.automatic && json!(record.spec)["access"].is_null());
        assert_eq!(Owners::of(&record).first, "user:ann");
        let again = restored(&record, "new", now).unwrap();
        let expected = json!({
            "name": "new", "namespace": "p-a", "uid": "u", "generation": 4, "labels": { "team": "blue" },
            "annotations": { "note": "kept" }, "finalizers": [FINALIZER_TENANT], "creationTimestamp": now,
        });
        assert_eq!(json!(again.metadata), expected);
        assert_eq!(
            (&again.spec.owner, &again.spec.access, &again.spec.template_ref),
            (&vci.spec.owner, &vci.spec.access, &vci.spec.template_ref)
        );
        assert_eq!(json!(again.spec.cluster_ref), json!({ "virtualCluster": "new" }));
        assert_eq!(
            json!(again.status.deletion),
            json!({ "restores": 1, "previousCluster": "eu" })
        );
        assert_eq!(again.status.virtual_cluster, vci.status.virtual_cluster);
        assert_eq!(again.status.control_plane.public_issuer, Some(true));
        assert!(has_run(&again) && again.status.applied_template.is_some() && !again.status.is_asleep());
    }
}
