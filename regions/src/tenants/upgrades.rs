//! Upgrades of tenant clusters: the configuration that an agent is asked to run, and the status that follows from its
//! report. The agent carries out the upgrade (docs/design/control-planes.md).
//!
//! The status records the version and the settings that last worked. An agent forgets them while the tenant sleeps, so
//! the intent repeats them for as long as they differ from the desired ones.
//!
//! With a standby, the API server of the primary is upgraded first, then that of the standby, and then the controllers.

use std::sync::Arc;

use hanse_api::event::Notice;
use hanse_api::fleet::intent::{
    ControlPlaneConfig, PreviousConfig, TenantIntent, TenantReport, TenantState, UpgradeStage,
};
use hanse_api::fleet::{TenantStore, TenantStoreSpec};
use hanse_api::nodes::drift::check_skew;
use hanse_api::tenants::kubernetes_version::{self as rules, Selector, Version};
use hanse_api::tenants::version_catalog::{Download, DownloadState};
use hanse_api::tenants::virtual_cluster_instance::template_name;
use hanse_api::tenants::{VciStatus, VirtualClusterInstance, issuer};
use hanse_api::{Condition, Conditions};
use hanse_controller::{ObjectRef, SharedCache};
use hanse_telemetry::metrics::{self, MetricFamily, Registry};

use super::conditions::{COMPONENT_FAILED, CONFIGURATION_APPLIED, SYNCED};
use crate::cache::ManagementCache;

/// Reason of [`CONFIGURATION_APPLIED`] while the agent replaces the control plane.
pub const UPGRADING: &str = "Upgrading";
/// Reason of that condition until a sleeping or starting control plane can be upgraded, and during a download.
pub const PENDING: &str = "Pending";
/// Reason of that condition once the configuration is in effect.
pub const APPLIED: &str = "Applied";

/// Returns the end of a remedy, which says how a user changes the settings of `tenant`.
pub(super) fn how_to_change(tenant: &VirtualClusterInstance) -> &'static str {
    match template_name(tenant) {
        Some(_) => {
            "in its template and run `hanse update NAME --sync`, or request another version with `hanse upgrade`"
        }
        None => "with `hanse upgrade`",
    }
}

/// The version for a tenant's intent.
#[derive(Default)]
pub(crate) struct DesiredVersion {
    /// A release if the host's versions are known. Empty if nothing is known at all.
    pub(crate) version: String,
    /// Reason why the requested version is not used.
    pub(crate) error: Option<String>,
}

/// Returns the version that `tenant` should run: the requested one, or the patch release of its maintenance.
pub(crate) fn desired_version(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> DesiredVersion {
    let mut desired = requested_version(cache, object_ref, tenant, store);

    // An upgrade that a user has requested comes first, because it may be the way out of a patch that fails.
    let running = Version::parse(&tenant.status.kubernetes_version);
    let maintenance = tenant.status.maintenance.as_ref();
    if let Some(patch) = maintenance.and_then(|maintenance| maintenance.started_version())
        && running.is_some_and(|running| running.has_minor_of(patch) && running < patch)
        && Version::parse(&desired.version) == running
    {
        desired.version = patch.to_string();
    }
    desired
}

/// Returns the versions that the host of `tenant` offers to it, and the default among them.
pub(super) fn offered_versions<'a>(
    cache: &'a ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> (Vec<Version>, &'a str) {
    let Some(host) = cache.clusters.get_by_name(&store.spec.cluster) else {
        return (Vec::new(), "");
    };
    let host = &host.object.status;
    let has_private_nodes = cache.config(object_ref).private_nodes.is_some();
    let (offered, default) = host.versions_of(host.runtime_for(tenant.status.runtime, has_private_nodes));
    (Version::parse_all(offered), default)
}

