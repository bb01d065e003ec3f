//! `hanse store`: runs only the engine, consensus and the etcd API, as a replacement for etcd.
//!
//! It serves one key space without a prefix: the one in which a Hanse server stores its management objects. See
//! `docs/design/store.md#the-standalone-store`.
//!
//! [`config`] defines its settings. `members` implements etcd's member API, and `socket_file` its Unix sockets.

pub mod config;
mod members;
mod socket_file;

use crate::error::ServerError;
use crate::etcd_listener;
use crate::files;
use crate::membership::recovery;
use crate::signals;
use config::{Address, ClientListen, Compaction, PeerTls, StoreConfig};
use hanse_base::clock::{SharedClock, SystemClock};
use hanse_base::rng::SystemRng;
use hanse_base::shutdown::Shutdown;
use hanse_base::supervisor::{Supervisor, error_chain};
use hanse_consensus::{Node, NodeDeps};
use hanse_etcd::{AccessPolicy, EtcdListener, ListenSocket, ListenerSettings};
use hanse_state::engine::{LogWriter, WriterOptions};
use hanse_state::pb;
use hanse_state::{Access, GroupId, Store, StoreError};
use members::{EtcdMemberAdmin, recover_from_data_loss, resolve_identity};
use socket_file::SocketFile;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;

pub use hanse_etcd::VERSION as ETCD_VERSION;

/// Time that a member waits for a majority at startup. It is effectively unlimited, as in etcd.
const CLUSTER_START_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
/// Timeout for each shutdown phase.
const SHUTDOWN_PHASE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between automatic compaction checks.
const COMPACTION_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between free space checks.
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of revision samples for periodic compaction. At one per check, they cover just over a week.
const MAX_REVISION_SAMPLES: usize = 65_536;

async fn bind(address: &str, purpose: &str, key: &str) -> Result<TcpListener, ServerError> {
    TcpListener::bind(address).await.map_err(|source| {
        let message =
            format!("cannot listen on {address} for {purpose} (flag {key}): {source}; is another program using it?");
        ServerError::component("listening", message)
    })
}

/// Binds an address. For a Unix socket, also returns the guard that removes its file.
async fn listen(address: &Address, key: &str) -> Result<(ListenSocket, Option<SocketFile>), ServerError> {
    match address {
        Address::Port(address) => Ok((bind(address, "clients", key).await?.into(), None)),
        Address::Socket(path) => {
            let (listener, file) = socket_file::listen(path).await?;
            Ok((listener.into(), Some(file)))
        }
    }
}

/// The bound listeners, before the cluster behind them is available.
#[derive(Debug, Default)]
struct BoundListeners {
    clients: Vec<EtcdListener>,
    metrics: Vec<EtcdListener>,
    files: Vec<SocketFile>,
}

impl BoundListeners {
    /// Binds all addresses up front, so that a conflict is reported immediately.
    async fn bind_all(config: &StoreConfig, clock: &SharedClock) -> Result<Self, ServerError> {
        let tls = config.client_tls(clock)?;
        let settings = ListenerSettings {
            quota: config.quota,
            spool: Some(config.data_dir.join("snapshots")),
            ..ListenerSettings::default()
        };
        let endpoint = |listen_config: &ClientListen, listener, metrics_only| EtcdListener {
            socket: listener,
            tls: tls.clone().filter(|_| listen_config.tls),
            access_policy: AccessPolicy::Fixed(Access::registry()),
            admin: None,
            settings: ListenerSettings {
                metrics_only,
                ..settings.clone()
            },
        };

        let mut listeners = Self::default();
        for listen_config in &config.clients {
            let (listener, file) = listen(&listen_config.address, "--listen-client-urls").await?;
            listeners.files.extend(file);
            listeners.clients.push(endpoint(listen_config, listener, false));
        }
        for listen_config in &config.metrics {
            let (listener, file) = listen(&listen_config.address, "--listen-metrics-urls").await?;
            listeners.files.extend(file);
            listeners.metrics.push(endpoint(listen_config, listener, true));
        }
        Ok(listeners)
    }
}

