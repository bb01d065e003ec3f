//! Records who could have obtained a credential of a tenant cluster, and advances its cut-off time when one of them
//! loses access (docs/design/access.md#credentials-that-a-tenant-cluster-issues).

use super::Authorizer;
use super::cluster_access::is_cluster_admin;
use super::long_running::Grant;
use super::roles::{RoleCache, get_local};
use crate::permission_changes::{AffectedTenants, Tenants};
use futures::StreamExt as _;
use hanse_api::access::holders::{CredentialsChange, Holder, LostAccess, TenantAccess};
use hanse_api::access::{Action, Grantor, Owner, Principal, Project, ProjectSpec, Target, decide, tenant_roles};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::{project_namespace, project_of_namespace};
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_api::tenants::{VirtualClusterInstance, cut_off, virtual_cluster_instance};
use hanse_base::clock::timeout;
use hanse_state::objects::{Conflict, ObjectError, Stored, retry_on_conflict};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Number of tenant clusters whose holders are checked at a time.
const CONCURRENT_CHECKS: usize = 16;
/// Timeout for storing one cut-off.
const STORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Delay before a failed check is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The failure of one attempt to change a tenant cluster.
enum AttemptError {
    Store(ObjectError),
    Other(Box<Status>),
}

impl Conflict for AttemptError {
    fn is_conflict(&self) -> bool {
        matches!(self, Self::Store(error) if error.is_conflict())
    }
}

impl From<ObjectError> for AttemptError {
    fn from(error: ObjectError) -> Self {
        Self::Store(error)
    }
}

impl From<Box<Status>> for AttemptError {
    fn from(status: Box<Status>) -> Self {
        Self::Other(status)
    }
}

impl From<AttemptError> for Box<Status> {
    fn from(error: AttemptError) -> Self {
        match error {
            AttemptError::Store(error) => error.into(),
            AttemptError::Other(status) => status,
        }
    }
}

impl Authorizer {
    /// Returns those behind a proxied request whom the tenant cluster `name` does not list as holders yet: the caller,
    /// the creator of the key, and an impersonated user whose access the caller borrows.
    ///
    /// # Errors
    ///
    /// Returns 403 if the record could not show their loss of access, or an error from the store.
    pub async fn unrecorded_holders(&self, project: &str, name: &str, grant: &Grant) -> ApiResult<Vec<Holder>> {
        let tenant = self.read_tenant(&project_namespace(project), name).await?;
        if hanse_api::tenants::adoption::has_own_keys(&tenant) {
            return Ok(Vec::new());
        }

        // An administrator of the tenant cluster can impersonate any name, and must not learn whether it is a user's.
        let caller = &grant.identity().principal;
        let mut principals = vec![caller];
        if grant.principal() != caller && !is_cluster_admin(self, caller, &Target::Tenant { project, name }).await {
            principals.push(grant.principal());
        }

        let mut holders = self.holders(&tenant, &principals, grant.identity().creator()).await?;
        if holders.iter().all(|holder| holder.roles.is_none()) {
            let message = format!(
                "only the groups in this request's credentials give access to tenant cluster {name:?}, which is not \
                 enough to change it, read its Secrets or connect to its pods; log in again with `hanse login`"
            );
            return Err(Box::new(Status::new(Reason::Forbidden, message)));
        }

        holders.retain(|holder| !tenant.status.issued_credentials.has(holder));
        Ok(holders)
    }

    /// Records `caller` as a holder of the tenant cluster `name`, if that exists, for adding a machine or an app to it.
    ///
    /// # Errors
    ///
    /// Returns 403 if the record is full, or an error from the store.
    pub async fn record_contributor(&self, namespace: &str, name: &str, caller: &Principal) -> ApiResult<()> {
        let tenants = self.objects.api::<VirtualClusterInstance>().within(namespace);
        let Some(tenant) = tenants.get_opt(name).await?.map(Box::new) else {
            return Ok(());
        };

        let creator = caller.team_key_creator.as_deref();
        let holders = self.holders(&tenant, &[caller], creator).await?;
        let recorded = &tenant.status.issued_credentials;
        if holders.iter().all(|holder| recorded.has(holder)) {
            return Ok(());
        }

        let project = project_of_namespace(namespace).unwrap_or_default();
        self.record_holders(project, name, &holders).await
    }