/// Returns the version that the definition of `tenant` asks for, apart from any maintenance.
pub(super) fn requested_version(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> DesiredVersion {
    let (available, default) = offered_versions(cache, object_ref, tenant, store);
    let catalog = &cache.catalog;
    let running = Version::parse(&tenant.status.kubernetes_version);
    let usable = |version: Version| DesiredVersion {
        version: version.to_string(),
        error: catalog.check_use(version, running).err().map(|reason| reason.0),
    };

    let Some(requested) = cache.config(object_ref).requested_version(tenant) else {
        let default = Version::parse(default).map(|default| catalog.default_among(default, &available));
        return running.or(default).map(usable).unwrap_or_default();
    };

    let chosen = catalog
        .resolve(requested, running, &available)
        .and_then(|chosen| check_skew(running, chosen, cache.node_kinds.kubelets(object_ref)));
    let mut desired = match chosen {
        Ok(chosen) if available.is_empty() && Some(chosen) != running => DesiredVersion {
            version: requested.to_owned(),
            error: None,
        },
        Ok(chosen) => usable(chosen),
        Err(reason) => DesiredVersion {
            // A new tenant must not start with another version, from which the requested one may be unreachable.
            version: Selector::parse(requested).map_or("", |_| requested).to_owned(),
            error: Some(rules::cause("", requested, &reason.0).message),
        },
    };
    if let Some(running) = running.filter(|_| desired.error.is_some()) {
        desired.version = running.to_string();
    }
    desired
}

/// Returns the `VirtualClusterSynced` condition of a tenant cluster that has never run, and would start with a
/// withdrawn release. Under the `helm` runtime, any version that is rejected keeps the release from being installed.
pub(crate) fn withdrawal_blocker(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> Option<Condition> {
    let status = &tenant.status;
    if !status.kubernetes_version.is_empty() || status.helm.is_some() || tenant.spec.external {
        return None;
    }

    let version = Version::parse(&requested_version(cache, object_ref, tenant, store).version)?;
    let message = format!(
        "{}, and its host offers no replacement; request another version {}, or ask an administrator for a patch \
         release",
        cache.catalog.withdrawal(version)?.describe(version),
        how_to_change(tenant)
    );
    Some(Condition::no(SYNCED, "VersionWithdrawn", message))
}

/// Returns true if the tenant cluster requests a version that it cannot run.
pub(crate) fn has_rejected_version(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
) -> bool {
    desired_version(cache, object_ref, tenant, store).error.is_some()
}

/// Returns `intent` with the Kubernetes version, and with the configuration that last worked if that is another one.
pub(crate) fn with_version(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &VirtualClusterInstance,
    store: &TenantStore,
    mut intent: TenantIntent,
) -> TenantIntent {
    intent.kubernetes_version = desired_version(cache, object_ref, tenant, store).version;
    intent.previous = previous_config(&tenant.status, &intent);
    intent
}

/// Returns the `intent` of a second host with the configuration that last worked, until the primary serves the new one.
/// A configuration that fails thus never takes both API servers.
pub(crate) fn behind_primary(
    cache: &ManagementCache,
    store: &TenantStoreSpec,
    mut intent: TenantIntent,
) -> TenantIntent {
    let report = cache.report_of(store, &store.cluster);
    let is_proven = report.is_some_and(|report| report.config_digest == intent.config_digest());
    if let Some(previous) = intent.previous.take_if(|_| !is_proven) {
        intent.kubernetes_version = previous.kubernetes_version;
        intent.control_plane = previous.control_plane;
    }
    intent
}

/// Returns true if the standby's API server has a lower version than the `intent` of the primary.
pub(crate) fn has_older_standby(cache: &ManagementCache, store: &TenantStoreSpec, intent: &TenantIntent) -> bool {
    let Some(standby) = store.epochs.standby() else {
        return false;
    };

    let report = cache.report_of(store, &standby.cluster);
    let reported = report.and_then(|report| Version::parse(&report.kubernetes_version));
    // One that has not reported a version starts with the one that last worked.
    let running = reported.or_else(|| Version::parse(&intent.previous.as_ref()?.kubernetes_version));
    let desired = Version::parse(&intent.kubernetes_version);
    running.zip(desired).is_some_and(|(running, desired)| running < desired)
}

fn previous_config(status: &VciStatus, desired: &TenantIntent) -> Option<PreviousConfig> {
    let kubernetes_version = Version::parse(&status.kubernetes_version)?.to_string();
    let is_desired = kubernetes_version == desired.kubernetes_version && status.control_plane == desired.control_plane;
    (!is_desired).then(|| PreviousConfig {
        kubernetes_version,
        control_plane: status.control_plane.clone(),
    })
}

/// Returns true if `written` differs from `desired` at most in what the agent applies without an interruption. Other
/// conditions report that, so the tenant cluster stays ready meanwhile.
pub(crate) fn is_same_apart_from_config(written: &TenantIntent, desired: &TenantIntent) -> bool {
    written.tenant == desired.tenant
        && written.is_sleeping() == desired.is_sleeping()
        && *written
            == TenantIntent {
                kubernetes_version: written.kubernetes_version.clone(),
                control_plane: written.control_plane.clone(),
                previous: written.previous.clone(),
                role: written.role,
                holds_controllers: written.holds_controllers,
                size: written.size,
                helm: written.helm.clone(),
                key_generation: written.key_generation,
                objects_digest: written.objects_digest.clone(),
                ..desired.clone()
            }
}

/// Records the configuration that is in effect in the status of `tenant`, whose `kubernetesVersion` must be up to date.
/// Returns the `ConfigurationApplied` condition, or nothing while a new tenant cluster starts.
pub(crate) fn observe(
    cache: &ManagementCache,
    object_ref: &ObjectRef,
    tenant: &mut VirtualClusterInstance,
    store: &TenantStore,
    report: Option<&TenantReport>,
) -> Option<Condition> {
    let DesiredVersion { version, error } = desired_version(cache, object_ref, tenant, store);
    let desired = TenantIntent {
        kubernetes_version: version,
        control_plane: cache.config(object_ref).control_plane_of(tenant),
        ..TenantIntent::default()
    };

    let how = how_to_change(tenant);
    let status = &mut tenant.status;
    let condition = condition(status, &desired, report, how);
    if condition.as_ref().is_some_and(Condition::is_true) {
        status.control_plane.clone_from(&desired.control_plane);
    }

    let has_private_nodes = cache.config(object_ref).private_nodes.is_some();
    status.service_account_issuer = issuer::signing(
        &store.spec.issuer,
        serving_config(status, &desired, report),
        has_private_nodes,
    )
    .to_owned();
    set_target_version(status, desired.kubernetes_version);

    if condition.as_ref().is_some_and(|found| found.reason == COMPONENT_FAILED) {
        return condition;
    }
    let Some(error) = error else {
        return awaited_download(cache, status, store).or(condition);
    };

    let message = format!(
        "the requested Kubernetes version is not used: {error}; request another one in the template, in vcluster.yaml \
         or with `hanse upgrade`"
    );
    Some(Condition::no(CONFIGURATION_APPLIED, "InvalidVersion", message))
}

/// Returns the condition of an upgrade that cannot begin before the host has downloaded its target.
fn awaited_download(cache: &ManagementCache, status: &VciStatus, store: &TenantStore) -> Option<Condition> {
    let host = &cache.clusters.get_by_name(&store.spec.cluster)?.object.status;
    let download = Download::find(
        &host.kubernetes_downloads,
        Version::parse(&status.target_kubernetes_version)?,
    )?;
    let is_awaited = download.state != DownloadState::NotNeeded && !status.is_asleep();
    is_awaited.then(|| Condition::no(CONFIGURATION_APPLIED, PENDING, &download.message))
}

/// Returns the settings of the API server that serves requests, or that will start next.
fn serving_config<'a>(
    status: &'a VciStatus,
    desired: &'a TenantIntent,
    report: Option<&TenantReport>,
) -> &'a ControlPlaneConfig {
    let is_desired = report.is_some_and(|report| report.config_digest == desired.config_digest());
    if is_desired || status.kubernetes_version.is_empty() {
        &desired.control_plane
    } else {
        &status.control_plane
    }
}

