//! Records the phases and conditions that the API shows, to tell which ones no seed reaches.

use super::client::{Client, HANSE, LOFT};
use super::state::fleet;
use anyhow::{Context as _, Result, ensure};
use hanse_server::simulated::Endpoints;
use hanse_testkit::repo_path;
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::Value;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;
use tower::ServiceExt as _;

/// Begins each line with a state in the output of a run.
pub(crate) const REACHED_PREFIX: &str = "reached: ";
/// The pages of the API reference that list the phases.
const REFERENCE: [&str; 2] = ["docs/api/management.loft.sh-v1.md", "docs/api/hanse.dev-v1.md"];
/// The sources that have the reasons.
const CONTROLLERS: [&str; 4] = [
    "regions/src",
    "regions/nodes/src",
    "regions/quota/src",
    "services/snapshots/src",
];
const WATCHED: [(&str, &str); 9] = [
    ("/kubernetes/management/api/v1", "events"),
    (LOFT, "nodeproviders"),
    (LOFT, "virtualclusterinstances"),
    (LOFT, "clusters"),
    (LOFT, "nodeclaims"),
    (HANSE, "nodepoolsets"),
    (HANSE, "gpureservations"),
    (HANSE, "regions"),
    (HANSE, "virtualclustersnapshots"),
];

/// Watches the management API of a server for as long as its process runs.
pub(super) fn observe(endpoints: &Endpoints) {
    for (group, resource) in WATCHED {
        let endpoints = endpoints.clone();
        tokio::task::spawn_local(async move {
            loop {
                tokio::time::sleep(Duration::from_secs(2)).await;
                if let Err(error) = watch(&endpoints, group, resource).await {
                    tracing::debug!(resource, "cannot watch: {error:#}");
                }
            }
        });
    }
}

async fn watch(endpoints: &Endpoints, group: &str, resource: &str) -> Result<()> {
    let path = format!("{group}/{resource}?watch=true");
    let request = Client::operator(0).request(&Method::GET, &path, &Value::Null)?;
    let Ok(response) = endpoints
        .gateway
        .service(Ipv4Addr::LOCALHOST.into())
        .oneshot(request)
        .await;
    ensure!(response.status().is_success(), "status {}", response.status());

    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        let lines = frame?.into_data().unwrap_or_default();
        for event in serde_json::Deserializer::from_slice(&lines).into_iter::<Value>() {
            let event = event?;
            let object = &event["object"];
            fleet(|fleet| {
                record(&format!("{resource} status"), &object["status"], &mut fleet.reached);
                fleet.reached.extend(object["reason"].as_str().map(str::to_owned));
            });
        }
    }
    Ok(())
}

/// Adds each phase in `value` with its path, and each reason and each type of a condition.
fn record(path: &str, value: &Value, reached: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        record(path, item, reached);
    }
    for (field, value) in value.as_object().into_iter().flatten() {
        match (field.as_str(), value.as_str()) {
            ("phase", Some(phase)) => drop(reached.insert(format!("{path}.phase {phase}"))),
            ("reason" | "type", Some(name)) => drop(reached.insert(name.to_owned())),
            (_, None) => record(&format!("{path}.{field}"), value, reached),
            (_, Some(_)) => {}
        }
    }
}

/// Returns the words in CamelCase that `text` has between two `quote` characters.
fn quoted_names(text: &str, quote: char) -> impl Iterator<Item = &str> {
    let is_name = |word: &&str| {
        word.starts_with(char::is_uppercase)
            && word.contains(char::is_lowercase)
            && word.chars().all(|letter| letter.is_ascii_alphabetic())
    };
    text.lines()
        .flat_map(move |line| line.split(quote).skip(1).step_by(2))
        .filter(is_name)
}

/// Lists the phases of the API reference, and the reasons in the controllers' sources, that are not in `reached`.
pub(crate) fn unreached_states(reached: &BTreeSet<String>) -> Result<String> {
    let mut report = "No seed reached these phases:\n".to_owned();
    for page in REFERENCE {
        let page = std::fs::read_to_string(repo_path(page)).context("read the API reference")?;
        for section in page.split("\n## ") {
            let resource = section.lines().next().unwrap_or_default();
            if WATCHED.iter().any(|(_, watched)| *watched == resource) {
                list_phases(resource, section, reached, &mut report)?;
            }
        }
    }

    report += "No seed reached these reasons of conditions and events:\n";
    for directory in CONTROLLERS {
        list_reasons(Path::new(directory), reached, &mut report)?;
    }
    Ok(report)
}

fn list_phases(resource: &str, section: &str, reached: &BTreeSet<String>, report: &mut String) -> Result<()> {
    for row in section.lines() {
        let Some(field) = row.split('`').nth(1).filter(|field| field.ends_with(".phase")) else {
            continue;
        };
        let missing = quoted_names(row, '`').filter(|phase| !reached.contains(&format!("{resource} {field} {phase}")));
        let missing = Vec::from_iter(BTreeSet::from_iter(missing));
        if !missing.is_empty() {
            writeln!(report, "  {resource} {field}: {}", missing.join(" "))?;
        }
    }
    Ok(())
}

/// Reasons have no type, so this takes every literal in CamelCase of a file that sets conditions or records events.
fn list_reasons(path: &Path, reached: &BTreeSet<String>, report: &mut String) -> Result<()> {
    let full = repo_path(path);
    if path.to_string_lossy().contains("test") {
        return Ok(());
    }
    if full.is_dir() {
        let names = std::fs::read_dir(&full)?.map(|entry| Ok(entry?.file_name()));
        for name in names.collect::<Result<BTreeSet<_>>>()? {
            list_reasons(&path.join(name), reached, report)?;
        }
        return Ok(());
    }

    let source = std::fs::read_to_string(&full)?;
    let code = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let missing = BTreeSet::from_iter(quoted_names(code, '"').filter(|name| !reached.contains(*name)));
    if !missing.is_empty() && (code.contains("Condition::") || code.contains("Notice::")) {
        writeln!(report, "  {}: {}", path.display(), Vec::from_iter(missing).join(" "))?;
    }
    Ok(())
}
