//! Access keys, as two kinds: all keys for administrators, and each caller's own keys.
//!
//! Keys are created in [`crate::kinds::access_key::create`], the only place that handles their secrets. Here they are
//! read, disabled, renamed and deleted. Hashes are never returned.

pub(crate) mod binding;
pub(crate) mod create;
pub(crate) mod rotate;

use crate::admission::{AuthzContext, KindHooks};
use crate::context::Context;
use async_trait::async_trait;
use create::SECRET_FIELDS;
use hanse_api::access::{ObjectAccess, Principal};
use hanse_api::kinds::{ACCESS_KEYS, KindName, OWNED_ACCESS_KEYS, STORAGE_ACCESS_KEYS};
use hanse_api::resources::{AccessKey, AccessKeySpec, AccessKeyStatus};
use hanse_api::status::{ApiResult, Cause, Status};
use hanse_apiserver::hooks::Caller;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{Column, Kind, Subresource, cell, check, column, wide_column};
use hanse_apiserver::object;
use hanse_auth::authz::is_admin;
use hanse_state::objects::ObjectKey;
use serde_json::{Value, json};

/// Immutable fields. Changing one would allow taking over the key.
const IMMUTABLE_FIELDS: [&str; 11] = [
    "binding",
    "user",
    "team",
    "type",
    "scope",
    "expires",
    "ttlAfterLastActivity",
    "rotated",
    "session",
    SECRET_FIELDS[0],
    SECRET_FIELDS[1],
];

/// Server-owned field that allows the owner to enable a disabled key.
const DISABLED_BY_OWNER: &str = "disabledByOwner";

/// The two views of access keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum AccessKeys {
    /// All keys.
    All,
    /// The keys of the caller and of the caller's teams.
    Own,
}

fn is_owned_by(caller: &Principal, key: &Value) -> bool {
    let spec = &key["spec"];
    ObjectAccess::from_spec(&json!({ "owner": { "user": spec["user"].as_str().unwrap_or_default(),
        "team": spec["team"].as_str().unwrap_or_default() } }))
    .owner
    .is(caller)
}

impl Kind for AccessKeys {
    fn names(&self) -> &'static KindName {
        match self {
            Self::All => &STORAGE_ACCESS_KEYS,
            Self::Own => &OWNED_ACCESS_KEYS,
        }
    }

    fn singular(&self) -> &'static str {
        match self {
            Self::All => "accesskey",
            Self::Own => "ownedaccesskey",
        }
    }

    fn description(&self) -> &'static str {
        match self {
            Self::All => {
                "An access key of a user or team. The key is returned only once, in `spec.key` of the response to \
                 its creation. Its owner, type, scope and expiry are immutable."
            }
            Self::Own => {
                "The access keys of the caller and of the caller's teams. A key is returned only once, in the \
                 response to its creation."
            }
        }
    }

    fn example(&self) -> Value {
        match self {
            Self::All => {
                json!({ "metadata": { "name": "ci" }, "spec": { "displayName": "CI", "user": "ann", "ttl": 3600 } })
            }
            Self::Own => json!({ "metadata": { "name": "laptop" }, "spec": { "displayName": "Laptop", "ttl": 3600 } }),
        }
    }

    fn verbs(&self) -> &'static [&'static str] {
        match self {
            Self::All => hanse_apiserver::kind::ALL_VERBS,
            Self::Own => &["create", "delete", "get", "list", "patch", "update"],
        }
    }

    fn has_status(&self) -> bool {
        false
    }

    fn is_created_by_post_only(&self) -> bool {
        true
    }

    fn subresources(&self) -> &'static [Subresource] {
        &[Subresource {
            name: "rotate",
            kind: "AccessKey",
            verbs: &["create"],
            description: "Replaces the key's secret and returns the new one. The old secret stays valid for \
                 `spec.gracePeriodSeconds` (one hour by default).",
        }]
    }

    fn schemas(&self) -> KindSchemas {
        KindSchemas::of::<AccessKeySpec, AccessKeyStatus>()
    }

    fn columns(&self) -> &'static [Column] {
        const COLUMNS: &[Column] = &[
            column("User", "User that the key authenticates as"),
            column("Team", "Team that the key authenticates as"),
            column("Disabled", "Whether the key is disabled"),
            column("Expires", "Expiry time"),
            wide_column("Last Activity", "Time of last use"),
            wide_column("Display Name", "Human-readable name"),
        ];
        COLUMNS
    }

    fn cells(&self, object: &Value) -> Vec<Value> {
        [
            "/spec/user",
            "/spec/team",
            "/spec/disabled",
            "/spec/expires",
            "/status/lastActivity",
            "/spec/displayName",
        ]
        .map(|field| cell(object, field))
        .into()
    }

    fn stored_as(&self) -> &'static KindName {
        &ACCESS_KEYS
    }

    fn is_alias(&self) -> bool {
        *self == Self::Own
    }

    fn key(&self, _namespace: &str, name: &str) -> Option<ObjectKey> {
        Some(ObjectKey::new(&ACCESS_KEYS, "", name))
    }

    fn owner_filter(&self) -> Option<fn(&Principal, &Value) -> bool> {
        (*self == Self::Own).then_some(is_owned_by)
    }

    fn redact(&self, object: &mut Value) {
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            spec.retain(|field, _| !SECRET_FIELDS.contains(&field.as_str()));
        }
    }

    fn prepare_update(&self, old: &Value, new: &mut Value) {
        let spec = object::member_mut(new, "spec");
        for field in IMMUTABLE_FIELDS {
            if let (Some(old), None) = (old["spec"].get(field), spec.get(field)) {
                spec.insert(field.to_owned(), old.clone());
            }
        }
    }

    /// Records whether the owner alone disabled the key. Any update by an administrator that leaves it disabled counts
    /// as the administrator's decision.
    fn record_caller(&self, old: &Value, new: &mut Value, caller: &Principal) {
        let is_owner = *self == Self::Own && !is_admin(caller);
        let was_open_to_owner = old["spec"]["disabled"] != true || old["spec"][DISABLED_BY_OWNER] == true;
        let is_disabled = new["spec"]["disabled"] == true;
        let spec = object::member_mut(new, "spec");
        if is_disabled && is_owner && was_open_to_owner {
            spec.insert(DISABLED_BY_OWNER.into(), true.into());
        } else {
            spec.remove(DISABLED_BY_OWNER);
        }
    }

    fn validate(&self, object: &Value) -> Vec<Cause> {
        check(object, |_: &AccessKey| Vec::new())
    }

    fn validate_update(&self, old: &Value, new: &Value) -> Vec<Cause> {
        let mut errors = self.validate(new);
        let changed = IMMUTABLE_FIELDS
            .into_iter()
            .filter(|f| old["spec"].get(f) != new["spec"].get(f));
        errors.extend(changed.map(|field| {
            Cause::invalid(
                format!("spec.{field}"),
                "Invalid value: field is immutable; create a new key",
            )
        }));
        errors
    }
}

