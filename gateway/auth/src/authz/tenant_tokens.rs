//! Decides whether a token or a certificate that a tenant cluster has issued may reach it
//! (docs/design/access.md#credentials-that-a-tenant-cluster-issues).

use super::Authorizer;
use crate::authn::service_account::{REMEDY, TenantToken};
use hanse_api::Timestamp;
use hanse_api::name::{check_subdomain, project_namespace};
use hanse_api::nodes::NodeClaim;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::{NodeKind, VirtualClusterInstance, cut_off};
use hanse_apiserver::authorization::EndReason;
use std::time::Duration;

/// Time for which a rejected request tries to store the cut-off that is due. An open stream ends after it.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);

/// What decides on the credentials of one tenant cluster.
#[derive(Clone, Copy)]
pub(super) struct Validity {
    not_before: Option<Timestamp>,
    /// True if a holder has lost access, and the cut-off is not stored yet.
    is_due: bool,
    /// True if a cut-off waits for the tenant cluster's region.
    is_pending: bool,
    max_token_lifetime: Duration,
    has_shared_nodes: bool,
}

fn unauthorized(message: String) -> Box<Status> {
    Box::new(Status::new(Reason::Unauthorized, message))
}

impl Validity {
    /// Checks a credential of the tenant cluster `name` in `project` against the cut-off time.
    fn check(&self, project: &str, name: &str, issued: Option<Timestamp>) -> ApiResult<()> {
        if self.is_due || self.is_pending {
            return Err(unauthorized(format!(
                "all tokens and certificates of tenant cluster {name:?} are being revoked, and new ones work once its \
                 region has stored that; {REMEDY}"
            )));
        }

        let Some(not_before) = self.not_before.filter(|not_before| issued < Some(*not_before)) else {
            return Ok(());
        };
        Err(unauthorized(format!(
            "this credential is revoked, like all that tenant cluster {name:?} issued before {not_before} or without a \
             date (`hanse get {name} -p {project}` shows why); {REMEDY}"
        )))
    }
}

impl Authorizer {
    /// Checks that a token or a certificate of the tenant cluster `name` in `project` may reach it.
    ///
    /// # Errors
    ///
    /// Returns 401 if it precedes the cut-off time, 403 if its machine is suspended or released, or an error from the
    /// store.
    pub async fn authorize_tenant_token(&self, project: &str, name: &str, token: &TenantToken) -> ApiResult<()> {
        let mut validity = self.validity(project, name).await?;

        // The credential that is rejected here must stay so if the holder regains access in the next moment.
        if validity.is_due
            && self
                .store_losses(&project_namespace(project), name, STORE_TIMEOUT)
                .await
        {
            validity = self.validity(project, name).await?;
        }
        validity.check(project, name, token.issued)?;

        match token.node.as_ref().filter(|node| check_subdomain(node).is_ok()) {
            Some(node) => Box::pin(self.authorize_node(project, name, node, validity)).await,
            None => Ok(()),
        }
    }

    /// Checks that a service account token is not older than its tenant cluster allows.
    ///
    /// The API server's own limit is not enough. It exempts the tokens of pods, and a vCluster runs without one.
    ///
    /// # Errors
    ///
    /// Returns 401 if it is too old, or an error from the store.
    pub async fn check_token_age(&self, project: &str, name: &str, token: &TenantToken) -> ApiResult<()> {
        let limit = self.validity(project, name).await?.max_token_lifetime;
        if token
            .issued
            .is_none_or(|issued| self.clock.wall().since(issued) <= limit)
        {
            return Ok(());
        }

        Err(unauthorized(format!(
            "this token is older than the {} minutes for which tenant cluster {name:?} accepts tokens; {REMEDY}",
            limit.as_secs() / 60
        )))
    }

    /// Returns the cut-off time of a tenant cluster.
    ///
    /// # Errors
    ///
    /// Returns an error from the store.
    pub async fn cut_off_time(&self, project: &str, name: &str) -> ApiResult<Option<Timestamp>> {
        Ok(self.validity(project, name).await?.not_before)
    }

    /// Completes when a token or a certificate of a tenant cluster may no longer reach it, or when the replica has
    /// become too old to tell.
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

    async fn validity(&self, project: &str, name: &str) -> ApiResult<Validity> {
        let cache_key = format!("{project}/{name}").into_bytes();
        let version = self.rbac.version();
        if let Some(validity) = self.validities.get(&cache_key, version) {
            return Ok(validity);
        }

        let validity = Box::pin(self.read_validity(project, name)).await?;
        // The region's answer does not change the version.
        if !validity.is_pending {
            self.validities.put(cache_key, version, validity);
        }
        Ok(validity)
    }

    async fn read_validity(&self, project: &str, name: &str) -> ApiResult<Validity> {
        let namespace = project_namespace(project);
        let tenant = self.read_tenant(&namespace, name).await?;
        let due = self.due_change(&tenant).await?;
        let mut validity = Validity {
            not_before: tenant.status.issued_credentials.not_before,
            is_due: due.is_some_and(|change| change.cut_off.is_some()),
            is_pending: cut_off::is_pending(&tenant, None),
            max_token_lifetime: cut_off::max_token_lifetime(&TenantConfig::of(&tenant).control_plane),
            has_shared_nodes: tenant.status.nodes == Some(NodeKind::Shared),
        };

        // A partition can keep the region's answer from being copied up.
        if validity.is_pending {
            let registry = self.authenticator.delegations().registry_of(project, name).await;
            let tenants = registry.api::<VirtualClusterInstance>().within(&namespace).local();
            let own = tenants.get(name).await?;
            validity.is_pending = cut_off::is_pending(&tenant, Some(&own.object));
            validity.not_before = validity.not_before.max(own.status.issued_credentials.not_before);
        }
        Ok(validity)
    }

    /// Checks the machine that may have requested a credential for its kubelet or one of its pods.
    async fn authorize_node(&self, project: &str, name: &str, node: &str, validity: Validity) -> ApiResult<()> {
        let namespace = project_namespace(project);
        let registry = self.authenticator.delegations().registry_of(project, name).await;
        let claims = registry.api::<NodeClaim>().within(&namespace).local();
        let claim = claims.get_opt(node).await?;
        if let Some(claim) = claim.filter(|claim| claim.spec.v_cluster_ref == name) {
            return self.authorize_machine(&claim).await;
        }

        // Pods outlast the claim of their machine, so releasing a suspended one would revive its tokens.
        if validity.has_shared_nodes {
            return Ok(());
        }
        let message = format!(
            "this credential is bound to node {node:?}, which is released or simulated; get an unbound token with \
             `kubectl create token`"
        );
        Err(Box::new(Status::new(Reason::Forbidden, message)))
    }
}
