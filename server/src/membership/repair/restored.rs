//! Requests the repair of each regional store group of a restored installation, once its region can read a backup.
//!
//! The administrator has confirmed these repairs with the restore. That covers neither another region nor a start
//! without data, so such a repair still needs a request.

use super::Offers;
use crate::changes::Changes;
use hanse_api::fleet::repair_choice::{self, RepairOffer};
use hanse_api::fleet::store_repair::RepairPlan;
use hanse_api::fleet::{Server, StoreGroup};
use hanse_api::kinds::STORE_GROUPS;
use hanse_base::BoxError;
use hanse_base::supervisor::error_chain;
use hanse_consensus::GroupId;
use hanse_state::objects::{ObjectError, Objects};
use std::collections::BTreeMap;
use std::time::Duration;

/// Interval at which the servers are asked for the backups of a group that waits.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Runs until the future is dropped. Only the leader of the management group makes requests.
pub(super) async fn request_repairs(offers: &Offers, objects: &Objects) {
    let mut changes = Changes::new(objects, &offers.clock, &[STORE_GROUPS]);
    loop {
        let is_waiting = |group: &StoreGroup| group.status.awaits_repair && group.status.active_repair().is_none();
        let groups = match objects.api().local().select(is_waiting).await {
            Ok(groups) if groups.is_empty() => {
                changes.next().await;
                continue;
            }
            Ok(groups) => groups,
            Err(error) => {
                tracing::warn!(%error, "cannot read the store groups; will retry");
                Vec::new()
            }
        };

        for group in &groups {
            if let Err(error) = Box::pin(request(offers, objects, group)).await {
                let error = error_chain(&*error);
                tracing::warn!(name = group.name(), error, "cannot request a repair; will retry");
            }
        }
        offers.clock.sleep(CHECK_INTERVAL).await;
    }
}

async fn request(offers: &Offers, objects: &Objects, group: &StoreGroup) -> Result<(), BoxError> {
    let leadership = offers.node.leadership(GroupId::MANAGEMENT);
    if !leadership.is_some_and(|current| current.borrow().is_local) {
        return Ok(());
    }

    // A region may be without a server for days, and each offer reads the storage.
    let is_in_region = |server: &Server| server.spec.region == group.spec.region;
    let servers = objects.api().local().select(is_in_region).await?;
    if servers.is_empty() {
        return Ok(());
    }

    let offered = offers.collect(group).await?;
    let Some(plan) = confirmed_plan(group, &offered) else {
        return Ok(());
    };

    tracing::info!(name = group.name(), source = plan.source, "requesting a repair");
    let now = offers.clock.wall();
    let record = |current: &mut StoreGroup| -> Result<(), ObjectError> {
        if current.spec == group.spec && current.status == group.status {
            current.status.request_repair(plan.clone(), "", now);
        }
        Ok(())
    };
    let groups = objects.api::<StoreGroup>();
    Ok(groups.update_with(group.name(), record).await?)
}

/// Returns the plan, if it restores a backup and keeps `group` in its region, which every residency allows.
fn confirmed_plan(group: &StoreGroup, offers: &[RepairOffer]) -> Option<RepairPlan> {
    let plan = repair_choice::plan(group, offers, "", &BTreeMap::new()).ok()?;
    (plan.region == group.spec.region && !plan.backup.is_empty()).then_some(plan)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn group_is_repaired_by_itself_only_from_a_backup_and_in_its_region() {
        let group = json!({ "spec": { "region": "us", "voters": ["us-1"] }, "status": { "established": true } });
        let group: StoreGroup = serde_json::from_value(group).unwrap();
        let backups = json!([{ "name": "b", "time": "2026-01-01T00:00:00Z" }]);

        for (offer, expected) in [
            (json!({ "region": "us", "backups": backups }), true),
            (json!({ "region": "us" }), false),
            (json!({ "region": "eu", "backups": backups }), false),
            (json!({ "region": "eu", "backups": backups, "replica": {} }), false),
        ] {
            let offers = [serde_json::from_value(offer.clone()).unwrap()];
            assert_eq!(confirmed_plan(&group, &offers).is_some(), expected, "{offer}");
        }
    }
}
