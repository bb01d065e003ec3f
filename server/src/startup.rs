//! Starts a server's components in order, runs them until a signal or a failure, and shuts them down in order.

use crate::admin_etcd;
use crate::agent_budget::AgentBudgets;
use crate::agent_sync::RegistrySync;
use crate::api_server::LocalApiServer;
use crate::backup::LiveBackups;
use crate::certificates;
use crate::compaction;
use crate::config::ServerConfig;
use crate::diagnostics::health;
use crate::drill::Drills;
use crate::error::ServerError;
use crate::files;
use crate::founding;
use crate::join::JoinHandler;
use crate::key_rotation::KeyRotation;
use crate::leader_placement;
use crate::membership;
use crate::node_relay;
use crate::peer_relay;
use crate::readiness::await_agents;
use crate::recovery::{self, RejoinRecord, server_config};
use crate::restore_staging::RestoreStaging;
use crate::scheduled_backups::ScheduledBackups;
use crate::secrets::{Secrets, agent_authority, fingerprint, read_secrets, tls_pem, tunnel_credentials};
use crate::shared_settings;
use crate::signals;
use crate::status::{self, LiveStatus};
use crate::storage::{self, DIRECTORY_SETTING, ServerStorage};
use crate::systemd;
use crate::tunnel_handlers::TunnelHandlers;
use hanse_api::kinds::WEBHOOKS;
use hanse_api::resources::ServerSpec;
use hanse_consensus::{Node, NodeConfig, NodeDeps, Rejoin, Settings, flow_control};
use hanse_controller::Manager;
use hanse_etcd::ListenerTls;
use hanse_gateway::{
    AuditSinkFiles, AuditSinks, Gateway, GatewayDeps, Limits, LoginLimits, Oidc, OidcFiles, Rate, WebFiles,
};
use hanse_k8s::TunnelClusterApi;
use hanse_nodes::credentials::Issuer;
use hanse_nodes::{Nodes, NodesDeps};
use hanse_notifications::{Dispatcher, QuotaAlerts, Unseal, with_outbox};
use hanse_providers::Tofu;
use hanse_regions::audit::server_author;
use hanse_regions::bootstrap::{AdminSeed, ClusterSeed, Seed, TokenSeed, bootstrap};
use hanse_regions::{Regions, RegionsDeps};
use hanse_runtime::clock::{SharedClock, SystemClock};
use hanse_runtime::cpu_isolation::CpuIsolation;
use hanse_runtime::http_client::Guard;
use hanse_runtime::metrics::{self, Registry};
use hanse_runtime::pki::{cert_expiry, cert_key_sha256, load_certs, load_key};
use hanse_runtime::rng::{SharedRng, SystemRng};
use hanse_runtime::seal::Sealer;
use hanse_runtime::shutdown::Shutdown;
use hanse_runtime::supervisor::{Supervisor, TaskKind, error_chain};
use hanse_runtime::telemetry;
use hanse_state::engine::{LogWriter, RocksEngine, RocksOptions, SharedEngine, WriterOptions};
use hanse_state::objects::Objects;
use hanse_tunnel::assertion::Signer;
use hanse_tunnel::hub::{Hub, HubConfig, PeerRelay, TunnelDeps};
use hanse_tunnel::identity::Credentials;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;

/// Time that a server waits for its peers at startup before it fails. Regions rarely start at the same time.
const CLUSTER_START_TIMEOUT: Duration = Duration::from_secs(600);
/// Timeout for each shutdown phase.
const SHUTDOWN_PHASE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay between attempts to create the initial objects.
const BOOTSTRAP_RETRY: Duration = Duration::from_millis(500);
/// User name of the initial administrator.
const ADMIN_USER: &str = "admin";

/// Process-wide services that all components share.
struct ProcessContext {
    clock: SharedClock,
    rng: SharedRng,
    supervisor: Supervisor,
    metrics: Registry,
    /// Lower-priority threads for CPU-heavy clients and tenants.
    cpu_isolation: CpuIsolation,
    web_files: WebFiles,
    outbound: Guard,
}

