//! Tests that apply to every kind.

use super::{KINDS, SERVED_KINDS};
use crate::adapter::served;
use bytes::Bytes;
use hanse_api::access::Principal;
use hanse_api::kinds::{PROJECT_SECRETS, SHARED_SECRETS};
use hanse_api::status::Reason;
use hanse_apiserver::discovery;
use hanse_apiserver::negotiation::ResponseFormat;
use hanse_apiserver::openapi::OpenApi;
use hanse_apiserver::protobuf::{decode, encode_envelope, encode_message};
use hanse_crypto::pki::sha256_hex;
use proptest::prelude::*;
use serde_json::{Value, json};
use std::sync::LazyLock;

static OPENAPI: LazyLock<OpenApi> = LazyLock::new(|| OpenApi::new(&SERVED_KINDS));

#[test]
fn declared_storage_aliases_are_the_served_ones() {
    let aliases = KINDS.iter().filter(|kind| kind.info().is_alias);
    let aliases = aliases.filter(|kind| kind.names().group == hanse_api::kinds::STORAGE_GROUP);
    let mut served = Vec::from_iter(aliases.map(|kind| kind.names().kind));
    served.retain(|kind| *kind != hanse_api::kinds::ACCESS_KEYS.kind);
    assert_eq!(served, hanse_api::kinds::STORAGE_ALIASES.map(|kind| kind.kind));
}

#[test]
fn names_are_unique_and_cells_match_columns() {
    for (i, kind) in KINDS.iter().enumerate() {
        let cells = kind.cells(&serde_json::json!({}));
        assert_eq!(cells.len(), kind.columns().len(), "{}", kind.names().kind);
        for other in &KINDS[..i] {
            assert_ne!(
                (kind.names().group, kind.names().plural),
                (other.names().group, other.names().plural)
            );
        }
    }
}

#[test]
fn kinds_served_as_stored_do_not_transform_objects() {
    let object =
        json!({ "metadata": { "name": "a", "namespace": "p-a" }, "spec": { "secretSha256": "h" }, "sealed": "s" });
    let mut count = 0;
    for kind in KINDS.iter().filter(|kind| kind.info().is_served_as_stored(false)) {
        let name = kind.names().kind;
        let mut shown = (kind.info().present)(object.clone());
        kind.info().redact(&mut shown);
        assert_eq!(shown, object, "{name}");
        assert_eq!(
            (kind.info().secret_field, kind.stored_as()),
            (None, kind.names()),
            "{name}"
        );
        count += 1;
    }
    assert!(count >= 6, "{count}");
}

#[test]
fn legacy_and_aggregated_discovery_list_every_kind() {
    for kind in KINDS {
        let names = kind.names();
        let path = if names.group.is_empty() {
            "/api/v1".to_owned()
        } else {
            format!("/apis/{}/v1", names.group)
        };
        let old = discovery::document(&SERVED_KINDS, &path, ResponseFormat::Objects).unwrap();
        let listed = old["resources"]
            .as_array()
            .unwrap()
            .iter()
            .any(|r| r["name"] == names.plural);
        assert!(listed, "{}", names.plural);
        let root = if names.group.is_empty() { "/api" } else { "/apis" };
        let new = discovery::document(&SERVED_KINDS, root, ResponseFormat::Discovery).unwrap();
        assert!(
            new.to_string().contains(&format!("\"resource\":\"{}\"", names.plural)),
            "{}",
            names.plural
        );
    }
}

#[test]
fn unknown_paths_have_no_document() {
    for path in ["/apis/other.dev", "/apis/hanse.dev/v2", "/api/v2", "/x"] {
        assert!(
            discovery::document(&SERVED_KINDS, path, ResponseFormat::Objects).is_none(),
            "{path}"
        );
    }
    assert_eq!(
        discovery::document(&SERVED_KINDS, "/apis/hanse.dev", ResponseFormat::Objects).unwrap()["kind"],
        "APIGroup"
    );
}

fn read(text: Bytes) -> Value {
    serde_json::from_slice(&text).unwrap()
}

#[test]
fn index_lists_existing_documents() {
    let index = read(OPENAPI.index());
    let paths = index["paths"].as_object().unwrap();
    assert!(paths.contains_key("apis/management.loft.sh/v1") && paths.contains_key("api/v1"));
    for (key, entry) in paths {
        let hash = sha256_hex(&OPENAPI.document(key).unwrap()).to_ascii_uppercase();
        assert!(entry["serverRelativeURL"].as_str().unwrap().ends_with(&hash), "{key}");
    }
    assert!(OPENAPI.document("apis/other/v1").is_none());
}

#[test]
fn patch_advertises_field_validation_but_not_strategic_merge() {
    let document = read(OPENAPI.document("apis/management.loft.sh/v1").unwrap());
    let patch = &document["paths"]["/apis/management.loft.sh/v1/projects/{name}"]["patch"];
    assert!(patch["parameters"].to_string().contains("fieldValidation"));
    assert!(!patch["requestBody"].to_string().contains("strategic"));
    assert_eq!(patch["x-kubernetes-group-version-kind"]["kind"], "Project");
}

