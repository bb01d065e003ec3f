//! Enrols real nodes, and relays connections between each node and the agents that host its tenant cluster.
//!
//! A node's tenant comes from its credential, and a tenant's hosts from this server's cache. Neither end names the
//! other's identity, so a node reaches only its own API server, and an agent only the nodes of its own tenants.

#[cfg(test)]
mod tests;

use super::agent_sync::{list_local, server_list};
use super::tunnel_handlers::TunnelHandlers;
use async_trait::async_trait;
use futures::future::BoxFuture;
use hanse_api::Conditions;
use hanse_api::fleet::Routes;
use hanse_api::fleet::intent::ControlPlaneConfig;
use hanse_api::kinds::{KindName, NODE_CLAIMS, NODE_CREDENTIALS, REVOKED_KEYS, SERVERS};
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::credential::SUSPENDED;
use hanse_api::nodes::join::{NodeBootstrap, cluster_dns};
use hanse_api::status::{ApiResult, Reason};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::{Supervisor, TaskKind, error_chain};
use hanse_crypto::pki::Ca;
use hanse_crypto::seal::{SealError, Sealer};
use hanse_gateway::Authorizer;
use hanse_nodes::credentials::{self, CredentialError, Home};
use hanse_regions::{HostCheckError, Regions, tenant_pki};
use hanse_shares::{Capacity, Eviction, Holder, Meter, Pools};
use hanse_state::Registries;
use hanse_state::objects::{ObjectError, ObjectEvent, Objects};
use hanse_telemetry::metrics::{self, GaugeGuard, IntCounterVec, IntGaugeVec, Registry};
use hanse_tunnel::routing::{choose_host, wait_until_replaced};
use hanse_tunnel::{
    DialError, DialHead, EnrolledNode, EnrolmentToken, Hub, NodeEnrolments, NodeEvents, NodeGrant, NodeRejection,
    TunnelIo, Upstream,
};
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Interval at which an open connection checks that its host may still serve its tenant.
const HOST_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Minimum time between two checks of all nodes. Any user can change some permission.
const MIN_RECHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Delay before a watch is restarted.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Connections of the nodes of one host's tenant clusters, in one direction. They share the streams of the agent's
/// connection with users' requests.
const CONNECTIONS_OF_HOST: Capacity = Capacity {
    total: 6144,
    per_customer: 4096,
};
/// Maximum length of the address that an agent asks for: a DNS name and a port.
const MAX_ADDRESS_BYTES: usize = 260;

/// What the relay needs to know about tenant clusters.
trait Tenants: Send + Sync {
    /// Returns the hosts that serve `tenant`.
    fn routes(&self, tenant: &str) -> Option<Routes>;
    /// Returns the host epoch of `cluster`, if it is a host of `tenant`.
    fn epoch(&self, cluster: &str, tenant: &str) -> Option<u64>;
    /// Fails unless `cluster` is a host of `tenant` at `epoch`.
    fn check(&self, cluster: &str, tenant: &str, epoch: u64) -> Result<(), HostCheckError>;
    /// Returns the namespace of `tenant`.
    fn namespace(&self, tenant: &str) -> Option<String>;
    /// Returns the sealed keys of `tenant`, and the settings of its control plane.
    fn settings(&self, tenant: &str) -> Option<(String, ControlPlaneConfig)>;
}

impl Tenants for OnceLock<Regions> {
    fn routes(&self, tenant: &str) -> Option<Routes> {
        self.get()?.hosts().routes(tenant)
    }

    fn epoch(&self, cluster: &str, tenant: &str) -> Option<u64> {
        self.get()?.hosts().read(tenant, |cache| {
            let store = &cache.host_of(tenant)?.object.spec;
            store.host(cluster).map(|host| host.epoch)
        })
    }

    fn check(&self, cluster: &str, tenant: &str, epoch: u64) -> Result<(), HostCheckError> {
        let regions = self.get().ok_or_else(|| HostCheckError::UnknownTenant {
            tenant: tenant.to_owned(),
        })?;
        regions.hosts().check(cluster, tenant, epoch).map(drop)
    }

    fn namespace(&self, tenant: &str) -> Option<String> {
        let (namespace, _) = self.get()?.hosts().namespaced_name(tenant)?;
        Some(namespace)
    }

