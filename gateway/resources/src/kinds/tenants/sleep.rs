//! Sleep in the management API: the commands in a tenant cluster's annotations, and `status.sleepModeConfig`.

use hanse_api::Timestamp;
use hanse_api::access::limits::StringMap;
use hanse_api::json::decode;
use hanse_api::status::Cause;
use hanse_api::tenants::VirtualClusterInstance;
use hanse_api::tenants::config::TenantConfig;
use hanse_api::tenants::home;
use hanse_api::tenants::idle::IdlePolicy;
use hanse_api::tenants::sleep::{self, Client};
use hanse_api::tenants::virtual_cluster_instance::definition;
use hanse_apiserver::kind::WriteInfo;
use hanse_apiserver::object;
use serde_json::{Value, json};

/// Validates the sleep annotations that a write changes, and carries out their commands.
pub(crate) fn apply_commands(
    old: Option<&VirtualClusterInstance>,
    new: &mut VirtualClusterInstance,
    write: WriteInfo<'_>,
) -> Vec<Cause> {
    let WriteInfo { user, user_agent, now } = write;
    let none = StringMap::new();
    let before = old.map_or(&none, |old| &old.metadata.annotations);
    let errors = sleep::validate_annotations(before, new, || TenantConfig::of(new).sleep);
    if errors.is_empty() {
        home::apply_commands(before, new, Client { user, user_agent }, now);
    }
    errors
}

/// Adds `status.sleepModeConfig` to a tenant cluster, unless it cannot be decoded.
pub(crate) fn add_sleep_mode_config(object: &mut Value, now: Timestamp) {
    let Ok(vci) = decode::<VirtualClusterInstance>(object) else {
        return;
    };

    // Lists are long, and parsing YAML costs more than everything else here.
    let values = &definition(&vci).helm_release.values;
    let config = if values.contains("sleep") || values.contains("deletion") {
        TenantConfig::of(&vci)
    } else {
        TenantConfig::default()
    };

    let policy = IdlePolicy::of(&vci, &config);
    let computed = sleep::sleep_mode_config(&vci, &policy.sleep, policy.delete_after, now);
    object::member_mut(object, "status").insert("sleepModeConfig".into(), json!(computed));
}
