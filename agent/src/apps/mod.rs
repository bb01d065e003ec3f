//! Runs the app tasks of the intent with helm (`hanse_api::apps::protocol`).
//!
//! The servers choose the tasks, and schedule retries. A task that leaves the intent is cancelled, and the next attempt
//! recovers its release.
//!
//! - `grants`: the role bindings of scripts, which are the agent's only state about apps.
//! - `script`: what follows helm if the app is a script.

mod grants;
mod script;

use crate::connected_cluster::host_namespace::owner_uid;
use crate::error::AgentError;
use crate::helm::data_guard::DataGuard;
use crate::helm::{
    ChartSource, Destination, HelmError, MAX_CONCURRENT_RUNS, Reach, Release, ReleaseStatus, RemoteChart,
    UpgradeOptions,
};
use crate::proxy::api_proxy::check_policy;
use crate::replica::records::StateFiles;
use crate::tenant::Host;
use futures::future::{BoxFuture, FutureExt as _, join_all};
use grants::{Grant, Grants};
use hanse_api::apps::app_instance::{AppResult, LABEL_INSTANCE};
use hanse_api::apps::digest;
use hanse_api::apps::protocol::{APP_CALL_PATH, AppCall, AppContent, AppJob, MAX_JOB_BYTES, MAX_TASKS};
use hanse_api::fleet::intent::AppTask;
use hanse_api::tenants::helm_status::INSTALLER_PREFIX;
use hanse_api::tenants::space;
use hanse_base::BoxError;
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_base::supervisor::error_chain;
use hanse_tunnel::{StoreHead, full_body};
use http::StatusCode;
use http_body_util::{BodyExt as _, Limited};
use k8s_openapi::api::core::v1::Namespace;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Label of a release with its [`AppContent::digest`].
const LABEL_DIGEST: &str = "hanse.dev/app-digest";
/// Label of a release with the digest of the ID of the task that has deployed it.
const LABEL_TASK: &str = "hanse.dev/app-task";
/// Reason of the failure if the release belongs to something else.
const RELEASE_EXISTS: &str = "ReleaseExists";
const CALL_TIMEOUT: Duration = Duration::from_secs(30);
/// Bounds of the backoff after a failed call.
const RETRY_MIN: Duration = Duration::from_millis(250);
const RETRY_MAX: Duration = Duration::from_secs(15);
/// Interval between attempts to delete the role bindings that scripts have left.
const SWEEP_INTERVAL: Duration = Duration::from_secs(15);

const _: () = assert!(
    MAX_TASKS < MAX_CONCURRENT_RUNS,
    "apps must leave capacity for the helm runtime"
);

