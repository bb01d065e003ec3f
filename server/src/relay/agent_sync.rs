//! Watches the registry (the stored management objects) to publish the server list to agents, and to update the
//! accepted agent keys and revoked server keys. It reads the local replica, so it works without a quorum.

use crate::changes::Changes;
use hanse_api::fleet::server_list::{MAX_REVOKED_KEYS, ServerEndpoint, ServerList, authority};
use hanse_api::fleet::{AgentKey, Server};
use hanse_api::kinds::{AGENT_KEYS, KindName, REVOKED_KEYS, SERVERS};
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_consensus::Node;
use hanse_net::address::Host;
use hanse_net::http_client::Guard;
use hanse_state::objects::{List, ObjectError, Objects, Page, Stored};
use hanse_tunnel::Hub;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Delay after a change, so that a burst of changes is handled once.
const DEBOUNCE: Duration = Duration::from_millis(20);
/// Longest pause after a sync. It can delay a revocation that closely follows another change.
const MAX_REST: Duration = Duration::from_millis(300);
/// Delay after a failed read.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// A task that keeps one kind of in-memory state in sync with the registry.
pub(crate) enum RegistrySync {
    /// Publishes the server list to agents, and revokes the keys of removed servers.
    Servers(Node, Arc<Hub>),
    /// Updates the key that each cluster's agent must present.
    Agents(Arc<Hub>),
    /// Tells the guard the addresses of all servers, in addition to the configured hosts.
    Outbound(Guard, Vec<Host>),
}

impl RegistrySync {
    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(
        self,
        objects: Objects,
        clock: SharedClock,
        stop: CancellationToken,
    ) -> Result<(), BoxError> {
        let mut changes = Changes::new(&objects, &clock, self.kinds());
        let work = async {
            loop {
                let began = clock.mono();
                while let Err(error) = self.sync(&objects).await {
                    tracing::debug!(%error, "cannot sync keys and servers from the registry; will retry");
                    clock.sleep(RETRY_INTERVAL).await;
                }
                // A sync reads all keys, which would take a whole core while thousands of agents enrol.
                clock.sleep(MAX_REST.min(clock.mono().saturating_sub(began) * 8)).await;
                changes.next().await;
                clock.sleep(DEBOUNCE).await;
            }
        };
        stop.run_until_cancelled(work).await.unwrap_or(Ok(()))
    }

    const fn kinds(&self) -> &'static [KindName] {
        match self {
            Self::Servers(..) => &[SERVERS, REVOKED_KEYS],
            Self::Agents(_) => &[AGENT_KEYS],
            Self::Outbound(..) => &[SERVERS],
        }
    }

    async fn sync(&self, objects: &Objects) -> Result<(), ObjectError> {
        match self {
            Self::Servers(node, hub) => {
                let servers = list_local(objects, &SERVERS).await?;
                let revoked = list_local(objects, &REVOKED_KEYS).await?;
                node.revoke(revoked.items.iter().map(|stored| stored.name.clone()).collect());
                match serde_json::to_vec(&server_list(&servers, &revoked)) {
                    Ok(members) => hub.set_members(members.into()),
                    Err(error) => tracing::error!(%error, "cannot serialize the server list"),
                }
            }
            Self::Outbound(guard, configured) => {
                let servers = objects.api().local().select(|_| true).await?;
                let servers = servers.into_iter().map(|server| server.object);
                let endpoints = servers.flat_map(|Server { spec, .. }| [spec.gateway, spec.raft, spec.tunnel]);
                let mut hosts = configured.clone();
                hosts.extend(endpoints.filter_map(|endpoint| crate::outbound::host_of(&endpoint)));
                guard.set_servers(&hosts);
            }
            Self::Agents(hub) => {
                let keys = objects.api::<AgentKey>().local().select(|_| true).await?.into_iter();
                hub.set_agent_keys(keys.map(|key| (key.key.name, key.object.spec.key_sha256)).collect());
            }
        }
        Ok(())
    }
}

/// Lists objects without decoding them, for a caller to which the name of an undecodable one still matters.
pub(crate) async fn list_local(objects: &Objects, kind: &KindName) -> Result<List, ObjectError> {
    let page = Page {
        local: true,
        ..Page::default()
    };
    objects.list(kind, None, page).await
}

/// Returns the key hash of each server that has registered one, by name.
pub(crate) fn server_keys(servers: &List) -> BTreeMap<String, String> {
    let keys = decoded(servers).map(|server| (server.key.name, server.object.spec.key_sha256));
    keys.filter(|(_, key)| !key.is_empty()).collect()
}

fn decoded(servers: &List) -> impl Iterator<Item = Stored<Server>> {
    let all = servers.items.iter().cloned();
    all.filter_map(|stored| Stored::decode(&SERVERS, stored).ok())
}

/// Builds the server list for agents.
pub(crate) fn server_list(servers: &List, revoked: &List) -> ServerList {
    let endpoint = |Stored { key, object, .. }: Stored<Server>| ServerEndpoint {
        name: key.name,
        region: object.spec.region,
        gateway: authority(&object.spec.gateway).unwrap_or_default(),
        tunnel: object.spec.tunnel,
    };
    ServerList {
        // Use the older revision. Changes between the two are covered by the next update.
        revision: servers.revision.min(revoked.revision),
        servers: decoded(servers).map(endpoint).collect(),
        keys: server_keys(servers),
        revoked_keys: revoked
            .items
            .iter()
            .take(MAX_REVOKED_KEYS)
            .map(|stored| stored.name.clone())
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_state::objects::StoredObject;

    #[test]
    fn server_list_has_endpoints_and_revoked_keys() {
        let stored = |name: &str, value: &str| StoredObject {
            namespace: String::new(),
            name: name.to_owned(),
            value: value.to_owned().into(),
            revision: 3,
            created: 3,
        };
        let list = |revision, items| List {
            items,
            revision,
            more: false,
            remaining: 0,
        };
        let spec = r#"{"spec": {"id": 1, "region": "eu", "gateway": "https://eu.example.com", "tunnel": "eu.example.com:8445"}}"#;
        let servers = list(9, vec![stored("eu-1", spec), stored("broken", "{")]);
        let published = server_list(&servers, &list(8, vec![stored("abc", "{}")]));
        assert_eq!(
            (published.revision, published.revoked_keys),
            (8, vec!["abc".to_owned()])
        );
        let eu = ServerEndpoint {
            name: "eu-1".into(),
            region: "eu".into(),
            gateway: "eu.example.com:443".into(),
            tunnel: "eu.example.com:8445".into(),
        };
        assert_eq!(published.servers, [eu]);
    }
}
