//! Gateway discovery. It starts with the configured gateways and then polls the server list with an access key. The
//! latest list is cached on disk, so that the load balancer can start even if all configured gateways are gone.
//!
//! The list is fetched only from gateways with a certificate from the installation's CA, and a listed gateway must
//! present such a certificate before it becomes ready. A list therefore cannot redirect traffic to an untrusted host.

use super::backends::{Backend, Backends, Health};
use super::config::LoadBalancerConfig;
use crate::error::{Error, Result};
use crate::files;
use crate::url::BaseUrl;
use futures::FutureExt as _;
use futures::future::select_ok;
use hanse_api::fleet::ServerSpec;
use hanse_api::fleet::server_list::{SavedServerList, ServerEndpoint, ServerList, authority};
use hanse_api::kinds::SERVERS;
use hanse_api::meta::Object;
use hanse_api::{ObjectMeta, json};
use hanse_base::clock::SharedClock;
use hanse_net::http_client::{Body, Client, Limits, Trust};
use serde::Deserialize;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

/// Interval between polls of the server list.
const INTERVAL: Duration = Duration::from_secs(2);
/// Limits of one request for the server list.
const LIMITS: Limits = Limits {
    timeout: Duration::from_secs(30),
    max_body_bytes: 1 << 20,
};
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Keeps the backend pool in sync with the server list.
pub(super) struct Discovery {
    cache: SavedServerList,
    file: Option<PathBuf>,
    key_file: Option<PathBuf>,
    listen: String,
    ca: String,
    clock: SharedClock,
}

impl Discovery {
    /// Loads the cached list. Returns the discovery and the initial endpoints.
    pub(super) fn load(
        config: &LoadBalancerConfig,
        ca: &str,
        clock: &SharedClock,
    ) -> Result<(Self, Vec<ServerEndpoint>)> {
        let file = config.servers_file.clone();
        let text = match &file {
            Some(path) => files::read(path)?,
            None => None,
        };
        let mut cache: SavedServerList = match text.as_deref().map(serde_json::from_str) {
            None => SavedServerList::default(),
            Some(Ok(cache)) => cache,
            Some(Err(error)) => {
                tracing::warn!(%error, "the cached gateway list is corrupt; using the configured gateways");
                SavedServerList::default()
            }
        };

        let configured = config.backends.iter().map(|backend| ServerEndpoint {
            name: backend.name.clone(),
            gateway: backend.address.clone(),
            ..ServerEndpoint::default()
        });
        let endpoints = cache.initial_servers(configured.collect());

        let discovery = Self {
            cache,
            file,
            key_file: config.access_key_file.clone(),
            listen: config.listen.to_string(),
            ca: ca.to_owned(),
            clock: clock.clone(),
        };
        let endpoints = discovery.usable(&endpoints);
        Ok((discovery, endpoints))
    }

    /// Returns the endpoints that can be used as backends. The load balancer's own address is excluded, because it
    /// would form a loop.
    fn usable(&self, endpoints: &[ServerEndpoint]) -> Vec<ServerEndpoint> {
        let is_usable = |endpoint: &&ServerEndpoint| !endpoint.gateway.is_empty() && endpoint.gateway != self.listen;
        endpoints.iter().filter(is_usable).cloned().collect()
    }

    /// Polls the server list forever, and calls `start` for each new backend.
    pub(super) async fn run(mut self, backends: Backends, start: impl Fn(Backend) + Send) {
        // Without an access key, only the configured gateways are used.
        let Some(key_file) = self.key_file.clone() else { return };
        let mut warned = false;
        loop {
            match self.fetch_members(&backends, &key_file).await {
                Ok(members) => {
                    warned = false;
                    self.apply(members, &backends, &start);
                }
                Err(error) if !warned => {
                    warned = true;
                    tracing::warn!(%error, "cannot fetch the server list; keeping the current gateways");
                }
                Err(error) => tracing::debug!(%error, "cannot fetch the server list"),
            }
            self.clock.sleep(INTERVAL).await;
        }
    }

