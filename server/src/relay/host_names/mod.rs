//! Passes TLS connections for a tenant cluster's host name to its API server, on the path that its nodes use.
//!
//! The server cannot tell whether such a client ever authenticates. Its connection therefore has a budget apart from
//! those of nodes, and never wakes a tenant cluster. It does keep one awake.

#[cfg(test)]
mod tests;

use async_trait::async_trait;
use hanse_api::name::project_of_namespace;
use hanse_api::tenants::host_name::{HostNameSettings, TenantDomain};
use hanse_base::clock::SharedClock;
use hanse_gateway::{Authorizer, Charge, Gateway, Passthrough, SleepTracker};
use hanse_regions::Regions;
use hanse_shares::{Capacity, Eviction, Holder, Meter, Pools};
use hanse_telemetry::metrics::{self, GaugeGuard, IntCounterVec, IntGauge, Registry};
use hanse_tunnel::{DialError, DialFor, Hub, TunnelIo, splice};
use rustls::AlertDescription;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt as _;

/// Connections to the tenant clusters of one host. With those of nodes, they leave streams for the gateway's requests.
const CONNECTIONS_OF_HOST: Capacity = Capacity {
    total: 1536,
    per_customer: 512,
};
/// Minimum time for which a connection counts against the limits, so that they also bound the rate of handshakes.
const MIN_CHARGE: Duration = Duration::from_secs(1);
/// Interval at which an open connection is checked again.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The state of a tenant cluster that has a host name.
#[derive(Clone, Default)]
struct Route {
    /// Host cluster and host epoch.
    host: (String, u64),
    project: String,
    settings: HostNameSettings,
    is_asleep: bool,
    is_suspended: bool,
}

/// What the relay needs from the rest of the server.
#[async_trait]
trait Tenants: Send + Sync {
    /// Returns `None` if `tenant` has no host name, or is being deleted.
    async fn route(&self, tenant: &str) -> Option<Route>;
    async fn dial(&self, cluster: &str, tenant: &str) -> Result<TunnelIo, DialError>;
    /// Keeps `tenant` awake until the result is dropped.
    async fn keep_awake(&self, tenant: &str) -> io::Result<Box<dyn Send>>;
}

struct LiveTenants {
    regions: Regions,
    authorizer: Arc<Authorizer>,
    sleep: Arc<SleepTracker>,
    hub: Hub,
}

#[async_trait]
impl Tenants for LiveTenants {
    async fn route(&self, tenant: &str) -> Option<Route> {
        let (key, mut route) = self.regions.hosts().read(tenant, |cache| {
            let key = cache.tenant_ref(tenant).filter(|key| cache.domain_of(key).is_some())?;
            let (vci, store) = cache.placed(key)?;
            let route = Route {
                host: (store.spec.cluster.clone(), store.spec.epochs.current()),
                project: project_of_namespace(&key.namespace)?.to_owned(),
                settings: cache.config(key).host_name.clone()?,
                is_asleep: vci.object.status.is_asleep(),
                is_suspended: false,
            };
            Some((key.clone(), route))
        })?;
        route.is_suspended = !self.authorizer.allows_passthrough(&route.project, &key.name).await;
        Some(route)
    }

    async fn dial(&self, cluster: &str, tenant: &str) -> Result<TunnelIo, DialError> {
        self.hub.dial_api_server(cluster, tenant, DialFor::Anonymous).await
    }

    async fn keep_awake(&self, tenant: &str) -> io::Result<Box<dyn Send>> {
        let key = self.regions.cache().read(|cache| cache.tenant_ref(tenant).cloned());
        let key = key.ok_or(io::ErrorKind::NotFound)?;
        let project = project_of_namespace(&key.namespace).ok_or(io::ErrorKind::NotFound)?;
        self.sleep
            .track_passthrough(project, &key.name)
            .await
            .map_err(io::Error::other)
    }
}

