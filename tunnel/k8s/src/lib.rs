//! The Kubernetes client of agents and servers, for API servers whose responses a customer controls.
//!
//! - `limits`: creates every [`kube::Client`], with limits on the size of its responses.
//! - `client`, `object`: requests with limits on their time and pages, and the few fields that they decode.
//! - `watch`, `lines`: watches, and the lines of a streaming response.
//! - `tunnel`: how a server reaches the API servers behind its agents.

mod client;
mod limits;
mod lines;
mod object;
mod tunnel;
mod watch;

pub use client::{ApiClient, ApiError, Bounds, Confinement, optional};
pub use limits::{Limits, Relayed, connect};
pub use lines::{LineError, Lines};
pub use object::{
    Annotations, Labels, MAX_IDENTIFIER_CHARS, Metadata, Object, OwnerReference, Page, Resource, Selection,
};
pub use tunnel::{ClusterApi, NoClusters, Recipient, TunnelClusterApi};
pub use watch::{Change, Event, Watcher};
