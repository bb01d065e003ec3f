//! Fixtures that run Hanse and its peers as real processes. The end-to-end tests in `tests/it`, the chaos tests and the
//! benchmarks use them. Start with [`Installation`].

pub mod api_server;
mod batching_channel;
pub mod guide;
pub mod hanse_servers;
mod installation;
pub mod kube_cluster;
pub mod latency_proxy;
pub mod loopback_machines;
pub mod memory_leak;
mod output;
pub mod processes;
pub mod s3;
pub mod store_cluster;
pub mod usage;

pub use installation::{Args, Installation, MANAGEMENT, REGIONS, connected};
pub use output::{ensure_fails, wait_for_output, wait_for_text};
pub use processes::{Background, Process};