/// Reason for rejecting a connection: its label in metrics, and the alert that the client receives.
#[derive(Clone, Copy)]
struct Rejection(&'static str, AlertDescription);

const UNKNOWN: Rejection = Rejection("unknown", AlertDescription::UnrecognisedName);
const DENIED: Rejection = Rejection("denied", AlertDescription::AccessDenied);
const SUSPENDED: Rejection = Rejection("suspended", AlertDescription::AccessDenied);
const ASLEEP: Rejection = Rejection("asleep", AlertDescription::InternalError);
const LIMITED: Rejection = Rejection("limited", AlertDescription::InternalError);
const UNAVAILABLE: Rejection = Rejection("unavailable", AlertDescription::InternalError);

struct HostNames {
    domain: TenantDomain,
    tenants: Arc<dyn Tenants>,
    clock: SharedClock,
    by_host: Pools,
    attempts: IntCounterVec,
    open: IntGauge,
}

/// Lets `gateway` serve the host names of tenant clusters, if the installation has a domain for them.
pub(crate) fn start(gateway: &Gateway, hub: &Hub, regions: &Regions, clock: &SharedClock, registry: &Registry) {
    let Some(domain) = regions.cache().read(|cache| cache.tenant_domain.clone()) else {
        return;
    };
    let tenants = Arc::new(LiveTenants {
        regions: regions.clone(),
        authorizer: gateway.authorizer(),
        sleep: gateway.sleep_tracker(),
        hub: hub.clone(),
    });
    gateway.serve_passthrough(HostNames::new(domain, tenants, Arc::clone(clock), registry));
}

impl HostNames {
    fn new(domain: TenantDomain, tenants: Arc<dyn Tenants>, clock: SharedClock, registry: &Registry) -> Self {
        let help = "Number of attempts to connect to the host name of a tenant cluster.";
        let attempts = metrics::counter_vec("hanse_gateway_passthrough_attempts_total", help, &["result"]);
        let help = "Number of open connections to the host names of tenant clusters.";
        let open = metrics::gauge("hanse_gateway_passthrough_connections", help);
        Self {
            domain,
            tenants,
            clock,
            by_host: Pools::new(
                CONNECTIONS_OF_HOST,
                Meter::registered("host-name-connections", registry),
            ),
            attempts: metrics::register(registry, attempts),
            open: metrics::register(registry, open),
        }
    }

    /// Returns the route of `tenant` if `client` may be connected to it now.
    async fn check(&self, tenant: &str, client: IpAddr) -> Result<Route, Rejection> {
        match self.tenants.route(tenant).await.ok_or(UNKNOWN)? {
            route if !route.settings.allows(client) => Err(DENIED),
            route if route.is_suspended => Err(SUSPENDED),
            route if route.is_asleep => Err(ASLEEP),
            route => Ok(route),
        }
    }

    async fn reject(&self, mut io: TunnelIo, Rejection(result, alert): Rejection) -> io::Result<()> {
        self.attempts.with_label_values(&[result]).inc();
        // A record with one fatal alert (RFC 8446, sections 5.1 and 6).
        io.write_all(&[21, 3, 3, 0, 2, 2, alert.into()]).await
    }

    /// Copies bytes until the connection ends, is no longer allowed, or leads to a previous host.
    async fn relay(&self, host: &(String, u64), tenant: &str, client: IpAddr, io: TunnelIo) -> io::Result<()> {
        let (cluster, _) = host;
        let upstream = match self.tenants.dial(cluster, tenant).await {
            Ok(upstream) => upstream,
            Err(error) => return self.reject(io, UNAVAILABLE).await.and(Err(io::Error::other(error))),
        };

        let _awake = self.tenants.keep_awake(tenant).await?;
        self.attempts.with_label_values(&["connected"]).inc();
        let _counted = GaugeGuard::new(&self.open);

        let revoked = async {
            while self
                .check(tenant, client)
                .await
                .is_ok_and(|current| current.host == *host)
            {
                self.clock.sleep(CHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            result = splice(io, upstream, &*self.clock) => result.map_err(io::Error::other),
            () = revoked => Ok(()),
        }
    }
}

#[async_trait]
impl Passthrough for HostNames {
    fn tenant<'a>(&self, server_name: &'a str) -> Option<&'a str> {
        self.domain.tenant(server_name)
    }

    async fn serve(&self, tenant: &str, client: IpAddr, io: TunnelIo, charge: &Charge<'_>) -> io::Result<()> {
        let route = match self.check(tenant, client).await {
            Ok(route) => route,
            Err(rejection) => return self.reject(io, rejection).await,
        };

        let holder = Holder::project(&route.project).visitors().member(tenant).client(client);
        let eviction = Eviction::default();
        let Ok(_share) = self.by_host.of(&route.host.0).acquire(&holder, 1, &eviction) else {
            return self.reject(io, LIMITED).await;
        };
        charge(&holder);

        let relaying = async {
            tokio::join!(
                self.relay(&route.host, tenant, client, io),
                self.clock.sleep(MIN_CHARGE)
            )
        };
        let (result, ()) = eviction.run(relaying).await.map_err(io::Error::other)?;
        result
    }
}
