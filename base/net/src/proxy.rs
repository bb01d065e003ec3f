//! Outgoing TCP connections: direct, or through an HTTP proxy with CONNECT (RFC 9110, section 9.3.6).

use hanse_base::supervisor::error_chain;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};
use std::fmt;
use std::io;
use std::net::IpAddr;
use tokio::net::TcpStream;
use tower::ServiceExt as _;

/// Destinations for which the environment's proxy is never used, because it would connect to its own machine.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1,::ffff:127.0.0.0/104";

/// The HTTP proxy for outgoing connections. The default is none.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Proxy {
    /// `http://[user:password@]host[:port]`, or empty for no proxy.
    pub url: String,
    /// Comma-separated domains, addresses and networks that are reached directly, or `*` for all.
    pub no_proxy: String,
}

impl fmt::Debug for Proxy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The URL may contain a password.
        f.write_str("Proxy(..)")
    }
}

impl Proxy {
    /// Reads `HTTPS_PROXY` and `NO_PROXY`, or else their lower-case forms. Empty values are ignored.
    pub fn from_env() -> Self {
        Self::from_variables(|name| std::env::var(name).ok())
    }

    pub(crate) fn from_variables(variable: impl Fn(&str) -> Option<String>) -> Self {
        let read = |names: [&str; 2]| names.into_iter().filter_map(&variable).find(|value| !value.is_empty());
        Self {
            url: read(["HTTPS_PROXY", "https_proxy"]).unwrap_or_default(),
            no_proxy: read(["NO_PROXY", "no_proxy"]).map_or(LOOPBACK.to_owned(), |list| format!("{list},{LOOPBACK}")),
        }
    }

    /// Returns true if all hosts are reached directly. The libraries apply `*` to domains only, not to IP addresses.
    pub(crate) fn is_disabled(&self) -> bool {
        self.url.is_empty() || self.no_proxy.split(',').any(|entry| entry.trim() == "*")
    }

    /// Returns the proxy for an `https` URI, if one applies.
    ///
    /// # Errors
    ///
    /// Returns an error if it applies, and does not have an `http://` URL.
    pub fn select(&self, destination: &Uri) -> io::Result<Option<Intercept>> {
        // The matcher ignores an invalid URL. The exceptions are therefore checked on their own, so that a typing error
        // is reported instead of bypassing the proxy.
        let exceptions = Matcher::builder()
            .https("proxy")
            .no(self.no_proxy.as_str())
            .build_lossy();
        if self.is_disabled() || exceptions.intercept(destination).is_none() {
            return Ok(None);
        }
        match Matcher::builder()
            .https(self.url.as_str())
            .build_lossy()
            .intercept(destination)
        {
            Some(proxy) if proxy.uri().scheme_str() == Some("http") => Ok(Some(proxy)),
            _ => Err(io::Error::other(
                "HTTPS_PROXY must have the form http://[user:password@]host[:port]",
            )),
        }
    }

    /// Connects to the host and port of an `https` URI. A name is resolved by the proxy, or else on every call.
    ///
    /// # Errors
    ///
    /// Returns an error if the proxy is invalid or refuses the request, or the connection fails.
    pub async fn connect(&self, destination: Uri, local: Option<IpAddr>) -> io::Result<TcpStream> {
        let mut direct = HttpConnector::new();
        direct.enforce_http(false);
        direct.set_nodelay(true);
        direct.set_local_address(local);

        let Some(proxy) = self.select(&destination)? else {
            let connected = direct.oneshot(destination).await;
            let stream = connected.map_err(|error| io::Error::other(error_chain(&error)))?;
            return Ok(stream.into_inner());
        };

        let mut tunnel = Tunnel::new(proxy.uri().clone(), direct);
        if let Some(credentials) = proxy.basic_auth() {
            tunnel = tunnel.with_auth(credentials.clone());
        }
        match tunnel.oneshot(destination).await {
            Ok(stream) => Ok(stream.into_inner()),
            Err(error) => Err(io::Error::other(format!(
                "proxy {}: {}; check the URL and credentials in HTTPS_PROXY, and that it allows CONNECT to this port",
                proxy.uri(),
                error_chain(&error)
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    #[tokio::test]
    async fn tunnel_is_requested_with_the_proxy_credentials() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://ann:pw@{}", listener.local_addr().unwrap());
        let proxy = Proxy {
            url,
            ..Proxy::default()
        };
        let server = Uri::from_static("https://api.invalid:6443");
        let serve = async {
            let mut client = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while client.read_line(&mut head).await.unwrap() > 2 {}
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            head
        };
        let (head, tunnel) = tokio::join!(serve, proxy.connect(server, None));
        tunnel.unwrap();
        assert!(
            head.starts_with("CONNECT api.invalid:6443 ") && head.contains("Basic YW5uOnB3"),
            "{head}"
        );
    }

    #[test]
    fn proxy_applies_unless_the_destination_is_excluded() {
        for (url, no_proxy, host, expected) in [
            ("", "", "a.example", Ok(false)),
            ("http://u:secret@p:3128", "", "a.example", Ok(true)),
            ("p:3128", "b.example", "a.example", Ok(true)),
            ("p:3128", "b.example, .example", "a.example", Ok(false)),
            ("p:3128", "10.0.0.0/8", "10.1.2.3", Ok(false)),
            ("p:3128", "*", "10.1.2.3", Ok(false)),
            ("p:3128", LOOPBACK, "[::1]", Ok(false)),
            ("socks5://u:secret@p", "", "a.example", Err(())),
            ("http://u:a secret@p", "", "a.example", Err(())),
            ("not a URL", "a.example", "a.example", Ok(false)),
        ] {
            let url = url.to_owned();
            let no_proxy = no_proxy.to_owned();
            let proxy = Proxy { url, no_proxy };
            let selected = proxy.select(&format!("https://{host}:8443").parse().unwrap());
            assert!(!format!("{proxy:?} {selected:?}").contains("secret"));
            assert_eq!(
                selected.map(|proxy| proxy.is_some()).map_err(drop),
                expected,
                "{} {host}",
                proxy.url
            );
        }
    }
}
