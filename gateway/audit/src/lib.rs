//! The gateway's side of the audit log: records who did what, and from where.
//!
//! - `context` holds the audit state of one request. Its `event` builds `audit.k8s.io/v1` events that contain no
//!   secrets. Its `writer` adds the event of a change to the transaction that makes the change, so handlers cannot
//!   forget to audit a write. Its `changes` names the action and the changed fields.
//! - `recorder` records requests that change nothing: denials, failed logins, sessions and sensitive reads.
//! - `proxied` records writes and sessions inside clusters, in batches and within a budget for each caller.
//! - `event_class` says which of those a flood must not hide.
//! - `aggregator` combines repeated denials.
//! - `retention` removes the oldest events by count and age.
//! - `budget` limits the rate at which one identity causes events.
//! - `policy` holds the rules that raise or lower the default level of detail.
//! - `sinks` export the log to files, syslog and webhooks.
//! - `settings` is the configuration.
//!
//! The store chains the events (`hanse_api::audit`). See docs/design/records.md#the-audit-log for the design.

pub mod aggregator;
pub mod budget;
pub mod context;
pub mod event_class;
pub mod policy;
pub mod proxied;
pub mod recorder;
pub mod retention;
pub mod settings;
pub mod sinks;
#[cfg(test)]
mod testing;
