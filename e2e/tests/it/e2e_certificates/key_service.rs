//! Tests servers with a KMS v2 plugin that is built on `k8s.io/kms` (`deploy/kube-tools/kube/kms-plugin`).

use super::key_rotation::Site;
use anyhow::{Result, ensure};
use hanse_e2e::{Background, Installation, wait_for_text};
use hanse_testkit::blocking::eventually;
use hanse_testkit::tool;
use serde_json::Value;
use std::fs;
use std::process::Command;

fn start_plugin(site: &Site) -> Result<Background> {
    let mut plugin = Command::new(tool("kms-plugin"));
    plugin.arg(site.path("kms.sock")).arg(site.path("."));
    Ok(Background(plugin.spawn()?))
}

/// Checks that `server` has its keyring encrypted with the key `key_id`, and no key in clear text.
fn check_encrypted(site: &Site, server: &str, key_id: &str) -> Result<()> {
    let text = fs::read_to_string(site.path(&format!("{server}/server-key.keyring")))?;
    ensure!(!text.contains("PRIVATE KEY") && !text.contains("active_key"));
    ensure!(
        serde_json::from_str::<Value>(&text)?["file_key"]["key_id"] == key_id,
        "{text}"
    );
    for file in ["ca-key.pem", "seal.key"] {
        ensure!(!site.path(&format!("{server}/{file}")).exists(), "{file} remains");
    }
    Ok(())
}

/// Waits until `hanse doctor` with `flags` reports `text`. Its other checks depend on the machine.
fn wait_for_finding(site: &Site, flags: &str, text: &str) -> Result<()> {
    wait_for_text(text, || {
        site.installation.run(&format!("hanse doctor -o json {flags} || true"))
    })
}

#[test]
fn key_service_encrypts_the_keyring_and_only_a_starting_server_needs_it() -> Result<()> {
    let mut site = Site::new()?;
    site.init("")?;
    site.hanse("connect --management")?;
    site.create_secret(1, "old")?;

    // An existing server turns it on, and a new one joins with it.
    site.write("current", "k1")?;
    let plugin = start_plugin(&site)?;
    let config = site.path("s1/server.toml");
    let setting = format!("[tls]\nkms_socket = {:?}", site.path("kms.sock"));
    fs::write(&config, fs::read_to_string(&config)?.replace("[tls]", &setting))?;
    site.restart(&["s1"])?;
    site.join_server(2, "--kms-socket ~/kms.sock")?;
    for server in ["s1", "s2"] {
        check_encrypted(&site, server, "k1")?;
    }

    // A new key is used only once it also decrypts. The old one is then unnecessary.
    site.write("deny-k2", "")?;
    site.write("current", "k2")?;
    site.wait_for_log("s1", "access to k2 is denied")?;
    check_encrypted(&site, "s1", "k1")?;
    fs::remove_file(site.path("deny-k2"))?;
    for server in ["s1", "s2"] {
        eventually("the new key", || check_encrypted(&site, server, "k2"))?;
    }
    site.write("deny-k1", "")?;

    // During an outage, the running servers even change the keyring.
    drop(plugin);
    site.step("server keyring rotate-encryption-key")?;
    site.create_secret(2, "new")?;
    site.check_secrets(1)?;
    check_encrypted(&site, "s2", "k2")?;
    wait_for_finding(&site, "", "the key service is failing")?;
    wait_for_finding(&site, &format!("--config {}", config.display()), "Start the KMS plugin")?;

    site.kill("s2")?;
    site.start("s2")?;
    site.wait_for_log("s2", "waiting for the key service")?;
    let _plugin = start_plugin(&site)?;
    site.check_secrets(2)?;

    // A kit restores a backup without the key service's earlier keys.
    site.wait_for("backup create ~/all.backup --no-encrypt")?;
    site.installation.export_kit("--config s1/server.toml")?;
    let exported = site.hanse("server keyring export --config ~/s2/server.toml")?;
    site.kill("s1")?;
    site.kill("s2")?;
    site.write("deny-k2", "")?;
    site.write("current", "k3")?;
    site.rejects(
        "server keyring export --config ~/s1/server.toml",
        "access to k2 is denied",
    )?;

    fs::remove_dir_all(site.path("s1"))?;
    let flags = "--backup-file all.backup --dir s1 --kms-socket ~/kms.sock";
    site.hanse(&Installation::restore_line(flags))?;
    check_encrypted(&site, "s1", "k3")?;

    // An export of the keyring replaces the file, and is encrypted at the next start.
    site.write("s1/server-key.keyring", &exported)?;
    site.start("s1")?;
    site.check_secrets(1)?;
    check_encrypted(&site, "s1", "k3")?;

    site.kill("s1")?;
    site.hanse("server recover --config ~/s1/server.toml --yes")?;
    site.start("s1")?;
    site.check_secrets(1)?;
    site.finish()
}

#[test]
fn installation_with_a_key_service_never_has_its_keys_in_clear_text() -> Result<()> {
    let mut site = Site::new()?;
    let _plugin = start_plugin(&site)?;
    let init = "server init --name s1 --region eu --address 127.0.0.1 --dir ~/s1 --kms-socket ~/kms.sock";
    site.rejects(init, "no current key")?;

    site.write("current", "k1")?;
    site.init("--kms-socket ~/kms.sock")?;
    check_encrypted(&site, "s1", "k1")?;
    site.finish()
}
