//! Builds a server's parts in order, runs them until a signal or a fault, ends them in order.

use crate::agents::Follow;
use crate::backup::LiveBackups;
use crate::config::{MemberConfig, ServerConfig};
use crate::error::ServerError;
use crate::events::Events;
use crate::files;
use crate::inbox::Inbox;
use crate::joining::{Common, Door};
use crate::leadership;
use crate::lost_data::{self, Record};
use crate::membership;
use crate::operators;
use crate::readiness::await_agents;
use crate::rejoin;
use crate::signals;
use crate::status::{self, LiveStatus};
use hanse_api::resources::ServerSpec;
use hanse_consensus::{Member, Node, NodeConfig, NodeParts, Rejoin, Settings, TlsPem, fair};
use hanse_gateway::{AuditSinkFiles, AuditSinks, Gateway, GatewayParts, Limits, LoginLimits, Oidc, OidcFiles, Rate};
use hanse_regions::author::author;
use hanse_regions::bootstrap::{AdminSeed, Seed, bootstrap};
use hanse_regions::{Regions, RegionsParts};
use hanse_runtime::clock::{SharedClock, SystemClock};
use hanse_runtime::lanes::Lanes;
use hanse_runtime::meter;
use hanse_runtime::pki::{Ca, cert_key_sha256, load_certs, load_key, sha256_hex};
use hanse_runtime::rng::{SharedRng, SystemRng};
use hanse_runtime::seal::Sealer;
use hanse_runtime::shutdown::Shutdown;
use hanse_runtime::supervisor::{Supervisor, TaskKind, chain};
use hanse_runtime::telemetry::{self, Metrics};
use hanse_state::engine::{LogWriter, RocksEngine, RocksOptions, SharedEngine, WriterOptions};
use hanse_state::etcd::DoorTls;
use hanse_state::objects::Objects;
use hanse_tunnel::assertion::Signer;
use hanse_tunnel::hub::{Hub, HubConfig, Parts};
use hanse_tunnel::identity::Credentials;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::net::TcpListener;

/// Version of the program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");
/// How long a server waits for the others at its start before it gives up and says so. Three regions rarely come up together.
const FORMING: Duration = Duration::from_secs(600);
/// How long each phase of a shutdown may take.
const PHASE_LIMIT: Duration = Duration::from_secs(5);
/// Waits between tries to write the first objects.
const BOOTSTRAP_RETRY: Duration = Duration::from_millis(500);
/// User of the first administrator.
const ADMIN_USER: &str = "admin";

struct Machine {
    clock: SharedClock,
    rng: SharedRng,
    supervisor: Supervisor,
    metrics: Metrics,
    /// Threads for callers and tenants that keep the processors busy.
    lanes: Lanes,
}

struct Secrets {
    ca_pem: String,
    cert_pem: String,
    key_pem: String,
    ca: Ca,
    sealer: Sealer,
}

/// Runs the server of the configuration at `path` until SIGTERM, SIGINT or a fault. A second signal ends it at once.
pub async fn run(path: &Path) -> Result<(), ServerError> {
    let written: ServerConfig = hanse_runtime::config::load(path)?;
    telemetry::init(written.log_format);
    let clock = SystemClock::shared();
    let machine = Machine {
        lanes: Lanes::start(Arc::clone(&clock)).map_err(|error| ServerError::part("threads", error))?,
        clock,
        rng: SystemRng::shared(),
        supervisor: Supervisor::new(Shutdown::new()),
        metrics: Metrics::default(),
    };
    let _lock = files::lock_data_dir(&written.data_dir)?;
    files::check_free_space(&written.data_dir)?;
    let mut config = rejoin::resume(written.clone())?;
    let secrets = read_secrets(&config)?;
    let (gateway_listener, node, engine) = match begin(&config, &machine, &secrets).await {
        Err(error) if lost_data::is_loss(&error) => {
            let Some(record) = come_back(&config, &machine, &secrets, error).await? else {
                return Ok(());
            };
            config = rejoin::applied(written, &record);
            begin(&config, &machine, &secrets).await?
        }
        begun => begun?,
    };
    let outcome = serve(&config, &machine, secrets, (&node, engine), gateway_listener).await;
    // Consensus hands leadership over by itself when its phase comes.
    machine.supervisor.shut_down(PHASE_LIMIT).await;
    tracing::info!("stopped");
    outcome?;
    machine
        .supervisor
        .failure()
        .map_or(Ok(()), |failure| Err(ServerError::Task(failure)))
}

