//! Login through an identity provider: with a local browser, with a pasted code, or with the device flow.
//!
//! The access key is only ever sent over the connection to the server. URLs contain only codes, which are useless
//! without the secret verifier that this process holds.

use crate::app::App;
use crate::browser;
use crate::client::http::{HttpRequest, HttpResponse};
use crate::client::{HttpClient, ManagementClient};
use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hanse_base::clock::timeout;
use hanse_local::error::{Error, ErrorClass, Result};
use http::{Method, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// Time that the user has to complete the login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);
/// Time that a browser has to send its request to the callback listener.
const CALLBACK_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of the browser's request head.
const MAX_HEAD_BYTES: usize = 8 * 1024;
/// Maximum size of a pasted code.
const MAX_CODE_BYTES: u64 = 4096;

/// Flow for logging in through an identity provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LoginFlow {
    /// A browser on this machine is redirected to a loopback port.
    Browser,
    /// The user logs in with any browser and pastes a code into the terminal.
    Headless,
    /// The user approves a device code in any browser.
    Device,
}

/// Returns true if the server has an identity provider.
pub(crate) async fn has_provider(http: &HttpClient) -> bool {
    login_page(http).await.is_ok_and(|page| page.has_provider)
}

/// Runs the login flow and returns the access key.
pub(crate) async fn access_key(app: &App, http: &HttpClient, flow: LoginFlow) -> Result<String> {
    let page = login_page(http).await?.url;

    let verifier = app.rng.token();
    let challenge = URL_SAFE_NO_PAD.encode(digest(&SHA256, verifier.as_bytes()));
    let code = match flow {
        LoginFlow::Device => return device_flow(app, http).await,
        LoginFlow::Headless => {
            app.output.note(&format!(
                "open this URL in any browser and log in:\n  {page}?challenge={challenge}"
            ));
            read_pasted_code(app)?
        }
        LoginFlow::Browser => browser_flow(app, &format!("{page}?challenge={challenge}")).await?,
    };

    let reply = post(http, "/auth/exchange", &json!({ "code": code, "verifier": verifier })).await?;
    parse_access_key(http, &reply)
}

