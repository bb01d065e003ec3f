//! `experimental.deploy.vcluster`: manifests and charts that are installed inside the tenant cluster.
//!
//! They are added to the definition's `objects` and `charts`, so the same limits, permissions and guards apply under
//! all runtimes. What those cannot express stays in the document, for the vCluster chart or to be reported.

use super::objects::parse_manifests;
use super::reader::{Reader, field};
use super::unsupported::report_remaining;
use crate::apps::app::AppChart;
use crate::apps::app_instance::DestinationKind;
use crate::apps::embedded::{self, Entries};
use crate::apps::validation::long_timeout;
use crate::status::Cause;
use crate::tenants::definition::{ChartEntry, Definition};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::fmt;

const SECTION: &str = "experimental.deploy.vcluster";
const MANIFESTS: &str = "experimental.deploy.vcluster.manifests";
const MANIFESTS_TEMPLATE: &str = "experimental.deploy.vcluster.manifestsTemplate";
const HELM: &str = "experimental.deploy.vcluster.helm";
/// The fields of an entry of `charts`, each with its path in an entry of [`HELM`].
const CHART_FIELDS: [(&str, &str); 5] = [
    ("name", "chart.name"),
    ("version", "chart.version"),
    ("repoURL", "chart.repo"),
    ("releaseName", "release.name"),
    ("releaseNamespace", "release.namespace"),
];

/// What `vcluster.yaml` installs.
#[derive(Clone, Default, PartialEq)]
pub struct Deploy {
    pub(super) manifests: String,
    /// The charts, each with its index in [`HELM`].
    charts: Vec<(usize, ChartEntry)>,
    /// True if a part could not be read.
    is_malformed: bool,
    /// SHA-256 of the section as it was written, with the parts that are invalid or are left to the chart.
    digest: Option<[u8; 32]>,
}

impl fmt::Debug for Deploy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Deploy").finish_non_exhaustive()
    }
}

/// Returns true if two texts of `vcluster.yaml` may install different things.
///
/// It compares what was written, because manifests that are invalid alone can be valid after a definition's `objects`.
pub fn differs(old: &str, new: &str) -> bool {
    let digest = |values| {
        super::TenantConfig::shared(&Definition::with_values(values))
            .deploy
            .digest
    };
    old != new && digest(old) != digest(new)
}

/// Reads the section.
pub(super) fn read(values: &mut Reader) -> Deploy {
    let errors_before = values.errors.len();
    let section = Some(values.peek(SECTION)).filter(|section| !section.is_null());
    let digest = section.map(|section| Sha256::digest(section.to_string()).into());

    let mut manifests = document(values, MANIFESTS);
    // Inside a template, the actions have already been evaluated.
    let template = values.peek(MANIFESTS_TEMPLATE).as_str();
    let has_actions = template.is_some_and(|text| text.contains("{{"));
    if !has_actions {
        manifests = concatenate(&manifests, &document(values, MANIFESTS_TEMPLATE));
    }

    let items = match values.take(HELM) {
        None => Vec::new(),
        Some(Value::Array(items)) if items.len() <= embedded::MAX_ENTRIES && items.iter().all(Value::is_object) => {
            items
        }
        Some(_) => {
            let reason = format!("must be a list of at most {} mappings", embedded::MAX_ENTRIES);
            values.reject(HELM, &reason).unwrap_or_default()
        }
    };

    let mut charts = Vec::new();
    let mut unread = Vec::new();
    for (index, item) in items.into_iter().enumerate() {
        let is_set = |value: &Value| value.as_str().is_some_and(|text| !text.is_empty());
        if is_set(&item["bundle"]) || is_set(&item["chart"]["password"]) {
            unread.push(item);
            continue;
        }

        let mut item = values.nested(&format!("{HELM}[{index}]"), item);
        charts.push((index, chart(&mut item)));
        report_remaining(&mut item);
        values.errors.append(&mut item.errors);
        values.unsupported.append(&mut item.unsupported);
    }

    if !unread.is_empty() {
        values.remaining["experimental"]["deploy"]["vcluster"]["helm"] = unread.into();
    }
    Deploy {
        manifests,
        charts,
        is_malformed: values.errors.len() > errors_before,
        digest,
    }
}

/// Reads a string that holds YAML.
fn document(values: &mut Reader, path: &str) -> String {
    match values.take(path) {
        None => String::new(),
        Some(Value::String(text)) => text,
        Some(_) => {
            let reason = "must be YAML in a string; put | after the colon";
            values.reject(path, reason).unwrap_or_default()
        }
    }
}

fn chart(item: &mut Reader) -> ChartEntry {
    let [name, version, repo_url, release_name, release_namespace] =
        CHART_FIELDS.map(|(_, path)| item.string(path).unwrap_or_default());
    let timeout = item.string("timeout").unwrap_or_default();
    item.unsupported.extend(long_timeout(item.field("timeout"), &timeout));
    ChartEntry {
        chart: AppChart {
            name,
            version,
            repo_url,
            username: item.string("chart.username").unwrap_or_default(),
            insecure_skip_tls_verify: item.boolean("chart.insecure").unwrap_or_default(),
            ..AppChart::default()
        },
        release_name,
        release_namespace,
        values: document(item, "values"),
        timeout,
        ..ChartEntry::default()
    }
}

