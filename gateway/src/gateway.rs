//! The gateway of one server: wires its parts together and starts their background tasks.

use crate::deps::{GatewayDeps, SnapshotReader};
use crate::error::GatewayError;
use crate::flow_control::FlowController;
use crate::gzip::Gzip;
use crate::limits::{Limiter, Shares};
use crate::listener;
use crate::metrics::GatewayMetrics;
use crate::middleware::ClientAddress;
use crate::router::router;
use crate::sleep::SleepTracker;
use crate::state::GatewayState;
use crate::top::{self, LoadTracker};
use crate::web_ui::WebUi;
use hanse_api::fleet::SurvivalLevel;
use hanse_api::kinds::ACCESS_KEYS;
use hanse_api::ownership::Propagation;
use hanse_api::status::{ApiResult, Reason};
use hanse_apiserver::backend::Backend;
use hanse_apiserver::server::Caches;
use hanse_audit::proxied::ProxyRecorder;
use hanse_audit::recorder::Recorder;
use hanse_audit::{retention, sinks};
use hanse_auth::authn::Authenticator;
use hanse_auth::authn::activity::ActivityTracker;
use hanse_auth::authn::id_token::IdTokenVerifier;
use hanse_auth::authn::service_account::ServiceAccountVerifier;
use hanse_auth::authz::{Authorizer, is_admin};
use hanse_auth::delegations::Delegations;
use hanse_auth::freshness::Freshness;
use hanse_auth::metrics::LoginMetrics;
use hanse_auth::passwords::Passwords;
use hanse_auth::permission_changes::watch_permissions;
use hanse_auth::rbac_cache::{LookupCache, RbacCache};
use hanse_auth::subject_index::SubjectIndex;
use hanse_auth::throttle::LoginThrottle;
use hanse_base::opaque::Opaque;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::TaskKind;
use hanse_k8s::TunnelClusterApi;
use hanse_oidc::config::watch_providers;
use hanse_oidc::revalidation::revalidate_identities;
use hanse_resources::cleanup;
use hanse_resources::context::{Context, Inspector, LatestSamples, PublicNames};
use hanse_resources::kinds::{SERVED_KINDS, count_by_survival};
use hanse_resources::template_metrics::TemplateMetrics;
use hanse_shares::Meter;
use hanse_state::objects::{ObjectKey, Op, Stored, StoredObject};
use hanse_telemetry::metrics::register_callback;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};
use tokio::net::TcpListener;

/// The gateway of one server. Cheap to clone.
#[derive(Clone)]
pub struct Gateway {
    pub(crate) state: Opaque<Arc<GatewayState>>,
}

impl fmt::Debug for Gateway {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Gateway(..)")
    }
}

impl Gateway {
    /// Creates a gateway and starts its background tasks, which watch keys, users and projects.
    pub fn new(deps: GatewayDeps) -> Self {
        let login_metrics = LoginMetrics::new(&deps.metrics);
        let context = start_context(&deps, login_metrics.clone());

        let management_flow = FlowController::new(deps.limits.requests, deps.clock.clone());
        let shutdown = deps.supervisor.shutdown_token();
        let adjust_limit = management_flow.clone().adjust_limit(shutdown.phase(Phase::Controllers));
        deps.supervisor
            .spawn(TaskKind::Controller, "flow control", adjust_limit);

        let recorder = start_audit(&deps);
        let limiter = Arc::new(Limiter::new(&deps, Arc::clone(&context.authorizer)));
        let abort_stalled = Arc::clone(&limiter).abort_stalled_responses(shutdown.phase(Phase::Controllers));
        deps.supervisor
            .spawn(TaskKind::Controller, "stalled responses", abort_stalled);

        let state = GatewayState {
            service_accounts: ServiceAccountVerifier::new(context.backend.clone(), context.authorizer.rbac().clone()),
            sleep: SleepTracker::start(&deps, context.authenticator.delegations().clone()),
            load: start_load_tracker(&deps),
            limiter,
            project_quotas: Arc::new(hanse_quota::InstanceQuotas::new(
                Arc::clone(&deps.tenants),
                deps.clock.clone(),
                &deps.metrics,
            )),
            context,
            tenant_names: OnceLock::new(),
            snapshot_reader: OnceLock::new(),
            hosts: LookupCache::default(),
            regional_recorders: Mutex::default(),
            shares: Shares::new(&deps),
            management_flow,
            proxy_flow: FlowController::new(deps.limits.requests, deps.clock.clone()),
            gzip: Gzip::default(),
            web_ui: WebUi::new(deps.web_files),
            metrics: GatewayMetrics::new(&deps.metrics),
            login_metrics,
            proxy_recorder: start_proxy_audit(&deps, recorder.clone()),
            recorder,
            throttle: Mutex::new(LoginThrottle::new(deps.limits.logins)),
            cookie_throttle: Mutex::new(LoginThrottle::new(deps.limits.logins)),
            shutdown,
            deps,
        };

        let state = Arc::new(state);
        export_load(&state);
        Self {
            state: Opaque::new(state),
        }
    }

