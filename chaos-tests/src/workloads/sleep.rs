//! A tenant cluster that is put to sleep and then woken by a write, again and again.

use super::context::{Context, POLL_INTERVAL, PROJECT, SLEEPER};
use super::endpoint::{Call, collection};
use super::writes;
use crate::history::{Action, Outcome};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use http::Method;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

/// Time for which it stays asleep. It is long, because starting a control plane takes seconds of CPU time.
const SLEEP_TIME: Duration = Duration::from_secs(40);
const WORKLOAD: &str = "sleep";

/// Repeats each step until it succeeds. The writes must survive every sleep, and every change of host during one.
pub(super) async fn run(context: Arc<Context>) {
    let path = format!("{}/{SLEEPER}", collection(&VIRTUAL_CLUSTER_INSTANCES, PROJECT));
    let force_sleep = json!({ "metadata": { "annotations": { "sleepmode.loft.sh/force": "true" } } });
    let mut has_written = false;
    let mut pause = POLL_INTERVAL;
    while context.pause(pause).await {
        pause = POLL_INTERVAL;
        if !has_written {
            let (_, outcome) = writes::create(&context, context.pick(&context.sleeper), WORKLOAD).await;
            has_written = matches!(outcome, Outcome::Ok { .. });
            continue;
        }
        let call = Call::with_body(Method::PATCH, &path, force_sleep.clone());
        if let Outcome::Ok { .. } = context
            .pick(&context.management)
            .record(WORKLOAD, Action::Other, call)
            .await
        {
            has_written = false;
            pause = SLEEP_TIME;
        }
    }
}
