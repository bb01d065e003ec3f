//! The state that all requests share.

use crate::deps::{GatewayDeps, SnapshotReader};
use crate::flow_control::{FlowController, FlowPermit};
use crate::gzip::Gzip;
use crate::limits::{Account, Limiter, QuotaHook, RequestHooks, Reservation, Shares};
use crate::metrics::GatewayMetrics;
use crate::sleep::SleepTracker;
use crate::top::LoadTracker;
use crate::web_ui::WebUi;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_audit::context::AuditContext;
use hanse_audit::context::writer::AuditWriter;
use hanse_audit::proxied::ProxyRecorder;
use hanse_audit::recorder::Recorder;
use hanse_auth::authn::cookie::BrowserRequest;
use hanse_auth::authn::service_account::ServiceAccountVerifier;
use hanse_auth::delegations::Delegations;
use hanse_auth::metrics::LoginMetrics;
use hanse_auth::rbac_cache::LookupCache;
use hanse_auth::throttle::LoginThrottle;
use hanse_base::clock::timeout;
use hanse_base::shutdown::{Phase, Shutdown};
use hanse_base::supervisor::TaskKind;
use hanse_resources::context::Context;
use hanse_shares::{Eviction, OverShare, Share};
use hanse_state::objects::CommitHook;
use hanse_telemetry::metrics::GaugeGuard;
use http::request::Parts;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::OwnedSemaphorePermit;

/// Finds the namespace and name of the tenant cluster with a UID.
type TenantNames = Box<dyn Fn(&str) -> Option<(String, String)> + Send + Sync>;

/// State shared by all requests.
pub(crate) struct GatewayState {
    pub(crate) deps: GatewayDeps,
    /// Dependencies of the management API, including the authenticator and the authorizer.
    pub(crate) context: Context,
    pub(crate) service_accounts: ServiceAccountVerifier,
    pub(crate) tenant_names: OnceLock<TenantNames>,
    /// It is weak because the reader needs the gateway, for the credentials of buckets.
    pub(crate) snapshot_reader: OnceLock<Weak<dyn SnapshotReader>>,
    /// Cache from a tenant cluster's project and name to its host cluster and its ID.
    pub(crate) hosts: LookupCache<(String, String)>,
    /// Sleep state and activity of the tenant clusters that are in use.
    pub(crate) sleep: Arc<SleepTracker>,
    /// The load on each tenant cluster during the last hour.
    pub(crate) load: Arc<LoadTracker>,
    /// The capacity that all customers share.
    pub(crate) shares: Shares,
    /// Limits per identity.
    pub(crate) limiter: Arc<Limiter>,
    /// Enforces the quotas of projects.
    pub(crate) project_quotas: Arc<hanse_quota::InstanceQuotas>,
    /// Flow control for the management API.
    pub(crate) management_flow: FlowController,
    /// Flow control for proxied requests, which spend most of their time waiting for the upstream server.
    pub(crate) proxy_flow: FlowController,
    pub(crate) gzip: Gzip,
    pub(crate) web_ui: WebUi,
    pub(crate) metrics: GatewayMetrics,
    pub(crate) login_metrics: LoginMetrics,
    pub(crate) recorder: Recorder,
    pub(crate) proxy_recorder: ProxyRecorder,
    /// The recorders of each regional registry. Their queues do not fill up without the management quorum.
    pub(crate) regional_recorders: Mutex<HashMap<u32, (Recorder, ProxyRecorder)>>,
    pub(crate) throttle: Mutex<LoginThrottle>,
    /// Limits the audit events for invalid session cookies and client certificates, which are not failed logins.
    pub(crate) cookie_throttle: Mutex<LoginThrottle>,
    pub(crate) shutdown: Shutdown,
}

/// Permit for a request whose caller is not known yet. It is shared only because request extensions must be `Clone`.
#[derive(Clone)]
pub(crate) struct AnonymousPermit {
    pub(crate) share: Arc<Share>,
    pub(crate) eviction: Eviction,
}

