//! Runs the Jobs that validate nodes, and notes the progress of each in an annotation of its node.

use crate::observed::node::VALIDATION_ANNOTATION;
use crate::observed::pod::ADDON_LABEL;
use crate::observed::wire::{Condition, Object};
use crate::session::{Session, ignore_race};
use hanse_api::json::merge;
use hanse_api::nodes::health::{ValidationReport, ValidationRequest, ValidationState};
use hanse_api::nodes::intent::NodesIntent;
use hanse_api::nodes::pool::MAX_NODES;
use hanse_k8s::{ApiClient, ApiError, Resource, Selection};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

const JOBS: &str = "/apis/batch/v1/namespaces/kube-system/jobs";
const PODS: &str = "/api/v1/namespaces/kube-system/pods";
/// Label of a Job and its pod. Its value is the name of the node.
const LABEL: &str = "hanse.dev/validates";
/// Pause after a pass, and its increase per Job.
const PASS_PAUSE: Duration = Duration::from_secs(2);
const PAUSE_PER_JOB: Duration = Duration::from_millis(30);
/// Number of characters that are kept from the end of a message.
const MAX_MESSAGE_CHARS: usize = 160;

/// The fields that are read of the status of a Job or a pod.
#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Status {
    conditions: Vec<Condition>,
    ready: u32,
    reason: String,
    message: String,
    init_container_statuses: Vec<Container>,
    container_statuses: Vec<Container>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Container {
    state: BTreeMap<String, Exit>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Exit {
    exit_code: i32,
    message: String,
}

/// Runs the validations of each intent until the future is dropped. It sends no requests while there are none.
pub(crate) async fn run(session: &Session) {
    let mut intents = session.intent.subscribe();
    let mut jobs = 1;
    loop {
        let is_due = |intent: &NodesIntent| jobs > 0 || intent.nodes.iter().any(|node| node.validation.is_some());
        let due = intents.wait_for(|intent| intent.as_deref().is_some_and(is_due));
        let Some(intent) = due.await.ok().and_then(|intent| intent.clone()) else {
            return;
        };
        jobs = pass(session, &intent).await.unwrap_or_else(|error| {
            tracing::warn!(tenant = session.tenant, %error, "failed to validate private nodes");
            MAX_NODES / 2
        });
        session
            .clock
            .sleep(PASS_PAUSE + PAUSE_PER_JOB * u32::try_from(jobs).unwrap_or(0))
            .await;
    }
}

/// Creates the missing Jobs, and deletes those that are no longer needed. Returns the number of both kinds.
async fn pass(session: &Session, intent: &NodesIntent) -> Result<usize, ApiError> {
    let api = &session.api;
    let mut jobs = list_jobs(api).await?;

    let mut count = 0;
    for node in &intent.nodes {
        let Some(request) = &node.validation else { continue };
        count += 1;

        let noted = session
            .nodes
            .borrow()
            .entries()
            .get(&node.name)
            .and_then(|node| node.validation.clone());
        let job = request.job.clone();
        let existing = jobs.remove(&job);
        let state = existing.as_ref().map(|existing| existing.state);
        let uid = existing.map(|existing| existing.uid).unwrap_or_default();
        let message = match state {
            Some(state) if noted.as_ref().is_some_and(|old| old.job == job && old.state == state) => continue,
            Some(ValidationState::Failed) => {
                let Some(cause) = failure(api, &uid).await? else {
                    // The next pass creates it again.
                    ignore_race(api.delete(&format!("{JOBS}/{job}"), &uid).await)?;
                    continue;
                };
                cause
            }
            Some(_) => String::new(),
            None => {
                let path = format!("{JOBS}?fieldValidation=Strict");
                match ignore_race(api.create(&path, &manifest(&node.name, request)).await) {
                    Ok(()) => String::new(),
                    Err(error) => tail(&error.to_string()),
                }
            }
        };

        let report = ValidationReport {
            job,
            state: state.unwrap_or_default(),
            message,
        };
        let path = Resource::core("nodes", false).path("", &node.name);
        let patch = json!({ "metadata": { "annotations": { VALIDATION_ANNOTATION: json!(report).to_string() } } });
        ignore_race(api.merge(&path, &patch).await)?;
    }

    for (name, job) in &jobs {
        ignore_race(api.delete(&format!("{JOBS}/{name}"), &job.uid).await)?;
    }
    Ok(count + jobs.len())
}

/// An existing Job that validates a node.
struct Job {
    uid: String,
    state: ValidationState,
}

/// Returns the Jobs by name.
async fn list_jobs(api: &ApiClient) -> Result<BTreeMap<String, Job>, ApiError> {
    let mut jobs = BTreeMap::new();
    let keep = |object: Object<IgnoredAny, Status>| {
        let job = Job {
            uid: object.metadata.uid,
            state: state(&object.status),
        };
        jobs.insert(object.metadata.name, job);
        if jobs.len() < 2 * MAX_NODES {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    };
    api.for_each(&Selection::at(JOBS).labels(LABEL), keep).await?;
    Ok(jobs)
}

fn state(job: &Status) -> ValidationState {
    let mut met = job.conditions.iter().filter(|condition| condition.status == "True");
    let end = met.find_map(|condition| match condition.kind.as_str() {
        "Complete" => Some(ValidationState::Passed),
        "Failed" => Some(ValidationState::Failed),
        _ => None,
    });
    end.or((job.ready > 0).then_some(ValidationState::Running))
        .unwrap_or_default()
}

fn tail(text: &str) -> String {
    let text = text.trim().replace(char::is_control, " ");
    text.chars()
        .skip(text.chars().count().saturating_sub(MAX_MESSAGE_CHARS))
        .collect()
}

/// Returns true if the kubelet has rejected a pod for a lack of resources, and not for an error of a device plugin.
///
/// After a reboot, a Node advertises its former GPUs until the kubelet reports that their plugin is still missing.
fn was_too_early(pod: &Status) -> bool {
    pod.reason.starts_with("OutOf") || (pod.reason == "UnexpectedAdmissionError" && !pod.message.contains("rpc error"))
}

/// Returns why the pod of a Job has failed, or `None` if it must be repeated. Its log is lost with the machine.
async fn failure(api: &ApiClient, job_uid: &str) -> Result<Option<String>, ApiError> {
    let mut cause = Some("its pod is gone".to_owned());
    let read = |Object { status, .. }: Object<IgnoredAny, Status>| {
        let containers = status.init_container_statuses.iter().chain(&status.container_statuses);
        let mut exits = containers.flat_map(|container| container.state.values());
        cause = match exits.find(|exit| exit.exit_code != 0) {
            _ if was_too_early(&status) => None,
            Some(exit) => Some(format!("{} (exit code {})", tail(&exit.message), exit.exit_code)),
            None => Some(tail(&status.message)),
        };
        ControlFlow::Break(())
    };
    let selection = Selection::at(PODS).labels(&format!("batch.kubernetes.io/controller-uid={job_uid}"));
    api.for_each(&selection, read).await?;
    Ok(cause.map(|cause| cause.trim().to_owned()))
}

fn manifest(node: &str, request: &ValidationRequest) -> Value {
    // Unlike `nodeName`, this lets the scheduler wait for free GPUs, and allocate resource claims.
    let term = json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [node] }] });
    let affinity = json!({ "requiredDuringSchedulingIgnoredDuringExecution": { "nodeSelectorTerms": [term] } });
    let pod = json!({
        // The pod of an add-on neither adds a node nor keeps one.
        "metadata": { "labels": { ADDON_LABEL: "validation", LABEL: node } },
        "spec": {
            "restartPolicy": "Never",
            "affinity": { "nodeAffinity": affinity },
            "tolerations": [{ "operator": "Exists" }],
        },
    });

    let mut template = request.template.clone();
    merge(&mut template, &pod);
    if let Some(container) = template.pointer_mut("/spec/containers/0") {
        let resources = json!({ "limits": request.resources, "requests": request.resources });
        merge(
            container,
            &json!({ "resources": resources, "terminationMessagePolicy": "FallbackToLogsOnError" }),
        );
    }

    // An eviction or a preemption says nothing about the machine.
    let retry = json!({ "action": "Ignore", "onPodConditions": [{ "type": "DisruptionTarget", "status": "True" }] });
    json!({
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": { "name": request.job, "labels": { LABEL: node } },
        "spec": { "backoffLimit": 0, "podFailurePolicy": { "rules": [retry] }, "template": template },
    })
}
