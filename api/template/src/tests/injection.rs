//! Parameter values that try to change the structure of the rendered YAML.

use super::{fields, render_text};
use crate::TemplateError;
use proptest::prelude::*;
use serde_json::{Value, json};

/// Renders `text`, in which `$v` is a parameter with this value. Another parameter has harmless special characters.
fn with_value(text: &str, value: &str) -> Result<String, TemplateError> {
    let definitions = json!([{ "variable": "other" }, { "variable": "v", "type": "multiline" }]);
    let text = ["{{ $v := .Values.v }}# {{ .Values.other }}\n", text].concat();
    render_text(definitions, &text, &json!({ "other": "a-b", "v": value }).to_string())
}

fn parsed(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap()
}

#[test]
fn value_that_changes_the_structure_is_rejected_by_name() {
    for (text, value) in [
        ("a: {{ $v }}", "1\nb: 2"),
        ("a: {{ $v }}", "1\rb: 2"),
        ("a: {{ $v }}", "x\u{2028}y"),
        ("a: {{ $v }}", "{b: c}"),
        ("a: {{ $v }}", "[]"),
        ("a: {{ $v }}", "b: c"),
        ("a: {{ $v }}", "1\n---\nb: 2"),
        ("a: {{ $v }}", "&x x"),
        ("z: &x 1\na: {{ $v }}", "*x"),
        ("a: {{ $v }}", "!!binary eA=="),
        ("a: {{ $v }}/safe", "evil/safe #"),
        ("a: [{{ $v }}]", "x, y"),
        ("a: {b: {{ $v }}}", "x, c: y"),
        ("a: \"{{ $v }}\"", "x\"\nb: \"y"),
        ("a: {{ squote $v }}", "x'\nb: 'y"),
        ("a: [\"{{ quote $v }}\"]", ", x, "),
        ("a: {{ $v }}\nb: 1\nc: x'", "'"),
        ("a: |\n  {{ $v }}", "x\nb: 2"),
        ("a:{{ nindent 2 $v }}", "b: c"),
        ("# {{ $v }}\na: 1", "x\nb: 2"),
        ("{{ $v }}: {b: c}", "<<"),
        ("a: {{ b64dec $v }}", "MQpiOiAy"),
        ("a: {{ fromJson $v }}", "\"1\\nb: 2\""),
        ("a: {{ printf $v }}", "1%%\nb: 2"),
        ("a: {{ $v | upper | trim | trunc 63 | default \"x\" }}", "1\nb: 2"),
        ("a: {{ dict $v 1 | keys | first }}", "1\nb: 2"),
        (
            "{{ define \"t\" }}a: {{ . }}{{ end }}{{ include \"t\" $v | indent 0 }}",
            "1\nb: 2",
        ),
        ("{{ range splitList \",\" $v }}\n- {{ . }}{{ end }}", "x,y: z"),
        ("manifests: |\n  a: [{{ $v }}]", "x, y"),
    ] {
        let result = with_value(text, value);
        let named = result.as_ref().err().map(fields);
        assert_eq!(
            named,
            Some(vec!["spec.parameters[v]"]),
            "{text:?} with {value:?}: {result:?}"
        );
    }
}

#[test]
fn value_that_stays_inside_a_scalar_is_accepted() {
    let url = "https://example.com:8443/a?b=c#d";
    for (text, value, expected) in [
        ("a: {{ $v }}", url, json!({ "a": url })),
        ("a: {{ $v }}", "two words, -1", json!({ "a": "two words, -1" })),
        (
            "a: {{ trimPrefix \"https://\" $v }}",
            "https://x.y",
            json!({ "a": "x.y" }),
        ),
        ("team-{{ $v }}: \"{{ $v }}\"", "a.b", json!({ "team-a.b": "a.b" })),
        ("a: {{ quote $v }}", "{{ fail 1 }}", json!({ "a": "{{ fail 1 }}" })),
        (
            "a: |{{ nindent 2 $v }}\nb: 1",
            "x: 1\n---\n# y\n",
            json!({ "a": "x: 1\n---\n# y\n", "b": 1 }),
        ),
        (
            "{{ printf \"a: %q\\nb: 1\" $v | trim }}",
            "x: y",
            json!({ "a": "x: y", "b": 1 }),
        ),
        (
            "{{ range splitList \",\" $v }}\n- {{ . }}{{ end }}",
            "a-1,b",
            json!(["a-1", "b"]),
        ),
        (
            "a:{{ fromYaml $v | toYaml | nindent 2 }}",
            "b/c: ['d: e']",
            json!({ "a": { "b/c": ["d: e"] } }),
        ),
        (
            "a: {{ if contains \":\" $v }}[1]{{ else }}{{ fail \"\" }}{{ end }}",
            "x:y",
            json!({ "a": [1] }),
        ),
    ] {
        let rendered = with_value(text, value).unwrap_or_else(|error| panic!("{text:?} with {value:?}: {error}"));
        assert_eq!(parsed(&rendered), expected, "{rendered}");
    }
}

