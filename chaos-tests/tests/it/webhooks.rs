//! Webhooks of a running installation. The receiver verifies them with the Standard Webhooks reference library.

use anyhow::{Context, Result, ensure};
use hanse_api::resources::webhook::{SigningSecret, Webhook, WebhookStatus};
use hanse_chaos_tests::Installation;
use hanse_runtime::clock::SystemClock;
use hanse_runtime::pki::{Ca, LeafSpec};
use serde_json::{Value, json};
use std::fs::{self, File};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

const MANAGEMENT: &str = "hanse_management";
const TIMEOUT: Duration = Duration::from_secs(180);

/// An installation with the webhook `hook`.
pub(crate) struct Fixture {
    pub(crate) installation: Installation,
    address: SocketAddr,
}

/// The receiver's process, which ends when this is dropped.
pub(crate) struct Receiver(Child);

impl Drop for Receiver {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).unwrap();
    }
}

impl Fixture {
    pub(crate) fn new(block: u8, scope: &str) -> Result<Self> {
        let fixture = Self {
            installation: Installation::new(block)?,
            address: SocketAddr::from(([127, block, 99, 1], 9000)),
        };
        let (address, now) = (fixture.address, SystemClock::shared().wall());
        let ca = Ca::generate("receiver", 1, now)?;
        let spec = LeafSpec {
            common_name: "receiver".to_owned(),
            ips: vec![address.ip()],
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = ca.issue(&spec, now)?;
        fixture.write("ca.pem", ca.cert_pem())?;
        fixture.write("cert.pem", &leaf.cert)?;
        fixture.write("key.pem", &leaf.key)?;
        fixture.write("response", "204")?;
        fixture.hanse(&format!(
            "up --no-tenant --address-block {block} --allow-outbound 127.0.0.1:9,{address}"
        ))?;
        fixture.hanse("connect --management --no-switch")?;
        let ca = fixture.installation.scratch_path("ca.pem");
        let create = format!(
            "webhook create hook {scope} --url https://{address}/ --ca-file {}",
            ca.display()
        );
        fixture.write("secret", &fixture.hanse(&create)?)?;
        Ok(fixture)
    }

    pub(crate) fn hanse(&self, line: &str) -> Result<String> {
        self.installation.hanse(&Vec::from_iter(line.split(' ')))
    }

    pub(crate) fn kubectl(&self, line: &str) -> Result<String> {
        self.installation.kubectl(MANAGEMENT, &Vec::from_iter(line.split(' ')))
    }

    fn write(&self, name: &str, content: &str) -> Result<()> {
        Ok(fs::write(self.installation.scratch_path(name), content)?)
    }

    pub(crate) fn start_receiver(&self) -> Result<Receiver> {
        let mut command = Command::new(hanse_testkit::tool("node"));
        command
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/it/webhook_receiver.cjs"))
            .arg(self.address.ip().to_string())
            .env("NODE_PATH", hanse_testkit::oidc_provider_dir().join("node_modules"))
            .current_dir(self.installation.scratch_path(""))
            .stdout(File::create(self.installation.scratch_path("events"))?);
        let receiver = Receiver(command.spawn()?);
        let listens = || Ok(TcpStream::connect(self.address).map(drop)?);
        self.installation.wait_until("the receiver", TIMEOUT, listens)?;
        Ok(receiver)
    }

    /// Waits for at least `count` verified requests with this type of event, and returns their payloads.
    pub(crate) fn events(&self, kind: &str, count: usize) -> Result<Vec<Value>> {
        let mut events: Vec<Value> = Vec::new();
        self.installation.wait_until(kind, TIMEOUT, || {
            let text = fs::read_to_string(self.installation.scratch_path("events"))?;
            events = text.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
            events.retain(|event| event["type"] == kind);
            ensure!(events.len() >= count, "received only: {text}");
            Ok(())
        })?;
        Ok(events)
    }

    fn wait_for_status(&self, condition: impl Fn(&WebhookStatus) -> bool) -> Result<()> {
        let reached = self.installation.wait_until("the webhook's status", TIMEOUT, || {
            let webhooks: Vec<Webhook> = serde_json::from_str(&self.hanse("webhook list -o json")?)?;
            ensure!(condition(&webhooks[0].status), "{webhooks:?}");
            Ok(())
        });
        reached.map(drop)
    }

    /// Returns the region of the server that exports pending events.
    fn coordinator(&self) -> Result<&'static str> {
        for (region, gateway) in ["eu", "us", "ap"].into_iter().zip(self.installation.gateways()) {
            let metrics = self.kubectl(&format!("--server https://{gateway} get --raw /metrics"))?;
            if !metrics.contains("hanse_webhook_events_pending{scope=\"project\"} 0") {
                return Ok(region);
            }
        }
        anyhow::bail!("no server has a pending event")
    }
}

fn fails_with(result: Result<String>, expected: &str) -> Result<()> {
    let error = format!("{:#}", result.err().with_context(|| format!("expected {expected:?}"))?);
    ensure!(error.contains(expected), "{error}");
    Ok(())
}

#[test]
fn event_survives_a_receiver_outage_and_the_loss_of_the_server_that_sends_it() -> Result<()> {
    let fixture = Fixture::new(194, "--project=default")?;
    let gateway = &fixture.installation.gateways()[0];
    fails_with(
        fixture.hanse(&format!("webhook create own --url https://{gateway}/")),
        "outbound.allow",
    )?;
    fails_with(fixture.hanse("webhook test hook"), "connection refused")?;

    // The event outlives its tenant cluster.
    fixture.installation.create_tenant("web", "us")?;
    fixture.wait_for_status(|status| status.pending > 0 && status.consecutive_failures > 0)?;
    fixture.hanse("delete web --wait")?;

    // The server dies after the receiver has seen the event, but before it is acknowledged.
    fixture.write("response", "none")?;
    let receiver = fixture.start_receiver()?;
    let first = fixture.events("tenant.ready", 1)?.remove(0);
    ensure!(
        first["data"]["project"] == "default" && first["data"]["tenant"] == "web",
        "{first}"
    );
    fixture.hanse(&format!("kill {}", fixture.coordinator()?))?;
    fixture.write("response", "204")?;
    fixture.wait_for_status(|status| status.delivered > 0 && (status.pending, status.dropped) == (0, 0))?;
    let all = fixture.events("tenant.ready", 2)?;
    ensure!(
        all[1..].contains(&first),
        "the event was not repeated unchanged: {all:?}"
    );

    // The receiver changes its secret, and accepts requests again once one of two signatures uses it.
    let [other, next] = [1, 2].map(|byte| SigningSecret::from_key(&[byte; 32]).0);
    fixture.write("secret", &next)?;
    fails_with(fixture.hanse("webhook test hook"), "HTTP 401")?;
    let patch = json!({ "spec": { "secret": format!("{other}\n{next}") } });
    let patched = fixture.kubectl(&format!(
        "patch webhook hook -n p-default --type merge -o json -p {patch}"
    ))?;
    ensure!(!patched.contains("whsec_"), "{patched}");
    fixture.hanse("webhook test hook")?;

    fixture.write("response", "307")?;
    fails_with(fixture.hanse("webhook test hook"), "redirects are not followed")?;
    fixture.hanse("webhook delete hook")?;
    drop(receiver);
    fixture.installation.finish()
}
