//! Readiness gate that keeps user requests from a tenant's API server until it can authorize them.
//!
//! A starting kube-apiserver listens before its default roles exist, and denies all requests until they do. `/readyz`
//! reports when they exist. The agent creates the binding for tenant admins, which takes effect only once the API
//! server has observed it, so the gate checks it with a SubjectAccessReview. Until then users get a 503 with
//! `Retry-After`, which clients retry, instead of a 403, which they treat as final.

use super::bootstrap::bind_admins;
use crate::leadership::Leadership;
use crate::proxy::api_proxy::ApiTarget;
use hanse_api::access::GROUP_TENANT_ADMINS;
use hanse_runtime::clock::{Clock, timeout};
use hanse_runtime::supervisor::error_chain;
use k8s_openapi::api::authorization::v1::{ResourceAttributes, SubjectAccessReview, SubjectAccessReviewSpec};
use kube::api::PostParams;
use kube::{Api, Client};
use std::sync::Arc;
use std::time::Duration;

/// Maximum time for the admin binding to take effect. If it takes longer, the tenant has modified the binding.
const BINDING_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between access reviews meanwhile. The API server observes its own writes within milliseconds.
const REVIEW_INTERVAL: Duration = Duration::from_millis(10);

/// Gate that blocks requests until the API server can authorize them. Each start of the API server gets a new gate.
#[derive(Debug)]
pub(super) struct ReadinessGate {
    target: Arc<ApiTarget>,
    /// True if the API server was already serving before this gate was created.
    previously_serving: bool,
    /// A follower waits for the binding that the leader creates.
    leadership: Leadership,
}

impl ReadinessGate {
    /// Creates a gate for `target`. If `previously_serving` is set, only an unfinished startup keeps the gate closed.
    pub(super) fn new(target: Arc<ApiTarget>, previously_serving: bool, leadership: Leadership) -> Self {
        Self {
            target,
            previously_serving,
            leadership,
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.target.has_passed_gate()
    }

    /// Opens the gate if the latest probe result allows it.
    pub(super) async fn on_probe(&self, client: &Client, serving: bool, started: bool, clock: &dyn Clock) {
        if !self.is_open()
            && (serving || self.previously_serving && started)
            && self.ensure_admin_access(client, clock).await
        {
            self.target.open();
        }
    }

    /// Ensures that the admin binding is in effect. Returns true if it is, or if waiting longer would not help.
    async fn ensure_admin_access(&self, client: &Client, clock: &dyn Clock) -> bool {
        let mut bound = false;
        let settle = async {
            if !admins_authorized(client).await? {
                if self.leadership.is_leader() {
                    bind_admins(client).await?;
                }
                bound = true;
                while !admins_authorized(client).await? {
                    clock.sleep(REVIEW_INTERVAL).await;
                }
            }
            Ok::<(), kube::Error>(())
        };
        let settled = timeout(clock, BINDING_TIMEOUT, settle).await;
        let (reason, stop_waiting) = match settled {
            Ok(Ok(())) => return true,
            // The tenant rejects the binding, perhaps through a webhook. Open anyway, so that other authorized users
            // can repair it.
            Ok(Err(error)) => (
                error_chain(&error),
                matches!(&error, kube::Error::Api(status) if status.code < 500),
            ),
            Err(elapsed) => (elapsed.to_string(), bound),
        };
        let tenant = self.target.tenant();
        tracing::warn!(tenant, error = reason, "the tenant admin binding is not in effect");
        stop_waiting || self.previously_serving
    }
}

/// Returns true if the API server grants full access to tenant admins. The API server evaluates this from its cache.
async fn admins_authorized(client: &Client) -> Result<bool, kube::Error> {
    let everything = ResourceAttributes {
        group: Some("*".into()),
        resource: Some("*".into()),
        verb: Some("*".into()),
        ..ResourceAttributes::default()
    };
    let review = SubjectAccessReview {
        spec: SubjectAccessReviewSpec {
            groups: Some(vec![GROUP_TENANT_ADMINS.into()]),
            resource_attributes: Some(everything),
            ..SubjectAccessReviewSpec::default()
        },
        ..SubjectAccessReview::default()
    };
    let reviews: Api<SubjectAccessReview> = Api::all(client.clone());
    let response = reviews.create(&PostParams::default(), &review).await?;
    Ok(response.status.is_some_and(|status| status.allowed))
}
