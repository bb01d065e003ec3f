//! `hanse project`: manages projects.

mod deleted;
mod node_types;
mod template_policy;

use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::commands::fleet::placement_policy::PlacementPolicyArgs;
use crate::commands::tenants::delete::remove_tenant_contexts;
use crate::commands::tenants::space::context_target;
use crate::confirm::{ConfirmArgs, with_losses};
use crate::flags::{KubeconfigArgs, OutputArgs, TimeoutArgs};
use crate::kubeconfig::ContextTarget;
use crate::logins::Logins;
use crate::output::Format;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::suggest::name_list;
use crate::wait::{Progress, Wait};
use crate::{current_project, objects, tenant};
use clap::{Args, Subcommand};
use hanse_api::access::project::{AllowedCluster, AllowedTemplate};
use hanse_api::access::{Project, ProjectSpec};
use hanse_api::kinds::{PROJECTS, SPACE_INSTANCES};
use hanse_api::name::check_project_name;
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use hanse_api::tenants::{DeletedProject, VirtualClusterInstance};
use hanse_local::error::{Error, ErrorClass, Result};
use node_types::NodeTypeArgs;
use std::time::Duration;
use template_policy::TemplatePolicyArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum ProjectCommand {
    /// List projects
    #[command(visible_alias = "ls")]
    List {
        /// List the deleted projects that can be restored instead
        #[arg(long)]
        deleted: bool,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show a project with its members, templates and quotas
    Get {
        /// Name of the project [default: the current project]
        name: Option<String>,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Choose the project that later commands use
    ///
    /// PROJECT/NAME, --project and HANSE_PROJECT take precedence. Without a choice, commands use your only project, or
    /// else the project default.
    Use {
        /// Name of the project
        #[arg(required_unless_present = "clear")]
        name: Option<String>,
        /// Forget the choice
        #[arg(long, conflicts_with = "name")]
        clear: bool,
    },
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
        placement: PlacementArgs,
        #[command(flatten)]
        nodes: NodeTypeArgs,
    },
    /// Change the templates, node types, placement policy or residency of a project (administrators only)
    Update {
        /// Name of the project
        name: String,
        #[command(flatten)]
        templates: TemplatePolicyArgs,
        #[command(flatten)]
        placement: PlacementArgs,
        #[command(flatten)]
        nodes: NodeTypeArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Delete a project and everything in it, including its tenant clusters
    Delete(ProjectDeleteArgs),
    /// Restore a deleted project with its members, tenant clusters, secrets and snapshots (administrators only)
    Undelete(deleted::ProjectUndeleteArgs),
}

/// The flags that say where the tenant clusters of a project run and keep their data.
#[derive(Debug, Args)]
pub(crate) struct PlacementArgs {
    #[command(flatten)]
    policy: PlacementPolicyArgs,
    /// Comma-separated regions to which its stores, snapshots and control planes are bound; '' removes the binding
    #[arg(long, value_delimiter = ',', value_name = "REGIONS")]
    residency: Option<Vec<String>>,
}

impl PlacementArgs {
    fn apply(&self, project: &mut Project) {
        self.policy.apply(&mut project.spec.placement_policy);
        if let Some(regions) = &self.residency {
            project.spec.residency.regions = regions.iter().filter(|name| !name.is_empty()).cloned().collect();
        }
    }
}

/// Options of `project delete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProjectDeleteArgs {
    /// Name of the project
    pub(crate) name: String,
    #[command(flatten)]
    confirm: ConfirmArgs,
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
        ProjectCommand::List { deleted: true, output } => deleted::list(app, &management, output.output).await,
        ProjectCommand::List { output, .. } => list(app, &management, output.output).await,
        ProjectCommand::Get { name, output } => {
            let name = match name {
                Some(name) => name,
                None => current_project::current(app).await?,
            };
            objects::get::<Project>(app, &name, output.output).await
        }
        ProjectCommand::Use { name, clear } => choose(app, &management, name.as_deref().filter(|_| !clear)).await,
        ProjectCommand::Create {
            name,
            display_name,
            templates,
            placement,
            nodes,
        } => {
            check_project_name(&name)
                .map_err(|reason| Error::usage(format!("{name:?} is not a valid project name: {reason}")))?;
            templates.check_names(&management).await?;
            placement.policy.check_name(&management).await?;

            let mut project = new_project(&name, display_name.unwrap_or_default());
            project.spec.require_template.disabled = true;
            templates.apply(&mut project.spec);
            placement.apply(&mut project);
            nodes.apply(&mut project.spec);
            objects::create(management.api(), &project).await?;
            nodes.warn_about_unknown(app, &management).await;

            app.output.line(&format!("{name} created"))?;
            app.output.note(&format!(
                "add members with `hanse member add --project {name} --user NAME`"
            ));
            Ok(())
        }
        ProjectCommand::Update {
            name,
            templates,
            placement,
            nodes,
            confirm,
        } => {
            let request = |code| update(&management, &name, &templates, &placement, &nodes, code);
            confirm.send(app, "project", &name, request).await?;
            nodes.warn_about_unknown(app, &management).await;
            app.output.line(&format!("{name} updated"))
        }
        ProjectCommand::Delete(args) => delete(app, &management, &args).await,
        ProjectCommand::Undelete(args) => deleted::undelete(app, &management, &args).await,
    }
}

