//! Selection of versions.

use super::{fields, spec};
use crate::select;
use serde_json::{Value, json};

#[test]
fn pattern_selects_the_highest_matching_version() {
    let versions =
        ["1.0.0", "1.10.0", "2.0.0", "1.0.1", "1.9.0", "3.0.0-rc.1"].map(|version| json!({ "version": version }));
    let template = spec(json!({ "versions": versions }));
    for (pattern, expected) in [
        ("1.x.x", Ok("1.10.0")),
        ("1.0.X", Ok("1.0.1")),
        ("1.0.0", Ok("1.0.0")),
        ("x.x.1", Ok("1.0.1")),
        ("", Ok("2.0.0")),
        ("v3.0.0-rc.1", Ok("3.0.0-rc.1")),
        ("3.0.0", Err("VersionNotFound")),
        ("3.x.x", Err("VersionNotFound")),
        ("1.x", Err("VersionError")),
        ("1.0.0.0", Err("VersionError")),
        ("1.0.+0", Err("VersionError")),
        ("latest", Err("VersionError")),
    ] {
        let actual = select(&template, pattern).map(|selected| selected.version);
        assert_eq!(actual.map_err(|error| error.reason), expected, "{pattern}");
    }
}

#[test]
fn pre_release_is_the_latest_if_there_is_no_release() {
    let template = spec(json!({ "versions": [{ "version": "1.0.0-rc.9" }, { "version": "1.0.0-rc.10+b1" }] }));
    assert_eq!(crate::validate(&template), []);
    assert_eq!(select(&template, "").unwrap().version, "1.0.0-rc.10+b1");
}

#[test]
fn unversioned_template_matches_only_full_wildcards() {
    let template = spec(json!({ "template": { "objects": "" } }));
    for pattern in ["", "x.x.x", "X.X.X"] {
        assert_eq!(select(&template, pattern).unwrap().definition, &template.template);
    }
    let error = select(&template, "1.x.x").unwrap_err();
    assert_eq!(error.reason, "VersionNotFound");
    assert_eq!(fields(&error), ["spec.templateRef.version"]);
}

#[test]
fn digest_covers_exactly_the_selected_version() {
    let digest = |versions: Value| {
        select(&spec(json!({ "versions": versions })), "1.x.x")
            .unwrap()
            .digest()
    };
    let original = digest(json!([{ "version": "1.0.0" }]));
    assert_eq!(
        digest(json!([{ "version": "2.0.0" }, { "version": "1.0.0" }])),
        original
    );
    for changed in [
        json!({ "version": "1.0.1" }),
        json!({ "version": "1.0.0", "template": { "objects": "a" } }),
        json!({ "version": "1.0.0", "parameters": [{ "variable": "a" }] }),
    ] {
        assert_ne!(digest(json!([changed])), original);
    }
}
