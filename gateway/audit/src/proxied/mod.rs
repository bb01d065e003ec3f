//! Records the writes and sessions that the gateway proxies to tenant clusters and connected clusters.
//!
//! A cluster accepts writes much faster than the management group should record them. Events are therefore stored in
//! batches. An account is a user, or all service accounts of one project. The request's [`EventClass`] determines which
//! of the account's budgets pays for the event.

mod buffer;
pub mod created_name;

use crate::context::AuditContext;
use crate::event_class::{EventClass, classify};
use crate::policy::{AuditPolicy, AuditStage};
use crate::recorder::Recorder;
use buffer::{EventBuffer, FULL_RETRY_DELAY};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::request_info::RequestInfo;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_telemetry::metrics::{IntCounter, Registry, counter, register};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Interval between two batches. A server that crashes loses the events of this long.
const FLUSH_INTERVAL: Duration = Duration::from_millis(500);

/// Handle for recording proxied requests. Cheap to clone.
#[derive(Clone)]
pub struct ProxyRecorder(Arc<Shared>);

struct Shared {
    policy: AuditPolicy,
    clock: SharedClock,
    buffer: Mutex<EventBuffer>,
    summarized: IntCounter,
    throttled: IntCounter,
}

impl ProxyRecorder {
    /// Creates a recorder. Its events are stored by [`Self::run`].
    pub fn new(policy: AuditPolicy, clock: SharedClock, metrics: &Registry) -> Self {
        let counter = |name, help| register(metrics, counter(name, help));
        Self(Arc::new(Shared {
            buffer: Mutex::new(EventBuffer::new(policy.proxied_events_per_minute(), clock.mono())),
            policy,
            clock,
            summarized: counter(
                "hanse_audit_proxied_summarized_total",
                "Number of proxied requests that were only counted in a summary event.",
            ),
            throttled: counter(
                "hanse_audit_proxied_throttled_total",
                "Number of proxied requests and secret deliveries that had to wait for their audit budget.",
            ),
        }))
    }

    /// Creates a recorder with the same policy and metrics, and with a buffer and budgets of its own.
    #[must_use]
    pub fn with_new_buffer(&self) -> Self {
        let policy = self.0.policy.clone();
        let clock = self.0.clock.clone();
        Self(Arc::new(Shared {
            buffer: Mutex::new(EventBuffer::new(policy.proxied_events_per_minute(), clock.mono())),
            policy,
            clock,
            summarized: self.0.summarized.clone(),
            throttled: self.0.throttled.clone(),
        }))
    }

    /// Admits an authorized request of `account`. Returns its event, unless its response is not recorded.
    ///
    /// # Errors
    ///
    /// Returns 429 if the request is [`EventClass::Protected`] and cannot have its own event now.
    pub fn begin(
        &self,
        account: &str,
        context: &Arc<AuditContext>,
        info: &RequestInfo,
    ) -> ApiResult<Option<PendingEvent>> {
        let policy = &self.0.policy;
        let class = classify(info).filter(|_| context.may_record(policy, response_stage(info)));
        if class == Some(EventClass::Protected) {
            if self.0.buffer.lock().is_full() {
                self.0.throttled.inc();
                return Err(too_many_requests(FULL_RETRY_DELAY));
            }
            context.spend();
        }
        Ok(class.map(|class| self.pending(account, context, class, response_stage(info))))
    }

    /// Records that a cluster has rejected the credentials of a request that has no event otherwise.
    pub fn record_unauthorized(&self, account: &str, context: &Arc<AuditContext>) {
        let stage = AuditStage::ResponseComplete;
        if context.may_record(&self.0.policy, stage) {
            self.pending(account, context, EventClass::Ordinary, stage)
                .set_code(401);
        }
    }

    /// Takes one event from the budget of `account`, for a protected event that no identity pays for.
    ///
    /// # Errors
    ///
    /// Returns the time to wait if the budget is used up.
    pub fn reserve(&self, account: &str) -> Result<(), Duration> {
        let now = self.0.clock.mono();
        let reserved = self.0.buffer.lock().reserve(account, EventClass::Protected, now);
        reserved.inspect_err(|_| self.0.throttled.inc())
    }

    fn pending(
        &self,
        account: &str,
        context: &Arc<AuditContext>,
        class: EventClass,
        stage: AuditStage,
    ) -> PendingEvent {
        context.set_has_proxy_event();
        PendingEvent {
            shared: Arc::clone(&self.0),
            context: Arc::clone(context),
            account: account.to_owned(),
            class,
            stage,
            code: None,
            name: None,
        }
    }

    /// Stores events through `recorder` until `stop` is cancelled, then stores the rest.
    ///
    /// # Errors
    ///
    /// Logs failures and continues. The result is for the supervisor.
    pub async fn run(self, recorder: Recorder, stop: CancellationToken) -> Result<(), BoxError> {
        loop {
            let is_last = tokio::select! {
                () = stop.cancelled() => true,
                () = self.0.clock.sleep(FLUSH_INTERVAL) => false,
            };
            let events = self.0.buffer.lock().flush(self.0.clock.mono(), is_last);
            recorder.write(&events, &stop).await;
            if is_last {
                return Ok(());
            }
        }
    }
}

fn response_stage(info: &RequestInfo) -> AuditStage {
    if info.long_running() {
        AuditStage::ResponseStarted
    } else {
        AuditStage::ResponseComplete
    }
}

fn too_many_requests(wait: Duration) -> Box<Status> {
    let message = "too many events are waiting for the audit log to record this request; try again later";
    let seconds = u32::try_from(wait.as_secs()).unwrap_or(u32::MAX).saturating_add(1);
    Box::new(Status::new(Reason::TooManyRequests, message).retry_after(seconds))
}

/// The event of a request in flight. Dropping it records it, so a client cannot avoid it by disconnecting.
pub struct PendingEvent {
    shared: Arc<Shared>,
    context: Arc<AuditContext>,
    account: String,
    class: EventClass,
    stage: AuditStage,
    code: Option<u16>,
    name: Option<String>,
}

impl PendingEvent {
    /// Returns the class of the request.
    pub const fn class(&self) -> EventClass {
        self.class
    }

    /// Sets the status code of the response.
    pub const fn set_code(&mut self, code: u16) {
        self.code = Some(code);
    }

    /// Sets the name of the object, for a request whose URL has none.
    pub fn set_name(&mut self, name: Option<String>) {
        self.name = name;
    }
}

impl Drop for PendingEvent {
    fn drop(&mut self) {
        let Shared { clock, buffer, .. } = self.shared.as_ref();
        let event = self
            .context
            .proxy_event(self.stage, self.code, self.name.take(), clock.wall());
        if !buffer.lock().add(&self.account, self.class, event, clock.mono()) {
            self.shared.summarized.inc();
        }
    }
}