    /// Adds `caller` to the holders in `new`, for writing its definition. `old` is the stored version.
    ///
    /// # Errors
    ///
    /// Returns 403 if the record is full, or an error from the store.
    pub async fn add_author(
        &self,
        old: Option<&VirtualClusterInstance>,
        new: &mut VirtualClusterInstance,
        caller: &Principal,
    ) -> ApiResult<()> {
        let creator = caller.team_key_creator.as_deref();
        let mut holders = self.holders(old.unwrap_or(new), &[caller], creator).await?;

        // The roles depend on the definition, whose template may not be rendered yet.
        for roles in holders.iter_mut().filter_map(|holder| holder.roles.as_mut()) {
            roles.clear();
        }
        cut_off::add_holders(new, None, &holders).map(drop)
    }

    /// Stores the cut-offs that the changes in `affected` cause, until `stop` is cancelled.
    ///
    /// Every server runs this, so that no loss of access goes unnoticed while a lease changes hands.
    pub async fn store_cut_offs(self: Arc<Self>, affected: Arc<AffectedTenants>, stop: CancellationToken) {
        let work = async {
            loop {
                let failed = self.check_all(affected.take().await).await;
                if !failed.is_empty() {
                    self.clock.sleep(RETRY_DELAY).await;
                }
                for tenants in failed {
                    affected.add(tenants);
                }
            }
        };
        stop.run_until_cancelled(Box::pin(work)).await;
    }

    /// Checks the holders of the tenant clusters in `affected`, and returns those that must be checked again.
    async fn check_all(&self, affected: BTreeSet<Tenants>) -> Vec<Tenants> {
        let mut failed = Vec::new();
        let mut names = BTreeSet::new();
        for tenants in affected {
            match self.names_of(&tenants).await {
                Ok(found) => names.extend(found),
                Err(error) => {
                    tracing::warn!(%error, "cannot list the tenant clusters whose holders may have lost access");
                    failed.push(tenants);
                }
            }
        }

        let checks = futures::stream::iter(names).map(|(namespace, name)| self.check_one(namespace, name));
        let mut results = checks.buffer_unordered(CONCURRENT_CHECKS);
        while let Some(result) = results.next().await {
            failed.extend(result.err());
        }
        failed
    }

    /// Returns the namespaces and names of `tenants`. It may omit those that have nothing to check.
    async fn names_of(&self, tenants: &Tenants) -> Result<Vec<(String, String)>, ObjectError> {
        let api = self.objects.api::<VirtualClusterInstance>().local();
        let api = match tenants {
            Tenants::All => api,
            Tenants::Within(namespace) => api.within(namespace),
            Tenants::One { namespace, name } => return Ok(vec![(namespace.clone(), name.clone())]),
        };

        let mut names = Vec::new();
        let scan = api.scan(|tenant| {
            if let Ok(tenant) = tenant {
                let credentials = &tenant.status.issued_credentials;
                if !credentials.holders.is_empty() || !credentials.former_holders.is_empty() {
                    names.push((tenant.key.namespace, tenant.key.name));
                }
            }
            Ok(())
        });
        scan.await?;
        Ok(names)
    }

    async fn check_one(&self, namespace: String, name: String) -> Result<(), Tenants> {
        // Reads of the local replica never wait, and there can be thousands of them.
        tokio::task::yield_now().await;

        if self.store_losses(&namespace, &name, STORE_TIMEOUT).await {
            return Ok(());
        }
        Err(Tenants::One { namespace, name })
    }

