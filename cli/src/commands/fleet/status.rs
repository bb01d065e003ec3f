//! `hanse status`: the verdict of the checks of `hanse doctor`, and an overview of the installation.

use crate::app::App;
use crate::client::{ManagementClient, Served};
use crate::commands::tenants::list;
use crate::output::Format;
use crate::output::style::Painter;
use crate::output::table::{Table, sanitize};
use crate::{objects, tenant};
use hanse_api::fleet::diagnostics::facts::InstallationFacts;
use hanse_api::fleet::diagnostics::rules::{Finding, evaluate};
use hanse_api::fleet::diagnostics::verdict::{Verdict, judge};
use hanse_api::fleet::{Cluster, GroupProgress, Region, Server, StoreGroup};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::{Condition, Timestamp};
use hanse_local::error::{ErrorClass, Result};
use serde::Serialize;
use std::collections::BTreeMap;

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
    let tenants = management.api::<VirtualClusterInstance>().live(format == Format::Wide);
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
    let is_text = matches!(format, Format::Table | Format::Wide);
    if is_text && lists_result.as_ref().is_err_and(|error| error.kind().retryable()) {
        app.output.line("Down, or not reachable from here.")?;
    }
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
    if app.output.print_document(format, &status)? {
        return Ok(());
    }

    let facts = Box::pin(facts(&management)).await?;
    let now = app.clock.wall();
    let findings = facts.as_ref().map(|facts| evaluate(facts, now)).unwrap_or_default();
    let paint = app.output.out;
    let body = if format == Format::Wide {
        details(&status, &findings, now, paint)
    } else {
        overview(&status, now, paint)
    };
    app.output
        .print(&format!("{}\n{body}", verdict(facts.as_ref(), &findings, paint)))
}

/// Returns the facts of `hanse doctor`, or `None` if the user may not read them.
async fn facts(management: &ManagementClient) -> Result<Option<InstallationFacts>> {
    match super::doctor::fetch(management).await {
        Err(error) if error.kind() == ErrorClass::Denied => Ok(None),
        fetched => fetched.map(Some),
    }
}

