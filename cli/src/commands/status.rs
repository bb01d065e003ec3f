//! `hanse status`: an overview of regions, servers, agents and tenant clusters.

use super::list;
use crate::app::App;
use crate::error::{ErrorClass, Result};
use crate::local::installation::Installation;
use crate::local::service::Service;
use crate::objects;
use crate::output::Format;
use crate::output::style::Painter;
use crate::output::table::Table;
use crate::tenant;
use hanse_api::Timestamp;
use hanse_api::kinds::{ANNOTATION_REGION, CLUSTERS, REGIONS, SERVERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::resources::cluster::AGENT_UP_TO_DATE;
use serde::Serialize;
use serde_json::Value;

/// Data shown by `status`. `-o json` and `-o yaml` print it unchanged.
#[derive(Debug, Default, Serialize)]
struct StatusReport {
    server: String,
    regions: Vec<Value>,
    servers: Vec<Value>,
    clusters: Vec<Value>,
    tenants: Vec<Value>,
}

/// Runs `hanse status`.
pub(crate) async fn status(app: &App, format: Format) -> Result<()> {
    let management = app.management()?;
    let lists_result = futures::try_join!(
        management.list(&REGIONS, None),
        management.list(&SERVERS, None),
        management.list(&CLUSTERS, None),
        management.list(&VIRTUAL_CLUSTER_INSTANCES, None),
    );
    let (regions, servers, clusters, tenants) = match lists_result {
        Ok(lists) => lists,
        Err(error) if error.kind() == ErrorClass::Unreachable => {
            let local = local_hint(app);
            return Err(if local.is_empty() {
                error
            } else {
                error.with_hint(local)
            });
        }
        Err(error) => return Err(error),
    };
    let server = management.http().base().to_string();
    let status = StatusReport {
        server,
        regions,
        servers,
        clusters,
        tenants,
    };
    if app.output.print_document(format, &status)? {
        return Ok(());
    }
    app.output.print(&render(
        &status,
        app.clock.wall(),
        format == Format::Wide,
        app.output.out,
    ))
}

/// Returns a hint that lists the running local processes, for when no gateway is reachable.
fn local_hint(app: &App) -> String {
    let Ok(layout) = app.layout() else { return String::new() };
    let Ok(Some(installation)) = Installation::load(&layout) else {
        return String::new();
    };
    let services = Service::all(&layout, &installation.plan);
    let running: Vec<String> = services
        .iter()
        .filter(|s| s.running().is_some())
        .map(Service::display_name)
        .collect();
    if running.is_empty() {
        return "the local installation is not running: start it with `hanse up`".to_owned();
    }
    format!(
        "running local processes: {}; start the rest with `hanse up`",
        running.join(", ")
    )
}

fn render(status: &StatusReport, now: Timestamp, wide: bool, paint: Painter) -> String {
    let mut out = String::new();
    let mut section = |title: &str, table: Option<Table>, rest: &str| {
        if !out.is_empty() {
            out.push('\n');
        }
        out.push_str(&format!("{}\n", paint.bold(title)));
        match table {
            Some(table) => out.push_str(&table.render(paint)),
            None if rest.is_empty() => out.push_str("none yet\n"),
            None => {}
        }
        out.push_str(rest);
    };
    let non_empty = |list: &[Value], table: Table| (!list.is_empty()).then_some(table);
    section("Regions", non_empty(&status.regions, regions(&status.regions)), "");
    section(
        "Servers",
        non_empty(&status.servers, servers(&status.servers, wide)),
        &super::server::settings_warnings(&status.servers),
    );
    let table = agents(&status.clusters, &status.servers, &status.tenants, wide);
    section(
        "Agents",
        non_empty(&status.clusters, table),
        &agent_messages(&status.clusters),
    );
    let tenants = list::table(&status.tenants, now, wide);
    let hint = if status.tenants.is_empty() {
        "none; create one with `hanse create NAME`\n"
    } else {
        ""
    };
    section("Tenants", non_empty(&status.tenants, tenants), hint);
    out
}

fn regions(regions: &[Value]) -> Table {
    let mut table = Table::new(&["NAME", "COORDINATOR", "EPOCH", "STATE"]);
    for region in regions {
        table.row(vec![
            objects::name(region).to_owned(),
            objects::text(region, "/status/coordinator").to_owned(),
            number(region, "/status/coordinatorEpoch"),
            super::drain::state(region).to_owned(),
        ]);
    }
    table
}

/// Builds the table of servers, with one row per server and Raft group.
fn servers(servers: &[Value], wide: bool) -> Table {
    let mut headers = vec!["NAME", "REGION", "ONLINE", "GROUP", "ROLE", "TERM", "APPLIED", "LAG"];
    if wide {
        headers.extend(["LEADER", "REVISION", "VERSION", "GATEWAY"]);
    }
    let mut table = Table::new(&headers);
    for server in servers {
        let groups = server
            .pointer("/status/groups")
            .and_then(Value::as_array)
            .cloned()
            .unwrap_or_default();
        let groups = if groups.is_empty() { vec![Value::Null] } else { groups };
        for group in &groups {
            let mut row = vec![
                objects::name(server).to_owned(),
                objects::text(server, "/spec/region").to_owned(),
                yes_no(server, "/status/online"),
                group_name(group),
                objects::text(group, "/role").to_owned(),
                number(group, "/term"),
                number(group, "/appliedIndex"),
                number(group, "/lag"),
            ];
            if wide {
                row.push(objects::text(group, "/leader").to_owned());
                row.push(number(group, "/revision"));
                row.push(objects::text(server, "/status/version").to_owned());
                row.push(objects::text(server, "/spec/gateway").to_owned());
            }
            table.row(row);
        }
    }
    table
}

fn group_name(group: &Value) -> String {
    match group.get("group").and_then(Value::as_u64) {
        Some(0) => "management".to_owned(),
        Some(1) => "tenants".to_owned(),
        Some(n) => format!("group {n}"),
        None => String::new(),
    }
}

/// Returns the servers that report a session with the cluster's agent. This is more current than the cluster's own
/// status, which changes only after a grace period.
fn sessions<'a>(servers: &'a [Value], cluster: &str) -> Vec<&'a str> {
    let has_session = |server: &&Value| {
        let agents = server.pointer("/status/agents").and_then(Value::as_array);
        agents.is_some_and(|agents| agents.iter().any(|agent| agent == cluster))
    };
    servers.iter().filter(has_session).map(objects::name).collect()
}

