//! Probes a tenant's API server and creates its bootstrap objects: the admin bindings, the default service account and
//! the simulated nodes.

use super::bootstrap::{bind_admins, create_default_service_account, is_complete};
use super::readiness_gate::ReadinessGate;
use super::simulated_nodes;
use crate::error::AgentError;
use crate::leadership::Leadership;
use crate::proxy::api_proxy::ApiTarget;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use futures::future::{OptionFuture, join3};
use hanse_api::fleet::intent::TenantPki;
use hanse_k8s::Limits;
use hanse_runtime::clock::{SharedClock, timeout};
use hanse_runtime::pki::load_certs;
use hanse_runtime::supervisor::error_chain;
use kube::Client;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Probe interval while a tenant is not ready.
const STARTUP_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The same for an external tenant, and after a response that was too large.
const EXTERNAL_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Probe interval once it is ready. Each probe reads the store, possibly across regions.
const READY_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of one probe. Within `/readyz`, kube-apiserver waits up to two seconds for its store.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout of one attempt to create the bootstrap objects.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of characters that are kept of a message or version, which the API server chooses.
const MAX_TEXT_CHARS: usize = 1024;
/// Check of `/readyz` that fails while the API server compares the default roles with the stored ones.
const DEFAULT_ROLES_CHECK: &str = "poststarthook/rbac/bootstrap-roles";
/// The checks of `/readyz`, besides the post-start hooks, that fail during every start.
const STARTUP_CHECKS: [&str; 2] = ["informer-sync", "autoregister-completion"];
/// Maximum number of failed checks that are examined.
const MAX_FAILED_CHECKS: usize = 64;

/// How the probed API server came to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// This agent has just started it.
    Started,
    /// It was running before this probe: an earlier agent started it, or this agent probed it with other keys.
    Adopted,
    /// It has a new configuration, and will replace the running API server once it is ready.
    Candidate,
    /// Hanse does not manage it, so it may stay stopped for a long time.
    External,
}

/// Health of a tenant's API server.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// True if `/readyz` passes, or if it only waits for default roles that already exist.
    pub serving: bool,
    /// True if the bootstrap objects also exist, and users are admitted.
    pub ready: bool,
    /// Human-readable reason why it is not ready.
    pub message: String,
    /// Kubernetes version.
    pub version: String,
}

/// Health probe of one tenant's API server.
pub struct Probe {
    /// Proxy target to open once the API server can authorize requests.
    pub target: Arc<ApiTarget>,
    /// Address of the API server.
    pub address: SocketAddr,
    /// How the API server came to run.
    pub origin: Origin,
    /// The tenant's keys.
    pub pki: TenantPki,
    /// Time source.
    pub clock: SharedClock,
    /// Desired simulated nodes. The value may change while the probe runs.
    pub nodes: watch::Receiver<simulated_nodes::DesiredNodes>,
    /// A follower creates nothing until it is promoted.
    pub leadership: Leadership,
}

impl std::fmt::Debug for Probe {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Probe")
            .field("target", &self.target)
            .finish_non_exhaustive()
    }
}

impl Probe {
    /// Probes the API server and publishes its health to `health_tx`, until the future is dropped.
    ///
    /// # Errors
    ///
    /// Returns an error if a client cannot be built from the tenant's keys.
    pub async fn run(mut self, health_tx: watch::Sender<Health>) -> Result<(), AgentError> {
        let client = renewing_client(&self.target, self.address, &self.pki, Some(BOOTSTRAP_TIMEOUT));
        let client = client.inspect_err(|error| health_tx.send_modify(|health| health.message = error_chain(error)))?;
        let is_adopted = self.origin == Origin::Adopted;
        let gate = ReadinessGate::new(self.target.clone(), is_adopted, self.leadership.clone());
        let mut applied = None;
        loop {
            let desired = self.nodes.borrow_and_update().clone();
            let is_leader = self.leadership.is_leader();
            let (mut health, started) = self.probe_once(&client).await;
            health.version.clone_from(&health_tx.borrow().version);
            health.ready = health.serving && applied == Some((desired.clone(), is_leader));
            gate.on_probe(&client, health.serving, started, &*self.clock).await;
            let mut is_costly = self.origin == Origin::External;
            if health.serving && !health.ready {
                let exists = self.is_bootstrapped(&client).await;
                if !exists && !health_tx.borrow().ready {
                    // Publish early, so that the other components can start meanwhile.
                    let message = "its bootstrap objects are being created".into();
                    publish(
                        &health_tx,
                        Health {
                            message,
                            ..health.clone()
                        },
                    );
                }
                match self.bootstrap(&client, &desired, exists).await {
                    Ok(version) => {
                        applied = Some((desired, is_leader));
                        health.ready = true;
                        health.version = version;
                    }
                    Err(error) => {
                        // The failure may be a list of oversized nodes, which must not be read in a tight loop.
                        is_costly |= matches!(&error, AgentError::Kube { source, .. } if matches!(**source, kube::Error::Service(_)));
                        health.message = error_chain(&error);
                    }
                }
            }
            if health.ready && !gate.is_open() {
                // Requests would still be refused.
                health.ready = false;
                health.message = "its API server does not authorize users yet".into();
            }
            let ready = health.ready;
            publish(&health_tx, health);
            let interval = if ready {
                READY_PROBE_INTERVAL
            } else if is_costly {
                EXTERNAL_PROBE_INTERVAL
            } else {
                STARTUP_PROBE_INTERVAL
            };
            tokio::select! {
                () = self.clock.sleep(interval) => {}
                Ok(()) = self.nodes.changed() => {}
                () = self.target.gate_closed() => {}
                () = self.leadership.acquired(), if !is_leader => {}
            }
        }
    }