async fn list(app: &App, management: &ManagementClient, format: Format) -> Result<()> {
    let row = |project: &Served<Project>| {
        let state = project.metadata.deletion_timestamp.map_or("Active", |_| "Terminating");
        vec![
            project.name().to_owned(),
            project.spec.display_name.clone(),
            project.spec.members.len().to_string(),
            state.to_owned(),
        ]
    };
    let all = management.api::<Project>().list().await?;
    let table = Table::of(&["NAME", "DISPLAY NAME", "MEMBERS", "STATE"], &all, row);
    app.output.list(format, &all, &table)
}

/// Runs `hanse project use`.
async fn choose(app: &App, management: &ManagementClient, name: Option<&str>) -> Result<()> {
    if let Some(name) = name
        && let Err(error) = tenant::require_project(management, name).await
    {
        return Err(current_project::explain(app, name, error).await);
    }
    store_choice(app, name)?;
    if current_project::chosen(app)?.as_deref() != name {
        let variable = current_project::ENV_VAR;
        app.output
            .note(&format!("warning: {variable} is set, and takes precedence"));
    }
    match name {
        Some(name) => app.output.line(&format!("the current project is {name}")),
        None => app.output.line("no project is chosen"),
    }
}

fn store_choice(app: &App, project: Option<&str>) -> Result<()> {
    let mut logins = Logins::load()?;
    logins.set_project(&app.login()?.server, project);
    logins.save()
}

/// Returns a project that allows all connected clusters and templates.
pub(crate) fn new_project(name: &str, display_name: String) -> Project {
    let spec = ProjectSpec {
        display_name,
        allowed_clusters: vec![AllowedCluster { name: "*".to_owned() }],
        allowed_templates: vec![AllowedTemplate::new("*")],
        ..ProjectSpec::default()
    };
    Project::new(&PROJECTS, "", name, spec)
}

/// Writes the changes of `project update`, with a confirmation `code` or an empty one.
async fn update(
    management: &ManagementClient,
    name: &str,
    templates: &TemplatePolicyArgs,
    placement: &PlacementArgs,
    nodes: &NodeTypeArgs,
    code: String,
) -> Result<()> {
    let changes_placement = placement.policy.is_set() || placement.residency.is_some();
    if !templates.is_set() && !changes_placement && !nodes.is_set() {
        return Err(Error::usage("nothing to change").with_hint(
            "pass --allowed-templates, --default-template, --require-template, --allow-node-types, \
             --placement-policy or --residency",
        ));
    }
    templates.check_names(management).await?;
    placement.policy.check_name(management).await?;
    let edit = |project: &mut Project| {
        placement.apply(project);
        templates.apply(&mut project.spec);
        nodes.apply(&mut project.spec);
        objects::annotate(&mut project.metadata, ANNOTATION_CONFIRM, &code);
    };
    management.api().update_with(name, edit).await
}

