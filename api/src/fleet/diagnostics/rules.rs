//! The checks of `hanse doctor`, as functions of the collected facts. docs/guides/runbook.md lists their thresholds.

mod checklist;

use super::facts::{
    AgentFacts, Check, Health, InstallationFacts, KitFacts, MIN_FREE_SPACE, MoveFacts, Port, ServerFacts,
};
use crate::Timestamp;
use crate::duration::age;
use crate::fleet::backup_status::{BackupLocation, BackupStatus, INCOMPLETE, VERIFY_INTERVAL};
use crate::fleet::replacement::replace_command;
use crate::fleet::store_repair::repair_command;
use crate::fleet::store_status::MigrationPhase;
use crate::fleet::version_skew::Skew;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
/// Clock offset in milliseconds that causes a warning.
pub const CLOCK_WARNING_MS: u64 = 1_000;
/// Clock offset in milliseconds that causes a failure. Assertions tolerate five seconds.
pub const CLOCK_FAILURE_MS: u64 = 5_000;
/// Sync latency in milliseconds above which writes are noticeably slow. It is the bound of a histogram bucket.
pub const SLOW_FSYNC_MS: f64 = 16.0;
/// Free space in bytes below which there is a warning, whatever the size of the disk.
const LOW_SPACE_BYTES: u64 = 1 << 30;
/// Number of unapplied entries from which a server counts as lagging.
const MAX_LAG: u64 = 10_000;
/// Time after which a backup that is due should have finished.
const MAX_BACKUP_DELAY: Duration = Duration::from_secs(2 * 3600);
/// Time without progress after which a move counts as stuck. An election, or a change of coordinator, takes less.
const MOVE_STUCK_AFTER: Duration = Duration::from_secs(30);
/// Maximum number of agents or tenant clusters that a finding names.
const MAX_NAMES: usize = 10;
/// Time after which a connected region should have handed a tenant cluster back.
const MAX_HANDOVER_TIME: Duration = Duration::from_secs(300);
/// Subject of the findings that concern no single server.
pub(super) const INSTALLATION: &str = "installation";

/// Outcome of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Severity {
    /// Nothing needs to be done.
    Passed,
    /// The installation works, but lacks something that production needs.
    Advice,
    /// The installation works, but needs attention.
    Warning,
    /// Something does not work, or is about to stop.
    Failed,
}

/// The result of one check for one subject.
#[derive(Clone, Debug, Serialize)]
pub struct Finding {
    /// The topic.
    pub check: Check,
    /// A server, a store group, a tenant cluster, a node provider, `agents`, `installation`, or an item of the
    /// checklist.
    pub subject: String,
    /// The outcome.
    pub status: Severity,
    /// What was found.
    pub message: String,
    /// What to do about it. Empty if the check has passed.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub remedy: String,
}

impl Finding {
    fn new(check: Check, subject: &str, message: impl Into<String>) -> Self {
        Self {
            check,
            subject: subject.to_owned(),
            status: Severity::Passed,
            message: message.into(),
            remedy: String::new(),
        }
    }

    fn warn(self, remedy: &str) -> Self {
        self.raise(Severity::Warning, remedy)
    }

    fn fail(self, remedy: &str) -> Self {
        self.raise(Severity::Failed, remedy)
    }

    fn advise(self, remedy: &str) -> Self {
        self.raise(Severity::Advice, remedy)
    }

    fn advise_if(self, condition: bool, remedy: &str) -> Self {
        if condition { self.advise(remedy) } else { self }
    }

    fn warn_if(self, condition: bool, remedy: &str) -> Self {
        if condition { self.warn(remedy) } else { self }
    }

    fn fail_if(self, condition: bool, remedy: &str) -> Self {
        if condition { self.fail(remedy) } else { self }
    }

    /// Of the problems with the highest severity, the first one determines the remedy.
    fn raise(mut self, status: Severity, remedy: &str) -> Self {
        if status > self.status {
            self.status = status;
            remedy.clone_into(&mut self.remedy);
        }
        self
    }
}

