//! Permission checks. They are repeated in every pass, so that a lost permission revokes the keys.

use hanse_api::access::access_key::scope_uid;
use hanse_api::access::{AccessKeySpec, Owner, Principal, Subject, Target};
use hanse_api::kinds::VIRTUAL_CLUSTER_INSTANCES;
use hanse_api::name::project_namespace;
use hanse_api::status::Reason;
use hanse_controller::{StepCtx, StepError};
use hanse_state::objects::ObjectKey;

use crate::cache::Tenant;
use crate::deps::ArgoCd;
use crate::error::{SyncError, problem};
use crate::keys;
use crate::registration::RegistrationSpec;

/// The remedy if the user who enabled the integration lacks a permission.
pub(crate) const ENABLE_AGAIN: &str = "disable spec.argoCD, and enable it again as an administrator";

/// Checks permissions in one project.
#[derive(Clone, Copy)]
pub(crate) struct Access<'a> {
    pub(crate) deps: &'a ArgoCd,
    pub(crate) ctx: &'a StepCtx,
    pub(crate) project: &'a str,
}

impl Access<'_> {
    async fn allows(&self, subject: &Owner, verb: &str, target: &Target<'_>) -> Result<bool, StepError> {
        let authorizer = &self.deps.authorizer;
        match authorizer
            .authorize_in_project(subject, self.project, verb, target)
            .await
        {
            Ok(_) => Ok(true),
            Err(status) if matches!(status.reason, Reason::Unauthorized | Reason::Forbidden) => Ok(false),
            Err(status) => Err(StepError::Rejected(status)),
        }
    }

    /// Returns true if the subject may use and share every tenant cluster of the project, so that their keys give it
    /// no further access.
    async fn is_administrator(&self, subject: &Owner) -> Result<bool, StepError> {
        let namespace = project_namespace(self.project);
        let all = |subresource| Target::Resource {
            group: VIRTUAL_CLUSTER_INSTANCES.group,
            resource: VIRTUAL_CLUSTER_INSTANCES.plural,
            subresource,
            namespace: Some(&namespace),
            name: None,
        };
        let tenants = all(None);
        let sharing = all(Some("access"));
        Ok(self.allows(subject, "use", &tenants).await? && self.allows(subject, "update", &sharing).await?)
    }

    /// Returns the identity that the proxy would present to the destination for the one who enabled the integration.
    pub(crate) async fn writer(&self, registration: &RegistrationSpec) -> Result<Principal, SyncError> {
        let subject = registration.enabled_by.subject();
        let denied = |what: &str| {
            let (_, name) = subject.kind_and_name();
            problem(
                "Forbidden",
                format!("{name} enabled the integration, but {what}; {ENABLE_AGAIN}"),
            )
        };

        let resolved = self.deps.authorizer.grantor_principal(&registration.enabled_by).await;
        let principal = resolved
            .map_err(StepError::Rejected)?
            .ok_or_else(|| denied("was deleted or is disabled"))?;

        let target = registration.destination.spec.target(self.project);
        let identity = self.deps.authorizer.identity_in(&principal, &target).await;
        Ok(identity.map_err(|_| denied("may not use the cluster in which Argo CD runs"))?)
    }

    /// Checks that the writer and all `readers` of the destination may have the keys of the project's tenant clusters.
    pub(crate) async fn check(&self, registration: &RegistrationSpec, readers: &[Subject]) -> Result<(), SyncError> {
        self.writer(registration).await?;
        let writer = registration.enabled_by.subject();
        if !self.is_administrator(&writer).await? {
            let (_, name) = writer.kind_and_name();
            let message = format!("{name} enabled the integration, but is no project administrator; {ENABLE_AGAIN}");
            return Err(problem("Forbidden", message).into());
        }

        let tenant = &registration.destination.spec.virtual_cluster_instance;
        if !tenant.is_empty() && readers.is_empty() {
            let message = format!("tenant cluster {tenant} has no owner; make a project administrator its owner");
            return Err(problem("DestinationShared", message).into());
        }

        for reader in readers {
            let subject = Owner::from(reader.clone());
            if !self.is_administrator(&subject).await? {
                let (kind, name) = subject.kind_and_name();
                let message = format!(
                    "{} {name:?} has access to tenant cluster {tenant} and could read the keys there, but is no \
                     project administrator; remove that access",
                    kind.kind
                );
                return Err(problem("DestinationShared", message).into());
            }
        }
        Ok(())
    }

    /// Returns the key that the tenant cluster `name` should have, without a secret.
    ///
    /// The key acts as the one who enabled the integration. The tenant cluster's owner has not consented to it.
    pub(crate) async fn key_for(
        &self,
        registration: &RegistrationSpec,
        name: &str,
        tenant: &Tenant,
    ) -> Result<AccessKeySpec, SyncError> {
        let project = self.project;
        let key = ObjectKey::new(&VIRTUAL_CLUSTER_INSTANCES, project_namespace(project), name);
        let stored = self.ctx.objects.get_local(&key).await?;
        let uid = stored.as_ref().and_then(|stored| scope_uid(&stored.value));
        let uid = uid.filter(|uid| uid.starts_with(&tenant.uid));
        let uid = uid.ok_or_else(|| problem("Pending", "it was just deleted"))?;

        let holder = &registration.enabled_by;
        Ok(keys::unissued(
            project,
            name,
            &uid,
            &holder.subject(),
            holder.uid.clone(),
        ))
    }
}
