//! Core Secrets. Their data is stored sealed, and `stringData` is a write-only alternative to `data`.

use super::{BuiltinKind, Validate, forbidden, invalid, required};
use crate::columns::{Column, cell, column};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hanse_api::access::secret::MAX_SECRET_BYTES;
use hanse_api::status::Cause;
use hanse_apiserver::kind::{BuiltinTraits, KindInfo};
use hanse_apiserver::object::{as_map, member_mut};
use hanse_apiserver::protobuf::descriptors::{FieldType, METADATA, Message, decode_base64, explicit, field, message};
use serde_json::{Map, Value, json};

const DATA: &str = "data";

static MESSAGE: Message = message(&[
    METADATA,
    field(
        2,
        DATA,
        FieldType::ByteMap,
        "Values by key, in base64. They are stored sealed.",
    ),
    field(
        3,
        "type",
        FieldType::String,
        "Type of the secret. Some types require certain keys.",
    ),
    field(
        4,
        "stringData",
        FieldType::StringMap,
        "Write-only plain text values, which are merged into `data`.",
    ),
    explicit(
        5,
        "immutable",
        FieldType::Bool,
        "If true, the values cannot be changed.",
    ),
]);

pub(crate) struct Secrets;

impl BuiltinKind for Secrets {
    const KIND: KindInfo = KindInfo {
        description: "Key-value data that is stored sealed, as used by Kubernetes tools for Helm releases and \
            controller credentials.",
        example: || {
            json!({
                "metadata": { "name": "registry", "namespace": "p-default" },
                "data": { "password": "c2VjcmV0" }, "type": "Opaque",
            })
        },
        secret_field: Some(DATA),
        native: Some(BuiltinTraits {
            message: &MESSAGE,
            allows_unconditional_update: true,
            allows_create_on_update: false,
            selectable_fields: &["type"],
        }),
        ..KindInfo::new(&hanse_api::kinds::SECRETS)
    };
    const TABLE: &[Column<Value>] = &[
        column("Type", "Type of the secret", |secret| cell(&secret["type"])),
        column("Data", "Number of values", |secret| cell(count(&secret[DATA]))),
    ];
    const PREPARE: fn(&mut Value) = prepare;
    const VALIDATE: Validate = faults;
}

pub(super) fn count(map: &Value) -> usize {
    map.as_object().map_or(0, Map::len)
}

fn prepare(secret: &mut Value) {
    let plain = as_map(secret).remove("stringData");
    match plain {
        Some(Value::Object(plain)) if plain.values().all(Value::is_string) => {
            let data = member_mut(secret, DATA);
            for (key, value) in plain {
                data.insert(key, STANDARD.encode(value.as_str().unwrap_or_default()).into());
            }
        }
        // Keep a value of the wrong type for validation to reject.
        Some(other) => {
            as_map(secret).insert("stringData".to_owned(), other);
        }
        None => {}
    }
    as_map(secret).entry("type").or_insert_with(|| "Opaque".into());
}

/// Validates a data key, with Kubernetes' wording.
pub(super) fn validate_key(field: &str, key: &str) -> Vec<Cause> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let mut reasons = Vec::new();
    if key.len() > 253 {
        reasons.push("must be no more than 253 characters");
    }
    if key.is_empty() || !key.chars().all(is_allowed) {
        reasons.push(
            "a valid config key must consist of alphanumeric characters, '-', '_' or '.' (e.g. 'key.name',  or 'KEY_NAME',  or \
             'key-name', regex used for validation is '[-._a-zA-Z0-9]+')",
        );
    }
    match key {
        "." => reasons.push("must not be '.'"),
        ".." => reasons.push("must not be '..'"),
        _ if key.starts_with("..") => reasons.push("must not start with '..'"),
        _ => {}
    }

    let cause = |reason| invalid(format!("{field}[{key}]"), key, reason);
    reasons.into_iter().map(cause).collect()
}

pub(super) fn too_long(field: &str) -> Cause {
    let message = format!("Too long: may not be more than {MAX_SECRET_BYTES} bytes");
    Cause::too_long(field, message)
}

/// If the old object is immutable, forbids clearing `immutable` and changing any of `fields`.
pub(super) fn validate_immutable(old: Option<&Value>, new: &Value, fields: &[&str]) -> Vec<Cause> {
    let reason = "field is immutable when `immutable` is set";
    let Some(old) = old.filter(|old| old["immutable"] == true) else {
        return Vec::new();
    };
    let cleared = (new["immutable"] != true).then_some("immutable");
    let changed = fields.iter().copied().filter(|field| old.get(field) != new.get(field));
    cleared
        .into_iter()
        .chain(changed)
        .map(|field| forbidden(field, reason))
        .collect()
}

fn faults(old: Option<&Value>, secret: &Value) -> Vec<Cause> {
    let mut errors = Vec::new();
    let secret_type = secret["type"].as_str().unwrap_or_default();
    if old.is_some_and(|old| old["type"] != secret_type) {
        errors.push(invalid("type", secret_type, "field is immutable"));
    }
    errors.extend(validate_immutable(old, secret, &[DATA]));

    let mut bytes = 0;
    for (key, value) in secret[DATA].as_object().into_iter().flatten() {
        errors.extend(validate_key(DATA, key));
        bytes += decode_base64(value).map_or(0, |bytes| bytes.len());
    }
    if bytes > MAX_SECRET_BYTES {
        errors.push(too_long(DATA));
    }

    errors.extend(validate_for_type(secret_type, secret));
    errors
}

