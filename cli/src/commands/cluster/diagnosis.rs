//! Explains why an agent is not running, from its Kubernetes objects and its log.

use crate::objects::text;
use serde_json::Value;

/// The Kubernetes objects of one agent.
pub(super) struct Workload {
    pub(super) deployment: Option<Value>,
    pub(super) pods: Vec<Value>,
    pub(super) claims: Vec<Value>,
    /// All events of the namespace.
    pub(super) events: Vec<Value>,
}

impl Workload {
    /// Returns the newest pod that is not being deleted. Evicted pods remain beside their replacement.
    pub(super) fn pod(&self) -> Option<&Value> {
        let pods = self
            .pods
            .iter()
            .filter(|pod| pod["metadata"]["deletionTimestamp"].is_null());
        pods.max_by_key(|pod| text(pod, "/metadata/creationTimestamp"))
    }

    /// Returns what the agent waits for, or `None` if it is running with its latest configuration.
    pub(super) fn problem(&self) -> Option<String> {
        let Some(deployment) = &self.deployment else {
            return Some("the agent is not installed; run `hanse cluster connect`".to_owned());
        };
        if deployment["spec"]["replicas"] == 0 {
            return Some("the agent's Deployment is scaled to zero".to_owned());
        }
        let status = &deployment["status"];
        let is_current =
            status["observedGeneration"] == deployment["metadata"]["generation"] && status["updatedReplicas"] == 1;
        if is_current && status["availableReplicas"] == 1 {
            return None;
        }
        let problem = condition(deployment, "ReplicaFailure", "True")
            .map(describe)
            .or_else(|| self.claim_problem())
            .or_else(|| self.pod_problem(self.pod().filter(|_| is_current)?));
        Some(problem.unwrap_or_else(|| "the pod is starting".to_owned()))
    }

    fn claim_problem(&self) -> Option<String> {
        let claim = self.claims.iter().find(|claim| claim["status"]["phase"] == "Pending")?;
        let event = self.last_failure(claim)?;
        Some(format!(
            "{event}; choose a StorageClass with the value persistence.storageClass"
        ))
    }

    fn pod_problem(&self, pod: &Value) -> Option<String> {
        if let Some(unscheduled) = condition(pod, "PodScheduled", "False") {
            return Some(describe(unscheduled));
        }
        let container = &pod["status"]["containerStatuses"][0];
        let waiting = &container["state"]["waiting"];
        let reason = text(waiting, "/reason");
        if reason.contains("Image") {
            return Some(format!(
                "{}; check --image and the value imagePullSecrets",
                describe(waiting)
            ));
        }
        if !matches!(reason, "" | "ContainerCreating" | "CrashLoopBackOff") {
            return Some(describe(waiting));
        }
        let Some(exit) = container["state"]
            .get("terminated")
            .or(container["lastState"].get("terminated"))
        else {
            return self.last_failure(pod).filter(|_| !waiting.is_null());
        };
        let logged = log_problem(text(exit, "/message")).filter(|_| exit["reason"] == "Error");
        let cause = logged.unwrap_or_else(|| describe(exit));
        Some(format!("the agent exited with code {}: {cause}", exit["exitCode"]))
    }

    /// Returns the latest event that reports a failure of `object`. `FailedBinding` is not of the type `Warning`.
    fn last_failure(&self, object: &Value) -> Option<String> {
        self.events
            .iter()
            .filter(|event| event["involvedObject"]["uid"] == object["metadata"]["uid"])
            .filter(|event| text(event, "/reason").contains("Failed") && event["reason"] != "FailedScheduling")
            .max_by_key(|event| text(event, "/lastTimestamp"))
            .map(describe)
    }
}

/// Returns the condition of type `kind`, if it has this `status`.
pub(super) fn condition<'a>(object: &'a Value, kind: &str, status: &str) -> Option<&'a Value> {
    let mut conditions = object["status"]["conditions"].as_array()?.iter();
    conditions.find(|condition| condition["type"] == kind && condition["status"] == status)
}

/// Formats the reason and the last line of the message of a condition, an event or a container state.
pub(super) fn describe(state: &Value) -> String {
    let reason = text(state, "/reason");
    let message = text(state, "/message").trim().lines().next_back();
    message.map_or_else(|| reason.to_owned(), |message| format!("{reason}: {message}"))
}

/// Returns the error with which the agent exited, or else the last warning in its log.
pub(super) fn log_problem(log: &str) -> Option<String> {
    let lines: Vec<&str> = log.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    if let Some(start) = lines.iter().rposition(|line| line.starts_with("error: ")) {
        return Some(lines[start..].join("; ").trim_start_matches("error: ").to_owned());
    }
    let mut entries = lines.iter().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    let entry = entries.rfind(|entry| matches!(text(entry, "/level"), "WARN" | "ERROR"))?;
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
    use serde_json::json;

    fn workload(pod_status: Value) -> Workload {
        Workload {
            deployment: Some(json!({ "status": { "updatedReplicas": 1 } })),
            pods: vec![json!({ "metadata": { "uid": "pod" }, "status": pod_status })],
            claims: Vec::new(),
            events: vec![
                json!({ "involvedObject": { "uid": "pod" }, "reason": "FailedMount" }),
                json!({ "involvedObject": { "uid": "claim" }, "reason": "FailedBinding" }),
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
    fn unbound_claim_and_outdated_pod_are_problems() {
        let mut workload = workload(json!({}));
        workload.claims = vec![json!({ "metadata": { "uid": "claim" }, "status": { "phase": "Pending" } })];
        assert!(workload.problem().unwrap().starts_with("FailedBinding"));
        for generation in [1, 2] {
            let status = json!({ "observedGeneration": 1, "updatedReplicas": 1, "availableReplicas": 1 });
            workload.deployment = Some(json!({ "metadata": { "generation": generation }, "status": status }));
            assert_eq!(workload.problem().is_none(), generation == 1);
        }
    }
}
