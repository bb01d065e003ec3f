//! The role bindings that scripts may have left in their destinations.
//!
//! An attempt that is cancelled, or whose agent stops, cannot delete its binding. So each one is recorded before helm
//! creates it, and stays in the record until it has been deleted after the end of its task.

use crate::error::AgentError;
use crate::replica::records::StateFiles;
use hanse_api::apps::protocol::AppJob;
use hanse_api::apps::script::ScriptRun;
use hanse_api::fleet::intent::AppTask;
use serde::{Deserialize, Serialize};
use serde_json::json;

const FILE: &str = "script-grants.json";
/// Maximum size of that file in bytes. Beyond it, the oldest grants are dropped, such as those of deleted destinations.
const MAX_BYTES: usize = 128 << 10;

/// The role binding of one attempt.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Grant {
    pub(super) task: AppTask,
    /// The job without its content, which can have secrets.
    pub(super) job: AppJob,
    pub(super) run: ScriptRun,
}

impl Grant {
    pub(super) fn new(task: &AppTask, job: &AppJob, run: &ScriptRun) -> Self {
        Self {
            task: task.clone(),
            job: AppJob {
                content: None,
                ..job.clone()
            },
            run: run.clone(),
        }
    }

    fn has_binding_of(&self, other: &Self) -> bool {
        self.job.tenant == other.job.tenant && self.run.binding_path() == other.run.binding_path()
    }
}

/// The durable record of the grants, which has at most one for each binding.
pub(super) struct Grants(pub(super) StateFiles);

impl Grants {
    pub(super) async fn list(&self) -> Result<Vec<Grant>, AgentError> {
        self.update(|grants| grants.clone()).await
    }

    /// Records `grant` in place of an earlier one for its binding, whose revocation would now hit the new script.
    pub(super) async fn add(&self, grant: &Grant) -> Result<(), AgentError> {
        let add = |grants: &mut Vec<Grant>| {
            grants.retain(|other| !other.has_binding_of(grant));
            grants.push(grant.clone());

            while grants.len() > 1 && json!(grants).to_string().len() > MAX_BYTES {
                let ScriptRun { namespace, release, .. } = grants.remove(0).run;
                tracing::warn!(namespace, release, "gave up deleting the role binding of a script");
            }
        };
        self.update(add).await
    }

    pub(super) async fn remove(&self, grant: &Grant) -> Result<(), AgentError> {
        self.update(|grants| grants.retain(|other| !other.has_binding_of(grant)))
            .await
    }

    async fn update<T>(&self, change: impl Fn(&mut Vec<Grant>) -> T) -> Result<T, AgentError> {
        let updated = self.0.update([FILE], |[text]| {
            let parsed = serde_json::from_str::<Vec<Grant>>(text.as_deref().unwrap_or("[]"));
            let mut grants = parsed.map_err(|error| AgentError::Corrupt {
                path: self.0.location(FILE),
                reason: format!("column {}", error.column()),
                consequence: "the role bindings of interrupted scripts stay",
            })?;

            let output = change(&mut grants);
            *text = (!grants.is_empty()).then(|| json!(grants).to_string());
            Ok(output)
        });
        Box::pin(updated).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::apps::protocol::AppContent;

    fn grant(id: &str, tenant: &str) -> Grant {
        let task = AppTask {
            id: id.into(),
            ..AppTask::default()
        };
        let job = AppJob {
            tenant: Some(tenant.into()),
            identity: Default::default(),
            namespace: "ops".into(),
            release: "setup".into(),
            content: Some(AppContent::default()),
        };
        Grant::new(&task, &job, &ScriptRun::default())
    }

    #[tokio::test]
    async fn next_agent_finds_the_latest_grant_of_each_binding() {
        let dir = tempfile::tempdir().unwrap();
        let open = || Grants(StateFiles::on_disk(dir.path().to_owned()));
        for (id, tenant) in [("replaced", "a"), ("other", "b"), ("latest", "a"), ("revoked", "c")] {
            open().add(&grant(id, tenant)).await.unwrap();
        }
        open().remove(&grant("revoked", "c")).await.unwrap();

        let found = open().list().await.unwrap();
        assert!(found.iter().all(|grant| grant.job.content.is_none()));
        assert_eq!(
            Vec::from_iter(found.into_iter().map(|grant| grant.task.id)),
            ["other", "latest"]
        );

        open().add(&grant(&"x".repeat(MAX_BYTES), "d")).await.unwrap();
        assert_eq!(open().list().await.unwrap().len(), 1);
    }
}
