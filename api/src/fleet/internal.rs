//! Internal objects of the control plane, which are never served.

use super::host_epochs::{HostEpochs, HostRole};
use super::intent::{AppTask, RegionalScope, SpaceIntent, TenantIntent, TenantRole};
use crate::kinds::AGENT_KEYS;
use crate::meta::{Object, ObjectMeta, is_zero};
use crate::tenants::rotation::{KeyHolder, KeyState, RevocationCount};
use crate::tenants::version_catalog::CatalogEntry;
use crate::time::Timestamp;
use hanse_meta::StoreLimits;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Host and secrets of one tenant cluster. It has the same namespace and name as the VirtualClusterInstance.
pub type TenantStore = Object<TenantStoreSpec, ()>;

/// Current host and host epoch of a tenant control plane. Both change together in one transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TenantStoreSpec {
    /// ID of the tenant's key space, which is the UID of its VirtualClusterInstance. It is never reused.
    pub tenant: String,
    /// Connected cluster that hosts it. Empty from its deletion until it is placed again after a restore.
    pub cluster: String,
    /// The epoch of that host, the second host if there is one, and the allocator of new epochs.
    #[serde(flatten)]
    pub epochs: HostEpochs,
    /// Public service account issuer. It is chosen at the first placement, and never changes. Empty for a vCluster.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub issuer: String,
    /// Limits that were last applied to the key space.
    #[serde(skip_serializing_if = "StoreLimits::is_none")]
    pub limits: StoreLimits,
    /// PKI of the tenant ([`super::intent::TenantPki`] as JSON), sealed, in base64.
    pub sealed_pki: String,
    /// State of the keys in it.
    pub keys: Box<KeyState>,
    /// The hosts to which the tenant has moved since the oldest of those keys was generated.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub arrivals: Vec<KeyHolder>,
    /// Version of the keys that every API server which can write to the key space is known to have.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub confirmed_keys: String,
    /// Serial number of the latest authority whose predecessor nothing inside the tenant cluster needs any more.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub renewed_serial: u64,
    /// True if the tenant is being deleted without waiting for its host to stop it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force_deletion: bool,
    /// The key space that holds a snapshot while it is being restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub staging: Option<StagingSpace>,
    /// ID of the store group that owns the key space, unless it is the built-in one. Read it with [`Self::group_id`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<u32>,
    /// The running migration. `group` becomes its target shortly after the target has taken over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub migration: Option<StoreMigration>,
    /// Set while a region reconciles the tenant. It changes in one commit with `status.store.delegation`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delegation: Option<super::delegation::Delegation>,
    /// Time until which it must not be delegated, because a change that needs its exact usage is waiting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub undelegated_until: Option<Timestamp>,
}

/// A host that may write to the key space of a tenant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListedHost<'a> {
    /// Its connected cluster.
    pub cluster: &'a str,
    /// Its host epoch.
    pub epoch: u64,
    /// Its role.
    pub role: HostRole,
}

/// The migration of a key space to another store group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StoreMigration {
    /// Number that is higher than that of every earlier migration of the key space.
    pub number: u64,
    /// ID of the new group.
    pub target: u32,
    /// ID of the previous group.
    pub source: u32,
    /// Time at which it began. Without one, it holds none of the slots that projects share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub started_at: Option<Timestamp>,
    /// True if the target is given up. No call is routed to it, and the source serves again without its consent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub abandoned: bool,
}

/// A temporary key space from which a restore fills that of the tenant.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StagingSpace {
    /// ID of the key space.
    pub id: String,
    /// True while it has the tenant's data, and the tenant's own key space may be incomplete.
    pub committed: bool,
}

impl TenantStoreSpec {
    /// Returns true if the controllers of `registry` act on the tenant cluster. `None` is the management group's.
    pub fn is_reconciled_by(&self, registry: Option<u32>) -> bool {
        super::delegation::is_reconciled_by(self.delegation, registry)
    }

    /// Returns the ID of the store group that has the key space.
    pub fn group_id(&self) -> u32 {
        self.group.unwrap_or(super::store_group::BUILT_IN_ID)
    }

    /// Iterates over the IDs of the store groups that may have data of the tenant.
    pub fn group_ids(&self) -> impl Iterator<Item = u32> + use<> {
        let group = self.group_id();
        let other = self
            .migration
            .map(|m| if m.target == group { m.source } else { m.target });
        std::iter::once(group).chain(other)
    }

    /// Returns true if the key space is moving to the group `id`, and its source certainly still has the data.
    pub fn is_arriving_in(&self, id: u32) -> bool {
        let is_target = |migration: StoreMigration| migration.target == id && !migration.abandoned;
        self.group_id() != id && self.migration.is_some_and(is_target)
    }

