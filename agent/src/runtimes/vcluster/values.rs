//! The chart and the values of a tenant.
//!
//! Later layers win: the built-in defaults, the administrator's defaults, the tenant's values, and the values that
//! connect the vCluster to its store and keys. The module `adopted` has the layers of an adopted vCluster.

mod adopted;

use crate::connected_cluster::host_limits::CONTROL_PLANE_CLASS;
use crate::error::AgentError;
use crate::helm::{ChartSource, RemoteChart};
use crate::paths::short_hash;
use crate::runtimes::KubernetesVersions;
use crate::runtimes::hosted::error::Error;
use crate::runtimes::hosted::observed::ANNOTATION_FINGERPRINT;
use crate::runtimes::rollout::Configuration;
use crate::store::vcluster_state::StateValues;
use crate::{config, files};
use hanse_api::fleet::intent::{ChartRef, HelmConfig};
use hanse_api::tenants::kubernetes_version::{Version, choose};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::path::Path;

/// The addresses that pods cannot connect to. The chart's own list leaves out the metadata services of clouds, which
/// have the credentials of the node.
const PRIVATE_RANGES: [&str; 7] = [
    "10.0.0.0/8",
    "100.64.0.0/10",
    "127.0.0.0/8",
    "168.63.129.16/32",
    "169.254.0.0/16",
    "172.16.0.0/12",
    "192.168.0.0/16",
];

/// A tenant's chart and values, with the defaults that applied when they were resolved.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Config {
    /// [`HelmConfig::digest`] of the intent that asked for it.
    pub(super) digest: String,
    pub(super) chart: ChartRef,
    pub(super) version: Version,
    values: Value,
}

/// The input of one helm run.
pub(super) struct Rendered {
    pub(super) chart: ChartRef,
    /// The values as JSON.
    pub(super) values: String,
    /// Hash of the chart reference and the values. Control plane pods carry it in an annotation.
    pub(super) fingerprint: String,
    /// True if the values have their own encryption configuration instead of the tenant's keys.
    pub(super) has_own_encryption: bool,
}

impl Configuration for Config {
    fn digest(&self) -> &str {
        &self.digest
    }
}

impl Config {
    /// Returns true if both configurations result in the same release.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        self.chart == other.chart && self.values == other.values
    }

    /// Returns what vCluster itself installs in the tenant.
    pub(super) fn deployed(&self) -> &Value {
        &self.values["experimental"]["deploy"]["vcluster"]
    }

    /// Returns true if vCluster has installed something for `previous` that this configuration may not list.
    pub(super) fn may_uninstall_after(&self, previous: &Self) -> bool {
        let [before, after] = [previous, self].map(Self::deployed);
        !before.is_null() && before != after
    }

    /// Adds the fingerprint, and the values for the store and the keys. An adopted vCluster has no `state`.
    pub(super) fn render(&self, state: Option<&StateValues>) -> Rendered {
        let mut values = self.values.clone();
        if let Some(state) = state {
            state.add_to(&mut values);
        }
        values.sort_all_objects();

        let fingerprint = short_hash(&json!([self.chart, values]).to_string());
        let pods = json!({"annotations": {ANNOTATION_FINGERPRINT: fingerprint}});
        merge(&mut values, json!({"controlPlane": {"statefulSet": {"pods": pods}}}));

        Rendered {
            chart: self.chart.clone(),
            values: values.to_string(),
            has_own_encryption: state.is_some_and(|state| state.yields_to(&self.values)),
            fingerprint,
        }
    }
}

/// The defaults of all tenants of one agent.
pub(super) struct Defaults {
    pub(super) chart: ChartRef,
    pub(super) versions: KubernetesVersions,
    values: Value,
    /// True if the agent maintains the admission policy, which limits the domains of Ingresses.
    has_admission_policy: bool,
}

