//! The tenant clusters and their snapshots.

use hanse_api::Conditions;
use hanse_api::fleet::backup_schedule::{BACKUP_SCHEDULE_NAME, BackupSchedule};
use hanse_api::fleet::uptime::Uptime;
use hanse_api::kinds::{BACKUP_SCHEDULES, SNAPSHOTS, UPTIMES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::services::Snapshot;
use hanse_api::services::retention::{Retention, Schedule};
use hanse_api::services::snapshot::CONDITION_SCHEDULED_SNAPSHOTS;
use hanse_api::services::snapshot_rules::{SnapshotSettings, is_used_by, unsupported_reason};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_controller::{Cache, CachedObject, Handlers, Index, KindCache, ObjectRef};
use hanse_telemetry::metrics::{MetricFamily, gauge_value, with_label};

/// Cache of the tenant clusters and the snapshots.
///
/// A *tenant key* has a tenant cluster's namespace and its UID as the name, because names are reused.
#[derive(Debug, Default)]
pub struct SnapshotCache {
    pub(crate) tenants: KindCache<VirtualClusterInstance>,
    pub(crate) snapshots: KindCache<Snapshot>,
    pub(crate) uptime: KindCache<Uptime>,
    settings: KindCache<SnapshotSettings>,
    defaults: KindCache<BackupSchedule>,
    /// The tenant clusters by tenant key.
    by_key: Index<ObjectRef>,
}

/// The schedule that a tenant cluster follows.
#[derive(Debug)]
pub(crate) struct TenantSchedule {
    pub(crate) times: Schedule,
    pub(crate) retention: Retention,
    /// True for the installation's default, and false for `snapshots.auto`.
    pub(crate) is_default: bool,
}

/// Returns the tenant key of a snapshot.
pub(crate) fn tenant_key(snapshot: &Snapshot) -> ObjectRef {
    let namespace = snapshot.metadata.namespace.clone().unwrap_or_default();
    ObjectRef::new(namespace, &snapshot.spec.tenant_uid)
}

/// Returns the bytes that a snapshot has in the installation's storage.
pub(crate) fn stored_bytes(snapshot: &Snapshot) -> u64 {
    let file = snapshot.status.file.as_ref();
    file.filter(|_| snapshot.status.bucket.is_none())
        .map_or(0, |file| file.size_bytes)
}

impl SnapshotCache {
    /// Returns the keys of all tenant clusters, including the deleted ones that have snapshots.
    pub(crate) fn tenant_keys(&self) -> Vec<ObjectRef> {
        let of_snapshots = self.snapshots.iter().map(|(_, cached)| tenant_key(&cached.object));
        let mut keys: Vec<ObjectRef> = self.by_key.values().cloned().chain(of_snapshots).collect();
        keys.sort();
        keys.dedup();
        keys
    }

    /// Returns the tenant cluster with this key, and its settings.
    pub(crate) fn tenant(&self, key: &ObjectRef) -> Option<(&CachedObject<VirtualClusterInstance>, &SnapshotSettings)> {
        let object_ref = self.by_key.get(key).first()?;
        self.tenants.get(object_ref).zip(self.settings.object(object_ref))
    }

    /// Returns the schedule of the tenant cluster with this key: its own, or else the default one.
    pub(crate) fn schedule_of(&self, key: &ObjectRef) -> Option<TenantSchedule> {
        let (tenant, settings) = self.tenant(key)?;
        let (times, retention) = match &settings.schedule {
            Some(own) => own.clone(),
            None if settings.is_disabled || unsupported_reason(&tenant.object).is_some() => return None,
            None => {
                let defaults = self.defaults.get_by_name(BACKUP_SCHEDULE_NAME)?;
                defaults.object.spec.default_snapshots(&key.name)?
            }
        };
        Some(TenantSchedule {
            times,
            retention,
            is_default: settings.schedule.is_none(),
        })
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

    /// Returns the number of tenant clusters with one kind of storage whose last scheduled snapshot failed.
    pub(crate) fn failing_schedules(&self, has_own_bucket: bool) -> u64 {
        let alike = self
            .settings
            .iter()
            .filter(|(_, settings)| settings.object.bucket.is_some() == has_own_bucket);
        let tenants = alike.filter_map(|(key, _)| self.tenants.object(key));
        let failures = tenants.filter_map(|tenant| tenant.status.conditions.unmet(CONDITION_SCHEDULED_SNAPSHOTS));
        failures.count() as u64
    }

    pub(crate) fn gauges(&self) -> Vec<MetricFamily> {
        // Each kind of storage has a series, so that a project's broken bucket hides no other failure.
        let failing = |storage, has_own_bucket| {
            let help = "Tenant clusters whose last scheduled snapshot failed.";
            let count = self.failing_schedules(has_own_bucket);
            let gauge = gauge_value("hanse_snapshot_schedules_failing", help, count);
            with_label(gauge, "storage", storage)
        };
        let help = "Size of the snapshots in the installation's storage.";
        let bytes: u64 = self.snapshots.objects().map(stored_bytes).sum();
        let stored = gauge_value("hanse_snapshot_storage_bytes", help, bytes);
        vec![stored, failing("project", true), failing("installation", false)]
    }
}

impl Cache for SnapshotCache {
    /// The tenant key of the object.
    type Change = ObjectRef;

    fn handlers(&self) -> Handlers<Self> {
        Handlers::<Self>::default()
            .on(UPTIMES, |c, delta| {
                c.uptime.apply(delta);
                None
            })
            .on(BACKUP_SCHEDULES, |c, delta| {
                c.defaults.apply(delta);
                c.tenant_keys()
            })
            .on(SNAPSHOTS, |c, delta| {
                let before = c.snapshots.apply(delta);
                delta.object().or(before).as_deref().map(tenant_key)
            })
            .on(VIRTUAL_CLUSTER_INSTANCES, |c, delta| {
                c.tenants.apply(delta);
                let key_of = |vci: &VirtualClusterInstance| ObjectRef::new(&delta.key.namespace, &vci.metadata.uid);
                let mut keys = c.by_key.set(&delta.key, c.tenants.object(&delta.key).map(key_of));
                let settings = |_: &VirtualClusterInstance| delta.config().snapshots.clone();
                c.settings.summarize(delta, settings);
                keys.pop().filter(|_| !c.tenants.is_unreadable(&delta.key))
            })
    }
}