    /// Serves `listener` until shutdown begins, then lets in-flight requests finish. Build `tls` with
    /// [`crate::tls_config`].
    ///
    /// # Errors
    ///
    /// Returns an error if accepting connections fails persistently.
    pub async fn serve(&self, listener: TcpListener, tls: Arc<rustls::ServerConfig>) -> Result<(), GatewayError> {
        listener::serve(Arc::clone(&self.state), listener, tls).await
    }

    /// Returns a service for the requests of `client`, without a listener. It applies no limit on connections.
    pub fn service(&self, client: IpAddr) -> axum::Router {
        router(&self.state).layer(axum::Extension(ClientAddress(client)))
    }

    /// Starts to serve service account issuers and host names. `find_name` returns the namespace and name of the tenant
    /// cluster with a UID. It must be cheap, because anonymous clients choose the UID.
    pub fn serve_issuers(&self, find_name: impl Fn(&str) -> Option<(String, String)> + Send + Sync + 'static) {
        self.state.tenant_names.get_or_init(|| Box::new(find_name));
    }

    /// Serves the restores of namespaces, for as long as the caller keeps `reader`.
    pub fn serve_namespace_restores(&self, reader: &Arc<dyn SnapshotReader>) {
        self.state.snapshot_reader.get_or_init(|| Arc::downgrade(reader));
    }

    /// Sets the function that returns the slots which are used on each connected cluster. They decide whether a tenant
    /// cluster could fail over.
    pub fn set_host_loads(&self, read: impl Fn() -> BTreeMap<String, usize> + Send + Sync + 'static) {
        self.state.context.host_loads.get_or_init(|| Box::new(read));
    }

    /// Returns the number of tenant clusters by what they survive. It reads all of them.
    ///
    /// # Errors
    ///
    /// Returns an error if the store fails.
    pub async fn count_by_survival(&self) -> ApiResult<BTreeMap<SurvivalLevel, i64>> {
        count_by_survival(&self.state.context).await
    }

    /// Returns the authorizer, for controllers that act with a user's permissions.
    pub fn authorizer(&self) -> Arc<Authorizer> {
        Arc::clone(&self.state.context.authorizer)
    }

    /// Returns the tracker of the replica's age, through which other servers end the region's autonomy.
    pub fn freshness(&self) -> Freshness {
        self.state.context.authenticator.freshness().clone()
    }

    /// Returns the inspector that admission uses, for controllers that must not lose anything.
    pub fn inspector(&self) -> Inspector {
        self.state.context.inspector.clone()
    }

    /// Returns the tracker of the load on tenant clusters, which also counts store calls and answers other servers.
    pub fn load_tracker(&self) -> &Arc<LoadTracker> {
        &self.state.load
    }

    /// Returns the samples that the GPU report shows, for the task that fetches them.
    pub fn gpu_samples(&self) -> LatestSamples {
        self.state.context.gpu_samples.clone()
    }

