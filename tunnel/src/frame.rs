//! Frame codec. A frame is one byte of kind, four bytes of length (big endian), and the payload.
//!
//! The codec performs no I/O. [`Decoder::next`] returns complete messages, but yields the bytes of DATA frames as they
//! arrive, so that a body is forwarded without waiting for the end of its frame. Lengths are checked before any payload
//! is buffered.

use crate::error::TunnelError;
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// Size of a frame header, in bytes.
pub const HEADER_LEN: usize = 5;
/// Maximum size of a request or response head.
pub const HEAD_MAX: usize = 1 << 20;
/// Maximum size of the head of a store call. It has a few gRPC headers, and an agent may have thousands of calls open.
const STORE_HEAD_MAX: usize = 16 << 10;
/// Maximum payload of a DATA frame.
pub const DATA_MAX: usize = 64 << 10;
/// Maximum size of trailers.
pub const TRAILERS_MAX: usize = 64 << 10;
/// Maximum size of an intent. It fits a full host whose tenants all have the maximum size. Only servers may send one.
pub const INTENT_MAX: usize = 128 << 20;
/// Maximum size of a report or server list.
pub const STATE_MAX: usize = 16 << 20;
/// Maximum size of an enrolment request or a certificate.
pub const ENROL_MAX: usize = 64 << 10;
/// Maximum size of a session control message, such as a hello or a ping.
pub const SESSION_MESSAGE_MAX: usize = 4 << 10;

/// Type of a frame. The numbers are part of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// Head of a Kubernetes API request.
    RequestHead = 1,
    /// Head of a response.
    ResponseHead = 2,
    /// Head of a call to a tenant's store.
    StoreHead = 3,
    /// A chunk of a body.
    Data = 4,
    /// End of a body, possibly empty. A body without this frame is truncated.
    Trailers = 5,
    /// First message of an agent.
    Hello = 6,
    /// The server's response to the hello.
    Welcome = 7,
    /// Desired state for the agent.
    Intent = 8,
    /// Notice that the server is shutting down.
    Drain = 9,
    /// Observed state of the agent.
    Report = 10,
    /// Acknowledgement of a report.
    Ack = 11,
    /// Token and certificate signing request.
    EnrolRequest = 12,
    /// Certificate or rejection.
    EnrolResponse = 13,
    /// Liveness probe. It has no content: the transport's acknowledgement proves that the peer is alive.
    Ping = 14,
    /// List of the installation's servers.
    Members = 15,
    /// The agent's renewed certificate, in PEM.
    Certificate = 16,
    /// Request for a relayed connection.
    Dial = 17,
    /// Response to that request.
    Dialed = 18,
    /// Destination of a stream that one server relays through another.
    Route = 30,
    /// Generation of the CA bundle that an agent or node has stored.
    CaGeneration = 40,
    /// State of a replica of an agent.
    ReplicaState = 42,
    /// The server's response to the state of any replica of the same agent.
    ReplicaAck = 43,
    /// Desired state from a regional registry.
    RegionalIntent = 44,
    /// Observed state for a regional registry.
    RegionalReport = 45,
}

impl Kind {
    const ALL: [Self; 24] = [
        Self::RequestHead,
        Self::ResponseHead,
        Self::StoreHead,
        Self::Data,
        Self::Trailers,
        Self::Hello,
        Self::Welcome,
        Self::Intent,
        Self::Drain,
        Self::Report,
        Self::Ack,
        Self::EnrolRequest,
        Self::EnrolResponse,
        Self::Ping,
        Self::Members,
        Self::Certificate,
        Self::Dial,
        Self::Dialed,
        Self::Route,
        Self::CaGeneration,
        Self::ReplicaState,
        Self::ReplicaAck,
        Self::RegionalIntent,
        Self::RegionalReport,
    ];

    fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }

    /// Returns the maximum payload size.
    pub const fn limit(self) -> usize {
        match self {
            // The response to a joining server includes the shared settings.
            Self::RequestHead | Self::ResponseHead | Self::EnrolResponse => HEAD_MAX,
            Self::StoreHead => STORE_HEAD_MAX,
            Self::Data => DATA_MAX,
            Self::Trailers => TRAILERS_MAX,
            Self::Intent | Self::RegionalIntent => INTENT_MAX,
            Self::Report | Self::RegionalReport | Self::Members => STATE_MAX,
            Self::EnrolRequest | Self::Certificate => ENROL_MAX,
            Self::CaGeneration | Self::ReplicaState | Self::ReplicaAck => SESSION_MESSAGE_MAX,
            Self::Hello
            | Self::Welcome
            | Self::Drain
            | Self::Ack
            | Self::Ping
            | Self::Dial
            | Self::Dialed
            | Self::Route => SESSION_MESSAGE_MAX,
        }
    }

    /// Returns the name used in error messages.
    pub const fn name(self) -> &'static str {
        match self {
            Self::RequestHead => "request head",
            Self::ResponseHead => "response head",
            Self::StoreHead => "store call head",
            Self::Data => "body frame",
            Self::Trailers => "trailers",
            Self::Hello => "hello",
            Self::ReplicaState => "replica state",
            Self::Welcome => "welcome",
            Self::Intent | Self::RegionalIntent => "intent",
            Self::Drain => "drain message",
            Self::Report | Self::RegionalReport => "report",
            Self::Ack | Self::ReplicaAck => "acknowledgement",
            Self::EnrolRequest => "enrolment request",
            Self::EnrolResponse => "enrolment response",
            Self::Ping => "ping",
            Self::Members => "list of servers",
            Self::Certificate => "certificate",
            Self::CaGeneration => "CA generation",
            Self::Dial => "dial request",
            Self::Dialed => "dial response",
            Self::Route => "route",
        }
    }
}

