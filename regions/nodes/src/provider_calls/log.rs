//! The provisioning log of one call. Lines are buffered, and appended to the `NodeLog` of the claim or environment.

use std::collections::VecDeque;
use std::time::Duration;

use hanse_api::Timestamp;
use hanse_api::kinds::NODE_LOGS;
use hanse_api::nodes::NodeLog;
use hanse_api::nodes::log::MAX_LINE_CHARS;
use hanse_base::clock::{SharedClock, timeout};
use hanse_base::supervisor::error_chain;
use hanse_controller::{COMMIT_TIMEOUT, ObjectRef, StepCtx, StepError};
use hanse_providers::OperationLog;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::transaction::{self, Write};

/// Interval at which new lines are stored.
const FLUSH_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum number of lines that wait to be stored. The oldest are dropped first.
const MAX_PENDING_LINES: usize = 1000;

#[derive(Default)]
struct Pending {
    lines: VecDeque<(Timestamp, String)>,
    /// Number of lines that were dropped before they were stored.
    dropped: u64,
}

pub(crate) struct Log {
    clock: SharedClock,
    pending: Mutex<Pending>,
}

impl OperationLog for Log {
    fn line(&self, text: &str) {
        let line = (self.clock.wall(), text.chars().take(MAX_LINE_CHARS).collect());
        let mut pending = self.pending.lock();
        if pending.lines.len() == MAX_PENDING_LINES {
            pending.lines.pop_front();
            pending.dropped += 1;
        }
        pending.lines.push_back(line);
    }
}

impl Log {
    pub(crate) fn new(clock: SharedClock) -> Self {
        let pending = Mutex::default();
        Self { clock, pending }
    }

    /// Stores new lines periodically, and a last time when `ended` is cancelled. A failure does not affect the call.
    pub(crate) async fn store_until(&self, ctx: &StepCtx, key: &ObjectRef, ended: &CancellationToken) {
        let mut is_last = false;
        while !is_last {
            ended.run_until_cancelled(self.clock.sleep(FLUSH_INTERVAL)).await;
            is_last = ended.is_cancelled();
            let pending = std::mem::take(&mut *self.pending.lock());
            if pending.lines.is_empty() {
                continue;
            }
            if let Err(error) = append(ctx, key, &pending).await {
                tracing::warn!(log = %key, error = error_chain(&error), "cannot store lines of a provisioning log");
                self.pending.lock().dropped += pending.dropped + pending.lines.len() as u64;
            }
        }
    }
}

async fn append(ctx: &StepCtx, key: &ObjectRef, pending: &Pending) -> Result<(), StepError> {
    let logs = ctx.objects.api::<NodeLog>().within(&key.namespace);
    let stored = timeout(ctx.clock.as_ref(), COMMIT_TIMEOUT, logs.get_opt(&key.name)).await;
    let (mut log, expected) = match stored.map_err(|_| StepError::Timeout("reading a provisioning log"))?? {
        Some(stored) => (stored.object, Some(stored.revision)),
        None => (
            NodeLog::new(&NODE_LOGS, &key.namespace, &key.name, Default::default()),
            None,
        ),
    };

    log.spec.dropped += pending.dropped;
    for (time, text) in &pending.lines {
        log.spec.append(*time, text);
    }
    transaction::commit(ctx, &[Write::put(&log, expected)]).await?;
    Ok(())
}
