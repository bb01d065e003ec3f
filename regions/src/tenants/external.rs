//! What the controllers do differently for [external tenant clusters](hanse_api::tenants::external).
//!
//! Their host is not chosen: it is the cluster whose agent reports their token. Like any tenant they then get a
//! `TenantStore`, which routes their requests. Its key space stays empty, and its keys are not used.

use std::collections::BTreeMap;

use hanse_api::access::Project;
use hanse_api::fleet::intent::TenantIntent;
use hanse_api::fleet::{Cluster, TenantStore};
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::external::{self, ExternalRelease, Registration, TOKEN_SECRET};
use hanse_api::tenants::virtual_cluster_instance::custom_roles;
use hanse_controller::{CachedObject, ObjectRef};

use crate::cache::ManagementCache;

/// Maximum number of registrations in an observation. The others follow once these have their host.
const MAX_STORED_REGISTRATIONS: usize = 64;

/// Keeps the reported registrations that have the token of a tenant cluster without a host.
pub(crate) fn retain_awaited(cache: &ManagementCache, registrations: &mut Vec<Registration>) {
    if registrations.is_empty() {
        return;
    }

    let unplaced = cache.placement.unplaced.iter();
    let tenants = unplaced.filter_map(|key| cache.tenants.object(key));
    let waiting = tenants.filter(|tenant| tenant.status.placement.cluster.is_empty() && external::is_external(tenant));
    let mut waiting: BTreeMap<&str, _> = waiting.map(|tenant| (tenant.metadata.uid.as_str(), tenant)).collect();

    registrations.retain(|registration| {
        let uid = registration.proof.tenant.as_str();
        waiting.get(uid).is_some_and(|tenant| registration.is_for(tenant)) && waiting.remove(uid).is_some()
    });
    registrations.truncate(MAX_STORED_REGISTRATIONS);
}

/// Returns true if the agent of `cluster` has found the token of a tenant cluster without a host.
pub(crate) fn has_registrations(cache: &ManagementCache, cluster: &str) -> bool {
    let observation = cache.observations.get_by_name(cluster);
    observation.is_some_and(|observation| !observation.object.spec.registrations.is_empty())
}

/// Returns the connected cluster and the vCluster that have the token of `tenant`, or else a reason and a message.
pub(crate) fn locate<'a>(
    cache: &'a ManagementCache,
    project: &Project,
    tenant: &VirtualClusterInstance,
) -> Result<(&'a CachedObject<Cluster>, &'a ExternalRelease), (&'static str, String)> {
    let wanted = &tenant.spec.cluster_ref;
    let fits = |wanted: &str, actual: &str| wanted.is_empty() || wanted == actual;
    let mut observations = cache
        .observations
        .iter()
        .filter(|(key, _)| fits(&wanted.cluster, &key.name));
    let found = observations.find_map(|(key, observation)| {
        let mut registrations = observation.object.spec.registrations.iter();
        let found = registrations.find(|r| r.is_for(tenant) && fits(&wanted.namespace, &r.release.namespace))?;
        Some((cache.clusters.get(key)?, &found.release))
    });

    let Some((cluster, release)) = found else {
        let message = format!(
            "no agent has found a vCluster with this tenant cluster's token in the Secret {TOKEN_SECRET}; run \
             `vcluster platform add vcluster`, and connect the vCluster's host with `hanse cluster add`"
        );
        return Err(("WaitingForRegistration", message));
    };

    let name = &cluster.object.metadata.name;
    if !project.spec.allows_cluster(name) {
        let message = format!(
            "the vCluster runs on cluster {name}, which the project does not allow; ask an administrator to add it \
             to the project's spec.allowedClusters"
        );
        return Err(("ClusterNotAllowed", message));
    }

    let region = cache.region_of_cluster(name).unwrap_or_default();
    if !project.spec.residency.allows_region(region) {
        let message = format!("its cluster {name} is outside the project's spec.residency; use another project");
        return Err(("ClusterNotAllowed", message));
    }
    Ok((cluster, release))
}

