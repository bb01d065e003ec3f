//! The tenant clusters and their snapshots.

use hanse_api::Conditions;
use hanse_api::access::Project;
use hanse_api::fleet::backup_schedule::{BACKUP_SCHEDULE_NAME, BackupSchedule};
use hanse_api::fleet::residency::Residency;
use hanse_api::fleet::uptime::Uptime;
use hanse_api::kinds::{BACKUP_SCHEDULES, PROJECTS, SNAPSHOTS, UPTIMES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{project_namespace, project_of_namespace};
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
    /// By the name of the project.
    residencies: KindCache<Residency>,
    /// The tenant clusters by tenant key.
    by_key: Index<ObjectRef>,
    /// The snapshots by tenant key.
    snapshots_by_key: Index<ObjectRef>,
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

/// Returns the bytes that a snapshot and its changes have in the installation's storage.
pub(crate) fn stored_bytes(snapshot: &Snapshot) -> u64 {
    let status = &snapshot.status;
    let Some(file) = status.file.as_ref().filter(|_| status.bucket.is_none()) else {
        return 0;
    };
    file.size_bytes + status.changes.as_ref().map_or(0, |changes| changes.bytes())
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
        let names = self.snapshots_by_key.get(key).iter();
        let mut own: Vec<_> = names.filter_map(|name| self.snapshots.get(name)).collect();
        own.sort_by_key(|cached| cached.object.status.sequence);
        own
    }

    /// Returns the number of hours that the history of a tenant cluster covers, or 0 if it has none.
    pub(crate) fn history_hours(&self, tenant: &VirtualClusterInstance, settings: &SnapshotSettings) -> u32 {
        if settings.is_disabled || unsupported_reason(tenant).is_some() {
            return 0;
        }

        let defaults = self.defaults.get_by_name(BACKUP_SCHEDULE_NAME);
        let default_hours = defaults.map_or(0, |defaults| defaults.object.spec.history_hours);
        settings.history_hours.unwrap_or(default_hours)
    }

    /// Returns true if the tenant cluster with this key has changes that the lease of `region` handles.
    pub(crate) fn has_changes_in(&self, key: &ObjectRef, region: &str) -> bool {
        let names = self.snapshots_by_key.get(key).iter();
        let mut snapshots = names.filter_map(|name| self.snapshots.object(name));
        snapshots.any(|snapshot| snapshot.status.changes.is_some() && snapshot.status.region == region)
    }

    /// Returns the residency of the project with this namespace, or `None` if that cannot be decoded.
    pub(crate) fn residency(&self, namespace: &str) -> Option<Residency> {
        let project = ObjectRef::cluster_scoped(project_of_namespace(namespace).unwrap_or_default());
        let residency = self.residencies.object(&project).cloned().unwrap_or_default();
        (!self.residencies.is_unreadable(&project)).then_some(residency)
    }

    /// Returns true if more of a project's data may be stored beside one of its snapshots.
    pub(crate) fn residency_allows(&self, snapshot: &Snapshot) -> bool {
        let Some(residency) = self.residency(snapshot.namespace()) else {
            return false;
        };

        let is_verifiable = snapshot.status.bucket.is_none() || !residency.is_bound();
        is_verifiable && residency.allows_region(&snapshot.status.region)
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

        let help = "Tenant clusters whose changes should be archived, but are not.";
        let histories = self
            .tenants
            .objects()
            .filter_map(|tenant| tenant.status.history.as_ref());
        let count = histories.filter(|history| !history.problem.is_empty()).count();
        let histories = gauge_value("hanse_histories_failing", help, count as u64);

        vec![
            stored,
            failing("project", true),
            failing("installation", false),
            histories,
        ]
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
            .on(PROJECTS, |c, delta| {
                let residency = |project: &Project| project.spec.residency.clone();
                if !c.residencies.summarize(delta, residency) {
                    return Vec::new();
                }

                let namespace = project_namespace(&delta.key.name);
                let tenants = c.tenants.of_namespace(&namespace);
                Vec::from_iter(tenants.map(|tenant| ObjectRef::new(&namespace, &tenant.object.metadata.uid)))
            })
            .on(SNAPSHOTS, |c, delta| {
                let before = c.snapshots.apply(delta);
                let key = c.snapshots.object(&delta.key).map(tenant_key);
                c.snapshots_by_key.set(&delta.key, key);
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
