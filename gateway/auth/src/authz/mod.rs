//! Authorization. The [`Authorizer`] gathers the inputs for [`hanse_api::access::decide`], which makes the decision.
//!
//! - `roles`: loads a principal's roles.
//! - `absent_users`: the rights of background work, and the grantors that grants depend on.
//! - `impersonation`: who may act as whom.
//! - `cluster_access`: access to tenant and connected clusters, and the identity that their API servers see.
//! - `long_running`: authorizes proxied requests, and re-authorizes any request for as long as it runs.
//! - `object_filter`: lists and watches that show only what the caller may get.
//! - `tenant_tokens`: whether the tokens and certificates that a tenant cluster has issued may reach it.
//! - `holders`: who could have obtained one, and the cut-off when they lose access.

mod absent_users;
mod cluster_access;
mod holders;
mod impersonation;
pub mod long_running;
mod object_filter;
pub mod roles;
mod tenant_tokens;

pub use impersonation::{check_certificate_subject, record_original_user};

use crate::authn::Authenticator;
use crate::permission_changes::PermissionChanges;
use crate::rbac_cache::{LookupCache, RbacCache};
use crate::subject_index::SubjectIndex;
use hanse_api::access::{Action, Decision, GROUP_ADMINS, Principal, Target, decide};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_base::clock::SharedClock;
use hanse_state::objects::Objects;
use hanse_telemetry::metrics::{IntCounter, Registry, counter, register};
use roles::roles_for;
use std::collections::BTreeSet;

/// Makes all access decisions of the gateway. It reads the local replica, so it works without a quorum.
pub struct Authorizer {
    objects: Objects,
    clock: SharedClock,
    rbac: RbacCache,
    subject_index: SubjectIndex,
    /// Revalidates credentials and resolves impersonated users.
    authenticator: Authenticator,
    changes: PermissionChanges,
    /// By project and name of the tenant cluster.
    validities: LookupCache<tenant_tokens::Validity>,
    cut_offs: IntCounter,
}

impl Authorizer {
    /// Creates an authorizer. `changes` wakes the long-running requests that it has authorized.
    pub fn new(
        backend: &Backend,
        authenticator: Authenticator,
        rbac: RbacCache,
        subject_index: SubjectIndex,
        changes: PermissionChanges,
        metrics: &Registry,
    ) -> Self {
        let cut_offs = counter(
            "hanse_gateway_credential_cut_offs_total",
            "Number of times that a loss of access has revoked the tokens and certificates of a tenant cluster.",
        );
        Self {
            objects: backend.objects.clone(),
            clock: backend.clock.clone(),
            rbac,
            subject_index,
            authenticator,
            changes,
            validities: LookupCache::default(),
            cut_offs: register(metrics, cut_offs),
        }
    }

    /// Returns the projects that name `principal` or one of its teams, or `None` if that is not known at the moment. It
    /// decides who is charged for a request, and grants nothing.
    pub fn projects_naming(&self, principal: &Principal) -> Option<BTreeSet<String>> {
        self.subject_index.projects_naming(principal)
    }

    /// Returns the cache of teams and roles.
    pub const fn rbac(&self) -> &RbacCache {
        &self.rbac
    }

    /// Returns a subscription to the changes that may affect permissions.
    pub fn permission_changes(&self) -> PermissionChanges {
        self.changes.clone()
    }

    /// Checks that `principal` is allowed every verb in `verbs` on `target`.
    ///
    /// # Errors
    ///
    /// Returns 403 if a verb is denied.
    pub async fn authorize(&self, principal: &Principal, verbs: &[&str], target: &Target<'_>) -> ApiResult<()> {
        for verb in verbs {
            let decision = self.decision(principal, &Action { verb }, target).await;
            if !decision.allowed {
                tracing::info!(user = principal.user, verb, ?target, reason = decision.reason, "denied");
                return Err(forbidden(principal, verb, target));
            }
        }
        Ok(())
    }

    /// Returns the identity that the proxy would present to `target` for `principal`.
    ///
    /// # Errors
    ///
    /// Returns 403 if `principal` may not use `target`.
    pub async fn identity_in(&self, principal: &Principal, target: &Target<'_>) -> ApiResult<Principal> {
        cluster_access::admit(self, principal, principal, &["use"], target).await
    }

    /// Returns the decision for one action, with its reason.
    pub async fn decision(&self, principal: &Principal, action: &Action<'_>, target: &Target<'_>) -> Decision {
        let roles = roles_for(self, principal, target).await;
        decide(principal, action, target, &roles)
    }
}

/// Returns true if `principal` is an administrator with an unrestricted scope.
pub fn is_admin(principal: &Principal) -> bool {
    principal.is_in(GROUP_ADMINS) && principal.scope.is_everything()
}

/// Returns the 403 error for a denied action, with Kubernetes' wording.
pub fn forbidden(principal: &Principal, verb: &str, target: &Target<'_>) -> Box<Status> {
    let user = &principal.user;
    let message = match target {
        Target::Resource {
            group,
            resource,
            subresource,
            namespace,
            name,
        } => {
            let resource = match subresource {
                Some(subresource) => format!("{resource}/{subresource}"),
                None => (*resource).to_owned(),
            };
            let scope = match namespace {
                Some(namespace) => format!("in the namespace {namespace:?}"),
                None => "at the cluster scope".to_owned(),
            };
            let prefix = match name {
                Some(name) => format!("{resource}.{group} {name:?} is forbidden: "),
                None => String::new(),
            };
            format!("{prefix}User {user:?} cannot {verb} resource {resource:?} in API group {group:?} {scope}")
        }
        Target::Path(path) => format!("User {user:?} cannot {verb} path {path:?}"),
        Target::Tenant { project, name } => {
            format!("User {user:?} cannot access tenant cluster {name:?} in project {project:?} (verb {verb:?})")
        }
        Target::Space { project, name } => {
            format!("User {user:?} cannot access space {name:?} in project {project:?} (verb {verb:?})")
        }
        Target::Cluster { name } => format!("User {user:?} cannot access connected cluster {name:?} (verb {verb:?})"),
    };
    Box::new(Status::new(Reason::Forbidden, message))
}
