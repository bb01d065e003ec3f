//! The resources of a server that all customers share (docs/design/fair-shares.md#fair-shares).

use crate::deps::GatewayDeps;
use hanse_shares::{Capacity, Eviction, Holder, Meter, Pool, Share};
use http::HeaderMap;
use parking_lot::Mutex;
use std::net::IpAddr;

/// Maximum bytes of request bodies that a server buffers.
const MAX_REQUEST_BYTES: usize = 512 << 20;
/// A server has one slot for logins per this many slots for requests.
const REQUESTS_PER_LOGIN: usize = 4;
/// Maximum number of machines that download the server's binary at the same time.
const MAX_DOWNLOADS: usize = 64;
/// Maximum number of restores and previews of namespaces. Each keeps the objects of its namespace in memory.
const MAX_NAMESPACE_RESTORES: usize = 4;
/// Bytes of memory for a head that count as one more anonymous request.
const HEAD_BYTES_PER_REQUEST: usize = 16 << 10;
/// Bytes of memory that a header takes apart from its text.
const HEADER_OVERHEAD: usize = 100;

/// The pools of one server.
pub(crate) struct Shares {
    connections: Pool,
    /// Responses that have begun, and whose client has not taken all of the body.
    open_responses: Pool,
    /// Requests whose caller is not known yet, including logins whose body has not arrived.
    anonymous_requests: Pool,
    /// Logins whose body has arrived.
    pub(crate) logins: Pool,
    /// Short requests of known callers.
    pub(crate) requests: Pool,
    /// Long-running requests.
    pub(crate) streams: Pool,
    /// Bytes of buffered request bodies.
    pub(crate) request_bytes: Pool,
    /// Downloads of the server's binary.
    pub(crate) downloads: Pool,
    /// Restores and previews of namespaces.
    pub(crate) namespace_restores: Pool,
}

impl Shares {
    pub(crate) fn new(deps: &GatewayDeps) -> Self {
        let limits = &deps.limits;
        let pool = |limit, capacity: usize| {
            let meter = Meter::registered(limit, &deps.metrics);
            Pool::new(Capacity::of(capacity as u64), meter)
        };
        Self {
            connections: pool("connections", limits.connections),
            open_responses: pool("open-responses", limits.connections + limits.requests + limits.streams),
            anonymous_requests: pool("anonymous-requests", limits.requests),
            logins: pool("logins", limits.requests.div_ceil(REQUESTS_PER_LOGIN)),
            requests: pool("requests", limits.requests),
            streams: pool("streams", limits.streams),
            request_bytes: pool("request-bytes", MAX_REQUEST_BYTES),
            downloads: pool("downloads", MAX_DOWNLOADS),
            namespace_restores: pool("namespace-restores", MAX_NAMESPACE_RESTORES),
        }
    }

    /// Admits a connection from `peer`. Waiting for another one to end would let one client lock out all others.
    pub(crate) fn admit_connection(&self, peer: IpAddr, eviction: &Eviction) -> Connection {
        let holder = Holder::source(peer);
        Connection {
            share: self.connections.displace(&holder, 1, eviction),
            holder: Mutex::new(holder),
            eviction: eviction.clone(),
        }
    }

    /// Admits a response. Its client can keep it open by not reading, so the loss of its share closes `connection`.
    pub(crate) fn admit_response(&self, connection: &Connection) -> Share {
        let holder = connection.holder.lock().clone();
        self.open_responses.displace(&holder, 1, &connection.eviction)
    }

    /// Admits a request from `source`, until its caller is known. One with a large head counts as several.
    pub(crate) fn admit_anonymous(&self, source: IpAddr, headers: &HeaderMap, eviction: &Eviction) -> Share {
        let sizes = headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let bytes = sizes.sum::<usize>() + headers.len() * HEADER_OVERHEAD;
        let amount = 1 + bytes / HEAD_BYTES_PER_REQUEST;
        self.anonymous_requests
            .displace(&Holder::source(source), amount as u64, eviction)
    }
}

/// The connection that a request arrived on. The listener adds it to every request.
pub(crate) struct Connection {
    share: Share,
    holder: Mutex<Holder>,
    eviction: Eviction,
}

impl Connection {
    /// Charges the connection to `holder`, unless it has a caller already. That is first the client that a trusted
    /// proxy has named, and then the caller of the first authenticated request.
    pub(crate) fn charge_to(&self, holder: &Holder) {
        let mut current = self.holder.lock();
        if current.is_anonymous() {
            self.share.reassign(holder);
            current.clone_from(holder);
        }
    }
}