    fn settings(&self, tenant: &str) -> Option<(String, ControlPlaneConfig)> {
        self.get()?.hosts().read(tenant, |cache| {
            let object_ref = cache.tenant_ref(tenant)?;
            let (vci, store) = cache.placed(object_ref)?;
            let control_plane = cache.config(object_ref).control_plane_of(&vci.object);
            Some((store.spec.sealed_pki.clone(), control_plane))
        })
    }
}

/// What the relay needs to know about the users who have added machines of their own.
#[async_trait]
trait Permissions: Send + Sync {
    /// Fails with 403 if the machine of `claim` is suspended.
    async fn check(&self, claim: &NodeClaim) -> ApiResult<()>;
}

#[async_trait]
impl Permissions for Authorizer {
    async fn check(&self, claim: &NodeClaim) -> ApiResult<()> {
        self.authorize_machine(claim).await
    }
}

struct Metrics {
    enrolments: IntCounterVec,
    dials: IntCounterVec,
    connections: IntGaugeVec,
}

impl Metrics {
    fn new(registry: &Registry) -> Self {
        let enrolments = metrics::counter_vec("hanse_node_enrolments_total", "Join requests of nodes.", &["result"]);
        let dials = metrics::counter_vec(
            "hanse_node_relay_dials_total",
            "Requests for connections to and from nodes.",
            &["direction", "result"],
        );
        let connections = metrics::gauge_vec(
            "hanse_node_relay_connections",
            "Open connections to and from nodes.",
            &["direction"],
        );
        Self {
            enrolments: metrics::register(registry, enrolments),
            dials: metrics::register(registry, dials),
            connections: metrics::register(registry, connections),
        }
    }
}

/// The connections of one direction.
struct Direction {
    label: &'static str,
    by_host: Pools,
}

impl Direction {
    fn new(label: &'static str, meter: Meter) -> Self {
        let by_host = Pools::new(CONNECTIONS_OF_HOST, meter);
        Self { label, by_host }
    }
}

/// The server's decisions about nodes.
struct NodeRelay {
    objects: Objects,
    registries: Registries,
    tenants: Arc<dyn Tenants>,
    permissions: Arc<dyn Permissions>,
    ca: Arc<Ca>,
    sealer: Sealer,
    clock: SharedClock,
    metrics: Metrics,
    from_node: Direction,
    to_node: Direction,
}

/// Lets `hub` serve nodes until the server shuts down.
pub(crate) fn start(
    hub: &Hub,
    handlers: &TunnelHandlers,
    registries: Registries,
    authorizer: Arc<Authorizer>,
    registry: &Registry,
    supervisor: &Supervisor,
) {
    let mut changes = authorizer.permission_changes();
    let nodes = hub.clone();
    let clock = Arc::clone(&handlers.clock);
    spawn(supervisor, "permissions of nodes".to_owned(), async move {
        loop {
            changes.changed().await;
            nodes.recheck_nodes(None);
            clock.sleep(MIN_RECHECK_INTERVAL).await;
        }
    });

    let relay = NodeRelay {
        objects: handlers.objects.clone(),
        registries,
        tenants: Arc::clone(&handlers.regions) as _,
        permissions: authorizer,
        ca: Arc::clone(&handlers.authority.ca),
        sealer: handlers.join_handler.keyring.sealer(),
        clock: Arc::clone(&handlers.clock),
        metrics: Metrics::new(registry),
        from_node: Direction::new("from_node", Meter::registered("connections-from-nodes", registry)),
        to_node: Direction::new("to_node", Meter::registered("connections-to-nodes", registry)),
    };
    relay.serve(hub, supervisor);

    let hub = hub.clone();
    metrics::register_callback(registry, "node_sessions", move || {
        let count = u64::try_from(hub.node_count()).unwrap_or(u64::MAX);
        let help = "Nodes that are connected to this server.";
        vec![metrics::gauge_value("hanse_node_sessions", help, count)]
    });
}

fn spawn(supervisor: &Supervisor, name: String, task: impl Future<Output = Infallible> + Send + 'static) {
    let stop = supervisor.shutdown_token().phase(TaskKind::Session.phase());
    supervisor.spawn(TaskKind::Session, name, async move {
        stop.run_until_cancelled(task).await;
        Ok(())
    });
}

