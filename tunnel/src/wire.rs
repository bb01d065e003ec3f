//! Protobuf wire format of heads and session messages, and conversion to and from `http` types.
//!
//! All incoming data is validated here, once. A decoded head has a valid method, path and header map.

use crate::backlog::holder_of;
use crate::error::TunnelError;
use crate::frame::{self, Kind};
use bytes::{Bytes, BytesMut};
use hanse_base::format;
use hanse_shares::Holder;
use http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode};
use prost::Message;

/// Maximum length of an ID or name in a head.
const NAME_MAX: usize = 256;
/// Maximum number of headers in one head.
const HEADERS_MAX: usize = 2000;
/// Reconnect delay that a draining server requests from its agents and nodes.
const RECONNECT_AFTER_MILLIS: u32 = 1000;

/// Destination of a request at the agent.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Target {
    /// The API server of the connected cluster itself.
    Cluster,
    /// The API server of one tenant cluster.
    Tenant {
        /// ID of the tenant's key space.
        id: String,
    },
    /// The API server of one tenant cluster, for a request that carries one of the tenant's own service account
    /// tokens. The agent adds no credentials and no identity.
    TenantWithToken {
        /// ID of the tenant's key space.
        id: String,
    },
    /// The logs of one tenant cluster's control plane.
    Logs {
        /// ID of the tenant's key space.
        id: String,
    },
    /// The latest GPU samples of all tenant clusters of the agent. No request of a user has this target.
    GpuSamples,
    /// What the adoption of a namespace of the connected cluster would do.
    AdoptionPlan {
        /// Name of the namespace.
        namespace: String,
    },
}

/// Prefix of the namespace in a [`Target::AdoptionPlan`].
const ADOPTION_PREFIX: &str = "adoption/";
/// Wire form of [`Target::GpuSamples`].
const GPU_SAMPLES: &str = "gpus/";
/// Prefix of the tenant ID in a logs target. IDs contain no slash.
const LOGS_PREFIX: &str = "logs/";
/// Prefix of the tenant ID in a [`Target::TenantWithToken`].
const TOKEN_PREFIX: &str = "token/";

impl Target {
    /// Returns the wire form of the target.
    pub(crate) fn to_wire(&self) -> String {
        match self {
            Self::Cluster => String::new(),
            Self::Tenant { id } => id.clone(),
            Self::TenantWithToken { id } => format!("{TOKEN_PREFIX}{id}"),
            Self::Logs { id } => format!("{LOGS_PREFIX}{id}"),
            Self::GpuSamples => GPU_SAMPLES.to_owned(),
            Self::AdoptionPlan { namespace } => format!("{ADOPTION_PREFIX}{namespace}"),
        }
    }

    pub(crate) fn from_wire(text: String) -> Self {
        if let Some(id) = text.strip_prefix(TOKEN_PREFIX) {
            return Self::TenantWithToken { id: id.to_owned() };
        }
        if let Some(namespace) = text.strip_prefix(ADOPTION_PREFIX) {
            let namespace = namespace.to_owned();
            return Self::AdoptionPlan { namespace };
        }
        match text.strip_prefix(LOGS_PREFIX) {
            Some(id) => Self::Logs { id: id.to_owned() },
            None if text.is_empty() => Self::Cluster,
            None if text == GPU_SAMPLES => Self::GpuSamples,
            None => Self::Tenant { id: text },
        }
    }
}

/// Head of a Kubernetes API request that a server forwards to an agent.
#[derive(Clone, Debug)]
pub struct RequestHead {
    /// ID of the request in logs and audit events.
    pub request_id: String,
    /// Destination of the request.
    pub target: Target,
    /// Project that is charged for unread data, or empty if there is none.
    pub project: String,
    /// Signed identity of the caller (`assertion`).
    pub assertion: Vec<u8>,
    /// Method.
    pub method: Method,
    /// Path and query.
    pub path_and_query: http::uri::PathAndQuery,
    /// Headers, filtered by an allowlist.
    pub headers: HeaderMap,
    /// True if the request is a protocol upgrade.
    pub upgrade: bool,
}

