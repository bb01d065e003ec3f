//! Turns an object of the past into one that can be created now, by removing what the cluster had assigned to it.
//!
//! A function that returns `None` has found a malformed object.

use super::object::{Format, Metadata, Object, is_true, text};
use hanse_api::tenants::completion;
use hanse_api::tenants::protobuf::{METADATA, RawMessage, SPEC, STATUS, encode, encode_bool};
use serde_json::Value;

/// Prefixes of the annotations in which controllers record their own state.
const ASSIGNED_ANNOTATIONS: [&str; 6] = [
    "deployment.kubernetes.io/revision",
    "deprecated.daemonset.template.generation",
    "kubernetes.io/service-account.uid",
    "pv.kubernetes.io/",
    "volume.beta.kubernetes.io/storage-provisioner",
    "volume.kubernetes.io/",
];
/// Labels by which a Job selects its pods. They have its UID.
const JOB_UID_LABELS: [&str; 2] = ["batch.kubernetes.io/controller-uid", "controller-uid"];
/// Conditions of a Job whose result is decided.
const JOB_ENDS: [&str; 4] = ["Complete", "Failed", "FailureTarget", "SuccessCriteriaMet"];

/// Note for work that may have finished after the restored time.
const RUNS_AGAIN: &str = "it had not finished, so it runs again";

// Field numbers from the `generated.proto` files of k8s.io/api.
const JOB_SELECTOR: u32 = 4;
const JOB_MANUAL_SELECTOR: u32 = 5;
const JOB_TEMPLATE: u32 = 6;
const JOB_SUSPEND: u32 = 10;
const JOB_CONDITIONS: u32 = 1;
const CONDITION_TYPE: u32 = 1;
const CONDITION_STATUS: u32 = 2;
const POD_RESTART_POLICY: u32 = 3;
const POD_NODE_NAME: u32 = 10;
const POD_EPHEMERAL_CONTAINERS: u32 = 34;
const POD_PHASE: u32 = 1;
const SERVICE_PORTS: u32 = 1;
const SERVICE_SELECTOR: u32 = 2;
const SERVICE_CLUSTER_IP: u32 = 3;
const SERVICE_HEALTH_CHECK_NODE_PORT: u32 = 12;
const SERVICE_CLUSTER_IPS: u32 = 18;
const PORT_NODE_PORT: u32 = 5;
const CLAIM_VOLUME_NAME: u32 = 3;
const CLAIM_DATA_SOURCE: u32 = 7;
const CLAIM_DATA_SOURCE_REF: u32 = 8;
const SECRET_TYPE: u32 = 3;

/// An object to send, and what its user should know about it.
pub(super) struct Manifest {
    pub(super) object: Object,
    pub(super) note: String,
}

impl Manifest {
    fn new(object: Object, note: impl Into<String>) -> Self {
        Self {
            object,
            note: note.into(),
        }
    }
}

/// Returns the forms in which `past` can be written. If the API server finds one invalid, the next is tried.
///
/// They have no owners. They have no finalizers either, which their controllers add again.
pub(super) fn manifests(past: &Object) -> Option<Vec<Manifest>> {
    let mut object = without_identity(past);
    let manifests = match past.group_kind() {
        ("", "Service") => {
            let without_ip = without_cluster_ip(&object)?;
            let without_ports = without_node_ports(&object)?;
            let without_both = without_node_ports(&without_ip)?;
            vec![
                Manifest::new(object, ""),
                Manifest::new(without_ip, "its cluster IP is not the old one"),
                Manifest::new(without_ports, "its node ports are not the old ones"),
                Manifest::new(without_both, "its cluster IP and its node ports are not the old ones"),
            ]
        }
        ("", "Pod") => {
            let assigned = [POD_NODE_NAME, POD_EPHEMERAL_CONTAINERS];
            let pod = edit_spec(&object, |spec| Some(spec.without(&assigned)))?;
            let policy = text(&pod.message()?.child(SPEC)?, POD_RESTART_POLICY);
            let runs_once = matches!(policy.as_str(), "Never" | "OnFailure");
            vec![Manifest::new(pod, if runs_once { RUNS_AGAIN } else { "" })]
        }
        ("batch", "Job") => {
            remove_job_uid(&mut object.metadata);
            let note =
                "it had not finished, and may have since, so it is suspended; set spec.suspend to false to run it";
            vec![Manifest::new(edit_spec(&object, suspended_job)?, note)]
        }
        _ if finite_status(past).is_some() => {
            vec![Manifest::new(object, RUNS_AGAIN)]
        }
        _ => vec![Manifest::new(object, "")],
    };
    Some(manifests)
}

/// Returns true if `current` has what the user had set in `past`.
pub(super) fn is_same(past: &Object, current: &Object, has_status: bool) -> bool {
    // No restore has had to change an object that was never deleted.
    if past.metadata.uid == current.metadata.uid {
        return without_identity(past).is_equivalent(&without_identity(current), has_status);
    }

    match (comparable(past), comparable(current)) {
        (Some(past), Some(current)) => past.is_equivalent(&current, has_status),
        _ => false,
    }
}

/// Returns `object` without what a restore may have had to change. A repeated restore then finds no difference.
fn comparable(object: &Object) -> Option<Object> {
    let object = without_identity(object);
    if object.group_kind() == ("", "Service") {
        return without_node_ports(&without_cluster_ip(&object)?);
    }
    Some(object)
}

