//! The checklist for production (docs/guides/production.md). Its findings are only advice, because a test installation
//! lacks these things on purpose.

use super::{Finding, first_names};
use crate::fleet::backup_status::{BackupLocation, BackupStatus};
use crate::fleet::diagnostics::facts::{Check, ChecklistFacts, Feature, InstallationFacts, ServerFacts};
use std::collections::{BTreeMap, BTreeSet};

/// Something that every server should have.
struct FeatureItem {
    feature: Feature,
    subject: &'static str,
    noun: &'static str,
    remedy: &'static str,
}

const FEATURES: [FeatureItem; 4] = [
    FeatureItem {
        feature: Feature::Metrics,
        subject: "metrics",
        noun: "an endpoint for metrics",
        remedy: "Add the section [metrics], and scrape it. See docs/guides/monitoring.md.",
    },
    FeatureItem {
        feature: Feature::SingleSignOn,
        subject: "single sign-on",
        noun: "an identity provider",
        remedy: "Add your identity provider. See docs/guides/single-sign-on.md.",
    },
    FeatureItem {
        feature: Feature::PublicCertificate,
        subject: "public certificate",
        noun: "a certificate that browsers trust",
        remedy: "Set tls.public_cert. See \"Serve a public certificate\" in docs/guides/certificates.md.",
    },
    FeatureItem {
        feature: Feature::AuditSink,
        subject: "audit log",
        noun: "a sink for the audit log",
        remedy: "Forward the audit log to another system. See docs/guides/audit-log.md.",
    },
];

/// Returns a finding for each item of which the facts say something.
pub(super) fn evaluate(facts: &InstallationFacts) -> Vec<Finding> {
    let Some(checklist) = &facts.checklist else {
        return Vec::new();
    };

    let mut findings = Vec::from_iter(voters(facts));
    findings.push(hosts(checklist));
    findings.push(drills(facts, checklist));
    findings.extend(isolation(checklist));
    findings.push(quotas(checklist));
    findings.extend(storage(facts));
    findings.extend(FEATURES.iter().filter_map(|item| feature(item, &facts.servers)));
    findings
}

fn item(subject: &str, message: impl Into<String>) -> Finding {
    Finding::new(Check::Production, subject, message)
}

fn voters(facts: &InstallationFacts) -> Option<Finding> {
    let voters = Vec::from_iter(facts.servers.iter().filter(|server| server.voter));
    let mut counts = BTreeMap::<&String, usize>::new();
    for voter in &voters {
        *counts.entry(facts.server_regions.get(&voter.name)?).or_default() += 1;
    }

    let (region, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    let total = voters.len();
    if 2 * count < total {
        return Some(item("voters", "a majority remains after the loss of any region"));
    }

    let message = format!("region {region} has {count} of {total}, so its loss stops the installation");
    Some(item("voters", message).advise("Add servers in other regions with `hanse server join`."))
}

fn hosts(checklist: &ChecklistFacts) -> Finding {
    let count = checklist.host_regions.len();
    let remedy = "Connect hosts in two regions, so that tenant clusters can fail over. See docs/guides/agents.md.";
    item("hosts", format!("{count} region(s) have a host for tenant clusters")).advise_if(count < 2, remedy)
}

fn drills(facts: &InstallationFacts, checklist: &ChecklistFacts) -> Finding {
    let regions = BTreeSet::from_iter(facts.server_regions.values());
    let untested = regions
        .into_iter()
        .filter(|region| !checklist.drilled_regions.contains(*region));

    match first_names(untested.map(String::as_str)) {
        Some(names) => item("drills", format!("the loss of these regions is untested: {names}"))
            .advise("Run `hanse drill region-loss --region NAME`. See docs/guides/drains-and-drills.md."),
        None => item("drills", "a drill has succeeded for each region"),
    }
}

/// Hosts report the isolation only of their tenant clusters, so no report does not mean that a host isolates.
fn isolation(checklist: &ChecklistFacts) -> Option<Finding> {
    let names = first_names(checklist.unisolated_hosts.iter().map(String::as_str))?;
    let remedy = "The condition Isolated of their tenant clusters says why. See \"Isolate tenants\" in \
                  docs/guides/agents.md.";
    Some(item("isolation", format!("tenant clusters are not isolated on {names}")).advise(remedy))
}

fn quotas(checklist: &ChecklistFacts) -> Finding {
    match first_names(checklist.unlimited_projects.iter().map(String::as_str)) {
        Some(names) => item("quotas", format!("these projects have none: {names}"))
            .advise("Limit each project with `hanse quota set`. See docs/guides/quotas.md."),
        None => item("quotas", "every project has one"),
    }
}

/// The check of the backups reports those that are missing, or whose location is unknown.
fn storage(facts: &InstallationFacts) -> Option<Finding> {
    let is_built_in = |location: &BackupLocation| !location.is_external();
    let is_on_servers = |status: &BackupStatus| status.location.as_ref().is_some_and(is_built_in);

    let installation = facts.backups.iter().map(|status| ("the installation", status));
    let groups = facts.group_backups.iter().map(|(name, status)| (name.as_str(), status));
    let exposed = installation.chain(groups).filter(|(_, status)| is_on_servers(status));

    let names = first_names(exposed.map(|(name, _)| name))?;
    let remedy = "Choose a bucket with `hanse storage set`, with --region for regional store groups.";
    Some(
        item(
            "storage",
            format!("the backups of {names} are only on the servers, and would be lost with their disks"),
        )
        .advise(remedy),
    )
}

/// Servers that do not respond are left to the check of their ports.
fn feature(wanted: &FeatureItem, servers: &[ServerFacts]) -> Option<Finding> {
    let mut reported = 0;
    let mut lacking = Vec::new();
    for server in servers {
        let Some(health) = &server.health else { continue };
        reported += 1;
        if !health.features.contains(&wanted.feature) {
            lacking.push(server.name.as_str());
        }
    }

    let FeatureItem { subject, noun, .. } = wanted;
    match first_names(lacking.into_iter()) {
        Some(names) => Some(item(subject, format!("these servers lack {noun}: {names}")).advise(wanted.remedy)),
        None => (reported == servers.len()).then(|| item(subject, format!("every server has {noun}"))),
    }
}