/// Listens, and starts consensus.
async fn begin(
    config: &ServerConfig,
    machine: &Machine,
    secrets: &Secrets,
) -> Result<(TcpListener, Node, SharedEngine), ServerError> {
    let gateway_listener = bind(config.gateway.listen, "the HTTPS gateway", "gateway.listen").await?;
    let raft_listener = bind(config.raft.listen, "Raft", "raft.listen").await?;
    let (node, engine) = start_node(config, machine, secrets, raft_listener).await?;
    Ok((gateway_listener, node, engine))
}

/// Asks the others for a new id, as data is missing or damaged here, and puts what is left aside. Nothing if the server was told to stop.
async fn come_back(
    config: &ServerConfig,
    machine: &Machine,
    secrets: &Secrets,
    loss: ServerError,
) -> Result<Option<Record>, ServerError> {
    let own = config.own_member().map(|member| member.raft.clone());
    let asked = Rejoin {
        old: config.id,
        name: config.name.clone(),
        address: own.unwrap_or_default(),
        members: founders(config),
        tls: tls_pem(secrets),
        settings: settings(config),
    };
    let stop = machine.supervisor.shutdown_token();
    lost_data::come_back(&rejoin::place(config), &asked, (&machine.clock, &stop), loss).await
}

async fn bind(address: SocketAddr, what: &'static str, key: &'static str) -> Result<TcpListener, ServerError> {
    TcpListener::bind(address).await.map_err(|source| ServerError::Listen {
        address,
        what,
        key,
        source,
    })
}

fn read_secrets(config: &ServerConfig) -> Result<Secrets, ServerError> {
    let tls = &config.tls;
    let ca_pem = files::read_public("the authority's certificate", &tls.ca)?;
    let ca_key = files::read_secret("the authority's key", &tls.ca_key)?;
    files::check_secret("the seal key", &tls.seal_key)?;
    Ok(Secrets {
        cert_pem: files::read_public("the server's certificate", &tls.cert)?,
        key_pem: files::read_secret("the server's key", &tls.key)?,
        ca: Ca::load(&ca_pem, &ca_key).map_err(|error| ServerError::part("the authority", error))?,
        sealer: Sealer::from_key_file(&tls.seal_key).map_err(|error| ServerError::part("sealing", error))?,
        ca_pem,
    })
}

async fn start_node(
    config: &ServerConfig,
    machine: &Machine,
    secrets: &Secrets,
    listener: TcpListener,
) -> Result<(Node, SharedEngine), ServerError> {
    let fault = |error| ServerError::part("the store", error);
    let engine = RocksEngine::open(&files::store_dir(&config.data_dir), &RocksOptions::default()).map_err(fault)?;
    let engine: SharedEngine = Arc::new(engine);
    let writer = LogWriter::start(Arc::clone(&engine), WriterOptions::default()).map_err(fault)?;
    let node_config = NodeConfig {
        id: config.id,
        name: config.name.clone(),
        listen: config.raft.listen.to_string(),
        addresses: BTreeMap::new(),
        data_dir: config.data_dir.join("raft"),
        tls: tls_pem(secrets),
        members: founders(config),
        settings: settings(config),
        version: VERSION.to_owned(),
    };
    let parts = NodeParts {
        writer,
        supervisor: machine.supervisor.clone(),
        clock: Arc::clone(&machine.clock),
        rng: Arc::clone(&machine.rng),
        listener: Some(listener),
    };
    let node = Node::start(node_config, parts)
        .await
        .map_err(|error| ServerError::part("consensus", error))?;
    let disk = files::DataDisk(config.data_dir.clone());
    node.watch_disk(disk, files::FREE_SPACE_LOW, &machine.supervisor);
    Ok((node, engine))
}

fn tls_pem(secrets: &Secrets) -> TlsPem {
    TlsPem {
        ca: secrets.ca_pem.clone(),
        cert: secrets.cert_pem.clone(),
        key: secrets.key_pem.clone(),
    }
}

