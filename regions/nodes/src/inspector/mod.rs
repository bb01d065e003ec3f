//! Reads the machines and workloads of a tenant cluster or a space, to tell what an operation would lose.
//!
//! Workloads come from the tenant's key space, which is exact even if its host is unreachable. Those of a space, and of
//! a vCluster that keeps its state in its host, come from their API server. Neither counts as activity.

mod adoption;
mod probe;
mod removed_apis;
mod webhooks;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hanse_api::Conditions;
use hanse_api::access::{GROUP_AUTHENTICATED, GROUP_TENANT_ADMINS, Principal};
use hanse_api::fleet::TenantStore;
use hanse_api::nodes::NodeClaim;
use hanse_api::nodes::claim::{DRAINED, REGISTERED};
use hanse_api::nodes::labels::DO_NOT_DISRUPT;
use hanse_api::nodes::report::{NodeObservation, NodeReport};
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::loss::{self, Loss, Operation, Workloads, assess};
use hanse_api::tenants::virtual_cluster_instance::host;
use hanse_api::tenants::{InstanceKind, VirtualClusterInstance, space};
use hanse_base::BoxError;
use hanse_base::clock::{SharedClock, timeout};
use hanse_k8s::{ClusterApi, Recipient, Selection};
use hanse_state::objects::{ObjectError, Objects};
use hanse_state::{Access, KeySpaces, keys, pb};
use hanse_tunnel::Target;
use prost::Message;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use self::webhooks::Webhooks;
use crate::release::is_releasing;

/// The user as which an API server is read. In a tenant cluster it is an administrator, whom the tenant's
/// own rules cannot reject.
const USER: &str = "hanse:inspector";
/// Prefix of every protobuf value that kube-apiserver stores.
const MAGIC: &[u8] = b"k8s\0";
/// Time for reading the workloads of one instance. At this limit and the following ones, the result is incomplete.
const READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of objects in a page. Each may be about a megabyte.
const PAGE_SIZE: i64 = 64;
/// Maximum number of pages of one resource.
const MAX_PAGES: usize = 500;
/// Maximum size of a page from an API server, in bytes.
const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// Maximum number of characters that are kept of a name.
const MAX_NAME_CHARS: usize = 253;

#[derive(Clone, Copy)]
enum Resource {
    MutatingWebhooks,
    ValidatingWebhooks,
    Namespaces,
    Services,
    Volumes,
    Jobs,
    Pods,
}

impl Resource {
    /// Returns the path of its group and version, and its plural.
    const fn names(self) -> (&'static str, &'static str) {
        const ADMISSION: &str = "/apis/admissionregistration.k8s.io/v1";
        match self {
            Self::MutatingWebhooks => (ADMISSION, "mutatingwebhookconfigurations"),
            Self::ValidatingWebhooks => (ADMISSION, "validatingwebhookconfigurations"),
            Self::Namespaces => ("/api/v1", "namespaces"),
            Self::Services => ("/api/v1", "services"),
            Self::Volumes => ("/api/v1", "persistentvolumeclaims"),
            Self::Jobs => ("/apis/batch/v1", "jobs"),
            Self::Pods => ("/api/v1", "pods"),
        }
    }

    /// Returns the prefix of its keys.
    fn prefix(self) -> String {
        match self {
            Self::Services => "/registry/services/specs/".to_owned(),
            _ => format!("/registry/{}/", self.names().1),
        }
    }
}

/// An object from the store or from an API server.
enum Encoded<'a> {
    Protobuf(&'a [u8]),
    Json(serde_json::Value),
}

impl Encoded<'_> {
    fn decode<T: Message + Default + DeserializeOwned>(self) -> Result<T, BoxError> {
        match self {
            Self::Protobuf(value) => {
                let envelope = Envelope::decode(value.strip_prefix(MAGIC).ok_or("an object is not in protobuf")?)?;
                Ok(T::decode(envelope.raw)?)
            }
            Self::Json(value) => Ok(serde_json::from_value(value)?),
        }
    }
}

/// What has been read so far.
struct Contents<'a> {
    workloads: &'a mut Workloads,
    webhooks: Webhooks,
}

impl Contents<'_> {
    fn add(&mut self, resource: Resource, name: String, object: Encoded<'_>) -> Result<(), BoxError> {
        match resource {
            Resource::MutatingWebhooks => self.webhooks.add_mutating(&name, object.decode()?),
            Resource::ValidatingWebhooks => self.webhooks.add_validating(&name, object.decode()?),
            Resource::Namespaces => {
                let namespace: Namespace = object.decode()?;
                self.webhooks.add_namespace(&name, &namespace.metadata.labels);
            }
            Resource::Services => self.webhooks.add_service(&name, &object.decode()?),
            Resource::Volumes => self.workloads.volumes.push(name),
            Resource::Jobs => object.decode::<Job>()?.add(name, self.workloads),
            Resource::Pods => object.decode::<Pod>()?.add(name, self),
        }
        Ok(())
    }
}

