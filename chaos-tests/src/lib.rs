//! Fault injection harness. It injects faults into installations of real processes, records the history of
//! acknowledged operations, and checks it. The tests are in `tests/it`, and the fixtures are in `hanse-e2e`.
//!
//! - [`lab`]: an installation in network namespaces, with faults of processes, networks, clocks and disks.
//! - [`load`]: clients that write continuously and record each acknowledgement with its time.
//! - [`writers`]: the write workloads, and reading back their results.
//! - [`small_disk`]: a small file system that one command can fill.
//! - [`soak`]: soak test of kube-apiserver under load while store members are killed.
//! - [`joining_server`]: servers that join and leave an installation.
//! - [`partition`]: partitions the link between two servers.
//! - [`linearizability`]: linearizability checker for store histories.
//! - [`workloads`], [`history`] and [`checkers`]: the clients of a chaos run, what they observed, and its checks.
//! - [`scenario`], [`schedule`], [`runner`] and [`report`]: the faults of a chaos run, their execution, and the result.
//! - [`disasters`]: the procedures of the runbook, in random order.
//! - [`summary`]: what a run hands to `cargo xtask --record`.
//! - [`watcher`]: a client that lists and watches a collection, as controllers do.
//! - [`informer`]: the same with client-go's informer.

pub mod checkers;
pub mod disasters;
pub mod history;
pub mod informer;
pub mod joining_server;
pub mod lab;
pub mod linearizability;
pub mod load;
pub mod partition;
pub mod report;
pub mod runner;
pub mod scenario;
pub mod schedule;
pub mod small_disk;
pub mod soak;
pub mod summary;
pub mod watcher;
pub mod workloads;
pub mod writers;

pub use informer::Informer;
pub use load::WriteLoad;
pub use watcher::Watcher;
