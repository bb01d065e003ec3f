//! Moves the main tenant cluster to another store group, and kills a server at one step of the migration.

use std::fs::File;
use std::io::{Read as _, Seek as _, SeekFrom};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use hanse_testkit::{TIMEOUT, eventually};

use super::tenants::{MAIN, main_tenant};
use crate::lab::{Access, Fault, Lab, REGIONS};
use crate::schedule::Victim;

/// Interval at which the servers' logs are read. It is much shorter than a commit between regions.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Kills `victim` as soon as a server logs `step`, and restarts it when the others have completed the migration.
pub(super) async fn migrate(lab: &mut Lab, victim: Victim, step: &str) -> Result<()> {
    let access = lab.access();
    let (source, tenant) = eventually("the tenant in a default group", async || {
        let tenant = main_tenant(&access).await?;
        let store = tenant.store();
        let source = REGIONS
            .iter()
            .position(|region| *region == store.group && store.migration.is_none());
        anyhow::Ok((source.with_context(|| format!("{store:?}"))?, tenant))
    })
    .await?;
    let target = REGIONS[(source + 1) % REGIONS.len()];
    let source = REGIONS[source];

    // Each log is read from its current end, so that the steps of earlier migrations do not match.
    let mut logs = Vec::new();
    for region in REGIONS {
        eventually("each group to be led from its region", || check_leader(&access, region)).await?;
        let mut log = File::open(access.home().join(format!("regions/{region}/log/server.log")))?;
        log.seek(SeekFrom::End(0))?;
        logs.push((region, log, Vec::new()));
    }

    let kill = async {
        let coordinator = tokio::time::timeout(TIMEOUT, wait_for_log(logs, step)).await;
        let coordinator = coordinator.with_context(|| format!("no server has logged {step:?}"))??;
        let region = match victim {
            Victim::SourceLeader => source,
            Victim::TargetLeader => target,
            Victim::Coordinator => coordinator,
        };
        let fault = Fault::KillServer { region: region.into() };
        lab.inject(&fault).await.map(|()| fault)
    };

    let args = [
        "move",
        MAIN,
        "--project",
        tenant.project(),
        "--store-group",
        target,
        "--no-wait",
        "--yes",
    ];
    // The kill may cut off the response.
    let (response, fault) = tokio::join!(access.hanse(&args), kill);
    let fault = fault.with_context(|| format!("the request returned {response:?}"))?;
    super::progress(&format!("from the group {source} to {target}: {fault}"));

    let moved = eventually("the end of the migration", async || {
        let store = main_tenant(&access).await?.store().clone();
        ensure!(store.migration.is_none() && store.group == target, "{store:?}");
        Ok(())
    })
    .await;
    lab.heal(&fault).await.and(moved)
}

async fn check_leader(access: &Access, region: &str) -> Result<()> {
    let group = access.hanse(&["store-group", "get", region, "-o=json"]).await?;
    let group: hanse_api::fleet::StoreGroup = serde_json::from_str(&group)?;
    ensure!(group.status.leader.starts_with(region), "{:?}", group.status);
    Ok(())
}

/// Returns the first region whose log receives `message`.
async fn wait_for_log(mut logs: Vec<(&'static str, File, Vec<u8>)>, message: &str) -> Result<&'static str> {
    loop {
        for (region, log, text) in &mut logs {
            if log.read_to_end(text)? > 0 && String::from_utf8_lossy(text).contains(message) {
                return Ok(*region);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
