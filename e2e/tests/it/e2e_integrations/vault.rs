//! Vault as the source of project secrets, with TLS, storage that outlasts a restart, and a token with few rights.

use super::service::Service;
use anyhow::{Result, ensure};
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec};
use hanse_e2e::{Installation, ensure_fails, wait_for_text};
use hanse_testkit::blocking::eventually;
use hanse_testkit::lease_port;
use serde_json::{Value, json};

/// Initializes Vault, and writes the key that unseals it and the root token to files.
const INITIALIZE: &str = "vault operator init -key-shares=1 -key-threshold=1 > init.txt
    sed -n 's/^Unseal Key 1: //p' init.txt > unseal-key
    sed -n 's/^Initial Root Token: //p' init.txt > root-token";
/// Creates both engines with a secret each, and a token that can read only those.
const POPULATE: &str = r#"vault secrets enable -path=secret -version=2 kv
    vault secrets enable -path=old -version=1 kv
    vault kv put -mount=old mail password=old port=25
    echo 'path "secret/data/shop/*" { capabilities = ["read"] }
          path "old/*" { capabilities = ["read"] }' | vault policy write shop -
    vault token create -policy=shop -field=token > token"#;

struct Vault<'a> {
    installation: &'a Installation,
    port: u16,
}

impl Vault<'_> {
    /// Writes the configuration and the certificates, and returns the CA's.
    fn configure(&self) -> Result<String> {
        let now = SystemClock::shared().wall();
        let ca = Ca::generate("tests", 1, now)?;
        let spec = LeafSpec {
            ips: vec!["127.0.0.1".parse()?],
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = ca.issue(&spec, now)?;
        self.installation.write("vault-ca.crt", ca.cert_pem())?;

        let listener = json!({
            "address": format!("127.0.0.1:{}", self.port),
            "cluster_address": format!("127.0.0.1:{}", lease_port()),
            "tls_cert_file": self.installation.write("vault.crt", &leaf.cert)?,
            "tls_key_file": self.installation.write("vault.key", &leaf.key)?,
        });
        let config = json!({
            "storage": { "file": { "path": self.installation.scratch_path("vault-data") } },
            "listener": { "tcp": listener },
            "disable_mlock": true,
        });
        self.installation.write("vault.json", config)?;
        self.installation.write("root-token", "")?;
        Ok(ca.cert_pem().to_owned())
    }

    /// Starts Vault, which is sealed afterwards.
    fn start(&self) -> Result<Service> {
        let service = Service::start(self.installation, "vault", "vault server -config=$PWD/vault.json")?;
        eventually("Vault", || self.run("vault read sys/seal-status"))?;
        Ok(service)
    }

    fn unseal(&self) -> Result<()> {
        self.run("vault write sys/unseal key=- < <(tr -d '\\n' < unseal-key)")
            .map(drop)
    }

    /// Runs a script as Vault's administrator.
    fn run(&self, script: &str) -> Result<String> {
        let port = self.port;
        self.installation.run(&format!(
            "export VAULT_ADDR=https://127.0.0.1:{port} VAULT_CACERT=vault-ca.crt VAULT_TOKEN=$(cat root-token)
             {script}"
        ))
    }

    fn set_password(&self, password: &str) -> Result<()> {
        // A new engine of version 2 rejects writes for a moment.
        let script = format!("vault kv put -mount=secret shop/db password={password}");
        eventually("a write to Vault", || self.run(&script)).map(drop)
    }
}

/// Waits until the secret `db` has the reason and the base64 value in `expected`.
fn wait_for_db(installation: &Installation, expected: &str) -> Result<()> {
    let output = "jsonpath={.status.conditions[0].reason} {.spec.data.password}";
    wait_for_text(expected, || {
        installation.management(&["get", "projectsecret/db", "-o", output])
    })
}

/// Enables Vault in the project, and checks what is reported until it has a token and trusts the CA.
fn connect(installation: &Installation, port: u16, ca: &str) -> Result<()> {
    let configure = |vault: Value| {
        let patch = json!({ "spec": { "vault": vault } }).to_string();
        installation.management(&["patch", "project/default", "--type=merge", "-p", &patch])
    };
    ensure_fails(installation.hanse("secret follow db --vault shop/db"), "has no Vault")?;

    configure(json!({
        "enabled": true, "address": format!("https://127.0.0.1:{port}"), "syncInterval": "10s",
        "auth": { "tokenSecretRef": { "name": "vault" } },
    }))?;
    wait_for_text("there is no token", || installation.hanse("secret get db"))?;

    installation.management("create secret generic vault --from-file=token")?;
    wait_for_db(installation, "VaultUnavailable")?;
    configure(json!({ "caCertificates": ca })).map(drop)
}

#[test]
fn secret_follows_vault_and_keeps_its_value_while_vault_is_down() -> Result<()> {
    let port = lease_port();
    let installation = Installation::new()?;
    installation.start(&format!("--regions=eu --allow-outbound=127.0.0.1:{port}"))?;
    installation.add_tools(&["vault"])?;

    let vault = Vault {
        installation: &installation,
        port,
    };
    let ca = vault.configure()?;
    let service = vault.start()?;
    vault.run(INITIALIZE)?;
    vault.unseal()?;
    vault.run(POPULATE)?;
    vault.set_password("one")?;

    connect(&installation, port, &ca)?;
    wait_for_db(&installation, "Synced b25l")?;
    installation.hanse("secret follow mail --vault mail --mount old --kv1")?;
    let mail = installation.json("secret get mail")?;
    ensure!(
        mail["spec"]["data"] == json!({ "password": "b2xk", "port": "MjU=" }),
        "{mail}"
    );
    ensure_fails(installation.hanse("secret follow other --vault bank/db"), "403")?;
    ensure_fails(installation.hanse("secret follow other --vault shop/none"), "404")?;

    // The second change arrives a full interval later, so `mail` has been read again by then.
    for (password, expected) in [("two", "Synced dHdv"), ("new", "Synced bmV3")] {
        vault.set_password(password)?;
        wait_for_db(&installation, expected)?;
    }
    ensure!(
        installation.json("secret get mail")? == mail,
        "an unchanged secret was written"
    );

    drop(service);
    wait_for_db(&installation, "VaultUnavailable bmV3")?;

    let service = vault.start()?;
    wait_for_text("sealed", || installation.hanse("secret get db"))?;
    wait_for_db(&installation, "VaultUnavailable bmV3")?;
    vault.unseal()?;
    vault.set_password("one")?;
    wait_for_db(&installation, "Synced b25l")?;

    vault.run("vault write auth/token/revoke token=@token")?;
    wait_for_db(&installation, "VaultDenied b25l")?;

    drop(service);
    installation.finish()
}
