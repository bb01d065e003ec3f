//! Tests with the real helm and without a cluster. The suite `e2e vcluster` tests releases.

use super::endpoint::Endpoint;
use super::*;
use crate::proxy::api_proxy::{ApiEndpoint, ApiTarget, Token, client_tls};
use data_encoding::HEXLOWER;
use hanse_base::clock::SystemClock;
use hanse_base::rng::SystemRng;
use hanse_base::shutdown::Shutdown;
use hanse_base::supervisor::Supervisor;
use hanse_crypto::pki::load_certs;
use hanse_testkit::eventually;
use serde_json::json;
use sha2::{Digest as _, Sha256};
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

const SCHEMA: &str =
    r#"{"$schema": "http://json-schema.org/draft-07/schema#", "properties": {"n": {"type": "integer"}}}"#;

fn client() -> (Helm, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (
        Helm::new(
            hanse_testkit::tool("helm"),
            dir.path().join("runs"),
            JobSandbox::detect(),
            SystemClock::shared(),
            SystemRng::shared(),
        ),
        dir,
    )
}

/// Returns the user `ann` at an API server for which the agent has a token.
fn destination(server: Option<&Endpoint>) -> Destination {
    let roots = server.map(|server| load_certs(&server.ca_pem).unwrap());
    let endpoint = ApiEndpoint {
        display_name: "it".into(),
        address: ("127.0.0.1".into(), server.map_or(1, |server| server.port)),
        proxy: None,
        server_name: "127.0.0.1".try_into().unwrap(),
        tls: client_tls("it", roots.unwrap_or_default(), None).unwrap(),
        token: Some(Token::fixed("secret-token").unwrap()),
    };
    let target = ApiTarget::from_endpoint("", endpoint, SystemClock::shared(), Supervisor::new(Shutdown::new()));
    Destination::new(Arc::new(target.unwrap()), "ann", &[])
}

fn release(name: &str) -> Release {
    Release {
        destination: destination(None),
        namespace: "default".into(),
        name: name.into(),
    }
}

fn chart(schema: &str) -> Vec<u8> {
    archive::pack(&[
        ("web/Chart.yaml", "apiVersion: v2\nname: web\nversion: 1.10.0\n"),
        ("web/templates/a.yaml", "count: {{ .Values.n }}"),
        ("web/values.schema.json", schema),
    ])
    .unwrap()
}

/// An HTTP server on the loopback interface.
struct Server {
    address: String,
    /// The heads of the requests so far.
    requests: Arc<parking_lot::Mutex<String>>,
}

impl Server {
    /// `respond` gets the path and the server's address, and returns the status with further headers, and the body.
    async fn start(respond: impl Fn(&str, &str) -> (String, Vec<u8>) + Send + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self {
            address: listener.local_addr().unwrap().to_string(),
            requests: Arc::default(),
        };
        let address = server.address.clone();
        let requests = server.requests.clone();
        tokio::spawn(async move {
            loop {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let mut head = String::new();
                let is_http = stream.fill_buf().await.unwrap().starts_with(b"G");
                while is_http && stream.read_line(&mut head).await.unwrap() > 2 {}
                requests.lock().push_str(&head);
                let (status, body) = respond(head.split([' ', '?']).nth(1).unwrap_or_default(), &address);
                let head = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n", body.len());
                stream.write_all(&[head.into_bytes(), body].concat()).await.unwrap();
            }
        });
        server
    }

    /// Starts a repository whose version 1.10.0 is at `url`.
    async fn repository(archive: Vec<u8>, url: String) -> Self {
        let index = format!(
            "entries:\n  web:\n  - {{version: 1.9.0, digest: abc, urls: [web.tgz]}}\n  - {{version: 2.0.0-rc.1}}\n  \
             - {{version: 1.10.0, digest: {}, urls: ['{url}'], keywords: [a]}}\n",
            HEXLOWER.encode(&Sha256::digest(&archive))
        );
        Self::start(move |path, _| match path.strip_prefix("/charts/redirect/") {
            Some(address) => (format!("302 Found\r\nlocation: http://{address}/web.tgz"), Vec::new()),
            None if path == "/charts/index.yaml" => ok(index.clone()),
            None => ok(archive.clone()),
        })
        .await
    }

    fn source(&self, scheme: &str, version: &str) -> ChartSource {
        ChartSource::Remote(RemoteChart {
            repo: format!("{scheme}://{}/charts", self.address),
            name: "web".into(),
            version: version.into(),
            username: "u".into(),
            password: "p".into(),
            insecure: true,
        })
    }
}

fn ok(body: impl Into<Vec<u8>>) -> (String, Vec<u8>) {
    ("200 OK".into(), body.into())
}

