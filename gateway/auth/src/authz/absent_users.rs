//! Rights that are used while their holder is absent: by background work, and through grants.

use super::Authorizer;
use super::roles::{RoleCache, get_local};
use hanse_api::access::grantors::{Grantors, MACHINE, WEBHOOK};
use hanse_api::access::{GROUP_ADMINS, Grantor, Owner, Principal, Project, ProjectSecret, Target};
use hanse_api::kinds::{PLATFORM_NAMESPACE, SHARED_SECRETS, VIRTUAL_CLUSTER_INSTANCES};
use hanse_api::meta::Object;
use hanse_api::name::{check_subdomain, project_of_namespace};
use hanse_api::nodes::NodeClaim;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_state::objects::StoredObject;
use serde_json::Value;

fn denied(message: String) -> Box<Status> {
    Box::new(Status::new(Reason::Forbidden, message))
}

impl Authorizer {
    /// Authorizes background work that `project` does for `owner`: both must have the right. Returns the owner.
    ///
    /// # Errors
    ///
    /// Returns 401 if the owner is missing or disabled, 403 if either lacks the right, or an error from the store.
    pub async fn authorize_in_project(
        &self,
        owner: &Owner,
        project: &str,
        verb: &str,
        target: &Target<'_>,
    ) -> ApiResult<Principal> {
        let principal = self.authenticator.owner_principal(owner).await?;
        if !RoleCache::new(self, &principal).belongs_to(project).await {
            return Err(denied(format!(
                "{:?} does not belong to project {project:?}",
                principal.user
            )));
        }
        self.authorize_project(project, target).await?;
        self.authorize(&principal, &[verb], target).await?;
        Ok(principal)
    }

    /// Checks the rights of a project itself. They cover its own objects, its allowed clusters, and the shared secrets
    /// that are granted to it.
    ///
    /// # Errors
    ///
    /// Returns 403 for any other target.
    pub async fn authorize_project(&self, project: &str, target: &Target<'_>) -> ApiResult<()> {
        let own = || get_local::<Project>(self.objects.api(), project);
        let outside = "objects outside it; use one of its own";

        let (is_allowed, what) = match *target {
            Target::Tenant { project: other, .. } | Target::Space { project: other, .. } => (other == project, outside),
            Target::Cluster { name } => (
                own().await.is_some_and(|own| own.spec.allows_cluster(name)),
                "this connected cluster; ask an administrator to add it to the project's spec.allowedClusters",
            ),
            Target::Resource {
                resource,
                namespace: Some(PLATFORM_NAMESPACE),
                name: Some(name),
                ..
            } if resource == SHARED_SECRETS.plural => {
                let uid = own().await.map(|own| own.metadata.uid);
                let secrets = self.objects.api_of::<ProjectSecret>(&SHARED_SECRETS);
                let secret = get_local(secrets.within(PLATFORM_NAMESPACE), name).await;
                let is_granted = secret
                    .zip(uid)
                    .is_some_and(|(secret, uid)| secret.spec.is_granted_to(project, &uid));
                (
                    is_granted,
                    "this shared secret; ask an administrator to add the project to the secret's spec.projects",
                )
            }
            Target::Resource { namespace, .. } => (namespace.and_then(project_of_namespace) == Some(project), outside),
            Target::Path(_) => (false, outside),
        };

        if is_allowed {
            return Ok(());
        }
        Err(denied(format!("project {project:?} cannot use {what}")))
    }

    /// Returns the grantor to record for the caller.
    ///
    /// Every member can create a key for a team, and the team stays when that member leaves. Such a key therefore
    /// grants in the name of its creator, unless that is a global administrator.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Self::identify`].
    pub async fn grantor(&self, caller: &Principal) -> ApiResult<Grantor> {
        if let Some(creator) = caller.team_key_creator.as_deref() {
            let principal = Box::pin(self.grantor_principal(creator)).await?;
            if principal.is_none_or(|by| Owner::of(caller).is(&by) && !by.is_in(GROUP_ADMINS)) {
                return Ok(creator.clone());
            }
        }
        self.identify(caller).await
    }

    /// Returns the user or team as which the caller acts, with its UID.
    ///
    /// # Errors
    ///
    /// Returns 403 unless the caller is a stored user or team, or an error from the store.
    pub async fn identify(&self, caller: &Principal) -> ApiResult<Grantor> {
        let subject = Owner::of(caller);
        let uid = self.uid_of(&subject).await?;
        let uid = uid.ok_or_else(|| {
            denied(format!(
                "{:?} must be a stored user or team to grant access",
                caller.user
            ))
        })?;
        Ok(Grantor {
            user: subject.user,
            team: subject.team,
            uid,
        })
    }

