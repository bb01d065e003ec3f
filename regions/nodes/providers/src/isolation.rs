//! The section `[isolation]` of `server.toml`: what the OpenTofu modules of each provider may use on a server.
//!
//! It is not part of the NodeProvider, because the author of that object must not be able to widen the sandbox.

use hanse_base::config::ConfigErrors;
use hanse_os::sandbox::JobAccess;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The TCP ports of every module: SSH, DNS and HTTPS. Port 80 would give it the cloud identity of the server's machine.
const DEFAULT_PORTS: [u16; 3] = [22, 53, 443];

/// The sandbox of OpenTofu and Git.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct IsolationConfig {
    /// Refuses to start the server if the host cannot provide the sandbox.
    pub required: bool,
    /// Exceptions for the modules of a NodeProvider, by its name.
    pub providers: BTreeMap<String, ProviderAccess>,
}

/// What the modules of one provider may use, in addition to what all modules may.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct ProviderAccess {
    /// Files and directories to read and execute.
    pub read: Vec<PathBuf>,
    /// Files, directories and Unix sockets to read and change.
    pub write: Vec<PathBuf>,
    /// TCP ports to connect to.
    pub ports: Vec<u16>,
    /// Names of the server's environment variables to pass on, such as those of its pod's cloud identity.
    pub environment: Vec<String>,
    /// Runs the modules without a sandbox, with all rights of the server and access to its keys. It cannot be combined
    /// with `read`, `write` or `ports`.
    pub unconfined: bool,
}

impl IsolationConfig {
    /// Returns true if nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Checks the exceptions, which must not expose any of the server's `private` files and directories.
    pub fn validate(&self, private: &[&Path], errors: &mut ConfigErrors) {
        for (name, provider) in &self.providers {
            let key = format!("isolation.providers.{name}");
            let is_absolute = provider
                .read
                .iter()
                .chain(&provider.write)
                .all(|path| path.is_absolute());
            errors.require(is_absolute, &key, "must have absolute paths");
            let Some(access) = self.access(name) else {
                let is_alone = provider.read.is_empty() && provider.write.is_empty() && provider.ports.is_empty();
                errors.require(is_alone, &key, "cannot combine unconfined with read, write or ports");
                continue;
            };
            if let Some(reason) = exposure(&access, private) {
                errors.add(key, reason);
            }
        }
    }

    /// Returns those of the server's environment variables that a provider's modules get.
    pub(crate) fn environment(&self, provider: &str) -> BTreeMap<String, String> {
        let names = self
            .providers
            .get(provider)
            .into_iter()
            .flat_map(|own| &own.environment);
        names
            .filter_map(|name| Some((name.clone(), std::env::var(name).ok()?)))
            .collect()
    }

    /// Returns the access of a provider's modules, or `None` if they run without a sandbox.
    pub(crate) fn access(&self, provider: &str) -> Option<JobAccess> {
        let provider = self.providers.get(provider).cloned().unwrap_or_default();
        (!provider.unconfined).then(|| JobAccess {
            read: provider.read,
            write: provider.write,
            ports: provider.ports.into_iter().chain(DEFAULT_PORTS).collect(),
            runs_plugins: true,
            memory_bytes: None,
        })
    }
}

/// Describes the first of the `private` paths that `access` exposes.
pub(crate) fn exposure(access: &JobAccess, private: &[&Path]) -> Option<String> {
    private.iter().find_map(|private| {
        let open = access.overlap(private)?.display();
        let private = private.display();
        Some(format!(
            "modules can read {open}, which exposes the server's {private}; keep the two in separate directories"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn exception_cannot_expose_the_servers_files() {
        for (access, is_valid) in [
            (json!({"read": ["/opt/modules"], "ports": [80]}), true),
            (json!({"unconfined": true}), true),
            (json!({"unconfined": true, "ports": [80]}), false),
            (json!({"read": ["modules"]}), false),
            (json!({"read": ["/"]}), false),
            (json!({"write": ["/srv/hanse/tofu"]}), false),
        ] {
            let config: IsolationConfig = serde_json::from_value(json!({"providers": {"a": access}})).unwrap();
            let mut errors = ConfigErrors::default();
            config.validate(&[Path::new("/srv/hanse")], &mut errors);
            assert_eq!(errors.entries().is_empty(), is_valid, "{access}");
            assert_eq!(config.access("b").unwrap().ports, DEFAULT_PORTS);
        }
    }
}