/// Runs the server configured at `path` until SIGTERM, SIGINT or a failure. A second signal ends the shutdown delay.
/// The gateway serves `web_files` as the web UI.
///
/// # Errors
///
/// Returns an error if the server cannot start, or if a critical task fails.
pub async fn run(path: &Path, web_files: WebFiles) -> Result<(), ServerError> {
    let file_config: ServerConfig = hanse_runtime::config::load(path)?;
    telemetry::init(file_config.log_format);
    let clock = SystemClock::shared();
    hanse_runtime::traces::init("hanse-server", &file_config.name, Arc::clone(&clock))
        .map_err(|error| ServerError::component("tracing", error))?;
    let context = ProcessContext {
        cpu_isolation: CpuIsolation::start(Arc::clone(&clock))
            .map_err(|error| ServerError::component("threads", error))?,
        outbound: Guard::new(file_config.outbound.clone(), Arc::clone(&clock)),
        clock,
        rng: SystemRng::shared(),
        supervisor: Supervisor::new(Shutdown::new()),
        metrics: Registry::new(),
        web_files,
    };
    let _lock = files::lock_data_dir(&file_config.data_dir)?;
    files::check_free_space(&file_config.data_dir)?;
    files::check_recovery_complete(&file_config.data_dir)?;
    let mut config = server_config::effective_config(file_config.clone())?;
    founding::check_can_start(&config)?;
    let secrets = read_secrets(&config, &context.clock)?;
    let (gateway_listener, node, engine) = match bind_and_start(&config, &context, &secrets).await {
        Err(error) if recovery::is_data_loss(&error) => {
            let Some(record) = recover_from_data_loss(&config, &context, &secrets, error).await? else {
                return Ok(());
            };
            config = server_config::with_rejoin_record(file_config, &record);
            bind_and_start(&config, &context, &secrets).await?
        }
        started => started?,
    };
    let outcome = serve(&config, &context, secrets, (&node, engine), gateway_listener).await;
    // The consensus layer transfers leadership in its own shutdown phase.
    context.supervisor.shut_down(SHUTDOWN_PHASE_TIMEOUT).await;
    hanse_runtime::traces::shut_down().await;
    tracing::info!("stopped");
    outcome?;
    context
        .supervisor
        .failure()
        .map_or(Ok(()), |failure| Err(ServerError::Task(failure)))
}

/// Binds the listeners and starts consensus.
async fn bind_and_start(
    config: &ServerConfig,
    context: &ProcessContext,
    secrets: &Secrets,
) -> Result<(TcpListener, Node, SharedEngine), ServerError> {
    let gateway_listener = bind(config.gateway.listen, "the HTTPS gateway", "gateway.listen").await?;
    let raft_listener = bind(config.raft.listen, "Raft", "raft.listen").await?;
    let (node, engine) = start_node(config, context, secrets, raft_listener).await?;
    Ok((gateway_listener, node, engine))
}

/// Recovers from data loss by rejoining under a new ID. Returns `None` if the server is shutting down.
async fn recover_from_data_loss(
    config: &ServerConfig,
    context: &ProcessContext,
    secrets: &Secrets,
    loss: ServerError,
) -> Result<Option<RejoinRecord>, ServerError> {
    let own = config.own_member().map(|member| member.raft.clone());
    // The configuration does not name the servers that joined later.
    let mut members = config.initial_members();
    members.extend(secrets.member_keys.known_members().unwrap_or_default());
    let mut local = server_config::local_member(config);
    local.others = members.values().filter(|member| member.name != config.name).count();
    let request = Rejoin {
        old: config.id,
        name: config.name.clone(),
        address: own.unwrap_or_default(),
        members,
        tls: tls_pem(secrets),
        settings: settings(config, secrets),
    };
    let stop = context.supervisor.shutdown_token();
    recovery::recover(&local, &request, &context.clock, &stop, loss).await
}

async fn bind(address: SocketAddr, description: &'static str, key: &'static str) -> Result<TcpListener, ServerError> {
    TcpListener::bind(address).await.map_err(|source| ServerError::Listen {
        address,
        description,
        key,
        source,
    })
}

async fn start_node(
    config: &ServerConfig,
    context: &ProcessContext,
    secrets: &Secrets,
    listener: TcpListener,
) -> Result<(Node, SharedEngine), ServerError> {
    let map_error = |error| ServerError::component("the store", error);
    let engine = RocksEngine::open(&files::store_dir(&config.data_dir), &RocksOptions::default()).map_err(map_error)?;
    let engine: SharedEngine = Arc::new(engine);
    let writer = LogWriter::start(Arc::clone(&engine), WriterOptions::default()).map_err(map_error)?;
    let node_config = NodeConfig {
        id: config.id,
        name: config.name.clone(),
        listen: config.raft.listen.to_string(),
        addresses: BTreeMap::new(),
        data_dir: config.data_dir.join("raft"),
        tls: tls_pem(secrets),
        members: config.initial_members(),
        settings: settings(config, secrets),
        version: hanse_runtime::version().to_owned(),
    };
    let deps = NodeDeps {
        writer,
        supervisor: context.supervisor.clone(),
        clock: Arc::clone(&context.clock),
        rng: Arc::clone(&context.rng),
        listener: Some(listener),
    };
    let node = Node::start(node_config, deps)
        .await
        .map_err(|error| ServerError::component("consensus", error))?;
    let sync = secrets
        .member_keys
        .clone()
        .run(node.clone(), Arc::clone(&context.clock));
    spawn_until_shutdown(context, "member keys", sync);
    let disk = files::DataDisk(config.data_dir.clone());
    node.watch_disk(disk, files::LOW_FREE_SPACE, &context.supervisor);
    Ok((node, engine))
}

