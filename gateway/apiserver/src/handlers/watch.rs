//! The `watch` verb: streams one JSON event per line in revision order, until the timeout expires, the caller loses
//! access or the server drains.

use super::list::{ListScope, collect};
use super::{ResourceRequest, WatchTerminator};
use crate::authorization::{EndReason, ObjectFilter};
use crate::backend::Backend;
use crate::body::{Body, Response};
use crate::encoding::cache::LineKey;
use crate::encoding::raw::Item;
use crate::encoding::stream::Encoder;
use crate::encoding::table::Renderer;
use crate::hooks::{Caller, Statuses};
use crate::kind::Kind;
use crate::options::{ListOptions, ReadVersion};
use crate::selector::Selector;
use crate::server::ApiServer;
use crate::undecodable;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered};
use futures::{FutureExt, StreamExt, poll};
use hanse_api::access::Principal;
use hanse_api::status::{ApiResult, Status};
use hanse_base::BoxError;
use hanse_base::fault_injection::{Bug, planted};
use hanse_state::objects::{ObjectError, ObjectEvent, ObjectWatch, Page, StoredObject};
use http::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

/// Minimum duration of a watch without `timeoutSeconds`. Random jitter of up to the same length is added.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1800);
/// Maximum timeout that a client may request.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Interval between bookmarks.
const BOOKMARK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum bytes of events to batch into one frame. This is the default maximum frame size of HTTP/2.
const MAX_FRAME_BYTES: usize = 16 * 1024;

/// Starts a watch. `terminator` builds the future that ends it early.
pub(crate) async fn watch(
    server: &ApiServer,
    call: &ResourceRequest<'_>,
    terminator: WatchTerminator,
) -> ApiResult<Response> {
    let renderer = call.renderer()?;
    let options = call.list_options(true)?;

    let filter = WatchFilter {
        server: server.clone(),
        kind: call.kind,
        as_stored: call.kind.info().is_served_as_stored(call.caller().extended),
        selector: options.selector.clone(),
        principal: call.principal.clone(),
        filtered: call.filtered,
    };
    let mut watcher = Watcher {
        filter,
        renderer,
        encoder: Encoder::new(renderer),
        extended: call.caller().extended,
        namespace: call.namespace_filter().map(str::to_owned),
        source: None,
        grants: None,
        buffer: LineBuffer::default(),
        revision: 0,
        statuses: Statuses::new(),
        first: true,
        bookmarks: options.bookmarks,
        signals: FuturesUnordered::new(),
        ended: false,
    };

    let deadline = server.backend.clock.sleep(watch_timeout(&server.backend, &options));
    let timed_out = deadline.map(|()| Signal::Ended(EndReason::Terminated));
    watcher.signals.push(timed_out.boxed());
    let terminated = terminator(call.filtered).map(Signal::Ended);
    watcher.signals.push(terminated.boxed());
    watcher.schedule_bookmark();
    watcher.schedule_sample();
    watcher.start(&options).await?;

    // Boxed, because the state is moved for every frame.
    let frames = stream::unfold(Box::new(watcher), |mut watcher| async move {
        let line = watcher.next().await?;
        Some((Ok::<_, BoxError>(Frame::data(line)), watcher))
    });
    let body: Body = BodyExt::boxed_unsync(StreamBody::new(frames));

    let mut response = Response::new(body);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-cache, private"));
    Ok(response)
}

fn watch_timeout(backend: &Backend, options: &ListOptions) -> Duration {
    options.timeout.map_or_else(
        || DEFAULT_TIMEOUT + DEFAULT_TIMEOUT.mul_f64(backend.rng.unit()),
        |t| t.min(MAX_TIMEOUT),
    )
}

struct Watcher {
    filter: WatchFilter,
    renderer: Renderer,
    encoder: Encoder,
    extended: bool,
    namespace: Option<String>,
    source: Option<ObjectWatch>,
    /// For a filtered watch, the watch on the objects that grant access to the watched ones.
    grants: Option<ObjectWatch>,
    buffer: LineBuffer,
    /// Revision up to which all events were processed.
    revision: i64,
    /// The sampled statuses that were sent since the last stored change.
    statuses: Statuses,
    first: bool,
    bookmarks: bool,
    /// Timers and termination futures. `FuturesUnordered` polls them only when they are woken, not for every event.
    signals: FuturesUnordered<BoxFuture<'static, Signal>>,
    ended: bool,
}

