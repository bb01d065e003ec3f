//! Webhooks of a running installation. The receiver verifies them with the Standard Webhooks reference library.

use anyhow::{Result, ensure};
use hanse_api::services::webhook::{SigningSecret, Webhook, WebhookStatus};
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_e2e::{Background, Installation, REGIONS, ensure_fails};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{repo_path, tool};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::net::TcpStream;

/// Creates the webhook `hook`, and the files of its receiver.
fn create_webhook(installation: &Installation, scope: &str) -> Result<()> {
    let address = installation.webhook_address();
    let now = SystemClock::shared().wall();
    let ca = Ca::generate("receiver", 1, now)?;
    let spec = LeafSpec {
        common_name: "receiver".to_owned(),
        ips: vec![address.ip()],
        server: true,
        days: 1,
        ..LeafSpec::default()
    };
    let leaf = ca.issue(&spec, now)?;
    installation.write("ca.pem", ca.cert_pem())?;
    installation.write("cert.pem", &leaf.cert)?;
    installation.write("key.pem", &leaf.key)?;
    installation.write("response", "204")?;

    let create = format!("webhook create hook {scope} --url https://{address}/ --ca-file ca.pem");
    installation.write("secret", installation.hanse(&create)?).map(drop)
}

pub(crate) fn start_receiver(installation: &Installation) -> Result<Background> {
    let address = installation.webhook_address();
    let mut command = installation.command(tool("node"));
    command
        .arg(repo_path("e2e/tests/it/services/webhook_receiver.cjs"))
        .arg(address.ip().to_string())
        .env("NODE_PATH", hanse_testkit::oidc_provider_dir().join("node_modules"))
        .stdout(File::create(installation.scratch_path("events"))?);
    let receiver = Background(command.spawn()?);
    eventually("the receiver", || TcpStream::connect(address))?;
    Ok(receiver)
}

/// Waits for at least `count` verified requests with this type of event, and returns their payloads.
pub(crate) fn events(installation: &Installation, kind: &str, count: usize) -> Result<Vec<Value>> {
    eventually(kind, || {
        let text = fs::read_to_string(installation.scratch_path("events"))?;
        let mut events: Vec<Value> = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        events.retain(|event| event["type"] == kind);
        ensure!(events.len() >= count, "received only: {text}");
        Ok(events)
    })
}

#[test]
fn webhook_is_signed_reaches_only_allowed_addresses_and_ends_with_its_grantor() -> Result<()> {
    let installation = Installation::shared("webhooks")?;
    create_webhook(&installation, "--project=webhooks")?;
    let gateway = &installation.gateways()[0];
    ensure_fails(
        installation.hanse(&format!("webhook create own -p webhooks --url https://{gateway}/")),
        "outbound.allow",
    )?;
    ensure_fails(
        installation.hanse("webhook test hook -p webhooks"),
        "connection refused",
    )?;
    let receiver = start_receiver(&installation)?;
    installation.hanse("webhook test hook -p webhooks")?;

    // The receiver changes its secret, and accepts requests again once one of two signatures uses it.
    let [other, next] = [1, 2].map(|byte| SigningSecret::from_key(&[byte; 32]).0);
    installation.write("secret", &next)?;
    ensure_fails(installation.hanse("webhook test hook -p webhooks"), "HTTP 401")?;
    let patch = json!({ "spec": { "secret": format!("{other}\n{next}") } });
    let patched = installation.management(&format!("patch webhook hook --type merge -o json -p {patch}"))?;
    ensure!(!patched.contains("whsec_"), "{patched}");
    installation.hanse("webhook test hook -p webhooks")?;

    // The webhook ends with the member who answers for it.
    let lead = installation.add_user("webhooks-lead", "admin")?;
    eventually("the new role", || {
        lead.hanse("owner take-grants webhook/hook -p webhooks --from admin")
    })?;
    installation.hanse("member remove --user webhooks-lead")?;
    ensure_fails(installation.hanse("webhook test hook -p webhooks"), "not sent")?;
    installation.hanse("owner take-grants webhook/hook -p webhooks --from webhooks-lead")?;

    installation.write("response", "307")?;
    ensure_fails(
        installation.hanse("webhook test hook -p webhooks"),
        "redirects are not followed",
    )?;
    installation.hanse("webhook delete hook -p webhooks --yes")?;
    drop(receiver);
    installation.finish()
}

/// Tests that kill a server.
pub(crate) mod e2e_monitoring {
    use super::*;

    /// Starts an installation with the webhook `hook`.
    pub(crate) fn up_with_webhook(scope: &str) -> Result<Installation> {
        let installation = Installation::new()?;
        installation.start(&format!(
            "--allow-outbound 127.0.0.1:9,{}",
            installation.webhook_address()
        ))?;
        create_webhook(&installation, scope)?;
        Ok(installation)
    }

    fn wait_for_status(installation: &Installation, condition: impl Fn(&WebhookStatus) -> bool) -> Result<()> {
        eventually("the webhook's status", || {
            let webhooks: Vec<Webhook> = serde_json::from_str(&installation.hanse("webhook list -o json")?)?;
            ensure!(condition(&webhooks[0].status), "{webhooks:?}");
            Ok(())
        })
    }

    /// Returns the region of the server that exports pending events.
    fn coordinator(installation: &Installation) -> Result<&'static str> {
        for (region, gateway) in REGIONS.into_iter().zip(installation.gateways()) {
            let metrics = installation.management(&format!("--server https://{gateway} get --raw /metrics"))?;
            if !metrics.contains("hanse_webhook_events_pending{scope=\"project\"} 0") {
                return Ok(region);
            }
        }
        anyhow::bail!("no server has a pending event")
    }

    #[test]
    fn event_survives_a_receiver_outage_and_the_loss_of_the_server_that_sends_it() -> Result<()> {
        let installation = up_with_webhook("--project=default")?;
        installation.disable_failover()?;

        // The event outlives its tenant cluster.
        installation.create_tenant("web", "us")?;
        wait_for_status(&installation, |status| {
            status.pending > 0 && status.consecutive_failures > 0
        })?;
        installation.hanse("delete web --yes")?;

        // The server dies after the receiver has seen the event, but before it is acknowledged.
        installation.write("response", "none")?;
        let receiver = start_receiver(&installation)?;
        let first = events(&installation, "tenant.ready", 1)?.remove(0);
        ensure!(
            first["data"]["project"] == "default" && first["data"]["tenant"] == "web",
            "{first}"
        );
        installation.hanse(&format!("kill {}", coordinator(&installation)?))?;
        installation.write("response", "204")?;
        wait_for_status(&installation, |status| {
            status.delivered > 0 && (status.pending, status.dropped) == (0, 0)
        })?;
        let all = events(&installation, "tenant.ready", 2)?;
        ensure!(
            all[1..].contains(&first),
            "the event was not repeated unchanged: {all:?}"
        );
        drop(receiver);
        installation.finish()
    }
}
