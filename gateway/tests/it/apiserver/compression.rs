//! Tests that large responses are compressed on request, in the same cases as by kube-apiserver.

use super::apiserver_diff::{Oracle, PROJECT, definition};
use crate::fixture::{Client, Fixture, TestResponse};
use flate2::read::GzDecoder;
use serde_json::{Value, json};
use std::io::Read as _;

/// Returns the `Content-Encoding` and `Vary` headers of a response.
fn compression_headers(response: &TestResponse) -> [Option<String>; 2] {
    ["content-encoding", "vary"].map(|name| Some(response.headers.get(name)?.to_str().unwrap().to_lowercase()))
}

async fn fetch(client: &Client, path: &str, encodings: &str, accept: &str) -> (TestResponse, Value) {
    let headers = [("accept-encoding", encodings), ("accept", accept)];
    let request = || client.request("GET", path, &headers, "");
    let response = client.send(request()).await;
    assert_eq!(response.code, 200, "{path}: {}", response.text);
    assert_eq!(
        compression_headers(&client.send_h2(request()).await),
        compression_headers(&response),
        "HTTP/2 returns the same headers"
    );
    let mut text = Vec::new();
    match response.headers.get("content-encoding") {
        Some(_) => GzDecoder::new(&*response.bytes).read_to_end(&mut text).unwrap(),
        None => (&*response.bytes).read_to_end(&mut text).unwrap(),
    };
    let body = serde_json::from_slice(&text).unwrap();
    (response, body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn large_responses_are_compressed_like_in_kubernetes() {
    let fixture = Fixture::start().await;
    let ours = fixture.admin();
    let theirs = Oracle::start(vec![definition(&ours, &PROJECT).await]).await;
    let sides = [(&ours, "/kubernetes/management"), (&theirs.client, "")];
    let path = PROJECT.path();
    for (client, prefix) in sides {
        for (name, size) in [("a", 60_000), ("b", 60_000), ("c", 140_000)] {
            let metadata = json!({ "name": name, "annotations": { "example.com/text": "text ".repeat(size / 5) } });
            let body = json!({ "apiVersion": PROJECT.api_version(), "kind": PROJECT.kind, "metadata": metadata });
            client.post(&format!("{prefix}{path}"), &body).await.ok();
        }
    }
    let plain = "application/json";
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    for (rest, encodings, accept, is_compressed) in [
        ("", "gzip", plain, true),
        ("", "deflate, gzip", plain, true),
        ("", "gzip;q=1", plain, false),
        ("", "identity", plain, false),
        ("", "gzip", table, true),
        ("?limit=1", "gzip", plain, false),
        ("/a", "gzip", plain, false),
        ("/c", "gzip", plain, true),
    ] {
        let mut bodies = Vec::new();
        for (client, prefix) in sides {
            let (response, body) = fetch(client, &format!("{prefix}{path}{rest}"), encodings, accept).await;
            let expected = is_compressed.then(|| ["gzip", "accept-encoding"].map(str::to_owned));
            let expected = expected.map_or([None, None], |values| values.map(Some));
            assert_eq!(compression_headers(&response), expected, "{prefix} {rest} {encodings}");
            assert!(
                !is_compressed || response.bytes.len() < 20_000,
                "{}",
                response.bytes.len()
            );
            bodies.push(body);
        }
        let (_, uncompressed) = fetch(
            &ours,
            &format!("/kubernetes/management{path}{rest}"),
            "identity",
            accept,
        )
        .await;
        // Table rows contain object ages, which have changed by now.
        assert!(accept == table || bodies[0] == uncompressed, "{rest}");
    }
}