/// The set of frames that are allowed on a stream. Any other frame is rejected before its payload is buffered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grammar {
    /// One HTTP exchange, or a request for a relayed connection.
    Exchange,
    /// The control stream of a session.
    Control,
    /// What an agent sends on its control stream.
    AgentHello,
    /// One report and its acknowledgement, or a request for a relayed connection.
    Report,
    /// One enrolment.
    Enrol,
    /// The start of a relayed connection.
    Dial,
    /// What a node sends on its control stream.
    NodeHello,
    /// A route and an exchange, from another server.
    Peer,
}

impl Grammar {
    /// Returns true if `kind` is allowed.
    pub const fn allows(self, kind: Kind) -> bool {
        match self {
            Self::Exchange => matches!(
                kind,
                Kind::RequestHead | Kind::ResponseHead | Kind::StoreHead | Kind::Data | Kind::Trailers | Kind::Dial
            ),
            Self::Control => matches!(
                kind,
                Kind::Hello
                    | Kind::Welcome
                    | Kind::Intent
                    | Kind::RegionalIntent
                    | Kind::Drain
                    | Kind::Ping
                    | Kind::Members
                    | Kind::Certificate
                    | Kind::CaGeneration
                    | Kind::ReplicaAck
            ),
            Self::Report => matches!(kind, Kind::Report | Kind::RegionalReport | Kind::Ack | Kind::Dial),
            Self::Dial => matches!(kind, Kind::Dial | Kind::Dialed),
            Self::Peer => matches!(kind, Kind::Route) || Self::Exchange.allows(kind),
            Self::AgentHello => matches!(kind, Kind::Hello | Kind::Ping | Kind::CaGeneration | Kind::ReplicaState),
            Self::NodeHello => matches!(kind, Kind::Hello | Kind::CaGeneration),
            Self::Enrol => matches!(kind, Kind::EnrolRequest | Kind::EnrolResponse),
        }
    }
}

/// A decoded item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Item {
    /// A complete message.
    Message(Kind, Bytes),
    /// A non-empty chunk of a body.
    Data(Bytes),
}

/// Incremental frame decoder.
#[derive(Debug)]
pub struct Decoder {
    grammar: Grammar,
    data_left: usize,
}

impl Decoder {
    /// Creates a decoder for the start of a stream.
    pub const fn new(grammar: Grammar) -> Self {
        Self { grammar, data_left: 0 }
    }

    /// Removes the next item from `buffer`. Returns `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Returns an error if the frame is of an unknown or disallowed kind, too large, or an empty DATA frame.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Item>, TunnelError> {
        if self.data_left > 0 {
            if buffer.is_empty() {
                return Ok(None);
            }
            let bytes = buffer.split_to(self.data_left.min(buffer.len())).freeze();
            self.data_left -= bytes.len();
            return Ok(Some(Item::Data(bytes)));
        }

        let Some((kind, len)) = self.header(buffer)? else {
            return Ok(None);
        };
        if kind == Kind::Data {
            buffer.advance(HEADER_LEN);
            self.data_left = len;
            return self.next(buffer);
        }

        if buffer.len() < HEADER_LEN + len {
            return Ok(None);
        }
        buffer.advance(HEADER_LEN);
        Ok(Some(Item::Message(kind, buffer.split_to(len).freeze())))
    }

    fn header(&self, buffer: &BytesMut) -> Result<Option<(Kind, usize)>, TunnelError> {
        let Some((&[kind, length @ ..], _)) = buffer.split_first_chunk::<HEADER_LEN>() else {
            return Ok(None);
        };

        let Some(known) = Kind::from_number(kind) else {
            return Err(TunnelError::malformed("frame", format!("unknown kind {kind}")));
        };
        if !self.grammar.allows(known) {
            return Err(TunnelError::malformed(
                "frame",
                format!("{} is not allowed on this stream", known.name()),
            ));
        }

        let len = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
        if len > known.limit() {
            return Err(TunnelError::TooLarge {
                what: known.name(),
                limit: known.limit(),
            });
        }
        if known == Kind::Data && len == 0 {
            return Err(TunnelError::malformed("frame", "an empty body frame"));
        }
        Ok(Some((known, len)))
    }

    /// Returns true if the stream may end here, given the unconsumed bytes in `buffer`.
    pub fn at_boundary(&self, buffer: &BytesMut) -> bool {
        self.data_left == 0 && buffer.is_empty()
    }
}

