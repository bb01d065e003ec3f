//! The commands that change apps, and wait for the result.

use super::{InstanceArgs, parse_name};
use crate::app::App;
use crate::client::{AnyObject, ManagementClient};
use crate::commands::tenants::definition::{remove_path, set_path};
use crate::confirm::ConfirmArgs;
use crate::flags::{ProjectArgs, TimeoutArgs, parse_pair};
use crate::output::progress::Step;
use crate::wait::{Progress, Wait};
use clap::{ArgGroup, Args};
use hanse_api::Conditions as _;
use hanse_api::apps::AppInstance;
use hanse_api::apps::app::AppDefinition;
use hanse_api::apps::app_instance::{AppDestination, AppInstanceSpec, AppPhase, AppRef, DestinationKind};
use hanse_api::commands::Redeploy;
use hanse_api::kinds::APP_INSTANCES;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use std::path::PathBuf;

/// Options of `app create`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("destination").required(true).args(["tenant", "space", "cluster"])))]
pub(crate) struct InstallArgs {
    /// Name of the app in the catalog, or of the chart if --repo is set
    #[arg(value_parser = parse_name)]
    app: String,
    /// Name of the installed app and its Helm release, unique in the project [default: APP]
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    name: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
    /// Tenant cluster to install into
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    tenant: Option<String>,
    /// Space to install into
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    space: Option<String>,
    /// Connected cluster to install into
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    cluster: Option<String>,
    /// Namespace of the release [default: that of the app, or "default"]
    #[arg(short, long, value_name = "NAME", conflicts_with = "space")]
    namespace: Option<String>,
    /// Helm repository or OCI registry that has the chart
    #[arg(long, value_name = "URL", conflicts_with = "manifests")]
    repo: Option<String>,
    /// Installed app in the same destination that must be ready first (repeatable)
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    depends_on: Vec<String>,
    #[command(flatten)]
    content: ContentArgs,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Options of `app update`.
#[derive(Debug, Args)]
pub(crate) struct UpgradeArgs {
    #[command(flatten)]
    instance: InstanceArgs,
    #[command(flatten)]
    content: ContentArgs,
    /// Parameter to reset to its default (repeatable)
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Options of `app delete`.
#[derive(Debug, Args)]
pub(crate) struct UninstallArgs {
    #[command(flatten)]
    instance: InstanceArgs,
    #[command(flatten)]
    wait: WaitArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

#[derive(Debug, Args)]
struct ContentArgs {
    /// Version of the app or chart; for an app also a pattern to follow, such as 1.x.x
    #[arg(
        id = "app_version",
        long = "version",
        value_name = "VERSION",
        conflicts_with = "manifests"
    )]
    version: Option<String>,
    /// Value of a parameter of the app (repeatable)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_pair)]
    set: Vec<(String, String)>,
    /// YAML file with the values of all parameters; --set takes precedence
    #[arg(long, value_name = "FILE")]
    params: Option<PathBuf>,
    /// Helm values, for a chart or manifests that are not from the catalog
    #[arg(short = 'f', long, value_name = "FILE")]
    values: Option<PathBuf>,
    /// Manifests to install instead of an app or chart
    #[arg(long, value_name = "FILE")]
    manifests: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct WaitArgs {
    /// Return without waiting for the result
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
}

impl ContentArgs {
    fn apply(&self, spec: &mut AppInstanceSpec) -> Result<()> {
        if let Some(path) = &self.params {
            spec.parameters = serde_saphyr::from_str(&files::read_required(path)?)
                .map_err(|error| Error::usage(format!("the parameters are not a YAML map: {error}")))?;
        }
        for (name, value) in &self.set {
            spec.parameters.remove(name);
            set_path(&mut spec.parameters, name, value);
        }

        if let Some(definition) = &mut spec.template {
            if definition.parameters.is_empty() && !spec.parameters.is_empty() {
                return Err(Error::usage("this app has no parameters").with_hint("pass Helm values with --values"));
            }

            let config = &mut definition.config;
            if let Some(path) = &self.values {
                config.values = files::read_required(path)?;
            }
            if let Some(path) = &self.manifests {
                config.manifests = files::read_required(path)?;
            }
            if let Some(version) = &self.version {
                config.chart.version.clone_from(version);
            }
        } else if self.values.is_some() || self.manifests.is_some() {
            return Err(
                Error::usage("an app from the catalog takes only parameters").with_hint("use --set or --params")
            );
        } else if let (Some(reference), Some(version)) = (&mut spec.template_ref, &self.version) {
            reference.version.clone_from(version);
        }
        Ok(())
    }
}

pub(super) async fn install(app: &App, management: &ManagementClient, args: &InstallArgs) -> Result<()> {
    let target = InstanceArgs {
        name: args.name.clone().unwrap_or_else(|| args.app.clone()),
        project: args.project.clone(),
    };

    let (kind, name) = match (&args.tenant, &args.space) {
        (Some(tenant), _) => (DestinationKind::Tenant, tenant.as_str()),
        (None, Some(space)) => (DestinationKind::Space, space.as_str()),
        (None, None) => (DestinationKind::Cluster, args.cluster.as_deref().unwrap_or_default()),
    };

    let destinations = management.api_of::<AnyObject>(&kind.names());
    if !destinations.project(&args.project.project).exists(name).await? {
        return Err(
            Error::not_found(format!("{} {name} not found", kind.noun())).with_hint("check its name and --project")
        );
    }
    for name in &args.depends_on {
        target.api(management).require(name).await?;
    }

    let mut spec = AppInstanceSpec {
        depends_on: args.depends_on.clone(),
        destination: AppDestination::new(kind, name, args.namespace.as_deref().unwrap_or_default()),
        ..AppInstanceSpec::default()
    };
    if args.repo.is_some() || args.content.manifests.is_some() {
        let chart = &mut spec.template.insert(Box::<AppDefinition>::default()).config.chart;
        if let Some(repo) = &args.repo {
            chart.name = args.app.clone();
            chart.repo_url = repo.clone();
        }
    } else {
        spec.template_ref = Some(latest(management, &args.app).await?);
    }
    args.content.apply(&mut spec)?;

    let object = AppInstance::new(&APP_INSTANCES, "", &target.name, spec);
    match target.api(management).create(&object).await {
        Ok(_) => wait(app, management, &target, &args.wait, Goal::Deployed { replaces: "" }).await,
        Err(error) if error.kind() == ErrorClass::Conflict => {
            Err(error.with_hint("choose another --name, or change it with `hanse app update`"))
        }
        Err(error) => Err(error),
    }
}

/// Returns a reference to the version that is the latest now, so that later versions are not installed unasked.
async fn latest(management: &ManagementClient, name: &str) -> Result<AppRef> {
    let Some(found) = management.api::<hanse_api::apps::App>().get(name).await? else {
        let hint = "`hanse app catalog` lists the apps; for a chart, add --repo";
        return Err(Error::not_found(format!("app {name} is not in the catalog")).with_hint(hint));
    };
    let version = hanse_template::app::select(&found.spec, "").map_or("", |(version, _)| version);
    Ok(AppRef {
        name: name.to_owned(),
        version: version.to_owned(),
    })
}

pub(super) async fn upgrade(app: &App, management: &ManagementClient, args: &UpgradeArgs) -> Result<()> {
    let target = &args.instance;
    let instances = target.api(management);
    target.require(management).await?;

    let mut previous = Box::<AppInstance>::default();
    let edit = |instance: &mut AppInstance| {
        AppInstance::clone_from(&mut previous, instance);
        let parameters = &mut instance.spec.parameters;
        for name in &args.unset {
            if parameters.remove(name).is_none() && !remove_path(parameters, name) {
                return Err(Error::usage(format!("--unset: parameter {name:?} is not set")));
            }
        }
        args.content.apply(&mut instance.spec)?;
        Ok(instance.spec != previous.spec)
    };
    instances.try_update_with(&target.name, edit).await?;

    // New inputs start a deployment by themselves, which a request for another one would interrupt.
    let updated = instances.require(&target.name).await?;
    if !has_new_inputs(management, &previous, &updated.spec).await? {
        instances.command(&updated, Redeploy {}).await?;
    }

    let goal = Goal::Deployed {
        replaces: &previous.status.input_digest,
    };
    wait(app, management, target, &args.wait, goal).await
}

/// Returns true if `spec` is known to deploy other content than `previous`.
async fn has_new_inputs(management: &ManagementClient, previous: &AppInstance, spec: &AppInstanceSpec) -> Result<bool> {
    if spec.parameters != previous.spec.parameters || spec.template != previous.spec.template {
        return Ok(true);
    }

    let Some(reference) = &spec.template_ref else {
        return Ok(false);
    };
    let catalog = management.api::<hanse_api::apps::App>();
    if spec.template_ref == previous.spec.template_ref || catalog.is_denied("get", Some(&reference.name)).await {
        return Ok(false);
    }

    // Another pattern can select the same version.
    let Some(found) = catalog.get(&reference.name).await? else {
        return Ok(false);
    };
    let selected = hanse_template::app::select(&found.spec, &reference.version);
    Ok(selected.is_ok_and(|(version, _)| version != previous.status.version))
}

pub(super) async fn uninstall(app: &App, management: &ManagementClient, args: &UninstallArgs) -> Result<()> {
    let target = &args.instance;
    target.require(management).await?;
    let warning = format!(
        "this deletes the objects of app {}, including its pods and volume claims",
        target.name
    );
    args.confirm.ask(app, &warning, "app", &target.name)?;
    target.api(management).delete(&target.name).await?;
    wait(app, management, target, &args.wait, Goal::Removed).await
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal<'a> {
    /// A deployment whose input digest is not this one.
    Deployed {
        replaces: &'a str,
    },
    Removed,
}

impl Goal<'_> {
    /// Returns the summary or the error, once there is one.
    fn outcome(self, instance: &AppInstance) -> Option<Result<String>> {
        let status = &instance.status;
        let failed = || Err(Error::failed(format!("{}: {}", status.reason, status.message)));

        let Self::Deployed { replaces } = self else {
            let is_blocked = status.phase == AppPhase::Deleting && status.deploy_attempts > 1;
            return is_blocked.then(failed);
        };

        let is_unresolved = status.conditions.unmet("Synced").is_some();
        let is_current = status.observed_generation == instance.metadata.generation;
        let shows_previous_deployment = status.input_digest == replaces && !is_unresolved;
        if !is_current || shows_previous_deployment {
            return None;
        }

        let destination = instance.spec.destination.label();
        match status.phase {
            AppPhase::Ready => Some(Ok(format!(
                "revision {} in {destination}, namespace {}",
                status.revision, status.release_namespace
            ))),
            AppPhase::Failed if status.reason != "DestinationNotReady" => Some(failed()),
            _ => None,
        }
    }
}

async fn wait(
    app: &App,
    management: &ManagementClient,
    target: &InstanceArgs,
    args: &WaitArgs,
    goal: Goal<'_>,
) -> Result<()> {
    let name = &target.name;
    let hint = format!(
        "follow it with `hanse app get {name} --project {}`",
        target.project.project
    );
    if args.no_wait {
        return app.output.line(&format!("{name} accepted; {hint}"));
    }

    let action = if goal == Goal::Removed {
        "uninstalling"
    } else {
        "deploying"
    };
    let mut step = Step::start(app.output, &app.clock, &format!("{action} {name}"));
    let wait = Wait::new(&mut step, args.timeout.timeout, |_, status| {
        format!("timed out: {status}")
    })
    .hint(&hint);
    let outcome = wait.wait_for(target.api(management), name, async |found| match found {
        Some(instance) => match goal.outcome(&instance) {
            Some(outcome) => outcome.map(Progress::Done).map_err(|error| error.with_hint(&hint)),
            None => Ok(Progress::Waiting(instance.status.message.clone())),
        },
        None if goal == Goal::Removed => Ok(Progress::Done("removed".to_owned())),
        None => Err(Error::not_found(format!("app {name} was deleted in the meantime"))),
    });

    let summary = match outcome.await {
        // An owner's permission to read the object ends with the object.
        Err(error) if goal == Goal::Removed && error.kind() == ErrorClass::Denied => "removed".to_owned(),
        outcome => outcome?,
    };
    step.done(&summary);
    Ok(())
}
