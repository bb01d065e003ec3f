//! Judges the tenant clusters of a template from the cache.

use std::collections::BTreeMap;

use hanse_api::fleet::TenantStore;
use hanse_api::fleet::intent::{ApplyResult, TenantState};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::loss::CONFIRMATION_REQUIRED;
use hanse_api::tenants::virtual_cluster_instance::template_name;
use hanse_controller::ObjectRef;
use hanse_template::update::{Target, pattern};

use super::progress::{Health, Survey, Tenants, Waiting};
use crate::agents::intents::tenant_intent;
use crate::cache::ManagementCache;
use crate::tenants::observed_conditions::HostState;
use crate::tenants::template_cache::CachedTemplate;
use crate::tenants::upgrades::has_rejected_version;

/// The tenant clusters that refer to one template.
pub(super) struct CachedTenants<'a> {
    pub(super) cache: &'a ManagementCache,
    pub(super) template: &'a CachedTemplate,
}

impl Tenants for CachedTenants<'_> {
    fn judge(&self, uid: &str) -> Health {
        let Some(key) = self.cache.tenant_ref(uid) else {
            return Health::Exempt;
        };
        let Some((tenant, store)) = self.cache.placed(key) else {
            return Health::Exempt;
        };

        let tenant = tenant.object.as_ref();
        let refers = template_name(tenant) == Some(self.template.object.metadata.name.as_str());
        let target = self.template.target(pattern(tenant)).ok();
        let is_held = tenant
            .status
            .conditions
            .iter()
            .any(|c| c.reason == CONFIRMATION_REQUIRED);
        match target.filter(|target| refers && target.follows) {
            None => Health::Exempt,
            Some(target) if target.is_applied_to(tenant) => health(self.cache, key, tenant, store),
            Some(target) if is_held && target.has_failed_for(tenant) => Health::Exempt,
            Some(target) if target.has_failed_for(tenant) => Health::Failed("RenderFailed"),
            Some(_) => Health::Pending,
        }
    }

    fn survey(&self) -> Survey<'_> {
        let mut survey = Survey::default();
        let mut targets: BTreeMap<&str, Option<Target<'_>>> = BTreeMap::new();
        for key in self.cache.templates.tenants_of(&self.template.object.metadata.name) {
            let Some((tenant, store)) = self.cache.placed(key) else {
                continue;
            };
            let tenant = tenant.object.as_ref();
            let find = || self.template.target(pattern(tenant)).ok();
            let Some(target) = targets.entry(pattern(tenant)).or_insert_with(find).as_ref() else {
                continue;
            };
            if target.is_awaited_by(tenant) {
                survey.waiting.push(Waiting {
                    uid: &tenant.metadata.uid,
                    host: &store.spec.cluster,
                    health: health(self.cache, key, tenant, store),
                });
            } else if target.follows && !target.is_applied_to(tenant) && target.has_failed_for(tenant) {
                survey.render_errors += 1;
            }
        }
        survey
    }
}

/// Returns the health of a tenant cluster with the definition that it has now. Reports are matched by digest, so that
/// one about an earlier definition is never taken for a result.
pub(super) fn health(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> Health {
    if tenant.status.is_asleep() || tenant.status.is_held_by_restore() {
        return Health::Exempt;
    }
    if has_rejected_version(cache, key, tenant, store) {
        return Health::Failed("InvalidVersion");
    }
    if tenant.status.helm.is_some()
        && let Err((reason, _)) = crate::tenants::helm::requested(cache, key, tenant, store)
    {
        return Health::Failed(reason);
    }
    if !HostState::from_cache(cache, &store.spec.cluster).online {
        return Health::Offline;
    }

    let observation = cache.observations.get_by_name(&store.spec.cluster);
    let report = observation.and_then(|o| o.object.spec.tenant(&store.spec.tenant));
    let Some(report) = report.filter(|report| report.epoch == store.spec.epochs.current()) else {
        return Health::Pending;
    };

    let desired = tenant_intent(cache, key, tenant, store);
    let config_digest = desired.config_digest();
    if report.failed_config.as_ref().is_some_and(|f| f.digest == config_digest) {
        return Health::Failed("RolledBack");
    }

    let lacks_replicas = report.ready_replicas.is_some_and(|ready| ready < desired.size.replicas);
    match report.state {
        TenantState::Failed | TenantState::Unhealthy => return Health::Down,
        // The old replicas keep serving if those of a new size do not start.
        TenantState::Ready if report.size != desired.size || lacks_replicas => {
            return Health::Pending;
        }
        TenantState::Ready if report.config_digest == config_digest && report.upgrade.is_none() => {}
        TenantState::Ready | TenantState::Starting | TenantState::Stopping | TenantState::Sleeping => {
            return Health::Pending;
        }
    }

    match report.objects.as_ref().filter(|o| o.digest == desired.objects_digest) {
        Some(ApplyResult { error, .. }) if !error.is_empty() => Health::ObjectsFailing,
        None if !desired.objects_digest.is_empty() => Health::Pending,
        Some(_) | None => Health::Healthy,
    }
}