/// Records the `desired` Kubernetes version as the target, if the tenant cluster runs another one.
pub(crate) fn set_target_version(status: &mut VciStatus, desired: String) {
    let running = Version::parse(&status.kubernetes_version);
    let is_other = running.is_some_and(|running| running.to_string() != desired);
    status.target_kubernetes_version = if is_other { desired } else { String::new() };
}

/// Returns the `ConfigurationApplied` condition. `how` is from [`how_to_change`].
fn condition(
    status: &VciStatus,
    desired: &TenantIntent,
    report: Option<&TenantReport>,
    how: &str,
) -> Option<Condition> {
    let no = |reason, message: String| Some(Condition::no(CONFIGURATION_APPLIED, reason, message));
    let running = &status.kubernetes_version;
    let applied = || {
        let message = format!("Kubernetes {running} with the requested configuration");
        Some(Condition::yes(CONFIGURATION_APPLIED, APPLIED, message))
    };
    let correction = format!("correct the version or the configuration {how}");
    let rolled_back = |error: &str| {
        let message = format!("{error}; Kubernetes {running} keeps the previous configuration; {correction}");
        no("RolledBack", message)
    };

    let digest = desired.config_digest();
    let failed = report.and_then(|report| report.failed_config.as_ref());
    let failed = failed.filter(|failed| failed.digest == digest);
    let Some(report) = report.filter(|report| !report.config_digest.is_empty()) else {
        if let Some(failed) = failed {
            if report.is_some_and(|report| report.state != TenantState::Failed) {
                // The agent or the previous configuration is restarting.
                return rolled_back(&failed.error);
            }
            let remedy = format!("if its version or configuration is the cause, change that {how}");
            let message = format!("the control plane does not start: {}; {remedy}", failed.error);
            return no("StartFailed", message);
        }

        if running.is_empty() {
            return None;
        }
        if previous_config(status, desired).is_none() {
            return applied();
        }
        let message = "the control plane next starts as it last ran, and is then upgraded";
        return no(PENDING, message.to_owned());
    };

    let is_serving = report.config_digest == digest;
    if let Some(failed) = failed {
        let error = &failed.error;
        if is_serving {
            let remedy = format!("if its version or arguments are the cause, change them {how}");
            let message = format!("the API server has the requested configuration, but {error}; {remedy}");
            return no(COMPONENT_FAILED, message);
        }
        if report.crashing {
            let problem = "a part of its control plane keeps exiting, and the latest change was rolled back";
            return no(COMPONENT_FAILED, format!("{problem}: {error}; {correction}"));
        }
        return rolled_back(error);
    }

    let standby = status.placement.standby.as_ref();
    let is_standby_behind = standby.is_some_and(|standby| standby.failing_since.is_some());
    let stage = match (is_serving, report.upgrade) {
        (true, None | Some(UpgradeStage::Waiting | UpgradeStage::Starting)) => return applied(),
        (true, Some(UpgradeStage::Draining)) => "the new API server is serving, and the old one finishes its requests",
        (true, Some(UpgradeStage::Verifying)) if is_standby_behind => {
            "the new API server is serving, and the controllers wait for that of the standby"
        }
        (true, Some(UpgradeStage::Verifying)) => "the controller manager and the scheduler are being replaced",
        (false, Some(UpgradeStage::Starting)) => "the new API server is starting beside the old one",
        (false, _) => "waiting for the agent to start the new API server",
    };
    no(UPGRADING, stage.to_owned())
}

