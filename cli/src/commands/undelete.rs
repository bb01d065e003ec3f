//! `hanse undelete`: lists and restores deleted tenant clusters.

use super::create::check_name;
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path as api_path;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{OutputArgs, TimeoutArgs};
use crate::objects::{self, text};
use crate::output::Format;
use crate::output::progress::Step;
use crate::tenant;
use clap::Args;
use hanse_api::kinds::{DELETED_VIRTUAL_CLUSTERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::name::{project_namespace, project_of_namespace};
use serde_json::{Value, json};

/// Options of `undelete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UndeleteArgs {
    /// Name of the deleted tenant cluster, or its ID if several had that name
    #[arg(required_unless_present = "list")]
    name: Option<String>,
    /// List the tenant clusters that can be restored
    #[arg(short, long, conflicts_with_all = ["name", "new_name", "no_wait"])]
    list: bool,
    /// Name of the project [default: default, or all with --list]
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// Restore it under another name
    #[arg(long = "as", value_name = "NAME")]
    new_name: Option<String>,
    /// Do not wait for the tenant cluster to become ready
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `hanse undelete`.
pub(crate) async fn undelete(app: &App, args: &UndeleteArgs) -> Result<()> {
    args.new_name.as_deref().map(check_name).transpose()?;
    let management = app.management()?;
    let Some(name) = &args.name else {
        return list(app, &management, args.project.as_deref(), args.output.output).await;
    };
    let project = args.project.as_deref().unwrap_or("default");
    tenant::require_project(&management, project).await?;
    let Some(record) = find(&management, project, name).await? else {
        let message =
            format!("there is no deleted tenant cluster {name:?} in project {project:?} that you can restore");
        return Err(Error::not_found(message).with_hint(
            "see `hanse undelete --list`; a tenant cluster appears there once its host has stopped it, until it expires",
        ));
    };
    let name = args.new_name.as_deref().unwrap_or_else(|| text(&record, "/spec/name"));
    let mut step = Step::start(app.output, &app.clock, &format!("restoring {name}"));
    let namespace = project_namespace(project);
    let path = api_path(
        &DELETED_VIRTUAL_CLUSTERS,
        Some(&namespace),
        Some(objects::name(&record)),
    );
    let restored = management
        .post(format!("{path}/restore"), &json!({ "spec": { "name": name } }))
        .await;
    restored.map_err(|error| match error.to_string().contains("already exists") {
        true => error.with_hint("add --as NEW-NAME"),
        false => error,
    })?;
    if args.no_wait {
        step.done("restored; not waiting for it to become ready");
    } else {
        tenant::wait_ready(&management, project, name, &mut step, args.timeout.timeout).await?;
        step.done("ready");
    }
    let instance: Option<Value> = management
        .get(&VIRTUAL_CLUSTER_INSTANCES, Some(&namespace), name)
        .await?;
    if app.output.print_document(args.output.output, &instance)? {
        return Ok(());
    }
    app.output.line(&format!(
        "{name} restored; use it with `hanse connect {name} --project {project}`"
    ))
}

/// Returns the deleted tenant cluster with this ID or name. Fails if several have the name.
pub(super) async fn find(management: &ManagementClient, project: &str, name: &str) -> Result<Option<Value>> {
    let namespace = project_namespace(project);
    select(
        management.list(&DELETED_VIRTUAL_CLUSTERS, Some(&namespace)).await?,
        name,
    )
}

fn select(mut records: Vec<Value>, name: &str) -> Result<Option<Value>> {
    if let Some(position) = records.iter().position(|record| objects::name(record) == name) {
        return Ok(Some(records.swap_remove(position)));
    }
    records.retain(|record| text(record, "/spec/name") == name);
    if records.len() <= 1 {
        return Ok(records.pop());
    }
    let describe = |record: &Value| format!("{} (deleted at {})", objects::name(record), deleted_at(record));
    records.sort_by(|a, b| deleted_at(b).cmp(deleted_at(a)));
    let choices: Vec<String> = records.iter().map(describe).collect();
    let message = format!("{} deleted tenant clusters are named {name:?}", records.len());
    Err(Error::new(ErrorClass::Conflict, message).with_hint(format!("use one of these IDs: {}", choices.join(", "))))
}

fn deleted_at(record: &Value) -> &str {
    text(record, "/metadata/creationTimestamp")
}

async fn list(app: &App, management: &ManagementClient, project: Option<&str>, format: Format) -> Result<()> {
    if let Some(project) = project {
        tenant::require_project(management, project).await?;
    }
    let namespace = project.map(project_namespace);
    let records: Vec<Value> = management.list(&DELETED_VIRTUAL_CLUSTERS, namespace.as_deref()).await?;
    if records.is_empty() && matches!(format, Format::Table | Format::Wide) {
        app.output.note("no deleted tenant clusters can be restored");
        return Ok(());
    }
    let (headers, now) = (
        ["NAME", "PROJECT", "OWNER", "REASON", "AGE", "EXPIRES", "ID"],
        app.clock.wall(),
    );
    objects::print_objects(app, &records, format, &headers, |record| {
        let owner = match text(record, "/spec/owner/team") {
            "" => text(record, "/spec/owner/user"),
            team => team,
        };
        let reason = if record["spec"]["automatic"] == true {
            "Inactive"
        } else if record["spec"]["orphaned"] == true {
            "Orphaned"
        } else if record["spec"]["withProject"] == true {
            "ProjectDeleted"
        } else {
            "Deleted"
        };
        vec![
            text(record, "/spec/name").to_owned(),
            project_of_namespace(text(record, "/metadata/namespace"))
                .unwrap_or_default()
                .to_owned(),
            owner.to_owned(),
            reason.to_owned(),
            objects::age(record, now),
            record["spec"]["expires"].as_str().unwrap_or("never").to_owned(),
            objects::name(record).to_owned(),
        ]
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_selects_a_record_only_if_it_is_unique() {
        let record = |id: &str, name: &str| json!({ "metadata": { "name": id }, "spec": { "name": name } });
        let records = vec![record("a-1", "a"), record("a-2", "a"), record("b-1", "b")];
        assert_eq!(select(records.clone(), "b").unwrap(), Some(record("b-1", "b")));
        assert_eq!(select(records.clone(), "a-2").unwrap(), Some(record("a-2", "a")));
        assert_eq!(select(records.clone(), "c").unwrap(), None);
        let error = select(records, "a").unwrap_err();
        assert!(
            error
                .hint()
                .is_some_and(|hint| hint.contains("a-1") && hint.contains("a-2")),
            "{error}"
        );
    }
}
