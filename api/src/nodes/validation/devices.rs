//! Validation of the devices of a node type.

use crate::name::check_subdomain;
use crate::nodes::devices::{Devices, parse_version};
use crate::nodes::findings::{Findings, entry};
use crate::nodes::{ResourceList, gpus};

/// Maximum number of entries in the `devices` of a node type.
const MAX_KINDS: usize = 8;
/// The limits of a ResourceSlice: its devices, their attributes and capacities together, and lengths in bytes.
const MAX_COUNT: u32 = 128;
const MAX_ATTRIBUTES: usize = 32;
const MAX_DOMAIN_BYTES: usize = 63;
const MAX_NAME_BYTES: usize = 32;
const MAX_VALUE_BYTES: usize = 64;

fn is_domain(name: &str) -> bool {
    name.len() <= MAX_DOMAIN_BYTES && check_subdomain(name).is_ok()
}

fn check_name(findings: &mut Findings, field: &str, key: &str) {
    let (domain, name) = key
        .split_once('/')
        .map_or((None, key), |(domain, name)| (Some(domain), name));
    let is_identifier = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.chars().all(|next| next.is_ascii_alphanumeric() || next == '_');
    if !is_identifier || name.len() > MAX_NAME_BYTES || !domain.is_none_or(is_domain) {
        let problem = "must be a C identifier of at most 32 bytes, optionally after a domain and a slash";
        findings.invalid(&entry(field, key), key, problem);
    }
}

fn check_values(findings: &mut Findings, field: &str, devices: &Devices) {
    let attributes = format!("{field}.attributes");
    if !findings.at_most(
        &attributes,
        devices.attributes.len() + devices.capacity.len(),
        MAX_ATTRIBUTES,
    ) {
        return;
    }

    let capacity = format!("{field}.capacity");
    findings.resources(&capacity, &devices.capacity);
    for key in devices.capacity.keys() {
        check_name(findings, &capacity, key);
    }

    for (key, value) in &devices.attributes {
        check_name(findings, &attributes, key);
        let is_valid = match (&value.string, &value.version, value.int, value.bool) {
            (Some(text), None, None, None) => text.len() <= MAX_VALUE_BYTES,
            (None, Some(version), None, None) => parse_version(version).is_some(),
            (None, None, int, flag) => int.is_some() != flag.is_some(),
            _ => false,
        };
        if !is_valid {
            let remedy = "set exactly one of string (at most 64 bytes), int, bool and version (such as 9.0.0)";
            findings.required(&entry(&attributes, key), remedy);
        }
    }
}

/// Checks the devices of a node type that has `resources`.
pub(super) fn check(findings: &mut Findings, field: &str, all: &[Devices], resources: &ResourceList) {
    if !findings.at_most(field, all.len(), MAX_KINDS) {
        return;
    }

    for (index, devices) in all.iter().enumerate() {
        let field = format!("{field}[{index}]");
        if !is_domain(&devices.driver) {
            let problem = "must be the name of a DRA driver, such as gpu.nvidia.com";
            findings.invalid(&format!("{field}.driver"), &devices.driver, problem);
        }
        if !(1..=MAX_COUNT).contains(&devices.count) {
            let problem = format!("must be from 1 to {MAX_COUNT}");
            findings.invalid(&format!("{field}.count"), &devices.count.to_string(), &problem);
        }

        let resource = devices.resource();
        if resource.ends_with(['/', '-']) {
            let remedy = "set type, as in `type: {string: gpu}`, and for the type mig also profile";
            findings.required(&format!("{field}.attributes"), remedy);
        }
        if all[..index].iter().any(|earlier| earlier.resource() == resource) {
            findings.forbidden(&field, "an earlier entry has the same kind of device; raise its count");
        }
        if gpus::whole_resource(&resource).is_some() && gpus::includes_gpu(resources) {
            let problem = "the GPUs would be counted twice; declare them either in resources or in devices";
            findings.forbidden(&field, problem);
        }

        check_values(findings, &field, devices);
    }
}

#[cfg(test)]
mod tests {
    use crate::nodes::{NodeProvider, catalog, gpus, validation};
    use serde_json::{Value, json};

    fn provider(devices: &Value, gpus: u32) -> NodeProvider {
        let resources = json!({ "cpu": 1, "memory": "1Gi", "nvidia.com/gpu": gpus });
        let spec =
            json!({ "simulated": { "nodeTypes": [{ "name": "t", "resources": resources, "devices": devices }] } });
        serde_json::from_value(json!({ "metadata": { "name": "p" }, "spec": spec })).unwrap()
    }

    fn nvidia(driver: &str, kind: &str) -> Value {
        let attributes = json!({ "type": { "string": kind }, "profile": { "string": "1g.10gb" } });
        json!({ "driver": format!("{driver}.nvidia.com"), "count": 14, "attributes": attributes })
    }

    #[test]
    fn devices_count_as_the_resources_of_a_device_plugin_do() {
        for (devices, expected) in [
            (json!([nvidia("gpu", "gpu"), nvidia("compute-domain", "channel")]), 14),
            (json!([nvidia("gpu", "gpu"), nvidia("gpu", "mig")]), 16),
            (json!([{ "driver": "gpu.amd.com", "count": 2 }]), 2),
            (json!([{ "driver": "dra.net", "count": 2 }]), 0),
        ] {
            let provider = provider(&devices, 0);
            assert!(validation::validate_provider(None, &provider).is_empty(), "{devices}");
            let spec = catalog::node_types(&provider).remove(0).spec;
            assert_eq!(gpus::physical(&spec.properties, &spec.resources), expected, "{devices}");
        }
    }

    #[test]
    fn errors_name_the_field() {
        let with = |key: &str, value: Value| json!([{ "driver": "dra.net", "count": 1, key: value }]);
        for (devices, gpus, expected) in [
            (json!([nvidia("gpu", "gpu")]), 14, "devices[0]"),
            (json!([nvidia("gpu", "gpu"), nvidia("gpu", "gpu")]), 0, "devices[1]"),
            (with("driver", json!("gpu.nvidia.com")), 0, "attributes"),
            (with("driver", json!("")), 0, "driver"),
            (with("count", json!(129)), 0, "count"),
            (with("attributes", json!({ "a-b": { "int": 1 } })), 0, "[a-b]"),
            (with("attributes", json!({ "a": { "version": "1.04.0" } })), 0, "[a]"),
            (with("capacity", json!({ "memory": "much" })), 0, "[memory]"),
        ] {
            let errors = validation::validate_provider(None, &provider(&devices, gpus));
            assert!(errors.len() == 1 && errors[0].field.ends_with(expected), "{errors:?}");
        }
    }
}
