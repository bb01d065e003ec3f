//! Proxy settings from `HTTPS_PROXY` and `NO_PROXY`.

use super::error::ConfigError;
use reqwest::{NoProxy, Proxy};

/// Hosts that are always reached directly, because a proxy would connect to its own machine.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1,::ffff:127.0.0.0/104";

/// Proxy for HTTPS requests, and the hosts that bypass it.
pub(super) struct ProxySettings {
    /// URL of a proxy that supports `CONNECT`. It may contain a user name and password.
    url: Option<String>,
    /// Comma-separated domains, IP addresses and CIDR ranges, or `*` for all hosts.
    bypass: String,
}

impl ProxySettings {
    /// Reads the settings from environment variables. Upper-case names take precedence, and empty values are ignored.
    pub(super) fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let first = |names: [&str; 2]| names.into_iter().filter_map(&variable).find(|value| !value.is_empty());
        Self {
            url: first(["HTTPS_PROXY", "https_proxy"]),
            bypass: first(["NO_PROXY", "no_proxy"]).unwrap_or_default(),
        }
    }

    /// Returns the proxy, or `None` if all hosts are reached directly.
    pub(super) fn to_proxy(&self) -> Result<Option<Proxy>, ConfigError> {
        // reqwest applies `*` to domains only, not to IP addresses.
        let bypass_all = self.bypass.split(',').any(|entry| entry.trim() == "*");
        let Some(url) = self.url.as_ref().filter(|_| !bypass_all) else {
            return Ok(None);
        };
        let proxy = Proxy::https(url).map_err(|_| ConfigError::InvalidProxy)?;
        let bypass = NoProxy::from_string(&format!("{LOOPBACK},{}", self.bypass));
        Ok(Some(proxy.no_proxy(bypass)))
    }
}
