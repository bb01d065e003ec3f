//! The invariants of `docs/ARCHITECTURE.md` that must hold at all times, judged by what clients and fakes have seen.

use super::state::{CLOUD_MACHINES, Fleet, OWNER_PODS, Owner, PROJECT_MACHINES, PROJECT_PODS, Writes};
use crate::world::step_start;
use hanse_api::fleet::HostRole;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Age from which a pod must be protected. A request is checked for lost work before it commits, not as it does.
const PROTECTED_AGE: Duration = Duration::from_secs(3);

/// Invariant 7: only a primary and one second host write, and only one of them runs the controllers. Records an
/// acknowledged write. `role` is the one that the host had when it sent the write.
pub(super) fn write(fleet: &mut Fleet, uid: &str, revision: i64, epoch: u64, role: HostRole) {
    let own = fleet.tenant(uid).writes.entry(epoch).or_insert(Writes {
        first: revision,
        last: revision,
        first_with_controllers: None,
    });

    // Acknowledgements can arrive in any order.
    own.first = own.first.min(revision);
    own.last = own.last.max(revision);
    if role.runs_controllers() {
        own.first_with_controllers = Some(own.first_with_controllers.unwrap_or(revision).min(revision));
    }

    if fleet.may_have_lost_data(uid) {
        return;
    }
    if let Some(details) = unfenced_predecessor(&fleet.tenant(uid).writes) {
        fleet.violate("two hosts", format_args!("{uid}: {details}"));
    }
    if let Some(details) = third_writer(&fleet.tenant(uid).writes) {
        fleet.violate("three hosts", format_args!("{uid}: {details}"));
    }
}

/// Returns the epochs below `epoch` that have written `revision` or a later one.
fn earlier_writers(writes: &BTreeMap<u64, Writes>, epoch: u64, revision: i64) -> Vec<u64> {
    let overlapping = writes.range(..epoch).filter(|(_, earlier)| earlier.last >= revision);
    overlapping.map(|(earlier, _)| *earlier).collect()
}

/// Describes a host that has written after a later one got the controllers. Without one, the controllers of two hosts
/// have not taken turns either.
fn unfenced_predecessor(writes: &BTreeMap<u64, Writes>) -> Option<String> {
    writes.iter().find_map(|(epoch, own)| {
        let revision = own.first_with_controllers?;
        let earlier = earlier_writers(writes, *epoch, revision).pop()?;
        Some(format!(
            "epoch {earlier} has written since revision {revision}, at which epoch {epoch} ran the controllers"
        ))
    })
}

/// Describes two hosts that have written after a later one began to. Only one of them can have been its primary.
fn third_writer(writes: &BTreeMap<u64, Writes>) -> Option<String> {
    writes.iter().find_map(|(epoch, own)| {
        let revision = own.first;
        let earlier = earlier_writers(writes, *epoch, revision);
        (earlier.len() > 1)
            .then(|| format!("the epochs {earlier:?} have written since epoch {epoch} wrote revision {revision}"))
    })
}

/// Invariants 1 and 29: a read finds the writes that were `acknowledged` before it began, in whichever group. Both maps
/// have the revision of each lease.
pub(super) fn read(fleet: &mut Fleet, uid: &str, acknowledged: &BTreeMap<String, i64>, found: &BTreeMap<String, i64>) {
    for (name, expected) in acknowledged {
        let revision = found.get(name).copied().unwrap_or_default();
        if revision < *expected && !fleet.may_have_lost_data(uid) {
            let details = format!("the lease {name} of {uid} has revision {revision}, after {expected}");
            fleet.violate("lost write", details);
        }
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
        let is_accepted = tenant.may_lose_work || tenant.may_be_deleted || tenant.may_lose_data();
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
