//! Helpers for tenant clusters: look them up, wait for them, and describe what they are waiting for.

use crate::client::http::HttpRequest;
use crate::client::{Api, FailureStage, ManagementClient, Served};
use crate::kubeconfig::ContextTarget;
use crate::objects;
use crate::output::progress::Step;
use crate::suggest::name_list;
use crate::wait::{Progress, Wait};
use hanse_api::access::Project;
use hanse_api::fleet::store_group::restore_notice;
use hanse_api::name::{check_label, project_namespace};
use hanse_api::tenants::version_catalog::VERSION_SUPPORTED;
use hanse_api::tenants::virtual_cluster_instance::UNBLOCKED;
use hanse_api::tenants::{InstanceKind, Phase, VirtualClusterInstance};
use hanse_api::{Condition, ConditionStatus, Conditions as _};
use hanse_local::error::{Error, ErrorClass, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

const OBJECTS_SYNCED: &str = "ObjectsSynced";

/// What a wait does if the tenant cluster needs a restore from a backup.
#[derive(Clone, Copy)]
pub(crate) enum MissingData {
    /// Keeps waiting, because the status is still set for a few seconds after a restore.
    Wait,
    /// Fails at once.
    #[cfg(feature = "server")]
    Fail,
}

/// Returns the phase that is shown to users.
pub(crate) fn phase(vci: &VirtualClusterInstance) -> &str {
    match vci.status.phase {
        _ if vci.metadata.deletion_timestamp.is_some() => "Terminating",
        Phase::Pending => "Pending",
        Phase::Ready => "Ready",
        Phase::Sleeping => "Sleeping",
        Phase::Failed => "Failed",
        Phase::Unknown => "Unknown",
    }
}

/// Returns true if the API server is ready, but another part of the control plane keeps failing.
pub(crate) fn is_degraded(vci: &VirtualClusterInstance) -> bool {
    phase(vci) == "Ready" && vci.status.reason == "ComponentFailed"
}

/// Returns the state that users see, which is `shownState` in the web UI.
pub(crate) fn shown_phase(vci: &VirtualClusterInstance) -> &str {
    match phase(vci) {
        _ if is_degraded(vci) => "Degraded",
        "Pending" | "Ready" if vci.status.is_asleep() => "Sleeping",
        "Pending" if vci.status.is_unschedulable() => "Unschedulable",
        phase => phase,
    }
}

/// Returns the region in which the tenant cluster is hosted now.
pub(crate) fn region(vci: &VirtualClusterInstance) -> &str {
    &vci.status.placement.region
}

/// Describes what the tenant cluster is waiting for: the first condition that is not true, or else the status message.
pub(crate) fn waiting_for(vci: &VirtualClusterInstance) -> String {
    let conditions = &vci.status.conditions;
    if is_degraded(vci)
        && let Some(obstacle) = conditions.iter().find(|c| c.kind == UNBLOCKED && !c.is_true())
    {
        return format!("{}; {}", vci.status.message, obstacle.message);
    }
    if is_degraded(vci) || phase(vci) == "Terminating" && !vci.status.message.is_empty() {
        return vci.status.message.clone();
    }
    if !vci.status.store.restore_command.is_empty() {
        return format!("a restore of its data, with `{}`", vci.status.store.restore_command);
    }

    let never_delaying = [
        "Isolated",
        "Relocated",
        "ScheduledSnapshots",
        "AddonsReady",
        UNBLOCKED,
        "VersionSupported",
    ];
    let is_unmet = |c: &&Condition| !c.is_true() && !never_delaying.contains(&&*c.kind);
    if let Some(unmet) = conditions.iter().find(is_unmet) {
        let text = if unmet.message.is_empty() {
            &unmet.kind
        } else {
            &unmet.message
        };
        if !text.is_empty() {
            return text.clone();
        }
    }

    if vci.status.message.is_empty() {
        phase(vci).to_owned()
    } else {
        vci.status.message.clone()
    }
}

/// Checks that the project exists. The error lists the existing projects.
pub(crate) async fn require_project(management: &ManagementClient, project: &str) -> Result<()> {
    if check_label(project).is_ok() && management.api::<Project>().exists(project).await? {
        return Ok(());
    }
    let error = Error::not_found(format!("there is no project {project:?}"));
    let all = management.api::<Project>().list().await?;
    Err(error.with_hint(match name_list(&all) {
        existing if existing.is_empty() => "no projects are visible to you".to_owned(),
        existing => format!("the projects are: {existing}"),
    }))
}

/// Lists the objects in a project, which must exist, or else in all projects.
pub(crate) async fn list_in<K: Clone + Serialize + DeserializeOwned>(
    api: Api<K>,
    project: Option<&str>,
) -> Result<Vec<Served<K>>> {
    if let Some(project) = project {
        require_project(&api.client, project).await?;
    }
    api.within(project.map(project_namespace).as_deref()).list().await
}

/// Adds the tenant clusters that the caller sees only as a summary, as a viewer of `project` or of any project.
pub(crate) async fn add_summaries(
    management: &ManagementClient,
    project: Option<&str>,
    tenants: &mut Vec<Served<VirtualClusterInstance>>,
) -> Result<()> {
    /// Maximum number of projects that are asked.
    const MAX_PROJECTS: usize = 20;
    #[derive(serde::Deserialize)]
    struct Summaries {
        items: Vec<Served<VirtualClusterInstance>>,
    }

    let namespace = project.map(project_namespace);
    let api = management.api::<VirtualClusterInstance>().within(namespace.as_deref());
    if !api.is_denied("list", None).await {
        return Ok(());
    }

    let projects = management.api::<Project>();
    let names = match project {
        Some(project) => vec![project.to_owned()],
        None => Vec::from_iter(projects.list().await?.iter().map(|project| project.name().to_owned())),
    };
    for name in names.iter().take(MAX_PROJECTS) {
        if projects.is_denied("get", Some(&format!("{name}/tenants"))).await {
            continue;
        }
        match management.fetch(&format!("{}/tenants", projects.path(name))).await {
            Ok(Summaries { items }) => tenants.extend(items),
            Err(error) if error.kind() == ErrorClass::NotFound => {}
            Err(error) => return Err(error),
        }
    }

    // The sort is stable, so a whole object stays before its summary.
    let key = |vci: &Served<VirtualClusterInstance>| format!("{}/{}", vci.namespace(), vci.name());
    tenants.sort_by_key(key);
    tenants.dedup_by_key(|vci| key(vci));
    Ok(())
}

/// Fails if the tenant cluster is being deleted.
pub(crate) fn require_not_terminating(vci: &VirtualClusterInstance) -> Result<()> {
    if phase(vci) != "Terminating" {
        return Ok(());
    }
    let name = vci.metadata.name.as_str();
    let kind = InstanceKind::named(vci.kind.as_str());
    let error = Error::new(ErrorClass::Conflict, format!("{kind} {name} is being deleted"));
    Err(error.with_hint(format!(
        "wait for that with `{} delete {}/{name}`, or use another name",
        kind.command(),
        objects::project(&vci.metadata)
    )))
}

/// A reference to a tenant cluster or a space.
#[derive(Clone, Copy)]
pub(crate) struct Instance<'a> {
    pub(crate) management: &'a ManagementClient,
    pub(crate) kind: InstanceKind,
    pub(crate) project: &'a str,
    pub(crate) name: &'a str,
}

