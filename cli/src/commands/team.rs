//! `hanse team`: manages teams.

use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::ConfirmArgs;
use crate::error::Result;
use crate::flags::OutputArgs;
use crate::objects::{self, require_exists, update_with_retry};
use clap::Subcommand;
use hanse_api::kinds::{TEAMS, USERS};
use serde_json::{Value, json};

#[derive(Debug, Subcommand)]
pub(crate) enum TeamCommand {
    /// List teams
    #[command(visible_alias = "ls")]
    List(OutputArgs),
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
            let row = |team: &Value| {
                vec![
                    objects::name(team).to_owned(),
                    objects::text(team, "/spec/displayName").to_owned(),
                    objects::item_names(&team["spec"]["users"]),
                    objects::item_names(&team["spec"]["groups"]),
                    objects::item_names(&team["spec"]["clusterRoles"]),
                ]
            };
            let headers = &["NAME", "DISPLAY NAME", "USERS", "GROUPS", "ROLES"];
            objects::print_objects(app, &management.list(&TEAMS, None).await?, output.output, headers, row)
        }
        TeamCommand::Create {
            name,
            display_name,
            users,
        } => {
            let mut spec = json!({ "users": users });
            objects::set_optional(&mut spec, "displayName", display_name);
            objects::create(&management, &TEAMS, &name, spec).await?;
            app.output.line(&format!("{name} created"))
        }
        TeamCommand::Add { team, user } => {
            require_exists(&management, &USERS, "user", &user).await?;
            set_team_member(&management, &team, &user, true).await?;
            app.output.line(&format!("{user} is in {team}"))
        }
        TeamCommand::Remove { team, user } => {
            set_team_member(&management, &team, &user, false).await?;
            app.output.line(&format!("{user} is no longer in {team}"))
        }
        TeamCommand::Delete { name, confirm } => {
            objects::delete_owner(app, &management, (&TEAMS, "team"), &name, confirm).await
        }
    }
}

async fn set_team_member(management: &ManagementClient, team: &str, user: &str, is_member: bool) -> Result<()> {
    update_with_retry(management, &TEAMS, "team", team, |object| {
        let users = objects::list_mut(object, "users")?;
        users.retain(|u| u != user);
        if is_member {
            users.push(user.into());
        }
        Ok(())
    })
    .await
}
