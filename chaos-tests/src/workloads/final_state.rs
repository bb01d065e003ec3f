//! Reads the state after healing: the conditions of convergence, the stored objects, the audit log and the journal.

use super::context::{Context, MAIN_TENANT, POLL_INTERVAL, PROJECT};
use super::endpoint::{Call, Endpoint, collection, items, name, revision};
use super::nodes;
use crate::checkers::has_converged;
use crate::history::{AuditLog, History, HostWrite, Listing, MachineChange, Probe, RecordedAvailability, StoreWrite};
use anyhow::{Context as _, Result, bail, ensure};
use futures::future::join_all;
use hanse_api::Timestamp;
use hanse_api::audit::{ANCHOR, HEAD, Head, Link};
use hanse_api::kinds::{AUDIT_CHAINS, AUDIT_EVENTS, CLUSTERS, KindName, SERVERS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::tenants::availability::AvailabilityReport;
use hanse_base::clock::SystemClock;
use hanse_testkit::eventually_within;
use serde::Deserialize as _;
use serde_json::Value;
use std::time::Duration;
use tokio::time::Instant;

/// Time after healing within which the installation must converge.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(90);
/// Time for which a failed read of the audit log or the availability is repeated.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// Number of audit events per page.
const PAGE_SIZE: usize = 200;
/// Maximum number of pages of audit events.
const MAX_PAGES: usize = 10_000;
/// Prefix of the keys of ReplicaSets. No workload writes one, so each such write is that of a controller.
const CONTROLLER_KEYS: &str = "/registry/replicasets/";

pub(super) fn probe<T>(condition: impl Into<String>, result: &Result<T>) -> Probe {
    Probe {
        condition: condition.into(),
        problem: result.as_ref().err().map(|error| format!("{error:#}")),
    }
}

/// Observes the installation until it has converged or the time is up. The history keeps the last observation.
pub(super) async fn wait_for_convergence(context: &Context, has_node_pool: bool) {
    let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
    loop {
        let mut probes = Vec::new();
        if has_node_pool {
            probes.push(probe("the node pool scales to zero", &scale_to_zero(context).await));
        }

        let mut writes = Vec::new();
        let mut lists = Vec::new();
        for endpoint in context.management.iter().chain(&context.tenant).chain(&context.sleeper) {
            writes.push(probe_write(endpoint));
            lists.push(list_config_maps(endpoint));
        }
        probes.extend(join_all(writes).await);

        let mut listings = Vec::new();
        for listed in join_all(lists).await {
            probes.push(probe("the objects can be listed", &listed));
            listings.extend(listed.ok());
        }

        for (condition, kind, field, expected) in [
            ("every server is online", &SERVERS, "online", Value::from(true)),
            ("every agent is online", &CLUSTERS, "online", Value::from(true)),
            (
                "every tenant cluster is ready",
                &VIRTUAL_CLUSTER_INSTANCES,
                "phase",
                Value::from("Ready"),
            ),
        ] {
            let checked = check_status(context.pick(&context.management), kind, field, &expected).await;
            probes.push(probe(condition, &checked));
        }

        probes.push(probe("the hosts are as requested", &check_hosts(context).await));

        let is_converged = context.recorder.with(|history| {
            history.probes = probes;
            history.listings = listings;
            has_converged(history)
        });
        if is_converged || Instant::now() >= deadline {
            return;
        }
        tokio::time::sleep(2 * POLL_INTERVAL).await;
    }
}

async fn probe_write(endpoint: &Endpoint) -> Probe {
    probe("writes are accepted", &endpoint.probe().await)
}

async fn list_config_maps(endpoint: &Endpoint) -> Result<Listing> {
    let list = endpoint.fetch(Call::get(endpoint.config_maps())).await?;
    Ok(Listing {
        target: endpoint.target.to_owned(),
        region: endpoint.region.clone(),
        objects: items(&list)
            .iter()
            .map(|object| (name(object).to_owned(), revision(object)))
            .collect(),
    })
}

/// Fails unless the status of every object of `kind` has `expected` in `field`.
async fn check_status(management: &Endpoint, kind: &KindName, field: &str, expected: &Value) -> Result<()> {
    let list = management.fetch(Call::get(collection(kind, PROJECT))).await?;
    for object in items(&list) {
        let actual = &object["status"][field];
        let message = object["status"]["message"].as_str();
        ensure!(
            actual == expected,
            "status.{field} of {} is {actual}. {}",
            name(object),
            message.unwrap_or_default()
        );
    }
    Ok(())
}

/// Fails while a host of the main tenant cluster is leaving, and unless that has a ready standby exactly if it asks for
/// one. It succeeds in a run without that tenant cluster.
pub(super) async fn check_hosts(context: &Context) -> Result<()> {
    if context.tenant.is_empty() {
        return Ok(());
    }

    let path = format!("{}/{MAIN_TENANT}", collection(&VIRTUAL_CLUSTER_INSTANCES, PROJECT));
    let tenant = context.pick(&context.management).fetch(Call::get(path)).await?;
    let placement = &tenant["status"]["placement"];

    let is_as_requested = if context.has_standby {
        placement["standby"]["ready"] == true
    } else {
        placement["standby"].is_null()
    };
    ensure!(
        is_as_requested && placement["leavingCluster"].is_null(),
        "status.placement is {placement}"
    );
    Ok(())
}

async fn scale_to_zero(context: &Context) -> Result<()> {
    let deleted = nodes::reconcile_pod(context.pick(&context.tenant), false).await;
    let claims = nodes::list_claims(context.pick(&context.management)).await?;
    context
        .recorder
        .with(|history| history.final_claims = Some(claims.clone()));
    ensure!(deleted?, "the pod still exists");
    ensure!(claims.active.is_empty() && claims.releasing.is_empty(), "{claims:?}");
    Ok(())
}

/// Reads the audit log up to its current head.
pub(super) async fn read_audit_log(context: &Context) -> Result<AuditLog> {
    let chains = read(context, &collection(&AUDIT_CHAINS, PROJECT)).await?;
    let find = |wanted: &str| {
        let chain = items(&chains).iter().find(|chain| name(chain) == wanted);
        chain.map(|chain| Head::deserialize(&chain["spec"])).transpose()
    };
    let head = find(HEAD)?.context("the audit log has no head")?;
    let anchor = find(ANCHOR)?.unwrap_or_else(|| Head::start(head.group));

    let mut log = AuditLog {
        anchor,
        head,
        events: Vec::new(),
    };

    let first_page = format!("{}?limit={PAGE_SIZE}", collection(&AUDIT_EVENTS, PROJECT));
    let mut path = first_page.clone();
    for _ in 0..MAX_PAGES {
        let page = read(context, &path).await?;
        for event in items(&page) {
            let link =
                Link::deserialize(&event["spec"]).with_context(|| format!("decode the event {}", name(event)))?;
            if link.sequence <= log.head.sequence {
                log.events.push((link, event["status"].to_string()));
            }
        }

        let Some(token) = page["metadata"]["continue"].as_str().filter(|token| !token.is_empty()) else {
            return Ok(log);
        };
        path = format!("{first_page}&continue={}", token.replace('+', "%2B"));
    }
    bail!("the audit log has more than {MAX_PAGES} pages; make the run shorter")
}

/// Reads what Hanse has recorded about the main tenant cluster.
pub(super) async fn read_availability(context: &Context) -> Result<RecordedAvailability> {
    let tenants = collection(&VIRTUAL_CLUSTER_INSTANCES, PROJECT);
    let report = read(context, &format!("{tenants}/{MAIN_TENANT}/availability")).await?;
    let report: AvailabilityReport = serde_json::from_value(report)?;
    let listed_since = report.listed_since.context("it has never been recorded as ready")?;

    let origin = SystemClock::shared().wall().minus(context.recorder.now());
    let span = |start: Timestamp, seconds: f64| {
        let end = start.plus(Duration::from_secs_f64(seconds));
        start.since(origin)..end.since(origin)
    };
    Ok(RecordedAvailability {
        outages: report.outages.iter().map(|it| span(it.start, it.seconds)).collect(),
        unobserved: report.unobserved.iter().map(|it| span(it.start, it.seconds)).collect(),
        listed_since: listed_since.since(origin),
    })
}

async fn read(context: &Context, path: &str) -> Result<Value> {
    eventually_within(path, READ_TIMEOUT, || {
        context.pick(&context.management).fetch(Call::get(path))
    })
    .await
}

/// Adds the facts in the servers' journal (see [`hanse_base::fault_injection::journal`]) to `history`.
pub(super) fn add_journal(history: &mut History, journal: &str) -> Result<()> {
    let machine_prefix = format!("{}.machine.", nodes::PROVIDER);
    // A server may be in the middle of writing the last line.
    for line in journal.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
        let malformed = || format!("the journal has the malformed line {line:?}");
        match Vec::from_iter(line.split_whitespace())[..] {
            // A key may contain spaces.
            ["write", tenant, revision, epoch, fence, revoked_through, key, ..] => {
                let write = StoreWrite {
                    tenant: tenant.to_owned(),
                    revision: revision.parse().with_context(malformed)?,
                    epoch: epoch.parse().with_context(malformed)?,
                };
                if key.starts_with(CONTROLLER_KEYS) {
                    history.store_writes.push(write.clone());
                }
                history.host_writes.push(HostWrite {
                    write,
                    fence: fence.parse().with_context(malformed)?,
                    revoked_through: revoked_through.parse().with_context(malformed)?,
                });
            }
            [change @ ("record-created" | "record-deleted"), record, revision] => {
                if let Some(claim) = record.strip_prefix(&machine_prefix) {
                    history.machine_changes.push(MachineChange {
                        claim: claim.to_owned(),
                        revision: revision.parse().with_context(malformed)?,
                        released: change == "record-deleted",
                    });
                }
            }
            _ => bail!(malformed()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_yields_complete_lines_about_writes_and_machines() {
        let mut history = History::default();
        let journal = "write t 6 4 2 3 /registry/roles/a b\nwrite t 7 2 2 3 /registry/replicasets/default/a\n\
                       record-deleted chaos.machine.uid 9\nrecord-created other.state 3\nwrite t 8";
        add_journal(&mut history, journal).unwrap();

        let hosts = history.host_writes.iter();
        let epochs = Vec::from_iter(hosts.map(|it| (it.write.epoch, it.fence, it.revoked_through)));
        assert_eq!(epochs, [(4, 2, 3), (2, 2, 3)]);

        let tenant = "t".to_owned();
        let claim = "uid".to_owned();
        assert_eq!(
            history.store_writes,
            [StoreWrite {
                tenant,
                revision: 7,
                epoch: 2
            }]
        );
        assert_eq!(
            history.machine_changes,
            [MachineChange {
                claim,
                revision: 9,
                released: true
            }]
        );
        assert!(add_journal(&mut history, "write t seven 2 2 0 key\n").is_err());
    }
}
