//! Authorizes proxied requests, and re-authorizes long-running requests whenever permissions may have changed, so that
//! revoking a key also ends the watches and exec sessions that were opened with it.

use super::impersonation::defer_to_tenant;
use super::roles::RoleCache;
use super::{Authorizer, cluster_access};
use crate::authn::{Identity, activity};
use futures::future::{BoxFuture, FutureExt};
use hanse_api::access::{Principal, Role, Target};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::authorization::EndReason;

/// Owned version of [`Target`].
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "the variants and fields are those of `Target`")]
pub enum OwnedTarget {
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
    Space {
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
            Self::Space { project, name } => Target::Space { project, name },
            Self::Cluster { name } => Target::Cluster { name },
            Self::Path(path) => Target::Path(path),
        }
    }
}

/// The authorization under which a long-running request runs.
#[derive(Clone)]
pub struct Grant {
    identity: Identity,
    /// Effective principal: the caller or the impersonated user.
    principal: Principal,
    verbs: Vec<String>,
    target: OwnedTarget,
    /// True if the response is filtered to the objects that the caller may get. Such a request continues only while the
    /// caller's groups and roles are unchanged and the caller still lacks access to the whole collection.
    filtered: bool,
    /// Groups that were forwarded to the cluster's API server. The request ends if the caller loses any of them.
    forwarded_groups: Vec<String>,
}

impl Grant {
    /// Describes a request to the gateway itself that `principal` was authorized to make.
    pub fn new(identity: Identity, principal: Principal, verb: &str, target: OwnedTarget) -> Self {
        Self {
            identity,
            principal,
            verbs: vec![verb.to_owned()],
            target,
            filtered: false,
            forwarded_groups: Vec::new(),
        }
    }

    /// Returns the authenticated caller.
    pub const fn identity(&self) -> &Identity {
        &self.identity
    }

    /// Returns the caller or the impersonated user.
    pub(super) const fn principal(&self) -> &Principal {
        &self.principal
    }

    /// Sets whether the response is filtered to the objects that the caller may get.
    #[must_use]
    pub fn filtered(self, filtered: bool) -> Self {
        Self { filtered, ..self }
    }
}

/// The result of authorizing a proxied request.
pub struct ProxyAuthorization {
    /// The identity to present to the cluster's API server.
    pub upstream_identity: Principal,
    /// An identity that the caller asks to impersonate. It may replace `upstream_identity` only if the tenant
    /// cluster allows `upstream_identity` to impersonate it.
    pub needs_review: Option<Principal>,
    /// The authorization, for [`Authorizer::revoked`].
    pub grant: Grant,
}

impl Authorizer {
    /// Authorizes a proxied request: applies the caller's impersonation, checks `verbs` on `target`, and maps the
    /// result to an identity inside the cluster.
    ///
    /// # Errors
    ///
    /// Returns 403 if the impersonation or a verb is denied, or an error from the store.
    pub async fn authorize_proxied(
        &self,
        mut identity: Identity,
        verbs: &[&str],
        target: OwnedTarget,
    ) -> ApiResult<ProxyAuthorization> {
        let borrowed = target.as_target();
        let (principal, needs_review) = match self.effective_principal(&identity, Some(&borrowed)).await {
            Ok(principal) => (principal, None),
            Err(denial) => {
                let requested = defer_to_tenant(&identity, Some(&borrowed), denial)?;
                // The request runs for as long as the caller keeps their own access.
                identity.impersonation = None;
                (identity.principal.clone(), Some(requested))
            }
        };

        let caller = &identity.principal;
        let upstream_identity = cluster_access::admit(self, caller, &principal, verbs, &borrowed).await?;

        let grant = Grant {
            identity,
            principal,
            verbs: verbs.iter().map(|&verb| verb.to_owned()).collect(),
            target,
            filtered: false,
            forwarded_groups: upstream_identity.groups.clone(),
        };
        Ok(ProxyAuthorization {
            upstream_identity,
            needs_review,
            grant,
        })
    }

