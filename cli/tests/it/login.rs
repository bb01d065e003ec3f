//! Tests of `hanse login` through an identity provider, with a real server, a real provider and a scripted browser.

use crate::oidc_browser::{Browser, RealProvider, SECRET, authority};
use crate::support::processes::lease_addresses;
use hanse_base::clock::{Clock as _, SystemClock};
use hanse_crypto::pki::{LeafSpec, sha256_hex};
use hanse_testkit::{TIMEOUT, eventually, hanse_binary};
use serde_json::json;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

async fn with_timeout<F: Future>(what: &str, future: F) -> F::Output {
    let done = tokio::time::timeout(TIMEOUT, future).await;
    done.unwrap_or_else(|_| panic!("{what}: timed out"))
}

/// One server and its identity provider.
struct Installation {
    url: String,
    ca: String,
    dir: tempfile::TempDir,
    provider: RealProvider,
    server: Child,
}

impl Installation {
    async fn start() -> Self {
        let ports = lease_addresses(3);
        let url = format!("https://{}", ports[0]);
        let redirects = [format!("{url}/auth/corp/callback")];
        let accounts = json!({ "ann-1": { "preferred_username": "ann", "groups": ["devs"] } });
        let provider = RealProvider::start(&redirects, accounts, true).await;
        let dir = tempfile::tempdir().unwrap();
        let ca = authority();
        let spec = LeafSpec {
            common_name: "eu-1".into(),
            ips: vec!["127.0.0.1".parse().unwrap()],
            uris: vec!["hanse://server/eu-1".into()],
            client: true,
            server: true,
            days: 1,
            ..LeafSpec::default()
        };
        let leaf = ca.issue(&spec, SystemClock::new().wall()).unwrap();
        let write = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
            path.display().to_string()
        };
        let text = [
            format!(
                "name = 'eu-1'\nid = 1\nregion = 'eu'\ndata_dir = '{}'",
                dir.path().join("data").display()
            ),
            format!(
                "[tls]\nca = '{}'\nca_key = '{}'",
                write("ca.pem", ca.cert_pem()),
                write("ca.key", &ca.key_pair().key)
            ),
            format!(
                "cert = '{}'\nkey = '{}'",
                write("cert.pem", &leaf.cert),
                write("cert.key", &leaf.key)
            ),
            format!("seal_key = '{}'", write("seal.key", &"s".repeat(32))),
            format!("[gateway]\nlisten = '{}'\nexternal_url = '{url}'", ports[0]),
            format!("[raft]\nlisten = '{}'\n[tunnel]\nlisten = '{}'", ports[1], ports[2]),
            format!(
                "[bootstrap]\nadmin_key_id = 'admin'\nadmin_key_sha256 = '{}'",
                sha256_hex(b"admin-secret")
            ),
            format!(
                "[[member]]\nid = 1\nname = 'eu-1'\nregion = 'eu'\ngateway = '{url}'\nraft = '{}'\ntunnel = '{}'",
                ports[1], ports[2]
            ),
            format!(
                "[[oidc]]\nid = 'corp'\nissuer = '{}'\nclient_id = 'hanse'",
                provider.issuer
            ),
            format!(
                "client_secret_file = '{}'\nca_file = '{}'",
                write("secret", SECRET),
                write("corp.pem", &provider.ca)
            ),
        ];
        let config = write("server.toml", &text.join("\n"));
        let log = fs::File::create(dir.path().join("log")).unwrap();
        let server = Command::new(hanse_binary())
            .args(["server", "--config", &config])
            .env("HANSE_LOG", "debug")
            .stdin(Stdio::null())
            .stdout(log.try_clone().unwrap())
            .stderr(log)
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut installation = Self {
            ca: ca.cert_pem().to_owned(),
            url,
            dir,
            provider,
            server,
        };
        installation.ready().await;
        installation
    }

    async fn ready(&mut self) {
        let address = self.url.trim_start_matches("https://").to_owned();
        let ready = async || {
            let exit_status = self.server.try_wait().unwrap();
            assert!(exit_status.is_none(), "the server exited: {}", self.log());
            TcpStream::connect(&address).await.is_ok()
                && self.browser().step("GET", &format!("{}/readyz", self.url), "").await.0 == 200
        };
        eventually("the server to be ready", ready).await.unwrap();
    }

    fn log(&self) -> String {
        fs::read_to_string(self.dir.path().join("log")).unwrap()
    }

    fn browser(&self) -> Browser {
        Browser::default()
            .trust(&self.url, &self.ca)
            .trust(&self.provider.issuer, &self.provider.ca)
    }

    /// Returns a `hanse` command for a new user whose home is the directory `name`.
    fn hanse(&self, name: &str, args: &[&str]) -> Command {
        let home = self.home(name);
        fs::create_dir_all(&home).unwrap();
        let mut command = Command::new(hanse_binary());
        command.args(args).env_clear().env("HOME", &home).kill_on_drop(true);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        command
    }

    fn home(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn login(&self, name: &str, flow_flag: &str) -> LoginProcess {
        let ca = self.home("ca.pem");
        let mut child = self
            .hanse(
                name,
                &["login", &self.url, "--ca-file", ca.to_str().unwrap(), flow_flag],
            )
            .spawn()
            .unwrap();
        LoginProcess {
            stderr: BufReader::new(child.stderr.take().unwrap()),
            child,
        }
    }

    /// Asserts that the login succeeded and that its key belongs to ann.
    async fn assert_logged_in_as_ann(&self, name: &str, login: LoginProcess) {
        let LoginProcess { mut child, mut stderr } = login;
        let mut rest = String::new();
        with_timeout("it ends", stderr.read_to_string(&mut rest)).await.unwrap();
        assert!(with_timeout("it ends", child.wait()).await.unwrap().success(), "{rest}");
        let logins = fs::read_to_string(self.home(name).join(".config/hanse/config.toml")).unwrap();
        let key = logins.split('"').find(|part| part.starts_with("hak1.")).unwrap();
        for output in [rest, self.log()] {
            assert!(
                !output.contains(key.rsplit('.').next().unwrap()),
                "the key leaked into the output: {output}"
            );
            assert!(!output.contains(SECRET), "the secret leaked into the output: {output}");
        }
        let mut keys = self.hanse(name, &["key", "list", "-o", "json"]);
        let keys = keys.stdout(Stdio::piped()).output().await.unwrap();
        let keys = String::from_utf8_lossy(&keys.stdout).into_owned();
        assert!(
            keys.contains("\"user\": \"ann\"") && keys.contains("\"Login\""),
            "{keys}"
        );
    }
}

