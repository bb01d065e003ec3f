//! `hanse template`: manages templates of tenant clusters, and controls their rollouts.

mod catalog;
mod diff;
mod rollout;

use crate::app::App;
use crate::confirm::ConfirmArgs;
use crate::manifest::ManifestArgs;
use crate::objects;
pub(crate) use catalog::allowed_in;
use clap::Subcommand;
use hanse_api::tenants::VirtualClusterTemplate;
use hanse_local::error::Result;

#[derive(Debug, Subcommand)]
pub(crate) enum TemplateCommand {
    /// List the templates that you can use
    #[command(visible_alias = "ls")]
    List(catalog::ListArgs),
    /// Show the versions, parameters and definition of a template
    Get(catalog::ShowArgs),
    /// Create a template from a manifest (administrators only)
    Create(ManifestArgs),
    /// Change a template to match a manifest; `hanse template diff` shows the effect first (administrators only)
    Update(ManifestArgs),
    /// Delete a template (administrators only)
    Delete {
        /// Name of the template
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Show which tenant clusters a template would change, and how
    ///
    /// With -f, it previews a manifest before you apply it. With a name, it shows the changes that have not reached
    /// the template's tenant clusters yet. It changes nothing, and fails if the template cannot be rendered for one
    /// of them.
    Diff(diff::DiffArgs),
    /// Watch, pause or resume the rollout of a template's change
    #[command(subcommand)]
    Rollout(rollout::RolloutCommand),
}

/// Runs a `template` subcommand.
pub(crate) async fn template(app: &App, command: &TemplateCommand) -> Result<()> {
    match command {
        TemplateCommand::List(args) => catalog::list(app, args).await,
        TemplateCommand::Get(args) => catalog::show(app, args).await,
        TemplateCommand::Create(args) => args.create::<VirtualClusterTemplate>(app).await,
        TemplateCommand::Update(args) => args.update::<VirtualClusterTemplate>(app).await,
        TemplateCommand::Delete { name, confirm } => {
            objects::delete::<VirtualClusterTemplate>(app, name, "its tenant clusters keep their definition", *confirm)
                .await
        }
        TemplateCommand::Diff(args) => diff::diff(app, args).await,
        TemplateCommand::Rollout(command) => rollout::rollout(app, command).await,
    }
}