/// Renders the verdict, with the most urgent problem and what to do about it.
fn verdict(facts: Option<&InstallationFacts>, findings: &[Finding], paint: Painter) -> String {
    let Some(facts) = facts else {
        return format!(
            "{}: only an administrator can run the checks.\n",
            paint.yellow("Unknown")
        );
    };

    let (verdict, problems) = judge(facts, findings);
    let word = match verdict {
        Verdict::Healthy => return format!("{}: all checks have passed.\n", paint.green("Healthy")),
        Verdict::Degraded => paint.yellow("Degraded"),
        Verdict::Down => paint.red("Down"),
        Verdict::Unknown => paint.yellow("Unknown"),
    };
    let Some((first, others)) = problems.split_first() else {
        return format!("{word}: the server has examined no servers.\n");
    };

    let problem = sanitize(format!("{}: {}", first.subject, first.message));
    let mut text = format!("{word}: {problem}\nNext: {}\n", sanitize(first.remedy.clone()));
    if !others.is_empty() {
        text.push_str(&format!("`hanse doctor` shows {} more problem(s).\n", others.len()));
    }
    text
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

/// Renders one row for each region, the problems of servers and agents, and the number of tenant clusters.
fn overview(status: &StatusReport, now: Timestamp, paint: Painter) -> String {
    let up_of_all = |states: Vec<bool>| format!("{}/{}", states.iter().filter(|is_up| **is_up).count(), states.len());
    let row = |region: &Served<Region>| {
        let name = region.name();
        let servers = status.servers.iter().filter(|server| server.spec.region == name);
        let hosts = status.clusters.iter().filter(|cluster| cluster.spec.region == name);
        let hosted = status.tenants.iter().filter(|vci| tenant::region(vci) == name);
        vec![
            name.to_owned(),
            super::drain::state(region, &status.servers, &status.tenants, now),
            up_of_all(servers.map(|server| server.status.online).collect()),
            up_of_all(
                hosts
                    .map(|host| !sessions(&status.servers, host.name()).is_empty())
                    .collect(),
            ),
            hosted.count().to_string(),
        ]
    };

    let table = Table::of(
        &["REGION", "STATE", "SERVERS", "HOSTS", "TENANTS"],
        &status.regions,
        row,
    );
    format!(
        "{}{}{}\nTenant clusters: {}\n",
        table.render(paint),
        super::server::settings_warnings(&status.servers),
        agent_messages(&status.clusters),
        count_by_phase(&status.tenants)
    )
}

/// Returns the number of `tenants` in each phase, as in `2 Ready, 1 Sleeping`.
fn count_by_phase(tenants: &[Served<VirtualClusterInstance>]) -> String {
    let mut counts = BTreeMap::<&str, usize>::new();
    for vci in tenants {
        // The phase of a tenant cluster whose region is cut off may be the expected effect of a request.
        let phase = match vci.status.store.cut_off_since {
            Some(_) => "Unknown",
            None => tenant::shown_phase(vci),
        };
        *counts.entry(phase).or_default() += 1;
    }

    if counts.is_empty() {
        return "none; create one with `hanse create NAME`".to_owned();
    }
    Vec::from_iter(counts.iter().map(|(phase, count)| format!("{count} {phase}"))).join(", ")
}

/// Renders a table for each kind of object, with the state of Raft.
fn details(status: &StatusReport, findings: &[Finding], now: Timestamp, paint: Painter) -> String {
    let mut sections = Vec::new();

    let table = (!status.regions.is_empty()).then(|| regions(status, now));
    sections.push(section("Regions", table, "", paint));

    let table = (!status.servers.is_empty()).then(|| servers(&status.servers));
    let warnings = super::server::settings_warnings(&status.servers);
    sections.push(section("Servers", table, &warnings, paint));

    if !status.store_groups.is_empty() {
        let table = super::store_group::table(&status.store_groups, findings);
        sections.push(section("Store groups", Some(table), "", paint));
    }

    let table = (!status.clusters.is_empty()).then(|| agents(&status.clusters, &status.servers, &status.tenants, true));
    sections.push(section("Agents", table, &agent_messages(&status.clusters), paint));

    let table = (!status.tenants.is_empty()).then(|| list::table(&status.tenants, now, true));
    sections.push(section("Tenants", table, "", paint));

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

/// Builds the table of servers, with one row per server and Raft group.
fn servers(servers: &[Served<Server>]) -> Table {
    let mut table = Table::new(&[
        "NAME", "REGION", "ONLINE", "GROUP", "ROLE", "TERM", "APPLIED", "LAG", "LEADER", "REVISION", "VERSION",
        "GATEWAY",
    ]);

    for server in servers {
        let spec = &server.spec;
        let status = &server.status;

        let mut groups = Vec::from_iter(status.groups.iter().map(Some));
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
            ([("us", true), ("us", true), ("ap", true)], "NoServers"),
        ] {
            assert_eq!(
                crate::commands::fleet::drain::state(&region, &servers.map(server), &[], Timestamp::from_millis(0)),
                expected
            );
        }
    }

    fn report() -> StatusReport {
        StatusReport {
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
            store_groups: vec![decoded(
                json!({"metadata": {"name": "local"}, "status": {"ready": true}}),
            )],
            tenants: [
                json!({"status": {"phase": "Ready", "placement": {"region": "eu"}}}),
                json!({"status": {"phase": "Ready", "store": {"cutOffSince": "1970-01-01T00:00:00Z"}}}),
            ]
            .map(decoded)
            .into(),
        }
    }

    #[test]
    fn overview_has_one_row_for_each_region() {
        let expected = "\
REGION   STATE    SERVERS   HOSTS   TENANTS
eu       Active   1/1       1/1     1
eu: ManualUpgrade: upgrade it
what to do

Tenant clusters: 1 Ready, 1 Unknown
";
        assert_eq!(
            overview(&report(), Timestamp::from_millis(0), Painter::new(false)),
            expected
        );
    }

    #[test]
    fn group_that_fails_a_check_is_in_the_verdict_and_not_ready() {
        let now = Timestamp::from_millis(0);
        let paint = Painter::new(false);
        let server = json!({"name": "eu-1", "voter": true, "groups": {"management": {"leader": true}}});
        let facts: InstallationFacts = decoded(json!({"servers": [server], "regionalGroups": {"local": ["us-1"]}}));
        let findings = evaluate(&facts, now);

        let text = verdict(Some(&facts), &findings, paint);
        assert!(text.starts_with("Degraded: store group local: 0 of 1 voters"), "{text}");
        assert!(text.contains("\nNext: ") && text.contains("more problem(s)"), "{text}");
        assert!(verdict(None, &[], paint).starts_with("Unknown"));

        let text = details(&report(), &findings, now, paint);
        for part in ["Not ready, 0 of 1 voters", "TERM", "Revoked"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