/// Disconnects each node whose object of this kind is deleted. It watches the local replica, so it needs no quorum.
async fn follow_deletions(objects: Objects, kind: KindName, hub: Hub, clock: SharedClock) -> Infallible {
    loop {
        if let Err(error) = watch_deletions(&objects, &kind, &hub).await {
            tracing::debug!(kind = kind.plural, %error, "cannot watch for deleted nodes; will retry");
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
}

/// Runs [`follow_deletions`] for each regional registry of this server.
async fn follow_regions(registries: Registries, hub: Hub, clock: SharedClock) -> Infallible {
    let mut changes = registries.subscribe();
    loop {
        let mut all = Vec::new();
        for (_, objects) in registries.all() {
            for kind in [NODE_CREDENTIALS, NODE_CLAIMS] {
                all.push(follow_deletions(objects.clone(), kind, hub.clone(), Arc::clone(&clock)));
            }
        }
        let has_any = !all.is_empty();
        tokio::select! {
            _ = changes.changed() => {}
            _ = futures::future::join_all(all), if has_any => {}
        }
    }
}

async fn watch_deletions(objects: &Objects, kind: &KindName, hub: &Hub) -> Result<(), ObjectError> {
    let watch = objects.watch(kind, None, 0).await;
    // This covers the deletions that happened while there was no watch.
    hub.recheck_nodes(None);
    let mut watch = watch?;
    while let Some(event) = watch.next().await {
        match event? {
            ObjectEvent::Deleted { old, .. } if kind.plural == NODE_CREDENTIALS.plural => {
                hub.recheck_nodes(Some(&old.name));
            }
            ObjectEvent::Deleted { old, .. } => match hanse_api::json::from_slice::<NodeClaim>(&old.value) {
                Ok(claim) => hub.recheck_nodes(Some(&claim.metadata.uid)),
                Err(_unknown_uid) => hub.recheck_nodes(None),
            },
            ObjectEvent::Put { .. } | ObjectEvent::Progress { .. } => {}
            ObjectEvent::Expired { .. } => break,
        }
    }
    Ok(())
}

fn no_host() -> DialError {
    DialError::Unavailable("this server knows of no host of the tenant cluster".to_owned())
}

impl NodeRelay {
    fn serve(self, hub: &Hub, supervisor: &Supervisor) {
        for kind in [NODE_CREDENTIALS, NODE_CLAIMS] {
            let follow = follow_deletions(self.objects.clone(), kind, hub.clone(), Arc::clone(&self.clock));
            spawn(supervisor, format!("deleted {}", kind.plural), follow);
        }
        let follow = follow_regions(self.registries.clone(), hub.clone(), Arc::clone(&self.clock));
        spawn(supervisor, "deleted regional nodes".to_owned(), follow);
        hub.serve_nodes(Arc::new(self));
    }

    async fn home(&self, claim_uid: &str) -> Result<Home, CredentialError> {
        Home::confirm(&self.objects, &self.registries, claim_uid, &*self.clock).await
    }

    /// Fails if the machine of `claim` is suspended, and keeps the claim's condition in line with that.
    async fn check_grantor(&self, home: &Home, claim: &NodeClaim) -> Result<(), CredentialError> {
        // A region that is cut off learns of no change of permissions, so the last decision stands.
        if home.is_delegated && !self.objects.store().has_leader() && !claim.status.conditions.is_true(SUSPENDED) {
            return Ok(());
        }
        let denial = match self.permissions.check(claim).await {
            Err(status) if status.reason != Reason::Forbidden => return Err(CredentialError::Grantor(status)),
            result => result.err(),
        };
        let cause = denial.as_ref().map(|status| status.message.as_str());
        if home.is_current {
            credentials::record_suspension(&home.objects, claim, cause, self.clock.wall()).await?;
        }
        denial.map_or(Ok(()), |status| Err(CredentialError::Grantor(status)))
    }

    async fn grant(&self, home: Home, claim: &str, key_sha256: &str) -> Result<Option<NodeGrant>, BoxError> {
        let Some(claim) = credentials::authorize(&home.objects, claim, key_sha256).await? else {
            home.current()?;
            return Ok(None);
        };
        // After an error the node keeps dialing, so it returns when its suspension ends.
        self.check_grantor(&home, &claim).await?;
        Ok(Some(NodeGrant {
            tenant: claim.status.tenant_uid,
            name: claim.metadata.name,
        }))
    }

    async fn enrol_node(&self, token: &EnrolmentToken, csr_pem: &str) -> Result<EnrolledNode, CredentialError> {
        let ca = &*self.ca;
        let sealer = &self.sealer;
        let home = self.home(token.id()).await?;
        let objects = home.reachable()?;
        let now = self.clock.wall();

        if !home.is_current {
            let requested = credentials::request_key(objects, token, csr_pem, now).await;
            requested.map_err(|error| home.qualify(error))?;
        }
        let enrolment = credentials::enrol(objects, ca, sealer, token, csr_pem, now).await?;
        self.check_grantor(&home, &enrolment.claim).await?;

        let tenant = &enrolment.claim.status.tenant_uid;
        let Some((sealed_pki, control_plane)) = self.tenants.settings(tenant) else {
            return Err(CredentialError::NoTenant(enrolment.bootstrap.name));
        };
        let pki = tenant_pki::open(&self.sealer, tenant, &sealed_pki).map_err(|_| SealError::Open)?;

        let servers = list_local(&self.objects, &SERVERS).await?;
        let revoked = list_local(&self.objects, &REVOKED_KEYS).await?;
        let bootstrap = NodeBootstrap {
            ca_pem: pki.ca_bundle(),
            cluster_dns: cluster_dns(control_plane.service_cidr()).to_string(),
            cluster_domain: control_plane.cluster_domain().to_owned(),
            servers: server_list(&servers, &revoked),
            ..enrolment.bootstrap
        };

        Ok(EnrolledNode {
            cert_pem: enrolment.cert_pem,
            ca_pem: self.ca.cert_pem().to_owned(),
            join_info: serde_json::json!(bootstrap).to_string().into(),
        })
    }

    /// Runs `dial` within the limits. The connection ends once `cluster` is no longer a host of `tenant` at `epoch`, or
    /// a smaller holder needs its share.
    async fn connect(
        &self,
        direction: &Direction,
        tenant: &str,
        cluster: &str,
        epoch: u64,
        dial: impl Future<Output = Result<TunnelIo, DialError>>,
    ) -> Result<Upstream, DialError> {
        let namespace = self.tenants.namespace(tenant).unwrap_or_default();
        let holder = Holder::of_namespace(&namespace).member(tenant);
        let eviction = Eviction::default();
        let share = direction.by_host.of(cluster).acquire(&holder, 1, &eviction);
        let share = share.map_err(|over_share| DialError::Unavailable(over_share.to_string()))?;

        let io = dial.await?;
        let counted = GaugeGuard::new(&self.metrics.connections.with_label_values(&[direction.label]));
        let tenants = Arc::clone(&self.tenants);
        let clock = Arc::clone(&self.clock);
        let tenant = tenant.to_owned();
        let cluster = cluster.to_owned();
        let until = Box::pin(async move {
            let _held = (share, counted);
            while tenants.check(&cluster, &tenant, epoch).is_ok() {
                tokio::select! {
                    () = clock.sleep(HOST_CHECK_INTERVAL) => {}
                    _over_share = eviction.wait() => return,
                }
            }
        });
        Ok(Upstream { io, until })
    }

    /// Connects a node to its tenant's host, or to the other one if that fails.
    async fn connect_node(&self, hub: &Hub, node: &NodeGrant) -> Result<Upstream, DialError> {
        let tenant = &node.tenant;
        let routes = self.tenants.routes(tenant).ok_or_else(no_host)?;
        let first = choose_host(hub, &routes, None);
        let error = match self.connect_to_host(hub, tenant, first).await {
            Ok(upstream) => return Ok(upstream),
            Err(error) => error,
        };

        // The hosts may have changed during that attempt.
        let routes = self.tenants.routes(tenant).ok_or_else(no_host)?;
        let second = choose_host(hub, &routes, Some(first));
        if second == first {
            return Err(error);
        }
        self.connect_to_host(hub, tenant, second).await
    }

    /// Connects to the API server of `tenant` on `cluster`. The attempt and the connection end if another host takes
    /// over from that one because it is lost, so that clients need not wait for their own timeouts.
    async fn connect_to_host(&self, hub: &Hub, tenant: &str, cluster: &str) -> Result<Upstream, DialError> {
        let epoch = self.tenants.epoch(cluster, tenant).ok_or_else(no_host)?;
        let dial = hub.dial_api_server(cluster, tenant);
        let mut replaced = self.replaced(hub, tenant, cluster);
        let Upstream { io, until } = tokio::select! {
            connected = self.connect(&self.from_node, tenant, cluster, epoch, dial) => connected?,
            () = &mut replaced => {
                return Err(DialError::Unavailable("the host of the tenant cluster does not respond".to_owned()));
            }
        };

        let until = Box::pin(async move {
            tokio::select! {
                () = until => {}
                () = replaced => {}
            }
        });
        Ok(Upstream { io, until })
    }

    /// Returns a future that completes once `cluster` is lost and another host serves `tenant`.
    fn replaced(&self, hub: &Hub, tenant: &str, cluster: &str) -> BoxFuture<'static, ()> {
        let hub = hub.clone();
        let tenants = Arc::clone(&self.tenants);
        let clock = Arc::clone(&self.clock);
        let tenant = tenant.to_owned();
        let cluster = cluster.to_owned();
        Box::pin(async move {
            wait_until_replaced(&hub, &*clock, &cluster, || tenants.routes(&tenant)).await;
        })
    }

    async fn connect_agent(&self, hub: &Hub, cluster: &str, head: DialHead) -> Result<Upstream, DialError> {
        let epoch = head.epoch;
        let checked = self.tenants.check(cluster, &head.tenant, epoch);
        checked.map_err(|rejection| match rejection {
            HostCheckError::UnknownTenant { .. } => no_host(),
            HostCheckError::UnknownEpoch { .. } => {
                DialError::Unavailable(format!("this server does not know host epoch {epoch} yet"))
            }
            HostCheckError::WrongHost { .. } | HostCheckError::StaleEpoch { .. } => DialError::Failed(format!(
                "cluster {cluster} does not host the tenant cluster at epoch {epoch}"
            )),
        })?;
        if !(1..=MAX_ADDRESS_BYTES).contains(&head.address.len()) {
            return Err(DialError::Failed("the address must be host:port".to_owned()));
        }

        let node = NodeGrant {
            tenant: head.tenant,
            name: head.node,
        };
        let dial = hub.dial_from_node(&node, &head.address);
        self.connect(&self.to_node, &node.tenant, cluster, epoch, dial).await
    }

    fn count(&self, direction: &Direction, outcome: Result<Upstream, DialError>) -> Result<Upstream, DialError> {
        let result = match &outcome {
            Ok(_) => "connected",
            Err(DialError::Unavailable(_)) => "unavailable",
            Err(DialError::Failed(_)) => "failed",
        };
        self.metrics.dials.with_label_values(&[direction.label, result]).inc();
        outcome
    }
}

#[async_trait]
impl NodeEnrolments for NodeRelay {
    async fn enrol(&self, token: &str, csr_pem: &str) -> Result<EnrolledNode, NodeRejection> {
        let rejection = |error: CredentialError| NodeRejection {
            message: error.to_string(),
            retryable: error.retryable(),
        };
        let token = EnrolmentToken::parse(token).map_err(|_| rejection(CredentialError::InvalidToken))?;
        let outcome = self.enrol_node(&token, csr_pem).await;

        let result = match &outcome {
            Ok(_) => "enrolled",
            Err(CredentialError::Used(_)) => "reused",
            Err(error) if error.retryable() => "unavailable",
            Err(_) => "rejected",
        };
        self.metrics.enrolments.with_label_values(&[result]).inc();

        match &outcome {
            Ok(_) => tracing::info!(claim = token.id(), "enrolled a node"),
            Err(error) => tracing::warn!(claim = token.id(), error = error_chain(error), "rejected a node"),
        }
        outcome.map_err(rejection)
    }
}

#[async_trait]
impl NodeEvents for NodeRelay {
    async fn authorize(&self, claim: &str, key_sha256: &str) -> Result<Option<NodeGrant>, BoxError> {
        self.grant(self.home(claim).await?, claim, key_sha256).await
    }

    async fn reauthorize(&self, claim: &str, key_sha256: &str) -> Result<Option<NodeGrant>, BoxError> {
        let home = Home::find(&self.objects, &self.registries, claim).await?;
        self.grant(home, claim, key_sha256).await
    }

    async fn node_dial(&self, hub: &Hub, node: &NodeGrant) -> Result<Upstream, DialError> {
        let outcome = self.connect_node(hub, node).await;
        self.count(&self.from_node, outcome)
    }

    async fn agent_dial(&self, hub: &Hub, cluster: &str, head: DialHead) -> Result<Upstream, DialError> {
        let outcome = self.connect_agent(hub, cluster, head).await;
        self.count(&self.to_node, outcome)
    }
}
