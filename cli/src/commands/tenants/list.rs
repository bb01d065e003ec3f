//! `hanse list` and `hanse get`.

use super::{standby, survival};
use crate::app::App;
use crate::client::watch::Changes;
use crate::client::{Api, Served};
use crate::commands::services::snapshot::describe_history;
use crate::flags::{self, OutputArgs, ProjectArgs, ProjectFilterArgs};
use crate::objects;
use crate::output::Format;
use crate::output::progress::age;
use crate::output::style::Painter;
use crate::output::table::Table;
use crate::tenant::{self, Instance};
use crate::{current_project, partition};
use clap::Args;
use futures::future::Either;
use hanse_api::fleet::region::RegionalTenant;
use hanse_api::fleet::store_group::restore_notice;
use hanse_api::fleet::{HostChange, Survival};
use hanse_api::name::project_namespace;
use hanse_api::services::restore::RestoreStatus;
use hanse_api::tenants::store_usage::STORE_PRESSURE;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{InstanceKind, NodeKind, VirtualClusterInstance};
use hanse_api::{Conditions as _, Timestamp};
use hanse_local::error::{Error, Result};
use std::collections::BTreeMap;
use std::time::Duration;

/// Minimum interval between two reads of `--watch`.
const MIN_READ_INTERVAL: Duration = Duration::from_secs(1);

/// Options of `list`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    project: ProjectFilterArgs,
    /// Only list the tenant clusters with these labels, such as team=blue
    #[arg(short = 'l', long, value_parser = flags::parse_selector)]
    selector: Option<String>,
    /// After the list, print each tenant cluster that changes, until interrupted
    #[arg(short, long)]
    watch: bool,
    /// List the deleted tenant clusters that can be restored instead
    #[arg(long, conflicts_with_all = ["selector", "watch"])]
    deleted: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// Options of `get`.
