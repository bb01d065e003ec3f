//! `hanse members`: manages the members of a project.

use crate::app::App;
use crate::client::ManagementClient;
use crate::error::{Error, Result};
use crate::flags::{OutputArgs, ProjectArgs};
use crate::objects::{self, require_exists, update_with_retry};
use crate::tenant;
use clap::{Args, Subcommand};
use hanse_api::kinds::{CLUSTER_ROLE_TEMPLATES, PROJECT_INVITATIONS, PROJECTS, TEAMS, USERS};
use hanse_api::name::check_subdomain;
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
    /// Invite a user or team from outside the project
    Invite {
        #[command(flatten)]
        member: MemberArgs,
        /// Role to grant: admin, user, viewer, or a custom role
        #[arg(long, default_value = "user", value_name = "NAME")]
        role: String,
    },
    /// List the invitations for you and your teams
    Invitations {
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Accept an invitation
    Accept {
        /// Name of the invitation: PROJECT, or PROJECT.TEAM
        name: String,
    },
    /// Decline an invitation
    Decline {
        /// Name of the invitation: PROJECT, or PROJECT.TEAM
        name: String,
    },
    /// Remove a member and all of its roles from a project, or withdraw an invitation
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
            let entries = |list: &str| object["spec"][list].as_array().cloned().unwrap_or_default();
            let mut members = entries("members");
            for mut invitation in entries("invitations") {
                invitation["invited"] = true.into();
                members.push(invitation);
            }
            objects::print_objects(app, &members, output.output, &["KIND", "NAME", "ROLE"], member_row)
        }
        MembersCommand::Add { member, role } => {
            let role = role_name(&management, role).await?;
            set_project_role(app, &management, &member, Some(("members", &role))).await
        }
        MembersCommand::Invite { member, role } => {
            let role = role_name(&management, role).await?;
            set_project_role(app, &management, &member, Some(("invitations", &role))).await
        }
        MembersCommand::Invitations { output } => {
            let all: Vec<Value> = management.list(&PROJECT_INVITATIONS, None).await?;
            let row = |item: &Value| {
                let cells = ["/metadata/name", "/spec/invitedBy"].map(|field| objects::text(item, field).to_owned());
                [cells.to_vec(), member_row(&item["spec"]["member"])].concat()
            };
            objects::print_objects(app, &all, output.output, &["NAME", "FROM", "KIND", "FOR", "ROLE"], row)
        }
        MembersCommand::Accept { name } => {
            let all: Vec<Value> = management.list(&PROJECT_INVITATIONS, None).await?;
            let Some(item) = all.iter().find(|item| objects::name(item) == name) else {
                return Err(objects::not_found_error(&management, &PROJECT_INVITATIONS, "invitation", &name).await);
            };
            management.replace(&PROJECT_INVITATIONS, None, &name, item).await?;
            app.output
                .line(&format!("joined project {}", objects::text(item, "/spec/project")))
        }
        MembersCommand::Decline { name } => {
            if check_subdomain(&name).is_err() || !management.delete(&PROJECT_INVITATIONS, None, &name).await? {
                return Err(objects::not_found_error(&management, &PROJECT_INVITATIONS, "invitation", &name).await);
            }
            app.output.line(&format!("invitation {name} declined"))
        }
        MembersCommand::Remove { member } => set_project_role(app, &management, &member, None).await,
    }
}

fn member_row(member: &Value) -> Vec<String> {
    let role = objects::text(member, "/clusterRole");
    let state = if member["invited"] == true { " (invited)" } else { "" };
    vec![
        objects::text(member, "/kind").to_owned(),
        objects::text(member, "/name").to_owned(),
        format!("{}{state}", role.strip_prefix(ROLE_PREFIX).unwrap_or(role)),
    ]
}

async fn role_name(management: &ManagementClient, role: String) -> Result<String> {
    if matches!(role.as_str(), "admin" | "user" | "viewer") {
        return Ok(format!("{ROLE_PREFIX}{role}"));
    }
    require_exists(management, &CLUSTER_ROLE_TEMPLATES, "role", &role).await?;
    Ok(role)
}

/// Gives `member` a role in the list `members` or `invitations`, or removes it from both.
async fn set_project_role(
    app: &App,
    management: &ManagementClient,
    member: &MemberArgs,
    role: Option<(&str, &str)>,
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
        for list in ["invitations", role.map_or("members", |(list, _)| list)] {
            if let Some(entries) = object["spec"].get_mut(list).and_then(Value::as_array_mut) {
                entries.retain(|m| m["kind"] != kind || m["name"] != name.as_str());
            }
        }
        if let Some((list, role)) = role {
            objects::list_mut(object, list)?.push(json!({ "kind": kind, "name": name, "clusterRole": role }));
        }
        Ok(())
    })
    .await?;
    if let Some(("invitations", _)) = role {
        let suffix = member.team.as_ref().map(|team| format!(".{team}")).unwrap_or_default();
        return app.output.line(&format!(
            "invited {name}, who can join with `hanse members accept {project}{suffix}`"
        ));
    }
    let relation = if role.is_some() { "is" } else { "is no longer" };
    app.output.line(&format!(
        "{} {name} {relation} a member of {project}",
        kind.to_ascii_lowercase()
    ))
}