struct LoginProcess {
    child: Child,
    stderr: BufReader<tokio::process::ChildStderr>,
}

impl LoginProcess {
    /// Returns the first login URL that the command prints.
    async fn address(&mut self) -> String {
        let mut all = String::new();
        loop {
            let mut line = String::new();
            let read = with_timeout("it tells an address", self.stderr.read_line(&mut line))
                .await
                .unwrap();
            assert!(read > 0, "the process exited: {all}");
            if let Some(url) = line
                .split_whitespace()
                .find(|word| word.starts_with("https://") && word.contains('?'))
            {
                return url.to_owned();
            }
            all.push_str(&line);
        }
    }
}

#[tokio::test]
async fn all_identity_provider_flows_log_in() {
    let installation = Installation::start().await;
    let mut browser = installation.browser();

    // Headless flow, with a pasted code.
    let mut login = installation.login("headless", "--headless");
    let page = browser.log_in(&login.address().await, "corp", "ann-1").await;
    let mut input = login.child.stdin.take().unwrap();
    let code = format!("{}\n", page.between("<code>", "</code>"));
    input.write_all(code.as_bytes()).await.unwrap();
    installation.assert_logged_in_as_ann("headless", login).await;

    // Browser flow.
    let mut login = installation.login("browser", "--browser");
    let page = browser.log_in(&login.address().await, "corp", "ann-1").await;
    let (host, path) = page.url.strip_prefix("http://").unwrap().split_once('/').unwrap();
    for (path, want) in [
        ("favicon.ico", "404"),
        ("callback?code=x&state=y", "404"),
        (path, "200"),
    ] {
        let mut stream = TcpStream::connect(host).await.unwrap();
        let request = format!("GET /{path} HTTP/1.1\r\nhost: {host}\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        with_timeout("it answers", stream.read_to_string(&mut response))
            .await
            .unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {want}")), "{response}");
    }
    installation.assert_logged_in_as_ann("browser", login).await;

    // Device flow.
    let mut login = installation.login("device", "--device");
    let page = browser.log_in(&login.address().await, "corp", "ann-1").await;
    let form = format!("confirmation={}", page.between("name=\"confirmation\" value=\"", "\""));
    let page = browser
        .post(&format!("{}/auth/device/confirm", installation.url), &form)
        .await;
    assert_eq!(page.code, 200, "{page:?}");
    installation.assert_logged_in_as_ann("device", login).await;

    // `auth test-login` shows an administrator the provider's checks and a test login URL.
    let key = installation.dir.path().join("admin.key");
    fs::write(&key, "hak1.admin.admin-secret").unwrap();
    fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
    let run = async |name: &str, args: &[&str]| {
        let mut command = installation.hanse(name, args);
        let output = command.stdin(Stdio::null()).stdout(Stdio::piped()).output();
        let output = with_timeout("it ends", output).await.unwrap();
        let text = [output.stdout, output.stderr].concat();
        (output.status.success(), String::from_utf8_lossy(&text).into_owned())
    };
    let ca = installation.home("ca.pem");
    let key = key.display().to_string();
    let login = [
        "login",
        &installation.url,
        "--ca-file",
        ca.to_str().unwrap(),
        "--access-key-file",
        &key,
    ];
    let (success, text) = run("admin", &login).await;
    assert!(success, "{text}");
    let (success, text) = run("admin", &["auth", "test-login", "corp"]).await;
    assert!(
        success && text.contains("/auth/corp/login?test=") && !text.contains("Failed"),
        "{text}"
    );
    let (success, text) = run("admin", &["auth", "test-login", "nobody"]).await;
    assert!(!success && text.contains("nobody"), "{text}");

    // Logging out at the provider ends the sessions of all flows.
    for name in ["headless", "browser", "device"] {
        let (success, text) = run(name, &["key", "list"]).await;
        assert!(success, "{name}: {text}");
    }
    browser.log_out(&installation.provider.issuer).await;
    for name in ["headless", "browser", "device"] {
        let (success, text) = run(name, &["key", "list"]).await;
        assert!(!success, "{name}: {text}");
    }
}
