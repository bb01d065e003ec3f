//! The HTTPS gateway that every server runs: authentication, authorization, the Kubernetes-style management API, and an
//! impersonating proxy to the API servers of tenant clusters and connected clusters.
//!
//! - `listen`: TLS, HTTP/1.1 and HTTP/2 on one port; connection limits; draining.
//! - `middleware`, `router`: the handler chain for every request, and routing by path.
//! - `seats`, `fair`: flow control between users; `gzip`: response compression.
//! - `throttle`: rate limits for failed logins.
//! - `authn`, `authz`: authentication and authorization; `directory`: cache of teams and roles; `named`: index from
//!   subjects to objects; `insider`: cluster access and identity mapping.
//! - `oidc`: login through identity providers or by password; `passwords`: password hashing and verification.
//! - `audit`: the audit log.
//! - `kinds`, `apiserver`: the registry of kinds and the generic API server; `cleanup`: its interface to the garbage
//!   collector.
//! - `proxy`: requests to other API servers. The upstream request is rebuilt from allowed parts only.
//! - `reference`: generates `docs/api` from the kinds.
//! - `ops`: health, version and metrics; `backup`, `restore`: store backups and tenant restores, for administrators.
//!
//! The gateway keeps only caches and counters between requests, so any server can handle any request.

mod answer;
mod apiserver;
mod audit;
mod authn;
mod authz;
mod backup;
mod body;
mod cleanup;
mod delivery;
mod directory;
mod error;
mod fair;
#[cfg(test)]
mod fuzzing;
mod gzip;
mod insider;
mod kinds;
mod listen;
mod metrics;
mod middleware;
mod named;
mod oidc;
mod ops;
mod parts;
mod passwords;
mod proxy;
mod query;
mod reference;
mod restore;
mod rights;
mod router;
mod seats;
mod throttle;

pub use audit::policy::{AuditLevel, AuditPolicy, AuditResources, AuditRule, AuditStage, AuditTarget};
pub use audit::settings::{AuditRetention, AuditSettings, AuditSink, FileSink, SyslogSink, WebhookSink};
pub use audit::sinks::{AuditSinkFiles, AuditSinks};
pub use authn::{ACCESS_KEY_PREFIX, ENROLMENT_TOKEN_PREFIX, access_key, enrolment_token};
pub use cleanup::served_kinds;
pub use error::GatewayError;
pub use listen::tls_config;
pub use oidc::{Oidc, OidcFiles, OidcIssuer};
pub use parts::{
    BackupScope, BackupStream, Backups, ClusterStatus, GatewayDeps, Limits, MembershipError, PreparedRestore,
    ProgressFn,
};
pub use reference::api_reference;
pub use throttle::{LoginLimits, Rate};

use apiserver::backend::Backend;
use apiserver::burst::EncodeCache;
use audit::recorder::Recorder;
use audit::{retention, sinks};
use authn::Authenticator;
use authn::activity::ActivityTracker;
use authn::revocation::{PermissionChanges, watch_permissions};
use directory::{LookupCache, RbacCache};
use gzip::Gzip;
use hanse_api::ownership::Propagation;
use hanse_api::status::Status;
use hanse_runtime::shutdown::{Phase, Shutdown};
use hanse_runtime::supervisor::TaskKind;
use hanse_state::objects::{ObjectKey, Op};
use metrics::GatewayMetrics;
use named::SubjectIndex;
use parking_lot::Mutex;
use passwords::Passwords;
use seats::FlowController;
use std::fmt;
use std::sync::Arc;
use throttle::LoginThrottle;
use tokio::net::TcpListener;
use tokio::sync::Semaphore;

/// The gateway of one server. Cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    inner: Arc<Inner>,
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gateway(..)")
    }
}

/// State shared by all requests.
pub(crate) struct Inner {
    pub(crate) deps: GatewayDeps,
    pub(crate) backend: Backend,
    pub(crate) authenticator: Authenticator,
    pub(crate) changes: PermissionChanges,
    pub(crate) requests: Arc<Semaphore>,
    /// Flow control for the management API.
    pub(crate) seats: FlowController,
    /// Flow control for proxied requests, which spend most of their time waiting for the upstream server.
    pub(crate) proxied: FlowController,
    pub(crate) streams: Arc<Semaphore>,
    pub(crate) gzip: Gzip,
    pub(crate) metrics: GatewayMetrics,
    pub(crate) recorder: Recorder,
    pub(crate) throttle: Mutex<LoginThrottle>,
    pub(crate) shutdown: Shutdown,
}

