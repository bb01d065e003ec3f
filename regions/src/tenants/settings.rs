//! The conditions that report how a tenant cluster's definition is honoured. None affects readiness.

use hanse_api::compatibility::{self, SPEC_SUPPORTED};
use hanse_api::event::Notice;
use hanse_api::fleet::intent::{ApplyResult, Runtime, TenantReport};
use hanse_api::nodes::addons::{ADDONS_READY, AddonHealth, AddonState};
use hanse_api::tenants::config::admission::definition_path;
use hanse_api::tenants::config::{HostContent, TenantConfig};
use hanse_api::tenants::version_catalog::VERSION_SUPPORTED;
use hanse_api::tenants::virtual_cluster_instance::UNBLOCKED;
use hanse_api::tenants::{NodeKind, VciStatus, VirtualClusterInstance};
use hanse_api::{Condition, Conditions};
use hanse_nodes::withheld_addresses;

/// The objects of the definition exist inside the tenant cluster. Absent if there are none.
const OBJECTS_SYNCED: &str = "ObjectsSynced";
/// The `spaceTemplate` of the definition is applied in the host namespace. Absent if it has no objects.
const HOST_OBJECTS_SYNCED: &str = "HostObjectsSynced";
/// Set to `False` while objects that have left the definition are kept. Absent otherwise.
pub(crate) const OBJECTS_PRUNED: &str = "ObjectsPruned";

/// Records the network settings once the host has the tenant cluster, removes the conditions that no longer apply, and
/// returns the others.
pub(crate) fn observe(
    config: &TenantConfig,
    tenant: &mut VirtualClusterInstance,
    report: Option<&TenantReport>,
) -> Vec<Condition> {
    if hanse_api::tenants::external::is_external(tenant) {
        return Vec::new();
    }

    // A vCluster uses the range of its host.
    if report.is_some() && tenant.status.helm.is_none() {
        let in_use = config.control_plane_of(tenant);
        in_use.service_cidr().clone_into(&mut tenant.status.service_cidr);
        if config.private_nodes.is_some() {
            in_use.pod_cidr().clone_into(&mut tenant.status.pod_cidr);
            in_use.cluster_domain().clone_into(&mut tenant.status.cluster_domain);
        }
    }

    let has_addons = config.private_nodes.is_some() && !tenant.status.is_asleep();
    let addons = report.and_then(|report| report.addons.as_ref()).filter(|_| has_addons);
    let mut current = vec![
        (SPEC_SUPPORTED, spec_supported(config, tenant)),
        (ADDONS_READY, addons.map(addons_ready)),
        (
            UNBLOCKED,
            report.filter(|_| !tenant.status.is_asleep()).and_then(unblocked),
        ),
    ];
    // A sleeping tenant cluster keeps its last result.
    if !tenant.status.is_asleep() {
        current.push((OBJECTS_SYNCED, objects_synced(config, report)));

        let inside = report.and_then(|report| report.objects.as_ref());
        let on_host = report.and_then(|report| report.host_objects.as_ref());
        current.push((
            HOST_OBJECTS_SYNCED,
            host_objects_synced(config.host_content_of(tenant), on_host),
        ));
        current.push((
            OBJECTS_PRUNED,
            objects_pruned(inside).or_else(|| objects_pruned(on_host)),
        ));
    }

    for (kind, _) in current.iter().filter(|(_, condition)| condition.is_none()) {
        tenant.status.conditions.unset(kind);
    }
    current.into_iter().filter_map(|(_, condition)| condition).collect()
}

