//! `hanse share`: gives other users a role in a tenant cluster.

use crate::app::App;
use crate::client::Api;
use crate::flags::{self, OutputArgs, ProjectArgs};
use crate::output::table::Table;
use crate::tenant::Instance;
use clap::{ArgGroup, Args};
use hanse_api::access::RoleRule;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::meta::Object;
use hanse_local::error::{Error, Result};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Options of `share`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("subjects").args(["user", "team"]).multiple(true)))]
pub(crate) struct ShareArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    /// User to share it with (repeatable)
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// Team to share it with (repeatable)
    #[arg(long, value_name = "NAME")]
    team: Vec<String>,
    /// Their role in it, which replaces an earlier one: view, edit, admin, cluster-admin, or another ClusterRole
    #[arg(long, value_name = "NAME", default_value = "view", requires = "subjects")]
    role: String,
    /// Stop sharing it with them
    #[arg(long, requires = "subjects", conflicts_with = "role")]
    remove: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// The part of a tenant cluster's spec that shares it.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Sharing {
    extra_access_rules: Vec<RoleRule>,
}

/// Runs `hanse share`.
pub(crate) async fn share(app: &App, args: &ShareArgs) -> Result<()> {
    let management = app.management()?;
    let project = &args.project.project;
    let name = &args.name;
    Instance::tenant(&management, project, name).require().await?;

    let api: Api<Object<Sharing, Value>> = management.api_of(&VIRTUAL_CLUSTER_INSTANCES).project(project);
    if !args.user.is_empty() || !args.team.is_empty() {
        let change = |tenant: &mut Object<Sharing, Value>| edit(&mut tenant.spec.extra_access_rules, args);
        api.try_update_with(name, change).await?;
    }

    let rules = api.require(name).await?.into_inner().spec.extra_access_rules;
    let mut table = Table::new(&["KIND", "NAME", "ROLE"]);
    for rule in &rules {
        for (kind, names) in [("User", &rule.users), ("Team", &rule.teams)] {
            for name in names {
                table.row(vec![kind.to_owned(), name.clone(), rule.cluster_role.clone()]);
            }
        }
    }
    let table = table.or_note("it is shared with nobody; --user and --team share it");
    app.output.list(args.output.output, &rules, &table)
}

/// Gives the users and teams of `args` their new role, or none. Everyone else keeps theirs.
fn edit(rules: &mut Vec<RoleRule>, args: &ShareArgs) -> Result<bool> {
    let before = rules.clone();
    for rule in rules.iter_mut() {
        rule.users.retain(|name| !args.user.contains(name));
        rule.teams.retain(|name| !args.team.contains(name));
    }

    if args.remove && *rules == before {
        return Err(Error::not_found(format!("{} is not shared with them", args.name)));
    }

    rules.retain(|rule| !rule.users.is_empty() || !rule.teams.is_empty());
    if !args.remove {
        rules.push(RoleRule {
            users: args.user.clone(),
            teams: args.team.clone(),
            cluster_role: args.role.clone(),
        });
    }
    Ok(*rules != before)
}
