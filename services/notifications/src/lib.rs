//! Signed webhooks for lifecycle events, delivered at least once (docs/design/records.md#notifications).
//!
//! - `event`: the events, and which changes of an object cause them.
//! - `outbox`: stores one delivery per event and webhook, in the transaction that causes the event.
//! - `quota`: the controller that reports nearly used quotas.
//! - `cache`, `plan`, `dispatcher`: the controller that sends deliveries, retries them and writes the status.
//! - `sender`: signs and sends one request. `metrics`: the Prometheus metrics.

mod cache;
mod dispatcher;
mod event;
mod metrics;
mod outbox;
mod plan;
mod quota;
mod sender;
#[cfg(test)]
mod tests;

pub use dispatcher::Dispatcher;
pub use outbox::{RegionalOutbox, with_outbox};
pub use quota::QuotaAlerts;
pub use sender::Unseal;
