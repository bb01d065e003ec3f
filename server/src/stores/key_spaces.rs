//! The server's [`KeySpaces`]. A unary call is encoded in the same way for a local replica and for a remote one.

use super::remote::{self, Head};
use super::router::{Mode, Replica, Router};
use async_trait::async_trait;
use bytes::{Buf as _, Bytes, BytesMut};
use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use hanse_api::fleet::{HostFence, StoreLimits};
use hanse_state::mvcc::is_read_only;
use hanse_state::mvcc::limits::limits_command;
use hanse_state::mvcc::resources::LargestResources;
use hanse_state::pb::command::{
    ChangeSpace, ClosedCopies, ClosedCopy, ExportPage, ExportRequest, Ownership, RestoreSpace, SetFence, SetLimits,
    SpaceState,
};
use hanse_state::pb::{self, watch_create_request::FilterType};
use hanse_state::watch::{Watch, WatchItem, WatchRequest, WatchSource};
use hanse_state::{Access, GroupId, KeySpace, KeySpaces, LocalKeySpaces, Store, StoreError};
use http::Response;
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use prost::Message;
use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tonic::body::Body;

const SERVICE: &str = "key-spaces";
/// Maximum size of a message from another server. The budgets of the store keep real ones smaller.
const MAX_MESSAGE_BYTES: usize = 1 << 30;

/// The key spaces of all store groups.
pub(crate) struct RoutedKeySpaces {
    router: Arc<Router>,
    mode: Mode,
}

impl RoutedKeySpaces {
    /// Returns the key spaces, and starts serving those of this server to the other members.
    pub(crate) fn start(router: &Arc<Router>) -> Arc<dyn KeySpaces> {
        remote::serve(
            router,
            |router| &router.node,
            SERVICE,
            |_, store, head, body| serve(store, head, body),
        );
        let router = Arc::clone(router);
        let mode = Mode::Owner;
        Arc::new(Self { router, mode })
    }

    async fn call<R: Message + Default>(&self, head: Head, request: impl Message) -> Result<R, StoreError> {
        let request = &Bytes::from(request.encode_to_vec());
        let attempt = |replica, head: Head| async move {
            match replica {
                Replica::Local(store) => execute(store, &head, request.clone(), false).await,
                Replica::Remote(member) => {
                    let body = Body::new(Full::new(request.clone()));
                    collect(self.router.relay(member, (SERVICE, 0), &head, body).await?.into_body()).await
                }
            }
        };
        decode(self.router.route(&head, self.mode, attempt).await?)
    }
}

fn write(method: &str, access: &Access) -> Head {
    Head {
        tenant: access.space.tenant().to_owned(),
        epoch: access.epoch,
        method: method.to_owned(),
        is_registry: access.space == KeySpace::Registry,
        ..Head::default()
    }
}

fn read(method: &str, access: &Access) -> Head {
    Head {
        is_read: true,
        ..write(method, access)
    }
}

#[async_trait]
impl KeySpaces for RoutedKeySpaces {
    async fn range(&self, access: &Access, req: pb::RangeRequest) -> Result<pb::RangeResponse, StoreError> {
        self.call(read("range", access), req).await
    }

    async fn txn(&self, access: &Access, req: pb::TxnRequest) -> Result<pb::TxnResponse, StoreError> {
        let head = if is_read_only(&req) { read } else { write };
        self.call(head("txn", access), req).await
    }

    async fn watch(&self, access: &Access, req: WatchRequest) -> Result<Watch, StoreError> {
        let req = &req;
        let attempt = |replica, head: Head| async move {
            match replica {
                Replica::Local(store) => store.watch(access, req.clone()).await,
                Replica::Remote(member) => {
                    let response = self
                        .router
                        .relay(member, (SERVICE, 0), &head, watch_request(req.clone()))
                        .await?;
                    receive_watch(response.into_body()).await
                }
            }
        };
        self.router.route(&read("watch", access), self.mode, attempt).await
    }

    async fn set_fence(&self, tenant: &str, fence: HostFence) -> Result<(), StoreError> {
        self.call(write("fence", &Access::tenant(tenant)), SetFence::from(fence))
            .await
    }

    async fn set_limits(&self, tenant: &str, limits: StoreLimits) -> Result<(), StoreError> {
        self.call(write("limits", &Access::tenant(tenant)), limits_command(limits))
            .await
    }

