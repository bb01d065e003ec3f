//! Lists, restores and purges deleted projects.

use super::POLL_INTERVAL;
use crate::app::App;
use crate::client::ManagementClient;
use crate::client::management::path as api_path;
use crate::error::{Error, ErrorClass, Result};
use crate::flags::{OutputArgs, TimeoutArgs};
use crate::objects::{self, text};
use crate::output::progress::Step;
use crate::tenant;
use clap::Args;
use hanse_api::kinds::DELETED_PROJECTS;
use hanse_api::name::check_label;
use serde_json::{Value, json};
use std::time::Duration;

/// Options of `project undelete`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProjectUndeleteArgs {
    /// Name of the deleted project
    #[arg(required_unless_present = "list")]
    name: Option<String>,
    /// List the projects that can be restored
    #[arg(short, long, conflicts_with_all = ["name", "no_wait"])]
    list: bool,
    /// Do not wait for its tenant clusters to become ready
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: TimeoutArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Returns the record of the deleted project `name`.
pub(super) async fn find(management: &ManagementClient, name: &str) -> Result<Option<Value>> {
    match check_label(name) {
        Ok(()) => management.get(&DELETED_PROJECTS, None, name).await,
        Err(_) => Ok(None),
    }
}

/// Runs `hanse project undelete`.
pub(super) async fn undelete(app: &App, management: &ManagementClient, args: &ProjectUndeleteArgs) -> Result<()> {
    let Some(name) = &args.name else {
        let mut records: Vec<Value> = management.list(&DELETED_PROJECTS, None).await?;
        records.retain(|record| !super::is_terminating(record));
        return objects::print_objects(
            app,
            &records,
            args.output.output,
            &["NAME", "AGE", "EXPIRES"],
            |record| {
                let age = objects::age(record, app.clock.wall());
                vec![
                    objects::name(record).to_owned(),
                    age,
                    text(record, "/spec/expires").to_owned(),
                ]
            },
        );
    };
    if find(management, name).await?.is_none() {
        let hint = "see `hanse project undelete --list`; a project appears there once its tenant clusters have stopped";
        return Err(Error::not_found(format!("there is no deleted project {name:?}")).with_hint(hint));
    }
    let mut step = Step::start(app.output, &app.clock, &format!("restoring project {name}"));
    let path = api_path(&DELETED_PROJECTS, None, Some(name));
    let result: Value = management.parse(&management.post(format!("{path}/restore"), &json!({})).await?)?;
    let tenants = result["status"]["tenants"].as_array().map_or(&[][..], Vec::as_slice);
    let failure = |tenant: &Value| Some(format!("{}: {}", text(tenant, "/id"), tenant["error"].as_str()?));
    let failures = Vec::from_iter(tenants.iter().filter_map(failure)).join("; ");
    if !failures.is_empty() {
        let message = format!("project {name} is restored, but these tenant clusters are not: {failures}");
        return Err(
            Error::failed(message).with_hint(format!("remove the cause, and run `hanse undelete ID -p {name}`"))
        );
    }
    for restored in tenants.iter().filter(|_| !args.no_wait) {
        tenant::wait_ready(
            management,
            name,
            text(restored, "/name"),
            &mut step,
            args.timeout.timeout,
        )
        .await?;
    }
    step.done("restored");
    if app.output.print_document(args.output.output, &result)? {
        return Ok(());
    }
    app.output
        .line(&format!("{name} restored with {} tenant cluster(s)", tenants.len()))
}

/// Drops what is kept of a deleted project, and waits until its name is free.
pub(super) async fn purge(app: &App, management: &ManagementClient, name: &str, timeout: Duration) -> Result<()> {
    management.delete(&DELETED_PROJECTS, None, name).await?;
    let deadline = app.clock.mono() + timeout;
    while find(management, name).await?.is_some() {
        if app.clock.mono() >= deadline {
            let message = format!("project {name} still has snapshots or other objects with finalizers");
            return Err(Error::new(ErrorClass::TimedOut, message).with_hint("the purge continues in the background"));
        }
        app.clock.sleep(POLL_INTERVAL).await;
    }
    app.output.line(&format!("{name} purged"))
}
