//! Probes a tenant's API server, and opens its readiness gate.
//!
//! A starting kube-apiserver listens before its default roles exist, and denies requests until they do. While the gate
//! is closed, the agent refuses requests, which gateways repeat. Clients would treat a 403 as final.
//!
//! Nothing that the tenant can change keeps the gate closed (docs/design/isolation.md#repair). The probe only reads,
//! as a member of `system:masters`. It makes one attempt to create the bootstrap objects, and goes on if that fails.

use super::{bootstrap, simulated_nodes};
use crate::error::AgentError;
use crate::proxy::api_proxy::ApiTarget;
use crate::replica::leadership::Leadership;
use crate::store::start_blockers;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::fleet::intent::TenantPki;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_crypto::pki::load_certs;
use hanse_k8s::{ApiClient, Limits};
use kube::Client;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;

/// Probe interval while a tenant is not ready.
const STARTUP_PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// The same for an external tenant.
const EXTERNAL_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Probe interval once it is ready. Each probe reads the store, possibly across regions.
const READY_PROBE_INTERVAL: Duration = Duration::from_secs(10);
/// Timeout of one probe. Within `/readyz`, kube-apiserver waits up to two seconds for its store.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout of the attempt to create the bootstrap objects.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time for which a follower waits for the leader's attempt.
const FOLLOWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of characters that are kept of a message or version, which the API server chooses.
const MAX_TEXT_CHARS: usize = 1024;
/// Check of `/readyz` that fails while the API server compares the default roles with the stored ones.
const DEFAULT_ROLES_CHECK: &str = "poststarthook/rbac/bootstrap-roles";
/// The checks of `/readyz`, besides the post-start hooks, that fail during every start.
const STARTUP_CHECKS: [&str; 2] = ["informer-sync", "autoregister-completion"];
/// The checks of `/readyz` that fail until the API server has written default objects, which pass through admission.
const WRITING_CHECKS: [&str; 5] = [
    DEFAULT_ROLES_CHECK,
    "autoregister-completion",
    "poststarthook/priority-and-fairness-config-producer",
    "poststarthook/scheduling/bootstrap-system-priority-classes",
    "poststarthook/start-service-ip-repair-controllers",
];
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
    /// True if `/readyz` passes, or if it only waits for default objects that users can do without.
    pub serving: bool,
    /// True if users are also admitted.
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
    /// A follower writes nothing.
    pub leadership: Leadership,
    /// The tenant's policies and quotas that may reject the writes of a starting API server.
    pub blockers: watch::Receiver<Vec<String>>,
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
    pub async fn run(self, health_tx: watch::Sender<Health>) -> Result<(), AgentError> {
        let client = renewing_client(&self.target, self.address, &self.pki, Some(BOOTSTRAP_TIMEOUT));
        let client = client.inspect_err(|error| health_tx.send_modify(|health| health.message = error_chain(error)))?;

        match Box::pin(self.probe(&client, &health_tx)).await {}
    }

    async fn probe(&self, client: &Client, health_tx: &watch::Sender<Health>) -> Infallible {
        // The API server that a candidate replaces keeps the objects intact.
        let mut needs_bootstrap = self.origin != Origin::Candidate;
        let mut version = None;
        loop {
            let (mut health, has_started) = self.probe_once(client).await;
            if has_started && self.origin == Origin::Adopted {
                // It has served users before, and does so from its caches even without its store.
                self.target.open();
            }

            if health.serving && needs_bootstrap {
                needs_bootstrap = false;
                if !self.has_admin_binding(client).await {
                    // Publish early, so that the other components can start meanwhile.
                    let early = Health {
                        message: "its bootstrap objects are being created".into(),
                        ..health.clone()
                    };
                    publish(health_tx, early);
                }
                self.bootstrap(client).await;
            }

            if health.serving && version.is_none() {
                match self.read_version(client).await {
                    Ok(found) => version = Some(found),
                    Err(reason) => health.message = format!("its API server does not report its version: {reason}"),
                }
            }
            health.version = version.clone().unwrap_or_default();
            health.ready = health.serving && version.is_some();

            let interval = if health.ready {
                self.target.open();
                READY_PROBE_INTERVAL
            } else if self.origin == Origin::External {
                EXTERNAL_PROBE_INTERVAL
            } else {
                STARTUP_PROBE_INTERVAL
            };
            publish(health_tx, health);
            tokio::select! {
                () = self.clock.sleep(interval) => {}
                () = self.target.gate_closed() => {}
            }
        }
    }

    /// Probes once. Returns the health, and true if the API server has finished starting.
    async fn probe_once(&self, client: &Client) -> (Health, bool) {
        let not_serving = |message: String| Health {
            message,
            ..Health::default()
        };
        // A plain TCP connect gives a clearer message than the client's connection error.
        let connected = timeout(&*self.clock, PROBE_TIMEOUT, TcpStream::connect(self.address)).await;
        if !matches!(connected, Ok(Ok(_))) {
            let message = "its API server does not accept connections yet";
            return (not_serving(message.into()), false);
        }

        let serving = Health {
            serving: true,
            ..Health::default()
        };
        let error = match timeout(&*self.clock, PROBE_TIMEOUT, readyz(client)).await {
            Ok(Ok(())) => return (serving, true),
            Ok(Err(error)) => error,
            // It is blocked on its store, which is checked only after the startup hooks.
            Err(elapsed) => return (not_serving(format!("its API server: {elapsed}")), true),
        };

        let blockers = self.blockers.borrow().clone();
        if self.can_serve_despite(client, &error, !blockers.is_empty()).await {
            return (serving, true);
        }

        let mut message = describe_readyz_error(&error);
        if is_starting(&error) && !blockers.is_empty() {
            message = format!("{message}; if this lasts, {}", start_blockers::describe(&blockers));
        }
        (not_serving(message), has_started(&error))
    }

    /// Returns true if `/readyz` failed only because of default objects that an earlier start has created.
    ///
    /// At each start, kube-apiserver reads about 150 roles and bindings one after another. If each read has to reach
    /// another region, that takes minutes, and would be most of the outage of a failover, a move or a wake. The admin
    /// binding proves that the roles exist, because it is created afterwards. If the tenant's admission `may_block`
    /// the API server, its owners must get in to correct that. A candidate is not urgent, and its version may need
    /// other objects, so it waits.
    async fn can_serve_despite(&self, client: &Client, error: &kube::Error, may_block: bool) -> bool {
        let failed = failed_checks(error);
        if self.origin == Origin::Candidate || failed.is_empty() {
            return false;
        }
        if may_block {
            return failed.iter().all(|check| WRITING_CHECKS.contains(check));
        }
        failed == [DEFAULT_ROLES_CHECK] && self.has_admin_binding(client).await
    }

    async fn has_admin_binding(&self, client: &Client) -> bool {
        let found = timeout(&*self.clock, PROBE_TIMEOUT, bootstrap::has_admin_binding(client)).await;
        matches!(found, Ok(true))
    }

    /// Makes one attempt to create the bootstrap objects. After a failure, the module `repair` keeps trying.
    async fn bootstrap(&self, client: &Client) {
        if !self.leadership.is_leader() {
            let deadline = self.clock.mono() + FOLLOWER_TIMEOUT;
            while !self.has_admin_binding(client).await && self.clock.mono() < deadline {
                self.clock.sleep(STARTUP_PROBE_INTERVAL).await;
            }
            return;
        }

        let mut api = ApiClient::new(client.clone(), self.clock.clone());
        api.bounds.timeout = BOOTSTRAP_TIMEOUT;

        let nodes = self.nodes.borrow().clone();
        let repair = Box::pin(bootstrap::repair(&api, &nodes));
        let outcome = timeout(&*self.clock, BOOTSTRAP_TIMEOUT, repair).await;
        if !matches!(outcome, Ok(Ok(()))) {
            let tenant = self.target.tenant();
            tracing::warn!(tenant, ?outcome, "admitting users without all bootstrap objects");
        }
    }

    async fn read_version(&self, client: &Client) -> Result<String, String> {
        match timeout(&*self.clock, PROBE_TIMEOUT, client.apiserver_version()).await {
            Ok(Ok(version)) => Ok(version.git_version),
            Ok(Err(error)) => Err(error_chain(&error)),
            Err(elapsed) => Err(elapsed.to_string()),
        }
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
    let target = Arc::clone(target);
    let mut pki = pki.clone();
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

/// Builds a client for the health endpoints of a program in a pod. Its certificate names only the loopback address.
pub(crate) fn pod_component_client(tenant: &str, address: SocketAddr, pki: &TenantPki) -> Result<Client, AgentError> {
    build_client(tenant, address, Some("127.0.0.1"), pki, None, false)
}

/// Builds a client for the kube-apiserver behind the proxy of a vCluster. Its certificate names only `localhost`.
pub(crate) fn vcluster_api_server_client(
    tenant: &str,
    address: SocketAddr,
    pki: &TenantPki,
) -> Result<Client, AgentError> {
    build_client(tenant, address, Some("localhost"), pki, None, false)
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
    let roots = load_certs(&pki.ca_bundle()).map_err(AgentError::keys(&format!("tenant {tenant}")))?;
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
    let failed = failed_checks(error);
    let cause = match failed.iter().find(|check| !is_startup_check(check)) {
        _ if failed.is_empty() => text.lines().next().unwrap_or("no reason given").to_owned(),
        _ if failed.iter().any(|check| check.starts_with("etcd")) => "it cannot reach its store".to_owned(),
        Some(&"shutdown") => "it is stopping".to_owned(),
        Some(check) => format!("its check {check:?} fails; see the control plane logs"),
        None => return "its API server is starting".to_owned(),
    };
    format!("its API server is not ready: {cause}")
}

/// Returns the names of the checks that an error of `/readyz` lists as failed.
fn failed_checks(error: &kube::Error) -> Vec<&str> {
    let kube::Error::Api(status) = error else {
        return Vec::new();
    };
    let lines = status.message.lines();
    let failed = lines.filter_map(|line| line.strip_prefix("[-]")?.split(' ').next());
    failed.take(MAX_FAILED_CHECKS).collect()
}

fn is_startup_check(check: &str) -> bool {
    check.starts_with("poststarthook/") || STARTUP_CHECKS.contains(&check)
}

/// Returns true if `/readyz` failed only because of checks that fail during every start.
fn is_starting(error: &kube::Error) -> bool {
    let failed = failed_checks(error);
    !failed.is_empty() && failed.into_iter().all(is_startup_check)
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
    async fn bootstrap_ends_even_if_a_webhook_never_responds() {
        use hanse_base::clock::{SystemClock, testing::ManualClock};
        let now = SystemClock::shared().wall();
        let ca = hanse_crypto::pki::Ca::generate("test", 1, now).unwrap().key_pair();
        let pki = TenantPki {
            admin: ca.clone(),
            ca,
            ..TenantPki::default()
        };
        let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = silent.local_addr().unwrap();
        let clock = Arc::new(ManualClock::new(now));
        let client = client("t", address, &pki, None).unwrap();
        let desired = simulated_nodes::DesiredNodes { count: 0, gpus: 0 };
        let target = ApiTarget::new("t", address, &pki, clock.clone(), Default::default()).unwrap();
        let probe = Probe {
            target: Arc::new(target),
            address,
            origin: Origin::Started,
            pki,
            clock: clock.clone(),
            nodes: watch::channel(desired).1,
            leadership: Leadership::sole(),
            blockers: watch::channel(Vec::new()).1,
        };
        let mut bootstrap = std::pin::pin!(probe.bootstrap(&client));
        assert!(futures::poll!(&mut bootstrap).is_pending());
        clock.advance(BOOTSTRAP_TIMEOUT);
        assert!(futures::poll!(&mut bootstrap).is_ready());
    }
}