/// Runs `task` until the server shuts down.
fn spawn_until_shutdown(context: &ProcessContext, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
    let stop = context.supervisor.shutdown_token().phase(TaskKind::BestEffort.phase());
    context.supervisor.spawn(TaskKind::BestEffort, name, async move {
        stop.run_until_cancelled(task).await;
        Ok(())
    });
}

fn tunnel_error(error: hanse_tunnel::TunnelError) -> ServerError {
    ServerError::component("the tunnel", error)
}

/// Reports this server's agents and shared settings to its peers, and exports the expiry of certificates.
/// Returns the service that rotates keys, which depends on these reports.
fn report_status(
    config: &ServerConfig,
    context: &ProcessContext,
    secrets: &Secrets,
    (node, hub): (&Node, &Arc<Hub>),
    storage: &ServerStorage,
) -> Result<Arc<KeyRotation>, ServerError> {
    let rotation = Arc::new(KeyRotation::new(
        &config.tls,
        secrets,
        node,
        &context.clock,
        &context.rng,
    ));
    spawn_until_shutdown(context, "key rotation", Arc::clone(&rotation).run());
    let mut digests = shared_settings::digests(&shared_settings::extract(config)?);
    digests.extend(storage.directory_id.clone().map(|id| (DIRECTORY_SETTING.into(), id)));
    let (health, sampler) = health::sampler(config, context.metrics.clone(), Arc::clone(&context.clock));
    spawn_until_shutdown(context, "health sampler", sampler);
    status::report_extra(
        node,
        Arc::clone(hub) as _,
        digests,
        health,
        Arc::clone(&context.clock),
        rotation.reporter(Arc::clone(hub)),
    );
    let check = status::watch_settings(node.clone(), context.metrics.clone(), Arc::clone(&context.clock));
    spawn_until_shutdown(context, "settings check", check);
    let ca_expires = load_certs(&secrets.ca_pem).and_then(|mut certs| cert_expiry(&certs.swap_remove(0)));
    let ca_expires = ca_expires.map_err(|error| ServerError::component("loading the CA", error))?;
    certificates::export_expiry(
        &context.metrics,
        ca_expires,
        config.name.clone(),
        secrets,
        Arc::clone(hub),
    );
    Ok(rotation)
}

fn settings(config: &ServerConfig, secrets: &Secrets) -> Settings {
    let mut limits = flow_control::Limits::default();
    if config.raft.throttled_tenants_min_kib_per_second > 0 {
        limits.min_throttled_rate = u64::from(config.raft.throttled_tenants_min_kib_per_second) << 10;
    }
    Settings {
        flow_control: limits,
        peer_keys: Some(secrets.member_keys.peer_keys()),
        renewing: Some(secrets.certificate.clone()),
        heartbeat: Duration::from_millis(config.raft.heartbeat_ms),
        election_min: Duration::from_millis(config.raft.election_ms),
        election_max: Duration::from_millis(config.raft.election_ms.saturating_mul(2)),
        snapshot_rate: u64::from(config.raft.snapshot_mib_per_second) << 20,
        ..Settings::default()
    }
}

