//! Lists, restores and purges deleted projects.

use crate::app::App;
use crate::client::management::path as api_path;
use crate::client::{ManagementClient, Reply, Served};
use crate::flags::{OutputArgs, TimeoutArgs};
use crate::objects;
use crate::output::Format;
use crate::output::progress::Step;
use crate::output::table::Table;
use crate::tenant::Instance;
use crate::wait::{Progress, Wait};
use clap::Args;
use hanse_api::kinds::DELETED_PROJECTS;
use hanse_api::requests::RestoredTenant;
use hanse_api::tenants::DeletedProject;
use hanse_local::error::{Error, Result};
use serde::Deserialize;
use serde_json::json;
use std::time::Duration;

/// Options of `project undelete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProjectUndeleteArgs {
    /// Name of the deleted project
    name: String,
    /// Do not wait for its tenant clusters to become ready
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Deserialize)]
struct Restored {
    tenants: Vec<RestoredTenant>,
}

/// Runs `hanse project list --deleted`.
pub(super) async fn list(app: &App, management: &ManagementClient, format: Format) -> Result<()> {
    let mut records = management.api::<DeletedProject>().list().await?;
    records.retain(|record| record.metadata.deletion_timestamp.is_none());
    let table = Table::of(&["NAME", "AGE", "EXPIRES"], &records, |record| {
        let age = objects::age(&record.metadata, app.clock.wall());
        vec![record.name().to_owned(), age, record.spec.expires.to_string()]
    });
    app.output.list(format, &records, &table)
}

/// Runs `hanse project undelete`.
pub(super) async fn undelete(app: &App, management: &ManagementClient, args: &ProjectUndeleteArgs) -> Result<()> {
    let name = &args.name;
    if !management.api::<DeletedProject>().exists(name).await? {
        let hint = "see `hanse project list --deleted`; a project appears there once its tenant clusters have stopped";
        return Err(Error::not_found(format!("there is no deleted project {name:?}")).with_hint(hint));
    }

    let mut step = Step::start(app.output, &app.clock, &format!("restoring project {name}"));
    let path = api_path(&DELETED_PROJECTS, None, Some(name));
    let result: Served<Reply<Restored>> = management.call(path + "/restore", &json!({})).await?;

    let tenants = &result.status.tenants;
    let failure = |tenant: &RestoredTenant| Some(format!("{}: {}", tenant.id, tenant.error.as_ref()?));
    let failures = Vec::from_iter(tenants.iter().filter_map(failure)).join("; ");
    if !failures.is_empty() {
        let message = format!("project {name} is restored, but these tenant clusters are not: {failures}");
        return Err(
            Error::failed(message).with_hint(format!("remove the cause, and run `hanse undelete ID -p {name}`"))
        );
    }

    if !args.no_wait {
        for restored in tenants {
            Instance::tenant(management, name, &restored.name)
                .wait_ready(&mut step, args.timeout.timeout)
                .await?;
        }
    }
    step.done("restored");

    let text = format!("{name} restored with {} tenant cluster(s)", tenants.len());
    app.output.show(args.output.output, &result, &text)
}

/// Drops what is kept of a deleted project, and waits until its name is free.
pub(super) async fn purge(app: &App, management: &ManagementClient, name: &str, timeout: Duration) -> Result<()> {
    management.api::<DeletedProject>().delete(name).await?;
    Wait::silent(&app.clock, timeout, |_, _| {
        format!("project {name} still has snapshots or other objects with finalizers")
    })
    .hint("the purge continues in the background")
    .wait_for(management.api::<DeletedProject>().untyped(), name, async |found| {
        Ok(found.map_or(Progress::Done(()), |_| Progress::Waiting(String::new())))
    })
    .await?;
    app.output.line(&format!("{name} purged"))
}