impl AnonymousPermit {
    /// Returns the permit, and keeps the signal for the request's next shares. Fails if the permit was lost, so that a
    /// request that gets this error has had no effect.
    pub(crate) fn release(self) -> Result<Eviction, OverShare> {
        drop(self.share);
        self.eviction.check()?;
        Ok(self.eviction)
    }
}

/// Permit for one short request of a known caller.
#[derive(Clone)]
pub(crate) struct InFlightPermit {
    _share: Arc<Share>,
}

/// Permit for the memory of one request body.
pub(crate) struct BodyPermit {
    _share: Share,
    _reservation: Option<Reservation>,
}

/// The permits that a request holds after flow control has admitted it.
pub(crate) struct Seat {
    _in_flight: InFlightPermit,
    _permit: FlowPermit,
    _resume_permit: Option<OwnedSemaphorePermit>,
}

impl Seat {
    /// Adds the permit with which a held request has resumed. A request that is held again thus gives up both.
    pub(crate) fn with_resume_permit(self, permit: Option<OwnedSemaphorePermit>) -> Self {
        Self {
            _resume_permit: permit,
            ..self
        }
    }
}

/// Permit for one long-running request. Released on drop.
pub(crate) struct StreamPermit {
    _share: Share,
    _reservation: Option<Reservation>,
    _gauge_guard: GaugeGuard,
}

impl GatewayState {
    /// Acquires a permit for a short request, or fails with 429.
    pub(crate) fn acquire_in_flight_permit(&self, account: &Account) -> ApiResult<InFlightPermit> {
        let share = self.shares.requests.acquire(&account.holder, 1, &account.eviction)?;
        Ok(InFlightPermit {
            _share: Arc::new(share),
        })
    }

    /// Acquires the memory for a body that is about to be buffered, or fails with 429. A body of unknown length counts
    /// as the largest.
    pub(crate) fn acquire_body_permit(
        &self,
        account: &Account,
        body: &impl http_body::Body,
    ) -> ApiResult<Option<BodyPermit>> {
        if body.is_end_stream() {
            return Ok(None);
        }
        let length = body.size_hint().upper().unwrap_or(u64::MAX);
        let bytes = length.min(self.deps.limits.body as u64);

        let reservation = self.limiter.reserve_body(account, bytes)?;
        let pool = &self.shares.request_bytes;
        Ok(Some(BodyPermit {
            _share: pool.acquire(&account.holder, bytes, &account.eviction)?,
            _reservation: reservation,
        }))
    }

    /// Acquires a seat for a request of `caller`. Fails with 429 if the caller has too many requests.
    pub(crate) async fn acquire_seat(
        &self,
        controller: &FlowController,
        caller: &str,
        cost: usize,
        in_flight: InFlightPermit,
    ) -> ApiResult<Seat> {
        let permit = controller.acquire(caller, cost).await;
        Ok(Seat {
            _in_flight: in_flight,
            _permit: permit.ok_or_else(|| self.too_many_requests())?,
            _resume_permit: None,
        })
    }

    /// Acquires a permit for a long-running request, or fails with 429. The request must end on its account's eviction.
    pub(crate) fn acquire_stream_permit(&self, account: &Account) -> ApiResult<StreamPermit> {
        let reservation = self.limiter.reserve_stream(account)?;
        Ok(StreamPermit {
            _share: self.shares.streams.acquire(&account.holder, 1, &account.eviction)?,
            _reservation: reservation,
            _gauge_guard: GaugeGuard::new(&self.metrics.streams),
        })
    }

    /// Returns the 429 error of flow control. The request had no effect.
    fn too_many_requests(&self) -> Box<Status> {
        self.metrics.rejected.inc();
        let message = "this caller has reached the limit on its requests in flight on this server; try again later";
        Box::new(Status::new(Reason::TooManyRequests, message).retry_after(1))
    }