    /// Stores the change that a tenant cluster needs because holders have lost access, if any. Returns false if that
    /// fails or takes longer than `limit`.
    pub(super) async fn store_losses(&self, namespace: &str, name: &str, limit: Duration) -> bool {
        let store = Box::pin(self.try_store_losses(namespace, name));
        let error = match timeout(self.clock.as_ref(), limit, store).await {
            Ok(Ok(())) => return true,
            Ok(Err(error)) => Box::<Status>::from(error).message,
            Err(elapsed) => elapsed.to_string(),
        };
        tracing::warn!(namespace, name, error, "cannot store a tenant cluster's cut-off time");
        false
    }

    async fn try_store_losses(&self, namespace: &str, name: &str) -> Result<(), AttemptError> {
        let tenants = || self.objects.api::<VirtualClusterInstance>().within(namespace);
        let Some(cached) = tenants().local().get_readable(name).await?.map(Box::new) else {
            return Ok(());
        };
        if cached.metadata.deletion_timestamp.is_some() || self.due_change(&cached).await?.is_none() {
            return Ok(());
        }

        retry_on_conflict(|| async {
            let Some(mut tenant) = tenants().get_opt(name).await?.map(Box::new) else {
                return Ok(());
            };
            // A cut-off cannot be undone, and the cache may lack the team through which a new holder has access.
            self.rbac.invalidate();
            let Some(change) = self.due_change(&tenant).await? else {
                return Ok(());
            };

            let reason = change.cut_off.as_ref().map(|cut_off| cut_off.reason.clone());
            cut_off::submit(&mut tenant, None, change);
            self.objects.commit(vec![tenant.update()?]).await?;

            if let Some(reason) = reason {
                self.cut_offs.inc();
                tracing::info!(
                    namespace,
                    name,
                    reason,
                    "revoked a tenant cluster's tokens and certificates"
                );
            }
            Ok(())
        })
        .await
    }

    /// Returns those of `holders` that have lost their access to `tenant`, or some of their roles in it.
    ///
    /// # Errors
    ///
    /// Returns an error from the store.
    pub async fn losses(&self, holders: &[Holder], tenant: &VirtualClusterInstance) -> ApiResult<Vec<LostAccess>> {
        let mut lost = Vec::new();
        for holder in holders {
            let principal = Box::pin(self.grantor_principal(&holder.subject)).await?;
            let remaining = match &principal {
                Some(principal) => self.access_of(principal, tenant).await,
                None => None,
            };
            if principal.is_none() || !holder.is_covered_by(&remaining) {
                let subject = holder.subject.clone();
                lost.push(LostAccess { subject, remaining });
            }
        }
        Ok(lost)
    }

    /// Returns true if `principal` could get an earlier version of `tenant`, while its project had `spec`.
    pub async fn could_get(&self, principal: &Principal, spec: &ProjectSpec, tenant: &VirtualClusterInstance) -> bool {
        let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
        let mut cache = RoleCache::new(self, principal);
        Box::pin(cache.assume_project(project, spec)).await;

        let mut roles = Box::pin(cache.for_object(Some(project), None)).await;
        let access = virtual_cluster_instance::access(tenant);
        roles.object = Box::pin(cache.effective_grants(Some(project), access)).await;

        let target = Target::Resource {
            group: VIRTUAL_CLUSTER_INSTANCES.group,
            resource: VIRTUAL_CLUSTER_INSTANCES.plural,
            subresource: None,
            namespace: Some(tenant.namespace()),
            name: Some(tenant.name()),
        };
        decide(principal, &Action { verb: "get" }, &target, &roles).allowed
    }

    /// Returns the change that `tenant` needs because holders have lost access.
    pub(super) async fn due_change(&self, tenant: &VirtualClusterInstance) -> ApiResult<Option<CredentialsChange>> {
        let credentials = &tenant.status.issued_credentials;
        let lost = self.losses(&credentials.holders, tenant).await?;
        if lost.is_empty() && credentials.former_holders.is_empty() {
            return Ok(None);
        }

        let project = project_of_namespace(tenant.namespace()).unwrap_or_default();
        let project = Box::pin(get_local::<Project>(self.objects.api(), project)).await;
        let policy = project.map(|project| project.spec.on_lost_access).unwrap_or_default();
        let now = self.clock.wall();
        Ok(CredentialsChange::after_losses(credentials, &lost, policy, now))
    }

