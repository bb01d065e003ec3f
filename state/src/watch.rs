//! The consumer's end of a watch: a stream of [`WatchItem`]s that can report its progress.

use crate::store::WatchItem;
use futures::Stream;
use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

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
