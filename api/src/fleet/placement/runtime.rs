//! The constraints that runtimes and backing stores put on placement.

use super::Rules;
use crate::access::Project;
use crate::fleet::Cluster;
use crate::fleet::intent::{BackingStore, Runtime};
use crate::tenants::VirtualClusterInstance;
use crate::tenants::config::{TenantConfig, helm};
use crate::tenants::virtual_cluster_instance::{definition, template_name};

const ENABLE_POD: &str = "set pod.enabled in the chart of its agent";

/// The problem of a host that could run the control plane, but none of its pods.
pub(super) const NO_NODES: (&str, &str) = (
    "it has no nodes for pods",
    "set privateNodes.enabled in vcluster.yaml to add machines, connect a Kubernetes cluster to use its nodes, or \
     request simulated nodes with --simulated-nodes or spec.simulatedNodes (0 for no nodes)",
);

/// Returns the runtime that `tenant` would have on `cluster`. [`runtime_problem`] says whether it can run there.
pub fn runtime_on(cluster: &Cluster, tenant: &VirtualClusterInstance, config: &TenantConfig) -> Runtime {
    let has_private_nodes = config.private_nodes.is_some();
    cluster.status.runtime_for(tenant.status.runtime, has_private_nodes)
}

/// Returns true if a new `tenant` expects nodes from its host, and `cluster` has no real ones.
pub fn lacks_nodes(cluster: &Cluster, tenant: &VirtualClusterInstance, config: &TenantConfig) -> bool {
    tenant.status.runtime.is_none()
        && matches!(cluster.status.runtime, Some(Runtime::Process | Runtime::Pod))
        && config.private_nodes.is_none()
        && tenant.spec.settings.simulated_nodes.is_none()
}

/// Returns true if `tenant` stays pending rather than start without nodes. One without a template or values has not
/// asked for the nodes of a Kubernetes cluster, so it starts where there is none, and can enable private nodes later.
fn needs_nodes(tenant: &VirtualClusterInstance) -> bool {
    let is_defined = template_name(tenant).is_some() || !definition(tenant).helm_release.values.is_empty();
    is_defined && tenant.status.default_simulated_nodes == 0
}

/// Returns the reason why the runtime of `cluster` cannot take `tenant`, and the remedy.
pub fn runtime_problem(
    cluster: &Cluster,
    tenant: &VirtualClusterInstance,
    config: &TenantConfig,
    project: &Project,
    rules: &Rules,
    has_simulated_nodes: bool,
) -> Option<(&'static str, &'static str)> {
    const RECREATE: &str = "create a new tenant cluster there";
    if tenant.status.has_state_in_cluster() {
        // After a deletion, it returns to the host that has kept its state.
        if tenant.status.placement.cluster.is_empty()
            && tenant.status.deletion.previous_cluster == cluster.metadata.name
        {
            let reason = "the project now has compute quotas, which do not work with backingStore: Cluster";
            let has_quota = !project.spec.quotas.compute_limits().names().is_empty();
            return has_quota.then_some((reason, "remove them"));
        }
        let reason = "the tenant cluster cannot move, because its state is stored in its host (backingStore: Cluster)";
        return Some((reason, RECREATE));
    }

    if tenant.spec.adoption.is_some() {
        if runtime_on(cluster, tenant, config) != Runtime::Helm {
            let reason = "it does not have the helm runtime, which an adopted vCluster needs";
            return Some((reason, "install the chart of its agent with rbac.workloads=true"));
        }
        if !project.spec.quotas.compute_limits().names().is_empty() {
            let reason = "the project has compute quotas, which do not work in an adopted vCluster";
            return Some((reason, "remove them"));
        }
    }

    match (tenant.status.runtime, runtime_on(cluster, tenant, config)) {
        (Some(Runtime::Helm), Runtime::Process | Runtime::Pod) => {
            Some(("it does not have the tenant cluster's runtime, helm", RECREATE))
        }
        (_, Runtime::Pod) if cluster.status.runtimes().all(|offered| offered != Runtime::Pod) => Some((
            "it does not have the tenant cluster's runtime, process or pod",
            ENABLE_POD,
        )),
        // A tenant that already has this runtime loses nothing, and must still be able to fail over.
        (None | Some(Runtime::Process), Runtime::Pod) if has_simulated_nodes => Some((
            "its pod runtime cannot simulate nodes, which needs an agent on a machine",
            "use only providers of real machines, without spec.simulatedNodes",
        )),
        (None, Runtime::Process | Runtime::Pod) if lacks_nodes(cluster, tenant, config) && needs_nodes(tenant) => {
            Some(NO_NODES)
        }
        (None, Runtime::Helm) if matches!(tenant.spec.settings.simulated_nodes, Some(1..)) => Some((
            "its helm runtime has real nodes, but simulated ones were requested",
            "remove spec.simulatedNodes",
        )),
        (None, Runtime::Helm) if rules.standby => Some((
            "its helm runtime cannot have a standby",
            "enable private nodes, or turn the standby off with `--standby=false` (spec.standby: false)",
        )),
        (None, Runtime::Helm) => {
            let has_quota =
                !project.spec.quotas.compute_limits().names().is_empty() || !config.resource_quota.is_empty();
            if has_quota && rules.backing_store == Some(BackingStore::Cluster) {
                let reason = "compute quotas are enforced in the tenant store, but the placement policy has \
                              backingStore: Cluster";
                return Some((reason, "choose another placement policy"));
            }
            // On a cluster that the user has named, the conditions of the tenant cluster give the exact fields.
            definition_problem(cluster, tenant, config).filter(|_| tenant.spec.cluster_ref.cluster.is_empty())
        }
        _ => None,
    }
}

fn definition_problem(
    cluster: &Cluster,
    tenant: &VirtualClusterInstance,
    config: &TenantConfig,
) -> Option<(&'static str, &'static str)> {
    if config.private_nodes.is_some() {
        return Some((
            "its helm runtime has no private nodes, and its agent does not offer the pod runtime",
            ENABLE_POD,
        ));
    }
    if tenant
        .spec
        .settings
        .simulated_gpus_per_node
        .is_some_and(|gpus| gpus > 0)
    {
        return Some(("its helm runtime has no simulated GPUs", "remove that setting"));
    }
    let reason = "its helm runtime does not allow this chart or these values (name the cluster to see the fields)";
    let result = helm::resolve(tenant, config, &cluster.status.default_chart_version);
    result.is_err().then_some((reason, "use a template"))
}