fn spec_supported(config: &TenantConfig, tenant: &VirtualClusterInstance) -> Option<Condition> {
    // Only a definition that was stored before this version can be invalid.
    if let Some(error) = config.errors.first() {
        let path = definition_path(tenant);
        let field = &error.field;
        let reason = &error.message;
        let message = format!("correct {path}.{field}, which has no effect: {reason}");
        return Some(Condition::no(SPEC_SUPPORTED, "InvalidFields", message));
    }
    if tenant.status.runtime == Some(Runtime::Pod) && tenant.status.nodes.is_some_and(NodeKind::has_simulated) {
        let message = "the pod runtime cannot simulate nodes, so they do not appear; use only real machines, or use \
                       `hanse move` to choose a cluster with the process runtime";
        return Some(Condition::no(SPEC_SUPPORTED, "NoSimulatedNodes", message));
    }
    if withheld_addresses::applies(tenant, config) {
        let message = "this clone does not use the load balancer addresses of its original; change \
            deploy.metallb.ipAddressPool.addresses, or remove spec.withheldAddresses if they are free in its network";
        return Some(Condition::no(SPEC_SUPPORTED, "AddressesWithheld", message));
    }
    if config.host_name.is_some() && tenant.status.direct_url.is_empty() {
        let message = "it cannot get a host name; ask an administrator to set gateway.tenant_domain";
        return Some(Condition::no(SPEC_SUPPORTED, "NoTenantDomain", message));
    }
    compatibility::condition(config.unsupported_fields(tenant))
}

fn addons_ready(health: &AddonHealth) -> Condition {
    let reason = match health.state {
        AddonState::Running => return Condition::yes(ADDONS_READY, "AddonsRunning", &health.message),
        AddonState::Starting => return Condition::unknown(ADDONS_READY, "AddonStarting", &health.message),
        AddonState::Unavailable => "AddonUnavailable",
        AddonState::Crashing => "AddonCrashing",
        AddonState::ImagePullFailed => "AddonImagePullFailed",
        AddonState::ApplyFailed => "AddonApplyFailed",
        AddonState::AddressConflict => "AddressConflict",
    };
    Condition::no(ADDONS_READY, reason, format!("{}; {}", health.message, health.remedy))
}

fn unblocked(report: &TenantReport) -> Option<Condition> {
    if report.obstacle.is_empty() {
        return None;
    }
    let message = format!(
        "{}; as an administrator of the tenant cluster, use kubectl to correct or delete the webhook configuration, \
         admission policy or quota that causes this",
        report.obstacle
    );
    Some(Condition::no(UNBLOCKED, "BlockedByObject", message))
}

fn objects_synced(config: &TenantConfig, report: Option<&TenantReport>) -> Option<Condition> {
    let result = report.and_then(|report| report.objects.as_ref());
    Some(match result.filter(|result| result.digest == config.objects_digest) {
        Some(result) if !result.error.is_empty() => {
            let message = format!("{}; this is retried; if it lasts, correct the definition", result.error);
            Condition::no(OBJECTS_SYNCED, "ObjectsFailed", message)
        }
        _ if config.objects_digest.is_empty() => return None,
        Some(_) => Condition::yes(
            OBJECTS_SYNCED,
            "ObjectsApplied",
            "all objects of the definition are applied",
        ),
        None => {
            let message = "the objects of the definition are applied once the API server is ready";
            Condition::unknown(OBJECTS_SYNCED, "ObjectsPending", message)
        }
    })
}

fn host_objects_synced(content: Option<&HostContent>, result: Option<&ApplyResult>) -> Option<Condition> {
    let digest = content.map_or("", |content| &content.objects_digest);
    Some(match result.filter(|result| result.digest == digest) {
        Some(result) if !result.error.is_empty() => {
            let message = format!(
                "{}; this is retried; if it lasts, correct the spaceTemplate",
                result.error
            );
            Condition::no(HOST_OBJECTS_SYNCED, "ObjectsFailed", message)
        }
        _ if digest.is_empty() => return None,
        Some(_) => Condition::yes(
            HOST_OBJECTS_SYNCED,
            "ObjectsApplied",
            "all objects of the spaceTemplate are applied",
        ),
        None => {
            let message = "the objects of the spaceTemplate are applied once the host namespace exists";
            Condition::unknown(HOST_OBJECTS_SYNCED, "ObjectsPending", message)
        }
    })
}

