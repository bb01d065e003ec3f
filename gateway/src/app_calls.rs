//! Answers the calls in which an agent gets the job for an app and reports its result (`hanse_api::apps::protocol`).

use crate::gateway::Gateway;
use hanse_api::apps::AppInstance;
use hanse_api::apps::protocol::{AppCall, AppJob, record_result};
use hanse_api::audit_event::{AuditEvent, AuditUser, ObjectReference};
use hanse_api::fleet::intent::AppTask;
use hanse_api::kinds::APP_INSTANCES;
use hanse_api::name::check_subdomain;
use hanse_resources::kinds::build_app_job;
use hanse_state::objects::ObjectError;
use http::StatusCode;

fn unavailable(error: ObjectError) -> StatusCode {
    tracing::debug!(%error, "cannot answer a call about an app");
    StatusCode::SERVICE_UNAVAILABLE
}

impl Gateway {
    /// Answers a call from the agent of `cluster`. Returns the job if the agent is to run it, and `None` if the attempt
    /// has ended or is not one of this agent.
    ///
    /// # Errors
    ///
    /// Returns the status code for the agent if it should repeat the call.
    pub async fn app_call(&self, cluster: &str, call: AppCall) -> Result<Option<AppJob>, StatusCode> {
        let deps = &self.state.deps;
        let task = &call.task;
        if check_subdomain(&task.namespace).is_err() || check_subdomain(&task.name).is_err() {
            return Ok(None);
        }

        let instances = deps.objects.api::<AppInstance>().within(&task.namespace);
        // The read is linearizable, so the permissions that are then read from the local replica are current too.
        let Some(mut instance) = instances.get_readable(&task.name).await.map_err(unavailable)? else {
            return Ok(None);
        };
        let operation = instance.status.operation.as_ref();
        let Some(operation) = operation.filter(|operation| operation.id == task.id && operation.cluster == cluster)
        else {
            return Ok(None);
        };

        let action = if operation.uninstall { "uninstall" } else { "deploy" };
        let result = match call.result {
            Some(result) => result,
            None => {
                // An agent can repeat the call at will, and each one is audited.
                let budget = self.state.proxy_recorder.reserve(&format!("apps of {cluster}"));
                budget.map_err(|_wait| StatusCode::TOO_MANY_REQUESTS)?;
                match Box::pin(build_app_job(&self.state.context, &instance)).await {
                    Ok(job) => {
                        self.audit_job(cluster, task, action, &job).await?;
                        return Ok(Some(job));
                    }
                    Err(failure) => failure,
                }
            }
        };

        let outcome = if result.is_success() { "success" } else { "failure" };
        record_result(&mut instance.status, result, deps.clock.wall());
        let update = instance.update().map_err(unavailable)?;
        deps.objects.commit(vec![update]).await.map_err(unavailable)?;

        self.state
            .metrics
            .app_operations
            .with_label_values(&[action, outcome])
            .inc();
        Ok(None)
    }

    /// Records the identity and the secrets that an agent receives. helm's requests do not pass through the gateway.
    async fn audit_job(&self, cluster: &str, task: &AppTask, action: &str, job: &AppJob) -> Result<(), StatusCode> {
        let deps = &self.state.deps;
        let secrets: Vec<String> = job
            .content
            .iter()
            .flat_map(|content| content.chart.secrets())
            .map(|secret| format!("{}/{}", secret.project, secret.name))
            .collect();

        let object = ObjectReference::new(&APP_INSTANCES, &task.namespace, &task.name);
        let user = AuditUser::agent(cluster);
        let mut event = AuditEvent::new(deps.rng.uuid(), user, action, object, deps.clock.wall());
        event.impersonated_user = Some(AuditUser::in_groups(&job.identity.user, job.identity.groups.clone()));
        event.annotate("hanse.dev/secrets", secrets.join(","));
        deps.objects
            .record_audit_events(vec![event.to_string()])
            .await
            .map_err(unavailable)
    }
}