/// Appends a frame header to `out`.
///
/// # Errors
///
/// Returns an error if `len` exceeds the kind's limit.
pub fn put_header(kind: Kind, len: usize, out: &mut BytesMut) -> Result<(), TunnelError> {
    if len > kind.limit() {
        return Err(TunnelError::TooLarge {
            what: kind.name(),
            limit: kind.limit(),
        });
    }
    let len = u32::try_from(len).map_err(|_too_long| TunnelError::TooLarge {
        what: kind.name(),
        limit: kind.limit(),
    })?;
    out.put_u8(kind as u8);
    out.put_u32(len);
    Ok(())
}

/// Appends a complete frame to `out`.
///
/// # Errors
///
/// Returns an error if `payload` exceeds the kind's limit.
pub fn put(kind: Kind, payload: &[u8], out: &mut BytesMut) -> Result<(), TunnelError> {
    out.reserve(HEADER_LEN + payload.len());
    put_header(kind, payload.len(), out)?;
    out.put_slice(payload);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn drain(decoder: &mut Decoder, buffer: &mut BytesMut) -> Result<Vec<Item>, TunnelError> {
        let mut items = Vec::new();
        while let Some(item) = decoder.next(buffer)? {
            items.push(item);
        }
        Ok(items)
    }

    #[test]
    fn invalid_frames_are_rejected() {
        let cases: [(&[u8], Grammar, &str); 6] = [
            (&[99, 0, 0, 0, 0], Grammar::Exchange, "unknown kind 99"),
            (&[0, 0, 0, 0, 0], Grammar::Exchange, "unknown kind 0"),
            (&[4, 0, 1, 0, 1], Grammar::Exchange, "body frame is larger than 65536"),
            (
                &[1, 0, 16, 0, 1],
                Grammar::Exchange,
                "request head is larger than 1048576",
            ),
            (&[4, 0, 0, 0, 0], Grammar::Exchange, "an empty body frame"),
            (&[8, 0, 0, 0, 0], Grammar::Enrol, "intent is not allowed on this stream"),
        ];
        for (bytes, grammar, want) in cases {
            let error = Decoder::new(grammar)
                .next(&mut BytesMut::from(bytes))
                .unwrap_err()
                .to_string();
            assert!(error.contains(want), "{error}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic_the_decoder(bytes in proptest::collection::vec(any::<u8>(), 0..600), cut in 0usize..600) {
            for grammar in [Grammar::Exchange, Grammar::Control, Grammar::Report, Grammar::Enrol, Grammar::Dial, Grammar::NodeHello] {
                let mut decoder = Decoder::new(grammar);
                let (first, second) = bytes.split_at(cut.min(bytes.len()));
                let mut buffer = BytesMut::from(first);
                if drain(&mut decoder, &mut buffer).is_ok() {
                    buffer.extend_from_slice(second);
                    let _outcome = drain(&mut decoder, &mut buffer).is_ok();
                }
            }
        }

        #[test]
        fn frames_survive_any_splitting(
            payloads in proptest::collection::vec(proptest::collection::vec(any::<u8>(), 1..300), 1..8),
            step in 1usize..64,
        ) {
            let mut wire = BytesMut::new();
            for (i, payload) in payloads.iter().enumerate() {
                let kind = if i % 3 == 2 { Kind::ResponseHead } else { Kind::Data };
                put(kind, payload, &mut wire).unwrap();
            }
            put(Kind::Trailers, &[], &mut wire).unwrap();
            let mut decoder = Decoder::new(Grammar::Exchange);
            let mut buffer = BytesMut::new();
            let mut items = Vec::new();
            for chunk in wire.chunks(step) {
                buffer.extend_from_slice(chunk);
                items.extend(drain(&mut decoder, &mut buffer).unwrap());
            }
            prop_assert!(decoder.at_boundary(&buffer));
            prop_assert_eq!(items.last().unwrap(), &Item::Message(Kind::Trailers, Bytes::new()));
            let got: Vec<u8> = items.iter().flat_map(|item| match item {
                Item::Data(bytes) | Item::Message(_, bytes) => bytes.to_vec(),
            }).collect();
            prop_assert_eq!(got, payloads.concat());
        }
    }
}
