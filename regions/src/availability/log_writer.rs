//! Extends the stored incident log of a registry. Its end shows readers that the records are still being kept.

use std::sync::Arc;

use hanse_api::kinds::INCIDENT_LOGS;
use hanse_api::tenants::availability::{IncidentLog, LOG_INTERVAL};
use hanse_base::supervisor::error_chain;
use hanse_controller::{ObjectRef, SharedCache, StepCtx, StepError};
use hanse_state::objects::{Conflict as _, ObjectError, Op};

use super::observer::{Observer, log_name, regional_log_name};
use crate::cache::ManagementCache;

/// Writes the log until the future is dropped. It is not a `Reconciler`, whose every step would be logged.
pub(super) async fn run(ctx: StepCtx, cache: Arc<SharedCache<ManagementCache>>, observer: Observer) {
    loop {
        // The interval includes the commit, so a failed one is repeated soon after the quorum returns.
        let interval = ctx.clock.sleep(LOG_INTERVAL);
        if let Err(error) = write(&ctx, &cache, &observer).await
            && !error.is_conflict()
        {
            tracing::warn!(error = error_chain(&error), "cannot write the incident log; will retry");
        }
        interval.await;
    }
}

async fn write(ctx: &StepCtx, cache: &SharedCache<ManagementCache>, observer: &Observer) -> Result<(), StepError> {
    if !cache.is_live() {
        return Ok(());
    }

    let ops = cache.read(|cache| plan(cache, observer))?;
    if !ops.is_empty() {
        ctx.commit(ops).await?;
    }
    Ok(())
}

fn plan(cache: &ManagementCache, observer: &Observer) -> Result<Vec<Op>, ObjectError> {
    let Some(name) = log_name(cache) else {
        return Ok(Vec::new());
    };
    let mut ops = Vec::from_iter(delete_unused(cache, &name));

    // Without records, no reader needs the log.
    if cache.availability.objects().next().is_some() {
        let log = IncidentLog::new(&INCIDENT_LOGS, "", name.as_str(), observer.current_log(cache, &name));
        let revision = cache.incident_logs.get_by_name(&name).map(|stored| stored.revision);
        ops.push(Op::put(
            ObjectRef::cluster_scoped(name).key(INCIDENT_LOGS),
            &log,
            revision,
        )?);
    }
    Ok(ops)
}

/// Returns the deletion of a log whose registry is void, once no record names it.
fn delete_unused(cache: &ManagementCache, own: &str) -> Option<Op> {
    let is_written = |name: &str| {
        let mut registries = cache.registries.objects();
        name == own || registries.any(|it| regional_log_name(it.spec.group, it.spec.generation) == name)
    };
    let is_named = |name: &str| {
        let mut records = cache.availability.objects();
        records.any(|record| record.spec.situation().log == name)
    };

    let mut logs = cache.incident_logs.iter();
    let (key, unused) = logs.find(|(key, _)| !is_written(&key.name) && !is_named(&key.name))?;
    Some(Op::Delete {
        key: key.key(INCIDENT_LOGS),
        expected: unused.revision,
    })
}