impl Defaults {
    /// Reads the administrator's defaults.
    pub(super) fn load(settings: &config::HelmConfig, has_admission_policy: bool) -> Result<Self, AgentError> {
        let mut values = json!({
            "telemetry": {"enabled": false},
            "policies": {"networkPolicy": {"workload": {"publicEgress": {"except": PRIVATE_RANGES}}}},
            "controlPlane": {
                // With the chart's limit of a tenth of a CPU, copying the Kubernetes binaries takes seconds.
                "distro": {"k8s": {"resources": {"limits": {"cpu": "1"}}}},
                "statefulSet": {
                    "image": {"repository": "loft-sh/vcluster-oss"},
                    "probes": {"startupProbe": {"periodSeconds": 1, "failureThreshold": 1800}},
                },
            },
        });

        if let Some(path) = &settings.values_file {
            let text = std::fs::read_to_string(path).map_err(files::file_error("read", path))?;
            let parsed = serde_saphyr::from_str::<Option<Map<String, Value>>>(&text);
            // The parser's error quotes the file, which may contain credentials.
            let parsed = parsed.map_err(|_quoting| AgentError::Malformed {
                what: "helm.values_file",
                reason: format!("{} must contain one YAML mapping", path.display()),
            })?;
            merge(&mut values, parsed.unwrap_or_default().into());
        }

        let default = settings
            .kubernetes_versions
            .first()
            .and_then(|text| Version::parse(text));
        let default = default.ok_or_else(|| AgentError::Malformed {
            what: "helm.kubernetes_versions",
            reason: "it must start with a complete version".into(),
        })?;

        Ok(Self {
            chart: ChartRef {
                repo: settings.chart_repository.clone(),
                name: settings.chart_name.clone(),
                version: settings.chart_version.clone(),
            },
            versions: KubernetesVersions {
                available: Version::parse_all(&settings.kubernetes_versions),
                default,
                downloads: Vec::new(),
            },
            values,
            has_admission_policy,
        })
    }

    /// Fails if `desired` would let a user's Ingresses claim the host names of other tenants.
    fn check_policy(&self, desired: &HelmConfig) -> Result<(), Error> {
        if desired.needs_ingress_policy && !self.has_admission_policy {
            return Err(Error::NoIngressPolicy);
        }
        Ok(())
    }

    /// Applies the defaults to `desired`. A tenant that requests no Kubernetes version keeps the `running` one.
    pub(super) fn resolve(&self, desired: &HelmConfig, running: Option<Version>) -> Result<Config, Error> {
        self.check_policy(desired)?;

        let own = Value::from(desired.values.clone());
        let version = self.choose_version(&own, running)?;

        let mut values = self.values.clone();
        merge(&mut values, own);
        set_version(&mut values, version);
        disable_leader_election(&mut values);

        // The quota of the namespace would count a control plane without a class.
        let class = values.pointer("/controlPlane/statefulSet/scheduling/priorityClassName");
        if class.and_then(Value::as_str).is_none_or(str::is_empty) {
            let scheduling = json!({"scheduling": {"priorityClassName": CONTROL_PLANE_CLASS}});
            merge(&mut values, json!({"controlPlane": {"statefulSet": scheduling}}));
        }

        Ok(Config {
            digest: desired.digest(),
            chart: desired.chart.clone(),
            version,
            values,
        })
    }

    /// Returns the Kubernetes version for the tenant's `own` values.
    fn choose_version(&self, own: &Value, running: Option<Version>) -> Result<Version, Error> {
        let requested = ["/controlPlane/distro/k8s/version", "/controlPlane/distro/k8s/image/tag"]
            .into_iter()
            .find_map(|path| own.pointer(path)?.as_str().filter(|text| !text.is_empty()));
        match requested {
            None => Ok(running.unwrap_or(self.versions.default)),
            Some(requested) => choose(requested, running, &self.versions.available)
                .map_err(|reason| Error::Version(requested.to_owned(), reason)),
        }
    }

    /// Returns the location of `chart`. Only the agent's own configuration can name a directory.
    pub(super) fn source(&self, chart: &ChartRef) -> ChartSource {
        let or_default = |own: &str, default: &str| if own.is_empty() { default } else { own }.to_owned();
        let name = or_default(&chart.name, &self.chart.name);

        let directory = Path::new(&self.chart.repo);
        let file = format!("{name}-{}.tgz", chart.version);
        if chart.repo.is_empty() && directory.is_absolute() && !file.contains('/') && !file.starts_with('.') {
            let packaged = directory.join(file);
            let unpacked = directory.join(name);
            let is_unpacked = chart.version == self.chart.version && !packaged.exists() && unpacked.exists();
            return ChartSource::Path(if is_unpacked { unpacked } else { packaged });
        }

        ChartSource::Remote(RemoteChart {
            repo: or_default(&chart.repo, &self.chart.repo),
            name,
            version: chart.version.clone(),
            ..RemoteChart::default()
        })
    }
}

fn set_version(values: &mut Value, version: Version) {
    let k8s = json!({"version": "", "image": {"tag": format!("v{version}")}});
    merge(values, json!({"controlPlane": {"distro": {"k8s": k8s}}}));
}

/// Turns off the leader election of a single controller manager, unless the values decide it.
///
/// The controller manager would lose its lease while the agent restarts, which restarts the whole pod. After a wake or
/// a failover, it would wait for the previous lease to expire.
fn disable_leader_election(values: &mut Value) {
    let replicas = values.pointer("/controlPlane/statefulSet/highAvailability/replicas");
    let mut args = match values.pointer("/controlPlane/distro/k8s/controllerManager/extraArgs") {
        Some(Value::Array(args)) => args.clone(),
        Some(_rejected_by_the_schema) => return,
        None => Vec::new(),
    };
    let is_decided = args
        .iter()
        .filter_map(Value::as_str)
        .any(|arg| arg.starts_with("--leader-elect"));
    if !is_decided && replicas.is_none_or(|replicas| replicas == 1) {
        args.push("--leader-elect=false".into());
        let k8s = json!({"controllerManager": {"extraArgs": args}});
        merge(values, json!({"controlPlane": {"distro": {"k8s": k8s}}}));
    }
}

