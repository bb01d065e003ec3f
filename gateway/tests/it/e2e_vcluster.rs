//! Tests of logins with the unmodified `vcluster` CLI. `cargo xtask e2e vcluster` runs them.

use crate::access::oidc::{CLI_CALLBACK, start_with_provider};
use crate::fixture::soon;
use hanse_api::kinds::ACCESS_KEYS;
use hanse_state::objects::Page as Objects;
use hanse_testkit::{eventually, tool, try_lease_port};
use serde_json::json;

/// Runs the unmodified `vcluster` CLI with a fake `xdg-open`, which records the URL for the test's browser.
#[tokio::test]
async fn unmodified_vcluster_cli_logs_in_through_the_browser() {
    let program = tool("vcluster");
    let (fixture, _provider, mut browser, url) = start_with_provider(&json!({}), true).await;
    let callback: http::Uri = CLI_CALLBACK.parse().unwrap();
    let port = callback.port_u16().unwrap();
    eventually("the CLI's fixed port", async || try_lease_port(port))
        .await
        .unwrap();
    let home = tempfile::tempdir().unwrap();
    let opened = home.path().join("opened");
    let script = format!(
        "#!/bin/sh\necho \"$1\" > '{0}.part' && mv '{0}.part' '{0}'\n",
        opened.display()
    );
    let tool = home.path().join("xdg-open");
    std::fs::write(&tool, script).unwrap();
    std::fs::set_permissions(&tool, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let vcluster = |args: &[&str]| {
        let mut command = tokio::process::Command::new(&program);
        command.args(args).env_clear().kill_on_drop(true);
        command
            .env("HOME", home.path())
            .env("PATH", format!("{}:/usr/bin:/bin", home.path().display()));
        command
    };
    let login = ["platform", "login", &url, "--insecure", "--docker-login=false"];
    let mut child = vcluster(&login).spawn().unwrap();
    let page = eventually("the browser to open", async || {
        assert!(child.try_wait().unwrap().is_none(), "the process has exited");
        std::fs::read_to_string(&opened)
    })
    .await
    .unwrap();
    let page = page.trim().to_owned();
    assert_eq!(page, format!("{url}/login?cli=true"));
    let back = browser.log_in(&page, "corp", "ann-1").await;
    assert!(back.url.starts_with(CLI_CALLBACK), "{back:?}");
    let response = soon(plain_get(back.url.trim_start_matches("http://"))).await;
    assert!(
        response.contains(&format!("{url}/spaces")),
        "the response must link to /spaces: {response}"
    );
    assert!(soon(child.wait()).await.unwrap().success());
    let me = soon(vcluster(&["platform", "get", "current-user"]).output())
        .await
        .unwrap();
    let text = String::from_utf8_lossy(&me.stdout).into_owned();
    assert!(me.status.success() && text.contains("ann@corp.example"), "{me:?}");
    // The key is a login key, so logging out deletes it.
    let keys = async || {
        fixture
            .objects
            .list(&ACCESS_KEYS, None, Objects::default())
            .await
            .unwrap()
            .items
            .len()
    };
    assert_eq!(keys().await, 3);
    assert!(
        soon(vcluster(&["platform", "logout"]).output())
            .await
            .unwrap()
            .status
            .success()
    );
    assert_eq!(keys().await, 2);
}

/// Returns the response of a plain HTTP server, retrying until it is listening.
async fn plain_get(address: &str) -> String {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let (host, path) = address.split_once('/').unwrap();
    let connect = async || tokio::net::TcpStream::connect(host).await;
    let mut stream = eventually("the callback port", connect).await.unwrap();
    let request = format!("GET /{path} HTTP/1.1\r\nhost: {host}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).await.unwrap();
    response
}
