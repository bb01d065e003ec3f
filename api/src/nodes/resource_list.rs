//! Labels, and amounts of resources.

use crate::quantity::Quantity;
use serde::de::{Deserialize, Deserializer, Error as _};
use serde_json::Value;
use std::collections::BTreeMap;

/// Labels or annotations.
pub type Labels = BTreeMap<String, String>;
/// Kubernetes quantities as they are written, such as `64Gi`, by resource name.
pub type ResourceList = BTreeMap<String, String>;

/// Decodes a list whose quantities may also be numbers, as in Kubernetes.
pub(super) fn quantities<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ResourceList, D::Error> {
    let text = |(name, value): (String, Value)| match value {
        Value::String(text) => Ok((name, text)),
        Value::Number(number) => Ok((name, number.to_string())),
        _ => Err(D::Error::custom("each quantity must be a string or a number")),
    };
    BTreeMap::<String, Value>::deserialize(deserializer)?
        .into_iter()
        .map(text)
        .collect()
}

/// Returns the amount of `resource` in `list`. A missing or malformed quantity is zero.
pub fn amount(list: &ResourceList, resource: &str) -> Quantity {
    list.get(resource)
        .and_then(|text| text.parse().ok())
        .unwrap_or(Quantity::ZERO)
}
