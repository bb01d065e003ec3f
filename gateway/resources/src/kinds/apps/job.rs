//! Builds the job for one attempt to deploy or uninstall an instance.

use super::{project, read, secret_target, target};
use crate::context::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::access::{
    CLUSTER_ADMIN, GROUP_TENANT_ADMINS, GROUP_TENANT_ROLE_PREFIX, Principal, ProjectSecret, Target,
};
use hanse_api::apps::app::{App, ProjectSecretRef};
use hanse_api::apps::app_instance::{AppInstance, AppResult, DestinationKind, release_name};
use hanse_api::apps::digest;
use hanse_api::apps::protocol::{AppContent, AppJob};
use hanse_api::apps::script::{Script, ScriptRun, Site};
use hanse_api::apps::validation::timeout;
use hanse_api::kinds::{APPS, PROJECT_SECRETS};
use hanse_api::meta::Object;
use hanse_api::name::project_namespace;
use hanse_api::status::{Reason, Status};
use hanse_api::tenants::helm_status::confined_installer;
use hanse_api::tenants::space;
use hanse_template::{BuiltIns, TemplateError};
use serde_json::{Value, json};

/// The user that installs the `charts` and `apps` of a definition.
const TEMPLATE_USER: &str = "hanse:template";

fn failure(reason: &'static str) -> impl Fn(Box<Status>) -> AppResult {
    move |status| AppResult::failure(reason, status.message)
}

/// Returns the job for the current operation of `instance`.
///
/// # Errors
///
/// Returns the result to record if the owner lacks a permission, or if something that the instance refers to is missing
/// or invalid.
pub async fn build_job(context: &Context, instance: &AppInstance) -> Result<AppJob, AppResult> {
    let status = &instance.status;
    let target = destination(context, instance).await?;
    let identity = identity(context, instance, &target).await?;
    let is_uninstall = status.operation.as_ref().is_some_and(|operation| operation.uninstall);
    let content = if is_uninstall {
        None
    } else {
        Some(Box::pin(content(context, instance)).await?)
    };

    let is_inside = matches!(target, Target::Tenant { .. }) && !instance.spec.destination.is_host_namespace();
    Ok(AppJob {
        tenant: is_inside.then(|| status.destination_uid.clone()),
        identity,
        namespace: status.release_namespace.clone(),
        release: release_name(instance).to_owned(),
        content,
    })
}

/// Returns the destination, if its name still belongs to the object that the instance is bound to.
async fn destination<'a>(context: &Context, instance: &'a AppInstance) -> Result<Target<'a>, AppResult> {
    let gone = || AppResult::failure("DestinationNotFound", "the destination no longer exists");
    let (kind, to) = instance.spec.destination.get().ok_or_else(gone)?;
    let kind = kind.names();
    let namespace = instance.metadata.namespace.as_deref().filter(|_| kind.namespaced);
    let found = read::<Object<Value, Value>>(&context.backend, &kind, namespace.unwrap_or_default(), &to.name).await;
    let found = found.map_err(failure("DeployFailed"))?;
    let is_same = found.is_some_and(|found| found.metadata.uid == instance.status.destination_uid);
    target(instance).filter(|_| is_same).ok_or_else(gone)
}

/// Returns the owner, if both the owner and the project may use `target`.
async fn authorize(context: &Context, instance: &AppInstance, target: &Target<'_>) -> Result<Principal, AppResult> {
    let owner = instance.spec.owner();
    let allowed = context
        .authorizer
        .authorize_in_project(&owner, project(instance), "use", target);
    Box::pin(allowed).await.map_err(|status| {
        if status.reason == Reason::Unauthorized {
            let message = "the owner does not exist or is disabled; set spec.owner to another user or team";
            return AppResult::failure("MissingOwner", message);
        }
        AppResult::failure(
            "Forbidden",
            format!("both spec.owner and the project need access: {}", status.message),
        )
    })
}

/// Returns the identity that the proxy would present for the owner. What a definition lists is installed as an
/// administrator of the tenant cluster or space instead, like its `objects`.
async fn identity(context: &Context, instance: &AppInstance, target: &Target<'_>) -> Result<Principal, AppResult> {
    let uid = &instance.status.destination_uid;
    let is_on_host = instance.spec.destination.is_host_namespace();
    match (instance.status.from_template, target) {
        (true, _) if is_on_host => return Ok(confined_installer(uid)),
        (false, _) if is_on_host => {
            return Err(AppResult::failure(
                "Forbidden",
                "only a template installs apps in a host namespace",
            ));
        }
        (true, Target::Space { .. }) => return Ok(space::identity(uid, TEMPLATE_USER, [CLUSTER_ADMIN])),
        (true, Target::Tenant { .. }) => {
            let user = TEMPLATE_USER.to_owned();
            let groups = vec![GROUP_TENANT_ADMINS.to_owned()];
            return Ok(Principal {
                user,
                groups,
                ..Principal::default()
            });
        }
        _ => {}
    }

    let owner = authorize(context, instance, target).await?;

    // Admission has recorded no holder if the instance is older than its tenant cluster.
    if let Target::Tenant { name, .. } = target {
        let authorizer = &context.authorizer;
        let record = authorizer.record_contributor(instance.namespace(), name, &owner);
        Box::pin(record).await.map_err(failure("DeployFailed"))?;
    }

    let identity = context
        .authorizer
        .identity_in(&owner, target)
        .await
        .map_err(failure("Forbidden"))?;
    if !matches!(target, Target::Space { .. }) {
        return Ok(identity);
    }

    let roles = identity
        .groups
        .iter()
        .filter_map(|group| group.strip_prefix(GROUP_TENANT_ROLE_PREFIX));
    Ok(space::identity(uid, &identity.user, roles))
}

