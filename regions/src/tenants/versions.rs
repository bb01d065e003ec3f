//! The catalog of Kubernetes versions: its part of the intents, and the conditions and metrics that follow from it.

use hanse_api::event::Notice;
use hanse_api::fleet::TenantStore;
use hanse_api::tenants::kubernetes_version::{Version, not_offered};
use hanse_api::tenants::version_catalog::{
    self, CatalogEntry, Download, DownloadState, KubernetesVersionSpec, VERSION_DOWNLOADED, VERSION_SUPPORTED,
    WITHDRAWN,
};
use hanse_api::tenants::{VciStatus, VirtualClusterInstance};
use hanse_api::{Condition, Conditions, Timestamp};
use hanse_controller::{ObjectRef, SharedCache};
use hanse_telemetry::metrics::{self, MetricFamily, Registry};
use std::sync::Arc;
use std::time::Duration;

use super::upgrades::desired_version;
use crate::cache::ManagementCache;

/// Time before the end of life of a version from which its tenant clusters get a warning.
const END_OF_LIFE_NOTICE: Duration = Duration::from_secs(30 * 24 * 3600);
/// Reason of the warning that another patch release than the requested one is used.
const PATCH_NOT_OFFERED: &str = "PatchNotOffered";

/// Returns the catalog as agents receive it.
pub(crate) fn catalog(cache: &ManagementCache) -> Vec<CatalogEntry> {
    let in_use = cache.catalog_in_use();
    Vec::from_iter(cache.versions.iter().filter_map(|(key, entry)| {
        let version = Version::parse(&key.name)?;
        Some(CatalogEntry {
            version,
            spec: entry.object.spec.clone(),
            in_use: in_use.contains(&version),
        })
    }))
}

/// Returns the conditions about the version of `tenant`, and removes those that no longer apply.
pub(crate) fn observe(
    cache: &ManagementCache,
    key: &ObjectRef,
    tenant: &mut VirtualClusterInstance,
    store: &TenantStore,
    now: Timestamp,
) -> Vec<Condition> {
    let desired = desired_version(cache, key, tenant, store);
    let running = Version::parse(&tenant.status.kubernetes_version);
    let target = Version::parse(&desired.version);

    let host = cache.clusters.get_by_name(&store.spec.cluster);
    let host = host.filter(|_| !tenant.status.is_asleep() && !tenant.spec.external);
    let download = running.into_iter().chain(target).find_map(|version| {
        let download = Download::find(&host?.object.status.kubernetes_downloads, version)?;
        let condition = Condition::no(VERSION_DOWNLOADED, download.state.as_str(), &download.message);
        (download.state != DownloadState::NotNeeded).then_some(condition)
    });

    let requested = cache.config(key).requested_version(tenant);
    let requested = requested.and_then(Version::parse).filter(|_| desired.error.is_none());
    let patch = requested
        .zip(target)
        .and_then(|(requested, target)| patch_warning(requested, target));
    let withdrawal = running.and_then(|running| withdrawal_warning(cache, tenant, running));
    let expiry = running.and_then(|running| expiry_warning(cache, running, now));

    // The most urgent warning gives the reason.
    let warnings = Vec::from_iter([withdrawal, expiry, patch].into_iter().flatten());
    let support = warnings.first().map(|first| {
        let messages = Vec::from_iter(warnings.iter().map(|warning| warning.message.as_str()));
        Condition::no(VERSION_SUPPORTED, &first.reason, messages.join("; "))
    });

    let mut observed = Vec::new();
    for (kind, condition) in [(VERSION_DOWNLOADED, download), (VERSION_SUPPORTED, support)] {
        match condition {
            Some(condition) => observed.push(condition),
            None => tenant.status.conditions.unset(kind),
        }
    }
    observed
}

fn warning(reason: &str, message: String) -> Condition {
    Condition::no(VERSION_SUPPORTED, reason, message)
}

fn patch_warning(requested: Version, used: Version) -> Option<Condition> {
    let until = if used < requested {
        " until that patch or a later one is"
    } else {
        ""
    };
    let remedy = "request a version that `hanse tenant versions` lists";
    let message = || format!("{}, so {used} is used{until}; {remedy}", not_offered(requested));
    (requested != used).then(|| warning(PATCH_NOT_OFFERED, message()))
}

