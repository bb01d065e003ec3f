//! Upgrades an agent that runs in a pod, by changing the image of its own workload to the version in the intent.
//!
//! The servers choose only the tag, and only that of a later version. The repository stays the one that the cluster's
//! administrator chose.

use crate::error::AgentError;
use hanse_api::fleet::version_skew::Skew;
use hanse_base::clock::{Clock, timeout};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use kube::api::{Api, ApiResource, DynamicObject, Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use serde::Deserialize;
use serde_json::{Value, json};
use std::convert::Infallible;
use std::time::Duration;
use tokio::sync::watch;

/// Environment variable that enables upgrades: `NAMESPACE/deployments/NAME` or `NAMESPACE/statefulsets/NAME`.
const WORKLOAD_VARIABLE: &str = "HANSE_AGENT_WORKLOAD";
/// Name of the agent's container.
const CONTAINER: &str = "agent";
/// Name of that container after `vcluster platform add cluster`.
const VCLUSTER_CLI_CONTAINER: &str = "manager";
/// Label of the workload with the last version that the agent set. Unlike an annotation, it survives `kubectl rollout
/// undo`, so the agent never repeats an upgrade that an administrator or a GitOps tool has reverted.
const LABEL_UPGRADED_TO: &str = "hanse.dev/upgraded-to";
/// Time limit of one attempt, and the interval between attempts.
const ATTEMPT_INTERVAL: Duration = Duration::from_secs(10);

/// Reason why the agent cannot upgrade itself. It appears in the cluster's `AgentUpToDate` condition.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum UpgradeError {
    #[error("the agent cannot change its workload: {0}")]
    Api(String),
    #[error("the requested version is not a valid image tag")]
    InvalidTag,
    #[error("the agent's workload has no container named {CONTAINER}; upgrade it with Helm")]
    NoContainer,
    #[error("the agent's image is pinned by a digest; upgrade it with Helm")]
    Pinned,
    #[error("the upgrade was reverted; to repeat it, remove the label {LABEL_UPGRADED_TO} from the agent's workload")]
    Reverted,
}

impl From<kube::Error> for UpgradeError {
    fn from(error: kube::Error) -> Self {
        Self::Api(match error {
            kube::Error::Api(status) => status.message.clone(),
            other => other.to_string(),
        })
    }
}

/// The Deployment or StatefulSet that runs the agent.
#[derive(Debug)]
struct Workload {
    namespace: String,
    resource: ApiResource,
    name: String,
}

impl Workload {
    fn parse(text: &str) -> Result<Self, AgentError> {
        let (namespace, resource, name) = match text.split('/').collect::<Vec<_>>()[..] {
            [namespace, "deployments", name] => (namespace, ApiResource::erase::<Deployment>(&()), name),
            [namespace, "statefulsets", name] => (namespace, ApiResource::erase::<StatefulSet>(&()), name),
            _ => {
                return Err(AgentError::Malformed {
                    what: WORKLOAD_VARIABLE,
                    reason: "use NAMESPACE/deployments/NAME or NAMESPACE/statefulsets/NAME".to_owned(),
                });
            }
        };
        Ok(Self {
            namespace: namespace.to_owned(),
            resource,
            name: name.to_owned(),
        })
    }

    async fn upgrade(&self, client: &Client, version: &str) -> Result<(), UpgradeError> {
        let api: Api<DynamicObject> = Api::namespaced_with(client.clone(), &self.namespace, &self.resource);
        if let Some(patch) = plan(&api.get(&self.name).await?, version)? {
            tracing::info!(version, workload = self.name, "upgrading the agent");
            let params = PatchParams {
                field_manager: Some("hanse-agent".to_owned()),
                ..PatchParams::default()
            };
            api.patch(&self.name, &params, &Patch::Strategic(patch)).await?;
        }
        Ok(())
    }
}

/// The requested upgrade of this agent, and its outcome.
#[derive(Debug)]
pub struct SelfUpgrade {
    workload: Option<Workload>,
    running: String,
    requested: watch::Sender<String>,
    error: watch::Sender<String>,
}

impl SelfUpgrade {
    /// Reads the agent's workload from the environment. `running` is the version of this process.
    pub(crate) fn from_env(running: &str) -> Result<Self, AgentError> {
        let workload = std::env::var(WORKLOAD_VARIABLE).ok();
        Ok(Self {
            workload: workload.as_deref().map(Workload::parse).transpose()?,
            running: running.to_owned(),
            requested: watch::Sender::default(),
            error: watch::Sender::default(),
        })
    }

    /// Returns true if the agent accepts requests to upgrade.
    pub(crate) const fn is_enabled(&self) -> bool {
        self.workload.is_some()
    }

    /// Returns the error of the last attempt, or an empty string.
    pub(crate) fn error(&self) -> String {
        self.error.borrow().clone()
    }

    /// Sets the version to upgrade to. An empty string withdraws the request.
    pub(crate) fn request(&self, version: &str) {
        self.requested.send_replace(version.to_owned());
    }

