//! `hanse node run`: stays connected to all servers, and relays TCP connections in both directions.

use crate::error::NodeError;
use crate::kubelet_keys::KubeletKeys;
use crate::state::{CA, CERT, DataDir, KEY, RUN_LOCK, SERVERS, State};
use crate::supervise::{self, Restarter};
use async_trait::async_trait;
use bytes::Bytes;
use hanse_api::fleet::server_list::ServerList;
use hanse_api::nodes::join::API_SERVER_ADDRESS;
use hanse_api::nodes::kubelet_keys;
use hanse_base::clock::{Clock, SharedClock, timeout};
use hanse_base::supervisor::{TaskKind, error_chain};
use hanse_tunnel::relay::CONNECT_TIMEOUT;
use hanse_tunnel::{
    AgentEvents, Body, Credentials, DialError, DialHead, Dialer, DialerConfig, RequestHead, Servers, Settings,
    TunnelDeps, TunnelError, TunnelIo, UpgradeOutcome, Uplink, Upstream, refuse, splice,
};
use rustix::net::{AddressFamily, SocketType};
use std::convert::Infallible;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};

/// Maximum number of connections to the API server. Further ones are closed at once.
const MAX_CONNECTIONS: usize = 768;
/// Delay after a failed `accept`, which usually means that the process has run out of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// Time for which a connection waits until any server is connected.
const SERVER_WAIT: Duration = Duration::from_secs(5);
/// Size of the buffer between the tunnel and [`KubeletKeys`], in bytes.
const KEYS_BUFFER_BYTES: usize = 4096;

/// Options of [`run`].
#[derive(Clone, Debug)]
pub struct RunOptions {
    /// The data directory.
    pub data_dir: PathBuf,
    /// Node-local address of the API server. Unless it is a loopback address, it is added to the loopback interface.
    pub listen: SocketAddr,
    /// Version of the binary, reported to servers.
    pub version: String,
}

impl RunOptions {
    /// Returns the options with the address that the kubelet and the `kubernetes` Service use.
    pub fn new(data_dir: PathBuf, version: &str) -> Self {
        Self {
            data_dir,
            listen: API_SERVER_ADDRESS.into(),
            version: version.to_owned(),
        }
    }
}

/// Runs a node that has joined, until shutdown is requested.
///
/// # Errors
///
/// Returns an error if the machine has not joined, its files or its address cannot be used, or the servers no longer
/// accept its credential.
pub async fn run(options: &RunOptions, deps: &TunnelDeps) -> Result<(), NodeError> {
    let dir = DataDir::new(&options.data_dir)?;
    let state = dir.state()?;
    let _lock = dir.lock(RUN_LOCK)?;

    let list: ServerList = serde_json::from_str(&dir.read(SERVERS)?)?;
    let config = DialerConfig {
        servers: servers(&list, &state),
        credentials: credentials(&dir, &dir.read(CERT)?)?,
        version: options.version.clone(),
        store: false,
        local: None,
        settings: Settings::default(),
    };
    let (sender, lists) = watch::channel(list);
    let restarter = Restarter::new(&state, &deps.clock);
    let events = Arc::new(Events {
        servers: sender,
        kubelet_keys: Arc::new(KubeletKeys::new(dir.clone(), restarter.clone())),
        clock: Arc::clone(&deps.clock),
    });

    let listener = listen(options.listen).await?;
    let dialer = Dialer::start(config, deps.clone(), events)?;
    tracing::info!(node = state.name, address = %options.listen, "forwarding to the API server");

    let shutdown = deps.supervisor.shutdown_token();
    let mut revoked = dialer.revoked();
    tokio::select! {
        () = shutdown.cancelled() => Ok(()),
        true = async { revoked.wait_for(|revoked| *revoked).await.is_ok() } => {
            Err(NodeError::Revoked(dir.root().to_owned()))
        }
        () = follow_servers(&dir, &state, &dialer, lists) => Ok(()),
        () = follow_renewals(&dir, &dialer) => Ok(()),
        never = forward(listener, &dialer, deps) => match never {},
        never = supervise::kubelet(&state, &restarter, deps) => match never {},
        never = supervise::rotate_log(&dir, &*deps.clock) => match never {},
    }
}

