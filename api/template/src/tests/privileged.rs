//! Parameters that try to reach the settings that only a template may have.

use super::{spec, tenant};
use crate::{render, select};
use hanse_api::fleet::intent::Runtime;
use serde_json::json;

#[test]
fn free_text_cannot_change_a_privileged_setting() {
    let definitions = json!([
        { "variable": "free" },
        { "variable": "option", "options": ["a", "b"] },
        { "variable": "checked", "validation": "^a" },
    ]);
    for (values, given, is_allowed) in [
        (
            "rbac: {a: 1}\nlogging: {encoding: {{ .Values.free }}}",
            "free: json",
            true,
        ),
        (
            "rbac: {a: 1}\n# {{ required \"set it\" .Values.free }}",
            "free: x",
            true,
        ),
        ("rbac: {a: {{ .Values.option }}}", "option: b", true),
        ("rbac: {a: {{ .Values.checked }}}", "checked: a-1", true),
        ("rbac: {a: {{ .Values.loft.name }}}", "free: x", true),
        ("rbac: {a: {{ .Values.free }}}", "free: admin", false),
        (
            "rbac: {a: {{ quote .Values.checked }}}",
            "checked: 'a{{ lookup }}'",
            false,
        ),
        (
            "logging: {encoding: {{ quote .Values.free }}}",
            "free: \"json\\nkind: Pod\"",
            false,
        ),
        (
            "policies: {networkPolicy: {enabled: {{ .Values.free }}}}",
            "free: 'false'",
            false,
        ),
        (
            "sync: {toHost: { {{ .Values.free }}: {enabled: true}}}",
            "free: persistentVolumes",
            false,
        ),
        ("{{ fromYaml .Values.free | toYaml }}", "free: 'rbac: {a: 1}'", false),
    ] {
        let template = spec(json!({ "parameters": definitions, "template": { "helmRelease": { "values": values } } }));
        let selected = select(&template, "").unwrap();
        let mut tenant = tenant(given);
        render(selected, &tenant, None).expect(values);
        tenant.status.runtime = Some(Runtime::Helm);
        let result = render(selected, &tenant, None);
        assert_eq!(result.is_ok(), is_allowed, "{values}: {result:?}");
    }
}

#[test]
fn free_text_cannot_choose_the_chart() {
    for key in ["repo", "name", "version"] {
        let release = json!({ "chart": { key: "{{ .Values.free }}" } });
        let template = spec(json!({ "parameters": [{ "variable": "free" }], "template": { "helmRelease": release } }));
        let mut tenant = tenant("free: other");
        tenant.status.runtime = Some(Runtime::Helm);
        let error = render(select(&template, "").unwrap(), &tenant, None).unwrap_err();
        assert!(error.message.contains(&format!("helmRelease.chart.{key}")), "{error}");
    }
}

#[test]
fn free_text_cannot_switch_an_unlisted_feature_gate() {
    let definitions = json!([{ "variable": "free" }, { "variable": "option", "options": ["A", "B"] }]);
    for (gates, given, is_allowed) in [
        ("A=true", "free: x", true),
        ("{{ .Values.option }}=true", "option: B", true),
        ("{{ .Values.free }}=true", "free: ImageVolume", true),
        ("{{ .Values.free }}=true", "free: A", false),
        ("ImageVolume={{ .Values.free }}", "free: true,A=true", false),
    ] {
        let values = "controlPlane: {distro: {k8s: {scheduler: {extraArgs: ['--feature-gates=GATES']}}}}";
        let release = json!({ "values": values.replace("GATES", gates) });
        let template = spec(json!({ "parameters": definitions, "template": { "helmRelease": release } }));
        let result = render(select(&template, "").unwrap(), &tenant(given), None);
        assert_eq!(result.is_ok(), is_allowed, "{gates}: {result:?}");
    }
}

#[test]
fn free_text_cannot_grant_anything_through_the_host_namespace() {
    let definitions = json!([{ "variable": "free" }, { "variable": "option", "options": ["a", "b"] }]);
    let annotation = |key: &str, text: &str| json!({ "metadata": { "annotations": { key: text } } });
    let app = |name: &str, parameters: &str| json!({ "apps": [{ "name": name, "parameters": parameters }] });
    let domains = "allow.hanse.dev/ingress_domains";
    for (content, is_allowed) in [
        (annotation("note", "{{ .Values.free }}"), true),
        (annotation(domains, "{{ .Values.option }}.example.com"), true),
        (annotation(domains, "{{ .Values.free }}.example.com"), false),
        (app("logs", "level: {{ .Values.option }}"), true),
        (app("logs", "level: {{ .Values.free }}"), false),
        (app("{{ .Values.free }}", ""), false),
    ] {
        let template = spec(json!({ "parameters": definitions, "template": { "spaceTemplate": content } }));
        let mut tenant = tenant("free: other\noption: b");
        tenant.status.runtime = Some(Runtime::Helm);

        let result = render(select(&template, "").unwrap(), &tenant, None);
        assert_eq!(result.is_ok(), is_allowed, "{content}: {result:?}");
    }
}

#[test]
fn free_text_cannot_fill_the_labels_or_allowances_of_any_namespace() {
    let definitions = json!([{ "variable": "free" }, { "variable": "option", "options": ["baseline", "restricted"] }]);
    for (field, key, text, is_allowed) in [
        ("annotations", "note", "{{ .Values.free }}", true),
        (
            "annotations",
            "allow.hanse.dev/ingress_domains",
            "{{ .Values.free }}",
            false,
        ),
        (
            "labels",
            "pod-security.kubernetes.io/enforce",
            "{{ .Values.option }}",
            true,
        ),
        (
            "labels",
            "pod-security.kubernetes.io/enforce",
            "{{ .Values.free }}",
            false,
        ),
        ("labels", "network", "{{ .Values.loft.project }}", true),
        ("labels", "network", "{{ .Values.free }}", false),
    ] {
        let content = json!({ "metadata": { field: { key: text } } });
        let mut vcluster = tenant("free: baseline\noption: baseline");
        let mut space = vcluster.clone();
        vcluster.status.runtime = Some(Runtime::Helm);
        "SpaceInstance".clone_into(&mut space.kind);

        for (instance, definition) in [(vcluster, json!({ "spaceTemplate": content })), (space, content)] {
            let template = spec(json!({ "parameters": definitions, "template": definition }));
            let result = render(select(&template, "").unwrap(), &instance, None);
            assert_eq!(result.is_ok(), is_allowed, "{definition}: {result:?}");
        }
    }
}
