//! A project user's snapshots in their own S3 bucket, which a template configures.

use crate::snapshots::{LEAP_DAY, Shop, fails};
use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hanse_chaos_tests::Installation;
use hanse_chaos_tests::s3::S3Server;
use serde_json::{Value, json};

fn apply(shop: &Shop, kind: &str, spec: &Value) -> Result<String> {
    let object =
        json!({ "apiVersion": "management.loft.sh/v1", "kind": kind, "metadata": { "name": "s3" }, "spec": spec });
    let file = shop.0.scratch_path("object.json");
    std::fs::write(&file, object.to_string())?;
    shop.kubectl(&format!("apply -f {}", file.display()))
}

fn set_credentials(shop: &Shop, key: &str) -> Result<String> {
    let [id, key] = [S3Server::ACCESS_KEY, key].map(|text| BASE64_STANDARD.encode(text));
    let spec = json!({ "data": { "AWS_ACCESS_KEY_ID": id, "AWS_SECRET_ACCESS_KEY": key } });
    apply(shop, "ProjectSecret", &spec)
}

#[test]
fn snapshots_in_a_project_bucket_survive_faults_and_are_deleted_with_the_project() -> Result<()> {
    let s3 = S3Server::start([127, 112, 9, 1].into());
    let files = || anyhow::Ok(s3.request("GET", "?list-type=2")?.matches(".age</Key>").count());
    let (installation, allow) = (Installation::new(112)?, format!("--allow-outbound={}", s3.address()));
    installation.hanse(&["up", "--no-tenant", "--address-block=112", &allow])?;
    let shop = Shop::new(installation)?;
    let ann = |line: &str| shop.hanse("ann", &format!("{line} -p shop"));
    let storage = "{type: s3, s3: {url: '{{ .Values.url }}', credential: {secretName: s3}}}";
    let values = format!("snapshots:\n  auto:\n    schedule: {LEAP_DAY}\n    storage: {storage}\n");
    let parameter = json!({ "variable": "url", "defaultValue": s3.url("ann") });
    let template = json!({ "parameters": [parameter], "template": { "helmRelease": { "values": values } } });
    apply(&shop, "VirtualClusterTemplate", &template)?;
    ann("create dev --template s3 --region eu --simulated-nodes 0")?;
    ann("sleep dev")?;

    fails(ann("snapshot create dev"), "no ProjectSecret")?;
    set_credentials(&shop, "wrong")?;
    shop.run_schedule("SnapshotFailed")?;
    ensure!(ann("snapshot list dev")?.contains("denied access"));
    set_credentials(&shop, S3Server::SECRET_KEY)?;
    shop.run_schedule("SnapshotCompleted")?;
    ann("snapshot create dev kept")?;
    ann("snapshot restore dev kept --yes --skip-safety-snapshot")?;
    set_credentials(&shop, "wrong")?;
    fails(ann("snapshot delete dev kept"), "cannot delete its file")?;
    set_credentials(&shop, S3Server::SECRET_KEY)?;
    shop.wait_for("get vcs kept --ignore-not-found", "")?;
    ensure!(files()? == 1);

    fails(ann("update dev --set url=/etc"), "snapshots.auto.storage.s3.url")?;
    ann(&format!(
        "update dev --set url=s3://hanse/ann?endpoint={}",
        shop.0.url()
    ))?;
    fails(ann("snapshot create dev"), "not allowed")?;
    ann("update dev --unset url")?;

    // Deleting an upload that hangs frees the project's slot. The next one is interrupted by the loss of its server.
    let progress = |name: &str| format!("get vcs {name} -o=jsonpath={{.status.phase}}{{.status.attempts}}");
    s3.set_paused(true)?;
    ann("snapshot create dev cancelled --no-wait")?;
    shop.wait_for(&progress("cancelled"), "Running1")?;
    ann("snapshot create dev resumed --no-wait")?;
    shop.wait_for(&progress("resumed"), "Pending")?;
    ann("snapshot delete dev cancelled --no-wait")?;
    shop.wait_for(&progress("resumed"), "Running1")?;
    for region in ["eu", "us", "ap"] {
        shop.0.process("server", region)?.kill()?;
    }
    s3.set_paused(false)?;
    shop.0.ensure_up()?;
    shop.wait_for(&progress("resumed"), "Completed2")?;
    shop.wait_for("get vcs cancelled --ignore-not-found", "")?;

    shop.admin("project delete shop --yes")?;
    ensure!(files()? == 0);
    shop.0.finish()
}
