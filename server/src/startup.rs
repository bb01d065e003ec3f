//! Starts a server's components in order, runs them until a signal or a failure, and shuts them down in order.

mod controllers;
mod quorums;
pub mod simulated;

use crate::admin_etcd;
use crate::backup::missing_data;
use crate::backup::online::LiveBackups;
use crate::backup::refill::GroupBackups;
use crate::backup::scheduled::ScheduledBackups;
use crate::backup::storage::{ServerStorage, StorageParts};
use crate::compaction;
use crate::config::ServerConfig;
use crate::diagnostics::health;
use crate::drill::Drills;
use crate::error::ServerError;
use crate::files;
use crate::gateway_settings::{audit_sinks, identity_providers, limits};
use crate::keys::certificates;
use crate::keys::resealing::Resealer;
use crate::keys::rotation::KeyRotation;
use crate::keys::secrets::{
    Secrets, agent_authority, fingerprint, sealed_objects, tls_pem, tunnel_credentials, wait_for_secrets,
};
use crate::kit::KitService;
use crate::membership::groups::StoreGroups;
use crate::membership::join::JoinHandler;
use crate::membership::recovery::{self, RejoinRecord, server_config};
use crate::membership::repair::{Offers, Repairs};
use crate::membership::{founding, leader_placement, objects, shared_settings, voters};
use crate::readiness::await_agents;
use crate::relay::agent_budget::AgentBudgets;
use crate::relay::agent_sync::RegistrySync;
use crate::relay::tunnel_handlers::TunnelHandlers;
use crate::relay::{node_relay, peer_relay};
use crate::signals;
use crate::status::{self, LiveStatus};
use crate::stores::{Directory, RoutedKeySpaces, Router, TenantEtcd};
use hanse_api::fleet::ServerSpec;
use hanse_base::clock::{SharedClock, SystemClock};
use hanse_base::rng::{SharedRng, SystemRng};
use hanse_base::shutdown::Shutdown;
use hanse_base::supervisor::{Supervisor, TaskKind, error_chain};
use hanse_consensus::{Node, NodeConfig, NodeDeps, Rejoin, Settings, flow_control};
use hanse_controller::Manager;
use hanse_crypto::pki::{cert_expiry, cert_key_sha256, load_certs, load_key};
use hanse_etcd::ListenerTls;
use hanse_gateway::{ConfirmationFile, Gateway, GatewayDeps, StorageService, WebFiles};
use hanse_net::http_client::Guard;
use hanse_nodes::BuildProvider;
use hanse_os::systemd;
use hanse_regions::Regions;
use hanse_regions::audit::server_author;
use hanse_regions::servers::bootstrap::{AdminSeed, ClusterSeed, Seed, TokenSeed, bootstrap};
use hanse_state::engine::{LogWriter, SharedEngine, WriterOptions};
use hanse_state::objects::Objects;
use hanse_state::{KeySpaces, PerGroup, Registries, Store};
use hanse_storage::built_in::MeasureDisk;
use hanse_telemetry::logging;
use hanse_telemetry::metrics::{self, Registry};
use hanse_tunnel::AgentHub;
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
    web_files: WebFiles,
    outbound: Guard,
    providers: Arc<BuildProvider>,
    wrap_registry: WrapStore,
}

/// A layer between a registry and its store. A simulation injects faults there.
pub type WrapStore = Arc<dyn Fn(Arc<dyn Store>) -> Arc<dyn Store> + Send + Sync>;

