//! Watches: as a signal that objects have changed, and as a stream of events.

use super::http::{HttpClient, HttpRequest};
use super::management::status_error;
use futures::future::{select_all, try_join_all};
use hanse_api::ObjectMeta;
use hanse_base::clock::timeout;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_net::http_client::StreamingResponse;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;

/// Interval between reads of something that cannot be watched.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum time between two reads, because the watch of a server that is cut off is silent.
const RESYNC_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum length of a line in a response.
const MAX_LINE_BYTES: usize = 1 << 20;
/// Maximum number of consecutive reconnects of [`follow`] without progress.
const MAX_RECONNECTS: u32 = 10;

/// Tells its owner when to read objects again.
///
/// An event is only a signal, as in a level-triggered controller. So no resource version can expire, and an object that
/// the caller may no longer see is not taken for deleted.
pub(crate) struct Changes {
    /// Paths of the watches. They are dropped if the server refuses one, and the owner then polls.
    paths: Vec<String>,
    streams: Vec<StreamingResponse>,
    min_interval: Duration,
}

impl Changes {
    /// Creates a signal that fires at most once per `min_interval`. The watches start with the first wait.
    pub(crate) const fn new(paths: Vec<String>, min_interval: Duration) -> Self {
        Self {
            paths,
            streams: Vec::new(),
            min_interval,
        }
    }

    /// Waits, for at most `limit`, until the objects may have changed since the previous call.
    pub(crate) async fn next(&mut self, http: &HttpClient, limit: Duration) {
        let clock = &**http.clock();
        let limit = limit.min(RESYNC_INTERVAL);
        let earliest = clock.mono() + self.min_interval.min(limit);

        if self.streams.is_empty() {
            // The owner reads once the watches run, so it misses nothing in between.
            let watches = try_join_all(self.paths.iter().map(|path| open(http, path)));
            let opened = timeout(clock, limit, watches).await;
            match opened {
                Ok(Ok(streams)) => self.streams = streams,
                Ok(Err(error)) if !error.kind().retryable() => self.paths.clear(),
                Ok(Err(_)) | Err(_) => {}
            }
        } else {
            // One read covers a burst of events.
            let mut left = limit;
            while !left.is_zero() && matches!(timeout(clock, left, self.receive()).await, Ok(true)) {
                left = earliest.saturating_sub(clock.mono());
            }
        }

        if self.streams.is_empty() {
            clock.sleep(POLL_INTERVAL.max(self.min_interval).min(limit)).await;
        }
    }

    /// Waits for data on any watch. If one has ended, closes all and returns false.
    async fn receive(&mut self) -> bool {
        let chunks = self.streams.iter_mut().map(|stream| Box::pin(stream.chunk()));
        let is_open = matches!(select_all(chunks).await.0, Ok(Some(_)));
        if !is_open {
            self.close();
        }
        is_open
    }

    /// Closes the watches. The next wait starts new ones.
    pub(crate) fn close(&mut self) {
        self.streams.clear();
    }
}

async fn open(http: &HttpClient, path: &str) -> Result<StreamingResponse> {
    let response = http.open(&HttpRequest::get(path)).await?;
    match response.status().as_u16() {
        200 => Ok(response),
        429 | 500.. => Err(Error::new(ErrorClass::Unreachable, "the watch is unavailable")),
        _ => Err(Error::failed("the watch was refused")),
    }
}

#[derive(Deserialize)]
struct WatchEvent {
    r#type: String,
    object: super::served::Served<EventObject>,
}

/// An object or a bookmark, or the `Status` of an error.
#[derive(Default, Deserialize)]
#[serde(default)]
struct EventObject {
    metadata: ObjectMeta,
    message: String,
}

/// Passes each object that is added after `revision` to `visit`, until an error. The watch at `path` is resumed when
/// it ends, possibly on another server.
pub(crate) async fn follow(
    http: &HttpClient,
    path: &str,
    mut revision: String,
    visit: impl Fn(&Value) -> Result<()>,
) -> Result<()> {
    let mut failures = 0;
    loop {
        let request = HttpRequest::get(format!("{path}&allowWatchBookmarks=true&resourceVersion={revision}"));
        let mut lines = LineDecoder::default();
        let mut sink = |chunk: &[u8]| {
            for event in lines.push::<WatchEvent>(chunk)? {
                match event.r#type.as_str() {
                    "ERROR" => return Err(Error::failed(&event.object.message)),
                    "ADDED" => visit(event.object.document())?,
                    _ => {}
                }
                revision = event.object.into_inner().metadata.resource_version;
                failures = 0;
            }
            Ok(())
        };

        match http.download(&request, None, &mut sink).await {
            Ok(None) => {}
            Ok(Some(reply)) => return Err(status_error(&http.base().to_string(), &reply)),
            Err(error) if error.kind() == ErrorClass::Unreachable && failures < MAX_RECONNECTS => {
                failures += 1;
                http.clock().sleep(Duration::from_secs(1)).await;
            }
            Err(error) => return Err(error),
        }
    }
}

/// Reassembles JSON lines from the chunks of a response.
#[derive(Default)]
pub(crate) struct LineDecoder {
    buffer: Vec<u8>,
}

impl LineDecoder {
    /// Returns the lines that `chunk` completes.
    pub(crate) fn push<T: DeserializeOwned>(&mut self, chunk: &[u8]) -> Result<Vec<T>> {
        let mut out = Vec::new();
        for part in chunk.split_inclusive(|byte| *byte == b'\n') {
            self.buffer.extend_from_slice(part);
            if self.buffer.len() > MAX_LINE_BYTES {
                return Err(Error::failed("cannot decode the server's response: a line is too long"));
            }
            if part.ends_with(b"\n") {
                let line = serde_json::from_slice(&std::mem::take(&mut self.buffer));
                out.push(line.map_err(|e| Error::failed(format!("cannot decode the server's response: {e}")))?);
            }
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn lines_are_reassembled_from_chunks() {
        let mut lines = LineDecoder::default();
        let mut push = |chunk: &[u8]| lines.push::<Value>(chunk);
        assert!(push(b"{\"a\":").unwrap().is_empty());
        assert_eq!(push(b"1}\n{}\n{").unwrap(), [json!({ "a": 1 }), json!({})]);
        assert!(push(b"x\n").is_err());
        assert!(push(&vec![b'x'; MAX_LINE_BYTES + 1]).is_err());
    }
}
