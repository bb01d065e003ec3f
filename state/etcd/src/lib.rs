//! The etcd v3 API on top of any [`hanse_state::Store`], for unmodified kube-apiserver, etcdctl and client libraries.
//!
//! A request does not name its key space. The transport (the tunnel or an [`EtcdListener`]) inserts an
//! [`hanse_state::Access`] into the request's extensions, and requests without one are rejected.
//!
//! - `rpc`: the gRPC services.
//! - `listener`: sockets, TLS, client authorization, and the HTTP endpoints for health and metrics.
//! - `admin`: the interface for membership changes and leadership transfer.
//! - [`bbolt`]: a writer for etcd's database format, used to export snapshots.

mod admin;
pub mod bbolt;
mod listener;
mod rpc;

pub use admin::{ClusterAdmin, MemberChange, MemberChangeError, MemberErrorKind, MoveLeaderError};
pub use listener::{
    AccessPolicy, ClientAuthorizer, EtcdListener, ListenSocket, ListenerError, ListenerTls, serve_plain,
};
pub use rpc::{
    GrpcMetrics, ListenerSettings, MAX_RECV_MESSAGE_SIZE, MAX_SEND_MESSAGE_SIZE, Services, VERSION, services,
    services_with_clock, services_with_metrics,
};
