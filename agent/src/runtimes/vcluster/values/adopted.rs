//! The values of an adopted vCluster. Those that its release had take the place of all defaults.

use super::{Config, Defaults, set_version};
use crate::runtimes::hosted::error::Error;
use crate::runtimes::hosted::observed::{ANNOTATION_FINGERPRINT, Observed};
use hanse_api::fleet::intent::{ChartRef, HelmConfig};
use hanse_api::tenants::kubernetes_version::Version;
use serde_json::Value;

/// The values that say where a vCluster has its data, each as the JSON pointer of its section and its key. With others,
/// it would start empty.
const STORE_VALUES: [(&str, &str); 4] = [
    ("/controlPlane", "backingStore"),
    ("/controlPlane/statefulSet/persistence", "dataVolume"),
    ("/controlPlane/statefulSet/persistence", "volumeClaim"),
    ("/controlPlane/statefulSet/persistence", "volumeClaimTemplates"),
];
/// The lists that are extended instead of replaced. They can hold the keys and the credentials for the data.
const EXTENDED_LISTS: [&str; 4] = ["addVolumeMounts", "addVolumes", "env", "extraArgs"];

impl Config {
    /// Returns the configuration of a release that the agent has found running.
    pub(in crate::runtimes::vcluster) fn found(chart_version: &str, version: Version, values: Value) -> Self {
        Self {
            digest: String::new(),
            chart: ChartRef {
                version: chart_version.to_owned(),
                ..ChartRef::default()
            },
            version,
            values,
        }
    }

    /// Gives the control plane that this configuration was found in its fingerprint, which its pods do not carry.
    pub(in crate::runtimes::vcluster) fn recognize(&self, release: &str, observed: &mut Observed) {
        // A release that Hanse has upgraded, and then released, has kept the fingerprint of that time.
        let annotations = &self.values["controlPlane"]["statefulSet"]["pods"]["annotations"];
        let carried = annotations[ANNOTATION_FINGERPRINT].as_str().unwrap_or_default();
        let fingerprint = self.render(None).fingerprint;

        for pod in &mut observed.pods {
            if pod.instance.fingerprint == carried {
                pod.instance.fingerprint.clone_from(&fingerprint);
            }
        }
        for workload in &mut observed.workloads {
            if workload.name == release && workload.fingerprint.as_deref().unwrap_or_default() == carried {
                workload.fingerprint = Some(fingerprint.clone());
            }
        }
    }
}

impl Defaults {
    /// Applies `desired` to the configuration that was `found`. That is kept exactly if nothing else is requested.
    pub(in crate::runtimes::vcluster) fn resolve_adopted(
        &self,
        found: &Config,
        desired: &HelmConfig,
        running: Option<Version>,
    ) -> Result<Config, Error> {
        self.check_policy(desired)?;

        let mut own = Value::from(desired.values.clone());
        for (section, key) in STORE_VALUES {
            if let Some(Value::Object(section)) = own.pointer_mut(section) {
                section.remove(key);
            }
        }

        let version = self.choose_version(&own, running.or(Some(found.version)))?;
        let mut values = found.values.clone();
        add(&mut values, own);
        set_version(&mut values, version);

        let mut unchanged = found.values.clone();
        set_version(&mut unchanged, found.version);
        if values == unchanged && desired.chart == found.chart {
            values.clone_from(&found.values);
        }

        Ok(Config {
            digest: desired.digest(),
            chart: desired.chart.clone(),
            version,
            values,
        })
    }
}

