//! `hanse user password`, `reset-password` and `sign-out`.
//!
//! Passwords are read from a prompt, a file or standard input. They never appear in an argument or a URL.

use super::people::{not_found_error, require_exists};
use super::tenant;
use crate::access_args::{PasswordArgs, ResetPasswordArgs};
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path;
use crate::error::{Error, ErrorClass, Result};
use crate::output::secret;
use hanse_api::kinds::{KindName, LOFT_GROUP, RESET_ACCESS_KEYS, USERS};
use serde_json::{Value, json};
use std::io::IsTerminal as _;
use std::path::Path;
use zeroize::Zeroizing;

const SELVES: KindName = KindName {
    group: LOFT_GROUP,
    version: "v1",
    kind: "Self",
    plural: "selves",
    namespaced: false,
};

/// Returns the name of the logged-in user.
async fn current_user_name(management: &ManagementClient) -> Result<String> {
    let review: Value = management.create(&SELVES, None, &json!({})).await?;
    match tenant::text(&review, "/status/user/name") {
        "" => Err(Error::usage(
            "you are logged in as a team, which has no password; specify a user",
        )),
        name => Ok(name.to_owned()),
    }
}

/// Reads a non-empty secret from a file, a prompt or standard input.
pub(crate) fn read_secret(label: &str, file: Option<&Path>) -> Result<Zeroizing<String>> {
    let text = match file {
        Some(path) if path == Path::new("-") => secret::from_stdin(label)?,
        Some(path) => secret::from_file(label, path)?,
        None if std::io::stdin().is_terminal() => secret::prompt(label)?,
        None => secret::from_stdin(label)?,
    };
    let trimmed = Zeroizing::new(text.trim_end_matches(['\r', '\n']).to_owned());
    if trimmed.is_empty() {
        return Err(Error::usage(format!("{label} is empty")));
    }
    Ok(trimmed)
}

async fn post(management: &ManagementClient, user: &str, subresource: &str, body: &Value) -> Result<()> {
    if hanse_api::name::check_subdomain(user).is_err() {
        return Err(not_found_error(management, &USERS, "user", user).await);
    }
    let url_path = format!("{}/{subresource}", path(&USERS, None, Some(user)));
    match management.post(url_path, body).await {
        Err(error) if error.kind() == ErrorClass::NotFound => {
            Err(not_found_error(management, &USERS, "user", user).await)
        }
        result => result.map(|_| ()),
    }
}

/// Sets the caller's password or, with the necessary permission, another user's.
pub(crate) async fn set(app: &App, args: &PasswordArgs) -> Result<()> {
    let management = app.management()?;
    let current_user = current_user_name(&management).await;
    let name = match &args.name {
        Some(name) => {
            require_exists(&management, &USERS, "user", name).await?;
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
            Some(file) => read_secret("the current password", Some(file))?,
            None => secret::prompt(label)?,
        };
        body["currentPassword"] = current.trim_end_matches(['\r', '\n']).into();
    }
    let password = read_secret("New password", args.password_file.as_deref())?;
    if args.password_file.is_none()
        && std::io::stdin().is_terminal()
        && *read_secret("Confirm new password", None)? != *password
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
    let mut spec = json!({ "user": args.name });
    if let Some(lifetime) = args.ttl {
        spec["ttl"] = lifetime.as_secs().into();
    }
    let created: Value = match management
        .create(&RESET_ACCESS_KEYS, None, &json!({ "spec": spec }))
        .await
    {
        Err(error) if error.kind() == ErrorClass::NotFound => {
            return Err(not_found_error(&management, &USERS, "user", &args.name).await);
        }
        created => created?,
    };
    app.output.note(&format!(
        "send this code to {} over a private channel; it can be used once to set a new password at {}/login/reset",
        args.name,
        management.http().base()
    ));
    app.output.line(tenant::text(&created, "/spec/key"))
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
