//! `hanse owner`: hands over an object in two steps, because a user becomes an owner only by their own write.

use crate::app::App;
use crate::client::ManagementClient;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::ProjectArgs;
use crate::objects::{self, MAX_UPDATE_ATTEMPTS};
use crate::tenant;
use clap::{Args, Subcommand};
use hanse_api::access::OWNERSHIP_OFFER;
use hanse_api::kinds::{PROJECT_SECRETS, SELVES, SPACE_INSTANCES, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{check_subdomain, project_namespace};
use serde_json::{Value, json};

#[derive(Debug, Subcommand)]
pub(crate) enum OwnerCommand {
    /// Let another member of the project change an object and take it over
    Offer {
        #[command(flatten)]
        object: ObjectArgs,
        /// Name of the user
        #[arg(long, value_name = "NAME")]
        user: String,
    },
    /// Withdraw an offer
    Withdraw(ObjectArgs),
    /// Become the owner, after an offer or as a project administrator
    Take {
        #[command(flatten)]
        object: ObjectArgs,
        /// Make this team of yours the owner instead
        #[arg(long, value_name = "NAME")]
        team: Option<String>,
    },
}

/// Selects an object in a project.
#[derive(Debug, Args)]
pub(crate) struct ObjectArgs {
    /// NAME of a tenant cluster, space/NAME or secret/NAME
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
}

/// Runs an `owner` subcommand.
pub(crate) async fn owner(app: &App, command: OwnerCommand) -> Result<()> {
    let management = app.management()?;
    match command {
        OwnerCommand::Offer { object, user } => {
            let verbs = ["get", "update", "patch"];
            let offer = json!({ "name": OWNERSHIP_OFFER, "users": [user], "verbs": verbs, "subresources": ["access"] });
            update(&management, &object, Some(offer), None).await?;
            let (name, project) = (object.name, object.project.project);
            app.output.line(&format!(
                "{user} can accept with `hanse owner take {name} --project {project}`"
            ))
        }
        OwnerCommand::Withdraw(object) => {
            update(&management, &object, None, None).await?;
            app.output.line(&format!("{} is no longer offered", object.name))
        }
        OwnerCommand::Take { object, team } => {
            let me: Value = management.create(&SELVES, None, &json!({})).await?;
            let (field, name) = match team.as_deref().or(me["status"]["team"]["name"].as_str()) {
                Some(team) => ("team", team),
                None => ("user", objects::text(&me, "/status/user/name")),
            };
            update(&management, &object, None, Some(json!({ field: name }))).await?;
            app.output.line(&format!("{field} {name} owns {}", object.name))
        }
    }
}

/// Replaces the object's offer, and its owner if one is given.
async fn update(
    management: &ManagementClient,
    args: &ObjectArgs,
    offer: Option<Value>,
    owner: Option<Value>,
) -> Result<()> {
    let (noun, name) = args.name.split_once('/').unwrap_or(("tenant", &args.name));
    let kind = match (noun, check_subdomain(name).is_ok()) {
        ("tenant", true) => &VIRTUAL_CLUSTER_INSTANCES,
        ("space", true) => &SPACE_INSTANCES,
        ("secret", true) => &PROJECT_SECRETS,
        _ => return Err(Error::usage("expected NAME, space/NAME or secret/NAME")),
    };
    tenant::require_project(management, &args.project.project).await?;
    let (namespace, mut attempts) = (project_namespace(&args.project.project), 0);
    loop {
        attempts += 1;
        let found = management.get::<Value>(kind, Some(&namespace), name).await?;
        let mut object =
            found.ok_or_else(|| Error::not_found(format!("there is no {noun} {name:?} that you can see")))?;
        let entries = objects::list_mut(&mut object, "access")?;
        entries.retain(|entry| entry["name"] != OWNERSHIP_OFFER);
        entries.extend(offer.clone());
        if let Some(owner) = &owner {
            object["spec"]["owner"] = owner.clone();
        }
        match management.replace(kind, Some(&namespace), name, &object).await {
            Err(error) if error.kind() == ErrorClass::Conflict && attempts < MAX_UPDATE_ATTEMPTS => {}
            result => return result,
        }
    }
}
