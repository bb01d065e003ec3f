//! Protection against server-side request forgery, for URLs that project members supply.
//!
//! A guarded client checks an IP address in the URL before each request. For a name, the check is part of the lookup
//! whose result the client connects to, so DNS rebinding gains nothing. The client uses no proxy, because a proxy would
//! do its own lookup, and follows no redirects.

use crate::address::{Host, Hosts, Network, Rule, Scope, is_on_host};
use hanse_base::clock::{SharedClock, timeout};
use parking_lot::Mutex;
use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum number of concurrent DNS lookups. Each occupies a thread, even after its caller has given up.
const MAX_LOOKUPS: usize = 128;
/// Maximum number of addresses of one name that are considered.
const MAX_ADDRESSES: usize = 64;
/// Time for which the addresses of a server's name are reused.
const SERVER_LOOKUP_TTL: Duration = Duration::from_secs(30);
/// Timeout for the lookup of a server's name. After a failure, the previous addresses stay protected.
const SERVER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The `[outbound]` section of `server.toml`. By default, only public HTTPS destinations are allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct OutboundConfig {
    /// Further destinations, which may also use plain HTTP. A loopback address or an address of a server is allowed
    /// only by a rule for exactly that address.
    #[schemars(with = "Vec<String>")]
    pub allow: Vec<Rule>,
    /// Public networks that are treated like private ones. `allow` makes exceptions from them.
    #[schemars(with = "Vec<String>")]
    pub deny: Vec<Network>,
}

impl OutboundConfig {
    /// Returns true if both lists are empty.
    pub fn is_empty(&self) -> bool {
        self.allow.is_empty() && self.deny.is_empty()
    }

    /// Decides whether a connection to `ip` is allowed. `name` is the name that resolved to it, if any.
    fn permits(&self, name: Option<&str>, ip: IpAddr, route: Route, is_server: bool) -> bool {
        let mut rules = self.allow.iter().filter(|rule| rule.port == route.port);
        match Scope::of(ip) {
            Scope::Reserved => false,
            scope if is_server || scope == Scope::Loopback => rules.any(|rule| rule.hosts == Hosts::Network(ip.into())),
            Scope::Public if route.tls && !self.deny.iter().any(|network| network.contains(ip)) => true,
            Scope::Public | Scope::Private | Scope::Loopback => rules.any(|rule| match &rule.hosts {
                Hosts::Name(allowed) => name == Some(allowed.as_str()),
                Hosts::Network(network) => network.contains(&ip),
            }),
        }
    }
}

/// Reason why a URL may not be requested. It reveals neither the URL's path nor a resolved address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Blocked {
    /// The URL is malformed, or has another scheme.
    #[error("must be an https URL with a valid host, such as https://example.com/path")]
    Invalid,
    /// The URL has a user name or a password.
    #[error("must not contain a user name or a password")]
    Credentials,
    /// The destination, given as `HOST:PORT`, is not allowed.
    #[error(
        "destination {0} is not allowed: use https and a public address, or ask an administrator to add it to \
         outbound.allow in the server configuration (locally: hanse up --allow-outbound ADDRESS:PORT)"
    )]
    Destination(String),
}

/// The parts of a URL that the policy depends on, and that a resolver is not told.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Route {
    port: u16,
    tls: bool,
}

impl Route {
    pub(super) const HTTPS: Self = Self { port: 443, tls: true };

    fn blocked(self, host: &str) -> Blocked {
        Blocked::Destination(format!("{host}:{}", self.port))
    }
}

#[derive(Default)]
struct ServerAddresses {
    addresses: Vec<IpAddr>,
    /// Monotonic time at which the name is looked up again.
    expires: Duration,
}

/// Decides which destinations a URL from a project member may reach. Clones share their state.
#[derive(Clone)]
pub struct Guard {
    config: Arc<OutboundConfig>,
    servers: Arc<Mutex<BTreeMap<Host, ServerAddresses>>>,
    lookups: Arc<Semaphore>,
    clock: SharedClock,
}

impl std::fmt::Debug for Guard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Guard").field(&self.config).finish()
    }
}

impl Guard {
    /// Creates a guard that protects this host's addresses, and those given to [`Guard::set_servers`].
    pub fn new(config: OutboundConfig, clock: SharedClock) -> Self {
        Self {
            config: Arc::new(config),
            servers: Arc::default(),
            lookups: Arc::new(Semaphore::new(MAX_LOOKUPS)),
            clock,
        }
    }

