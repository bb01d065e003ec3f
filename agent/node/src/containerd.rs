//! The configuration of containerd. An image's own settings, such as a container runtime for GPUs, are kept.

use hanse_api::nodes::setup::{Containerd, ImageRegistry, ImageServer};
use toml::{Table, Value};

/// Path of the configuration.
pub(crate) const CONFIG: &str = "/etc/containerd/config.toml";
/// Directory of the CNI plugins. Network add-ons install theirs there too.
pub(crate) const CNI_DIR: &str = "/opt/cni/bin";
const CRI: &str = "io.containerd.grpc.v1.cri";
const RUNC: &str = "io.containerd.runc.v2";

/// Returns the directory that has one subdirectory per image registry.
pub(crate) fn hosts_dir(settings: &Containerd) -> &str {
    match settings.config_path.as_str() {
        "" => "/etc/containerd/certs.d",
        dir => dir,
    }
}

/// Applies `edit` to the table at `path`, which is created if necessary.
fn within<T>(table: &mut Table, path: &[&str], edit: impl FnOnce(&mut Table) -> T) -> T {
    let Some((key, rest)) = path.split_first() else {
        return edit(table);
    };
    let mut child = table.get(*key).and_then(Value::as_table).cloned().unwrap_or_default();
    let result = within(&mut child, rest, edit);
    table.insert((*key).to_owned(), Value::Table(child));
    result
}

fn set(table: &mut Table, path: &[&str], key: &str, value: impl Into<Value>) {
    within(table, path, |table| table.insert(key.to_owned(), value.into()));
}

/// Adds what a node needs to `config`. A new one gets format version 2, which containerd 1 and 2 both read.
pub(crate) fn configure(config: &mut Table, settings: &Containerd) {
    let version = config.get("version").and_then(Value::as_integer).unwrap_or(2).max(2);
    set(config, &[], "version", version);

    // Docker's package disables the CRI. Short names belong to format version 1.
    if let Some(Value::Array(disabled)) = config.get_mut("disabled_plugins") {
        disabled.retain(|name| {
            name.as_str()
                .is_some_and(|name| name.contains('.') && !name.contains(".cri"))
        });
    }

    within(config, &["plugins"], |plugins| {
        if let Some(legacy) = plugins.remove("cri") {
            plugins.entry(CRI).or_insert(legacy);
        }
        let (runtime, images) = match version {
            2 => (CRI, CRI),
            _ => ("io.containerd.cri.v1.runtime", "io.containerd.cri.v1.images"),
        };

        within(plugins, &[runtime, "containerd", "runtimes"], |runtimes| {
            set(runtimes, &["runc"], "runtime_type", RUNC);
            for handler in runtimes.iter_mut().filter_map(|(_, handler)| handler.as_table_mut()) {
                if handler.get("runtime_type").and_then(Value::as_str) == Some(RUNC) {
                    set(handler, &["options"], "SystemdCgroup", true);
                }
            }
        });

        // Debian's package names another directory.
        within(plugins, &[runtime, "cni"], |cni| {
            if !cni.contains_key("bin_dirs") {
                set(cni, &[], "bin_dir", CNI_DIR);
            }
        });

        match settings.pause_image.as_str() {
            "" => {}
            image if version == 2 => set(plugins, &[images], "sandbox_image", image),
            image => set(plugins, &[images, "pinned_images"], "sandbox", image),
        }
        if !settings.registries.is_empty() || !settings.config_path.is_empty() {
            // containerd rejects the older way to name mirrors beside this one.
            within(plugins, &[images, "registry"], |registry| registry.remove("mirrors"));
            set(plugins, &[images, "registry"], "config_path", hosts_dir(settings));
        }
    });
}

/// Returns the `hosts.toml` of an image registry. containerd tries the hosts in the order of the file.
pub(crate) fn hosts(registry: &ImageRegistry) -> String {
    let mut fallback = host_settings(&registry.fallback);
    if !registry.fallback.server.is_empty() {
        set(&mut fallback, &[], "server", registry.fallback.server.as_str());
    }
    // containerd 1 rejects a file without this table.
    let mut text = format!("{fallback}\n[host]\n");
    for host in &registry.hosts {
        let mut section = Table::new();
        set(&mut section, &["host"], &host.server, host_settings(host));
        text += &format!("\n{section}");
    }
    text
}

fn host_settings(host: &ImageServer) -> Table {
    let mut table = Table::new();
    set(&mut table, &[], "capabilities", vec!["pull", "resolve"]);
    for (key, list) in [("capabilities", &host.capabilities), ("ca", &host.ca_cert)] {
        if !list.is_empty() {
            set(&mut table, &[], key, list.clone());
        }
    }
    for (key, is_set) in [("skip_verify", host.skip_verify), ("override_path", host.override_path)] {
        if is_set {
            set(&mut table, &[], key, true);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn settings_of_the_image_are_kept_in_each_format() {
        let settings = serde_json::from_value(json!({ "pauseImage": "p" })).unwrap();
        for (head, plugin, pause) in [
            ("disabled_plugins = ['cri']", CRI, "sandbox_image = \"p\""),
            ("version = 3", "io.containerd.cri.v1.runtime", "sandbox = \"p\""),
        ] {
            let text = format!("{head}\n[plugins.'{plugin}'.containerd.runtimes.nvidia]\nruntime_type = '{RUNC}'");
            let mut config: Table = text.parse().unwrap();
            configure(&mut config, &settings);
            let text = config.to_string();
            assert!(text.contains(pause) && !text.contains("\"cri\""), "{text}");
            assert_eq!(text.matches("SystemdCgroup = true").count(), 2, "{text}");
            configure(&mut config, &settings);
            assert_eq!(config.to_string(), text);
        }
    }

    #[test]
    fn mirrors_keep_their_order_and_cannot_add_settings() {
        let hostile = "https://a\"]\nskip_verify = true";
        let registry = json!({ "hosts": [{ "server": "https://z" }, { "server": hostile }] });
        let text = hosts(&serde_json::from_value(registry).unwrap());
        assert!(text.find("https://z") < text.find("https://a"));
        assert_eq!(
            json!(text.parse::<Table>().unwrap()["host"][hostile]),
            json!({ "capabilities": ["pull", "resolve"] })
        );
    }
}
