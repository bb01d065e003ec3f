//! The `etcdserverpb.Watch` service. One bidirectional stream multiplexes many watches.
//!
//! All responses go through one queue, and a watch counts as synced only when all its earlier events are in that queue.
//! A progress response therefore never overtakes an event.

use super::grpc_errors::to_etcd_status;
use super::watch_set::{TaggedItem, WatchSet};
use super::{Service, granted_access, requires_leader, to_status};
use bytes::Bytes;
use futures::stream::{BoxStream, StreamExt};
use hanse_state::StoreError;
use hanse_state::pb::{self, watch_request::RequestUnion, watch_server::Watch as WatchApi};
use hanse_state::store::{Access, WatchItem, WatchRequest};
use prost::Message;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

/// Maximum number of watches per stream. The key space has a separate limit. kube-apiserver uses one watch per
/// resource.
const MAX_WATCHES: usize = 20_000;
/// Maximum number of revisions of one watch that are batched into one response.
const MAX_BATCHED_REVISIONS: usize = 128;
/// Size of events in bytes at which a response is sent or, if the client requested it, split into fragments.
const FRAGMENT_BYTES: usize = hanse_state::mvcc::MAX_REQUEST_BYTES;
/// Time for which a new stream that requires a leader waits for one.
const LEADER_WAIT: Duration = Duration::from_secs(3);
/// Interval at which a new stream that waits for a leader checks for one.
const ELECTION_POLL_INTERVAL: Duration = Duration::from_millis(25);
/// Watch ID of responses that do not belong to a watch.
const INVALID_WATCH_ID: i64 = -1;

#[tonic::async_trait]
impl WatchApi for Service {
    type WatchStream = BoxStream<'static, Result<pb::WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<pb::WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let needs_leader = requires_leader(&request);
        let access = granted_access(&request)?;
        // The leader is not checked again here, because the next election may already have begun.
        if needs_leader {
            self.wait_for_leader().await?;
        }

        let session = WatchSession {
            service: self.clone(),
            access,
            requests: request.into_inner(),
            watches: WatchSet::default(),
            out: VecDeque::new(),
            needs_leader,
            leader_losses: self.store.machine().leader_losses(),
            ended: false,
        };

        let responses = futures::stream::unfold(session, |mut session| async move {
            let response = session.next().await?;
            Some((response, session))
        });
        Ok(Response::new(responses.boxed()))
    }
}

impl Service {
    /// Waits briefly for a leader to be elected. When a leader dies, its clients reconnect to the other members
    /// immediately. etcd's members still report the old leader for a second, but ours are already campaigning.
    /// Rejecting the watch would make kube-apiserver list everything again.
    ///
    /// A new stream gets as long as an open one, which is enough for a split vote.
    async fn wait_for_leader(&self) -> Result<(), Status> {
        let deadline = self.clock.mono() + LEADER_WAIT;
        while !self.store.has_leader() {
            if self.clock.mono() >= deadline {
                return Err(StoreError::NoLeader.status());
            }
            self.clock.sleep(ELECTION_POLL_INTERVAL).await;
        }
        Ok(())
    }
}

struct WatchSession {
    service: Service,
    access: Access,
    requests: Streaming<pb::WatchRequest>,
    watches: WatchSet,
    out: VecDeque<Result<pb::WatchResponse, Status>>,
    needs_leader: bool,
    leader_losses: watch::Receiver<()>,
    ended: bool,
}

impl WatchSession {
    async fn next(&mut self) -> Option<Result<pb::WatchResponse, Status>> {
        loop {
            if let Some(response) = self.out.pop_front() {
                let response = self.service.check_fence(&self.access).and(response);
                if response.is_err() {
                    self.ended = true;
                    self.out.clear();
                }
                return Some(response);
            }
            if self.ended {
                return None;
            }
            tokio::select! {
                request = self.requests.next() => match request {
                    Some(Ok(request)) => self.handle_request(request).await,
                    // Report an oversized request. Any other error means that the client or its connection is gone.
                    Some(Err(status)) => self.out.push_back(Err(to_etcd_status(&status)?)),
                    None => return None,
                },
                Some(tagged) = self.watches.next() => self.handle_item(tagged),
                Ok(()) = self.leader_losses.changed(), if self.needs_leader => {
                    self.out.push_back(Err(StoreError::NoLeader.status()));
                }
            }
        }
    }

