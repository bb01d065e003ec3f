//! Rules for the snapshots of tenant clusters (docs/design/backups.md#snapshots).

use super::retention::{Retention, Schedule};
use super::snapshot::{
    FINALIZER_SNAPSHOT, LABEL_TENANT_UID, ProjectBucket, Snapshot, SnapshotPhase, SnapshotSpec, SnapshotStatus,
    SnapshotTrigger,
};
use crate::access::{InstanceRoles, ObjectAccess, Owner};
use crate::kinds::SNAPSHOTS;
use crate::meta::ObjectMeta;
use crate::name::{SUBDOMAIN_MAX, check_label};
use crate::status::Cause;
use crate::tenants::kubernetes_version::{Version, VersionError};
use crate::tenants::virtual_cluster_instance::definition;
use crate::tenants::{VciSpec, VirtualClusterInstance};
use crate::time::Timestamp;
use serde_json::{Value, json};

/// Maximum length of a description, in bytes.
const MAX_DESCRIPTION_BYTES: usize = 256;
/// Maximum size of `status.instance`, in bytes.
const MAX_INSTANCE_BYTES: usize = 16 << 10;
/// End of the name of a safety snapshot. A restore publishes that name before it takes the snapshot, so users cannot
/// create such names.
const SAFETY_SUFFIX: &str = "-undo";

/// The section `snapshots.auto` of `vcluster.yaml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotSettings {
    /// When snapshots are taken, and how long those are kept.
    pub schedule: Option<(Schedule, Retention)>,
    /// True if the tenant cluster does not follow the default schedule either, and has no history.
    pub is_disabled: bool,
    /// Number of hours that its history covers, or 0 for none. `None` stands for the installation's default.
    pub history_hours: Option<u32>,
    /// Where all new snapshots are stored. `None` stands for the installation's storage.
    pub bucket: Option<ProjectBucket>,
}

/// Returns the reason why a tenant cluster can never have snapshots.
pub fn unsupported_reason(tenant: &VirtualClusterInstance) -> Option<&'static str> {
    (tenant.status.has_state_in_cluster() || crate::tenants::external::is_external(tenant)).then_some(
        "its state is stored in its connected cluster, not in Hanse; use `vcluster snapshot` against that cluster, or \
         create tenant clusters under a placement policy with backingStore: Platform",
    )
}

/// Returns the reason why no snapshot of a tenant cluster can be requested now.
pub fn blocker(tenant: &VirtualClusterInstance) -> Option<&'static str> {
    if let Some(reason) = unsupported_reason(tenant) {
        Some(reason)
    } else if tenant.metadata.deletion_timestamp.is_some() {
        Some("it is being deleted")
    } else if tenant.status.is_held_by_restore() {
        Some("it is being restored; try again when the restore has completed")
    } else if tenant.status.kubernetes_version.is_empty() {
        Some("it has not started yet, so it has no data; try again when it is ready")
    } else {
        None
    }
}

/// Returns `spec.owner` for the snapshots of a tenant cluster. It is set only if the owner is cluster-admin by default,
/// so that deleting a tenant cluster does not give its owner access to more of its data.
pub fn owner_of(tenant: &VirtualClusterInstance) -> Option<Owner> {
    let roles = ObjectAccess::default().with_roles(&[], &definition(tenant).access);
    let mut owner = tenant.spec.owner.clone()?;
    // The tenant cluster's field may hold text of any size.
    for name in [&mut owner.user, &mut owner.team] {
        if name.len() > SUBDOMAIN_MAX {
            name.clear();
        }
    }
    (roles.defaults_to_cluster_admin() && owner != Owner::default()).then_some(owner)
}

