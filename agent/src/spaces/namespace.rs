//! One idempotent pass over the namespace of a space: its metadata, quota, sleep and roles.
//!
//! A space sleeps under a ResourceQuota that allows no pods. Its workloads keep their replicas, so there is no state to
//! restore, and no autoscaler, operator or user can start a pod meanwhile.

use crate::host_namespace::{self, NamespaceError, Owner, OwnerKind};
use crate::tenant::objects::api::{ApiError, TenantApi, optional};
use hanse_api::access::TENANT_ROLES;
use hanse_api::intent::SpaceIntent;
use hanse_api::space::{RESERVED_NAME_PREFIX, role_group};
use hanse_runtime::clock::SharedClock;
use hanse_runtime::supervisor::error_chain;
use k8s_openapi::api::core::v1::Namespace;
use kube::Client;
use serde_json::{Value, json};
use std::time::Duration;

/// Label of the role bindings of a space. Its value is the UID of the space.
pub(super) const SPACE_LABEL: &str = "hanse.dev/space";
/// Annotation that is changed on workloads, so that their controllers retry at once after a wake.
const WOKEN_ANNOTATION: &str = "hanse.dev/woken-at";
/// The resources whose controllers create pods, each after the path of its group and version.
const WORKLOADS: [(&str, &str); 5] = [
    ("/apis/apps/v1", "replicasets"),
    ("/apis/apps/v1", "statefulsets"),
    ("/apis/apps/v1", "daemonsets"),
    ("/apis/batch/v1", "jobs"),
    ("/api/v1", "replicationcontrollers"),
];
/// Maximum number of workloads per resource that are annotated. The others start when their controller's backoff ends.
const MAX_WORKLOADS: usize = 250;
/// Time for a changed quota to reach the admission caches of the API servers.
const QUOTA_PROPAGATION: Duration = Duration::from_millis(250);
/// Query that selects the pods that have not terminated.
const ACTIVE_PODS: &str = "fieldSelector=status.phase!%3DSucceeded,status.phase!%3DFailed";

/// The reason why a space is not in its desired state, with a message for its users.
#[derive(Debug)]
pub(super) enum Unfinished {
    Waiting(String),
    Failed(String),
    /// The namespace is being deleted.
    Terminating(String),
    /// The namespace was not created for the space.
    Foreign(String),
}

impl From<NamespaceError> for Unfinished {
    fn from(error: NamespaceError) -> Self {
        match &error {
            NamespaceError::Foreign(_) => Self::Foreign(error.to_string()),
            NamespaceError::Terminating(_) => Self::Terminating(error.to_string()),
            NamespaceError::Api(_, source) => match source.as_ref() {
                // Reports are truncated, and a webhook's reason comes last.
                kube::Error::Api(status) => {
                    Self::Failed(format!("ask the cluster's administrator: {}", status.message))
                }
                _ => Self::Failed(error_chain(&error)),
            },
        }
    }
}

impl From<ApiError> for Unfinished {
    fn from(error: ApiError) -> Self {
        Self::Failed(format!("check the cluster's API server and webhooks: {error}"))
    }
}

/// Brings the namespace of a space closer to `intent`. Succeeds if nothing is left to do.
pub(super) async fn reconcile(
    client: &Client,
    clock: &SharedClock,
    cluster: &str,
    intent: &SpaceIntent,
) -> Result<(), Unfinished> {
    let owner = Owner {
        kind: OwnerKind::Space,
        uid: &intent.space,
        cluster,
    };
    let (api, name) = (TenantApi::new(client.clone(), clock.clone()), &intent.namespace);
    let space = Space {
        api,
        clock,
        intent,
        path: format!("/api/v1/namespaces/{name}"),
    };
    if intent.deleting {
        if host_namespace::delete(client, name, owner).await? {
            return Ok(());
        }
        let namespace: Option<Namespace> = optional(space.api.get(&space.path).await)?;
        let blockers = namespace
            .as_ref()
            .map(host_namespace::deletion_blockers)
            .unwrap_or_default();
        let separator = if blockers.is_empty() { "" } else { ": " };
        return Err(Unfinished::Terminating(format!(
            "deleting its namespace{separator}{blockers}"
        )));
    }
    let namespace = host_namespace::ensure(client, name, owner).await?;
    space.apply_metadata(&namespace).await?;
    if intent.quota.is_empty() {
        space.api.delete_with(&space.quota_path("quota"), &json!({})).await?;
    } else {
        space.enforce_quota("quota", json!(intent.quota)).await?;
    }
    // Users can change the role bindings, so nothing that restricts users may depend on them.
    if intent.sleeping {
        space.sleep().await?;
    } else {
        space.wake().await?;
    }
    for role in TENANT_ROLES {
        space.bind(role).await?;
    }
    Ok(())
}

