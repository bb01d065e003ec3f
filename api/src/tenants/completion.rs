//! Recognizes the objects in a tenant cluster that run to completion, such as Jobs, and their end. Creating one of them
//! again repeats its work.

use serde_json::Value;

/// Groups and kinds whose objects always run to completion.
const KINDS: [(&str, &str); 17] = [
    ("argoproj.io", "Workflow"),
    ("batch", "Job"),
    ("batch.volcano.sh", "Job"),
    ("certificates.k8s.io", "CertificateSigningRequest"),
    ("jobset.x-k8s.io", "JobSet"),
    ("kubeflow.org", "JAXJob"),
    ("kubeflow.org", "MPIJob"),
    ("kubeflow.org", "PyTorchJob"),
    ("kubeflow.org", "TFJob"),
    ("kubeflow.org", "XGBoostJob"),
    ("ray.io", "RayJob"),
    ("sparkoperator.k8s.io", "SparkApplication"),
    ("tekton.dev", "PipelineRun"),
    ("tekton.dev", "TaskRun"),
    ("trainer.kubeflow.org", "TrainJob"),
    ("velero.io", "Backup"),
    ("velero.io", "Restore"),
];
/// Fields with which an object of any other kind asks to be deleted when it has finished.
const TTL_FIELDS: [&str; 2] = [
    "/spec/ttlSecondsAfterFinished",
    "/spec/runPolicy/ttlSecondsAfterFinished",
];
/// Types of conditions, and phases, with which those kinds report their end.
const END_STATES: [&str; 5] = ["Complete", "Completed", "Error", "Failed", "Succeeded"];
/// Fields of a status that are set only at the end.
const END_FIELDS: [&str; 4] = ["certificate", "completionTime", "endTime", "terminationTime"];

/// Returns true if `object`, which is of this `group` and `kind`, ends by itself.
pub fn runs_to_completion(group: &str, kind: &str, object: &Value) -> bool {
    if (group, kind) == ("", "Pod") {
        let policy = &object["spec"]["restartPolicy"];
        return policy == "Never" || policy == "OnFailure";
    }
    KINDS.contains(&(group, kind)) || TTL_FIELDS.iter().any(|field| object.pointer(field).is_some())
}

/// Returns true if an object that runs to completion has succeeded or failed, according to its `status`.
pub fn has_finished(status: &Value) -> bool {
    let is_end = |state: &Value| END_STATES.iter().any(|end| state == end);
    let mut conditions = status["conditions"].as_array().into_iter().flatten();

    conditions.any(|condition| is_end(&condition["type"]) && condition["status"] == "True")
        || is_end(&status["phase"])
        || is_end(&status["state"]["phase"])
        || END_FIELDS.iter().any(|field| status[field].is_string())
}
