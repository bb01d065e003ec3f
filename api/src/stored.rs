//! The definition of a decodable object, which the API server, the authorizer and the controllers share.
//!
//! Writes are checked, so an undecodable object comes from another version, or from damage. It grants nothing.

use crate::json::{self, Error};
use crate::kinds::{self, KindName};
use crate::meta::ObjectMeta;
use crate::resources::{
    AccessKey, App, AppInstance, Cluster, ClusterAccess, ClusterRoleTemplate, Drill, GpuReservation, Identity,
    IdentityProvider, NodeClaim, NodeProfile, NodeProvider, OidcClient, PlacementPolicy, Project, ProjectSecret,
    Region, Snapshot, Team, User, VirtualClusterInstance, VirtualClusterTemplate,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// An object of a kind that has no Rust type, or that only the server writes.
#[derive(Deserialize)]
struct AnyObject {
    #[serde(default, rename = "metadata")]
    _metadata: ObjectMeta,
}

/// Returns the `spec` of `object` as a controller stores it when it updates the status: without most empty values, and
/// with defaults. Returns `None` if controllers do not encode objects of `kind`, or if the object is undecodable.
pub fn reencoded_spec(kind: &KindName, object: &Value) -> Option<Value> {
    fn reencode<T: DeserializeOwned + serde::Serialize>(object: &Value) -> Option<Value> {
        let mut encoded = serde_json::to_value(json::decode::<T>(object).ok()?).ok()?;
        encoded.get_mut("spec").map(Value::take)
    }
    match *kind {
        kinds::APP_INSTANCES => reencode::<AppInstance>(object),
        kinds::CLUSTERS => reencode::<Cluster>(object),
        kinds::GPU_RESERVATIONS => reencode::<GpuReservation>(object),
        kinds::NODE_CLAIMS => reencode::<NodeClaim>(object),
        kinds::NODE_PROVIDERS => reencode::<NodeProvider>(object),
        kinds::REGIONS => reencode::<Region>(object),
        kinds::VIRTUAL_CLUSTER_INSTANCES | kinds::SPACE_INSTANCES => reencode::<VirtualClusterInstance>(object),
        kinds::VIRTUAL_CLUSTER_TEMPLATES | kinds::SPACE_TEMPLATES => reencode::<VirtualClusterTemplate>(object),
        _ => None,
    }
}

/// Checks that `object` can be decoded as the type of `kind`, which is the kind that it is stored as.
///
/// # Errors
///
/// Returns an error with the path of the first field that does not match the type.
pub fn check(kind: &KindName, object: &Value) -> Result<(), Error> {
    fn decodes<T: DeserializeOwned>(object: &Value) -> Result<(), Error> {
        json::decode::<T>(object).map(drop)
    }
    match *kind {
        kinds::ACCESS_KEYS => decodes::<AccessKey>(object),
        kinds::APPS => decodes::<App>(object),
        kinds::APP_INSTANCES => decodes::<AppInstance>(object),
        kinds::CLUSTERS => decodes::<Cluster>(object),
        kinds::CLUSTER_ACCESSES => decodes::<ClusterAccess>(object),
        kinds::CLUSTER_ROLE_TEMPLATES => decodes::<ClusterRoleTemplate>(object),
        kinds::DRILLS => decodes::<Drill>(object),
        kinds::GPU_RESERVATIONS => decodes::<GpuReservation>(object),
        kinds::IDENTITIES => decodes::<Identity>(object),
        kinds::IDENTITY_PROVIDERS => decodes::<IdentityProvider>(object),
        kinds::NODE_CLAIMS => decodes::<NodeClaim>(object),
        kinds::NODE_PROFILES => decodes::<NodeProfile>(object),
        kinds::NODE_PROVIDERS => decodes::<NodeProvider>(object),
        kinds::OIDC_CLIENTS => decodes::<OidcClient>(object),
        kinds::PLACEMENT_POLICIES => decodes::<PlacementPolicy>(object),
        kinds::PRICE_LISTS => decodes::<crate::resources::price_list::PriceList>(object),
        kinds::PROJECTS => decodes::<Project>(object),
        kinds::PROJECT_SECRETS | kinds::SHARED_SECRETS => decodes::<ProjectSecret>(object),
        kinds::REGIONS => decodes::<Region>(object),
        kinds::SNAPSHOTS => decodes::<Snapshot>(object),
        kinds::TEAMS => decodes::<Team>(object),
        kinds::USERS => decodes::<User>(object),
        kinds::SPACE_INSTANCES | kinds::VIRTUAL_CLUSTER_INSTANCES => decodes::<VirtualClusterInstance>(object),
        kinds::SPACE_TEMPLATES | kinds::VIRTUAL_CLUSTER_TEMPLATES => decodes::<VirtualClusterTemplate>(object),
        kinds::WEBHOOKS => decodes::<crate::resources::webhook::Webhook>(object),
        _ => decodes::<AnyObject>(object),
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
    use crate::json::*;
    use crate::resources::{AccessKey, ClusterRoleTemplate, Region, Team};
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