async fn content(context: &Context, instance: &AppInstance) -> Result<AppContent, AppResult> {
    let app: Option<App> = match &instance.spec.template_ref {
        Some(reference) => read(&context.backend, &APPS, "", &reference.name)
            .await
            .map_err(failure("DeployFailed"))?,
        None => None,
    };

    let copy = Box::new(instance.clone());
    let customer = instance.namespace();
    let rendered = hanse_base::cpu_shares::run(customer, Box::pin(async move { render(&copy, app.as_ref()) })).await;
    let rendered = rendered.map_err(|error| AppResult::failure("DeployFailed", error.to_string()))?;

    let invalid = |error: TemplateError| AppResult {
        retryable: false,
        ..AppResult::failure("InvalidParameters", error.message)
    };
    let content = rendered.map_err(invalid)?;
    let mut content = content.ok_or_else(|| AppResult::failure("AppNotFound", "the app no longer exists"))?;

    let chart = &mut content.chart;
    // The author of an app in the catalog was checked when the app was written.
    if !content.trusted_source {
        for secret in Vec::from_iter(chart.secrets()) {
            let namespace = project_namespace(&secret.project);
            authorize(context, instance, &secret_target(&namespace, &secret.name)).await?;
        }
    }

    if let Some(reference) = &chart.username_ref {
        chart.username = secret_value(context, &reference.project_secret_ref).await?;
    }
    if let Some(reference) = &chart.password_ref {
        chart.password = secret_value(context, &reference.project_secret_ref).await?;
    }
    Ok(content)
}

/// Returns the content of the release without credentials, or `None` if the app does not exist. It calls the template
/// engine, so it belongs on a blocking thread.
pub(super) fn render(instance: &AppInstance, app: Option<&App>) -> Result<Option<AppContent>, TemplateError> {
    let spec = &instance.spec;
    let status = &instance.status;
    let owner = instance.spec.owner();
    let definition = match (spec.template.as_deref(), app.zip(spec.template_ref.as_ref())) {
        (Some(definition), _) => definition,
        (None, Some((app, reference))) => {
            let (_, definition) = hanse_template::app::select(&app.spec, &reference.version)?;
            definition
        }
        (None, None) => return Ok(None),
    };

    let built_ins = BuiltIns {
        name: spec.destination.get().map_or("", |(_, to)| &to.name),
        project: project(instance),
        cluster: status.operation.as_ref().map_or("", |operation| &operation.cluster),
        namespace: &status.release_namespace,
        user: &owner.user,
        team: &owner.team,
        ..BuiltIns::default()
    };

    let timeout_seconds = timeout(definition).as_secs();
    let (manifests, script) = match definition.config.script() {
        Some(script) => {
            if status.from_template {
                hanse_template::app::check_script_parameters(definition, &spec.parameters)?;
            }
            let run = script_run(instance, script);
            (run.manifests(script, timeout_seconds), Some(run))
        }
        None => (definition.config.manifests.clone(), None),
    };

    // The digest becomes a label that the tenant can read.
    let mut config = definition.config.clone();
    config.chart.password.clear();
    Ok(Some(AppContent {
        digest: digest(&json!([config, definition.parameters, spec.parameters]).to_string()),
        adopt: status.from_template && status.revision == 0,
        chart: definition.config.chart.normalized(),
        trusted_source: spec.template.is_none(),
        manifests,
        script,
        values: hanse_template::app::values(definition, &spec.parameters, built_ins)?,
        wait: definition.wait,
        timeout_seconds,
    }))
}

/// Returns the run of `script` for the current operation of `instance`.
fn script_run(instance: &AppInstance, script: &Script) -> ScriptRun {
    let site = match instance.spec.destination.get() {
        _ if instance.spec.destination.is_host_namespace() => Site::Namespace,
        Some((DestinationKind::Tenant, _)) => Site::Tenant,
        Some((DestinationKind::Cluster, _)) => Site::Cluster,
        Some((DestinationKind::Space, _)) | None => Site::Namespace,
    };
    let (role, is_cluster_wide) = script.grant(site);

    let status = &instance.status;
    let operation = status.operation.as_ref().map_or("", |operation| &operation.id);
    ScriptRun {
        namespace: status.release_namespace.clone(),
        release: release_name(instance).to_owned(),
        attempt: digest(&format!("{}/{operation}", instance.metadata.uid)),
        role: role.to_owned(),
        is_cluster_wide,
    }
}

async fn secret_value(context: &Context, reference: &ProjectSecretRef) -> Result<String, AppResult> {
    let ProjectSecretRef { project, name, key } = reference;
    let secret = read::<ProjectSecret>(&context.backend, &PROJECT_SECRETS, &project_namespace(project), name).await;
    let data = secret.map_err(failure("DeployFailed"))?.unwrap_or_default().spec.data;

    let value = match (key.as_str(), data.len()) {
        ("", 1) => data.values().next(),
        (key, _) => data.get(key),
    };
    let text = value.and_then(|value| String::from_utf8(STANDARD.decode(value).ok()?).ok());
    let message = format!("project {project} has no secret {name} with text under the key {key:?}; create it");
    text.ok_or_else(|| AppResult::failure("SecretNotFound", message))
}
