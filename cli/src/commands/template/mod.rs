//! `hanse template`: inspects templates of tenant clusters.

mod catalog;

use crate::app::App;
use crate::error::Result;
use clap::Subcommand;

#[derive(Debug, Subcommand)]
pub(crate) enum TemplateCommand {
    /// List the templates that you can use
    #[command(visible_alias = "ls")]
    List(catalog::ListArgs),
    /// Show the versions, parameters and definition of a template
    Show(catalog::ShowArgs),
}

/// Runs a `template` subcommand.
pub(crate) async fn template(app: &App, command: &TemplateCommand) -> Result<()> {
    match command {
        TemplateCommand::List(args) => catalog::list(app, args).await,
        TemplateCommand::Show(args) => catalog::show(app, args).await,
    }
}
