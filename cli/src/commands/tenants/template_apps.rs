//! Waits for the charts and apps of a new tenant cluster, whose resources and webhooks the next command may need.

use crate::client::ManagementClient;
use crate::output::progress::Step;
use crate::tenant::Instance;
use crate::wait::{Progress, Wait};
use hanse_api::apps::AppInstance;
use hanse_api::apps::app_instance::{AppInstanceStatus, AppPhase, DestinationKind};
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_local::error::{ErrorClass, Result};
use std::time::Duration;

/// Waits until all apps are ready, one has failed, or `timeout` has passed since the start of `step`. Returns a warning
/// unless all are ready.
pub(super) async fn wait(
    management: &ManagementClient,
    project: &str,
    name: &str,
    step: &mut Step,
    timeout: Duration,
) -> Result<Option<String>> {
    let left = timeout.saturating_sub(step.elapsed());

    let mut problem = None;
    let api = management.api::<AppInstance>().project(project);
    let wait = Wait::new(step, left, |_, _| String::new());
    let installed = Instance::tenant(management, project, name).wait_for(wait, async |tenant| {
        let config = TenantConfig::parse(definition(tenant));
        let mut apps = Vec::new();
        for (instance, spec) in config.apps.instances(DestinationKind::Tenant, name) {
            let status = api.get(&instance).await?.map(|app| app.status.clone());
            apps.push((spec.release_name, status.unwrap_or_default()));
        }

        problem = obstacle(&apps);
        Ok(match &problem {
            Some((phase, message)) if *phase != AppPhase::Failed => Progress::Polling(message.clone()),
            _ => Progress::Done(()),
        })
    });

    match installed.await {
        Err(error) if !matches!(error.kind(), ErrorClass::TimedOut | ErrorClass::Denied) => Err(error),
        _ => Ok(problem.map(|(_, message)| format!("warning: {message}; see `hanse app list --project {project}`"))),
    }
}

/// Describes the app that best explains why not all are ready.
fn obstacle(apps: &[(String, AppInstanceStatus)]) -> Option<(AppPhase, String)> {
    let find = |phase| apps.iter().find(|(_, status)| status.phase == phase);
    let phases = [AppPhase::Failed, AppPhase::Deploying, AppPhase::Pending];
    let (name, status) = phases.into_iter().find_map(find)?;
    let message = match status.phase {
        AppPhase::Failed => format!("app {name} has failed: {}", status.message),
        _ => format!("app {name} is still being installed"),
    };
    Some((status.phase, message))
}
