//! The tunnel between servers and agents: HTTP exchanges in both directions, over QUIC streams with mutual TLS.
//!
//! Agents dial out. A server reaches an agent through [`AgentHub`], implemented by [`hub::Hub`]. An agent reaches any
//! server through [`Uplink`], implemented by [`dialer::Dialer`]. Only `quic` uses the QUIC library. Everything else
//! is written against pairs of byte streams and is tested without a network.
//!
//! - [`interface`]: the traits that servers and agents call and implement.
//! - [`hub`], [`dialer`]: the server's end and the agent's end.
//! - [`mod@enrol`], [`identity`], [`assertion`]: obtaining certificates, verifying peers, and signed caller identities.
//! - [`ca_bundle`]: the trusted CAs, which change when the CA is rotated.
//! - [`relay`]: TCP connections between nodes and agents, through a server.
//! - [`routing`]: the choice between a tenant cluster's host and its standby.
//! - `client_hello`: the server name of a TLS connection that may be relayed.
//! - `exchange`, [`wire`], [`frame`]: one HTTP exchange, its protobuf messages and their framing.
//! - [`stream`], `quic`, [`settings`]: the byte stream abstraction, its QUIC implementation and transport settings.
//! - `packet_stream`, [`address`]: QUIC over TCP where UDP is blocked, and addresses.
//! - `backlog`: keeps streams that are not being read from blocking their connection or filling the memory.
//! - `silence`: the time for which a peer has not been heard.
//! - [`error`], [`error_code`]: errors, and the codes that report them to the peer.
//! - [`testing`]: test doubles for other crates.

pub mod address;
pub mod assertion;
mod backlog;
pub mod ca_bundle;
mod client_hello;
pub mod dialer;
pub mod enrol;
pub mod error;
pub mod error_code;
mod exchange;
pub mod frame;
pub mod hub;
pub mod identity;
pub mod interface;
#[cfg(test)]
mod memory_stream;
mod packet_stream;
mod quic;
pub mod relay;
pub mod routing;
pub mod settings;
mod silence;
pub mod stream;
pub mod testing;
pub mod wire;

pub use client_hello::ClientHello;
pub use dialer::{ConnectionInfo, Dialer, DialerConfig, ServerAddress, Servers};
pub use enrol::{EnrolmentToken, JoiningServer, enrol, enrol_node, join};
pub use error::{Delivery, DialError, TunnelError};
pub use exchange::splice::{LINGER, splice};
pub use exchange::writer::ready_frame;
pub use hub::{AgentKeys, BlockedAgents, Hub, HubConfig, NodeEvents, PeerRelay, TunnelDeps};
pub use identity::{Credentials, Identity};
pub use interface::{
    AgentAuthority, AgentEvents, AgentHub, Body, EnrolledAgent, EnrolledNode, EnrolledServer, NodeEnrolments,
    NodeGrant, NodeRejection, ServerEvents, SessionInfo, TcpHandshake, Transport, TunnelIo, UpgradeOutcome, Uplink,
    Upstream, empty_body, full_body, refuse, retain_headers, take_refusal,
};
pub use packet_stream::TCP_ALPN;
pub use settings::{Congestion, Settings};
pub use wire::{DialHead, RequestHead, StoreHead, Target};

#[cfg(test)]
mod tests;
