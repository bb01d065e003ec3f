//! Tests audit log sinks under faults. The webhook rejects requests, loses responses and goes down, and the server that
//! feeds it is killed and restarted. Every event must arrive, in order.

use crate::webhook_receiver::{Receiver, TOKEN};
use anyhow::{Context as _, Result, ensure};
use hanse_api::audit::import;
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key};
use hanse_e2e::{Installation, REGIONS};
use hanse_testkit::blocking::eventually;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Starts a webhook with its own CA, and writes the CA certificate and the token to `dir`.
async fn webhook(dir: &Path) -> Result<Receiver> {
    let now = SystemClock::new().wall();
    let ca = Ca::generate("tests", 1, now)?;
    let spec = LeafSpec {
        ips: vec!["127.0.0.1".parse()?],
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, now)?;
    fs::write(dir.join("ca.pem"), ca.cert_pem())?;
    let token = dir.join("token");
    fs::write(&token, TOKEN)?;
    fs::set_permissions(&token, fs::Permissions::from_mode(0o600))?;
    let tls = rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into())
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(load_certs(&leaf.cert)?, load_key(&leaf.key)?)?;
    Ok(Receiver::start(tls).await)
}

/// Adds the sinks to every server's configuration and restarts the servers.
fn configure(installation: &Installation, dir: &Path, url: &str) -> Result<()> {
    for region in REGIONS {
        let home = installation.region_dir(region);
        let dir = dir.display();
        let path = home.join("server.toml");
        let file = home.join("audit.log");
        let sinks = format!(
            "\n[[audit.sink]]\nname = \"siem\"\n\
             webhook = {{ url = {url:?}, token_file = \"{dir}/token\", ca_file = \"{dir}/ca.pem\" }}\n\
             [[audit.sink]]\nname = \"disk\"\nfile = {{ path = {file:?} }}\n"
        );
        let config = fs::read_to_string(&path)?;
        fs::write(&path, config + &sinks)?;
        installation.process("server", region)?.kill()?;
    }
    installation.ensure_up().map(|_| ())
}

/// Verifies the audit log and returns the sequence number of its last event.
fn last_sequence(installation: &Installation) -> Result<u64> {
    let checked = installation.json("audit verify")?;
    checked["last"]
        .as_u64()
        .with_context(|| format!("no number in {checked}"))
}

fn create_users(installation: &Installation, prefix: &str) -> Result<()> {
    (0..3).try_for_each(|n| {
        installation
            .hanse(&["user", "create", &format!("{prefix}{n}")])
            .map(|_| ())
    })
}

/// Waits until the webhook has received the whole audit log.
fn wait_caught_up(installation: &Installation, receiver: &Receiver, when: &str) -> Result<()> {
    eventually(when, || {
        let end = last_sequence(installation)?;
        let got = receiver.state().in_order().map_err(anyhow::Error::msg)?;
        ensure!(got == end, "the webhook received {got} of {end} events");
        Ok(())
    })
}

/// Checks that the servers' files together contain the whole audit log.
fn check_files_complete(installation: &Installation) -> Result<()> {
    let mut all = BTreeSet::new();
    for region in REGIONS {
        let Ok(text) = fs::read_to_string(installation.region_dir(region).join("audit.log")) else {
            // This server was never the leader.
            continue;
        };
        for line in text.lines() {
            let event = import(serde_json::from_str(line)?);
            all.insert(event.with_context(|| format!("{region}: {line}"))?.0.sequence);
        }
    }
    let end = last_sequence(installation)?;
    let total = all.len() as u64;
    ensure!(
        total == end && all.last() == Some(&end),
        "the files contain {total} of {end} events: {all:?}"
    );
    Ok(())
}

fn check_no_token_in_logs(installation: &Installation) -> Result<()> {
    for region in REGIONS {
        for entry in fs::read_dir(installation.region_dir(region).join("log"))? {
            let path = entry?.path();
            let text = String::from_utf8_lossy(&fs::read(&path)?).into_owned();
            ensure!(!text.contains(TOKEN), "the token leaked into {}", path.display());
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn every_event_arrives_in_order_despite_webhook_and_server_failures() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let installation = Installation::up()?;
    let mut receiver = webhook(dir.path()).await?;
    (receiver.state().reject, receiver.state().drop_ack) = (2, 1);
    configure(&installation, dir.path(), &receiver.url())?;
    create_users(&installation, "refused")?;
    wait_caught_up(&installation, &receiver, "after refusals")?;
    receiver.stop().await;
    create_users(&installation, "away")?;
    let leader = installation.leader(0)?;
    installation.process("server", &leader)?.kill()?;
    create_users(&installation, "headless")?;
    receiver.restart().await;
    receiver.state().drop_ack = 1;
    create_users(&installation, "back")?;
    wait_caught_up(&installation, &receiver, "without its server, and after it went away")?;
    let leader = installation.leader(0)?;
    installation.ensure_up()?;
    create_users(&installation, "third")?;
    installation.process("server", &leader)?.kill()?;
    installation.ensure_up()?;
    create_users(&installation, "fourth")?;
    wait_caught_up(&installation, &receiver, "after another server died")?;
    eventually("files", || check_files_complete(&installation))?;
    check_no_token_in_logs(&installation)?;
    drop(receiver);
    installation.finish()
}
