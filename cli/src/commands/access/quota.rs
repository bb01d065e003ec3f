//! `hanse quota`: shows and changes the quotas of a project.

use crate::app::App;
use crate::client::ManagementClient;
use crate::flags::OutputArgs;
use crate::output::table::Table;
use clap::{Args, Subcommand};
use hanse_api::access::Project;
use hanse_api::access::quota::{QuotaStatus, Quotas, format_amount};
use hanse_api::nodes::labels::ALL_GPUS_QUOTA;
use hanse_api::quantity::Quantity;
use hanse_local::error::{Error, Result};

/// Options of `quota`.
#[derive(Debug, Args)]
pub(crate) struct QuotaArgs {
    #[command(subcommand)]
    command: Option<QuotaCommand>,
    /// Name of the project [default: the current project]
    #[arg(short, long, global = true, value_name = "NAME")]
    #[arg(default_value = "default", hide_default_value = true)]
    project: String,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, Subcommand)]
enum QuotaCommand {
    /// Set limits and keep all others. A limit below the current usage deletes nothing (administrators only)
    Set {
        /// Limits, such as virtualclusterinstances=10, requests.cpu=40, nodeclaims.gpus=32 for the GPUs of all
        /// machines, or gpu.hanse.dev/h100=16 for those of one model
        #[arg(required = true, value_name = "NAME=LIMIT", value_parser = parse_limit)]
        limits: Vec<(String, String)>,
        /// Limit each user and each team, instead of the whole project
        #[arg(long)]
        per_user: bool,
    },
    /// Remove limits (administrators only)
    Unset {
        /// Names of the limits
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Remove limits of each user and each team, instead of the whole project
        #[arg(long)]
        per_user: bool,
    },
}

/// Splits at the last `=`, because a name such as `virtualclusterinstances.template=small` contains one.
fn parse_limit(text: &str) -> std::result::Result<(String, String), String> {
    let (name, limit) = text.rsplit_once('=').ok_or("expected NAME=LIMIT, such as pods=100")?;
    limit
        .parse::<Quantity>()
        .map_err(|error| format!("the limit {error}"))?;
    Ok((name.to_owned(), limit.to_owned()))
}

/// Runs `quota` or one of its subcommands.
pub(crate) async fn quota(app: &App, args: QuotaArgs) -> Result<()> {
    let management = app.management()?;
    let project = args.project.as_str();
    if let Some(command) = &args.command {
        let mut is_unbounded = false;
        let change = |object: &mut Project| {
            let limits_all = |project: &Project| project.quotas().project.contains_key(ALL_GPUS_QUOTA);
            let was_bounded = limits_all(object);
            edit(&mut object.spec.quotas, command)?;
            is_unbounded = was_bounded && !limits_all(object);
            Ok(true)
        };
        management.api().try_update_with(project, change).await?;
        if is_unbounded {
            app.output.warn(&format!(
                "GPU models without a limit of their own are now unlimited; to limit all together, run `hanse quota \
                 set --project {project} {ALL_GPUS_QUOTA}=N`"
            ));
        }
    }

    let status = load(&management, project).await?;
    if app.output.print_document(args.output.output, &status)? {
        return Ok(());
    }
    if status.project.limit.is_empty() && status.user.limit.is_empty() {
        app.output.line(&format!("project {project} has no quotas"))?;
        app.output.note("an administrator can set them with `hanse quota set`");
        return Ok(());
    }

    let mut table = Table::new(&["SCOPE", "RESOURCE", "USED", "LIMIT", "AVAILABLE"]);
    for row in rows(&status) {
        table.row(row);
    }
    app.output.print(&table.render(app.output.out))?;

    if status.allowances.is_empty() {
        return Ok(());
    }

    let mut table = Table::new(&["REGION", "SCOPE", "RESOURCE", "USED", "ALLOWANCE", "STATUS"]);
    for part in status.allowances {
        let contact = match part.cut_off_since {
            Some(since) => format!("Cut off since {since}"),
            None => "Connected".to_owned(),
        };
        table.row(vec![
            part.region,
            part.scope,
            part.resource,
            part.used,
            part.amount,
            contact,
        ]);
    }
    app.output.print(&format!("\n{}", table.render(app.output.out)))
}

async fn load(management: &ManagementClient, project: &str) -> Result<QuotaStatus> {
    let object = management.api::<Project>().require(project).await?.into_inner();
    if object.quotas().is_empty() {
        return Ok(QuotaStatus::default());
    }
    let missing = || Error::failed(format!("the server did not report the usage of project {project}"));
    Ok(*object.status.quotas.ok_or_else(missing)?)
}