/// Returns a pending snapshot of `tenant`. Its name consists of the tenant cluster's name, `now` and part of `uid`.
pub fn request(
    tenant: &VirtualClusterInstance,
    bucket: Option<ProjectBucket>,
    trigger: SnapshotTrigger,
    now: Timestamp,
    uid: String,
) -> Snapshot {
    let meta = &tenant.metadata;
    Snapshot {
        api_version: SNAPSHOTS.api_version(),
        kind: SNAPSHOTS.kind.to_owned(),
        metadata: ObjectMeta {
            name: format!("{}{uid:.5}", name_prefix(&meta.name, now)),
            namespace: meta.namespace.clone(),
            uid,
            generation: 1,
            creation_timestamp: Some(now),
            finalizers: vec![FINALIZER_SNAPSHOT.to_owned()],
            labels: [(LABEL_TENANT_UID.to_owned(), meta.uid.clone())].into(),
            ..ObjectMeta::default()
        },
        spec: SnapshotSpec {
            tenant: meta.name.clone(),
            tenant_uid: meta.uid.clone(),
            description: String::new(),
            owner: owner_of(tenant),
        },
        status: SnapshotStatus {
            trigger,
            bucket,
            ..SnapshotStatus::default()
        },
    }
}

/// Returns the start of a generated name, such as `demo-20260601-0300-`. The time is in UTC.
pub fn name_prefix(tenant: &str, now: Timestamp) -> String {
    let time = jiff::Timestamp::from_millisecond(now.as_millis()).unwrap_or_default();
    format!("{tenant:.40}-{}-", time.strftime("%Y%m%d-%H%M"))
}

/// Returns the name of the safety snapshot of the restore `id`, such as `demo-20260601-0300-5c343-undo`.
pub fn safety_name(tenant: &str, now: Timestamp, id: &str) -> String {
    // The whole name must fit into the 63 characters of a label.
    let prefix = name_prefix(&format!("{tenant:.35}"), now);
    format!("{prefix}{id:.5}{SAFETY_SUFFIX}")
}

/// Returns the newest version of Kubernetes that may be writing the objects of a tenant cluster.
pub fn written_version(tenant: &VirtualClusterInstance) -> &str {
    let status = &tenant.status;
    // The target of an upgrade that is pending or was rolled back would make a snapshot too new to restore.
    let is_upgrading = status.conditions.iter().any(|c| c.reason == "Upgrading");
    match status.target_kubernetes_version.as_str() {
        target if is_upgrading && !target.is_empty() => target,
        _ => &status.kubernetes_version,
    }
}

/// Records what a restore needs to know about the tenant cluster that a snapshot is taken of. `written` is its
/// stored document.
pub fn record_source(status: &mut SnapshotStatus, tenant: &VirtualClusterInstance, written: &Value) {
    let source = &tenant.status;
    written_version(tenant).clone_into(&mut status.kubernetes_version);
    status.runtime = source.runtime;
    status.service_cidr.clone_from(&source.service_cidr);
    status.pod_cidr.clone_from(&source.pod_cidr);
    status.cluster_domain.clone_from(&source.cluster_domain);

    let spec = &tenant.spec;
    let mut kept = VciSpec {
        maintenance_window: spec.maintenance_window.clone(),
        parameters: spec.parameters.clone(),
        settings: spec.settings.clone(),
        template_ref: spec.template_ref.clone(),
        template: spec.template.clone(),
        ..VciSpec::default()
    };
    if let Some(inline) = &mut kept.template {
        // The users that the rules name may be deleted before the snapshot is.
        inline.access = InstanceRoles::default();
    }
    let instance = json!({ "spec": kept.spelled_as(written) });
    status.instance = if instance.to_string().len() <= MAX_INSTANCE_BYTES {
        instance
    } else {
        Value::Null
    };
}

/// Returns true if a snapshot has completed and is not being deleted.
pub fn is_restorable(snapshot: &Snapshot) -> bool {
    snapshot.status.phase == SnapshotPhase::Completed && snapshot.metadata.deletion_timestamp.is_none()
}