impl<'a> Instance<'a> {
    /// Refers to a tenant cluster.
    pub(crate) const fn tenant(management: &'a ManagementClient, project: &'a str, name: &'a str) -> Self {
        Self {
            management,
            kind: InstanceKind::Tenant,
            project,
            name,
        }
    }

    /// Returns the API of its kind in its project.
    pub(crate) fn api(self) -> Api<VirtualClusterInstance> {
        self.management.api_of(self.kind.instances()).project(self.project)
    }

    /// Returns its URL path.
    pub(crate) fn path(self) -> String {
        self.api().path(self.name)
    }

    /// Returns the quoted command that shows it.
    pub(crate) fn get_command(self) -> String {
        format!("`{} get {} --project {}`", self.kind.command(), self.name, self.project)
    }

    /// Returns the object, [leniently](Api::lenient). If it does not exist, the error lists the existing ones.
    pub(crate) async fn require(self) -> Result<Served<VirtualClusterInstance>> {
        self.or_not_found(self.api().lenient(true).get(self.name).await?).await
    }

    async fn or_not_found<T>(self, found: Option<T>) -> Result<T> {
        if let Some(found) = found {
            return Ok(found);
        }

        let kind = self.kind;
        let project = self.project;
        let name = self.name;
        let existing = name_list(&list_in(self.api(), Some(project)).await?);
        let everywhere = self.api().within(None).untyped().list().await.unwrap_or_default();
        let elsewhere = everywhere.iter().find(|other| other.name() == name);
        let hint = match elsewhere.map(|other| objects::project(&other.metadata)) {
            Some(other) => format!("did you mean {other}/{name}?"),
            None if existing.is_empty() => {
                format!("check the name and your access with `{} list -A`", kind.command())
            }
            None => format!("the {kind}s are: {existing}; write PROJECT/NAME for another project"),
        };
        Err(Error::not_found(format!("there is no {kind} {name:?} in project {project:?}")).with_hint(hint))
    }

