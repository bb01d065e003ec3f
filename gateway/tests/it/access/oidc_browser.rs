//! A real OpenID provider in a child process, and a scripted browser. Tests of other crates also include this file.
#![allow(dead_code, reason = "not every test uses every part")]

use bytes::Bytes;
use hanse_api::fleet::intent::KeyPair;
use hanse_base::clock::SystemClock;
use hanse_crypto::pki::{Ca, LeafSpec, load_certs};
use hanse_testkit::{TIMEOUT, oidc_provider_dir, repo_path, tool};
use http::response::Parts;
use http::{HeaderMap, Request, StatusCode};
use http_body_util::{BodyExt as _, Full};
use hyper_util::rt::TokioIo;
use rustls::RootCertStore;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::process::Stdio;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::net::TcpStream;
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio_rustls::TlsConnector;

/// Client secret. It is a canary that must not appear in any response or page.
pub const SECRET: &str = "canary-client-secret-0123456789abcdef";

/// Generates a new certificate authority.
pub fn authority() -> Ca {
    Ca::generate("tests", 1, SystemClock::shared().wall()).unwrap()
}

/// Issues a server certificate for 127.0.0.1.
pub fn leaf(ca: &Ca) -> KeyPair {
    let clock = SystemClock::shared();
    let spec = LeafSpec {
        ips: vec!["127.0.0.1".parse().unwrap()],
        server: true,
        days: 1,
        ..Default::default()
    };
    ca.issue(&spec, clock.wall()).unwrap()
}

/// The npm package `oidc-provider`, running in a child process.
pub struct RealProvider {
    pub issuer: String,
    pub ca: String,
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    _home: tempfile::TempDir,
}

impl RealProvider {
    /// Starts a provider with `accounts`. With `conform`, profile claims are returned only by the UserInfo endpoint, as
    /// the specification requires.
    pub async fn start(redirects: &[String], accounts: Value, conform: bool) -> Self {
        let authority = authority();
        let leaf = leaf(&authority);
        let home = tempfile::tempdir().unwrap();
        let config = json!({
            "cert": leaf.cert, "key": leaf.key, "redirects": redirects, "secret": SECRET, "accounts": accounts,
            "conform": conform,
        });
        let file = home.path().join("config.json");
        std::fs::write(&file, config.to_string()).unwrap();
        let mut child = Command::new(tool("node"))
            .arg(repo_path("gateway/tests/oidc-provider/provider.mjs"))
            .arg(&file)
            .env("HANSE_OIDC_PROVIDER", oidc_provider_dir())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .expect("failed to start node");
        let mut provider = Self {
            issuer: String::new(),
            ca: authority.cert_pem().to_owned(),
            input: child.stdin.take().unwrap(),
            output: BufReader::new(child.stdout.take().unwrap()).lines(),
            child,
            _home: home,
        };
        let port = provider.expect_line("listening ").await;
        provider.issuer = format!("https://127.0.0.1:{port}");
        provider
    }

    async fn expect_line(&mut self, start: &str) -> String {
        let line = async {
            loop {
                let line = self
                    .output
                    .next_line()
                    .await
                    .unwrap()
                    .expect("the provider exited unexpectedly");
                if let Some(rest) = line.strip_prefix(start) {
                    return rest.to_owned();
                }
            }
        };
        tokio::time::timeout(TIMEOUT, line)
            .await
            .expect("timed out waiting for the provider to respond")
    }

    async fn send_command(&mut self, command: &str) {
        self.input.write_all(format!("{command}\n").as_bytes()).await.unwrap();
        self.expect_line("done").await;
    }

    /// Rotates the signing keys.
    pub async fn rotate(&mut self) {
        self.send_command("rotate").await;
    }

    /// Stops sending session IDs.
    pub async fn hide_sessions(&mut self) {
        self.send_command("anonymous").await;
    }

