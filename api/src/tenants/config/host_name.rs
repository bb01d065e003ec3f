//! The section `controlPlane.hostName`.

use super::reader::{Reader, printable};
use crate::tenants::host_name::HostNameSettings;
use ipnet::IpNet;
use serde_json::json;
use std::net::IpAddr;

const SECTION: &str = "controlPlane.hostName";
const ENABLED: &str = "controlPlane.hostName.enabled";
const SOURCES: &str = "controlPlane.hostName.allowedSources";

/// Reads the section. Any mistake in it turns the host name off, because it might otherwise admit every address.
/// `has_access_point` is true if the definition enables the host name as in vCluster Platform.
pub(super) fn read(values: &mut Reader, has_access_point: bool) -> Option<HostNameSettings> {
    let known_errors = values.errors.len();
    let is_enabled = values.boolean(ENABLED).unwrap_or(has_access_point);
    if has_access_point && !is_enabled {
        let reason = "false: accessPoint.ingress.enabled turns the host name on; remove one of the two";
        values.reject::<()>(ENABLED, reason);
    }
    let is_restricted = values.peek(SECTION).get("allowedSources").is_some();

    let mut allowed_sources = Vec::new();
    for text in values.string_list(SOURCES) {
        match text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)) {
            Ok(network) => allowed_sources.push(network),
            Err(_) => {
                let reason = format!(
                    "{:?}: must be an IP address or a range such as 192.0.2.0/24",
                    printable(&text)
                );
                values.reject::<()>(SOURCES, &reason);
            }
        }
    }

    if values.take(SECTION).is_some_and(|rest| rest != json!({})) {
        return values.reject(SECTION, "must be a mapping with only enabled and allowedSources");
    }
    if !is_enabled || values.errors.len() > known_errors {
        return None;
    }
    if is_restricted && allowed_sources.is_empty() {
        return values.reject(SOURCES, "must not be empty; remove it to allow every address");
    }
    Some(HostNameSettings { allowed_sources })
}

#[cfg(test)]
mod tests {
    use crate::tenants::config::{TenantConfig, helm};
    use crate::tenants::{Definition, VirtualClusterInstance};
    use serde_json::json;

    fn parse(section: &str) -> TenantConfig {
        TenantConfig::parse(&Definition::with_values(format!(
            "controlPlane:\n  hostName: {section}"
        )))
    }

    #[test]
    fn mistake_never_admits_more_addresses() {
        for (section, is_allowed, errors) in [
            ("{enabled: true}", true, 0),
            ("{enabled: true, allowedSources: ['fd00::/8', 192.0.2.0/24]}", true, 0),
            ("{enabled: true, allowedSources: [192.0.2.2]}", false, 0),
            ("{allowedSources: [192.0.2.1]}", false, 0),
            ("{enabled: true, allowedSources: [office]}", false, 1),
            ("{enabled: true, allowedSources: 192.0.2.2}", false, 1),
            ("{enabled: true, allowedSources: []}", false, 1),
            ("{enabled: true, allowedSources: null}", false, 1),
            ("{enabled: true, allowedSource: [192.0.2.2]}", false, 1),
            ("my.example.com", false, 1),
        ] {
            let config = parse(section);
            let client = "::ffff:192.0.2.1".parse().unwrap();
            let allows = config.host_name.is_some_and(|settings| settings.allows(client));
            assert_eq!((allows, config.errors.len()), (is_allowed, errors), "{section}");
            assert!(config.unsupported.is_empty(), "{section}");
        }
    }

    #[test]
    fn access_point_enables_the_host_name_within_its_allowed_sources() {
        for (values, is_allowed, errors) in [
            ("", true, 0),
            ("controlPlane: {hostName: {enabled: true}}", true, 0),
            ("controlPlane: {hostName: {allowedSources: [192.0.2.1]}}", true, 0),
            ("controlPlane: {hostName: {allowedSources: [192.0.2.2]}}", false, 0),
            ("controlPlane: {hostName: {enabled: false}}", false, 1),
            ("controlPlane: {hostName: {allowedSources: [192.0.2.2]", false, 1),
        ] {
            let document = json!({
                "accessPoint": { "ingress": { "enabled": true } }, "helmRelease": { "values": values },
            });
            let config = TenantConfig::parse(&serde_json::from_value(document).unwrap());
            let client = "192.0.2.1".parse().unwrap();
            let allows = config.host_name.is_some_and(|settings| settings.allows(client));
            assert_eq!((allows, config.errors.len()), (is_allowed, errors), "{values}");
            assert!(config.unsupported.is_empty(), "{values}");
        }
    }

    #[test]
    fn chart_does_not_get_the_section() {
        let vci = VirtualClusterInstance::default();
        let release = helm::resolve(&vci, &parse("{enabled: true}"), "0.36.1").unwrap();
        assert!(!json!(release.values).to_string().contains("hostName"));
    }
}
