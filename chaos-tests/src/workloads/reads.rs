//! Reads from the main tenant cluster. Unlike those of a register, they wait for no write, so an outage hits them.

use super::context::Context;
use super::endpoint::{Call, Endpoint};
use crate::history::{Action, READS};
use std::sync::Arc;
use std::time::Duration;

/// Pause between two reads through one gateway.
const INTERVAL: Duration = Duration::from_millis(400);

/// Keeps reading one object through `endpoint`.
pub(super) async fn run(context: Arc<Context>, endpoint: Endpoint) {
    while context.pause(INTERVAL).await {
        let call = Call::get("/api/v1/namespaces/default");
        endpoint.record(READS, Action::Other, call).await;
    }
}
