//! Tests with client-go informers over protobuf. `cargo xtask e2e soak` runs them, because it builds the `informer`.

use crate::apiserver::kubectl::Kubectl;
use crate::fixture::{Fixture, soon};
use hanse_gateway::access_key;
use hanse_testkit::tool;
use serde_json::json;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::ChildStdout;

/// Reads until a line contains all of `words`.
async fn expect_line(lines: &mut Lines<BufReader<ChildStdout>>, words: &[&str]) {
    expect_lines(lines, &[words]).await;
}

/// Reads until each entry of `wanted` has matched a line, in any order.
async fn expect_lines(lines: &mut Lines<BufReader<ChildStdout>>, wanted: &[&[&str]]) {
    let mut wanted = wanted.to_vec();
    let wait = async {
        while !wanted.is_empty() {
            let line = lines
                .next_line()
                .await
                .unwrap()
                .expect("the informer exited unexpectedly");
            wanted.retain(|words| !words.iter().all(|word| line.contains(word)));
        }
    };
    soon(wait).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protobuf_informers_watch_built_in_kinds() {
    let fixture = Fixture::start().await;
    let key = access_key("admin", "admin-secret");
    let admin = fixture.admin();
    let core = "/kubernetes/management/api/v1/namespaces/p-default";
    let map = json!({ "metadata": { "name": "before" }, "data": { "a": "b" } });
    admin.post(&format!("{core}/configmaps"), &map).await.ok();
    let informer = Kubectl::new(&fixture, &key).with(tool("informer"));
    let mut child = informer.command(&["--typed", "p-default"]).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    // The cache may report that it is synced before its handlers have run.
    expect_lines(&mut lines, &[&["add", "ConfigMap", "before"], &["synced"]]).await;
    let secret = json!({ "metadata": { "name": "later" }, "stringData": { "a": "b" } });
    admin.post(&format!("{core}/secrets"), &secret).await.ok();
    expect_line(&mut lines, &["add", "Secret", "later"]).await;
    admin
        .merge(&format!("{core}/configmaps/before"), &json!({ "data": { "a": "c" } }))
        .await
        .ok();
    expect_line(&mut lines, &["update", "ConfigMap", "before"]).await;
    admin.delete(&format!("{core}/configmaps/before")).await.ok();
    expect_line(&mut lines, &["delete", "ConfigMap", "before"]).await;
    child.kill().await.unwrap();
}
