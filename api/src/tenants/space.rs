//! Rules for spaces (docs/design/tenants.md#spaces): validation, their part of a project's quotas, and the identities
//! that the connected cluster sees.

use super::config::objects::{Manifest, ObjectBundle, parse_manifests};
use super::deleted::delete_after;
use super::settings::SettingsMap;
use super::virtual_cluster_instance::{definition, template_name};
use super::{Definition, VirtualClusterInstance};
use crate::access::quota::{Amounts, CountedResource, MAX_LIMITS};
use crate::access::{CLUSTER_ADMIN, GROUP_AUTHENTICATED, ObjectAccess, Principal, TENANT_ROLES};
use crate::apps::app_instance::DestinationKind;
use crate::apps::embedded;
use crate::meta::is_default;
use crate::name::{LABEL_MAX, check_label};
use crate::quantity::Quantity;
use crate::status::Cause;
use data_encoding::HEXLOWER;
use hanse_meta::Conditions;
use serde_json::Value;
use sha2::{Digest, Sha256};

/// Condition: the namespace has had its roles, quotas and objects at least once. Until then, users cannot reach it.
pub const INITIALIZED: &str = "Initialized";
/// Prefix of the names of the objects that the agent maintains in each space.
pub const RESERVED_NAME_PREFIX: &str = "hanse-space-";
/// Prefix of the names under which the users of a space act in its connected cluster.
pub const USER_PREFIX: &str = "hanse:space-user:";
/// The [`super::Settings`] that a space has.
pub const SETTINGS: [&str; 2] = ["ignoreWatchersSeconds", "pruneApps"];
/// The other fields of a space's `spec`.
pub const SPEC_FIELDS: [&str; 10] = [
    "access",
    "adoption",
    "clusterRef",
    "description",
    "displayName",
    "extraAccessRules",
    "owner",
    "parameters",
    "template",
    "templateRef",
];
/// The fields of a space's definition.
pub const DEFINITION_FIELDS: [&str; 6] = ["access", "apps", "charts", "instanceTemplate", "metadata", "objects"];
/// Number of hexadecimal digits that make the default name of a namespace unique.
const NAME_HASH_LENGTH: usize = 8;

/// Returns the default name of a space's namespace.
pub fn default_namespace(project: &str, name: &str) -> String {
    // Without the hash, the space `b-c` of project `a` would collide with the space `c` of project `a-b`.
    let hash = HEXLOWER.encode(&Sha256::digest(format!("{project}/{name}")));
    let readable = format!("space-{project}-{name}");
    let readable: String = readable.chars().take(LABEL_MAX - NAME_HASH_LENGTH - 1).collect();
    format!("{readable}-{}", &hash[..NAME_HASH_LENGTH])
}

/// Returns true if the condition `kind` of a space is true.
pub fn has_condition(space: &VirtualClusterInstance, kind: &str) -> bool {
    space.status.conditions.is_true(kind)
}

/// Returns the group that has `role` in the namespace of the space with the UID `space`.
pub fn role_group(space: &str, role: &str) -> String {
    format!("hanse:space:{space}:{role}")
}

/// Returns the identity with which `user` acts in the space with the UID `space`. It shares no name with the connected
/// cluster's own users and groups, so their permissions do not apply.
pub fn identity<'a>(space: &str, user: &str, roles: impl IntoIterator<Item = &'a str>) -> Principal {
    // Bound in a namespace, `cluster-admin` could change that namespace's labels and quotas.
    let roles = roles
        .into_iter()
        .map(|role| if role == CLUSTER_ADMIN { "admin" } else { role });
    let groups = roles
        .filter(|role| TENANT_ROLES.contains(role))
        .map(|role| role_group(space, role));
    Principal {
        user: format!("{USER_PREFIX}{user}"),
        groups: groups.chain([GROUP_AUTHENTICATED.to_owned()]).collect(),
        ..Principal::default()
    }
}

/// Returns the objects that are applied in a space.
pub fn bundle(space: &VirtualClusterInstance) -> ObjectBundle {
    ObjectBundle {
        manifests: definition(space).objects.clone(),
        ..ObjectBundle::default()
    }
}

/// Raises `status.reservedQuota` to the limits of the definition's ResourceQuotas. It is never lowered, because a lower
/// limit does not remove what already exists in the namespace.
pub fn reserve_quota(space: &mut VirtualClusterInstance) {
    let declared = declared_limits(&parse_manifests(&bundle(space).manifests).unwrap_or_default());
    let reserved = &mut space.status.reserved_quota;
    for (name, limit) in declared {
        if let Some(amount) = reserved.get_mut(&name) {
            *amount = limit.max(*amount);
        } else if reserved.len() < MAX_LIMITS {
            reserved.insert(name, limit);
        }
    }
}

/// Returns the lowest limits of the ResourceQuotas that apply to the whole namespace.
fn declared_limits(manifests: &[Manifest]) -> Amounts {
    let quotas = manifests
        .iter()
        .filter(|m| m.id.api_version == "v1" && m.id.kind == "ResourceQuota");
    let unscoped = quotas
        .map(|quota| &quota.body["spec"])
        .filter(|spec| is_empty(&spec["scopes"]) && is_empty(&spec["scopeSelector"]));
    let mut limits = Amounts::new();
    for (name, value) in unscoped.filter_map(|spec| spec["hard"].as_object()).flatten() {
        let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        if let (Some(_), Ok(limit)) = (CountedResource::of_quota(name), text.parse::<Quantity>()) {
            let lowest = limits.entry(name.clone()).or_insert(Quantity::MAX);
            *lowest = limit.min(*lowest);
        }
    }
    limits
}

fn is_empty(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().all(is_empty),
        Value::Array(items) => items.is_empty(),
        other => other.is_null(),
    }
}