/// Head of an agent's gRPC call to a tenant's store.
#[derive(Clone, Debug)]
pub struct StoreHead {
    /// ID of the tenant's key space.
    pub tenant: String,
    /// Host epoch under which the agent hosts the tenant.
    pub epoch: u64,
    /// gRPC path, such as `/etcdserverpb.KV/Range`.
    pub path: String,
    /// Request headers.
    pub headers: HeaderMap,
    /// If true, a server that knows of no store leader rejects the call at once ([`TunnelError::NoLeader`]) instead of
    /// waiting for one. The uplink sets this, because it knows which other servers it can try.
    pub needs_leader: bool,
}

impl StoreHead {
    /// Header that names the server for a streaming call. If that one is not connected and healthy, another is used.
    pub const SERVER_HEADER: &str = "hanse-server";
    /// Response header with the ID of the tenant's store group, and the names of its voters unless every server has a
    /// replica. Spaces separate them.
    pub const GROUP_HEADER: &str = "hanse-store-group";
}

/// A request for a relayed connection. Each hop sets only the fields that its receiver needs. A node sets none, because
/// its only destination is the API server of its own tenant.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct DialHead {
    /// ID of the tenant's key space.
    #[prost(string, tag = "1")]
    pub tenant: String,
    /// Host epoch under which the calling agent hosts the tenant.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// Name of the node to connect from.
    #[prost(string, tag = "3")]
    pub node: String,
    /// The destination as that node sees it, as `host:port`.
    #[prost(string, tag = "4")]
    pub address: String,
    /// Project that is charged for unread data, or empty if it is unknown. Only servers set it.
    #[prost(string, tag = "5")]
    pub project: String,
}

#[derive(Clone, PartialEq, Message)]
struct WireHeader {
    #[prost(bytes = "bytes", tag = "1")]
    name: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

#[derive(Clone, PartialEq, Message)]
struct WireRequest {
    #[prost(string, tag = "1")]
    request_id: String,
    /// Empty if the target is the connected cluster itself.
    #[prost(string, tag = "2")]
    tenant: String,
    #[prost(bytes = "vec", tag = "3")]
    assertion: Vec<u8>,
    #[prost(string, tag = "4")]
    method: String,
    #[prost(string, tag = "5")]
    path_and_query: String,
    #[prost(message, repeated, tag = "6")]
    headers: Vec<WireHeader>,
    #[prost(bool, tag = "7")]
    upgrade: bool,
    #[prost(string, tag = "8")]
    project: String,
}

#[derive(Clone, PartialEq, Message)]
struct WireStore {
    #[prost(string, tag = "1")]
    tenant: String,
    #[prost(uint64, tag = "2")]
    epoch: u64,
    #[prost(string, tag = "3")]
    path: String,
    #[prost(message, repeated, tag = "4")]
    headers: Vec<WireHeader>,
    #[prost(bool, tag = "5")]
    needs_leader: bool,
}

#[derive(Clone, PartialEq, Message)]
struct WireResponse {
    #[prost(uint32, tag = "1")]
    status: u32,
    #[prost(message, repeated, tag = "2")]
    headers: Vec<WireHeader>,
}

#[derive(Clone, PartialEq, Message)]
struct WireTrailers {
    #[prost(message, repeated, tag = "1")]
    headers: Vec<WireHeader>,
}

/// First message of an agent on a connection.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Hello {
    /// Version of the agent's binary.
    #[prost(string, tag = "1")]
    pub(crate) version: String,
    /// Random ID of this run of the agent. It distinguishes a reconnect from a second agent.
    #[prost(string, tag = "2")]
    pub(crate) boot_id: String,
    /// Name of the replica, or empty if the agent is a single process.
    #[prost(string, tag = "4")]
    pub(crate) replica: String,
    /// Format version of the agent's binary. Unreleased builds have used tag 3 for another number.
    #[prost(uint32, tag = "5")]
    pub(crate) format: u32,
}

