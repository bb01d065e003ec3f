//! Sleep in the management API: the commands in a tenant cluster's annotations, and `status.sleepModeConfig`.

use hanse_api::Timestamp;
use hanse_api::json::decode;
use hanse_api::limits::StringMap;
use hanse_api::resources::virtual_cluster_instance::definition;
use hanse_api::resources::{VciStatus, VirtualClusterInstance};
use hanse_api::sleep::{self, Client, annotations};
use hanse_api::status::Cause;
use hanse_api::tenant_config::TenantConfig;
use hanse_apiserver::kind::{WriteInfo, typed};
use hanse_apiserver::object;
use serde_json::{Value, json};

/// Fields of the status that a sleep or a wake changes.
const STATUS_FIELDS: [&str; 6] = ["phase", "reason", "message", "online", "sleep", "conditions"];

/// Validates the sleep annotations that a write changes, and carries out their commands.
pub(super) fn apply_commands(old: &Value, new: &mut Value, write: WriteInfo<'_>) -> Vec<Cause> {
    let old_annotations = &old["metadata"]["annotations"];
    if *old_annotations == new["metadata"]["annotations"] {
        return Vec::new();
    }
    let old_annotations: StringMap = decode(old_annotations).unwrap_or_default();
    let before: VirtualClusterInstance = match typed(new) {
        Ok(vci) => vci,
        Err(error) => return vec![error],
    };
    let errors = hanse_api::sleep::validate_annotations(&old_annotations, &before, || TenantConfig::of(&before).sleep);
    if !errors.is_empty() {
        return errors;
    }
    let client = Client {
        user: write.user,
        user_agent: write.user_agent,
    };
    let mut after = before.clone();
    hanse_api::sleep::apply_commands(&old_annotations, &mut after, client, write.now);
    if after.metadata.annotations.is_empty() {
        object::meta_mut(new).remove("annotations");
    } else {
        object::meta_mut(new).insert("annotations".into(), json!(after.metadata.annotations));
    }
    if after.status != before.status {
        copy_status(&after.status, new);
    }
    Vec::new()
}

fn copy_status(status: &VciStatus, object: &mut Value) {
    let (from, to) = (json!(status), object::member_mut(object, "status"));
    for field in STATUS_FIELDS {
        if let Some(value) = from.get(field) {
            to.insert(field.to_owned(), value.clone());
        }
    }
}

/// Adds `status.sleepModeConfig` to a tenant cluster, unless it cannot be decoded.
pub(super) fn add_sleep_mode_config(object: &mut Value, now: Timestamp) {
    let Ok(vci) = decode::<VirtualClusterInstance>(object) else {
        return;
    };
    // Lists are long, and parsing YAML costs more than everything else here.
    let values = &definition(&vci).helm_release.values;
    let config = match values.contains("sleep") || values.contains("deletion") {
        true => TenantConfig::of(&vci),
        false => TenantConfig::default(),
    };
    let settings = config
        .sleep
        .with_annotations(definition(&vci), &vci.metadata.annotations);
    let computed = sleep::sleep_mode_config(&vci, &settings, config.delete_after, now);
    object::member_mut(object, "status").insert("sleepModeConfig".into(), computed);
}
