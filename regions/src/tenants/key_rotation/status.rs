//! What users see of a tenant's keys, and of their rotation.

use super::planner::{awaits_signing, end_of_grace, end_of_publication, is_confirmed, is_renewed, renewal_deadline};
use hanse_api::fleet::TenantStoreSpec;
use hanse_api::fleet::intent::TenantReport;
use hanse_api::tenants::adoption::has_own_keys;
use hanse_api::tenants::rotation::{CredentialsStatus, Rotation, RotationPhase, RotationStatus};
use hanse_api::tenants::{VciStatus, VirtualClusterInstance};

use crate::cache::ManagementCache;

/// Copies the state of the keys in `store` to the status of `tenant`, whose `online` must be up to date.
pub(crate) fn observe(cache: &ManagementCache, store: &TenantStoreSpec, tenant: &mut VirtualClusterInstance) {
    if has_own_keys(tenant) {
        return;
    }
    let keys = &store.keys;
    let status = &mut tenant.status;

    status.encryption = keys.encryption.clone().map(Box::new);
    status.credentials = Some(Box::new(CredentialsStatus {
        compromise: keys.compromise().unwrap_or_default().to_owned(),
        ..keys.newest.status.clone()
    }));

    let report = cache.report_of(store, &store.cluster);
    let reported = report.and_then(|report| report.keys.as_ref());
    let failure = reported.map(|keys| &keys.error).filter(|error| !error.is_empty());
    let has_grace = keys.previous.is_some() && keys.newest.grace_period_seconds > 0 && keys.compromise().is_none();
    status.key_rotation = keys.rotation.as_ref().map(|rotation| {
        let mut message = describe(store, rotation, report, status);
        if !keys.newest.status.compromise.is_empty() {
            message.push_str("; its newest keys are compromised, so even new tokens fail until the next rotation");
        }

        Box::new(RotationStatus {
            phase: rotation.phase,
            message,
            grace_period_end: (has_grace && !awaits_signing(keys)).then(|| end_of_grace(&keys.newest)),
            error: failure.unwrap_or(&rotation.error).clone(),
        })
    });
}

fn describe(store: &TenantStoreSpec, rotation: &Rotation, report: Option<&TenantReport>, status: &VciStatus) -> String {
    if let Some(end) = end_of_publication(store, status).filter(|_| is_confirmed(store)) {
        return format!("waiting until {end}, when the verifiers of its tokens have the new key");
    }

    let text = match rotation.phase {
        RotationPhase::Rewriting if rotation.remaining == 0 => "rewriting its Secrets",
        RotationPhase::Rewriting => {
            let total = rotation.rewritten + rotation.remaining;
            return format!("{} of {total} Secrets are rewritten", rotation.rewritten);
        }
        RotationPhase::Renewing if is_renewed(store) && store.keys.compromise().is_some() => "ending the previous keys",
        RotationPhase::Renewing if is_renewed(store) => {
            let end = end_of_grace(&store.keys.newest);
            return format!("the previous certificates and tokens work until {end}");
        }
        _ if status.sleep.is_stopped() => "replacing its keys while it sleeps",
        _ if !status.online => "waiting for its API server to run; if its host is lost, continue with `hanse move`",
        RotationPhase::Renewing => return describe_renewal(store, report),
        _ if store.epochs.second().is_some() && report.is_some_and(|it| it.has_keys(&store.keys.version)) => {
            "waiting for the API server of its standby"
        }
        RotationPhase::Distributing => "giving the new keys to its API server",
        RotationPhase::Activating => "switching its API server to the new keys",
        RotationPhase::Retiring => "removing the previous keys from its API server",
    };
    text.to_owned()
}

fn describe_renewal(store: &TenantStoreSpec, report: Option<&TenantReport>) -> String {
    let renewal = report.and_then(|report| report.renewal.as_ref());
    let reported = renewal.map(|it| it.message.as_str()).filter(|text| !text.is_empty());
    let progress = reported.unwrap_or("renewing its certificates and tokens");

    match renewal_deadline(&store.keys) {
        Some(deadline) => format!("{progress}; this wait ends at {deadline}"),
        None => progress.to_owned(),
    }
}