/// Returns the findings of all checks, ordered by check.
pub fn evaluate(facts: &InstallationFacts, now: Timestamp) -> Vec<Finding> {
    let mut findings = Vec::new();
    for problem in &facts.problems {
        findings.push(Finding::new(problem.check, &facts.observer, &problem.message).fail(&problem.remedy));
    }

    findings.extend(quorum(facts));
    for (name, voters) in &facts.regional_groups {
        if !is_only_cut_off(name, facts) {
            findings.push(regional_quorum(name, voters, facts));
        }
    }
    for (name, since) in &facts.cut_off_groups {
        if !is_only_cut_off(name, facts) {
            continue;
        }

        let message = format!("cut off since {since} ({} ago)", age(now.since(*since)));
        let remedy = format!(
            "Start its voters or repair the network. If they are lost for good, run {}.",
            replace_commands([region_of(&facts.group_regions, name)])
        );
        findings.push(Finding::new(Check::Quorum, &format!("store group {name}"), message).fail(&remedy));
    }

    for (name, region) in &facts.unrepaired_groups {
        findings.push(unrepaired_group(name, region));
    }

    findings.extend(versions(facts));
    findings.extend(facts.moves.iter().filter_map(|running| stuck_move(running, facts, now)));
    findings.extend(agents(&facts.agents));
    findings.extend(revoked_agents(&facts.agents));
    findings.extend(stores("full", &facts.full_stores));
    findings.extend(stores("nearly full", &facts.nearly_full_stores));
    findings.extend(blocked_tenants(&facts.blocked_tenants));
    findings.extend(stuck_handovers(facts, now));
    findings.extend(standbys(&facts.tenants_lacking_standby));

    for (name, cause) in &facts.shared_networks {
        let finding = Finding::new(Check::Networks, &format!("node provider {name}"), cause);
        let remedy = "Until tenant clusters are separated, allow these node types only to projects that trust each \
                      other. See \"Separate tenants\" in docs/guides/node-providers.md.";
        findings.push(finding.warn(remedy));
    }

    findings.extend(facts.backups.as_ref().map(|status| backups(None, status, now)));
    for (name, command) in &facts.restore_commands {
        let finding = Finding::new(Check::Backups, &format!("store group {name}"), "it waits for a restore");
        let remedy = format!("Run `{command}`. See \"Regional store groups\" in docs/guides/backup.md.");
        findings.push(finding.fail(&remedy));
    }
    if facts.lacks_backups {
        let remedy = "Run `hanse backup schedule @daily` (see docs/guides/backup.md).";
        let finding = Finding::new(Check::Backups, INSTALLATION, "there is no scheduled backup");
        findings.push(finding.warn(remedy));
    }
    let of_group = |(name, status): (&String, _)| backups(Some(name), status, now);
    findings.extend(facts.group_backups.iter().map(of_group));
    findings.extend(facts.kit.as_ref().map(|latest| kit(latest, now)));
    findings.extend(checklist::evaluate(facts));

    for server in &facts.servers {
        findings.extend(ports(server, facts));
        findings.extend(lag(server, &facts.servers));
        findings.extend(settings(server));
        findings.extend(clock(server, &facts.observer));
        if let Some(health) = &server.health {
            findings.extend(certificates(&server.name, health, now));
            findings.extend(key_service(&server.name, health));
            findings.extend(fsync(&server.name, health));
            findings.push(disk(&server.name, health));
            findings.extend(round_trip(server, health, &facts.servers));
        }
    }

    findings.sort_by_key(|finding| finding.check);
    findings
}

/// Returns the region of the server or store group `name`, which is empty if it is unknown.
fn region_of<'a>(regions: &'a BTreeMap<String, String>, name: &str) -> &'a str {
    regions.get(name).map_or("", String::as_str)
}

/// Returns the quoted commands that replace the lost machines of `regions`.
fn replace_commands<'a>(regions: impl IntoIterator<Item = &'a str>) -> String {
    let distinct = BTreeSet::from_iter(regions).into_iter().take(MAX_NAMES);
    Vec::from_iter(distinct.map(|region| format!("`{}`", replace_command(region)))).join(" and ")
}

