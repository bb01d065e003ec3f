//! Watches. They hold at most one page or one event in memory, so the caller must bound what it keeps.

use crate::client::{ApiClient, ApiError, Cursor, decode};
use crate::lines::{LineError, Lines};
use crate::object::{ListMetadata, Selection};
use futures::stream::{self, BoxStream, StreamExt as _};
use hanse_base::backoff::Backoff;
use hanse_base::clock::timeout;
use hanse_base::rng::SharedRng;
use kube::client::Body;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Duration of one watch request of a [`Watcher`].
const WATCH_DURATION: Duration = Duration::from_secs(120);
/// Pause between two watch requests.
const WATCH_PAUSE: Duration = Duration::from_millis(100);

/// An event of a watch.
#[derive(Debug, PartialEq, Eq)]
pub enum Change<T> {
    /// The object was added or modified.
    Applied(T),
    /// The object was deleted, or is no longer selected.
    Deleted(T),
}

/// What a [`Watcher`] reports.
#[derive(Debug, PartialEq, Eq)]
pub enum Event<T> {
    /// An object of the list.
    Listed(T),
    /// The list is complete.
    Synced,
    /// A change after the list.
    Changed(Change<T>),
    /// A change whose object cannot be decoded. The watch continues, because customers may share it.
    Skipped,
    /// A watch request has ended, and the next continues it.
    Renewed,
    /// All earlier events are outdated, and a new list follows. There is no error if the watch has only expired.
    Reset(Option<ApiError>),
}

/// Reads the next change, and advances `version`. Returns [`Event::Renewed`] at the end of the response.
async fn read<T: DeserializeOwned>(lines: &mut Lines<Body>, version: &mut String) -> Result<Event<T>, ApiError> {
    #[derive(Deserialize)]
    struct Line<O> {
        r#type: String,
        object: O,
    }
    #[derive(Deserialize)]
    struct Versioned {
        #[serde(default)]
        metadata: ListMetadata,
    }

    loop {
        let line = match lines.next().await {
            Ok(Some(line)) => line,
            Ok(None) => return Ok(Event::Renewed),
            Err(LineError::TooLong) => return Err(ApiError::Malformed),
            Err(LineError::Connection) => return Err(ApiError::Connection),
        };

        // The object of an error is a `Status`, and that of a bookmark has null in place of required lists.
        let head: Line<Versioned> = decode(&line)?;
        *version = head.object.metadata.resource_version;
        let change = match head.r#type.as_str() {
            "BOOKMARK" => continue,
            "ERROR" => return Ok(Event::Reset(None)),
            "DELETED" => Change::Deleted,
            _ => Change::Applied,
        };
        return Ok(decode::<Line<T>>(&line).map_or(Event::Skipped, |line| Event::Changed(change(line.object))));
    }
}

impl ApiClient {
    /// Sends one watch request, which begins with all existing objects. The stream ends at the first error.
    ///
    /// # Errors
    ///
    /// Returns an error if the watch does not start.
    pub async fn changes<T>(&self, selection: &Selection<T>) -> Result<BoxStream<'static, Change<T>>, ApiError>
    where
        T: DeserializeOwned + Send + 'static,
    {
        let changes = stream::unfold(self.start_watch(selection, "0").await?, |mut lines| async move {
            let event = read(&mut lines, &mut String::new()).await;
            match event.inspect_err(|error| tracing::debug!(%error, "a watch has failed")) {
                Ok(Event::Changed(change)) => Some((change, lines)),
                _ => None,
            }
        });
        Ok(changes.boxed())
    }
}

enum State<T> {
    /// Before a new list, with the time to wait.
    Waiting(Duration),
    Listing(Cursor, std::vec::IntoIter<T>),
    /// Before a watch request, with the time to wait.
    Resuming(Duration),
    Watching(Lines<Body>),
}

/// Lists objects in pages and then watches them. After a failure, it starts again.
pub struct Watcher<T> {
    api: ApiClient,
    selection: Selection<T>,
    backoff: Backoff,
    rng: SharedRng,
    state: State<T>,
    listed_at: Duration,
    version: String,
}

impl<T: DeserializeOwned> Watcher<T> {
    /// Creates a watcher, which waits for `backoff` before it lists again.
    pub fn new(api: ApiClient, selection: Selection<T>, backoff: Backoff, rng: SharedRng) -> Self {
        Self {
            api,
            selection,
            backoff,
            rng,
            state: State::Waiting(Duration::ZERO),
            listed_at: Duration::ZERO,
            version: String::new(),
        }
    }

