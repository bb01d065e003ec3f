//! Objects that run to completion, such as Jobs. Each version of their manifest runs once, so one that is gone is not
//! drift (docs/design/tenants.md#configuration).
//!
//! Such an object is created with a finalizer, which is removed once the inventory has recorded the run. From its
//! creation on, either the object or the record therefore proves the run, wherever the agent is interrupted.

use hanse_api::tenants::completion;
use hanse_api::tenants::config::objects::Manifest;
use hanse_crypto::pki::sha256_hex;
use hanse_k8s::Metadata;
use serde::Deserialize;
use serde_json::Value;

/// Finalizer of an object whose run may not be recorded yet.
pub(super) const FINALIZER: &str = "hanse.dev/record-run";
/// Annotation with the version of the manifest from which an object was created.
const VERSION_ANNOTATION: &str = "hanse.dev/manifest-version";
/// Number of hexadecimal digits of a version.
const VERSION_DIGITS: usize = 16;

/// Returns true if the object of `manifest` ends by itself, and may then be cleaned up.
pub(super) fn runs_to_completion(manifest: &Manifest) -> bool {
    completion::runs_to_completion(manifest.id.group(), &manifest.id.kind, &manifest.body)
}

/// Returns the version of a manifest. It does not depend on the order of the fields.
pub(super) fn version(body: &Value) -> String {
    let mut sorted = body.clone();
    sorted.sort_all_objects();
    let mut version = sha256_hex(sorted.to_string().as_bytes());
    version.truncate(VERSION_DIGITS);
    version
}

/// Returns `body` with the finalizer and with its `version`, or `None` if its metadata is malformed.
pub(super) fn marked(body: &Value, version: &str) -> Option<Value> {
    let mut body = body.clone();
    let metadata = body.get_mut("metadata")?.as_object_mut()?;
    metadata.retain(|_, value| !value.is_null());

    let annotations = metadata.entry("annotations").or_insert(serde_json::json!({}));
    annotations
        .as_object_mut()?
        .insert(VERSION_ANNOTATION.to_owned(), version.into());

    let finalizers = metadata.entry("finalizers").or_insert(serde_json::json!([]));
    finalizers.as_array_mut()?.push(FINALIZER.into());
    Some(body)
}

/// An object that has the name of such a manifest.
#[derive(Deserialize)]
pub(super) struct Existing {
    pub(super) metadata: Metadata,
    /// Its structure depends on the kind.
    #[serde(default)]
    status: Value,
}

/// The next step towards one run of a manifest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Apply the [`marked`] manifest. An object that someone else has created is taken over, and counts as the run.
    Start,
    /// Write the version to the inventory.
    Record,
    /// Remove the finalizer.
    Release,
    /// Delete the finished object of an earlier version.
    DeletePrevious,
    /// Wait until an earlier object has finished or is gone. Only its removal from the definition may interrupt it.
    AwaitPrevious,
    /// This version has been started.
    Done,
}

