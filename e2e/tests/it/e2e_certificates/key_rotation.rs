//! Tests the procedures of `docs/guides/certificates.md` on servers and agents that share no files.

use anyhow::{Context as _, Result, ensure};
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_chaos_tests::joining_server::wait_for_voters;
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_e2e::{Background, Installation, MANAGEMENT, wait_for_text};
use hanse_os::fs::{FileMode, write_atomic};
use hanse_testkit::blocking::eventually;
use hanse_testkit::{Run as _, lease_port};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::PathBuf;

const SERVERS: [&str; 3] = ["s1", "s2", "s3"];

/// Servers and agents, each with a directory of its name.
pub(super) struct Site {
    children: BTreeMap<String, Background>,
    pub(super) installation: Installation,
}

impl Site {
    pub(super) fn new() -> Result<Self> {
        let installation = Installation::new()?;
        Ok(Self {
            installation,
            children: BTreeMap::new(),
        })
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.installation.scratch_path(name)
    }

    pub(super) fn write(&self, name: &str, content: &str) -> Result<()> {
        Ok(write_atomic(
            &self.path(name),
            content.as_bytes(),
            FileMode::Exact(0o600),
        )?)
    }

    /// Runs `hanse`. In `line`, `~` is the site's directory, and `URL` the first server.
    pub(super) fn hanse(&self, line: &str) -> Result<String> {
        let home = self.path(".");
        let url = format!("https://127.{}.1.1:8443", self.installation.block());
        let line = line.replace("URL", &url).replace('~', &home.to_string_lossy());
        self.installation.hanse(&line)
    }

    pub(super) fn wait_for(&self, line: &str) -> Result<()> {
        eventually(line, || self.hanse(line).map(drop))
    }

    /// Writes the output of a command to the file `name`, and retries while there is no leader.
    fn save(&self, name: &str, line: &str) -> Result<()> {
        eventually(line, || self.write(name, &self.hanse(line)?))
    }

    /// Checks that a command keeps failing until it gives `reason`. On a busy machine, other errors may come first.
    pub(super) fn rejects(&self, line: &str, reason: &str) -> Result<()> {
        eventually(reason, || {
            let outcome = format!("{:?}", self.hanse(line));
            assert!(outcome.starts_with("Err"), "{line}: {outcome}");
            ensure!(outcome.contains(reason), "{outcome}");
            Ok(())
        })
    }

    fn status(&self) -> Result<Value> {
        self.installation.json("server keyring get")
    }

    /// Takes a step, and repeats it only while the keyring has not changed.
    pub(super) fn step(&self, line: &str) -> Result<()> {
        let mut first = None;
        eventually(line, || {
            let generation = self.status()?["generation"].take();
            if *first.get_or_insert_with(|| generation.clone()) == generation {
                self.hanse(line)?;
            }
            anyhow::Ok(())
        })
    }

    pub(super) fn wait_for_log(&self, name: &str, text: &str) -> Result<()> {
        wait_for_text(text, || Ok(fs::read_to_string(self.path(&format!("{name}.log")))?))
    }

    pub(super) fn start(&mut self, name: &str) -> Result<()> {
        let role = if SERVERS.contains(&name) { "server" } else { "agent" };
        let log = File::create(self.path(&format!("{name}.log")))?;
        let mut command = self.installation.hanse_command();
        command
            .args([role, "--config"])
            .arg(self.path(&format!("{name}/{role}.toml")));
        let child = command.stdout(log.try_clone()?).stderr(log).spawn()?;
        self.children.insert(name.to_owned(), Background(child));
        Ok(())
    }

    pub(super) fn kill(&mut self, name: &str) -> Result<()> {
        self.children.remove(name).map(drop).context("not running")
    }

    pub(super) fn finish(self) -> Result<()> {
        drop(self.children);
        self.installation.finish()
    }

