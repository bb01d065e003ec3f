//! Adoption of a namespace as a space, or of the vCluster in it as a tenant cluster (docs/design/adoption.md).
//!
//! An agent describes the namespace in an [`AdoptionPlan`]. An instance with the plan's `spec.adoption` then takes it
//! over.

use super::config::helm::parse_chart_version;
use super::host_namespace::is_system_namespace;
use super::kubernetes_version::Version;
use super::virtual_cluster_instance::definition;
use super::{ClusterRef, InstanceKind, VciSpec, VirtualClusterInstance};
use crate::meta::is_default;
use crate::name::check_label;
use crate::status::Cause;
use serde::{Deserialize, Serialize};

pub use crate::fleet::intent::{Adoption, DeletionPolicy};

/// The way to let a deletion remove an adopted namespace.
pub const ALLOW_DELETION: &str = "ask an administrator of its cluster to set spec.adoption.deletionPolicy to Delete";

/// What the adoption of a namespace would do, as the agent of its cluster sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct AdoptionPlan {
    /// Name of the namespace.
    pub namespace: String,
    /// Name of the Helm release of its vCluster. Empty if it has none, and so becomes a space.
    pub release: String,
    /// The value for `spec.adoption`.
    pub adoption: Adoption,
    /// Reasons why it cannot be adopted, each with its remedy.
    pub blockers: Vec<String>,
    /// Pods that keep running, but could not be created again.
    pub rejected_pods: Vec<RejectedPod>,
    /// Other effects to consider.
    pub warnings: Vec<String>,
    /// What Hanse changes in the cluster.
    pub changes: Vec<String>,
}

/// A pod that the rules on shared nodes do not allow.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RejectedPod {
    /// Its name in the namespace.
    pub name: String,
    /// The first rule that it breaks.
    pub reason: String,
}

impl AdoptionPlan {
    /// Returns the kind of instance that can adopt the namespace.
    pub const fn kind(&self) -> InstanceKind {
        if self.release.is_empty() {
            InstanceKind::Space
        } else {
            InstanceKind::Tenant
        }
    }

    /// Returns the `spec` of that instance. `cluster` is the connected cluster that has made the plan.
    pub fn spec(&self, cluster: &str) -> VciSpec {
        VciSpec {
            cluster_ref: ClusterRef {
                cluster: cluster.to_owned(),
                namespace: self.namespace.clone(),
                virtual_cluster: self.release.clone(),
            },
            adoption: Some(Box::new(self.adoption.clone())),
            ..VciSpec::default()
        }
    }
}

/// Returns true if the deletion of `instance` leaves its namespace running, without Hanse's limits.
pub fn is_released_by_deletion(instance: &VirtualClusterInstance) -> bool {
    instance.spec.adoption.as_deref().is_some_and(Adoption::releases)
}

/// Returns true if `tenant` is external or adopted. Its CA and signing key are then unknown to the servers.
pub const fn has_own_keys(tenant: &VirtualClusterInstance) -> bool {
    tenant.spec.external || tenant.spec.adoption.is_some()
}

/// Returns true if `instance` asks for an adoption that no earlier instance has made. An undeleted one does not.
pub const fn is_first_adoption(instance: &VirtualClusterInstance) -> bool {
    instance.spec.adoption.is_some() && instance.status.deletion.restores == 0
}

/// Validates `spec.adoption` of an instance of `kind`. `old` is the stored instance, if this is an update.
pub fn validate(kind: InstanceKind, old: Option<&VirtualClusterInstance>, new: &VirtualClusterInstance) -> Vec<Cause> {
    let adoption = new.spec.adoption.as_deref();
    if let Some(old) = old {
        return Vec::from_iter(validate_change(old.spec.adoption.as_deref(), adoption));
    }
    let Some(adoption) = adoption.filter(|_| is_first_adoption(new)) else {
        return Vec::new();
    };

    let host = &new.spec.cluster_ref;
    let mut errors = Vec::new();
    for (field, value) in [
        ("spec.clusterRef.cluster", &host.cluster),
        ("spec.clusterRef.namespace", &host.namespace),
        ("spec.adoption.namespaceUID", &adoption.namespace_uid),
    ] {
        if check_label(value).is_err() {
            errors.push(from_plan(field));
        }
    }
    if is_system_namespace(&host.namespace) {
        let message = "Forbidden: a system namespace cannot be adopted; move the workloads to another one";
        errors.push(Cause::forbidden("spec.clusterRef.namespace", message));
    }

    let has_versions = !adoption.chart_version.is_empty() || !adoption.kubernetes_version.is_empty();
    match kind {
        InstanceKind::Tenant => errors.extend(validate_vcluster(adoption, new)),
        InstanceKind::Space if has_versions => {
            let message = "Forbidden: a space has no versions; adopt a vCluster with `hanse tenant adopt`";
            errors.push(Cause::forbidden("spec.adoption", message));
        }
        InstanceKind::Space => {}
    }
    errors
}

fn from_plan(field: &str) -> Cause {
    let message = "Required value: an adoption needs it; take it from the subresource adoptionplan of the cluster";
    Cause::required(field, message)
}

