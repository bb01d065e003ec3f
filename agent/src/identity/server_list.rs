//! The agent's server list. It starts with the configured servers and is then replaced by the lists that servers send.
//!
//! The latest list is persisted, so the agent can reconnect even if all configured servers are gone. A listed server
//! must present a certificate for its name from the installation's CA, and the key that the list gives for that name.

use crate::config::AgentConfig;
use crate::error::AgentError;
use crate::replica::records::StateFiles;
use bytes::Bytes;
use hanse_api::fleet::server_list::{MAX_SERVERS, SavedServerList, ServerEndpoint, ServerList};
use hanse_base::supervisor::error_chain;
use hanse_tunnel::{Dialer, Servers};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

const SERVERS_FILE: &str = "servers.json";

/// The agent's current server list.
pub struct KnownServers {
    files: StateFiles,
    region: String,
    url: Option<String>,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Debug)]
struct State {
    persisted: SavedServerList,
    current: Vec<ServerEndpoint>,
}

impl KnownServers {
    /// Loads the persisted list. A corrupt file is ignored in favour of the configured servers.
    ///
    /// # Errors
    ///
    /// Returns an error if the file exists but cannot be read.
    pub async fn open(files: StateFiles, config: &AgentConfig) -> Result<Self, AgentError> {
        let mut persisted = match files.read([SERVERS_FILE]).await? {
            [None] => SavedServerList::default(),
            [Some(text)] => serde_json::from_str(&text).unwrap_or_else(|error| {
                tracing::warn!(%error, "the persisted server list is corrupt; using the configured servers");
                SavedServerList::default()
            }),
        };
        let configured = config.servers_by_preference().into_iter().map(|server| ServerEndpoint {
            name: server.name.clone(),
            region: server.region.clone(),
            tunnel: server.address.clone(),
            gateway: String::new(),
        });
        let current = persisted.initial_servers(configured.collect());
        Ok(Self {
            files,
            region: config.region.clone(),
            url: config.url.clone(),
            state: Mutex::new(State { persisted, current }),
            changed: Notify::new(),
        })
    }

    /// Returns the servers to connect to, with those in the agent's region first.
    pub fn current(&self) -> Servers {
        let state = self.state.lock();
        let members = &state.persisted.members;
        Servers {
            keys: members.keys.clone(),
            url: self.url.clone(),
            ..select_servers(&state.current, &self.region, &members.revoked_keys)
        }
    }

    /// Applies a server list received from `server`.
    pub fn update(&self, server: &str, members: &Bytes) {
        let members: ServerList = match serde_json::from_slice(members) {
            Ok(members) => members,
            Err(error) => {
                tracing::warn!(server, %error, "failed to parse a server list");
                return;
            }
        };

        let mut state = self.state.lock();
        let before = state.persisted.members.clone();
        if !state.persisted.update(members) {
            return;
        }

        let State { persisted, current } = &mut *state;
        if before != persisted.members || *current != persisted.members.servers {
            current.clone_from(&persisted.members.servers);
            self.changed.notify_one();
        }
    }

    /// Persists each change of the list and passes it to `dialer`, until `stop` is cancelled.
    pub async fn follow(&self, dialer: Dialer, stop: CancellationToken) {
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = self.changed.notified() => {}
            }
            let servers = self.current();
            let names: Vec<&str> = servers.all.iter().map(|server| server.name.as_str()).collect();
            tracing::info!(servers = ?names, "updated the server list");
            if let Err(error) = dialer.set_servers(servers) {
                tracing::error!(%error, "the server list is unusable");
            }
            if let Err(error) = self.persist().await {
                tracing::error!(
                    error = error_chain(&error),
                    "failed to persist the server list; an older list will be used after a restart"
                );
            }
        }
    }

    /// Stores the list, unless another replica has stored a newer one.
    async fn persist(&self) -> Result<(), AgentError> {
        let stored = self.files.update([SERVERS_FILE], |[text]| {
            let old: Option<SavedServerList> = text.as_deref().and_then(|text| serde_json::from_str(text).ok());
            let state = self.state.lock();
            if old.is_none_or(|old| old.members.revision <= state.persisted.members.revision) {
                *text = Some(serde_json::json!(state.persisted).to_string());
            }
            Ok(())
        });
        stored.await
    }
}

