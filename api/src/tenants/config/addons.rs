//! The settings of the add-ons that real nodes need.

use super::network::{Range, overlap, parse_cidr};
use super::reader::{Reader, printable};
use crate::fleet::intent::ControlPlaneConfig;
use crate::nodes::addons::Addons;

const REGISTRY: &str = "controlPlane.advanced.defaultImageRegistry";
const NODE_PATH: &str = "deploy.localPathProvisioner.nodePath";
const ADDRESSES: &str = "deploy.metallb.ipAddressPool.addresses";
const L2_ADVERTISEMENT: &str = "deploy.metallb.ipAddressPool.l2Advertisement";
/// Networks in which no load balancer works. The last one contains the node-local address of the API server.
const RESERVED_NETWORKS: [&str; 4] = ["0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3"];

/// Reads the settings, with the defaults of vCluster.
pub(super) fn read(values: &mut Reader, config: &ControlPlaneConfig) -> Addons {
    let mut addons = Addons::default();
    let mut section = |section: &str, is_on_by_default: bool, images: &[&str]| {
        let switch = values.boolean(&format!("{section}.enabled"));
        // Without an explicit `false`, the other settings are reported, because the switch may have been forgotten.
        if switch == Some(false) {
            values.take(section);
        }
        if !switch.unwrap_or(is_on_by_default) {
            return false;
        }

        addons.enabled.insert(section.to_owned());
        for path in images.iter().map(|image| format!("{section}.{image}")) {
            if let Some(image) = plain(values, &path, "an image, such as registry.example.com/name:tag") {
                addons.images.insert(path, image);
            }
        }
        true
    };

    section("deploy.kubeProxy", true, &["image"]);
    let has_flannel = section("deploy.cni.flannel", true, &["image"]);
    // Most other network plugins enforce policies themselves.
    section("deploy.networkPolicy", has_flannel, &["image"]);
    section("controlPlane.coredns", true, &["deployment.image"]);
    section("deploy.metricsServer", false, &["image"]);
    let has_volumes = section("deploy.localPathProvisioner", true, &["image", "helperImage"]);
    if section("deploy.metallb", false, &["controllerImage", "speakerImage"]) {
        addons.load_balancer_ranges = load_balancer_ranges(values, config).unwrap_or_default();
        addons.l2_advertisement = values.boolean(L2_ADVERTISEMENT).unwrap_or(true);
    }
    if has_volumes {
        addons.volume_path = volume_path(values).unwrap_or_default();
    }

    let registry = plain(
        values,
        REGISTRY,
        "a registry without a scheme, such as registry.example.com/mirror",
    );
    registry
        .unwrap_or_default()
        .trim_end_matches('/')
        .clone_into(&mut addons.registry);
    addons
}

/// Reads a text that needs no escaping inside a quoted string of a manifest.
fn plain(values: &mut Reader, path: &str, form: &str) -> Option<String> {
    let text = values.string(path)?;
    if text.chars().all(|c| c.is_ascii_alphanumeric() || "._-/:@".contains(c)) && !text.contains("//") {
        return Some(text);
    }
    values.reject(path, &format!("must be {form}"))
}

fn volume_path(values: &mut Reader) -> Option<String> {
    let form = "an absolute path other than /, such as /mnt/volumes";
    let path = plain(values, NODE_PATH, form)?;
    if path.starts_with('/') && path != "/" && !path.split('/').any(|part| part == "." || part == "..") {
        return Some(path);
    }
    values.reject(NODE_PATH, &format!("must be {form}"))
}

fn parse_range(text: &str) -> Option<Range> {
    let range: Range = match text.split_once('-') {
        Some((first, last)) => (first.trim().parse().ok()?, last.trim().parse().ok()?),
        None => parse_cidr(text)?.0,
    };
    (range.0 <= range.1).then_some(range)
}

fn load_balancer_ranges(values: &mut Reader, config: &ControlPlaneConfig) -> Option<Vec<Range>> {
    let texts = values.string_list(ADDRESSES);
    let mut taken = vec![
        ("the range of pods", config.pod_cidr()),
        ("the range of Services", config.service_cidr()),
    ];
    taken.extend(RESERVED_NETWORKS.map(|network| ("a reserved range", network)));

    let mut ranges = Vec::new();
    for text in &texts {
        let quoted = printable(text);
        let Some(range) = parse_range(text) else {
            let reason = format!("{quoted:?}: must be an IPv4 range, such as 192.0.2.0/28 or 192.0.2.10-192.0.2.20");
            return values.reject(ADDRESSES, &reason);
        };

        let overlaps = |other: &str| parse_range(other).is_some_and(|other| overlap(range, other));
        if let Some((what, other)) = taken.iter().find(|(_, other)| overlaps(other)) {
            return values.reject(
                ADDRESSES,
                &format!("{quoted:?}: must not overlap {what}, {}", printable(other)),
            );
        }
        taken.push(("another entry", text.as_str()));
        ranges.push(range);
    }
    Some(ranges)
}

#[cfg(test)]
mod tests {
    use crate::tenants::Definition;
    use crate::tenants::config::TenantConfig;

    fn parse(deploy: &str) -> TenantConfig {
        let values = format!("privateNodes: {{enabled: true}}\ndeploy: {{{deploy}}}");
        TenantConfig::parse(&Definition::with_values(values))
    }

    #[test]
    fn policies_are_enforced_by_default_only_with_flannel() {
        for (deploy, expected) in [
            ("", true),
            ("networkPolicy: {enabled: false}", false),
            ("cni: {flannel: {enabled: false}}", false),
            ("cni: {flannel: {enabled: false}}, networkPolicy: {enabled: true}", true),
        ] {
            let enabled = parse(deploy).private_nodes.unwrap().addons.enabled;
            assert_eq!(enabled.contains("deploy.networkPolicy"), expected, "{deploy}");
        }
    }

    #[test]
    fn settings_of_an_addon_that_was_not_enabled_are_reported() {
        let config = parse("metricsServer: {image: a}, metallb: {enabled: false, speakerImage: a}");
        let fields = crate::tenants::config::tests::fields(&config.unsupported);
        assert_eq!(fields, ["helmRelease.values[deploy.metricsServer.image]"]);
    }

    #[test]
    fn invalid_settings_are_rejected() {
        let pool = |list: &str| format!("metallb: {{enabled: true, ipAddressPool: {{addresses: [{list}]}}}}");
        for (deploy, reason) in [
            (pool("10.244.9.0/24"), "the range of pods"),
            (pool("10.95.0.1-10.96.0.0"), "the range of Services"),
            (pool("240.0.20.25/32"), "a reserved range"),
            (pool("192.0.2.0/28, 192.0.2.15-192.0.2.20"), "another entry"),
            (pool("192.0.2.9-192.0.2.1"), "must be an IPv4 range"),
            ("kubeProxy: {image: 'a\" b'}".into(), "must be an image"),
            ("localPathProvisioner: {nodePath: /a/..}".into(), "an absolute path"),
        ] {
            let errors = parse(&deploy).errors;
            assert!(errors.len() == 1 && errors[0].message.contains(reason), "{errors:?}");
        }
    }
}
