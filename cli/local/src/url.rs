//! Base URL of an installation, in the form `https://host[:port]`.

use crate::error::{Error, Result};
use std::fmt;

/// Default HTTPS port.
const HTTPS_PORT: u16 = 443;

/// Scheme, host and port of a gateway. A path is not allowed, because kubeconfigs and the `vcluster` CLI parse paths by
/// position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BaseUrl {
    host: String,
    port: u16,
}

impl BaseUrl {
    /// Parses `text`. The scheme defaults to HTTPS, and one trailing slash is ignored.
    ///
    /// # Errors
    ///
    /// Returns an error if the text is not the HTTPS URL of a host.
    pub fn parse(text: &str) -> Result<Self> {
        let invalid = |reason: &str| {
            Err(Error::usage(format!("invalid server address {text:?}: {reason}"))
                .with_hint("use the form https://HOST[:PORT]"))
        };

        let rest = match text.split_once("://") {
            Some(("https", rest)) => rest,
            Some(("http", _)) => {
                return invalid("plain http is not allowed, because it would send the access key unencrypted");
            }
            Some(_) => return invalid("the scheme must be https"),
            None => text,
        };

        let authority = rest.strip_suffix('/').unwrap_or(rest);
        if authority.contains('@') {
            return invalid("it must not contain a user name or password");
        }
        if authority.contains(['/', '?', '#']) {
            return invalid("it must not have a path");
        }
        let Ok(parsed) = authority.parse::<::http::uri::Authority>() else {
            return invalid("it is not a valid host name or IP address");
        };

        let host = parsed.host();
        let after_host = &authority[host.len()..];
        let port = match after_host.strip_prefix(':').map(str::parse::<u16>) {
            None if after_host.is_empty() => HTTPS_PORT,
            Some(Ok(port)) if port != 0 => port,
            _ => return invalid("the port must be a number from 1 to 65535"),
        };
        if host.is_empty() {
            return invalid("the host is missing");
        }

        Ok(Self {
            host: host.to_ascii_lowercase(),
            port,
        })
    }

    /// Returns the host name or IP address, without IPv6 brackets.
    pub fn host(&self) -> &str {
        self.host.trim_start_matches('[').trim_end_matches(']')
    }

    /// Returns the port.
    pub const fn port(&self) -> u16 {
        self.port
    }

    /// Returns `host[:port]`, as used in the `Host` header.
    pub fn authority(&self) -> String {
        if self.port == HTTPS_PORT {
            self.host.clone()
        } else {
            format!("{}:{}", self.host, self.port)
        }
    }
}

impl fmt::Display for BaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}", self.authority())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_normalizes_urls() {
        for (text, shown) in [
            ("https://127.0.0.1:8443", "https://127.0.0.1:8443"),
            ("https://Hanse.example/", "https://hanse.example"),
            ("hanse.example:443", "https://hanse.example"),
            ("https://[::1]:8443", "https://[::1]:8443"),
        ] {
            assert_eq!(BaseUrl::parse(text).unwrap().to_string(), shown);
        }
        assert_eq!(BaseUrl::parse("https://[::1]:1").unwrap().host(), "::1");
    }

    #[test]
    fn invalid_urls_are_rejected_with_a_reason() {
        for (text, reason) in [
            ("http://a", "plain http"),
            ("ftp://a", "scheme"),
            ("https://a/b", "path"),
            ("https://a?x", "path"),
            ("https://u:p@a", "password"),
            ("https://a:0", "port"),
            ("https://a:99999", "port"),
            ("https://a:x", ""),
            ("https://", ""),
            ("", ""),
            ("https://a b", ""),
        ] {
            let error = BaseUrl::parse(text).unwrap_err();
            assert!(error.to_string().contains(reason), "{text}: {error}");
            assert!(error.hint().unwrap().contains("https://HOST"), "{text}");
        }
    }
}
