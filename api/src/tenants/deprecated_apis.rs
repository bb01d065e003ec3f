//! The deprecated APIs that the clients of a tenant cluster use, and which of them an upgrade removes
//! (docs/design/control-planes.md).
//!
//! kube-apiserver lists them in a metric (KEP-1693), which starts empty whenever it restarts. The agent therefore
//! copies them to the tenant's key space. The tenant influences the metric, so entries are validated and bounded.

use super::VirtualClusterInstance;
use super::config::TenantConfig;
use super::external::is_external;
use super::kubernetes_version::{Selector, Version};
use super::virtual_cluster_instance::definition;
use crate::name::check_subdomain;
use serde::Serialize;
use std::collections::BTreeMap;

/// Key in a tenant's key space whose value is a [`DeprecatedApis`] as JSON.
pub const RECORD_KEY: &str = "hanse/deprecated-apis";
/// Start of the lines of the metric.
const METRIC_PREFIX: &str = "apiserver_requested_deprecated_apis{";
/// Maximum number of APIs. Further ones are ignored. No release of Kubernetes has had as many deprecated ones.
const MAX_APIS: usize = 64;

/// The minor version that removes each API, by the API's name in kubectl: `RESOURCE.VERSION.GROUP`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DeprecatedApis(BTreeMap<String, String>);

/// Returns the first release of the minor version that `text` names.
fn minor_version(text: &str) -> Option<Version> {
    Selector::parse(text).map(Selector::first_patch)
}

impl DeprecatedApis {
    /// Returns the valid entries of the value of [`RECORD_KEY`].
    pub fn from_record(record: &[u8]) -> Self {
        let entries: BTreeMap<String, String> = serde_json::from_slice(record).unwrap_or_default();
        let mut apis = Self::default();
        apis.extend(&Self(entries));
        apis
    }

    /// Adds an API, unless the entry is malformed or its removal is not scheduled.
    fn add(&mut self, name: &str, removed_in: &str) {
        if self.0.len() < MAX_APIS && check_subdomain(name).is_ok() && minor_version(removed_in).is_some() {
            self.0.entry(name.to_owned()).or_insert_with(|| removed_in.to_owned());
        }
    }

    /// Adds the API that a `line` of kube-apiserver's metrics names, if it names one.
    pub fn add_from_metrics(&mut self, line: &str) {
        let Some((labels, _value)) = line.strip_prefix(METRIC_PREFIX).and_then(|rest| rest.split_once('}')) else {
            return;
        };
        let label = |name: &str| {
            let mut pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
            let found = pairs.find(|(key, _)| *key == name);
            found.map_or("", |(_, value)| value.trim_matches('"'))
        };

        let name = [label("resource"), label("version"), label("group")].join(".");
        self.add(name.trim_end_matches('.'), label("removed_release"));
    }

    /// Adds the APIs of `other`.
    pub fn extend(&mut self, other: &Self) {
        for (name, removed_in) in &other.0 {
            self.add(name, removed_in);
        }
    }

    /// Returns true if it has no API.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// A requested change to a later minor version. Patch releases remove no API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MinorUpgrade {
    running: Version,
    target: Version,
}

/// Returns the first release of the minor version that a tenant cluster requests.
pub(super) fn requested_minor(tenant: &VirtualClusterInstance) -> Option<Version> {
    minor_version(TenantConfig::of(tenant).requested_version(tenant)?)
}

impl MinorUpgrade {
    /// Returns the upgrade that the change from `old` to `new` requests. One that `old` already requests has been
    /// judged before, and does not count.
    pub fn between(old: &VirtualClusterInstance, new: &VirtualClusterInstance) -> Option<Self> {
        // Most updates end here, without parsing a definition.
        let is_unchanged = old.spec.settings.kubernetes_version == new.spec.settings.kubernetes_version
            && definition(old) == definition(new);
        if is_unchanged || is_external(old) {
            return None;
        }

        let running = Version::parse(&old.status.kubernetes_version)?;
        let target = requested_minor(new)?;
        (target > running && requested_minor(old) != Some(target)).then_some(Self { running, target })
    }

