//! HTTP proxy through which the agent reaches the API server of its connected cluster, with `CONNECT` (RFC 9110,
//! section 9.3.6).

use http::{HeaderValue, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::TokioIo;
use std::io;
use tokio::net::TcpStream;
use tower::ServiceExt as _;

/// Hosts to which `HTTPS_PROXY` never applies, because a proxy would connect to its own machine.
const LOOPBACK: &str = "localhost,127.0.0.0/8,::1";

/// An HTTP proxy and the server behind it. It has no `Debug`, because the proxy's URL may contain a password.
#[derive(Clone)]
pub struct ForwardProxy {
    url: String,
    address: Uri,
    authorization: Option<HeaderValue>,
    server: Uri,
}

impl ForwardProxy {
    /// Chooses the proxy for `server` as kubectl does: the kubeconfig's `proxy-url`, or else `HTTPS_PROXY` unless
    /// `NO_PROXY` covers the server. `variable` looks up an environment variable.
    ///
    /// # Errors
    ///
    /// Returns a message if the chosen proxy does not have an `http://` URL.
    pub fn select(
        server: &Uri,
        proxy_url: Option<&str>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Option<Self>, String> {
        let first = |names: [&str; 2]| names.into_iter().filter_map(&variable).find(|value| !value.is_empty());
        let (url, bypass) = match (
            proxy_url.filter(|url| !url.is_empty()),
            first(["HTTPS_PROXY", "https_proxy"]),
        ) {
            (Some(url), _) => (url.to_owned(), String::new()),
            (None, Some(url)) => {
                let listed = first(["NO_PROXY", "no_proxy"]).unwrap_or_default();
                (url, format!("{LOOPBACK},{listed}"))
            }
            (None, None) => return Ok(None),
        };
        let is_listed = Matcher::builder()
            .all("http://proxy")
            .no(bypass.as_str())
            .build()
            .intercept(server)
            .is_none();
        if is_listed || bypass.split(',').any(|entry| entry.trim() == "*") {
            return Ok(None);
        }
        let url = if url.contains("://") {
            url
        } else {
            format!("http://{url}")
        };
        let proxy = Matcher::builder().all(url.as_str()).build().intercept(server);
        let proxy = proxy.filter(|proxy| proxy.uri().scheme_str() == Some("http"));
        let proxy = proxy.ok_or("the proxy in proxy-url or HTTPS_PROXY must have the form http://host:port")?;
        Ok(Some(Self {
            url,
            address: proxy.uri().clone(),
            authorization: proxy.basic_auth().cloned(),
            server: server.clone(),
        }))
    }

    /// Returns the proxy's URL with its credentials. It must not be logged.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Opens a tunnel to the server.
    pub(super) async fn connect(&self) -> io::Result<TcpStream> {
        let mut tunnel = Tunnel::new(self.address.clone(), HttpConnector::new());
        if let Some(authorization) = &self.authorization {
            tunnel = tunnel.with_auth(authorization.clone());
        }
        let stream = tunnel.oneshot(self.server.clone()).await;
        stream
            .map(TokioIo::into_inner)
            .map_err(|error| io::Error::other(format!("proxy {}: {error}", self.address)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    fn select(server: &str, proxy_url: Option<&str>, no_proxy: &str) -> Result<Option<ForwardProxy>, String> {
        ForwardProxy::select(&server.parse().unwrap(), proxy_url, |name| match name {
            "https_proxy" => Some("env:1".to_owned()),
            "NO_PROXY" => Some(no_proxy.to_owned()),
            _ => None,
        })
    }

    #[test]
    fn kubeconfig_overrides_the_environment_which_spares_listed_hosts() {
        for (server, proxy_url, no_proxy, expected) in [
            ("https://api.example.com", None, "", Some("http://env:1")),
            ("https://api.example.com", None, ".example.com", None),
            ("https://10.1.2.3:6443", None, "10.0.0.0/8", None),
            ("https://10.1.2.3:6443", None, "*", None),
            ("https://127.0.0.1:6443", None, "", None),
            (
                "https://127.0.0.1:6443",
                Some("http://own:2"),
                "*",
                Some("http://own:2"),
            ),
        ] {
            let proxy = select(server, proxy_url, no_proxy).unwrap();
            assert_eq!(proxy.as_ref().map(ForwardProxy::url), expected, "{server} {no_proxy}");
        }
        let error = select("https://api", Some("socks5://ann:secret@p:1"), "")
            .err()
            .unwrap();
        assert!(error.contains("http://host:port") && !error.contains("secret"));
    }

    #[tokio::test]
    async fn tunnel_is_requested_with_the_proxy_credentials() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://ann:pw@{}", listener.local_addr().unwrap());
        let proxy = select("https://api.invalid:6443", Some(&url), "").unwrap().unwrap();
        let serve = async {
            let mut client = BufReader::new(listener.accept().await.unwrap().0);
            let mut head = String::new();
            while client.read_line(&mut head).await.unwrap() > 2 {}
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            head
        };
        let (head, tunnel) = tokio::join!(serve, proxy.connect());
        tunnel.unwrap();
        assert!(
            head.starts_with("CONNECT api.invalid:6443 ") && head.contains("Basic YW5uOnB3"),
            "{head}"
        );
    }
}