/// Runs a member until SIGTERM, SIGINT or a failure.
///
/// # Errors
///
/// Returns an error if the member cannot start, or if a critical task fails.
pub async fn run_store(config: StoreConfig) -> Result<(), ServerError> {
    let supervisor = Supervisor::new(Shutdown::new());
    let clock = SystemClock::shared();

    let _lock = files::lock_data_dir(&config.data_dir)?;
    files::check_free_space(&config.data_dir)?;
    let BoundListeners {
        clients,
        metrics,
        files: _sockets,
    } = BoundListeners::bind_all(&config, &clock).await?;

    let started = match start_consensus(&config, &supervisor, &clock).await {
        Err(loss) if recovery::is_data_loss(&loss) => {
            let node_config = config.node_config(&clock)?;
            let stop = supervisor.shutdown_token();
            if !recover_from_data_loss(node_config, &config.data_dir, config.rejoin, &clock, &stop, loss).await? {
                return Ok(());
            }
            start_consensus(&config, &supervisor, &clock).await
        }
        started => started,
    };
    let (node, joins) = started?;

    let member = RunningMember {
        config: &config,
        node: &node,
        supervisor: &supervisor,
        clock: &clock,
    };
    let shutdown = supervisor.shutdown_token();
    let outcome = tokio::select! {
        outcome = member.serve(joins, clients, metrics) => outcome,
        ended = signals::wait_for_shutdown(&shutdown) => ended,
    };

    supervisor.shut_down(SHUTDOWN_PHASE_TIMEOUT).await;
    tracing::info!("stopped");
    outcome?;
    supervisor
        .failure()
        .map_or(Ok(()), |failure| Err(ServerError::Task(failure)))
}

/// Binds the peer port and starts consensus. Also returns true if this member joins a cluster instead of bootstrapping
/// one.
async fn start_consensus(
    config: &StoreConfig,
    supervisor: &Supervisor,
    clock: &SharedClock,
) -> Result<(Node, bool), ServerError> {
    let listener = bind(&config.peer_listen, "members", "--listen-peer-urls").await?;
    let engine = files::open_engine(&config.data_dir)?;

    let (node_config, joins) = resolve_identity(
        config.node_config(clock)?,
        &config.data_dir,
        config.existing,
        &engine,
        clock,
    )
    .await?;

    let deps = NodeDeps {
        writer: LogWriter::start(engine, WriterOptions::default())
            .map_err(|error| ServerError::component("the store", error))?,
        supervisor: supervisor.clone(),
        clock: Arc::clone(clock),
        rng: SystemRng::shared(),
        listener: Some(listener),
    };
    let node = Node::start(node_config, deps).await;
    Ok((node.map_err(|error| ServerError::component("consensus", error))?, joins))
}

/// A running member.
struct RunningMember<'a> {
    config: &'a StoreConfig,
    node: &'a Node,
    supervisor: &'a Supervisor,
    clock: &'a SharedClock,
}

impl RunningMember<'_> {
    /// Bootstraps or joins the cluster and serves clients. Returns only on error.
    async fn serve(
        &self,
        joins: bool,
        clients: Vec<EtcdListener>,
        metrics: Vec<EtcdListener>,
    ) -> Result<(), ServerError> {
        let Self {
            config, node, clock, ..
        } = *self;
        let advertise = config.advertise.join(",").into_bytes();
        node.set_status_extra(move || advertise.clone());

        // As in etcd, health probes are served even without a quorum.
        self.spawn_listeners(metrics, "metrics listener", "serving metrics");

        let map_error = |error| ServerError::component("the cluster", error);
        let joined = if joins {
            node.join(CLUSTER_START_TIMEOUT).await
        } else {
            node.initialize(CLUSTER_START_TIMEOUT).await
        };
        joined.map_err(map_error)?;
        node.wait_for_leaders(CLUSTER_START_TIMEOUT).await.map_err(map_error)?;

        self.spawn_listeners(clients, "client listener", "ready to serve client requests");
        tokio::join!(
            run_auto_compaction(config.compaction, node, clock),
            run_disk_alarm(&config.data_dir, node, clock)
        );
        Ok(())
    }

    /// Creates the backend of etcd's member API.
    fn operator(&self) -> EtcdMemberAdmin {
        let Self {
            config, node, clock, ..
        } = *self;
        EtcdMemberAdmin {
            node: node.clone(),
            clock: Arc::clone(clock),
            rng: SystemRng::shared(),
            scheme: match config.peer_tls {
                PeerTls::Open => "http",
                PeerTls::Auto | PeerTls::Files(_) => "https",
            },
            transfer_timeout: config.election * 5,
            serving_since: clock.mono(),
            strict: config.strict,
            urls: Mutex::default(),
            data_dir: config.data_dir.clone(),
        }
    }

    fn spawn_listeners(&self, listeners: Vec<EtcdListener>, name: &'static str, message: &'static str) {
        let operator = Arc::new(self.operator());
        for mut endpoint in listeners {
            endpoint.admin = Some(Arc::clone(&operator) as _);
            let address = endpoint.socket.address();
            etcd_listener::spawn_listener(endpoint, self.node.management(), name, self.supervisor, self.clock);
            tracing::info!(address, "{message}");
        }
    }
}