    /// Returns true if a stored access key would authenticate an administrator now.
    ///
    /// # Errors
    ///
    /// Returns an error if the store fails.
    pub async fn is_admin_key(&self, key: &StoredObject) -> ApiResult<bool> {
        let Ok(key) = Stored::decode(&ACCESS_KEYS, key.clone()) else {
            return Ok(false);
        };
        match self.state.context.authenticator.validate_key(&key).await {
            Ok(valid) => Ok(is_admin(&valid.principal)),
            Err(error) if error.reason == Reason::Unauthorized => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Admits the deletion of a stored object by the system itself, and returns the operations for the caller to
    /// commit.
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
    ) -> ApiResult<Vec<Op>> {
        cleanup::prepare_delete(&self.state.context, key, revision, policy).await
    }
}

/// Builds the dependencies of the management API, and starts the tasks that keep their caches up to date.
fn start_context(deps: &GatewayDeps, login_metrics: LoginMetrics) -> Context {
    let GatewayDeps {
        objects,
        clock,
        rng,
        supervisor,
        ..
    } = deps;
    let backend = Backend {
        objects: objects.clone(),
        served_kinds: &SERVED_KINDS,
        clock: clock.clone(),
        rng: rng.clone(),
        sealer: deps.sealer.clone(),
    };

    let (changes, generation, affected_tenants) = watch_permissions(objects, clock, rng, supervisor);
    let rbac = RbacCache::new(objects.clone(), generation);
    if let Some(oidc) = &deps.oidc {
        watch_providers(oidc, &backend, supervisor);
        revalidate_identities(oidc, &backend, &deps.server, &login_metrics, supervisor);
    }

    let stop = supervisor.shutdown_token().phase(Phase::Controllers);
    let subject_index = SubjectIndex::new(&deps.metrics);
    let index_task = subject_index.clone().run(objects.clone(), clock.clone(), stop.clone());
    supervisor.spawn(TaskKind::Controller, "subject index", index_task);

    let freshness = Freshness::new(clock.clone(), deps.limits.staleness, &deps.metrics);
    let freshness = freshness.with_file(deps.confirmation_file.clone());
    let freshness_task = freshness.clone().run(objects.clone(), stop.clone());
    supervisor.spawn(TaskKind::Controller, "replica freshness", freshness_task);

    let region = deps.region.clone();
    let autonomy_task = freshness.clone().follow_region(objects.clone(), region, stop.clone());
    supervisor.spawn(TaskKind::Controller, "regional autonomy", autonomy_task);

    let activity = ActivityTracker::new(objects.clone());
    let activity_task = activity.clone().run(clock.clone(), stop.clone());
    supervisor.spawn(TaskKind::Controller, "access key activity", activity_task);

    let id_tokens = deps.oidc.clone().map(|oidc| oidc as Arc<dyn IdTokenVerifier>);
    let delegations = Delegations::new(objects.clone(), deps.registries.clone());
    let authenticator = Authenticator::new(
        &backend,
        rbac.clone(),
        activity.clone(),
        freshness,
        delegations,
        id_tokens,
    )
    .with_max_key_lifetime(deps.limits.key_lifetime);
    let authorizer = Arc::new(Authorizer::new(
        &backend,
        authenticator.clone(),
        rbac,
        subject_index.clone(),
        changes,
        &deps.metrics,
    ));
    let cut_offs = Arc::clone(&authorizer).store_cut_offs(affected_tenants, stop);
    let cut_off_task = futures::FutureExt::map(cut_offs, Ok);
    supervisor.spawn(TaskKind::Controller, "credential cut-offs", cut_off_task);

    Context {
        caches: Arc::new(Caches::new(backend.served_kinds)),
        backend,
        authorizer,
        authenticator: Arc::new(authenticator),
        activity,
        passwords: Arc::new(Passwords::new(deps.limits.logins, login_metrics, subject_index)),
        inspector: inspector(deps),
        gpu_samples: LatestSamples::default(),
        oidc: deps.oidc.clone(),
        admission_warnings: Arc::default(),
        templates: TemplateMetrics::new(&deps.metrics),
        cluster_status: Arc::clone(&deps.cluster_status),
        host_loads: Arc::default(),
        ca_sha256: deps.ca_sha256.as_str().into(),
        outbound: deps.outbound.clone(),
        public_names: public_names(deps),
        ca_pem: deps.ca.cert_pem().into(),
    }
}

/// Returns the names for which clients get the public certificate. A wildcard in it does not apply to host names.
fn public_names(deps: &GatewayDeps) -> PublicNames {
    let is_covered = Arc::clone(&deps.public_names);
    let domain = deps.tenant_domain.clone();
    Arc::new(move |name: &str| {
        let is_host_name = domain.as_ref().is_some_and(|domain| domain.tenant(name).is_some());
        is_covered(name) && !is_host_name
    })
}

fn inspector(deps: &GatewayDeps) -> Inspector {
    let clusters = TunnelClusterApi {
        hub: Arc::clone(&deps.hub),
        signer: Arc::clone(&deps.signer),
        clock: deps.clock.clone(),
        rng: deps.rng.clone(),
    };
    Inspector {
        objects: deps.objects.clone(),
        tenants: Arc::clone(&deps.tenants),
        clusters: Some(Arc::new(clusters)),
        clock: deps.clock.clone(),
    }
}

fn start_load_tracker(deps: &GatewayDeps) -> Arc<LoadTracker> {
    let tracker = Arc::new(LoadTracker::new(deps.clock.clone(), &deps.metrics));
    let stop = deps.supervisor.shutdown_token().phase(Phase::Controllers);
    let task = Arc::clone(&tracker).run(stop);
    deps.supervisor.spawn(TaskKind::Controller, "tenant load", task);
    tracker
}

/// Exports the load on the busiest tenant clusters, once their names can be looked up.
fn export_load(state: &Arc<GatewayState>) {
    // The state owns the registry.
    let weak = Arc::downgrade(state);
    register_callback(&state.deps.metrics, "tenant_load", move || {
        let Some(state) = weak.upgrade() else {
            return Vec::new();
        };
        let Some(find_name) = state.tenant_names.get() else {
            return Vec::new();
        };
        top::metrics::families(&state.load, find_name)
    });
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
    let meter = Meter::registered("audit-events", metrics);
    let retention_task = retention::run(
        objects.clone(),
        clock.clone(),
        limits.audit.clone(),
        sink_names,
        meter,
        stop,
    );
    supervisor.spawn(TaskKind::Controller, "audit retention", retention_task);

    sinks::start(audit_sinks, objects, clock, rng, metrics, supervisor, &shutdown);
    recorder
}

/// Starts the task that stores the audit events of proxied requests.
fn start_proxy_audit(deps: &GatewayDeps, recorder: Recorder) -> ProxyRecorder {
    let proxy_recorder = ProxyRecorder::new(deps.audit_policy.clone(), deps.clock.clone(), &deps.metrics);
    let stop = deps.supervisor.shutdown_token().phase(Phase::Controllers);
    let task = proxy_recorder.clone().run(recorder, stop);
    deps.supervisor.spawn(TaskKind::Controller, "proxy audit", task);
    proxy_recorder
}
