//! The consumer's end of a watch: its parameters, and a stream of [`WatchItem`]s that can report its progress.

use crate::pb;
use bytes::Bytes;
use futures::Stream;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Parameters of a watch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchRequest {
    /// First key.
    pub key: Bytes,
    /// End of the range, as in [`pb::RangeRequest`].
    pub range_end: Bytes,
    /// First revision to report, or 0 to start after the current revision. For a future revision, the watch yields
    /// nothing until it is reached.
    pub start_revision: i64,
    /// If true, events include the previous key-value pair.
    pub prev_kv: bool,
    /// Filters out put events.
    pub no_put: bool,
    /// Filters out delete events.
    pub no_delete: bool,
    /// If true, the store sends [`WatchItem::Progress`] when the watch has been idle for a few seconds.
    pub progress_notify: bool,
}

/// An item of a watch stream.
#[derive(Clone, Debug, PartialEq)]
pub enum WatchItem {
    /// All matching events of one revision. A revision is never split across items.
    Events {
        /// The revision.
        revision: i64,
        /// The events, in the order in which the transaction produced them.
        events: Vec<pb::Event>,
    },
    /// All events up to the revision have been delivered.
    Progress {
        /// The revision.
        revision: i64,
    },
    /// The next revision to report has been compacted. The stream ends, and the caller must list again.
    Compacted {
        /// Oldest revision that can be watched.
        revision: i64,
    },
    /// The watch was cancelled because this member cannot continue it, for example because it is shutting down or
    /// failed to read past events. The stream ends. The caller can resume after the last revision that it saw, on any
    /// member, or in the group to which the key space moves.
    Lagged,
}

/// The stream that backs a [`Watch`].
pub trait WatchSource: Stream<Item = WatchItem> + Send + Unpin {
    /// Returns the revision up to which all events have been delivered, or `None` if some are pending.
    fn progress(&self) -> Option<i64>;
}

/// A stream of changes in revision order. It ends after [`WatchItem::Compacted`] or [`WatchItem::Lagged`], or when
/// the store stops.
pub struct Watch {
    created: i64,
    source: Box<dyn WatchSource>,
}

impl Watch {
    /// Wraps a source that was created when the store was at revision `created`.
    pub fn new(created: i64, source: Box<dyn WatchSource>) -> Self {
        Self { created, source }
    }

    /// Returns the store's revision at the time the watch was created.
    pub fn created(&self) -> i64 {
        self.created
    }

    /// Returns the revision up to which all events have been delivered, or `None` if some are pending.
    pub fn progress(&self) -> Option<i64> {
        self.source.progress()
    }

    /// Returns the next item, or `None` at the end of the stream. This method is cancel safe.
    pub async fn next(&mut self) -> Option<WatchItem> {
        futures::StreamExt::next(&mut self.source).await
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("created", &self.created)
            .finish_non_exhaustive()
    }
}

impl Stream for Watch {
    type Item = WatchItem;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<WatchItem>> {
        Pin::new(&mut self.source).poll_next(context)
    }
}