fn concatenate(first: &str, second: &str) -> String {
    match (first, second) {
        (only, "") | ("", only) => only.to_owned(),
        _ => format!("{}\n---\n{second}", first.strip_suffix('\n').unwrap_or(first)),
    }
}

impl Deploy {
    /// Returns the definition's `objects`, followed by these manifests.
    pub(super) fn after(&self, objects: &str) -> String {
        concatenate(objects, &self.manifests)
    }

    /// Checks the manifests together with the `objects` of `definition`, and drops them if they are invalid.
    pub(super) fn check_manifests(&mut self, definition: &Definition) -> Option<Cause> {
        if self.manifests.is_empty() {
            return None;
        }
        let reason = parse_manifests(&self.after(&definition.objects)).err()?;
        self.manifests.clear();
        Some(Cause::invalid(field(MANIFESTS), format!("Invalid value: {reason}")))
    }

    /// Parses these charts together with the `charts` and `apps` of `definition`.
    pub(super) fn apps(&self, definition: &Definition) -> Result<Entries, Vec<Cause>> {
        // The reader has the errors. An entry that could not be read must not count as removed.
        if self.is_malformed {
            return Err(Vec::new());
        }
        let added = self.charts.iter().map(|(_, entry)| entry);
        let all = Definition {
            charts: definition.charts.iter().chain(added).cloned().collect(),
            apps: definition.apps.clone(),
            ..Definition::default()
        };
        embedded::parse(&all, DestinationKind::Tenant).map_err(|mut errors| {
            for (position, (index, _)) in (definition.charts.len()..).zip(&self.charts) {
                for error in &mut errors {
                    if let Some(name) = error.field.strip_prefix(&format!("charts[{position}].")) {
                        let own = CHART_FIELDS.iter().find(|(other, _)| *other == name);
                        error.field = field(&format!("{HELM}[{index}].{}", own.map_or(name, |(_, path)| path)));
                    }
                }
            }
            errors
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::config::TenantConfig;
    use crate::tenants::config::tests::fields;
    use serde_json::json;

    fn secret(name: &str) -> String {
        format!("apiVersion: v1\nkind: Secret\nmetadata: {{name: {name}}}")
    }

    fn definition(section: Value) -> Definition {
        let values = json!({ "experimental": { "deploy": { "vcluster": section } } });
        let charts = json!([{ "name": "own", "repoURL": "https://example.com" }]);
        let release = json!({ "values": values.to_string() });
        serde_json::from_value(json!({ "helmRelease": release, "objects": secret("own"), "charts": charts })).unwrap()
    }

    #[test]
    fn manifests_and_charts_join_those_of_the_definition() {
        let chart = json!({ "chart": { "name": "oci://example.com/db", "version": "^1.2" }, "release": { "namespace": "data" } });
        let definition =
            definition(json!({ "manifests": secret("a"), "manifestsTemplate": secret("b"), "helm": [chart] }));
        let config = TenantConfig::parse(&definition);
        assert!(config.errors.is_empty() && config.unsupported.is_empty(), "{config:?}");
        let bundle = config.bundle(&definition);
        assert_eq!(bundle.digest(), config.objects_digest);
        assert_eq!(parse_manifests(&bundle.manifests).unwrap().len(), 3);
        let instances = config.apps.instances(DestinationKind::Tenant, "t");
        let db = instances.values().next().unwrap().template.as_ref().unwrap();
        assert_eq!(
            (instances.len(), db.config.chart.repo_url.as_str()),
            (2, "oci://example.com")
        );
    }

    #[test]
    fn parts_that_are_not_read_also_count_as_a_change() {
        for section in [
            json!({ "manifests": "a: *undefined" }),
            json!({ "manifestsTemplate": "{{ .Release.Name }}" }),
            json!({ "helm": [{ "bundle": "H4sI" }] }),
        ] {
            let mut values = json!({ "experimental": { "deploy": { "vcluster": section } } });
            let before = values.to_string();
            assert!(differs("", &before), "{before}");
            values["sleep"] = json!({});
            assert!(!differs(&before, &values.to_string()), "{before}");
        }
    }

    #[test]
    fn invalid_and_unsupported_parts_are_named_by_their_own_paths() {
        let bundled = json!({ "bundle": "H4sI" });
        let config = TenantConfig::parse(&definition(json!({
            "manifests": secret("own"), "manifestsTemplate": "{{ .Release.Name }}",
            "helm": [bundled, { "chart": { "name": "db", "repo": "file:///etc" } }],
        })));
        let errors = Vec::from_iter(config.errors.iter().map(|error| error.field.clone()));
        assert_eq!(errors, [field(MANIFESTS), field(&format!("{HELM}[1].chart.repo"))]);
        assert_eq!(fields(&config.unsupported), [field(HELM), field(MANIFESTS_TEMPLATE)]);
    }
}
