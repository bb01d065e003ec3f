//! `hanse user password`, `reset-password` and `sign-out`.
//!
//! Passwords are read from a prompt, a file or standard input. They never appear in an argument or a URL.

use crate::app::App;
use crate::client::management::path;
use crate::client::{ManagementClient, Reply};
use crate::commands::access::key::IssuedKey;
use crate::duration::parse_ttl;
use crate::output::secret;
use clap::Args;
use hanse_api::access::User;
use hanse_api::kinds::{RESET_ACCESS_KEYS, SELVES, USERS};
use hanse_api::requests::SelfStatus;
use hanse_local::error::{Error, ErrorClass, Result};
use serde_json::{Value, json};
use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

/// Options of `user password`.
#[derive(Clone, Debug, Args)]
pub(crate) struct PasswordArgs {
    /// Name of the user [default: the current user]
    pub(crate) name: Option<String>,
    /// File with the new password (mode 0600), or - for standard input [default: prompt]
    #[arg(long, value_name = "FILE")]
    pub(crate) password_file: Option<PathBuf>,
    /// File with your current password (mode 0600)
    #[arg(long = "current-password-file", value_name = "FILE")]
    pub(crate) current: Option<PathBuf>,
}

/// Options of `user reset-password`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ResetPasswordArgs {
    /// Name of the user
    pub(crate) name: String,
    /// Lifetime of the reset code, such as 30m or 2d (maximum 7d) [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub(crate) ttl: Option<Duration>,
}

/// Returns the identity of the caller.
pub(crate) async fn caller(management: &ManagementClient) -> Result<SelfStatus> {
    let Reply { status } = management.call(path(&SELVES, None, None), &json!({})).await?;
    Ok(status)
}

/// Returns the name of the logged-in user.
async fn current_user_name(management: &ManagementClient) -> Result<String> {
    let name = caller(management).await?.user.map(|user| user.name);
    name.ok_or_else(|| Error::usage("you are logged in as a team, which has no password; specify a user"))
}

async fn post(management: &ManagementClient, user: &str, subresource: &str, body: &Value) -> Result<()> {
    if hanse_api::name::check_subdomain(user).is_err() {
        return Err(management.api::<User>().not_found(user).await);
    }
    let url_path = format!("{}/{subresource}", path(&USERS, None, Some(user)));
    match management.post(url_path, body).await {
        Err(error) if error.kind() == ErrorClass::NotFound => Err(management.api::<User>().not_found(user).await),
        result => result.map(|_| ()),
    }
}

/// Sets the caller's password or, with the necessary permission, another user's.
pub(crate) async fn set(app: &App, args: &PasswordArgs) -> Result<()> {
    let management = app.management()?;
    let current_user = current_user_name(&management).await;
    let name = match &args.name {
        Some(name) => {
            management.api::<User>().require_exists(name).await?;
            name.clone()
        }
        None => current_user
            .as_deref()
            .map_err(|_| Error::usage("specify the user whose password to set"))?
            .to_owned(),
    };

    let mut body = json!({});
    // Only the server knows whether a current password exists. Without a terminal, it must be passed in a file.
    let needs_current = current_user.is_ok_and(|current_user| current_user == name)
        && (args.current.is_some() || std::io::stdin().is_terminal());
    if needs_current {
        let label = "Current password (leave empty if there is none)";
        let current = match &args.current {
            Some(file) => secret::read("the current password", Some(file))?,
            None => secret::prompt(label)?,
        };
        body["currentPassword"] = current.trim_end_matches(['\r', '\n']).into();
    }

    let password = secret::read("New password", args.password_file.as_deref())?;
    if args.password_file.is_none()
        && std::io::stdin().is_terminal()
        && *secret::read("Confirm new password", None)? != *password
    {
        return Err(Error::usage("the passwords do not match"));
    }

    body["password"] = password.as_str().into();
    post(&management, &name, "profile", &body).await?;
    app.output
        .line(&format!("the password of {name} is set; other sessions have ended"))
}

/// Creates a one-time code with which the user can set a new password.
pub(crate) async fn reset(app: &App, args: &ResetPasswordArgs) -> Result<()> {
    let management = app.management()?;
    let spec = match args.ttl {
        Some(ttl) => json!({ "user": args.name, "ttl": ttl.as_secs() }),
        None => json!({ "user": args.name }),
    };
    let created: IssuedKey = match management
        .call(path(&RESET_ACCESS_KEYS, None, None), &json!({ "spec": spec }))
        .await
    {
        Err(error) if error.kind() == ErrorClass::NotFound => {
            return Err(management.api::<User>().not_found(&args.name).await);
        }
        created => created?,
    };
    app.output.note(&format!(
        "send this code to {} over a private channel; it sets a new password once, at {}/ui/reset-password",
        args.name,
        management.http().base()
    ));
    app.output.line(&created.spec.key)
}

/// Ends all sessions of a user.
pub(crate) async fn sign_out(app: &App, name: Option<&str>, all: bool) -> Result<()> {
    let management = app.management()?;
    let name = match name {
        Some(name) => name.to_owned(),
        None => current_user_name(&management).await?,
    };
    post(
        &management,
        &name,
        "signout",
        &json!({ "spec": { "keepCurrentSession": !all } }),
    )
    .await?;
    app.output.line(&format!(
        "{name} is logged out everywhere; the user's access keys remain valid"
    ))
}