fn settings(config: &ServerConfig) -> Settings {
    let mut turns = fair::Limits::default();
    if config.raft.loud_kib_per_second > 0 {
        turns.budget = u64::from(config.raft.loud_kib_per_second) << 10;
    }
    Settings {
        turns,
        heartbeat: Duration::from_millis(config.raft.heartbeat_ms),
        election_min: Duration::from_millis(config.raft.election_ms),
        election_max: Duration::from_millis(config.raft.election_ms.saturating_mul(2)),
        snapshot_rate: u64::from(config.raft.snapshot_mib_per_second) << 20,
        ..Settings::default()
    }
}

/// The servers that the system starts with, as consensus knows them.
pub(crate) fn founders(config: &ServerConfig) -> BTreeMap<u64, Member> {
    let member = |m: &MemberConfig| Member {
        name: m.name.clone(),
        address: m.raft.clone(),
    };
    config.members.iter().map(|m| (m.id, member(m))).collect()
}

/// SHA-256 (hex) of the authority's certificate.
fn fingerprint(ca_pem: &str) -> Result<String, ServerError> {
    let certs = load_certs(ca_pem).map_err(|error| ServerError::part("the authority", error))?;
    Ok(certs.first().map(|der| sha256_hex(der)).unwrap_or_default())
}

async fn serve(
    config: &ServerConfig,
    machine: &Machine,
    secrets: Secrets,
    (node, engine): (&Node, SharedEngine),
    gateway_listener: TcpListener,
) -> Result<(), ServerError> {
    let part = |name| move |error: hanse_tunnel::TunnelError| ServerError::part(name, error);
    let credentials = || Credentials::from_pem(&secrets.cert_pem, &secrets.key_pem, &secrets.ca_pem);
    let objects = Objects::new(node.council()).by(author(&config.name, &machine.clock, &machine.rng));
    let signer = Arc::new(Signer::new(&credentials().map_err(part("the tunnel"))?).map_err(part("the tunnel"))?);
    let door = door(config, machine, (node, &objects), &secrets.sealer);
    open_stores(config, machine, &secrets, (node, &objects)).await?;
    let events = Arc::new(Events {
        etcd: counted_services(config, machine, node),
        tenants: node.tenants(),
        objects: objects.clone(),
        ca: secrets.ca,
        clock: Arc::clone(&machine.clock),
        regions: OnceLock::new(),
        gateway: OnceLock::new(),
        door,
    });
    let own = credentials().map_err(part("the tunnel"))?;
    let hub = start_hub(config, machine, own, Arc::clone(&events))?;
    follow_registry(machine, (node, &objects), &hub);
    status::tell(node, Arc::clone(&hub) as _);
    let gateway = Gateway::new(GatewayParts {
        objects: objects.clone(),
        hub: Arc::clone(&hub) as _,
        signer,
        clock: Arc::clone(&machine.clock),
        rng: Arc::clone(&machine.rng),
        sealer: secrets.sealer.clone(),
        cluster_status: Arc::new(LiveStatus {
            node: node.clone(),
            objects: objects.clone(),
            agents_here: await_agents(node, Arc::clone(&hub) as _, &machine.clock, &machine.supervisor),
        }),
        backups: backups(config, machine, &secrets.sealer, (node, engine))?,
        metrics: machine.metrics.clone(),
        supervisor: machine.supervisor.clone(),
        lanes: machine.lanes.clone(),
        ca_sha256: fingerprint(&secrets.ca_pem)?,
        ca_pem: secrets.ca_pem.clone(),
        oidc: Some(identity_providers(config, machine, &secrets.sealer)?),
        audit_policy: config.audit.policy(),
        audit_sinks: audit_sinks(config, machine)?,
        limits: limits(config),
    });
    let pair = (secrets.cert_pem.as_str(), secrets.key_pem.as_str());
    listen(machine, &gateway, gateway_listener, pair)?;
    let regions = Regions::start(RegionsParts {
        server: config.name.clone(),
        objects: objects.clone(),
        tenants: node.tenants(),
        hub: Arc::clone(&hub) as _,
        sealer: secrets.sealer,
        clock: Arc::clone(&machine.clock),
        rng: Arc::clone(&machine.rng),
        supervisor: machine.supervisor.clone(),
    });
    let first = events.regions.set(regions).is_ok() && events.gateway.set(gateway).is_ok();
    debug_assert!(first, "both are started once");
    form(config, machine, (node, &objects), &secrets.cert_pem);
    signals::wait_for_the_end(&machine.supervisor.shutdown_token()).await
}

