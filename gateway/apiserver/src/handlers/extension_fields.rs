//! Keeps the fields that Hanse adds to the kinds of vCluster Platform, when an update omits them.
//!
//! The `vcluster` CLI decodes an object into its own types and sends it back with `PUT`, without the fields that it
//! does not know. Patches and server-side apply state what they remove, so they need no such rule.

use crate::object;
use Extension::{Fields, Items, Member};
use hanse_api::kinds::{self, KindName};
use hanse_api::tenants::settings;
use serde_json::Value;
use std::collections::BTreeMap;

/// Query parameter of an update. With `false`, the client states that it has omitted fields on purpose.
pub(super) const PARAMETER: &str = "keepExtensions";

/// What Hanse adds to one object within a document.
enum Extension {
    /// Fields of the object. A dot separates the parts of a nested one.
    Fields(&'static [&'static str]),
    /// Extensions of a member. They end with the member.
    Member(&'static str, &'static [Extension]),
    /// Extensions of the items of `list`. The strings in `keys` identify an item.
    Items {
        list: &'static str,
        keys: &'static [&'static str],
        each: &'static [Extension],
    },
}

const APPS: Extension = Items {
    list: "apps",
    keys: &["name", "namespace", "releaseName"],
    each: &[Fields(&["dependsOn"])],
};
const CHARTS: Extension = Items {
    list: "charts",
    keys: &["name", "releaseName", "releaseNamespace"],
    each: &[Fields(&["dependsOn"])],
};
const DEFINITION: &[Extension] = &[
    Fields(&["instanceTemplate.spec"]),
    APPS,
    CHARTS,
    Member("spaceTemplate", &[APPS, CHARTS]),
];
const INSTANCE: &[Extension] = &[
    Fields(&settings::NAMES),
    Fields(&["adoption", "maintenanceWindow", "withheldAddresses"]),
    Member("template", DEFINITION),
];
const TEMPLATE: &[Extension] = &[
    Fields(&["rollout"]),
    Member("template", DEFINITION),
    Items {
        list: "versions",
        keys: &["version"],
        each: &[Member("template", DEFINITION)],
    },
];

/// The extensions of the `spec` of each kind.
const EXTENSIONS: &[(KindName, &[Extension])] = &[
    (kinds::APP_INSTANCES, &[Fields(&["dependsOn"])]),
    (kinds::CLUSTERS, &[Fields(&["limits", "region"])]),
    (kinds::NODE_PROFILES, &[Fields(&["repairRules", "validation"])]),
    (
        kinds::NODE_PROVIDERS,
        &[
            Fields(&["maxQuarantinedPerProject", "separatesTenants", "simulated"]),
            Member("terraform", &[Fields(&["memberProperties"])]),
        ],
    ),
    (kinds::OIDC_CLIENTS, &[Fields(&["public"])]),
    (
        kinds::PROJECTS,
        &[
            Fields(&[
                "invitations",
                "limits",
                "maintenanceWindow",
                "onLostAccess",
                "placementPolicy",
                "residency",
            ]),
            Member("vault", &[Fields(&["caCertificates"])]),
        ],
    ),
    (kinds::SPACE_INSTANCES, INSTANCE),
    (kinds::SPACE_TEMPLATES, TEMPLATE),
    (kinds::TEAMS, &[Fields(&["limits"])]),
    (kinds::USERS, &[Fields(&["limits", "suspendedBy"])]),
    (kinds::VIRTUAL_CLUSTER_INSTANCES, INSTANCE),
    (kinds::VIRTUAL_CLUSTER_TEMPLATES, TEMPLATE),
];

/// Copies the extension fields that `new` lacks from `old`. `kind` is the stored kind, so that aliases are covered.
pub(super) fn keep(kind: &KindName, old: &Value, new: &mut Value) {
    let Some((_, extensions)) = EXTENSIONS.iter().find(|(extended, _)| extended == kind) else {
        return;
    };

    let document = object::as_map(new);
    let mut spec = document.remove("spec").unwrap_or_default();
    keep_within(extensions, object::spec(old), &mut spec);
    if !spec.is_null() {
        document.insert("spec".into(), spec);
    }
}

fn keep_within(extensions: &[Extension], old: &Value, new: &mut Value) {
    for extension in extensions {
        match *extension {
            Fields(paths) => {
                for path in paths {
                    object::keep_field(old, new, path);
                }
            }
            Member(name, inner) => {
                if let Some(member) = new.get_mut(name) {
                    keep_within(inner, &old[name], member);
                }
            }
            Items { list, keys, each } => {
                let stored = old[list].as_array().into_iter().flatten();
                let mut stored: BTreeMap<_, _> = stored.map(|item| (identity(item, keys), item)).collect();

                // Each stored item is copied at most once, so that duplicates cannot inflate the request.
                for item in new.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten() {
                    if let Some(before) = stored.remove(&identity(item, keys)) {
                        keep_within(each, before, item);
                    }
                }
            }
        }
    }
}

/// Returns the values of `keys`. An absent one counts as empty, because Go clients omit empty strings.
fn identity(item: &Value, keys: &[&str]) -> Vec<String> {
    keys.iter()
        .map(|key| item[key].as_str().unwrap_or_default().to_owned())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn updated(kind: &KindName, old: &Value, new: &Value) -> Value {
        let mut object = json!({ "spec": new });
        keep(kind, &json!({ "spec": old }), &mut object);
        object["spec"].take()
    }

    #[test]
    fn only_omitted_extensions_are_kept() {
        let inline = json!({ "instanceTemplate": { "spec": { "storeKeys": 0 } } });
        let old = json!({ "displayName": "a", "region": "eu", "template": inline });
        for (new, expected) in [
            (Value::Null, json!({ "region": "eu" })),
            (json!({ "region": "" }), json!({ "region": "" })),
            (json!({ "template": {} }), json!({ "region": "eu", "template": inline })),
        ] {
            assert_eq!(updated(&kinds::VIRTUAL_CLUSTER_INSTANCES, &old, &new), expected);
        }
    }

    #[test]
    fn items_are_matched_by_their_keys_and_not_by_position() {
        let version = |version: &str, chart: Value| json!({ "version": version, "template": { "charts": [chart] } });
        let stored = version("1.0.0", json!({ "name": "a", "dependsOn": ["b"] }));
        let added = version("2.0.0", json!({ "name": "a" }));

        let old = json!({ "versions": [stored] });
        let new = json!({ "versions": [added, version("1.0.0", json!({ "name": "a" }))] });
        assert_eq!(
            updated(&kinds::SPACE_TEMPLATES, &old, &new),
            json!({ "versions": [added, stored] })
        );
    }
}
