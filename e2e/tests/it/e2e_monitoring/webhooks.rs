//! The events that a webhook of the platform receives during the life of a tenant cluster.

use crate::services::webhooks::e2e_monitoring::up_with_webhook;
use crate::services::webhooks::{events, start_receiver};
use anyhow::{Result, ensure};
use hanse_e2e::MANAGEMENT;
use serde_json::json;

#[test]
fn platform_webhook_receives_quota_snapshot_failover_and_deletion_events() -> Result<()> {
    let installation = up_with_webhook("--platform")?;
    let receiver = start_receiver(&installation)?;
    let quota = json!({ "spec": { "quotas": { "project": { "virtualclusterinstances": "1" } } } });
    installation.kubectl(MANAGEMENT, &format!("patch project default --type merge -p {quota}"))?;
    installation.create_tenant("web", "ap")?;
    let quota = events(&installation, "quota.nearly_used", 1)?.remove(0);
    ensure!(
        quota["data"]["used"] == "1" && quota["data"]["project"] == "default",
        "{quota}"
    );

    installation.hanse("storage limit 1 --yes")?;
    ensure!(installation.hanse("snapshot create web").is_err());
    ensure!(events(&installation, "snapshot.failed", 1)?[0]["data"]["tenant"] == "web");
    installation.hanse("storage limit default")?;

    // The first server by name is the fleet coordinator, so it is lost together with the host.
    installation.hanse("kill ap")?;
    let failover = events(&installation, "tenant.failed_over", 1)?.remove(0);
    ensure!(
        failover["data"]["fromRegion"] == "ap" && failover["data"]["region"] != "ap",
        "{failover}"
    );
    events(&installation, "tenant.ready", 2)?;

    installation.kubectl(
        MANAGEMENT,
        "annotate virtualclusterinstance web -n p-default sleepmode.loft.sh/delete-after=60",
    )?;
    let warning = events(&installation, "tenant.auto_deletion_scheduled", 1)?.remove(0);
    ensure!(
        warning["sequence"].as_i64() > failover["sequence"].as_i64(),
        "{warning}"
    );
    let quotas = events(&installation, "quota.nearly_used", 1)?;
    ensure!(quotas.iter().all(|event| *event == quota), "{quotas:?}");
    drop(receiver);
    installation.finish()
}
