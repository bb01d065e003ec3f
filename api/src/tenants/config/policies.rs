//! `policies.resourceQuota` and `policies.limitRange`.
//!
//! Only the entries that the definition lists apply. The defaults of the vCluster chart are not added.

use super::objects::LIMIT_RANGE_NAME;
use super::reader::{Reader, field};
use crate::access::quota::validate_compute_limits;
use crate::name::{label_value_errors, qualified_name_errors};
use crate::quantity::Quantity;
use crate::status::Cause;
use serde_json::json;
use std::collections::BTreeMap;

const QUOTA: &str = "policies.resourceQuota";
const LIMIT_RANGE: &str = "policies.limitRange";
/// The amounts of a LimitRange. For each resource, none may exceed a later one.
const AMOUNTS: [&str; 4] = ["min", "defaultRequest", "default", "max"];

type StringMap = BTreeMap<String, String>;

/// The `enabled` setting of a policy.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Enabled {
    Yes,
    No,
    /// The policy applies if the other one is explicitly enabled, as in vCluster.
    Auto,
    /// The policy applies if it has entries.
    Unset,
}

impl Enabled {
    fn read(values: &mut Reader, section: &str) -> Self {
        let path = format!("{section}.enabled");
        match values.string(&path).as_deref() {
            None => Self::Unset,
            Some("true") => Self::Yes,
            Some("false") => Self::No,
            Some("auto") => Self::Auto,
            Some(_) => values.reject(&path, "must be true, false or auto").unwrap_or(Self::No),
        }
    }

    fn applies(self, other: Self) -> bool {
        match self {
            Self::Yes | Self::Unset => true,
            Self::Auto => other == Self::Yes,
            Self::No => false,
        }
    }
}

/// Reads the limits of the quota, and the JSON manifest of the LimitRange, which is empty if there is none.
pub(super) fn quota_and_limit_range(values: &mut Reader) -> (StringMap, String) {
    let has_quota = Enabled::read(values, QUOTA);
    let has_range = Enabled::read(values, LIMIT_RANGE);
    for (section, applies) in [
        (QUOTA, has_quota.applies(has_range)),
        (LIMIT_RANGE, has_range.applies(has_quota)),
    ] {
        if !applies {
            values.take(section);
        }
    }

    let quota = quota(values);
    let range = limit_range(values);
    // Without entries, these ask for the defaults of the chart.
    if has_quota == Enabled::Yes && quota.is_empty() {
        values.ignore(&format!("{QUOTA}.enabled"));
    }
    if has_range == Enabled::Yes && range.is_empty() {
        values.ignore(&format!("{LIMIT_RANGE}.enabled"));
    }
    (quota, range)
}

fn check_limit(resource: &str, amount: &str) -> Option<Cause> {
    validate_compute_limits("", &StringMap::from([(resource.to_owned(), amount.to_owned())])).pop()
}

fn quota(values: &mut Reader) -> StringMap {
    let path = format!("{QUOTA}.quota");
    let mut limits = values.string_map(&path);
    limits.retain(|resource, amount| {
        let path = format!("{path}.{resource}");
        // A definition that is shared with vCluster may limit resources that Hanse does not count.
        if check_limit(resource, "1").is_some() {
            values.ignore(&path);
            return false;
        }
        let Some(error) = check_limit(resource, amount) else {
            return true;
        };
        values.errors.push(Cause {
            field: field(&path),
            ..error
        });
        false
    });
    limits
}

fn limit_range(values: &mut Reader) -> String {
    let errors_before = values.errors.len();
    let amounts = AMOUNTS.map(|name| (name, values.string_map(&format!("{LIMIT_RANGE}.{name}"))));
    if amounts.iter().all(|(_, resources)| resources.is_empty()) {
        return String::new();
    }
    check_amounts(values, &amounts);

    let mut metadata = json!({ "name": LIMIT_RANGE_NAME });
    for name in ["labels", "annotations"] {
        let path = format!("{LIMIT_RANGE}.{name}");
        let entries = values.string_map(&path);
        for (key, value) in &entries {
            let mut reasons = qualified_name_errors(key);
            if name == "labels" {
                reasons.extend(label_value_errors(value));
            }
            if let Some(reason) = reasons.first() {
                values.reject::<()>(&format!("{path}.{key}"), reason);
            }
        }
        if !entries.is_empty() {
            metadata[name] = json!(entries);
        }
    }
    if values.errors.len() > errors_before {
        return String::new();
    }

    let mut limit = json!({ "type": "Container" });
    for (name, resources) in amounts.iter().filter(|(_, resources)| !resources.is_empty()) {
        limit[*name] = json!(resources);
    }
    json!({ "apiVersion": "v1", "kind": "LimitRange", "metadata": metadata, "spec": { "limits": [limit] } }).to_string()
}

fn check_amounts(values: &mut Reader, amounts: &[(&str, StringMap)]) {
    let mut lower_bounds: BTreeMap<&str, (&str, Quantity)> = BTreeMap::new();
    for (name, resources) in amounts {
        for (resource, amount) in resources {
            let reason = match amount.parse::<Quantity>() {
                _ if !is_container_resource(resource) => {
                    "must be cpu, memory, ephemeral-storage or an extended resource".to_owned()
                }
                Err(error) => error.to_string(),
                Ok(amount) => match lower_bounds.insert(resource.as_str(), (*name, amount)) {
                    Some((lower, bound)) if bound > amount => format!("must not be less than {lower}"),
                    _ => continue,
                },
            };
            values.reject::<()>(&format!("{LIMIT_RANGE}.{name}.{resource}"), &reason);
        }
    }
}

fn is_container_resource(name: &str) -> bool {
    let is_extended = name.contains('/') || name.starts_with("hugepages-");
    matches!(name, "cpu" | "memory" | "ephemeral-storage") || is_extended && qualified_name_errors(name).is_empty()
}