    /// Probes once. Returns the health, and true if the API server has finished starting.
    async fn probe_once(&self, client: &Client) -> (Health, bool) {
        // A plain TCP connect gives a clearer message than the client's connection error.
        let connected = timeout(&*self.clock, PROBE_TIMEOUT, TcpStream::connect(self.address)).await;
        if !matches!(connected, Ok(Ok(_))) {
            let health = Health {
                message: "its API server does not accept connections yet".into(),
                ..Health::default()
            };
            return (health, false);
        }
        let (serving, started, message) = match timeout(&*self.clock, PROBE_TIMEOUT, readyz(client)).await {
            Ok(Ok(())) => (true, true, String::new()),
            Ok(Err(error)) if self.can_serve_despite(client, &error).await => (true, true, String::new()),
            Ok(Err(error)) => (false, has_started(&error), describe_readyz_error(&error)),
            // It is blocked on its store, which is checked only after the startup hooks.
            Err(elapsed) => (false, true, format!("its API server: {elapsed}")),
        };
        let health = Health {
            serving,
            message,
            ..Health::default()
        };
        (health, started)
    }

    /// Returns true if `/readyz` failed only because of default roles that an earlier start has created.
    ///
    /// At each start, kube-apiserver reads about 150 roles and bindings one after another. If each read has to reach
    /// another region, that takes minutes, and would be most of the outage of a failover, a move or a wake. The
    /// bootstrap objects prove that the roles exist, because they are created afterwards. A candidate is not urgent,
    /// and its version may need other roles, so it waits.
    async fn can_serve_despite(&self, client: &Client, error: &kube::Error) -> bool {
        self.origin != Origin::Candidate && awaits_only_default_roles(error) && self.is_bootstrapped(client).await
    }

    async fn is_bootstrapped(&self, client: &Client) -> bool {
        matches!(
            timeout(&*self.clock, PROBE_TIMEOUT, is_complete(client)).await,
            Ok(true)
        )
    }

    /// Creates the bootstrap objects, unless they are known to exist, and the nodes. Returns the Kubernetes version.
    async fn bootstrap(
        &self,
        client: &Client,
        desired: &simulated_nodes::DesiredNodes,
        exists: bool,
    ) -> Result<String, AgentError> {
        let kube_error = |what| {
            move |source: kube::Error| AgentError::Kube {
                tenant: self.target.tenant().to_owned(),
                what,
                source: Box::new(source),
            }
        };
        let is_leader = self.leadership.is_leader();
        let creates = is_leader && !exists;
        let all = async {
            let (bindings, account, nodes) = join3(
                OptionFuture::from(creates.then(|| bind_admins(client))),
                OptionFuture::from(creates.then(|| create_default_service_account(client))),
                OptionFuture::from(is_leader.then(|| simulated_nodes::reconcile(client, &self.clock, desired))),
            )
            .await;
            for (outcome, what) in [
                (bindings, "accept the tenant admin binding"),
                (account, "accept the default service account"),
                (nodes, "accept the simulated nodes"),
            ] {
                outcome.transpose().map_err(kube_error(what))?;
            }
            let version = client
                .apiserver_version()
                .await
                .map_err(kube_error("report its version"))?;
            Ok(version.git_version)
        };
        timeout(&*self.clock, BOOTSTRAP_TIMEOUT, Box::pin(all))
            .await
            .unwrap_or_else(|_elapsed| {
                Err(AgentError::Timeout {
                    tenant: self.target.tenant().to_owned(),
                    what: "accept its bootstrap objects",
                    limit: BOOTSTRAP_TIMEOUT,
                })
            })
    }
}

