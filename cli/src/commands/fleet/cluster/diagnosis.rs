//! Explains why an agent is not running, from its Kubernetes objects and its log.

use hanse_api::ObjectMeta;
use hanse_api::meta::Object;
use k8s_openapi::api::apps::v1::{DeploymentSpec, DeploymentStatus};
use k8s_openapi::api::core::v1::{Event, PodSpec, PodStatus};
use serde_json::Value;

type Pod = Object<PodSpec, PodStatus>;

/// The Kubernetes objects of one agent.
pub(super) struct Workload {
    pub(super) deployment: Option<Box<Object<DeploymentSpec, DeploymentStatus>>>,
    pub(super) pods: Vec<Pod>,
    /// All events of the namespace.
    pub(super) events: Vec<Event>,
}

impl Workload {
    /// Returns the newest pod that is not being deleted, and of those created together, one that does not run. Evicted
    /// pods remain beside their replacement.
    pub(super) fn pod(&self) -> Option<&Pod> {
        let pods = self.pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        pods.max_by_key(|pod| (pod.metadata.creation_timestamp, !is_running(pod)))
    }

    /// Returns what the agent waits for, or `None` if it is running with its latest configuration.
    pub(super) fn problem(&self) -> Option<String> {
        let Some(deployment) = &self.deployment else {
            return Some("the agent is not installed; run `hanse cluster add`".to_owned());
        };
        if deployment.spec.replicas == Some(0) {
            return Some("the agent's Deployment is scaled to zero".to_owned());
        }

        let status = &deployment.status;
        let is_current = status.observed_generation.unwrap_or(0) == deployment.metadata.generation
            && status.updated_replicas > Some(0);
        // During a rolling update, the available pods may be old ones.
        let wanted = deployment.spec.replicas;
        let is_rolled_out =
            status.replicas == wanted && status.updated_replicas == wanted && status.available_replicas == wanted;
        if is_current && is_rolled_out {
            return None;
        }

        let mut conditions = status.conditions.iter().flatten();
        if let Some(failure) = conditions.find(|c| c.type_ == "ReplicaFailure" && c.status == "True") {
            return Some(describe(or_empty(&failure.reason), or_empty(&failure.message)));
        }

        if is_current
            && let Some(pod) = self.pod()
            && let Some(problem) = self.pod_problem(pod)
        {
            return Some(problem);
        }
        Some("the pod is starting".to_owned())
    }

    fn pod_problem(&self, pod: &Pod) -> Option<String> {
        let mut all = pod.status.conditions.iter().flatten();
        if let Some(c) = all.find(|c| c.type_ == "PodScheduled" && c.status == "False") {
            return Some(describe(or_empty(&c.reason), or_empty(&c.message)));
        }

        let container = pod.status.container_statuses.as_ref()?.first()?;
        let waiting = container.state.as_ref().and_then(|state| state.waiting.as_ref());
        let reason = waiting.map_or("", |waiting| or_empty(&waiting.reason));
        let message = waiting.map_or("", |waiting| or_empty(&waiting.message));
        if reason.contains("Image") {
            return Some(describe(reason, message) + "; check --image and the value imagePullSecrets");
        }
        if !matches!(reason, "" | "ContainerCreating" | "CrashLoopBackOff") {
            return Some(describe(reason, message));
        }

        let mut states = container.state.iter().chain(&container.last_state);
        let Some(exit) = states.find_map(|state| state.terminated.as_ref()) else {
            return waiting.and(self.last_failure(&pod.metadata));
        };

        let reason = or_empty(&exit.reason);
        let message = or_empty(&exit.message);
        let logged = log_problem(message).filter(|_| reason == "Error");
        let cause = logged.unwrap_or_else(|| describe(reason, message));
        Some(format!("the agent exited with code {}: {cause}", exit.exit_code))
    }

    /// Returns the latest event that reports a failure of `object`.
    fn last_failure(&self, object: &ObjectMeta) -> Option<String> {
        let is_failure = |reason: &str| reason.contains("Failed") && reason != "FailedScheduling";
        self.events
            .iter()
            .filter(|event| or_empty(&event.involved_object.uid) == object.uid && is_failure(or_empty(&event.reason)))
            .max_by_key(|event| &event.last_timestamp)
            .map(|event| describe(or_empty(&event.reason), or_empty(&event.message)))
    }
}

