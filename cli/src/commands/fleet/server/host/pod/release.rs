//! The values of a release of the chart, and what they mean for one server. No I/O.

use super::records::INSTALLATION;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_server::ServerConfig;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::fmt::Display;
use std::path::Path;

/// Directory at which the chart mounts `tls.existingSecret`.
const TLS_DIR: &str = "/etc/hanse/tls";
/// The keys and sections of `server.toml` that `init` and `join` decide. All others come from the values.
const GENERATED: [&str; 7] = ["name", "id", "region", "data_dir", "tls", "member", "bootstrap"];

/// Contents of the chart's ConfigMap. Unknown fields are ignored, because during an upgrade a container of the previous
/// version may restart and read the new ConfigMap.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Release {
    pub(super) name: String,
    pub(super) region: String,
    /// True if the user has asked this release to create the installation.
    #[serde(default)]
    init: bool,
    initial_region: String,
    #[serde(default, rename = "initialNamespaceUID")]
    pub(super) initial_namespace_uid: String,
    addresses: Vec<String>,
    /// The URL of the load balancer, or empty to keep the one that `init` or `join` has set.
    #[serde(rename = "externalURL")]
    pub(super) external_url: String,
    #[serde(rename = "joinURL")]
    pub(super) join_url: String,
    token_secret: String,
    public_certificate: bool,
    pub(super) kms_socket: Option<String>,
    pub(super) local_cluster: Option<String>,
    #[serde(default)]
    config: Map<String, Value>,
}

/// What the namespace of a release says about creating an installation in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum NamespaceState {
    /// It has had a server.
    Installed,
    /// It has had no server, and has the UID in the value `initialNamespaceUID`.
    Initial,
    /// It has had no server, and has another UID.
    Other,
}

/// The way in which a server with an empty volume becomes a member.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Setup {
    Init,
    Join,
}

impl Release {
    /// Returns the name of the server in the pod with the ordinal `index`.
    pub(super) fn server_name(&self, index: usize) -> String {
        format!("{}-{}", self.region, index + 1)
    }

    /// Returns the address of that server.
    pub(super) fn address(&self, index: usize) -> Result<&str> {
        self.addresses.get(index).map(String::as_str).ok_or_else(|| {
            Error::usage(format!("the value addresses has no entry for pod {index}"))
                .with_hint("add servers through that value, and do not scale the StatefulSet")
        })
    }

    /// Decides what a server with an empty volume does.
    pub(super) fn setup(&self, index: usize, has_token: bool, namespace: NamespaceState) -> Result<Setup> {
        let name = self.server_name(index);
        if has_token {
            if self.join_url.is_empty() {
                let error = Error::usage(format!("{name} has a join token, but no URL to join at"));
                return Err(error.with_hint("set the value join.url to the URL of a running server"));
            }
            return Ok(Setup::Join);
        }

        // The first pod of a release has run before. The values do not show that, because `init` is passed only once.
        if index == 0 && namespace == NamespaceState::Installed {
            let message = format!(
                "the volume of {name} is empty, but the ConfigMap {INSTALLATION} records an installation; refusing to \
                 create a second one"
            );
            let hint = format!(
                "restore the volume, or run `hanse server remove {name}` and {}. Delete the ConfigMap only if that \
                 installation is gone for good",
                self.join_hint(index)
            );
            return Err(Error::new(ErrorClass::Conflict, message).with_hint(hint));
        }

        let is_first = index == 0 && (self.init || self.region == self.initial_region);
        if !is_first {
            let message = format!("{name} has no data and no join token, and is not to create the installation");
            return Err(Error::usage(message).with_hint(self.join_hint(index)));
        }

        if self.init || namespace == NamespaceState::Initial {
            return Ok(Setup::Init);
        }

        let message = format!("{name} has no data, and initialNamespaceUID is not the UID of its namespace");
        let hint = format!(
            "to join, {}. Only if no region has an installation, set that value to the namespace's UID",
            self.join_hint(index)
        );
        Err(Error::usage(message).with_hint(hint))
    }

    fn join_hint(&self, index: usize) -> String {
        format!(
            "put the output of `hanse server token create --region {}` into the value join.token, or into the key {} \
             of the Secret {}",
            self.region,
            self.server_name(index),
            self.token_secret
        )
    }

    /// Gives the error of `server init` about an existing installation the remedy that applies to a release.
    pub(super) fn explain_init_error(&self, error: Error) -> Error {
        if error.kind() != ErrorClass::Conflict {
            return error;
        }
        error.with_hint(format!(
            "only one release may have init, or match initialRegion and initialNamespaceUID. To join, {}",
            self.join_hint(0)
        ))
    }

