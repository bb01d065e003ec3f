//! `hanse list` and `hanse get`.

use crate::app::App;
use crate::client::Served;
use crate::flags::{OutputArgs, ProjectArgs};
use crate::objects;
use crate::output::Format;
use crate::output::progress::age;
use crate::output::style::Painter;
use crate::output::table::Table;
use crate::tenant::{self, Instance};
use clap::Args;
use hanse_api::Timestamp;
use hanse_api::fleet::HostChange;
use hanse_api::fleet::placement_policy::ANNOTATION_PLACEMENT_POLICY;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{InstanceKind, NodeKind, VirtualClusterInstance};
use hanse_local::error::Result;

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
    let tenants = tenant::list_in(app.management()?.api(), project).await?;
    let table = table(&tenants, app.clock.wall(), format == Format::Wide)
        .or_note("no tenant clusters found; create one with `hanse create NAME`");
    app.output.list(format, &tenants, &table)
}

/// Builds the table of tenant clusters.
pub(crate) fn table(tenants: &[Served<VirtualClusterInstance>], now: Timestamp, wide: bool) -> Table {
    let mut headers = vec!["NAME", "PROJECT", "CLUSTER", "PHASE", "VERSION", "NODES", "AGE"];
    if wide {
        headers.extend(["RUNTIME", "TEMPLATE", "MESSAGE"]);
    }
    let mut table = Table::new(&headers);
    for vci in tenants {
        let mut row = vec![
            vci.name().to_owned(),
            objects::project(&vci.metadata).to_owned(),
            host(vci).to_owned(),
            tenant::shown_phase(vci).to_owned(),
            vci.status.kubernetes_version.clone(),
            objects::variant(vci.status.nodes),
            objects::age(&vci.metadata, now),
        ];
        if wide {
            let message = if tenant::shown_phase(vci) == "Ready" {
                String::new()
            } else {
                tenant::waiting_for(vci)
            };
            row.extend([objects::variant(vci.status.runtime), template(vci), message]);
        }
        table.row(row);
    }
    table
}

/// Returns the template of a tenant cluster, with the version that is applied or else the one that is requested.
pub(crate) fn template(vci: &VirtualClusterInstance) -> String {
    let applied = vci.status.applied_template.as_ref().map(|t| (&*t.name, &*t.version));
    let requested = vci.spec.template_ref.as_ref().map(|t| (&*t.name, &*t.version));
    match applied.or(requested).unwrap_or_default() {
        (name, "") => name.to_owned(),
        (name, version) => format!("{name}@{version}"),
    }
}

/// Returns the namespace that a vCluster or a space has in its connected cluster.
fn host_namespace(instance: &VirtualClusterInstance) -> &str {
    match InstanceKind::named(instance.kind.as_str()) {
        InstanceKind::Tenant => instance.status.helm.as_ref().map_or("", |helm| &helm.namespace),
        InstanceKind::Space => instance.spec.cluster_ref.namespace.as_str(),
    }
}

/// Runs `hanse get`.
pub(crate) async fn get(app: &App, args: &GetArgs) -> Result<()> {
    let (name, project, format) = (&args.name, &args.project.project, args.output.output);
    let management = app.management()?;
    let vci = Instance::tenant(&management, project, name).require().await?;
    let text = describe(&vci, app.clock.wall(), app.output.out);
    app.output.show(format, &vci, &text)
}

pub(crate) fn describe(vci: &VirtualClusterInstance, now: Timestamp, paint: Painter) -> String {
    let mut out = String::new();
    let mut line = |key: &str, value: &str| {
        if !value.is_empty() {
            out.push_str(&format!("{:<12} {}\n", format!("{key}:"), paint.state(value)));
        }
    };
    line("Name", vci.name());
    line("Project", objects::project(&vci.metadata));
    line("Cluster", host(vci));
    line("Region", tenant::region(vci));
    let placement = &vci.status.placement;
    line("Moving to", &placement.requested_cluster);
    let policy = objects::annotation(&vci.metadata, ANNOTATION_PLACEMENT_POLICY);
    line("Placement", policy);
    line("Phase", tenant::shown_phase(vci));
    line("Version", &vci.status.kubernetes_version);
    line("Runtime", &objects::variant(vci.status.runtime));
    line("Nodes", &objects::variant(vci.status.nodes));
    line(
        "Warning",
        vci.status.nodes.and_then(NodeKind::warning).unwrap_or_default(),
    );
    let helm = vci.status.helm.as_deref();
    line("Chart", helm.map_or("", |helm| &helm.chart_version));
    line("Namespace", host_namespace(vci));
    line("Store", &objects::variant(helm.map(|helm| helm.backing_store)));
    line("Template", &template(vci));
    line("Issuer", &vci.status.service_account_issuer);
    line("Age", &objects::age(&vci.metadata, now));
    if tenant::is_degraded(vci) {
        line("Problem", &vci.status.message);
    } else if tenant::phase(vci) != "Ready" && tenant::phase(vci) != "Sleeping" {
        line("Waiting for", &tenant::waiting_for(vci));
    }
    for (label, value) in super::sleep::describe(vci, now) {
        line(label, &value);
    }
    out.push_str(&objects::conditions(&vci.status.conditions, now, paint));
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
    use crate::client::decoded;
    use serde_json::{Value, json};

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
        let text = table(&[decoded(demo())], now, true).render(Painter::new(false));
        let expected = "NAME   PROJECT   CLUSTER   PHASE     VERSION   NODES   AGE   RUNTIME   TEMPLATE      MESSAGE\n\
                        demo   default   us        Pending   -         -       60s   -         small@1.x.x   API server starts\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn describe_shows_the_current_host_and_its_changes() {
        let mut vci = demo();
        vci["status"]["placement"] = json!({"cluster": "eu-2", "region": "eu", "history": [{
            "reason": "Failover", "from": "us", "to": "eu-2",
            "lostAt": "2023-11-14T22:13:40Z", "movedAt": "2023-11-14T22:13:50Z", "readyAt": "2023-11-14T22:13:54Z",
        }]});
        let text = describe(
            &decoded(vci),
            Timestamp::from_millis(1_700_000_060_000),
            Painter::new(false),
        );
        assert!(text.contains("Cluster:     eu-2\nRegion:      eu\n"), "{text}");
        assert!(text.ends_with("Failover      us     eu-2   30s   14s\n"), "{text}");
    }

    #[test]
    fn describe_shows_conditions() {
        let now = Timestamp::from_millis(1_700_000_060_000);
        let text = describe(&decoded(demo()), now, Painter::new(false));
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
