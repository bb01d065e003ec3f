//! The sections `privateNodes.joinNode` and `privateNodes.kubelet`.

use super::{list, required, taint, validate};
use crate::nodes::findings::MAX_ENTRIES;
use crate::nodes::setup::{Containerd, ImageRegistry, ImageServer, MAX_SETUP_BYTES, NodeSetup};
use crate::tenants::config::reader::Reader;
use crate::tenants::config::unsupported::report_remaining;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const JOIN: &str = "privateNodes.joinNode";
const KUBELET_CONFIG: &str = "privateNodes.kubelet.config";
/// The image of pod sandboxes, within an image registry.
const PAUSE_IMAGE: &str = "pause:3.10";
/// Fields of the kubelet's configuration that its claim or the control plane determines.
const RESERVED_FIELDS: &str = "authentication authorization clusterDomain providerID registerNode registerWithTaints \
                               rotateCertificates serverTLSBootstrap tlsCertFile tlsPrivateKeyFile";
/// Flags of the kubelet without which it would not be the node of its claim.
const RESERVED_FLAGS: &str = "bootstrap-kubeconfig cert-dir config config-dir hostname-override kubeconfig provider-id";

/// Reads both sections. `image_registry` replaces the image registry of default images, unless it is empty.
pub(crate) fn read(values: &mut Reader, image_registry: &str) -> NodeSetup {
    let path = |field: &str| format!("{JOIN}.nodeRegistration.{field}");
    let mut setup = NodeSetup {
        pre_install_commands: commands(values, "preInstallCommands"),
        pre_join_commands: commands(values, "preJoinCommands"),
        post_join_commands: commands(values, "postJoinCommands"),
        containerd: containerd(values, image_registry),
        taints: list(values, &path("taints"), MAX_ENTRIES, |item| Some(taint(item))),
        kubelet_args: list(values, &path("kubeletExtraArgs"), MAX_ENTRIES, kubelet_arg),
        kubelet_config: kubelet_config(values),
    };

    validate(values, |findings| findings.taints(&path("taints"), &setup.taints));
    if let Some(socket) = values.string(&path("criSocket")) {
        let endpoint = format!("unix://{}", socket.trim_start_matches("unix://"));
        setup
            .kubelet_config
            .insert("containerRuntimeEndpoint".to_owned(), endpoint.into());
    }

    if json!(setup).to_string().len() > MAX_SETUP_BYTES {
        let limit = MAX_SETUP_BYTES >> 10;
        let reason = format!("must have at most {limit} KiB, with {KUBELET_CONFIG}; download long scripts instead");
        return values.reject(JOIN, &reason).unwrap_or_default();
    }
    setup
}

fn commands(values: &mut Reader, field: &str) -> Vec<String> {
    let path = format!("{JOIN}.{field}");
    let commands = values.take(&path).and_then(|value| {
        let parsed = serde_json::from_value::<Vec<String>>(value).ok();
        parsed.or_else(|| values.reject(&path, "must be a list of strings"))
    });
    commands.unwrap_or_default()
}

fn mapping(values: &mut Reader, path: &str, max: usize) -> Map<String, Value> {
    match values.take(path) {
        None => Map::new(),
        Some(Value::Object(map)) if map.len() <= max => map,
        Some(_) => {
            let reason = format!("must be a mapping with at most {max} entries");
            values.reject(path, &reason).unwrap_or_default()
        }
    }
}

/// Returns true if `text` has only letters, digits and the characters of `others`.
fn is_plain(text: &str, others: &str) -> bool {
    text.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}

fn kubelet_arg(item: &mut Reader) -> Option<String> {
    let value = item.string("value").unwrap_or_default();
    let name = required(item, "name")?;
    if name.starts_with('-') || !is_plain(&name, "-") {
        return item.reject("name", "must be the name of a flag, without leading dashes");
    }
    if RESERVED_FLAGS.split(' ').any(|flag| flag == name) {
        return item.reject("name", &format!("Hanse sets --{name} for each node; remove it"));
    }
    Some(format!("--{name}={value}"))
}

fn kubelet_config(values: &mut Reader) -> Map<String, Value> {
    /// A `KubeletConfiguration` has about half as many.
    const MAX_FIELDS: usize = 256;
    let mut config = mapping(values, KUBELET_CONFIG, MAX_FIELDS);
    config.retain(|key, value| !value.is_null() && key != "apiVersion" && key != "kind");
    for field in RESERVED_FIELDS.split(' ') {
        if config.remove(field).is_some() {
            values.ignore(&format!("{KUBELET_CONFIG}.{field}"));
        }
    }
    config
}