impl Gateway {
    /// Creates a gateway and starts its background tasks, which watch keys, users and projects.
    pub fn new(deps: GatewayDeps) -> Self {
        let (changes, generation) = watch_permissions(&deps.objects, &deps.clock, &deps.rng, &deps.supervisor);
        let rbac = RbacCache::new(deps.objects.clone(), generation);
        let activity = ActivityTracker::new(deps.objects.clone());
        let metrics = GatewayMetrics::new(&deps.metrics);
        let backend = Backend {
            objects: deps.objects.clone(),
            clock: deps.clock.clone(),
            rng: deps.rng.clone(),
            sealer: deps.sealer.clone(),
            cluster_status: Arc::clone(&deps.cluster_status),
            ca_sha256: deps.ca_sha256.clone(),
            ca_pem: deps.ca_pem.clone(),
            rbac: rbac.clone(),
            hosts: LookupCache::default(),
            subject_index: SubjectIndex::new(&deps.metrics),
            encode_cache: EncodeCache::default(),
            activity: activity.clone(),
            oidc: deps.oidc.clone(),
            passwords: Passwords::new(deps.limits.logins, metrics.clone()),
        };
        if let Some(oidc) = &deps.oidc {
            oidc::watch_providers(oidc, &backend, &deps.supervisor);
        }
        let stop = deps.supervisor.shutdown_token().phase(Phase::Controllers);
        let subject_index = backend.subject_index.clone();
        let subject_index = subject_index.run(deps.objects.clone(), deps.clock.clone(), stop.clone());
        deps.supervisor
            .spawn(TaskKind::Controller, "subject index", subject_index);
        let key_activity = activity.clone().run(deps.clock.clone(), stop.clone());
        deps.supervisor
            .spawn(TaskKind::Controller, "access key activity", key_activity);
        let (max_requests, clock) = (deps.limits.requests, &deps.clock);
        let (seats, proxied) = (
            FlowController::new(max_requests, clock.clone()),
            FlowController::new(max_requests, clock.clone()),
        );
        let adjust_limit = seats.clone().adjust_limit(stop);
        deps.supervisor
            .spawn(TaskKind::Controller, "flow control", adjust_limit);
        let inner = Inner {
            seats,
            proxied,
            authenticator: Authenticator::new(
                deps.objects.clone(),
                (deps.clock.clone(), deps.sealer.clone()),
                (rbac, activity),
                deps.oidc.clone(),
            ),
            changes,
            requests: Arc::new(Semaphore::new(deps.limits.requests)),
            streams: Arc::new(Semaphore::new(deps.limits.streams)),
            gzip: Gzip::default(),
            metrics,
            shutdown: deps.supervisor.shutdown_token(),
            recorder: start_audit(&deps),
            throttle: Mutex::new(LoginThrottle::new(deps.limits.logins)),
            backend,
            deps,
        };
        Self { inner: Arc::new(inner) }
    }

    /// Serves `listener` until shutdown begins, then lets in-flight requests finish. Build `tls` with [`tls_config`].
    ///
    /// # Errors
    ///
    /// Returns an error if accepting connections fails persistently.
    pub async fn serve(&self, listener: TcpListener, tls: Arc<rustls::ServerConfig>) -> Result<(), GatewayError> {
        listen::serve(Arc::clone(&self.inner), listener, tls).await
    }

    /// Admits the deletion of a stored object by the system itself, and returns the operations for the caller to commit.
    ///
    /// The first operation deletes the object, or marks it if it has finalizers. There are none if nothing is left to
    /// commit. If `revision` is set, the object must still have that revision.
    ///
    /// # Errors
    ///
    /// Returns an error if the object does not exist, has another revision, or may not be deleted.
    pub async fn prepare_delete(
        &self,
        key: &ObjectKey,
        revision: Option<i64>,
        policy: Propagation,
    ) -> Result<Vec<Op>, Box<Status>> {
        cleanup::prepare_delete(&self.inner.backend, key, revision, policy).await
    }
}

/// Starts the audit log writer, the retention task and the sinks.
fn start_audit(deps: &GatewayDeps) -> Recorder {
    let GatewayDeps {
        objects,
        clock,
        rng,
        metrics,
        supervisor,
        limits,
        audit_sinks,
        ..
    } = deps;
    let (recorder, writer) = Recorder::new(objects.clone(), clock.clone(), metrics);
    let shutdown = supervisor.shutdown_token();
    // This phase begins after requests have finished and before the store shuts down.
    let stop = shutdown.phase(Phase::Controllers);
    supervisor.spawn(TaskKind::Controller, "audit", writer.run(stop.clone()));
    let sink_names = audit_sinks.names();
    let retention_task = retention::run(objects.clone(), clock.clone(), limits.audit.clone(), sink_names, stop);
    supervisor.spawn(TaskKind::Controller, "audit retention", retention_task);
    sinks::start(audit_sinks, objects, (clock, rng), metrics, supervisor, &shutdown);
    recorder
}

impl Inner {
    /// Records the start of an authorized request in the audit log, unless the audit policy omits it.
    pub(crate) async fn audit_request_start(&self, audit_context: &audit::AuditContext) -> Result<(), Box<Status>> {
        match audit_context.request_received_event(&self.deps.audit_policy, self.deps.clock.wall()) {
            Some(event) => self.recorder.record(event).await,
            None => Ok(()),
        }
    }

    /// Returns true if the server is shutting down.
    pub(crate) fn is_draining(&self) -> bool {
        self.shutdown.is_cancelled()
    }

    /// Completes when long-running requests must end.
    pub(crate) async fn drain(&self) {
        self.shutdown.phase(Phase::Drain).cancelled().await;
    }
}