    /// Replaces the claims of the accounts.
    pub async fn set_accounts(&mut self, accounts: &Value) {
        self.send_command(&format!("accounts {accounts}")).await;
    }

    /// Kills the provider.
    pub async fn kill(&mut self) {
        self.child.kill().await.unwrap();
    }
}

/// The page on which the browser ends up after following redirects.
#[derive(Debug)]
pub struct Page {
    pub url: String,
    pub code: StatusCode,
    pub text: String,
}

impl Page {
    /// Returns a query parameter of the URL.
    pub fn parameter(&self, name: &str) -> Option<String> {
        parameter(&self.url, name)
    }

    /// Returns the text between `from` and `to`.
    pub fn between(&self, from: &str, to: &str) -> String {
        let (_, rest) = self
            .text
            .split_once(from)
            .unwrap_or_else(|| panic!("no {from:?} in {self:?}"));
        rest.split_once(to).unwrap().0.replace("&amp;", "&")
    }
}

/// Returns a query parameter of a URL, decoded as far as the tests need.
pub fn parameter(url: &str, name: &str) -> Option<String> {
    let query = url.split_once('?')?.1;
    let value = query
        .split('&')
        .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))?;
    Some(value.replace("%3A", ":").replace("%2F", "/"))
}

/// Minimal browser with per-origin cookies, redirects and forms. It only contacts origins that the test has registered.
#[derive(Default)]
pub struct Browser {
    cookies: BTreeMap<String, BTreeMap<String, String>>,
    authorities: BTreeMap<String, String>,
}

impl Browser {
    /// Registers the origin `url`, whose certificate is issued by `ca`.
    pub fn trust(mut self, url: &str, ca: &str) -> Self {
        self.authorities.insert(url.to_owned(), ca.to_owned());
        self
    }

    /// Unregisters the origin `url`, and returns its CA certificate.
    pub fn forget(&mut self, url: &str) -> String {
        self.authorities.remove(url).unwrap()
    }

    pub async fn get(&mut self, url: &str) -> Page {
        self.navigate("GET", url, String::new()).await
    }

    pub async fn post(&mut self, url: &str, form: &str) -> Page {
        self.navigate("POST", url, form.to_owned()).await
    }

    /// Sends one request, without following redirects.
    pub async fn step(&mut self, method: &str, url: &str, body: &str) -> (StatusCode, HeaderMap, String) {
        let (origin, path) = split(url);
        let ca = self
            .authorities
            .get(origin)
            .expect("no CA is known for this origin")
            .clone();
        let host: SocketAddr = origin.trim_start_matches("https://").parse().unwrap();
        let cookies: Vec<String> = self
            .cookies
            .get(origin)
            .into_iter()
            .flatten()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let mut request = Request::new(Full::new(Bytes::from(body.to_owned())));
        *request.method_mut() = method.parse().unwrap();
        *request.uri_mut() = path.parse().unwrap();
        for (name, value) in [
            ("host", host.to_string()),
            ("cookie", cookies.join("; ")),
            ("content-type", "application/x-www-form-urlencoded".to_owned()),
            ("accept", "text/html".to_owned()),
        ] {
            request.headers_mut().insert(name, value.parse().unwrap());
        }
        let (head, text) = tokio::time::timeout(TIMEOUT, exchange(host, &ca, request))
            .await
            .unwrap_or_else(|_| panic!("no response from {origin}{path}"));
        let jar = self.cookies.entry(origin.to_owned()).or_default();
        for cookie in head.headers.get_all("set-cookie") {
            let pair = cookie.to_str().unwrap().split(';').next().unwrap();
            let (name, value) = pair.split_once('=').unwrap();
            if value.is_empty() {
                jar.remove(name);
            } else {
                jar.insert(name.to_owned(), value.to_owned());
            }
        }
        (head.status, head.headers, text)
    }