fn containerd(values: &mut Reader, image_registry: &str) -> Containerd {
    let path = |field: &str| format!("{JOIN}.containerd.{field}");
    if values.boolean(&path("enabled")) == Some(false) {
        return Containerd {
            is_disabled: true,
            ..Containerd::default()
        };
    }
    let mirrored = (!image_registry.is_empty()).then(|| format!("{image_registry}/{PAUSE_IMAGE}"));
    let config_path = match values.string(&path("registry.configPath")) {
        Some(dir) if !dir.starts_with('/') || dir.contains(':') => {
            values.reject(&path("registry.configPath"), "must be one absolute path")
        }
        dir => dir,
    };
    Containerd {
        is_disabled: false,
        pause_image: values.string(&path("pauseImage")).or(mirrored).unwrap_or_default(),
        config_path: config_path.unwrap_or_default(),
        registries: registries(values, &path("registry.mirrors")),
    }
}

fn registries(values: &mut Reader, path: &str) -> BTreeMap<String, ImageRegistry> {
    let mut registries = BTreeMap::new();
    for (name, item) in mapping(values, path, MAX_ENTRIES) {
        let path = format!("{path}.{name}");
        if name.is_empty() || name.starts_with('.') || !is_plain(&name, ".-_:") || !item.is_object() {
            values.reject::<()>(&path, "must be a mapping, named after a registry such as docker.io");
            continue;
        }
        let mut reader = values.nested(&path, item);
        let hosts = list(&mut reader, "hosts", MAX_ENTRIES, |item| {
            required(item, "server").map(|server| host(item, server))
        });
        let server = reader.string("server").unwrap_or_default();
        let fallback = host(&mut reader, server);
        registries.insert(name, ImageRegistry { hosts, fallback });
        report_remaining(&mut reader);
        values.errors.append(&mut reader.errors);
        values.unsupported.append(&mut reader.unsupported);
    }
    registries
}

fn host(item: &mut Reader, server: String) -> ImageServer {
    let capabilities = item.string_list("capabilities");
    if !capabilities
        .iter()
        .all(|name| ["pull", "resolve", "push"].contains(&name.as_str()))
    {
        item.reject::<()>("capabilities", "must be pull, resolve or push");
    }
    ImageServer {
        server,
        ca_cert: item.string_list("caCert"),
        skip_verify: item.boolean("skipVerify").unwrap_or_default(),
        capabilities,
        override_path: item.boolean("overridePath").unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::Definition;
    use crate::tenants::config::TenantConfig;

    fn parse(settings: &str) -> TenantConfig {
        let values = format!(
            "privateNodes: {{enabled: true, {settings}}}\n\
             controlPlane: {{advanced: {{defaultImageRegistry: mirror.example}}}}"
        );
        TenantConfig::parse(&Definition::with_values(values.as_str()))
    }

    #[test]
    fn settings_are_read_in_the_syntax_of_vcluster_or_reported() {
        let config = parse(
            "kubelet: {config: {maxPods: 50, clusterDomain: a}}, joinNode: {preJoinCommands: [ls], skipPhases: [a], \
             containerd: {registry: {mirrors: {docker.io: {hosts: [{server: 'https://m'}]}}}}, nodeRegistration: \
             {criSocket: /s, kubeletExtraArgs: [{name: cloud-provider, value: external}]}}",
        );
        let unsupported = ["kubelet.config.clusterDomain", "joinNode.skipPhases"];
        assert_eq!(
            crate::tenants::config::tests::fields(&config.unsupported),
            unsupported.map(|path| format!("helmRelease.values[privateNodes.{path}]"))
        );
        let setup = config.private_nodes.unwrap().setup;
        assert!(config.errors.is_empty() && setup.has_cloud_controller());
        assert_eq!(setup.pre_join_commands, ["ls"]);
        assert_eq!(
            json!(setup.kubelet_config),
            json!({ "maxPods": 50, "containerRuntimeEndpoint": "unix:///s" })
        );
        assert_eq!(setup.containerd.pause_image, "mirror.example/pause:3.10");
        assert_eq!(setup.containerd.registries["docker.io"].hosts[0].server, "https://m");
    }

    #[test]
    fn invalid_setting_is_named() {
        let long = format!("preJoinCommands: [{}]", "a".repeat(MAX_SETUP_BYTES));
        for (settings, path) in [
            (long.as_str(), "joinNode]"),
            ("preJoinCommands: ls", "preJoinCommands]"),
            ("containerd: {registry: {mirrors: {../a: {}}}}", "mirrors.../a]"),
            ("containerd: {registry: {configPath: a}}", "configPath]"),
            ("nodeRegistration: {kubeletExtraArgs: [{name: --v}]}", "[0].name]"),
            (
                "nodeRegistration: {kubeletExtraArgs: [{name: kubeconfig}]}",
                "[0].name]",
            ),
        ] {
            let errors = parse(&format!("joinNode: {{{settings}}}")).errors;
            assert!(errors.len() == 1 && errors[0].field.ends_with(path), "{errors:?}");
        }
    }
}
