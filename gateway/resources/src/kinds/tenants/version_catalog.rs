//! The catalog of Kubernetes versions.

use super::kubernetes_version::catalog;
use crate::admission::{AuthzContext, ServedCommand, TypedKind};
use crate::columns::{Column, cell, cell_if_set, column};
use crate::commands::{Apply, command};
use async_trait::async_trait;
use hanse_api::commands::{ResumeRollout, next_request};
use hanse_api::kinds::{KUBERNETES_VERSIONS, KindName};
use hanse_api::status::{ApiResult, Cause, Reason, Status};
use hanse_api::tenants::kubernetes_version::Version;
use hanse_api::tenants::version_catalog::{
    self, Catalog, KubernetesVersion, KubernetesVersionSpec, MAX_CATALOG_VERSIONS,
};
use hanse_api::tenants::virtual_cluster_instance::version_in_use;
use hanse_api::tenants::{DeletedVirtualCluster, VirtualClusterInstance};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::errors;
use hanse_apiserver::hooks::DeletePlan;
use hanse_apiserver::kind::{KindInfo, Listing};
use hanse_state::objects::Op;
use serde_json::{Value, json};

pub(crate) struct KubernetesVersions;

#[async_trait]
impl TypedKind for KubernetesVersions {
    type Object = KubernetesVersion;

    const INFO: KindInfo = KindInfo {
        description: "A release of Kubernetes that agents and nodes download when a tenant cluster needs it. Its name \
            is the version. Every user can read it. It cannot be deleted while a tenant cluster needs it, but it can be \
            withdrawn.",
        example: || json!({ "metadata": { "name": "1.36.7" }, "spec": { "endOfLife": "2027-06-28" } }),
        has_status: true,
        listing: Listing::Copied,
        ..KindInfo::of::<Self::Object>(&KUBERNETES_VERSIONS)
    };
    const COMMANDS: &[&dyn ServedCommand] = &[command::<ResumeRollout, Self::Object>()];
    const COLUMNS: &[Column<Self::Object>] = &[
        column("Default", "Whether new tenant clusters get this version", |entry| {
            cell_if_set(entry.spec.default)
        }),
        column("End of Life", "Date on which its support ends", |entry| {
            cell(&entry.spec.end_of_life)
        }),
        column("Withdrawn", "Reason why it must no longer be used", |entry| {
            cell(entry.spec.withdrawal.as_ref().map(|withdrawal| &withdrawal.reason))
        }),
        column("Mirror", "Source of the files, if it is not upstream", |entry| {
            cell(&entry.spec.mirror)
        }),
    ];

    /// The versions of a node's programs are stored, so that an upgrade of Hanse cannot invalidate their checksums.
    fn defaults(_name: &str) -> Value {
        json!({ "spec": KubernetesVersionSpec::default() })
    }

    fn validate(_old: Option<&KubernetesVersion>, new: &KubernetesVersion) -> Vec<Cause> {
        version_catalog::validate(new)
    }

    async fn admit_create(backend: &Backend, new: &KubernetesVersion) -> ApiResult<Vec<Op>> {
        let entries = backend.objects.api::<KubernetesVersion>();
        if entries.select(|other| other.name() != new.name()).await?.len() >= MAX_CATALOG_VERSIONS {
            let reason = format!("the catalog has {MAX_CATALOG_VERSIONS} versions; delete one that is not in use");
            return Err(errors::forbidden(&KUBERNETES_VERSIONS, new.name(), &reason));
        }
        Ok(Vec::new())
    }

    async fn warnings(backend: &Backend, _old: Option<&KubernetesVersion>, new: &KubernetesVersion) -> Vec<String> {
        Vec::from_iter(missing_patch_warning(backend, new).await)
    }

    async fn admit_delete(
        backend: &Backend,
        _authz: Option<AuthzContext<'_>>,
        entry: &KubernetesVersion,
    ) -> ApiResult<DeletePlan> {
        check_tenants(backend, entry).await?;
        Ok(DeletePlan {
            warnings: Vec::from_iter(check_deleted_tenants(backend, entry).await?),
            ..DeletePlan::default()
        })
    }
}

#[async_trait]
impl Apply<KubernetesVersion> for ResumeRollout {
    async fn apply(self, _authz: AuthzContext<'_>, _kind: &KindName, entry: &mut KubernetesVersion) -> ApiResult<()> {
        let status = &mut entry.status;
        let observed = status.rollout.as_ref().map_or(0, |rollout| rollout.observed_resume);
        status.requested_resume = next_request(status.requested_resume, observed);
        Ok(())
    }
}

/// Returns a warning if `entry` is withdrawn, and its tenant clusters have no release to move to.
async fn missing_patch_warning(backend: &Backend, entry: &KubernetesVersion) -> Option<String> {
    entry.spec.withdrawal.as_ref()?;
    catalog(backend)
        .await
        .ok()?
        .missing_patch_warning(Version::parse(entry.name())?)
}

