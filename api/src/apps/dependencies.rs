//! The order of apps: `dependsOn`.

/// Maximum number of names in one `dependsOn`.
pub(super) const MAX_DEPENDENCIES: usize = 32;
/// Maximum number of apps that the search for a cycle visits. It exceeds the number of entries of a definition.
const MAX_VISITED: usize = 64;

/// Returns true if the app `name` depends on itself, directly or through others. `depends_on` returns the direct
/// dependencies of an app.
pub fn is_in_cycle<'a>(name: &'a str, depends_on: impl Fn(&str) -> &'a [String]) -> bool {
    let mut found = vec![name];
    let mut next = 0;
    while let Some(&current) = found.get(next) {
        for dependency in depends_on(current) {
            if dependency == name {
                return true;
            }
            if found.len() < MAX_VISITED && !found.contains(&dependency.as_str()) {
                found.push(dependency);
            }
        }
        next += 1;
    }
    false
}

#[cfg(test)]
mod tests {
    use crate::apps::app_instance::DestinationKind;
    use crate::apps::embedded::validate;
    use serde_json::json;

    #[test]
    fn definition_is_rejected_if_its_apps_cannot_be_ordered() {
        for (dependency, expected) in [
            ("base", None),
            ("typo", Some("no entry")),
            ("twice", Some("several entries")),
            ("db", Some("cycle")),
            ("web", Some("cycle")),
        ] {
            let definition = json!({
                "charts": [{ "name": "oci://r/db", "dependsOn": [dependency] }],
                "apps": [
                    { "name": "web", "dependsOn": ["db", "base"] }, { "name": "other", "releaseName": "base" },
                    { "name": "twice", "namespace": "a" }, { "name": "twice", "namespace": "b" },
                ],
            });
            let causes = validate(&serde_json::from_value(definition).unwrap(), DestinationKind::Tenant);
            assert_eq!(causes.is_empty(), expected.is_none(), "{causes:?}");
            if let Some(expected) = expected {
                assert_eq!(causes[0].field, "charts[0].dependsOn");
                assert!(causes[0].message.contains(expected), "{causes:?}");
            }
        }
    }
}
