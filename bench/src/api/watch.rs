//! Watch workload: many clients watch all objects while some are updated at a fixed rate.

use super::Plan;
use super::client::{ApiRequest, Connection, MERGE};
use super::projects::{PROJECTS, name, revision};
use super::systems::Deployment;
use crate::measure::fan_out::{FanOut, WATCH_TIMEOUT, WatchRecorder};
use crate::measure::{RunStats, Window};
use anyhow::{Context as _, Result, ensure};
use http::Method;
use http_body_util::BodyExt as _;
use serde_json::json;

/// Number of connections used for writes.
const WRITERS: usize = 4;
/// Maximum size of an event, in bytes. It bounds memory use if a line never ends.
const MAX_EVENT_BYTES: usize = 4 << 20;
/// Server-side watch timeout, in seconds. It is longer than any run.
const WATCH_TIMEOUT_SECONDS: u32 = 7200;
/// Text that precedes a write's timestamp in the updated field. It does not occur in `managedFields`.
const STAMP_PREFIX: &str = r#""displayName":"@"#;

/// Runs the workload.
pub(super) async fn run(deployment: &Deployment, plan: &Plan, window: Window) -> Result<RunStats> {
    let watching = deployment.connections(plan.watchers).await?;
    let writing = deployment.connections(WRITERS).await?;

    let mut first = writing.first().context("no writer connection is open")?.clone();
    let list = first.send(ApiRequest::get(format!("{PROJECTS}?limit=1"))).await?;
    let from = revision(&list)?;

    let follow = |n: usize, watcher| follow(watching[n % watching.len()].clone(), from.clone(), watcher);
    let put = |n: usize, stamp: u64| {
        let mut connection = writing[n % writing.len()].clone();
        let call = ApiRequest {
            method: Method::PATCH,
            path: format!("{PROJECTS}/{}?fieldManager=writer", name(n % plan.objects)),
            content_type: MERGE,
            body: json!({ "spec": { "displayName": format!("@{stamp}") } }).to_string(),
        };
        async move { connection.send(call).await.map(|_| ()) }
    };

    let fan_out = FanOut {
        watchers: plan.watchers,
        rate: plan.rate,
        window,
    };
    fan_out.run(&deployment.pids(), follow, put).await
}

/// Runs one watcher until it has seen the last write.
async fn follow(mut connection: Connection, from: String, mut watcher: WatchRecorder) -> Result<WatchRecorder> {
    let path = format!("{PROJECTS}?watch=true&resourceVersion={from}&timeoutSeconds={WATCH_TIMEOUT_SECONDS}");
    let mut stream = connection.watch(path).await.context("start the watch")?;
    watcher.mark_established();

    let mut decoder = EventDecoder::default();
    while !watcher.is_done() {
        let frame = tokio::time::timeout(WATCH_TIMEOUT, stream.frame()).await;
        let frame = frame.with_context(|| watcher.progress())?;
        let frame = frame
            .context("the server closed the watch")?
            .context("read from a watch")?;
        if let Some(data) = frame.data_ref() {
            decoder.feed(data, |stamp| watcher.record(stamp))?;
        }
    }
    Ok(watcher)
}

/// Decoder for a stream of newline-delimited events, which may be split at any byte.
#[derive(Default)]
struct EventDecoder {
    partial: Vec<u8>,
}

impl EventDecoder {
    /// Consumes `data` and calls `on_stamp` with the timestamp of each completed event.
    fn feed(&mut self, data: &[u8], mut on_stamp: impl FnMut(u64)) -> Result<()> {
        let mut data = data;
        while let Some(end) = data.iter().position(|byte| *byte == b'\n') {
            self.partial.extend_from_slice(&data[..end]);
            data = &data[end + 1..];
            let stamp = stamp(&self.partial)?;
            self.partial.clear();
            if let Some(stamp) = stamp {
                on_stamp(stamp);
            }
        }
        self.partial.extend_from_slice(data);
        ensure!(
            self.partial.len() <= MAX_EVENT_BYTES,
            "an event has more than {MAX_EVENT_BYTES} bytes"
        );
        Ok(())
    }
}

/// Returns the time at which the write behind an event was sent, or `None` if the event has no timestamp.
fn stamp(line: &[u8]) -> Result<Option<u64>> {
    let text = std::str::from_utf8(line).context("the event is not UTF-8")?;
    ensure!(!text.contains(r#""type":"ERROR""#), "a watch failed: {text}");
    let Some((_, rest)) = text.split_once(STAMP_PREFIX) else {
        return Ok(None);
    };
    let (digits, _) = rest.split_once('"').context("malformed event")?;
    Ok(Some(digits.parse().context("parse the timestamp of an event")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_decoded_wherever_the_stream_is_split() {
        let event = |stamp: u64| {
            let fields = r#"{"fieldsV1":{"f:spec":{"f:displayName":{}}}}"#;
            format!(r#"{{"type":"MODIFIED","object":{{"metadata":{fields},"spec":{{"displayName":"@{stamp}"}}}}}}"#)
                + "\n"
        };
        let other = "{\"type\":\"BOOKMARK\",\"object\":{}}\n";
        let text = [event(7).as_str(), other, &event(12_345)].concat();
        for cut in 0..text.len() {
            let mut decoder = EventDecoder::default();
            let mut seen = Vec::new();
            for part in [&text[..cut], &text[cut..]] {
                decoder.feed(part.as_bytes(), |stamp| seen.push(stamp)).unwrap();
            }
            assert_eq!(seen, [7, 12_345], "split at {cut}");
        }
    }

    #[test]
    fn error_events_and_oversized_events_fail_the_watch() {
        let error = "{\"type\":\"ERROR\",\"object\":{\"code\":410}}\n";
        assert!(EventDecoder::default().feed(error.as_bytes(), |_| {}).is_err());
        assert!(
            EventDecoder::default()
                .feed(&vec![b'x'; MAX_EVENT_BYTES + 1], |_| {})
                .is_err()
        );
    }
}