    /// Replaces the names and addresses of the servers and their load balancer. All of their ports are protected.
    pub fn set_servers(&self, hosts: &[Host]) {
        let mut servers = self.servers.lock();
        servers.retain(|host, _| hosts.contains(host));
        for host in hosts {
            servers.entry(host.clone()).or_default();
        }
    }

    /// Checks `url` without a DNS lookup, so that admission can report a mistake early. This is no protection by
    /// itself: send requests with [`Client::guarded`](super::Client::guarded).
    ///
    /// # Errors
    ///
    /// Fails if the URL is malformed or has credentials, or if no lookup could make its destination allowed.
    pub fn check_url(&self, url: &str) -> Result<(), Blocked> {
        let url = Url::parse(url).map_err(|_| Blocked::Invalid)?;
        let (host, route) = destination(&url)?;
        let allowed = match &host {
            Host::Ip(ip) => self.permits(None, *ip, route),
            Host::Name(name) => {
                (route.tls && name != "localhost") || self.config.allow.iter().any(|rule| rule.port == route.port)
            }
        };
        let blocked = || route.blocked(url.host_str().unwrap_or_default());
        allowed.then_some(()).ok_or_else(blocked)
    }

    /// Checks a request before it is sent. The resolver never sees an IP address in a URL.
    pub(super) async fn check_request(&self, url: &Url) -> Result<Route, Blocked> {
        self.check_url(url.as_str())?;
        let (host, route) = destination(url)?;
        if let Host::Ip(ip) = host
            && self.filter(None, vec![ip], route).await.is_empty()
        {
            return Err(route.blocked(url.host_str().unwrap_or_default()));
        }
        Ok(route)
    }

    fn permits(&self, name: Option<&str>, ip: IpAddr, route: Route) -> bool {
        let has_ip = |(host, known): (&Host, &ServerAddresses)| *host == Host::Ip(ip) || known.addresses.contains(&ip);
        let is_server = is_on_host(ip) || self.servers.lock().iter().any(has_ip);
        self.config.permits(name, ip, route, is_server)
    }

    /// Returns the `addresses` that are allowed.
    async fn filter(&self, name: Option<&str>, mut addresses: Vec<IpAddr>, route: Route) -> Vec<IpAddr> {
        let depends_on_servers =
            |ip: &IpAddr| self.config.permits(name, *ip, route, false) != self.config.permits(name, *ip, route, true);
        if addresses.iter().any(depends_on_servers) {
            self.resolve_servers().await;
        }
        addresses.retain(|ip| self.permits(name, *ip, route));
        addresses
    }

    async fn resolve_servers(&self) {
        let now = self.clock.mono();
        let expired = |(host, known): (&Host, &ServerAddresses)| match host {
            Host::Name(name) if known.expires <= now => Some(name.clone()),
            Host::Name(_) | Host::Ip(_) => None,
        };
        let names: Vec<String> = self.servers.lock().iter().filter_map(expired).collect();
        futures::future::join_all(names.into_iter().map(|name| self.resolve_server(name))).await;
    }

    async fn resolve_server(&self, name: String) {
        // This takes no permit, so that slow lookups of other names cannot make it fail.
        let lookup = tokio::net::lookup_host((name.clone(), 0));
        let result = timeout(&*self.clock, SERVER_LOOKUP_TIMEOUT, lookup).await;
        if let Some(known) = self.servers.lock().get_mut(&Host::Name(name.clone())) {
            known.expires = self.clock.mono() + SERVER_LOOKUP_TTL;
            if let Ok(Ok(found)) = result {
                known.addresses = canonical(found);
            } else {
                tracing::warn!(
                    name,
                    "cannot resolve a server's name; protecting its last known addresses"
                );
            }
        }
    }

    async fn lookup(&self, name: String) -> io::Result<Vec<IpAddr>> {
        let permit = Arc::clone(&self.lookups).acquire_owned().await;
        let permit = permit.map_err(io::Error::other)?;
        let lookup = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            (name, 0).to_socket_addrs().map(canonical)
        });
        lookup.await?
    }
}

fn canonical(found: impl Iterator<Item = SocketAddr>) -> Vec<IpAddr> {
    found
        .take(MAX_ADDRESSES)
        .map(|address| address.ip().to_canonical())
        .collect()
}

