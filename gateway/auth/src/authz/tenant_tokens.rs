//! Decides whether a tenant cluster's own service account tokens may reach it.
//!
//! A token works while everyone who may have obtained it through the gateway can still use the tenant cluster. Pods
//! get tokens without the gateway, so all tokens also need the owner to belong to the project.

use super::Authorizer;
use super::roles::{load_object_access, owner_belongs_to_project};
use hanse_api::access::grantors::{ANNOTATION_TAKE_OVER, Tokens};
use hanse_api::access::{ObjectAccess, Target};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::authorization::EndReason;

impl Authorizer {
    /// Checks that a token of the tenant cluster `name` in `project` may reach it.
    ///
    /// # Errors
    ///
    /// Returns 403 if the owner does not belong to the project, or a grantor of `token` has lost access.
    pub async fn authorize_tenant_token(&self, project: &str, name: &str, token: &Tokens) -> ApiResult<()> {
        let (cache_key, version) = (format!("{project}/{name} {token:?}").into_bytes(), self.rbac.version());
        let result = if let Some(result) = self.tenant_tokens.get(&cache_key, version) {
            result
        } else {
            let object = Box::pin(load_object_access(self, &Target::Tenant { project, name })).await;
            let object = object.ok_or_else(|| Status::new(Reason::Forbidden, "the tenant cluster cannot be read"))?;
            let result = Box::pin(self.check_token(project, name, &object, token)).await;
            self.tenant_tokens.put(cache_key, version, result.clone());
            result
        };
        result.map_err(|message| Box::new(Status::new(Reason::Forbidden, message)))
    }

    /// Completes when a token of a tenant cluster may no longer reach it, or when the replica has become too old to
    /// tell.
    pub async fn tenant_token_revoked(&self, project: &str, name: &str, token: &Tokens) -> EndReason {
        let mut changes = self.permission_changes();
        while self.authorize_tenant_token(project, name, token).await.is_ok() {
            tokio::select! {
                () = changes.changed() => {}
                () = self.authenticator.freshness().expired() => return EndReason::Terminated,
            }
        }
        EndReason::PermissionsChanged
    }

    async fn check_token(
        &self,
        project: &str,
        name: &str,
        object: &ObjectAccess,
        token: &Tokens,
    ) -> Result<(), String> {
        if !owner_belongs_to_project(self, object, project).await {
            return Err(format!(
                "the service account tokens of tenant cluster {name:?} are suspended, because its owner does not \
                 belong to project {project:?}; a project administrator can take it over with `hanse owner take`"
            ));
        }
        for grantor in object.grantors.of_tokens(token) {
            if !self
                .grantor_may(&grantor, "use", &Target::Tenant { project, name })
                .await
            {
                let holder = grantor.name();
                return Err(format!(
                    "this token is suspended, because {holder:?} may have a copy and has lost access to tenant \
                     cluster {name:?}; get a new one with `kubectl create token`, or recreate the service accounts \
                     and annotate the tenant cluster with {ANNOTATION_TAKE_OVER}={holder}/tokens"
                ));
            }
        }
        Ok(())
    }
}