    pub(super) fn init(&mut self, flags: &str) -> Result<()> {
        let ip = self.installation.ip(1, 1);
        self.hanse(&format!(
            "server init --name s1 --region eu --address {ip} --listen {ip} --dir ~/s1 {flags}"
        ))?;
        self.start("s1")?;
        self.wait_for("login URL --ca-file ~/s1/ca.pem --access-key-file ~/s1/admin.key")
    }

    pub(super) fn join_server(&mut self, n: usize, flags: &str) -> Result<()> {
        let name = SERVERS[n - 1];
        let ip = format!("127.{}.{n}.1", self.installation.block());
        self.save("token", "server token create --region eu")?;
        self.wait_for(&format!(
            "server join URL --token-file ~/token --name {name} --address {ip} --listen {ip} --dir ~/{name} {flags}"
        ))?;
        self.start(name)?;
        wait_for_voters(&self.installation, &SERVERS[..n])
    }

    fn join_agent(&self, name: &str) -> Result<()> {
        // `hanse down` stops the tenants of agents in this place.
        let dir = self.installation.region_dir(name).join("agent");
        fs::create_dir_all(&dir)?;
        std::os::unix::fs::symlink(&dir, self.path(name))?;
        self.save(
            &format!("{name}.token"),
            &format!("agent token create --cluster {name} --region eu"),
        )?;
        self.wait_for(&format!(
            "agent join URL --token-file ~/{name}.token --dir {}",
            dir.display()
        ))
    }

    /// Restarts servers one at a time. Each must be able to talk to all others before the next one stops.
    pub(super) fn restart(&mut self, names: &[&str]) -> Result<()> {
        for name in names {
            self.kill(name)?;
            self.start(name)?;
            eventually("the restarted server", || {
                let status = self.status()?;
                let servers = status["servers"].as_array().context("no servers")?;
                let is_fine =
                    |s: &Value| s["state"] == "Current" || (s["name"] != *name && s["state"] == "RestartRequired");
                ensure!(servers.iter().all(is_fine), "{servers:?}");
                Ok(())
            })?;
        }
        Ok(())
    }

    fn wait_for_pending_agents(&self, names: &[&str]) -> Result<()> {
        eventually("the agents' confirmations", || {
            let pending = self.status()?["pendingAgents"].take();
            ensure!(pending == json!(names), "{pending}");
            Ok(())
        })
    }

    /// Runs kubectl against the management API of server `n`, as in [`Self::hanse`].
    fn kubectl(&self, n: usize, line: &str) -> Result<String> {
        let home = self.path(".");
        let line = line.replace('~', &home.to_string_lossy());
        let line = format!(
            "--server https://127.{}.{n}.1:8443/kubernetes/management {line}",
            self.installation.block()
        );
        self.installation.kubectl(MANAGEMENT, &line)
    }

    pub(super) fn create_secret(&self, n: usize, name: &str) -> Result<()> {
        let secret = json!({
            "apiVersion": "management.loft.sh/v1",
            "kind": "ProjectSecret",
            "metadata": { "name": name, "namespace": "p-default" },
            "spec": { "data": { "key": "c2VjcmV0" } },
        });
        self.write("secret.json", &secret.to_string())?;
        eventually(name, || {
            self.kubectl(n, "apply --server-side -f ~/secret.json").map(drop)
        })
    }

    pub(super) fn check_secrets(&self, n: usize) -> Result<()> {
        eventually("the secrets", || {
            let values = self.kubectl(
                n,
                "get projectsecrets old new -n p-default -o jsonpath={..spec.data.key}",
            )?;
            ensure!(values.trim() == "c2VjcmV0 c2VjcmV0", "{values}");
            Ok(())
        })
    }
}

