//! Access keys, as two kinds: all keys for administrators, and each caller's own keys.
//!
//! Keys are created in [`super::access_key::create`], the only place that handles their secrets. Here they are
//! read, disabled, renamed and deleted. Hashes are never returned.

pub(crate) mod binding;
pub(crate) mod create;
pub(crate) mod rotate;

use crate::admission::{AuthzContext, Change, TypedKind, Written, is_stand_in};
use crate::columns::{Column, cell, cell_if_set, column, wide_column};
use crate::context::Context;
use async_trait::async_trait;
use create::SECRET_FIELDS;
use hanse_api::access::{AccessKeySpec, AccessKeyStatus, Owner, Principal};
use hanse_api::json;
use hanse_api::kinds::{ACCESS_KEYS, OWNED_ACCESS_KEYS, STORAGE_ACCESS_KEYS};
use hanse_api::meta::Object;
use hanse_api::status::{ApiResult, Cause};
use hanse_apiserver::hooks::Caller;
use hanse_apiserver::kind::schema::KindSchemas;
use hanse_apiserver::kind::{KindInfo, Subresource};
use hanse_apiserver::{errors, object};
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

/// An access key with the status that reads compute.
type ServedKey = Object<AccessKeySpec, Option<AccessKeyStatus>>;

/// All keys.
pub(crate) struct AccessKeys;

/// The keys of the caller and of the caller's teams.
pub(crate) struct OwnedAccessKeys;

fn is_owned_by(caller: &Principal, key: &Value) -> bool {
    json::decode::<Owner>(object::spec(key)).is_ok_and(|owner| owner.is(caller))
}

#[async_trait]
impl TypedKind for AccessKeys {
    type Object = ServedKey;

    const INFO: KindInfo = KindInfo {
        description: "An access key of a user or team. The key is returned only once, in `spec.key` of the response \
            to its creation. Its owner, type, scope and expiry are immutable.",
        example: || {
            json!({
                "metadata": { "name": "ci" },
                "spec": { "displayName": "CI", "user": "ann", "ttl": 3600 },
            })
        },
        subresources: &[Subresource {
            name: "rotate",
            kind: "AccessKey",
            verbs: &["create"],
            description: "Replaces the key's secret and returns the new one. The old secret stays valid for \
                 `spec.gracePeriodSeconds` (one hour by default).",
        }],
        is_created_by_post_only: true,
        schemas: KindSchemas::of::<AccessKeySpec, AccessKeyStatus>,
        hidden_fields: &SECRET_FIELDS,
        stored_as: &ACCESS_KEYS,
        key: Some(|name| Some(ObjectKey::new(&ACCESS_KEYS, "", name))),
        ..KindInfo::new(&STORAGE_ACCESS_KEYS)
    };
    const COLUMNS: &[Column<Self::Object>] = &[
        column("User", "User that the key authenticates as", |key| cell(&key.spec.user)),
        column("Team", "Team that the key authenticates as", |key| cell(&key.spec.team)),
        column("Disabled", "Whether the key is disabled", |key| {
            cell_if_set(key.spec.disabled)
        }),
        column("Expires", "Expiry time", |key| {
            let capped = key.status.as_ref().and_then(|status| status.capped_expires);
            cell(capped.or(key.spec.expires))
        }),
        wide_column("Last Activity", "Time of last use", |key| {
            cell(key.status.as_ref().map(|status| status.last_activity))
        }),
        wide_column("Display Name", "Human-readable name", |key| {
            cell(&key.spec.display_name)
        }),
    ];
    const KEPT_FIELDS: &[&str] = &IMMUTABLE_FIELDS;

    /// Any update by an administrator that leaves the key disabled counts as the administrator's decision.
    fn prepare(_old: Option<&ServedKey>, new: &mut ServedKey, _caller: &Principal) {
        new.spec.disabled_by_owner = false;
    }

    fn validate_written(written: Written<'_>) -> Vec<Cause> {
        let changed = written.changed_fields();
        let fields = IMMUTABLE_FIELDS
            .iter()
            .filter(|field| written.is_update() && changed.contains(*field));
        let message = "Invalid value: field is immutable; create a new key";
        fields
            .map(|field| Cause::invalid(format!("spec.{field}"), message))
            .collect()
    }