    async fn handle_request(&mut self, request: pb::WatchRequest) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                if let Some(revision) = self.watches.progress() {
                    let header = self.service.header_at(revision);
                    self.push(pb::WatchResponse {
                        header,
                        watch_id: INVALID_WATCH_ID,
                        ..empty_response()
                    });
                }
            }
            None => {}
        }
    }

    fn cancel(&mut self, watch_id: i64) {
        if self.watches.remove(watch_id) {
            let header = Some(self.service.store.header());
            self.push(pb::WatchResponse {
                header,
                watch_id,
                canceled: true,
                ..empty_response()
            });
        }
    }

    fn push(&mut self, response: pb::WatchResponse) {
        self.out.push_back(Ok(response));
    }

    fn reject_create(&mut self, reason: impl Into<String>) {
        let header = Some(self.service.store.header());
        let cancel_reason = reason.into();
        let response = pb::WatchResponse {
            header,
            watch_id: INVALID_WATCH_ID,
            created: true,
            canceled: true,
            ..empty_response()
        };
        self.push(pb::WatchResponse {
            cancel_reason,
            ..response
        });
    }

    async fn create(&mut self, create: pb::WatchCreateRequest) {
        let request = match watch_request(&create) {
            Ok(request) => request,
            Err(reason) => return self.reject_create(reason),
        };
        if self.watches.len() >= MAX_WATCHES {
            return self.reject_create(StoreError::Overloaded.status().message());
        }
        let Some(id) = self.watches.allocate_id(create.watch_id) else {
            return self.reject_create("mvcc: duplicate watch ID provided on the WatchStream");
        };

        match self.service.store.watch(&self.access, request).await {
            Ok(watch) => {
                let header = self.service.header_at(watch.created());
                self.push(pb::WatchResponse {
                    header,
                    watch_id: id,
                    created: true,
                    ..empty_response()
                });
                self.watches.insert(id, watch, create.fragment);
            }
            Err(error @ (StoreError::Fenced { .. } | StoreError::WrongGroup { .. } | StoreError::InvalidTenant(_))) => {
                self.out.push_back(Err(to_status(error)));
            }
            // The client retries after the end of a stream, but not after a rejected watch.
            Err(error @ StoreError::NotOwner { .. }) => self.out.push_back(Err(to_status(error))),
            Err(error) => self.reject_create(error.status().message()),
        }
    }

    fn handle_item(&mut self, tagged: TaggedItem) {
        let TaggedItem { id, fragment, item } = tagged;
        match item {
            WatchItem::Events { revision, events } => self.batch_events(id, fragment, revision, events),
            WatchItem::Progress { revision } => {
                let header = self.service.header_at(revision);
                self.push(pb::WatchResponse {
                    header,
                    watch_id: id,
                    ..empty_response()
                });
            }
            WatchItem::Compacted { revision } => {
                self.watches.remove(id);
                let header = Some(self.service.store.header());
                // As in etcd, the compact revision is the only reason given.
                self.push(pb::WatchResponse {
                    header,
                    watch_id: id,
                    canceled: true,
                    compact_revision: revision,
                    ..empty_response()
                });
            }
            // End the whole stream. The client library then resumes all its watches automatically, which it does not do
            // for a cancelled watch.
            WatchItem::Lagged => self.out.push_back(Err(StoreError::Stopped.status())),
        }
    }

    fn batch_events(&mut self, id: i64, fragment: bool, mut revision: i64, mut events: Vec<pb::Event>) {
        let mut bytes = encoded_size(&events);
        for _ in 1..MAX_BATCHED_REVISIONS {
            if bytes >= FRAGMENT_BYTES {
                break;
            }
            match self.watches.try_next(id) {
                Some(WatchItem::Events {
                    revision: next,
                    events: mut more,
                }) => {
                    bytes += encoded_size(&more);
                    events.append(&mut more);
                    revision = next;
                }
                Some(other) => {
                    self.send_events(id, fragment, revision, events, bytes);
                    return self.handle_item(TaggedItem {
                        id,
                        fragment,
                        item: other,
                    });
                }
                None => break,
            }
        }

        self.send_events(id, fragment, revision, events, bytes);
    }

    fn send_events(&mut self, id: i64, fragment: bool, revision: i64, events: Vec<pb::Event>, bytes: usize) {
        let header = self.service.header_at(revision);
        if !fragment || bytes < FRAGMENT_BYTES {
            return self.push(pb::WatchResponse {
                header,
                watch_id: id,
                events,
                ..empty_response()
            });
        }

        let mut chunk = Vec::new();
        let mut bytes = 0;
        let mut chunks = Vec::new();
        for event in events {
            let len = event.encoded_len();
            if bytes + len >= FRAGMENT_BYTES && !chunk.is_empty() {
                chunks.push(std::mem::take(&mut chunk));
                bytes = 0;
            }
            bytes += len;
            chunk.push(event);
        }

        for events in chunks {
            self.push(pb::WatchResponse {
                header,
                watch_id: id,
                fragment: true,
                events,
                ..empty_response()
            });
        }
        self.push(pb::WatchResponse {
            header,
            watch_id: id,
            events: chunk,
            ..empty_response()
        });
    }
}

fn empty_response() -> pb::WatchResponse {
    pb::WatchResponse::default()
}

fn encoded_size(events: &[pb::Event]) -> usize {
    events.iter().map(Message::encoded_len).sum()
}

/// Converts a create request, or returns the reason for rejecting it.
fn watch_request(create: &pb::WatchCreateRequest) -> Result<WatchRequest, String> {
    use pb::watch_create_request::FilterType;

    if create.start_revision < 0 {
        return Err(StoreError::Compacted { compact_revision: 0 }
            .status()
            .message()
            .to_owned());
    }

    let key = if create.key.is_empty() {
        Bytes::from_static(&[0])
    } else {
        create.key.clone()
    };
    let range_end = create.range_end.clone();
    if !range_end.is_empty() && range_end.as_ref() != [0] && key >= range_end {
        return Err("mvcc: watcher range is empty".to_owned());
    }

    let filters = |kind: FilterType| create.filters.contains(&i32::from(kind));
    Ok(WatchRequest {
        key,
        range_end,
        start_revision: create.start_revision,
        prev_kv: create.prev_kv,
        no_put: filters(FilterType::Noput),
        no_delete: filters(FilterType::Nodelete),
        progress_notify: create.progress_notify,
    })
}