async fn serve(
    config: &ServerConfig,
    context: &ProcessContext,
    secrets: Secrets,
    (node, engine): (&Node, SharedEngine),
    gateway_listener: TcpListener,
) -> Result<(), ServerError> {
    let (credentials, signer) = credentials_and_signer(&secrets)?;
    let store = crate::sealed_objects::open(node, &secrets.sealer, &context.clock, &context.rng, &context.supervisor);
    let objects = Objects::new(store).with_author(server_author(&config.name, &context.clock, &context.rng));
    open_admin_etcd(config, context, &secrets, (node, &objects)).await?;
    let (backups, storage) = start_backups(config, context, &secrets, (node, engine)).await?;
    let handlers = tunnel_handlers(config, context, &secrets, (node, &objects))?;
    let hub = start_hub(config, context, credentials, Arc::clone(&handlers))?;
    spawn_registry_sync(config, context, (node, &objects), &hub);
    let gateway = Gateway::new(GatewayDeps {
        server: config.name.clone(),
        region: config.region.clone(),
        objects: objects.clone(),
        tenants: node.tenants(),
        hub: Arc::clone(&hub) as _,
        signer: Arc::clone(&signer),
        clock: Arc::clone(&context.clock),
        rng: Arc::clone(&context.rng),
        sealer: secrets.sealer.clone(),
        cluster_status: live_status(context, (node, &objects), &hub),
        backups: Arc::clone(&backups) as _,
        metrics: context.metrics.clone(),
        supervisor: context.supervisor.clone(),
        cpu_isolation: context.cpu_isolation.clone(),
        ca_sha256: fingerprint(&secrets.ca_pem)?,
        ca_pem: secrets.ca_pem.clone(),
        keyring: Some(report_status(config, context, &secrets, (node, &hub), &storage)?),
        agent_values: config.gateway.agent_values.clone(),
        outbound: context.outbound.clone(),
        public_names: secrets.public_names(),
        trusted_proxies: config.gateway.trusted_proxies.clone(),
        oidc: Some(identity_providers(config, context, &secrets.sealer)?),
        audit_policy: config.audit.policy(),
        audit_sinks: audit_sinks(config, context)?,
        web_files: context.web_files,
        limits: limits(config),
    });
    listen(context, &gateway, gateway_listener, &secrets)?;
    let clusters = cluster_api(context, &hub, &signer);
    let argocd = crate::argocd::controller(config, &secrets, &gateway, Arc::clone(&clusters));
    let mut manager = register_services(
        context,
        &gateway,
        argocd,
        crate::snapshots::files(&backups, &storage, &gateway),
    );
    let deps = RegionsDeps {
        server: config.name.clone(),
        objects: objects.clone(),
        tenants: node.tenants(),
        hub: Arc::clone(&hub) as _,
        nodes: register_nodes(&mut manager, config, context, &secrets, (&objects, &gateway), clusters)?,
        inspector: gateway.inspector(),
        api_server: Arc::new(LocalApiServer(gateway.clone())),
        sealer: secrets.sealer,
        clock: Arc::clone(&context.clock),
        rng: Arc::clone(&context.rng),
        supervisor: context.supervisor.clone(),
        step_objects: with_outbox(&objects, &context.clock, &context.rng),
        metrics: context.metrics.clone(),
    };
    let regions = Regions::start(deps, manager);
    spawn_drills(config, context, (node, &objects), (hub, signer), &regions);
    install(&handlers, regions, gateway);
    crate::metrics::start(config, node, &context.metrics, &context.clock, &context.supervisor).await?;
    spawn_bootstrap(config, context, (node, &objects), &secrets.cert_pem);
    wait_for_shutdown(config, context).await
}

fn tunnel_handlers(
    config: &ServerConfig,
    context: &ProcessContext,
    secrets: &Secrets,
    (node, objects): (&Node, &Objects),
) -> Result<Arc<TunnelHandlers>, ServerError> {
    let regions = Arc::new(OnceLock::new());
    Ok(Arc::new(TunnelHandlers {
        etcd: instrumented_etcd(config, context, (node, objects), Arc::clone(&regions)),
        tenants: node.tenants(),
        objects: objects.clone(),
        authority: agent_authority(config, secrets),
        clock: Arc::clone(&context.clock),
        regions,
        gateway: OnceLock::new(),
        join_handler: new_join_handler(config, context, (node, objects), secrets)?,
        budgets: AgentBudgets::default(),
    }))
}

/// Returns the server's tunnel credentials, and the signer of its assertions.
fn credentials_and_signer(secrets: &Secrets) -> Result<(Credentials, Arc<Signer>), ServerError> {
    let credentials = tunnel_credentials(secrets).map_err(tunnel_error)?;
    let signer = Signer::new(&credentials).map_err(tunnel_error)?;
    Ok((credentials, Arc::new(signer)))
}

async fn wait_for_shutdown(config: &ServerConfig, context: &ProcessContext) -> Result<(), ServerError> {
    let delay = Duration::from_secs(config.gateway.shutdown_delay_seconds);
    signals::wait_for_delayed_shutdown(&context.supervisor.shutdown_token(), &*context.clock, delay).await
}

