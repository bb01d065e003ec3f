//! The next status of one instance. This module is pure.

use std::time::Duration;

use hanse_api::apps::app::AppDefinition;
use hanse_api::apps::app_instance::{AppInstanceStatus, AppOperation, AppPhase, AppResult, is_retained, release_name};
use hanse_api::apps::dependencies::is_in_cycle;
use hanse_api::apps::{App, AppInstance, digest};
use hanse_api::meta::Condition;
use hanse_api::services::restore::RestorePhase;
use hanse_api::{Conditions, Timestamp};
use hanse_base::backoff::Backoff;
use serde_json::json;

use super::destination::{Availability, Destination};

/// Number of failed attempts after which only a change of the inputs leads to another one.
pub(super) const MAX_ATTEMPTS: u32 = 10;
/// Delays between attempts. The last one is made after about 45 minutes.
const RETRY: Backoff = Backoff::new(Duration::from_secs(5), Duration::MAX);
/// Time after a deletion from which no further attempt is made to uninstall the release.
pub(super) const UNINSTALL_DEADLINE: Duration = Duration::from_secs(600);
/// Time after a deletion at which even a queued attempt is abandoned.
const QUEUED_UNINSTALL_DEADLINE: Duration = Duration::from_secs(3600);
/// The input digest of an instance that is being deleted.
const UNINSTALL: &str = "uninstall";

/// What to do with an instance.
#[derive(Debug, PartialEq)]
pub(super) enum Next {
    /// Store this status, and plan again at the given time.
    Status(Box<AppInstanceStatus>, Option<Timestamp>),
    /// Remove the finalizer. The text says why the release is left behind, if it is.
    Finish(Option<String>),
}

/// Plans an instance that is not being deleted. `app` is the app that it refers to, and `find` returns another instance
/// of its project and destination.
pub(super) fn deploy<'a>(
    instance: &'a AppInstance,
    app: Option<&App>,
    destination: Option<&Destination<'_>>,
    find: &dyn Fn(&str) -> Option<&'a AppInstance>,
    now: Timestamp,
) -> Next {
    let mut progress = Progress::new(instance, now);
    let Some(destination) = destination else {
        let message = format!("{} does not exist; create it", instance.spec.destination.label());
        return progress.unresolved(AppPhase::Pending, "DestinationNotFound", &message);
    };
    progress.status.destination_uid.clone_from(&destination.metadata.uid);
    if destination.availability == Availability::Unsupported {
        return progress.unresolved(AppPhase::Failed, "DestinationNotSupported", &destination.explain());
    }

    let (version, definition) = match resolve(instance, app) {
        Ok(resolved) => resolved,
        Err((reason, message)) => return progress.unresolved(AppPhase::Failed, reason, &message),
    };
    progress.condition("Synced", true, "Resolved", "");
    version.clone_into(&mut progress.status.version);

    let spec = &instance.spec;
    let redeploy = instance.status.requested_deployment;
    let content = json!([
        version,
        definition.config,
        definition.parameters,
        definition.wait,
        definition.timeout
    ]);
    let owner = depends_on_owner(instance, definition).then(|| spec.owner());
    // A release in the host namespace does not move with its tenant cluster.
    let host = spec.destination.is_host_namespace().then_some(destination.cluster);
    let inputs = json!([content, spec.parameters, owner, redeploy, host]);
    progress.set_inputs(&digest(&inputs.to_string()));

    if may_succeed_for_new_owner(instance) {
        progress.status.result = None;
        progress.status.deploy_attempts = 0;
    }
    if is_undone_by_restore(instance, destination) {
        progress.status.result = None;
        progress.status.deploy_attempts = 0;
        // Without a revision, the agent adopts the restored release if it matches.
        progress.status.revision = 0;
    }

    let retry_time = progress.retry_time();
    match progress.status.result.clone() {
        Some(result) if result.is_success() => return progress.report(AppPhase::Ready, "", &result.message, None),
        Some(result) if retry_time.is_none_or(|time| now < time) => {
            let outlook = retry_time.map_or("run `hanse app update` to try again", |_| "it will be retried");
            let message = format!("{} ({outlook})", result.message);
            return progress.report(AppPhase::Failed, &result.reason, &message, retry_time);
        }
        Some(_) | None => {}
    }

    if destination.availability != Availability::Ready {
        progress.status.operation = None;
        return progress.report(AppPhase::Pending, "DestinationNotReady", &destination.explain(), None);
    }
    if progress.status.operation.is_none()
        && let Some((phase, reason, message)) = unmet_dependency(instance, destination, find)
    {
        return progress.report(phase, reason, &message, None);
    }

    if progress.status.release_namespace.is_empty() {
        progress.status.release_namespace = release_namespace(instance, definition, destination);
    }
    let message = progress.request(destination, false);
    progress.report(AppPhase::Deploying, "Deploying", &message, None)
}

