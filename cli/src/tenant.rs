//! Helpers for tenant clusters: look them up, wait for them, and describe what they are waiting for.

use crate::client::http::HttpRequest;
use crate::client::{FailureStage, ManagementClient};
use crate::error::{Error, ErrorClass, Result};
use crate::kubeconfig::ContextTarget;
use crate::objects::{name_list, text};
use crate::output::progress::{Step, format_duration};
use hanse_api::kinds::{ANNOTATION_REGION, PROJECTS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{check_label, project_namespace};
use hanse_api::resources::{InstanceKind, PlacementStatus};
use serde::Deserialize as _;
use serde_json::Value;
use std::time::Duration;

/// Interval between polls while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns the phase that is shown to users.
pub(crate) fn phase(vci: &Value) -> &str {
    if vci.pointer("/metadata/deletionTimestamp").is_some_and(|t| !t.is_null()) {
        return "Terminating";
    }
    match text(vci, "/status/phase") {
        "" => "Pending",
        phase => phase,
    }
}

/// Returns the connected cluster that hosts the tenant cluster now.
pub(crate) fn host(vci: &Value) -> &str {
    match text(vci, "/status/placement/cluster") {
        "" => text(vci, "/spec/clusterRef/cluster"),
        cluster => cluster,
    }
}

/// Returns the region in which the tenant cluster is hosted now.
pub(crate) fn region(vci: &Value) -> &str {
    match text(vci, "/status/placement/region") {
        "" => vci["metadata"]["annotations"][ANNOTATION_REGION]
            .as_str()
            .unwrap_or_default(),
        region => region,
    }
}

/// Returns `status.placement`, which is empty until the tenant cluster is placed.
pub(crate) fn placement(vci: &Value) -> PlacementStatus {
    PlacementStatus::deserialize(&vci["status"]["placement"]).unwrap_or_default()
}

/// Returns true if the tenant cluster was put to sleep. Its control plane may still be stopping.
pub(crate) fn is_asleep(vci: &Value) -> bool {
    !text(vci, "/status/sleep/sleepingSince").is_empty()
}

/// Describes what the tenant cluster is waiting for: the first condition that is not true, or else the status message.
pub(crate) fn waiting_for(vci: &Value) -> String {
    if phase(vci) == "Terminating" && !text(vci, "/status/message").is_empty() {
        return text(vci, "/status/message").to_owned();
    }
    let conditions = vci.pointer("/status/conditions").and_then(Value::as_array);
    // Missing isolation, a rejected move and a failed snapshot do not delay a tenant cluster.
    let is_unmet = |c: &&Value| {
        text(c, "/status") != "True" && !matches!(text(c, "/type"), "Isolated" | "Relocated" | "ScheduledSnapshots")
    };
    let unmet = conditions.into_iter().flatten().find(is_unmet);
    let description = unmet.map(|c| match text(c, "/message") {
        "" => text(c, "/type"),
        message => message,
    });
    match description
        .filter(|s| !s.is_empty())
        .unwrap_or_else(|| text(vci, "/status/message"))
    {
        "" => phase(vci).to_owned(),
        description => description.to_owned(),
    }
}

/// Returns true if the tenant cluster cannot progress until a revoked agent is replaced.
fn is_blocked_by_revoked_agent(vci: &Value) -> bool {
    let conditions = vci.pointer("/status/conditions").and_then(Value::as_array);
    let mut conditions = conditions.into_iter().flatten();
    conditions.any(|c| text(c, "/status") != "True" && text(c, "/reason") == "AgentRevoked")
}

/// Checks that the project exists. The error lists the existing projects.
pub(crate) async fn require_project(management: &ManagementClient, project: &str) -> Result<()> {
    if check_label(project).is_ok() && management.get::<Value>(&PROJECTS, None, project).await?.is_some() {
        return Ok(());
    }
    let error = Error::not_found(format!("there is no project {project:?}"));
    let all: Vec<Value> = management.list(&PROJECTS, None).await?;
    Err(error.with_hint(match name_list(&all) {
        existing if existing.is_empty() => "no projects are visible to you".to_owned(),
        existing => format!("the projects are: {existing}"),
    }))
}

/// Returns the tenant cluster. If it does not exist, the error lists the existing ones.
pub(crate) async fn require(management: &ManagementClient, project: &str, tenant: &str) -> Result<Value> {
    require_instance(management, InstanceKind::Tenant, project, tenant).await
}

/// Like [`require`], for a tenant cluster or a space.
pub(crate) async fn require_instance(
    management: &ManagementClient,
    kind: InstanceKind,
    project: &str,
    tenant: &str,
) -> Result<Value> {
    let namespace = project_namespace(project);
    if check_label(tenant).is_ok() && check_label(project).is_ok() {
        let instance = management.get(kind.instances(), Some(&namespace), tenant).await?;
        if let Some(instance) = instance {
            return Ok(instance);
        }
    }
    require_project(management, project).await?;
    let all: Vec<Value> = management.list(kind.instances(), Some(&namespace)).await?;
    let error = Error::not_found(format!("there is no {kind} {tenant:?} in project {project:?}"));
    Err(error.with_hint(match name_list(&all) {
        existing if existing.is_empty() => format!("check the name and your access with `{} list`", kind.command()),
        existing => format!("the {kind}s are: {existing}; use --project NAME for another project"),
    }))
}

/// Fails if the tenant cluster is being deleted.
pub(crate) fn require_not_terminating(vci: &Value) -> Result<()> {
    if phase(vci) != "Terminating" {
        return Ok(());
    }
    let name = text(vci, "/metadata/name");
    let kind = InstanceKind::named(text(vci, "/kind"));
    let error = Error::new(ErrorClass::Conflict, format!("{kind} {name} is being deleted"));
    Err(error.with_hint(format!(
        "wait for that with `{} delete {name} --wait`, or use another name",
        kind.command()
    )))
}

/// Waits until the tenant's API server is ready through the gateway, and shows progress in `step`.
pub(crate) async fn wait_ready(
    management: &ManagementClient,
    project: &str,
    tenant: &str,
    step: &mut Step,
    timeout: Duration,
) -> Result<()> {
    let clock = management.http().clock().clone();
    let deadline = clock.mono() + timeout;
    loop {
        let vci = require(management, project, tenant).await?;
        require_not_terminating(&vci)?;
        match phase(&vci) {
            "Failed" => {
                let message = format!("tenant cluster {tenant} failed: {}", waiting_for(&vci));
                return Err(Error::failed(message)
                    .with_hint(format!("run `hanse get {tenant} --project {project}` for details")));
            }
            "Ready" => {
                let target = ContextTarget::Tenant {
                    project: project.to_owned(),
                    name: tenant.to_owned(),
                };
                if is_api_ready(management, &target).await? {
                    return Ok(());
                }
                step.set_status("waiting for its API server to be reachable through the gateway");
            }
            _ if is_asleep(&vci) => {
                let message = format!("tenant cluster {tenant} is asleep");
                return Err(Error::new(ErrorClass::Conflict, message)
                    .with_hint(format!("wake it with `hanse wake {tenant} --project {project}`")));
            }
            _ if is_blocked_by_revoked_agent(&vci) => {
                let message = format!("tenant cluster {tenant} cannot be placed: {}", waiting_for(&vci));
                return Err(Error::new(ErrorClass::Conflict, message)
                    .with_hint("see `hanse agent list`; it is placed automatically once an agent is available"));
            }
            _ => step.set_status(&waiting_for(&vci)),
        }
        if clock.mono() >= deadline {
            let message = format!(
                "tenant cluster {tenant} is not ready after {}: {}",
                format_duration(timeout),
                waiting_for(&vci)
            );
            return Err(Error::new(ErrorClass::TimedOut, message).with_hint(format!(
                "startup continues in the background; check it with `hanse get {tenant} --project {project}`"
            )));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if `/readyz` of `target` succeeds through the gateway.
pub(crate) async fn is_api_ready(management: &ManagementClient, target: &ContextTarget) -> Result<bool> {
    let http = management.http();
    match http
        .send_once(&HttpRequest::get(format!("{}/readyz", target.path())))
        .await
    {
        Ok(reply) if reply.status.as_u16() == 401 => management.check_status(reply).map(|_| true),
        Ok(reply) => Ok(reply.status.is_success()),
        Err(error) if matches!(error.stage, FailureStage::Untrusted | FailureStage::Resolve) => {
            Err(http.to_user_error(&error))
        }
        Err(_) => Ok(false),
    }
}

/// Waits until the tenant cluster is deleted, or `is_done` is true for it.
pub(crate) async fn wait_deleted(
    management: &ManagementClient,
    project: &str,
    tenant: &str,
    step: &mut Step,
    timeout: Duration,
    is_done: impl Fn(&Value) -> bool,
) -> Result<()> {
    let clock = management.http().clock().clone();
    let deadline = clock.mono() + timeout;
    let namespace = project_namespace(project);
    loop {
        let instance: Option<Value> = management
            .get(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), tenant)
            .await?;
        let Some(vci) = instance.filter(|vci| !is_done(vci)) else {
            return Ok(());
        };
        if phase(&vci) != "Terminating" {
            let message = format!("tenant cluster {tenant} was recreated in the meantime");
            return Err(Error::new(ErrorClass::Conflict, message));
        }
        step.set_status(&waiting_for(&vci));
        if clock.mono() >= deadline {
            let message = format!(
                "tenant cluster {tenant} still exists after {}: {}",
                format_duration(timeout),
                waiting_for(&vci)
            );
            return Err(Error::new(ErrorClass::TimedOut, message).with_hint("the deletion continues in the background"));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn reports_phase_and_pending_condition() {
        for (vci, shown, waits) in [
            (json!({}), "Pending", "Pending"),
            (json!({"status": {"phase": "", "message": "m"}}), "Pending", "m"),
            (
                json!({"status": {"phase": "Pending", "conditions": [
                    {"type": "Scheduled", "status": "True", "message": "on eu"},
                    {"type": "Online", "status": "False", "message": "API server starts"},
                ]}}),
                "Pending",
                "API server starts",
            ),
            (
                json!({"status": {"phase": "Pending", "conditions": [{"type": "Synced", "status": "Unknown"}]}}),
                "Pending",
                "Synced",
            ),
            (
                json!({"metadata": {"deletionTimestamp": "t"}, "status": {"phase": "Ready"}}),
                "Terminating",
                "Terminating",
            ),
            (
                json!({"metadata": {"deletionTimestamp": null}, "status": {"phase": "Ready"}}),
                "Ready",
                "Ready",
            ),
        ] {
            assert_eq!((phase(&vci), waiting_for(&vci).as_str()), (shown, waits), "{vci}");
        }
    }
}