fn cluster_api(context: &ProcessContext, hub: &Arc<Hub>, signer: &Arc<Signer>) -> Arc<TunnelClusterApi> {
    Arc::new(TunnelClusterApi {
        hub: Arc::clone(hub) as _,
        signer: Arc::clone(signer),
        clock: Arc::clone(&context.clock),
        rng: Arc::clone(&context.rng),
    })
}

/// Registers the controllers of node pools, and exports their metrics.
fn register_nodes(
    manager: &mut Manager,
    config: &ServerConfig,
    context: &ProcessContext,
    secrets: &Secrets,
    (objects, gateway): (&Objects, &Gateway),
    clusters: Arc<TunnelClusterApi>,
) -> Result<Nodes, ServerError> {
    let dir = config.data_dir.join("tofu");
    let tofu = Tofu::new("tofu".into(), dir, config.isolation.clone(), &context.metrics);
    let checked = tofu.check_isolation(&config.private_paths());
    checked.map_err(|error| ServerError::component("the sandbox for OpenTofu", error))?;
    let deps = NodesDeps {
        issuer: Issuer {
            sealer: secrets.sealer.clone(),
            rng: Arc::clone(&context.rng),
            ca_sha256: fingerprint(&secrets.ca_pem)?,
        },
        secrets: Arc::new(LocalApiServer(gateway.clone())),
        clusters,
        tofu: Arc::new(tofu),
        build: Arc::new(hanse_providers::build),
        supervisor: context.supervisor.clone(),
    };
    let nodes = Nodes::register(manager, deps, objects.clone(), Arc::clone(&context.clock));
    nodes.export_metrics(&context.metrics, Arc::clone(&context.clock));
    Ok(nodes)
}

/// Returns a manager with the controllers of the installation's services.
fn register_services(
    context: &ProcessContext,
    gateway: &Gateway,
    argocd: hanse_argocd::ArgoCd,
    files: hanse_snapshots::Files,
) -> Manager {
    let mut manager = Manager::default();
    hanse_quota::register(&mut manager);
    hanse_usage::register(&mut manager, &context.metrics);
    hanse_snapshots::register(&mut manager, files, &context.metrics);
    hanse_argocd::register(&mut manager, argocd);
    register_webhooks(&mut manager, context, gateway.clone());
    manager
}

fn register_webhooks(manager: &mut Manager, context: &ProcessContext, gateway: Gateway) {
    let unseal: Unseal = Box::new(move |stored| {
        let gateway = gateway.clone();
        Box::pin(async move {
            let allowed = gateway.authorizer().authorize_webhook(&stored).await;
            allowed
                .and_then(|()| gateway.unseal(&WEBHOOKS, &stored))
                .map_err(|status| status.message)
        })
    });
    let (guard, clock) = (context.outbound.clone(), Arc::clone(&context.clock));
    Dispatcher::register(manager, guard, unseal, clock, &context.metrics);
    QuotaAlerts::register(manager);
}

/// Starts this server's part in drills.
fn spawn_drills(
    config: &ServerConfig,
    context: &ProcessContext,
    (node, objects): (&Node, &Objects),
    (hub, signer): (Arc<Hub>, Arc<Signer>),
    regions: &Regions,
) {
    let drills = Drills {
        server: config.name.clone(),
        region: config.region.clone(),
        node: node.clone(),
        objects: objects.clone(),
        cache: Arc::clone(regions.cache()),
        hub,
        signer,
        clock: Arc::clone(&context.clock),
        rng: Arc::clone(&context.rng),
    };
    spawn_until_shutdown(context, "drills", drills.run(context.metrics.clone()));
}

/// Exports the metrics of the regions, and lets the tunnel's handlers serve agents.
fn install(handlers: &TunnelHandlers, regions: Regions, gateway: Gateway) {
    let first = handlers.regions.set(regions).is_ok() && handlers.gateway.set(gateway).is_ok();
    debug_assert!(first, "both are started once");
}

/// Returns the source of the servers' live status.
fn live_status(context: &ProcessContext, (node, objects): (&Node, &Objects), hub: &Arc<Hub>) -> Arc<LiveStatus> {
    Arc::new(LiveStatus {
        node: node.clone(),
        objects: objects.clone(),
        rng: Arc::clone(&context.rng),
        agents_ready: await_agents(node, Arc::clone(hub) as _, &context.clock, &context.supervisor),
        hub: Arc::clone(hub),
        clock: Arc::clone(&context.clock),
        sample: status::SharedSample::default(),
    })
}