/// Returns one line for each cluster whose agent was revoked or does not run the version of the servers.
pub(super) fn agent_messages(clusters: &[Value]) -> String {
    let message = |cluster: &Value| {
        if is_revoked(cluster) {
            return Some(format!("{}\n", objects::text(cluster, "/status/message")));
        }
        let mut conditions = cluster["status"]["conditions"].as_array()?.iter();
        let outdated = conditions.find(|c| c["type"] == AGENT_UP_TO_DATE && c["status"] == "False")?;
        let [reason, message] = ["/reason", "/message"].map(|field| objects::text(outdated, field));
        Some(format!("{}: {reason}: {message}\n", objects::name(cluster)))
    };
    clusters.iter().filter_map(message).collect()
}

/// Returns true if the cluster's agent was revoked and has not been replaced.
pub(crate) fn is_revoked(cluster: &Value) -> bool {
    objects::text(cluster, "/status/reason") == "AgentRevoked"
}

/// Builds the table of connected clusters and their agents.
pub(super) fn agents(clusters: &[Value], servers: &[Value], tenants: &[Value], wide: bool) -> Table {
    let mut headers = vec!["CLUSTER", "REGION", "ONLINE", "SESSIONS", "PHASE", "TENANTS", "VERSION"];
    if wide {
        headers.push("MESSAGE");
    }
    let mut table = Table::new(&headers);
    for cluster in clusters {
        let name = objects::name(cluster);
        let hosted = tenants.iter().filter(|t| tenant::host(t) == name).count();
        let region = cluster["metadata"]["annotations"][ANNOTATION_REGION]
            .as_str()
            .unwrap_or_default();
        let sessions = sessions(servers, name);
        let mut row = vec![
            name.to_owned(),
            region.to_owned(),
            if sessions.is_empty() { "no" } else { "yes" }.to_owned(),
            sessions.join(","),
            if is_revoked(cluster) {
                "Revoked".to_owned()
            } else {
                objects::text(cluster, "/status/phase").to_owned()
            },
            hosted.to_string(),
            objects::text(cluster, "/status/agentVersion").to_owned(),
        ];
        if wide {
            row.push(objects::text(cluster, "/status/message").to_owned());
        }
        table.row(row);
    }
    table
}

