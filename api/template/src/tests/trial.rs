//! Templates that are tried when they are saved.

use super::spec;
use crate::trial::{Audience, check};
use hanse_api::compatibility::{Finding, Impact};
use hanse_api::tenants::InstanceKind;
use serde_json::{Value, json};

const TENANTS: Audience<'static> = Audience {
    kind: InstanceKind::Tenant,
    hosts: &[],
};

fn values(text: &str) -> Value {
    json!({ "helmRelease": { "values": text } })
}

fn rejected(findings: Vec<Finding>) -> Vec<String> {
    let errors = findings.into_iter().filter_map(Finding::into_error);
    errors.map(|error| error.field).collect()
}

#[test]
fn error_counts_only_if_no_value_of_a_user_or_host_could_avoid_it() {
    let parameters = json!([
        { "variable": "level", "required": true }, { "variable": "optional" }, { "variable": "size", "type": "number" },
        { "variable": "idle", "defaultValue": "soon" },
    ]);
    let label = |value: &str| json!({ "metadata": { "labels": { "example.com/site": value } } });
    let idle = "helmRelease.values[sleep.auto.afterInactivity]";
    for (definition, expected) in [
        (values("sleep: {auto: {afterInactivity: 7d}}"), None),
        (
            values("sleep: {auto: {afterInactivity: {{ .Values.idle }} }}"),
            Some(idle),
        ),
        (
            values("policies: {podSecurityStandard: {{ required \"set it\" .Values.level }} }"),
            None,
        ),
        (values("sleep: {auto: {afterInactivity: \"{{ .Values.size }}\"}}"), None),
        (
            values("sleep: {auto: {afterInactivity: 1w, timezone: \"{{ .Values.level }}\"}}"),
            Some(idle),
        ),
        (
            values("{{ if ne .Values.level \"high\" }}{{ fail \"too low\" }}{{ end }}"),
            None,
        ),
        (
            values("networking: {podCIDR: \"10.{{ index .Values.loft.clusterAnnotations \"a.b/net\" }}.0.0/16\"}"),
            None,
        ),
        (label("at-{{ .Values.loft.clusterAnnotations.site }}"), None),
        (label("at-{{ .Values.optional }}"), None),
        (label("at-"), Some("metadata.labels[example.com/site]")),
        (json!({ "objects": "kind: Secret" }), Some("objects")),
        (
            json!({ "metadata": { "annotations": { "sleepmode.loft.sh/sleep-schedule": "nightly" } } }),
            Some("metadata.annotations[sleepmode.loft.sh/sleep-schedule]"),
        ),
    ] {
        let template = spec(json!({ "parameters": parameters, "template": definition }));
        let expected = Vec::from_iter(expected.map(|field| format!("spec.template.{field}")));
        assert_eq!(rejected(check(None, &template, TENANTS)), expected, "{definition}");
    }
}

#[test]
fn only_new_versions_are_tried() {
    let version = |version: &str, text: &str| json!({ "version": version, "template": values(text) });
    let broken = version("1.0.0", "{{ fail \"always\" }}");
    let old = spec(json!({ "versions": [broken] }));
    assert_eq!(
        rejected(check(None, &old, TENANTS)),
        ["spec.versions[0].template.helmRelease.values"]
    );
    let new = spec(json!({ "versions": [broken, version("1.1.0", "slep: {auto: {afterInactivity: 1h}}")] }));
    let expected = "spec.versions[1].template.helmRelease.values[slep]";
    assert_eq!(
        check(Some(&old), &new, TENANTS),
        [Finding::new(expected, Impact::Unknown, "did you mean sleep?")]
    );
}
