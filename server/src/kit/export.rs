//! Collects a recovery kit on a server's machine, with that server's key in place of a login.

use super::contents::{Kit, KitServer, digests};
use super::service::{Request, SERVICE, read_body};
use crate::config::ServerConfig;
use crate::diagnostics::local::peer_access;
use crate::error::ServerError;
use crate::files;
use crate::keys::keyring::Keyring;
use crate::membership::shared_settings;
use bytes::Bytes;
use hanse_api::fleet::ServerSpec;
use hanse_api::fleet::intent::KeyPair;
use hanse_api::fleet::recovery_kit::KitExport;
use hanse_api::fleet::storage::StorageSettings;
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::format;
use hanse_consensus::{Member, NodeId};
use http_body_util::Full;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;
use tonic::body::Body;

/// Time in which the server must respond. It includes an election.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// A kit that is being exported, and the way to its running server.
pub struct Exporter {
    kit: Kit,
    clock: SharedClock,
}

impl Exporter {
    /// Reads the files of the server that is configured at `path`. The kit has no storages yet.
    ///
    /// # Errors
    ///
    /// Returns an error if a file is unreadable or invalid, or if the key service fails.
    pub async fn open(path: &Path, clock: &SharedClock) -> Result<Self, ServerError> {
        let config: ServerConfig = hanse_base::config::load(path)?;
        let keyring = Keyring::load(&config.tls, clock).await?;
        let (_, members) = peer_access(&config, &keyring, clock)?;

        let describe = |(id, member): (&NodeId, &Member)| KitServer {
            id: *id,
            name: member.name.clone(),
            raft: member.address.clone(),
        };
        let kit = Kit {
            format: format::VERSION,
            time: clock.wall(),
            keyring,
            identity: KeyPair {
                cert: files::read_public("the server's certificate", &config.tls.cert)?,
                key: files::read_secret("the server's key", &config.tls.key)?,
            },
            storage: StorageSettings::default(),
            files: read_named_files(&config)?,
            servers: members.iter().map(describe).collect(),
            config,
        };

        Ok(Self {
            kit,
            clock: Arc::clone(clock),
        })
    }

    /// Returns the kit.
    pub const fn kit(&self) -> &Kit {
        &self.kit
    }

    /// Adds the storages, which only the running server knows.
    ///
    /// # Errors
    ///
    /// Returns an error if the server does not respond, or has no quorum.
    pub async fn add_storage(&mut self) -> Result<(), ServerError> {
        let response = self.call(&Request::Storage).await?;
        // The decoder's message could quote the credentials.
        let undecodable = |_| ServerError::component("asking the server", "it runs another version: restart it");
        self.kit.storage = serde_json::from_slice(&response).map_err(undecodable)?;
        Ok(())
    }

    /// Records the export in the store and in the audit log. Call it once the kit has been saved.
    ///
    /// # Errors
    ///
    /// Returns an error if the server does not respond, or has no quorum.
    pub async fn record(&self) -> Result<(), ServerError> {
        let kit = &self.kit;
        let own = kit.config.own_member();
        let server = ServerSpec {
            key_sha256: kit.key_sha256()?,
            gateway: own.map(|own| own.gateway.clone()).unwrap_or_default(),
            tunnel: own.map(|own| own.tunnel.clone()).unwrap_or_default(),
            ..ServerSpec::default()
        };

        let members = kit.server_names();
        let export = KitExport {
            server: kit.config.name.clone(),
            time: kit.time,
            digests: digests(&kit.keyring, &kit.storage, &kit.config, Some(&server), &members)?,
        };
        self.call(&Request::Record(export)).await.map(drop)
    }

    async fn call(&self, request: &Request) -> Result<Bytes, ServerError> {
        let exchange = Box::pin(self.exchange(request));
        match timeout(self.clock.as_ref(), RESPONSE_TIMEOUT, exchange).await {
            Ok(outcome) => outcome.map_err(|error| ServerError::component("asking the server", error)),
            Err(elapsed) => Err(ServerError::component("asking the server", elapsed.to_string())),
        }
    }

    async fn exchange(&self, request: &Request) -> Result<Bytes, BoxError> {
        // A connection would not outlast the prompt for the passphrase, during which nothing answers its pings.
        let (prober, members) = peer_access(&self.kit.config, &self.kit.keyring, &self.clock)?;

        let mut members = members.iter();
        let own = members.find(|(_, member)| member.name == self.kit.config.name);
        let (id, member) = own.ok_or("it is not a member of the installation")?;

        let body = Body::new(Full::new(Bytes::from(serde_json::to_vec(request)?)));
        let response = prober.call(*id, member, SERVICE, body).await?;
        if let Some(rejection) = Status::from_header_map(response.headers()) {
            return Err(rejection.message().into());
        }
        read_body(response.into_body()).await
    }
}

/// Returns the content of each file that a setting names, by its path.
fn read_named_files(config: &ServerConfig) -> Result<BTreeMap<String, String>, ServerError> {
    let settings = serde_json::to_value(config).map_err(|error| ServerError::component("the settings", error))?;

    let mut contents = BTreeMap::new();
    for path in shared_settings::files(&settings) {
        let content = files::read_public("the file", &path)?;
        contents.insert(path.display().to_string(), content);
    }
    Ok(contents)
}