/// Opens the administrators' etcd endpoint, if it is configured.
async fn open_admin_etcd(
    config: &ServerConfig,
    context: &ProcessContext,
    secrets: &Secrets,
    (node, objects): (&Node, &Objects),
) -> Result<(), ServerError> {
    let Some(store) = &config.store else { return Ok(()) };
    let listener = bind(store.listen, "the admin etcd endpoint", "store.listen").await?;
    let tls = ListenerTls {
        cert: secrets.cert_pem.clone(),
        key: secrets.key_pem.clone(),
        ca: Some(secrets.ca_pem.clone()),
        revoked: None,
        renewing: Some(secrets.certificate.clone()),
    };
    let (tenants, supervisor, clock) = (node.tenants(), &context.supervisor, &context.clock);
    admin_etcd::open(config, listener, tls, tenants, objects.clone(), supervisor, clock);
    tracing::info!(address = %store.listen, "the admin etcd endpoint is open");
    Ok(())
}

/// Returns a rate whose burst is one minute's allowance.
const fn rate(per_minute: u32) -> Rate {
    Rate {
        per_minute,
        burst: per_minute,
    }
}

fn limits(config: &ServerConfig) -> Limits {
    Limits {
        staleness: Duration::from_secs(config.gateway.max_staleness_seconds),
        audit: config.audit.retention(),
        logins: LoginLimits {
            by_address: rate(config.gateway.failed_logins_per_minute),
            requests: rate(config.gateway.login_requests_per_minute),
            ..LoginLimits::default()
        },
        ..Limits::default()
    }
}

/// Creates the handler for join requests.
fn new_join_handler(
    config: &ServerConfig,
    context: &ProcessContext,
    (node, objects): (&Node, &Objects),
    secrets: &Secrets,
) -> Result<JoinHandler, ServerError> {
    Ok(JoinHandler {
        node: node.clone(),
        objects: objects.clone(),
        keyring: secrets.keyring.clone(),
        clock: Arc::clone(&context.clock),
        rng: Arc::clone(&context.rng),
        external_url: config.gateway.external_url.clone(),
        shared: shared_settings::extract(config)?,
    })
}

/// Creates the backup and restore service, opens the storage, and starts scheduled backups.
async fn start_backups(
    config: &ServerConfig,
    context: &ProcessContext,
    secrets: &Secrets,
    (node, engine): (&Node, SharedEngine),
) -> Result<(Arc<LiveBackups>, ServerStorage), ServerError> {
    let inbox = RestoreStaging::in_data_dir(&config.data_dir, Arc::clone(&context.rng))?;
    let backups = Arc::new(LiveBackups::new(node, engine, &context.clock, &secrets.keyring, inbox));
    let deps = hanse_storage::StorageDeps {
        sealer: secrets.sealer.clone(),
        clock: Arc::clone(&context.clock),
        rng: Arc::clone(&context.rng),
        supervisor: context.supervisor.clone(),
    };
    let storage = storage::start(config, &context.outbound, deps).await?;
    let scheduled = ScheduledBackups::new(config, &storage.storages, Arc::clone(&backups), node, &context.clock)?;
    spawn_until_shutdown(context, "scheduled backups", scheduled.run(context.metrics.clone()));
    Ok((backups, storage))
}

/// Creates the tenants' etcd service, which enforces their compute quotas, and registers the store's metrics.
fn instrumented_etcd(
    config: &ServerConfig,
    context: &ProcessContext,
    (node, objects): (&Node, &Objects),
    regions: Arc<OnceLock<Regions>>,
) -> hanse_etcd::Services {
    let directory: hanse_quota::Directory = Box::new(move |tenant: &str| regions.get()?.hosts().quota_subject(tenant));
    let (objects, clock) = (Objects::new(Arc::clone(objects.store())), Arc::clone(&context.clock));
    let store = hanse_quota::QuotaStore::new(node.tenants(), objects, directory, clock, &context.metrics);
    let (services, calls) = hanse_etcd::services_with_metrics(Arc::new(store));
    let (metrics_node, data_dir) = (node.clone(), config.data_dir.clone());
    metrics::register_callback(&context.metrics, "store", move || {
        let own = recovery::metric_families(&data_dir);
        [metrics_node.families(), calls.metric_families(), own].concat()
    });
    services
}

