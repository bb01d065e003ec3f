//! Wakes a tenant cluster for a request.
//!
//! On each server, one request at a time tries it, and the others use its result. Across servers, the write is
//! conditional on the revision at which the tenant cluster was asleep, so exactly one succeeds.

use super::SleepTracker;
use super::tenant::TrackedTenant;
use hanse_api::name::project_of_namespace;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::home;
use hanse_api::tenants::request::TenantRequest;
use hanse_api::tenants::sleep::{self, ActivityInfo, Client, WakeCause};
use hanse_state::objects::{AuditAuthor, ObjectError, ObjectKey, Op, Stored, StoredObject, retry_on_conflict};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A request that may wake a tenant cluster.
pub(crate) struct WakeRequest {
    pub(crate) cause: WakeCause,
    pub(crate) user: String,
    pub(crate) user_agent: String,
    /// Digest of the client.
    pub(crate) client: String,
    pub(crate) activity: ActivityInfo,
}

/// Adds one prepared event to a commit.
struct WakeAuthor(String);

impl AuditAuthor for WakeAuthor {
    fn events(&self, _ops: &[Op], _replaced: &[(&ObjectKey, StoredObject)]) -> Vec<String> {
        vec![self.0.clone()]
    }
}

impl SleepTracker {
    /// Returns the reason for the metric and the message, if the client with this digest may not wake `tenant` now.
    pub(crate) fn wake_denial(&self, tenant: &TrackedTenant, client: &String) -> Option<(&'static str, String)> {
        let state = tenant.state();
        let now = self.clock.wall();
        if state.sleep.is_locked(now) {
            return Some(("fixed-duration", state.message.clone()));
        }

        let end = tenant.ignored_until(client, now)?;
        let project = project_of_namespace(&tenant.key.namespace).unwrap_or_default();
        let message = format!(
            "this client had a watch open when it was put to sleep, and cannot wake it until {end}; use `{} wake \
             {} --project {project}`",
            tenant.kind().command(),
            tenant.key.name
        );
        Some(("watcher", message))
    }

    /// Wakes `tenant`, unless it is awake or the request may not wake it. The caller checks the resulting state.
    pub(crate) async fn wake(&self, tenant: &TrackedTenant, request: &WakeRequest) -> ApiResult<()> {
        let arrived = self.clock.mono();
        let mut last_failure = tenant.wake_lock.lock().await;
        if let Some((_, status)) = last_failure.as_ref().filter(|(time, _)| *time > arrived) {
            return Err(status.clone());
        }

        let message = "the tenant cluster kept changing while it was being woken; try again";
        let is_first = AtomicBool::new(true);
        let attempt = || self.try_wake(tenant, request, is_first.swap(false, Ordering::Relaxed));
        let failure = match retry_on_conflict(attempt).await {
            Ok(()) => return Ok(()),
            Err(ObjectError::PreconditionFailed { .. }) => {
                Box::new(Status::new(Reason::ServiceUnavailable, message).retry_after(1))
            }
            Err(error) => error.into(),
        };
        *last_failure = Some((self.clock.mono(), failure.clone()));
        Err(failure)
    }

    async fn try_wake(&self, tenant: &TrackedTenant, request: &WakeRequest, is_first: bool) -> Result<(), ObjectError> {
        if !tenant.state().is_asleep() {
            return Ok(());
        }

        let group = tenant.state().group;
        let objects = self.delegations.registry(group);
        // The commit compares the revision, so the first attempt needs no linearizable read.
        let stored = match objects.get_local(&tenant.key).await? {
            Some(local) if is_first && local.revision >= tenant.state().revision => Some(local),
            _ => objects.get(&tenant.key).await?,
        };
        let Some(stored) = stored else {
            return Ok(());
        };
        self.update(tenant, group, stored.revision, &stored.value).await;

        // If the entry is newer than the object that was read, the commit fails.
        let may_wake = tenant.state().is_asleep() && self.wake_denial(tenant, &request.client).is_none();
        let vci = Stored::<VirtualClusterInstance>::decode(&tenant.key.kind, stored).ok();
        let Some(mut vci) = vci.filter(|vci| may_wake && vci.status.is_asleep()) else {
            return Ok(());
        };

        let client = Client {
            user: &request.user,
            user_agent: &request.user_agent,
        };
        let now = self.clock.wall();
        let wake = client.wake(request.cause, now);
        home::submit(&mut vci, group, TenantRequest::Wake(wake));
        let info = Some(Box::new(request.activity.clone()));
        home::submit(&mut vci, group, TenantRequest::Activity { time: now, info });

        let op = vci.update()?;
        let value = serde_json::json!(vci.object).to_string();
        let event = sleep::audit_event(&vci, &request.user, &self.rng.uuid(), now);
        let objects = objects.with_author(Arc::new(WakeAuthor(event)));
        let revision = hanse_quota::commit(&objects, self.clock.as_ref(), vec![op]).await?;
        self.update(tenant, group, revision, value.as_bytes()).await;
        self.metrics.wakes.inc();
        Ok(())
    }
}