    /// Returns the configuration with the identity of `current` and the settings of this release.
    pub(super) fn configure(&self, index: usize, current: &ServerConfig) -> Result<ServerConfig> {
        let name = self.server_name(index);
        let address = self.address(index)?;
        let own = current.own_member().and_then(|member| member.raft.rsplit_once(':'));
        let (current_address, _port) = own.unwrap_or_default();
        if current.name != name || current_address != address {
            let message = format!(
                "the volume belongs to {} at {current_address}, but the values describe {name} at {address}",
                current.name
            );
            return Err(Error::usage(message).with_hint("restore the previous values of region and addresses"));
        }

        let document = serde_json::to_value(current).map_err(invalid_config)?;
        let mut settings = self.config.clone();
        for key in GENERATED {
            if let Some(value) = document.get(key) {
                settings.insert(key.to_owned(), value.clone());
            }
        }

        let mut set = |section: &str, key: &str, value: Value| -> Result<()> {
            let fields = settings.entry(section).or_insert(json!({})).as_object_mut();
            let fields = fields.ok_or_else(|| invalid_config(format!("{section} must be a map")))?;
            fields.insert(key.to_owned(), value);
            Ok(())
        };
        let external_url = match self.external_url.as_str() {
            "" => current.gateway.external_url.as_str(),
            url => url,
        };
        set("gateway", "external_url", json!(external_url))?;
        set("gateway", "listen", json!(current.gateway.listen))?;
        set("tunnel", "listen", json!(current.tunnel.listen))?;
        set("raft", "listen", json!(current.raft.listen))?;
        set(
            "raft",
            "initial_cluster_state",
            json!(current.raft.initial_cluster_state),
        )?;

        let mut config: ServerConfig = serde_json::from_value(settings.into()).map_err(invalid_config)?;
        let public = |file: &str| self.public_certificate.then(|| Path::new(TLS_DIR).join(file));
        config.tls.public_cert = public("tls.crt");
        config.tls.public_key = public("tls.key");
        config.tls.kms_socket = self.kms_socket.as_ref().map(Into::into);
        Ok(config)
    }
}

/// Returns the error for a mistake in the value `config`.
pub(super) fn invalid_config(reason: impl Display) -> Error {
    Error::usage(format!("the value config is invalid: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::fleet::server::host::testing::server_config;

    const CURRENT: &str = r#"
        gateway = { listen = "0.0.0.0:8443", external_url = "https://old", password_logins = false }
        raft = { listen = "0.0.0.0:8444", initial_cluster_state = "existing" }
        tunnel = { listen = "0.0.0.0:8445" }
        member = [{ id = 4, name = "eu-1", region = "eu", gateway = "https://a:8443", raft = "a:8444", tunnel = "a:8445" }]
    "#;

    fn release(region: &str, config: &Value) -> Release {
        let values = json!({
            "name": "hanse", "region": region, "initialRegion": "eu", "addresses": ["a", "b"], "config": config,
            "externalURL": "https://new", "joinURL": "https://new", "tokenSecret": "join", "publicCertificate": true,
            "kmsSocket": "/run/kms/plugin.sock",
        });
        serde_json::from_value(values).unwrap()
    }

    #[test]
    fn only_the_first_server_of_the_initial_region_initializes_and_only_once() {
        use NamespaceState::{Initial, Installed, Other};
        for (region, index, has_token, namespace, expected) in [
            ("eu", 0, false, Other, None),
            ("eu", 0, true, Other, Some(Setup::Join)),
            ("eu", 0, false, Initial, Some(Setup::Init)),
            ("eu", 0, false, Installed, None),
            ("eu", 0, true, Installed, Some(Setup::Join)),
            ("eu", 0, true, Initial, Some(Setup::Join)),
            ("eu", 1, false, Initial, None),
            ("us", 0, false, Initial, None),
            ("us", 1, true, Installed, Some(Setup::Join)),
        ] {
            let setup = release(region, &json!({})).setup(index, has_token, namespace);
            assert_eq!(setup.ok(), expected, "{region} {index} {has_token} {namespace:?}");
        }
    }

    #[test]
    fn init_needs_no_namespace_uid_and_still_creates_no_second_installation() {
        let release = Release {
            init: true,
            ..release("us", &json!({}))
        };
        assert_eq!(release.setup(0, false, NamespaceState::Other).ok(), Some(Setup::Init));
        assert!(release.setup(0, false, NamespaceState::Installed).is_err());
        assert!(release.setup(1, false, NamespaceState::Other).is_err());
    }

    #[test]
    fn lost_volume_is_named_in_every_region() {
        for region in ["eu", "us"] {
            let setup = release(region, &json!({})).setup(0, false, NamespaceState::Installed);
            let error = setup.unwrap_err().to_string();
            assert!(error.contains("is empty"), "{error}");
        }
    }

    #[test]
    fn release_without_an_external_url_keeps_that_of_the_installation() {
        let release = Release {
            external_url: String::new(),
            ..release("eu", &json!({}))
        };
        let config = release.configure(0, &server_config(CURRENT)).unwrap();
        assert_eq!(config.gateway.external_url, "https://old");
    }

    #[test]
    fn values_replace_the_settings_and_keep_the_identity() {
        let current = server_config(CURRENT);
        let values = json!({ "id": 1, "raft": { "election_ms": 2000, "initial_cluster_state": "new" } });
        let config = release("eu", &values).configure(0, &current).unwrap();
        assert_eq!((config.id, config.raft.election_ms), (4, 2000));
        assert_eq!(config.raft.initial_cluster_state, current.raft.initial_cluster_state);
        assert_eq!(config.gateway.external_url, "https://new");
        assert!(config.gateway.password_logins, "a removed value returns to its default");
        assert!(config.tls.public_key.is_some());
        assert_eq!(config.tls.kms_socket, Some("/run/kms/plugin.sock".into()));
    }

    #[test]
    fn values_that_do_not_fit_are_rejected() {
        let current = server_config(CURRENT);
        for (region, index, config, expected) in [
            ("us", 0, json!({}), "the volume belongs to eu-1"),
            ("eu", 2, json!({}), "no entry for pod 2"),
            ("eu", 0, json!({ "raft": { "elections": 1 } }), "elections"),
            ("eu", 0, json!({ "raft": 1 }), "raft must be a map"),
        ] {
            let error = release(region, &config).configure(index, &current).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