/// Sets up login: the configured identity providers with their secret files, providers defined as objects, and
/// passwords.
fn identity_providers(
    config: &ServerConfig,
    context: &ProcessContext,
    sealer: &Sealer,
) -> Result<Arc<Oidc>, ServerError> {
    let mut issuers = Vec::new();
    for issuer in &config.oidc {
        let secret = issuer.client_secret_file.as_deref();
        let ca = issuer.ca_file.as_deref();
        let files = OidcFiles {
            client_secret: secret
                .map(|path| files::read_secret("the secret of an identity provider", path))
                .transpose()?,
            ca: ca
                .map(|path| files::read_public("the CA certificate of an identity provider", path))
                .transpose()?,
        };
        issuers.push((issuer.clone(), files));
    }
    let session = Duration::from_secs(config.gateway.session_ttl_seconds);
    let url = &config.gateway.external_url;
    Oidc::new(issuers, sealer.clone(), url, session, &context.clock)
        .map(|oidc| Arc::new(oidc.with_passwords(config.gateway.password_logins)))
        .map_err(|error| ServerError::component("login setup", error))
}

/// Creates the configured audit sinks, reading the files that they refer to.
fn audit_sinks(config: &ServerConfig, context: &ProcessContext) -> Result<AuditSinks, ServerError> {
    let mut sinks = Vec::new();
    for sink in &config.audit.sinks {
        let webhook = sink.webhook.as_ref();
        let token = webhook.and_then(|webhook| webhook.token_file.as_deref());
        let ca = webhook.and_then(|webhook| webhook.ca_file.as_deref());
        let files = AuditSinkFiles {
            token: token
                .map(|path| files::read_secret("the token of an audit sink", path))
                .transpose()?,
            ca: ca
                .map(|path| files::read_public("the CA certificate of an audit sink", path))
                .transpose()?,
        };
        sinks.push((sink.clone(), files));
    }
    AuditSinks::new(&config.name, sinks, &context.clock).map_err(|error| ServerError::component("audit setup", error))
}

fn start_hub(
    config: &ServerConfig,
    context: &ProcessContext,
    credentials: Credentials,
    handlers: Arc<TunnelHandlers>,
) -> Result<Arc<Hub>, ServerError> {
    let hub_config = HubConfig {
        listen: config.tunnel.listen,
        credentials: credentials.clone(),
        version: hanse_runtime::version().to_owned(),
        settings: hanse_tunnel::Settings::default(),
        cpu_isolation: context.cpu_isolation.clone(),
    };
    let deps = TunnelDeps {
        clock: Arc::clone(&context.clock),
        rng: Arc::clone(&context.rng),
        supervisor: context.supervisor.clone(),
    };
    let hub = Hub::start(hub_config, deps.clone(), Arc::clone(&handlers) as _);
    let hub = hub.map_err(tunnel_error)?;
    crate::metrics::export_tunnel(&context.metrics, hub.clone());
    node_relay::start(&hub, &handlers, &context.metrics, &context.supervisor);
    let relay = PeerRelay {
        hub: hub.clone(),
        credentials,
    };
    peer_relay::start(&handlers.join_handler.node, relay, deps, &context.metrics);
    Ok(Arc::new(hub))
}

fn listen(
    context: &ProcessContext,
    gateway: &Gateway,
    listener: TcpListener,
    secrets: &Secrets,
) -> Result<(), ServerError> {
    let map_error = |error| ServerError::component("the server's certificate", error);
    let chain = load_certs(&secrets.cert_pem).map_err(map_error)?;
    let key = load_key(&secrets.key_pem).map_err(map_error)?;
    let mut tls =
        hanse_gateway::tls_config(chain, key).map_err(|error| ServerError::component("the gateway", error))?;
    Arc::make_mut(&mut tls).cert_resolver = secrets.gateway_certificates();
    if let Some(public) = secrets.public.clone() {
        let reload = public.watch(context.metrics.clone(), Arc::clone(&context.clock));
        spawn_until_shutdown(context, "public certificate", reload);
    }
    let gateway = gateway.clone();
    context.supervisor.spawn(TaskKind::Listener, "gateway", async move {
        Ok(gateway.serve(listener, tls).await?)
    });
    Ok(())
}