/// Returns the condition of a tenant cluster or space whose agent keeps objects that may hold data.
pub(crate) fn objects_pruned(result: Option<&ApplyResult>) -> Option<Condition> {
    let retained = &result.filter(|result| !result.retained.is_empty())?.retained;
    let message = format!(
        "no longer in the definition, but kept because they may hold data: {retained}; delete them with kubectl, or \
         remove their label hanse.dev/applied to keep them for good"
    );
    Some(Condition::no(OBJECTS_PRUNED, "DataRetained", message))
}

/// Returns an event for each of these conditions that has become `False`.
pub(crate) fn events(before: &VciStatus, now: &VciStatus) -> Vec<Notice> {
    let mut events = Vec::new();
    // The author of an unsupported field was warned when it was saved.
    for kind in [
        SPEC_SUPPORTED,
        VERSION_SUPPORTED,
        OBJECTS_SYNCED,
        HOST_OBJECTS_SYNCED,
        OBJECTS_PRUNED,
        ADDONS_READY,
        UNBLOCKED,
    ] {
        let was_false = before.conditions.find(kind).is_some_and(Condition::is_false);
        let failed = now.conditions.find(kind).filter(|c| c.is_false());
        let new = failed.filter(|_| !was_false);
        events.extend(new.map(|new| Notice::new(kind != SPEC_SUPPORTED, &new.reason, &new.message)));
    }
    events
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_api::compatibility::{Finding, Impact};

    #[test]
    fn only_the_result_for_the_current_objects_counts() {
        for (desired, reported, error, expected) in [
            ("", "", "", None),
            ("", "old", "failed", None),
            ("", "", "cannot delete", Some("False")),
            ("new", "old", "", Some("Unknown")),
            ("new", "old", "failed", Some("Unknown")),
            ("new", "new", "failed", Some("False")),
            ("new", "new", "", Some("True")),
        ] {
            let config = TenantConfig {
                objects_digest: desired.into(),
                ..TenantConfig::default()
            };
            let objects = Some(ApplyResult {
                digest: reported.into(),
                error: error.into(),
                ..ApplyResult::default()
            });
            let report = TenantReport {
                objects,
                ..TenantReport::default()
            };
            let status = objects_synced(&config, Some(&report)).map(|condition| condition.status.as_str());
            assert_eq!(status, expected, "{desired:?} {reported:?} {error:?}");
        }
    }

    #[test]
    fn unsupported_fields_are_listed_within_a_bound_and_cause_one_event() {
        let config = TenantConfig {
            unsupported: vec![Finding::new("x".repeat(100), Impact::Lost, "why"); 32],
            ..TenantConfig::default()
        };
        let mut tenant = VirtualClusterInstance::default();
        let before = tenant.status.clone();
        let condition = observe(&config, &mut tenant, None).remove(0);
        assert!(
            condition.message.len() < 1024 && condition.message.ends_with(" more)"),
            "{condition:?}"
        );
        tenant
            .status
            .conditions
            .set(condition, 1, hanse_api::Timestamp::default());
        assert_eq!(events(&before, &tenant.status).len(), 1);
        assert!(events(&tenant.status, &tenant.status).is_empty());
        assert!(observe(&TenantConfig::default(), &mut tenant, None).is_empty());
        assert!(tenant.status.conditions.is_empty());
    }

    #[test]
    fn host_name_without_a_domain_is_reported() {
        let mut config = TenantConfig::default();
        let mut tenant = VirtualClusterInstance::default();
        config.host_name.get_or_insert_default();
        assert_eq!(observe(&config, &mut tenant, None)[0].reason, "NoTenantDomain");
        tenant.status.direct_url = "https://a.example.com".into();
        assert!(observe(&config, &mut tenant, None).is_empty());
    }

    #[test]
    fn service_range_is_recorded_once() {
        let mut config = TenantConfig::default();
        let mut tenant = VirtualClusterInstance::default();
        observe(&config, &mut tenant, None);
        assert_eq!(tenant.status.service_cidr, "");
        for cidr in ["10.128.0.0/20", "10.129.0.0/20"] {
            config.control_plane.service_cidr = cidr.into();
            observe(&config, &mut tenant, Some(&TenantReport::default()));
            assert_eq!(tenant.status.service_cidr, "10.128.0.0/20");
        }
    }
}