fn quorum(facts: &InstallationFacts) -> Option<Finding> {
    let servers = &facts.servers;
    if servers.is_empty() {
        return None;
    }

    let voters = || servers.iter().filter(|server| server.voter);
    let total = voters().count();
    let up = voters().filter(|server| !server.groups.is_empty()).count();
    let needed = total / 2 + 1;

    let groups = || servers.iter().flat_map(|server| &server.groups);
    let leaderless = groups()
        .filter(|(name, _)| !facts.regional_groups.contains_key(*name))
        .find(|(name, _)| !groups().any(|(other, state)| other == *name && state.leader));
    let state = match (up.checked_sub(needed), leaderless) {
        (None, _) => format!("a quorum needs {needed}"),
        (_, Some((name, _))) => format!("the {name} group has no leader"),
        (Some(margin), None) => format!("{margin} more may fail"),
    };

    let no_quorum = "Start the other servers or repair the network. Only if they are lost for good, run `hanse server \
                     recover --config FILE` on a stopped survivor (see \"Recover from the loss of a majority\").";
    let missing = voters().filter(|server| server.groups.is_empty());
    let missing = format!(
        "Start the missing servers before you restart any other. If they are lost for good, run {}.",
        replace_commands(missing.map(|server| region_of(&facts.server_regions, &server.name)))
    );

    let finding = Finding::new(
        Check::Quorum,
        INSTALLATION,
        format!("{up} of {total} voters are up; {state}"),
    )
    .fail_if(up < needed, no_quorum)
    .fail_if(
        leaderless.is_some(),
        "If this lasts, check that the servers reach each other in both directions.",
    )
    .warn_if(up < total, &missing)
    .warn_if(
        total < 3 || total % 2 == 0,
        "Add servers with `hanse server join` until there are three or five.",
    );
    Some(finding)
}

/// Returns true if the regional store group `name` is cut off, and its voters show no other cause.
fn is_only_cut_off(name: &str, facts: &InstallationFacts) -> bool {
    // Voters that do not respond here may still have their quorum.
    let responds = |voter: &String| {
        let server = facts.servers.iter().find(|server| server.name == *voter);
        server.is_some_and(|server| !server.groups.is_empty())
    };
    let is_seen_stopped = |voters: &Vec<String>| {
        voters.iter().all(responds) && regional_quorum(name, voters, facts).status == Severity::Failed
    };

    facts.cut_off_groups.contains_key(name) && !facts.regional_groups.get(name).is_some_and(is_seen_stopped)
}

fn regional_quorum(name: &str, voters: &[String], facts: &InstallationFacts) -> Finding {
    let named = facts.servers.iter().filter(|server| voters.contains(&server.name));
    let running = named.clone().filter(|server| !server.groups.is_empty()).count();
    let replicas = Vec::from_iter(named.filter_map(|server| server.groups.get(name)));
    let up = replicas.len();
    let total = voters.len();
    let is_stopped = up <= total / 2 || !replicas.iter().any(|replica| replica.leader);
    let state = match (is_stopped, total < 3) {
        (true, _) => "; it accepts no writes",
        (false, true) => "; not redundant",
        (false, false) => "",
    };

    let mut message = format!("{up} of {total} voters are up{state}");
    let mut remedy = format!(
        "Start its voters. If they or their data are lost for good, run {}.",
        replace_commands([region_of(&facts.group_regions, name)])
    );
    if up == total && is_stopped {
        message = format!("its voters run, but have no leader{state}");
        remedy = "Wait for their election. If this lasts, check that they reach each other in both directions.".into();
    } else if running == total && up < total {
        message = format!("its voters run, but only {up} of {total} have a copy of it{state}");
        remedy = if is_stopped {
            format!("If this lasts, run `{}`.", repair_command(name))
        } else {
            "Wait until its leader has sent them a copy.".to_owned()
        };
    }

    Finding::new(Check::Quorum, &format!("store group {name}"), message)
        .fail_if(is_stopped, &remedy)
        .warn_if(up < total, &remedy)
        .warn_if(total < 3, &redundancy_remedy(name, facts))
}

