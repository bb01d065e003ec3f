//! The invariants of `docs/ARCHITECTURE.md` that must hold at all times, judged by what clients and fakes have seen.

use super::state::{AcknowledgedWrite, CLOUD_MACHINES, Fleet, OWNER_PODS, Owner, PROJECT_MACHINES, PROJECT_PODS};
use crate::world::step_start;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Age from which a pod must be protected. A request is checked for lost work before it commits, not as it does.
const PROTECTED_AGE: Duration = Duration::from_secs(3);

/// Invariant 7: no host writes after one with a higher epoch has. Records an acknowledged write.
pub(super) fn write(fleet: &mut Fleet, uid: &str, revision: i64, epoch: u64) {
    let tenant = fleet.tenant(uid);
    let last_revision = tenant.last_write.revision;
    let last_epoch = tenant.last_write.epoch;
    tenant.last_write = tenant.last_write.max(AcknowledgedWrite { revision, epoch });

    let is_ordered = if revision > last_revision {
        epoch >= last_epoch
    } else {
        epoch <= last_epoch
    };
    if !is_ordered && !fleet.may_have_lost_data(uid) {
        let details = format!("{uid}: epoch {epoch} wrote revision {revision}, and {last_epoch} wrote {last_revision}");
        fleet.violate("two hosts", details);
    }
}

/// Invariants 1 and 29: a read finds the write that was `acknowledged` before it began, in whichever group.
pub(super) fn read(fleet: &mut Fleet, uid: &str, acknowledged: i64, found: i64) {
    if found < acknowledged && !fleet.may_have_lost_data(uid) {
        fleet.violate(
            "lost write",
            format_args!("{uid} has revision {found}, after {acknowledged}"),
        );
    }
}

/// Invariant 20: the pods that certainly exist are within the quotas of their project and their owner.
pub(super) fn pod_quotas(fleet: &mut Fleet) {
    let mut used = BTreeMap::<(String, usize), usize>::new();
    for (uid, tenant) in &fleet.tenants {
        if tenant.may_be_deleted || fleet.may_have_lost_data(uid) {
            continue;
        }
        *used.entry((tenant.project.clone(), PROJECT_PODS)).or_default() += tenant.pods.len();
        if let Owner::Known(user) = tenant.owner {
            *used.entry((user.to_owned(), OWNER_PODS)).or_default() += tenant.pods.len();
        }
    }

    for ((holder, limit), pods) in used {
        if pods > limit {
            fleet.violate("quota", format_args!("{holder} has {pods} pods, and may have {limit}"));
        }
    }
}

/// Invariants 20 and 23, and the promise that no work is lost without a confirmation. `elapsed` is the time since the
/// last call.
pub(super) fn machines(fleet: &mut Fleet, elapsed: Duration) {
    let cloud = Arc::clone(&fleet.cloud);
    let cloud = cloud.0.lock();
    if !fleet.has_lost_region
        && let Some(violation) = cloud.violations.first()
    {
        fleet.violate("cloud", violation);
    }

    let mut counts = BTreeMap::<&str, usize>::new();
    for purchase in cloud.machines.keys().filter_map(|claim| cloud.purchases.get(claim)) {
        *counts.entry(&purchase.project).or_default() += 1;
        *fleet.machine_time.entry(purchase.project.clone()).or_default() += elapsed;
    }
    let is_exceeded = counts.values().any(|count| *count > PROJECT_MACHINES) || cloud.machines.len() > CLOUD_MACHINES;
    if is_exceeded && !fleet.has_lost_region {
        fleet.violate(
            "quota",
            format_args!("the projects have these numbers of machines: {counts:?}"),
        );
    }

    let mut lost = None;
    for (uid, tenant) in &mut fleet.tenants {
        let is_accepted = tenant.may_lose_work || tenant.may_be_deleted || tenant.may_lose_data;
        for (name, pod) in &mut tenant.pods {
            let gone = pod.machine.take_if(|claim| !cloud.machines.contains_key(claim));
            if gone.is_some() && !is_accepted && step_start() > pod.created_at + PROTECTED_AGE {
                lost = Some(format!("the machine of {name} in {uid} was released without a drain"));
            }
        }
    }
    if !fleet.has_lost_region
        && !fleet.has_reservation
        && let Some(details) = lost
    {
        fleet.violate("lost work", details);
    }
}

/// A move to `target` that was aborted at `aborted_at` has ended, if the tenant cluster can still write to its source.
pub(super) fn aborted_move(fleet: &mut Fleet, uid: &str, tenant: &Value, target: &str, aborted_at: Duration) {
    let control_planes = fleet.agents.iter().filter_map(|agent| agent.control_planes.get(uid));
    let wrote_at = control_planes.filter_map(|running| running.wrote_at).max();
    let is_serving = wrote_at.is_some_and(|time| time + Duration::from_secs(3) > step_start());
    let has_no_other_fault = fleet
        .healed_at
        .is_some_and(|time| time <= aborted_at + Duration::from_secs(10));

    let migration = &tenant["status"]["store"]["migration"];
    let is_aborting = migration["phase"] == "Aborting" && migration["target"] == target;
    if is_aborting && is_serving && has_no_other_fault {
        fleet.violate("stuck abort", format_args!("{uid} waits for {target}, which is down"));
    }
}