    /// Runs `work` within the timeout of a short request.
    pub(crate) async fn with_timeout<T>(&self, work: impl Future<Output = ApiResult<T>>) -> ApiResult<T> {
        let limit = self.deps.limits.request;
        let result = timeout(self.deps.clock.as_ref(), limit, work).await;
        result.unwrap_or_else(|_| {
            let message = format!("the request did not complete within {} s; try again", limit.as_secs());
            Err(Box::new(Status::new(Reason::Timeout, message)))
        })
    }

    /// Returns a context whose writes are audited as part of this request, and are subject to `quota`.
    pub(crate) fn audited_context(&self, audit_context: Arc<AuditContext>, quota: Option<QuotaHook>) -> Context {
        self.context_with_hook(audit_context, self.quota_hooks(quota))
    }

    /// Returns the hook that enforces `quota` and the quotas of projects.
    pub(crate) fn quota_hooks(&self, quota: Option<QuotaHook>) -> Arc<dyn CommitHook> {
        Arc::new(RequestHooks {
            limits: quota,
            projects: Arc::clone(&self.project_quotas) as _,
        })
    }

    /// Returns a context whose writes are audited as part of this request, and are committed by `hook`.
    pub(crate) fn context_with_hook(&self, audit_context: Arc<AuditContext>, hook: Arc<dyn CommitHook>) -> Context {
        let writer = AuditWriter::new(
            audit_context,
            self.context.backend.clone(),
            self.deps.audit_policy.clone(),
        );
        let mut context = self.context.with_author(writer);
        context.backend.objects = context.backend.objects.with_hook(hook);
        context
    }

    pub(crate) fn delegations(&self) -> &Delegations {
        self.context.authenticator.delegations()
    }

    /// Returns the recorder of the audit log that stores the events of a request.
    pub(crate) fn recorder_for(&self, audit_context: &AuditContext) -> Recorder {
        let group = audit_context.group.get();
        group.map_or_else(|| self.recorder.clone(), |group| self.recorders_of(*group).0)
    }

    /// Like [`Self::recorder_for`], for proxied requests.
    pub(crate) fn proxy_recorder_for(&self, audit_context: &AuditContext) -> ProxyRecorder {
        let group = audit_context.group.get();
        group.map_or_else(|| self.proxy_recorder.clone(), |group| self.recorders_of(*group).1)
    }

    fn recorders_of(&self, group: u32) -> (Recorder, ProxyRecorder) {
        let start = || {
            let delegations = self.delegations().clone();
            let supervisor = &self.deps.supervisor;
            let (recorder, task) = self.recorder.for_log(move || delegations.registry(Some(group)));
            let proxied = self.proxy_recorder.with_new_buffer();
            let stop = self.shutdown.phase(Phase::Controllers);
            supervisor.spawn(TaskKind::Controller, "regional audit", task.run(stop.clone()));
            let task = proxied.clone().run(recorder.clone(), stop);
            supervisor.spawn(TaskKind::Controller, "regional proxy audit", task);
            (recorder, proxied)
        };
        self.regional_recorders
            .lock()
            .entry(group)
            .or_insert_with(start)
            .clone()
    }

    /// Records the start of an authorized request in the audit log, unless the audit policy omits it.
    pub(crate) async fn audit_request_start(&self, audit_context: &AuditContext) -> ApiResult<()> {
        match audit_context.request_received_event(&self.deps.audit_policy, self.deps.clock.wall()) {
            Some(event) => self.recorder_for(audit_context).record(event).await,
            None => Ok(()),
        }
    }

    /// Returns the parts of a request that tell whether it comes from the web UI.
    pub(crate) fn browser_request<'a>(&'a self, head: &'a Parts) -> BrowserRequest<'a> {
        BrowserRequest {
            headers: &head.headers,
            uri: &head.uri,
            external_url: self.deps.oidc.as_deref().map(|oidc| oidc.external_url()),
        }
    }

    /// Returns true if the server is shutting down, or is about to.
    pub(crate) fn is_draining(&self) -> bool {
        self.shutdown.is_announced()
    }

    /// Completes when long-running requests must end.
    pub(crate) async fn drain(&self) {
        self.shutdown.phase(Phase::Drain).cancelled().await;
    }
}
