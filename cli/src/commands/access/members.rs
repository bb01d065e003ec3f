//! `hanse member`: manages the members of a project.

use crate::app::App;
use crate::client::{AnyObject, Api, ManagementClient, Served};
use crate::flags::{OutputArgs, ProjectArgs};
use crate::output::table::Table;
use crate::tenant;
use clap::{Args, Subcommand};
use hanse_api::access::{ClusterRoleTemplate, Member, Project};
use hanse_api::kinds::{PROJECT_INVITATIONS, PROJECTS, TEAMS, USERS};
use hanse_api::meta::Object;
use hanse_api::requests::InvitationSpec;
use hanse_local::error::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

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

/// Runs a `member` subcommand.
pub(crate) async fn members(app: &App, command: MembersCommand) -> Result<()> {
    let management = app.management()?;
    let invitations: Api<Object<InvitationSpec, Value>> = management.api_of(&PROJECT_INVITATIONS);
    match command {
        MembersCommand::List { project, output } => {
            tenant::require_project(&management, &project.project).await?;
            let object: Served<Object<Lists, Value>> = management.api_of(&PROJECTS).require(&project.project).await?;

            let members = object
                .spec
                .members
                .iter()
                .map(|member| Entry { member, invited: false });
            let invited = object
                .spec
                .invitations
                .iter()
                .map(|member| Entry { member, invited: true });
            let all = Vec::from_iter(members.chain(invited));

            let table = Table::of(&["KIND", "NAME", "ROLE"], &all, |e| member_row(e.member, e.invited));
            app.output.list(output.output, &all, &table)
        }
        MembersCommand::Add { member, role } => {
            let role = role_name(&management, role).await?;
            set_project_role(app, &management, &member, Change::Add(role)).await
        }
        MembersCommand::Invite { member, role } => {
            let role = role_name(&management, role).await?;
            set_project_role(app, &management, &member, Change::Invite(role)).await
        }
        MembersCommand::Invitations { output } => {
            let all = invitations.list().await?;
            let table = Table::of(&["NAME", "FROM", "KIND", "FOR", "ROLE"], &all, |item| {
                let mut cells = vec![item.name().to_owned(), item.spec.invited_by.clone()];
                cells.extend(member_row(&item.spec.member, false));
                cells
            });
            app.output.list(output.output, &all, &table)
        }
        MembersCommand::Accept { name } => {
            let all = invitations.list().await?;
            let Some(item) = all.iter().find(|item| item.name() == name) else {
                return Err(invitations.not_found(&name).await);
            };
            management.put(invitations.path(&name), item).await?;
            app.output
                .line(&format!("joined project {}", item.spec.project.as_str()))
        }
        MembersCommand::Decline { name } => {
            if invitations.delete(&name).await?.is_none() {
                return Err(invitations.not_found(&name).await);
            }
            app.output.line(&format!("invitation {name} declined"))
        }
        MembersCommand::Remove { member } => set_project_role(app, &management, &member, Change::Remove).await,
    }
}

/// A member or an invitation in `member list`.
#[derive(Serialize)]
struct Entry<'a> {
    #[serde(flatten)]
    member: &'a Served<Member>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    invited: bool,
}

/// The lists of a project's `spec`, with their entries as the server sent them.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Lists {
    members: Vec<Served<Member>>,
    invitations: Vec<Served<Member>>,
}

/// A change of a membership, with the name of the role.
enum Change {
    Add(String),
    Invite(String),
    Remove,
}

fn member_row(member: &Member, invited: bool) -> Vec<String> {
    let role = member.cluster_role.as_str();
    let state = if invited { " (invited)" } else { "" };
    vec![
        member.kind.clone(),
        member.name.clone(),
        format!("{}{state}", role.strip_prefix(ROLE_PREFIX).unwrap_or(role)),
    ]
}

async fn role_name(management: &ManagementClient, role: String) -> Result<String> {
    if matches!(role.as_str(), "admin" | "user" | "viewer") {
        return Ok(format!("{ROLE_PREFIX}{role}"));
    }
    management.api::<ClusterRoleTemplate>().require_exists(&role).await?;
    Ok(role)
}

/// Gives `member` a role in the list `members` or `invitations`, or removes it from both.
async fn set_project_role(app: &App, management: &ManagementClient, member: &MemberArgs, change: Change) -> Result<()> {
    let project = &member.project.project;
    tenant::require_project(management, project).await?;

    let (kind, name) = match (&member.user, &member.team) {
        (Some(user), _) => ("User", user),
        (None, Some(team)) => ("Team", team),
        (None, None) => return Err(Error::usage("--user or --team is required")),
    };
    let is_removed = matches!(change, Change::Remove);
    if !is_removed && name != "*" {
        let names = if kind == "User" { &USERS } else { &TEAMS };
        management.api_of::<AnyObject>(names).require_exists(name).await?;
    }

    let is_other = |member: &Member| member.kind != kind || member.name != *name;
    let with_role = |role: &str| Member {
        kind: kind.to_owned(),
        name: name.clone(),
        cluster_role: role.to_owned(),
    };
    let edit = |Project { spec, .. }: &mut Project| {
        spec.invitations.retain(is_other);
        match &change {
            Change::Add(role) => {
                spec.members.retain(is_other);
                spec.members.push(with_role(role));
            }
            Change::Invite(role) => spec.invitations.push(with_role(role)),
            Change::Remove => spec.members.retain(is_other),
        }
    };
    management.api().update_with(project, edit).await?;

    if let Change::Invite(_) = change {
        let suffix = member.team.as_ref().map(|team| format!(".{team}")).unwrap_or_default();
        return app.output.line(&format!(
            "invited {name}, who can join with `hanse member accept {project}{suffix}`"
        ));
    }

    let relation = if is_removed { "is no longer" } else { "is" };
    app.output.line(&format!(
        "{} {name} {relation} a member of {project}",
        kind.to_ascii_lowercase()
    ))
}