    /// Like [`Api::try_update_with`]. Fails if the object is being deleted.
    pub(crate) async fn update(
        self,
        dry_run: bool,
        edit: impl Fn(&mut VirtualClusterInstance) -> Result<bool>,
    ) -> Result<bool> {
        let edit = |vci: &mut VirtualClusterInstance| require_not_terminating(vci).and_then(|()| edit(vci));
        match self.api().dry_run(dry_run).try_update_with(self.name, edit).await {
            Err(error) if error.kind() == ErrorClass::NotFound => self.require().await.and(Err(error)),
            result => result,
        }
    }

    /// Like [`Wait::wait_for`]. Fails if the object does not exist.
    pub(crate) async fn wait_for<T>(
        self,
        wait: Wait<'_>,
        mut check: impl AsyncFnMut(&VirtualClusterInstance) -> Result<Progress<T>>,
    ) -> Result<T> {
        let check = async |found: Option<Served<VirtualClusterInstance>>| -> Result<Progress<T>> {
            let vci = Box::new(self.or_not_found(found).await?);
            let mut progress = check(&vci).await?;
            let store = &vci.status.store;
            if let Some(time) = store.cut_off_since
                && let Progress::Waiting(status) | Progress::Polling(status) = &mut progress
            {
                *status = format!("waiting for region {}, which is cut off since {time}", store.region);
            }
            Ok(progress)
        };
        wait.wait_for(self.api(), self.name, check).await
    }

    /// Waits until the tenant's API server is ready through the gateway, and shows progress in `step`.
    pub(crate) async fn wait_ready(self, step: &mut Step, timeout: Duration) -> Result<()> {
        self.wait_ready_with(step, timeout, MissingData::Wait).await
    }

