//! `hanse space`: manages spaces.

use super::adopt::{AdoptArgs, adopt};
use super::connect::{ContextOptions, add_context};
use super::definition::{DefinitionArgs, explain_refusal, parse_assignment};
use super::delete::remove_tenant_contexts;
use super::deletion::{DeletionArgs, manual_release, release_warning};
use super::sleep::{annotate, wake_changes};
use crate::app::App;
use crate::client::{AnyObject, ManagementClient};
use crate::confirm::ConfirmArgs;
use crate::duration::parse_ttl;
use crate::flags::{self, KubeconfigArgs, OutputArgs, ProjectArgs, ProjectFilterArgs, TimeoutArgs, parse_pair};
use crate::kubeconfig::ContextTarget;
use crate::objects;
use crate::output::Format;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::tenant::{self, Instance};
use crate::wait::{Progress, Wait};
use clap::{Args, Subcommand};
use hanse_api::Conditions;
use hanse_api::kinds::{FINALIZER_SPACE, SPACE_INSTANCES};
use hanse_api::meta::Object;
use hanse_api::tenants::adoption::is_released_by_deletion;
use hanse_api::tenants::deleted::AUTO_DELETION_SCHEDULED;
use hanse_api::tenants::loss::ANNOTATION_CONFIRM;
use hanse_api::tenants::sleep::annotations::{FORCE, FORCE_DURATION, SLEEP_AFTER};
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{InstanceKind, VciSpec, VirtualClusterInstance};
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

const KIND: InstanceKind = InstanceKind::Space;