/// Runs the server configured at `path` until SIGTERM, SIGINT or a failure. A second signal ends the shutdown delay.
/// The gateway serves `web_files` as the web UI.
///
/// # Errors
///
/// Returns an error if the server cannot start, or if a critical task fails.
pub async fn run(path: &Path, web_files: WebFiles) -> Result<(), ServerError> {
    let file_config: ServerConfig = hanse_base::config::load(path)?;
    logging::init(file_config.log_format);
    let clock = SystemClock::shared();
    hanse_telemetry::traces::init("hanse-server", &file_config.name, Arc::clone(&clock))
        .map_err(|error| ServerError::component("tracing", error))?;

    let context = ProcessContext {
        outbound: Guard::new(file_config.outbound.clone(), Arc::clone(&clock)),
        clock,
        rng: SystemRng::shared(),
        supervisor: Supervisor::new(Shutdown::new()),
        metrics: Registry::new(),
        web_files,
        providers: Arc::new(hanse_providers::build),
        wrap_registry: Arc::new(|store| store),
    };

    let _lock = files::lock_data_dir(&file_config.data_dir)?;
    files::check_free_space(&file_config.data_dir)?;
    files::check_recovery_complete(&file_config.data_dir)?;

    let mut config = server_config::effective_config(file_config.clone())?;
    founding::check_can_start(&config)?;
    let shutdown = context.supervisor.shutdown_token();
    let Some(secrets) = Box::pin(wait_for_secrets(&config, &context.clock, &shutdown)).await? else {
        return Ok(());
    };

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

    let mut manager = Manager::default();
    let objects = open_registry(node.management(), &config.name, &secrets, &context);
    let startup = Startup::new(&config, &context, &secrets, &node, &objects, &mut manager);
    let outcome = startup.serve(engine, gateway_listener, manager).await;

    // The consensus layer transfers leadership in its own shutdown phase.
    context.supervisor.shut_down(SHUTDOWN_PHASE_TIMEOUT).await;
    hanse_telemetry::traces::shut_down().await;
    tracing::info!("stopped");

    outcome?;
    context
        .supervisor
        .failure()
        .map_or(Ok(()), |failure| Err(ServerError::Task(failure)))
}

/// Returns the registry in `store`. It seals objects, and records `server` as the author of changes.
fn open_registry(store: Arc<dyn Store>, server: &str, secrets: &Secrets, context: &ProcessContext) -> Objects {
    let author = server_author(server, &context.clock, &context.rng);
    let store = (context.wrap_registry)(store);
    sealed_objects(store, &secrets.sealer, &context.rng).with_author(author)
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
    let engine = files::open_engine(&config.data_dir)?;
    let node_config = node_config(config, secrets);
    let node = start_consensus(node_config, context, &engine, Some(listener)).await?;

    let sync = secrets
        .member_keys
        .clone()
        .run(node.clone(), Arc::clone(&context.clock));
    spawn_until_shutdown(context, "member keys", sync);

    let disk = files::DataDisk(config.data_dir.clone());
    node.watch_disk(disk, files::LOW_FREE_SPACE, &context.supervisor);
    Ok((node, engine))
}

fn node_config(config: &ServerConfig, secrets: &Secrets) -> NodeConfig {
    NodeConfig {
        id: config.id,
        name: config.name.clone(),
        listen: config.raft.listen.to_string(),
        addresses: BTreeMap::new(),
        data_dir: config.data_dir.join("raft"),
        tls: tls_pem(secrets),
        members: config.initial_members(),
        settings: settings(config, secrets),
        version: hanse_base::version().to_owned(),
    }
}