#[test]
fn options_and_defaults_are_trusted() {
    let definitions = json!([{ "variable": "v", "options": ["[1]"], "defaultValue": "[2]", "validation": "." }]);
    let render = |parameters: &str| render_text(definitions.clone(), "a: {{ .Values.v }}", parameters);
    assert_eq!(render("v: '[1]'").unwrap(), "a: [1]");
    assert_eq!(render("").unwrap(), "a: [2]");
    assert_eq!(fields(&render("v: '[3]'").unwrap_err()), ["spec.parameters[v]"]);
}

const PIECES: &[&str] = &[
    "a", "k", "é", " ", "  ", "\n", "\r", "\t", ": ", ",", "#", " #", "\"", "'", "\\", "{", "}", "[", "]", "- ", "---",
    "&a", "*a", "!", "|", ">", "? ", "%", "<<", "\u{1c2}", "\0", "\u{85}", "\u{feff}",
];

fn values() -> impl Strategy<Value = String> {
    prop::collection::vec(prop::sample::select(PIECES), 1..7).prop_map(|pieces| pieces.concat())
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1000))]

    #[test]
    fn quoted_value_always_arrives_unchanged(value in values()) {
        let text = "a: {{ quote $v }}\nb: [{{ toJson $v }}]\nc:{{ dict \"d\" (list $v) | toYaml | nindent 2 }}";
        let quoted = json!(value).to_string().replace('\u{85}', "\\u0085").replace('\u{feff}', "\\ufeff");
        let text = ["{{ $v := .Values.v }}", text].concat();
        let rendered = render_text(json!([{ "variable": "v" }]), &text, &["v: ", &quoted].concat()).unwrap();
        let expected = json!({ "a": value, "b": [value], "c": { "d": [value] } });
        prop_assert_eq!(parsed(&rendered), expected);
    }

    #[test]
    fn accepted_value_never_changes_other_nodes(
        value in values(),
        text in prop::sample::select(vec![
            "k: {{ $v }}\nz: end", "k: \"{{ $v }}\"\nz: end", "k: '{{ $v }}'\nz: end", "{k: {{ $v }}, z: end}",
            "k: |\n  {{ $v }}\nz: end", "k: >{{ nindent 2 $v }}\nz: end",
        ]),
    ) {
        if let Ok(rendered) = with_value(text, &value) {
            let document = parsed(&rendered);
            prop_assert!(!document["k"].is_object() && !document["k"].is_array(), "{}", rendered);
            let expected = json!({ "k": document["k"], "z": "end" });
            prop_assert_eq!(document, expected);
        }
    }
}

#[test]
fn value_cannot_change_the_structure_of_what_vcluster_yaml_installs() {
    for section in ["manifests: 'a: {{ $v }}'", "helm: [{values: 'a: {{ $v }}'}]"] {
        let text = format!("experimental:\n  deploy:\n    vcluster:\n      {section}");
        with_value(&text, "a-b").unwrap();
        let error = with_value(&text, "{b: c}").unwrap_err();
        assert_eq!(fields(&error), ["spec.parameters[v]"]);
    }
}

#[test]
fn value_cannot_add_an_action_to_the_manifests() {
    let text = "experimental:\n  deploy:\n    vcluster:\n      manifestsTemplate: |\n        a: {{ $v | quote }}";
    with_value(text, "a{b").unwrap();
    let error = with_value(text, "a{{b").unwrap_err();
    assert_eq!(fields(&error), ["spec.parameters[v]"]);
}
