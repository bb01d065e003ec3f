//! Keeps vCluster from uninstalling what it has installed from `experimental.deploy`.
//!
//! When it starts, vCluster uninstalls whatever is in its record and not in its values. Deleting the record prevents
//! that, unless the old pod is still retrying a chart, because each attempt writes the record again.

use crate::runtimes::hosted::error::Error;
use hanse_api::name::check_subdomain;
use hanse_k8s::{ApiClient, optional};
use k8s_openapi::api::core::v1::ConfigMap;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

const RECORD: &str = "/api/v1/namespaces/kube-system/configmaps/vcluster-deploy";
const STATUS_ANNOTATION: &str = "vcluster.loft.sh/status";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    charts: Vec<ChartStatus>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ChartStatus {
    namespace: String,
    name: String,
    phase: String,
}

/// Deletes the record, before the section `experimental.deploy.vcluster` changes from `before` to `after`.
/// `has_other_pod` is true while a pod of a third configuration runs, which could write the record too.
///
/// # Errors
///
/// Fails if the API server does not respond, or if an installed release could be uninstalled nevertheless.
pub(super) async fn forget(api: &ApiClient, before: &Value, after: &Value, has_other_pod: bool) -> Result<(), Error> {
    let unavailable = |_| Error::WouldUninstall;
    let record = optional(api.get::<ConfigMap>(RECORD).await).map_err(unavailable)?;

    let before = releases(before);
    let after = releases(after);
    if has_other_pod || record.is_some_and(|record| !has_installed(&record, &before)) {
        for (namespace, name) in before.difference(&after) {
            // Other names cannot have been installed, and do not belong in a path.
            if check_subdomain(namespace).is_err() || check_subdomain(name).is_err() {
                continue;
            }

            let selector = format!("owner=helm,status=deployed,name={name}");
            let revisions = format!("/api/v1/namespaces/{namespace}/secrets?labelSelector={selector}");
            if api.list(&revisions, 1).await.map_err(unavailable)?.is_empty() {
                continue;
            }
            if has_other_pod {
                return Err(Error::WouldUninstall);
            }
            return Err(Error::StillDeploying((*name).to_owned()));
        }
    }

    api.delete_with(RECORD, &json!({})).await.map_err(unavailable)
}

/// Returns the namespaces and names of the releases in `section`.
fn releases(section: &Value) -> BTreeSet<(&str, &str)> {
    BTreeSet::from_iter(section["helm"].as_array().into_iter().flatten().map(|entry| {
        let text = |path| entry.pointer(path)?.as_str().filter(|text| !text.is_empty());
        let name = text("/release/name").or(text("/chart/name"));
        (
            text("/release/namespace").unwrap_or("default"),
            name.unwrap_or_default(),
        )
    }))
}

fn has_installed(record: &ConfigMap, releases: &BTreeSet<(&str, &str)>) -> bool {
    let text = record
        .metadata
        .annotations
        .as_ref()
        .and_then(|all| all.get(STATUS_ANNOTATION));
    let status = text.and_then(|text| serde_json::from_str::<Status>(text).ok());
    let charts = status.unwrap_or_default().charts;
    let installed = charts.iter().filter(|chart| chart.phase == "Success");
    BTreeSet::from_iter(installed.map(|chart| (&*chart.namespace, &*chart.name))).is_superset(releases)
}
