//! Project quotas.

use crate::status::Cause;
use std::collections::BTreeMap;

/// Validates the limits of a compute quota, by resource name. `field` is the path of the map, for the errors.
pub fn validate_compute_limits(_field: &str, _limits: &BTreeMap<String, String>) -> Vec<Cause> {
    Vec::new() // PLACEHOLDER(quotas)
}