    async fn restore(&self, access: &Access, step: RestoreSpace) -> Result<i64, StoreError> {
        self.call(write("restore", access), step).await
    }

    async fn drop_space(&self, tenant: &str) -> Result<(), StoreError> {
        self.call(write("drop", &Access::tenant(tenant)), ()).await
    }

    async fn change_space(&self, tenant: &str, change: ChangeSpace) -> Result<SpaceState, StoreError> {
        self.call(write("change", &Access::tenant(tenant)), change).await
    }

    async fn describe(&self, tenant: &str) -> Result<SpaceState, StoreError> {
        let needs_data = self.mode == Mode::Owner;
        self.call(read("describe", &Access::tenant(tenant)), needs_data).await
    }

    async fn largest_resources(&self, tenant: &str) -> Result<LargestResources, StoreError> {
        self.call(read("resources", &Access::tenant(tenant)), ()).await
    }

    async fn export(&self, tenant: &str, request: ExportRequest) -> Result<ExportPage, StoreError> {
        self.call(read("export", &Access::tenant(tenant)), request).await
    }

    async fn closed_copies(&self, group: GroupId) -> Result<Vec<ClosedCopy>, StoreError> {
        let in_group = Self {
            router: Arc::clone(&self.router),
            mode: Mode::Group(group),
        };
        let found: ClosedCopies = in_group.call(read("closed-copies", &Access::registry()), ()).await?;
        Ok(found.copies)
    }

    fn in_group(&self, group: GroupId) -> Arc<dyn KeySpaces> {
        let router = Arc::clone(&self.router);
        let mode = Mode::Group(group);
        Arc::new(Self { router, mode })
    }
}

fn unsupported(what: impl std::fmt::Display) -> StoreError {
    let text = format!("unsupported store call ({what}); upgrade all servers");
    StoreError::Unknown { code: u32::MAX, text }
}

fn decode<M: Message + Default>(message: Bytes) -> Result<M, StoreError> {
    M::decode(message).map_err(unsupported)
}

async fn collect(body: Body) -> Result<Bytes, StoreError> {
    let collected = Limited::new(body, MAX_MESSAGE_BYTES).collect().await;
    Ok(collected.map_err(|_connection_lost| StoreError::Timeout)?.to_bytes())
}

/// Executes a unary call on a local replica.
async fn execute(store: Arc<dyn Store>, head: &Head, request: Bytes, is_relayed: bool) -> Result<Bytes, StoreError> {
    let spaces = LocalKeySpaces::shared(store);
    let access = &head.access();
    let tenant = &head.tenant;

    let response = match head.method.as_str() {
        "range" => {
            let mut range: pb::RangeRequest = decode(request)?;
            // The caller's previous read may have gone to a replica that is ahead of this one.
            range.serializable &= !is_relayed;
            spaces.range(access, range).await?.encode_to_vec()
        }
        "txn" => spaces.txn(access, decode(request)?).await?.encode_to_vec(),
        "fence" => {
            let set: SetFence = decode(request)?;
            spaces.set_fence(tenant, set.into()).await?.encode_to_vec()
        }
        "limits" => {
            let set: SetLimits = decode(request)?;
            let limits = StoreLimits {
                bytes: set.bytes,
                keys: set.keys,
                writes_per_second: set.writes_per_second,
            };
            spaces.set_limits(tenant, limits).await?.encode_to_vec()
        }
        "restore" => spaces.restore(access, decode(request)?).await?.encode_to_vec(),
        "drop" => spaces.drop_space(tenant).await?.encode_to_vec(),
        "change" => spaces.change_space(tenant, decode(request)?).await?.encode_to_vec(),
        "describe" => {
            let needs_data = decode::<bool>(request)?;
            let state = spaces.describe(tenant).await?;
            if needs_data && matches!(state.ownership(), Ownership::Moved | Ownership::Importing) {
                return Err(StoreError::NotOwner(tenant.clone()));
            }
            state.encode_to_vec()
        }
        "resources" => spaces.largest_resources(tenant).await?.encode_to_vec(),
        "export" => spaces.export(tenant, decode(request)?).await?.encode_to_vec(),
        "closed-copies" => {
            let copies = spaces.closed_copies(GroupId(head.group)).await?;
            ClosedCopies { copies }.encode_to_vec()
        }
        method => return Err(unsupported(method)),
    };
    Ok(response.into())
}

