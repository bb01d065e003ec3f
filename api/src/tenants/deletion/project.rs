//! What is kept of a deleted project, and what a restore makes of it.

use crate::access::Project;
use crate::kinds::DELETED_PROJECTS;
use crate::meta::{Object, ObjectMeta};
use crate::tenants::{DeletedProject, DeletedProjectSpec};
use crate::time::Timestamp;
use serde_json::{Value, json};
use std::time::Duration;

/// Returns true if `project` has members, invitations or quotas. It is then kept even if it contains nothing.
pub fn is_configured(project: &Value) -> bool {
    let spec = &project["spec"];
    !spec["members"][0].is_null()
        || !spec["invitations"][0].is_null()
        || spec["quotas"].as_object().is_some_and(|quotas| !quotas.is_empty())
}

/// Returns the record of a terminating project, which is kept from `now`. The caller sets its UID, and the uptime at
/// which it expires.
pub fn record(project: &Value, now: Timestamp, period: Duration) -> DeletedProject {
    Object {
        api_version: DELETED_PROJECTS.api_version(),
        kind: DELETED_PROJECTS.kind.to_owned(),
        metadata: ObjectMeta {
            name: project["metadata"]["name"].as_str().unwrap_or_default().to_owned(),
            generation: 1,
            creation_timestamp: Some(now),
            ..ObjectMeta::default()
        },
        spec: DeletedProjectSpec {
            expires: now.plus(period),
            expires_uptime_seconds: 0,
            project: project.clone(),
        },
        status: (),
    }
}

/// Returns the project that a restore creates, or `None` if the record does not hold one.
pub fn restored(record: &DeletedProject) -> Option<Value> {
    let mut project = record.spec.project.clone();
    let meta = project.get_mut("metadata")?.as_object_mut()?;
    for field in [
        "deletionGracePeriodSeconds",
        "deletionTimestamp",
        "finalizers",
        "ownerReferences",
    ] {
        meta.remove(field);
    }

    // Scoped keys are bound to this number, so those that ended with the deletion stay invalid.
    let restores = project["status"]["deletion"]["restores"].as_i64().unwrap_or(0);
    let status = project.as_object_mut()?.entry("status").or_insert_with(|| json!({}));
    status
        .as_object_mut()?
        .insert("deletion".into(), json!({ "restores": restores.saturating_add(1) }));
    Some(project)
}

impl DeletedProjectSpec {
    /// Decodes the project.
    ///
    /// # Errors
    ///
    /// Returns an error if the record does not hold one.
    pub fn project(&self) -> Result<Project, crate::json::Error> {
        crate::json::decode(&self.project)
    }
}
