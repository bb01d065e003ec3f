//! ConfigMaps.

use super::secret::{count, too_long, validate_immutable, validate_key};
use super::{BuiltinKind, Validate, invalid};
use crate::columns::{Column, cell, column};
use hanse_api::access::secret::MAX_SECRET_BYTES;
use hanse_api::status::Cause;
use hanse_apiserver::kind::{BuiltinTraits, KindInfo, Listing};
use hanse_apiserver::protobuf::descriptors::{FieldType, METADATA, Message, decode_base64, explicit, field, message};
use serde_json::{Value, json};

const DATA: &str = "data";
const BINARY: &str = "binaryData";

static MESSAGE: Message = message(&[
    METADATA,
    field(2, DATA, FieldType::StringMap, "Text values by key."),
    field(3, BINARY, FieldType::ByteMap, "Binary values by key, in base64."),
    explicit(
        4,
        "immutable",
        FieldType::Bool,
        "If true, the values cannot be changed.",
    ),
]);

pub(crate) struct ConfigMaps;

impl BuiltinKind for ConfigMaps {
    const KIND: KindInfo = KindInfo {
        description: "Non-secret key-value data, as used by Kubernetes tools.",
        example: || {
            json!({
                "metadata": { "name": "settings", "namespace": "p-default" }, "data": { "level": "info" },
            })
        },
        short_names: &["cm"],
        native: Some(BuiltinTraits {
            message: &MESSAGE,
            allows_unconditional_update: true,
            allows_create_on_update: false,
            selectable_fields: &[],
        }),
        listing: Listing::Copied,
        ..KindInfo::new(&hanse_api::kinds::CONFIG_MAPS)
    };
    const TABLE: &[Column<Value>] = &[column("Data", "Number of values", |map| {
        cell(count(&map[DATA]) + count(&map[BINARY]))
    })];
    const VALIDATE: Validate = faults;
}

fn faults(old: Option<&Value>, map: &Value) -> Vec<Cause> {
    let mut errors = validate_immutable(old, map, &[DATA, BINARY]);

    let mut bytes = 0;
    for (key, value) in map[DATA].as_object().into_iter().flatten() {
        errors.extend(validate_key(DATA, key));
        if map[BINARY].get(key).is_some() {
            let reason = "duplicate of key present in binaryData";
            errors.push(invalid(format!("{DATA}[{key}]"), key, reason));
        }
        bytes += value.as_str().map_or(0, str::len);
    }
    for (key, value) in map[BINARY].as_object().into_iter().flatten() {
        errors.extend(validate_key(BINARY, key));
        bytes += decode_base64(value).map_or(0, |bytes| bytes.len());
    }

    if bytes > MAX_SECRET_BYTES {
        // The limit applies to the whole object, so the error names no field.
        errors.push(too_long(""));
    }
    errors
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::builtin::tests::create;

    #[test]
    fn keys_are_unique_and_total_size_is_limited() {
        let fields = |object: Value| create::<ConfigMaps>(object).1;
        let both = json!({ "data": { "a": "x", "b": "x" }, "binaryData": { "b": "YQ==", "/": "" } });
        assert_eq!(fields(both), ["data[b]", "binaryData[/]"]);
        let long = "x".repeat(MAX_SECRET_BYTES);
        assert!(fields(json!({ "data": { "a": long } })).is_empty());
        assert_eq!(
            fields(json!({ "data": { "a": long }, "binaryData": { "b": "YQ==" } })),
            [""]
        );
    }
}