    /// Returns the stored and enabled users and teams among `principals` and `creator`, with their access to `tenant`.
    async fn holders(
        &self,
        tenant: &VirtualClusterInstance,
        principals: &[&Principal],
        creator: Option<&Grantor>,
    ) -> ApiResult<Vec<Holder>> {
        let mut subjects = Vec::from_iter(creator.cloned());
        for principal in principals {
            let subject = Owner::of(principal);
            if subjects.iter().all(|known| known.subject() != subject)
                && let Some(uid) = self.uid_of(&subject).await?
            {
                let Owner { user, team } = subject;
                subjects.push(Grantor { user, team, uid });
            }
        }

        // Later checks see only the stored user, so the record must not depend on the request's groups or scope.
        let mut holders = Vec::new();
        for subject in subjects {
            if let Some(principal) = Box::pin(self.grantor_principal(&subject)).await? {
                let roles = self.access_of(&principal, tenant).await;
                holders.push(Holder { subject, roles });
            }
        }
        Ok(holders)
    }

    async fn access_of(&self, principal: &Principal, tenant: &VirtualClusterInstance) -> TenantAccess {
        let project = project_of_namespace(tenant.namespace())?;
        let mut cache = RoleCache::new(self, principal);
        let mut roles = Box::pin(cache.for_object(Some(project), None)).await;
        let access = virtual_cluster_instance::access(tenant);
        roles.object = Box::pin(cache.effective_grants(Some(project), access)).await;

        let name = tenant.name();
        let target = Target::Tenant { project, name };
        let may_use = decide(principal, &Action { verb: "use" }, &target, &roles).allowed;
        may_use.then(|| BTreeSet::from_iter(tenant_roles(principal, &target, &roles)))
    }

    /// Adds `holders` to the tenant cluster `name`. A region does that without the management group.
    ///
    /// # Errors
    ///
    /// Returns 403 if the record is full, or an error from the store.
    pub async fn record_holders(&self, project: &str, name: &str, holders: &[Holder]) -> ApiResult<()> {
        let namespace = project_namespace(project);
        let home = self.authenticator.delegations().home(project, name).await;
        let group = home.map(|home| home.group);

        let attempts = retry_on_conflict(|| self.try_record(&namespace, name, group, holders));
        Ok(Box::pin(attempts).await?)
    }

    async fn try_record(
        &self,
        namespace: &str,
        name: &str,
        mut group: Option<u32>,
        holders: &[Holder],
    ) -> Result<(), AttemptError> {
        let delegations = self.authenticator.delegations();
        let mut registry = delegations.registry(group);
        let mut tenant: Box<Stored<VirtualClusterInstance>> =
            Box::new(registry.api().within(namespace).get(name).await?);

        // A region's last copy may precede a write that follows the recall.
        let delegation = tenant.status.store.delegation;
        if group.is_some() && delegation.is_some_and(|held| held.recalled_at.is_some()) {
            group = None;
            registry = delegations.registry(None);
            *tenant = registry.api().within(namespace).get(name).await?;
        }

        if cut_off::add_holders(&mut tenant, group, holders)? {
            registry.commit(vec![tenant.update()?]).await?;
        }
        Ok(())
    }

    /// Reads a tenant cluster from the local replica, or from the leader if it is not there yet.
    pub(super) async fn read_tenant(&self, namespace: &str, name: &str) -> ApiResult<Box<VirtualClusterInstance>> {
        let tenants = || self.objects.api::<VirtualClusterInstance>().within(namespace);
        if let Some(tenant) = tenants().local().get_opt(name).await? {
            return Ok(Box::new(tenant.object));
        }
        Ok(Box::new(tenants().get(name).await?.object))
    }
}
