//! Checks a request again when it reaches the region, and undoes it if it would lose more than the user has confirmed.
//!
//! The API judges from copies, and a partition can delay a request for any time after that. A move is not checked here,
//! because the region's `failover` controller does that.

use hanse_api::event::Notice;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::services::restore::RestorePhase;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::loss::{Loss, Operation, REQUEST_REJECTED, WORK_IN_PROGRESS, changes_pools};
use hanse_api::tenants::sleep::SERVING_CONDITIONS;
use hanse_api::{Condition, Conditions, Timestamp, json};
use hanse_runtime::fault_injection::Bug;
use hanse_runtime::simulation::is_planted;
use hanse_state::objects::{ObjectError, Op};
use serde_json::{Value, json};

use super::kinds::Rule;
use super::link::Link;
use super::merge::{Versions, Writes, copy_field, copy_sleep, merge, plan};

/// The fields that a change of the definition writes.
const DEFINITION: [[&str; 2]; 5] = [
    ["spec", "template"],
    ["spec", "templateRef"],
    ["spec", "parameters"],
    ["status", "virtualCluster"],
    ["status", "appliedTemplate"],
];

#[derive(Clone, Copy)]
enum Request {
    Sleep,
    Pools,
    Restore,
}

fn decode(object: &Value) -> Option<Box<VirtualClusterInstance>> {
    json::decode(object).ok()
}

fn active_restore(tenant: &VirtualClusterInstance) -> Option<&str> {
    let restore = tenant.status.restore.as_ref()?;
    restore.is_active().then_some(restore.id.as_str())
}

impl Request {
    /// Returns the operation and its confirmed loss, if the change from `old` to `new` contains this request.
    fn find<'a>(
        self,
        old: &VirtualClusterInstance,
        new: &'a VirtualClusterInstance,
    ) -> Option<(Operation<'a>, &'a str)> {
        let (confirmed, is_asleep) = (&new.status.store.confirmed_loss, new.status.is_asleep());
        // A sleep that has already ended still stops the control plane.
        let stops = is_asleep || new.status.sleep.last_wake != old.status.sleep.last_wake;
        match self {
            _ if new.metadata.deletion_timestamp.is_some() || new.metadata.uid != old.metadata.uid => None,
            Self::Sleep if stops && !old.status.is_asleep() => Some((Operation::Sleep, confirmed.sleep.as_str())),
            Self::Pools if !is_asleep && changes_pools(old, new) => {
                Some((Operation::Update(new), confirmed.pools.as_str()))
            }
            Self::Restore if active_restore(new).is_some_and(|id| active_restore(old) != Some(id)) => {
                Some((Operation::Restore, confirmed.restore.as_str()))
            }
            _ => None,
        }
    }

    fn rejection(self, loss: &Loss) -> Notice {
        let what = match self {
            Self::Sleep => "the sleep",
            Self::Pools => "the update that changes the node pools",
            Self::Restore => "the restore",
        };
        let message = format!(
            "{what} was not applied, because the tenant cluster's machines or workloads changed before the request \
             reached its region; repeat the request to confirm that it can lose {loss}"
        );
        Notice::warning(REQUEST_REJECTED, message)
    }

    /// Returns the management group's version without this request, and with `message` as the reason.
    fn undo(self, versions: Versions<'_>, message: &str, now: Timestamp) -> Value {
        let (mut copy, mut tenant) = (
            versions.management.clone(),
            decode(versions.management).unwrap_or_default(),
        );
        match self {
            Self::Sleep => {
                copy_sleep(&mut copy, versions.base);
                let is_serving = |condition: &Condition| SERVING_CONDITIONS.contains(&condition.kind.as_str());
                let before = json::decode::<Vec<Condition>>(&versions.base["status"]["conditions"]).unwrap_or_default();
                tenant.status.conditions.retain(|condition| !is_serving(condition));
                tenant.status.conditions.extend(before.into_iter().filter(is_serving));
            }
            Self::Pools => {
                for path in &DEFINITION {
                    copy_field(&mut copy, versions.region, path);
                }
                tenant.metadata.generation += 1;
                json::merge(
                    &mut copy,
                    &json!({ "metadata": { "generation": tenant.metadata.generation } }),
                );
            }
            Self::Restore => {
                let mut restore = tenant.status.restore.take().unwrap_or_default();
                restore.enter(RestorePhase::Failed, now);
                message.clone_into(&mut restore.message);
                json::merge(&mut copy, &json!({ "status": { "restore": restore } }));
                return copy;
            }
        }
        let rejected = Condition::yes(REQUEST_REJECTED, WORK_IN_PROGRESS, message);
        tenant.status.conditions.set(rejected, tenant.metadata.generation, now);
        json::merge(
            &mut copy,
            &json!({ "status": { "conditions": tenant.status.conditions } }),
        );
        copy
    }
}

/// Like [`plan`] for a tenant cluster, without the requests that are rejected. Adds the regional `events` about those.
///
/// No base ever has a rejected request, so it is checked again if the write to the management group fails.
pub(super) async fn plan_tenant(
    link: &Link<'_>,
    versions: Versions<'_>,
    events: &mut Vec<Op>,
) -> Result<[Writes; 2], ObjectError> {
    let (rule, now) = (Rule::MergedStatus, link.ctx.clock.wall());
    let [down, up] = plan(rule, versions, false, now);
    // An undecodable object must remain repairable.
    let Some(mut old) = down.object.as_ref().and_then(|_| decode(versions.region)) else {
        return Ok([down, up]);
    };
    // The region knows all of its machines.
    old.status.store.cut_off_since = None;
    let (mut copy, mut notice) = (versions.management.clone(), None);
    for request in [Request::Sleep, Request::Pools, Request::Restore] {
        let current = Versions {
            management: &copy,
            ..versions
        };
        let new = decode(&merge(rule, current, now));
        let Some((operation, confirmed)) = new.as_deref().and_then(|new| request.find(&old, new)) else {
            continue;
        };
        let unknown = Loss {
            is_incomplete: true,
            ..Loss::default()
        };
        // With a slow inspection, a tenant could make every commit of this request conflict.
        if unknown.is_covered_by(confirmed) || is_planted(Bug::UncheckedSleep) {
            continue;
        }
        let loss = link.inspector.loss(&old, operation).await?;
        if !loss.is_covered_by(confirmed) {
            copy = request.undo(current, &notice.insert(request.rejection(&loss)).message, now);
        }
    }
    if notice.is_none() {
        return Ok([down, up]);
    }
    events.extend(
        link.ctx
            .events()
            .record(VIRTUAL_CLUSTER_INSTANCES, &old.metadata, notice.as_slice())
            .await?,
    );
    let undone = Versions {
        management: &copy,
        ..versions
    };
    let [down, mut up] = plan(rule, undone, false, now);
    up.object.get_or_insert(copy);
    Ok([down, up])
}