async fn start_consensus(
    config: NodeConfig,
    context: &ProcessContext,
    engine: &SharedEngine,
    listener: Option<TcpListener>,
) -> Result<Node, ServerError> {
    let writer = LogWriter::start(Arc::clone(engine), WriterOptions::default());
    let deps = NodeDeps {
        writer: writer.map_err(|error| ServerError::component("the store", error))?,
        supervisor: context.supervisor.clone(),
        clock: Arc::clone(&context.clock),
        rng: Arc::clone(&context.rng),
        listener,
    };
    let started = Node::start(config, deps).await;
    started.map_err(|error| ServerError::component("consensus", error))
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

fn settings(config: &ServerConfig, secrets: &Secrets) -> Settings {
    let mut limits = flow_control::Limits::default();
    if config.raft.throttled_tenants_min_kib_per_second > 0 {
        limits.min_throttled_rate = u64::from(config.raft.throttled_tenants_min_kib_per_second) << 10;
    }
    Settings {
        flow_control: limits,
        max_learners: voters::MAX_LEARNERS,
        peer_keys: Some(secrets.member_keys.peer_keys()),
        renewing: Some(secrets.certificate.clone()),
        snapshot_rate: u64::from(config.raft.snapshot_mib_per_second) << 20,
        ..config.raft.timing()
    }
}

/// A server whose consensus node runs. It starts the other components.
#[derive(Clone)]
struct Startup<'a> {
    config: &'a ServerConfig,
    context: &'a ProcessContext,
    secrets: &'a Secrets,
    node: &'a Node,
    router: Arc<Router>,
    key_spaces: Arc<dyn KeySpaces>,
    objects: &'a Objects,
    registries: Registries,
    clock: &'a SharedClock,
    rng: &'a SharedRng,
    metrics: &'a Registry,
    supervisor: &'a Supervisor,
}

/// The parts of a server that its gateway uses.
struct GatewayParts {
    hub: Arc<dyn AgentHub>,
    signer: Arc<Signer>,
    backups: Arc<LiveBackups>,
    keyring: Arc<KeyRotation>,
    offers: Arc<Offers>,
    storage: Arc<dyn StorageService>,
    engine: SharedEngine,
}

impl<'a> Startup<'a> {
    fn new(
        config: &'a ServerConfig,
        context: &'a ProcessContext,
        secrets: &'a Secrets,
        node: &'a Node,
        objects: &'a Objects,
        manager: &mut Manager,
    ) -> Self {
        let directory = manager.cache(Directory::default());
        let router = Router::new(node, directory, &context.clock, &context.metrics);
        Self {
            key_spaces: RoutedKeySpaces::start(&router),
            router,
            config,
            context,
            secrets,
            node,
            clock: &context.clock,
            rng: &context.rng,
            metrics: &context.metrics,
            supervisor: &context.supervisor,
            objects,
            registries: Registries::default(),
        }
    }

    /// Starts everything. [`simulated::run`] does the same without the parts that use sockets.
    async fn serve(&self, engine: SharedEngine, listener: TcpListener, manager: Manager) -> Result<(), ServerError> {
        let (credentials, signer) = credentials_and_signer(self.secrets)?;
        self.open_admin_etcd().await?;
        crate::metrics::export_engine(self.metrics, Arc::clone(&engine));
        let data_dir = self.config.data_dir.clone();
        let measure_disk = Arc::new(move || files::disk_space(&data_dir));
        let (backups, storage) = self.start_backups(Arc::clone(&engine), measure_disk).await;
        let handlers = self.tunnel_handlers()?;
        let hub = self.start_hub(credentials, Arc::clone(&handlers))?;
        self.spawn_registry_sync(&hub);

        let gateway = self.start_gateway(GatewayParts {
            hub: Arc::clone(&hub) as _,
            signer: Arc::clone(&signer),
            backups: Arc::clone(&backups),
            keyring: self.report_status(&hub)?,
            offers: self.start_repairs(&engine, &storage),
            storage: Arc::clone(&storage.admin) as _,
            engine,
        })?;

        let registries = self.registries.clone();
        let authorizer = gateway.authorizer();
        node_relay::start(&hub, &handlers, registries, authorizer, self.metrics, self.supervisor);
        self.listen(&gateway, listener)?;

        let shared = self.shared_by_controllers(&gateway, Arc::clone(&hub) as _, &signer)?;
        let keyring = &self.secrets.keyring;
        let region = &self.config.region;
        let files = crate::snapshots::files(&backups, &storage, &gateway, self.objects, keyring, region);
        let _reader = crate::namespace_reads::serve(&gateway, self.node, self.namespace_reader(&files));
        let regions = self.start_management_controllers(manager, &shared, files);
        self.spawn_drills(hub, signer, &regions);
        install(&handlers, regions.clone(), gateway.clone());
        let load = Arc::clone(gateway.load_tracker());
        let throttled = crate::top::count_throttled_writes(self.node.clone(), load, Arc::clone(self.clock));
        spawn_until_shutdown(self.context, "throttled writes", throttled);
        let survival =
            crate::metrics::export_survival(self.metrics.clone(), self.node.clone(), gateway, Arc::clone(self.clock));
        spawn_until_shutdown(self.context, "survival metrics", survival);
        crate::metrics::start(self.config, self.node, self.metrics, self.clock, self.supervisor).await?;
        self.spawn_bootstrap(seed(self.config, &self.secrets.cert_pem));
        tokio::select! {
            outcome = wait_for_shutdown(self.config, self.context) => outcome,
            never = self.run_regional_controllers(&shared, regions.hosts(), &handlers.regional) => match never {},
        }
    }

