//! Labels, and amounts of resources.

use crate::quantity::Quantity;
use std::collections::BTreeMap;

/// Labels or annotations.
pub type Labels = BTreeMap<String, String>;
/// Kubernetes quantities as they are written, such as `64Gi`, by resource name.
pub type ResourceList = BTreeMap<String, String>;

/// Returns the amount of `resource` in `list`. A missing or malformed quantity is zero.
pub fn amount(list: &ResourceList, resource: &str) -> Quantity {
    list.get(resource)
        .and_then(|text| text.parse().ok())
        .unwrap_or(Quantity::ZERO)
}