    /// Returns the principal of a grantor, unless that user or team was deleted or is disabled.
    ///
    /// # Errors
    ///
    /// Returns an error from the store.
    pub async fn grantor_principal(&self, grantor: &Grantor) -> ApiResult<Option<Principal>> {
        let subject = grantor.subject();
        if self.uid_of(&subject).await?.as_ref() != Some(&grantor.uid) {
            return Ok(None);
        }
        match self.authenticator.owner_principal(&subject).await {
            Err(status) if status.reason == Reason::Unauthorized => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns true if the grantor is still allowed `verb` on `target`.
    pub async fn grantor_may(&self, grantor: &Grantor, verb: &str, target: &Target<'_>) -> bool {
        match self.readable_grantor(grantor).await {
            Some(principal) => self.authorize(&principal, &[verb], target).await.is_ok(),
            None => false,
        }
    }

    /// Returns the principal of a grantor who still belongs to `project`.
    pub async fn grantor_in(&self, grantor: &Grantor, project: &str) -> Option<Principal> {
        let principal = self.readable_grantor(grantor).await?;
        let belongs = RoleCache::new(self, &principal).belongs_to(project).await;
        belongs.then_some(principal)
    }

    async fn readable_grantor(&self, grantor: &Grantor) -> Option<Principal> {
        Box::pin(self.grantor_principal(grantor))
            .await
            .unwrap_or_else(|status| {
                tracing::warn!(error = status.message, "cannot read a grantor; its grants do not apply");
                None
            })
    }

    /// Checks that the user who added a machine of their own may still change the nodes of its tenant cluster. Root on
    /// a node can read the Secrets of its pods.
    ///
    /// # Errors
    ///
    /// Returns 403 if not, or an error from the store.
    pub async fn authorize_machine(&self, claim: &NodeClaim) -> ApiResult<()> {
        let Some(grantor) = claim.status.grantors.get(MACHINE) else {
            return Ok(());
        };

        let tenant = Target::Resource {
            group: VIRTUAL_CLUSTER_INSTANCES.group,
            resource: VIRTUAL_CLUSTER_INSTANCES.plural,
            subresource: None,
            namespace: Some(claim.namespace()),
            name: Some(&claim.spec.v_cluster_ref),
        };
        if let Some(principal) = Box::pin(self.grantor_principal(grantor)).await?
            && self.authorize(&principal, &["update"], &tenant).await.is_ok()
        {
            return Ok(());
        }

        let name = grantor.name();
        let project = project_of_namespace(claim.namespace()).unwrap_or_default();
        Err(denied(format!(
            "the machine is suspended, because {name:?} added it and may no longer change its tenant cluster; release \
             it, or ask a project administrator to run `hanse owner take-grants node/{} -p {project} --from {name}`",
            claim.name()
        )))
    }

    /// Checks that the grantor of a webhook may still see all tenant clusters that it reports on.
    ///
    /// # Errors
    ///
    /// Returns 403 if not, or an error if the webhook cannot be decoded.
    pub async fn authorize_webhook(&self, webhook: &StoredObject) -> ApiResult<()> {
        let grantors = Grantors::of(&Backend::parse(webhook)?);
        let Some(grantor) = grantors.get(WEBHOOK) else {
            return Ok(());
        };

        let tenants = Target::Resource {
            group: VIRTUAL_CLUSTER_INSTANCES.group,
            resource: VIRTUAL_CLUSTER_INSTANCES.plural,
            subresource: None,
            namespace: Some(&webhook.namespace),
            name: None,
        };
        let is_allowed = if webhook.namespace == PLATFORM_NAMESPACE {
            let principal = self.grantor_principal(grantor).await?;
            principal.is_some_and(|principal| principal.is_in(GROUP_ADMINS))
        } else {
            self.grantor_may(grantor, "get", &tenants).await
        };

        if is_allowed {
            return Ok(());
        }

        let name = grantor.name();
        let scope = match project_of_namespace(&webhook.namespace) {
            Some(project) => format!("-p {project}"),
            None => "--platform".to_owned(),
        };
        Err(denied(format!(
            "not sent, because {name:?} set up this webhook and may no longer see its events; delete it, or check its \
             URL and run `hanse owner take-grants webhook/{} {scope} --from {name}`",
            webhook.name
        )))
    }

    pub(super) async fn uid_of(&self, subject: &Owner) -> ApiResult<Option<String>> {
        let (kind, name) = subject.kind_and_name();
        if check_subdomain(name).is_err() {
            return Ok(None);
        }
        let subjects = self.objects.api_of::<Object<Value, Value>>(kind).local();
        Ok(subjects
            .get_readable(name)
            .await?
            .map(|found| found.object.metadata.uid))
    }
}
