//! The measurements of `wan --restore`.

use super::{CONFIG_MAPS, Figures, HANSE, OBJECT, Options, PROJECT, SETTLE_TIME};
use crate::distance::TENANTS;
use crate::measure::requests::{API, get, poll, post};
use crate::snapshot::fill;
use anyhow::{Context as _, Result, ensure};
use hanse_api::Timestamp;
use hanse_api::services::Snapshot;
use hanse_api::services::history::ChangeArchive;
use hanse_api::services::restore::{RestorePhase, RestoreStatus};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_chaos_tests::lab::Access;
use kube::Client;
use serde_json::{Value, json};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Name of the tenant cluster.
const NAME: &str = "shop";
/// Time in which a change is archived, with a margin.
const ARCHIVE_TIME: Duration = Duration::from_secs(70);
/// Time for which numbered writes are made, and the pause between two.
const WRITING_TIME: Duration = Duration::from_secs(30);
const WRITE_PAUSE: Duration = Duration::from_millis(50);
/// Number of times among those writes that are restored.
const RESTORED_TIMES: usize = 3;
/// Names of the results that have a target.
pub(super) const IDLE_UPLOADS: &str = "Archived while idle (bytes)";
pub(super) const LAG: &str = "Time until a change is archived (s)";
pub(super) const PRECISION: &str = "Error of a restored time (s)";
pub(super) const STOP: &str = "Restore without a safety snapshot, stopped (s)";

/// Calls `add` with the system, the region and the figures of each measurement.
pub(super) async fn measure(
    access: &Access,
    options: &Options,
    add: &mut impl FnMut(&str, &str, Figures),
) -> Result<()> {
    let region = options.regions.first().context("--regions is empty")?;
    let values = tempfile::NamedTempFile::new()?;
    std::fs::write(values.path(), "snapshots: {auto: {historyHours: 24}}")?;
    let file = values.path().display();
    hanse(
        access,
        &format!("create {NAME} --region {region} --simulated-nodes 1 -f {file}"),
    )
    .await?;

    let client = access.tenant_client(region, PROJECT, NAME)?;
    add(HANSE, region, time_archive(access, &client).await?);
    add(HANSE, region, measure_precision(access, &client).await?);

    // Otherwise the history would take its snapshots of the data during the measurements.
    std::fs::write(values.path(), "snapshots: {auto: {historyHours: 0}}")?;
    hanse(access, &format!("update {NAME} -f {file}")).await?;
    fill(client.clone(), options.megabytes).await?;
    hanse(access, &format!("snapshot create {NAME} measured")).await?;

    let management = access.client(region)?;
    for (kind, flag) in [("without", " --skip-safety-snapshot"), ("with", "")] {
        sleep(SETTLE_TIME).await;
        hanse(
            access,
            &format!("snapshot restore {NAME} measured --yes --no-wait{flag}"),
        )
        .await?;
        add(HANSE, region, time_restore(&management, &client, kind).await?);
    }
    Ok(())
}

async fn hanse(access: &Access, line: &str) -> Result<String> {
    let line = format!("{line} --project {PROJECT}");
    access.hanse(&Vec::from_iter(line.split(' '))).await
}

/// Returns the changes of the tenant cluster's only chain.
async fn archive(access: &Access) -> Result<ChangeArchive> {
    let listed = hanse(access, &format!("snapshot list {NAME} -o json")).await?;
    let snapshots: Vec<Snapshot> = serde_json::from_str(&listed)?;
    let mut chains = Vec::from_iter(snapshots.into_iter().filter_map(|snapshot| snapshot.status.changes));
    ensure!(chains.len() == 1, "the history has {} chains", chains.len());
    Ok(*chains.remove(0))
}