/// Merges `own` into the values of a release. Unlike helm's merge, it removes no section of those.
fn add(values: &mut Value, own: Value) {
    match (values, own) {
        (Value::Object(values), Value::Object(own)) => {
            for (key, value) in own {
                let is_extended = EXTENDED_LISTS.contains(&key.as_str());
                match (values.entry(key).or_insert(Value::Null), value) {
                    (Value::Array(items), Value::Array(mut added)) if is_extended => {
                        added.retain(|item| !items.contains(item));
                        items.append(&mut added);
                    }
                    (existing, value) => add(existing, value),
                }
            }
        }
        (Value::Object(_) | Value::Array(_), Value::Null) => {}
        (values, own) => *values = own,
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::defaults;
    use super::*;
    use crate::runtimes::hosted::observed::{Pod, Workload};
    use serde_json::json;

    fn found(values: Value) -> Config {
        Config::found("0.30.1", Version::parse("1.33.4").unwrap(), values)
    }

    fn desired(chart: &str, kubernetes: &str) -> HelmConfig {
        let values = json!({"controlPlane": {"distro": {"k8s": {"image": {"tag": kubernetes}}}}});
        serde_json::from_value(json!({"chart": {"version": chart}, "values": values})).unwrap()
    }

    #[test]
    fn release_keeps_its_values_and_changes_only_on_request() {
        let found = found(json!({"sync": {"fromHost": {"nodes": {"enabled": true}}}}));
        let defaults = defaults("storage: other");
        for (chart, kubernetes, is_same) in [
            ("0.30.1", "v1.33.4", true),
            ("0.31.0", "v1.33.4", false),
            ("0.30.1", "v1.34.2", false),
        ] {
            let config = defaults
                .resolve_adopted(&found, &desired(chart, kubernetes), None)
                .unwrap();
            assert_eq!(
                config.render(None).fingerprint == found.render(None).fingerprint,
                is_same
            );
            assert_eq!(config.values["sync"], found.values["sync"]);
            assert!(config.values["storage"].is_null() && config.values["telemetry"].is_null());
            assert_eq!(config.values.to_string().contains(kubernetes), !is_same);
        }
        assert!(
            defaults
                .resolve_adopted(&found, &desired("0.30.1", "v1.35.0"), None)
                .is_err()
        );
    }

    #[test]
    fn definition_cannot_separate_a_release_from_its_data() {
        let args = |args: Value| json!({"k8s": {"apiServer": {"extraArgs": args}}});
        let claim = |is_enabled: bool| json!({"persistence": {"volumeClaim": {"enabled": is_enabled}}});
        let key = "--encryption-provider-config=/key";
        let found = found(json!({"controlPlane": {"statefulSet": claim(true), "distro": args(json!([key]))}}));

        for (own, expected_args) in [
            (json!({"statefulSet": claim(false)}), json!([key])),
            (json!({"statefulSet": null, "distro": args(Value::Null)}), json!([key])),
            (
                json!({"backingStore": {"etcd": {"deploy": {"enabled": true}}}}),
                json!([key]),
            ),
            (json!({"distro": args(json!(["--v=2"]))}), json!([key, "--v=2"])),
            (json!({"distro": args(json!([key]))}), json!([key])),
        ] {
            let desired = json!({"chart": {"version": "0.30.1"}, "values": {"controlPlane": own}});
            let desired: HelmConfig = serde_json::from_value(desired).unwrap();
            let config = defaults("").resolve_adopted(&found, &desired, None).unwrap();

            let plane = &config.values["controlPlane"];
            assert_eq!(plane["statefulSet"], claim(true), "{own}");
            assert!(plane["backingStore"].is_null(), "{own}");
            assert_eq!(plane["distro"]["k8s"]["apiServer"]["extraArgs"], expected_args);
        }
    }

    #[test]
    fn only_the_control_plane_that_was_found_is_recognized() {
        let marked = json!({"controlPlane": {"statefulSet": {"pods": {"annotations": {ANNOTATION_FINGERPRINT: "a"}}}}});
        for (values, carried) in [(json!({}), None), (marked, Some("a"))] {
            let pod = |fingerprint: &str| {
                let mut pod = Pod::default();
                pod.instance.fingerprint = fingerprint.to_owned();
                pod
            };
            let workload = |name: &str, fingerprint: Option<&str>| Workload {
                name: name.to_owned(),
                fingerprint: fingerprint.map(str::to_owned),
                ..Workload::default()
            };
            let mut observed = Observed {
                pods: vec![pod(carried.unwrap_or_default()), pod("upgraded")],
                workloads: vec![workload("shop-etcd", None), workload("shop", carried)],
                ..Observed::default()
            };

            let found = found(values);
            found.recognize("shop", &mut observed);

            let fingerprint = found.render(None).fingerprint;
            assert_eq!(observed.control_plane(), Some(&workload("shop", Some(&fingerprint))));
            assert_eq!(observed.pods[0].instance.fingerprint, fingerprint);
            assert_eq!(observed.pods[1].instance.fingerprint, "upgraded");
        }
    }
}