#[test]
fn ca_rotates_in_three_guarded_steps_and_agents_follow_or_enrol_again() -> Result<()> {
    let mut site = Site::new()?;
    site.init("")?;
    site.join_server(2, "")?;
    fs::copy(site.path("s1/ca.pem"), site.path("old-ca.pem"))?;
    // `eu` stays connected, `late` misses the reissue, and `off` misses everything.
    for agent in ["eu", "late", "off"] {
        site.join_agent(agent)?;
    }
    site.start("eu")?;
    site.start("late")?;

    site.rejects("server keyring rotate-ca retire", "rotate-ca add")?;
    site.step("server keyring rotate-ca add")?;
    site.rejects("server keyring rotate-ca reissue --force", "restart these servers")?;
    site.join_server(3, "")?;
    site.restart(&SERVERS[..2])?;
    site.wait_for_pending_agents(&["off"])?;
    site.rejects("server keyring rotate-ca reissue", "have not confirmed")?;
    site.kill("late")?;
    site.step("server keyring rotate-ca reissue --force")?;
    site.restart(&SERVERS)?;
    site.wait_for_pending_agents(&["late", "off"])?;
    site.step("server keyring rotate-ca retire --force")?;
    site.restart(&SERVERS)?;
    site.rejects(
        "login URL --ca-file ~/old-ca.pem --access-key-file ~/s1/admin.key",
        "not trusted",
    )?;

    let bundle = site.hanse("server keyring trust")?;
    ensure!(bundle.matches("BEGIN CERTIFICATE").count() == 1, "{bundle}");
    ensure!(fs::read_to_string(site.path("s3/ca.pem"))?.trim() == bundle.trim());
    for agent in ["late", "off"] {
        site.start(agent)?;
        site.wait_for_log(agent, "the CA was rotated while it was offline")?;
        site.save(
            &format!("{agent}/enrolment.token"),
            &format!("agent token create --cluster {agent}"),
        )?;
    }
    // The agent that was never restarted must accept the assertions of servers with the new certificates.
    site.hanse("create work --cluster eu --simulated-nodes 1")?;
    site.hanse("connect work")?;
    eventually("the tenant", || {
        site.installation
            .kubectl("hanse_work_default", "get namespaces")
            .map(drop)
    })?;
    for agent in ["late", "off"] {
        site.wait_for_log(agent, "the servers accept this agent again")?;
    }
    for agent in ["eu", "late", "off"] {
        ensure!(fs::read_to_string(site.path(&format!("{agent}/agent.crt")))?.contains(&bundle));
    }
    site.finish()
}

#[test]
fn new_encryption_key_reaches_members_and_restores_but_not_a_removed_server() -> Result<()> {
    let mut site = Site::new()?;
    site.init("")?;
    site.hanse("connect --management")?;
    site.create_secret(1, "old")?;
    site.hanse("backup create ~/old.backup --no-encrypt")?;
    site.join_server(2, "")?;
    site.join_server(3, "")?;
    site.kill("s3")?;
    site.rejects("server keyring rotate-encryption-key", "every server must take part")?;
    // Its promotion in the tenant group may be incomplete, and the removal waits for that.
    site.start("s3")?;
    site.hanse("server remove s3 --yes")?;
    site.step("server keyring rotate-encryption-key")?;
    site.create_secret(2, "new")?;
    site.check_secrets(1)?;
    site.check_secrets(2)?;
    site.hanse("backup create ~/new.backup --no-encrypt")?;
    site.installation.export_kit("--config s3/server.toml --offline")?;
    fs::rename(site.path("hanse.kit"), site.path("removed.kit"))?;
    site.installation.export_kit("--config s1/server.toml")?;

    site.kill("s1")?;
    site.kill("s2")?;
    site.kill("s3")?;
    let restore = |backup: &str| Installation::restore_line(&format!("--backup-file {backup}.backup --dir s1"));
    fs::remove_dir_all(site.path("s1"))?;
    site.rejects(
        &restore("new").replace("hanse.kit", "removed.kit"),
        "lacks the encryption key",
    )?;
    for backup in ["old", "new"] {
        fs::remove_dir_all(site.path("s1"))?;
        site.hanse(&restore(backup))?;
    }
    site.start("s1")?;
    site.check_secrets(1)?;
    site.step("server keyring rotate-encryption-key")?;
    site.check_secrets(1)?;
    site.finish()
}