fn withdrawal_warning(cache: &ManagementCache, tenant: &VirtualClusterInstance, running: Version) -> Option<Condition> {
    let withdrawal = cache.catalog.withdrawal(running)?;
    let target = &tenant.status.target_kubernetes_version;
    let outlook = match &tenant.status.maintenance {
        _ if tenant.spec.external => "upgrade it with the tool that installed it".to_owned(),
        _ if !target.is_empty() => format!("the upgrade to {target} is not complete"),
        Some(maintenance) => format!(
            "the upgrade to {0} begins by {1}, or at once with `hanse upgrade NAME --kubernetes {0}`",
            maintenance.version, withdrawal.deadline
        ),
        None => "no patch release of the catalog is offered by its host; ask an administrator for one, or choose a \
                 newer version with `hanse upgrade --kubernetes`"
            .to_owned(),
    };
    Some(warning(
        WITHDRAWN,
        format!("{}; {outlook}", withdrawal.describe(running)),
    ))
}

fn dated_entry(cache: &ManagementCache, version: Version) -> Option<&KubernetesVersionSpec> {
    version_catalog::end_of_life(cache.versions.iter().map(|(_, entry)| entry.object.as_ref()), version)
}

fn expiry_warning(cache: &ManagementCache, version: Version, now: Timestamp) -> Option<Condition> {
    let entry = dated_entry(cache, version)?;
    let (reason, verb) = match entry.end_of_life_time()? {
        end if end <= now => ("EndOfLife", "reached"),
        end if end <= now.plus(END_OF_LIFE_NOTICE) => ("EndOfLifeSoon", "reaches"),
        _ => return None,
    };

    let date = &entry.end_of_life;
    let remedy = "choose a newer version with `hanse upgrade --kubernetes`";
    Some(warning(
        reason,
        format!("Kubernetes {version} {verb} its end of life on {date}; {remedy}"),
    ))
}

/// Returns the event for a new warning about the withdrawal or the end of life of the running version.
pub(crate) fn event(before: &VciStatus, now: &VciStatus) -> Option<Notice> {
    let new = now.conditions.find(VERSION_SUPPORTED)?;
    let is_known = before
        .conditions
        .find(VERSION_SUPPORTED)
        .is_some_and(|old| old.reason == new.reason);
    (!is_known && new.reason != PATCH_NOT_OFFERED).then(|| Notice::warning(&new.reason, &new.message))
}

/// Exports the end of life and the withdrawal of each version, and the downloads that hosts have not completed.
pub(crate) fn export_metrics(registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) {
    let cache = Arc::clone(cache);
    metrics::register_callback(registry, "kubernetes_versions", move || cache.read(metric_families));
}

fn metric_families(cache: &ManagementCache) -> Vec<MetricFamily> {
    let expiry = metrics::gauge_vec(
        "hanse_kubernetes_version_end_of_life_timestamp_seconds",
        "End of life of each Kubernetes version in the catalog, as a Unix time.",
        &["version"],
    );
    for (key, entry) in cache.versions.iter() {
        if let Some(time) = entry.object.spec.end_of_life_time() {
            expiry
                .with_label_values(&[key.name.as_str()])
                .set(time.as_millis() / 1000);
        }
    }

    let downloads = metrics::gauge_vec(
        "hanse_kubernetes_downloads",
        "Number of Kubernetes versions that a connected cluster offers but has not downloaded, by state.",
        &["cluster", "state"],
    );
    for (key, cluster) in cache.clusters.iter() {
        for download in &cluster.object.status.kubernetes_downloads {
            downloads
                .with_label_values(&[key.name.as_str(), download.state.as_str()])
                .inc();
        }
    }
    let mut families = metrics::collect(&[&expiry, &downloads]);
    families.extend(withdrawal_families(cache));
    families
}

