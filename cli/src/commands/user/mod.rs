//! `hanse user`, `hanse team` and `hanse members`.

use super::{passwords, print_document, tenant};
use crate::access_args::{MemberArgs, MembersCommand, TeamCommand, UserCommand};
use crate::app::App;
use crate::client::ManagementClient;
use crate::error::{Error, ErrorClass, Result};
use crate::near;
use crate::output::Format;
use crate::output::table::Table;
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, KindName, PROJECTS, TEAMS, USERS};
use serde_json::{Value, json};

/// Maximum number of attempts of an update that conflicts with concurrent writers.
const MAX_UPDATE_ATTEMPTS: usize = 5;
/// Name prefix of the built-in project roles.
const ROLE_PREFIX: &str = "loft-management-project-";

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
                    tenant::name(user).to_owned(),
                    tenant::text(user, "/spec/username").to_owned(),
                    tenant::text(user, "/spec/email").to_owned(),
                    state.to_owned(),
                    names(&user["status"]["teams"]),
                    names(&user["spec"]["clusterRoles"]),
                ]
            };
            print_objects(app, &management.list(&USERS, None).await?, output.output, headers, row)
        }
        UserCommand::Create {
            name,
            display_name,
            email,
            roles,
        } => {
            let roles: Vec<Value> = roles.iter().map(|r| json!({ "name": r })).collect();
            let mut spec = json!({ "username": name });
            set_optional(&mut spec, "displayName", display_name);
            set_optional(&mut spec, "email", email);
            if !roles.is_empty() {
                spec["clusterRoles"] = roles.into();
            }
            create(&management, &USERS, &name, spec).await?;
            app.output.line(&format!("{name} created"))?;
            app.output.note(&format!(
                "run `hanse user reset-password {name}` to let the user set a password, or `hanse key create \
                     --user {name}` to create an access key"
            ));
            Ok(())
        }
        UserCommand::Password(args) => passwords::set(app, &args).await,
        UserCommand::ResetPassword(args) => passwords::reset(app, &args).await,
        UserCommand::SignOut { name, all } => passwords::sign_out(app, name.as_deref(), all).await,
        UserCommand::Lock { name } => set_locked(app, &management, &name, true).await,
        UserCommand::Unlock { name } => set_locked(app, &management, &name, false).await,
        UserCommand::Delete { name } => delete(app, &management, &USERS, "user", &name).await,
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

/// Runs a `team` subcommand.
pub(crate) async fn team(app: &App, command: TeamCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        TeamCommand::List(output) => {
            let row = |team: &Value| {
                vec![
                    tenant::name(team).to_owned(),
                    tenant::text(team, "/spec/displayName").to_owned(),
                    names(&team["spec"]["users"]),
                    names(&team["spec"]["groups"]),
                    names(&team["spec"]["clusterRoles"]),
                ]
            };
            let headers = &["NAME", "DISPLAY NAME", "USERS", "GROUPS", "ROLES"];
            print_objects(app, &management.list(&TEAMS, None).await?, output.output, headers, row)
        }
        TeamCommand::Create {
            name,
            display_name,
            users,
        } => {
            let mut spec = json!({ "users": users });
            set_optional(&mut spec, "displayName", display_name);
            create(&management, &TEAMS, &name, spec).await?;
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
        TeamCommand::Delete { name } => delete(app, &management, &TEAMS, "team", &name).await,
    }
}

async fn set_team_member(management: &ManagementClient, team: &str, user: &str, is_member: bool) -> Result<()> {
    update_with_retry(management, &TEAMS, "team", team, |object| {
        let users = list_mut(object, "users")?;
        users.retain(|u| u != user);
        if is_member {
            users.push(user.into());
        }
        Ok(())
    })
    .await
}

/// Runs a `members` subcommand.
pub(crate) async fn members(app: &App, command: MembersCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        MembersCommand::List { project, output } => {
            tenant::require_project(&management, &project.project).await?;
            let object: Option<Value> = management.get(&PROJECTS, None, &project.project).await?;
            let object = object.unwrap_or_default();
            let members = object["spec"]["members"]
                .as_array()
                .map(Vec::as_slice)
                .unwrap_or_default();
            let row = |member: &Value| {
                let role = tenant::text(member, "/clusterRole");
                vec![
                    tenant::text(member, "/kind").to_owned(),
                    tenant::text(member, "/name").to_owned(),
                    role.strip_prefix(ROLE_PREFIX).unwrap_or(role).to_owned(),
                ]
            };
            print_objects(app, members, output.output, &["KIND", "NAME", "ROLE"], row)
        }
        MembersCommand::Add { member, role } => {
            let role = match role.as_str() {
                "admin" | "user" | "viewer" => format!("{ROLE_PREFIX}{role}"),
                _ => {
                    require_exists(&management, &CLUSTER_ROLE_TEMPLATES, "role", &role).await?;
                    role
                }
            };
            set_project_role(app, &management, &member, Some(&role)).await
        }
        MembersCommand::Remove { member } => set_project_role(app, &management, &member, None).await,
    }
}

/// Checks that the object exists. If the caller may not read it, the check passes and is left to the server.
pub(super) async fn require_exists(
    management: &ManagementClient,
    kind: &KindName,
    noun: &str,
    name: &str,
) -> Result<()> {
    match management.get::<Value>(kind, None, name).await {
        Ok(Some(_)) => return Ok(()),
        Ok(None) => {}
        Err(error) if error.kind() == ErrorClass::Denied => return Ok(()),
        Err(error) => return Err(error),
    }
    Err(not_found_error(management, kind, noun, name).await)
}