fn credentials(dir: &DataDir, cert: &str) -> Result<Credentials, NodeError> {
    Ok(Credentials::from_pem(cert, &dir.read(KEY)?, &dir.read(CA)?)?)
}

/// Returns the servers to dial. None is preferred, so connections take the nearest one.
fn servers(list: &ServerList, state: &State) -> Servers {
    Servers {
        url: state.url.clone(),
        revoked_keys: list.revoked_keys.iter().cloned().collect(),
        keys: list.keys.clone(),
        ..Servers::from_endpoints(&list.servers)
    }
}

async fn listen(address: SocketAddr) -> Result<TcpListener, NodeError> {
    let failed = |source| NodeError::Listen { address, source };
    if let IpAddr::V4(ip) = address.ip()
        && !ip.is_loopback()
    {
        add_local_address(ip).map_err(failed)?;
    }
    TcpListener::bind(address).await.map_err(failed)
}

/// Does what `ip address replace IP dev lo scope host` does, without iproute2 (rtnetlink(7)). With that scope, neither
/// the kernel nor the kubelet takes it for the machine's address.
fn add_local_address(ip: Ipv4Addr) -> io::Result<()> {
    let request: [&[u8]; 9] = [
        &32_u32.to_ne_bytes(),    // Length of the message
        &20_u16.to_ne_bytes(),    // RTM_NEWADDR
        &0x505_u16.to_ne_bytes(), // NLM_F_REQUEST | NLM_F_ACK | NLM_F_REPLACE | NLM_F_CREATE
        &[0; 8],                  // Sequence number and port
        &[2, 32, 0, 254],         // AF_INET, prefix length, flags, RT_SCOPE_HOST
        &1_u32.to_ne_bytes(),     // Index of the loopback interface
        &8_u16.to_ne_bytes(),     // Length of the attribute
        &2_u16.to_ne_bytes(),     // IFA_LOCAL
        &ip.octets(),
    ];

    let socket = rustix::net::socket(AddressFamily::NETLINK, SocketType::RAW, None)?;
    rustix::io::write(&socket, &request.concat())?;

    let mut response = [0_u8; 20];
    rustix::io::read(&socket, &mut response)?;
    // The response is an NLMSG_ERROR: a header of 16 bytes, and then 0 or a negated errno.
    let [.., a, b, c, d] = response;
    match i32::from_ne_bytes([a, b, c, d]) {
        0 => Ok(()),
        code => Err(io::Error::from_raw_os_error(code.saturating_neg())),
    }
}

/// Uses and stores each new list of servers, so that the node reconnects even if all of its first servers are gone.
async fn follow_servers(dir: &DataDir, state: &State, dialer: &Dialer, mut lists: watch::Receiver<ServerList>) {
    while lists.changed().await.is_ok() {
        let list = lists.borrow_and_update().clone();
        let apply = || -> Result<(), NodeError> {
            dialer.set_servers(servers(&list, state))?;
            dir.write(SERVERS, serde_json::to_vec(&list)?)
        };
        if let Err(error) = apply() {
            tracing::error!(error = error_chain(&error), "cannot update the list of servers");
        }
    }
}

/// Uses and stores each renewed certificate.
async fn follow_renewals(dir: &DataDir, dialer: &Dialer) {
    let mut certificates = dialer.certificates();
    certificates.mark_changed();
    while certificates.changed().await.is_ok() {
        let cert = String::from_utf8_lossy(&certificates.borrow_and_update()).into_owned();
        if cert.is_empty() {
            continue;
        }
        let install = || -> Result<(), NodeError> {
            let renewed = credentials(dir, &cert)?;
            // This fails for another name or key, so only a usable certificate is stored.
            dialer.check_credentials(&renewed)?;
            dir.write(CERT, &cert)?;
            Ok(dialer.renew(&renewed)?)
        };
        match install() {
            Ok(()) => tracing::info!("renewed the node's certificate"),
            Err(error) => tracing::error!(error = error_chain(&error), "cannot install the renewed certificate"),
        }
    }
}

