//! Fault injection harness. It runs complete installations of real processes, records the history of acknowledged
//! operations, and injects faults. The tests are in `tests/it`, and the benchmarks in `hanse-bench` use its fixtures.
//!
//! - [`installation`]: an installation with its own address block and home directory.
//! - [`lab`]: an installation in network namespaces, with faults of processes, networks, clocks and disks.
//! - [`processes`]: its processes by role and region, and detection of leftovers.
//! - [`guide`]: reads the commands of a guide.
//! - [`usage`]: their CPU time and memory.
//! - [`load`]: clients that write continuously and record each acknowledgement with its time.
//! - [`writers`]: the write workloads, and reading back their results.
//! - [`small_disk`]: a small file system that one command can fill.
//! - [`s3`]: a real S3 server.
//! - [`kube_cluster`]: a real Kubernetes cluster with one node.
//! - [`connected`]: the installation and the connected cluster that the tests of vClusters share.
//! - [`store_cluster`]: standalone clusters of `hanse store` or etcd members.
//! - [`latency_proxy`]: adds latency to the link between two members.
//! - [`api_server`]: kube-apiserver on a store cluster.
//! - [`soak`]: soak test of kube-apiserver under load while store members are killed.
//! - [`joining_server`]: servers that join and leave an installation.
//! - [`loopback_machines`]: servers and agents that are installed with `init` and `join`.
//! - [`partition`]: partitions the link between two servers.
//! - [`hanse_servers`]: an installation of `hanse server` processes without agents.
//! - [`linearizability`]: linearizability checker for store histories.
//! - [`workloads`], [`history`] and [`checkers`]: the clients of a chaos run, what they observed, and its checks.
//! - [`scenario`], [`schedule`], [`runner`] and [`report`]: the faults of a chaos run, their execution, and the result.
//! - [`watcher`]: a client that lists and watches a collection, as controllers do.
//! - [`informer`]: the same with client-go's informer.

pub mod api_server;
mod batching_channel;
pub mod checkers;
mod command;
pub mod connected;
pub mod guide;
pub mod hanse_servers;
pub mod history;
pub mod informer;
pub mod installation;
pub mod joining_server;
pub mod kube_cluster;
pub mod lab;
pub mod latency_proxy;
pub mod linearizability;
pub mod load;
pub mod loopback_machines;
pub mod partition;
pub mod processes;
pub mod report;
pub mod runner;
pub mod s3;
pub mod scenario;
pub mod schedule;
pub mod small_disk;
pub mod soak;
pub mod store_cluster;
pub mod usage;
pub mod watcher;
pub mod workloads;
pub mod writers;

pub use informer::Informer;
pub use installation::Installation;
pub use load::WriteLoad;
pub use processes::Process;
pub use watcher::Watcher;