/// Kinds that can be created with `hanse KIND create NAME`.
const CREATABLE_KINDS: [&KindName; 3] = [&PROJECTS, &TEAMS, &USERS];

/// Builds a not-found error. Its hint suggests similar names that the caller can see, and how to create the object.
pub(super) async fn not_found_error(management: &ManagementClient, kind: &KindName, noun: &str, name: &str) -> Error {
    let all: Vec<Value> = management.list(kind, None).await.unwrap_or_default();
    let names: Vec<&str> = all.iter().map(tenant::name).collect();
    let mut hints: Vec<String> = near::did_you_mean(name, &names).into_iter().collect();
    if !names.is_empty() && hints.is_empty() {
        hints.push(format!("the {noun}s are: {}", tenant::name_list(&all)));
    }
    if CREATABLE_KINDS.contains(&kind) && hanse_api::name::check_subdomain(name).is_ok() {
        hints.push(format!("create it with `hanse {noun} create {name}`"));
    }
    let error = Error::not_found(format!("there is no {noun} {name:?}"));
    if hints.is_empty() {
        error
    } else {
        error.hint(hints.join("; ").replace("?; ", "? "))
    }
}

async fn set_project_role(
    app: &App,
    management: &ManagementClient,
    member: &MemberArgs,
    role: Option<&str>,
) -> Result<()> {
    let project = &member.project.project;
    tenant::require_project(management, project).await?;
    let (kind, name) = match (&member.user, &member.team) {
        (Some(user), _) => ("User", user),
        (None, Some(team)) => ("Team", team),
        (None, None) => return Err(Error::usage("--user or --team is required")),
    };
    if role.is_some() && name != "*" {
        let names = if kind == "User" { &USERS } else { &TEAMS };
        require_exists(management, names, &kind.to_ascii_lowercase(), name).await?;
    }
    update_with_retry(management, &PROJECTS, "project", project, |object| {
        let members = list_mut(object, "members")?;
        members.retain(|m| m["kind"] != kind || m["name"] != name.as_str());
        if let Some(role) = role {
            members.push(json!({ "kind": kind, "name": name, "clusterRole": role }));
        }
        Ok(())
    })
    .await?;
    let relation = if role.is_some() { "is" } else { "is no longer" };
    app.output.line(&format!(
        "{} {name} {relation} a member of {project}",
        kind.to_ascii_lowercase()
    ))
}

/// Prints objects as a document or as a table.
pub(super) fn print_objects(
    app: &App,
    objects: &[Value],
    format: Format,
    headers: &[&'static str],
    row: impl Fn(&Value) -> Vec<String>,
) -> Result<()> {
    if print_document(&app.output, format, &objects)? {
        return Ok(());
    }
    let mut table = Table::new(headers);
    objects.iter().for_each(|object| table.row(row(object)));
    app.output.print(&table.render(app.output.out))
}

/// Returns the comma-separated names of the items in a list.
fn names(list: &Value) -> String {
    let items = list.as_array().map(Vec::as_slice).unwrap_or_default();
    let names: Vec<&str> = items
        .iter()
        .filter_map(|v| v.as_str().or_else(|| v["name"].as_str()))
        .collect();
    names.join(",")
}

fn set_optional(spec: &mut Value, field: &str, text: Option<String>) {
    if let Some(text) = text {
        spec[field] = text.into();
    }
}

/// Returns the list at `spec.<field>`, creating it if it is absent.
fn list_mut<'a>(object: &'a mut Value, field: &str) -> Result<&'a mut Vec<Value>> {
    let list = &mut object["spec"][field];
    if list.is_null() {
        *list = json!([]);
    }
    list.as_array_mut()
        .ok_or_else(|| Error::failed(format!("the server's object has no list at spec.{field}")))
}

/// Creates a cluster-scoped object.
pub(super) async fn create(management: &ManagementClient, kind: &KindName, name: &str, spec: Value) -> Result<()> {
    let body = json!({
        "apiVersion": kind.api_version(), "kind": kind.kind, "metadata": { "name": name }, "spec": spec,
    });
    management.create::<Value>(kind, None, &body).await.map(|_| ())
}

/// Reads an object, applies `edit` and writes it back, retrying on conflict.
pub(super) async fn update_with_retry(
    management: &ManagementClient,
    kind: &KindName,
    noun: &str,
    name: &str,
    edit: impl Fn(&mut Value) -> Result<()>,
) -> Result<()> {
    if hanse_api::name::check_subdomain(name).is_err() {
        return Err(not_found_error(management, kind, noun, name).await);
    }
    let mut attempts = 0;
    loop {
        attempts += 1;
        let Some(mut object) = management.get::<Value>(kind, None, name).await? else {
            return Err(not_found_error(management, kind, noun, name).await);
        };
        edit(&mut object)?;
        match management.replace(kind, None, name, &object).await {
            Err(error) if error.kind() == ErrorClass::Conflict && attempts < MAX_UPDATE_ATTEMPTS => {}
            result => return result,
        }
    }
}

async fn delete(app: &App, management: &ManagementClient, kind: &KindName, noun: &str, name: &str) -> Result<()> {
    let deleted = hanse_api::name::check_subdomain(name).is_ok() && management.delete(kind, None, name).await?;
    if deleted {
        app.output.line(&format!("{name} deleted"))
    } else {
        Err(not_found_error(management, kind, noun, name).await)
    }
}
