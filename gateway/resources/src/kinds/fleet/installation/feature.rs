//! Features, under the names of vCluster Platform's licence API. Clients check them before offering a function. Only
//! implemented features are listed.

use serde_json::{Value, json};

/// Name and display name of each feature.
const FEATURES: &[(&str, &str)] = &[
    ("air-gapped-mode", "Air-gapped operation"),
    ("audit-logging", "Audit log"),
    ("cluster-access", "Direct access to connected clusters"),
    ("cluster-roles", "Roles"),
    ("connected-clusters", "Connected clusters"),
    ("ha-mode", "High availability"),
    ("multi-region-platform", "Multiple regions"),
    ("multiple-sso-providers", "Multiple identity providers"),
    ("oidc-provider", "OpenID Connect provider"),
    ("password-auth", "Password login"),
    ("secret-encryption", "Sealed secrets"),
    ("secrets", "Project and shared secrets"),
    ("sso-authentication", "Single sign-on"),
    ("vclusters", "Tenant clusters"),
];

/// Returns all features.
pub(crate) fn all() -> Vec<Value> {
    let feature = |(name, title): &(&str, &str)| {
        json!({
            "metadata": { "name": name },
            "spec": {},
            "status": { "name": name, "displayName": title, "module": "hanse", "status": "active", "internal": false },
        })
    };
    FEATURES.iter().map(feature).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn features_are_unique_sorted_and_active() {
        assert!(FEATURES.windows(2).all(|pair| pair[0].0 < pair[1].0));
        assert!(all().iter().all(|feature| feature["status"]["status"] == "active"));
    }
}
