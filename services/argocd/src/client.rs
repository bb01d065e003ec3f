//! Requests for the objects at a destination. They bypass the gateway, so they are no activity of a tenant cluster.
//!
//! The destination is not trusted, and a response may quote a key. Errors therefore repeat only the status code.

use std::collections::BTreeMap;
use std::time::Duration;

use hanse_api::fleet::TenantStore;
use hanse_api::name::{check_subdomain, project_namespace};
use hanse_base::clock::timeout;
use hanse_k8s::{ApiClient, ApiError, Page, Recipient, optional};
use hanse_tunnel::Target;
use serde_json::{Value, json};

use crate::access::Access;
use crate::error::{Problem, SyncError, problem};
use crate::registration::{Destination, RegistrationSpec};
use crate::secret::{LABEL_PROJECT_UID, Secret};

/// Time limit for all requests of one pass. The next pass continues the work.
const PASS_TIMEOUT: Duration = Duration::from_secs(15);
/// Maximum size of a response in bytes, enough for the Secrets of the largest project.
const MAX_RESPONSE_BYTES: usize = 4 << 20;

/// A kind of the objects in Argo CD's namespace.
pub(crate) struct Kind {
    /// Path of its group and version.
    prefix: &'static str,
    /// Its name in the plural.
    name: &'static str,
    /// The verbs that the integration needs.
    verbs: &'static str,
}

const SECRETS: Kind = Kind {
    prefix: "/api/v1",
    name: "Secrets",
    verbs: "list, create, patch or delete",
};
pub(crate) const CONFIG_MAPS: Kind = Kind {
    prefix: "/api/v1",
    name: "ConfigMaps",
    verbs: "get or patch",
};
pub(crate) const APP_PROJECTS: Kind = Kind {
    prefix: "/apis/argoproj.io/v1alpha1",
    name: "AppProjects",
    verbs: "get, create, patch or delete",
};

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
        let list: Page<Secret> = self
            .send(&SECRETS, "GET", self.api.get(&self.path(&SECRETS, &query)))
            .await?;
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
            let path = self.path(&SECRETS, &query);
            return self
                .send(&SECRETS, "POST", self.api.create(&path, &json!(secret)))
                .await;
        };
        secret.metadata.resource_version = listed.metadata.resource_version.clone();
        let path = self.path(&SECRETS, &format!("/{}{query}", secret.metadata.name));
        self.send(&SECRETS, "PATCH", self.api.merge(&path, &json!(secret)))
            .await
    }

    /// Deletes a listed Secret.
    pub(crate) async fn delete(&self, name: &str, listed: &Secret) -> Result<(), Problem> {
        let options = json!({ "preconditions": { "uid": listed.metadata.uid } });
        let path = self.path(&SECRETS, &format!("/{name}"));
        self.send(&SECRETS, "DELETE", self.api.delete_with(&path, &options))
            .await
    }

    /// Returns the object `name`, if it exists.
    pub(crate) async fn read(&self, kind: &Kind, name: &str) -> Result<Option<Value>, Problem> {
        let path = self.path(kind, &format!("/{name}"));
        self.send(kind, "GET", async { optional(self.api.get(&path).await) })
            .await
    }

    /// Creates `object`.
    pub(crate) async fn create(&self, kind: &Kind, object: &Value) -> Result<(), Problem> {
        let path = self.path(kind, "?fieldManager=hanse");
        self.send(kind, "POST", self.api.create(&path, object)).await
    }

    /// Sends a server-side apply of the object `name`.
    pub(crate) async fn apply(&self, kind: &Kind, name: &str, object: &Value) -> Result<(), Problem> {
        let path = self.path(kind, &format!("/{name}"));
        self.send(kind, "PATCH", self.api.apply(&path, object)).await.map(drop)
    }

    /// Sends a merge patch of the object `name`.
    pub(crate) async fn merge(&self, kind: &Kind, name: &str, patch: &Value) -> Result<(), Problem> {
        let path = self.path(kind, &format!("/{name}?fieldManager=hanse"));
        self.send(kind, "PATCH", self.api.merge(&path, patch)).await
    }

    /// Deletes the object `name`, if it has this UID.
    pub(crate) async fn remove(&self, kind: &Kind, name: &str, uid: &str) -> Result<(), Problem> {
        let path = self.path(kind, &format!("/{name}"));
        self.send(kind, "DELETE", self.api.delete(&path, uid)).await
    }

    fn path(&self, kind: &Kind, suffix: &str) -> String {
        let namespace = self.destination.spec.namespace();
        let resource = kind.name.to_ascii_lowercase();
        format!("{}/namespaces/{namespace}/{resource}{suffix}", kind.prefix)
    }

    async fn send<T>(
        &self,
        kind: &Kind,
        method: &str,
        request: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, Problem> {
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
        let Kind { name, verbs, .. } = kind;
        let is_secret = *name == SECRETS.name;
        Err(match (method, code) {
            (_, 403) => problem(
                "Forbidden",
                format!("{user} may not {verbs} {name} in namespace {namespace}; allow that"),
            ),
            ("POST", 404) if !is_secret => problem(
                "NotInstalled",
                format!("namespace {namespace} cannot have {name}; install Argo CD there"),
            ),
            ("POST", 404) => problem(
                "NamespaceNotFound",
                format!("namespace {namespace} does not exist; install Argo CD there, or set spec.argoCD.namespace"),
            ),
            ("POST", 409) if is_secret => problem(
                "SecretConflict",
                "a Secret with its name exists, and does not belong to this project; delete that Secret",
            ),
            _ => problem(
                "RequestFailed",
                format!("{method} of {name} in namespace {namespace} failed with HTTP {code}; check that cluster"),
            ),
        })
    }
}