/// Tells what an operation would lose. Cheap to clone.
#[derive(Clone)]
pub struct Inspector {
    /// Object store of the management group, or of a regional registry.
    pub objects: Objects,
    /// Key spaces of the tenants.
    pub tenants: Arc<dyn KeySpaces>,
    /// The API servers behind the agents. Some tests have none.
    pub clusters: Option<Arc<dyn ClusterApi>>,
    /// Source of time.
    pub clock: SharedClock,
}

impl std::fmt::Debug for Inspector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Inspector").finish_non_exhaustive()
    }
}

/// Returns true if `operation` can release machines that the tenant's region has created since it was cut off.
fn can_lose_unknown_machines(instance: &VirtualClusterInstance, operation: Operation<'_>) -> bool {
    instance.status.store.cut_off_since.is_some()
        && TenantConfig::of(instance).private_nodes.is_some()
        && match operation {
            Operation::Update(new) => loss::changes_pools(instance, new),
            _ => matches!(operation, Operation::Sleep),
        }
}

impl Inspector {
    /// Returns what `operation` would lose now. Workloads that cannot be read count as a loss.
    ///
    /// # Errors
    ///
    /// Returns an error if the management group cannot be read.
    pub async fn loss(&self, instance: &VirtualClusterInstance, operation: Operation<'_>) -> Result<Loss, ObjectError> {
        let mut claims = self.claims(instance).await?;
        // A node keeps its pods until its drain ends, and a sleep or a deletion ends that at once.
        let is_draining = |claim: &NodeClaim| {
            let has = |kind| claim.status.conditions.is_true(kind);
            has(REGISTERED) && !has(DRAINED) && !matches!(operation, Operation::Update(_))
        };
        claims.retain(|claim| !is_releasing(claim) || is_draining(claim));

        let mut workloads = Workloads {
            is_incomplete: true,
            ..Workloads::default()
        };
        if assess(instance, operation, &claims, &workloads).is_empty() {
            return Ok(Loss {
                is_incomplete: can_lose_unknown_machines(instance, operation),
                ..Loss::default()
            });
        }

        let reading = Box::pin(self.read(instance, operation, &claims, &mut workloads));
        let result = timeout(self.clock.as_ref(), READ_TIMEOUT, reading).await;
        match result {
            Ok(Ok(())) => workloads.is_incomplete = false,
            result => tracing::info!(uid = instance.metadata.uid, ?result, "cannot list the workloads"),
        }
        Ok(assess(instance, operation, &claims, &workloads))
    }

    /// Returns the claims of a tenant cluster. No controller acts on an undecodable one.
    async fn claims(&self, instance: &VirtualClusterInstance) -> Result<Vec<NodeClaim>, ObjectError> {
        let claims = self.objects.api::<NodeClaim>().within(instance.namespace());
        let own = claims.select(|claim| claim.status.tenant_uid == instance.metadata.uid);
        Ok(own.await?.into_iter().map(|claim| claim.object).collect())
    }

    async fn read(
        &self,
        instance: &VirtualClusterInstance,
        operation: Operation<'_>,
        claims: &[NodeClaim],
        into: &mut Workloads,
    ) -> Result<(), BoxError> {
        let reports = self.objects.api::<NodeObservation>().local();
        let mut missing = Vec::new();
        if let Some(report) = reports.within(instance.namespace()).get_opt(instance.name()).await? {
            missing = missing_nodes(claims, &report.object.spec.nodes);
            let nodes = report
                .object
                .spec
                .nodes
                .into_iter()
                .filter(|node| node.has_local_volumes);
            into.nodes_with_volumes = nodes.map(|node| node.name).collect();
        }

        let status = &instance.status;
        let is_stored = InstanceKind::of(instance) == InstanceKind::Tenant && !status.has_state_in_cluster();
        let stores = self.objects.api::<TenantStore>().within(instance.namespace()).local();
        if is_stored && stores.get_opt(instance.name()).await?.is_none() {
            // It has no key space before it is placed.
            return Ok(());
        }
        let has_run = !status.kubernetes_version.is_empty() || space::has_condition(instance, space::INITIALIZED);

        let mut resources = Vec::new();
        let stops_pods = status.helm.is_some() || !claims.is_empty();
        if operation.is_sleep() && stops_pods {
            resources.extend([Resource::MutatingWebhooks, Resource::ValidatingWebhooks]);
            resources.extend([Resource::Namespaces, Resource::Services]);
        }
        resources.extend([Resource::Volumes, Resource::Jobs, Resource::Pods]);

        let mut contents = Contents {
            workloads: into,
            webhooks: Webhooks::default(),
        };
        for resource in resources {
            if matches!(resource, Resource::Namespaces | Resource::Services) && contents.webhooks.is_empty() {
                continue;
            }
            if is_stored {
                self.read_store(&instance.metadata.uid, resource, &mut contents).await?;
            } else if has_run && !status.is_asleep() {
                self.read_api(instance, resource, &mut contents).await?;
            }
        }
        into.webhooks = contents.webhooks.finish();

        // Any volume may be on a machine whose Node object was deleted.
        if !into.volumes.is_empty() {
            into.nodes_with_volumes.extend(missing);
        }
        Ok(())
    }

