//! Well-known labels, annotations and resource names of nodes and pods.

/// Node label: name of the NodeType.
pub const NODE_TYPE: &str = "vcluster.com/node-type";
/// Node label: name of the type within its provider.
pub const INSTANCE_TYPE: &str = "node.kubernetes.io/instance-type";
/// Node label: name of a NodeProvider that has a `kubernetes` module, whose pods select their nodes with it.
pub const NODE_PROVIDER: &str = "vcluster.loft.sh/node-provider";
/// Node label: name of the NodeProfile.
pub const NODE_PROFILE: &str = "vcluster.com/node-profile";
/// Node label: name of the pool.
pub const NODE_POOL: &str = "karpenter.sh/nodepool";
/// Node label: UID of the NodeClaim. The agent sets it, and deletes the node when that claim is gone.
pub const CLAIM_UID: &str = "hanse.dev/node-claim-uid";
/// Label of nodes and property of node types: `true` if kwok runs the node, so that no container runs on it.
pub const SIMULATED: &str = "hanse.dev/simulated";
/// Label of simulated nodes, which `kubectl get nodes` shows as their role.
pub const SIMULATED_ROLE: &str = "node-role.kubernetes.io/simulated";
/// Node label: [`ON_DEMAND`] (the default) or [`SPOT`].
pub const CAPACITY_TYPE: &str = "karpenter.sh/capacity-type";
/// Capacity type of machines that the provider does not take back.
pub const ON_DEMAND: &str = "on-demand";
/// Capacity type of machines that the provider may take back at any time.
pub const SPOT: &str = "spot";
/// Node label: the machine's region.
pub const REGION: &str = "topology.kubernetes.io/region";
/// Node label: the machine's zone. The default is `global`.
pub const ZONE: &str = "topology.kubernetes.io/zone";
/// Node label: the machine's multi-node NVLink domain.
pub const NVLINK_DOMAIN: &str = "nvidia.com/gpu.clique";
/// Node label: the GPU model that quotas and reservations count, such as `h100`.
pub const GPU_MODEL: &str = "hanse.dev/gpu-model";
/// Node label: the number of physical GPUs that quotas, reservations and bills count.
pub const GPU_COUNT: &str = "hanse.dev/gpu-count";
/// Pod or node annotation: `true` prevents voluntary removal of the node.
pub const DO_NOT_DISRUPT: &str = "karpenter.sh/do-not-disrupt";
/// Key of the `NoSchedule` taint of a node that is being drained.
pub const DISRUPTED_TAINT: &str = "karpenter.sh/disrupted";
/// Pod annotation: name of its gang, within its namespace.
pub const GANG_NAME: &str = "hanse.dev/gang-name";
/// Pod annotation: number of pods in its gang.
pub const GANG_SIZE: &str = "hanse.dev/gang-size";
/// Pod annotation: what the nodes of its gang share, `zone` (the default) or `nvlink`.
pub const GANG_TOPOLOGY: &str = "hanse.dev/gang-topology";
/// Prefix of a project's limit on the GPUs of one model, as in `gpu.hanse.dev/h100`.
pub const GPU_QUOTA_PREFIX: &str = "gpu.hanse.dev/";
/// Name of a project's limit on the number of claims that hold a provider's machine.
pub const CLAIM_QUOTA: &str = "nodeclaims";
/// Name of a project's limit on the GPUs of those machines, of all models together.
pub const ALL_GPUS_QUOTA: &str = "nodeclaims.gpus";
/// Extended resources that are whole GPUs.
pub const GPU_RESOURCES: [&str; 2] = ["nvidia.com/gpu", "amd.com/gpu"];
