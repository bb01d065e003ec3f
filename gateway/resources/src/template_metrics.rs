//! Runs the template engine on blocking threads, because one template may keep a CPU busy up to the engine's limits.

use hanse_api::status::{Reason, Status};
use hanse_runtime::metrics::{IntCounterVec, Registry, counter_vec, register};
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Maximum number of templates that a server processes at once for requests. Further requests wait, and the gateway's
/// flow control bounds their number.
const MAX_CONCURRENT: usize = 4;
/// Maximum number of previews at once. Any user may request them, so they do not share the permits of admission.
const MAX_CONCURRENT_PREVIEWS: usize = 1;

/// Access to the template engine for requests. Cheap to clone.
#[derive(Clone)]
pub struct TemplateEngine {
    permits: Arc<Semaphore>,
    preview_permits: Arc<Semaphore>,
    admissions: IntCounterVec,
}

impl TemplateEngine {
    /// Creates the engine and registers its metric.
    pub fn new(registry: &Registry) -> Self {
        let admissions = counter_vec(
            "hanse_gateway_template_admissions_total",
            "Number of times that a template was resolved to admit a tenant cluster, by result.",
            &["result"],
        );
        Self {
            permits: Arc::new(Semaphore::new(MAX_CONCURRENT)),
            preview_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_PREVIEWS)),
            admissions: register(registry, admissions),
        }
    }

    /// Runs `work`, which calls the engine, on a blocking thread.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Box<Status>> {
        let failed = |error: &dyn std::fmt::Display| {
            tracing::error!(%error, "the template engine failed");
            Box::new(Status::new(
                Reason::InternalError,
                "the template could not be processed",
            ))
        };
        let permit = Arc::clone(&self.permits)
            .acquire_owned()
            .await
            .map_err(|e| failed(&e))?;
        let task = tokio::task::spawn_blocking(move || {
            // Hold the permit until the work is done, even if the caller has stopped waiting.
            let _permit = permit;
            work()
        });
        task.await.map_err(|e| failed(&e))
    }

    /// Runs `work` as [`Self::run`] does, but within the limit for previews.
    pub(crate) async fn run_preview<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Box<Status>> {
        let previews = Self {
            permits: Arc::clone(&self.preview_permits),
            ..self.clone()
        };
        previews.run(work).await
    }

    /// Counts the result of resolving a template for a tenant cluster.
    pub(crate) fn count_admission(&self, rejection: Option<&Status>) {
        let result = match rejection.map(|status| &status.reason) {
            None => "rendered",
            Some(Reason::Forbidden) => "forbidden",
            Some(Reason::Invalid) => "invalid",
            Some(_) => "error",
        };
        self.admissions.with_label_values(&[result]).inc();
    }
}