    async fn decorate(context: &Context, _caller: Caller<'_>, objects: &mut [Value]) {
        for key in objects {
            let decoded = json::decode::<ServedKey>(key).ok();
            let max_lifetime = context.authenticator.max_key_lifetime();
            let name = object::name(key);
            let status = AccessKeyStatus {
                capped_expires: decoded.as_ref().and_then(|key| key.capped_expiry(max_lifetime)),
                previous_expires: decoded.and_then(|key| Some(key.spec.previous_secret?.expires)),
                // Omit the last activity if it is unavailable, rather than fail the read.
                last_activity: context.activity.last_use(name).await.ok().flatten(),
                invalid_reason: context.authenticator.invalid_reason(name).await.unwrap_or_default(),
            };
            key["status"] = json!(status);
        }
    }
}

#[async_trait]
impl TypedKind for OwnedAccessKeys {
    type Object = ServedKey;

    const INFO: KindInfo = KindInfo {
        names: &OWNED_ACCESS_KEYS,
        description: "The access keys of the caller and of the caller's teams. A key is returned only once, in the \
            response to its creation.",
        example: || json!({ "metadata": { "name": "laptop" }, "spec": { "displayName": "Laptop", "ttl": 3600 } }),
        verbs: &["create", "delete", "get", "list", "patch", "update"],
        is_alias: true,
        owner_filter: Some(is_owned_by),
        ..AccessKeys::INFO
    };
    const COLUMNS: &[Column<Self::Object>] = AccessKeys::COLUMNS;
    const KEPT_FIELDS: &[&str] = &IMMUTABLE_FIELDS;

    /// Records whether the owner alone disabled the key.
    fn prepare(old: Option<&ServedKey>, new: &mut ServedKey, caller: &Principal) {
        new.spec.disabled_by_owner = new.spec.disabled && !is_admin(caller) && !old.is_some_and(is_locked);
    }

    fn validate_written(written: Written<'_>) -> Vec<Cause> {
        AccessKeys::validate_written(written)
    }

    /// Only an administrator of keys may enable a key that its owner did not disable.
    async fn admit_change(authz: AuthzContext<'_>, change: Change<'_, ServedKey>) -> ApiResult<()> {
        let Change { old, new, written } = change;
        if !written.is_update() || !is_locked(old) || new.spec.disabled {
            return Ok(());
        }
        let allowed = authz.require("update", &STORAGE_ACCESS_KEYS, None, "", Some(new.name()));
        let reason = "an administrator disabled it, and only an administrator may enable it";
        allowed
            .await
            .map_err(|_| errors::forbidden(&OWNED_ACCESS_KEYS, new.name(), reason))
    }

    async fn decorate(context: &Context, caller: Caller<'_>, objects: &mut [Value]) {
        AccessKeys::decorate(context, caller, objects).await;
    }
}

/// Returns true if the owner may not enable the key.
fn is_locked(key: &ServedKey) -> bool {
    is_stand_in(&key.metadata) || (key.spec.disabled && !key.spec.disabled_by_owner)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::served;

    #[test]
    fn identity_fields_are_immutable_and_hashes_are_redacted() {
        let old = json!({ "metadata": { "name": "a" }, "spec": {
            "user": "ann", "secretSha256": "h", "previousSecret": { "sha256": "g", "expires": "2030-01-01T00:00:00Z" },
        } });
        let mut redacted = old.clone();
        AccessKeys::INFO.redact(&mut redacted);
        assert_eq!(redacted["spec"], json!({ "user": "ann" }));
        redacted["spec"]["disabled"] = true.into();
        served::<AccessKeys>()
            .prepare(Some(&old), &mut redacted, &Principal::default())
            .unwrap();
        assert!(served::<AccessKeys>().validate(Some(&old), &redacted).is_empty());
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
            assert_eq!(
                served::<AccessKeys>().validate(Some(&old), &hijacked).len(),
                1,
                "{field}"
            );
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
