//! One idempotent pass over the namespace of a space: its metadata, limits, sleep, network and roles.
//!
//! A space sleeps under a ResourceQuota that allows no pods. Its workloads keep their replicas, so there is no state to
//! restore, and no autoscaler, operator or user can start a pod meanwhile.

use crate::adoption::{self, AdoptionError, Claim};
use crate::connected_cluster::host_limits::{ACTIVE_PODS, Desired, LimitsError, NamespaceLimits, ResourceQuota};
use crate::connected_cluster::host_namespace::{self, LABEL_CLUSTER, NamespaceError, Owner, OwnerKind};
use hanse_api::access::TENANT_ROLES;
use hanse_api::fleet::intent::{Adoption, SpaceIntent};
use hanse_api::quantity::Quantity;
use hanse_api::tenants::space::{RESERVED_NAME_PREFIX, role_group};
use hanse_applier::{Applier, ApplyError, Content, Entry, Goal, Ownership, rbac};
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::error_chain;
use hanse_k8s::{ApiClient, ApiError, Selection, optional};
use k8s_openapi::api::core::v1::Namespace;
use kube::Client;
use serde_json::{Value, json};
use std::ops::ControlFlow;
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
/// Name of the ResourceQuota of a sleeping space.
const SLEEP_QUOTA: &str = "hanse-space-sleep";
/// Time for a changed quota to reach the admission caches of the API servers.
const QUOTA_PROPAGATION: Duration = Duration::from_millis(250);

/// The reason why a space is not in its desired state, with a message for its users.
#[derive(Debug)]
pub(super) enum Unfinished {
    Waiting(String),
    Failed(String),
    /// The namespace is being deleted.
    Terminating(String),
    /// The namespace was not created for the space, and cannot be adopted.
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

impl From<AdoptionError> for Unfinished {
    fn from(error: AdoptionError) -> Self {
        match error {
            AdoptionError::Refused(reason) => Self::Foreign(reason),
            AdoptionError::Api(error) => error.into(),
        }
    }
}

impl From<ApplyError> for Unfinished {
    fn from(error: ApplyError) -> Self {
        Self::Failed(format!("check the cluster's API server and webhooks: {error}"))
    }
}

impl From<LimitsError> for Unfinished {
    fn from(error: LimitsError) -> Self {
        match error {
            LimitsError::Pending(_) | LimitsError::Allotment(_) => Self::Waiting(error.to_string()),
            LimitsError::Api(_) | LimitsError::Unsupported => Self::Failed(error.to_string()),
        }
    }
}

pub(super) fn desired_limits(intent: &SpaceIntent) -> Desired {
    Desired {
        namespace: intent.namespace.clone(),
        project: intent.project.clone(),
        epoch: 0,
        has_quota: !intent.quota.is_empty(),
        sleeping: intent.sleeping,
    }
}

/// Brings the namespace of a space closer to `intent`. Succeeds if nothing is left to do.
pub(super) async fn reconcile(
    client: &Client,
    clock: &SharedClock,
    cluster: &str,
    limits: &NamespaceLimits<'_>,
    intent: &SpaceIntent,
) -> Result<(), Unfinished> {
    let owner = Owner {
        kind: OwnerKind::Space,
        uid: &intent.space,
        cluster,
    };
    let api = ApiClient::new(client.clone(), clock.clone());
    let name = &intent.namespace;
    let space = Space {
        api,
        clock,
        intent,
        path: format!("/api/v1/namespaces/{name}"),
    };

    match intent.adoption.as_deref() {
        Some(wanted) if !intent.deleting => Box::pin(space.adopt(owner, wanted)).await?,
        Some(wanted) if wanted.releases() => return Box::pin(space.release(owner, limits)).await,
        _ => {}
    }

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
    host_namespace::apply_metadata(&space.api, &namespace, &intent.labels, &intent.annotations).await?;
    limits.ensure(&desired_limits(intent)).await?;

    // Users can change the role bindings, so nothing that restricts users may depend on them.
    if intent.sleeping {
        space.sleep().await?;
    } else {
        space.wake().await?;
    }
    space.isolation().await?.enforce(&space.api).await?;

    let bindings: Vec<Entry> = TENANT_ROLES.iter().map(|role| space.binding(role)).collect();
    Ok(Applier::new(&space.api).keep_all(&bindings).await?)
}

struct Space<'a> {
    api: ApiClient,
    clock: &'a SharedClock,
    intent: &'a SpaceIntent,
    /// Path of the namespace.
    path: String,
}

