//! Storage in emulators of Azure Blob Storage and Google Cloud Storage.

use crate::e2e_integrations::service::Service;
use crate::e2e_recovery::restore_intents::{wait_for_restored_data, write};
use crate::storage::conformance::{self, assert_fails, content, for_project};
use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use hanse_e2e::Installation;
use hanse_storage::{Credentials, Storage};
use hanse_testkit::lease_port;
use serde_json::json;
use std::net::SocketAddr;

/// Creates the container `hanse`. It signs the request with the account key in `KEY`, as Azure's documentation of
/// "Authorize with Shared Key" describes.
const CREATE_CONTAINER: &str = r#"date="x-ms-date:$(LC_ALL=C date -u '+%a, %d %b %Y %T GMT')"
    version=x-ms-version:2023-11-03
    request="PUT\n\n\n\n\n\n\n\n\n\n\n\n$date\n$version\n/test/test/hanse\nrestype:container"
    signature=$(printf "$request" | openssl dgst -sha256 -hmac "$KEY" -binary | base64)
    curl -fsS --noproxy '*' -X PUT -H "$date" -H "$version" -H "Authorization: SharedKey test:$signature" \
        "$ENDPOINT/hanse?restype=container""#;
const AZURE_KEY: &str = "not-a-real-account-key";

/// Runs the conformance suite in the bucket at `url`, and then takes and restores a snapshot there.
async fn check_bucket(site: &Installation, url: impl Fn(&str) -> String, secret: &str) -> Result<()> {
    let credentials = Credentials::parse(secret)?;
    conformance::run(&url("a/prefix"), &credentials).await?;

    site.start("--regions=eu")?;
    let credentials_file = site.write("credentials", secret)?;
    site.hanse(&["storage", "set", &url("prod"), "--credentials-file", &credentials_file])?;

    let work = site.create_tenant("work", "eu")?;
    write(site, &work, "backed-up")?;
    let snapshot = site.json("snapshot create work first")?;
    let path = snapshot["status"]["file"]["path"].as_str().context("no file")?;
    let bucket = Storage::for_installation(&url("prod"), &credentials, conformance::deps(1))?;
    ensure!(bucket.files().await?.contains_key(path), "the bucket lacks {path}");

    write(site, &work, "lost")?;
    site.hanse("snapshot restore work first --yes")?;
    wait_for_restored_data(site, &work)
}

#[tokio::test(flavor = "multi_thread")]
async fn azurite_conforms_and_restores_a_snapshot() -> Result<()> {
    let site = Installation::new()?;
    let port = lease_port();
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let key = BASE64_STANDARD.encode(AZURE_KEY);
    site.add_tools(&["azurite-node", "azurite-blob"])?;
    let flags = format!("--blobPort {port} --inMemoryPersistence --disableTelemetry");
    let line = format!("AZURITE_ACCOUNTS=test:{key} azurite-node bin/azurite-blob {flags}");
    let azurite = Service::start(&site, "azurite", &line)?;

    let endpoint = format!("http://{address}/test");
    site.wait_for(&format!("KEY={AZURE_KEY} ENDPOINT={endpoint}; {CREATE_CONTAINER}"))?;
    let url = |prefix: &str| format!("https://test.blob.core.windows.net/hanse/{prefix}?endpoint={endpoint}");
    let secret = format!("AZURE_STORAGE_KEY={key}");

    let denied = for_project(&url(""), "AZURE_STORAGE_KEY=d3Jvbmc=", Some(address))?;
    assert_fails(denied.put("file", content(1)).await, "check the credentials");
    let absent = for_project(&url("").replace("hanse", "absent"), &secret, Some(address))?;
    assert_fails(absent.put("file", content(1)).await, "bucket does not exist");

    check_bucket(&site, url, &secret).await?;
    site.hanse("down")?;
    drop(azurite);
    site.finish()
}

#[tokio::test(flavor = "multi_thread")]
async fn fake_gcs_server_conforms_and_restores_a_snapshot() -> Result<()> {
    let site = Installation::new()?;
    let address = format!("127.0.0.1:{}", lease_port());
    site.add_tools(&["fake-gcs-server"])?;
    let emulator = Service::start(&site, "gcs", &format!("fake-gcs-server {address}"))?;
    site.wait_for(&format!("curl -fsS --noproxy '*' http://{address}/hanse"))?;

    // The client signs its own token with this key, which the emulator does not check.
    let secret = json!({
        "private_key": site.run("openssl genpkey -algorithm RSA -pkeyopt rsa_keygen_bits:2048")?,
        "private_key_id": "1",
        "client_email": "test@example.com",
    });
    let url = |prefix: &str| format!("gs://hanse/{prefix}?endpoint=http://{address}");

    check_bucket(&site, url, &secret.to_string()).await?;
    site.hanse("down")?;
    drop(emulator);
    site.finish()
}