    /// Iterates over the IDs of the store groups to which calls are routed, in the order in which they are tried.
    pub fn serving_group_ids(&self) -> impl Iterator<Item = u32> + use<> {
        let abandoned = self.migration.filter(|migration| migration.abandoned);
        self.group_ids()
            .filter(move |id| abandoned.is_none_or(|migration| migration.target != *id))
    }

    /// Gives up the target of the running migration, if there is one.
    pub fn abandon_migration(&mut self, now: Timestamp) {
        let Some(migration) = &mut self.migration else {
            return;
        };
        migration.abandoned = true;
        self.group = Some(migration.source);
        // The control plane may have seen writes that are now lost, so it must restart.
        self.epochs.advance_after_loss(now);
    }

    /// Makes `cluster` the host at the current epoch, and records that its agent gets the keys. `revocations` is
    /// [`AgentKeySpec::revocations`] of that agent.
    pub fn assign_to(&mut self, cluster: &str, revocations: u64) {
        cluster.clone_into(&mut self.cluster);
        self.record_arrival(cluster, revocations, self.epochs.current());
    }

    /// Makes `cluster` the standby, and records that its agent gets the keys. `revocations` is as for
    /// [`Self::assign_to`]. Changes nothing if `cluster` is the host, or during another change of hosts.
    pub fn add_standby(&mut self, cluster: &str, revocations: u64, now: Timestamp) {
        if cluster != self.cluster && self.epochs.add_standby(cluster, now) {
            self.record_arrival(cluster, revocations, self.epochs.highest());
        }
    }

    /// Makes the standby the host, and lets the previous host leave. Changes nothing without a standby, or while an
    /// epoch is announced.
    pub fn promote_standby(&mut self, now: Timestamp) {
        if let Some(promoted) = self.epochs.promote(&self.cluster, now) {
            self.cluster = promoted;
        }
    }

    fn record_arrival(&mut self, cluster: &str, revocations: u64, epoch: u64) {
        let oldest = self.keys.previous.as_ref().unwrap_or(&self.keys.newest);
        let is_repeated = |holder: &KeyHolder| holder.cluster == cluster && holder.revocations == revocations;
        self.arrivals
            .retain(|holder| holder.epoch > oldest.first_holder.epoch && !is_repeated(holder));
        self.arrivals.push(KeyHolder {
            cluster: cluster.to_owned(),
            revocations,
            epoch,
        });
    }

    /// Returns the epoch and the role of the current host.
    pub fn current_host(&self) -> ListedHost<'_> {
        ListedHost {
            cluster: &self.cluster,
            epoch: self.epochs.current(),
            role: self.epochs.role(),
        }
    }

    /// Iterates over the hosts that may write: the current one, and then the standby or the leaving one.
    pub fn hosts(&self) -> impl Iterator<Item = ListedHost<'_>> {
        let second = self.epochs.second().map(|second| ListedHost {
            cluster: &second.cluster,
            epoch: second.epoch,
            role: if second.is_leaving {
                HostRole::Leaving
            } else {
                HostRole::Standby
            },
        });
        std::iter::once(self.current_host()).chain(second)
    }

    /// Returns the epoch and the role of `cluster`, if it is one of [`Self::hosts`].
    pub fn host(&self, cluster: &str) -> Option<ListedHost<'_>> {
        self.hosts().find(|host| host.cluster == cluster)
    }

    /// Iterates over the agents that may have any keys which the control plane trusts.
    pub fn key_holders(&self) -> impl Iterator<Item = &KeyHolder> {
        let all = self.keys.credentials();
        all.flat_map(|credentials| credentials.holders(&self.arrivals))
    }

    /// Returns true if the agent of `cluster` may be sent the keys, because its revocation would replace all of them.
    pub fn shares_keys_with(&self, cluster: &str) -> bool {
        let mut holders = self.keys.newest.holders(&self.arrivals);
        self.cluster == cluster || holders.any(|holder| holder.cluster == cluster)
    }

    /// Returns the ID of the staging key space, if a restore is copying the tenant's data from it.
    pub fn committed_staging(&self) -> Option<&str> {
        let staging = self.staging.as_ref().filter(|staging| staging.committed)?;
        Some(&staging.id)
    }
}

/// Desired state for the agent of the connected cluster with the same name.
pub type IntentObject = Object<IntentSpec, ()>;