#[test]
fn every_reference_resolves_to_a_schema() {
    let index = read(OPENAPI.index());
    for key in index["paths"].as_object().unwrap().keys() {
        let document = read(OPENAPI.document(key).unwrap());
        let text = document.to_string();
        for reference in text.split("\"$ref\":\"#/components/schemas/").skip(1) {
            let name = reference.split('"').next().unwrap();
            assert!(document["components"]["schemas"].get(name).is_some(), "{key}: {name}");
        }
    }
}

/// These are rules of OpenAPI 3.0 that its JSON schema cannot express.
#[test]
fn paths_declare_their_parameters_and_operation_ids_are_unique() {
    let index = read(OPENAPI.index());
    for key in index["paths"].as_object().unwrap().keys() {
        let document = read(OPENAPI.document(key).unwrap());
        let mut ids = std::collections::BTreeSet::new();
        for (path, item) in document["paths"].as_object().unwrap() {
            let declared = item["parameters"].as_array().into_iter().flatten();
            let declared = declared.filter(|parameter| parameter["in"] == "path" && parameter["required"] == true);
            let declared: Vec<&str> = declared.map(|parameter| parameter["name"].as_str().unwrap()).collect();
            let in_template: Vec<&str> = path.split(['{', '}']).skip(1).step_by(2).collect();
            assert_eq!(declared, in_template, "{path}");
            for id in item
                .as_object()
                .unwrap()
                .values()
                .filter_map(|op| op.get("operationId"))
            {
                assert!(ids.insert(id.to_string()), "{path}: {id}");
            }
        }
    }
}

#[test]
fn every_example_round_trips() {
    let mut seen = 0;
    for kind in KINDS {
        let (Some(native), mut object) = (kind.info().native, (kind.info().example)()) else {
            continue;
        };
        if object.is_null() {
            continue;
        }
        kind.prepare(None, &mut object, &Principal::default()).unwrap();
        object["apiVersion"] = "v1".into();
        object["kind"] = kind.names().kind.into();
        object["metadata"]["labels"] = json!({ "a": "", "b": "c" });
        object["metadata"]["finalizers"] = json!(["x/y", "z"]);
        object["metadata"]["creationTimestamp"] = "2026-01-02T03:04:05Z".into();
        object["metadata"]["managedFields"] = json!([{ "manager": "m", "fieldsV1": { "f:data": {} } }]);
        object["metadata"]["ownerReferences"] = json!([{ "kind": "K", "uid": "u", "controller": false }]);
        assert_eq!(
            decode(
                native.message,
                &encode_envelope(&object, encode_message(native.message, &object))
            )
            .unwrap(),
            object
        );
        seen += 1;
    }
    assert!(seen >= 5, "{seen}");
}

/// The audit log relies on this to leave out their bodies.
#[test]
fn secrets_declare_their_secret_field() {
    let project = PROJECT_SECRETS;
    let shared = SHARED_SECRETS;
    for (group, plural) in [
        ("", "secrets"),
        (project.group, project.plural),
        (shared.group, shared.plural),
    ] {
        assert!(
            SERVED_KINDS
                .find(group, "v1", plural)
                .unwrap()
                .info()
                .secret_field
                .is_some(),
            "{plural}"
        );
    }
}

proptest! {
    #![proptest_config(crate::fuzzing::cases(300))]

    #[test]
    fn arbitrary_protobuf_does_not_panic(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        for kind in KINDS.iter().filter_map(|kind| kind.info().native) {
            let envelope = encode_envelope(&json!({}), bytes.clone());
            for body in [&bytes, &envelope] {
                if let Ok(object) = decode(kind.message, body) {
                    prop_assert!(object.is_object());
                }
            }
        }
    }
}

#[test]
fn defaults_keep_the_spelling_of_other_fields() {
    let mut user = json!({ "metadata": { "name": "ann" }, "spec": { "disabled": false, "groups": [] } });
    served::<super::access::user::Users>()
        .prepare(None, &mut user, &Principal::default())
        .unwrap();
    assert_eq!(
        user["spec"],
        json!({ "disabled": false, "groups": [], "username": "ann" })
    );
}

#[test]
fn undecodable_object_can_be_replaced_but_not_written() {
    let kind = served::<super::access::secret::ProjectSecrets>();
    let caller = Principal::default();
    let mut damaged = json!({ "metadata": { "name": "a" }, "spec": { "owner": { "user": "ann" }, "data": 1 } });
    let mut repaired = json!({ "metadata": { "name": "a" } });
    kind.prepare(Some(&damaged), &mut repaired, &caller).unwrap();
    assert_eq!(repaired["spec"], json!({ "owner": { "user": "ann" } }));
    assert_eq!(kind.validate(Some(&damaged), &repaired), []);
    let error = kind.prepare(Some(&repaired), &mut damaged, &caller).unwrap_err();
    assert_eq!(error.reason, Reason::Invalid);
}

#[test]
fn every_kind_that_is_declared_as_served_is_served() {
    for declared in hanse_api::kinds::declared_as_served() {
        let is_served = super::KINDS.iter().any(|kind| *kind.stored_as() == declared);
        assert!(is_served, "add {} to KINDS in kinds/mod.rs", declared.kind);
    }
}
