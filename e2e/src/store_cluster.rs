//! A standalone store cluster, started as processes with the flags that etcd and `hanse store` share.

use crate::batching_channel;
use crate::latency_proxy::{Links, SlowLink, relay};
use crate::processes::stop;
use anyhow::{Context as _, Result, bail, ensure};
use hanse_state::pb;
use hanse_state::pb::kv_client::KvClient;
use hanse_state::pb::maintenance_client::MaintenanceClient;
use hanse_testkit::{Run as _, eventually, lease_port};
use std::fs::File;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tonic::transport::Channel;

/// Timeout for connecting to a member or requesting its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Store implementation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreKind {
    /// etcd.
    Etcd,
    /// `hanse store`.
    Hanse,
}

impl StoreKind {
    /// Returns the name used in reports.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Etcd => "etcd",
            Self::Hanse => "hanse store",
        }
    }
}

/// Paths of the binaries and of the data directory.
#[derive(Clone, Debug)]
pub struct StorePrograms {
    /// The etcd binary.
    pub etcd: PathBuf,
    /// The hanse binary.
    pub hanse: PathBuf,
    /// Parent of the data directories, so that both stores use the same file system.
    pub data: PathBuf,
}

#[derive(Debug)]
struct Member {
    name: String,
    client_url: String,
    /// URL on which it listens for other members.
    listen_peer_url: String,
    /// Advertised peer URL: the listen URL, or that of its relay.
    peer_url: String,
    /// Binary of this member. Members can run different versions.
    program: PathBuf,
    child: Option<Child>,
    /// True if clients should not connect to this member.
    excluded: bool,
}

/// A running cluster. Dropping it kills its processes and removes its data.
#[derive(Debug)]
pub struct StoreCluster {
    /// The store implementation that it runs.
    pub kind: StoreKind,
    members: Vec<Member>,
    /// Shared state of the relays, if the cluster has them.
    links: Option<Arc<Links>>,
    dir: TempDir,
}

impl StoreCluster {
    /// Starts `nodes` members and waits until each accepts a write.
    ///
    /// # Errors
    ///
    /// Returns an error if a member cannot be started or is not ready in time.
    pub async fn start(kind: StoreKind, programs: &StorePrograms, nodes: usize) -> Result<Self> {
        Self::start_with(kind, programs, nodes, None).await
    }

    /// Starts a cluster like [`StoreCluster::start`], with relays that delay each peer link by `one_way`. One link can
    /// be slowed further.
    ///
    /// # Errors
    ///
    /// Returns an error if a relay or member cannot be started, or a member is not ready in time.
    pub async fn start_with_links(
        kind: StoreKind,
        programs: &StorePrograms,
        nodes: usize,
        one_way: Duration,
    ) -> Result<Self> {
        Self::start_with(kind, programs, nodes, Some(Arc::new(Links::new(one_way)))).await
    }

    async fn start_with(
        kind: StoreKind,
        programs: &StorePrograms,
        nodes: usize,
        links: Option<Arc<Links>>,
    ) -> Result<Self> {
        let mut cluster = Self::on_hosts(kind, programs, &vec![Ipv4Addr::LOCALHOST; nodes], links).await?;
        for n in 0..nodes {
            cluster.launch(n)?;
        }
        cluster.wait_ready().await?;
        Ok(cluster)
    }

    /// Prepares a cluster with one member at each of `hosts`. [`StoreCluster::launch`] starts them.
    ///
    /// # Errors
    ///
    /// Returns an error if the data directory or a relay cannot be created.
    pub async fn on_hosts(
        kind: StoreKind,
        programs: &StorePrograms,
        hosts: &[Ipv4Addr],
        links: Option<Arc<Links>>,
    ) -> Result<Self> {
        let dir = tempfile::Builder::new()
            .prefix("store-bench-")
            .tempdir_in(&programs.data)
            .context("create the data directory")?;
        let ports = Vec::from_iter((0..hosts.len() * 3).map(|_| lease_port()));
        let program = match kind {
            StoreKind::Etcd => &programs.etcd,
            StoreKind::Hanse => &programs.hanse,
        };

        let mut members = Vec::new();
        for (n, ports) in ports.chunks(3).enumerate() {
            let address = |port| SocketAddr::from((hosts[n], port));
            let client_address = address(ports[0]);
            let peer_address = address(ports[1]);

            let mut advertised_address = peer_address;
            if let Some(links) = &links {
                advertised_address = address(ports[2]);
                relay(links.clone(), n, advertised_address, peer_address).await?;
            }

            members.push(Member {
                name: format!("m{n}"),
                client_url: format!("http://{client_address}"),
                listen_peer_url: format!("http://{peer_address}"),
                peer_url: format!("http://{advertised_address}"),
                program: program.clone(),
                child: None,
                excluded: false,
            });
        }

        Ok(Self {
            kind,
            members,
            links,
            dir,
        })
    }