/// Subcommands of `space`.
#[derive(Debug, Subcommand)]
pub(crate) enum SpaceCommand {
    /// Create a space and wait until it is ready
    Create(Box<CreateArgs>),
    /// Take over an existing namespace, without restarting its pods (administrators of its cluster only)
    ///
    /// Deleting the space releases the namespace, whose workloads keep running.
    Adopt {
        #[command(flatten)]
        adoption: AdoptArgs,
        /// Template to use (see `hanse space templates`)
        #[arg(short, long, value_name = "NAME")]
        template: Option<String>,
    },
    /// List spaces
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        project: ProjectFilterArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show a space and its conditions
    Get {
        #[command(flatten)]
        space: SpaceArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// List the space templates that a project allows
    Templates {
        #[command(flatten)]
        project: ProjectArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Add a kubeconfig context for a space and switch to it
    Connect(ConnectArgs),
    /// Delete the pods of a space and keep everything else; the next request wakes it
    ///
    /// Controllers create their pods again when the space wakes. Pods without a controller are lost.
    Sleep {
        #[command(flatten)]
        space: SpaceArgs,
        /// Reject requests until `hanse space wake`
        #[arg(long)]
        until_woken: bool,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Wake a sleeping space
    Wake {
        #[command(flatten)]
        space: SpaceArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Delete a space with its namespace and everything in it, or release an adopted namespace
    ///
    /// This cannot be undone. An adopted namespace is released, unless it was adopted with --delete-with-namespace: its
    /// workloads keep running without Hanse's limits and Pod Security, so review them first.
    Delete(DeleteArgs),
}

/// The arguments that name a space.
#[derive(Debug, Args)]
pub(crate) struct SpaceArgs {
    /// Name of the space
    #[arg(value_name = flags::NAME, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
}

/// The flags of a command that waits by default.
#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Do not wait until the change has taken effect
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

/// Options of `space create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    #[command(flatten)]
    space: SpaceArgs,
    /// Connected cluster to create it in [default: the allowed one with the fewest spaces]
    #[arg(long, value_name = "NAME")]
    cluster: Option<String>,
    /// Name of its namespace, which must not exist (administrators only) [default: space-PROJECT-NAME-HASH]
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Template to use (see `hanse space templates`)
    #[arg(short, long, value_name = "NAME")]
    template: Option<String>,
    /// Version of the template, such as 1.2.0, or a pattern to follow, such as 1.x.x
    #[arg(long, value_name = "VERSION")]
    template_version: Option<String>,
    /// Value of a template parameter (repeatable)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_assignment)]
    set: Vec<(String, String)>,
    /// YAML file with the values of all template parameters; --set takes precedence
    #[arg(long, value_name = "FILE")]
    params: Option<PathBuf>,
    /// YAML file with objects to maintain in the namespace, instead of a template
    #[arg(long, value_name = "FILE", conflicts_with_all = ["template", "template_version", "set", "params"])]
    objects: Option<PathBuf>,
    /// Limit of the namespace, such as pods=10, instead of a template (repeatable)
    #[arg(long, value_name = "NAME=AMOUNT", value_parser = parse_pair)]
    #[arg(conflicts_with_all = ["template", "template_version", "set", "params"])]
    quota: Vec<(String, String)>,
    /// Sleep after this time without requests, such as 30m
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    sleep_after: Option<Duration>,
    #[command(flatten)]
    deletion: DeletionArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Options of `space connect`.
#[derive(Debug, Args)]
pub(crate) struct ConnectArgs {
    #[command(flatten)]
    space: SpaceArgs,
    /// Do not switch the current context
    #[arg(long)]
    no_switch: bool,
    /// Keep all credentials out of the kubeconfig: the context runs `hanse token` to get a one-hour token
    #[arg(long)]
    no_key: bool,
    /// Print a kubeconfig instead of modifying the kubeconfig file
    #[arg(long, conflicts_with_all = ["no_switch", "kubeconfig"])]
    print: bool,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
}

/// Options of `space delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    #[command(flatten)]
    space: SpaceArgs,
    /// Do not wait for its cluster, where the namespace may remain with its limits (administrators only)
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    kubeconfig: KubeconfigArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Runs `hanse space`.
pub(crate) async fn space(app: &App, command: &SpaceCommand) -> Result<()> {
    let management = &app.management()?;
    match command {
        SpaceCommand::Create(args) => create(app, management, args).await,
        SpaceCommand::Adopt { adoption, template } => adopt(app, KIND, adoption, template.as_deref()).await,
        SpaceCommand::List { project, output } => list(app, management, project.project(), output.output).await,
        SpaceCommand::Get { space, output } => {
            let space = space.instance(management).require().await?;
            let text = super::list::describe(&space, None, false, app.clock.wall(), app.output.out);
            app.output.show(output.output, &space, &text)
        }
        SpaceCommand::Templates { project, output } => {
            templates(app, management, &project.project, output.output).await
        }
        SpaceCommand::Connect(args) => connect(app, management, args).await,
        SpaceCommand::Sleep {
            space,
            until_woken,
            confirm,
            wait,
        } => {
            let duration = if *until_woken { "0" } else { "" };
            let request = |code| {
                let changes = vec![
                    (FORCE, "true".to_owned()),
                    (FORCE_DURATION, duration.to_owned()),
                    (ANNOTATION_CONFIRM, code),
                ];
                annotate(space.instance(management), move |_| changes.clone())
            };
            confirm.send(app, KIND, &space.name, request).await?;
            space.finish(app, management, Goal::Asleep, wait).await
        }
        SpaceCommand::Wake { space, wait } => {
            annotate(space.instance(management), |space| wake_changes(app, space)).await?;
            space.finish(app, management, Goal::Ready, wait).await
        }
        SpaceCommand::Delete(args) => delete(app, management, args).await,
    }
}

/// Returns the context target of a space.
pub(crate) fn context_target(space: &VirtualClusterInstance) -> ContextTarget {
    ContextTarget::Space {
        project: objects::project(&space.metadata).to_owned(),
        name: space.name().to_owned(),
        namespace: space.spec.cluster_ref.namespace.clone(),
    }
}

async fn create(app: &App, management: &ManagementClient, args: &CreateArgs) -> Result<()> {
    let (project, name) = args.space.id();
    tenant::require_project(management, project).await?;

    let mut spec = VciSpec::default();
    spec.cluster_ref.cluster = args.cluster.clone().unwrap_or_default();
    spec.cluster_ref.namespace = args.namespace.clone().unwrap_or_default();

    let mut manifests = Vec::new();
    if let Some(path) = &args.objects {
        manifests.push(files::read_required(path)?);
    }
    if !args.quota.is_empty() {
        let spec = json!({ "hard": BTreeMap::from_iter(args.quota.iter().cloned()) });
        let quota = json!({ "apiVersion": "v1", "kind": "ResourceQuota", "metadata": { "name": name }, "spec": spec });
        manifests.push(crate::output::document::yaml(&quota)?);
    }

    if manifests.is_empty() {
        let definition = DefinitionArgs {
            template: args.template.clone(),
            template_version: args.template_version.clone(),
            set: args.set.clone(),
            params: args.params.clone(),
            ..DefinitionArgs::default()
        };
        definition.define(management, KIND, project, &mut spec).await?;
    } else {
        spec.template.get_or_insert_default().objects = manifests.join("\n---\n");
    }

    let mut space = Object::new(&SPACE_INSTANCES, "", name, spec);
    let seconds = objects::cell(args.sleep_after.map(|limit| limit.as_secs()));
    objects::annotate(&mut space.metadata, SLEEP_AFTER, &seconds);
    args.deletion.apply(&mut space.metadata);
    if let Err(error) = args.space.instance(management).api().create(&space).await {
        return Err(explain_refusal(management, KIND, &space, error).await);
    }

    args.space.finish(app, management, Goal::Ready, &args.wait).await?;
    app.output
        .note(&format!("use it with `hanse space connect {name} --project {project}`"));
    Ok(())
}

async fn list(app: &App, management: &ManagementClient, project: Option<&str>, format: Format) -> Result<()> {
    let spaces = tenant::list_in::<VirtualClusterInstance>(management.api_of(&SPACE_INSTANCES), project).await?;

    let mut headers = vec!["NAME", "PROJECT", "CLUSTER", "NAMESPACE", "PHASE", "AGE"];
    if format == Format::Wide {
        headers.extend(["TEMPLATE", "MESSAGE"]);
    }
    // The table drops the cells for which it has no header.
    let table = Table::of(&headers, &spaces, |space| {
        let deletion = space.status.conditions.met(AUTO_DELETION_SCHEDULED);
        let message = deletion.map_or(&space.status.message, |condition| &condition.message);
        vec![
            space.name().to_owned(),
            objects::project(&space.metadata).to_owned(),
            host(space).to_owned(),
            space.spec.cluster_ref.namespace.clone(),
            phase_cell(space),
            objects::age(&space.metadata, app.clock.wall()),
            super::list::template(space),
            message.clone(),
        ]
    });
    let table = table.or_note("no spaces found; create one with `hanse space create NAME`");
    app.output.list(format, &spaces, &table)
}

/// Returns the phase of a space, with a mark if it is about to be deleted for inactivity.
fn phase_cell(space: &VirtualClusterInstance) -> String {
    let phase = tenant::phase(space);
    if phase != "Terminating" && space.status.conditions.met(AUTO_DELETION_SCHEDULED).is_some() {
        return format!("{phase},DeletionScheduled");
    }
    phase.to_owned()
}

async fn templates(app: &App, management: &ManagementClient, project: &str, format: Format) -> Result<()> {
    tenant::require_project(management, project).await?;
    let allowed = super::template::allowed_in(management, project).await?;
    let headers = ["NAME", "DEFAULT", "LATEST", "PARAMETERS", "DESCRIPTION"];
    let table = Table::of(&headers, &allowed.space_templates, |template| {
        let latest = hanse_template::select(&template.spec, "").ok();
        let parameters = latest.iter().flat_map(|latest| latest.parameters);
        vec![
            template.name().to_owned(),
            objects::cell((allowed.default_space_template == template.name()).then_some("yes")),
            latest.map_or("", |latest| latest.version).to_owned(),
            Vec::from_iter(parameters.map(|parameter| parameter.variable.as_str())).join(","),
            template.spec.description.clone(),
        ]
    });
    app.output.list(format, &allowed.space_templates, &table)
}

async fn connect(app: &App, management: &ManagementClient, args: &ConnectArgs) -> Result<()> {
    let space = args.space.instance(management).require().await?;
    tenant::require_not_terminating(&space)?;
    if tenant::phase(&space) != "Ready" {
        let phase = tenant::phase(&space);
        let message = space.status.message.as_str();
        app.output.note(&format!("{} is {phase}: {message}", args.space.name));
    }
    let options = ContextOptions {
        no_switch: args.no_switch,
        no_key: args.no_key,
        print: args.print,
        kubeconfig: args.kubeconfig.path(),
    };
    add_context(app, management, &context_target(&space), &options).await
}

async fn delete(app: &App, management: &ManagementClient, args: &DeleteArgs) -> Result<()> {
    let instance = args.space.instance(management);
    let name = &args.space.name;
    let space = instance.require().await?;

    let namespace = space.spec.cluster_ref.namespace.as_str();
    let is_released = is_released_by_deletion(&space);
    let warning = if is_released {
        format!("this deletes space {name}; {}", release_warning(namespace, args.force))
    } else {
        format!("this deletes space {name} with all its objects, pods and volumes; it cannot be restored")
    };
    args.confirm.ask(app, &warning, "space", name)?;

    instance.api().delete(name).await?;
    remove_tenant_contexts(app, management, &[context_target(&space)], args.kubeconfig.path()).await?;

    if args.force {
        args.space.remove_finalizer(management).await?;
        let note = if is_released {
            manual_release(namespace)
        } else {
            format!("namespace {namespace} may remain in its cluster")
        };
        app.output.note(&note);
    }
    args.space.finish(app, management, Goal::Deleted, &args.wait).await
}

/// The state that a command waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Goal {
    Ready,
    Asleep,
    Deleted,
}

impl Goal {
    /// Returns true if `space` has reached the goal, or an error if it will not. It is `None` if it does not exist.
    fn is_reached(self, space: Option<&VirtualClusterInstance>) -> std::result::Result<bool, &str> {
        let Some(space) = space else {
            return if self == Self::Deleted {
                Ok(true)
            } else {
                Err("it was deleted")
            };
        };
        match (self, tenant::phase(space)) {
            (Self::Deleted, phase) => Ok(phase != "Terminating"),
            (_, "Terminating") => Err("it is being deleted"),
            (Self::Ready, "Ready") | (Self::Asleep, "Sleeping") => Ok(true),
            (_, "Failed") | (Self::Ready, "Sleeping") => Err(space.status.message.as_str()),
            (Self::Asleep, _) if !space.status.is_asleep() => Err("it was woken; use --until-woken to reject requests"),
            _ => Ok(false),
        }
    }
}

impl SpaceArgs {
    fn id(&self) -> (&str, &str) {
        (&self.project.project, &self.name)
    }

    fn instance<'a>(&'a self, management: &'a ManagementClient) -> Instance<'a> {
        Instance {
            kind: KIND,
            ..Instance::tenant(management, &self.project.project, &self.name)
        }
    }

    async fn remove_finalizer(&self, management: &ManagementClient) -> Result<()> {
        let edit = |space: &mut AnyObject| {
            space.metadata.finalizers.retain(|name| name != FINALIZER_SPACE);
            Ok(space.metadata.deletion_timestamp.is_some())
        };
        let spaces = self.instance(management).api().untyped();
        match spaces.try_update_with(&self.name, edit).await {
            Err(error) if error.kind() != ErrorClass::NotFound => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Waits for `goal` as far as the flags ask for it, and prints the outcome.
    async fn finish(&self, app: &App, management: &ManagementClient, goal: Goal, wait: &WaitArgs) -> Result<()> {
        let (project, name) = self.id();
        let (ongoing, done) = match goal {
            Goal::Ready => ("starting", "ready"),
            Goal::Asleep => ("being put to sleep", "asleep"),
            Goal::Deleted => ("being deleted", "deleted"),
        };
        if wait.no_wait {
            return app.output.line(&format!("{name} is {ongoing}"));
        }

        let hint = format!("run `hanse space get {name} --project {project}` for details");
        let mut step = Step::start(app.output, &app.clock, &format!("space {name}"));
        let spaces = self.instance(management).api().lenient(goal == Goal::Deleted);
        Wait::new(&mut step, wait.timeout.timeout, |waited, status| {
            format!("space {name} is not {done} after {waited}: {status}")
        })
        .hint(&hint)
        .wait_for(spaces, name, async |space| match goal.is_reached(space.as_deref()) {
            Ok(true) => Ok(Progress::Done(())),
            Ok(false) => Ok(Progress::Waiting(objects::cell(
                space.as_ref().map(|s| &s.status.message),
            ))),
            Err(reason) => Err(Error::failed(format!("space {name} is not {done}: {reason}")).with_hint(&hint)),
        })
        .await?;

        step.done(done);
        app.output.line(&format!("{name} is {done}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::Condition;

    #[test]
    fn list_marks_a_space_whose_deletion_is_scheduled() {
        let mut space = VirtualClusterInstance::default();
        assert_eq!(phase_cell(&space), tenant::phase(&space));

        let scheduled = Condition::yes(AUTO_DELETION_SCHEDULED, "AutoDeletionGracePeriod", "");
        space.status.conditions.push(scheduled);
        assert!(phase_cell(&space).ends_with(",DeletionScheduled"));
    }
}