async fn serve(store: Arc<dyn Store>, head: Head, body: Body) -> Result<Response<Body>, StoreError> {
    let request = collect(body).await?;
    if head.method != "watch" {
        let response = execute(store, &head, request, true).await?;
        return Ok(Response::new(Body::new(Full::new(response))));
    }
    let create: pb::WatchCreateRequest = decode(request)?;
    let request = WatchRequest {
        no_put: create.filters.contains(&FilterType::Noput.into()),
        no_delete: create.filters.contains(&FilterType::Nodelete.into()),
        key: create.key,
        range_end: create.range_end,
        start_revision: create.start_revision,
        prev_kv: create.prev_kv,
        progress_notify: create.progress_notify,
    };
    Ok(Response::new(send_watch(store.watch(&head.access(), request).await?)))
}

fn watch_request(request: WatchRequest) -> Body {
    let filters = [
        request.no_put.then_some(FilterType::Noput),
        request.no_delete.then_some(FilterType::Nodelete),
    ];
    let create = pb::WatchCreateRequest {
        filters: filters.into_iter().flatten().map(i32::from).collect(),
        key: request.key,
        range_end: request.range_end,
        start_revision: request.start_revision,
        prev_kv: request.prev_kv,
        progress_notify: request.progress_notify,
        ..Default::default()
    };
    Body::new(Full::new(Bytes::from(create.encode_to_vec())))
}

/// A length-delimited item of a remote watch. The first one has the revision of its creation.
#[derive(Message)]
struct Item {
    #[prost(int64, tag = "1")]
    revision: i64,
    #[prost(message, repeated, tag = "2")]
    events: Vec<pb::Event>,
    #[prost(bool, tag = "3")]
    compacted: bool,
}

fn send_watch(watch: Watch) -> Body {
    let revision = watch.created();
    let items = stream::iter([WatchItem::Progress { revision }]).chain(watch);
    Body::new(StreamBody::new(items.filter_map(|item| async move {
        let (revision, events, compacted) = match item {
            WatchItem::Events { revision, events } => (revision, events, false),
            WatchItem::Progress { revision } => (revision, Vec::new(), false),
            WatchItem::Compacted { revision } => (revision, Vec::new(), true),
            WatchItem::Lagged => return None,
        };
        let item = Item {
            revision,
            events,
            compacted,
        };
        Some(Ok::<_, Infallible>(Frame::data(Bytes::from(
            item.encode_length_delimited_to_vec(),
        ))))
    })))
}

/// Returns the next item, or `None` if the stream has ended or failed.
async fn next_item(body: &mut Body, buffer: &mut BytesMut) -> Option<Item> {
    while buffer.len() <= MAX_MESSAGE_BYTES {
        if let Ok(length) = prost::decode_length_delimiter(&buffer[..])
            && buffer.len() - prost::length_delimiter_len(length) >= length
        {
            buffer.advance(prost::length_delimiter_len(length));
            return Item::decode(buffer.split_to(length).freeze()).ok();
        }
        let frame = body.frame().await?.ok()?;
        buffer.extend_from_slice(frame.data_ref()?);
    }
    None
}

async fn receive_watch(mut body: Body) -> Result<Watch, StoreError> {
    let mut buffer = BytesMut::new();
    let created = next_item(&mut body, &mut buffer).await.ok_or(StoreError::NoLeader)?;
    let items = stream::unfold(Some((body, buffer)), |open| async move {
        let (mut body, mut buffer) = open?;
        let Some(item) = next_item(&mut body, &mut buffer).await else {
            return Some((WatchItem::Lagged, None));
        };
        let revision = item.revision;
        let events = item.events;
        Some(match events.is_empty() {
            _ if item.compacted => (WatchItem::Compacted { revision }, None),
            true => (WatchItem::Progress { revision }, Some((body, buffer))),
            false => (WatchItem::Events { revision, events }, Some((body, buffer))),
        })
    });
    Ok(Watch::new(
        created.revision,
        Box::new(RemoteWatch(items.fuse().boxed())),
    ))
}

struct RemoteWatch(BoxStream<'static, WatchItem>);

impl Stream for RemoteWatch {
    type Item = WatchItem;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<WatchItem>> {
        self.0.poll_next_unpin(context)
    }
}

impl WatchSource for RemoteWatch {
    /// Events may always be on their way.
    fn progress(&self) -> Option<i64> {
        None
    }
}
