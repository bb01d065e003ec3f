//! `hanse project`: manages projects.

mod deleted;
mod template_policy;

use super::delete::remove_tenant_contexts;
use super::placement_policy::PlacementPolicyArgs;
use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::with_losses;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{KubeconfigArgs, OutputArgs, TimeoutArgs};
use crate::kubeconfig::ContextTarget;
use crate::objects;
use crate::output::progress::{Step, format_duration};
use crate::tenant;
use clap::{Args, Subcommand};
use hanse_api::kinds::{PROJECTS, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{check_label, project_namespace};
use serde_json::{Value, json};
use std::time::Duration;
use template_policy::TemplatePolicyArgs;

/// Interval between polls while waiting for a deletion.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
pub(crate) enum ProjectCommand {
    /// List projects
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Create a project that can place tenant clusters on any connected cluster, and by default use any template
    Create {
        /// Name of the project
        name: String,
        /// Human-readable name
        #[arg(long, value_name = "TEXT")]
        display_name: Option<String>,
        #[command(flatten)]
        templates: TemplatePolicyArgs,
        #[command(flatten)]
        placement: PlacementPolicyArgs,
    },
    /// Change the allowed, default and required templates, or the placement policy, of a project (administrators only)
    Update {
        /// Name of the project
        name: String,
        #[command(flatten)]
        templates: TemplatePolicyArgs,
        #[command(flatten)]
        placement: PlacementPolicyArgs,
    },
    /// Delete a project and everything in it, including its tenant clusters
    Delete(ProjectDeleteArgs),
    /// Restore a deleted project with its members, tenant clusters, secrets and snapshots (administrators only)
    Undelete(deleted::ProjectUndeleteArgs),
}

/// Options of `project delete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProjectDeleteArgs {
    /// Name of the project
    pub(crate) name: String,
    /// Do not ask for confirmation
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Also drop its data and snapshots for good, and free its name; works on a deleted project too
    #[arg(long, conflicts_with = "no_wait")]
    pub(crate) purge: bool,
    /// Do not wait for the project to be deleted
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) timeout: TimeoutArgs,
    #[command(flatten)]
    pub(crate) kubeconfig: KubeconfigArgs,
}

/// Runs a `project` subcommand.
pub(crate) async fn project(app: &App, command: ProjectCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        ProjectCommand::List(output) => {
            let row = |project: &Value| {
                let members = project["spec"]["members"].as_array().map_or(0, Vec::len);
                vec![
                    objects::name(project).to_owned(),
                    objects::text(project, "/spec/displayName").to_owned(),
                    members.to_string(),
                    if is_terminating(project) {
                        "Terminating"
                    } else {
                        "Active"
                    }
                    .to_owned(),
                ]
            };
            let headers = &["NAME", "DISPLAY NAME", "MEMBERS", "STATE"];
            let all = management.list(&PROJECTS, None).await?;
            objects::print_objects(app, &all, output.output, headers, row)
        }
        ProjectCommand::Create {
            name,
            display_name,
            templates,
            placement,
        } => {
            check_label(&name)
                .map_err(|reason| Error::usage(format!("{name:?} is not a valid project name: {reason}")))?;
            let mut spec = json!({ "allowedClusters": [{ "name": "*" }], "requireTemplate": { "disabled": true } });
            templates.check_names(&management).await?;
            templates.apply_to_new(&mut spec)?;
            if let Some(text) = display_name {
                spec["displayName"] = text.into();
            }
            placement.check_name(&management).await?;
            let mut project = objects::new_object(&PROJECTS, &name, spec);
            placement.apply(&mut project);
            objects::create_object(&management, &PROJECTS, &project).await?;
            app.output.line(&format!("{name} created"))?;
            app.output.note(&format!(
                "add members with `hanse members add --project {name} --user NAME`"
            ));
            Ok(())
        }
        ProjectCommand::Update {
            name,
            templates,
            placement,
        } => {
            update(&management, &name, &templates, &placement).await?;
            app.output.line(&format!("{name} updated"))
        }
        ProjectCommand::Delete(args) => delete(app, &management, &args).await,
        ProjectCommand::Undelete(args) => deleted::undelete(app, &management, &args).await,
    }
}

