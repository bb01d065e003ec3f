//! Fuzzes templates, and the parsers of the definitions that they produce.

use super::{spec, tenant};
use crate::{BuiltIns, preview, render, select, validate};
use hanse_api::Timestamp;
use hanse_api::quantity::Quantity;
use hanse_api::services::retention::Schedule;
use hanse_api::tenants::config::{TenantConfig, parse_duration};
use hanse_testkit::{Fuzzer, repo_path};
use serde_json::json;

const PARAMETERS: &str = "s: text\ni: 3\nf: 1.5\nt: true\ne: ''\nl: [1, b]\nm: {z: {k: v}}\n";
const ALIASES: &str = "a: &a [[x], {y: z}]\nb: &b [*a, *a]\nc: &c {d: *b, e: *b}\nf: {<<: *c, g: [*c, *c]}\n";
const POOLS: &str = "privateNodes:
  enabled: true
  autoNodes:
  - provider: lab
    dynamic:
    - {name: a, disruption: {budgets: [{nodes: 10%, schedule: '0 0 1 * *', duration: 1h}]}}
";

/// Returns the YAML examples of the guides that are manifests, or those that are not.
fn examples(manifests: bool) -> Vec<String> {
    let merges = format!("{}{{a: [1, 2]}}{}", "{<<: ".repeat(50), "}".repeat(50));
    let mut examples = vec![merges, ALIASES.to_owned(), POOLS.to_owned()];
    let directories = ["docs/guides", "docs/reference"].map(|dir| std::fs::read_dir(repo_path(dir)).unwrap());
    for entry in directories.into_iter().flatten() {
        let guide = std::fs::read_to_string(entry.unwrap().path()).unwrap_or_default();
        let blocks = guide.split("```").filter_map(|block| block.strip_prefix("yaml\n"));
        examples.extend(
            blocks
                .filter(|block| block.contains("apiVersion") == manifests)
                .map(str::to_owned),
        );
    }
    examples
}

#[test]
fn cron_schedules() {
    let seeds = [
        "0 0 1 * *",
        "*/15 2 * 3 0L",
        "30 2 29 2 +MON#5",
        "0 6-20 LW JAN,JUL ?",
        "@daily",
    ];
    Fuzzer::FIELD.text(&seeds, |text| {
        let now = Timestamp::from_millis(1_800_000_000_000);
        Schedule::parse(text, Some("Europe/Berlin")).is_ok()
            | hanse_api::tenants::sleep::last_occurrence(text, now).is_some()
    });
}

#[test]
fn quantities_and_other_fields() {
    let seeds = [
        "1.5Gi",
        "100m",
        "12e3",
        "0.25",
        "1h30m10s",
        "v1.34.3",
        "CEST#7200",
        "s3://bucket/a?region=eu",
    ];
    Fuzzer::FIELD.text(&seeds, |text| {
        text.parse::<Quantity>()
            .is_ok_and(|quantity| !quantity.plus(quantity).times(7).to_string().is_empty())
            | parse_duration(text).is_some()
            | hanse_api::tenants::kubernetes_version::Version::parse(text).is_some()
            | hanse_api::services::storage::BucketUrl::parse(text).is_ok()
            | Schedule::parse("@daily", Some(text)).is_ok()
    });
}

#[test]
fn vcluster_yaml() {
    Fuzzer::DOCUMENT.text(&examples(false), |text| {
        TenantConfig::parse(&serde_json::from_value(json!({ "helmRelease": { "values": text } })).unwrap())
            .errors
            .is_empty()
    });
}

#[test]
fn objects_and_apps_of_definitions() {
    Fuzzer::DOCUMENT.text(&examples(true), |text| {
        let copies = (Fuzzer::DOCUMENT.input_bytes / text.len().max(1)).min(16);
        let apps = Vec::from_iter((0..copies).map(|n| json!({ "name": format!("a{n}"), "parameters": text })));
        hanse_api::tenants::space::validate_definition(
            &serde_json::from_value(json!({ "objects": text })).unwrap(),
            "ns",
        )
        .is_empty()
            | TenantConfig::parse(&serde_json::from_value(json!({ "apps": apps })).unwrap())
                .errors
                .is_empty()
    });
}

#[test]
fn templates() {
    let seeds = Vec::from_iter(include_str!("oracle.txt").lines());
    Fuzzer::DOCUMENT.text(&seeds, |text| preview(text, PARAMETERS, BuiltIns::default()).is_ok());
}

#[test]
fn parameters_and_their_patterns() {
    let seeds = [
        "^(\\w+|[a-z]{1,8})*$\ns: text\ni: 3\n".to_owned(),
        format!(".\ns: x\n{ALIASES}"),
    ];
    Fuzzer::DOCUMENT.text(&seeds, |text| {
        let (pattern, parameters) = text.split_once('\n').unwrap_or((text, ""));
        let template = spec(json!({
            "parameters": [{ "variable": "s", "validation": pattern }, { "variable": "i", "type": "number" }],
            "template": { "spaceTemplate": { "objects": "a: {{ .Values.s }}\nb: {{ .Values.i }}" } },
        }));
        validate(&template).is_empty() && render(select(&template, "").unwrap(), &tenant(parameters), None).is_ok()
    });
}
