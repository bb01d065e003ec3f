//! Secret leak test. Canary secrets of every kind pass through a real installation with maximum logging and auditing.
//!
//! The test then searches for them in logs, command lines, environments, errors, the audit log, metrics, support
//! bundles, an unencrypted backup and the file of a recovery kit. Each source must also contain a known non-secret
//! value, which proves that the search is effective.

use anyhow::{Context as _, Result, ensure};
use hanse_e2e::{Installation, MANAGEMENT};
use hanse_testkit::Run as _;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Non-secret marker that is used in object names.
const PUBLIC_MARKER: &str = "s33n";
/// Secrets that the test supplies. The installation generates the others.
const PASSWORD: &str = "c4n4ry horse battery one";
const WRONG_PASSWORD: &str = "c4n4ry wrong password two";
const VALUE: &str = "c4n4ry-value-three";
const VALUE_BASE64: &str = "YzRuNHJ5LXZhbHVlLXRocmVl";
const CLIENT_SECRET: &str = "c4n4ry-client-secret-four-0123456789";
const GUESSED_KEY: &str = "c4n4ryguessfive";
const KIT_PASSPHRASE: &str = "c4n4ry passphrase six";

/// Samples the command lines and environments of all running processes.
struct ProcessSampler {
    stop: Arc<AtomicBool>,
    seen: JoinHandle<BTreeSet<Vec<u8>>>,
}

impl ProcessSampler {
    fn start() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = Arc::clone(&stop);
        let sample = move || {
            let mut seen = BTreeSet::new();
            while !stopped.load(Ordering::Relaxed) {
                for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
                    for part in ["cmdline", "environ"] {
                        seen.extend(fs::read(entry.path().join(part)));
                    }
                }
                std::thread::sleep(Duration::from_millis(5));
            }
            seen
        };
        let seen = std::thread::spawn(sample);
        Self { stop, seen }
    }

    fn finish(self) -> Result<Vec<u8>> {
        self.stop.store(true, Ordering::Relaxed);
        let seen = self.seen.join().map_err(|_| anyhow::anyhow!("the watcher panicked"))?;
        Ok(seen.into_iter().collect::<Vec<_>>().join(&b'\n'))
    }
}

/// Collects the contents of all logs of the installation.
fn collect_logs(dir: &Path, inside: bool, found: &mut Vec<u8>) -> Result<()> {
    for entry in fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            collect_logs(&path, inside || path.ends_with("log"), found)?;
        } else if inside {
            found.extend(fs::read(&path)?);
        }
    }
    Ok(())
}

/// Restarts the server with debug logging and the most detailed audit level.
fn enable_verbose_logging(installation: &Installation) -> Result<()> {
    let path = installation.region_dir("eu").join("server.toml");
    let config = fs::read_to_string(&path)?;
    fs::write(&path, config + "\n[[audit.rule]]\nlevel = \"RequestResponse\"\n")?;
    installation.process("server", "eu")?.kill()?;
    installation.up_command("").env("HANSE_LOG", "debug").run().map(drop)
}

/// Extracts the secret part of a key or token.
fn secret_of(key: &str) -> Result<String> {
    let secret = key.trim().split('.').nth(2).filter(|secret| secret.len() > 20);
    secret.map(str::to_owned).context("malformed access key")
}

/// Uses every kind of secret. Returns the generated secrets and the output of the commands that were meant to fail.
fn use_secrets(installation: &Installation) -> Result<(Vec<String>, Vec<u8>)> {
    let mut secrets = Vec::new();
    let mut errors = Vec::new();
    installation.hanse(&["user", "create", PUBLIC_MARKER])?;
    for args in [
        &["key", "create", "ci", "--display-name", PUBLIC_MARKER][..],
        &["key", "rotate", "ci"],
        &["key", "create", "own", "--user", PUBLIC_MARKER],
        &["user", "reset-password", PUBLIC_MARKER],
        &["server", "token", "create", "--region", "us"],
    ] {
        secrets.push(secret_of(&installation.hanse(args)?)?);
    }
    let good = installation.write("password", PASSWORD)?;
    installation.hanse(&["user", "password", PUBLIC_MARKER, "--password-file", &good])?;
    let ca = installation.home().join("pki/ca.pem");
    let login = |credentials: &[&str]| {
        let mut command = installation.hanse_command();
        let login_file = installation.scratch_path("own-login.toml");
        command
            .env("HANSE_CONFIG", login_file)
            .args(["login", &installation.url(), "--ca-file"])
            .arg(&ca)
            .args(credentials);
        command
    };
    login(&["--user", PUBLIC_MARKER, "--password-file", &good]).run()?;
    let login_config = fs::read_to_string(installation.scratch_path("own-login.toml"))?;
    let key = login_config
        .split('"')
        .find(|part| part.starts_with("hak1."))
        .context("no access key was found")?;
    secrets.push(secret_of(key)?);
    let wrong = installation.write("wrong", WRONG_PASSWORD)?;
    let guess = installation.write("guess", format!("hak1.ci.{GUESSED_KEY}"))?;
    for credentials in [
        &["--user", PUBLIC_MARKER, "--password-file", &wrong][..],
        &["--access-key-file", &guess],
    ] {
        errors.extend(login(credentials).run_failing()?.bytes());
    }
    let send = |verb: &str, name: &str, object: String| -> Result<Command> {
        let file = installation.write(name, &object)?;
        Ok(installation.kubectl_command(MANAGEMENT, &[verb, "-f", &file]))
    };
    let client = format!(
        "{{\"apiVersion\":\"management.loft.sh/v1\",\"kind\":\"OIDCClient\",\"metadata\":{{\"name\":\"{PUBLIC_MARKER}\"}},\
         \"spec\":{{\"clientSecret\":\"{CLIENT_SECRET}\",\"redirectURIs\":[\"https://a.example/cb\"]}}}}"
    );
    let secret = |value: &str| {
        format!(
            "{{\"apiVersion\":\"management.loft.sh/v1\",\"kind\":\"ProjectSecret\",\"metadata\":{{\"name\":\"{PUBLIC_MARKER}\",\
             \"namespace\":\"p-default\"}},\"spec\":{{\"data\":{{\"k\":\"{value}\"}}}}}}"
        )
    };
    for (name, object) in [("client.json", client), ("secret.json", secret(VALUE_BASE64))] {
        send("apply", name, object)?.run()?;
    }
    // The value is not valid base64, so the secret itself causes the error. This uses `create`, because kubectl prints
    // the whole object when an `apply` fails.
    errors.extend(send("create", "bad.json", secret(VALUE))?.run_failing()?.bytes());
    Ok((secrets, errors))
}