async fn update(
    management: &ManagementClient,
    name: &str,
    templates: &TemplatePolicyArgs,
    placement: &PlacementPolicyArgs,
) -> Result<()> {
    if !templates.is_set() && !placement.is_set() {
        return Err(Error::usage("nothing to change")
            .with_hint("pass --allowed-templates, --default-template, --require-template or --placement-policy"));
    }
    templates.check_names(management).await?;
    placement.check_name(management).await?;
    let edit = |project: &mut Value| {
        placement.apply(project);
        templates.apply(&mut project["spec"])
    };
    objects::update_with_retry(management, &PROJECTS, "project", name, edit).await
}

fn is_terminating(object: &Value) -> bool {
    tenant::phase(object) == "Terminating"
}

async fn delete(app: &App, management: &ManagementClient, args: &ProjectDeleteArgs) -> Result<()> {
    let name = &args.name;
    if args.purge && deleted::find(management, name).await?.is_some() {
        confirm(app, args, &[], &[])?;
        return deleted::purge(app, management, name, args.timeout.timeout).await;
    }
    tenant::require_project(management, name).await?;
    let tenants = tenants(management, name).await?;
    let spaces: Vec<Value> = management
        .list(&SPACE_INSTANCES, Some(&project_namespace(name)))
        .await?;
    confirm(app, args, &tenants, &spaces)?;
    let mut step = Step::start(app.output, &app.clock, &format!("deleting project {name}"));
    let notes = management.delete_with_warnings(&PROJECTS, None, name).await?;
    if args.no_wait {
        step.done("deletion requested");
    } else {
        wait_deleted(management, name, &mut step, args.timeout.timeout).await?;
        step.done("deleted");
    }
    let deleted: Vec<ContextTarget> = tenants
        .iter()
        .map(|tenant| ContextTarget::Tenant {
            project: name.clone(),
            name: objects::name(tenant).to_owned(),
        })
        .chain(spaces.iter().map(super::space::context_target))
        .collect();
    remove_tenant_contexts(app, management, &deleted, args.kubeconfig.path()).await?;
    if args.purge {
        return deleted::purge(app, management, name, args.timeout.timeout).await;
    }
    notes.iter().flatten().for_each(|note| app.output.note(note));
    app.output.line(&format!(
        "{name} {}",
        if args.no_wait { "is being deleted" } else { "deleted" }
    ))
}

async fn tenants(management: &ManagementClient, project: &str) -> Result<Vec<Value>> {
    let namespace = project_namespace(project);
    management.list(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace)).await
}

/// Lists what would be deleted, and asks the user to confirm.
fn confirm(app: &App, args: &ProjectDeleteArgs, tenants: &[Value], spaces: &[Value]) -> Result<()> {
    let contents = [("tenant cluster", tenants), ("space", spaces)]
        .into_iter()
        .filter(|(_, all)| !all.is_empty());
    let parts = contents.map(|(noun, all)| format!("{} {noun}(s): {}", all.len(), objects::name_list(all)));
    let for_good = match args.purge {
        true => "all its data, secrets, snapshots and deleted tenant clusters, with no way to restore anything",
        false => "for good: any spaces with their volumes, machines, GPU reservations, and apps on connected clusters",
    };
    if args.yes {
        return Ok(());
    }
    let parts = Vec::from_iter(parts.chain([for_good.to_owned()]));
    let warning = with_losses(&format!("deleting project {} also deletes:", args.name), &parts);
    app.output.confirm(&warning, "project", &args.name)
}

/// Waits until the project is deleted, and shows its remaining contents in `step`.
async fn wait_deleted(management: &ManagementClient, project: &str, step: &mut Step, timeout: Duration) -> Result<()> {
    let clock = management.http().clock().clone();
    let deadline = clock.mono() + timeout;
    loop {
        let object: Option<Value> = management.get(&PROJECTS, None, project).await?;
        let Some(object) = object else { return Ok(()) };
        if !is_terminating(&object) {
            let message = format!("project {project} was recreated in the meantime");
            return Err(Error::new(ErrorClass::Conflict, message));
        }
        let remaining = match tenants(management, project).await {
            Ok(remaining) => remaining,
            // The project was deleted between the two requests.
            Err(error) if error.kind() == ErrorClass::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };
        let status = match remaining.as_slice() {
            [] => "waiting for its remaining objects".to_owned(),
            [one] => format!("waiting for {}: {}", objects::name(one), tenant::waiting_for(one)),
            many => format!("waiting for {}", objects::name_list(many)),
        };
        step.set_status(&status);
        if clock.mono() >= deadline {
            let message = format!(
                "project {project} still exists after {}: {status}",
                format_duration(timeout)
            );
            return Err(Error::new(ErrorClass::TimedOut, message).with_hint("the deletion continues in the background"));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
}