/// An input other than a store event.
enum Signal {
    Bookmark,
    Sampled(Statuses),
    Ended(EndReason),
}

/// Encoded lines that are ready to be sent.
#[derive(Debug, Default)]
struct LineBuffer {
    lines: VecDeque<Bytes>,
    bytes: usize,
}

impl LineBuffer {
    fn push(&mut self, line: Bytes) {
        self.bytes += line.len();
        self.lines.push_back(line);
    }

    fn pop(&mut self, max_bytes: usize) -> Option<Bytes> {
        let line = self.lines.pop_front_if(|line| line.len() <= max_bytes)?;
        self.bytes -= line.len();
        Some(line)
    }

    /// Returns the next frame: a single line, or several copied together. An extra frame costs more than the copy.
    fn frame(&mut self) -> Option<Bytes> {
        let first = self.pop(usize::MAX)?;
        let Some(second) = self.pop(MAX_FRAME_BYTES.saturating_sub(first.len())) else {
            return Some(first);
        };

        let mut frame = Vec::with_capacity(MAX_FRAME_BYTES.min(first.len() + second.len() + self.bytes));
        frame.extend_from_slice(&first);
        frame.extend_from_slice(&second);
        while let Some(next) = self.pop(MAX_FRAME_BYTES - frame.len()) {
            frame.extend_from_slice(&next);
        }
        Some(frame.into())
    }
}

/// The permission filter of a watch, if it is filtered.
type Permissions<'a> = Option<Box<dyn ObjectFilter + 'a>>;

/// Decides which objects a watch shows, by selector and permission.
struct WatchFilter {
    server: ApiServer,
    kind: &'static dyn Kind,
    /// True if objects are served as stored.
    as_stored: bool,
    selector: Selector,
    principal: Principal,
    /// True if only objects that the caller may get are shown.
    filtered: bool,
}

impl WatchFilter {
    /// Returns the visible object before and after a change. Each state is authorized separately, so a change of owner
    /// is a deletion for one user and an addition for the other.
    async fn visible_change(
        &self,
        old: Option<StoredObject>,
        new: Option<StoredObject>,
    ) -> (Option<Item>, Option<Item>) {
        let access = &self.server.access;
        let mut permissions = self.filtered.then(|| access.object_filter(&self.principal));
        let old = self.select(old, &mut permissions).await;
        (old, self.select(new, &mut permissions).await)
    }

    /// Returns the object if it matches the selector and the caller may see it.
    async fn select(&self, stored: Option<StoredObject>, permissions: &mut Permissions<'_>) -> Option<Item> {
        self.try_select(stored?, permissions).await.unwrap_or_else(|error| {
            tracing::error!(%error, "skipping a watched object that cannot be decoded");
            None
        })
    }

    async fn try_select(&self, stored: StoredObject, permissions: &mut Permissions<'_>) -> ApiResult<Option<Item>> {
        if self.as_stored {
            let stored = self.server.caches.decodable.screen(self.kind.stored_as(), stored);
            if !self.filtered && !self.selector.has_labels() {
                return Ok(self.selector.matches_stored(&stored)?.then_some(Item::Stored(stored)));
            }
            let value = self.server.caches.events.object(&stored)?;
            let visible = self.selector.matches(&value) && self.may_see(&stored, &value, permissions).await;
            return Ok(visible.then_some(Item::Stored(stored)));
        }
        let value = undecodable::present(&self.server.backend, self.kind, &stored);
        let visible = self.selector.matches(&value) && self.may_see(&stored, &value, permissions).await;
        Ok(visible.then_some(Item::Decoded(value)))
    }

    async fn may_see(&self, stored: &StoredObject, value: &Value, permissions: &mut Permissions<'_>) -> bool {
        match permissions {
            Some(permissions) => permissions.may_see_version(self.kind, stored, value).await,
            None => true,
        }
    }
}