fn edit(quotas: &mut Quotas, command: &QuotaCommand) -> Result<()> {
    let (QuotaCommand::Set { per_user, .. } | QuotaCommand::Unset { per_user, .. }) = command;
    let (current, which) = if *per_user {
        (&mut quotas.user, "per-user")
    } else {
        (&mut quotas.project, "project")
    };
    match command {
        QuotaCommand::Set { limits, .. } => current.extend(limits.iter().cloned()),
        QuotaCommand::Unset { names, .. } => {
            if let Some(name) = names.iter().find(|name| !current.contains_key(*name)) {
                let error = Error::not_found(format!("there is no {which} limit {name:?}"));
                return Err(error.with_hint("`hanse quota` shows the limits; pass --per-user for those of each user"));
            }
            current.retain(|name, _| !names.contains(name));
        }
    }
    Ok(())
}

/// Returns how much of a limit the regions that are cut off hold beyond their last known usage.
fn held_while_cut_off(status: &QuotaStatus, scope: &str, name: &str) -> Quantity {
    let parts = status.allowances.iter();
    parts
        .filter(|part| part.cut_off_since.is_some() && part.scope == scope && part.resource == name)
        .filter_map(|part| Some(part.amount.parse::<Quantity>().ok()?.minus(part.used.parse().ok()?)))
        .fold(Quantity::ZERO, Quantity::plus)
}

/// Returns the cell that says how much of `limit` can still be used.
fn available(status: &QuotaStatus, scope: &str, name: &str, used: &str, limit: &str) -> String {
    let (Ok(limit), Ok(used)) = (limit.parse::<Quantity>(), used.parse::<Quantity>()) else {
        return "-".to_owned();
    };
    if used > limit {
        return "0 (exceeded)".to_owned();
    }

    let unused = limit.minus(used);
    let held = held_while_cut_off(status, scope, name).min(unused);
    let free = format_amount(name, unused.minus(held));
    if held == Quantity::ZERO {
        free
    } else {
        format!("{free} ({} set aside for cut-off regions)", format_amount(name, held))
    }
}

/// Returns the row for the resource `name` in `scope`.
fn row(status: &QuotaStatus, scope: &str, name: &str, used: &str, limit: Option<&String>) -> Vec<String> {
    let limit = limit.map_or("-", String::as_str);
    vec![
        scope.to_owned(),
        name.to_owned(),
        used.to_owned(),
        limit.to_owned(),
        available(status, scope, name, used, limit),
    ]
}

/// Returns the rows for the project, for the per-user limits and for each owner.
fn rows(status: &QuotaStatus) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for (name, used) in &status.project.used {
        rows.push(row(status, "project", name, used, status.project.limit.get(name)));
    }

    let owner_limits = &status.user.limit;
    for (name, limit) in owner_limits {
        rows.push(row(status, "each owner", name, "-", Some(limit)));
    }

    for (kind, owners) in [("user", &status.user.used.users), ("team", &status.user.used.teams)] {
        for (owner, usage) in owners {
            let scope = format!("{kind} {owner}");
            for (name, used) in usage {
                rows.push(row(status, &scope, name, used, owner_limits.get(name)));
            }
        }
    }
    rows
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn limit_is_split_at_the_last_equals_sign() {
        let name = "virtualclusterinstances.template=small";
        assert_eq!(parse_limit(&format!("{name}=2")), Ok((name.to_owned(), "2".to_owned())));
        assert!(parse_limit(name).is_err() && parse_limit("pods").is_err() && parse_limit("pods=-1").is_err());
    }

    #[test]
    fn allowance_of_a_region_that_is_cut_off_is_not_available() {
        let connected = json!({ "scope": "project", "resource": "pods", "amount": "4", "used": "1" });
        let mut cut_off = connected.clone();
        cut_off["cutOffSince"] = "2027-01-01T00:00:00Z".into();
        let project = json!({ "limit": { "pods": "10" }, "used": { "pods": "2" } });
        let status = json!({ "project": project, "allowances": [connected, cut_off] });
        let rows = rows(&serde_json::from_value(status).unwrap());
        assert_eq!(rows[0][4], "5 (3 set aside for cut-off regions)");
    }

    #[test]
    fn table_shows_who_uses_what() {
        let status = json!({
            "project": { "limit": { "memory": "2Gi" }, "used": { "memory": "512Mi", "pods": "3" } },
            "user": { "limit": { "pods": "2" }, "used": { "teams": { "red": { "memory": "512Mi", "pods": "3" } } } },
        });
        let rows = rows(&serde_json::from_value(status).unwrap());
        let expected = [
            "project|memory|512Mi|2Gi|1536Mi",
            "project|pods|3|-|-",
            "each owner|pods|-|2|-",
            "team red|memory|512Mi|-|-",
            "team red|pods|3|2|0 (exceeded)",
        ];
        assert_eq!(rows.iter().map(|row| row.join("|")).collect::<Vec<_>>(), expected);
    }
}
