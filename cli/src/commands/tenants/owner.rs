//! `hanse owner`: hands over an object in two steps, because a user becomes an owner only by their own write.

use crate::app::App;
use crate::client::{AnyObject, ManagementClient};
use crate::commands::access::user::password::caller;
use crate::flags::ProjectArgs;
use crate::tenant;
use clap::{Args, Subcommand};
use hanse_api::access::{AccessEntry, OWNERSHIP_OFFER, Owner};
use hanse_api::commands::TakeOverGrants;
use hanse_api::kinds::{
    APP_INSTANCES, NODE_CLAIMS, PLATFORM_NAMESPACE, PROJECT_SECRETS, PROJECTS, SPACE_INSTANCES,
    VIRTUAL_CLUSTER_INSTANCES, WEBHOOKS,
};
use hanse_api::meta::Object;
use hanse_api::name::check_subdomain;
use hanse_local::error::{Error, ErrorClass, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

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
    /// Take over what another user has granted, so that it keeps working after they leave
    TakeGrants(TakeGrantsArgs),
}

/// Options of `owner take-grants`.
#[derive(Debug, Args)]
pub(crate) struct TakeGrantsArgs {
    /// NAME of a tenant cluster, or KIND/NAME of a space, secret, app, node, webhook or project
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// Select a webhook that receives the events of all projects
    #[arg(long, conflicts_with = "project")]
    platform: bool,
    /// User or team that made the grants
    #[arg(long, value_name = "NAME")]
    from: String,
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
            let offer = AccessEntry {
                name: OWNERSHIP_OFFER.to_owned(),
                users: vec![user.clone()],
                verbs: ["get", "update", "patch"].map(str::to_owned).into(),
                subresources: vec!["access".to_owned()],
                ..AccessEntry::default()
            };
            update(&management, &object, Some(offer), None).await?;

            let name = object.name;
            let project = object.project.project;
            app.output.line(&format!(
                "{user} can accept with `hanse owner take {name} --project {project}`"
            ))
        }
        OwnerCommand::Withdraw(object) => {
            update(&management, &object, None, None).await?;
            app.output.line(&format!("{} is no longer offered", object.name))
        }
        OwnerCommand::TakeGrants(args) => take_grants(app, &management, &args).await,
        OwnerCommand::Take { object, team } => {
            let me = caller(&management).await?;
            let user = me.user.unwrap_or_default().name;
            let (owner, label) = match team.or(me.team.map(|team| team.name)) {
                Some(team) => (Owner::team(&team), format!("team {team}")),
                None => (Owner::user(&user), format!("user {user}")),
            };
            update(&management, &object, None, Some(owner)).await?;
            app.output.line(&format!("{label} owns {}", object.name))
        }
    }
}

async fn take_grants(app: &App, management: &ManagementClient, args: &TakeGrantsArgs) -> Result<()> {
    let (noun, name) = args.name.split_once('/').unwrap_or(("tenant", &args.name));
    let kind = match noun {
        "tenant" => &VIRTUAL_CLUSTER_INSTANCES,
        "space" => &SPACE_INSTANCES,
        "secret" => &PROJECT_SECRETS,
        "app" => &APP_INSTANCES,
        "node" => &NODE_CLAIMS,
        "webhook" => &WEBHOOKS,
        "project" => &PROJECTS,
        _ => {
            return Err(Error::usage(
                "KIND must be space, secret, app, node, webhook or project",
            ));
        }
    };

    let api = management.api_of::<AnyObject>(kind);
    let api = if args.platform {
        api.within(Some(PLATFORM_NAMESPACE))
    } else {
        api.project(&args.project.project)
    };
    let Some(object) = api.get(name).await? else {
        return Err(Error::not_found(format!(
            "there is no {noun} {name:?} that you can see"
        )));
    };

    let grantor = args.from.clone();
    api.command(&object, TakeOverGrants { grantor }).await?;

    app.output
        .line(&format!("took over the grants of {} on {}", args.from, args.name))
}

/// The fields that all kinds with an owner share.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Sharing {
    owner: Option<Owner>,
    access: Vec<AccessEntry>,
}

/// Replaces the object's offer, and its owner if one is given.
async fn update(
    management: &ManagementClient,
    args: &ObjectArgs,
    offer: Option<AccessEntry>,
    owner: Option<Owner>,
) -> Result<()> {
    let (noun, name) = args.name.split_once('/').unwrap_or(("tenant", &args.name));
    let is_valid = check_subdomain(name).is_ok();
    let kind = match noun {
        "tenant" if is_valid => &VIRTUAL_CLUSTER_INSTANCES,
        "space" if is_valid => &SPACE_INSTANCES,
        "secret" if is_valid => &PROJECT_SECRETS,
        _ => return Err(Error::usage("expected NAME, space/NAME or secret/NAME")),
    };

    tenant::require_project(management, &args.project.project).await?;
    let edit = |Object { spec, .. }: &mut Object<Sharing, Value>| {
        spec.access.retain(|entry| entry.name != OWNERSHIP_OFFER);
        if let Some(offer) = &offer {
            spec.access.push(offer.clone());
        }
        if owner.is_some() {
            spec.owner.clone_from(&owner);
        }
    };

    let api = management.api_of(kind).project(&args.project.project);
    api.update_with(name, edit).await.map_err(|error| match error.kind() {
        ErrorClass::NotFound => Error::not_found(format!("there is no {noun} {name:?} that you can see")),
        _ => error,
    })
}
