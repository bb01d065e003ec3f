//! Carries out requests for a tenant cluster (docs/design/autonomy.md#requests).
//!
//! Only its home, the registry that runs it, decides its operating state. Everyone else calls [`submit`].

use super::loss::REQUEST_REJECTED;
use super::request::TenantRequest;
use super::sleep::{self, Client};
use super::{VciStatus, VirtualClusterInstance};
use crate::time::Timestamp;
use hanse_meta::Conditions;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time for which a status shows that a sleep was rejected. It answers one request, and an event keeps the record.
const REJECTION_LIFETIME: Duration = Duration::from_secs(600);

/// Returns the time at which the condition `RequestRejected` of a tenant cluster is removed, if it has one.
pub fn rejection_ends(status: &VciStatus) -> Option<Timestamp> {
    let rejection = status.conditions.find(REQUEST_REJECTED)?;
    Some(rejection.last_transition_time.plus(REJECTION_LIFETIME))
}

/// Removes the condition `RequestRejected` once its time is over, or the tenant cluster has fallen asleep after all.
pub fn expire_rejection(status: &mut VciStatus, now: Timestamp) {
    if rejection_ends(status).is_some_and(|end| end <= now || status.is_asleep()) {
        status.conditions.unset(REQUEST_REJECTED);
    }
}

/// Makes a request to `tenant`, which the caller has read from `registry`. `None` is the management group's.
///
/// If that is its home, this carries the request out. Otherwise it also queues the request for the home, and the status
/// shows the expected effect until that of the home replaces it.
pub fn submit(tenant: &mut VirtualClusterInstance, registry: Option<u32>, request: TenantRequest) {
    carry_out(tenant, &request);

    if registry.is_none() && tenant.status.store.delegation.is_some() {
        let request = tenant.status.requests.pending().fold(request, TenantRequest::renewing);
        tenant.status.requests.push(request);
    }
}

/// Submits the request of a write to the management API that changes the sleep annotations from `old` to those of
/// `tenant`, whose status is the stored one. The annotations must be valid.
pub fn apply_commands(
    old: &BTreeMap<String, String>,
    tenant: &mut VirtualClusterInstance,
    client: Client<'_>,
    now: Timestamp,
) {
    if let Some(request) = sleep::command(old, tenant, client, now) {
        if matches!(request, TenantRequest::Sleep { .. }) {
            tenant.status.confirmed_loss.clear();
        }
        submit(tenant, None, request);
    }
    sleep::annotations::mirror(tenant);
}

/// Changes the status as `request` asks. The caller has checked what that loses.
pub fn carry_out(tenant: &mut VirtualClusterInstance, request: &TenantRequest) {
    let status = &mut tenant.status;
    match request {
        TenantRequest::Sleep {
            time,
            sleep_type,
            seconds,
            ..
        } => {
            status.conditions.unset(REQUEST_REJECTED);
            let duration = (*seconds > 0).then(|| Duration::from_secs(*seconds));
            sleep::fall_asleep(tenant, *sleep_type, duration, *time);
        }
        TenantRequest::Wake(wake) if status.is_asleep() => {
            let client = Client {
                user: &wake.user,
                user_agent: &wake.user_agent,
            };
            sleep::wake(tenant, wake.cause, client, wake.time);
        }
        TenantRequest::Wake(_) => {}
        TenantRequest::Activity { time, info } => {
            if status.sleep.last_activity <= Some(*time) {
                status.sleep.last_activity = Some(*time);
                status.sleep.last_activity_info.clone_from(info);
            }
        }
        TenantRequest::Watchers(clients) => sleep::add_watchers(&mut status.sleep, clients),
        TenantRequest::Move {
            cluster,
            confirmed_loss,
        } => {
            let placement = &mut status.placement;
            placement.requested_cluster.clone_from(cluster);
            placement.confirmed_loss.clone_from(confirmed_loss);
            if *cluster == placement.cluster {
                placement.displaced_from.clear();
            }
        }
        TenantRequest::Restore { restore, .. } => status.restore = Some(restore.clone()),
        TenantRequest::ApplyPools { .. } => status.release_pools(),
        TenantRequest::HostRequests(requests) => status.host_requests = Some(Box::new(*requests)),
        TenantRequest::Credentials(change) => status.issued_credentials.apply(change),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_meta::Condition;

    #[test]
    fn rejection_ends_after_its_lifetime_or_with_a_sleep() {
        let start = Timestamp::from_millis(0);
        for (seconds, is_asleep, stays) in [(599, false, true), (600, false, false), (1, true, false)] {
            let mut status = VciStatus::default();
            status
                .conditions
                .set(Condition::yes(REQUEST_REJECTED, "WorkInProgress", ""), 1, start);
            status.sleep.sleeping_since = is_asleep.then_some(start);

            expire_rejection(&mut status, start.plus(Duration::from_secs(seconds)));
            assert_eq!(rejection_ends(&status).is_some(), stays, "{seconds} s");
        }
    }
}
