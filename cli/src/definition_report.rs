//! Tells the user which parts of a tenant cluster's definition have no effect.

use crate::app::App;
use crate::client::ManagementClient;
use crate::error::Result;
use crate::objects::text;
use crate::output::progress::Step;
use crate::tenant;
use serde_json::Value;
use std::time::Duration;

const OBJECTS_SYNCED: &str = "ObjectsSynced";
/// Interval between polls while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Waits until the agent has tried to apply the objects of a ready tenant cluster, or until `timeout` has passed since
/// the start of `step`. Returns a warning for each problem with the definition.
pub(crate) async fn wait_applied(
    app: &App,
    management: &ManagementClient,
    (project, name): (&str, &str),
    step: &mut Step,
    timeout: Duration,
) -> Result<Vec<String>> {
    loop {
        let vci = tenant::require(management, project, name).await?;
        let is_pending = condition(&vci, OBJECTS_SYNCED).is_some_and(|found| found["status"] == "Unknown");
        if !is_pending || step.elapsed() >= timeout {
            return Ok(warnings(&vci));
        }
        step.set_status("applying the objects of its definition");
        app.clock.sleep(POLL_INTERVAL).await;
    }
}

fn condition<'a>(vci: &'a Value, kind: &str) -> Option<&'a Value> {
    let conditions = vci["status"]["conditions"].as_array()?;
    conditions.iter().find(|condition| condition["type"] == kind)
}

fn warnings(vci: &Value) -> Vec<String> {
    let found = ["SpecSupported", OBJECTS_SYNCED].map(|kind| condition(vci, kind));
    let unmet = found.into_iter().flatten().filter(|found| found["status"] != "True");
    unmet
        .map(|found| format!("warning: {}", text(found, "/message")))
        .collect()
}
