//! Clients of a lab. Their sockets are in the namespace of the gateway that they use, so no partition affects them.

use super::namespace::Namespace;
use super::sandbox::Layout;
use super::{REGIONS, network};
use anyhow::{Context as _, Result};
use hanse_testkit::{TIMEOUT, checked_stdout, eventually};
use http::header::AUTHORIZATION;
use http::{HeaderValue, Request, Uri};
use hyper_util::client::legacy;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::client::{Body, ConfigExt as _};
use std::fs;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::net::{TcpSocket, TcpStream};

/// Time after which a CLI command is killed.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(300);
/// Time for one attempt of [`through_any_region`]. A paused server accepts connections and never responds.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The administrator's access to a lab.
#[derive(Clone, Debug)]
pub struct Access {
    pub(super) layout: Arc<Layout>,
    ca: Vec<Vec<u8>>,
    authorization: HeaderValue,
}

impl Access {
    pub(super) fn new(layout: Layout) -> Result<Self> {
        // Another part of this process may already have installed it.
        let _first = rustls::crypto::aws_lc_rs::default_provider().install_default().is_ok();

        let read = |name: &str| fs::read_to_string(layout.home.join("pki").join(name)).context(format!("read {name}"));
        let ca = hanse_crypto::pki::load_certs(&read("ca.pem")?)?;
        let mut authorization = HeaderValue::from_str(&format!("Bearer {}", read("admin.key")?.trim()))?;
        authorization.set_sensitive(true);

        Ok(Self {
            layout: Arc::new(layout),
            ca: ca.iter().map(|cert| cert.to_vec()).collect(),
            authorization,
        })
    }

    /// Returns the names of the regions.
    pub fn regions(&self) -> Vec<String> {
        REGIONS.map(str::to_owned).to_vec()
    }

    /// Returns the home directory of the installation, as `hanse up` lays it out.
    pub fn home(&self) -> &Path {
        &self.layout.home
    }

    /// Returns the address of the server and the agent of `region`.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such region.
    pub fn ip(&self, region: &str) -> Result<Ipv4Addr> {
        Ok(network::address(network::region_index(region)?, network::MAIN_HOST))
    }

    /// Returns the process ID of the server of `region`.
    ///
    /// # Errors
    ///
    /// Returns an error if its PID file cannot be read.
    pub fn server_pid(&self, region: &str) -> Result<u32> {
        let file = self.layout.in_region(region, "run/server.pid");
        Ok(hanse_e2e::processes::read_pid_file(&file, "start")?.pid.try_into()?)
    }

    /// Runs `work` on an async runtime of its own, whose sockets and child processes are in the network of `region`.
    /// Its tasks end when it returns, or when this future is dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such region, or `work` fails.
    pub async fn run_in<T: Send + 'static>(
        &self,
        region: &str,
        work: impl AsyncFnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let namespace = self.layout.namespace(region);
        let (_alive, dropped) = tokio::sync::oneshot::channel::<()>();
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            Ok(runtime.block_on(async {
                tokio::select! {
                    outcome = work() => outcome,
                    _ = dropped => anyhow::bail!("cancelled"),
                }
            }))
        };
        tokio::task::spawn_blocking(move || namespace.enter(run)).await??
    }

    /// Returns a client of the management API that uses the gateway of `region`. It has neither retries nor timeouts.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such region.
    pub fn client(&self, region: &str) -> Result<kube::Client> {
        self.gateway_client(region, "/kubernetes/management")
    }

    /// Returns a client like [`Self::client`] for the tenant cluster `name` in `project`.
    ///
    /// # Errors
    ///
    /// Returns an error if there is no such region, or the names do not form a valid URL.
    pub fn tenant_client(&self, region: &str, project: &str, name: &str) -> Result<kube::Client> {
        self.gateway_client(region, &format!("/kubernetes/project/{project}/virtualcluster/{name}"))
    }

    pub(crate) fn gateway_client(&self, region: &str, prefix: &str) -> Result<kube::Client> {
        let address = SocketAddr::from((self.ip(region)?, network::GATEWAY_PORT));
        let mut config = kube::Config::new(format!("https://{address}{prefix}").parse()?);
        config.root_cert = Some(self.ca.clone());
        config.headers = vec![(AUTHORIZATION, self.authorization.clone())];

        let namespace = self.layout.namespace(region);
        let connector = tower::service_fn(move |_: Uri| connect(namespace.clone(), address));
        let connector = config.rustls_https_connector_with_connector(connector)?;
        let http: legacy::Client<_, Body> = legacy::Client::builder(TokioExecutor::new()).build(connector);

        let layers = tower::ServiceBuilder::new().layer(config.base_uri_layer());
        let service = layers.layer(config.extra_headers_layer()?).service(http);
        Ok(kube::Client::new(service, config.default_namespace))
    }

    /// Runs the CLI, logged in through the load balancer, and returns its standard output.
    ///
    /// # Errors
    ///
    /// Returns an error with the end of the output if the command fails, or takes more than five minutes.
    pub async fn hanse(&self, args: &[&str]) -> Result<String> {
        let what = format!("hanse {}", args.join(" "));
        let mut command = tokio::process::Command::from(self.layout.hanse(&self.layout.hub()));
        let output = tokio::time::timeout(COMMAND_TIMEOUT, command.args(args).kill_on_drop(true).output()).await;
        let output = output.with_context(|| format!("`{what}` did not end within {COMMAND_TIMEOUT:?}"))?;
        checked_stdout(&what, output.with_context(|| format!("run `{what}`"))?)
    }

    /// Waits until every server has a quorum and reaches the agents, and the load balancer works.
    pub(super) async fn wait_until_ready(&self) -> Result<()> {
        for region in REGIONS {
            eventually(&format!("the server of {region}"), async || {
                let client = self.gateway_client(region, "")?;
                let request = Request::get("/readyz").body(Vec::new())?;
                anyhow::Ok(tokio::time::timeout(ATTEMPT_TIMEOUT, client.request_text(request)).await??)
            })
            .await?;
        }
        through_any_region("the load balancer", TIMEOUT, |_| self.hanse(&["server", "list"])).await?;
        Ok(())
    }
}

async fn connect(namespace: Namespace, address: SocketAddr) -> io::Result<TokioIo<TcpStream>> {
    let socket = tokio::task::spawn_blocking(move || namespace.enter(TcpSocket::new_v4)).await??;
    let stream = socket.connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(TokioIo::new(stream))
}

/// Waits until `attempt` succeeds. Its argument takes the regions' positions in turn.
///
/// It runs in spawned tasks, where the compiler cannot prove that the future of [`eventually`] is `Send`.
pub(super) async fn through_any_region<T, F>(what: &str, limit: Duration, attempt: impl Fn(usize) -> F) -> Result<T>
where
    F: Future<Output = Result<T>>,
{
    let deadline = Instant::now() + limit;
    let mut region = 0;
    loop {
        let response = tokio::time::timeout(ATTEMPT_TIMEOUT, attempt(region)).await;
        match response.context("no response").and_then(|outcome| outcome) {
            Err(_) if Instant::now() < deadline => region = (region + 1) % REGIONS.len(),
            outcome => return outcome.with_context(|| format!("timed out after {limit:?} waiting for {what}")),
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