/// Returns the destination of `url`. Parsing has already converted forms such as `0x7f.1` to plain addresses.
fn destination(url: &Url) -> Result<(Host, Route), Blocked> {
    if !matches!(url.scheme(), "http" | "https") {
        return Err(Blocked::Invalid);
    }
    if !url.username().is_empty() || url.password().is_some() {
        return Err(Blocked::Credentials);
    }

    let host = url
        .host_str()
        .and_then(|host| Host::parse(host.trim_matches(['[', ']'])));
    let port = url.port_or_known_default().filter(|port| *port != 0);
    let (host, port) = host.zip(port).ok_or(Blocked::Invalid)?;
    let tls = url.scheme() == "https";
    Ok((host, Route { port, tls }))
}

/// Resolver that returns only the addresses that are allowed for one route.
pub(super) struct GuardedResolver(pub(super) Guard, pub(super) Route);

impl Resolve for GuardedResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let guard = self.0.clone();
        let route = self.1;
        Box::pin(async move {
            let found = guard.lookup(name.as_str().to_owned()).await?;
            let name = name.as_str().trim_end_matches('.');
            let allowed = guard.filter(Some(name), found, route).await;
            if allowed.is_empty() {
                return Err(route.blocked(name).into());
            }
            let addresses: Addrs = Box::new(allowed.into_iter().map(move |ip| SocketAddr::new(ip, route.port)));
            Ok(addresses)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;

    fn guard(config: &str) -> Guard {
        let guard = Guard::new(toml::from_str(config).unwrap(), SystemClock::shared());
        guard.set_servers(&["203.0.113.1", "10.99.0.1"].map(|host| Host::parse(host).unwrap()));
        guard
    }

    #[test]
    fn only_public_https_destinations_are_allowed_by_default() {
        let guard = guard("");
        let hosts = "127.0.0.1 127.1 0x7f.1 2130706433 0177.0.0.1 127.0.0.1. 0 localhost LOCALHOST. 10.0.0.1 \
            172.16.0.1 192.168.0.1 100.64.0.1 169.254.169.254 168.63.129.16 224.0.0.1 [::] [::1] [fe80::1] [fd00::1] \
            [::ffff:10.0.0.1] [::10.0.0.1] [64:ff9b::a00:1] [2002:a00:1::] 203.0.113.1:22 [::ffff:203.0.113.1]";
        for host in hosts.split(' ') {
            let result = guard.check_url(&format!("https://{host}/"));
            assert!(matches!(result, Err(Blocked::Destination(_))), "{host}: {result:?}");
        }
        for url in [
            "http://example.com",
            "http://203.0.113.2",
            "file:///x",
            "https://a:b@example.com",
            "example.com",
        ] {
            assert!(guard.check_url(url).is_err(), "{url}");
        }
        for url in ["https://example.com/a?b", "https://203.0.113.2:8443"] {
            assert_eq!(guard.check_url(url), Ok(()), "{url}");
        }
    }

    #[test]
    fn names_and_networks_in_the_allow_list_do_not_expose_servers() {
        let guard = guard("allow = ['0.0.0.0/0:1', 'hooks.test:2', '10.99.0.1:3']\ndeny = ['198.51.100.0/24']");
        for (ip, allowed_ports) in [
            ("203.0.113.2", &[1, 2, 3, 4][..]),
            ("198.51.100.7", &[1, 2]),
            ("10.99.0.2", &[1, 2]),
            ("10.99.0.1", &[3]),
            ("127.0.0.1", &[]),
            ("169.254.169.254", &[]),
        ] {
            let permits =
                |&port: &u16| guard.permits(Some("hooks.test"), ip.parse().unwrap(), Route { port, tls: true });
            assert_eq!(Vec::from_iter((1..=4).filter(permits)), allowed_ports, "{ip}");
        }
    }

    #[tokio::test]
    async fn names_of_servers_are_resolved_before_a_public_address_is_allowed() {
        let guard = guard("");
        let name = Host::Name("localhost".into());
        guard.set_servers(std::slice::from_ref(&name));
        let public = vec![IpAddr::from([203, 0, 113, 2])];
        assert_eq!(guard.filter(None, public.clone(), Route::HTTPS).await, public);
        assert!(guard.servers.lock()[&name].addresses.iter().any(IpAddr::is_loopback));
        guard
            .servers
            .lock()
            .get_mut(&name)
            .unwrap()
            .addresses
            .clone_from(&public);
        assert!(!guard.permits(None, public[0], Route::HTTPS));
    }
}