/// The compiled intent without secrets, which are added when it is sent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct IntentSpec {
    /// Fencing token of the coordinator that wrote it.
    pub epoch: i64,
    /// Tenant clusters to run.
    pub tenants: Vec<TenantIntent>,
    /// Spaces to maintain.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub spaces: Vec<SpaceIntent>,
    /// The attempts to deploy or uninstall apps that the agent is to make now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub apps: Vec<AppTask>,
    /// Definitions of the roles that the tenants refer to.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub roles: BTreeMap<String, TenantRole>,
    /// Roles in the connected cluster itself.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub cluster_roles: BTreeSet<String>,
    /// Version that the agent is asked to upgrade itself to, if any.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub agent_version: String,
    /// The Kubernetes versions that the agent can download.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub catalog: Vec<CatalogEntry>,
    /// The generation of each regional registry, by the ID of its store group. Only the management group sets it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub registries: Vec<(u32, u64)>,
    /// Present in the intent of a regional registry, which has only tenants and their roles.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub regional: Option<RegionalScope>,
    /// In the store, the records that replace `tenants`, `spaces` and `roles`.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub records: IntentIndex,
}

impl IntentSpec {
    /// Iterates over the IDs of the tenants, both of a stored index and of an assembled intent.
    pub fn tenant_ids(&self) -> impl Iterator<Item = &String> {
        let assembled = self.tenants.iter().map(|tenant| &tenant.tenant);
        assembled.chain(self.records.tenants.iter().map(|(id, _)| id))
    }

    /// Iterates over the UIDs of the spaces, both of a stored index and of an assembled intent.
    pub fn space_ids(&self) -> impl Iterator<Item = &String> {
        let assembled = self.spaces.iter().map(|space| &space.space);
        assembled.chain(self.records.spaces.iter().map(|(id, _)| id))
    }
}

/// The records of a stored intent. Every entry has a fixed size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IntentIndex {
    /// ID of each tenant, and the name of its record.
    pub tenants: Vec<(String, String)>,
    /// UID of each space, and the name of its record.
    pub spaces: Vec<(String, String)>,
    /// Names of the records of the roles.
    pub roles: Vec<String>,
}

impl IntentIndex {
    /// Iterates over the names of all records.
    pub fn names(&self) -> impl Iterator<Item = &String> {
        let owned = self.tenants.iter().chain(&self.spaces);
        owned.map(|(_, name)| name).chain(&self.roles)
    }
}

/// A one-time token that an agent exchanges for its certificate. The object's name is the token's public ID.
pub type EnrolmentToken = Object<EnrolmentTokenSpec, ()>;

/// Target, hash and expiry of an enrolment token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct EnrolmentTokenSpec {
    /// Connected cluster whose agent may use it.
    pub cluster: String,
    /// SHA-256 of the secret, in lower-case hex.
    pub secret_sha256: String,
    /// Expiry time.
    pub expires: Timestamp,
    /// Hash of the public key that used the token. Only that key may use it again, to retry after a lost response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used_by_key_sha256: Option<String>,
}

/// The key that identifies the agent of the connected cluster with the same name.
///
/// The object outlives the cluster, so that the agent of a deleted cluster cannot connect to a new cluster with the
/// same name.
pub type AgentKey = Object<AgentKeySpec, ()>;

/// Current and revoked keys of an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AgentKeySpec {
    /// SHA-256 of the most recently enrolled public key, in lower-case hex. Empty if the agent was revoked: no key is
    /// then accepted until the next enrolment.
    pub key_sha256: String,
    /// Revoked keys, newest last. They cannot enrol again with any token.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub revoked: Vec<String>,
    /// Store revision of the last revocation before the current key enrolled, or 0 if there was none.
    #[serde(skip_serializing_if = "is_zero")]
    pub revoked_at: i64,
    /// Number of times that an agent of the cluster was revoked.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub revocations: u64,
    /// Value of `revocations` when an administrator last revoked the agent itself. The deletion of its cluster revokes
    /// it too, but is no compromise.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub compromised: u64,
}

/// Maximum number of revoked keys recorded per cluster.
const MAX_REVOKED_KEYS: usize = 100;

impl AgentKeySpec {
    /// Returns the number of times that an agent of the cluster was revoked.
    pub const fn revocation_count(&self) -> RevocationCount {
        RevocationCount {
            total: self.revocations,
            compromised: self.compromised,
        }
    }

    /// Records that what the revoked agents of the cluster know is compromised.
    pub const fn report_compromise(&mut self) {
        self.compromised = self.revocations;
    }

    /// Returns true if no agent may connect for the cluster.
    pub const fn is_revoked(&self) -> bool {
        self.key_sha256.is_empty()
    }

    /// Returns the store revision of the last revocation, given the `revision` of the object's last change. Enrolment
    /// tokens created before it are invalid.
    pub const fn last_revocation(&self, revision: i64) -> i64 {
        if self.is_revoked() { revision } else { self.revoked_at }
    }
}