    /// Returns the next event.
    pub async fn next(&mut self) -> Event<T> {
        let event = self.advance().await.unwrap_or_else(|error| Event::Reset(Some(error)));
        if matches!(event, Event::Reset(_)) {
            self.restart();
        }
        event
    }

    /// Ends the watch, so that a new list follows.
    pub fn restart(&mut self) {
        if self.api.clock.mono().saturating_sub(self.listed_at) > self.backoff.delay(u32::MAX) {
            self.backoff.reset();
        }
        self.state = State::Waiting(self.backoff.next(&*self.rng));
    }

    /// Returns the events as an endless stream. Unlike [`Self::next`], it loses no progress when a wait is cancelled.
    pub fn into_stream(self) -> BoxStream<'static, Event<T>>
    where
        T: Send + 'static,
    {
        stream::unfold(self, |mut this| async move { Some((this.next().await, this)) }).boxed()
    }

    async fn advance(&mut self) -> Result<Event<T>, ApiError> {
        let clock = &*self.api.clock;
        loop {
            match &mut self.state {
                State::Waiting(delay) => {
                    clock.sleep(*delay).await;
                    self.listed_at = clock.mono();
                    self.state = State::Listing(Cursor::default(), Vec::new().into_iter());
                }
                State::Listing(cursor, page) => {
                    if let Some(object) = page.next() {
                        return Ok(Event::Listed(object));
                    }
                    let Some(objects) = self.api.next_page(&self.selection, cursor).await? else {
                        self.version.clone_from(&cursor.last.resource_version);
                        self.state = State::Resuming(Duration::ZERO);
                        return Ok(Event::Synced);
                    };
                    *page = objects.into_iter();
                }
                State::Resuming(delay) => {
                    clock.sleep(*delay).await;
                    let selection = self.selection.with("allowWatchBookmarks", true);
                    let selection = selection.with("timeoutSeconds", WATCH_DURATION.as_secs());
                    self.state = State::Watching(self.api.start_watch(&selection, &self.version).await?);
                }
                State::Watching(lines) => {
                    // A request that outlasts its duration has lost its connection.
                    let event = timeout(clock, 2 * WATCH_DURATION, read(lines, &mut self.version)).await;
                    let event = event.unwrap_or(Ok(Event::Renewed))?;
                    if matches!(event, Event::Renewed) {
                        self.state = State::Resuming(WATCH_PAUSE);
                    }
                    return Ok(event);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SeededRng;
    use serde_json::{Value, json};
    use std::sync::Arc;

    #[tokio::test]
    async fn undecodable_object_is_skipped() {
        let line = json!({ "type": "ADDED", "object": { "metadata": { "resourceVersion": "2" } } });
        let body = Body::from(format!("{line}\n").into_bytes());
        let mut version = String::new();
        let event = read::<bool>(&mut Lines::new(body, 1000), &mut version).await;
        assert_eq!((event, version.as_str()), (Ok(Event::Skipped), "2"));
    }

    #[tokio::test]
    async fn watch_resumes_at_the_latest_version_and_lists_again_after_an_error() {
        let object = |version: &str| json!({ "metadata": { "resourceVersion": version } });
        let client = crate::limits::tests::client(200, move |uri| {
            let (kind, object) = match uri.query().unwrap().rsplit_once('=').unwrap().1 {
                "" => return json!({ "metadata": { "resourceVersion": "1" }, "items": [object("0")] }).to_string(),
                "1" => ("ADDED", object("2")),
                "2" => ("BOOKMARK", object("3")),
                "3" => ("DELETED", object("4")),
                _ => ("ERROR", json!({ "status": "Failure", "code": 410 })),
            };
            format!("{}\n", json!({ "type": kind, "object": object }))
        });
        let api = ApiClient::new(client, SystemClock::shared());
        let pods = Selection::<Value>::at("/pods");
        let backoff = Backoff::new(Duration::ZERO, Duration::ZERO);
        let mut watcher = Watcher::new(api, pods, backoff, Arc::new(SeededRng::new(1)));
        for expected in [
            Event::Listed(object("0")),
            Event::Synced,
            Event::Changed(Change::Applied(object("2"))),
            Event::Renewed,
            Event::Renewed,
            Event::Changed(Change::Deleted(object("4"))),
            Event::Renewed,
            Event::Reset(None),
            Event::Listed(object("0")),
        ] {
            assert_eq!(watcher.next().await, expected);
        }
    }
}
