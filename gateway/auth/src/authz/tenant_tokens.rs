//! Decides whether a tenant cluster's own service account tokens may reach it.
//!
//! A token works while everyone who may have obtained it through the gateway can still use the tenant cluster. Pods
//! get tokens without the gateway, so all tokens also need the owner to belong to the project.

use super::Authorizer;
use super::roles::{load_object_access, owner_belongs_to_project};
use crate::authn::service_account::TenantToken;
use hanse_api::access::grantors::{Tokens, UNKNOWN};
use hanse_api::access::{ObjectAccess, Target};
use hanse_api::name::{check_subdomain, project_namespace};
use hanse_api::nodes::NodeClaim;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::{NodeKind, VirtualClusterInstance};
use hanse_apiserver::authorization::EndReason;

/// The reason why credentials are suspended for [`UNKNOWN`].
const RECORDS_LOST: &str = "the record of who holds credentials was lost when its region was written off or restored";

impl Authorizer {
    /// Checks that a token of the tenant cluster `name` in `project` may reach it.
    ///
    /// # Errors
    ///
    /// Returns 403 if the owner does not belong to the project, a grantor of `token` has lost access, or the machine
    /// of its pod is suspended or released.
    pub async fn authorize_tenant_token(&self, project: &str, name: &str, token: &TenantToken) -> ApiResult<()> {
        if let Some(claim) = self.machine_of(project, name, token).await? {
            Box::pin(self.authorize_machine(&claim)).await?;
        }

        let token = &token.grant;
        let cache_key = format!("{project}/{name} {token:?}").into_bytes();
        let version = self.rbac.version();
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

    /// Returns true if connections with credentials that the gateway cannot see may reach a tenant cluster: its
    /// host name is not [suspended](Self::host_name_suspension), and the replica is recent enough to tell.
    pub async fn allows_passthrough(&self, project: &str, name: &str) -> bool {
        if self.authenticator.is_expired_for(Some((project, name))).await {
            return false;
        }

        let cache_key = format!("{project}/{name}").into_bytes();
        let version = self.rbac.version();
        if let Some(is_allowed) = self.passthrough.get(&cache_key, version) {
            return is_allowed;
        }

        let Some(object) = Box::pin(load_object_access(self, &Target::Tenant { project, name })).await else {
            return false;
        };
        let is_allowed = Box::pin(self.host_name_suspension(project, name, &object))
            .await
            .is_none();

        self.passthrough.put(cache_key, version, is_allowed);
        is_allowed
    }

    /// Returns the reason why the host name of a tenant cluster is closed, if it is.
    ///
    /// Kubernetes cannot revoke a certificate, and the gateway cannot tell clients apart there. The name therefore
    /// closes for everyone when one holder of a credential loses access.
    pub async fn host_name_suspension(&self, project: &str, name: &str, object: &ObjectAccess) -> Option<String> {
        let closed = format!("the host name of tenant cluster {name} is closed");
        if !owner_belongs_to_project(self, object, project).await {
            return Some(format!(
                "{closed}, because its owner does not belong to project {project}; a project administrator can take \
                 it over with `hanse owner take`"
            ));
        }

        let target = Target::Tenant { project, name };
        for grantor in object.grantors.of_credentials() {
            if !self.grantor_may(grantor, "use", &target).await {
                let holder = grantor.name();
                let cause = match holder {
                    UNKNOWN => RECORDS_LOST.to_owned(),
                    _ => format!("{holder} has lost access and may have certificates or tokens that work there"),
                };
                return Some(format!(
                    "{closed}, because {cause}; use a clone, which has new keys, or exclude their addresses with \
                     controlPlane.hostName.allowedSources and then run \
                     `hanse owner take-grants {name} -p {project} --from {holder} --credentials`"
                ));
            }
        }
        None
    }

    /// Returns the claim of the machine that may have requested `token` for one of its pods.
    ///
    /// # Errors
    ///
    /// Returns 403 if its node is not shared and has no claim, or an error from the store.
    pub async fn machine_of(&self, project: &str, name: &str, token: &TenantToken) -> ApiResult<Option<NodeClaim>> {
        let Some(node) = token.node.as_ref().filter(|node| check_subdomain(node).is_ok()) else {
            return Ok(None);
        };

        let namespace = project_namespace(project);
        let registry = self.authenticator.delegations().registry_of(project, name).await;
        let claims = registry.api::<NodeClaim>().within(&namespace).local();
        let claim = Box::pin(claims.get_opt(node)).await?.map(|claim| claim.object);
        if let Some(claim) = claim.filter(|claim| claim.spec.v_cluster_ref == name) {
            return Ok(Some(claim));
        }

        // Pods outlast the claim of their machine, so releasing a suspended one would revive its tokens.
        let tenants = self.objects.api::<VirtualClusterInstance>().within(&namespace).local();
        if Box::pin(tenants.get(name)).await?.status.nodes == Some(NodeKind::Shared) {
            return Ok(None);
        }
        let message = format!(
            "this token is bound to node {node:?}, which is released or simulated; get an unbound one with \
             `kubectl create token`"
        );
        Err(Box::new(Status::new(Reason::Forbidden, message)))
    }

    /// Completes when a token of a tenant cluster may no longer reach it, or when the replica has become too old to
    /// tell.
    pub async fn tenant_token_revoked(&self, project: &str, name: &str, token: &TenantToken) -> EndReason {
        let mut changes = self.permission_changes();
        while self.authorize_tenant_token(project, name, token).await.is_ok() {
            tokio::select! {
                () = changes.changed() => {}
                () = self.authenticator.expired_for(Some((project, name))) => return EndReason::Terminated,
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

        let target = Target::Tenant { project, name };
        for grantor in object.grantors.of_tokens(token) {
            if !self.grantor_may(&grantor, "use", &target).await {
                let holder = grantor.name();
                let cause = match holder {
                    UNKNOWN => RECORDS_LOST.to_owned(),
                    _ => format!("{holder:?} may have a copy and has lost access to tenant cluster {name:?}"),
                };
                return Err(format!(
                    "this token is suspended, because {cause}; get a new one with `kubectl create token`, or recreate \
                     the service accounts and run \
                     `hanse owner take-grants {name} -p {project} --from {holder} --tokens`"
                ));
            }
        }
        Ok(())
    }
}