impl Space<'_> {
    /// Adopts the namespace, unless that is done.
    async fn adopt(&self, owner: Owner<'_>, wanted: &Adoption) -> Result<(), AdoptionError> {
        let claim = Claim {
            api: &self.api,
            namespace: &self.intent.namespace,
            release: "",
            owner,
            adoption: wanted,
        };
        if let Some(checked) = claim.check().await? {
            claim.commit(&checked).await?;
        }
        Ok(())
    }

    /// Wakes the namespace and gives it up, if it is the space's.
    async fn release(&self, owner: Owner<'_>, limits: &NamespaceLimits<'_>) -> Result<(), Unfinished> {
        let name = &self.intent.namespace;
        if adoption::owned(&self.api, name, owner).await?.is_none() {
            return Ok(());
        }

        self.wake().await?;
        Ok(limits
            .suspended(Box::pin(adoption::release(&self.api, name, owner)))
            .await?)
    }

    /// Returns the policy that keeps other spaces and vClusters from connecting to the space. It is absent if the space
    /// has its own for all of its pods, because NetworkPolicies add up: this one would allow what that one denies.
    async fn isolation(&self) -> Result<Entry, ApiError> {
        let policies = format!(
            "/apis/networking.k8s.io/v1/namespaces/{}/networkpolicies",
            self.intent.namespace
        );
        let name = format!("{RESERVED_NAME_PREFIX}isolation");

        let mut has_own = false;
        let find = |policy: Value| {
            let spec = &policy["spec"];
            let mut types = spec["policyTypes"].as_array().into_iter().flatten();
            has_own |=
                policy["metadata"]["name"] != name && spec["podSelector"] == json!({}) && types.any(|t| t == "Ingress");
            ControlFlow::Continue(())
        };
        self.api.for_each(&Selection::at(policies), find).await?;
        let goal = if has_own {
            Goal::Absent(Ownership::Name)
        } else {
            Goal::Applied(Content::Access)
        };

        let unmanaged = json!({"matchExpressions": [{"key": LABEL_CLUSTER, "operator": "DoesNotExist"}]});
        let peers = json!([{"podSelector": {}}, {"namespaceSelector": unmanaged}]);
        let policy = json!({
            "apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy",
            "metadata": {"name": name, "namespace": self.intent.namespace},
            "spec": {"podSelector": {}, "policyTypes": ["Ingress"], "ingress": [{"from": peers}]},
        });
        Ok(Entry::new(policy, goal))
    }

    /// Makes the quota of a sleeping space allow none of `names`.
    async fn forbid(&self, names: &[&str]) -> Result<(), LimitsError> {
        let hard = names.iter().map(|name| ((*name).to_owned(), Quantity::ZERO)).collect();
        let quota = ResourceQuota::get(&self.api, &self.intent.namespace, SLEEP_QUOTA).await?;
        quota.enforce(&self.api, &hard, Value::Null).await.map(drop)
    }

    async fn sleep(&self) -> Result<(), Unfinished> {
        // Without the limit on jobs, CronJobs would pile them up.
        self.forbid(&["pods", "count/jobs.batch"]).await?;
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
        let quota = format!("{}/resourcequotas/{SLEEP_QUOTA}", self.path);
        if optional(self.api.get::<Value>(&quota).await)?.is_none() {
            return Ok(());
        }

        self.forbid(&[]).await?;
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

    fn binding(&self, role: &str) -> Entry {
        let SpaceIntent { space, namespace, .. } = self.intent;
        let mut binding = rbac::binding(&role_group(space, role), role);
        binding["kind"] = "RoleBinding".into();
        binding["metadata"] = json!({
            "name": format!("{RESERVED_NAME_PREFIX}{role}"),
            "namespace": namespace,
            "labels": { SPACE_LABEL: space },
        });
        Entry::new(binding, Goal::Exact(Ownership::Name))
    }
}