/// Returns true if a definition's app has changed since it failed. A new owner may have access that the old one lacked.
fn may_succeed_for_new_owner(instance: &AppInstance) -> bool {
    let status = &instance.status;
    let has_failed = status.result.as_ref().is_some_and(|result| !result.is_success());
    has_failed && status.from_template && status.observed_generation != instance.metadata.generation
}

fn release_namespace(instance: &AppInstance, definition: &AppDefinition, destination: &Destination<'_>) -> String {
    if instance.spec.destination.is_host_namespace()
        && let Some(release) = destination.instance.and_then(|tenant| tenant.status.helm.as_ref())
    {
        return release.namespace.clone();
    }

    let space = destination.space().map(|space| &space.spec.cluster_ref.namespace);
    let requested = instance.spec.destination.get().map(|(_, to)| &to.namespace);
    let mut names = [space, requested, Some(&definition.default_namespace)]
        .into_iter()
        .flatten();
    let name = names.find(|name| !name.is_empty()).map_or("default", String::as_str);
    name.to_owned()
}

/// Returns the phase, the reason and the message of an instance that has to wait for its `dependsOn`.
fn unmet_dependency<'a>(
    instance: &'a AppInstance,
    destination: &Destination<'_>,
    find: &dyn Fn(&str) -> Option<&'a AppInstance>,
) -> Option<(AppPhase, &'static str, String)> {
    let depends_on = |name: &str| find(name).map(|app| app.spec.depends_on.as_slice()).unwrap_or_default();
    if is_in_cycle(&instance.metadata.name, depends_on) {
        let message = "its dependencies lead back to it; remove one from spec.dependsOn";
        return Some((AppPhase::Failed, "DependencyCycle", message.to_owned()));
    }
    instance.spec.depends_on.iter().find_map(|name| {
        let Some(other) = find(name) else {
            let label = instance.spec.destination.label();
            let message = format!("waiting for app {name}, which {label} does not have; install it");
            return Some((AppPhase::Pending, "DependencyNotFound", message));
        };
        let is_ready = other.status.phase == AppPhase::Ready
            && other.status.observed_generation == other.metadata.generation
            && !is_undone_by_restore(other, destination);
        let message = format!("waiting for app {}; see `hanse app get {name}`", release_name(other));
        (!is_ready).then_some((AppPhase::Pending, "DependencyNotReady", message))
    })
}

/// Returns true if a new owner must deploy the release again. That could replace a generated password, so an entry of a
/// definition does it only if the app may name its owner, for example in a RoleBinding.
fn depends_on_owner(instance: &AppInstance, definition: &AppDefinition) -> bool {
    let may_name_owner = |text: &str| {
        let fields = [".project", ".cluster", ".name"];
        let mut uses = text.split(".Values.loft").skip(1);
        uses.any(|rest| !fields.iter().any(|field| rest.starts_with(field)))
    };
    // Without parameters, the values are not a template.
    let is_in_values = !definition.parameters.is_empty() && may_name_owner(&definition.config.values);
    !instance.status.from_template || is_in_values || definition.config.template().is_some_and(may_name_owner)
}

/// Returns true for an entry of a definition if a snapshot has replaced the data since it was deployed.
fn is_undone_by_restore(instance: &AppInstance, destination: &Destination<'_>) -> bool {
    let restore = destination.instance.and_then(|tenant| tenant.status.restore.as_ref());
    let is_later = restore.is_some_and(|restore| {
        restore.phase == RestorePhase::Completed && restore.finished_at > instance.status.last_deploy_time
    });
    is_later && instance.status.from_template && !is_retained(instance)
}