/// Checks the keys that the secret's type requires.
fn validate_for_type(secret_type: &str, secret: &Value) -> Vec<Cause> {
    let value = |key: &str| secret[DATA].get(key);
    let missing = |keys: &[&str]| -> Vec<Cause> {
        let missing = keys.iter().filter(|key| value(key).is_none());
        missing.map(|key| required(format!("{DATA}[{key}]"))).collect()
    };
    let document = |key: &str| match value(key).map(decode_base64) {
        None => missing(&[key]),
        Some(Some(text)) if hanse_api::json::parse(&text).is_ok_and(|value| value.is_object()) => Vec::new(),
        Some(_) => vec![invalid(
            format!("{DATA}[{key}]"),
            "<secret contents redacted>",
            "must be a JSON object",
        )],
    };

    match secret_type {
        "kubernetes.io/service-account-token" => {
            const NAME: &str = "kubernetes.io/service-account.name";
            let account_name = secret["metadata"]["annotations"][NAME].as_str();
            if account_name.is_none_or(str::is_empty) {
                vec![required(format!("metadata.annotations[{NAME}]"))]
            } else {
                Vec::new()
            }
        }
        "kubernetes.io/dockercfg" => document(".dockercfg"),
        "kubernetes.io/dockerconfigjson" => document(".dockerconfigjson"),
        "kubernetes.io/basic-auth" if value("username").is_none() && value("password").is_none() => {
            missing(&["username", "password"])
        }
        "kubernetes.io/ssh-auth" if value("ssh-privatekey").is_none_or(|key| key == "") => {
            vec![required(format!("{DATA}[ssh-privatekey]"))]
        }
        "kubernetes.io/tls" => missing(&["tls.crt", "tls.key"]),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::adapter::served;
    use crate::kinds::builtin::tests::create;

    #[test]
    fn string_data_is_encoded_and_overrides_data() {
        let (secret, validate) =
            create::<Secrets>(json!({ "data": { "a": "YQ==", "b": "YQ==" }, "stringData": { "a": "b" } }));
        assert!(validate.is_empty(), "{validate:?}");
        assert_eq!(secret[DATA], json!({ "a": "Yg==", "b": "YQ==" }));
        assert_eq!((&secret["type"], secret.get("stringData")), (&json!("Opaque"), None));
    }

    #[test]
    fn secret_types_require_their_keys() {
        let fields = |secret_type: &str, data: Value| create::<Secrets>(json!({ "type": secret_type, "data": data })).1;
        for (secret_type, data, want) in [
            ("kubernetes.io/tls", json!({ "tls.crt": "" }), &["data[tls.key]"][..]),
            (
                "kubernetes.io/basic-auth",
                json!({}),
                &["data[username]", "data[password]"],
            ),
            ("kubernetes.io/basic-auth", json!({ "password": "" }), &[]),
            (
                "kubernetes.io/ssh-auth",
                json!({ "ssh-privatekey": "" }),
                &["data[ssh-privatekey]"],
            ),
            (
                "kubernetes.io/dockerconfigjson",
                json!({ ".dockerconfigjson": "e30=" }),
                &[],
            ),
            (
                "kubernetes.io/dockerconfigjson",
                json!({ ".dockerconfigjson": "W10=" }),
                &["data[.dockerconfigjson]"],
            ),
            ("kubernetes.io/dockercfg", json!({}), &["data[.dockercfg]"]),
            (
                "kubernetes.io/service-account-token",
                json!({}),
                &["metadata.annotations[kubernetes.io/service-account.name]"],
            ),
            ("mine", json!({ "a/b": "", "..": "" }), &["data[..]", "data[a/b]"]),
        ] {
            assert_eq!(fields(secret_type, data), want, "{secret_type}");
        }
        let max = STANDARD.encode(vec![7; MAX_SECRET_BYTES]);
        assert!(fields("", json!({ "a": max })).is_empty());
        assert_eq!(fields("", json!({ "a": max, "b": "YQ==" })), [DATA]);
    }

    #[test]
    fn immutable_secrets_cannot_be_changed() {
        let old = create::<Secrets>(json!({ "immutable": true, "data": { "a": "YQ==" } })).0;
        let fields = |change: Value| -> Vec<String> {
            let mut new = old.clone();
            for (key, value) in change.as_object().unwrap() {
                new[key] = value.clone();
            }
            let validate = served::<Secrets>().validate(Some(&old), &new);
            validate.into_iter().map(|f| f.field).collect()
        };
        assert!(fields(json!({})).is_empty());
        assert_eq!(fields(json!({ "immutable": false })), ["immutable"]);
        assert_eq!(fields(json!({ "data": {} })), [DATA]);
        assert_eq!(fields(json!({ "type": "other" })), ["type"]);
    }
}
