//! The `[kubernetes.limits]` section: what vClusters and spaces may do in the connected cluster.

use hanse_api::access::quota::Amounts;
use hanse_api::quantity::Quantity;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::num::NonZeroU32;

const DEFAULT_WRITE_KIB_PER_SECOND: NonZeroU32 = NonZeroU32::new(512).unwrap();
const DEFAULT_PROJECT_MIB: NonZeroU32 = NonZeroU32::new(1024).unwrap();

/// Limits of every vCluster and space.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct LimitsConfig {
    /// Maintains the [admission policy](docs/reference/shared-nodes.md#admission-policy) of vClusters and spaces, which
    /// needs Kubernetes 1.30.
    pub admission_policy: bool,
    /// Maximum grace period of a pod, in seconds.
    pub max_grace_period_seconds: u32,
    /// Limits on the objects in one namespace, by resource, as in `secrets` or `jobs.batch`. An entry replaces a
    /// [default](docs/reference/shared-nodes.md#storage-limits), or allows another resource.
    pub objects: BTreeMap<String, ObjectLimit>,
    /// [Total size](docs/reference/shared-nodes.md#storage-limits) of the objects in all namespaces of one project, in
    /// MiB of JSON.
    pub project_mib: NonZeroU32,
    /// Average rate at which one project may [write objects](docs/reference/shared-nodes.md#storage-limits), in KiB of
    /// JSON per second.
    pub write_kib_per_second: NonZeroU32,
    /// The most that the cluster [adds to a pod of a vCluster](docs/guides/quotas.md#on-shared-nodes), by resource
    /// name. The values are quantities, such as `64Mi`, which is the default for memory.
    #[schemars(with = "BTreeMap<String, String>")]
    pub pod_overhead: Amounts,
    /// What the admission policy allows in addition to its defaults.
    pub allow: AllowList,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            admission_policy: true,
            max_grace_period_seconds: 600,
            objects: BTreeMap::new(),
            project_mib: DEFAULT_PROJECT_MIB,
            write_kib_per_second: DEFAULT_WRITE_KIB_PER_SECOND,
            // vCluster adds an init container of this size to the pods of StatefulSets.
            pod_overhead: Amounts::from([
                ("cpu".to_owned(), Quantity::from_millis(30)),
                ("memory".to_owned(), Quantity::whole(64 << 20)),
            ]),
            allow: AllowList::default(),
        }
    }
}

/// What one namespace may store of one resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ObjectLimit {
    /// Maximum number of objects.
    pub count: u32,
    /// Maximum size of one object as text, in KiB.
    pub kib: u32,
}

/// Additions to the allow-list of the admission policy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AllowList {
    /// Keys of the taints that pods may tolerate.
    pub tolerations: Vec<String>,
    /// Names of PriorityClasses.
    pub priority_classes: Vec<String>,
    /// Names of RuntimeClasses.
    pub runtime_classes: Vec<String>,
    /// Keys of annotations, or prefixes that end in a slash.
    pub annotations: Vec<String>,
    /// Names of StorageClasses. The empty name stands for volumes without a class.
    pub storage_classes: Vec<String>,
    /// Drivers of inline CSI volumes.
    pub csi_drivers: Vec<String>,
    /// Domains that Ingresses may serve, with their subdomains. `{namespace}` stands for the host namespace.
    pub ingress_domains: Vec<String>,
    /// Features that are otherwise rejected.
    pub features: Vec<Feature>,
}

/// A feature of Kubernetes that the admission policy rejects by default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Feature {
    /// Pods that bypass the scheduler.
    NodeName,
    /// Hooks of this kind. The kubelet does not stop a pod while one runs.
    PostStart,
    /// Services of this type.
    NodePort,
    /// Services of this type.
    LoadBalancer,
    /// Services of this type.
    ExternalName,
    /// Services that choose their external IPs.
    ExternalIPs,
    /// Endpoints and EndpointSlices that users write.
    Endpoints,
    /// Claims that name or select a volume, or use a populator.
    VolumeName,
    /// Pods with dynamically allocated devices, which no quota on GPUs and no bill counts.
    ResourceClaims,
    /// NetworkPolicies of a space's users that allow traffic beyond its namespace.
    NetworkPolicies,
    /// Events that users, their pods or a syncer record. Only the agent counts them, with a delay.
    Events,
}