/// Plans an instance that was deleted at `deleted`.
pub(super) fn uninstall(
    instance: &AppInstance,
    destination: Option<&Destination<'_>>,
    deleted: Timestamp,
    now: Timestamp,
) -> Next {
    let mut progress = Progress::new(instance, now);
    progress.set_inputs(UNINSTALL);
    let result = progress.status.result.clone();
    let has_release =
        !instance.status.release_namespace.is_empty() && !result.as_ref().is_some_and(AppResult::is_success);
    let Some(destination) = destination.filter(|to| has_release && to.metadata.deletion_timestamp.is_none()) else {
        return Next::Finish(None);
    };

    let is_queued = progress.status.operation.is_some() && destination.can_uninstall();
    let deadline = deleted.plus(if is_queued {
        QUEUED_UNINSTALL_DEADLINE
    } else {
        UNINSTALL_DEADLINE
    });
    let retry_time = progress.retry_time();
    // An owner who was never allowed to install the release should not have to wait for the deadline.
    let is_final =
        |result: &AppResult| retry_time.is_none() || (instance.status.revision == 0 && result.reason == "Forbidden");
    if now >= deadline || result.as_ref().is_some_and(is_final) {
        return Next::Finish(Some(
            result.map_or_else(|| destination.explain(), |result| result.message),
        ));
    }

    let (reason, problem, time) = match result.zip(retry_time) {
        Some((result, time)) if now < time => (result.reason, result.message, time.min(deadline)),
        _ if !destination.can_uninstall() => ("DestinationNotReady".to_owned(), destination.explain(), deadline),
        _ => {
            let message = progress.request(destination, true);
            return progress.report(AppPhase::Deleting, "Uninstalling", &message, Some(deadline));
        }
    };

    progress.status.operation = None;
    let message = format!("{problem} (at {deadline}, the instance is removed and its release stays)");
    progress.report(AppPhase::Deleting, &reason, &message, Some(time))
}

/// Returns the version and the definition of an instance, or a reason and a message.
fn resolve<'a>(
    instance: &'a AppInstance,
    app: Option<&'a App>,
) -> Result<(&'a str, &'a AppDefinition), (&'static str, String)> {
    if let Some(definition) = instance.spec.template.as_deref() {
        return Ok(("", definition));
    }
    let reference = instance.spec.template_ref.clone().unwrap_or_default();
    let missing = || {
        format!(
            "app {} does not exist; `hanse app catalog` lists the apps",
            reference.name
        )
    };
    let app = app.ok_or_else(|| ("AppNotFound", missing()))?;
    hanse_template::app::select(&app.spec, &reference.version).map_err(|error| ("UnresolvableVersion", error.message))
}

struct Progress {
    status: AppInstanceStatus,
    now: Timestamp,
}

impl Progress {
    fn new(instance: &AppInstance, now: Timestamp) -> Self {
        let status = AppInstanceStatus {
            observed_generation: instance.metadata.generation,
            release_name: release_name(instance).to_owned(),
            ..instance.status.clone()
        };
        Self { status, now }
    }

    /// Cancels the current attempt and forgets earlier ones, if the inputs have changed.
    fn set_inputs(&mut self, digest: &str) {
        let status = &mut self.status;
        if status.input_digest != digest {
            digest.clone_into(&mut status.input_digest);
            status.operation = None;
            status.result = None;
            status.deploy_attempts = 0;
        }
    }

    /// Returns the time of the next attempt after a failure, if there is to be one.
    fn retry_time(&self) -> Option<Timestamp> {
        let attempts = self.status.deploy_attempts;
        let ended = self.status.last_deploy_time?;
        let may_retry = self.status.result.as_ref()?.retryable && attempts < MAX_ATTEMPTS;
        may_retry.then(|| ended.plus(RETRY.delay(attempts.saturating_sub(1))))
    }

    /// Asks the destination's agent for an attempt, unless it was asked already. Returns the message for the user.
    fn request(&mut self, destination: &Destination<'_>, uninstall: bool) -> String {
        let status = &mut self.status;
        let cluster = destination.cluster;
        if status
            .operation
            .as_ref()
            .is_none_or(|operation| operation.cluster != cluster)
        {
            status.operation = Some(AppOperation {
                id: format!("{}-{}", status.input_digest, self.now.as_millis()),
                cluster: cluster.to_owned(),
                uninstall,
                request_time: self.now,
            });
        }
        match &status.result {
            Some(failure) => format!("trying again after this failure: {}", failure.message),
            None => format!("waiting for helm on cluster {cluster}"),
        }
    }

    fn condition(&mut self, kind: &str, is_true: bool, reason: &str, message: &str) {
        let condition = Condition::new(kind, is_true, reason, message);
        self.status
            .conditions
            .set(condition, self.status.observed_generation, self.now);
    }

    fn unresolved(mut self, phase: AppPhase, reason: &str, message: &str) -> Next {
        self.status.operation = None;
        self.condition("Synced", false, reason, message);
        self.report(phase, reason, message, None)
    }

    fn report(mut self, phase: AppPhase, reason: &str, message: &str, requeue: Option<Timestamp>) -> Next {
        let is_ready = phase == AppPhase::Ready;
        self.condition(
            "Deployed",
            is_ready,
            if is_ready { "Deployed" } else { reason },
            message,
        );
        self.status.phase = phase;
        self.status.reason = reason.to_owned();
        self.status.message = message.to_owned();
        Next::Status(Box::new(self.status), requeue)
    }
}
