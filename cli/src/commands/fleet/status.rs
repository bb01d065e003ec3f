//! `hanse status`: an overview of regions, servers, agents and tenant clusters.

use crate::app::App;
use crate::client::Served;
use crate::commands::tenants::list;
use crate::objects;
use crate::output::Format;
use crate::output::style::Painter;
use crate::output::table::Table;
use hanse_api::fleet::store_group::BUILT_IN_ID;
use hanse_api::fleet::{Cluster, GroupProgress, Region, Server, StoreGroup};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::{Condition, Timestamp};
use hanse_local::error::{ErrorClass, Result};
use serde::Serialize;

/// Data shown by `status`. `-o json` and `-o yaml` print it unchanged.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct StatusReport {
    server: String,
    regions: Vec<Served<Region>>,
    servers: Vec<Served<Server>>,
    store_groups: Vec<Served<StoreGroup>>,
    clusters: Vec<Served<Cluster>>,
    tenants: Vec<Served<VirtualClusterInstance>>,
}

/// Runs `hanse status`.
pub(crate) async fn status(app: &App, format: Format) -> Result<()> {
    crate::partition::show_or_regional(app, format, show(app, format), |_| true).await
}

async fn show(app: &App, format: Format) -> Result<()> {
    let management = app.management()?;
    let regions = management.api::<Region>();
    let servers = management.api::<Server>();
    let clusters = management.api::<Cluster>();
    let tenants = management.api::<VirtualClusterInstance>();
    let groups = Box::pin(async {
        match management.api::<StoreGroup>().list().await {
            // A server or a role may be older than store groups.
            Err(error) if matches!(error.kind(), ErrorClass::NotFound | ErrorClass::Denied) => Ok(Vec::new()),
            listed => listed,
        }
    });

    let lists_result = futures::try_join!(regions.list(), servers.list(), groups, clusters.list(), tenants.list());
    #[cfg(feature = "server")]
    let lists_result = lists_result.map_err(|error| match local_hint(app) {
        Some(hint) if error.kind() == ErrorClass::Unreachable => error.with_hint(hint),
        _ => error,
    });
    let (regions, servers, store_groups, clusters, tenants) = lists_result?;

    let server = management.http().base().to_string();
    let status = StatusReport {
        server,
        regions,
        servers,
        store_groups,
        clusters,
        tenants,
    };
    let text = render(&status, app.clock.wall(), format == Format::Wide, app.output.out);
    app.output.show(format, &status, &text)
}

/// Returns a hint that lists the running local processes, for when no gateway is reachable.
#[cfg(feature = "server")]
fn local_hint(app: &App) -> Option<String> {
    use hanse_local::installation::Installation;
    use hanse_local::service::Service;

    let layout = app.layout().ok()?;
    let installation = Installation::load(&layout).ok()??;
    let services = Service::all(&layout, &installation.plan);
    let running: Vec<String> = services
        .iter()
        .filter(|s| s.running().is_some())
        .map(Service::display_name)
        .collect();
    if running.is_empty() {
        return Some("the local installation is not running: start it with `hanse up`".to_owned());
    }
    Some(format!(
        "running local processes: {}; start the rest with `hanse up`",
        running.join(", ")
    ))
}

fn render(status: &StatusReport, now: Timestamp, wide: bool, paint: Painter) -> String {
    let mut sections = Vec::new();

    let table = (!status.regions.is_empty()).then(|| regions(status, now));
    sections.push(section("Regions", table, "", paint));

    let table = (!status.servers.is_empty()).then(|| servers(&status.servers, wide));
    let warnings = super::server::settings_warnings(&status.servers);
    sections.push(section("Servers", table, &warnings, paint));

    if !status.store_groups.is_empty() {
        let table = super::store_group::table(&status.store_groups);
        sections.push(section("Store groups", Some(table), "", paint));
    }

    let table = (!status.clusters.is_empty()).then(|| agents(&status.clusters, &status.servers, &status.tenants, wide));
    sections.push(section("Agents", table, &agent_messages(&status.clusters), paint));

    if status.tenants.is_empty() {
        let hint = "none; create one with `hanse create NAME`\n";
        sections.push(section("Tenants", None, hint, paint));
    } else {
        let table = list::table(&status.tenants, now, wide);
        sections.push(section("Tenants", Some(table), "", paint));
    }

    sections.join("\n")
}