/// Returns the errors of a new tenant cluster that adopts a vCluster. It must not ask for a change of the release,
/// because only a control plane that has worked can be rolled back to.
fn validate_vcluster(adoption: &Adoption, tenant: &VirtualClusterInstance) -> Vec<Cause> {
    let spec = &tenant.spec;
    let mut errors = Vec::new();
    if check_label(&spec.cluster_ref.virtual_cluster).is_err() {
        errors.push(from_plan("spec.clusterRef.virtualCluster"));
    }
    if parse_chart_version(&adoption.chart_version).is_none() {
        errors.push(from_plan("spec.adoption.chartVersion"));
    }
    if Version::parse(&adoption.kubernetes_version).is_none() {
        errors.push(from_plan("spec.adoption.kubernetesVersion"));
    }

    for (field, is_set) in [
        ("spec.external", spec.external),
        ("spec.templateRef", spec.template_ref.is_some()),
        (
            "spec.template.helmRelease",
            !is_default(&definition(tenant).helm_release),
        ),
        ("spec.chartVersion", spec.settings.chart_version.is_some()),
        ("spec.kubernetesVersion", spec.settings.kubernetes_version.is_some()),
    ] {
        if is_set {
            let message = "Forbidden: a vCluster is adopted as it runs; omit this, and change it once it is ready";
            errors.push(Cause::forbidden(field, message));
        }
    }
    errors
}

/// Rejects every change but that from `Release` to `Delete`. An agent that lags then errs by keeping the namespace.
fn validate_change(old: Option<&Adoption>, new: Option<&Adoption>) -> Option<Cause> {
    let deleting = old.map(|old| Adoption {
        deletion_policy: DeletionPolicy::Delete,
        ..old.clone()
    });
    let message = "Forbidden: it is set at creation, and only its deletionPolicy can change, from Release to Delete";
    (new != old && new != deleting.as_ref()).then(|| Cause::forbidden("spec.adoption", message))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::config::TenantConfig;
    use crate::tenants::deletion::auto::{self, Stage};
    use crate::tenants::sleep::annotations::DELETE_AFTER;
    use crate::time::Timestamp;

    type Edit = fn(&mut VciSpec);

    fn adopter(kind: InstanceKind) -> VirtualClusterInstance {
        let mut plan = AdoptionPlan {
            namespace: "team-a".into(),
            ..AdoptionPlan::default()
        };
        plan.adoption.namespace_uid = "uid-1".into();
        if kind == InstanceKind::Tenant {
            plan.release = "shop".into();
            plan.adoption.chart_version = "0.30.1".into();
            plan.adoption.kubernetes_version = "1.33.4".into();
        }

        assert_eq!(plan.kind(), kind);
        VirtualClusterInstance {
            spec: plan.spec("eu"),
            ..VirtualClusterInstance::default()
        }
    }

    fn adoption(spec: &mut VciSpec) -> &mut Adoption {
        spec.adoption.as_mut().unwrap()
    }

    fn fields(errors: Vec<Cause>) -> String {
        Vec::from_iter(errors.into_iter().map(|error| error.field)).join(",")
    }

    #[test]
    fn new_instance_names_what_it_adopts_and_changes_nothing() {
        use InstanceKind::{Space, Tenant};
        let cases: [(InstanceKind, Edit, &str); 10] = [
            (Tenant, |_| {}, ""),
            (Space, |_| {}, ""),
            (Space, |spec| spec.template_ref = Some(Default::default()), ""),
            (
                Space,
                |spec| spec.cluster_ref.cluster.clear(),
                "spec.clusterRef.cluster",
            ),
            (
                Space,
                |spec| spec.cluster_ref.namespace = "kube-system".into(),
                "spec.clusterRef.namespace",
            ),
            (
                Space,
                |spec| adoption(spec).namespace_uid.clear(),
                "spec.adoption.namespaceUID",
            ),
            (
                Space,
                |spec| adoption(spec).chart_version = "0.30.1".into(),
                "spec.adoption",
            ),
            (
                Tenant,
                |spec| adoption(spec).chart_version.clear(),
                "spec.adoption.chartVersion",
            ),
            (
                Tenant,
                |spec| spec.template_ref = Some(Default::default()),
                "spec.templateRef",
            ),
            (Tenant, |spec| spec.external = true, "spec.external"),
        ];
        for (kind, edit, expected) in cases {
            let mut instance = adopter(kind);
            edit(&mut instance.spec);
            assert_eq!(fields(validate(kind, None, &instance)), expected, "{:?}", instance.spec);
        }
    }

    #[test]
    fn only_the_policy_changes_and_only_towards_deletion() {
        let keep: Edit = |_| {};
        let delete: Edit = |spec| adoption(spec).deletion_policy = DeletionPolicy::Delete;
        let remove: Edit = |spec| spec.adoption = None;
        let retarget: Edit = |spec| adoption(spec).namespace_uid = "uid-2".into();

        for (before, after, is_valid) in [
            (keep, keep, true),
            (keep, delete, true),
            (remove, remove, true),
            (delete, keep, false),
            (keep, remove, false),
            (remove, keep, false),
            (keep, retarget, false),
        ] {
            let [old, new] = [before, after].map(|edit| {
                let mut space = adopter(InstanceKind::Space);
                edit(&mut space.spec);
                space
            });
            let errors = validate(InstanceKind::Space, Some(&old), &new);
            assert_eq!(errors.is_empty(), is_valid, "{:?} to {:?}", old.spec, new.spec);
        }
    }

    #[test]
    fn inactivity_never_releases_a_namespace() {
        let mut tenant = adopter(InstanceKind::Tenant);
        tenant.metadata.annotations.insert(DELETE_AFTER.into(), "86400".into());
        let is_blocked = |tenant: &VirtualClusterInstance| {
            let stage = auto::stage(tenant, &TenantConfig::default(), Timestamp::from_millis(0));
            matches!(stage, Stage::Blocked { .. })
        };
        assert!(is_blocked(&tenant));

        adoption(&mut tenant.spec).deletion_policy = DeletionPolicy::Delete;
        assert!(!is_blocked(&tenant));
    }
}