    /// Starts or restarts member `n`.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be spawned.
    pub fn launch(&mut self, n: usize) -> Result<()> {
        let all: Vec<String> = self
            .members
            .iter()
            .map(|m| format!("{}={}", m.name, m.peer_url))
            .collect();

        let member = &self.members[n];
        let mut command = Command::new(&member.program);
        if self.kind == StoreKind::Hanse {
            command.arg("store");
        }
        let flags = [
            ("--name", member.name.as_str()),
            ("--listen-client-urls", &member.client_url),
            ("--advertise-client-urls", &member.client_url),
            ("--listen-peer-urls", &member.listen_peer_url),
            ("--initial-advertise-peer-urls", &member.peer_url),
            ("--initial-cluster", &all.join(",")),
            ("--log-level", "warn"),
        ];
        for (flag, value) in flags {
            command.args([flag, value]);
        }
        command.arg("--data-dir").arg(self.dir.path().join(&member.name));

        let log = self.dir.path().join(format!("{}.log", member.name));
        let log = File::options()
            .create(true)
            .append(true)
            .open(log)
            .context("open a log")?;
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone().context("duplicate the log file handle")?)
            .stderr(log);

        let child = command
            .spawn()
            .with_context(|| format!("start {}", member.program.display()))?;
        if let Some(links) = &self.links {
            links.set_pid(n, child.id());
        }
        self.members[n].child = Some(child);
        Ok(())
    }

    /// Kills member `n` with SIGKILL.
    ///
    /// # Errors
    ///
    /// Returns an error if the process cannot be killed or reaped.
    pub fn kill(&mut self, n: usize) -> Result<()> {
        if let Some(mut child) = self.members[n].child.take() {
            child.kill().context("kill a member")?;
            child.wait().context("wait for a member")?;
        }
        Ok(())
    }

    /// Returns true if the process of member `n` has exited.
    ///
    /// # Errors
    ///
    /// Returns an error if the member was not started.
    pub fn has_exited(&mut self, n: usize) -> Result<bool> {
        let child = self.members[n].child.as_mut().context("the member is not running")?;
        Ok(child.try_wait().context("poll a member")?.is_some())
    }

    /// Stops member `n` with SIGTERM and waits for it to exit.
    ///
    /// # Errors
    ///
    /// Returns an error if it is not running or does not exit in time.
    pub async fn stop(&mut self, n: usize) -> Result<()> {
        let child = self.members[n].child.take().context("the member is not running")?;
        let stopped = stop(vec![child]).await;
        stopped.with_context(|| format!("member {n}; end of its log: {}", self.log_tail(n)))
    }

    /// Stops all members with SIGTERM.
    ///
    /// # Errors
    ///
    /// Returns an error if a member does not exit in time.
    pub async fn stop_all(mut self) -> Result<()> {
        stop(
            self.members
                .iter_mut()
                .filter_map(|member| member.child.take())
                .collect(),
        )
        .await
    }

    /// Suspends member `n` permanently with SIGSTOP, and excludes it from client connections.
    ///
    /// # Errors
    ///
    /// Returns an error if the member is not running or cannot be signalled.
    pub fn pause(&mut self, n: usize) -> Result<()> {
        Command::new("kill").args(["-STOP", &self.pid(n)?.to_string()]).run()?;
        self.exclude(n);
        Ok(())
    }

    /// Permanently excludes member `n` from client connections.
    pub fn exclude(&mut self, n: usize) {
        self.members[n].excluded = true;
    }

    /// Slows down the link between two members. Returns the number of connections on it.
    ///
    /// # Errors
    ///
    /// Returns an error if the cluster has no relays.
    pub fn set_slow_link(&self, link: SlowLink) -> Result<usize> {
        let links = self.links.as_ref().context("this cluster has no relays")?;
        Ok(links.set_slow_link(link))
    }

    /// Returns the PID of member `n`.
    ///
    /// # Errors
    ///
    /// Returns an error if the member is not running.
    pub fn pid(&self, n: usize) -> Result<u32> {
        Ok(self.members[n]
            .child
            .as_ref()
            .context("the member is not running")?
            .id())
    }

    /// Waits until each member acknowledges a write.
    ///
    /// # Errors
    ///
    /// Returns an error on timeout.
    pub async fn wait_ready(&self) -> Result<()> {
        for n in 0..self.members.len() {
            self.wait_member_ready(n).await?;
        }
        Ok(())
    }

    /// Waits until member `n` acknowledges a write.
    ///
    /// # Errors
    ///
    /// Returns an error on timeout.
    pub async fn wait_member_ready(&self, n: usize) -> Result<()> {
        let what = format!("{} member {n}", self.kind.name());
        let written = eventually(&what, async || {
            let put = pb::PutRequest {
                key: "ready".into(),
                value: "?".into(),
                ..Default::default()
            };
            KvClient::new(self.channel(n)?).put(put).await?;
            anyhow::Ok(())
        });
        written.await.with_context(|| self.log_tail(n))
    }

    /// Returns the last lines of the log of member `n`.
    pub fn log_tail(&self, n: usize) -> String {
        tail(&self.dir.path().join(format!("{}.log", self.members[n].name)))
    }

    /// Returns the cluster's temporary directory, which is removed with it.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// Returns the client URLs of the members.
    pub fn urls(&self) -> Vec<&str> {
        self.members.iter().map(|member| member.client_url.as_str()).collect()
    }

    /// Returns the number of members.
    pub fn nodes(&self) -> usize {
        self.members.len()
    }

    /// Returns a new channel to member `n`.
    ///
    /// # Errors
    ///
    /// Returns an error if its URL is invalid.
    pub fn channel(&self, n: usize) -> Result<Channel> {
        batching_channel::channel(&self.members[n].client_url, STATUS_TIMEOUT)
    }

    /// Returns a new channel to a member that is not excluded, chosen round robin by `n`.
    ///
    /// # Errors
    ///
    /// Returns an error if all members are excluded.
    pub fn any_channel(&self, n: usize) -> Result<Channel> {
        let serving: Vec<usize> = (0..self.members.len()).filter(|n| !self.members[*n].excluded).collect();
        ensure!(!serving.is_empty(), "no member is serving");
        self.channel(serving[n % serving.len()])
    }

    /// Returns the ID that member `n` reports.
    ///
    /// # Errors
    ///
    /// Returns an error if the status request fails.
    pub async fn id(&self, n: usize) -> Result<u64> {
        let mut client = MaintenanceClient::new(self.channel(n)?);
        let reply = client
            .status(pb::StatusRequest::default())
            .await
            .context("get a member's status")?;
        Ok(reply.into_inner().header.context("the status has no header")?.member_id)
    }

    /// Returns the member that reports itself as the leader.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no leader in time.
    pub async fn leader(&self) -> Result<usize> {
        eventually("a leader", async || {
            for n in (0..self.members.len()).filter(|n| self.members[*n].child.is_some()) {
                let mut client = MaintenanceClient::new(self.channel(n)?);
                let result = tokio::time::timeout(STATUS_TIMEOUT, client.status(pb::StatusRequest::default())).await;
                let Ok(Ok(reply)) = result else { continue };
                let reply = reply.into_inner();
                if reply.header.is_some_and(|h| h.member_id == reply.leader) {
                    return Ok(n);
                }
            }
            bail!("{} has none", self.kind.name())
        })
        .await
    }

    /// Returns each member's hash of the key space at one revision. Different hashes mean that the members have
    /// diverged.
    ///
    /// # Errors
    ///
    /// Returns an error if the hashes cannot be collected in time.
    pub async fn hashes(&self) -> Result<Vec<u32>> {
        // A member may be behind that revision, or the revision may have been compacted.
        eventually("hashes at a common revision", async || self.try_hashes().await).await
    }

    async fn try_hashes(&self) -> Result<Vec<u32>> {
        let range = pb::RangeRequest {
            key: "ready".into(),
            ..Default::default()
        };
        let reply = KvClient::new(self.channel(0)?)
            .range(range)
            .await
            .context("read the current revision")?;
        let revision = reply.into_inner().header.context("response without a header")?.revision;

        let mut hashes = Vec::new();
        for n in 0..self.members.len() {
            let request = pb::HashKvRequest { revision };
            let reply = MaintenanceClient::new(self.channel(n)?).hash_kv(request).await;
            hashes.push(reply.with_context(|| format!("hash of member {n}"))?.into_inner().hash);
        }
        Ok(hashes)
    }

    /// Returns the PIDs of the running members.
    pub fn pids(&self) -> Vec<u32> {
        let children = self.members.iter().filter_map(|member| member.child.as_ref());
        children.map(Child::id).collect()
    }
}

impl Drop for StoreCluster {
    fn drop(&mut self) {
        for n in 0..self.members.len() {
            if let Err(error) = self.kill(n) {
                eprintln!("member {n}: {error:#}");
            }
        }
    }
}

pub(crate) fn loopback(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

/// Returns the last lines of a log.
pub(crate) fn tail(log: &Path) -> String {
    const LINES: usize = 5;
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(LINES)..].join(" | ")
}