fn without_identity(object: &Object) -> Object {
    let mut annotations = object.metadata.annotations.clone();
    annotations.retain(|name, _| !ASSIGNED_ANNOTATIONS.iter().any(|prefix| name.starts_with(prefix)));

    let mut object = object.clone();
    object.metadata = Metadata {
        name: object.metadata.name,
        namespace: object.metadata.namespace,
        labels: object.metadata.labels,
        annotations,
        ..Metadata::default()
    };
    object
}

fn edit_spec(object: &Object, edit: impl FnOnce(&RawMessage<'_>) -> Option<Vec<u8>>) -> Option<Object> {
    let message = object.message()?;
    let spec = edit(&message.child(SPEC)?)?;
    Some(Object {
        body: message.with(&[(SPEC, &spec)]).into(),
        ..object.clone()
    })
}

fn without_cluster_ip(service: &Object) -> Option<Object> {
    edit_spec(service, |spec| {
        let is_headless = text(spec, SERVICE_CLUSTER_IP) == "None";
        if is_headless {
            return Some(spec.without(&[]));
        }
        Some(spec.without(&[SERVICE_CLUSTER_IP, SERVICE_CLUSTER_IPS]))
    })
}

fn without_node_ports(service: &Object) -> Option<Object> {
    edit_spec(service, |spec| {
        let mut edited = spec.without(&[SERVICE_PORTS, SERVICE_HEALTH_CHECK_NODE_PORT]);
        for port in spec.all(SERVICE_PORTS) {
            let port = RawMessage::parse(port)?.without(&[PORT_NODE_PORT]);
            edited.extend(encode(&[(SERVICE_PORTS, &port)]));
        }
        Some(edited)
    })
}

/// Returns the spec of a suspended Job, for which the API server generates a new selector.
fn suspended_job(spec: &RawMessage<'_>) -> Option<Vec<u8>> {
    let suspend = encode_bool(JOB_SUSPEND, true);
    if is_true(spec, JOB_MANUAL_SELECTOR) {
        return Some([spec.without(&[JOB_SUSPEND]), suspend].concat());
    }

    let template = spec.child(JOB_TEMPLATE)?;
    let mut metadata = Metadata::decode(&template.child(METADATA)?)?;
    remove_job_uid(&mut metadata);
    let template = template.with(&[(METADATA, &metadata.encode())]);

    let others = spec.without(&[JOB_SELECTOR, JOB_TEMPLATE, JOB_SUSPEND]);
    Some([others, encode(&[(JOB_TEMPLATE, &template)]), suspend].concat())
}

fn remove_job_uid(metadata: &mut Metadata) {
    metadata
        .labels
        .retain(|name, _| !JOB_UID_LABELS.contains(&name.as_str()));
}

/// Returns the status of a custom resource that runs to completion, or `None` for any other object.
pub(super) fn finite_status(object: &Object) -> Option<Value> {
    let document = Value::Object(object.document()?);
    completion::runs_to_completion(object.group(), &object.kind, &document).then(|| document["status"].clone())
}

/// Returns true if creating `object` again would repeat work that had ended.
pub(super) fn has_finished(object: &Object) -> bool {
    if object.format == Format::Json {
        return finite_status(object).is_some_and(|status| completion::has_finished(&status));
    }

    let Some(status) = object.message().and_then(|message| message.child(STATUS)) else {
        return false;
    };
    match object.group_kind() {
        ("", "Pod") => matches!(text(&status, POD_PHASE).as_str(), "Succeeded" | "Failed"),
        ("batch", "Job") => {
            let mut conditions = status.all(JOB_CONDITIONS).filter_map(RawMessage::parse);
            conditions.any(|condition| {
                let is_end = JOB_ENDS.contains(&text(&condition, CONDITION_TYPE).as_str());
                is_end && text(&condition, CONDITION_STATUS) == "True"
            })
        }
        _ => false,
    }
}

/// Returns true if `object` is a Service for which a controller keeps the Endpoints.
pub(super) fn selects_pods(object: &Object) -> bool {
    let spec = object.message().and_then(|message| message.child(SPEC));
    object.group_kind() == ("", "Service") && spec.is_some_and(|spec| spec.get(SERVICE_SELECTOR).is_some())
}

/// Returns true if `secret` is filled by the token controller.
pub(super) fn is_token(secret: &Object) -> bool {
    let message = secret.message();
    message.is_some_and(|message| text(&message, SECRET_TYPE) == "kubernetes.io/service-account-token")
}

/// Returns the name of the PersistentVolume to which `object` was bound, if it is a volume claim that had one.
pub(super) fn volume_name(object: &Object) -> Option<String> {
    if object.group_kind() != ("", "PersistentVolumeClaim") {
        return None;
    }
    let name = text(&object.message()?.child(SPEC)?, CLAIM_VOLUME_NAME);
    (!name.is_empty()).then_some(name)
}

/// Returns a claim that gets a new volume. It has no data source, because it would wait forever for one that is gone.
pub(super) fn without_volume(claim: &Object) -> Option<Object> {
    let binding = [CLAIM_VOLUME_NAME, CLAIM_DATA_SOURCE, CLAIM_DATA_SOURCE_REF];
    edit_spec(claim, |spec| Some(spec.without(&binding)))
}