/// Decides how to continue with the `desired` version, given the one that the inventory has `recorded`.
pub(super) fn next_step(desired: &str, recorded: Option<&str>, existing: Option<&Existing>) -> Step {
    let is_recorded = recorded == Some(desired);
    let Some(existing) = existing else {
        return if is_recorded { Step::Done } else { Step::Start };
    };

    let metadata = &existing.metadata;
    let version = metadata.annotations.manifest_version.as_deref();
    if version == Some(desired) && !is_recorded {
        Step::Record
    } else if metadata.finalizers.iter().any(|name| name == FINALIZER) {
        Step::Release
    } else if is_recorded {
        Step::Done
    } else if metadata.deletion_timestamp.is_some() {
        Step::AwaitPrevious
    } else if version.is_none() {
        Step::Start
    } else if completion::has_finished(&existing.status) {
        Step::DeletePrevious
    } else {
        Step::AwaitPrevious
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn only_objects_that_end_by_themselves_run_once() {
        for (api_version, kind, spec, expected) in [
            ("batch/v1", "Job", json!({}), true),
            ("batch/v1", "CronJob", json!({}), false),
            ("v1", "Pod", json!({ "restartPolicy": "Never" }), true),
            ("v1", "Pod", json!({ "restartPolicy": "OnFailure" }), true),
            ("v1", "Pod", json!({}), false),
            ("tekton.dev/v1", "PipelineRun", json!({}), true),
            ("a.example/v1", "Job", json!({}), false),
            ("a.example/v1", "Task", json!({ "ttlSecondsAfterFinished": 0 }), true),
        ] {
            let body = json!({ "apiVersion": api_version, "kind": kind, "metadata": { "name": "a" }, "spec": spec });
            let manifest = Manifest::new(body).unwrap();
            assert_eq!(runs_to_completion(&manifest), expected, "{kind} with {spec}");
        }
    }

    #[test]
    fn marks_are_added_to_those_of_the_manifest() {
        let body = json!({ "metadata": { "annotations": null, "finalizers": ["own"] } });
        let expected = json!({ "annotations": { VERSION_ANNOTATION: "1" }, "finalizers": ["own", FINALIZER] });
        assert_eq!(marked(&body, "1").unwrap()["metadata"], expected);
        assert_eq!(marked(&json!({ "metadata": { "annotations": "a" } }), "1"), None);
    }

    #[test]
    fn earlier_version_is_replaced_only_when_it_has_finished() {
        let condition = |kind: &str, status: &str| json!({ "conditions": [{ "type": kind, "status": status }] });
        for (status, expected) in [
            (Value::Null, Step::AwaitPrevious),
            (condition("Suspended", "True"), Step::AwaitPrevious),
            (condition("Complete", "False"), Step::AwaitPrevious),
            (condition("Failed", "True"), Step::DeletePrevious),
            (json!({ "phase": "Running" }), Step::AwaitPrevious),
            (json!({ "phase": "Succeeded" }), Step::DeletePrevious),
            (json!({ "completionTime": null }), Step::AwaitPrevious),
        ] {
            let object = json!({ "metadata": { "annotations": { VERSION_ANNOTATION: "1" } }, "status": status });
            let existing = serde_json::from_value(object).unwrap();
            assert_eq!(next_step("2", Some("1"), Some(&existing)), expected, "{status}");
        }
    }

    /// A tenant cluster with one Job. The agent remembers nothing between its steps, as if it crashed after each.
    #[derive(Default)]
    struct Model {
        job: Option<Value>,
        recorded: Option<String>,
        runs: Vec<String>,
    }

    impl Model {
        fn step(&mut self, desired: &str) {
            let existing = self.job.clone().map(|job| serde_json::from_value(job).unwrap());
            match next_step(desired, self.recorded.as_deref(), existing.as_ref()) {
                Step::Start => {
                    self.job = marked(&json!({ "metadata": {} }), desired);
                    self.runs.push(desired.to_owned());
                }
                Step::Record => self.recorded = Some(desired.to_owned()),
                Step::Release => self.job.as_mut().unwrap()["metadata"]["finalizers"] = json!([]),
                Step::DeletePrevious => self.delete(),
                Step::AwaitPrevious | Step::Done => {}
            }
            self.job.take_if(|job| {
                job["metadata"]["deletionTimestamp"].is_string() && job["metadata"]["finalizers"] == json!([])
            });
        }

        fn finish(&mut self) {
            if let Some(job) = &mut self.job {
                job["status"] = json!({ "phase": "Succeeded" });
            }
        }

        fn delete(&mut self) {
            self.job.take_if(|job| job["metadata"]["finalizers"] == json!([]));
            if let Some(job) = &mut self.job {
                job["metadata"]["deletionTimestamp"] = "2027-01-01T00:00:00Z".into();
            }
        }
    }

    proptest! {
        #[test]
        fn no_version_runs_twice_and_the_last_one_runs(events in prop::collection::vec(0..6, 0..40)) {
            let mut model = Model::default();
            let mut desired = 0;
            for event in events {
                match event {
                    0 => desired += 1,
                    1 => model.finish(),
                    2 => model.delete(),
                    _ => model.step(&desired.to_string()),
                }
            }
            for _ in 0..6 {
                model.finish();
                model.step(&desired.to_string());
            }

            prop_assert!(model.runs.windows(2).all(|pair| pair[0] != pair[1]), "{:?}", model.runs);
            prop_assert_eq!(model.runs.last().cloned(), Some(desired.to_string()));
            prop_assert!(model.job.is_none_or(|job| job["metadata"]["finalizers"] == json!([])), "it is not released");
        }
    }
}
