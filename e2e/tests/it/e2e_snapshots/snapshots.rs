//! A project user's snapshots in their own S3 bucket, which a template configures.

use crate::storage::snapshots::{LEAP_DAY, run_schedule};
use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hanse_e2e::s3::S3Server;
use hanse_e2e::{Installation, ensure_fails, wait_for_output};
use serde_json::{Value, json};

fn apply(shop: &Installation, kind: &str, spec: &Value) -> Result<String> {
    let object =
        json!({ "apiVersion": "management.loft.sh/v1", "kind": kind, "metadata": { "name": "s3" }, "spec": spec });
    shop.management(&["apply", "-f", &shop.write("object.json", object)?])
}

fn set_credentials(shop: &Installation, key: &str) -> Result<String> {
    let [id, key] = [S3Server::ACCESS_KEY, key].map(|text| BASE64_STANDARD.encode(text));
    let spec = json!({ "data": { "AWS_ACCESS_KEY_ID": id, "AWS_SECRET_ACCESS_KEY": key } });
    apply(shop, "ProjectSecret", &spec)
}

#[test]
fn snapshots_in_a_project_bucket_survive_faults_and_are_deleted_with_the_project() -> Result<()> {
    let s3 = S3Server::start();
    let files = || anyhow::Ok(s3.request("GET", "?list-type=2")?.matches(".age</Key>").count());
    let mut shop = Installation::new()?;
    shop.start(&format!("--allow-outbound={}", s3.address()))?;
    shop.create_project("shop")?;
    shop.hanse("project update shop --allowed-templates=*")?;
    let ann = shop.add_user("ann", "user")?;
    let storage = "{type: s3, s3: {url: '{{ .Values.url }}', credential: {secretName: s3}}}";
    let values = format!("snapshots:\n  auto:\n    schedule: {LEAP_DAY}\n    storage: {storage}\n");
    let parameter = json!({ "variable": "url", "defaultValue": s3.url("ann") });
    let template = json!({ "parameters": [parameter], "template": { "helmRelease": { "values": values } } });
    apply(&shop, "VirtualClusterTemplate", &template)?;
    ann.hanse("create dev --template s3 --region eu --simulated-nodes 0")?;
    ann.hanse("sleep dev")?;

    ensure_fails(ann.hanse("snapshot create dev"), "no ProjectSecret")?;
    set_credentials(&shop, "wrong")?;
    run_schedule(&shop, "SnapshotFailed")?;
    ensure!(ann.hanse("snapshot list dev")?.contains("denied access"));
    set_credentials(&shop, S3Server::SECRET_KEY)?;
    run_schedule(&shop, "SnapshotCompleted")?;
    ann.hanse("snapshot create dev kept")?;
    ann.hanse("snapshot restore dev kept --yes --skip-safety-snapshot")?;
    set_credentials(&shop, "wrong")?;
    ensure_fails(ann.hanse("snapshot delete dev kept --yes"), "cannot delete its file")?;
    set_credentials(&shop, S3Server::SECRET_KEY)?;
    wait_for_output("", || shop.management("get vcs kept --ignore-not-found"))?;
    ensure!(files()? == 1);

    ensure_fails(ann.hanse("update dev --set url=/etc"), "snapshots.auto.storage.s3.url")?;
    ann.hanse(&format!("update dev --set url=s3://hanse/ann?endpoint={}", shop.url()))?;
    ensure_fails(ann.hanse("snapshot create dev"), "not allowed")?;
    ann.hanse("update dev --unset url")?;

    // Deleting an upload that hangs frees the project's slot. The next one is interrupted by the loss of its server.
    let progress = |name: &str| format!("get vcs {name} -o=jsonpath={{.status.phase}}{{.status.attempts}}");
    s3.set_paused(true)?;
    ann.hanse("snapshot create dev cancelled --no-wait")?;
    wait_for_output("Running1", || shop.management(&progress("cancelled")))?;
    ann.hanse("snapshot create dev resumed --no-wait")?;
    wait_for_output("Pending", || shop.management(&progress("resumed")))?;
    ann.hanse("snapshot delete dev cancelled --no-wait --yes")?;
    wait_for_output("Running1", || shop.management(&progress("resumed")))?;
    for region in ["eu", "us", "ap"] {
        shop.process("server", region)?.kill()?;
    }
    s3.set_paused(false)?;
    shop.ensure_up()?;
    wait_for_output("Completed2", || shop.management(&progress("resumed")))?;
    wait_for_output("", || shop.management("get vcs cancelled --ignore-not-found"))?;

    shop.hanse("project delete shop --purge --yes")?;
    ensure!(files()? == 0);
    shop.finish()
}
