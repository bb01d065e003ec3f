//! Fault injection and benchmark harness. It runs complete installations of real processes, records the history of
//! acknowledged operations, and injects faults. The tests are in `tests/`, and each has its own installation.
//!
//! - [`installation`]: an installation with its own address block and home directory.
//! - [`processes`]: its processes by role and region, and detection of leftovers.
//! - [`load`]: clients that write continuously and record each acknowledgement with its time.
//! - [`writers`]: the write workloads, and reading back their results.
//! - [`small_disk`]: a small file system that one command can fill.
//! - [`store_cluster`]: standalone clusters of `hanse store` or etcd members.
//! - [`latency_proxy`]: adds latency to the link between two members.
//! - [`slow_disk`]: adds disk latency to one member.
//! - [`api_server`]: kube-apiserver on a store cluster.
//! - [`soak`]: soak test of kube-apiserver under load while store members are killed.
//! - [`joining_server`]: servers that join and leave an installation.
//! - [`partition`]: partitions the link between two servers.
//! - [`hanse_servers`]: an installation of `hanse server` processes without agents.
//! - [`bench`]: shared code for comparative benchmarks.
//! - [`api_bench`]: benchmark of the management API against kube-apiserver.
//! - [`linearizability`]: linearizability checker for store histories.
//! - [`watcher`]: a client that lists and watches a collection, as controllers do.
//! - [`informer`]: the same with client-go's informer.

pub mod api_bench;
pub mod api_server;
mod batching_channel;
pub mod bench;
mod command;
pub mod hanse_servers;
pub mod informer;
pub mod installation;
pub mod joining_server;
pub mod latency_proxy;
pub mod linearizability;
pub mod load;
pub mod partition;
pub mod processes;
pub mod slow_disk;
pub mod small_disk;
pub mod soak;
pub mod standstill;
pub mod store_cluster;
pub mod watcher;
pub mod writers;

pub use informer::Informer;
pub use installation::Installation;
pub use load::WriteLoad;
pub use processes::Process;
pub use watcher::Watcher;