/// Returns the way to three voters for the regional store group `name`. They must all be in its region.
fn redundancy_remedy(name: &str, facts: &InstallationFacts) -> String {
    let region = region_of(&facts.group_regions, name);
    let servers = facts.server_regions.values().filter(|other| *other == region).count();
    if region.is_empty() || servers >= 3 {
        return "Give it three voters with `hanse store-group update`.".to_owned();
    }

    format!(
        "Add servers with `hanse server join` until region {region} has three, and then make them its voters with \
         `hanse store-group update`. Until then, `hanse store-group update {name} --learner SERVER` keeps a copy in \
         another region."
    )
}

fn unrepaired_group(name: &str, region: &str) -> Finding {
    let remedy = format!(
        "It is restored once a server of region {region} can read a scheduled backup of it. Add one with `hanse \
         server join`, and see \"Restore an installation\" in docs/guides/backup.md. Without such a backup, run `{}`.",
        repair_command(name)
    );
    let message = "it has had no data since the installation was restored";
    Finding::new(Check::Quorum, &format!("store group {name}"), message).fail(&remedy)
}

/// Returns true if the regional store group `name` is cut off, or accepts no writes.
fn is_group_down(name: &str, facts: &InstallationFacts) -> bool {
    let is_stopped = |voters: &Vec<String>| regional_quorum(name, voters, facts).status == Severity::Failed;
    facts.cut_off_groups.contains_key(name) || facts.regional_groups.get(name).is_some_and(is_stopped)
}

fn stuck_move(running: &MoveFacts, facts: &InstallationFacts, now: Timestamp) -> Option<Finding> {
    let MoveFacts {
        project,
        name,
        group,
        status,
    } = running;
    let idle = now.since(status.progressed_at?);
    if idle < MOVE_STUCK_AFTER {
        return None;
    }

    let target = &status.target;
    let message = format!(
        "its move to store group {target} has made no progress for {}",
        age(idle)
    );
    let remedy = if is_group_down(group, facts) {
        // Neither the move nor an abort can end without the group that has the data.
        format!(
            "Start the servers of store group {group}, and the move continues. If they are lost for good, run {}.",
            replace_commands([region_of(&facts.group_regions, group)])
        )
    } else if status.phase == MigrationPhase::Aborting || group == target {
        format!(
            "Start the servers of the group that `hanse store-group list` shows as not ready. If {target} is lost for \
             good, run {}.",
            replace_commands([region_of(&facts.group_regions, target)])
        )
    } else {
        format!(
            "Start the servers of the store groups {group} and {target}, or run `hanse move {name} --project \
             {project} --abort`."
        )
    };
    Some(Finding::new(Check::Moves, &format!("{project}/{name}"), message).warn(&remedy))
}

fn lag(server: &ServerFacts, all: &[ServerFacts]) -> Option<Finding> {
    let others = all.iter().flat_map(|other| &other.groups);
    let applied = |name| server.groups.get(name).map_or(0, |own| own.applied_index);
    // Not every server has a replica of every store group.
    let behind = others
        .filter(|(name, _)| server.groups.contains_key(*name) || matches!(name.as_str(), "management" | "tenants"))
        .map(|(name, other)| other.applied_index.saturating_sub(applied(name)))
        .max()?;
    (server.raft.error.is_none() && behind >= MAX_LAG).then(|| {
        Finding::new(Check::Quorum, &server.name, format!("{behind} entries behind")).warn_if(
            true,
            "Wait until the server has caught up. If it does not, check its disk and bandwidth.",
        )
    })
}

fn settings(server: &ServerFacts) -> Option<Finding> {
    server.differing_settings.first()?;
    let message = format!("differs from other servers in {}", server.differing_settings.join(", "));
    let remedy = "Use the same values on every server, and restart those that changed.";
    Some(Finding::new(Check::Configuration, &server.name, message).warn(remedy))
}

