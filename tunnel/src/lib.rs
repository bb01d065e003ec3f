//! The tunnel between servers and agents: HTTP exchanges in both directions, over QUIC streams with mutual TLS.
//!
//! Agents dial out. A server reaches an agent through [`AgentHub`], implemented by [`hub::Hub`]. An agent reaches any
//! server through [`Uplink`], implemented by [`dialer::Dialer`]. Only `quic.rs` uses the QUIC library. Everything else
//! is written against pairs of byte streams and is tested without a network.

pub mod api;
pub mod assertion;
pub mod code;
pub mod dialer;
pub mod enrol;
pub mod error;
mod exchange;
pub mod frame;
pub mod hub;
pub mod identity;
#[cfg(test)]
mod memory;
mod quic;
pub mod settings;
pub mod stream;
pub mod testing;
pub mod wire;

pub use api::{
    AgentEvents, AgentHub, Body, EnrolledAgent, EnrolledServer, ServerEvents, SessionInfo, TunnelIo, UpgradeOutcome,
    Uplink, empty_body, full_body, refuse, retain_headers, take_refusal,
};
pub use dialer::{ConnectionInfo, Dialer, DialerConfig, ServerAddress, Servers};
pub use enrol::{EnrolmentToken, JoiningServer, enrol, join};
pub use error::{Delivery, TunnelError};
pub use exchange::splice::{LINGER, splice};
pub use exchange::writer::ready_frame;
pub use hub::{AgentKeys, Hub, HubConfig, TunnelDeps};
pub use identity::{Credentials, Identity};
pub use settings::{Congestion, Settings};
pub use wire::{RequestHead, StoreHead, Target};

#[cfg(test)]
mod tests;