/// Measures what is archived while the tenant cluster is idle, and then how long one change takes.
async fn time_archive(access: &Access, client: &Client) -> Result<Figures> {
    poll(async || archive(access).await).await?;
    // The controllers of a new tenant cluster still write.
    sleep(SETTLE_TIME + ARCHIVE_TIME).await;

    let settled = archive(access).await?;
    sleep(2 * ARCHIVE_TIME).await;
    let idle = archive(access).await?;
    let uploads = idle.files.iter().filter(|file| !settled.files.contains(file));
    let uploaded: u64 = uploads.map(|file| file.size_bytes).sum();

    let created = post(client, CONFIG_MAPS, json!({ "metadata": { "name": "change" } })).await?;
    let started = Instant::now();
    let version = created["metadata"]["resourceVersion"].as_str();
    let revision: i64 = version.context("the object has no version")?.parse()?;
    poll(async || {
        ensure!(
            archive(access).await?.revision >= revision,
            "the change is not archived"
        );
        Ok(())
    })
    .await?;

    Ok(vec![
        (IDLE_UPLOADS.to_owned(), uploaded as f64),
        (LAG.to_owned(), started.elapsed().as_secs_f64()),
    ])
}

/// One of the numbered writes of [`measure_precision`].
struct Write {
    sent: Timestamp,
    acknowledged: Timestamp,
}

/// Restores times in a series of writes, and measures how far the restored state is from each.
async fn measure_precision(access: &Access, client: &Client) -> Result<Figures> {
    let clock = SystemClock::new();
    let started = Instant::now();
    let mut writes = Vec::new();
    while started.elapsed() < WRITING_TIME {
        let metadata = json!({ "name": format!("write-{}", writes.len()), "labels": { "numbered": "" } });
        let sent = clock.wall();
        post(client, CONFIG_MAPS, json!({ "metadata": metadata })).await?;
        writes.push(Write {
            sent,
            acknowledged: clock.wall(),
        });
        sleep(WRITE_PAUSE).await;
    }

    let mut largest = Duration::ZERO;
    for index in 1..=RESTORED_TIMES {
        let write = &writes[index * writes.len() / (RESTORED_TIMES + 1)];
        let time = write.sent.floor_to_second();
        hanse(access, &format!("snapshot restore {NAME} --at {time} --yes")).await?;

        let numbered = format!("{CONFIG_MAPS}?labelSelector=numbered");
        let list: Value = serde_json::from_str(&poll(async || get(client, &numbered).await).await?)?;
        let count = list["items"].as_array().context("the list has no items")?.len();

        // A write takes effect at some time between its request and its response, so this is an upper bound.
        let last_present = writes[..count].last().context("no write was restored")?;
        let first_missing = writes.get(count).context("all writes were restored")?;
        let too_new = last_present.acknowledged.since(time);
        let too_old = time.since(first_missing.sent);
        largest = largest.max(too_new).max(too_old);
    }
    Ok(vec![(PRECISION.to_owned(), largest.as_secs_f64())])
}

/// Waits until the status of the restore satisfies `holds`, and returns it.
async fn wait_for(management: &Client, holds: fn(&RestoreStatus) -> bool) -> Result<RestoreStatus> {
    let path = format!("{API}/namespaces/p-{PROJECT}/{TENANTS}/{NAME}");
    poll(async || {
        let tenant: VirtualClusterInstance = serde_json::from_str(&get(management, &path).await?)?;
        let restore = tenant.status.restore.context("there is no restore")?;
        ensure!(holds(&restore), "{restore:?}");
        Ok(*restore)
    })
    .await
}

/// Times the restore that has just been requested. `kind` says whether it is one `with` a safety snapshot.
async fn time_restore(management: &Client, client: &Client, kind: &str) -> Result<Figures> {
    let started = Instant::now();
    let stopping = wait_for(management, |restore| restore.phase != RestorePhase::Verifying).await?;
    let stopped_at = Instant::now();
    let ended = wait_for(management, |restore| !restore.is_active()).await?;
    let stopped = stopped_at.elapsed();
    ensure!(
        stopping.is_active() && ended.phase == RestorePhase::Completed,
        "{ended:?}"
    );

    poll(async || get(client, OBJECT).await).await?;
    let unavailable = stopped_at.elapsed();

    let figure = |name: &str, time: Duration| {
        let title = format!("Restore {kind} a safety snapshot, {name} (s)");
        (title, time.as_secs_f64())
    };
    Ok(vec![
        figure("verifying", stopped_at - started),
        figure("stopped", stopped),
        figure("stopped and starting", unavailable),
    ])
}
