//! `hanse list` and `hanse get`.

use crate::app::App;
use crate::error::Result;
use crate::flags::{OutputArgs, ProjectArgs};
use crate::objects;
use crate::output::Format;
use crate::output::progress::age;
use crate::output::style::Painter;
use crate::output::table::Table;
use crate::tenant;
use clap::Args;
use hanse_api::Timestamp;
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::resources::placement_policy::ANNOTATION_PLACEMENT_POLICY;
use hanse_api::resources::{HostChange, InstanceKind};
use serde_json::Value;

/// Options of `list`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ListArgs {
    /// Only list tenant clusters in this project
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `get`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GetArgs {
    /// Name of the tenant cluster
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `hanse list`, for one project or for all.
pub(crate) async fn list(app: &App, args: &ListArgs) -> Result<()> {
    let (project, format) = (args.project.as_deref(), args.output.output);
    let management = app.management()?;
    if let Some(project) = project {
        tenant::require_project(&management, project).await?;
    }
    let namespace = project.map(project_namespace);
    let tenants: Vec<Value> = management
        .list(&VIRTUAL_CLUSTER_INSTANCES, namespace.as_deref())
        .await?;
    if app.output.print_document(format, &tenants)? {
        return Ok(());
    }
    if tenants.is_empty() {
        app.output
            .note("no tenant clusters found; create one with `hanse create NAME`");
        return Ok(());
    }
    app.output
        .print(&table(&tenants, app.clock.wall(), format == Format::Wide).render(app.output.out))
}

/// Builds the table of tenant clusters.
pub(crate) fn table(tenants: &[Value], now: Timestamp, wide: bool) -> Table {
    let mut headers = vec!["NAME", "PROJECT", "CLUSTER", "PHASE", "VERSION", "AGE"];
    if wide {
        headers.extend(["RUNTIME", "TEMPLATE", "MESSAGE"]);
    }
    let mut table = Table::new(&headers);
    for vci in tenants {
        let namespace = objects::text(vci, "/metadata/namespace");
        let mut row = vec![
            objects::name(vci).to_owned(),
            project_of_namespace(namespace).unwrap_or(namespace).to_owned(),
            tenant::host(vci).to_owned(),
            tenant::phase(vci).to_owned(),
            objects::text(vci, "/status/kubernetesVersion").to_owned(),
            objects::age(vci, now),
        ];
        if wide {
            let message = if tenant::phase(vci) == "Ready" {
                String::new()
            } else {
                tenant::waiting_for(vci)
            };
            row.extend([objects::text(vci, "/status/runtime").to_owned(), template(vci), message]);
        }
        table.row(row);
    }
    table
}

/// Returns the template of a tenant cluster, with the version that is applied or else the one that is requested.
pub(super) fn template(vci: &Value) -> String {
    let source = vci
        .pointer("/status/appliedTemplate")
        .unwrap_or(&vci["spec"]["templateRef"]);
    match (objects::text(source, "/name"), objects::text(source, "/version")) {
        (name, "") => name.to_owned(),
        (name, version) => format!("{name}@{version}"),
    }
}

/// Returns the namespace that a vCluster or a space has in its connected cluster.
fn host_namespace(instance: &Value) -> &str {
    match InstanceKind::named(objects::text(instance, "/kind")) {
        InstanceKind::Tenant => objects::text(instance, "/status/helm/namespace"),
        InstanceKind::Space => objects::text(instance, "/spec/clusterRef/namespace"),
    }
}

/// Runs `hanse get`.
pub(crate) async fn get(app: &App, args: &GetArgs) -> Result<()> {
    let (name, project, format) = (&args.name, &args.project.project, args.output.output);
    let management = app.management()?;
    let vci = tenant::require(&management, project, name).await?;
    if app.output.print_document(format, &vci)? {
        return Ok(());
    }
    app.output.print(&describe(&vci, app.clock.wall(), app.output.out))
}

pub(super) fn describe(vci: &Value, now: Timestamp, paint: Painter) -> String {
    let namespace = objects::text(vci, "/metadata/namespace");
    let mut out = String::new();
    let mut line = |key: &str, value: &str| {
        if !value.is_empty() {
            out.push_str(&format!("{:<12} {}\n", format!("{key}:"), paint.state(value)));
        }
    };
    line("Name", objects::name(vci));
    line("Project", project_of_namespace(namespace).unwrap_or(namespace));
    line("Cluster", tenant::host(vci));
    line("Region", tenant::region(vci));
    let placement = tenant::placement(vci);
    line("Moving to", &placement.requested_cluster);
    let policy = vci["metadata"]["annotations"][ANNOTATION_PLACEMENT_POLICY].as_str();
    line("Placement", policy.unwrap_or_default());
    line("Phase", tenant::phase(vci));
    line("Version", objects::text(vci, "/status/kubernetesVersion"));
    line("Runtime", objects::text(vci, "/status/runtime"));
    line("Chart", objects::text(vci, "/status/helm/chartVersion"));
    line("Namespace", host_namespace(vci));
    line("Store", objects::text(vci, "/status/helm/backingStore"));
    line("Template", &template(vci));
    line("Age", &objects::age(vci, now));
    if tenant::phase(vci) != "Ready" && tenant::phase(vci) != "Sleeping" {
        line("Waiting for", &tenant::waiting_for(vci));
    }
    for (label, value) in super::sleep::describe(vci, now) {
        line(label, &value);
    }
    let conditions = vci
        .pointer("/status/conditions")
        .and_then(Value::as_array)
        .cloned()
        .unwrap_or_default();
    if !conditions.is_empty() {
        let mut table = Table::new(&["CONDITION", "STATUS", "SINCE", "REASON", "MESSAGE"]);
        for condition in &conditions {
            let since = condition.get("lastTransitionTime").cloned().unwrap_or_default();
            let since = serde_json::from_value::<Timestamp>(since)
                .map(|t| age(now.since(t)))
                .unwrap_or_default();
            table.row(vec![
                objects::text(condition, "/type").to_owned(),
                objects::text(condition, "/status").to_owned(),
                since,
                objects::text(condition, "/reason").to_owned(),
                objects::text(condition, "/message").to_owned(),
            ]);
        }
        out.push('\n');
        out.push_str(&table.render(paint));
    }
    if !placement.history.is_empty() {
        out.push('\n');
        out.push_str(&host_changes(&placement.history, now).render(paint));
    }
    out
}

/// Builds the table of failovers and moves. A failover's downtime begins with the last contact with the previous host.
fn host_changes(history: &[HostChange], now: Timestamp) -> Table {
    let mut table = Table::new(&["HOST CHANGE", "FROM", "TO", "AGE", "DOWNTIME"]);
    for change in history {
        let downtime = match change.ready_at.zip(change.lost_at.or(change.moved_at)) {
            Some((end, start)) => age(end.since(start)),
            None if change.asleep => "asleep".to_owned(),
            None => String::new(),
        };
        table.row(vec![
            format!("{:?}", change.reason),
            change.from.clone(),
            change.to.clone(),
            change.moved_at.map(|time| age(now.since(time))).unwrap_or_default(),
            downtime,
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn demo() -> Value {
        json!({
            "metadata": {"name": "demo", "namespace": "p-default", "creationTimestamp": "2023-11-14T22:13:20Z"},
            "spec": {"clusterRef": {"cluster": "us"}, "templateRef": {"name": "small", "version": "1.x.x"}},
            "status": {"phase": "Pending", "conditions": [
                {"type": "Scheduled", "status": "True", "reason": "Placed", "lastTransitionTime": "2023-11-14T22:13:20Z"},
                {"type": "Online", "status": "False", "reason": "Starting", "message": "API server starts",
                 "lastTransitionTime": "2023-11-14T22:13:50Z"},
            ]},
        })
    }

    #[test]
    fn table_shows_pending_message() {
        let now = Timestamp::from_millis(1_700_000_060_000);
        let text = table(&[demo()], now, true).render(Painter::new(false));
        let expected = "NAME   PROJECT   CLUSTER   PHASE     VERSION   AGE   RUNTIME   TEMPLATE      MESSAGE\n\
                        demo   default   us        Pending   -         60s   -         small@1.x.x   API server starts\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn describe_shows_the_current_host_and_its_changes() {
        let mut vci = demo();
        vci["status"]["placement"] = json!({"cluster": "eu-2", "region": "eu", "history": [{
            "reason": "Failover", "from": "us", "to": "eu-2",
            "lostAt": "2023-11-14T22:13:40Z", "movedAt": "2023-11-14T22:13:50Z", "readyAt": "2023-11-14T22:13:54Z",
        }]});
        let text = describe(&vci, Timestamp::from_millis(1_700_000_060_000), Painter::new(false));
        assert!(text.contains("Cluster:     eu-2\nRegion:      eu\n"), "{text}");
        assert!(text.ends_with("Failover      us     eu-2   30s   14s\n"), "{text}");
    }

    #[test]
    fn describe_shows_conditions() {
        let now = Timestamp::from_millis(1_700_000_060_000);
        let text = describe(&demo(), now, Painter::new(false));
        assert!(
            text.starts_with("Name:        demo\nProject:     default\nCluster:     us\nPhase:       Pending\n"),
            "{text}"
        );
        assert!(text.contains("Waiting for: API server starts\n"), "{text}");
        assert!(
            text.contains("Online      False    30s     Starting   API server starts\n"),
            "{text}"
        );
    }
}
