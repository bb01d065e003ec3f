//! The arguments of the commands that act on several tenant clusters.

use crate::app::App;
use crate::flags::{self, ProjectArgs};
use crate::tenant::{self, Instance};
use clap::Args;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_local::error::{Error, Result};

/// Tenant clusters, by name or by label.
#[derive(Clone, Debug, Args)]
pub(crate) struct SelectionArgs {
    /// Names of the tenant clusters
    #[arg(value_name = flags::TENANT, required_unless_present = "selector")]
    names: Vec<String>,
    /// Select the project's tenant clusters by their labels instead, such as team=blue
    #[arg(short = 'l', long, conflicts_with = "names", value_parser = flags::parse_selector)]
    selector: Option<String>,
    #[command(flatten)]
    project: ProjectArgs,
}

impl SelectionArgs {
    /// Runs `action` on one tenant cluster after the other, even if some fail. Returns the last error.
    pub(crate) async fn for_each(&self, app: &App, action: impl AsyncFn(Instance<'_>) -> Result<()>) -> Result<()> {
        let management = app.management()?;
        let current = &self.project.project;

        let mut names = self.names.clone();
        if let Some(selector) = &self.selector {
            let api = management.api::<VirtualClusterInstance>().selecting(Some(selector));
            let selected = tenant::list_in(api, Some(current)).await?;
            if selected.is_empty() {
                let message = format!("no tenant cluster in project {current} matches {selector}");
                return Err(Error::not_found(message));
            }
            names.extend(selected.iter().map(|tenant| tenant.name().to_owned()));
        }

        let mut failure = None;
        for name in &names {
            let (project, name) = flags::split_name(name);
            let instance = Instance::tenant(&management, project.unwrap_or(current), name);
            // The caller prints the error that is returned, so only the earlier ones are printed here.
            if let Err(error) = Box::pin(action(instance)).await
                && let Some(earlier) = failure.replace(error)
            {
                app.output.print_error(&earlier);
            }
        }

        match failure {
            Some(error) => Err(error),
            None => Ok(()),
        }
    }
}
