//! An installation of `hanse server` processes on loopback, without agents or a load balancer.

use crate::processes::stop;
use crate::store_cluster::{loopback, tail};
use anyhow::{Context as _, Result, bail};
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec, sha256_hex};
use hanse_testkit::{eventually, lease_port};
use std::fmt::Write as _;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// Number of ports per server: gateway, Raft and tunnel.
const PORTS_PER_SERVER: usize = 3;
/// Access key of the only user, who has full access.
pub const TOKEN: &str = "hak1.bench.0123456789abcdef0123456789abcdef";

/// One server.
#[derive(Debug)]
struct Server {
    gateway: SocketAddr,
    log: PathBuf,
    child: Child,
}

/// Running servers. Dropping this kills the processes and removes their data.
#[derive(Debug)]
pub struct HanseServers {
    /// CA certificate, in PEM format.
    pub ca_pem: String,
    servers: Vec<Server>,
    _dir: TempDir,
}

impl HanseServers {
    /// Starts `count` servers with their data under `data`. Call [`HanseServers::wait_ready`] before using them.
    ///
    /// # Errors
    ///
    /// Returns an error if a configuration cannot be written or a process cannot be spawned.
    pub fn start(program: &Path, data: &Path, count: usize) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("hanse-servers-")
            .tempdir_in(data)
            .context("create the data directory")?;

        let now = SystemClock::shared().wall();
        let ca = Ca::generate("bench", 1, now)?;
        let ports = Vec::from_iter((0..count * PORTS_PER_SERVER).map(|_| lease_port()));
        let root = dir.path().to_owned();
        let shared = SharedConfig {
            dir: &root,
            ca: &ca,
            members: members(&ports),
            url: format!("https://{}", loopback(ports[0])),
        };

        let mut servers = Self {
            ca_pem: ca.cert_pem().to_owned(),
            servers: Vec::new(),
            _dir: dir,
        };
        for (n, ports) in ports.chunks(PORTS_PER_SERVER).enumerate() {
            let config = shared.write_config(n, ports)?;
            let log = root.join(format!("server-{n}.log"));
            let output = File::create(&log).context("open a log")?;

            let mut command = Command::new(program);
            command.args(["server", "--config"]).arg(config).stdin(Stdio::null());
            command
                .stdout(output.try_clone().context("duplicate the log file handle")?)
                .stderr(output);
            let child = command
                .spawn()
                .with_context(|| format!("start {}", program.display()))?;

            let gateway = loopback(ports[0]);
            // Register the server immediately, so that a later error kills it.
            servers.servers.push(Server { gateway, log, child });
        }
        Ok(servers)
    }

    /// Returns the addresses of the gateways.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.servers.iter().map(|server| server.gateway).collect()
    }

    /// Returns the process IDs.
    pub fn pids(&self) -> Vec<u32> {
        self.servers.iter().map(|server| server.child.id()).collect()
    }

    /// Polls `ready` with each gateway address until it succeeds.
    ///
    /// # Errors
    ///
    /// Returns an error if a server exits or is not ready in time.
    pub async fn wait_ready(&mut self, ready: impl AsyncFn(SocketAddr) -> Result<()>) -> Result<()> {
        for server in &mut self.servers {
            let exited = eventually("hanse server", async || match server.child.try_wait()? {
                None => ready(server.gateway).await.map(|()| None),
                status => Ok(status),
            });
            if let Some(status) = exited.await.with_context(|| tail(&server.log))? {
                bail!("hanse server exited with {status}: {}", tail(&server.log));
            }
        }
        Ok(())
    }

    /// Stops the servers gracefully with SIGTERM.
    ///
    /// # Errors
    ///
    /// Returns an error if a server does not exit in time.
    pub async fn stop(mut self) -> Result<()> {
        stop(self.servers.drain(..).map(|server| server.child).collect()).await
    }
}

impl Drop for HanseServers {
    fn drop(&mut self) {
        for server in &mut self.servers {
            if let Err(error) = server.child.kill().and_then(|()| server.child.wait().map(|_| ())) {
                eprintln!("hanse server: {error}");
            }
        }
    }
}

fn name(n: usize) -> String {
    format!("s-{}", n + 1)
}

fn region(n: usize) -> String {
    format!("r{}", n + 1)
}

/// Renders the `[[member]]` list, which is the same in all configurations.
fn members(ports: &[u16]) -> String {
    let mut text = String::new();
    for (n, ports) in ports.chunks(PORTS_PER_SERVER).enumerate() {
        let [gateway, raft, tunnel] = [0, 1, 2].map(|index| loopback(ports[index]));
        // Writing to a String cannot fail.
        writeln!(
            text,
            "[[member]]\nid = {}\nname = '{}'\nregion = '{}'\ngateway = 'https://{gateway}'\nraft = '{raft}'\ntunnel = '{tunnel}'",
            n + 1,
            name(n),
            region(n)
        )
        .ok();
    }
    text
}

/// Settings shared by all server configurations.
struct SharedConfig<'a> {
    dir: &'a Path,
    ca: &'a Ca,
    members: String,
    url: String,
}

impl SharedConfig<'_> {
    /// Writes the keys, certificate and configuration of server `n`, and returns the configuration's path.
    fn write_config(&self, n: usize, ports: &[u16]) -> Result<PathBuf> {
        let dir = self.dir.join(name(n));
        fs::create_dir(&dir).context("create a server's directory")?;
        let write = |name: &str, text: &str| {
            let path = dir.join(name);
            fs::write(&path, text).with_context(|| format!("write {}", path.display()))?;
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).context("restrict the file's permissions")?;
            Ok::<_, anyhow::Error>(path)
        };

        let spec = LeafSpec {
            common_name: name(n),
            ips: vec!["127.0.0.1".parse()?],
            uris: vec![format!("hanse://server/{}", name(n))],
            client: true,
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = self.ca.issue(&spec, SystemClock::shared().wall())?;

        let files = [
            ("ca", write("ca.pem", self.ca.cert_pem())?),
            ("ca_key", write("ca-key.pem", &self.ca.key_pair().key)?),
            ("cert", write("cert.pem", &leaf.cert)?),
            ("key", write("key.pem", &leaf.key)?),
            ("seal_key", write("seal.key", &"s".repeat(32))?),
        ];

        let mut text = format!(
            "name = '{}'\nid = {}\nregion = '{}'\ndata_dir = '{}'\n[tls]\n",
            name(n),
            n + 1,
            region(n),
            dir.join("data").display()
        );
        for (key, file) in files {
            writeln!(text, "{key} = '{}'", file.display()).ok();
        }

        let [gateway, raft, tunnel] = [0, 1, 2].map(|index| loopback(ports[index]));
        writeln!(
            text,
            "[gateway]\nlisten = '{gateway}'\nexternal_url = '{}'\n[raft]\nlisten = '{raft}'\n[tunnel]\nlisten = '{tunnel}'",
            self.url
        )
        .ok();

        let (_, key) = TOKEN.split_once('.').context("malformed access key")?;
        let (id, secret) = key.split_once('.').context("malformed access key")?;
        let hash = sha256_hex(secret.as_bytes());
        writeln!(
            text,
            "[bootstrap]\nadmin_key_id = '{id}'\nadmin_key_sha256 = '{hash}'\n{}",
            self.members
        )
        .ok();

        write("server.toml", &text)
    }
}