#[derive(Clone, Debug, Args)]
pub(crate) struct GetArgs {
    /// Name of the tenant cluster
    #[arg(value_name = flags::TENANT, value_parser = flags::parse_name)]
    name: String,
    #[command(flatten)]
    project: ProjectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `hanse list`, for one project or for all.
pub(crate) async fn list(app: &App, args: &ListArgs) -> Result<()> {
    let is_plain = !args.deleted && !args.watch && args.selector.is_none();
    let wanted = |tenant: &RegionalTenant| is_plain && args.project.project().is_none_or(|name| name == tenant.project);
    partition::show_or_regional(app, args.output.output, list_all(app, args), wanted).await
}

async fn list_all(app: &App, args: &ListArgs) -> Result<()> {
    let management = app.management()?;
    let project = args.project.project();
    let format = args.output.output;
    if args.deleted {
        return super::undelete::list(app, &management, project, format).await;
    }

    let is_wide = format == Format::Wide;
    let api = || management.api().selecting(args.selector.as_deref()).live(is_wide);
    let mut tenants = tenant::list_in(api(), project).await?;
    if args.selector.is_none() && !args.watch {
        tenant::add_summaries(&management, project, &mut tenants).await?;
    }

    let table = table(&tenants, app.clock.wall(), is_wide)
        .or_note("no tenant clusters found; create one with `hanse create NAME`");
    app.output.list(format, &tenants, &table)?;
    partition::warn_about(app, tenants.iter().map(|vci| &*vci.status.store));

    if args.watch {
        let api = api().within(project.map(project_namespace).as_deref());
        watch(app, api, tenants, format).await?;
    }
    Ok(())
}

/// Prints each tenant cluster whose row has changed, and notes those that are gone. It outlasts an outage.
async fn watch(
    app: &App,
    api: Api<VirtualClusterInstance>,
    tenants: Vec<Served<VirtualClusterInstance>>,
    format: Format,
) -> Result<()> {
    let start = app.clock.wall();
    let wide = format == Format::Wide;
    let id = |vci: &Served<VirtualClusterInstance>| format!("{}/{}", objects::project(&vci.metadata), vci.name());
    // At a fixed time, the age is no change.
    let row = |vci: &Served<VirtualClusterInstance>| {
        let text = table(std::slice::from_ref(vci), start, wide).render(Painter::new(false));
        (id(vci), text)
    };

    let mut shown = BTreeMap::from_iter(tenants.iter().map(row));
    let mut is_down = false;
    let mut changes = Changes::new(vec![api.watch_path(None)], MIN_READ_INTERVAL);
    loop {
        changes.next(api.client.http(), Duration::MAX).await;
        let tenants = match api.list().await {
            Err(error) if error.kind().retryable() => {
                if !is_down {
                    app.output.note(&format!("{error}; trying again"));
                }
                is_down = true;
                changes.close();
                continue;
            }
            listed => listed?,
        };

        let current = BTreeMap::from_iter(tenants.iter().map(row));
        let text = table(&tenants, app.clock.wall(), wide).render(app.output.out);
        for (vci, line) in tenants.iter().zip(text.lines().skip(1)) {
            if shown.get(&id(vci)) != current.get(&id(vci)) {
                if format == Format::Yaml {
                    app.output.print("---\n")?;
                }
                app.output.show(format, vci, line)?;
            }
        }

        for gone in shown.keys().filter(|id| !current.contains_key(*id)) {
            app.output.note(&format!("{gone} is no longer listed"));
        }

        shown = current;
        is_down = false;
    }
}

/// Builds the table of tenant clusters.
pub(crate) fn table(tenants: &[Served<VirtualClusterInstance>], now: Timestamp, wide: bool) -> Table {
    let mut headers = vec![
        "NAME", "PROJECT", "CLUSTER", "PHASE", "VERSION", "NODES", "OWNER", "AGE",
    ];
    if wide {
        headers.extend([
            "RUNTIME",
            "TEMPLATE",
            "STORE",
            "SURVIVES",
            "LAST BACKUP",
            "STANDBY",
            "MESSAGE",
        ]);
    }

    let mut table = Table::new(&headers);
    for vci in tenants {
        let mut row = vec![
            vci.name().to_owned(),
            objects::project(&vci.metadata).to_owned(),
            host(vci).to_owned(),
            match vci.status.store.cut_off_since {
                Some(time) => format!("{} ({} old)", tenant::shown_phase(vci), age(now.since(time))),
                None => tenant::shown_phase(vci).to_owned(),
            },
            vci.status.kubernetes_version.clone(),
            objects::variant(vci.status.nodes),
            owner(vci).to_owned(),
            objects::age(&vci.metadata, now),
        ];
        if wide {
            let message = if tenant::shown_phase(vci) == "Ready" {
                String::new()
            } else {
                tenant::waiting_for(vci)
            };
            let survives = vci.status.survival.as_deref();
            row.extend([
                objects::variant(vci.status.runtime),
                template(vci),
                vci.status.store.group.clone(),
                objects::cell(survives.map(|it| it.level.as_str())),
                objects::cell(survives.map(|it| survival::last_backup(it, now))),
                standby::describe(&vci.status.placement),
                message,
            ]);
        }
        table.row(row);
    }
    table
}

/// Returns the name of the user or team that owns a tenant cluster or a space.
fn owner(vci: &VirtualClusterInstance) -> &str {
    let Some(owner) = &vci.spec.owner else { return "" };
    let (_kind, name) = owner.kind_and_name();
    name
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

/// Returns the current project for `hanse get`. A server that is cut off lists no projects, so the name decides there.
pub(crate) async fn project_of(app: &App, args: &GetArgs) -> Result<String> {
    let wanted = |tenant: &RegionalTenant| tenant.name == args.name;
    match partition::read_or_regional(app, current_project::current(app), wanted).await? {
        Either::Left(project) => Ok(project),
        Either::Right(tenants) => match tenants.as_slice() {
            [only] => Ok(only.project.clone()),
            _ => Err(Error::usage("several projects use this name").with_hint("write PROJECT/NAME")),
        },
    }
}

/// Runs `hanse get`.
pub(crate) async fn get(app: &App, args: &GetArgs) -> Result<()> {
    let name = &args.name;
    let project = &args.project.project;
    let format = args.output.output;
    let management = app.management()?;

    let show = async {
        let instance = Instance::tenant(&management, project, name);
        let vci = instance.require().await?;
        let survives = match format {
            Format::Table | Format::Wide => Some(survival::read(instance).await),
            Format::Json | Format::Yaml | Format::Name => None,
        };
        let is_wide = format == Format::Wide;
        let text = describe(&vci, survives.as_ref(), is_wide, app.clock.wall(), app.output.out);
        app.output.show(format, &vci, &text)
    };
    let wanted = |tenant: &RegionalTenant| tenant.name == *name && tenant.project == *project;
    partition::show_or_regional(app, format, show, wanted).await
}

/// Describes a tenant cluster or a space. Only if `wide`, it includes how the installation runs and stores it.
pub(crate) fn describe(
    vci: &VirtualClusterInstance,
    survives: Option<&Survival>,
    wide: bool,
    now: Timestamp,
    paint: Painter,
) -> String {
    let mut out = String::new();
    let mut line = |key: &str, value: &str| {
        if !value.is_empty() {
            out.push_str(&format!("{:<12} {}\n", format!("{key}:"), paint.state(value)));
        }
    };

    line("Name", vci.name());
    line("Project", objects::project(&vci.metadata));
    line("Owner", owner(vci));
    for (label, value) in describe_placement(vci) {
        line(label, &value);
    }

    let store = &vci.status.store;
    line("Phase", tenant::shown_phase(vci));
    line("Cut off", &objects::cell(describe_cut_off(vci, now)));
    if store.cut_off_since.is_some() && !store.autonomous {
        line("Warning", "it is not confirmed that it still works in its region");
    }
    line(
        "Survives",
        &objects::cell(survives.map(|it| survival::describe(it, now))),
    );

    line("Version", &vci.status.kubernetes_version);
    line(
        "Maintenance",
        vci.status.maintenance.as_ref().map_or("", |it| &it.message),
    );
    if let (Some(ready), Some(requested)) = (vci.status.ready_replicas, vci.status.replicas) {
        line("Replicas", &format!("{ready} of {requested} up to date and ready"));
    }
    line("Nodes", &objects::variant(vci.status.nodes));
    line(
        "Warning",
        vci.status.nodes.and_then(NodeKind::warning).unwrap_or_default(),
    );

    let helm = vci.status.helm.as_deref();
    line("Chart", helm.map_or("", |helm| &helm.chart_version));
    line("Namespace", host_namespace(vci));
    let usage = vci.status.store_usage.as_deref();
    if wide {
        line("Runtime", &objects::variant(vci.status.runtime));
        line("Store", &objects::variant(helm.map(|helm| helm.backing_store)));
        line("Store group", &store.group);
        line("Event usage", &objects::cell(usage.map(|usage| usage.events)));
    }
    line("Store usage", &objects::cell(usage.map(|usage| usage.objects)));
    if let Some(pressure) = vci.status.conditions.met(STORE_PRESSURE) {
        line("Warning", &pressure.message);
    }
    let migration = super::move_tenant::describe_migration(store);
    line("Store move", migration.as_ref().unwrap_or(&store.error));
    let restore = vci.status.restore.as_deref().filter(|restore| restore.is_active());
    line("Restore", &objects::cell(restore.map(|it| describe_restore(it, now))));
    line(
        "History",
        &objects::cell(vci.status.history.as_deref().map(describe_history)),
    );

    line("Template", &template(vci));
    line("Direct URL", &vci.status.direct_url);
    line("Issuer", &vci.status.service_account_issuer);
    line("Age", &objects::age(&vci.metadata, now));

    if !store.restore_command.is_empty() {
        line("Problem", &format!("it {}", restore_notice(&store.restore_command)));
    } else if tenant::is_degraded(vci) {
        line("Problem", &vci.status.message);
    } else if tenant::phase(vci) != "Ready" && tenant::phase(vci) != "Sleeping" {
        line("Waiting for", &tenant::waiting_for(vci));
    }
    for (label, value) in [
        super::sleep::describe(vci, now),
        super::deletion::describe(vci),
        super::revoke_credentials::describe(vci),
    ]
    .concat()
    {
        line(label, &value);
    }

    out.push_str(&objects::conditions(&vci.status.conditions, now, paint));
    let history = &vci.status.placement.history;
    if !history.is_empty() {
        out.push('\n');
        out.push_str(&host_changes(history, now).render(paint));
    }
    out
}

/// Returns the labels and values that say where a tenant cluster runs. A value that does not apply is empty.
fn describe_placement(vci: &VirtualClusterInstance) -> Vec<(&'static str, String)> {
    let placement = &vci.status.placement;
    let policy = vci.spec.settings.placement_policy.clone();
    vec![
        ("Cluster", host(vci).to_owned()),
        ("Region", tenant::region(vci).to_owned()),
        ("Standby", standby::describe(placement)),
        ("Leaving", placement.leaving_cluster.clone()),
        ("Away from", placement.displaced_from.clone()),
        ("Moving to", placement.requested_cluster.clone()),
        ("Placement", policy.unwrap_or_default()),
    ]
}

/// Describes how old the status of a tenant cluster is, if its region is cut off.
fn describe_cut_off(vci: &VirtualClusterInstance, now: Timestamp) -> Option<String> {
    let time = vci.status.store.cut_off_since?;
    let meaning = if vci.status.requests.is_pending() {
        "; this status is from then, with the expected effect of requests that wait for the region"
    } else {
        "; this status is from then"
    };
    Some(partition::since(time, now) + meaning)
}

/// Describes a restore that has not ended, with the time that it has spent in its phase.
fn describe_restore(restore: &RestoreStatus, now: Timestamp) -> String {
    let waited = age(now.since(restore.phase_started_at));
    format!("from {}: {} (for {waited})", restore.source(), restore.message)
}

/// Builds the table of failovers and moves. A failover's downtime begins with the last contact with the previous host.
/// If a standby has taken over, that is only the pause of the controllers.
fn host_changes(history: &[HostChange], now: Timestamp) -> Table {
    let mut table = Table::new(&["HOST CHANGE", "FROM", "TO", "AGE", "DOWNTIME", "FAILURE"]);
    for change in history {
        let downtime = match change.ready_at.zip(change.lost_at.or(change.moved_at)) {
            _ if change.promoted && change.lost_at.is_none() => "none".to_owned(),
            Some((end, start)) if change.promoted => format!("{} (controllers)", age(end.since(start))),
            Some((end, start)) => age(end.since(start)),
            None if change.asleep => "asleep".to_owned(),
            None => String::new(),
        };
        table.row(vec![
            if change.failback {
                "Failback".to_owned()
            } else {
                format!("{:?}", change.reason)
            },
            change.from.clone(),
            change.to.clone(),
            change.moved_at.map(|time| age(now.since(time))).unwrap_or_default(),
            downtime,
            change.failure.clone(),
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
        let expected = "NAME   PROJECT   CLUSTER   PHASE     VERSION   NODES   OWNER   AGE   RUNTIME   TEMPLATE      STORE   SURVIVES   LAST BACKUP   STANDBY   MESSAGE\n\
                        demo   default   us        Pending   -         -       -       60s   -         small@1.x.x   -       -          -             -         API server starts\n";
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
            None,
            false,
            Timestamp::from_millis(1_700_000_060_000),
            Painter::new(false),
        );
        assert!(text.contains("Cluster:     eu-2\nRegion:      eu\n"), "{text}");
        assert!(
            text.ends_with("Failover      us     eu-2   30s   14s        -\n"),
            "{text}"
        );
    }

    #[test]
    fn describe_shows_the_standby_and_its_promotions() {
        let lost = "2023-11-14T22:13:40Z";
        let moved = "2023-11-14T22:13:50Z";
        let mut vci = demo();
        vci["status"]["placement"] = json!({"cluster": "eu", "standby": {"cluster": "ap", "ready": true}, "history": [
            {"reason": "Move", "promoted": true, "movedAt": lost, "readyAt": lost},
            {"reason": "Failover", "promoted": true, "lostAt": lost, "movedAt": moved, "readyAt": moved},
        ]});

        let now = Timestamp::from_millis(1_700_000_060_000);
        let text = describe(&decoded(vci), None, false, now, Painter::new(false));
        for expected in ["Standby:     ap (ready)\n", "40s   none", "30s   10s (controllers)"] {
            assert!(text.contains(expected), "{text}");
        }
    }

    #[test]
    fn describe_shows_a_restore_that_waits_and_the_store_group_only_if_wide() {
        let mut vci = demo();
        vci["status"]["store"] = json!({"group": "eu-local"});
        vci["status"]["restore"] =
            json!({"snapshot": "nightly", "message": "it needs a server", "phaseStartedAt": "2023-11-14T22:13:20Z"});
        let vci: VirtualClusterInstance = decoded(vci);

        for wide in [false, true] {
            let now = Timestamp::from_millis(1_700_000_060_000);
            let text = describe(&vci, None, wide, now, Painter::new(false));
            assert!(
                text.contains("from snapshot nightly: it needs a server (for 60s)"),
                "{text}"
            );
            assert_eq!(text.contains("eu-local"), wide, "{text}");
        }
    }

    #[test]
    fn describe_shows_conditions() {
        let now = Timestamp::from_millis(1_700_000_060_000);
        let text = describe(&decoded(demo()), None, false, now, Painter::new(false));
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