/// Returns the event for a change of the `ConfigurationApplied` condition.
pub(crate) fn event(before: &VciStatus, now: &VciStatus) -> Option<Notice> {
    let old = before.conditions.find(CONFIGURATION_APPLIED);
    let new = now.conditions.find(CONFIGURATION_APPLIED)?;
    // The first start is not an upgrade.
    let old_reason = old.map_or(APPLIED, |old| old.reason.as_str());
    if old_reason == new.reason {
        return None;
    }

    match new.reason.as_str() {
        PENDING => None,
        APPLIED if matches!(old_reason, UPGRADING | PENDING) => Some(Notice::normal("Upgraded", &new.message)),
        // A failure has ended, or its request was taken back.
        APPLIED => Some(Notice::normal(APPLIED, &new.message)),
        UPGRADING => Some(Notice::normal(UPGRADING, &new.message)),
        reason => Some(Notice::warning(reason, &new.message)),
    }
}

/// Exports the number of tenant clusters by version and state. Every server reads the same values from its cache.
pub fn export_metrics(registry: &Registry, cache: &Arc<SharedCache<ManagementCache>>) {
    let cache = Arc::clone(cache);
    metrics::register_callback(registry, "upgrades", move || cache.read(metric_families));
}

fn metric_families(cache: &ManagementCache) -> Vec<MetricFamily> {
    let tenants = metrics::gauge_vec(
        "hanse_tenant_configurations",
        "Number of tenant clusters by Kubernetes version and by the reason of their ConfigurationApplied condition.",
        &["version", "reason"],
    );
    let missing = metrics::gauge_vec(
        "hanse_tenant_missing_replicas",
        "Number of requested control plane replicas that are not ready, by connected cluster.",
        &["cluster"],
    );
    for (_, tenant) in cache.tenants.iter() {
        let status = &tenant.object.status;
        if let Some((requested, ready)) = status.replicas.zip(status.ready_replicas) {
            let gauge = missing.with_label_values(&[status.placement.cluster.as_str()]);
            gauge.add(requested.saturating_sub(ready).into());
        }
        if let Some(condition) = status.conditions.find(CONFIGURATION_APPLIED) {
            let version = Version::parse(&status.kubernetes_version).map(|version| version.to_string());
            let labels = [version.as_deref().unwrap_or_default(), condition.reason.as_str()];
            tenants.with_label_values(&labels).inc();
        }
    }
    metrics::collect(&[&tenants, &missing])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::intents::tenant_intent;
    use crate::testing::{Fixture, START, tenant_ref, vci};
    use hanse_api::fleet::intent::ApplyResult;
    use hanse_api::kinds::NODE_CLAIMS;

    /// Returns a tenant on a host that has three versions. Empty arguments are absent.
    fn hosted(running: &str, requested: &str) -> (Fixture, VirtualClusterInstance, TenantStore) {
        let mut fixture = Fixture::new();
        let mut tenant = vci("a");
        fixture.cluster_with("eu", "eu", |_, status| {
            status.kubernetes_versions = ["1.35.0", "1.34.3", "1.33.4"].map(String::from).to_vec();
            status.default_kubernetes_version = "1.34.3".into();
        });
        tenant.status.kubernetes_version = running.into();
        if !requested.is_empty() {
            tenant.spec.settings.kubernetes_version = Some(requested.into());
        }
        fixture.tenant(&tenant).store("a", "eu");
        let store = fixture.cache.stores.get(&tenant_ref("a")).unwrap();
        let store = store.object.as_ref().clone();
        (fixture, tenant, store)
    }

    #[test]
    fn tenant_changes_its_version_only_on_a_valid_request() {
        for (running, requested, version, previous, reason) in [
            ("", "", "1.34.3", None, None),
            ("", "1.33", "1.33.4", None, None),
            ("", "1.33.9", "1.33.4", None, None),
            ("", "1.30", "1.30", None, Some("InvalidVersion")),
            ("v1.33.4", "", "1.33.4", None, Some(APPLIED)),
            ("v1.34.1", "1.34", "1.34.1", None, Some(APPLIED)),
            ("v1.33.4", "1.34", "1.34.3", Some("1.33.4"), Some(PENDING)),
            ("v1.33.4", "1.35", "1.33.4", None, Some("InvalidVersion")),
            ("v1.34.3", "1.33", "1.34.3", None, Some("InvalidVersion")),
        ] {
            let (fixture, mut tenant, store) = hosted(running, requested);
            let intent = tenant_intent(&fixture.cache, &tenant_ref("a"), &tenant, &store);
            let condition = observe(&fixture.cache, &tenant_ref("a"), &mut tenant, &store, None);
            let actual = (
                intent.kubernetes_version.as_str(),
                intent
                    .previous
                    .as_ref()
                    .map(|config| config.kubernetes_version.as_str()),
                condition.as_ref().map(|condition| condition.reason.as_str()),
            );
            assert_eq!(actual, (version, previous, reason), "{running} to {requested}");
        }
    }

    #[test]
    fn upgrade_waits_for_a_kubelet_that_would_be_too_old() {
        let (mut fixture, tenant, store) = hosted("v1.33.4", "1.34");
        for (kubelet, expected) in [("1.30.2", ("1.33.4", Some(true))), ("1.31.0", ("1.34.3", None))] {
            let claim = serde_json::json!({
                "metadata": { "name": "own" }, "spec": { "vClusterRef": "a" }, "status": { "kubeletVersion": kubelet },
            });
            fixture.put(NODE_CLAIMS, &tenant_ref("own"), &claim);
            let DesiredVersion { version, error } = desired_version(&fixture.cache, &tenant_ref("a"), &tenant, &store);
            assert_eq!(
                (version.as_str(), error.map(|text| text.contains("own (1.30.2)"))),
                expected
            );
        }
    }

    #[test]
    fn settings_are_recorded_only_once_they_work() {
        use UpgradeStage::{Draining, Starting, Verifying};
        for (serving, upgrade, failed, reason) in [
            ("", None, None, PENDING),
            ("", None, Some("new"), "StartFailed"),
            ("", Some(Starting), Some("new"), "RolledBack"),
            ("old", None, None, UPGRADING),
            ("old", Some(Starting), None, UPGRADING),
            ("old", None, Some("earlier"), UPGRADING),
            ("old", None, Some("new"), "RolledBack"),
            ("old", None, Some("new"), "ComponentFailed"),
            ("new", Some(Draining), None, UPGRADING),
            ("new", Some(Verifying), None, UPGRADING),
            ("new", None, Some("new"), "ComponentFailed"),
            ("new", None, None, APPLIED),
        ] {
            let (fixture, mut tenant, store) = hosted("v1.34.3", "");
            tenant.status.control_plane.api_server_args = vec!["--old=true".into()];
            let intent =
                |tenant: &VirtualClusterInstance| tenant_intent(&fixture.cache, &tenant_ref("a"), tenant, &store);
            let before = intent(&tenant);
            let digest = |name: &str| {
                if name == "new" {
                    before.config_digest()
                } else {
                    name.to_owned()
                }
            };
            let report = TenantReport {
                state: if reason == "StartFailed" {
                    TenantState::Failed
                } else {
                    TenantState::Starting
                },
                config_digest: digest(serving),
                crashing: reason == COMPONENT_FAILED,
                upgrade,
                failed_config: failed.map(|name| ApplyResult {
                    digest: digest(name),
                    error: "it exited".into(),
                    ..ApplyResult::default()
                }),
                ..TenantReport::default()
            };
            let condition = observe(&fixture.cache, &tenant_ref("a"), &mut tenant, &store, Some(&report));
            assert_eq!(condition.unwrap().reason, reason, "{report:?}");
            let after = intent(&tenant);
            assert_eq!(after.previous.is_none(), reason == APPLIED, "{report:?}");
            assert!(is_same_apart_from_config(&before, &after));
        }
    }

    #[test]
    fn invalid_version_does_not_hide_a_failing_component() {
        let (fixture, mut tenant, store) = hosted("v1.34.3", "1.20");
        let digest = tenant_intent(&fixture.cache, &tenant_ref("a"), &tenant, &store).config_digest();
        let mut report = TenantReport {
            config_digest: digest.clone(),
            ..TenantReport::default()
        };
        let failure = ApplyResult {
            digest,
            ..ApplyResult::default()
        };
        for (failed, reason) in [(None, "InvalidVersion"), (Some(failure), COMPONENT_FAILED)] {
            report.failed_config = failed;
            let condition = observe(&fixture.cache, &tenant_ref("a"), &mut tenant, &store, Some(&report));
            assert_eq!(condition.unwrap().reason, reason);
        }
    }

    #[test]
    fn requested_issuer_is_not_shown_while_the_previous_api_server_serves() {
        let mut status = VciStatus::default();
        let mut desired = TenantIntent::default();
        desired.control_plane.public_issuer = Some(true);
        for (running, config_digest, expected) in [
            ("", String::new(), Some(true)),
            ("v1.34.3", "old".to_owned(), None),
            ("v1.34.3", desired.config_digest(), Some(true)),
        ] {
            status.kubernetes_version = running.into();
            let report = TenantReport {
                config_digest,
                ..TenantReport::default()
            };
            assert_eq!(serving_config(&status, &desired, Some(&report)).public_issuer, expected);
        }
    }

    #[test]
    fn upgrades_and_their_failures_are_events() {
        let status = |reason: &'static str| {
            let mut status = VciStatus::default();
            if !reason.is_empty() {
                let condition = Condition::no(CONFIGURATION_APPLIED, reason, "");
                status.conditions.set(condition, 1, START);
            }
            status
        };
        for (before, now, expected) in [
            ("", APPLIED, None),
            (APPLIED, UPGRADING, Some(("Normal", UPGRADING))),
            (UPGRADING, UPGRADING, None),
            (UPGRADING, APPLIED, Some(("Normal", "Upgraded"))),
            (COMPONENT_FAILED, APPLIED, Some(("Normal", APPLIED))),
            ("RolledBack", APPLIED, Some(("Normal", APPLIED))),
            (UPGRADING, "RolledBack", Some(("Warning", "RolledBack"))),
        ] {
            let event = event(&status(before), &status(now));
            assert_eq!(event.as_ref().map(|e| (e.event_type.as_str(), &*e.reason)), expected);
        }
    }
}