    /// Returns what the upgrade removes of the `used` APIs, if anything. `is_incomplete` says that more may be in use.
    pub fn removes(self, used: &DeprecatedApis, is_incomplete: bool) -> Option<RemovedApis> {
        let is_removed = |text: &str| minor_version(text).is_some_and(|at| self.running < at && at <= self.target);
        let removed = used.0.iter().filter(|(_, removed_in)| is_removed(removed_in));
        let names = Vec::from_iter(removed.map(|(name, _)| name.clone()));

        (is_incomplete || !names.is_empty()).then(|| RemovedApis {
            version: format!("{}.{}", self.target.major, self.target.minor),
            names,
            is_incomplete,
        })
    }
}

/// The APIs in use that an upgrade removes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RemovedApis {
    /// The minor version to which the upgrade leads.
    version: String,
    names: Vec<String>,
    /// True if there may be more.
    is_incomplete: bool,
}

impl RemovedApis {
    /// Returns one phrase for each API.
    pub fn lines(&self) -> Vec<String> {
        let version = &self.version;
        let describe = |name| format!("the API {name}, which clients have used and Kubernetes {version} removes");
        let mut lines = Vec::from_iter(self.names.iter().map(describe));
        if self.is_incomplete {
            lines.push(format!(
                "APIs that Kubernetes {version} removes, whose use cannot be checked now"
            ));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const METRICS: &str = r#"
# TYPE apiserver_requested_deprecated_apis gauge
apiserver_requested_deprecated_apis{group="",removed_release="",resource="endpoints",subresource="",version="v1"} 1
apiserver_requested_deprecated_apis{group="",removed_release="1.35",resource="later",version="v1"} 1
apiserver_requested_deprecated_apis{group="a.k8s.io",removed_release="1.33",resource="gone",version="v1beta1"} 1
apiserver_requested_deprecated_apis{group="a.k8s.io",removed_release="1.34",resource="next",version="v1beta1"} 1
apiserver_requested_deprecated_apis{group="a.k8s.io",removed_release="1.34",resource="a b",version="v1beta1"} 1
other{group="a.k8s.io",removed_release="1.34",resource="other",version="v1beta1"} 1
"#;

    fn tenant(requested: &str) -> VirtualClusterInstance {
        let mut tenant = VirtualClusterInstance::default();
        tenant.status.kubernetes_version = "v1.33.4".into();
        tenant.spec.settings.kubernetes_version = Some(requested.into());
        tenant
    }

    #[test]
    fn only_a_new_request_for_a_later_minor_version_removes_apis() {
        let mut used = DeprecatedApis::default();
        METRICS.lines().for_each(|line| used.add_from_metrics(line));

        for (before, after, expected) in [
            ("1.33", "1.34", "next.v1beta1.a.k8s.io"),
            ("1.33", "v1.34.3", "next.v1beta1.a.k8s.io"),
            ("1.34", "1.35", "later.v1 next.v1beta1.a.k8s.io"),
            ("1.33", "1.33.9", ""),
            ("1.34", "1.34.3", ""),
            ("1.34", "1.33", ""),
        ] {
            let upgrade = MinorUpgrade::between(&tenant(before), &tenant(after));
            let removed = upgrade.and_then(|upgrade| upgrade.removes(&used, false));
            let names = removed.map(|removed| removed.names.join(" "));
            assert_eq!(names.unwrap_or_default(), expected, "{before} to {after}");
        }
    }

    #[test]
    fn unknown_use_counts_as_a_removal() {
        let upgrade = MinorUpgrade::between(&tenant("1.33"), &tenant("1.34")).unwrap();
        assert_eq!(upgrade.removes(&DeprecatedApis::default(), false), None);
        let removed = upgrade.removes(&DeprecatedApis::default(), true).unwrap();
        assert!(removed.lines()[0].contains("cannot be checked"));
    }

    #[test]
    fn edited_record_is_bounded() {
        let mut used = DeprecatedApis::default();
        (0..1000).for_each(|n| used.add(&format!("a{n}.v1"), "1.34"));
        assert_eq!(used.0.len(), MAX_APIS);
    }
}