/// Merges as helm merges values files: mappings recursively, and anything else by replacement.
fn merge(base: &mut Value, overlay: Value) {
    match (base, overlay) {
        (Value::Object(base), Value::Object(overlay)) => {
            for (key, value) in overlay {
                merge(base.entry(key).or_insert(Value::Null), value);
            }
        }
        (base, overlay) => *base = overlay,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::runtimes::vcluster) fn defaults(values: &str) -> Defaults {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, values).unwrap();
        let settings = config::HelmConfig {
            chart_repository: "/charts".into(),
            kubernetes_versions: ["1.35.0", "1.34.2", "1.36.0"].map(String::from).into(),
            values_file: Some(file.path().into()),
            ..config::HelmConfig::default()
        };
        Defaults::load(&settings, true).unwrap()
    }

    pub(in crate::runtimes::vcluster) fn with_version(version: &str) -> HelmConfig {
        let values = json!({"controlPlane": {"distro": {"k8s": {"version": version}}}, "a": {"b": [1]}});
        serde_json::from_value(json!({"values": values})).unwrap()
    }

    #[test]
    fn later_layers_win() {
        let defaults = defaults("a: {b: [2], c: 3}\ntelemetry: {enabled: true}");
        let values = defaults.resolve(&with_version(""), None).unwrap().values;
        assert_eq!(values["a"], json!({"b": [1], "c": 3}));
        assert_eq!(values["telemetry"]["enabled"], true);
        assert!(values.to_string().contains("--leader-elect=false"));
    }

    #[test]
    fn user_syncs_ingresses_only_under_the_admission_policy() {
        let mut defaults = defaults("");
        let mut desired = with_version("");
        desired.needs_ingress_policy = true;
        defaults.resolve(&desired, None).unwrap();

        defaults.has_admission_policy = false;
        assert!(matches!(defaults.resolve(&desired, None), Err(Error::NoIngressPolicy)));
        defaults.resolve(&with_version(""), None).unwrap();
    }

    #[test]
    fn public_egress_excludes_metadata_services() {
        let values = defaults("").resolve(&with_version(""), None).unwrap().values;
        let except = &values["policies"]["networkPolicy"]["workload"]["publicEgress"]["except"];
        assert!(except.to_string().contains("169.254.0.0/16"));
    }

    #[test]
    fn only_a_change_of_what_vcluster_has_installed_may_uninstall() {
        let [without, with] = ["", "experimental: {deploy: {vcluster: {manifests: a}}}"]
            .map(|values| defaults(values).resolve(&with_version(""), None).unwrap());
        assert!(without.may_uninstall_after(&with));
        assert!(!with.may_uninstall_after(&with) && !with.may_uninstall_after(&without));
    }

    #[test]
    fn replicas_keep_their_leader_election() {
        let defaults = defaults("controlPlane: {statefulSet: {highAvailability: {replicas: 3}}}");
        let values = defaults.resolve(&with_version(""), None).unwrap().values;
        assert!(!values.to_string().contains("--leader-elect"));
    }

    #[test]
    fn kubernetes_version_follows_the_skew_policy() {
        for (requested, running, expected) in [
            ("", "", "v1.35.0"),
            ("", "1.34.2", "v1.34.2"),
            ("1.34", "", "v1.34.2"),
            ("v1.36.0", "1.34.2", "cannot skip"),
            ("v1.34.2", "1.35.0", "cannot be downgraded"),
            ("v1.30.0", "", "not available"),
        ] {
            let outcome = match defaults("").resolve(&with_version(requested), Version::parse(running)) {
                Ok(config) => config.values["controlPlane"]["distro"]["k8s"]["image"].to_string(),
                Err(error) => error.message(),
            };
            assert!(outcome.contains(expected), "{requested}: {outcome}");
        }
    }

    #[test]
    fn intent_cannot_name_a_local_path() {
        for (repo, name, is_local) in [
            ("", "", true),
            ("/etc", "", false),
            ("", "/etc/x", false),
            ("", "..", false),
        ] {
            let chart = ChartRef {
                repo: repo.into(),
                name: name.into(),
                version: "0.36.1".into(),
            };
            assert_eq!(
                matches!(defaults("").source(&chart), ChartSource::Path(_)),
                is_local,
                "{chart:?}"
            );
        }
    }
}
