//! The names that a quota may limit. Those of compute resources are the names of a Kubernetes ResourceQuota.

use super::Amounts;
use crate::name::{check_subdomain, label_value_errors, qualified_name_errors};
use crate::nodes::labels::{ALL_GPUS_QUOTA, CLAIM_QUOTA, GPU_QUOTA_PREFIX};
use crate::quantity::Quantity;

pub(super) const INSTANCES: &str = "virtualclusterinstances";
/// Names for error messages.
pub(super) const COMPUTE_EXAMPLES: &str =
    "a name such as pods, requests.cpu, limits.memory, requests.nvidia.com/gpu, requests.storage or count/secrets";

/// A resource of tenant clusters whose objects count against quotas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CountedResource {
    /// Plural name, followed by the API group if there is one.
    pub name: &'static str,
    /// Prefix of the keys under which kube-apiserver stores the objects.
    pub prefix: &'static str,
}

const fn resource(name: &'static str, prefix: &'static str) -> CountedResource {
    CountedResource { name, prefix }
}

/// All resources whose objects count against quotas.
pub const COUNTED_RESOURCES: &[CountedResource] = &[
    CountedResource::PODS,
    CountedResource::CLAIMS,
    CountedResource::SERVICES,
    resource("configmaps", "/registry/configmaps/"),
    resource("secrets", "/registry/secrets/"),
    resource("replicationcontrollers", "/registry/controllers/"),
    resource("resourcequotas", "/registry/resourcequotas/"),
    resource("endpoints", "/registry/services/endpoints/"),
    resource("deployments.apps", "/registry/deployments/"),
    resource("replicasets.apps", "/registry/replicasets/"),
    resource("statefulsets.apps", "/registry/statefulsets/"),
    resource("daemonsets.apps", "/registry/daemonsets/"),
    resource("jobs.batch", "/registry/jobs/"),
    resource("cronjobs.batch", "/registry/cronjobs/"),
    resource("ingresses.networking.k8s.io", "/registry/ingress/"),
    CountedResource::DEVICE_CLAIMS,
];

impl CountedResource {
    /// Pods.
    pub const PODS: Self = resource("pods", "/registry/pods/");
    /// PersistentVolumeClaims.
    pub const CLAIMS: Self = resource("persistentvolumeclaims", "/registry/persistentvolumeclaims/");
    /// ResourceClaims. Their GPUs count together with those of pods.
    pub const DEVICE_CLAIMS: Self = resource("resourceclaims.resource.k8s.io", "/registry/resourceclaims/");
    /// Services.
    pub const SERVICES: Self = resource("services", "/registry/services/specs/");

    /// Returns the resource whose objects the quota `name` limits, or `None` if it cannot be enforced.
    pub fn of_quota(name: &str) -> Option<Self> {
        let counted = |resource: &&Self| {
            name.strip_prefix("count/") == Some(resource.name) || (name == resource.name && resource.has_short_name())
        };
        if let Some(resource) = COUNTED_RESOURCES.iter().find(counted) {
            return Some(*resource);
        }

        if let Some((class, rest)) = name.split_once(".storageclass.storage.k8s.io/") {
            let is_valid = check_subdomain(class).is_ok() && [Self::CLAIMS.name, "requests.storage"].contains(&rest);
            return is_valid.then_some(Self::CLAIMS);
        }
        match name {
            "requests.storage" => return Some(Self::CLAIMS),
            "services.nodeports" | "services.loadbalancers" => return Some(Self::SERVICES),
            _ => {}
        }

        let base = base_name(name);
        let is_qualified = base != name;
        let is_standard = ["cpu", "memory", "ephemeral-storage"].contains(&base) || is_huge_pages(base);
        let is_extended = is_qualified && base.contains('/') && qualified_name_errors(base).is_empty();
        (is_standard || is_extended).then_some(Self::PODS)
    }

    /// Returns true if a quota can also limit the number of objects without the prefix `count/`.
    pub fn has_short_name(&self) -> bool {
        !self.name.contains('.') && self.name != "endpoints"
    }
}

/// Returns a name without `requests.` or `limits.`.
pub fn base_name(name: &str) -> &str {
    let base = name.strip_prefix("requests.").or_else(|| name.strip_prefix("limits."));
    base.unwrap_or(name)
}