/// State of a replica, or of an agent that is a single process. It follows the welcome, and every change.
#[derive(Clone, Copy, PartialEq, Message)]
pub(crate) struct ReplicaState {
    #[prost(bool, tag = "1")]
    pub(crate) is_serving: bool,
    #[prost(bool, tag = "2")]
    pub(crate) is_draining: bool,
    /// Term in which the replica became the leader, or 0.
    #[prost(uint64, tag = "3")]
    pub(crate) term: u64,
    /// True while it sends keep-alives only at [`crate::Settings::idle_keep_alive`].
    #[prost(bool, tag = "4")]
    pub(crate) is_idle: bool,
}

/// What a server sends to each replica of an agent after the [`ReplicaState`] of any of them.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReplicaAck {
    /// True if the server knows that the receiver is draining.
    #[prost(bool, tag = "1")]
    pub(crate) is_draining: bool,
    /// Highest term of the connected replicas.
    #[prost(uint64, tag = "2")]
    pub(crate) highest_term: u64,
}

/// Rejects a `peer` whose format version is not that of this build.
pub(crate) fn check_format(peer: &str, found: u32) -> Result<(), TunnelError> {
    format::check(found).map_err(|other| TunnelError::UnsupportedFormat {
        peer: peer.to_owned(),
        other,
    })
}

/// The server's response to [`Hello`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Welcome {
    /// Version of the server's binary.
    #[prost(string, tag = "1")]
    pub(crate) version: String,
    /// Format version of the server's binary.
    #[prost(uint32, tag = "2")]
    pub(crate) format: u32,
}

/// Generation of the CA bundle that an agent or node has stored. It follows the welcome, and every change.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CaGeneration {
    #[prost(uint64, tag = "1")]
    pub(crate) generation: u64,
}

/// An intent from the registry of a regional store group, or a report for it. It has no `Debug`, because of the keys.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct Regional {
    #[prost(uint32, tag = "1")]
    pub(crate) group: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) content: Bytes,
}

/// Notice that the server is shutting down.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Drain {
    /// Time until the server closes the connection.
    #[prost(uint32, tag = "1")]
    pub(crate) close_in_millis: u32,
    /// Delay that the agent should observe before it reconnects.
    #[prost(uint32, tag = "2")]
    pub(crate) reconnect_after_millis: u32,
}

impl Drain {
    /// Returns the notice of a server that closes its connections after `grace`.
    pub(crate) fn after(grace: std::time::Duration) -> Self {
        Self {
            close_in_millis: u32::try_from(grace.as_millis()).unwrap_or(u32::MAX),
            reconnect_after_millis: RECONNECT_AFTER_MILLIS,
        }
    }
}

/// Token and certificate signing request. It has no `Debug`, because the token is a secret.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub(crate) struct EnrolRequest {
    #[prost(string, tag = "1")]
    pub(crate) token: String,
    #[prost(string, tag = "2")]
    pub(crate) csr_pem: String,
    /// A joining server's description of itself, which is opaque to the tunnel. Empty for an agent.
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) newcomer: Bytes,
    /// True if the token is a node's.
    #[prost(bool, tag = "4")]
    pub(crate) is_node: bool,
    /// Format version of the sender's binary.
    #[prost(uint32, tag = "5")]
    pub(crate) format: u32,
    /// True if a server only asks whether it could join.
    #[prost(bool, tag = "6")]
    pub(crate) is_preview: bool,
}

#[derive(Clone, PartialEq, Message)]
pub(crate) struct EnrolResponse {
    /// Reason for the rejection, or empty on success.
    #[prost(string, tag = "1")]
    pub(crate) refusal: String,
    #[prost(string, tag = "2")]
    pub(crate) cert_pem: String,
    #[prost(string, tag = "3")]
    pub(crate) ca_pem: String,
    #[prost(string, tag = "4")]
    pub(crate) cluster: String,
    /// Name of the enrolled server. It is set only when a server enrols.
    #[prost(string, tag = "5")]
    pub(crate) server: String,
    /// What a server or a node needs to join, which is opaque to the tunnel.
    #[prost(bytes = "bytes", tag = "6")]
    pub(crate) join_info: Bytes,
    /// True if a node's request was rejected, but may succeed later.
    #[prost(bool, tag = "7")]
    pub(crate) retryable: bool,
}

