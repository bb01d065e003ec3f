//! `hanse update`: changes the definition of a tenant cluster.

use super::definition::DefinitionArgs;
use super::placement_policy::PlacementPolicyArgs;
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path;
use crate::confirm::{ConfirmArgs, add_code};
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{ProjectArgs, TimeoutArgs};
use crate::objects::text;
use crate::output::progress::{Step, format_duration};
use crate::tenant;
use clap::Args;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_namespace;
use hanse_api::resources::InstanceKind;
use serde_json::Value;
use std::time::Duration;

/// Maximum number of attempts of an update that conflicts with a controller.
const MAX_ATTEMPTS: usize = 5;
/// Interval between polls while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Options of `update`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Name of the tenant cluster
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    definition: DefinitionArgs,
    /// Return a template parameter to its default (repeatable)
    #[arg(long, value_name = "NAME", conflicts_with = "values")]
    unset: Vec<String>,
    /// Apply the current content of the template now
    #[arg(long, conflicts_with = "values")]
    sync: bool,
    #[command(flatten)]
    placement: PlacementPolicyArgs,
    /// Check the change and show what it would lose, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for the template or the values to be applied
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs `hanse update`.
pub(crate) async fn update(app: &App, args: &UpdateArgs) -> Result<()> {
    let definition = &args.definition;
    let changes_template = definition.uses_template() || !args.unset.is_empty() || args.sync;
    if !changes_template && definition.values.is_none() && !args.placement.is_set() {
        return Err(Error::usage("nothing to change").with_hint(
            "pass --template, --template-version, --set, --unset, --params, --values, --sync or --placement-policy",
        ));
    }
    let management = app.management()?;
    args.placement.check_name(&management).await?;
    let (name, confirm) = (&args.name, args.confirm.or(args.dry_run));
    let old = tenant::require(&management, &args.project.project, name).await?;
    let template = text(&old, "/spec/templateRef/name");
    let (target, mut shown) = ((InstanceKind::Tenant, name.as_str()), String::new());
    if definition.values.is_some() && !template.is_empty() {
        let warning = format!(
            "with this, {name} no longer uses the template {template}; the file replaces all settings and node pools"
        );
        if confirm.yes {
            app.output.note(&warning);
        } else {
            let check = |code| write(&management, args, code, true);
            shown = confirm.or(true).send(app, target, check).await?.unwrap_or_default();
            confirm.ask(app, &warning, "tenant cluster", name)?;
        }
    }
    let request = |code: String| {
        let code = if code.is_empty() { shown.clone() } else { code };
        write(&management, args, code, args.dry_run)
    };
    if confirm.send(app, target, request).await?.is_none() {
        return app.output.line(&format!("{name} unchanged"));
    }
    if args.dry_run {
        return app.output.line(&format!("{name} would be updated (dry run)"));
    }
    if !args.no_wait && definition.values.is_some() {
        let step = Step::start(app.output, &app.clock, &format!("tenant cluster {}", args.name));
        let names = (args.project.project.as_str(), args.name.as_str());
        super::upgrade::wait(app, &management, names, None, step, args.timeout.timeout).await?;
    } else if !args.no_wait && changes_template {
        let mut step = Step::start(app.output, &app.clock, &format!("tenant cluster {}", args.name));
        wait_resolved(&management, args, &mut step).await?;
        step.done("template applied");
    }
    app.output.line(&format!("{} updated", args.name))?;
    super::snapshot::warn_of_missing_secret(app, &args.project.project, &args.name).await
}

/// Writes the change. Returns the confirmation `code` that was accepted, or `None` if there is no change.
async fn write(
    management: &ManagementClient,
    args: &UpdateArgs,
    code: String,
    dry_run: bool,
) -> Result<Option<String>> {
    let (name, project) = (&args.name, &args.project.project);
    let namespace = project_namespace(project);
    let query = if dry_run { "?dryRun=All" } else { "" };
    let url = path(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), Some(name)) + query;
    let mut attempts = 0;
    loop {
        attempts += 1;
        let old = tenant::require(management, project, name).await?;
        tenant::require_not_terminating(&old)?;
        let mut new = old.clone();
        args.definition.apply(&mut new["spec"], &args.unset)?;
        args.placement.apply(&mut new);
        if args.sync {
            if text(&new, "/spec/templateRef/name").is_empty() {
                return Err(Error::usage(format!("tenant cluster {name} has no template to sync")));
            }
            new["spec"]["templateRef"]["syncOnce"] = true.into();
        }
        if new == old {
            return Ok(None);
        }
        add_code(&mut new, &code);
        match management.put(url.clone(), &new).await {
            Err(error) if error.kind() == ErrorClass::Conflict && attempts < MAX_ATTEMPTS => {}
            result => return result.map(|()| Some(code)),
        }
    }
}

/// Waits until the controller has rendered the current `spec`.
async fn wait_resolved(management: &ManagementClient, args: &UpdateArgs, step: &mut Step) -> Result<()> {
    let (name, project, timeout) = (&args.name, &args.project.project, args.timeout.timeout);
    let clock = management.http().clock().clone();
    let deadline = clock.mono() + timeout;
    let hint = format!("run `hanse get {name} --project {project}` for details");
    step.set_status("waiting for the template to be applied");
    loop {
        let vci = tenant::require(management, project, name).await?;
        tenant::require_not_terminating(&vci)?;
        match resolution(&vci) {
            Some(Ok(())) => return Ok(()),
            Some(Err(reason)) => {
                return Err(
                    Error::failed(format!("the template of {name} cannot be applied: {reason}")).with_hint(hint),
                );
            }
            None if clock.mono() >= deadline => {
                let message = format!(
                    "the template of {name} is not applied after {}",
                    format_duration(timeout)
                );
                return Err(Error::new(ErrorClass::TimedOut, message).with_hint(hint));
            }
            None => clock.sleep(POLL_INTERVAL).await,
        }
    }
}

/// Returns the result of rendering the current `spec`, or `None` while the controller has not done so.
fn resolution(vci: &Value) -> Option<std::result::Result<(), &str>> {
    let conditions = vci["status"]["conditions"].as_array()?;
    let resolved = conditions
        .iter()
        .find(|condition| condition["type"] == "TemplateResolved")?;
    if resolved["observedGeneration"].as_i64() < vci["metadata"]["generation"].as_i64() {
        return None;
    }
    match text(resolved, "/status") {
        "True" => Some(Ok(())),
        "False" => Some(Err(text(resolved, "/message"))),
        _ => None,
    }
}