/// The operators' port, if there is to be one.
async fn open_stores(
    config: &ServerConfig,
    machine: &Machine,
    secrets: &Secrets,
    (node, objects): (&Node, &Objects),
) -> Result<(), ServerError> {
    let Some(store) = &config.store else { return Ok(()) };
    let listener = bind(store.listen, "operators", "store.listen").await?;
    let tls = DoorTls {
        cert: secrets.cert_pem.clone(),
        key: secrets.key_pem.clone(),
        ca: Some(secrets.ca_pem.clone()),
        revoked: None,
    };
    let behind = (node.tenants() as _, objects.clone());
    operators::open(config, listener, tls, behind, (&machine.supervisor, &machine.clock));
    tracing::info!(address = %store.listen, "the operators' port is open");
    Ok(())
}

/// A minute's worth may come at once.
const fn rate(per_minute: u32) -> Rate {
    Rate {
        per_minute,
        burst: per_minute,
    }
}

fn limits(config: &ServerConfig) -> Limits {
    Limits {
        audit: config.audit.kept(),
        logins: LoginLimits {
            by_address: rate(config.gateway.failed_logins_per_minute),
            steps: rate(config.gateway.login_steps_per_minute),
            ..LoginLimits::default()
        },
        ..Limits::default()
    }
}

/// Where new servers come in.
fn door(config: &ServerConfig, machine: &Machine, (node, objects): (&Node, &Objects), sealer: &Sealer) -> Door {
    Door {
        node: node.clone(),
        objects: objects.clone(),
        sealer: sealer.clone(),
        clock: Arc::clone(&machine.clock),
        rng: Arc::clone(&machine.rng),
        common: Common::of(config),
    }
}

/// What takes backups of the store, and puts tenants back into it.
fn backups(
    config: &ServerConfig,
    machine: &Machine,
    sealer: &Sealer,
    (node, engine): (&Node, SharedEngine),
) -> Result<Arc<LiveBackups>, ServerError> {
    let inbox = Inbox::in_data_dir(&config.data_dir, Arc::clone(&machine.rng))?;
    let backups = LiveBackups::new(node, engine, &machine.clock, sealer, inbox);
    Ok(Arc::new(backups))
}

/// The tenants' way into the store, and everything that the store counts among the process' metrics.
fn counted_services(config: &ServerConfig, machine: &Machine, node: &Node) -> hanse_state::etcd::Services {
    let (services, calls) = hanse_state::etcd::counted_services(node.tenants());
    let (counted, data_dir) = (node.clone(), config.data_dir.clone());
    machine.metrics.gather(move || {
        let own = lost_data::families(&data_dir);
        [counted.families(), calls.families().into(), meter::process(), own].concat()
    });
    services
}

/// How people log in: by the identity providers of the configuration, with what is in the files that it names, by others, which are
/// objects, and by passwords.
fn identity_providers(config: &ServerConfig, machine: &Machine, sealer: &Sealer) -> Result<Arc<Oidc>, ServerError> {
    let mut issuers = Vec::new();
    for issuer in &config.oidc {
        let secret = issuer.client_secret_file.as_deref();
        let ca = issuer.ca_file.as_deref();
        let files = OidcFiles {
            client_secret: secret
                .map(|path| files::read_secret("the secret of an identity provider", path))
                .transpose()?,
            ca: ca
                .map(|path| files::read_public("the authority of an identity provider", path))
                .transpose()?,
        };
        issuers.push((issuer.clone(), files));
    }
    let session = Duration::from_secs(config.gateway.login_seconds);
    let url = &config.gateway.external_url;
    Oidc::new(issuers, sealer.clone(), url, session, &machine.clock)
        .map(|oidc| Arc::new(oidc.with_passwords(config.gateway.password_logins)))
        .map_err(|error| ServerError::part("logins", error))
}

/// Those of the configuration, with what is in the files that it names.
fn audit_sinks(config: &ServerConfig, machine: &Machine) -> Result<AuditSinks, ServerError> {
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
                .map(|path| files::read_public("the authority of an audit sink", path))
                .transpose()?,
        };
        sinks.push((sink.clone(), files));
    }
    AuditSinks::new(&config.name, sinks, &machine.clock).map_err(|error| ServerError::part("the audit", error))
}