/// Raises the `NOSPACE` alarm before the disk is full, while reads and deletions still have enough space to work.
async fn run_disk_alarm(path: &Path, node: &Node, clock: &SharedClock) {
    let store = node.management();
    let access = Access::registry();
    let mut low = false;
    loop {
        let free = match files::free_space(path) {
            Ok(free) => free,
            Err(error) => {
                tracing::warn!(error = error_chain(&error), "cannot determine the free disk space");
                u64::MAX
            }
        };

        // Raise the alarm only when space becomes low, so that an administrator can disarm it and accept the risk.
        let was_low = low;
        low = free < files::LOW_FREE_SPACE;
        if low && !was_low {
            tracing::error!(
                free_mib = free >> 20,
                "the disk is nearly full: rejecting writes until space is freed"
            );
            let member = node.id();
            if let Err(error) = store
                .set_alarm(&access, member, pb::AlarmType::Nospace.into(), true)
                .await
            {
                tracing::warn!(error = error_chain(&error), "cannot raise the alarm; will retry");
                low = false;
            }
        }

        clock.sleep(DISK_CHECK_INTERVAL).await;
    }
}

/// Compacts according to `policy` while this member is the leader.
async fn run_auto_compaction(policy: Compaction, node: &Node, clock: &SharedClock) {
    let store = node.management();
    let leadership = node.leadership(GroupId::MANAGEMENT);
    let mut history = RevisionHistory::default();
    loop {
        clock.sleep(COMPACTION_INTERVAL).await;
        history.record(clock.mono(), store.revision());

        let is_leader = leadership
            .as_ref()
            .is_some_and(|leadership| leadership.borrow().is_local);
        let Some(revision) = history.next_target(policy, clock.mono(), store.revision()) else {
            continue;
        };
        if !is_leader {
            continue;
        }

        match store.compact(&Access::registry(), revision).await {
            Ok(_) => tracing::info!(revision, "automatic compaction finished"),
            Err(StoreError::Compacted { .. }) => {}
            Err(error) => tracing::warn!(
                revision,
                error = error_chain(&error),
                "automatic compaction failed; will retry"
            ),
        }
    }
}

/// Samples of the revision over time, and the last compaction target.
#[derive(Debug, Default)]
pub(crate) struct RevisionHistory {
    samples: std::collections::VecDeque<(Duration, i64)>,
    last_target: i64,
}

impl RevisionHistory {
    pub(crate) fn record(&mut self, now: Duration, revision: i64) {
        if self.samples.back().is_none_or(|(_, last)| *last != revision) {
            self.samples.push_back((now, revision));
        }
        if self.samples.len() > MAX_REVISION_SAMPLES {
            self.samples.pop_front();
        }
    }

    /// Returns the revision of the latest sample that is at least `age` old.
    pub(crate) fn revision_before(&mut self, age: Duration, now: Duration) -> Option<i64> {
        self.next_target(Compaction::Periodic(age), now, 0);
        (self.last_target > 0).then_some(self.last_target)
    }

    /// Returns the revision to compact to, if it has advanced since the last call.
    fn next_target(&mut self, policy: Compaction, now: Duration, current: i64) -> Option<i64> {
        let target = match policy {
            Compaction::Off => return None,
            Compaction::Revision(keep) => current - keep,
            Compaction::Periodic(age) => {
                let mut target = 0;
                while let Some((at, revision)) = self.samples.front().copied()
                    && now.saturating_sub(at) >= age
                {
                    target = revision;
                    self.samples.pop_front();
                }
                target
            }
        };
        if target <= self.last_target || target <= 0 {
            return None;
        }
        self.last_target = target;
        Some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compaction_target_is_returned_once_by_age_or_count() {
        let mut history = RevisionHistory::default();
        let at = Duration::from_secs;
        history.record(at(0), 5);
        history.record(at(10), 9);
        let hour = Compaction::Periodic(at(3600));
        assert_eq!(history.next_target(hour, at(3599), 9), None);
        assert_eq!(history.next_target(hour, at(3600), 9), Some(5));
        assert_eq!(history.next_target(hour, at(3605), 9), None);
        assert_eq!(history.next_target(hour, at(3610), 9), Some(9));
        let mut history = RevisionHistory::default();
        assert_eq!(history.next_target(Compaction::Revision(100), at(1), 90), None);
        assert_eq!(history.next_target(Compaction::Revision(100), at(1), 150), Some(50));
        assert_eq!(history.next_target(Compaction::Revision(100), at(2), 150), None);
        assert_eq!(history.next_target(Compaction::Off, at(2), 150), None);
    }
}