/// Fails if a tenant cluster could not wake or fail over without `entry`.
async fn check_tenants(backend: &Backend, entry: &KubernetesVersion) -> ApiResult<()> {
    // Only the first match is kept. The others are counted.
    let mut count = 0_usize;
    let is_first_user = |tenant: &VirtualClusterInstance| {
        let uses = tenant_needs(tenant, entry);
        if uses {
            count += 1;
        }
        uses && count == 1
    };
    let tenants = backend.objects.api::<VirtualClusterInstance>();
    let found = tenants.select(is_first_user).await?;
    let Some(first) = found.first() else {
        return Ok(());
    };

    let remedy = match entry.spec.withdrawal {
        Some(_) => "wait until they have moved to a patch release, which `hanse maintenance status -A` shows",
        None => "upgrade or delete them first, or withdraw the version with `hanse maintenance withdraw`",
    };
    let message = format!(
        "tenant clusters need Kubernetes {} to wake or to fail over ({count}, such as {}/{}); {remedy}",
        entry.name(),
        first.namespace(),
        first.name()
    );
    Err(Box::new(Status::new(Reason::Conflict, message)))
}

fn tenant_needs(tenant: &VirtualClusterInstance, entry: &KubernetesVersion) -> bool {
    let Some(running) = version_in_use(tenant) else {
        return false;
    };
    let target = &tenant.status.target_kubernetes_version;

    // Without its previous release, a tenant cluster wakes with its target, and has no way back.
    let wakes_with_target = entry.spec.withdrawal.is_some() && tenant.status.is_asleep() && !target.is_empty();
    target == entry.name() || (running.to_string() == entry.name() && !wakes_with_target)
}

/// Fails if `entry` is the last release with which a deleted tenant cluster could start again. If it is withdrawn, this
/// only returns a warning, so that no user can keep it in the catalog.
async fn check_deleted_tenants(backend: &Backend, entry: &KubernetesVersion) -> ApiResult<Option<String>> {
    let Some(version) = Version::parse(entry.name()) else {
        return Ok(None);
    };
    let catalog = catalog(backend).await?;

    let mut count = 0_usize;
    let is_first_user = |record: &DeletedVirtualCluster| {
        let uses = record_needs(record, version, &catalog);
        if uses {
            count += 1;
        }
        uses && count == 1
    };
    let records = backend.objects.api::<DeletedVirtualCluster>();
    let found = records.select(is_first_user).await?;
    let Some(first) = found.first() else {
        return Ok(None);
    };

    let problem = format!(
        "deleted tenant clusters need Kubernetes {version} or a later patch release to be restored ({count}, such as \
         {}/{})",
        first.namespace(),
        first.name()
    );
    if entry.spec.withdrawal.is_some() {
        return Ok(Some(format!("{problem}; add such a release")));
    }
    let message =
        format!("{problem}; add such a release, wait until they expire, or purge them with `hanse delete --purge`");
    Err(Box::new(Status::new(Reason::Conflict, message)))
}

/// Returns true if `removed` is the only release of the catalog with which a deleted tenant cluster can start: its own,
/// or a later patch release.
fn record_needs(record: &DeletedVirtualCluster, removed: Version, catalog: &Catalog) -> bool {
    let own = record.spec.instance().ok().and_then(|tenant| version_in_use(&tenant));
    let Some(own) = own.filter(|_| record.metadata.deletion_timestamp.is_none()) else {
        return false;
    };

    let listed = catalog.contains(own).then_some(own);
    listed.into_iter().chain(catalog.patches_of(own)).eq([removed])
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Timestamp;
    use hanse_api::tenants::deletion::retention;
    use hanse_api::tenants::version_catalog::Withdrawal;
    use std::time::Duration;

    fn entry(name: &str) -> KubernetesVersion {
        let mut entry = KubernetesVersion::default();
        entry.metadata.name = name.into();
        entry
    }

    fn tenant() -> VirtualClusterInstance {
        let mut tenant = VirtualClusterInstance::default();
        tenant.status.kubernetes_version = "v1.34.3".into();
        tenant
    }

    #[test]
    fn deleted_tenant_needs_its_last_release_until_it_is_purged() {
        let now = Timestamp::default();
        for (listed, removed, expected) in [
            ("1.34.3", "1.34.3", true),
            ("1.34.2 1.34.3 1.35.0", "1.34.3", true),
            ("1.34.3 1.34.4", "1.34.3", false),
            ("1.34.3 1.34.4", "1.34.4", false),
            ("1.34.4", "1.34.4", true),
            ("1.35.0", "1.35.0", false),
        ] {
            let catalog = Catalog::new(&Vec::from_iter(listed.split(' ').map(entry)));
            let removed = Version::parse(removed).unwrap();
            let mut record = retention::record(&tenant(), &Value::Null, "", now, Duration::ZERO);
            assert_eq!(
                record_needs(&record, removed, &catalog),
                expected,
                "{removed} of {listed}"
            );

            record.metadata.deletion_timestamp = Some(now);
            assert!(!record_needs(&record, removed, &catalog));
        }
    }

    #[test]
    fn only_a_sleeper_with_a_target_can_do_without_its_withdrawn_release() {
        for (name, is_withdrawn, is_asleep, target, expected) in [
            ("1.34.3", true, true, "1.34.4", false),
            ("1.34.3", false, true, "1.34.4", true),
            ("1.34.3", true, false, "1.34.4", true),
            ("1.34.3", true, true, "", true),
            ("1.34.4", true, true, "1.34.4", true),
        ] {
            let mut entry = entry(name);
            entry.spec.withdrawal = is_withdrawn.then(Withdrawal::default);
            let mut tenant = tenant();
            tenant.status.sleep.sleeping_since = is_asleep.then(Timestamp::default);
            tenant.status.target_kubernetes_version = target.into();
            assert_eq!(
                tenant_needs(&tenant, &entry),
                expected,
                "{name} {is_withdrawn} {is_asleep} {target}"
            );
        }
    }
}