/// Renders a title, the table if there is one, and the lines of `notes`.
fn section(title: &str, table: Option<Table>, notes: &str, paint: Painter) -> String {
    let body = match table {
        Some(table) => table.render(paint),
        None if notes.is_empty() => "none yet\n".to_owned(),
        None => String::new(),
    };
    format!("{}\n{body}{notes}", paint.bold(title))
}

fn regions(status: &StatusReport, now: Timestamp) -> Table {
    let mut table = Table::new(&["NAME", "COORDINATOR", "STATE"]);
    for region in &status.regions {
        table.row(vec![
            region.name().to_owned(),
            region.status.coordinator.clone(),
            super::drain::state(region, &status.servers, &status.tenants, now),
        ]);
    }
    table
}

/// Builds the table of servers, with one row per server and Raft group. Unless `wide`, only built-in groups count.
fn servers(servers: &[Served<Server>], wide: bool) -> Table {
    let mut headers = vec!["NAME", "REGION", "ONLINE", "GROUP", "ROLE", "TERM", "APPLIED", "LAG"];
    if wide {
        headers.extend(["LEADER", "REVISION", "VERSION", "GATEWAY"]);
    }
    let mut table = Table::new(&headers);

    for server in servers {
        let spec = &server.spec;
        let status = &server.status;

        let shown = status.groups.iter().filter(|group| wide || group.group <= BUILT_IN_ID);
        let mut groups = Vec::from_iter(shown.map(Some));
        // A server that reports no group still gets a row.
        if status.groups.is_empty() {
            groups.push(None);
        }

        for group in groups {
            let cell = |read: fn(&GroupProgress) -> String| group.map(read).unwrap_or_default();
            table.row(vec![
                server.name().to_owned(),
                spec.region.clone(),
                if status.online { "yes" } else { "no" }.to_owned(),
                objects::cell(group.map(|group| super::server::group_name(server, group))),
                cell(|group| group.role.clone()),
                cell(|group| group.term.to_string()),
                cell(|group| group.applied_index.to_string()),
                cell(|group| objects::cell(group.lag)),
                cell(|group| group.leader.clone()),
                cell(|group| group.revision.to_string()),
                status.version.clone(),
                spec.gateway.clone(),
            ]);
        }
    }
    table
}

/// Returns the servers that report a session with the cluster's agent. This is more current than the cluster's own
/// status, which changes only after a grace period.
fn sessions<'a>(servers: &'a [Served<Server>], cluster: &str) -> Vec<&'a str> {
    let has_session = |server: &&Served<Server>| server.status.agents.iter().any(|agent| agent == cluster);
    servers.iter().filter(has_session).map(|object| object.name()).collect()
}

/// Returns one line for each cluster whose agent was revoked or does not run the version of the servers.
pub(crate) fn agent_messages(clusters: &[Served<Cluster>]) -> String {
    let message = |cluster: &Served<Cluster>| {
        if is_revoked(cluster) {
            return Some(format!("{}\n", cluster.status.message.as_str()));
        }
        let Condition { reason, message, .. } = cluster.status.agent_up_to_date().filter(|c| c.is_false())?;
        Some(format!("{}: {reason}: {message}\n", cluster.name()))
    };
    clusters.iter().filter_map(message).collect()
}

/// Returns true if the cluster's agent was revoked and has not been replaced.
pub(crate) fn is_revoked(cluster: &Cluster) -> bool {
    cluster.status.reason == "AgentRevoked"
}

