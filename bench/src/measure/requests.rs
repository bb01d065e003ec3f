//! Requests with which benchmarks create objects and wait for them.

use anyhow::{Context as _, Result};
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use http::Request;
use kube::Client;
use serde_json::Value;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Path of the management API's main group.
pub(crate) const API: &str = "/apis/management.loft.sh/v1";
/// Maximum time of a wait.
const TIMEOUT: Duration = Duration::from_secs(1800);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Minimum interval at which a wait for many objects prints its progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(30);
/// Maximum number of attempts to create an object, and the delay between two.
const MAX_ATTEMPTS: u32 = 60;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn get(client: &Client, path: &str) -> Result<String> {
    let response = client.request_text(Request::get(path).body(Vec::new())?).await;
    response.with_context(|| format!("GET {path}"))
}

pub(crate) async fn post(client: &Client, path: &str, object: Value) -> Result<Value> {
    let request = Request::post(path).header("content-type", "application/json");
    let response = client.request(request.body(object.to_string().into_bytes())?).await;
    response.with_context(|| format!("POST {path}"))
}

/// Creates an object that has a name. It retries after an overload or an election, which must not end a long run.
pub(crate) async fn create(client: &Client, path: &str, object: Value) -> Result<()> {
    let mut attempts = 0;
    while let Err(error) = post(client, path, object.clone()).await {
        attempts += 1;
        match error.downcast_ref::<kube::Error>() {
            // An earlier attempt has committed.
            Some(kube::Error::Api(status)) if status.reason == "AlreadyExists" && attempts > 1 => break,
            Some(kube::Error::Api(status)) if !matches!(status.code, 409 | 429 | 500..) => return Err(error),
            _ if attempts == MAX_ATTEMPTS => return Err(error),
            _ => eprintln!("will retry: {error:#}"),
        }
        sleep(RETRY_INTERVAL).await;
    }
    Ok(())
}

/// Repeats `check` until it succeeds. Unlike `eventually`, it does not back off, so the wait can be timed.
pub(crate) async fn poll<T>(mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let mut failure = "there is no response".to_owned();
    let attempts = async {
        loop {
            match check().await {
                Ok(value) => return value,
                Err(error) => failure = format!("{error:#}"),
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(TIMEOUT, attempts).await.context(failure)
}

/// Watches `resource` until `count` objects with the labels in `selector` have had a status for which `is_done` holds.
pub(crate) async fn wait_for_status(
    client: &Client,
    resource: &str,
    selector: &str,
    count: usize,
    is_done: impl Fn(&Value) -> bool,
) -> Result<()> {
    let path = format!("{API}/{resource}?watch=true&labelSelector={selector}");
    let mut done = BTreeSet::new();
    let mut pending = Value::Null;
    let mut printed = Instant::now();
    let watched = poll(async || {
        let stream = client.request_stream(Request::get(&path).body(Vec::new())?).await?;
        let mut lines = std::pin::pin!(stream.lines());
        while done.len() < count {
            let mut event: Value = serde_json::from_str(&lines.try_next().await?.context("the watch has ended")?)?;
            let status = event["object"]["status"].take();
            if is_done(&status) {
                done.insert(event["object"]["metadata"]["uid"].to_string());
            } else {
                pending = status;
            }

            if printed.elapsed() >= PROGRESS_INTERVAL {
                println!("{} of {count} {resource} are done", done.len());
                printed = Instant::now();
            }
        }
        Ok(())
    })
    .await;

    watched.with_context(|| format!("{} of {count} {resource} are done; one had {pending}", done.len()))
}