/// Starts to run the tasks. `has_cluster_api` is true if the agent is configured to reach its cluster's own API.
pub(crate) fn start(host: &Arc<Host>, state: StateFiles, has_cluster_api: bool) {
    let runner = Arc::new(Runner {
        host: Arc::clone(host),
        has_cluster_api,
        grants: Mutex::new(Grants(state)),
    });

    let sweeper = Arc::clone(&runner);
    host.spawn_for_leader("script-grants", async move { Box::pin(sweeper.sweep_grants()).await });
    host.spawn_for_leader("apps", async move {
        let mut desired = runner.host.app_tasks.subscribe();
        let mut running: Vec<(AppTask, BoxFuture<'_, ()>)> = Vec::new();
        loop {
            let tasks = desired.borrow_and_update().clone();
            running.retain(|(task, _)| tasks.contains(task));
            for task in tasks {
                if running.len() < MAX_TASKS && !running.iter().any(|(other, _)| *other == task) {
                    running.push((task.clone(), runner.run(task).boxed()));
                }
            }
            let work: Vec<_> = running.iter_mut().map(|(_, work)| work).collect();
            tokio::select! {
                changed = desired.changed() => changed?,
                () = async { join_all(work).await; std::future::pending().await } => {}
            }
        }
    });
}

impl From<HelmError> for AppResult {
    fn from(error: HelmError) -> Self {
        Self {
            retryable: error.retryable(),
            ..Self::failure(error.reason(), error.to_string())
        }
    }
}

/// Returns the label that an instance gives its release.
///
/// The name of an entry of a definition starts with its destination and a dot. Its label leaves that out, so that it
/// also owns the release in a clone, and in a tenant cluster that is undeleted under another name.
fn label_of(namespace: &str, name: &str) -> String {
    let full = format!("{namespace}/{name}");
    let own = name.split_once('.').map_or(full.as_str(), |(_, entry)| entry);
    digest(own)
}

/// Returns true if a deployed release with `labels` is what `task` asks for. Deploying it again would repeat its hooks,
/// and the Jobs that have been cleaned up.
fn is_up_to_date(labels: &BTreeMap<String, String>, task: &AppTask, content: &AppContent) -> bool {
    // The task is still in the intent if an earlier agent has stopped before it could report the result.
    let is_repeated = labels.get(LABEL_TASK) == Some(&digest(&task.id));
    (content.adopt || is_repeated) && labels.get(LABEL_DIGEST) == Some(&content.digest)
}

struct Runner {
    host: Arc<Host>,
    has_cluster_api: bool,
    /// Locked during a revocation, so that this cannot delete the binding of an attempt that starts meanwhile.
    grants: Mutex<Grants>,
}

impl Runner {
    /// Keeps deleting the role bindings of the scripts whose tasks have left the intent.
    async fn sweep_grants(&self) -> Result<(), BoxError> {
        let mut tasks = self.host.app_tasks.subscribe();
        loop {
            // This also gives the helm of a cancelled attempt time to end.
            self.host.clock.sleep(SWEEP_INTERVAL).await;
            match Box::pin(self.sweep_once()).await {
                Ok(0) => tasks.changed().await?,
                Ok(_) => {}
                Err(error) => {
                    let error = error_chain(&error);
                    tracing::warn!(error, "cannot update the record of the role bindings of scripts");
                }
            }
        }
    }

    /// Revokes each grant that is due and whose destination is running. Returns the number of grants that it found.
    async fn sweep_once(&self) -> Result<usize, AgentError> {
        let found = self.grants.lock().await.list().await?;
        for grant in &found {
            let Ok(release) = self.release(&grant.job) else {
                continue;
            };

            let grants = self.grants.lock().await;
            let is_recorded = grants.list().await?.iter().any(|other| other.task == grant.task);
            let is_running = self.host.app_tasks.borrow().contains(&grant.task);
            if is_running || !is_recorded {
                continue;
            }

            let attempt = script::Attempt {
                run: &grant.run,
                destination: &release.destination,
                clock: &*self.host.clock,
            };
            if let Err(error) = Box::pin(attempt.revoke()).await {
                tracing::warn!(app = grant.task.name, %error, "cannot delete the role binding of a script");
                continue;
            }
            if let Err(error) = Box::pin(attempt.stop()).await {
                tracing::warn!(app = grant.task.name, %error, "cannot stop a script; it ends at its timeout");
            }
            grants.remove(grant).await?;
        }
        Ok(found.len())
    }

    /// Records the role binding that `job` creates, if it is a script.
    async fn record_grant(&self, task: &AppTask, job: &AppJob) -> Result<(), AppResult> {
        let Some(run) = job.content.as_ref().and_then(|content| content.script.as_ref()) else {
            return Ok(());
        };

        let grant = Grant::new(task, job, run);
        let added = self.grants.lock().await.add(&grant).await;
        added.map_err(|error| {
            let cause = error_chain(&error);
            let message = format!("the agent cannot record the script's role binding: {cause}");
            AppResult::failure("DeployFailed", message)
        })
    }

    /// Runs `task` once, and then stays pending, so that it is not started again while the intent still lists it.
    async fn run(&self, task: AppTask) {
        let mut call = AppCall { task, result: None };
        if let Some(job) = self.call(&call).await {
            let result = Box::pin(self.attempt(&call.task, job)).await;
            // The message is not logged, because helm may quote values.
            let AppTask { namespace, name, .. } = &call.task;
            tracing::info!(namespace, name, failure = result.reason, "finished the task of an app");
            call.result = Some(result);
            self.call(&call).await;
        }
        std::future::pending().await
    }

    /// Repeats `call` until a server answers it.
    async fn call(&self, call: &AppCall) -> Option<AppJob> {
        let mut backoff = Backoff::new(RETRY_MIN, RETRY_MAX);
        loop {
            match timeout(&*self.host.clock, CALL_TIMEOUT, self.call_once(call))
                .await
                .unwrap_or_else(|e| Err(e.into()))
            {
                Ok(job) => return job,
                Err(error) => tracing::info!(app = call.task.name, %error, "repeating a call about an app"),
            }
            self.host.clock.sleep(backoff.next(&*self.host.rng)).await;
        }
    }

    async fn call_once(&self, call: &AppCall) -> Result<Option<AppJob>, BoxError> {
        let head = StoreHead {
            // The tunnel requires a tenant, which the server does not read for this path.
            tenant: "apps".to_owned(),
            epoch: 0,
            path: APP_CALL_PATH.to_owned(),
            headers: http::HeaderMap::new(),
            needs_leader: false,
        };
        let body = full_body(serde_json::to_vec(call)?);

        let response = self.host.uplink.store_call(head, body).await?;
        match response.status() {
            StatusCode::OK => {}
            StatusCode::GONE => return Ok(None),
            status => return Err(format!("the server returned {status}").into()),
        }

        let body = Limited::new(response.into_body(), MAX_JOB_BYTES).collect().await?;
        serde_json::from_slice(&body.to_bytes()).map_err(|_| "the job is not understood".into())
    }

    /// Runs `job`, and returns the result to report.
    async fn attempt(&self, task: &AppTask, job: AppJob) -> AppResult {
        let release = match self.release(&job) {
            Ok(release) => release,
            Err(failure) => return failure,
        };
        let destination = release.destination.clone();
        let run = job.content.as_ref().and_then(|content| content.script.clone());

        let guard = Arc::new(DataGuard::default());
        let result = match Box::pin(self.execute(task, job, release, &guard)).await {
            Ok(revision) => AppResult {
                revision,
                message: guard.message(),
                ..AppResult::default()
            },
            Err(failure) => failure,
        };

        // The binding of another instance's release has the same name.
        let Some(run) = run.filter(|_| result.reason != RELEASE_EXISTS) else {
            return result;
        };
        let attempt = script::Attempt {
            run: &run,
            destination: &destination,
            clock: &*self.host.clock,
        };
        attempt.finish(result).await
    }

    /// Runs helm for `job`, and returns the revision that it deployed.
    async fn execute(
        &self,
        task: &AppTask,
        job: AppJob,
        mut release: Release,
        guard: &Arc<DataGuard>,
    ) -> Result<u32, AppResult> {
        let helm = &self.host.helm;
        if self.is_exposed_to_users(&job).await? {
            let message = format!(
                "namespace {} belongs to a space or tenant cluster, whose users could act as this app's owner; use \
                 another namespace, or install the app with --space or --tenant",
                job.namespace
            );
            let refusal = AppResult {
                retryable: false,
                ..AppResult::failure("DestinationNotSupported", message)
            };
            // Nothing was installed, so a release that an uninstall would find is forged.
            return if job.content.is_some() { Err(refusal) } else { Ok(0) };
        }
        release.destination.guard = job.content.is_some().then(|| Arc::clone(guard));

        let instance = label_of(&task.namespace, &task.name);
        let labels = helm.labels(&release).await?;
        let is_own = labels
            .as_ref()
            .map(|labels| labels.get(LABEL_INSTANCE) == Some(&instance));
        if is_own != Some(false) {
            Box::pin(self.record_grant(task, &job)).await?;
        }

        if let (Some(content), Some(labels), Some(true)) = (&job.content, &labels, is_own)
            && is_up_to_date(labels, task, content)
            && let Some(latest) = helm.status(&release).await?
            && latest.status == ReleaseStatus::Deployed
        {
            return Ok(latest.revision);
        }

        match (job.content, is_own) {
            (None, Some(true)) => helm.uninstall(&release).await?,
            (None, Some(false) | None) => {}
            (Some(content), Some(true) | None) => return Ok(self.deploy(task, &release, content, instance).await?),
            (Some(_), Some(false)) => {
                let Release { name, namespace, .. } = release;
                let message = format!(
                    "namespace {namespace} already has a release {name}; use another name, or take it over with \
                     `kubectl label secret -n {namespace} -l owner=helm,name={name} --overwrite \
                     {LABEL_INSTANCE}={instance}`"
                );
                return Err(AppResult::failure(RELEASE_EXISTS, message));
            }
        }
        Ok(0)
    }

    /// Returns true if `job` has rights in the whole connected cluster, but keeps its release in the namespace of a
    /// space or vCluster. Their users can write Secrets there, and helm runs the hooks that it finds in those.
    async fn is_exposed_to_users(&self, job: &AppJob) -> Result<bool, AppResult> {
        let user = &job.identity.user;
        if job.tenant.is_some() || user.starts_with(space::USER_PREFIX) || user.starts_with(INSTALLER_PREFIX) {
            return Ok(false);
        }
        let failure = |error: String| {
            AppResult::failure(
                "DestinationNotReady",
                format!("cannot read namespace {}: {error}", job.namespace),
            )
        };
        let namespaces = kube::Api::<Namespace>::all(self.host.cluster_client().await);
        let found = timeout(&*self.host.clock, CALL_TIMEOUT, namespaces.get_opt(&job.namespace))
            .await
            .map_err(|error| failure(error.to_string()))?
            .map_err(|error| failure(error.to_string()))?;
        Ok(found.as_ref().and_then(owner_uid).is_some())
    }

    fn release(&self, job: &AppJob) -> Result<Release, AppResult> {
        check_policy(&job.identity).map_err(|status| AppResult::failure("Forbidden", status.message))?;
        let target = match &job.tenant {
            Some(tenant) => self.host.targets.get(tenant).filter(|target| target.is_open()),
            None if self.has_cluster_api => self.host.cluster_access.get().map(|access| Arc::clone(&access.target)),
            None => {
                let message = "this host is not a Kubernetes cluster; install the app in one of its tenant clusters";
                return Err(AppResult {
                    retryable: false,
                    ..AppResult::failure("DestinationNotSupported", message)
                });
            }
        };
        let not_ready = || AppResult::failure("DestinationNotReady", "the agent has not reached its API server yet");
        let target = target.ok_or_else(not_ready)?;
        Ok(Release {
            destination: Destination::new(target, &job.identity.user, &job.identity.groups),
            namespace: job.namespace.clone(),
            name: job.release.clone(),
        })
    }

    async fn deploy(
        &self,
        task: &AppTask,
        release: &Release,
        content: AppContent,
        instance: String,
    ) -> Result<u32, HelmError> {
        let helm = &self.host.helm;
        let source = if content.manifests.is_empty() {
            ChartSource::Remote(RemoteChart {
                repo: content.chart.repo_url,
                name: content.chart.name,
                version: content.chart.version,
                username: content.chart.username,
                password: content.chart.password,
                insecure: content.chart.insecure_skip_tls_verify,
            })
        } else {
            ChartSource::Manifests(content.manifests)
        };
        let reach = if content.trusted_source {
            Reach::Any
        } else {
            Reach::Public(self.host.egress.allow.clone())
        };

        let chart = helm.fetch(&source, &reach).await?;

        let values: Vec<&str> = content.values.iter().map(String::as_str).collect();
        let mut options = UpgradeOptions {
            wait: content.wait,
            timeout: Duration::from_secs(content.timeout_seconds),
            labels: [
                (LABEL_INSTANCE.to_owned(), instance),
                (LABEL_DIGEST.to_owned(), content.digest),
                (LABEL_TASK.to_owned(), digest(&task.id)),
            ]
            .into(),
            ..UpgradeOptions::default()
        };

        // `--create-namespace` needs the permission even if the namespace exists, so it is not the first choice.
        let missing = format!("namespaces \"{}\" not found", release.namespace);
        match helm.upgrade(release, &chart, &values, &options).await {
            Err(HelmError::Failed(message)) if message.contains(&missing) => {
                options.create_namespace = true;
                helm.upgrade(release, &chart, &values, &options).await?;
            }
            result => result?,
        }

        Ok(helm.status(release).await?.map_or(0, |latest| latest.revision))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_whose_result_was_lost_does_not_deploy_again() {
        let content = AppContent {
            digest: "content".into(),
            ..AppContent::default()
        };
        let labels = BTreeMap::from([
            (LABEL_DIGEST.to_owned(), content.digest.clone()),
            (LABEL_TASK.to_owned(), digest("first")),
        ]);
        for (id, expected) in [("first", true), ("redeployment", false)] {
            let task = AppTask {
                id: id.into(),
                ..AppTask::default()
            };
            assert_eq!(is_up_to_date(&labels, &task, &content), expected, "{id}");
        }
    }

    #[test]
    fn entry_of_a_definition_owns_its_release_in_a_clone() {
        let label = label_of("p-a", "shop.db.t-123456");
        assert_eq!(label_of("p-a", "copy.db.t-123456"), label);
        assert_ne!(label_of("p-a", "db"), label);
        assert_ne!(label_of("p-a", "db"), label_of("p-b", "db"));
    }
}