/// Checks the scheduled backups of a regional store `group`, or else of the installation.
fn backups(group: Option<&str>, status: &BackupStatus, now: Timestamp) -> Finding {
    let subject = group.map_or(INSTALLATION.to_owned(), |name| format!("store group {name}"));
    let taken_by = group.map_or("the management group", |_| subject.as_str());
    let flag = group.map(|name| format!(" --store-group {name}")).unwrap_or_default();

    let mut message = match &status.latest {
        Some(latest) => format!("the newest complete backup is {} old", age(now.since(latest.time))),
        None => "there is no complete backup".to_owned(),
    };
    if let Some(location) = &status.location {
        message = format!("{message}, and is kept {location}");
    }

    let since_read = status.verified_at.map(|time| now.since(time));
    match since_read {
        Some(time) => message = format!("{message}; it was read back {} ago", age(time)),
        None if status.latest.is_some() => message.push_str("; it has not been read back"),
        None => {}
    }
    if let Some(failure) = status.failure() {
        message = format!("{message}; {}", failure.message);
    }

    let shortage = status.shortage();
    if let Some(shortage) = &shortage {
        message = format!("{message}; {shortage}");
    }

    Finding::new(Check::Backups, &subject, message)
        .fail_if(
            status.failure().is_some_and(|failure| failure.reason == INCOMPLETE),
            &format!("Restore or delete the tenant clusters that `hanse backup list{flag}` names."),
        )
        .fail_if(
            status.failure().is_some(),
            "Repair the storage that `hanse storage get` shows. See \"Errors\" in docs/guides/storage.md.",
        )
        .fail_if(
            now.since(status.next_time) > MAX_BACKUP_DELAY,
            &format!("A backup is overdue. Check that {taken_by} has a leader, and read the log of that server."),
        )
        .warn_if(
            status.latest.is_none(),
            &format!("Wait for the first backup, which the leader of {taken_by} takes."),
        )
        .warn_if(
            shortage.is_some(),
            "Raise the limit with `hanse storage limit`, or choose a bucket with `hanse storage set`, with --region \
             for a regional store group.",
        )
        .warn_if(
            since_read.is_none_or(|time| time > VERIFY_INTERVAL + MAX_BACKUP_DELAY),
            &format!("It is not known whether the backup can be read. Read the log of the leader of {taken_by}."),
        )
        .warn_if(
            !status.location.as_ref().is_some_and(BackupLocation::is_redundant),
            "The backup may be lost with one server. Start or add a server that may have a copy (see `hanse storage \
             get`), or choose a bucket with `hanse storage set`.",
        )
}

fn kit(latest: &KitFacts, now: Timestamp) -> Finding {
    let remedy = "Run `hanse kit export FILE` on a server, and keep the file away from the servers and the backups.";
    let Some(exported_at) = latest.exported_at else {
        let message = "there is no recovery kit, so no backup can be restored if all servers are lost";
        return Finding::new(Check::Kit, INSTALLATION, message).advise(remedy);
    };

    let exported = format!("the recovery kit from {} ago", age(now.since(exported_at)));
    if latest.changes.is_empty() {
        return Finding::new(Check::Kit, INSTALLATION, format!("{exported} is current"));
    }
    let message = format!("{exported} is stale: {}", latest.changes.join("; "));
    Finding::new(Check::Kit, INSTALLATION, message).warn(remedy)
}

