//! Decides whether a tenant cluster's own service account tokens may reach it.
//!
//! The owner can create such tokens at will, and Hanse does not know who holds them. They therefore count as access
//! that the owner has shared with non-members, and work only while the owner belongs to the project.

use super::Authorizer;
use super::roles::{load_object_access, owner_belongs_to_project};
use hanse_api::access::Target;
use hanse_api::status::{Reason, Status};
use hanse_apiserver::authorization::EndReason;

impl Authorizer {
    /// Checks that the tokens of the tenant cluster `name` in `project` may reach it.
    ///
    /// # Errors
    ///
    /// Returns 403 if the tenant cluster's owner does not belong to the project.
    pub async fn authorize_tenant_token(&self, project: &str, name: &str) -> Result<(), Box<Status>> {
        if self.accepts_tenant_tokens(project, name).await {
            return Ok(());
        }
        let message = format!(
            "the service account tokens of tenant cluster {name:?} are suspended, because its owner does not belong \
             to project {project:?}; a project administrator must give it a new owner"
        );
        Err(Box::new(Status::new(Reason::Forbidden, message)))
    }

    /// Completes when the tokens of a tenant cluster may no longer reach it, or when the replica has become too old to
    /// tell.
    pub async fn tenant_token_revoked(&self, project: &str, name: &str) -> EndReason {
        let mut changes = self.permission_changes();
        while self.accepts_tenant_tokens(project, name).await {
            tokio::select! {
                () = changes.changed() => {}
                () = self.authenticator.freshness().expired() => return EndReason::Terminated,
            }
        }
        EndReason::PermissionsChanged
    }

    async fn accepts_tenant_tokens(&self, project: &str, name: &str) -> bool {
        let (cache_key, version) = (format!("{project}/{name}").into_bytes(), self.rbac.version());
        if let Some(accepts) = self.tenant_tokens.get(&cache_key, version) {
            return accepts;
        }
        let target = Target::Tenant { project, name };
        let Some(object) = Box::pin(load_object_access(self, &target)).await else {
            return false;
        };
        let accepts = Box::pin(owner_belongs_to_project(self, &object, project)).await;
        self.tenant_tokens.put(cache_key, version, accepts);
        accepts
    }
}
