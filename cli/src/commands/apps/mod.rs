//! `hanse app`: installs Helm charts and manifests into tenant clusters, spaces and connected clusters.
//!
//! - `change`: install, upgrade and uninstall.
//! - `view`: the catalog, the list and the status.

mod change;
mod view;

use crate::app::App;
use crate::client::{Api, ManagementClient, Served};
use crate::flags::{self, OutputArgs, ProjectArgs, ProjectFilterArgs};
use clap::{Args, Subcommand};
use hanse_api::apps::AppInstance;
use hanse_api::name::{NameError, check_subdomain};
use hanse_local::error::{Error, Result};

/// The subcommands of `app`.
#[derive(Debug, Subcommand)]
pub(crate) enum AppCommand {
    /// List the apps that can be installed, with their versions and parameters
    Catalog(OutputArgs),
    /// List installed apps
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        project: ProjectFilterArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Install an app from the catalog, a chart or manifests, with your own permissions
    Create(Box<change::InstallArgs>),
    /// Change an installed app, or deploy it again
    Update(Box<change::UpgradeArgs>),
    /// Remove an installed app and its objects
    Delete(change::UninstallArgs),
    /// Show the state of an installed app
    Get {
        #[command(flatten)]
        instance: InstanceArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
}

/// The name and the project of an installed app.
#[derive(Debug, Args)]
pub(crate) struct InstanceArgs {
    /// Name of the installed app
    #[arg(value_name = flags::NAME, value_parser = flags::parse_valid_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
}

fn parse_name(text: &str) -> std::result::Result<String, NameError> {
    check_subdomain(text).map(|()| text.to_owned())
}

impl InstanceArgs {
    fn api(&self, management: &ManagementClient) -> Api<AppInstance> {
        management.api().project(&self.project.project)
    }

    async fn require(&self, management: &ManagementClient) -> Result<Served<AppInstance>> {
        self.api(management).get(&self.name).await?.ok_or_else(|| {
            Error::not_found(format!(
                "app {} is not installed in project {}",
                self.name, self.project.project
            ))
            .with_hint("`hanse app list` shows the installed apps")
        })
    }
}

/// Runs a subcommand of `app`.
pub(crate) async fn run(app: &App, command: &AppCommand) -> Result<()> {
    let management = &app.management()?;
    match command {
        AppCommand::Catalog(output) => view::catalog(app, management, output.output).await,
        AppCommand::List { project, output } => view::list(app, management, project.project(), output.output).await,
        AppCommand::Create(args) => change::install(app, management, args).await,
        AppCommand::Update(args) => change::upgrade(app, management, args).await,
        AppCommand::Delete(args) => change::uninstall(app, management, args).await,
        AppCommand::Get { instance, output } => view::status(app, &instance.require(management).await?, output.output),
    }
}