fn ports(server: &ServerFacts, facts: &InstallationFacts) -> Vec<Finding> {
    let observer = &facts.observer;
    let raft = format!(
        "Start the server, or read its log if it exits. If it runs, check its DNS name, and open its Raft port (TCP) \
         to the other servers. If it is lost for good, run {}.",
        replace_commands([region_of(&facts.server_regions, &server.name)])
    );
    let gateway = "Check the DNS name, and open the gateway's port (TCP) to clients, agents and the load balancer.";
    let tunnel = "Open the tunnel's port (UDP) to agents. Without it, they fall back to TCP, which is slower.";

    let mut findings = Vec::new();
    let mut open = Vec::new();
    // Servers need only each other's Raft port. A firewall may close the others to them alone.
    for (name, port, severity, remedy) in [
        ("Raft", Some(&server.raft), Severity::Failed, raft.as_str()),
        ("gateway", server.gateway.as_ref(), Severity::Warning, gateway),
        ("tunnel", server.tunnel.as_ref(), Severity::Warning, tunnel),
    ] {
        match port {
            Some(Port {
                address,
                error: Some(error),
            }) => {
                let message = format!("{name} port {address}, from {observer}: {error}");
                findings.push(Finding::new(Check::Ports, &server.name, message).raise(severity, remedy));
            }
            Some(_) => open.push(name),
            None => {}
        }
    }

    if findings.is_empty() {
        let message = format!("reachable from {observer}: {}", open.join(", "));
        let remedy = "A server did not report its health. Wait until it has started, or upgrade it.";
        findings.push(Finding::new(Check::Ports, &server.name, message).warn_if(server.health.is_none(), remedy));
    }
    findings
}

/// Returns a finding for each certificate that needs attention, or else for the one that expires first.
fn certificates(server: &str, health: &Health, now: Timestamp) -> Vec<Finding> {
    let mut all: Vec<_> = health.certificates.iter().collect();
    all.sort_by_key(|(_, certificate)| certificate.expires);
    // Renewal is due at half of the lifetime.
    let overdue = Duration::from_secs(health.certificate_lifetime_seconds / 3);

    let findings = all.into_iter().map(|(role, certificate)| {
        let (notice, remedy) = match role.as_str() {
            "ca" => (DAY * 180, "Rotate the CA with `hanse server keyring rotate-ca`."),
            "public" => (DAY * 14, "Renew tls.public_cert or its Secret. The server reloads it."),
            _ => (
                overdue,
                "Automatic renewal has stopped. Check the holder's log and clock.",
            ),
        };
        let left = certificate.expires.since(now);
        let expired = certificate.expires <= now;
        let state = if expired {
            "has expired".to_owned()
        } else {
            format!("expires in {}", age(left))
        };
        let message = format!("{role} certificate ({}) {state}", certificate.name);
        Finding::new(Check::Certificates, server, message)
            .fail_if(expired, remedy)
            .warn_if(left < notice, remedy)
    });

    let (mut passed, others): (Vec<_>, Vec<_>) = findings.partition(|finding| finding.status == Severity::Passed);
    passed.truncate(1);
    if others.is_empty() { passed } else { others }
}

fn key_service(server: &str, health: &Health) -> Option<Finding> {
    if health.key_service_healthy? {
        return Some(Finding::new(
            Check::Certificates,
            server,
            "the key service decrypts its keyring",
        ));
    }
    let remedy =
        "Do not restart this server, because it may be unable to start. Its log names the error of the KMS plugin.";
    Some(Finding::new(Check::Certificates, server, "the key service is failing").fail(remedy))
}

fn clock(server: &ServerFacts, observer: &str) -> Option<Finding> {
    let offset = server.clock_offset_ms.filter(|_| server.name != observer)?;
    let remedy = "Synchronize all clocks with NTP (see `timedatectl`). Tokens, certificates and leases depend on them.";
    let finding = Finding::new(
        Check::Clock,
        &server.name,
        format!("{offset:+} ms relative to {observer}"),
    )
    .fail_if(offset.unsigned_abs() >= CLOCK_FAILURE_MS, remedy)
    .warn_if(offset.unsigned_abs() >= CLOCK_WARNING_MS, remedy);
    Some(finding)
}

fn fsync(server: &str, health: &Health) -> Option<Finding> {
    let time = health.fsync_p99_ms?;
    let remedy = "Put the data directory on an SSD that no other busy program uses. Every write waits for it.";
    let finding = Finding::new(Check::Fsync, server, format!("99% of syncs within {} ms", time.ceil()))
        .fail_if(time > health.election_ms as f64, remedy)
        .warn_if(time > SLOW_FSYNC_MS, remedy);
    Some(finding)
}