/// Returns the unpacked support bundle from a gateway, and those from the server's host. Secrets are first put where
/// users may write anything: into an annotation, and into a valid and an invalid configuration.
fn support_bundles(installation: &Installation) -> Result<(Vec<u8>, Vec<u8>)> {
    let bundle = |name: &str, args: &[&str]| {
        let path = installation.scratch_path(&format!("{name}.tar.gz"));
        installation
            .hanse_command()
            .arg("support-bundle")
            .arg(&path)
            .args(args)
            .run()?;
        Command::new("tar").arg("-xzOf").arg(path).run().map(String::into_bytes)
    };
    installation.management(&["annotate", "clusters", "eu", &format!("note={VALUE}")])?;
    let config = fs::read_to_string(installation.region_dir("eu").join("server.toml"))?;
    let mut local = Vec::new();
    for (name, line) in [
        ("valid", format!("# {VALUE}")),
        ("invalid", format!("history = \"{VALUE}\"")),
    ] {
        let path = installation.write(name, format!("{line}\n{config}"))?;
        local.extend(bundle(name, &["--config", &path])?);
    }
    Ok((bundle("remote", &[])?, local))
}

#[test]
fn secrets_do_not_leak() -> Result<()> {
    let installation = Installation::up_with_regions(&["eu"])?;
    enable_verbose_logging(&installation)?;
    let processes = ProcessSampler::start();
    let (mut secrets, errors) = use_secrets(&installation)?;
    installation.write("phrase", KIT_PASSPHRASE)?;
    let export = "hanse kit export hanse.kit --config h/regions/eu/server.toml --passphrase-file phrase 2>&1";
    let export = installation.run(export)?.into_bytes();
    let processes = processes.finish()?;
    secrets.push(secret_of(&fs::read_to_string(
        installation.home().join("pki/admin.key"),
    )?)?);
    secrets.extend(
        [
            PASSWORD,
            WRONG_PASSWORD,
            VALUE,
            VALUE_BASE64,
            CLIENT_SECRET,
            GUESSED_KEY,
            KIT_PASSPHRASE,
        ]
        .map(str::to_owned),
    );
    // URL-encoded forms.
    secrets.push(PASSWORD.replace(' ', "+"));
    secrets.push(PASSWORD.replace(' ', "%20"));
    let file = |name: &str| -> PathBuf { installation.scratch_path(name) };
    let path = |name: &str| file(name).display().to_string();
    installation.hanse(&["backup", "create", "--no-encrypt", &path("all.backup")])?;
    installation.hanse(&["audit", "export", &path("audit.jsonl")])?;
    let url = installation.url();
    let metrics = ["--server", &url, "get", "--raw", "/metrics"];
    let metrics = installation.management(&metrics)?.into_bytes();
    let (bundle, local_bundles) = support_bundles(&installation)?;
    for name in ["ca-key.pem", "eu-1-key.pem"] {
        let key = fs::read_to_string(installation.home().join("pki").join(name))?;
        secrets.extend(key.lines().nth(2).map(str::to_owned));
    }
    let mut logged = Vec::new();
    collect_logs(&installation.home(), false, &mut logged)?;
    for (source, text, marker) in [
        ("logs", logged, "request handled"),
        ("command lines and environments", processes, "server.toml"),
        ("errors", errors, "password"),
        ("the audit log", fs::read(file("audit.jsonl"))?, PUBLIC_MARKER),
        ("metrics", metrics, "hanse_gateway_requests_total"),
        ("a support bundle", bundle, "coordinatorEpoch"),
        ("local support bundles", local_bundles, "fsyncP99Ms"),
        ("a recovery kit", fs::read(file("hanse.kit"))?, "age-encryption.org"),
        ("the export of a kit", export, "recovery kit"),
        ("an unencrypted backup", fs::read(file("all.backup"))?, PUBLIC_MARKER),
    ] {
        let text = String::from_utf8_lossy(&text);
        let contains = |what: &str| text.contains(what);
        ensure!(
            contains(marker),
            "{source} ({} bytes) lacks the marker {marker:?}",
            text.len()
        );
        for (index, secret) in secrets.iter().enumerate() {
            // Identify the secret by its index, so that this message does not leak it.
            ensure!(!contains(secret), "secret {index} leaked into {source}");
        }
    }
    installation.finish()
}
