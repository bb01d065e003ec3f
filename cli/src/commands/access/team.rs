//! `hanse team`: manages teams.

use crate::app::App;
use crate::client::Served;
use crate::confirm::ConfirmArgs;
use crate::flags::OutputArgs;
use crate::objects;
use crate::output::table::Table;
use clap::Subcommand;
use hanse_api::access::{Team, TeamSpec, User};
use hanse_api::kinds::TEAMS;
use hanse_local::error::Result;

#[derive(Debug, Subcommand)]
pub(crate) enum TeamCommand {
    /// List teams
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a team
    Get {
        /// Name of the team
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Create a team
    Create {
        /// Name of the team
        name: String,
        /// Human-readable name
        #[arg(long, value_name = "TEXT")]
        display_name: Option<String>,
        /// Comma-separated list of users to add to the team
        #[arg(long, value_delimiter = ',', value_name = "NAMES")]
        users: Vec<String>,
    },
    /// Add a user to a team
    Add {
        /// Name of the team
        team: String,
        /// Name of the user
        user: String,
    },
    /// Remove a user from a team
    Remove {
        /// Name of the team
        team: String,
        /// Name of the user
        user: String,
    },
    /// Delete a team, its access keys and its memberships
    Delete {
        /// Name of the team
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// Runs a `team` subcommand.
pub(crate) async fn team(app: &App, command: TeamCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        TeamCommand::List(output) => {
            let row = |team: &Served<Team>| {
                vec![
                    team.name().to_owned(),
                    team.spec.display_name.clone(),
                    team.spec.users.join(","),
                    team.spec.groups.join(","),
                    objects::role_names(&team.spec.cluster_roles),
                ]
            };
            let headers = &["NAME", "DISPLAY NAME", "USERS", "GROUPS", "ROLES"];

            let all = management.api().list().await?;
            let table = Table::of(headers, &all, row);
            app.output.list(output.output, &all, &table)
        }
        TeamCommand::Get { name, output } => objects::get::<Team>(app, &name, output.output).await,
        TeamCommand::Create {
            name,
            display_name,
            users,
        } => {
            let spec = TeamSpec {
                users,
                display_name: display_name.unwrap_or_default(),
                ..TeamSpec::default()
            };
            objects::create(management.api(), &Team::new(&TEAMS, "", &name, spec)).await?;
            app.output.line(&format!("{name} created"))
        }
        TeamCommand::Add { team, user } => {
            management.api::<User>().require_exists(&user).await?;
            let add = |team: &mut Team| {
                team.spec.users.retain(|name| *name != user);
                team.spec.users.push(user.clone());
            };
            management.api().update_with(&team, add).await?;
            app.output.line(&format!("{user} is in {team}"))
        }
        TeamCommand::Remove { team, user } => {
            let remove = |team: &mut Team| team.spec.users.retain(|name| *name != user);
            management.api().update_with(&team, remove).await?;
            app.output.line(&format!("{user} is no longer in {team}"))
        }
        TeamCommand::Delete { name, confirm } => {
            objects::delete_owner(app, management.api::<Team>(), &name, confirm).await
        }
    }
}