fn publish(health_tx: &watch::Sender<Health>, mut health: Health) {
    for text in [&mut health.message, &mut health.version] {
        *text = text.chars().take(MAX_TEXT_CHARS).collect();
    }
    health_tx.send_if_modified(|current| {
        let changed = *current != health;
        *current = health;
        changed
    });
}

/// Builds a client like [`client`] that switches to the certificate of `target` whenever that is renewed.
pub(super) fn renewing_client(
    target: &Arc<ApiTarget>,
    address: SocketAddr,
    pki: &TenantPki,
    read_timeout: Option<Duration>,
) -> Result<Client, AgentError> {
    let name = target.server_name();
    renewing(target, pki, move |tenant, pki| {
        build_client(tenant, address, name, pki, read_timeout, true)
    })
}

/// Builds a client like [`renewing_client`] that never repeats a request. The default client waits and retries after
/// status 429, which is also how the API server refuses an eviction.
pub(super) fn client_without_retries(
    target: &Arc<ApiTarget>,
    address: SocketAddr,
    pki: &TenantPki,
) -> Result<Client, AgentError> {
    let name = target.server_name();
    renewing(target, pki, move |tenant, pki| {
        build_client(tenant, address, name, pki, None, false)
    })
}

fn renewing(
    target: &Arc<ApiTarget>,
    pki: &TenantPki,
    build: impl Fn(&str, &TenantPki) -> Result<Client, AgentError> + Send + 'static,
) -> Result<Client, AgentError> {
    let mut current = build(target.tenant(), pki)?;
    let (target, mut pki) = (Arc::clone(target), pki.clone());
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        if let Some(admin) = target.renewed_identity().filter(|admin| *admin != pki.admin) {
            pki.admin = admin;
            match build(target.tenant(), &pki) {
                Ok(renewed) => current = renewed,
                Err(error) => tracing::error!(tenant = target.tenant(), %error, "cannot use a renewed certificate"),
            }
        }
        let client = current.clone();
        async move { client.send(request).await }
    });
    Ok(Client::new(service, "default"))
}

/// Builds a client with the tenant's admin certificate.
///
/// A connection is closed after `read_timeout` without data, even between requests. Callers that watch or send requests
/// rarely need a longer timeout, or none.
///
/// # Errors
///
/// Returns an error if the tenant's keys are invalid.
pub fn client(
    tenant: &str,
    address: SocketAddr,
    pki: &TenantPki,
    read_timeout: Option<Duration>,
) -> Result<Client, AgentError> {
    build_client(tenant, address, None, pki, read_timeout, true)
}

fn build_client(
    tenant: &str,
    address: SocketAddr,
    server_name: Option<&str>,
    pki: &TenantPki,
    read_timeout: Option<Duration>,
    retries: bool,
) -> Result<Client, AgentError> {
    let malformed = |fault: String| AgentError::Malformed {
        what: "address",
        reason: fault,
    };
    let uri: http::Uri = format!("https://{address}")
        .parse()
        .map_err(|e: http::uri::InvalidUri| malformed(e.to_string()))?;
    let mut config = kube::Config::new(uri);
    let roots = load_certs(&pki.ca.cert).map_err(AgentError::keys(&format!("tenant {tenant}")))?;
    config.root_cert = Some(roots.iter().map(|cert| cert.to_vec()).collect());
    config.connect_timeout = Some(PROBE_TIMEOUT);
    config.tls_server_name = server_name.map(str::to_owned);
    config.default_retry = retries;
    config.read_timeout = read_timeout;
    config.write_timeout = Some(BOOTSTRAP_TIMEOUT);
    config.auth_info.client_certificate_data = Some(STANDARD.encode(&pki.admin.cert));
    config.auth_info.client_key_data = Some(STANDARD.encode(&pki.admin.key).into());
    let fault = |source| AgentError::Kube {
        tenant: tenant.to_owned(),
        what: "get a client",
        source: Box::new(source),
    };
    hanse_k8s::connect(config, Limits::TENANT).map_err(fault)
}

async fn readyz(client: &Client) -> Result<(), kube::Error> {
    let request = http::Request::get("/readyz")
        .body(Vec::new())
        .map_err(kube::Error::HttpError)?;
    client.request_text(request).await.map(|_ok| ())
}

