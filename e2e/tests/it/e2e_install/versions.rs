//! Runs tenant clusters on agents that have no Kubernetes programs, and download real ones from a mirror that fails.

use anyhow::{Context as _, Result, ensure};
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec, load_certs, load_key, sha256_hex};
use hanse_e2e::{Background, Installation, MANAGEMENT, ensure_fails, wait_for_text};
use hanse_testkit::blocking::eventually;
use serde_json::json;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};

/// Returns the release of `minor` that xtask has installed, and the directory of its programs.
fn release(minor: &str) -> Result<(String, PathBuf)> {
    let mut dirs = fs::read_dir(hanse_testkit::tool("kube-apiserver").with_file_name("../.."))?.flatten();
    let found = dirs.find_map(|dir| {
        let name = dir.file_name().into_string().ok()?;
        let bin = dir.path().join("bin");
        let version = name.strip_prefix("kubernetes-")?.split('-').next()?;
        (version.starts_with(minor) && bin.is_dir()).then(|| (version.to_owned(), bin))
    });
    found.with_context(|| format!("run `cargo xtask kube-tools --kubernetes {minor}`"))
}

/// An HTTPS server with the layout of upstream's release site.
#[derive(Default)]
struct Mirror {
    is_up: AtomicBool,
    /// Holds back the second half of each program.
    is_stalled: AtomicBool,
    /// Number of requests for a kube-scheduler, which is the last file of a version.
    downloads: AtomicUsize,
}

impl Mirror {
    /// Returns the URL, and writes the CA to `mirror.pem`.
    fn start(self: &Arc<Self>, site: &Installation) -> Result<String> {
        let now = SystemClock::shared().wall();
        let ca = Ca::generate("mirror", 1, now)?;
        site.write("mirror.pem", ca.cert_pem())?;
        let spec = LeafSpec {
            common_name: "files".into(),
            ips: vec![[127, 0, 0, 1].into()],
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = ca.issue(&spec, now)?;
        let tls = rustls::ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_single_cert(load_certs(&leaf.cert)?, load_key(&leaf.key)?)?;
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let mirror = self.clone();
        let tls = Arc::new(tls);
        let url = format!("https://{}", listener.local_addr()?);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let mirror = mirror.clone();
                let tls = tls.clone();
                std::thread::spawn(move || mirror.serve(tls, stream));
            }
        });
        Ok(url)
    }

    fn serve(&self, tls: Arc<rustls::ServerConfig>, stream: TcpStream) -> Result<()> {
        ensure!(self.is_up.load(SeqCst));
        let mut stream = BufReader::new(rustls::StreamOwned::new(rustls::ServerConnection::new(tls)?, stream));
        let mut head = String::new();
        while stream.read_line(&mut head)? > 2 {}
        let path = head
            .split(' ')
            .nth(1)
            .and_then(|path| path.strip_prefix("/dl.k8s.io/release/v"));
        let parts = Vec::from_iter(path.context("unknown path")?.split('/'));
        let version = parts[0];
        let file = parts[4];
        let program = file.trim_end_matches(".sha256");
        let content = fs::read(release(version)?.1.join(program))?;
        let body = if file == program {
            content
        } else {
            sha256_hex(&content).into_bytes()
        };
        self.downloads.fetch_add(usize::from(file == "kube-scheduler"), SeqCst);
        let stream = stream.get_mut();
        let (first, second) = body.split_at(body.len() / 2);
        write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len())?;
        stream.write_all(first)?;
        eventually("the end of the stall", || {
            file != program || !self.is_stalled.load(SeqCst)
        })?;
        stream.write_all(second)?;
        Ok(stream.flush()?)
    }
}

/// Runs `hanse` in the background, where it finds no Kubernetes programs.
fn spawn(site: &Installation, name: &str, line: &str) -> Result<Background> {
    let log = File::create(site.scratch_path(&format!("{name}.log")))?;
    let mut command = site.hanse_command();
    command.args(line.split(' ')).current_dir(site.scratch_path("."));
    command
        .env_remove("HANSE_KUBE_TOOLS")
        .env("PATH", "/nonexistent")
        .env("XDG_CACHE_HOME", "/nonexistent");
    command.env("SSL_CERT_FILE", site.scratch_path("mirror.pem"));
    Ok(Background(command.stdout(log.try_clone()?).stderr(log).spawn()?))
}