#[tokio::test]
async fn chart_from_a_repository_is_verified_and_its_schema_is_checked() {
    let (helm, dir) = client();
    let server = Server::repository(chart(SCHEMA), "web.tgz".into()).await;
    let chart = helm.fetch(&server.source("http", ""), &Reach::Any).await.unwrap();
    assert_eq!(helm.metadata(&chart).await.unwrap().version, "1.10.0");
    let manifests = helm.template(&release("a"), &chart, &["'n': 1", r#"{"n": 2}"#]).await;
    assert!(manifests.unwrap().contains("count: 2"));
    let error = helm.template(&release("a"), &chart, &["'n': x"]).await.unwrap_err();
    assert_eq!(error.reason(), "ValuesInvalid", "{error}");
    for (version, expected) in [
        ("1.9.0", "digest"),
        ("< 1.10", "digest"),
        ("^2", "has no version ^2"),
        ("3.0.0", "its latest is 1.10.0"),
        ("../x", "exact"),
    ] {
        let error = helm
            .fetch(&server.source("http", version), &Reach::Any)
            .await
            .unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    drop(chart);
    assert_eq!(std::fs::read_dir(dir.path().join("runs")).unwrap().count(), 0);
}

#[tokio::test]
async fn registry_is_read_with_the_token_that_it_issues() {
    let digest = format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(chart(SCHEMA))));
    let layer = json!({ "mediaType": "application/vnd.cncf.helm.chart.content.v1.tar+gzip", "digest": digest });
    let server = Server::start(move |path, address| match path.trim_start_matches("/v2/charts/web/") {
        "/token" => ok(r#"{"token": "issued"}"#),
        "tags/list" => ok(r#"{"tags": ["1.10.0", "1.9.0", "latest"]}"#),
        "manifests/1.10.0" => ok(json!({ "layers": [layer] }).to_string()),
        blob if blob.ends_with(&digest) => ok(chart(SCHEMA)),
        _ => (
            format!("401 No\r\nwww-authenticate: Bearer realm=\"http://{address}/token\",service=\"r\""),
            Vec::new(),
        ),
    })
    .await;
    let (helm, _dir) = client();
    helm.fetch(&server.source("oci", "^1.9"), &Reach::Any).await.unwrap();
    let requests = server.requests.lock();
    assert!(requests.contains("/token?service=r&scope=repository%3Acharts%2Fweb%3Apull"));
    assert_eq!(
        ["Basic dTpw", "Bearer issued"].map(|header| requests.matches(header).count()),
        [1, 3]
    );
}

#[tokio::test]
async fn repository_cannot_lead_to_private_addresses_or_files() {
    let (helm, _dir) = client();
    let private = Server::start(|_, _| ok(chart(SCHEMA))).await;
    let port = private.address.rsplit(':').next().unwrap();
    let hosts = ["127.0.0.1", "localhost", "2130706433", "[::ffff:127.0.0.1]", "0.0.0.0"];
    let mut urls = Vec::from(hosts.map(|host| (format!("http://{host}:{port}/web.tgz"), "egress.allow")));
    let redirect = format!("redirect/{}", private.address);
    urls.extend([
        (redirect.clone(), "egress.allow"),
        ("file:///etc/passwd".to_owned(), "not HTTP"),
    ]);
    for (url, expected) in urls {
        let server = Server::repository(chart(SCHEMA), url.clone()).await;
        let reach = Reach::Public(vec![server.address.parse().unwrap()]);
        let error = helm.fetch(&server.source("http", ""), &reach).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{url}: {error}");
        assert!(server.requests.lock().contains("index.yaml"));
    }
    assert_eq!(*private.requests.lock(), "");
    let server = Server::repository(chart(SCHEMA), redirect).await;
    helm.fetch(&server.source("http", ""), &Reach::Any).await.unwrap();
    assert!(
        !private.requests.lock().contains("Basic"),
        "credentials left their origin"
    );
}

#[tokio::test]
async fn schema_of_a_dependency_cannot_read_files_or_make_requests() {
    let (helm, dir) = client();
    let private = Server::start(|_, _| ok(r#"{"required": ["canary"]}"#)).await;
    std::fs::write(dir.path().join("key.json"), r#"{"required": ["canary"]}"#).unwrap();
    for url in [
        format!("file://{}/key.json", dir.path().display()),
        format!("http://{}/", private.address),
    ] {
        let hostile = archive::pack(&[
            (
                "top/Chart.yaml",
                b"apiVersion: v2\nname: top\nversion: 1.0.0\n".to_vec(),
            ),
            (
                "top/charts/web.tgz",
                chart(&json!({ "allOf": [{ "$ref": url }] }).to_string()),
            ),
        ]);
        let hostile = hostile.unwrap();
        let path = dir.path().join("top.tgz");
        std::fs::write(&path, &hostile).unwrap();
        let server = Server::repository(hostile, "web.tgz".into()).await;
        let sanitized = helm.fetch(&server.source("http", ""), &Reach::Any).await.unwrap();
        helm.template(&release("a"), &sanitized, &[]).await.unwrap();

        // With the unchanged archive, the attack works outside the sandbox.
        let mut plain = tokio::process::Command::new(&helm.program);
        let output = plain.arg("template").arg(&path).env_clear().output().await.unwrap();
        assert!(String::from_utf8_lossy(&output.stderr).contains("canary"), "{output:?}");
        let unchanged = helm.fetch(&ChartSource::Path(path), &Reach::Any).await.unwrap();
        let error = helm.template(&release("a"), &unchanged, &[]).await.unwrap_err();
        let is_denied = match url.starts_with("file") {
            true => helm.sandbox.check(false).is_ok(),
            false => hanse_os::sandbox::can_restrict_ports(),
        };
        let expected = if is_denied { "permission denied" } else { "canary" };
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn oversized_and_ambiguous_archives_are_rejected() {
    for (path, size) in [("web/zeros", 33 << 20), ("web\\values.schema.json\\.", 1)] {
        assert!(
            archive::sanitize(&archive::pack(&[(path, vec![0_u8; size])]).unwrap()).is_err(),
            "{path}"
        );
    }
}

#[tokio::test]
async fn hostile_names_and_templates_fail_with_a_reason() {
    let (helm, _dir) = client();
    for (name, manifests, expected) in [
        ("--post-renderer=sh", "", "the release's name"),
        ("a", r#"{{ env "HOME" }}"#, "not defined"),
        ("a", r#"{{ repeat 2000000000 "x" }}"#, "memory limit"),
        ("a", r#"a: {{ len (repeat 600000000 "x") }}"#, "memory limit"),
        ("a", r#"a: {{ len (repeat 100000000 "x") }}"#, "memory limit"),
    ] {
        let chart = helm
            .fetch(&ChartSource::Manifests(manifests.into()), &Reach::Any)
            .await
            .unwrap();
        let error = helm.template(&release(name), &chart, &[]).await.unwrap_err();
        assert!(error.to_string().contains(expected) && !error.retryable(), "{error}");
    }
}

#[tokio::test]
async fn run_that_fills_its_directory_is_ended() {
    let (mut helm, _dir) = client();
    helm.program = "/bin/sh".into();
    let script = "mkdir cache; truncate -s 40M a cache/b; exec sleep 600";
    let error = helm.run(&Invocation::new(&["-c", script])).await.unwrap_err();
    assert!(error.to_string().contains("MiB of files"), "{error}");
}

#[tokio::test]
async fn running_helm_shows_no_secrets_and_ends_with_its_future() {
    let (helm, dir) = client();
    let endless = "{{ range until 99999 }}{{ range until 99999 }}{{ end }}{{ end }}";
    let chart = helm
        .fetch(&ChartSource::Manifests(endless.into()), &Reach::Any)
        .await
        .unwrap();
    let read = |process: &Path, file: &str| std::fs::read_to_string(process.join(file)).unwrap_or_default();
    let find = || {
        let mut all = std::fs::read_dir("/proc").unwrap().flatten().map(|entry| entry.path());
        all.find(|process| read(process, "cmdline").contains(chart.path().to_str().unwrap()))
    };
    let release = release("a");
    let mut run = Box::pin(helm.template(&release, &chart, &["password: secret-value"]));
    let process = tokio::select! {
        result = &mut run => panic!("{result:?}"),
        process = eventually("helm to start", async || find()) => process.unwrap(),
    };
    let visible = ["cmdline", "environ", "cwd/kubeconfig.json"]
        .map(|file| read(&process, file))
        .concat();
    assert!(visible.contains("current-context"), "{visible}");
    assert!(read(&process, "status").contains("CapPrm:\t0000000000000000"));
    assert!(!visible.contains("secret-") && !visible.contains("PATH="), "{visible}");
    assert_eq!(
        dir.path().join("runs").metadata().unwrap().permissions().mode() & 0o077,
        0
    );
    drop(run);
    eventually("helm to end", async || find().is_none()).await.unwrap();
}

#[tokio::test]
async fn helm_needs_the_token_of_its_run_and_cannot_choose_its_identity() {
    let (helm, _dir) = client();
    let server = Endpoint::bind(&*helm.clock, &*helm.rng).await.unwrap();
    let history = || {
        Invocation::new(&["history"])
            .destination(&destination(Some(&server)))
            .operand("a")
    };
    let error = helm.run(&history().flag("kube-token", "guess")).await.unwrap_err();
    assert!(error.to_string().contains("credentials"), "{error}");

    let first_request = async {
        let (stream, _) = server.listener.accept().await.unwrap();
        let mut stream = BufReader::new(server.tls.accept(stream).await.unwrap());
        let mut head = String::new();
        while stream.read_line(&mut head).await.unwrap() > 2 {}
        head
    };
    let forged = history().flag("kube-as-user", "forged").flag("kube-as-group", "forged");
    let head = tokio::select! {
        result = helm.run(&forged) => panic!("{result:?}"),
        head = first_request => head,
    };
    assert!(
        head.contains("impersonate-user: ann") && !head.contains("forged"),
        "{head}"
    );
    assert!(head.contains("Bearer secret-token"), "{head}");
}
