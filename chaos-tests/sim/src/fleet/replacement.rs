//! The steps of `hanse region replace` that concern store groups. No server can join a simulation, so none is removed.

use super::client::{Client, HANSE};
use anyhow::{Result, bail};
use hanse_api::fleet::replacement::{ReplacementPlan, ReplacementStep};
use serde_json::json;
use std::time::Duration;
use tokio::time::sleep;

/// Maximum number of plans that the operator reads.
const MAX_PLANS: usize = 30;

/// Takes the first step of each new plan for `region`, until it is one for a machine.
pub(super) async fn repair_groups(operator: Client, region: &str) -> Result<()> {
    let region_path = format!("{HANSE}/regions/{region}");
    for _ in 0..MAX_PLANS {
        let plan: ReplacementPlan = serde_json::from_value(operator.get(&format!("{region_path}/replaceplan")).await?)?;

        match plan.steps.first() {
            Some(ReplacementStep::Repair { group, plan }) => {
                let path = format!("{HANSE}/storegroups/{group}/repair");
                operator
                    .post(&path, &json!({ "spec": { "code": plan.code } }))
                    .await
                    .ok()?;
            }
            Some(ReplacementStep::FinishRepair { .. }) => sleep(Duration::from_millis(500)).await,
            Some(ReplacementStep::WriteOff { group }) => {
                let path = format!("{region_path}/writeoff");
                operator
                    .post(&path, &json!({ "spec": { "storeGroup": group } }))
                    .await
                    .ok()?;
            }
            Some(ReplacementStep::SetMembers { group, voters, learner }) => {
                let members = json!({ "spec": { "voters": voters, "learner": learner } });
                operator
                    .patch(&format!("{HANSE}/storegroups/{group}"), &members)
                    .await
                    .ok()?;
            }
            Some(
                ReplacementStep::RevokeAgent { .. }
                | ReplacementStep::RemoveServer { .. }
                | ReplacementStep::RemoveHost { .. },
            )
            | None => return Ok(()),
        }
    }
    bail!("the replacement takes too long")
}