async fn delete(app: &App, management: &ManagementClient, args: &ProjectDeleteArgs) -> Result<()> {
    let name = &args.name;
    if args.purge && management.api::<DeletedProject>().exists(name).await? {
        confirm(app, args, &[], &[])?;
        return deleted::purge(app, management, name, args.timeout.timeout).await;
    }

    tenant::require_project(management, name).await?;
    let tenants = tenants(management, name).await?;
    let spaces = management
        .api_of::<VirtualClusterInstance>(&SPACE_INSTANCES)
        .project(name)
        .list()
        .await?;
    confirm(app, args, &tenants, &spaces)?;

    let mut step = Step::start(app.output, &app.clock, &format!("deleting project {name}"));
    let notes = management.api::<Project>().delete(name).await?;
    if Logins::load()?.project(&app.login()?.server) == Some(name) {
        store_choice(app, None)?;
    }

    if args.no_wait {
        step.done("deletion requested");
    } else {
        wait_deleted(management, name, &mut step, args.timeout.timeout).await?;
        step.done("deleted");
    }

    let tenant_contexts = tenants.iter().map(|tenant| ContextTarget::Tenant {
        project: name.clone(),
        name: tenant.name().to_owned(),
    });
    let space_contexts = spaces.iter().map(|space| context_target(space));
    let deleted = Vec::from_iter(tenant_contexts.chain(space_contexts));
    remove_tenant_contexts(app, management, &deleted, args.kubeconfig.path()).await?;

    if args.purge {
        return deleted::purge(app, management, name, args.timeout.timeout).await;
    }

    for note in notes.iter().flatten() {
        app.output.note(note);
    }
    let outcome = if args.no_wait { "is being deleted" } else { "deleted" };
    app.output.line(&format!("{name} {outcome}"))
}

async fn tenants(management: &ManagementClient, project: &str) -> Result<Vec<Served<VirtualClusterInstance>>> {
    management.api().project(project).list().await
}

/// Lists what would be deleted, and asks the user to confirm.
fn confirm(
    app: &App,
    args: &ProjectDeleteArgs,
    tenants: &[Served<VirtualClusterInstance>],
    spaces: &[Served<VirtualClusterInstance>],
) -> Result<()> {
    let mut parts = Vec::new();
    for (noun, all) in [("tenant cluster", tenants), ("space", spaces)] {
        if !all.is_empty() {
            parts.push(format!("{} {noun}(s): {}", all.len(), name_list(all)));
        }
    }

    let for_good = if args.purge {
        "all its data, secrets, snapshots and deleted tenant clusters, with no way to restore anything"
    } else {
        "for good: any spaces with their volumes, machines, GPU reservations, and apps on connected clusters"
    };
    parts.push(for_good.to_owned());

    let warning = with_losses(&format!("deleting project {} also deletes:", args.name), &parts);
    args.confirm.ask(app, &warning, "project", &args.name)
}

/// Waits until the project is deleted, and shows its remaining contents in `step`.
async fn wait_deleted(management: &ManagementClient, project: &str, step: &mut Step, timeout: Duration) -> Result<()> {
    Wait::new(step, timeout, |waited, status| {
        format!("project {project} still exists after {waited}: {status}")
    })
    .hint("the deletion continues in the background")
    .wait_for(management.api::<Project>().untyped(), project, async |found| {
        let Some(object) = found else {
            return Ok(Progress::Done(()));
        };
        if object.metadata.deletion_timestamp.is_none() {
            let message = format!("project {project} was recreated in the meantime");
            return Err(Error::new(ErrorClass::Conflict, message));
        }

        let remaining = match tenants(management, project).await {
            Ok(remaining) => remaining,
            // The project was deleted between the two requests.
            Err(error) if error.kind() == ErrorClass::NotFound => Vec::new(),
            Err(error) => return Err(error),
        };

        Ok(Progress::Waiting(match remaining.as_slice() {
            [] => "waiting for its remaining objects".to_owned(),
            [one] => format!("waiting for {}: {}", one.name(), tenant::waiting_for(one)),
            many => format!("waiting for {}", name_list(many)),
        }))
    })
    .await
}
