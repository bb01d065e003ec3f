//! `hanse undelete`: lists and restores deleted tenant clusters.

use super::create::check_name;
use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::flags::{self, OutputArgs, ProjectArgs, TimeoutArgs};
use crate::objects;
use crate::output::Format;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::tenant::{self, Instance};
use clap::Args;
use hanse_api::tenants::DeletedVirtualCluster;
use hanse_local::error::{Error, ErrorClass, Result};
use serde_json::json;

type Record = Served<DeletedVirtualCluster>;

/// Options of `undelete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct UndeleteArgs {
    /// Name of the deleted tenant cluster, or its ID if several had that name
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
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
    if let Some(new_name) = &args.new_name {
        check_name(new_name)?;
    }

    let management = app.management()?;
    let name = &args.name;
    let project = &args.project.project;
    tenant::require_project(&management, project).await?;
    let Some(record) = find(&management, project, name).await? else {
        let message =
            format!("there is no deleted tenant cluster {name:?} in project {project:?} that you can restore");
        return Err(Error::not_found(message).with_hint(
            "see `hanse list --deleted`; a tenant cluster appears there once its host has stopped it, until it expires",
        ));
    };

    let name = args.new_name.as_deref().unwrap_or(&record.spec.name);
    let mut step = Step::start(app.output, &app.clock, &format!("restoring {name}"));
    let path = management
        .api::<DeletedVirtualCluster>()
        .project(project)
        .path(record.name());
    let body = json!({ "spec": { "name": name } });
    if let Err(error) = management.post(format!("{path}/restore"), &body).await {
        if error.to_string().contains("already exists") {
            return Err(error.with_hint("add --as NEW-NAME"));
        }
        return Err(error);
    }

    if args.no_wait {
        step.done("restored; not waiting for it to become ready");
    } else {
        Instance::tenant(&management, project, name)
            .wait_ready(&mut step, args.timeout.timeout)
            .await?;
        step.done("ready");
    }

    let instance = Instance::tenant(&management, project, name).api().get(name).await?;
    let text = format!("{name} restored; use it with `hanse connect {name} --project {project}`");
    app.output.show(args.output.output, &instance, &text)
}

/// Returns the deleted tenant cluster with this ID or name. Fails if several have the name.
pub(crate) async fn find(management: &ManagementClient, project: &str, name: &str) -> Result<Option<Record>> {
    select(management.api().project(project).list().await?, name)
}

fn select(mut records: Vec<Record>, name: &str) -> Result<Option<Record>> {
    if let Some(position) = records.iter().position(|record| record.name() == name) {
        return Ok(Some(records.swap_remove(position)));
    }

    records.retain(|record| record.spec.name == name);
    if records.len() <= 1 {
        return Ok(records.pop());
    }

    records.sort_by_key(|record| std::cmp::Reverse(record.metadata.creation_timestamp));
    let describe = |record: &Record| format!("{} (deleted at {})", record.name(), deleted_at(record));
    let choices: Vec<String> = records.iter().map(describe).collect();
    let message = format!("{} deleted tenant clusters are named {name:?}", records.len());
    Err(Error::new(ErrorClass::Conflict, message).with_hint(format!("use one of these IDs: {}", choices.join(", "))))
}

fn deleted_at(record: &Record) -> String {
    objects::cell(record.metadata.creation_timestamp)
}

/// Runs `hanse list --deleted`.
pub(super) async fn list(
    app: &App,
    management: &ManagementClient,
    project: Option<&str>,
    format: Format,
) -> Result<()> {
    let records: Vec<Record> = tenant::list_in(management.api(), project).await?;
    let headers = ["NAME", "PROJECT", "OWNER", "REASON", "AGE", "EXPIRES", "ID"];
    let table = Table::of(&headers, &records, |record| {
        let spec = &record.spec;
        let reason = if spec.automatic {
            "Inactive"
        } else if spec.orphaned {
            "Orphaned"
        } else if spec.with_project {
            "ProjectDeleted"
        } else {
            "Deleted"
        };
        let owner = spec.owner.as_ref().map(|owner| owner.kind_and_name());

        vec![
            spec.name.clone(),
            objects::project(&record.metadata).to_owned(),
            objects::cell(owner.map(|(_, name)| name)),
            reason.to_owned(),
            objects::age(&record.metadata, app.clock.wall()),
            spec.expires.map_or_else(|| "never".to_owned(), |time| time.to_string()),
            record.name().to_owned(),
        ]
    });

    let table = table.or_note("no deleted tenant clusters can be restored");
    app.output.list(format, &records, &table)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;

    #[test]
    fn name_selects_a_record_only_if_it_is_unique() {
        let record =
            |id: &str, name: &str| decoded::<Record>(json!({ "metadata": { "name": id }, "spec": { "name": name } }));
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