    fn namespace_reader(&self, files: &hanse_snapshots::Files) -> hanse_snapshots::NamespaceReader {
        hanse_snapshots::NamespaceReader {
            files: files.clone(),
            // It has no author, because a request for the latest changes is not audited.
            objects: Objects::new(Arc::clone(self.objects.store())),
            clock: Arc::clone(self.clock),
            sealer: self.secrets.sealer.clone(),
        }
    }

    fn start_gateway(&self, parts: GatewayParts) -> Result<Gateway, ServerError> {
        let gateway = Gateway::new(GatewayDeps {
            server: self.config.name.clone(),
            region: self.config.region.clone(),
            objects: self.objects.clone(),
            tenants: Arc::clone(&self.key_spaces),
            hub: Arc::clone(&parts.hub),
            signer: parts.signer,
            clock: Arc::clone(self.clock),
            rng: Arc::clone(self.rng),
            sealer: self.secrets.sealer.clone(),
            cluster_status: self.live_status(&parts.hub, parts.offers, Arc::clone(&parts.storage)),
            backups: parts.backups,
            metrics: self.metrics.clone(),
            supervisor: self.supervisor.clone(),
            ca_sha256: fingerprint(&self.secrets.ca_pem)?,
            ca: Arc::clone(&self.secrets.ca),
            keyring: Some(parts.keyring),
            storage: Some(parts.storage),
            agent_values: self.config.gateway.agent_values.clone(),
            node_binaries: self.config.gateway.node_binaries.clone(),
            outbound: self.context.outbound.clone(),
            public_names: self.secrets.public_names(),
            trusted_proxies: self.config.gateway.trusted_proxies.clone(),
            tenant_domain: self.config.gateway.tenant_domain.clone(),
            oidc: Some(identity_providers(self.config, self.clock, &self.secrets.sealer)?),
            audit_policy: self.config.audit.policy(),
            audit_sinks: audit_sinks(self.config, self.clock)?,
            web_files: self.context.web_files,
            registries: self.registries.clone(),
            confirmation_file: Some(ConfirmationFile::new(&self.config.data_dir, parts.engine)),
            limits: limits(self.config),
        });

        crate::revocations::serve(self.node, Arc::clone(self.clock), gateway.freshness());
        crate::top::serve(self.node, Arc::clone(gateway.load_tracker()));
        Ok(gateway)
    }

    /// Starts this server's part in changes of the keyring, and in the resealing that follows them.
    fn start_key_rotation(&self) -> Arc<KeyRotation> {
        let resealer = Resealer {
            // It has no author, because the progress is not audited.
            objects: Objects::new(Arc::clone(self.objects.store())),
            key_spaces: Arc::clone(&self.key_spaces),
            sealer: self.secrets.sealer.clone(),
            clock: Arc::clone(self.clock),
            rng: Arc::clone(self.rng),
        };
        let rotation = Arc::new(KeyRotation::new(self.secrets, self.node, resealer));
        spawn_until_shutdown(self.context, "key rotation", Arc::clone(&rotation).run());
        let resealing = Arc::clone(&rotation).retire_keys(self.metrics.clone());
        spawn_until_shutdown(self.context, "resealing", resealing);
        rotation
    }