fn is_huge_pages(base: &str) -> bool {
    let size = base.strip_prefix("hugepages-");
    size.is_some_and(|size| size.len() <= 16 && size.parse::<Quantity>().is_ok())
}

fn is_bytes(name: &str) -> bool {
    let base = base_name(name);
    ["memory", "ephemeral-storage", "storage"].contains(&base)
        || is_huge_pages(base)
        || name.ends_with("/requests.storage")
}

/// Returns true if a limit may have a fraction.
pub(super) fn is_divisible(name: &str) -> bool {
    base_name(name) == "cpu" || is_bytes(name)
}

/// Returns the unit in which the limit `name` is divided between regions.
pub fn share_unit(name: &str) -> Quantity {
    match base_name(name) {
        "cpu" => Quantity::from_millis(100),
        _ if is_bytes(name) => Quantity::whole(1 << 20),
        _ => Quantity::ONE,
    }
}

/// Formats an amount in the unit that is usual for `name`.
pub fn format_amount(name: &str, amount: Quantity) -> String {
    if is_bytes(name) {
        amount.to_bytes_string()
    } else {
        amount.to_string()
    }
}

/// Returns true if `name` is `kind[.active][<selector>NAME]`.
fn is_count(name: &str, kind: &str, selector: &str) -> bool {
    let Some(rest) = name.strip_prefix(kind) else {
        return false;
    };
    let rest = rest.strip_prefix(".active").unwrap_or(rest);
    rest.is_empty()
        || rest
            .strip_prefix(selector)
            .is_some_and(|name| check_subdomain(name).is_ok())
}

/// Returns true if `name` limits a number of tenant clusters or spaces.
pub(super) fn is_instance_count(name: &str) -> bool {
    is_count(name, INSTANCES, ".template=") || is_count(name, "spaceinstances", ".template=")
}

/// Returns `name` without the prefix `count/`, which vCluster Platform also accepts for its own kinds.
pub(super) fn canonical(name: &str) -> &str {
    let short = name.strip_prefix("count/");
    short
        .filter(|short| is_instance_count(short) || is_count(short, CLAIM_QUOTA, ".provider="))
        .unwrap_or(name)
}

/// Returns true if `name` limits node claims or their GPUs.
pub(super) fn is_node_limit(name: &str) -> bool {
    is_count(name, CLAIM_QUOTA, ".provider=") || is_gpu_limit(name)
}

/// Returns true if `name` limits the GPUs of machines, of one model or of all.
pub fn is_gpu_limit(name: &str) -> bool {
    let model = name.strip_prefix(GPU_QUOTA_PREFIX);
    name == ALL_GPUS_QUOTA || model.is_some_and(|model| !model.is_empty() && label_value_errors(model).is_empty())
}

/// Returns the name of the limit on GPUs of `model`.
pub fn gpu_limit_name(model: &str) -> String {
    format!("{GPU_QUOTA_PREFIX}{model}")
}

/// Returns what one node claim counts for in a project's quota. Only a claim that holds a provider's machine counts.
/// Claims never sleep, so each of them is active.
pub fn node_amounts(provider: &str, gpu_model: &str, gpus: u32) -> Amounts {
    let mut amounts = Amounts::new();
    for kind in [CLAIM_QUOTA.to_owned(), format!("{CLAIM_QUOTA}.active")] {
        amounts.insert(format!("{kind}.provider={provider}"), Quantity::ONE);
        amounts.insert(kind, Quantity::ONE);
    }
    if gpus > 0 {
        amounts.insert(gpu_limit_name(gpu_model), Quantity::whole(gpus.into()));
        amounts.insert(ALL_GPUS_QUOTA.to_owned(), Quantity::whole(gpus.into()));
    }
    amounts
}

/// Returns what one instance counts for in instance quotas. `resource` is the plural name of its kind.
pub fn instance_amounts(resource: &str, is_active: bool, template: Option<&str>) -> Amounts {
    let mut suffixes = vec![String::new()];
    suffixes.extend(template.map(|template| format!(".template={template}")));
    if is_active {
        suffixes.push(".active".to_owned());
        suffixes.extend(template.map(|template| format!(".active.template={template}")));
        suffixes.extend(template.map(|template| format!(".template={template}.active")));
    }
    let amount = |suffix: String| (format!("{resource}{suffix}"), Quantity::ONE);
    suffixes.into_iter().map(amount).collect()
}