#[test]
fn agents_download_versions_on_demand_and_outlast_their_mirror() -> Result<()> {
    let site = Installation::new()?;
    let mirror = Arc::new(Mirror::default());
    let url = mirror.start(&site)?;
    let ip = site.ip(1, 1);
    let old = release("1.33")?.0;
    let new = release("1.34")?.0;
    let server = spawn(
        &site,
        "s1",
        &format!("server init --name s1 --region eu --address {ip} --listen {ip} --dir s1 --start"),
    )?;
    site.wait_for(&format!(
        "hanse login https://{ip}:8443 --ca-file s1/ca.pem --access-key-file s1/admin.key"
    ))?;
    site.hanse("connect --management")?;
    ensure!(site.management("delete kubernetesversions --all")?.lines().count() == 3);
    // `hanse down` stops the tenants of agents in this place.
    let dir = |name: &str| site.region_dir(name).join("agent");
    let agent = |name: &str| {
        let join = format!(
            "agent join https://{ip}:8443 --token-file {name}.token --dir {} --start",
            dir(name).display()
        );
        spawn(&site, name, &join)
    };
    site.run(
        "umask 077; for name in one two; do hanse agent token create --cluster $name --region eu > $name.token; done",
    )?;
    let one = agent("one")?;
    let two = agent("two")?;
    let offer = |name: &str, mut spec: serde_json::Value| {
        spec["mirror"] = url.as_str().into();
        site.apply(MANAGEMENT, json!({ "apiVersion": "hanse.dev/v1", "kind": "KubernetesVersion", "metadata": { "name": name }, "spec": spec }))
    };
    let shows = |text: &str| wait_for_text(text, || site.hanse("get a"));
    let lists = |count: usize, text: &str| {
        site.wait_for(&format!("test $(hanse tenant versions | grep -c '{text}') = {count}"))
    };
    let wrong = json!({ "kube-apiserver": sha256_hex(b"another program") });
    offer(&old, json!({ "sha256": { "amd64": wrong, "arm64": wrong } }))?;
    lists(2, "on demand")?;

    site.write("values.yaml", "privateNodes: {enabled: true}")?;
    site.run(
        "for name in a b; do hanse create $name --cluster one -f values.yaml --kubernetes 1.33.0 --no-wait; done",
    )?;
    shows("check the network, or set spec.mirror")?;
    mirror.is_up.store(true, SeqCst);
    shows("ChecksumMismatch")?;
    mirror.is_stalled.store(true, SeqCst);
    offer(&old, json!({ "endOfLife": "2001-01-01" }))?;
    shows("MiB of kube-apiserver (file 1 of 3)")?;
    mirror.is_stalled.store(false, SeqCst);
    shows("reached its end of life on 2001-01-01")?;
    shows(&format!("1.33.0 is not offered, so {old} is used"))?;
    lists(2, "ready")?;
    ensure!(mirror.downloads.load(SeqCst) == 2, "each agent downloads once");
    site.hanse("delete b --purge --yes")?;
    ensure_fails(
        site.management(&format!("delete kubernetesversion {old}")),
        "p-default/a",
    )?;

    // Without the mirror, an agent restarts, and a tenant moves to it and wakes there.
    mirror.is_up.store(false, SeqCst);
    offer(&new, json!({ "default": true }))?;
    drop(two);
    let two = agent("two")?;
    lists(2, "on demand")?;
    site.wait_for("hanse move a --to two")?;
    site.run("hanse upgrade a --kubernetes 1.34.0 --no-wait; hanse connect a")?;
    shows("DownloadFailed")?;
    site.run(&format!(
        "hanse sleep a && hanse wake a && kubectl get --raw /version | grep v{old}"
    ))?;

    mirror.is_up.store(true, SeqCst);
    let output = site.run("hanse upgrade a --kubernetes 1.34.0 2>&1")?;
    ensure!(
        output.contains("1.34.0 is not offered") && output.contains(&format!("runs Kubernetes v{new}")),
        "{output}"
    );
    let files = || site.run(&format!("find '{}' -name kube-scheduler", dir("two").display()));
    ensure!(files()?.contains(&old));
    site.management(&format!("delete kubernetesversion {old}"))?;
    eventually("the removal of the old version", || {
        files().is_ok_and(|files| !files.contains(&old))
    })?;
    drop((one, two, server));
    site.finish()
}