    async fn read_store(&self, tenant: &str, resource: Resource, into: &mut Contents<'_>) -> Result<(), BoxError> {
        let prefix = resource.prefix();
        let mut request = pb::RangeRequest {
            key: prefix.clone().into(),
            range_end: keys::prefix_end(prefix.as_bytes()).into(),
            limit: PAGE_SIZE,
            keys_only: matches!(resource, Resource::Volumes),
            ..Default::default()
        };

        for _ in 0..MAX_PAGES {
            let page = self.tenants.range(&Access::tenant(tenant), request.clone()).await?;
            for object in &page.kvs {
                let name = printable(&String::from_utf8_lossy(
                    object.key.get(prefix.len()..).unwrap_or_default(),
                ));
                into.add(resource, name, Encoded::Protobuf(&object.value))?;
                tokio::task::yield_now().await;
            }

            let Some(last) = page.kvs.last().filter(|_| page.more) else {
                return Ok(());
            };
            // The next page begins at the first key after the last one.
            request.key = [&last.key[..], &[0_u8][..]].concat().into();
            // The first read has brought the local replica up to date.
            request.serializable = true;
        }
        Err("there are too many objects".into())
    }

    async fn read_api(
        &self,
        instance: &VirtualClusterInstance,
        resource: Resource,
        into: &mut Contents<'_>,
    ) -> Result<(), BoxError> {
        let clusters = self.clusters.as_ref().ok_or("there is no tunnel")?;
        let (recipient, scope) = recipient(instance);
        let (group, plural) = resource.names();

        let mut api = recipient.client(clusters.clone(), self.clock.clone());
        api.bounds.page_objects = PAGE_SIZE as usize;
        api.bounds.pages = MAX_PAGES;

        let mut left = PAGE_SIZE as usize * MAX_PAGES;
        let mut add = |object: serde_json::Value| {
            left = left.checked_sub(1).ok_or("there are too many objects")?;
            let text = |field: &str| object["metadata"][field].as_str().unwrap_or_default();
            let name = match text("namespace") {
                "" => printable(text("name")),
                namespace => printable(&format!("{namespace}/{}", text("name"))),
            };
            into.add(resource, name, Encoded::Json(object))
        };

        let mut result = Ok(());
        let visit = |object| {
            result = add(object);
            if result.is_ok() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        api.for_each(&Selection::at(format!("{group}{scope}/{plural}")), visit)
            .await?;
        result
    }
}

/// Returns the names of the nodes that have joined, but are no longer reported.
fn missing_nodes(claims: &[NodeClaim], reported: &[NodeReport]) -> Vec<String> {
    claims
        .iter()
        .filter(|claim| claim.status.conditions.is_true(REGISTERED))
        .filter(|claim| reported.iter().all(|node| node.name != claim.metadata.name))
        .map(|claim| claim.metadata.name.clone())
        .collect()
}

/// Returns the API server of an instance, and the part of a path that selects its namespace.
fn recipient(instance: &VirtualClusterInstance) -> (Recipient, String) {
    let id = instance.metadata.uid.clone();
    let (principal, target, scope) = match InstanceKind::of(instance) {
        InstanceKind::Space => {
            let scope = format!("/namespaces/{}", instance.spec.cluster_ref.namespace);
            (space::identity(&id, USER, ["view"]), Target::Cluster, scope)
        }
        InstanceKind::Tenant => {
            let principal = Principal {
                user: USER.to_owned(),
                groups: vec![GROUP_TENANT_ADMINS.to_owned(), GROUP_AUTHENTICATED.to_owned()],
                ..Principal::default()
            };
            (principal, Target::Tenant { id }, String::new())
        }
    };
    let recipient = Recipient {
        cluster: host(instance).to_owned(),
        target,
        principal,
        max_response_bytes: MAX_RESPONSE_BYTES,
    };
    (recipient, scope)
}

fn printable(name: &str) -> String {
    name.chars()
        .filter(char::is_ascii_graphic)
        .take(MAX_NAME_CHARS)
        .collect()
}

// These types declare only the fields of `k8s.io/api` that matter, for both protobuf and JSON.

#[derive(Message)]
struct Envelope {
    #[prost(bytes = "bytes", tag = "2")]
    raw: Bytes,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct Namespace {
    #[prost(message, required, tag = "1")]
    metadata: Metadata,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct Pod {
    #[prost(message, required, tag = "1")]
    metadata: Metadata,
    #[prost(message, required, tag = "2")]
    spec: PodSpec,
    #[prost(message, required, tag = "3")]
    status: PodStatus,
}

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Metadata {
    #[prost(btree_map = "string, string", tag = "11")]
    labels: BTreeMap<String, String>,
    #[prost(btree_map = "string, string", tag = "12")]
    annotations: BTreeMap<String, String>,
    #[prost(message, repeated, tag = "13")]
    owner_references: Vec<Owner>,
}

#[derive(Message, Deserialize)]
struct Owner {}

#[derive(Message, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct PodSpec {
    #[prost(string, tag = "3")]
    restart_policy: String,
    #[prost(string, tag = "10")]
    node_name: String,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct PodStatus {
    #[prost(string, tag = "1")]
    phase: String,
}

impl Pod {
    fn add(self, name: String, into: &mut Contents<'_>) {
        if !matches!(self.status.phase.as_str(), "Succeeded" | "Failed") {
            let node = printable(&self.spec.node_name);
            into.webhooks.add_pod(&name, &node, &self.metadata.labels);
            into.workloads.pods.push(loss::Pod {
                name,
                node,
                is_protected: self
                    .metadata
                    .annotations
                    .get(DO_NOT_DISRUPT)
                    .is_some_and(|value| value == "true"),
                is_replaceable: !self.metadata.owner_references.is_empty() && self.spec.restart_policy == "Always",
            });
        }
    }
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct Job {
    #[prost(message, required, tag = "3")]
    status: JobStatus,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct JobStatus {
    #[prost(message, repeated, tag = "1")]
    conditions: Vec<JobCondition>,
}

#[derive(Message, Deserialize)]
#[serde(default)]
struct JobCondition {
    #[prost(string, tag = "1")]
    #[serde(rename = "type")]
    kind: String,
    #[prost(string, tag = "2")]
    status: String,
}

impl Job {
    fn add(self, name: String, into: &mut Workloads) {
        let is_end = |c: &JobCondition| matches!(c.kind.as_str(), "Complete" | "Failed") && c.status == "True";
        if !self.status.conditions.iter().any(is_end) {
            into.jobs.push(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::{Condition, Timestamp};

    #[test]
    fn region_that_is_cut_off_may_have_unknown_machines() {
        let values = "privateNodes: {enabled: true, autoNodes: [{provider: p, dynamic: [{name: workers}]}]}";
        let definition = serde_json::json!({"helmRelease": {"values": values}});
        let tenant = serde_json::json!({"spec": {"template": definition}, "status": {"virtualCluster": definition}});
        let mut tenant: VirtualClusterInstance = serde_json::from_value(tenant).unwrap();
        assert!(!can_lose_unknown_machines(&tenant, Operation::Sleep));
        tenant.status.store.cut_off_since = Some(Timestamp::default());
        assert!(can_lose_unknown_machines(&tenant, Operation::Sleep));
        assert!(!can_lose_unknown_machines(&tenant, Operation::Update(&tenant)));
        let without_pools = VirtualClusterInstance::default();
        assert!(can_lose_unknown_machines(&tenant, Operation::Update(&without_pools)));
    }

    #[test]
    fn node_is_missing_only_after_it_has_joined() {
        let mut claims = [NodeClaim::default()];
        assert!(missing_nodes(&claims, &[]).is_empty());
        let joined = Condition::yes(REGISTERED, "", "");
        claims[0].status.conditions.set(joined, 0, Timestamp::default());
        assert_eq!(missing_nodes(&claims, &[]).len(), 1);
        assert!(missing_nodes(&claims, &[NodeReport::default()]).is_empty());
    }
}