/// Logs in with a user name and password, and returns the access key.
pub(crate) async fn password_login(http: &HttpClient, user: &str, password: &str) -> Result<String> {
    let body = json!({ "username": user, "password": password });
    let reply = post(http, "/auth/password/login", &body).await?;
    parse_access_key(http, &reply)
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct AuthInfo {
    login_url: Option<String>,
    methods: Methods,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Methods {
    sso: Option<Vec<Value>>,
}

/// The page at which a user logs in with a browser.
struct LoginPage {
    url: String,
    /// True if the page offers an identity provider.
    has_provider: bool,
}

/// Asks the server for its login page.
async fn login_page(http: &HttpClient) -> Result<LoginPage> {
    let reply = http
        .send_once(&HttpRequest::get("/auth/info"))
        .await
        .map_err(|error| http.to_user_error(&error))?;
    let info: AuthInfo = serde_json::from_slice(&reply.body).unwrap_or_default();

    match info.login_url {
        Some(url) if reply.status == StatusCode::OK && url.starts_with("https://") => Ok(LoginPage {
            url,
            has_provider: info.methods.sso.is_some_and(|sso| !sso.is_empty()),
        }),
        _ => Err(
            Error::new(ErrorClass::Denied, format!("{} has no identity provider", http.base()))
                .with_hint("log in with an access key: `hanse login URL --access-key-file FILE`"),
        ),
    }
}

/// Waits on a loopback port for the browser's callback, and returns the code.
async fn browser_flow(app: &App, page: &str) -> Result<String> {
    let to_error = |e: std::io::Error| Error::failed(format!("cannot wait for the browser: {e}"));
    let listener = TcpListener::bind("127.0.0.1:0").await.map_err(to_error)?;
    let port = listener.local_addr().map_err(to_error)?.port();

    let state = app.rng.token();
    let page = format!("{page}&port={port}&state={state}");
    app.output.note(&format!("log in with your browser:\n  {page}"));
    if !browser::open(&page) {
        app.output
            .note("(use a browser on this machine; for another machine, use --headless or --device)");
    }

    let callback = async {
        loop {
            let (stream, _) = listener.accept().await.map_err(to_error)?;
            // Any local process can connect, so accept only a request with the right state.
            if let Ok(Some(code)) = timeout(app.clock.as_ref(), CALLBACK_TIMEOUT, handle_callback(stream, &state)).await
            {
                return Ok(code);
            }
        }
    };

    match timeout(app.clock.as_ref(), LOGIN_TIMEOUT, callback).await {
        Ok(code) => code,
        Err(_) => Err(timeout_error()),
    }
}

fn timeout_error() -> Error {
    Error::failed(format!(
        "the login was not completed within {} minutes",
        LOGIN_TIMEOUT.as_secs() / 60
    ))
    .with_hint("run the command again")
}

/// Handles one connection to the callback listener. Returns the code if the request has the right state.
async fn handle_callback(mut stream: TcpStream, state: &str) -> Option<String> {
    let mut head = Vec::new();
    while !head.windows(4).any(|w| w == b"\r\n\r\n") {
        let mut part = [0; 1024];
        let read = stream.read(&mut part).await.ok()?;
        if read == 0 || head.len() + read > MAX_HEAD_BYTES {
            return None;
        }
        head.extend_from_slice(&part[..read]);
    }

    let code = parse_callback(&String::from_utf8_lossy(&head), state);
    let (status, text) = if code.is_some() {
        (
            "200 OK",
            "You are logged in. You can close this page and return to the terminal.\n",
        )
    } else {
        ("404 Not Found", "There is nothing here.\n")
    };
    let reply = format!(
        "HTTP/1.1 {status}\r\ncontent-type: text/plain; charset=utf-8\r\ncontent-length: {}\r\n\
         cache-control: no-store\r\nreferrer-policy: no-referrer\r\nconnection: close\r\n\r\n{text}",
        text.len()
    );

    // The code is valid even if the browser does not read the response.
    let _sent = stream.write_all(reply.as_bytes()).await.is_ok() && stream.shutdown().await.is_ok();
    code
}

/// Extracts the code from a `/callback` request. No decoding is needed, because codes and states contain only URL-safe
/// characters.
fn parse_callback(head: &str, state: &str) -> Option<String> {
    let target = head.lines().next()?.strip_prefix("GET /callback?")?.split(' ').next()?;
    let value = |name: &str| {
        target
            .split('&')
            .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
    };
    if value("state")? != state {
        return None;
    }
    value("code").filter(|code| !code.is_empty()).map(str::to_owned)
}

/// Reads the code that the user pastes.
fn read_pasted_code(app: &App) -> Result<String> {
    if std::io::stdin().is_terminal() {
        app.output.note("then paste the code from the browser here:");
    }

    let mut line = String::new();
    let read = std::io::stdin().lock().take(MAX_CODE_BYTES).read_line(&mut line);
    read.map_err(|e| Error::failed(format!("cannot read the code: {e}")))?;

    let code = line.trim();
    if code.is_empty() {
        return Err(
            Error::usage("the code is empty").with_hint("paste the code that the browser shows, on standard input")
        );
    }
    Ok(code.to_owned())
}

/// The device authorization response of RFC 8628, section 3.2.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct DeviceAuthorization {
    verification_uri: String,
    verification_uri_complete: String,
    user_code: String,
    device_code: String,
    interval: Option<u64>,
}

/// Runs the device flow: polls until the user approves this device.
async fn device_flow(app: &App, http: &HttpClient) -> Result<String> {
    let reply = post(http, "/auth/device/start", &json!({})).await?;
    let started: DeviceAuthorization = ManagementClient::new(http.clone()).parse(&reply)?;

    let page = started.verification_uri;
    let complete_url = started.verification_uri_complete;
    let code = started.user_code;
    app.output.note(&format!(
        "open this URL in any browser, log in, and approve the device with the code {code}:\n  {complete_url}\nor \
         enter the code at {page}"
    ));

    let device = started.device_code;
    let interval = Duration::from_secs(started.interval.unwrap_or(2).clamp(1, 60));
    let poll = async {
        loop {
            // Keep polling if a server is briefly unavailable: any other one can continue the flow.
            let body = json!({ "deviceCode": device });
            match post(http, "/auth/device/poll", &body).await {
                Ok(reply) if reply.status == StatusCode::ACCEPTED => {}
                Ok(reply) => return parse_access_key(http, &reply),
                Err(error) if error.kind() == ErrorClass::Unreachable => {}
                Err(error) => return Err(error),
            }
            app.clock.sleep(interval).await;
        }
    };
    match timeout(app.clock.as_ref(), LOGIN_TIMEOUT, poll).await {
        Ok(key) => key,
        Err(_) => Err(timeout_error()),
    }
}

async fn post(http: &HttpClient, path: &str, body: &Value) -> Result<HttpResponse> {
    let request = HttpRequest {
        method: Method::POST,
        path: path.to_owned(),
        body: Some(Bytes::from(body.to_string())),
    };
    let reply = http
        .send_once(&request)
        .await
        .map_err(|error| http.to_user_error(&error))?;
    if reply.status.is_success() {
        return Ok(reply);
    }

    let status: Value = serde_json::from_slice(&reply.body).unwrap_or_default();
    let reason = status["message"].as_str().unwrap_or("no reason given").to_owned();
    let kind = if reply.status.is_server_error() || reply.status == StatusCode::TOO_MANY_REQUESTS {
        ErrorClass::Unreachable
    } else {
        ErrorClass::Denied
    };
    Err(Error::new(kind, format!("login to {} failed: {reason}", http.base())))
}

fn parse_access_key(http: &HttpClient, reply: &HttpResponse) -> Result<String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Session {
        access_key: String,
    }
    let malformed = |_| Error::failed(format!("the response from {} has no access key", http.base()));
    let session: Session = serde_json::from_slice(&reply.body).map_err(malformed)?;
    Ok(session.access_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn callback_requires_matching_state() {
        let request = |target: &str| format!("GET {target} HTTP/1.1\r\nhost: x\r\n\r\n");
        let code = |target: &str| parse_callback(&request(target), "s1");
        assert_eq!(code("/callback?code=abc&state=s1").as_deref(), Some("abc"));
        assert_eq!(code("/callback?state=s1&code=abc").as_deref(), Some("abc"));
        for bad in [
            "/callback?code=abc",
            "/callback?code=abc&state=s2",
            "/callback?code=&state=s1",
            "/callback?state=s1",
            "/?code=abc&state=s1",
            "/callback",
        ] {
            assert_eq!(code(bad), None, "{bad}");
        }
        assert_eq!(
            parse_callback("POST /callback?code=abc&state=s1 HTTP/1.1\r\n\r\n", "s1"),
            None
        );
    }
}
