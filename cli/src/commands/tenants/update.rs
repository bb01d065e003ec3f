//! `hanse update`: changes the definition of a tenant cluster.

use super::definition::DefinitionArgs;
use super::deletion::DeletionArgs;
use super::standby::{self, StandbyArgs};
use crate::app::App;
use crate::commands::fleet::placement_policy::PlacementPolicyArgs;
use crate::confirm::ConfirmArgs;
use crate::flags::{self, ProjectArgs, TimeoutArgs};
use crate::objects;
use crate::output::progress::Step;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::Conditions as _;
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use hanse_api::tenants::virtual_cluster_instance::template_name;
use hanse_local::error::{Error, ErrorClass, Result};
use std::time::Duration;

/// Options of `update`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UpdateArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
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
    #[command(flatten)]
    standby: StandbyArgs,
    #[command(flatten)]
    deletion: DeletionArgs,
    /// Check the change and show what it would lose, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not wait for the template or the values to be applied, or for the standby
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
    let changes_settings = args.placement.is_set() || args.standby.is_set() || args.deletion.is_set();
    if !changes_template && definition.values.is_none() && !changes_settings {
        return Err(Error::usage("nothing to change")
            .with_hint("`hanse update --help` lists the settings; `hanse upgrade` changes the Kubernetes version"));
    }

    let management = app.management()?;
    args.placement.check_name(&management).await?;
    let name = &args.name;
    let confirm = args.confirm.or(args.dry_run);
    let instance = Instance::tenant(&management, &args.project.project, name);
    let old = instance.require().await?;

    let template = template_name(&old).unwrap_or_default();
    // The code of a loss that was already shown, so that the user is asked only once.
    let mut shown = String::new();
    if definition.values.is_some() && !template.is_empty() {
        let warning = format!(
            "with this, {name} no longer uses the template {template}; the file replaces all settings and node pools"
        );
        if confirm.yes {
            app.output.note(&warning);
        } else {
            let check = |code| write(instance, args, code, true);
            let accepted = confirm.or(true).send(app, instance.kind, name, check).await?;
            shown = accepted.unwrap_or_default();
            confirm.ask(app, &warning, "tenant cluster", name)?;
        }
    }

    let request = |code: String| {
        let code = if code.is_empty() { shown.clone() } else { code };
        write(instance, args, code, args.dry_run)
    };
    if confirm.send(app, instance.kind, name, request).await?.is_none() {
        wait_for_standby(app, instance, args).await?;
        return app.output.line(&format!("{name} unchanged"));
    }
    if args.dry_run {
        return app.output.line(&format!("{name} would be updated (dry run)"));
    }

    if !args.no_wait && definition.values.is_some() {
        let step = Step::start(app.output, &app.clock, &format!("tenant cluster {}", args.name));
        super::upgrade::wait(app, instance, old.metadata.generation, step, args.timeout.timeout).await?;
    } else if !args.no_wait && changes_template {
        let mut step = Step::start(app.output, &app.clock, &format!("tenant cluster {}", args.name));
        let is_pending = wait_resolved(instance, old.metadata.generation, &mut step, args.timeout.timeout).await?;
        if is_pending {
            step.done("requested; its region is cut off");
            let outcome = "its region applies or rejects it when it is connected again";
            return app.output.line(&format!("update of {name} requested; {outcome}"));
        }
        step.done("template applied");
    }

    wait_for_standby(app, instance, args).await?;

    app.output.line(&format!("{} updated", args.name))?;
    crate::commands::services::snapshot::warn_of_missing_secret(app, &args.project.project, &args.name).await
}

/// Waits for the standby if the command asks for one, even if an earlier command has already done so.
async fn wait_for_standby(app: &App, instance: Instance<'_>, args: &UpdateArgs) -> Result<()> {
    if args.no_wait || args.dry_run || !args.standby.is_requested() {
        return Ok(());
    }

    let mut step = Step::start(app.output, &app.clock, &format!("standby of {}", args.name));
    let warning = standby::wait(instance, &mut step, args.timeout.timeout).await?;
    step.done("");
    if let Some(warning) = warning {
        app.output.note(&warning);
    }
    Ok(())
}

/// Writes the change. Returns the confirmation `code` that was accepted, or `None` if there is no change.
async fn write(instance: Instance<'_>, args: &UpdateArgs, code: String, dry_run: bool) -> Result<Option<String>> {
    let written = instance.update(dry_run, |vci| {
        let old = vci.clone();
        args.definition.apply(&mut vci.spec, &args.unset)?;

        if args.definition.values.is_some()
            && let Some(inline) = &vci.spec.template
            && super::upgrade::version_in(&inline.helm_release.values).is_some()
        {
            vci.spec.settings.kubernetes_version = None;
        }

        args.placement.apply(&mut vci.spec.settings.placement_policy);
        args.standby.apply(&mut vci.spec.settings);
        args.deletion.apply(&mut vci.metadata);
        args.deletion.check(vci)?;

        if args.sync {
            let Some(reference) = vci.spec.template_ref.as_mut().filter(|r| !r.name.is_empty()) else {
                return Err(Error::usage(format!(
                    "tenant cluster {} has no template to sync",
                    args.name
                )));
            };
            reference.sync_once = true;
        }

        let definition = &args.definition;
        let sets_definition = definition.uses_template() || definition.values.is_some() || !args.unset.is_empty();
        let code = super::upgrade::code_to_send(vci, sets_definition, &code);
        let is_changed = *vci != old || !code.is_empty();
        objects::annotate(&mut vci.metadata, ANNOTATION_CONFIRM, code);
        Ok(is_changed)
    });
    Ok(written.await?.then_some(code))
}

/// Waits until the controller has rendered the current `spec`, and a connected region has accepted its node pools.
/// Returns true if the region is cut off, and has not answered.
async fn wait_resolved(
    instance: Instance<'_>,
    old_generation: i64,
    step: &mut Step,
    timeout: Duration,
) -> Result<bool> {
    let name = instance.name;
    let hint = format!("run {} for details", instance.get_command());
    let wait = Wait::new(step, timeout, |waited, _| {
        format!("the template of {name} is not applied after {waited}")
    });

    let resolved = instance.wait_for(wait.hint(&hint), async |vci| {
        tenant::require_not_terminating(vci)?;

        let awaits_region = vci.status.requests.is_pending() && vci.status.store.cut_off_since.is_none();
        let resolved = vci.status.conditions.find("TemplateResolved");
        match resolved.filter(|c| c.observed_generation >= vci.metadata.generation) {
            Some(c) if c.is_true() && awaits_region => Ok(Progress::Waiting("waiting for its region".to_owned())),
            Some(c) if c.is_true() => match super::upgrade::rejection(vci, old_generation) {
                Some(message) => Err(Error::new(ErrorClass::Conflict, message)),
                None => Ok(Progress::Done(vci.status.requests.is_pending())),
            },
            Some(c) if c.is_false() => {
                Err(Error::failed(format!("the template of {name} cannot be applied: {}", c.message)).with_hint(&hint))
            }
            _ => Ok(Progress::Waiting("waiting for the template to be applied".to_owned())),
        }
    });
    resolved.await
}