fn start_hub(
    config: &ServerConfig,
    machine: &Machine,
    credentials: Credentials,
    events: Arc<Events>,
) -> Result<Arc<Hub>, ServerError> {
    let hub_config = HubConfig {
        listen: config.tunnel.listen,
        credentials,
        version: VERSION.to_owned(),
        settings: hanse_tunnel::Settings::default(),
        lanes: machine.lanes.clone(),
    };
    let parts = Parts {
        clock: Arc::clone(&machine.clock),
        rng: Arc::clone(&machine.rng),
        supervisor: machine.supervisor.clone(),
    };
    let hub = Hub::start(hub_config, parts, events).map_err(|error| ServerError::part("the tunnel", error))?;
    Ok(Arc::new(hub))
}

fn listen(
    machine: &Machine,
    gateway: &Gateway,
    listener: TcpListener,
    (cert_pem, key_pem): (&str, &str),
) -> Result<(), ServerError> {
    let fault = |error| ServerError::part("the server's certificate", error);
    let chain = load_certs(cert_pem).map_err(fault)?;
    let key = load_key(key_pem).map_err(fault)?;
    let tls = hanse_gateway::tls_config(chain, key).map_err(|error| ServerError::part("the gateway", error))?;
    let gateway = gateway.clone();
    machine.supervisor.spawn(TaskKind::Listener, "gateway", async move {
        Ok(gateway.serve(listener, tls).await?)
    });
    Ok(())
}

/// Starts what tells agents of the servers, and says who is let in.
fn follow_registry(machine: &Machine, (node, objects): (&Node, &Objects), hub: &Arc<Hub>) {
    let kind = TaskKind::BestEffort;
    let servers = Follow::Servers(node.clone(), Arc::clone(hub));
    for (name, follow) in [("servers", servers), ("agents", Follow::Agents(Arc::clone(hub)))] {
        let stop = machine.supervisor.shutdown_token().phase(kind.phase());
        let task = follow.run(objects.clone(), Arc::clone(&machine.clock), stop);
        machine.supervisor.spawn(kind, format!("who the {name} are"), task);
    }
}

/// Starts what follows the members of the cluster.
fn follow_members(machine: &Machine, node: &Node, objects: &Objects) {
    let spawn = |kind: TaskKind, name: &'static str, task: futures::future::BoxFuture<'static, _>| {
        machine.supervisor.spawn(kind, name, task);
    };
    let stop = |kind: TaskKind| machine.supervisor.shutdown_token().phase(kind.phase());
    let clock = || Arc::clone(&machine.clock);
    let kind = TaskKind::BestEffort;
    let sweep = membership::sweep(node.clone(), objects.clone(), clock(), stop(kind));
    spawn(kind, "entries of removed servers", Box::pin(sweep));
    let progress = membership::tell_progress(node.clone(), clock(), stop(kind));
    spawn(kind, "progress", Box::pin(progress));
    let leaders = leadership::keep(node.clone(), objects.clone(), clock(), stop(kind));
    spawn(kind, "places of leaders", Box::pin(leaders));
}

/// Becomes part of the cluster and makes sure of the first objects, while everything else already answers that it waits.
fn form(config: &ServerConfig, machine: &Machine, (node, objects): (&Node, &Objects), cert_pem: &str) {
    follow_members(machine, node, objects);
    let (seed, node, objects) = (seed(config, cert_pem), node.clone(), objects.clone());
    let joins = config.raft.joins;
    let (clock, rng) = (Arc::clone(&machine.clock), Arc::clone(&machine.rng));
    let stop = machine.supervisor.shutdown_token();
    machine
        .supervisor
        .spawn(TaskKind::Controller, "forming the cluster", async move {
            let work = async {
                if joins {
                    node.join(FORMING).await?;
                } else {
                    node.initialize(FORMING).await?;
                }
                while let Err(error) = bootstrap(&objects, clock.as_ref(), rng.as_ref(), &seed).await {
                    tracing::info!(error = chain(&error), "the first objects cannot be written yet");
                    clock.sleep(BOOTSTRAP_RETRY).await;
                }
                tracing::info!("ready");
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
        clusters: Vec::new(),
    }
}
