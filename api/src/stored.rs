//! The definition of a decodable object, which the API server, the authorizer and the controllers share.
//!
//! Writes are checked, so an undecodable object comes from another version, or from damage. It grants nothing.

use crate::json::{self, Error};
use crate::kinds::{self, KindName};
use crate::meta::ObjectMeta;
use crate::{access, apps, fleet, nodes, services, tenants};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// An object of a kind that has no Rust type, or that only the server writes.
#[derive(Deserialize)]
struct AnyObject {
    #[serde(default, rename = "metadata")]
    _metadata: ObjectMeta,
}

/// The functions that need the Rust type of a kind that users write.
struct Codec {
    check: fn(&Value) -> Result<(), Error>,
    respell: fn(&Value, &Value) -> Result<Value, Error>,
}

impl Codec {
    fn of<T: Serialize + DeserializeOwned>() -> Self {
        Self {
            check: |object| json::decode::<T>(object).map(drop),
            respell: |written, new| json::encode_over(written, &json::decode::<T>(new)?),
        }
    }
}

macro_rules! bind_types {
    (@resource $name:ident $(user_written)? $(server_written)? ($type:ty)) => {
        impl hanse_meta::Resource for $type {
            const KIND: KindName = kinds::$name;
        }
    };
    (@resource $name:ident $(user_written_as)? $(untyped)? ($($type:ty)?)) => {};
    (@codec $(user_written)? $(user_written_as)? ($type:ty)) => { Some(Codec::of::<$type>()) };
    (@codec $writer:ident $type:tt) => { None };
    ($($(#[$doc:meta])* $name:ident: $writer:ident $type:tt = $kind:expr;)*) => {
        $(bind_types!(@resource $name $writer $type);)*

        fn codec(kind: &KindName) -> Option<Codec> {
            $(if kind.plural == kinds::$name.plural && kind.group == kinds::$name.group {
                return bind_types!(@codec $writer $type);
            })*
            None
        }
    };
}
crate::kind_table::with_kinds!(bind_types);

/// Returns true if users write the objects of `kind`, and it has a Rust type.
pub fn is_user_written(kind: &KindName) -> bool {
    codec(kind).is_some()
}

/// Returns the object `new`, with everything that has not changed spelled as in `written`, if users write `kind`.
///
/// # Errors
///
/// Returns an error if either object does not match the type of `kind`.
pub fn respell(kind: &KindName, written: &Value, new: &Value) -> Result<Value, Error> {
    codec(kind).map_or_else(|| Ok(new.clone()), |codec| (codec.respell)(written, new))
}

/// Checks that `object` can be decoded as the type of `kind`, which is the kind that it is stored as.
///
/// # Errors
///
/// Returns an error with the path of the first field that does not match the type.
pub fn check(kind: &KindName, object: &Value) -> Result<(), Error> {
    match codec(kind) {
        Some(codec) => (codec.check)(object),
        None => json::decode::<AnyObject>(object).map(drop),
    }
}

/// Parses a stored object of `kind` for a reader that needs it as JSON, provided that typed readers can decode it too.
///
/// # Errors
///
/// Returns the error of [`json::parse_stored`] or [`check`].
pub fn parse(kind: &KindName, bytes: &[u8]) -> Result<Value, Error> {
    let object = json::parse_stored(bytes)?;
    check(kind, &object)?;
    Ok(object)
}

#[cfg(test)]
mod tests {
    use crate::access::{AccessKey, ClusterRoleTemplate, Team};
    use crate::fleet::Region;
    use crate::json::*;
    use serde_json::{Value, json};

    #[test]
    fn list_is_not_a_struct() {
        let team = json!({ "spec": { "clusterRoles": [{ "name": "a" }, ["loft-management-admin"]] } });
        assert_eq!(decode::<Team>(&team).unwrap_err().path, "spec.clusterRoles[1]");
        let role = json!({ "spec": { "clusterRoleTemplate": [[{ "verbs": ["*"] }]] } });
        let error = decode::<ClusterRoleTemplate>(&role).unwrap_err();
        assert_eq!(error.path, "spec.clusterRoleTemplate");
        assert!(decode::<Team>(&json!([])).is_err());
    }

    #[test]
    fn object_is_not_an_enum_name() {
        let region = |group: Value| decode::<Region>(&json!({ "spec": { "leaderPreference": [group] } }));
        assert_eq!(region(json!("tenants")).unwrap().spec.leader_preference.len(), 1);
        let error = region(json!({ "tenants": null })).unwrap_err();
        assert_eq!(error.path, "spec.leaderPreference[0]");
    }

    #[test]
    fn unknown_field_counts_towards_the_depth() {
        let key = |depth: usize| format!(r#"{{"spec":{{"x":{}{}}}}}"#, "[".repeat(depth), "]".repeat(depth));
        assert!(from_slice::<AccessKey>(key(MAX_STORED_DEPTH - 2).as_bytes()).is_ok());
        for depth in [MAX_STORED_DEPTH - 1, 100_000] {
            assert!(!from_slice::<AccessKey>(key(depth).as_bytes()).unwrap_err().is_syntax);
        }
        assert!(parse(b"{").unwrap_err().is_syntax);
    }

    #[test]
    fn reserved_key_is_never_interpreted() {
        let value = json!({ "spec": { "x": { "$serde_json::private::RawValue": "[1]" } } });
        let text = value.to_string();
        for text in [text.clone(), text.replace('$', "\\u0024")] {
            assert_eq!(parse(text.as_bytes()).unwrap_err().path, "spec.x");
        }
        assert!(decode::<Team>(&value).is_err());
    }

    #[test]
    fn error_does_not_quote_a_value_of_the_wrong_type() {
        let error = decode::<Team>(&json!({ "spec": { "users": "hunter2" } })).unwrap_err();
        assert_eq!(error.to_string(), "spec.users: wrong type, expected a sequence");
    }

    #[test]
    fn edit_keeps_the_spelling_of_other_fields() {
        let team = |roles: Value| json!({ "spec": { "displayName": "", "groups": [], "clusterRoles": roles } });
        let written = team(json!([{ "name": "a" }, { "name": "b", "future": 0 }]));
        let mut typed: Team = decode(&written).unwrap();
        assert_eq!(encode_over(&written, &typed).unwrap(), written);
        typed.spec.cluster_roles.remove(0);
        assert_eq!(
            encode_over(&written, &typed).unwrap(),
            team(json!([{ "name": "b", "future": 0 }]))
        );
    }
}