    /// Like [`Self::wait_ready`], with a choice for a tenant cluster that waits for a restore.
    pub(crate) async fn wait_ready_with(
        self,
        step: &mut Step,
        timeout: Duration,
        missing_data: MissingData,
    ) -> Result<()> {
        let project = self.project;
        let name = self.name;
        let get = self.get_command();
        let target = ContextTarget::Tenant {
            project: project.to_owned(),
            name: name.to_owned(),
        };

        let failure = |class, state: &str, hint: &str| {
            Err(Error::new(class, format!("tenant cluster {name} {state}")).with_hint(hint))
        };
        let is_revoked = |c: &Condition| !c.is_true() && c.reason == "AgentRevoked";

        let wait = Wait::new(step, timeout, |waited, status| {
            format!("tenant cluster {name} is not ready after {waited}: {status}")
        });
        let wait = wait.hint(format!("startup continues in the background; check it with {get}"));
        self.wait_for(wait, async |vci| {
            require_not_terminating(vci)?;
            let status = waiting_for(vci);
            let restore_command = &vci.status.store.restore_command;
            match vci.status.phase {
                Phase::Failed => failure(
                    ErrorClass::Failed,
                    &format!("failed: {status}"),
                    &format!("run {get} for details"),
                ),
                Phase::Ready if is_api_ready(self.management, &target).await? => Ok(Progress::Done(())),
                Phase::Ready => Ok(Progress::Polling(
                    "waiting for its API server to be reachable through the gateway".to_owned(),
                )),
                _ if vci.status.is_asleep() => {
                    let hint = format!("wake it with `hanse wake {name} --project {project}`");
                    failure(ErrorClass::Conflict, "is asleep", &hint)
                }
                _ if !restore_command.is_empty() => {
                    let notice = restore_notice(restore_command);
                    match missing_data {
                        MissingData::Wait => Ok(Progress::Waiting(format!("it {notice}"))),
                        #[cfg(feature = "server")]
                        MissingData::Fail => Err(Error::failed(format!("tenant cluster {name} {notice}"))),
                    }
                }
                _ if vci.status.conditions.iter().any(is_revoked) => {
                    let hint = "see `hanse agent list`; it is placed automatically once an agent is available";
                    failure(ErrorClass::Conflict, &format!("cannot be placed: {status}"), hint)
                }
                _ if vci.status.reason == hanse_api::fleet::placement::NO_NODES => {
                    let hint =
                        format!("it stays pending; to start over, run `hanse delete {name} --project {project}`");
                    failure(ErrorClass::Conflict, &format!("cannot be placed: {status}"), &hint)
                }
                _ => Ok(Progress::Waiting(status)),
            }
        })
        .await
    }

    /// Waits until the agent has tried to apply the objects of a ready tenant cluster, or until `timeout` has passed
    /// since the start of `step`. Returns a warning for each part of the definition that has no effect.
    pub(crate) async fn wait_applied(self, step: &mut Step, timeout: Duration) -> Result<Vec<String>> {
        let left = timeout.saturating_sub(step.elapsed());
        let mut warnings = Vec::new();
        let applied = self.wait_for(Wait::new(step, left, |_, _| String::new()), async |vci| {
            let conditions = &vci.status.conditions;
            let unmet = ["SpecSupported", VERSION_SUPPORTED, OBJECTS_SYNCED].map(|kind| conditions.unmet(kind));
            warnings = Vec::from_iter(unmet.iter().flatten().map(|c| format!("warning: {}", c.message)));
            warnings.extend(nodes_warning(vci));
            let replicas = conditions.unmet("ReplicasReady");
            warnings.extend(replicas.map(|c| format!("warning: the rollout is not complete: {}", c.message)));
            Ok(match conditions.find(OBJECTS_SYNCED).map(|c| c.status) {
                Some(ConditionStatus::Unknown) => Progress::Waiting("applying the objects of its definition".into()),
                _ => Progress::Done(()),
            })
        });
        match applied.await {
            Err(error) if error.kind() != ErrorClass::TimedOut => Err(error),
            Ok(()) | Err(_) => Ok(warnings),
        }
    }
}

/// Returns the warning for a tenant cluster whose pods run no containers.
pub(crate) fn nodes_warning(vci: &VirtualClusterInstance) -> Option<String> {
    Some(format!("warning: {}", vci.status.nodes?.warning()?))
}

/// Returns true if `/readyz` of `target` succeeds through the gateway.
async fn is_api_ready(management: &ManagementClient, target: &ContextTarget) -> Result<bool> {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn reports_phase_and_pending_condition() {
        for (vci, shown, waits) in [
            (json!({}), "Pending", "Pending"),
            (json!({"status": { "message": "m"}}), "Pending", "m"),
            (
                json!({"status": {"conditions": [{"type": "Scheduled", "status": "False", "message": "m"}]}}),
                "Unschedulable",
                "m",
            ),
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
                json!({"metadata": {"deletionTimestamp": "2040-01-01T00:00:00Z"}, "status": {"phase": "Ready"}}),
                "Terminating",
                "Terminating",
            ),
            (
                json!({"metadata": {"deletionTimestamp": null}, "status": {"phase": "Ready"}}),
                "Ready",
                "Ready",
            ),
        ] {
            let vci = decoded(vci);
            assert_eq!(
                (shown_phase(&vci), waiting_for(&vci).as_str()),
                (shown, waits),
                "{vci:?}"
            );
        }
    }
}