/// Returns the object to store when the agent of `cluster` enrols with a new key, or is revoked if `key_sha256` is
/// `None`. `existing` is the stored object, and `revision` is that of its last change, or 0 without one.
pub fn agent_key(
    existing: Option<AgentKey>,
    revision: i64,
    cluster: &str,
    key_sha256: Option<String>,
    now: Timestamp,
) -> AgentKey {
    let revoked_at = existing
        .as_ref()
        .map_or(0, |existing| existing.spec.last_revocation(revision));
    let mut object = existing.unwrap_or_else(|| Object {
        api_version: AGENT_KEYS.api_version(),
        kind: AGENT_KEYS.kind.to_owned(),
        metadata: ObjectMeta {
            name: cluster.to_owned(),
            creation_timestamp: Some(now),
            ..ObjectMeta::default()
        },
        spec: AgentKeySpec::default(),
        status: (),
    });
    object.metadata.generation += 1;

    let spec = &mut object.spec;
    spec.revoked_at = revoked_at;
    let previous = std::mem::replace(&mut spec.key_sha256, key_sha256.unwrap_or_default());
    if spec.is_revoked() && !previous.is_empty() {
        spec.revocations += 1;
        spec.revoked.push(previous);
        let excess = spec.revoked.len().saturating_sub(MAX_REVOKED_KEYS);
        spec.revoked.drain(..excess);
    }
    object
}

/// A token with which a limited number of new servers join. The object's name is the token's public ID.
pub type JoinToken = Object<JoinTokenSpec, ()>;

/// Target, hash and expiry of a join token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JoinTokenSpec {
    /// Region of the servers that may use it. If it is empty, each server states its own.
    pub region: String,
    /// SHA-256 of the secret, in lower-case hex.
    pub secret_sha256: String,
    /// Expiry time.
    pub expires: Timestamp,
    /// Number of servers that may use it.
    pub max_uses: usize,
    /// The servers that have used it. Each may repeat its request, with the same key, name and region.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub uses: Vec<JoinTokenUse>,
    /// The login or access key that created the token. The token is valid only while that is an administrator's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub parent: Option<crate::access::KeyReference>,
}

/// A server that has used a join token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct JoinTokenUse {
    /// SHA-256 of the server's public key, in lower-case hex.
    pub key_sha256: String,
    /// Name of the server.
    pub name: String,
    /// Region of the server.
    pub region: String,
    /// ID that was assigned to the server.
    pub id: u64,
}

/// The key of a removed server. The object's name is the SHA-256 of the public key, in lower-case hex.
pub type RevokedKey = Object<RevokedKeySpec, ()>;

/// The server that a revoked key belonged to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RevokedKeySpec {
    /// Name of the server.
    pub server: String,
    /// ID of the server.
    pub id: u64,
    /// True if an administrator has reported a compromise since. A report marks all removed servers.
    #[serde(skip_serializing_if = "crate::meta::is_default")]
    pub compromised: bool,
}

impl RevokedKeySpec {
    /// Counts the removed servers, given all revoked `keys`.
    pub fn count<'a>(keys: impl Iterator<Item = &'a Self>) -> RevocationCount {
        let mut count = RevocationCount::default();
        for key in keys {
            count.total += 1;
            if key.compromised {
                count.compromised += 1;
            }
        }
        count
    }
}

/// The lease under which one server runs the controllers of the region with the same name.
pub type RegionLease = Object<RegionLeaseSpec, ()>;

/// Holder of a region's lease. It is written only when the holder changes, and the revision of that write is the
/// fencing token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RegionLeaseSpec {
    /// Name of the server that holds it.
    pub holder: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_revoked_keys_are_recorded() {
        let now = Timestamp::from_millis(7);
        let key =
            |existing, revision, key: Option<&str>| agent_key(existing, revision, "eu", key.map(str::to_owned), now);
        let first = key(None, 0, Some("a"));
        assert_eq!((first.metadata.name.as_str(), first.spec.is_revoked()), ("eu", false));
        let second = key(Some(first), 3, Some("b"));
        assert!(second.spec.revoked.is_empty());
        assert_eq!(second.spec.last_revocation(4), 0, "never revoked");
        let mut revoked = key(Some(second), 4, None);
        assert!(revoked.spec.is_revoked() && revoked.spec.revoked == ["b"]);
        assert_eq!(revoked.spec.last_revocation(5), 5);
        let third = key(Some(revoked.clone()), 5, Some("c"));
        assert_eq!(third.spec.last_revocation(6), 5, "earlier tokens stay invalid");
        assert_eq!(
            key(Some(revoked.clone()), 5, None).spec.revoked,
            ["b"],
            "a key is recorded only once"
        );
        for n in 0..2 * MAX_REVOKED_KEYS {
            revoked = key(Some(key(Some(revoked), 1, Some(&n.to_string()))), 1, None);
        }
        assert_eq!(revoked.spec.revoked.len(), MAX_REVOKED_KEYS);
        assert_eq!(revoked.spec.revoked.last().map(String::as_str), Some("199"));
    }
}