    /// Reports this server's agents and shared settings to its peers, and exports the expiry of certificates.
    /// Returns the service that rotates keys, which depends on these reports.
    fn report_status(&self, hub: &Arc<Hub>) -> Result<Arc<KeyRotation>, ServerError> {
        let rotation = self.start_key_rotation();
        let checks = self
            .secrets
            .keyring
            .clone()
            .watch_key_service(self.metrics.clone(), Arc::clone(self.clock));
        spawn_until_shutdown(self.context, "key service", checks);

        let digests = shared_settings::digests(&shared_settings::extract(self.config)?);
        let (health, sampler) = health::sampler(self.config, self.metrics.clone(), Arc::clone(self.clock));
        spawn_until_shutdown(self.context, "health sampler", sampler);
        status::report_extra(
            self.node,
            Arc::clone(hub) as _,
            digests.clone(),
            health,
            Arc::clone(self.clock),
            rotation.reporter(Some(Arc::clone(hub))),
        );

        let check = status::watch_settings(self.node.clone(), digests, self.metrics.clone(), Arc::clone(self.clock));
        spawn_until_shutdown(self.context, "settings check", check);

        let ca_expires = load_certs(&self.secrets.ca_pem).and_then(|mut certs| cert_expiry(&certs.swap_remove(0)));
        let ca_expires = ca_expires.map_err(|error| ServerError::component("loading the CA", error))?;
        certificates::export_expiry(
            self.metrics,
            ca_expires,
            self.config.name.clone(),
            self.secrets,
            Arc::clone(hub),
        );
        Ok(rotation)
    }

    fn tunnel_handlers(&self) -> Result<Arc<TunnelHandlers>, ServerError> {
        let regions = Arc::new(OnceLock::new());
        Ok(Arc::new(TunnelHandlers {
            etcd: self.instrumented_etcd(Arc::clone(&regions)),
            tenants: Arc::clone(&self.key_spaces),
            objects: self.objects.clone(),
            authority: agent_authority(self.config, self.secrets),
            clock: Arc::clone(self.clock),
            regions,
            regional: PerGroup::default(),
            gateway: OnceLock::new(),
            join_handler: self.new_join_handler()?,
            budgets: AgentBudgets::default(),
        }))
    }

    /// Starts this server's part in drills.
    fn spawn_drills(&self, hub: Arc<Hub>, signer: Arc<Signer>, regions: &Regions) {
        let drills = Drills {
            server: self.config.name.clone(),
            region: self.config.region.clone(),
            node: self.node.clone(),
            objects: self.objects.clone(),
            cache: Arc::clone(regions.cache()),
            hub,
            signer,
            clock: Arc::clone(self.clock),
            rng: Arc::clone(self.rng),
        };
        spawn_until_shutdown(self.context, "drills", drills.run(self.metrics.clone()));
    }

    /// Returns the source of the servers' live status, and starts this server's part in the export of kits.
    fn live_status(
        &self,
        hub: &Arc<dyn AgentHub>,
        offers: Arc<Offers>,
        storage: Arc<dyn StorageService>,
    ) -> Arc<LiveStatus> {
        let kits = Arc::new(KitService {
            config: self.config.clone(),
            keyring: self.secrets.keyring.clone(),
            objects: self.objects.clone(),
            rng: Arc::clone(self.rng),
        });
        kits.serve_members(self.node);

        Arc::new(LiveStatus {
            node: self.node.clone(),
            objects: self.objects.clone(),
            rng: Arc::clone(self.rng),
            agents_ready: await_agents(self.node, Arc::clone(hub), self.clock, self.supervisor),
            hub: Arc::clone(hub),
            clock: Arc::clone(self.clock),
            sample: status::SharedSample::default(),
            offers,
            kits,
            storage,
        })
    }

