//! The defaults, the templates, the node provider and the app that `hanse up` installs.

use hanse_api::access::limits::DEFAULTS_NAME;
use hanse_api::kinds::PLATFORM_NAMESPACE;
use hanse_local::error::{Error, Result};
use serde_json::{Value, json};

const MANIFESTS: [&str; 3] = [
    include_str!("templates/small.yaml"),
    include_str!("templates/standard.yaml"),
    include_str!("templates/gpu.yaml"),
];

/// Returns the built-in templates.
pub(super) fn built_in() -> Result<Vec<Value>> {
    let parse = |text: &&str| {
        serde_saphyr::from_str::<Value>(text).map_err(|e| Error::failed(format!("a built-in template is invalid: {e}")))
    };
    MANIFESTS.iter().map(parse).collect()
}

/// Returns the ConfigMap that gives simulated nodes to tenant clusters that cannot get real ones.
pub(super) fn limits() -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": { "namespace": PLATFORM_NAMESPACE, "name": DEFAULTS_NAME },
        "data": { "project.default-simulated-nodes": "3" },
    })
}

/// Returns the provider of simulated nodes, which the template `gpu` uses.
pub(super) fn node_provider() -> Result<Value> {
    serde_saphyr::from_str(include_str!("provider.yaml"))
        .map_err(|e| Error::failed(format!("the built-in node provider is invalid: {e}")))
}

/// Returns the sample app.
pub(super) fn sample_app() -> Result<Value> {
    serde_saphyr::from_str(include_str!("app.yaml"))
        .map_err(|e| Error::failed(format!("the sample app is invalid: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::nodes::NodeProvider;
    use hanse_api::nodes::validation::validate_provider;
    use hanse_api::tenants::config::TenantConfig;
    use hanse_api::tenants::{VirtualClusterInstance, VirtualClusterTemplate};

    #[test]
    fn built_in_provider_is_valid_and_has_no_unknown_fields() {
        let manifest = node_provider().unwrap();
        let provider: NodeProvider = serde_json::from_value(manifest.clone()).unwrap();
        let causes = validate_provider(None, &provider);
        assert!(causes.is_empty(), "{causes:?}");
        assert_eq!(json!(provider.spec), manifest["spec"]);
    }

    #[test]
    fn built_in_templates_render_without_parameters_and_use_only_supported_settings() {
        let tenant = json!({ "metadata": { "name": "dev", "namespace": "p-default" }, "spec": {} });
        let tenant: VirtualClusterInstance = serde_json::from_value(tenant).unwrap();
        for template in built_in().unwrap() {
            let template: VirtualClusterTemplate = serde_json::from_value(template).unwrap();
            let name = &template.metadata.name;
            let spec = &template.spec;
            assert_eq!(hanse_template::validate(spec), [], "{name}");
            for version in spec.versions.iter().map(|v| v.version.as_str()).chain([""]) {
                let selected = hanse_template::select(spec, version).unwrap();
                let config = TenantConfig::parse(&hanse_template::render(selected, &tenant, None).unwrap());
                assert!(
                    config.errors.is_empty() && config.unsupported.is_empty(),
                    "{name} {version}: {config:?}"
                );
                // Sleep would release the nodes of running jobs.
                let sleeps = config.sleep.after_inactivity.is_some();
                assert_eq!(sleeps, config.private_nodes.is_none(), "{name} {version}: {config:?}");
                assert!(!config.resource_quota.is_empty(), "{name} {version}: {config:?}");
                assert_eq!(config.kubernetes_version, None, "{name} {version}");
            }
        }
    }
}
