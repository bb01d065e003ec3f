//! The events that a webhook of the platform receives during the life of a tenant cluster.

use crate::webhooks::Fixture;
use anyhow::{Result, ensure};
use serde_json::json;

#[test]
fn platform_webhook_receives_quota_snapshot_failover_and_deletion_events() -> Result<()> {
    let fixture = Fixture::new(195, "--platform")?;
    let receiver = fixture.start_receiver()?;
    let quota = json!({ "spec": { "quotas": { "project": { "virtualclusterinstances": "1" } } } });
    fixture.kubectl(&format!("patch project default --type merge -p {quota}"))?;
    fixture.installation.create_tenant("web", "ap")?;
    let quota = fixture.events("quota.nearly_used", 1)?.remove(0);
    ensure!(
        quota["data"]["used"] == "1" && quota["data"]["project"] == "default",
        "{quota}"
    );

    // A file takes the place of the storage directory.
    let storage = fixture.installation.home().join("storage");
    std::fs::create_dir_all(&storage)?;
    std::fs::remove_dir_all(&storage)?;
    std::fs::write(&storage, "")?;
    ensure!(fixture.hanse("snapshot create web").is_err());
    ensure!(fixture.events("snapshot.failed", 1)?[0]["data"]["tenant"] == "web");
    std::fs::remove_file(&storage)?;

    // The first server by name is the fleet coordinator, so it is lost together with the host.
    fixture.hanse("kill ap")?;
    let failover = fixture.events("tenant.failed_over", 1)?.remove(0);
    ensure!(
        failover["data"]["fromRegion"] == "ap" && failover["data"]["region"] != "ap",
        "{failover}"
    );
    fixture.events("tenant.ready", 2)?;

    fixture.kubectl("annotate virtualclusterinstance web -n p-default sleepmode.loft.sh/delete-after=60")?;
    let warning = fixture.events("tenant.auto_deletion_scheduled", 1)?.remove(0);
    ensure!(
        warning["sequence"].as_i64() > failover["sequence"].as_i64(),
        "{warning}"
    );
    let quotas = fixture.events("quota.nearly_used", 1)?;
    ensure!(quotas.iter().all(|event| *event == quota), "{quotas:?}");
    drop(receiver);
    fixture.installation.finish()
}
