//! The commands that show apps.

use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::objects;
use crate::output::Format;
use crate::output::table::{Table, sanitize};
use hanse_api::apps::AppInstance;
use hanse_api::apps::app::ReleaseConfig;
use hanse_api::name::project_namespace;
use hanse_local::error::Result;

pub(super) async fn catalog(app: &App, management: &ManagementClient, format: Format) -> Result<()> {
    let all = management.api::<hanse_api::apps::App>().list().await?;
    let mut table = Table::new(&["NAME", "VERSIONS", "PARAMETERS", "DESCRIPTION"]);
    for entry in &all {
        let versions: Vec<&str> = entry.spec.versions.iter().map(|v| v.version.as_str()).collect();
        let latest = hanse_template::app::select(&entry.spec, "").map_or(&entry.spec.definition, |(_, latest)| latest);
        let parameters: Vec<&str> = latest.parameters.iter().map(|p| p.variable.as_str()).collect();
        table.row(vec![
            entry.metadata.name.clone(),
            versions.join(","),
            parameters.join(","),
            entry.spec.description.clone(),
        ]);
    }
    let table = table.or_note("the catalog is empty; an administrator adds App objects with kubectl");
    app.output.list(format, &all, &table)
}

pub(super) async fn list(
    app: &App,
    management: &ManagementClient,
    project: Option<&str>,
    format: Format,
) -> Result<()> {
    let all = management
        .api::<AppInstance>()
        .within(project.map(project_namespace).as_deref())
        .list()
        .await?;

    if app.output.print_document(format, &all)? {
        return Ok(());
    }
    if all.is_empty() {
        app.output
            .note("no apps are installed; `hanse app catalog` shows what you can install");
        return Ok(());
    }

    let mut table = Table::new(&[
        "NAME",
        "PROJECT",
        "APP",
        "VERSION",
        "DESTINATION",
        "NAMESPACE",
        "PHASE",
        "REASON",
    ]);
    for instance in &all {
        let meta = &instance.metadata;
        let status = &instance.status;
        let (source, version) = source(instance);
        table.row(vec![
            meta.name.clone(),
            objects::project(meta).to_owned(),
            source,
            version,
            instance.spec.destination.label(),
            status.release_namespace.clone(),
            format!("{:?}", status.phase),
            status.reason.clone(),
        ]);
    }
    app.output.print(&table.render(app.output.out))
}

pub(super) fn status(app: &App, instance: &Served<AppInstance>, format: Format) -> Result<()> {
    if app.output.print_document(format, instance)? {
        return Ok(());
    }

    let status = &instance.status;
    let (source, version) = source(instance);
    let owner = instance.spec.owner();
    let (_, owner_name) = owner.kind_and_name();
    let count = |number: u32| if number == 0 { String::new() } else { number.to_string() };
    let fields = [
        ("Name:", instance.metadata.name.clone()),
        ("App:", source),
        ("Version:", version),
        ("Owner:", owner_name.to_owned()),
        ("Destination:", instance.spec.destination.label()),
        ("Namespace:", status.release_namespace.clone()),
        ("Release:", status.release_name.clone()),
        ("Revision:", count(status.revision)),
        ("Phase:", format!("{:?}", status.phase)),
        (
            "Last attempt:",
            status.last_deploy_time.map(|time| time.to_string()).unwrap_or_default(),
        ),
        ("Failures:", count(status.deploy_attempts)),
        ("Reason:", status.reason.clone()),
        ("Message:", status.message.clone()),
    ];

    for (label, value) in fields {
        if !value.is_empty() {
            app.output.line(&format!("{label:<14}{}", sanitize(value)))?;
        }
    }

    let log = status.result.as_ref().map_or("", |result| &result.log);
    if !log.is_empty() {
        app.output.line("Log:")?;
    }
    for line in log.lines() {
        app.output.line(&sanitize(format!("  {line}")))?;
    }
    Ok(())
}

/// Returns what an instance installs, and its version.
fn source(instance: &AppInstance) -> (String, String) {
    let config = instance.spec.template.as_ref().map(|definition| &definition.config);
    match (&instance.spec.template_ref, config) {
        (Some(reference), _) => (reference.name.clone(), instance.status.version.clone()),
        (None, Some(config)) if config.script().is_some() => ("script".to_owned(), String::new()),
        (None, Some(ReleaseConfig { chart, .. })) if !chart.name.is_empty() => {
            (format!("chart/{}", chart.name), chart.version.clone())
        }
        (None, _) => ("manifests".to_owned(), String::new()),
    }
}