/// Appends `message` to `out` as a frame.
pub(crate) fn put(kind: Kind, message: &impl Message, out: &mut BytesMut) -> Result<(), TunnelError> {
    let len = message.encoded_len();
    frame::put_header(kind, len, out)?;
    out.reserve(len);
    message
        .encode(out)
        .map_err(|error| TunnelError::malformed(kind.name(), error))
}

/// Decodes the payload of a frame of type `kind`.
pub(crate) fn read<M: Message + Default>(kind: Kind, bytes: Bytes) -> Result<M, TunnelError> {
    M::decode(bytes).map_err(|error| TunnelError::malformed(kind.name(), error))
}

/// Converts headers to their wire form. All names and values share one buffer.
fn wire_headers(headers: &HeaderMap) -> Vec<WireHeader> {
    let len = headers.iter().map(|(name, value)| name.as_str().len() + value.len());
    let mut texts = BytesMut::with_capacity(len.sum());
    let mut keep = |text: &[u8]| {
        texts.extend_from_slice(text);
        texts.split().freeze()
    };
    headers
        .iter()
        .map(|(name, value)| WireHeader {
            name: keep(name.as_ref()),
            value: keep(value.as_bytes()),
        })
        .collect()
}

fn header_map(kind: Kind, headers: Vec<WireHeader>) -> Result<HeaderMap, TunnelError> {
    if headers.len() > HEADERS_MAX {
        return Err(TunnelError::malformed(
            kind.name(),
            format!("more than {HEADERS_MAX} headers"),
        ));
    }
    let mut map = HeaderMap::with_capacity(headers.len());
    for header in headers {
        let name = HeaderName::from_bytes(&header.name)
            .map_err(|_bad| TunnelError::malformed(kind.name(), "a header name is invalid"))?;
        let value = HeaderValue::from_maybe_shared(header.value)
            .map_err(|_bad| TunnelError::malformed(kind.name(), format!("the value of header {name} is invalid")))?;
        map.append(name, value);
    }
    Ok(map)
}

pub(crate) fn check_name(kind: Kind, what: &str, name: &str) -> Result<(), TunnelError> {
    let is_valid = name.len() <= NAME_MAX && name.bytes().all(|b| b.is_ascii_graphic());
    if is_valid {
        return Ok(());
    }
    Err(TunnelError::malformed(
        kind.name(),
        format!("{what} must be up to {NAME_MAX} visible ASCII characters"),
    ))
}

impl DialHead {
    /// Returns the holder of the connection's unread data.
    pub(crate) fn holder(&self) -> Holder {
        holder_of(&self.project, &self.tenant)
    }
}

impl RequestHead {
    /// Returns the holder of the exchange's unread data.
    pub(crate) fn holder(&self) -> Holder {
        match &self.target {
            Target::Tenant { id } | Target::TenantWithToken { id } | Target::Logs { id } => {
                holder_of(&self.project, id)
            }
            Target::Cluster | Target::GpuSamples | Target::AdoptionPlan { .. } => holder_of(&self.project, ""),
        }
    }

    /// Appends the head to `out` as a frame.
    pub(crate) fn put(&self, out: &mut BytesMut) -> Result<(), TunnelError> {
        let wire = WireRequest {
            request_id: self.request_id.clone(),
            tenant: self.target.to_wire(),
            assertion: self.assertion.clone(),
            method: self.method.as_str().to_owned(),
            path_and_query: self.path_and_query.as_str().to_owned(),
            headers: wire_headers(&self.headers),
            upgrade: self.upgrade,
            project: self.project.clone(),
        };
        put(Kind::RequestHead, &wire, out)
    }

    /// Decodes and validates a head.
    pub(crate) fn read(bytes: Bytes) -> Result<Self, TunnelError> {
        let kind = Kind::RequestHead;
        let wire: WireRequest = read(kind, bytes)?;
        check_name(kind, "the request id", &wire.request_id)?;
        check_name(kind, "the project", &wire.project)?;
        check_name(kind, "the tenant", &wire.tenant)?;

        let method = Method::from_bytes(wire.method.as_bytes())
            .map_err(|_bad| TunnelError::malformed(kind.name(), "invalid method"))?;
        let path_and_query: http::uri::PathAndQuery = wire
            .path_and_query
            .parse()
            .map_err(|_bad| TunnelError::malformed(kind.name(), "invalid path"))?;
        if !path_and_query.as_str().starts_with('/') {
            return Err(TunnelError::malformed(kind.name(), "the path does not start with /"));
        }

        Ok(Self {
            request_id: wire.request_id,
            target: Target::from_wire(wire.tenant),
            project: wire.project,
            assertion: wire.assertion,
            method,
            path_and_query,
            headers: header_map(kind, wire.headers)?,
            upgrade: wire.upgrade,
        })
    }
}