fn withdrawal_families(cache: &ManagementCache) -> Vec<MetricFamily> {
    let deadlines = metrics::gauge_vec(
        "hanse_kubernetes_version_withdrawal_deadline_timestamp_seconds",
        "Deadline of each withdrawn Kubernetes version, as a Unix time.",
        &["version"],
    );
    for (key, entry) in cache.versions.iter() {
        if let Some(withdrawal) = &entry.object.spec.withdrawal {
            let gauge = deadlines.with_label_values(&[key.name.as_str()]);
            gauge.set(withdrawal.deadline.as_millis() / 1000);
        }
    }

    let tenants = metrics::gauge_vec(
        "hanse_kubernetes_version_withdrawn_tenants",
        "Number of tenant clusters that have a withdrawn Kubernetes version, by whether they are awake or asleep.",
        &["version", "state"],
    );
    for tenant in cache.tenants.objects() {
        let version = Version::parse(&tenant.status.kubernetes_version);
        if let Some(version) = version.filter(|version| cache.catalog.withdrawal(*version).is_some()) {
            let state = if tenant.status.is_asleep() { "asleep" } else { "awake" };
            tenants.with_label_values(&[version.to_string().as_str(), state]).inc();
        }
    }
    metrics::collect(&[&deadlines, &tenants])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, START, tenant_ref, vci};
    use hanse_api::kinds::KUBERNETES_VERSIONS;
    use serde_json::json;

    #[test]
    fn conditions_follow_the_catalog_and_the_downloads_of_the_host() {
        for (running, requested, reasons, in_use) in [
            ("v1.34.3", "1.34", "", 1),
            ("v1.34.3", "1.34.1", "PatchNotOffered", 1),
            ("v1.33.1", "1.33", "EndOfLife", 0),
            ("v1.34.3", "1.35", "ChecksumMismatch", 1),
            ("", "1.35.9", "ChecksumMismatch PatchNotOffered", 0),
        ] {
            let mut fixture = Fixture::new();
            let mut tenant = vci("a");
            for (name, date) in [("1.33.4", "2001-01-01"), ("1.34.3", "2999-01-01"), ("1.35.0", "")] {
                let entry = json!({ "metadata": { "name": name }, "spec": { "endOfLife": date } });
                fixture.put(KUBERNETES_VERSIONS, &ObjectRef::cluster_scoped(name), &entry);
            }
            fixture.cluster_with("eu", "eu", |_, status| {
                status.kubernetes_versions = ["1.35.0", "1.34.3", "1.33.4"].map(String::from).to_vec();
                status.kubernetes_downloads = vec![Download {
                    version: "1.35.0".into(),
                    state: DownloadState::ChecksumMismatch,
                    ..Download::default()
                }];
            });
            tenant.status.kubernetes_version = running.into();
            tenant.spec.settings.kubernetes_version = Some(requested.into());
            fixture.tenant(&tenant).store("a", "eu");
            let cache = &fixture.cache;
            let key = tenant_ref("a");
            let observed = observe(cache, &key, &mut tenant, cache.stores.object(&key).unwrap(), START);
            let observed = Vec::from_iter(observed.into_iter().map(|condition| condition.reason));
            assert_eq!(observed.join(" "), reasons, "{running} to {requested}");
            assert_eq!(catalog(cache).iter().filter(|entry| entry.in_use).count(), in_use);
        }
    }

    #[test]
    fn end_of_life_is_announced_thirty_days_earlier() {
        let version = Version::parse("1.34.3").unwrap();
        // The time is late on 2023-11-14.
        for (date, expected) in [
            ("2023-12-15", None),
            ("2023-12-14", Some("EndOfLifeSoon")),
            ("2023-11-15", Some("EndOfLifeSoon")),
            ("2023-11-14", Some("EndOfLife")),
        ] {
            let mut fixture = Fixture::new();
            let entry = json!({ "metadata": { "name": "1.34.3" }, "spec": { "endOfLife": date } });
            fixture.put(KUBERNETES_VERSIONS, &ObjectRef::cluster_scoped("1.34.3"), &entry);

            let status = VciStatus {
                conditions: Vec::from_iter(expiry_warning(&fixture.cache, version, START)),
                ..VciStatus::default()
            };
            let notice = event(&VciStatus::default(), &status);
            assert_eq!(notice.as_ref().map(|notice| &*notice.reason), expected, "{date}");
            assert!(event(&status, &status).is_none());
        }
    }
}