fn disk(server: &str, health: &Health) -> Finding {
    let Some(space) = health.disk else {
        let finding = Finding::new(Check::Disk, server, "the data directory cannot be examined");
        return finding.fail("Check that data_dir exists and that its volume is mounted.");
    };
    let [free, total] = [space.free_bytes, space.total_bytes].map(|bytes| bytes as f64 / f64::from(1 << 30));
    let remedy = "Enlarge the volume or delete other files. A server stops when its disk is nearly full.";
    Finding::new(Check::Disk, server, format!("{free:.1} of {total:.1} GiB free"))
        .fail_if(space.free_bytes < MIN_FREE_SPACE, remedy)
        .warn_if(space.free_bytes < LOW_SPACE_BYTES.max(space.total_bytes / 10), remedy)
}

fn round_trip(server: &ServerFacts, health: &Health, all: &[ServerFacts]) -> Option<Finding> {
    let mut peers = all
        .iter()
        .filter(|peer| peer.name != server.name && peer.raft.error.is_none());
    let missing = peers.find(|peer| !server.round_trips_ms.contains_key(&peer.name));
    if let Some(peer) = missing.filter(|_| server.raft.error.is_none()) {
        let finding = Finding::new(
            Check::RoundTrip,
            &server.name,
            format!("no response from {}", peer.name),
        );
        return Some(finding.warn("Open the Raft port between all servers, in both directions."));
    }

    let (peer, time) = server.round_trips_ms.iter().max_by_key(|(_, time)| **time)?;
    let remedy = "Set raft.election_ms to twice the longest round trip on every server, or use closer regions.";
    let message = format!("{time} ms to {peer}; the election timeout is {} ms", health.election_ms);
    let finding = Finding::new(Check::RoundTrip, &server.name, message)
        .fail_if(*time > health.election_ms, remedy)
        .warn_if(*time > health.election_ms / 5 * 4, remedy);
    Some(finding)
}

fn versions(facts: &InstallationFacts) -> Vec<Finding> {
    let reported = facts.servers.iter().map(|server| server.version.as_str());
    let versions: BTreeSet<&str> = reported.filter(|version| !version.is_empty()).collect();
    if versions.is_empty() {
        return Vec::new();
    }

    let has_skew = |version: &str, skew| versions.iter().any(|server| Skew::of(version, server) == skew);
    let message = format!("servers run {}", Vec::from_iter(versions.clone()).join(", "));
    let remedy = "Finish the upgrade of all servers, one server and one minor version at a time.";
    let servers = Finding::new(Check::Versions, INSTALLATION, message)
        .fail_if(versions.iter().any(|version| has_skew(version, Skew::TooOld)), remedy)
        .warn_if(versions.len() > 1, remedy);
    let mut findings = vec![servers];

    for (skew, severity, state, remedy) in [
        (Skew::TooOld, Severity::Failed, "too old", "Upgrade these agents now."),
        (
            Skew::TooNew,
            Severity::Failed,
            "newer than a server",
            "Upgrade all servers before their agents.",
        ),
        (
            Skew::Behind,
            Severity::Warning,
            "behind",
            "Upgrade these agents before the next upgrade of the servers.",
        ),
    ] {
        if let Some(names) = names(&facts.agents, |agent| has_skew(&agent.version, skew)) {
            let finding = Finding::new(Check::Versions, "agents", format!("{state}: {names}"));
            findings.push(finding.raise(severity, remedy));
        }
    }
    findings
}

