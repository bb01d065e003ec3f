//! Manifests for role-based access control.

use serde_json::{Value, json};

/// API group of roles and bindings.
const RBAC_GROUP: &str = "rbac.authorization.k8s.io";
/// API version of roles and bindings.
pub const RBAC_VERSION: &str = "rbac.authorization.k8s.io/v1";

/// Builds a binding of `group` to `role`, named after the group.
pub fn binding(group: &str, role: &str) -> Value {
    json!({
        "apiVersion": RBAC_VERSION,
        "kind": "ClusterRoleBinding",
        "metadata": { "name": group },
        "roleRef": { "apiGroup": RBAC_GROUP, "kind": "ClusterRole", "name": role },
        "subjects": [{ "apiGroup": RBAC_GROUP, "kind": "Group", "name": group }],
    })
}