impl StoreHead {
    /// Appends the head to `out` as a frame.
    pub(crate) fn put(&self, out: &mut BytesMut) -> Result<(), TunnelError> {
        let wire = WireStore {
            tenant: self.tenant.clone(),
            epoch: self.epoch,
            path: self.path.clone(),
            headers: wire_headers(&self.headers),
            needs_leader: self.needs_leader,
        };
        put(Kind::StoreHead, &wire, out)
    }

    /// Decodes and validates a head.
    pub(crate) fn read(bytes: Bytes) -> Result<Self, TunnelError> {
        let kind = Kind::StoreHead;
        let wire: WireStore = read(kind, bytes)?;
        check_name(kind, "the tenant", &wire.tenant)?;
        check_name(kind, "the path", &wire.path)?;
        if wire.tenant.is_empty() || !wire.path.starts_with('/') {
            return Err(TunnelError::malformed(kind.name(), "tenant or path is missing"));
        }

        let headers = header_map(kind, wire.headers)?;
        Ok(Self {
            tenant: wire.tenant,
            epoch: wire.epoch,
            path: wire.path,
            headers,
            needs_leader: wire.needs_leader,
        })
    }
}

/// Appends a response head to `out` as a frame.
pub(crate) fn put_response(status: StatusCode, headers: &HeaderMap, out: &mut BytesMut) -> Result<(), TunnelError> {
    put(
        Kind::ResponseHead,
        &WireResponse {
            status: status.as_u16().into(),
            headers: wire_headers(headers),
        },
        out,
    )
}

/// Decodes a response head.
pub(crate) fn read_response(bytes: Bytes) -> Result<http::Response<()>, TunnelError> {
    let kind = Kind::ResponseHead;
    let wire: WireResponse = read(kind, bytes)?;
    let status = u16::try_from(wire.status)
        .ok()
        .and_then(|status| StatusCode::from_u16(status).ok())
        .ok_or_else(|| TunnelError::malformed(kind.name(), "invalid status code"))?;

    let mut response = http::Response::new(());
    *response.status_mut() = status;
    *response.headers_mut() = header_map(kind, wire.headers)?;
    Ok(response)
}

/// Appends the trailers frame that ends a body.
pub(crate) fn put_trailers(trailers: &HeaderMap, out: &mut BytesMut) -> Result<(), TunnelError> {
    put(
        Kind::Trailers,
        &WireTrailers {
            headers: wire_headers(trailers),
        },
        out,
    )
}

