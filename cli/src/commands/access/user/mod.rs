//! `hanse user`: manages users.

pub(crate) mod password;

use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::confirm::ConfirmArgs;
use crate::flags::OutputArgs;
use crate::objects;
use crate::output::table::Table;
use clap::Subcommand;
use hanse_api::access::{IdentityState, RoleName, User, UserSpec, UserStatus};
use hanse_api::kinds::USERS;
use hanse_api::meta::Object;
use hanse_local::error::Result;
use password::{PasswordArgs, ResetPasswordArgs};

/// A user as it is served, with its computed status.
type UserView = Object<UserSpec, UserStatus>;

#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// List users
    #[command(visible_alias = "ls")]
    List(OutputArgs),
    /// Show a user
    Get {
        /// Name of the user
        name: String,
        #[command(flatten)]
        output: OutputArgs,
    },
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
        include_current: bool,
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
        /// Also lift a suspension by an identity provider, without a login there. The user's keys work again
        #[arg(long)]
        lift_suspension: bool,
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
            let headers = &["NAME", "USERNAME", "EMAIL", "STATE", "SSO", "TEAMS", "ROLES"];
            let row = |user: &Served<UserView>| {
                let identities = user.status.identities.iter().map(|identity| identity.state);
                vec![
                    user.name().to_owned(),
                    user.spec.username.clone(),
                    user.spec.email.clone(),
                    state(&user.spec).to_owned(),
                    Vec::from_iter(identities.map(IdentityState::as_str)).join(","),
                    user.status.teams.join(","),
                    objects::role_names(&user.spec.cluster_roles),
                ]
            };

            let all = management.api_of(&USERS).list().await?;
            let table = Table::of(headers, &all, row);
            app.output.list(output.output, &all, &table)
        }
        UserCommand::Get { name, output } => objects::get::<User>(app, &name, output.output).await,
        UserCommand::Create {
            name,
            display_name,
            email,
            roles,
        } => {
            let spec = UserSpec {
                username: name.clone(),
                display_name: display_name.unwrap_or_default(),
                email: email.unwrap_or_default(),
                cluster_roles: roles.into_iter().map(|name| RoleName { name }).collect(),
                ..UserSpec::default()
            };
            objects::create(management.api_of(&USERS), &UserView::new(&USERS, "", &name, spec)).await?;

            app.output.line(&format!("{name} created"))?;
            app.output.note(&format!(
                "run `hanse user reset-password {name}` to let the user set a password, or `hanse key create \
                     --user {name}` to create an access key"
            ));
            Ok(())
        }
        UserCommand::Password(args) => password::set(app, &args).await,
        UserCommand::ResetPassword(args) => password::reset(app, &args).await,
        UserCommand::SignOut { name, include_current } => {
            password::sign_out(app, name.as_deref(), include_current).await
        }
        UserCommand::Lock { name } => lock(app, &management, &name).await,
        UserCommand::Unlock { name, lift_suspension } => unlock(app, &management, &name, lift_suspension).await,
        UserCommand::Delete { name, confirm } => {
            objects::delete_owner(app, management.api::<User>(), &name, confirm).await
        }
    }
}

fn state(user: &UserSpec) -> &'static str {
    if user.disabled {
        "Locked"
    } else if user.suspended_by.is_empty() {
        "Active"
    } else {
        "Suspended"
    }
}

async fn lock(app: &App, management: &ManagementClient, name: &str) -> Result<()> {
    let edit = |user: &mut UserView| user.spec.disabled = true;
    management.api_of(&USERS).update_with(name, edit).await?;
    app.output.line(&format!("{name} locked"))
}

async fn unlock(app: &App, management: &ManagementClient, name: &str, lift_suspension: bool) -> Result<()> {
    let mut issuer = String::new();
    let edit = |user: &mut UserView| {
        user.spec.disabled = false;
        if lift_suspension {
            user.spec.suspended_by.clear();
        }
        issuer.clone_from(&user.spec.suspended_by);
    };
    management.api_of(&USERS).update_with(name, edit).await?;

    app.output.line(&format!("{name} unlocked"))?;
    if !issuer.is_empty() {
        app.output.note(&format!(
            "{name} stays suspended until they log in through {issuer}; to overrule that provider, run `hanse user \
             unlock {name} --lift-suspension`"
        ));
    }
    Ok(())
}