/// Returns true if the agent's container runs, whether or not it is ready.
pub(super) fn is_running(pod: &Pod) -> bool {
    let container = pod.status.container_statuses.iter().flatten().next();
    container.and_then(|it| it.state.as_ref()?.running.as_ref()).is_some()
}

fn or_empty(text: &Option<String>) -> &str {
    text.as_deref().unwrap_or_default()
}

/// Formats the reason and the last line of the message of a condition, an event or a container state.
pub(super) fn describe(reason: &str, message: &str) -> String {
    let message = message.trim().lines().next_back();
    message.map_or_else(|| reason.to_owned(), |message| format!("{reason}: {message}"))
}

/// Returns the error with which the agent exited, or else the last warning in its log.
pub(super) fn log_problem(log: &str) -> Option<String> {
    let lines: Vec<&str> = log.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    if let Some(start) = lines.iter().rposition(|line| line.starts_with("error: ")) {
        return Some(lines[start..].join("; ").trim_start_matches("error: ").to_owned());
    }

    let mut entries = lines.iter().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let entry = entries.rfind(|entry| matches!(entry["level"].as_str(), Some("WARN" | "ERROR")))?;
    let fields = entry.get("fields").unwrap_or(&entry);
    let parts: Vec<&str> = ["message", "error"]
        .iter()
        .filter_map(|key| fields[key].as_str())
        .collect();
    Some(parts.join(": "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    fn workload(pod_status: Value) -> Workload {
        Workload {
            deployment: Some(decoded(json!({ "status": { "updatedReplicas": 1 } }))),
            pods: vec![decoded(json!({ "metadata": { "uid": "pod" }, "status": pod_status }))],
            events: vec![
                decoded(json!({ "involvedObject": { "uid": "pod" }, "reason": "FailedMount" })),
                decoded(json!({ "involvedObject": { "uid": "claim" }, "reason": "FailedBinding" })),
            ],
        }
    }

    #[test]
    fn problem_names_the_cause_in_the_pod() {
        let waiting = |reason: &str, last: Value| json!({ "containerStatuses": [{ "state": { "waiting": { "reason": reason } }, "lastState": last }] });
        let crashed = |reason: &str, log: &str| {
            let exit = json!({ "terminated": { "exitCode": 6, "reason": reason, "message": log } });
            waiting("CrashLoopBackOff", exit)
        };
        let unscheduled = json!({ "type": "PodScheduled", "status": "False", "reason": "Unschedulable" });
        for (status, expected) in [
            (json!({}), "the pod is starting"),
            (json!({ "conditions": [unscheduled] }), "Unschedulable"),
            (
                waiting("ImagePullBackOff", json!({})),
                "ImagePullBackOff; check --image",
            ),
            (waiting("ContainerCreating", json!({})), "FailedMount"),
            (crashed("OOMKilled", ""), "code 6: OOMKilled"),
            (
                crashed("Error", "step\nerror: refused\n hint: url\n"),
                "6: refused; hint: url",
            ),
            (
                crashed("Error", r#"{"level":"WARN","message":"a","error":"b"}"#),
                "6: a: b",
            ),
        ] {
            let problem = workload(status).problem().unwrap();
            assert!(problem.contains(expected), "{problem}");
        }
    }

    #[test]
    fn unfinished_rollout_is_a_problem() {
        let mut workload = workload(json!({}));
        for (generation, all, available, is_done) in
            [(1, 2, 2, true), (2, 2, 2, false), (1, 3, 2, false), (1, 2, 1, false)]
        {
            let status = json!({ "observedGeneration": 1, "replicas": all, "updatedReplicas": 2, "availableReplicas": available });
            workload.deployment = Some(decoded(
                json!({ "metadata": { "generation": generation }, "spec": { "replicas": 2 }, "status": status }),
            ));
            assert_eq!(workload.problem().is_none(), is_done);
        }
    }
}