/// Validates a space and returns all errors. `old` is the stored space, if this is an update.
pub fn validate(old: Option<&VirtualClusterInstance>, space: &VirtualClusterInstance) -> Vec<Cause> {
    let spec = &space.spec;
    let host = &space.spec.cluster_ref;
    let mut errors = Vec::new();
    let before = old.map(|old| old.spec.cluster_ref.clone()).unwrap_or_default();
    for (field, before, after) in [
        ("metadata.name", "", &space.metadata.name),
        ("spec.clusterRef.cluster", before.cluster.as_str(), &host.cluster),
        ("spec.clusterRef.namespace", before.namespace.as_str(), &host.namespace),
    ] {
        if !before.is_empty() && before != after {
            errors.push(Cause::invalid(
                field,
                format!("Invalid value: {after:?}: field is immutable"),
            ));
        } else if !after.is_empty()
            && let Err(reason) = check_label(after)
        {
            errors.push(Cause::invalid(field, format!("Invalid value: {after:?}: {reason}")));
        }
    }

    let limit_error = delete_after(&space.metadata).err();
    // A template may have stored an invalid limit, which must not block unrelated changes.
    if limit_error != old.and_then(|old| delete_after(&old.metadata).err()) {
        errors.extend(limit_error);
    }
    errors.extend(spec.settings.validate());
    errors.extend(check_settings("spec", &spec.settings.to_map()));
    if !spec.withheld_addresses.is_empty() {
        let message = "Forbidden: only a tenant cluster has load balancer addresses; remove this field";
        errors.push(Cause::forbidden("spec.withheldAddresses", message));
    }
    if spec.maintenance_window.is_some() {
        let message = "Forbidden: only a tenant cluster has a Kubernetes version; remove this field";
        errors.push(Cause::forbidden("spec.maintenanceWindow", message));
    }
    for (field, is_set) in [
        ("spec.external", spec.external),
        ("spec.networkPeer", spec.network_peer),
        ("spec.standalone", spec.standalone),
    ] {
        if is_set {
            let message = "Forbidden: only a tenant cluster has a control plane; remove this field";
            errors.push(Cause::forbidden(field, message));
        }
    }

    let rules = ObjectAccess::default().with_roles(&spec.extra_access_rules, &Definition::empty().access);
    errors.extend(check_roles("spec.extraAccessRules", &rules));

    let is_unchanged = old.is_some_and(|old| template_name(old).is_none() && definition(old) == definition(space));
    if template_name(space).is_none() && !is_unchanged {
        if !is_default(&definition(space).metadata) {
            // Admission webhooks and network policies select namespaces by their labels.
            let message = "Forbidden: only a SpaceTemplate may set labels and annotations of the namespace";
            errors.push(Cause::invalid("spec.template.metadata", message));
        }
        let found = validate_definition(definition(space), &host.namespace).into_iter();
        errors.extend(found.map(|error| Cause::invalid(format!("spec.template.{}", error.field), error.message)));
    }
    errors
}

/// Rejects the settings below `path` that only tenant clusters have.
fn check_settings(path: &str, settings: &SettingsMap) -> Option<Cause> {
    let name = settings.keys().find(|name| !SETTINGS.contains(&name.as_str()))?;
    let message = "Forbidden: a space does not have this setting; remove it";
    Some(Cause::invalid(format!("{path}.{name}"), message))
}

/// Rejects roles other than the built-in ones. Any other ClusterRole might allow changes of the namespace itself.
fn check_roles(field: &str, access: &ObjectAccess) -> Option<Cause> {
    let role = access.custom_roles().pop_first()?;
    Some(Cause::invalid(
        field,
        format!("Invalid value: {role:?}: the roles in a space are admin, edit and view"),
    ))
}

/// Returns an error for a field of a definition that spaces do not have. The definition need not be rendered.
pub fn check_definition_fields(definition: &Definition) -> Option<Cause> {
    if let Some(error) = check_settings("instanceTemplate.spec", &definition.instance_template.spec) {
        return Some(error);
    }

    let document = definition.to_value();
    let mut fields = document.as_object()?.iter();
    let (field, _) = fields.find(|(field, value)| !DEFINITION_FIELDS.contains(&field.as_str()) && !is_empty(value))?;
    Some(Cause::invalid(
        field,
        format!(
            "Forbidden: the definition of a space has only {}",
            DEFINITION_FIELDS.join(", ")
        ),
    ))
}

/// Validates the definition of the space with this namespace. The fields of the errors are relative to it.
pub fn validate_definition(definition: &Definition, namespace: &str) -> Vec<Cause> {
    let mut errors = Vec::from_iter(check_definition_fields(definition));
    let access = ObjectAccess::default().with_roles(&[], &definition.access);
    errors.extend(check_roles("access", &access));
    errors.extend(embedded::validate(definition, DestinationKind::Space));

    for (field, result) in [
        ("metadata", definition.metadata.check_for_namespace()),
        ("objects", check_objects(&definition.objects, namespace)),
    ] {
        if let Err(reason) = result {
            errors.push(Cause::invalid(field, format!("Invalid value: {reason}")));
        }
    }
    errors
}

fn check_objects(objects: &str, namespace: &str) -> Result<(), String> {
    for Manifest { id, body } in parse_manifests(objects).map_err(|error| error.0)? {
        let named = body["metadata"]["namespace"].as_str().unwrap_or_default();
        if !named.is_empty() && named != namespace {
            return Err(format!("{id} is in another namespace; remove its metadata.namespace"));
        }
        if id.name.starts_with(RESERVED_NAME_PREFIX) {
            return Err(format!(
                "{id}: names that start with {RESERVED_NAME_PREFIX} are reserved"
            ));
        }
    }
    Ok(())
}