/// Ties `tenant` to `release`, for good.
pub(crate) fn bind(tenant: &mut VirtualClusterInstance, release: &ExternalRelease) {
    tenant.spec.cluster_ref.namespace.clone_from(&release.namespace);
    tenant.spec.cluster_ref.virtual_cluster.clone_from(&release.name);
    tenant.status.service_uid.clone_from(&release.service_uid);
    tenant.status.registration_hash.clear();
}

/// Returns the intent of `tenant` if it is external.
pub(crate) fn intent(key: &ObjectRef, tenant: &VirtualClusterInstance, store: &TenantStore) -> Option<TenantIntent> {
    Some(TenantIntent {
        external: Some(Box::new(external::release(tenant)?)),
        tenant: store.spec.tenant.clone(),
        project: project_of_namespace(&key.namespace).unwrap_or_default().to_owned(),
        name: key.name.clone(),
        epoch: store.spec.epochs.current(),
        roles: custom_roles(tenant),
        ..TenantIntent::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::observation::{Observation, ObservationSpec};
    use crate::testing::{Fixture, meta, object, vci};
    use hanse_api::kinds::OBSERVATIONS;
    use hanse_api::tenants::external::{TokenProof, new_token};

    /// Returns an external tenant cluster, and what an agent reports for its token.
    fn registered(name: &str, secret: &str) -> (VirtualClusterInstance, Registration) {
        let mut tenant = vci(name);
        tenant.spec.external = true;
        let (token, hash) = new_token(&tenant.metadata.uid, secret);
        tenant.status.registration_hash = hash;
        let release = ExternalRelease {
            namespace: "team".into(),
            name: "legacy".into(),
            service_uid: "service-1".into(),
        };
        let proof = TokenProof::of(&token).unwrap();
        (tenant, Registration { proof, release })
    }

    #[test]
    fn only_well_formed_registrations_with_the_token_are_stored() {
        let (tenant, genuine) = registered("shop", "secret");
        let mut fixture = Fixture::new();
        fixture.tenant(&tenant);
        let mut from_status = genuine.clone();
        let mut malformed = genuine.clone();
        from_status.proof.digest = tenant.status.registration_hash;
        malformed.release.namespace = "../other".into();
        let guessed = registered("shop", "guess").1;
        let unknown = registered("gone", "secret").1;
        let mut reported = vec![
            from_status,
            malformed,
            guessed,
            unknown,
            genuine.clone(),
            genuine.clone(),
        ];
        retain_awaited(&fixture.cache, &mut reported);
        assert_eq!(reported, [genuine]);
    }

    #[test]
    fn vcluster_is_found_only_for_its_instance_on_an_allowed_cluster() {
        let (tenant, registration) = registered("shop", "secret");
        let spec = ObservationSpec {
            registrations: vec![registration],
            ..ObservationSpec::default()
        };
        let observation: Observation = object(OBSERVATIONS, meta("us"), spec);
        let mut fixture = Fixture::new();
        fixture.put(OBSERVATIONS, &ObjectRef::cluster_scoped("us"), &observation);
        let outcome = |fixture: &Fixture, tenant: &VirtualClusterInstance| {
            let project = &fixture.cache.projects.get_by_name("default").unwrap().object;
            match locate(&fixture.cache, project, tenant) {
                Ok((cluster, _)) => cluster.object.metadata.name.clone(),
                Err((reason, _)) => reason.to_owned(),
            }
        };
        assert_eq!(outcome(&fixture, &tenant), "us");
        let mut copy = tenant.clone();
        copy.metadata.uid = "another".into();
        assert_eq!(outcome(&fixture, &copy), "WaitingForRegistration");
        fixture.project("default", &["eu"]);
        assert_eq!(outcome(&fixture, &tenant), "ClusterNotAllowed");
    }
}
