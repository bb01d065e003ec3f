//! `hanse user`: manages users.

pub(super) mod password;

use crate::app::App;
use crate::client::ManagementClient;
use crate::confirm::ConfirmArgs;
use crate::error::Result;
use crate::flags::OutputArgs;
use crate::objects::{self, update_with_retry};
use clap::Subcommand;
use hanse_api::kinds::USERS;
use password::{PasswordArgs, ResetPasswordArgs};
use serde_json::{Value, json};

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// List users
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Create a user (grant access with `hanse key create --user NAME`)
    Create {
        /// Name of the user
        name: String,
        /// Human-readable name
        #[arg(long, value_name = "TEXT")]
        display_name: Option<String>,
        /// Email address
        #[arg(long, value_name = "ADDRESS")]
        email: Option<String>,
        /// Management role to grant (can be repeated)
        #[arg(long = "role", value_name = "NAME")]
        roles: Vec<String>,
    },
    /// Set your own or another user's password
    Password(PasswordArgs),
    /// Create a one-time code with which a user can set a new password
    ResetPassword(ResetPasswordArgs),
    /// End all sessions of a user immediately
    SignOut {
        /// Name of the user [default: the current user]
        name: Option<String>,
        /// Also end the current session
        #[arg(long)]
        all: bool,
    },
    /// Lock a user and reject all of the user's access keys immediately
    Lock {
        /// Name of the user
        name: String,
    },
    /// Unlock a user
    Unlock {
        /// Name of the user
        name: String,
    },
    /// Delete a user, their credentials and their memberships. What they owned remains, without an owner
    Delete {
        /// Name of the user
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

/// Runs a `user` subcommand.
pub(crate) async fn user(app: &App, command: UserCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        UserCommand::List(output) => {
            let headers = &["NAME", "USERNAME", "EMAIL", "STATE", "TEAMS", "ROLES"];
            let row = |user: &Value| {
                let state = if user["spec"]["disabled"] == true {
                    "Locked"
                } else {
                    "Active"
                };
                vec![
                    objects::name(user).to_owned(),
                    objects::text(user, "/spec/username").to_owned(),
                    objects::text(user, "/spec/email").to_owned(),
                    state.to_owned(),
                    objects::item_names(&user["status"]["teams"]),
                    objects::item_names(&user["spec"]["clusterRoles"]),
                ]
            };
            objects::print_objects(app, &management.list(&USERS, None).await?, output.output, headers, row)
        }
        UserCommand::Create {
            name,
            display_name,
            email,
            roles,
        } => {
            let roles: Vec<Value> = roles.iter().map(|r| json!({ "name": r })).collect();
            let mut spec = json!({ "username": name });
            objects::set_optional(&mut spec, "displayName", display_name);
            objects::set_optional(&mut spec, "email", email);
            if !roles.is_empty() {
                spec["clusterRoles"] = roles.into();
            }
            objects::create(&management, &USERS, &name, spec).await?;
            app.output.line(&format!("{name} created"))?;
            app.output.note(&format!(
                "run `hanse user reset-password {name}` to let the user set a password, or `hanse key create \
                     --user {name}` to create an access key"
            ));
            Ok(())
        }
        UserCommand::Password(args) => password::set(app, &args).await,
        UserCommand::ResetPassword(args) => password::reset(app, &args).await,
        UserCommand::SignOut { name, all } => password::sign_out(app, name.as_deref(), all).await,
        UserCommand::Lock { name } => set_locked(app, &management, &name, true).await,
        UserCommand::Unlock { name } => set_locked(app, &management, &name, false).await,
        UserCommand::Delete { name, confirm } => {
            objects::delete_owner(app, &management, (&USERS, "user"), &name, confirm).await
        }
    }
}

async fn set_locked(app: &App, management: &ManagementClient, name: &str, lock: bool) -> Result<()> {
    update_with_retry(management, &USERS, "user", name, |user| {
        user["spec"]["disabled"] = lock.into();
        Ok(())
    })
    .await?;
    app.output
        .line(&format!("{name} {}", if lock { "locked" } else { "unlocked" }))
}
