//! Requests for the Secrets at a destination. They bypass the gateway, so they are no activity of a tenant cluster.
//!
//! The destination is not trusted, and a response may quote a key. Errors therefore repeat only the status code.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::fleet::TenantStore;
use hanse_api::name::{check_subdomain, project_namespace};
use hanse_base::clock::timeout;
use hanse_k8s::{ApiClient, ApiError, Page, Recipient};
use hanse_tunnel::Target;
use serde_json::json;

use crate::access::Access;
use crate::error::{Problem, SyncError, problem};
use crate::registration::{Destination, RegistrationSpec};
use crate::secret::{LABEL_PROJECT_UID, Secret};

/// Time limit for all requests of one pass. The next pass continues the work.
const PASS_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response in bytes, enough for the Secrets of the largest project.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

pub(crate) fn unavailable() -> Problem {
    let message = "the cluster in which Argo CD runs is asleep, is not ready or does not respond in time";
    problem("DestinationUnavailable", message)
}

/// A client for one pass.
pub(crate) struct Client<'a> {
    access: Access<'a>,
    api: ApiClient,
    user: String,
    destination: Destination,
    deadline: Duration,
}

impl<'a> Client<'a> {
    /// Returns a client that acts as the one who enabled the integration.
    pub(crate) async fn new(access: Access<'a>, registration: &RegistrationSpec) -> Result<Self, SyncError> {
        let destination = registration.destination.clone();
        let (cluster, target) = match destination.spec.virtual_cluster_instance.as_str() {
            "" => (destination.spec.cluster().to_owned(), Target::Cluster),
            name => {
                let namespace = project_namespace(access.project);
                let stores = access.ctx.objects.api::<TenantStore>().within(&namespace).local();
                let store = stores.get_opt(name).await?.ok_or_else(unavailable)?.object;
                let id = destination.cluster_uid.clone();
                (store.spec.cluster, Target::Tenant { id })
            }
        };

        let recipient = Recipient {
            cluster,
            target,
            principal: access.writer(registration).await?,
            max_response_bytes: MAX_RESPONSE_BYTES,
        };
        Ok(Self {
            deadline: access.ctx.clock.mono() + PASS_TIMEOUT,
            user: recipient.principal.user.clone(),
            api: recipient.client(access.deps.clusters.clone(), access.ctx.clock.clone()),
            access,
            destination,
        })
    }

    /// Returns the project's Secrets by name.
    pub(crate) async fn list(&self) -> Result<BTreeMap<String, Secret>, Problem> {
        let query = format!("?labelSelector={LABEL_PROJECT_UID}%3D{}", self.destination.project_uid);
        let list: Page<Secret> = self.send("GET", self.api.get(&self.path(&query))).await?;
        let named = list
            .items
            .into_iter()
            .flatten()
            .map(|it| (it.metadata.name.clone(), it));
        Ok(named.filter(|(name, _)| check_subdomain(name).is_ok()).collect())
    }

    /// Creates a Secret, or patches the listed version of it. Neither can overwrite a Secret of someone else.
    pub(crate) async fn write(
        &self,
        mut secret: Secret,
        listed: Option<&Secret>,
        dry_run: bool,
    ) -> Result<(), Problem> {
        let query = format!("?fieldManager=hanse{}", if dry_run { "&dryRun=All" } else { "" });
        let Some(listed) = listed else {
            let path = self.path(&query);
            return self.send("POST", self.api.create(&path, &json!(secret))).await;
        };
        secret.metadata.resource_version = listed.metadata.resource_version.clone();
        let path = self.path(&format!("/{}{query}", secret.metadata.name));
        self.send("PATCH", self.api.merge(&path, &json!(secret))).await
    }

    /// Deletes a listed Secret.
    pub(crate) async fn delete(&self, name: &str, listed: &Secret) -> Result<(), Problem> {
        let options = json!({ "preconditions": { "uid": listed.metadata.uid } });
        let path = self.path(&format!("/{name}"));
        self.send("DELETE", self.api.delete_with(&path, &options)).await
    }

    fn path(&self, suffix: &str) -> String {
        let namespace = self.destination.spec.namespace();
        format!("/api/v1/namespaces/{namespace}/secrets{suffix}")
    }

    async fn send<T>(&self, method: &str, request: impl Future<Output = Result<T, ApiError>>) -> Result<T, Problem> {
        let clock = self.access.ctx.clock.as_ref();
        let left = self.deadline.checked_sub(clock.mono()).ok_or_else(unavailable)?;
        let code = match timeout(clock, left, request).await.map_err(|_| unavailable())? {
            Ok(response) => return Ok(response),
            Err(ApiError::Rejected { code, .. }) => code,
            Err(error) => {
                tracing::info!(project = self.access.project, %error, "cannot reach the cluster of Argo CD");
                return Err(unavailable());
            }
        };

        let namespace = self.destination.spec.namespace();
        let user = &self.user;
        Err(match (method, code) {
            (_, 403) => problem(
                "Forbidden",
                format!("{user} may not list, create, patch or delete Secrets in namespace {namespace}; allow that"),
            ),
            ("POST", 404) => problem(
                "NamespaceNotFound",
                format!("namespace {namespace} does not exist; install Argo CD there, or set spec.argoCD.namespace"),
            ),
            ("POST", 409) => problem(
                "SecretConflict",
                "a Secret with its name exists, and does not belong to this project; delete that Secret",
            ),
            _ => problem(
                "RequestFailed",
                format!("{method} of Secrets in namespace {namespace} failed with HTTP {code}; check that cluster"),
            ),
        })
    }
}