/// Publishes a certificate from a new CA as the kubelet updates a Secret: it replaces the link to a directory.
fn publish(site: &Site, version: &str, has_matching_key: bool) -> Result<()> {
    let now = SystemClock::new().wall();
    let ca = Ca::generate(version, 1, now)?;
    let pair = ca.issue(
        &LeafSpec {
            dns: vec!["localhost".into()],
            server: true,
            days: 1,
            ..LeafSpec::default()
        },
        now,
    )?;
    let key = if has_matching_key { pair.key } else { ca.key_pair().key };
    fs::create_dir(site.path(version))?;
    for (name, content) in [("ca.crt", ca.cert_pem()), ("tls.crt", &pair.cert), ("tls.key", &key)] {
        site.write(&format!("{version}/{name}"), content)?;
    }
    std::os::unix::fs::symlink(version, site.path("next"))?;
    Ok(fs::rename(site.path("next"), site.path("secret"))?)
}

#[test]
fn public_certificate_is_served_for_its_names_and_reloaded_unless_it_is_bad() -> Result<()> {
    let mut site = Site::new()?;
    publish(&site, "v1", true)?;
    // Only `localhost` resolves everywhere.
    let port = lease_port();
    let raft = lease_port();
    let tunnel = lease_port();
    let url = format!("https://localhost:{port}");
    site.hanse(&format!(
        "server init --name s1 --region eu --address 127.0.0.1 --listen 127.0.0.1 --dir ~/s1 \
         --gateway-port {port} --raft-port {raft} --tunnel-port {tunnel} --external-url {url} \
         --public-cert ~/secret/tls.crt --public-key ~/secret/tls.key"
    ))?;
    site.start("s1")?;
    let login = |host, ca| format!("login https://{host}:{port} --ca-file ~/{ca} --access-key-file ~/s1/admin.key");
    site.wait_for(&login("127.0.0.1", "s1/ca.pem"))?;
    site.hanse(&login("localhost", "v1/ca.crt"))?;
    publish(&site, "bad", false)?;
    site.wait_for_log("s1", "cannot reload the public certificate")?;
    site.hanse(&login("localhost", "v1/ca.crt"))?;
    publish(&site, "v2", true)?;
    site.wait_for(&login("localhost", "v2/ca.crt"))?;
    site.write("token", &site.hanse("agent token create --cluster eu --region eu")?)?;
    site.hanse(&format!("agent join {url} --token-file ~/token --dir ~/eu"))?;
    site.hanse("create demo --no-wait")?;

    let with_system_trust =
        |command: &mut std::process::Command| command.env("SSL_CERT_FILE", site.path("v2/ca.crt")).run();
    for line in [
        format!("login {url} --access-key-file s1/admin.key").as_str(),
        "connect --management",
    ] {
        with_system_trust(site.installation.hanse_command().args(line.split(' ')))?;
    }
    let kubectl = |context, args: &[&str]| with_system_trust(&mut site.installation.kubectl_command(context, args));
    kubectl("hanse_management_eu", &["get", "--raw", "/apis"])?;
    let metrics = kubectl(MANAGEMENT, &["--server", &url, "get", "--raw", "/metrics"])?;
    ensure!(metrics.contains("expiry_timestamp_seconds{name=\"s1\",role=\"public\"}"));
    ensure!(metrics.contains("hanse_public_certificate_reload_failed 0"));
    let path = "/apis/management.loft.sh/v1/namespaces/p-default/virtualclusterinstances/demo/kubeconfig";
    for (spec, has_ca) in [
        (json!({}), false),
        (json!({ "server": format!("https://127.0.0.1:{port}") }), true),
    ] {
        site.write("request.json", &json!({ "spec": spec }).to_string())?;
        let generated = kubectl(MANAGEMENT, &["create", "--raw", path, "-f", "request.json"])?;
        ensure!(generated.contains("certificate-authority-data") == has_ca);
    }
    site.finish()
}
