//! Parameters, built-in values and the validation of templates.

use super::{fields, render_text, spec, tenant};
use crate::{render, select, validate};
use hanse_api::fleet::Cluster;
use serde_json::{Value, json};

#[test]
fn boolean_given_as_the_text_false_is_false() {
    let definitions = json!([{ "variable": "ha", "type": "boolean", "defaultValue": "true" }]);
    let run = |given: &str| render_text(definitions.clone(), "{{ if .Values.ha }}3{{ else }}1{{ end }}", given);
    for (given, expected) in [
        ("ha: \"false\"", "1"),
        ("ha: false", "1"),
        ("ha: 'true'", "3"),
        ("", "3"),
    ] {
        assert_eq!(run(given).unwrap(), expected, "{given}");
    }
    let error = run("ha: nope").unwrap_err();
    assert_eq!(error.reason, "ErrorSyncingParameters");
    assert_eq!(error.message, "spec.parameters[ha]: must be true or false");
}

#[test]
fn values_are_checked_and_typed() {
    let number = json!({ "type": "number", "min": 1, "max": 5 });
    let name = json!({ "validation": "^\\w+$", "invalidation": "^kube", "options": ["kube-ok"] });
    let choice = json!({ "options": ["s", "m"] });
    let required = json!({ "required": true });
    let plain = json!({});
    let cases: [(&Value, &str, Result<&str, &str>); 20] = [
        (&number, "a: {b: '5'}", Ok("5")),
        (&number, "a.b: 1", Ok("1")),
        (&number, "", Ok("null")),
        (&number, "a.b: 0", Err("at least 1")),
        (&number, "a.b: 6", Err("at most 5")),
        (&number, "a.b: 1.5", Err("whole number")),
        (&name, "a.b: blue", Ok("\"blue\"")),
        (&name, "a.b: kube-ok", Ok("\"kube-ok\"")),
        (&name, "a:", Ok("\"\"")),
        (&name, "a.b: é", Err("must match")),
        (&name, "a.b: \"blue\\n\"", Err("must match")),
        (&name, "a.b: kubelet", Err("must not match")),
        (&choice, "a.b: m", Ok("\"m\"")),
        (&choice, "a.b: l", Err("one of s, m")),
        (&required, "a.b: ''", Err("required")),
        (&required, "a.b: null", Err("required")),
        (&plain, "a.b: 1.30", Ok("\"1.30\"")),
        (&plain, "a.b: no", Ok("\"no\"")),
        (&plain, "a.b: [x]", Err("single value")),
        (&plain, "a.b: x\na: {b: y}", Err("twice")),
    ];
    for (rules, given, expected) in cases {
        let mut definition = rules.clone();
        definition["variable"] = json!("a.b");
        match (
            render_text(json!([definition]), "{{ toJson .Values.a.b }}", given),
            expected,
        ) {
            (Ok(actual), Ok(expected)) => assert_eq!(actual, expected, "{given}"),
            (Err(error), Err(expected)) => {
                assert_eq!(fields(&error), ["spec.parameters[a.b]"], "{given}");
                assert!(error.message.contains(expected), "{given}: {error}");
            }
            (actual, expected) => panic!("{given}: expected {expected:?}, got {actual:?}"),
        }
    }
}

#[test]
fn unknown_and_malformed_parameters_are_rejected() {
    let long = format!("a.b: {}", "x".repeat(70_000));
    for (given, field) in [
        ("typo: 1", "spec.parameters[typo]"),
        ("a: {c: 1}", "spec.parameters[a.c]"),
        ("a: 1", "spec.parameters[a]"),
        ("loft.name: other", "spec.parameters[loft.name]"),
        ("loft: {name: other}", "spec.parameters"),
        ("[a]", "spec.parameters"),
        ("a: {", "spec.parameters"),
        ("a.b: 1\na.b: 2", "spec.parameters"),
        ("a.b: 1\n---\na.b: 2", "spec.parameters"),
        ("a: &x {b: *x}", "spec.parameters"),
        (long.as_str(), "spec.parameters"),
    ] {
        let error = render_text(json!([{ "variable": "a.b" }]), "", given).unwrap_err();
        assert_eq!(fields(&error), [field], "{error}");
    }
}