/// Describes a `/readyz` error in the terms of a tenant cluster's user.
fn describe_readyz_error(error: &kube::Error) -> String {
    let text = match error {
        kube::Error::Api(status) => status.message.clone(),
        // It listens some seconds before it completes TLS handshakes.
        other => {
            let cause = std::iter::successors(Some(other as &dyn std::error::Error), |error| (*error).source()).last();
            return format!("its API server does not respond yet ({})", cause.unwrap_or(other));
        }
    };
    let failed = text
        .lines()
        .filter_map(|line| line.strip_prefix("[-]")?.split(' ').next());
    let failed = Vec::from_iter(failed.take(MAX_FAILED_CHECKS));
    let is_startup = |check: &&str| check.starts_with("poststarthook/") || STARTUP_CHECKS.contains(check);
    let cause = match failed.iter().find(|check| !is_startup(check)) {
        _ if failed.is_empty() => text.lines().next().unwrap_or("no reason given").to_owned(),
        _ if failed.iter().any(|check| check.starts_with("etcd")) => "it cannot reach its store".to_owned(),
        Some(&"shutdown") => "it is stopping".to_owned(),
        Some(check) => format!("its check {check:?} fails; see the control plane logs"),
        None => return "its API server is starting".to_owned(),
    };
    format!("its API server is not ready: {cause}")
}

fn awaits_only_default_roles(error: &kube::Error) -> bool {
    let kube::Error::Api(status) = error else {
        return false;
    };
    let failed = status.message.lines().filter_map(|line| line.strip_prefix("[-]"));
    failed
        .map(|line| line.split(' ').next())
        .eq([Some(DEFAULT_ROLES_CHECK)])
}

/// Returns true if `/readyz` failed for a reason other than an unfinished post-start hook.
fn has_started(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if !status.message.contains("[-]poststarthook/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_checks_are_described_without_internal_text() {
        let hook = "[-]poststarthook/rbac/bootstrap-roles failed: reason withheld";
        for (line, expected) in [
            ("[-]informer-sync failed", "starting"),
            (
                "[-]etcd failed: reason withheld",
                "not ready: it cannot reach its store",
            ),
            (
                "[-]kms failed: reason withheld",
                "not ready: its check \"kms\" fails; see the control plane logs",
            ),
        ] {
            let status = kube::core::Status {
                message: format!("[+]ping ok\n{hook}\n{line}\nreadyz check failed"),
                code: 500,
                ..kube::core::Status::default()
            };
            let summary = describe_readyz_error(&kube::Error::Api(Box::new(status)));
            assert_eq!(summary, format!("its API server is {expected}"));
        }
        let summary = describe_readyz_error(&kube::Error::Service("timed out".into()));
        assert_eq!(summary, "its API server does not respond yet (timed out)");
    }

    #[test]
    fn startup_is_unfinished_while_a_post_start_hook_fails() {
        let text = |message: &str| {
            kube::Error::Api(Box::new(kube::core::Status {
                message: message.into(),
                code: 500,
                ..kube::core::Status::default()
            }))
        };
        assert!(has_started(&text("[+]poststarthook/a ok\n[-]etcd failed")));
        assert!(!has_started(&text(
            "[+]etcd ok\n[-]poststarthook/rbac/bootstrap-roles failed"
        )));
    }

    #[tokio::test]
    async fn unresponsive_api_server_is_reported_as_a_retryable_timeout() {
        use hanse_runtime::clock::{SystemClock, testing::ManualClock};
        let now = SystemClock::shared().wall();
        let ca = hanse_runtime::pki::Ca::generate("test", 1, now).unwrap().key_pair();
        let pki = TenantPki {
            admin: ca.clone(),
            ca,
            ..TenantPki::default()
        };
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, clock) = (silent.local_addr().unwrap(), Arc::new(ManualClock::new(now)));
        let client = client("t", address, &pki, None).unwrap();
        let desired = simulated_nodes::DesiredNodes { count: 0, gpus: 0 };
        let target = ApiTarget::new("t", address, &pki, clock.clone(), Default::default()).unwrap();
        let probe = Probe {
            target: Arc::new(target),
            address,
            origin: Origin::Started,
            pki,
            clock: clock.clone(),
            nodes: watch::channel(desired.clone()).1,
            leadership: Leadership::sole(),
        };
        let mut bootstrap = std::pin::pin!(probe.bootstrap(&client, &desired, false));
        assert!(futures::poll!(&mut bootstrap).is_pending());
        clock.advance(BOOTSTRAP_TIMEOUT);
        let error = bootstrap.await.unwrap_err();
        assert!(
            error.retryable() && error.to_string().ends_with("within 30 s"),
            "{error}"
        );
    }
}