    /// Opens the administrators' etcd endpoint, if it is configured.
    async fn open_admin_etcd(&self) -> Result<(), ServerError> {
        let Some(store) = &self.config.store else { return Ok(()) };
        let listener = bind(store.listen, "the admin etcd endpoint", "store.listen").await?;

        let tls = ListenerTls {
            cert: self.secrets.cert_pem.clone(),
            key: self.secrets.key_pem.clone(),
            ca: Some(self.secrets.ca_pem.clone()),
            revoked: None,
            renewing: Some(self.secrets.certificate.clone()),
        };

        let objects = self.objects.clone();
        let supervisor = self.supervisor;
        admin_etcd::open(self.config, listener, tls, self.node, objects, supervisor, self.clock);
        tracing::info!(address = %store.listen, "the admin etcd endpoint is open");
        Ok(())
    }

    /// Creates the handler for join requests.
    fn new_join_handler(&self) -> Result<JoinHandler, ServerError> {
        Ok(JoinHandler {
            node: self.node.clone(),
            objects: self.objects.clone(),
            keyring: self.secrets.keyring.clone(),
            clock: Arc::clone(self.clock),
            rng: Arc::clone(self.rng),
            external_url: self.config.gateway.external_url.clone(),
            shared: shared_settings::extract(self.config)?,
        })
    }

    fn importer(&self) -> hanse_snapshots::Importer {
        hanse_snapshots::Importer {
            objects: self.objects.clone(),
            tenants: Arc::clone(&self.key_spaces),
            sealer: self.secrets.sealer.clone(),
            clock: Arc::clone(self.clock),
            rng: Arc::clone(self.rng),
        }
    }

    /// Starts this server's part in the repair of regional store groups. Returns the source of the facts for a plan.
    fn start_repairs(&self, engine: &SharedEngine, storage: &ServerStorage) -> Arc<Offers> {
        let offers = Arc::new(Offers {
            server: self.config.name.clone(),
            region: self.config.region.clone(),
            node: self.node.clone(),
            engine: Arc::clone(engine),
            backups: GroupBackups {
                storages: storage.storages.clone(),
                importer: self.importer(),
                node: self.node.clone(),
            },
            clock: Arc::clone(self.clock),
        });
        offers.serve_members();

        let repairs = Repairs::new(Arc::clone(&offers), self.objects.clone(), self.metrics);
        spawn_until_shutdown(self.context, "repairs", repairs.run());
        offers
    }

    /// Creates the backup and restore service, opens the storage, and starts scheduled backups.
    async fn start_backups(
        &self,
        engine: SharedEngine,
        measure_disk: MeasureDisk,
    ) -> (Arc<LiveBackups>, ServerStorage) {
        let backups = Arc::new(LiveBackups::new(
            self.node,
            engine,
            self.clock,
            &self.secrets.keyring,
            self.importer(),
        ));
        backups.serve_members();

        let deps = hanse_storage::StorageDeps {
            sealer: self.secrets.sealer.clone(),
            clock: Arc::clone(self.clock),
            rng: Arc::clone(self.rng),
            supervisor: self.supervisor.clone(),
        };
        let parts = StorageParts {
            config: self.config,
            node: self.node,
            objects: self.objects.clone(),
            guard: self.context.outbound.clone(),
            measure_disk,
            deps,
        };
        let storage = Box::pin(ServerStorage::start(parts)).await;
        spawn_until_shutdown(self.context, "storage", storage.clone().run(self.metrics.clone()));

        // It has no author, because these statuses are not audited.
        let objects = Objects::new(Arc::clone(self.objects.store()));
        let reports = missing_data::report(self.node.clone(), objects.clone(), Arc::clone(self.clock));
        spawn_until_shutdown(self.context, "missing data", reports);

        let uptime = hanse_controller::uptime::count(objects.clone(), Arc::clone(self.clock));
        spawn_until_shutdown(self.context, "uptime", uptime);

        let scheduled = ScheduledBackups {
            source: Arc::clone(&backups),
            storages: storage.storages.clone(),
            keyring: self.secrets.keyring.clone(),
            node: self.node.clone(),
            objects,
            clock: Arc::clone(self.clock),
        };
        spawn_until_shutdown(self.context, "scheduled backups", scheduled.run(self.metrics.clone()));
        (backups, storage)
    }

