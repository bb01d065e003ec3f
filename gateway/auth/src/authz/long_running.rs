//! Re-authorizes long-running requests whenever permissions may have changed, so that revoking a key also ends the
//! watches and exec sessions that were opened with it.

use crate::authn::{Identity, activity, impersonate};
use crate::authz::RoleCache;
use crate::{Inner, insider};
use futures::future::{BoxFuture, FutureExt};
use hanse_api::access::{Principal, Role, Target};
use hanse_api::status::{Reason, Status};
use hanse_runtime::metrics::GaugeGuard;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// Owned version of `Target`.
#[derive(Clone, Debug)]
pub(crate) enum OwnedTarget {
    Resource {
        group: String,
        resource: String,
        /// Empty for the object itself.
        subresource: String,
        namespace: String,
        name: String,
    },
    Tenant {
        project: String,
        name: String,
    },
    Cluster {
        name: String,
    },
    Path(&'static str),
}

impl OwnedTarget {
    pub(crate) fn as_target(&self) -> Target<'_> {
        match self {
            Self::Resource {
                group,
                resource,
                subresource,
                namespace,
                name,
            } => Target::Resource {
                group,
                resource,
                subresource: Some(subresource.as_str()).filter(|t| !t.is_empty()),
                namespace: Some(namespace.as_str()).filter(|t| !t.is_empty()),
                name: Some(name.as_str()).filter(|t| !t.is_empty()),
            },
            Self::Tenant { project, name } => Target::Tenant { project, name },
            Self::Cluster { name } => Target::Cluster { name },
            Self::Path(path) => Target::Path(path),
        }
    }
}

/// Reason why a long-running request must end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndReason {
    /// The caller's credentials are no longer valid, or the server is draining.
    Terminated,
    /// The caller is still authenticated, but has different permissions. A watch that continued would miss events.
    PermissionsChanged,
}

/// The authorization under which a long-running request runs.
#[derive(Clone)]
pub(crate) struct Grant {
    pub(crate) identity: Identity,
    /// Effective principal: the caller or the impersonated user.
    pub(crate) principal: Principal,
    pub(crate) verbs: Vec<String>,
    pub(crate) target: OwnedTarget,
    /// True if the response is filtered to the objects that the caller may get. Such a request continues only while the
    /// caller's groups and roles are unchanged and the caller still lacks access to the whole collection.
    pub(crate) filtered: bool,
    /// Groups that were forwarded to the cluster's API server. The request ends if the caller loses any of them.
    pub(crate) forwarded_groups: Vec<String>,
}

/// Permit for one long-running request. Released on drop.
pub(crate) struct StreamPermit {
    _permit: OwnedSemaphorePermit,
    _gauge_guard: GaugeGuard,
}

impl Grant {
    /// Completes when the authorization is no longer valid.
    pub(crate) async fn revoked(self, inner: Arc<Inner>) -> EndReason {
        let mut changes = inner.changes.clone();
        let roles = self.roles(&inner).await;
        loop {
            let clock = &inner.deps.clock;
            let expiry: BoxFuture<'static, ()> = match self.identity.expires {
                Some(end) => clock.sleep(end.since(clock.wall())),
                None => futures::future::pending().boxed(),
            };
            let activity_tick: BoxFuture<'static, ()> = match self.identity.has_idle_timeout {
                true => clock.sleep(activity::FLUSH_INTERVAL),
                false => futures::future::pending().boxed(),
            };
            tokio::select! {
                () = changes.changed() => {}
                () = expiry => {}
                () = activity_tick => {
                    inner.authenticator.record_activity(&self.identity);
                    continue;
                }
            }
            if let Some(reason) = self.reauthorize(&inner, &roles).await {
                return reason;
            }
        }
    }

    /// Returns the management roles that a filtered response depends on. Empty for other requests.
    async fn roles(&self, inner: &Inner) -> Vec<Role> {
        if self.filtered {
            RoleCache::new(&inner.backend, &self.principal).management().await
        } else {
            Vec::new()
        }
    }

    /// Authorizes the request again. Returns the reason if it must end.
    async fn reauthorize(&self, inner: &Inner, roles: &[Role]) -> Option<EndReason> {
        let current = match inner.authenticator.revalidate(&self.identity).await {
            Ok(current) => current,
            // A store error does not revoke anything.
            Err(error) => return (error.reason == Reason::Unauthorized).then_some(EndReason::Terminated),
        };
        let (impersonation, target) = (self.identity.impersonation.as_ref(), self.target.as_target());
        let runs_as = impersonate::effective_principal(
            (&inner.authenticator, &inner.backend),
            &current.principal,
            impersonation,
            Some(&target),
        );
        let principal = match runs_as.await {
            Ok(principal) => principal,
            Err(error) => return (error.reason == Reason::Forbidden).then_some(EndReason::Terminated),
        };
        let verbs: Vec<&str> = self.verbs.iter().map(String::as_str).collect();
        let admitted = insider::admit(&inner.backend, (&current.principal, &principal), &verbs, &target).await;
        if !self.filtered {
            let is_revoked = match admitted {
                Ok(upstream_identity) => self
                    .forwarded_groups
                    .iter()
                    .any(|group| !upstream_identity.groups.contains(group)),
                Err(error) => error.reason == Reason::Forbidden,
            };
            return is_revoked.then_some(EndReason::PermissionsChanged);
        }
        let unchanged = principal == self.principal && self.roles(inner).await == roles;
        (admitted.is_ok() || !unchanged).then_some(EndReason::PermissionsChanged)
    }
}

impl Inner {
    /// Acquires a permit for a long-running request, or fails with 429.
    pub(crate) fn acquire_stream_permit(&self) -> Result<StreamPermit, Box<Status>> {
        let permit = Arc::clone(&self.streams)
            .try_acquire_owned()
            .map_err(|_| self.too_many_requests())?;
        Ok(StreamPermit {
            _permit: permit,
            _gauge_guard: GaugeGuard::new(&self.metrics.streams),
        })
    }

    /// Returns a 429 error. The request had no effect.
    pub(crate) fn too_many_requests(&self) -> Box<Status> {
        self.metrics.rejected.inc();
        Box::new(
            Status::new(
                Reason::TooManyRequests,
                "this server is handling too many requests; try again later",
            )
            .retry_after(1),
        )
    }
}