#[async_trait]
impl KindHooks for AccessKeys {
    /// Only an administrator of keys may enable a key that its owner did not disable.
    async fn admit_change(&self, authz_context: AuthzContext<'_>, old: Option<&Value>, new: &Value) -> ApiResult<()> {
        let spec = |key: &Value| hanse_api::json::decode::<AccessKeySpec>(&key["spec"]).ok();
        let was_locked = old.is_some_and(|old| spec(old).is_none_or(|old| old.disabled && !old.disabled_by_owner));
        if *self == Self::All || !was_locked || spec(new).is_some_and(|new| new.disabled) {
            return Ok(());
        }
        let (names, name) = (self.names(), object::name(new));
        let allowed = authz_context
            .require("update", &STORAGE_ACCESS_KEYS, None, ("", Some(name)))
            .await;
        let reason = "an administrator disabled it, and only an administrator may enable it";
        allowed.map_err(|_| Box::new(Status::forbidden(names.group, names.plural, name, reason)))
    }

    async fn decorate(&self, context: &Context, _caller: Caller<'_>, objects: &mut [Value]) {
        for object in objects {
            let previous_expiry = &object["spec"][SECRET_FIELDS[1]]["expires"];
            let mut status = json!({});
            if previous_expiry.is_string() {
                status["previousExpires"] = previous_expiry.clone();
            }
            // Omit the last activity if it is unavailable, rather than fail the read.
            if let Ok(Some(last)) = context.activity.last_use(object::name(object)).await {
                status["lastActivity"] = last.to_string().into();
            }
            if let Some(reason) = context.authenticator.invalid_reason(object::name(object)).await {
                status["invalidReason"] = reason.into();
            }
            object["status"] = status;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_fields_are_immutable_and_hashes_are_redacted() {
        let old = json!({ "metadata": { "name": "a" }, "spec": {
            "user": "ann", "secretSha256": "h", "previousSecret": { "sha256": "g", "expires": "2030-01-01T00:00:00Z" },
        } });
        let mut redacted = old.clone();
        AccessKeys::All.redact(&mut redacted);
        assert_eq!(redacted["spec"], json!({ "user": "ann" }));
        redacted["spec"]["disabled"] = true.into();
        AccessKeys::All.prepare_update(&old, &mut redacted);
        assert!(AccessKeys::All.validate_update(&old, &redacted).is_empty());
        assert_eq!(redacted["spec"]["secretSha256"], "h");
        for (field, value) in [
            ("user", json!("eve")),
            ("secretSha256", json!("x")),
            (
                "previousSecret",
                json!({ "sha256": "x", "expires": "2999-01-01T00:00:00Z" }),
            ),
            ("scope", json!({})),
        ] {
            let mut hijacked = old.clone();
            hijacked["spec"][field] = value;
            assert_eq!(AccessKeys::All.validate_update(&old, &hijacked).len(), 1, "{field}");
        }
    }

    #[test]
    fn owned_keys_include_those_of_the_callers_teams() {
        let ann = Principal {
            user: "ann".into(),
            groups: vec!["loft:team:ops".into()],
            ..Principal::default()
        };
        for (spec, want) in [
            (json!({ "user": "ann" }), true),
            (json!({ "team": "ops" }), true),
            (json!({ "user": "eve" }), false),
            (json!({ "team": "devs" }), false),
            (json!({}), false),
        ] {
            assert_eq!(is_owned_by(&ann, &json!({ "spec": spec })), want, "{spec}");
        }
    }
}