    /// Creates the tenants' etcd service, which enforces their compute quotas, and registers the store's metrics.
    fn instrumented_etcd(&self, regions: Arc<OnceLock<Regions>>) -> Arc<TenantEtcd> {
        let directory: hanse_quota::Directory =
            Box::new(move |tenant: &str| regions.get()?.hosts().quota_subject(tenant));
        let objects = Objects::new(Arc::clone(self.objects.store()));
        let clock = Arc::clone(self.clock);
        let spaces = Arc::clone(&self.key_spaces);
        let calls = Arc::<hanse_etcd::GrpcMetrics>::default();
        let quota = hanse_quota::QuotaStore::new(self.node.tenants(), spaces, objects, directory, clock, self.metrics);

        let shared = Arc::clone(&calls);
        let sealer = self.secrets.sealer.clone();
        let rng = Arc::clone(self.rng);
        let build = move |store: Arc<dyn Store>| {
            let registry = sealed_objects(Arc::clone(&store), &sealer, &rng);
            let store = quota.with_store(store).with_registry(registry);
            hanse_etcd::services_with_metrics(Arc::new(store), shared.clone())
        };
        let services = TenantEtcd::start(&self.router, Box::new(build));
        spawn_until_shutdown(self.context, "etcd services", Arc::clone(&services).release_replicas());

        let metrics_node = self.node.clone();
        let data_dir = self.config.data_dir.clone();
        metrics::register_callback(self.metrics, "store", move || {
            let own = recovery::metric_families(&data_dir);
            [metrics_node.families(), calls.metric_families(), own].concat()
        });
        services
    }

    fn start_hub(&self, credentials: Credentials, handlers: Arc<TunnelHandlers>) -> Result<Arc<Hub>, ServerError> {
        let hub_config = HubConfig {
            listen: self.config.tunnel.listen,
            credentials: credentials.clone(),
            version: hanse_base::version().to_owned(),
            settings: hanse_tunnel::Settings::default(),
        };

        let deps = TunnelDeps {
            clock: Arc::clone(self.clock),
            rng: Arc::clone(self.rng),
            supervisor: self.supervisor.clone(),
        };
        let hub = Hub::start(hub_config, deps.clone(), Arc::clone(&handlers) as _);
        let hub = hub.map_err(tunnel_error)?;
        crate::metrics::export_tunnel(self.metrics, hub.clone());

        let relay = PeerRelay {
            hub: hub.clone(),
            credentials,
        };
        peer_relay::start(&handlers.join_handler.node, relay, deps, self.metrics);
        Ok(Arc::new(hub))
    }

    fn listen(&self, gateway: &Gateway, listener: TcpListener) -> Result<(), ServerError> {
        let map_error = |error| ServerError::component("the server's certificate", error);
        let chain = load_certs(&self.secrets.cert_pem).map_err(map_error)?;
        let key = load_key(&self.secrets.key_pem).map_err(map_error)?;
        let mut tls =
            hanse_gateway::tls_config(chain, key).map_err(|error| ServerError::component("the gateway", error))?;
        Arc::make_mut(&mut tls).cert_resolver = self.secrets.gateway_certificates();

        if let Some(public) = self.secrets.public.clone() {
            let reload = public.watch(self.metrics.clone(), Arc::clone(self.clock));
            spawn_until_shutdown(self.context, "public certificate", reload);
        }

        let gateway = gateway.clone();
        self.supervisor.spawn(TaskKind::Listener, "gateway", async move {
            Ok(gateway.serve(listener, tls).await?)
        });
        Ok(())
    }

