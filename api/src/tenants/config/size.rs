//! The replicas and resources of a control plane with private nodes.

use super::reader::{Reader, field};
use crate::compatibility::{Finding, Impact};
use crate::fleet::intent::ControlPlaneSize;
use crate::quantity::Quantity;

pub(super) const SECTION: &str = "controlPlane.statefulSet";
pub(super) const REPLICAS: &str = "controlPlane.statefulSet.highAvailability.replicas";
const RESOURCES: &str = "controlPlane.statefulSet.resources";
const MAX_REPLICAS: u32 = 5;
/// Maximum slots of an inline definition. With the default limits, one user then cannot fill a connected cluster.
const MAX_INLINE_SLOTS: usize = 4;
/// Explains [`is_privileged`].
pub(super) const NEEDS_TEMPLATE: &str = "only a template may set limits above 4 CPUs or 4Gi, or request more than four \
     times 200m CPU and 512Mi for all replicas; ask an administrator for one that does";

pub(super) fn read(values: &mut Reader) -> ControlPlaneSize {
    let default = ControlPlaneSize::default();
    let replicas = values.string(REPLICAS).and_then(|text| {
        let count = text.parse::<u32>().ok().filter(|n| (1..=MAX_REPLICAS).contains(n));
        count.or_else(|| values.reject(REPLICAS, &format!("must be a whole number from 1 to {MAX_REPLICAS}")))
    });

    let cpu = [default.cpu_request, default.cpu_limit];
    let [cpu_request, cpu_limit] = request_and_limit(values, "cpu", ["50m", "64"], cpu);
    let memory = [default.memory_request, default.memory_limit].map(|bytes| bytes * 1000);
    let [memory_request, memory_limit] =
        request_and_limit(values, "memory", ["64Mi", "256Gi"], memory).map(|millis| millis / 1000);

    ControlPlaneSize {
        replicas: replicas.unwrap_or(default.replicas),
        cpu_request,
        cpu_limit,
        memory_request,
        memory_limit,
    }
}

/// Reads one resource, in thousandths of its unit. A default gives way to the other amount, if that is set.
fn request_and_limit(
    values: &mut Reader,
    name: &str,
    [min, max]: [&str; 2],
    [default_request, default_limit]: [u64; 2],
) -> [u64; 2] {
    let millis = |text: &str| text.parse().ok().map(Quantity::as_millis);
    let paths = ["requests", "limits"].map(|kind| format!("{RESOURCES}.{kind}.{name}"));
    let [request, limit] = paths.each_ref().map(|path| {
        let amount = millis(&values.string(path)?).filter(|n| (millis(min)..=millis(max)).contains(&Some(*n)));
        amount.or_else(|| values.reject(path, &format!("must be a quantity from {min} to {max}")))
    });

    let limit = limit.unwrap_or(default_limit.max(request.unwrap_or(0)));
    if request > Some(limit) {
        let [request_path, _] = &paths;
        values.reject::<()>(request_path, "must not exceed the limit");
    }
    [request.unwrap_or(default_request).min(limit), limit]
}

/// Returns true if only a template may request `size`.
pub(super) fn is_privileged(size: &ControlPlaneSize) -> bool {
    let default = ControlPlaneSize::default();
    size.slots() > MAX_INLINE_SLOTS || size.cpu_limit > default.cpu_limit || size.memory_limit > default.memory_limit
}

/// Returns the parts of `size` that the `process` runtime does not apply.
pub(super) fn lost_under_process(size: ControlPlaneSize) -> impl Iterator<Item = Finding> {
    let has_resources = ControlPlaneSize { replicas: 1, ..size } != ControlPlaneSize::default();
    let replicas = (size.replicas > 1).then_some((REPLICAS, "runs one replica"));
    let resources = has_resources.then_some((RESOURCES, "applies the limits of its agent"));
    replicas.into_iter().chain(resources).map(|(path, fact)| {
        let reason = format!("the process runtime {fact}; use `hanse move` to choose a cluster with the pod runtime");
        Finding::new(field(path), Impact::Lost, &reason)
    })
}

#[cfg(test)]
mod tests {
    use crate::tenants::config::{TenantConfig, admission};
    use crate::tenants::{Definition, VirtualClusterInstance};

    #[test]
    fn size_is_bounded_and_large_ones_need_a_template() {
        for (settings, slots, error) in [
            ("highAvailability: {replicas: '3'}", 3, ""),
            ("highAvailability: {replicas: 0}", 1, "from 1 to 5"),
            ("highAvailability: {replicas: 5}", 1, "only a template"),
            (
                "highAvailability: {replicas: 2}, resources: {requests: {memory: 513Mi}}",
                4,
                "",
            ),
            ("resources: {limits: {cpu: 100m}}", 1, ""),
            ("resources: {limits: {memory: 0}}", 1, "from 64Mi"),
            ("resources: {limits: {memory: 5Gi}}", 1, "only a template"),
            ("resources: {requests: {cpu: 8}}", 1, "only a template"),
            ("resources: {requests: {cpu: 1e30}}", 1, "to 64"),
            ("resources: {requests: {cpu: 1}, limits: {cpu: 0.4}}", 2, "exceed"),
        ] {
            let values = format!("privateNodes: {{enabled: true}}\ncontrolPlane: {{statefulSet: {{{settings}}}}}");
            let mut vci = VirtualClusterInstance::default();
            vci.spec.template = serde_json::from_value(Definition::with_values(values).to_value()).unwrap();
            let config = TenantConfig::of(&vci);
            let errors = admission::validate(None, &vci);
            assert_eq!(errors.is_empty(), error.is_empty(), "{settings}: {errors:?}");
            assert!(errors.iter().all(|found| found.message.contains(error)), "{errors:?}");
            assert_eq!(config.size_of(&vci).slots(), slots, "{settings}");
            assert!(config.size.cpu_request <= config.size.cpu_limit);
            let beyond = config.switches_beyond(&TenantConfig::default());
            assert_eq!(beyond.is_some(), error == "only a template");
        }
    }
}
