//! The end of an attempt to run a script: revokes its role, and reads its outcome and its log.
//!
//! The requests have the identity of the attempt, like those of helm. The destination controls the responses.

use crate::helm::Destination;
use hanse_api::apps::app_instance::AppResult;
use hanse_api::apps::script::{ScriptRun, log_tail};
use hanse_api::name::check_subdomain;
use hanse_base::BoxError;
use hanse_base::clock::{Clock, timeout};
use hanse_tunnel::empty_body;
use http::{Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Limited};
use k8s_openapi::api::core::v1::Pod;
use serde::Deserialize;
use std::time::Duration;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response in bytes.
const MAX_RESPONSE_BYTES: usize = 1 << 20;
/// Number of lines that are requested from the end of the log.
const LOG_LINES: usize = 100;

#[derive(Deserialize)]
struct Pods {
    items: Vec<Pod>,
}

/// An attempt whose helm has ended.
pub(super) struct Attempt<'a> {
    pub(super) run: &'a ScriptRun,
    pub(super) destination: &'a Destination,
    pub(super) clock: &'a dyn Clock,
}

impl Attempt<'_> {
    /// Returns the `result` of helm, completed with the script's log and with the reason why it has failed.
    pub(super) async fn finish(&self, mut result: AppResult) -> AppResult {
        if let Err(error) = self.revoke().await
            && result.is_success()
        {
            let message = format!("the script has ended, but its role binding cannot be deleted: {error}");
            result = AppResult::failure("DeployFailed", message);
        }

        let pod = match self.pod().await {
            Ok(Some(pod)) => pod,
            Ok(None) => return result,
            Err(error) => {
                result.log = format!("the script's pod cannot be read: {error}");
                return result;
            }
        };
        if let Some(message) = problem(&pod).filter(|_| !result.is_success()) {
            result = AppResult::failure("ScriptFailed", message);
        }

        let log = self.log(&pod).await;
        result.log = log.unwrap_or_else(|error| format!("the script's log cannot be read: {error}"));
        result
    }

    /// Deletes the role binding. Other users of the namespace could otherwise go on using its ServiceAccount.
    pub(super) async fn revoke(&self) -> Result<(), BoxError> {
        self.send(Method::DELETE, &self.run.binding_path()).await.map(drop)
    }

    /// Deletes the Job if the script is still running. It is a hook, which helm does not uninstall.
    pub(super) async fn stop(&self) -> Result<(), BoxError> {
        let phase = self.pod().await?.and_then(|pod| pod.status?.phase);
        if phase.as_deref() != Some("Running") {
            return Ok(());
        }

        let jobs = format!("/apis/batch/v1/namespaces/{}/jobs", self.run.namespace);
        let path = format!("{jobs}/{}?propagationPolicy=Background", self.run.job_name());
        self.send(Method::DELETE, &path).await.map(drop)
    }

    async fn pod(&self) -> Result<Option<Pod>, BoxError> {
        let path = format!("{}?limit=1&labelSelector={}", self.pods_path(), self.run.pod_selector());
        let Some(body) = self.send(Method::GET, &path).await? else {
            return Ok(None);
        };

        let pods: Pods = serde_json::from_slice(&body).map_err(|_| "the response is not understood")?;
        Ok(pods.items.into_iter().next())
    }

    async fn log(&self, pod: &Pod) -> Result<String, BoxError> {
        let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
        if matches!(phase, None | Some("Pending")) {
            return Ok(String::new());
        }

        let name = pod.metadata.name.as_deref().unwrap_or_default();
        check_subdomain(name).map_err(|_| "the name of its pod is not valid")?;

        let query = format!("container=script&tailLines={LOG_LINES}&limitBytes={MAX_RESPONSE_BYTES}");
        let path = format!("{}/{name}/log?{query}", self.pods_path());
        let body = self.send(Method::GET, &path).await?.unwrap_or_default();
        Ok(log_tail(&String::from_utf8_lossy(&body)))
    }

    fn pods_path(&self) -> String {
        format!("/api/v1/namespaces/{}/pods", self.run.namespace)
    }

    /// Returns the body of the response, or `None` if nothing is at `path`.
    async fn send(&self, method: Method, path: &str) -> Result<Option<Vec<u8>>, BoxError> {
        let request = Request::builder().method(method).uri(path).body(empty_body())?;
        timeout(self.clock, REQUEST_TIMEOUT, Box::pin(self.exchange(request))).await?
    }

    async fn exchange(&self, request: Request<hanse_tunnel::Body>) -> Result<Option<Vec<u8>>, BoxError> {
        let response = self.destination.send(request).await.map_err(|status| status.message)?;
        match response.status() {
            StatusCode::NOT_FOUND => return Ok(None),
            status if !status.is_success() => return Err(format!("the API server returned {status}").into()),
            _ => {}
        }

        let body = Limited::new(response.into_body(), MAX_RESPONSE_BYTES).collect().await?;
        Ok(Some(body.to_bytes().to_vec()))
    }
}

/// Returns the reason why the script in `pod` has not succeeded, with a remedy.
fn problem(pod: &Pod) -> Option<String> {
    let status = pod.status.as_ref()?;
    let mut containers = status.container_statuses.iter().flatten();
    let container = containers.find(|container| container.name == "script");
    let Some(state) = container.and_then(|container| container.state.as_ref()) else {
        return Some("the script's pod has not started; it needs capacity on a node that is not simulated".to_owned());
    };

    if let Some(waiting) = &state.waiting {
        let reason = waiting.reason.as_deref().unwrap_or("Waiting");
        return Some(format!(
            "the script's container has not started ({reason}); check config.bash.image and the events of its pod"
        ));
    }
    match state.terminated.as_ref().map(|terminated| terminated.exit_code) {
        Some(0) => None,
        Some(code) => Some(format!(
            "the script exited with status {code}; `hanse app get` shows the end of its log"
        )),
        None => Some("the script has not ended in time; read its log, or raise the app's timeout".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn failure_names_the_state_of_the_container() {
        for (state, expected) in [
            (json!(null), Some("not simulated")),
            (json!({ "waiting": { "reason": "ErrImagePull" } }), Some("ErrImagePull")),
            (json!({ "running": {} }), Some("timeout")),
            (json!({ "terminated": { "exitCode": 3 } }), Some("status 3")),
            (json!({ "terminated": { "exitCode": 0 } }), None),
        ] {
            let container = json!({
                "name": "script", "image": "a", "imageID": "", "ready": false, "restartCount": 0, "state": state,
            });
            let pod = serde_json::from_value(json!({ "status": { "containerStatuses": [container] } })).unwrap();

            let message = problem(&pod);
            assert_eq!(message.is_some(), expected.is_some(), "{state}");
            assert!(message.unwrap_or_default().contains(expected.unwrap_or_default()));
        }
    }
}