    /// Authenticates a caller again, and returns the principal that their request to the gateway itself runs as now.
    ///
    /// Call it after receiving a request body, which a client can hold back until it has lost its access.
    ///
    /// # Errors
    ///
    /// Returns 401 if the credential is no longer valid, 403 if its impersonation is no longer allowed, 503 if the
    /// replica is too old, or an error from the store.
    pub async fn current_principal(&self, identity: &Identity) -> ApiResult<Principal> {
        self.authenticator.check_freshness(identity.is_regional).await?;
        let mut current = self.authenticator.revalidate(identity).await?;
        current.impersonation.clone_from(&identity.impersonation);
        self.effective_principal(&current, None).await
    }

    /// Checks that the `grant` of a proxied request is still valid.
    ///
    /// # Errors
    ///
    /// Returns 403 if not.
    pub async fn require_unrevoked(&self, grant: &Grant) -> ApiResult<()> {
        if self.reauthorize(&mut grant.clone(), &[]).await.is_none() {
            return Ok(());
        }
        let message = "the caller has lost access while the request was in progress";
        Err(Box::new(Status::new(Reason::Forbidden, message)))
    }

    /// Completes when `grant` is no longer valid, or when the replica has become too old to tell.
    pub async fn revoked(&self, mut grant: Grant) -> EndReason {
        let mut changes = self.permission_changes();
        let roles = self.filter_roles(&grant).await;

        loop {
            let expiry: BoxFuture<'static, ()> = match grant.identity.expires {
                Some(end) => self.clock.sleep(end.since(self.clock.wall())),
                None => futures::future::pending().boxed(),
            };
            let activity_tick: BoxFuture<'static, ()> = if grant.identity.has_idle_timeout {
                self.clock.sleep(activity::FLUSH_INTERVAL)
            } else {
                futures::future::pending().boxed()
            };
            let tenant = match &grant.target {
                OwnedTarget::Tenant { project, name } => Some((project.as_str(), name.as_str())),
                _ => None,
            };

            tokio::select! {
                () = changes.changed() => {}
                () = expiry => {}
                // The request keeps its own key in use, but not a parent key, which may expire.
                () = activity_tick => self.authenticator.record_activity(&grant.identity),
                () = self.authenticator.expired_for(tenant) => return EndReason::Terminated,
            }

            if let Some(reason) = self.reauthorize(&mut grant, &roles).await {
                return reason;
            }
        }
    }

    /// Returns the management roles that a filtered response depends on. Empty for other requests.
    async fn filter_roles(&self, grant: &Grant) -> Vec<Role> {
        if grant.filtered {
            RoleCache::new(self, &grant.principal).management().await
        } else {
            Vec::new()
        }
    }

    /// Authorizes the request again. Returns the reason if it must end.
    async fn reauthorize(&self, grant: &mut Grant, roles: &[Role]) -> Option<EndReason> {
        let mut current = match self.authenticator.revalidate(&grant.identity).await {
            Ok(current) => current,
            Err(error) if error.reason == Reason::Unauthorized => return Some(EndReason::Terminated),
            // A store error does not revoke anything.
            Err(_) => return None,
        };

        // A rotation gives the secret an expiry, and may give the key another parent.
        grant.identity.expires = current.expires;
        grant.identity.has_idle_timeout = current.has_idle_timeout;
        current.impersonation.clone_from(&grant.identity.impersonation);

        let target = grant.target.as_target();
        let principal = match self.effective_principal(&current, Some(&target)).await {
            Ok(principal) => principal,
            Err(error) if error.reason == Reason::Forbidden => return Some(EndReason::Terminated),
            Err(_) => return None,
        };

        let verbs: Vec<&str> = grant.verbs.iter().map(String::as_str).collect();
        let admitted = cluster_access::admit(self, &current.principal, &principal, &verbs, &target).await;
        if !grant.filtered {
            let is_revoked = match admitted {
                Ok(upstream_identity) => grant
                    .forwarded_groups
                    .iter()
                    .any(|group| !upstream_identity.groups.contains(group)),
                Err(error) => error.reason == Reason::Forbidden,
            };
            return is_revoked.then_some(EndReason::PermissionsChanged);
        }

        // A filtered watch also ends if the caller may now see everything, because objects would be missing from it.
        let is_unchanged = principal == grant.principal && self.filter_roles(grant).await == roles;
        if admitted.is_ok() || !is_unchanged {
            return Some(EndReason::PermissionsChanged);
        }
        None
    }
}
