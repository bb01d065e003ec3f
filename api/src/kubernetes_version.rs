//! Kubernetes versions of tenant clusters, and the rules for upgrades.

use crate::status::Cause;

/// Validates the syntax of a requested version, such as `1.34` or `v1.34.3`. `field` is its path, for the error.
pub fn validate(_field: &str, _version: &str) -> Option<Cause> {
    None // PLACEHOLDER(runtime)
}