/// Returns true if the file of a snapshot was stored and is not being deleted. A restore may name such a snapshot even
/// if it is unreadable, because the file may be back.
pub fn has_file(snapshot: &Snapshot) -> bool {
    let was_stored = matches!(
        snapshot.status.phase,
        SnapshotPhase::Completed | SnapshotPhase::Unreadable
    );
    was_stored && snapshot.metadata.deletion_timestamp.is_none()
}

/// Checks that Kubernetes `running`, such as `1.34` or `v1.34.3`, can read what version `written` has stored. As in an
/// upgrade, it must have the same minor version or the next one.
///
/// # Errors
///
/// Returns the problem and its remedy.
pub fn check_version(written: &str, running: &str) -> Result<(), VersionError> {
    let parse = |text: &str| Version::parse(text).or_else(|| Version::parse(&format!("{text}.0")));
    let (Some(old), Some(new)) = (parse(written), parse(running)) else {
        return Err(VersionError(
            "the Kubernetes version is not known yet; wait until the tenant cluster has started".to_owned(),
        ));
    };
    if (old.major, old.minor) > (new.major, new.minor) {
        return Err(VersionError(format!(
            "the snapshot is from Kubernetes {written}, which is newer than the tenant cluster's {running}; upgrade \
             the tenant cluster first"
        )));
    }
    if old.major != new.major || new.minor - old.minor > 1 {
        return Err(VersionError(format!(
            "the snapshot is from Kubernetes {written}, more than one minor version before the tenant cluster's \
             {running}; use a later snapshot, or clone this one with --into"
        )));
    }
    Ok(())
}

/// Returns true if a restore of `tenant` is in progress that needs the snapshot `name` of its project.
pub fn is_used_by(tenant: &VirtualClusterInstance, name: &str) -> bool {
    let restore = tenant.status.restore.as_ref();
    restore.is_some_and(|restore| restore.is_active() && (restore.snapshot == name || restore.safety_snapshot == name))
}

/// Validates a snapshot, or its change from `old`, and returns all errors.
pub fn validate(old: Option<&Snapshot>, new: &Snapshot) -> Vec<Cause> {
    let spec = &new.spec;
    let mut errors = Vec::new();
    for (field, name) in [("metadata.name", &new.metadata.name), ("spec.tenant", &spec.tenant)] {
        if let Err(reason) = check_label(name) {
            errors.push(Cause::invalid(field, format!("Invalid value: {name:?}: {reason}")));
        }
    }
    if spec.description.len() > MAX_DESCRIPTION_BYTES || spec.description.chars().any(char::is_control) {
        let message = format!("Invalid value: must be one line of at most {MAX_DESCRIPTION_BYTES} bytes");
        errors.push(Cause::invalid("spec.description", message));
    }

    let Some(old) = old else {
        let name = &new.metadata.name;
        if name.ends_with(SAFETY_SUFFIX) {
            let message = format!("Invalid value: {name:?}: only safety snapshots may end with {SAFETY_SUFFIX:?}");
            errors.push(Cause::invalid("metadata.name", message));
        }
        return errors;
    };
    for (field, is_changed) in [
        ("spec.tenant", old.spec.tenant != spec.tenant),
        ("spec.tenantUID", old.spec.tenant_uid != spec.tenant_uid),
        ("spec.owner", old.spec.owner != spec.owner),
        ("status", old.status != new.status),
    ] {
        if is_changed {
            errors.push(Cause::invalid(field, "Invalid value: field is immutable".to_owned()));
        }
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_cannot_take_the_name_of_a_safety_snapshot() {
        let mut snapshot = Snapshot::default();
        snapshot.spec.tenant = "shop".to_owned();
        snapshot.metadata.name = safety_name(&"a".repeat(63), Timestamp::default(), "5c343f00");

        assert_eq!(validate(None, &snapshot).len(), 1);
        assert!(validate(Some(&snapshot), &snapshot).is_empty());
    }
}