    /// Starts the tasks that sync the server list and the accepted keys from the registry.
    fn spawn_registry_sync(&self, hub: &Arc<Hub>) {
        let kind = TaskKind::BestEffort;
        let servers = RegistrySync::Servers(self.node.clone(), Arc::clone(hub));
        let agents = RegistrySync::Agents(Arc::clone(hub));
        let outbound = RegistrySync::Outbound(
            self.context.outbound.clone(),
            crate::outbound::configured_hosts(self.config),
        );
        for (name, sync) in [("servers", servers), ("agents", agents), ("addresses", outbound)] {
            let stop = self.supervisor.shutdown_token().phase(kind.phase());
            let task = sync.run(self.objects.clone(), Arc::clone(self.clock), stop);
            self.supervisor.spawn(kind, format!("registry sync of {name}"), task);
        }
    }

    /// Starts the tasks for Server object cleanup, join progress, leader placement, store groups and voters.
    fn spawn_membership_tasks(&self) {
        let spawn = |kind: TaskKind, name: &'static str, task: futures::future::BoxFuture<'static, _>| {
            self.supervisor.spawn(kind, name, task);
        };
        let stop = |kind: TaskKind| self.supervisor.shutdown_token().phase(kind.phase());
        let clock = || Arc::clone(self.clock);

        let kind = TaskKind::BestEffort;
        let rng = Arc::clone(self.rng);
        let sweep = objects::run_server_cleanup(self.node.clone(), self.objects.clone(), clock(), rng, stop(kind));
        spawn(kind, "server cleanup", Box::pin(sweep));
        let progress = objects::log_join_progress(self.node.clone(), clock(), stop(kind));
        spawn(kind, "join progress", Box::pin(progress));

        let groups = StoreGroups {
            node: self.node.clone(),
            objects: self.objects.clone(),
            clock: clock(),
        };
        let region = self.config.region.clone();
        let leaders = leader_placement::run(self.node.clone(), self.objects.clone(), clock(), region);
        spawn_until_shutdown(self.context, "leader placement", leaders);
        spawn_until_shutdown(self.context, "store groups", groups.run());

        let voters = voters::run(self.node.clone(), self.objects.clone(), clock());
        spawn_until_shutdown(self.context, "choice of voters", voters);
    }

    /// Bootstraps or joins the cluster and creates the initial objects. This runs in the background, so the other
    /// components can already report that they are not ready.
    fn spawn_bootstrap(&self, seed: Seed) {
        self.spawn_membership_tasks();
        compaction::spawn(self.config.history, self.node, self.clock, self.supervisor);

        let node = self.node.clone();
        let objects = self.objects.clone();
        let joins = !founding::may_bootstrap(self.config);
        let data_dir = self.config.data_dir.clone();
        let clock = Arc::clone(self.clock);
        let rng = Arc::clone(self.rng);
        let stop = self.supervisor.shutdown_token();
        self.supervisor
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

/// Exports the metrics of the regions, and lets the tunnel's handlers serve agents.
fn install(handlers: &TunnelHandlers, regions: Regions, gateway: Gateway) {
    let hosts = regions.hosts().clone();
    gateway.serve_issuers(move |uid| hosts.namespaced_name(uid));
    let hosts = regions.hosts().clone();
    gateway.set_host_loads(move || hosts.loads());
    let first = handlers.regions.set(regions).is_ok() && handlers.gateway.set(gateway).is_ok();
    debug_assert!(first, "both are started once");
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
            max_staleness_seconds: config.gateway.max_staleness_seconds,
            ..ServerSpec::default()
        },
        kubernetes_versions: config.bootstrap.kubernetes_versions,
        backup_schedule: true,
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
