//! `hanse members`: manages the members of a project.

use crate::app::App;
use crate::client::ManagementClient;
use crate::error::{Error, Result};
use crate::flags::{OutputArgs, ProjectArgs};
use crate::objects::{self, require_exists, update_with_retry};
use crate::tenant;
use clap::{Args, Subcommand};
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, PROJECTS, TEAMS, USERS};
use serde_json::{Value, json};

/// Name prefix of the built-in project roles.
const ROLE_PREFIX: &str = "loft-management-project-";

#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// List the members of a project
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        project: ProjectArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Grant a role in a project, replacing the member's previous role
    Add {
        #[command(flatten)]
        member: MemberArgs,
        /// Role to grant: admin, user, viewer, or a custom role
        #[arg(long, default_value = "user", value_name = "NAME")]
        role: String,
    },
    /// Remove a member and all of its roles from a project
    Remove {
        #[command(flatten)]
        member: MemberArgs,
    },
}

/// Selects a user or team as a member of a project.
#[derive(Clone, Debug, Args)]
pub(crate) struct MemberArgs {
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Name of the user, or * for all users
    #[arg(long, value_name = "NAME", conflicts_with = "team", required_unless_present = "team")]
    pub(crate) user: Option<String>,
    /// Name of the team
    #[arg(long, value_name = "NAME")]
    pub(crate) team: Option<String>,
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
                let role = objects::text(member, "/clusterRole");
                vec![
                    objects::text(member, "/kind").to_owned(),
                    objects::text(member, "/name").to_owned(),
                    role.strip_prefix(ROLE_PREFIX).unwrap_or(role).to_owned(),
                ]
            };
            objects::print_objects(app, members, output.output, &["KIND", "NAME", "ROLE"], row)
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
        let members = objects::list_mut(object, "members")?;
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