#[test]
fn errors_never_contain_a_password() {
    let definitions = json!([{ "variable": "p", "type": "password", "invalidation": "!" }]);
    for (values, given) in [
        ("", "p: c4n4ry!"),
        ("", "p: 'c4n4ry"),
        ("{{ fail (printf \"%s %q\" .Values.p .Values.p) }}", "p: c4n4ry\"x"),
        ("{{ regexMatch .Values.p \"\" }}", "p: c4n4ry("),
        ("a: {{ .Values.p }}", "p: 'c4n4ry: x'"),
        ("a: [{{ .Values.p }}", "p: c4n4ry"),
        ("sleep: {auto: {afterInactivity: {{ .Values.p }}}}", "p: c4n4ry"),
    ] {
        let template = json!({ "parameters": definitions, "template": { "helmRelease": { "values": values } } });
        let error = render(select(&spec(template), "").unwrap(), &tenant(given), None).unwrap_err();
        assert!(!format!("{error:?}").contains("c4n4ry"), "{error:?}");
    }
}

#[test]
fn every_string_of_a_definition_is_rendered_with_the_built_ins() {
    let labels = json!({
        "a": "{{ $_ := set .Values.loft \"name\" \"changed\" }}{{ .Values.loft.project }}: {{ .Values.loft.user.name }}",
        "b": "{{ with .Values.loft }}{{ .name }} {{ .virtualClusterName }} {{ .space }} {{ empty .team }}{{ end }}",
        "c": "{{ .Values.loft.cluster }}/{{ .Values.loft.clusterAnnotations.zone }}",
    });
    let template = spec(json!({ "template": { "metadata": { "annotations": labels } } }));
    let cluster = json!({
        "apiVersion": "management.loft.sh/v1", "kind": "Cluster", "spec": {},
        "metadata": { "name": "eu", "annotations": { "zone": "z1" } },
    });
    let cluster: Cluster = serde_json::from_value(cluster).unwrap();
    let selected = select(&template, "").unwrap();
    let placed = render(selected, &tenant(""), Some(&cluster)).unwrap();
    let expected = json!({ "a": "blue: ann", "b": "dev dev ns true", "c": "eu/z1" });
    assert_eq!(json!(placed.metadata.annotations), expected);
    let provisional = render(selected, &tenant(""), None).unwrap();
    assert_eq!(provisional.metadata.annotations["c"], "/");
}

#[test]
fn invalid_configuration_is_a_rendering_error() {
    let values = "sleep: {auto: {afterInactivity: {{ print \"soon\" }}}}";
    let template = spec(json!({ "template": { "helmRelease": { "values": values } } }));
    let error = render(select(&template, "").unwrap(), &tenant(""), None).unwrap_err();
    assert_eq!(error.reason, "ErrorRenderingTemplate");
    assert!(error.message.contains("sleep.auto.afterInactivity"), "{error}");
}

#[test]
fn invalid_template_is_rejected_with_its_field() {
    let assert_field = |template: Value, field: &str| {
        let causes = validate(&spec(template));
        let actual: Vec<&str> = causes.iter().map(|cause| cause.field.as_str()).collect();
        assert_eq!(actual, [field], "{causes:?}");
    };
    for (parameter, name) in [
        (json!({ "variable": "" }), "variable"),
        (json!({ "variable": "a..b" }), "variable"),
        (json!({ "variable": "loft.name" }), "variable"),
        (json!({ "variable": "first" }), "variable"),
        (json!({ "variable": "first.inner" }), "variable"),
        (json!({ "variable": "a", "type": "int" }), "type"),
        (json!({ "variable": "a", "max": 1 }), "max"),
        (json!({ "variable": "a", "type": "number", "min": 2, "max": 1 }), "min"),
        (json!({ "variable": "a", "invalidation": "(" }), "invalidation"),
        (
            json!({ "variable": "a", "type": "number", "options": ["one"] }),
            "options",
        ),
        (
            json!({ "variable": "a", "type": "boolean", "defaultValue": "on" }),
            "defaultValue",
        ),
        (
            json!({ "variable": "a", "options": ["s"], "defaultValue": "m" }),
            "defaultValue",
        ),
    ] {
        let template = json!({ "parameters": [{ "variable": "first" }, parameter] });
        assert_field(template, &format!("spec.parameters[1].{name}"));
    }
    let version = json!({ "version": "1.0.0" });
    assert_field(json!({ "versions": [version, version] }), "spec.versions[1].version");
    assert_field(
        json!({ "versions": [{ "version": "1.x.0" }] }),
        "spec.versions[0].version",
    );
    let versions = vec![version; 101];
    let parameters = vec![Value::Object(serde_json::Map::new()); 101];
    assert_field(json!({ "versions": versions }), "spec.versions");
    assert_field(json!({ "parameters": parameters }), "spec.parameters");
    let unclosed = json!({ "version": "1.0.0", "template": { "objects": "{{ if 1 }}" } });
    assert_field(json!({ "versions": [unclosed] }), "spec.versions[0].template.objects");
}