struct Space<'a> {
    api: TenantApi,
    clock: &'a SharedClock,
    intent: &'a SpaceIntent,
    /// Path of the namespace.
    path: String,
}

impl Space<'_> {
    async fn apply_metadata(&self, namespace: &Namespace) -> Result<(), ApiError> {
        let mut labels = self.intent.labels.clone();
        // If a template stopped setting this label, the apply would remove it.
        host_namespace::keep_pod_security(namespace, &mut labels);
        let metadata = json!({
            "name": self.intent.namespace, "uid": namespace.metadata.uid,
            "labels": labels, "annotations": self.intent.annotations,
        });
        let body = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
        self.api.apply(&self.path, &body).await.map(drop)
    }

    fn quota_path(&self, purpose: &str) -> String {
        format!("{}/resourcequotas/{RESERVED_NAME_PREFIX}{purpose}", self.path)
    }

    /// Applies a ResourceQuota. Succeeds once its status has the limits, because admission reads them there.
    async fn enforce_quota(&self, purpose: &str, hard: Value) -> Result<(), Unfinished> {
        let body = json!({
            "apiVersion": "v1", "kind": "ResourceQuota",
            "metadata": { "name": format!("{RESERVED_NAME_PREFIX}{purpose}") }, "spec": { "hard": hard },
        });
        self.api.apply(&self.quota_path(purpose), &body).await?;
        let quota: Value = self.api.get(&self.quota_path(purpose)).await?;
        if quota["status"]["hard"] != quota["spec"]["hard"] {
            return Err(Unfinished::Waiting(
                "waiting for the cluster to apply a ResourceQuota".to_owned(),
            ));
        }
        Ok(())
    }

    async fn sleep(&self) -> Result<(), Unfinished> {
        // Without the limit on jobs, CronJobs would pile them up.
        self.enforce_quota("sleep", json!({ "pods": "0", "count/jobs.batch": "0" }))
            .await?;
        self.clock.sleep(QUOTA_PROPAGATION).await;
        let pods = format!("{}/pods?{ACTIVE_PODS}", self.path);
        if self.api.list(&pods, 1).await?.is_empty() {
            return Ok(());
        }
        self.api.delete_with(&pods, &json!({})).await?;
        Err(Unfinished::Waiting("its pods are stopping".to_owned()))
    }

    /// Ends a sleep. The quota is emptied first and deleted last, so that an interrupted wake is repeated.
    async fn wake(&self) -> Result<(), Unfinished> {
        let quota = self.quota_path("sleep");
        if optional(self.api.get::<Value>(&quota).await)?.is_none() {
            return Ok(());
        }
        self.enforce_quota("sleep", json!({})).await?;
        self.clock.sleep(QUOTA_PROPAGATION).await;
        for (prefix, resource) in WORKLOADS {
            let collection = format!("{prefix}/namespaces/{}/{resource}", self.intent.namespace);
            // This only saves time, so a failure does not keep the space asleep.
            if let Err(error) = self.annotate_all(&collection).await {
                tracing::warn!(collection, %error, "cannot make the workloads of a space start at once");
            }
        }
        Ok(self.api.delete_with(&quota, &json!({})).await?)
    }

    async fn annotate_all(&self, collection: &str) -> Result<(), ApiError> {
        let patch = json!({ "metadata": { "annotations": { WOKEN_ANNOTATION: self.clock.wall().to_micro_time() } } });
        for workload in self.api.list(collection, MAX_WORKLOADS).await? {
            optional(self.api.merge(&format!("{collection}/{}", workload.name), &patch).await)?;
        }
        Ok(())
    }

    async fn bind(&self, role: &str) -> Result<(), ApiError> {
        const RBAC: &str = "rbac.authorization.k8s.io";
        let (name, SpaceIntent { space, namespace, .. }) = (format!("{RESERVED_NAME_PREFIX}{role}"), self.intent);
        let path = format!("/apis/{RBAC}/v1/namespaces/{namespace}/rolebindings/{name}");
        let binding = json!({
            "apiVersion": format!("{RBAC}/v1"), "kind": "RoleBinding",
            "metadata": { "name": name, "labels": { SPACE_LABEL: space } },
            "roleRef": { "apiGroup": RBAC, "kind": "ClusterRole", "name": role },
            "subjects": [{ "apiGroup": RBAC, "kind": "Group", "name": role_group(space, role) }],
        });
        match self.api.apply(&path, &binding).await {
            // A user has replaced it with a binding to another role, which cannot be changed.
            Err(ApiError::Rejected { code: 422, .. }) => {
                self.api
                    .merge(&path, &json!({ "metadata": { "finalizers": null } }))
                    .await?;
                self.api.delete_with(&path, &json!({})).await?;
                self.api.apply(&path, &binding).await.map(drop)
            }
            result => result.map(drop),
        }
    }
}