fn agents(agents: &[AgentFacts]) -> Option<Finding> {
    let expected = agents.iter().filter(|agent| !agent.revoked).count();
    if expected == 0 {
        return None;
    }

    let is_offline = |agent: &AgentFacts| !agent.online && !agent.revoked;
    let mut remedy =
        "Start these agents, and read their logs. They must reach a server's tunnel or gateway port.".to_owned();
    let lost = agents
        .iter()
        .filter(|agent| is_offline(agent) && !agent.region.is_empty());
    let commands = replace_commands(lost.map(|agent| agent.region.as_str()));
    if !commands.is_empty() {
        remedy = format!("{remedy} If they are lost for good, run {commands}.");
    }

    Some(match names(agents, is_offline) {
        Some(names) => Finding::new(Check::Agents, INSTALLATION, format!("offline: {names}")).warn(&remedy),
        None => Finding::new(Check::Agents, INSTALLATION, format!("{expected} connected")),
    })
}

/// Reports the revoked agents, which it is no use to start.
fn revoked_agents(agents: &[AgentFacts]) -> Option<Finding> {
    let names = names(agents, |agent| agent.revoked)?;

    let revoked = agents.iter().filter(|agent| agent.revoked);
    let remedy = format!(
        "If their machines are gone, remove them with {}. Otherwise, enrol them again with `hanse agent token create \
         --cluster NAME`.",
        replace_commands(revoked.map(|agent| agent.region.as_str()))
    );
    Some(Finding::new(Check::Agents, INSTALLATION, format!("revoked: {names}")).warn(&remedy))
}

/// Warns of the `tenants` whose store is in `state`. It is no failure, because the installation itself works.
fn stores(state: &str, tenants: &[String]) -> Option<Finding> {
    let names = first_names(tenants.iter().map(String::as_str))?;
    let remedy = "Delete objects in these tenant clusters, or raise their limits (see docs/reference/limits.md).";
    Some(Finding::new(Check::Stores, INSTALLATION, format!("{state}: {names}")).warn(remedy))
}

fn blocked_tenants(tenants: &[String]) -> Option<Finding> {
    let names = first_names(tenants.iter().map(String::as_str))?;
    let message = format!("blocked by an object of their own: {names}");
    let remedy = "`hanse get NAME --project PROJECT` names the object (see docs/guides/repair.md).";
    Some(Finding::new(Check::Tenants, INSTALLATION, message).warn(remedy))
}

/// Warns of the `tenants` that lack their standby. It is no failure, because they still serve and fail over.
fn standbys(tenants: &[String]) -> Option<Finding> {
    let names = first_names(tenants.iter().map(String::as_str))?;
    let remedy = "`hanse get NAME --project PROJECT` gives the reason (see docs/guides/standbys.md).";
    Some(Finding::new(Check::Standbys, INSTALLATION, format!("no ready standby: {names}")).warn(remedy))
}

/// Reports the tenant clusters that their region has not handed back. No controller acts on them meanwhile.
fn stuck_handovers(facts: &InstallationFacts, now: Timestamp) -> Option<Finding> {
    let recalled = facts.recalled_tenants.iter();
    let stuck = recalled.filter(|(_, since)| now.since(**since) >= MAX_HANDOVER_TIME);
    let names = first_names(stuck.map(|(name, _)| name.as_str()))?;

    let message = format!("not handed back by their region, although it is connected: {names}");
    let remedy = "Until then, they cannot sleep, move or release machines. Read the logs of that region's servers.";
    Some(Finding::new(Check::Tenants, INSTALLATION, message).fail(remedy))
}

/// Lists the agents that match, or returns `None` if there are none.
fn names(agents: &[AgentFacts], matches: impl Fn(&AgentFacts) -> bool) -> Option<String> {
    let matching = agents.iter().filter(|agent| matches(agent));
    first_names(matching.map(|agent| agent.cluster.as_str()))
}

/// Lists the first names and counts the rest, or returns `None` if there are none.
fn first_names<'a>(mut all: impl Iterator<Item = &'a str>) -> Option<String> {
    let first = Vec::from_iter(all.by_ref().take(MAX_NAMES)).join(", ");
    match all.count() {
        0 => Some(first).filter(|names| !names.is_empty()),
        more => Some(format!("{first} and {more} more")),
    }
}