enum Input {
    Source(Option<Result<ObjectEvent, ObjectError>>),
    Grant(Option<Result<ObjectEvent, ObjectError>>),
    Signal(Signal),
}

impl Watcher {
    /// Sends the initial state if requested, and starts watching the store.
    async fn start(&mut self, options: &ListOptions) -> ApiResult<()> {
        let initial = match (options.initial_events, options.version) {
            (Some(requested), _) => requested,
            (None, ReadVersion::Latest | ReadVersion::Any) => true,
            (None, ReadVersion::AtLeast(_) | ReadVersion::Exactly(_)) => false,
        };

        if let ReadVersion::AtLeast(revision) | ReadVersion::Exactly(revision) = options.version {
            self.filter.server.backend.wait_for_revision(revision).await?;
            self.revision = revision;
        }
        if !initial && self.revision == 0 {
            self.revision = self.filter.server.backend.objects.store().revision();
        }

        // Roles are read at this revision or later, so watching from here misses no change to them.
        let roles_revision = if initial {
            self.filter.server.backend.objects.store().revision()
        } else {
            self.revision
        };
        if initial {
            self.send_initial_events(options).await?;
        }

        if self.filter.filtered
            && let Some(granting_kind) = self.filter.server.access.granting_kind(self.filter.kind)
        {
            let objects = &self.filter.server.backend.objects;
            let grants = objects.watch(granting_kind, None, roles_revision.max(1)).await;
            self.grants = Some(grants?);
        }

        self.connect().await.map_err(Box::<Status>::from)
    }

    async fn send_initial_events(&mut self, options: &ListOptions) -> ApiResult<()> {
        let options = ListOptions {
            limit: 0,
            continue_token: None,
            ..options.clone()
        };
        let caller = Caller {
            principal: &self.filter.principal,
            extended: self.extended,
            live: false,
        };
        let scope = ListScope {
            namespace: self.namespace.as_deref(),
            filtered: self.filter.filtered,
        };
        let list = collect(&self.filter.server, self.filter.kind, scope, &options, caller).await?;

        let now = self.filter.server.backend.clock.wall();
        for item in list.items {
            self.push(self.encoder.event("ADDED", item, self.first, now));
        }

        self.revision = list.meta.revision;
        if options.initial_events == Some(true) {
            self.push_json("BOOKMARK", &self.renderer.bookmark(self.revision, true));
        }
        Ok(())
    }

    async fn connect(&mut self) -> Result<(), ObjectError> {
        let kind = self.filter.kind.stored_as();
        // Revision 0 would mean "from now" and could miss events. Every store starts above it.
        let after = self.revision.max(1);
        self.source = Some(
            self.filter
                .server
                .backend
                .objects
                .watch(kind, self.namespace.as_deref(), after)
                .await?,
        );
        Ok(())
    }

    async fn next(&mut self) -> Option<Bytes> {
        loop {
            if let Some(frame) = self.buffer.frame() {
                return Some(frame);
            }
            if self.ended {
                return None;
            }

            match self.next_input().await {
                Input::Source(event) => {
                    self.on_store_event(event).await;
                    self.batch_events().await;
                }
                Input::Grant(event) => self.on_grant_event(event).await,
                Input::Signal(Signal::Bookmark) => {
                    self.schedule_bookmark();
                    self.bookmark();
                }
                Input::Signal(Signal::Sampled(statuses)) => {
                    self.schedule_sample();
                    self.send_changed_statuses(statuses).await;
                }
                Input::Signal(Signal::Ended(EndReason::Terminated)) => self.finish(),
                // Resuming from the last revision would miss newly visible objects, so force the client to relist.
                Input::Signal(Signal::Ended(EndReason::PermissionsChanged)) => self.fail(&Status::expired()),
            }
        }
    }

    /// Batches the events that are already available, up to one frame. Filtered watches do not batch, because role
    /// changes must be checked between events.
    async fn batch_events(&mut self) {
        while self.buffer.bytes < MAX_FRAME_BYTES && !self.ended && !self.filter.filtered {
            let Some(source) = &mut self.source else { return };
            let Poll::Ready(event) = poll!(pin!(source.next())) else {
                return;
            };
            self.on_store_event(event).await;
        }
    }