    async fn navigate(&mut self, method: &str, url: &str, mut body: String) -> Page {
        let mut method = method.to_owned();
        let mut url = url.to_owned();
        for _ in 0..20 {
            if !self.authorities.contains_key(split(&url).0) {
                // The origin belongs to another program, such as a CLI. Stop here.
                return Page {
                    url,
                    code: StatusCode::OK,
                    text: String::new(),
                };
            }
            let (code, headers, text) = self.step(&method, &url, &body).await;
            assert!(!text.contains(SECRET), "the client secret leaked into the response");
            let Some(to) = headers.get("location").filter(|_| code.is_redirection()) else {
                return Page { url, code, text };
            };
            let to = to.to_str().unwrap();
            let to = if to.starts_with('/') {
                format!("{}{to}", split(&url).0)
            } else {
                to.to_owned()
            };
            url = to;
            method = "GET".into();
            body = String::new();
        }
        panic!("too many redirects, the last to {url}");
    }

    /// Opens the login page `url`, clicks the button for `title`, and logs in at the real provider as `login`.
    pub async fn log_in(&mut self, url: &str, title: &str, login: &str) -> Page {
        let choice = self.get(url).await;
        assert_eq!(choice.code, 200, "{choice:?}");
        let (before, _) = choice
            .text
            .split_once(&format!("\">Log in with {title}<"))
            .unwrap_or_else(|| panic!("no button for {title}: {choice:?}"));
        let href = before.rsplit_once("href=\"").unwrap().1.replace("&amp;", "&");
        let page = self.get(&href).await;
        self.at_provider(page, login).await
    }

    /// Submits the provider's forms until it redirects elsewhere.
    pub async fn at_provider(&mut self, mut page: Page, login: &str) -> Page {
        for _ in 0..3 {
            if !page.text.contains("name=\"prompt\"") {
                return page;
            }
            let action = page.between("action=\"", "\"");
            let form = if page.text.contains("value=\"login\"") {
                format!("prompt=login&login={login}&password=any")
            } else {
                "prompt=consent".to_owned()
            };
            page = self.post(&action, &form).await;
        }
        page
    }

    /// Logs out at the real provider, which notifies its clients before it responds.
    pub async fn log_out(&mut self, issuer: &str) {
        let page = self.get(&format!("{issuer}/session/end")).await;
        let action = page.between("action=\"", "\"");
        let xsrf = page.between("name=\"xsrf\" value=\"", "\"");
        let page = self.post(&action, &format!("xsrf={xsrf}&logout=yes")).await;
        assert_eq!(page.code, 200, "{page:?}");
    }

    /// Returns a copy of an origin's cookies, so that a test can replay them.
    pub fn cookies(&self, origin: &str) -> BTreeMap<String, String> {
        self.cookies.get(origin).cloned().unwrap_or_default()
    }

    pub fn set_cookies(&mut self, origin: &str, cookies: BTreeMap<String, String>) {
        self.cookies.insert(origin.to_owned(), cookies);
    }
}

/// Splits a URL into its origin and the rest.
fn split(url: &str) -> (&str, &str) {
    let start = url.find("://").map_or(0, |at| at + 3);
    url[start..]
        .find(['/', '?'])
        .map_or((url, "/"), |at| url.split_at(start + at))
}

/// Sends one request over a new connection.
pub async fn exchange(host: SocketAddr, ca: &str, request: Request<Full<Bytes>>) -> (Parts, String) {
    let mut roots = RootCertStore::empty();
    for cert in load_certs(ca).unwrap() {
        roots.add(cert).unwrap();
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    let stream = TcpStream::connect(host).await.unwrap();
    let tls = TlsConnector::from(Arc::new(config));
    let stream = tls.connect(host.ip().into(), stream).await.unwrap();
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream))
        .await
        .unwrap();
    tokio::spawn(connection);
    let (head, body) = sender.send_request(request).await.unwrap().into_parts();
    let bytes = body.collect().await.unwrap().to_bytes();
    (head, String::from_utf8_lossy(&bytes).into_owned())
}
