//! The tenant clusters and their snapshots. The cache exists only on the holder of the fleet lease.

use crate::metrics::SnapshotMetrics;
use hanse_api::kinds::{KindName, SNAPSHOTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::snapshot::CONDITION_SCHEDULED_SNAPSHOTS;
use hanse_api::resources::virtual_cluster_instance::definition;
use hanse_api::resources::{Snapshot, VirtualClusterInstance};
use hanse_api::snapshots::{SnapshotSettings, is_used_by};
use hanse_api::tenant_config::TenantConfig;
use hanse_controller::{Cache, CachedObject, KindCache, ObjectRef, RawObject};
use std::collections::BTreeMap;

/// Cache of the tenant clusters and the snapshots.
///
/// A *tenant key* has a tenant cluster's namespace and its UID as the name, because names are reused.
#[derive(Debug)]
pub struct SnapshotCache {
    pub(crate) tenants: KindCache<VirtualClusterInstance>,
    pub(crate) snapshots: KindCache<Snapshot>,
    /// Reference and settings of each tenant cluster, by tenant key.
    by_key: BTreeMap<ObjectRef, (ObjectRef, SnapshotSettings)>,
    metrics: SnapshotMetrics,
}

/// Returns the tenant key of a snapshot.
pub(crate) fn tenant_key(snapshot: &Snapshot) -> ObjectRef {
    let namespace = snapshot.metadata.namespace.clone().unwrap_or_default();
    ObjectRef::new(namespace, &snapshot.spec.tenant_uid)
}

/// Returns the bytes that a snapshot has in the installation's storage.
fn stored_bytes(snapshot: &Snapshot) -> u64 {
    let file = snapshot.status.file.as_ref();
    file.filter(|_| snapshot.status.bucket.is_none())
        .map_or(0, |file| file.size_bytes)
}

impl SnapshotCache {
    /// Creates an empty cache, which keeps the gauges of `metrics` current.
    pub fn new(metrics: &SnapshotMetrics) -> Self {
        Self {
            tenants: KindCache::default(),
            snapshots: KindCache::default(),
            by_key: BTreeMap::new(),
            metrics: metrics.clone(),
        }
    }

    /// Returns the keys of all tenant clusters, including the deleted ones that have snapshots.
    pub(crate) fn tenant_keys(&self) -> Vec<ObjectRef> {
        let of_snapshots = self.snapshots.iter().map(|(_, cached)| tenant_key(&cached.object));
        let mut keys: Vec<ObjectRef> = self.by_key.keys().cloned().chain(of_snapshots).collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// Returns the tenant cluster with this key, and its settings.
    pub(crate) fn tenant(&self, key: &ObjectRef) -> Option<(&CachedObject<VirtualClusterInstance>, &SnapshotSettings)> {
        let (object_ref, settings) = self.by_key.get(key)?;
        Some((self.tenants.get(object_ref)?, settings))
    }

    /// Returns the snapshots of the tenant cluster with this key. The finished ones are ordered oldest first.
    pub(crate) fn snapshots_of(&self, key: &ObjectRef) -> Vec<&CachedObject<Snapshot>> {
        let all = self.snapshots.of_namespace(&key.namespace);
        let mut own: Vec<_> = all.filter(|cached| cached.object.spec.tenant_uid == key.name).collect();
        own.sort_by_key(|cached| cached.object.status.sequence);
        own
    }

    /// Returns true if a restore needs the snapshot.
    pub(crate) fn is_in_use(&self, snapshot: &Snapshot) -> bool {
        let meta = &snapshot.metadata;
        let mut tenants = self.tenants.of_namespace(meta.namespace.as_deref().unwrap_or_default());
        tenants.any(|tenant| is_used_by(&tenant.object, &meta.name))
    }

    /// Returns the size of a project's snapshots in the installation's storage.
    pub(crate) fn stored_bytes(&self, namespace: &str) -> u64 {
        let all = self.snapshots.of_namespace(namespace);
        all.map(|cached| stored_bytes(&cached.object)).sum()
    }

    /// Adds a cached object to the gauges if `sign` is 1, or subtracts it if `sign` is -1. Returns its tenant key.
    fn count(&self, kind: KindName, object_ref: &ObjectRef, sign: i64) -> Option<ObjectRef> {
        if kind == SNAPSHOTS {
            let snapshot = &self.snapshots.get(object_ref)?.object;
            let bytes = i64::try_from(stored_bytes(snapshot)).unwrap_or_default();
            self.metrics.stored_bytes.add(sign * bytes);
            return Some(tenant_key(snapshot));
        }
        let tenant = &self.tenants.get(object_ref)?.object;
        let mut conditions = tenant.status.conditions.iter();
        if conditions.any(|c| c.kind == CONDITION_SCHEDULED_SNAPSHOTS && !c.is_true()) {
            let has_own_bucket = TenantConfig::of(tenant).snapshots.bucket.is_some();
            self.metrics.failing_schedules(has_own_bucket).add(sign);
        }
        Some(ObjectRef::new(&object_ref.namespace, &tenant.metadata.uid))
    }
}

impl Drop for SnapshotCache {
    fn drop(&mut self) {
        // The cache of the next tenure may already have added to the gauges.
        for (object_ref, _) in self.snapshots.iter() {
            self.count(SNAPSHOTS, object_ref, -1);
        }
        for (object_ref, _) in self.tenants.iter() {
            self.count(VIRTUAL_CLUSTER_INSTANCES, object_ref, -1);
        }
    }
}

impl Cache for SnapshotCache {
    /// The tenant key of the object.
    type Change = ObjectRef;

    fn kinds(&self) -> Vec<KindName> {
        vec![VIRTUAL_CLUSTER_INSTANCES, SNAPSHOTS]
    }

    fn on_list(&mut self, objects: &[(KindName, RawObject)]) -> Vec<ObjectRef> {
        *self = Self::new(&self.metrics);
        for (kind, raw) in objects {
            self.on_put(*kind, raw);
        }
        self.tenant_keys()
    }

    fn on_put(&mut self, kind: KindName, raw: &RawObject) -> Vec<ObjectRef> {
        let object_ref = &raw.object_ref;
        let old_key = self.count(kind, object_ref, -1);
        if kind == SNAPSHOTS {
            self.snapshots.put(kind, raw);
            return Vec::from_iter(self.count(kind, object_ref, 1));
        }
        let old = self.tenants.get(object_ref).cloned();
        let old = old.zip(old_key.and_then(|key| self.by_key.remove(&key)));
        self.tenants.put(kind, raw);
        let (Some(key), Some(new)) = (self.count(kind, object_ref, 1), self.tenants.get(object_ref)) else {
            return Vec::new();
        };
        let settings = match old {
            Some((old, (_, settings))) if definition(&old.object) == definition(&new.object) => settings,
            _ => TenantConfig::of(&new.object).snapshots,
        };
        self.by_key.insert(key.clone(), (object_ref.clone(), settings));
        vec![key]
    }

    fn on_delete(&mut self, kind: KindName, raw: &RawObject) -> Vec<ObjectRef> {
        let key = self.count(kind, &raw.object_ref, -1);
        if kind == SNAPSHOTS {
            self.snapshots.delete(&raw.object_ref);
        } else {
            self.tenants.delete(&raw.object_ref);
            if let Some(key) = &key {
                self.by_key.remove(key);
            }
        }
        Vec::from_iter(key)
    }
}
