//! A client that lists and watches ConfigMaps as a controller does. It lists again only if the server requires it.

use super::context::POLL_INTERVAL;
use super::endpoint::{Call, Endpoint, REQUEST_TIMEOUT, name, revision};
use crate::history::{Watch, WatchEvent};
use anyhow::{Result, bail};
use futures::{AsyncBufReadExt as _, StreamExt as _};
use serde_json::Value;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Time without an event after which the client reconnects. The writers cause several events per second.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Status code for a revision that has been compacted.
const GONE: u16 = 410;

/// Watches until the task is cancelled. Errors are expected during faults, and the checkers see what they cause.
pub(super) async fn run(endpoint: Endpoint) {
    loop {
        if let Ok(list) = endpoint
            .fetch(Call::get(format!("{}?limit=1", endpoint.config_maps())))
            .await
        {
            let watch = Watch {
                target: endpoint.target.to_owned(),
                region: endpoint.region.clone(),
                from: revision(&list),
                events: Vec::new(),
            };
            let index = endpoint.recorder.with(|history| {
                history.watches.push(watch);
                history.watches.len() - 1
            });
            while follow_until_expired(&endpoint, index).await.is_err() {
                sleep(POLL_INTERVAL).await;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Resumes the watch with this index in the history. Returns an error if it ends and can be resumed again.
async fn follow_until_expired(endpoint: &Endpoint, index: usize) -> Result<()> {
    let mut position = endpoint.recorder.with(|history| history.watches[index].position());
    let path = format!(
        "{}?watch=true&allowWatchBookmarks=true&resourceVersion={position}",
        endpoint.config_maps()
    );
    let request = http::Request::get(path).body(Vec::new())?;
    let stream = match timeout(REQUEST_TIMEOUT, endpoint.client.request_stream(request)).await? {
        Err(kube::Error::Api(status)) if status.code == GONE => return Ok(()),
        opened => opened?,
    };

    let mut lines = Box::pin(stream.lines());
    while let Some(line) = timeout(IDLE_TIMEOUT, lines.next()).await? {
        let line: Value = serde_json::from_str(&line?)?;
        let object = &line["object"];
        let revision = revision(object);
        let name = match line["type"].as_str() {
            Some("ADDED" | "MODIFIED" | "DELETED") => Some(name(object).to_owned()),
            Some("BOOKMARK") if revision > position => None,
            Some("BOOKMARK") => continue,
            _ if object["code"] == GONE => return Ok(()),
            _ => bail!("the watch failed: {object}"),
        };

        position = revision;
        endpoint
            .recorder
            .with(|history| history.watches[index].events.push(WatchEvent { revision, name }));
    }
    bail!("the watch ended")
}