    /// Carries out the request periodically, until Kubernetes replaces this process.
    pub(crate) async fn run(&self, client: Client, clock: &dyn Clock) -> Infallible {
        let Some(workload) = &self.workload else {
            return std::future::pending().await;
        };
        loop {
            let version = self.requested.borrow().clone();
            let outcome = if Skew::of(&self.running, &version).is_older() {
                let attempt = timeout(clock, ATTEMPT_INTERVAL, workload.upgrade(&client, &version)).await;
                attempt.unwrap_or_else(|elapsed| Err(UpgradeError::Api(elapsed.to_string())))
            } else {
                Ok(())
            };
            let error = outcome.err().map(|error| error.to_string()).unwrap_or_default();
            if self.error.send_replace(error.clone()) != error && !error.is_empty() {
                tracing::warn!(version, error, "cannot upgrade the agent");
            }
            clock.sleep(ATTEMPT_INTERVAL).await;
        }
    }
}

/// The part of a pod's spec that an upgrade reads.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PodSpec {
    containers: Vec<Container>,
    init_containers: Option<Vec<Container>>,
}

#[derive(Deserialize)]
struct Container {
    name: String,
    image: Option<String>,
}

/// Returns the strategic merge patch that upgrades `workload` to `version`, or `None` if it needs none.
fn plan(workload: &DynamicObject, version: &str) -> Result<Option<Value>, UpgradeError> {
    let is_valid_tag = version
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-'));
    if !is_valid_tag {
        return Err(UpgradeError::InvalidTag);
    }

    let pod = PodSpec::deserialize(&workload.data["spec"]["template"]["spec"]).unwrap_or_default();
    let named = |name: &str| pod.containers.iter().find(|container| container.name == name);
    let own = named(CONTAINER).or_else(|| named(VCLUSTER_CLI_CONTAINER));
    let image = own
        .and_then(|own| own.image.as_deref())
        .ok_or(UpgradeError::NoContainer)?;
    if image.contains('@') {
        return Err(UpgradeError::Pinned);
    }

    // A colon before a slash belongs to the port of the image registry.
    let (repository, tag) = image
        .rsplit_once(':')
        .filter(|(_, tag)| !tag.contains('/'))
        .unwrap_or((image, ""));
    if matches!(Skew::of(tag, version), Skew::Current | Skew::TooNew) {
        return Ok(None);
    }
    let last_upgrade = workload.labels().get(LABEL_UPGRADED_TO);
    if last_upgrade.is_some_and(|last| last == version) {
        return Err(UpgradeError::Reverted);
    }

    let upgraded = |list: &[Container]| -> Vec<Value> {
        let same_image = list.iter().filter(|it| it.image.as_deref() == Some(image));
        same_image
            .map(|container| json!({ "name": container.name, "image": format!("{repository}:{version}") }))
            .collect()
    };
    let init_containers = upgraded(pod.init_containers.as_deref().unwrap_or_default());
    let pod = json!({ "containers": upgraded(&pod.containers), "initContainers": init_containers });
    Ok(Some(json!({
        "metadata": { "resourceVersion": workload.resource_version(), "labels": { LABEL_UPGRADED_TO: version } },
        "spec": { "template": { "spec": pod } },
    })))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn workload(image: &str) -> DynamicObject {
        let containers = json!([{ "name": "proxy", "image": "proxy:1" }, { "name": "agent", "image": image }]);
        let object = DynamicObject::new("agent", &ApiResource::erase::<Deployment>(&()));
        object.data(json!({ "spec": { "template": { "spec": { "containers": containers } } } }))
    }

    #[test]
    fn only_the_tag_changes_and_only_to_a_later_version() {
        for (image, version, expected) in [
            ("host:5000/hanse:1.1.0", "1.2.0", Ok(Some("host:5000/hanse:1.2.0"))),
            ("host:5000/hanse", "1.2.0", Ok(Some("host:5000/hanse:1.2.0"))),
            ("hanse:1.2.0", "1.2.0", Ok(None)),
            ("hanse:1.3.0", "1.2.0", Ok(None)),
            ("hanse:1.1.0@sha256:00", "1.2.0", Err(UpgradeError::Pinned)),
            ("hanse:1.1.0", "1.2.0-x@sha256:00", Err(UpgradeError::InvalidTag)),
            ("hanse:1.1.0", "1.2.0-x/other", Err(UpgradeError::InvalidTag)),
        ] {
            let containers = |patch: Value| patch["spec"]["template"]["spec"]["containers"].clone();
            let expected = expected.map(|new| new.map(|new| json!([{ "name": "agent", "image": new }])));
            assert_eq!(
                plan(&workload(image), version).map(|patch| patch.map(containers)),
                expected,
                "{image}"
            );
        }
    }

    #[test]
    fn reverted_upgrade_is_not_repeated() {
        let mut workload = workload("hanse:1.1.0");
        workload.labels_mut().insert(LABEL_UPGRADED_TO.into(), "1.2.0".into());
        assert_eq!(plan(&workload, "1.2.0"), Err(UpgradeError::Reverted));
        assert!(plan(&workload, "1.2.1").unwrap().is_some());
    }
}