/// Decodes the trailers frame that ends a body.
pub(crate) fn read_trailers(bytes: Bytes) -> Result<HeaderMap, TunnelError> {
    let wire: WireTrailers = read(Kind::Trailers, bytes)?;
    header_map(Kind::Trailers, wire.headers)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::HEADER_LEN;
    use proptest::prelude::*;

    fn head(path: &str) -> RequestHead {
        let mut headers = HeaderMap::new();
        headers.append("accept", HeaderValue::from_static("application/json"));
        headers.append("accept", HeaderValue::from_bytes(b"\xc3\xa4").unwrap());
        RequestHead {
            request_id: "r-1".into(),
            project: String::new(),
            target: Target::Tenant { id: "t1".into() },
            assertion: vec![1, 2],
            method: Method::PATCH,
            path_and_query: path.parse().unwrap(),
            headers,
            upgrade: true,
        }
    }

    #[test]
    fn heads_round_trip() {
        let mut out = BytesMut::new();
        head("/api/v1/pods?watch=1").put(&mut out).unwrap();
        let decoded = RequestHead::read(out.split_off(HEADER_LEN).freeze()).unwrap();
        assert_eq!(decoded.path_and_query.as_str(), "/api/v1/pods?watch=1");
        assert_eq!(decoded.headers.get_all("accept").iter().count(), 2);
        assert_eq!((decoded.method, decoded.upgrade), (Method::PATCH, true));
        assert_eq!(decoded.target, Target::Tenant { id: "t1".into() });
    }

    #[test]
    fn oversized_and_malformed_heads_are_rejected() {
        let mut big = head("/");
        big.assertion = vec![0; crate::frame::HEAD_MAX];
        assert!(matches!(
            big.put(&mut BytesMut::new()),
            Err(TunnelError::TooLarge { .. })
        ));
        for wire in [
            WireRequest {
                method: "GE T".into(),
                path_and_query: "/".into(),
                ..Default::default()
            },
            WireRequest {
                method: "GET".into(),
                path_and_query: "*".into(),
                ..Default::default()
            },
            WireRequest {
                method: "GET".into(),
                path_and_query: "/ x".into(),
                ..Default::default()
            },
            WireRequest {
                method: "GET".into(),
                path_and_query: "/".into(),
                tenant: "a b".into(),
                ..Default::default()
            },
            WireRequest {
                method: "GET".into(),
                path_and_query: "/".into(),
                headers: vec![WireHeader {
                    name: "x".into(),
                    value: Bytes::from_static(b"a\r\nb: c"),
                }],
                ..Default::default()
            },
        ] {
            assert!(RequestHead::read(wire.encode_to_vec().into()).is_err(), "{wire:?}");
        }
        let nameless = WireStore {
            path: "/x".into(),
            ..Default::default()
        };
        assert!(StoreHead::read(nameless.encode_to_vec().into()).is_err());
        assert!(
            read_response(
                WireResponse {
                    status: 70_000,
                    headers: vec![]
                }
                .encode_to_vec()
                .into()
            )
            .is_err()
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic_the_decoders(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let bytes = Bytes::from(bytes);
            let _request = RequestHead::read(bytes.clone()).is_ok();
            let _store = StoreHead::read(bytes.clone()).is_ok();
            let _response = read_response(bytes.clone()).is_ok();
            let _trailers = read_trailers(bytes.clone()).is_ok();
            let _hello = read::<Hello>(Kind::Hello, bytes.clone()).is_ok();
            let _answer = read::<EnrolResponse>(Kind::EnrolResponse, bytes).is_ok();
        }
    }

    mod e2e_fuzz {
        use super::*;
        use crate::frame::{Decoder, Grammar, Item};

        fn is_message(kind: Kind, payload: &Bytes) -> bool {
            RequestHead::read(payload.clone()).is_ok()
                | StoreHead::read(payload.clone()).is_ok()
                | read_response(payload.clone()).is_ok()
                | read_trailers(payload.clone()).is_ok()
                | read::<Hello>(kind, payload.clone()).is_ok()
                | read::<EnrolRequest>(kind, payload.clone()).is_ok()
        }

        #[test]
        fn tunnel_frames() {
            let mut stream = BytesMut::new();
            let head = head("/api/v1/pods?watch=1");
            head.put(&mut stream).unwrap();
            let payload = stream[HEADER_LEN..].to_vec();
            put_response(StatusCode::OK, &head.headers, &mut stream).unwrap();
            crate::frame::put(Kind::Data, b"body", &mut stream).unwrap();
            put_trailers(&head.headers, &mut stream).unwrap();
            hanse_testkit::Fuzzer::DOCUMENT.bytes(&[stream.to_vec(), payload], |input| {
                let mut accepted = is_message(Kind::RequestHead, &Bytes::copy_from_slice(input));
                for grammar in [Grammar::Peer, Grammar::Control, Grammar::Report, Grammar::Enrol] {
                    let mut decoder = Decoder::new(grammar);
                    let mut buffer = BytesMut::from(input);
                    while let Ok(Some(item)) = decoder.next(&mut buffer) {
                        accepted |= matches!(item, Item::Message(kind, payload) if is_message(kind, &payload));
                    }
                }
                accepted
            });
        }
    }
}