/// Selects up to the maximum number of servers that an agent dials. Servers in `region` are listed first and marked as
/// preferred.
fn select_servers(endpoints: &[ServerEndpoint], region: &str, revoked_keys: &[String]) -> Servers {
    let mut usable: Vec<&ServerEndpoint> = endpoints
        .iter()
        .filter(|endpoint| !endpoint.tunnel.is_empty())
        .collect();
    usable.sort_by_key(|endpoint| endpoint.region != region);
    usable.truncate(MAX_SERVERS);
    let local = usable.iter().filter(|endpoint| endpoint.region == region);
    Servers {
        preferred: local.map(|endpoint| endpoint.name.clone()).collect(),
        revoked_keys: revoked_keys.iter().cloned().collect(),
        ..Servers::from_endpoints(usable.iter().copied())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::config::parse_text;
    use std::path::Path;

    fn endpoint(name: &str, region: &str) -> ServerEndpoint {
        ServerEndpoint {
            name: name.to_owned(),
            region: region.to_owned(),
            tunnel: format!("{name}:8445"),
            ..ServerEndpoint::default()
        }
    }

    #[test]
    fn local_servers_come_first_and_the_list_is_capped() {
        let mut endpoints = vec![
            endpoint("us-1", "us"),
            endpoint("eu-1", "eu"),
            ServerEndpoint::default(),
            endpoint("eu-2", "eu"),
        ];
        let chosen = select_servers(&endpoints, "eu", &["k".to_owned()]);
        let names: Vec<&str> = chosen.all.iter().map(|server| server.name.as_str()).collect();
        assert_eq!(names, ["eu-1", "eu-2", "us-1"]);
        assert_eq!(chosen.preferred, ["eu-1".to_owned(), "eu-2".to_owned()].into());
        assert!(chosen.revoked_keys.contains("k"));
        endpoints.extend((0..50).map(|n| endpoint(&format!("ap-{n}"), "ap")));
        let chosen = select_servers(&endpoints, "us", &[]);
        assert_eq!((chosen.all.len(), chosen.all[0].name.as_str()), (MAX_SERVERS, "us-1"));
    }

    #[tokio::test]
    async fn received_list_survives_a_restart_and_a_corrupt_file_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("servers.json");
        let text = "cluster = \"eu\"\ndata_dir = \"/d\"\nregion = \"eu\"\nca_file = \"x\"\n[[server]]\nname = \"eu-1\"\nregion = \
                    \"eu\"\naddress = \"127.0.0.1:1\"\n";
        let config: AgentConfig = parse_text(text, Path::new("agent.toml")).unwrap();
        let open = async || {
            KnownServers::open(StateFiles::on_disk(dir.path().into()), &config)
                .await
                .unwrap()
        };
        let names = |known: &KnownServers| -> Vec<String> { known.current().all.into_iter().map(|s| s.name).collect() };
        let known = open().await;
        let lagging = open().await;
        assert_eq!(names(&known), ["eu-1"]);
        let encode = |revision, endpoints: &[ServerEndpoint]| {
            let members = ServerList {
                revision,
                servers: endpoints.to_vec(),
                ..ServerList::default()
            };
            Bytes::from(serde_json::to_vec(&members).unwrap())
        };
        known.update("eu-1", &encode(7, &[endpoint("us-1", "us"), endpoint("ap-1", "ap")]));
        known.update("us-1", &encode(6, &[endpoint("old", "us")]));
        known.update("us-1", &Bytes::from_static(b"{"));
        assert_eq!(names(&known), ["us-1", "ap-1"]);
        known.persist().await.unwrap();
        lagging.persist().await.unwrap();
        assert_eq!(
            names(&open().await),
            ["us-1", "ap-1"],
            "the received list must replace the configured server"
        );
        std::fs::write(&path, "{").unwrap();
        assert_eq!(names(&open().await), ["eu-1"]);
    }
}