fn number(object: &Value, pointer: &str) -> String {
    object
        .pointer(pointer)
        .filter(|v| v.is_number())
        .map(Value::to_string)
        .unwrap_or_default()
}

fn yes_no(object: &Value, pointer: &str) -> String {
    let on = object.pointer(pointer).and_then(Value::as_bool).unwrap_or(false);
    if on { "yes" } else { "no" }.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn renders_all_sections() {
        let status = StatusReport {
            server: "https://a".into(),
            regions: vec![
                json!({"metadata": {"name": "eu"}, "status": {"coordinator": "eu-1", "coordinatorEpoch": 7}}),
            ],
            servers: vec![
                json!({
                    "metadata": {"name": "eu-1"},
                    "spec": {"region": "eu"},
                    "status": {"online": true, "agents": ["eu"], "groups": [
                        {"group": 0, "role": "Leader", "term": 3, "appliedIndex": 90, "lag": 0},
                        {"group": 1, "role": "Follower", "term": 2, "appliedIndex": 1200, "lag": 4},
                    ]},
                }),
                json!({"metadata": {"name": "us-1"}, "spec": {"region": "us"}, "status": {"online": false}}),
            ],
            clusters: vec![
                json!({"metadata": {"name": "eu", "annotations": {ANNOTATION_REGION: "eu"}},
                                  "status": {"online": true, "phase": "Initialized", "agentVersion": "1.1.0",
                                             "conditions": [{"type": "AgentUpToDate", "status": "False",
                                                             "reason": "ManualUpgrade", "message": "upgrade it"}]}}),
                json!({"metadata": {"name": "us", "annotations": {ANNOTATION_REGION: "us"}},
                                  "status": {"online": true, "phase": "Initialized"}}),
                json!({"metadata": {"name": "ap", "annotations": {ANNOTATION_REGION: "ap"}},
                       "status": {"phase": "Failed", "reason": "AgentRevoked", "message": "what to do"}}),
            ],
            tenants: vec![],
        };
        let text = render(&status, Timestamp::from_millis(0), false, Painter::new(false));
        let expected = "\
Regions
NAME   COORDINATOR   EPOCH   STATE
eu     eu-1          7       Active

Servers
NAME   REGION   ONLINE   GROUP        ROLE       TERM   APPLIED   LAG
eu-1   eu       yes      management   Leader     3      90        0
eu-1   eu       yes      tenants      Follower   2      1200      4
us-1   us       no       -            -          -      -         -

Agents
CLUSTER   REGION   ONLINE   SESSIONS   PHASE         TENANTS   VERSION
eu        eu       yes      eu-1       Initialized   0         1.1.0
us        us       no       -          Initialized   0         -
ap        ap       no       -          Revoked       0         -
eu: ManualUpgrade: upgrade it
what to do

Tenants
none; create one with `hanse create NAME`
";
        assert_eq!(text, expected);
    }
}