    async fn next_input(&mut self) -> Input {
        let Some(source) = &mut self.source else {
            return Input::Signal(Signal::Ended(EndReason::Terminated));
        };
        let grants = &mut self.grants;
        let changes = async {
            match grants {
                Some(changes) => changes.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            // Check for termination first, so that no event is sent after it.
            biased;
            Some(signal) = self.signals.next() => Input::Signal(signal),
            event = changes => Input::Grant(event),
            event = source.next() => Input::Source(event),
        }
    }

    /// Ends the watch if a change to a granting object alters the caller's permissions.
    async fn on_grant_event(&mut self, event: Option<Result<ObjectEvent, ObjectError>>) {
        let unchanged = match event {
            Some(Ok(ObjectEvent::Put { new, old: Some(old) })) => {
                let WatchFilter { server, principal, .. } = &self.filter;
                server.access.grants_same_permissions(principal, &old, &new).await
            }
            // A new granting object covers nothing yet, and what a deleted one covered gets its own events.
            Some(Ok(
                ObjectEvent::Put { old: None, .. } | ObjectEvent::Deleted { .. } | ObjectEvent::Progress { .. },
            )) => true,
            Some(Ok(ObjectEvent::Expired { .. }) | Err(_)) | None => false,
        };
        if !unchanged {
            self.fail(&Status::expired());
        }
    }

    async fn on_store_event(&mut self, event: Option<Result<ObjectEvent, ObjectError>>) {
        match event {
            Some(Ok(event)) => self.handle_event(event).await,
            Some(Err(error)) => self.fail(&Box::<Status>::from(error)),
            None => self.finish(),
        }
    }

    async fn handle_event(&mut self, event: ObjectEvent) {
        match event {
            ObjectEvent::Put { new, .. } if planted(Bug::SkippedWatchEvent) && new.revision % 5 == 0 => {}
            ObjectEvent::Put { new, old } => {
                let revision = new.revision;
                self.revision = self.revision.max(revision);
                match self.filter.visible_change(old, Some(new)).await {
                    (None, Some(current)) => self.send("ADDED", current).await,
                    (Some(_), Some(current)) => self.send("MODIFIED", current).await,
                    // The object no longer matches: send its old state with the revision of the change.
                    (Some(previous), None) => self.send("DELETED", previous.with_revision(revision)).await,
                    (None, None) => {}
                }
            }
            ObjectEvent::Deleted { old, revision } => {
                self.revision = self.revision.max(revision);
                let deleted = StoredObject { revision, ..old };
                if let (Some(previous), _) = self.filter.visible_change(Some(deleted), None).await {
                    self.send("DELETED", previous).await;
                }
            }
            ObjectEvent::Progress { revision } => self.revision = self.revision.max(revision),
            // The store dropped this watch for lagging, but the next revision is still available.
            ObjectEvent::Expired { compacted: 0 } => {
                if let Err(error) = self.connect().await {
                    self.fail(&Box::<Status>::from(error));
                }
            }
            ObjectEvent::Expired { .. } => self.fail(&Status::expired()),
        }
    }

    async fn send(&mut self, event_type: &'static str, item: Item) {
        // This event has a status of its own, which the next sample must be able to correct.
        self.statuses.clear();
        let item = match item {
            Item::Decoded(value) if !self.filter.as_stored => {
                let caller = Caller {
                    principal: &self.filter.principal,
                    extended: self.extended,
                    live: false,
                };
                let mut items = [value];
                self.filter
                    .server
                    .hooks
                    .decorate(self.filter.kind, caller, &mut items)
                    .await;
                let [value] = items;
                Item::Decoded(value)
            }
            item => item,
        };
        self.push(self.encode_event(event_type, item));
    }

    /// Encodes an event, using the cache shared with other watches.
    fn encode_event(&self, event_type: &'static str, item: Item) -> ApiResult<Bytes> {
        let first = self.first;
        let now = self.filter.server.backend.clock.wall();
        let Item::Stored(StoredObject { value, revision, .. }) = &item else {
            return self.encoder.event(event_type, item, first, now);
        };
        let value = value.clone();
        let line = LineKey::new(event_type, *revision, &self.renderer, first, now);
        let encode = || self.encoder.event(event_type, item, first, now);
        self.filter.server.caches.events.line(line, &value, encode)
    }

    fn push(&mut self, line: ApiResult<Bytes>) {
        match line {
            Ok(line) => self.buffer.push(line),
            // Skip it, like an object that cannot be decoded.
            Err(error) => tracing::error!(%error, "skipping a watched object that cannot be encoded"),
        }
        self.first = false;
    }

    fn push_json(&mut self, kind: &str, object: &Value) {
        let mut text = json!({ "type": kind, "object": object }).to_string();
        text.push('\n');
        self.buffer.push(text.into());
    }

    /// Schedules the next sample, if the kind's status is not stored. A slow sample does not delay other events.
    fn schedule_sample(&mut self) {
        let kind = self.filter.kind;
        if let Some(interval) = kind.info().status_interval {
            let timer = self.filter.server.backend.clock.sleep(interval);
            let hooks = std::sync::Arc::clone(&self.filter.server.hooks);
            let sample = async move {
                timer.await;
                Signal::Sampled(hooks.sample_statuses(kind).await)
            };
            self.signals.push(sample.boxed());
        }
    }

    /// Sends the visible objects whose status differs from the one that was sent last.
    async fn send_changed_statuses(&mut self, mut sampled: Statuses) {
        let page = Page {
            local: true,
            ..Page::default()
        };
        let objects = &self.filter.server.backend.objects;
        let listed = objects.list(self.filter.kind.stored_as(), None, page).await;
        let items = match listed {
            Ok(list) => list.items,
            Err(error) => return self.fail(&Box::<Status>::from(error)),
        };

        for stored in items {
            let name = stored.name.clone();
            let Some(status) = sampled.remove(&name) else { continue };
            // A newer object is sent when its own event arrives.
            if stored.revision > self.revision || self.statuses.get(&name) == Some(&status) {
                continue;
            }

            let (_, visible) = self.filter.visible_change(None, Some(stored)).await;
            let Some(Ok(mut object)) = visible.map(Item::value) else {
                continue;
            };

            object["status"] = status.clone();
            self.statuses.insert(name, status);
            // Clients resume from the revision of the last event, so it must not be the object's older one.
            let item = Item::Decoded(object).with_revision(self.revision);
            self.push(self.encode_event("MODIFIED", item));
        }
    }

    fn schedule_bookmark(&mut self) {
        if self.bookmarks {
            let timer = self.filter.server.backend.clock.sleep(BOOKMARK_INTERVAL);
            self.signals.push(timer.map(|()| Signal::Bookmark).boxed());
        }
    }

    fn bookmark(&mut self) {
        if self.bookmarks && self.revision > 0 {
            self.push_json("BOOKMARK", &self.renderer.bookmark(self.revision, false));
        }
    }

    fn fail(&mut self, status: &Status) {
        let value = serde_json::to_value(status).unwrap_or(Value::Null);
        self.push_json("ERROR", &value);
        self.ended = true;
    }

    fn finish(&mut self) {
        self.bookmark();
        self.ended = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffered_lines_are_batched_up_to_the_frame_size() {
        let mut buffer = LineBuffer::default();
        let large = Bytes::from(vec![b'l'; MAX_FRAME_BYTES + 1]);
        for line in ["a".into(), "bc".into(), large.clone(), "d".into()] {
            buffer.push(line);
        }
        assert_eq!(buffer.frame().unwrap(), "abc");
        assert_eq!(
            buffer.frame().unwrap().as_ptr(),
            large.as_ptr(),
            "a large frame must not be copied"
        );
        assert_eq!(buffer.frame().unwrap(), "d");
        assert_eq!((buffer.frame(), buffer.bytes), (None, 0));
        (0..MAX_FRAME_BYTES).for_each(|_| buffer.push("ab".into()));
        assert_eq!(
            (buffer.frame().unwrap().len(), buffer.bytes),
            (MAX_FRAME_BYTES, MAX_FRAME_BYTES)
        );
    }
}