/// Builds the table of connected clusters and their agents.
pub(crate) fn agents(
    clusters: &[Served<Cluster>],
    servers: &[Served<Server>],
    tenants: &[Served<VirtualClusterInstance>],
    wide: bool,
) -> Table {
    let mut headers = vec!["CLUSTER", "REGION", "ONLINE", "SESSIONS", "PHASE", "TENANTS", "VERSION"];
    if wide {
        headers.push("MESSAGE");
    }
    let mut table = Table::new(&headers);

    for cluster in clusters {
        let name = cluster.name();
        let hosted = tenants.iter().filter(|t| host(t) == name).count();
        let sessions = sessions(servers, name);

        let mut row = vec![
            name.to_owned(),
            cluster.spec.region.clone(),
            if sessions.is_empty() { "no" } else { "yes" }.to_owned(),
            sessions.join(","),
            if is_revoked(cluster) {
                "Revoked".to_owned()
            } else {
                cluster.status.phase.clone()
            },
            hosted.to_string(),
            cluster.status.agent_version.clone(),
        ];
        if wide {
            row.push(cluster.status.message.clone());
        }
        table.row(row);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::decoded;
    use serde_json::json;

    #[test]
    fn region_without_servers_or_quorum_is_not_active() {
        let region = decoded(json!({"metadata": {"name": "eu"}}));
        let server = |(region, online): (&str, bool)| {
            decoded(json!({"spec": {"region": region}, "status": {"online": online, "role": "Voter"}}))
        };
        for (servers, expected) in [
            ([("eu", true), ("us", true), ("ap", false)], "Active"),
            ([("eu", false), ("us", true), ("ap", true)], "Offline"),
            ([("eu", true), ("us", false), ("ap", false)], "NoQuorum"),
            ([("eu", true), ("eu", false), ("ap", true)], "Degraded"),
        ] {
            assert_eq!(
                crate::commands::fleet::drain::state(&region, &servers.map(server), &[], Timestamp::from_millis(0)),
                expected
            );
        }
    }

    #[test]
    fn renders_all_sections() {
        let status = StatusReport {
            server: "https://a".into(),
            regions: [json!({"metadata": {"name": "eu"}, "status": {"coordinator": "eu-1", "coordinatorEpoch": 7}})]
                .map(decoded)
                .into(),
            servers: [
                json!({
                    "metadata": {"name": "eu-1"},
                    "spec": {"region": "eu"},
                    "status": {"online": true, "agents": ["eu"], "groups": [
                        {"group": 0, "role": "Leader", "term": 3, "appliedIndex": 90, "lag": 0},
                        {"group": 1, "role": "Follower", "term": 2, "appliedIndex": 1200, "lag": 4},
                    ]},
                }),
                json!({"metadata": {"name": "us-1"}, "spec": {"region": "us"}, "status": {"online": false}}),
            ]
            .map(decoded)
            .into(),
            clusters: [
                json!({"metadata": {"name": "eu"}, "spec": {"region": "eu"},
                                  "status": {"online": true, "phase": "Initialized", "agentVersion": "1.1.0",
                                             "conditions": [{"type": "AgentUpToDate", "status": "False",
                                                             "reason": "ManualUpgrade", "message": "upgrade it"}]}}),
                json!({"metadata": {"name": "us"}, "spec": {"region": "us"},
                                  "status": {"online": true, "phase": "Initialized"}}),
                json!({"metadata": {"name": "ap"}, "spec": {"region": "ap"},
                       "status": {"phase": "Failed", "reason": "AgentRevoked", "message": "what to do"}}),
            ]
            .map(decoded)
            .into(),
            ..StatusReport::default()
        };
        let text = render(&status, Timestamp::from_millis(0), false, Painter::new(false));
        let expected = "\
Regions
NAME   COORDINATOR   STATE
eu     eu-1          Active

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