    /// Queries all ready gateways concurrently, because one that is shutting down may not respond until the others are
    /// gone too.
    async fn fetch_members(&self, backends: &Backends, key_file: &std::path::Path) -> Result<ServerList> {
        // Read the key on every poll, because it may be rotated.
        let key = files::read_required(key_file)?;

        let requests: Vec<_> = backends
            .all()
            .into_iter()
            .filter(|backend| backend.health() == Health::Ready)
            .map(|backend| self.fetch_from(backend, key.trim()).boxed())
            .collect();
        if requests.is_empty() {
            return Err(Error::failed("no gateway is ready"));
        }

        let (members, _slower) = select_ok(requests).await?;
        Ok(members)
    }

    async fn fetch_from(&self, backend: Backend, key: &str) -> Result<ServerList> {
        let base = BaseUrl::parse(&format!("https://{}", backend.address))?;
        let failed = |reason: &dyn std::fmt::Display| Error::failed(format!("{}: {reason}", backend.name));
        let url = format!("{base}/kubernetes/management/apis/{}/servers", SERVERS.api_version());
        let request = http::Request::get(url).header(http::header::AUTHORIZATION, format!("Bearer {key}"));
        let request = request.body(Body::default()).map_err(|e| failed(&e))?;
        let client = Client::new(&Trust::Pinned(self.ca.clone()), CONNECT_TIMEOUT, self.clock.clone())?;
        let response = client.fetch(request, LIMITS).await.map_err(|e| failed(&e))?;
        let members = json::parse(response.body()).ok().and_then(|list| parse_members(&list));
        members.ok_or_else(|| failed(&format!("invalid server list (HTTP {})", response.status())))
    }

    fn apply(&mut self, members: ServerList, backends: &Backends, start: &impl Fn(Backend)) {
        let before = self.cache.members.servers.clone();
        if !self.cache.update(members) {
            return;
        }
        for new in backends.replace(&self.usable(&self.cache.members.servers)) {
            start(new);
        }
        if before != self.cache.members.servers {
            self.save_cache();
        }
    }

    fn save_cache(&self) {
        let Some(file) = &self.file else { return };
        let written = serde_json::to_vec(&self.cache)
            .map_err(|e| Error::failed(e.to_string()))
            .and_then(|text| files::write(file, &text, files::PUBLIC));
        if let Err(error) = written {
            tracing::error!(%error, "cannot cache the gateway list; a restart will use an older one");
        }
    }
}

/// Extracts the members from a `Server` list of the management API.
fn parse_members(list: &Value) -> Option<ServerList> {
    #[derive(Deserialize)]
    struct List {
        metadata: ObjectMeta,
        items: Vec<Value>,
    }

    let list: List = json::decode(list).ok()?;
    let revision = list.metadata.resource_version.parse().ok()?;

    Some(ServerList {
        revision,
        servers: list.items.iter().filter_map(parse_endpoint).collect(),
        ..ServerList::default()
    })
}

/// Extracts the name, region and gateway from a `Server`.
fn parse_endpoint(server: &Value) -> Option<ServerEndpoint> {
    let server: Object<ServerSpec, Value> = json::decode(server).ok()?;
    Some(ServerEndpoint {
        name: server.metadata.name,
        region: server.spec.region,
        gateway: authority(&server.spec.gateway)?,
        tunnel: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn gateways_are_parsed_from_server_list() {
        let server = |name: &str, gateway: &str| json!({ "metadata": { "name": name }, "spec": { "region": "eu", "gateway": gateway } });
        let list = json!({
            "metadata": { "resourceVersion": "42" },
            "items": [server("eu-1", "https://127.0.1.1:8443"), server("odd", "ftp://x")],
        });
        let parsed = parse_members(&list).unwrap();
        assert_eq!((parsed.revision, parsed.servers.len()), (42, 1));
        assert_eq!(parsed.servers[0].gateway, "127.0.1.1:8443");
        assert!(parse_members(&json!({ "kind": "Status" })).is_none());
    }
}