/// Forwards each connection on `listener` to the tenant's API server.
async fn forward(listener: TcpListener, dialer: &Dialer, deps: &TunnelDeps) -> Infallible {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let mut stream = match listener.accept().await {
            Ok((stream, _)) => stream,
            Err(error) => {
                tracing::warn!(%error, "cannot accept a connection");
                deps.clock.sleep(ACCEPT_RETRY).await;
                continue;
            }
        };
        let Ok(permit) = Arc::clone(&permits).try_acquire_owned() else {
            tracing::warn!(limit = MAX_CONNECTIONS, "too many connections to the API server");
            continue;
        };

        let dialer = dialer.clone();
        let clock = Arc::clone(&deps.clock);
        deps.supervisor.spawn(TaskKind::Session, "API connection", async move {
            let _permit = permit;
            stream.set_nodelay(true)?;
            if let Err(error) = relay_to_api_server(&mut stream, &dialer, &*clock).await {
                tracing::debug!(%error, "a connection to the API server was aborted");
                // A reset discards what is queued, and fails the client's requests at once.
                stream.set_zero_linger()?;
            }
            Ok(())
        });
    }
}

async fn relay_to_api_server(client: &mut TcpStream, dialer: &Dialer, clock: &dyn Clock) -> Result<(), DialError> {
    let upstream = dial_api_server(dialer, clock).await;
    let upstream = upstream.inspect_err(|error| tracing::warn!(%error, "cannot connect to the API server"))?;
    Ok(splice(client, upstream, clock).await?)
}

async fn dial_api_server(dialer: &Dialer, clock: &dyn Clock) -> Result<TunnelIo, DialError> {
    // The kubelet starts at the same time as the tunnel, and would back off after a failure.
    let mut changes = dialer.changes();
    let connected = async { while dialer.connections().is_empty() && changes.changed().await.is_ok() {} };
    let waited = timeout(clock, SERVER_WAIT, connected).await;
    waited.map_err(|_elapsed| DialError::Unavailable("no server is connected".to_owned()))?;
    dialer.dial(DialHead::default()).await
}

/// Handles what servers send to a node.
struct Events {
    servers: watch::Sender<ServerList>,
    kubelet_keys: Arc<KubeletKeys>,
    clock: SharedClock,
}

impl Events {
    /// Returns a connection on which this process responds itself, for as long as that is open.
    fn serve_kubelet_keys(&self) -> Upstream {
        let (agent, node) = tokio::io::duplex(KEYS_BUFFER_BYTES);
        let keys = Arc::clone(&self.kubelet_keys);
        let until = Box::pin(async move {
            keys.serve(node).await;
            // The last response has yet to be relayed.
            std::future::pending().await
        });
        Upstream {
            io: TunnelIo::new(agent),
            until,
        }
    }
}

fn not_an_agent() -> http::Response<Body> {
    refuse(TunnelError::PolicyDenied {
        peer: "this node".to_owned(),
        reason: "it is not an agent".to_owned(),
    })
}

#[async_trait]
impl AgentEvents for Events {
    async fn request(&self, _server: &str, _head: RequestHead, _body: Body) -> http::Response<Body> {
        not_an_agent()
    }

    async fn upgrade(&self, _server: &str, _head: RequestHead) -> UpgradeOutcome {
        UpgradeOutcome::NotSwitched(not_an_agent())
    }

    // The tunnel closes a node's connection instead of delivering an intent.
    fn intent(&self, _server: &str, _intent: Bytes) {}

    fn members(&self, server: &str, members: Bytes) {
        match serde_json::from_slice::<ServerList>(&members) {
            Ok(list) => {
                self.servers.send_if_modified(|current| {
                    let is_new = list.revision >= current.revision && !list.servers.is_empty() && list != *current;
                    if is_new {
                        *current = list;
                    }
                    is_new
                });
            }
            Err(error) => tracing::warn!(server, %error, "cannot parse a list of servers"),
        }
    }

    async fn dial(&self, head: DialHead) -> Result<Upstream, DialError> {
        let address = head.address.as_str();
        if address == kubelet_keys::ADDRESS {
            return Ok(self.serve_kubelet_keys());
        }

        let failed = |reason: String| DialError::Failed(format!("the node cannot connect to {address}: {reason}"));
        let connected = timeout(&*self.clock, CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        let connected = connected.map_err(|elapsed| failed(elapsed.to_string()))?;
        let stream = connected.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        Ok(Upstream {
            io: TunnelIo::new(stream.map_err(|error| failed(error.to_string()))?),
            until: Box::pin(std::future::pending()),
        })
    }
}
