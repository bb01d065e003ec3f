//! Answers the calls in which an agent passes on HTTP requests to a vCluster or a space
//! (`hanse_api::tenants::http_traffic`).

use crate::gateway::Gateway;
use crate::sleep::{StreamKind, TrackedRequest, TrackedTenant, WakeRequest};
use hanse_api::status::ApiResult;
use hanse_api::tenants::InstanceKind;
use hanse_api::tenants::http_traffic::{Effect, HttpCall};
use hanse_api::tenants::sleep::{ActivityInfo, WakeCause};

/// User to whom the audit log attributes a wake. Hanse does not authenticate the visitors of a site.
const VISITOR: &str = "system:anonymous";

impl Gateway {
    /// Records HTTP requests to the instance with this `uid`, or wakes it. Returns true if it is awake afterwards. The
    /// caller has checked that the call comes from its host.
    ///
    /// # Errors
    ///
    /// Returns an error if the instance cannot be read or written.
    pub async fn http_requests(
        &self,
        kind: InstanceKind,
        project: &str,
        name: &str,
        uid: &str,
        call: &HttpCall,
    ) -> ApiResult<bool> {
        let tenant = self.state.sleep.tenant(kind, project, name).await?;
        let current = tenant.state();
        if current.uid != uid {
            return Ok(false);
        }

        match call.effect(&current.filter, current.is_asleep()) {
            Effect::Ignore => Ok(!current.is_asleep()),
            Effect::Wake { user_agent } => self.wake_for_visitor(&tenant, user_agent).await,
            Effect::Record => {
                let request = TrackedRequest {
                    tenant,
                    activity: Some(ActivityInfo::of_http()),
                    stream: StreamKind::Other,
                    is_probe: false,
                };
                request.note_activity(self.state.deps.clock.wall());
                Ok(true)
            }
        }
    }

    async fn wake_for_visitor(&self, tenant: &TrackedTenant, user_agent: &str) -> ApiResult<bool> {
        let sleep = &self.state.sleep;
        let request = WakeRequest {
            cause: WakeCause::Http,
            user: VISITOR.to_owned(),
            user_agent: user_agent.to_owned(),
            client: String::new(),
            activity: ActivityInfo::of_http(),
        };

        let reason = match sleep.wake_denial(tenant, &request.client) {
            Some((reason, _message)) => reason,
            None => match Box::pin(sleep.wake(tenant, &request)).await {
                Ok(()) => return Ok(!tenant.state().is_asleep()),
                Err(status) if status.code == 403 => "quota",
                Err(status) => return Err(status),
            },
        };
        sleep.metrics.rejected.with_label_values(&[reason]).inc();
        Ok(false)
    }
}