/// Starts the tasks that sync the server list and the accepted keys from the registry.
fn spawn_registry_sync(
    config: &ServerConfig,
    context: &ProcessContext,
    (node, objects): (&Node, &Objects),
    hub: &Arc<Hub>,
) {
    let kind = TaskKind::BestEffort;
    let servers = RegistrySync::Servers(node.clone(), Arc::clone(hub));
    let agents = RegistrySync::Agents(Arc::clone(hub));
    let outbound = RegistrySync::Outbound(context.outbound.clone(), crate::outbound::configured_hosts(config));
    for (name, sync) in [("servers", servers), ("agents", agents), ("addresses", outbound)] {
        let stop = context.supervisor.shutdown_token().phase(kind.phase());
        let task = sync.run(objects.clone(), Arc::clone(&context.clock), stop);
        context.supervisor.spawn(kind, format!("registry sync of {name}"), task);
    }
}

/// Starts the tasks for Server object cleanup, join progress and leader placement.
fn spawn_membership_tasks(context: &ProcessContext, node: &Node, objects: &Objects) {
    let spawn = |kind: TaskKind, name: &'static str, task: futures::future::BoxFuture<'static, _>| {
        context.supervisor.spawn(kind, name, task);
    };
    let stop = |kind: TaskKind| context.supervisor.shutdown_token().phase(kind.phase());
    let clock = || Arc::clone(&context.clock);
    let kind = TaskKind::BestEffort;
    let rng = Arc::clone(&context.rng);
    let sweep = membership::run_server_cleanup(node.clone(), objects.clone(), clock(), rng, stop(kind));
    spawn(kind, "server cleanup", Box::pin(sweep));
    let progress = membership::log_join_progress(node.clone(), clock(), stop(kind));
    spawn(kind, "join progress", Box::pin(progress));
    let leaders = leader_placement::run_leader_placement(node.clone(), objects.clone(), clock(), stop(kind));
    spawn(kind, "leader placement", Box::pin(leaders));
}

/// Bootstraps or joins the cluster and creates the initial objects. This runs in the background, so the other
/// components can already report that they are not ready.
fn spawn_bootstrap(
    config: &ServerConfig,
    context: &ProcessContext,
    (node, objects): (&Node, &Objects),
    cert_pem: &str,
) {
    spawn_membership_tasks(context, node, objects);
    compaction::spawn(config.history, node, &context.clock, &context.supervisor);
    let (seed, node, objects) = (seed(config, cert_pem), node.clone(), objects.clone());
    let (joins, data_dir) = (!founding::may_bootstrap(config), config.data_dir.clone());
    let (clock, rng) = (Arc::clone(&context.clock), Arc::clone(&context.rng));
    let stop = context.supervisor.shutdown_token();
    context
        .supervisor
        .spawn(TaskKind::Controller, "cluster bootstrap", async move {
            let work = async {
                if joins {
                    node.join(CLUSTER_START_TIMEOUT).await?;
                } else {
                    node.initialize(CLUSTER_START_TIMEOUT).await?;
                    founding::consume_permit(&data_dir)?;
                }
                while let Err(error) = bootstrap(&objects, clock.as_ref(), rng.as_ref(), &seed).await {
                    tracing::info!(error = error_chain(&error), "cannot create the initial objects yet");
                    clock.sleep(BOOTSTRAP_RETRY).await;
                }
                tracing::info!("ready");
                systemd::notify_ready();
                Ok(())
            };
            tokio::select! {
                done = work => done,
                () = stop.cancelled() => Ok(()),
            }
        });
}

fn seed(config: &ServerConfig, cert_pem: &str) -> Seed {
    let own = config.own_member();
    let chain = load_certs(cert_pem).unwrap_or_default();
    let key_sha256 = chain.first().and_then(|cert| cert_key_sha256(cert).ok());
    let admin = config
        .bootstrap
        .admin_key_id
        .as_ref()
        .zip(config.bootstrap.admin_key_sha256.as_ref());
    Seed {
        server: config.name.clone(),
        server_spec: ServerSpec {
            id: config.id,
            region: config.region.clone(),
            gateway: own.map(|m| m.gateway.clone()).unwrap_or_default(),
            raft: own.map(|m| m.raft.clone()).unwrap_or_default(),
            tunnel: own.map(|m| m.tunnel.clone()).unwrap_or_default(),
            key_sha256: key_sha256.unwrap_or_default(),
        },
        admin: admin.map(|(id, hash)| AdminSeed {
            user: ADMIN_USER.to_owned(),
            key_id: id.clone(),
            secret_sha256: hash.clone(),
        }),
        clusters: Vec::from_iter(config.bootstrap.cluster.clone().map(|cluster| ClusterSeed {
            name: cluster.name,
            region: config.region.clone(),
            token: Some(TokenSeed {
                id: cluster.token_id,
                secret_sha256: cluster.token_sha256,
                expires: cluster.token_expires,
            }),
        })),
    }
}
