//! The `privateNodes` section.

pub(super) mod setup;

use super::reader::{Reader, printable};
use super::unsupported::report_remaining;
use crate::duration::parse_duration;
use crate::nodes::findings::{Findings, MAX_ENTRIES};
use crate::nodes::pool::{Budget, ConsolidationPolicy, Disruption, MAX_NODES, MAX_POOLS, Pool, PrivateNodes};
use crate::nodes::scheduling::{Operator, Requirement, Taint, TaintEffect};
use crate::tenants::sleep::last_occurrence;
use crate::time::Timestamp;
use serde_json::Value;
use std::collections::BTreeSet;

const AUTO_NODES: &str = "privateNodes.autoNodes";
/// Time for which a node's pods must be unchanged before it is removed, if a pool sets none.
const DEFAULT_CONSOLIDATE_AFTER_SECONDS: u64 = 30;
/// Share of a pool that is removed at the same time, if it has no budgets.
const DEFAULT_BUDGET_PERCENT: u32 = 10;
/// Minimum of `expireAfter`.
const MIN_LIFETIME_SECONDS: u64 = 600;
/// Maximum number of disruption budgets of a pool.
const MAX_BUDGETS: usize = 8;
/// Reasons that a budget can apply to.
const BUDGET_REASONS: [&str; 3] = ["Empty", "Underutilized", "Drifted"];
/// Time from which a schedule is searched, so that validation does not depend on the clock.
const SCHEDULE_PROBE: Timestamp = Timestamp::from_millis(1_767_225_600_000);

/// Reads the section. A pool with an error is left out, because a default in place of its limit could cost money.
pub(super) fn read(values: &mut Reader) -> Option<PrivateNodes> {
    if !values.boolean("privateNodes.enabled")? {
        values.take("privateNodes");
        return None;
    }

    let entries = values.peek(AUTO_NODES).as_array().into_iter().flatten();
    let lists = entries.flat_map(|entry| [&entry["static"], &entry["dynamic"]]);
    // Pools are counted before they are read, because each can have several schedules to check.
    if lists.filter_map(Value::as_array).map(Vec::len).sum::<usize>() > MAX_POOLS {
        values.take(AUTO_NODES);
        values.reject::<()>(AUTO_NODES, &format!("must have at most {MAX_POOLS} pools"));
    }

    let mut names = BTreeSet::new();
    let entries = list(values, AUTO_NODES, MAX_POOLS, |entry| {
        Some(provider_pools(entry, &mut names))
    });
    let mut pools: Vec<Pool> = entries.into_iter().flatten().collect();

    let quantities = pools.iter().filter_map(|pool| pool.quantity);
    if quantities.map(|quantity| quantity as usize).sum::<usize>() > MAX_NODES {
        values.reject::<()>(
            AUTO_NODES,
            &format!("static pools must have at most {MAX_NODES} nodes together"),
        );
        pools.retain(|pool| pool.quantity.is_none());
    }
    Some(PrivateNodes {
        pools,
        ..PrivateNodes::default()
    })
}

/// Reads a list of mappings, each with a reader of its own.
fn list<T>(values: &mut Reader, path: &str, max: usize, mut read: impl FnMut(&mut Reader) -> Option<T>) -> Vec<T> {
    let items = match values.take(path) {
        None => Vec::new(),
        Some(Value::Array(items)) if items.len() <= max && items.iter().all(Value::is_object) => items,
        Some(_) => {
            let reason = format!("must be a list of at most {max} mappings");
            values.reject(path, &reason).unwrap_or_default()
        }
    };
    let mut parsed = Vec::new();
    for (i, item) in items.into_iter().enumerate() {
        let mut reader = values.nested(&format!("{path}[{i}]"), item);
        parsed.extend(read(&mut reader));
        report_remaining(&mut reader);
        values.errors.append(&mut reader.errors);
        values.unsupported.append(&mut reader.unsupported);
    }
    parsed
}

/// Records the errors that `check` finds. Their fields are paths within `values`.
fn validate(values: &mut Reader, check: impl FnOnce(&mut Findings)) {
    let mut findings = Findings::default();
    check(&mut findings);
    for mut error in findings.0 {
        error.field = values.field(&error.field);
        values.errors.push(error);
    }
}

fn required(values: &mut Reader, path: &str) -> Option<String> {
    if values.peek(path).is_null() || values.peek(path) == "" {
        validate(values, |findings| findings.required(path, "set this field"));
    }
    values.string(path)
}

/// Reads one entry of `autoNodes`. `names` holds the names of the pools so far.
fn provider_pools(entry: &mut Reader, names: &mut BTreeSet<String>) -> Vec<Pool> {
    let shared = Pool {
        provider: required(entry, "provider").unwrap_or_default(),
        properties: entry.string_map("properties"),
        ..Pool::default()
    };
    validate(entry, |findings| {
        findings.reference("provider", &shared.provider);
        findings.member_properties("properties", &shared.properties);
    });

    // The pools of an invalid entry are still read, so that their errors are reported too.
    let is_valid = entry.errors.is_empty();
    let mut pools = list(entry, "static", MAX_POOLS, |item| {
        pool(item, &shared, PoolKind::Static, names)
    });
    pools.extend(list(entry, "dynamic", MAX_POOLS, |item| {
        pool(item, &shared, PoolKind::Dynamic, names)
    }));
    if is_valid { pools } else { Vec::new() }
}

/// The list of an entry of `autoNodes` that a pool is in.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PoolKind {
    Static,
    Dynamic,
}

fn pool(item: &mut Reader, shared: &Pool, kind: PoolKind, names: &mut BTreeSet<String>) -> Option<Pool> {
    let mut pool = Pool {
        name: required(item, "name").unwrap_or_default(),
        node_type_selector: list(item, "nodeTypeSelector", MAX_ENTRIES, |item| Some(requirement(item))),
        profile: item.string("profile").unwrap_or_default(),
        node_labels: item.string_map("nodeLabels"),
        taints: list(item, "taints", MAX_ENTRIES, |item| Some(taint(item))),
        disruption: disruption(item, kind),
        ..shared.clone()
    };

    let properties = item.string_map("properties");
    validate(item, |findings| findings.member_properties("properties", &properties));
    pool.properties.extend(properties);
    if kind == PoolKind::Static {
        let reason = "must be a whole number of nodes";
        pool.quantity =
            required(item, "quantity").and_then(|n| n.parse().ok().or_else(|| item.reject("quantity", reason)));
    } else {
        pool.limits = item.string_map("limits");
    }

    validate(item, |findings| {
        if !pool.name.is_empty() {
            findings.dns_label("name", &pool.name);
            if !names.insert(pool.name.clone()) {
                findings.invalid("name", &pool.name, "another pool has this name");
            }
        }
        findings.requirements("nodeTypeSelector", "property", &pool.node_type_selector);
        findings.reference("profile", &pool.profile);
        findings.node_labels("nodeLabels", &pool.node_labels);
        findings.taints("taints", &pool.taints);
        findings.resources("limits", &pool.limits);
    });
    item.errors.is_empty().then_some(pool)
}

/// Reads a setting that is one of `choices`.
fn choice<T: Copy + Default>(values: &mut Reader, path: &str, choices: &[(&str, T)]) -> T {
    let chosen = values.string(path).and_then(|text| {
        let found = choices.iter().find(|(name, _)| *name == text);
        let names = Vec::from_iter(choices.iter().map(|(name, _)| *name)).join(", ");
        let reason = format!("{:?}: must be one of {names}", printable(&text));
        found.map(|(_, value)| *value).or_else(|| values.reject(path, &reason))
    });
    chosen.unwrap_or_default()
}

fn requirement(item: &mut Reader) -> Requirement {
    let operators = [
        ("In", Operator::In),
        ("NotIn", Operator::NotIn),
        ("Exists", Operator::Exists),
        ("NotExists", Operator::DoesNotExist),
        ("DoesNotExist", Operator::DoesNotExist),
        ("Gt", Operator::Gt),
        ("Lt", Operator::Lt),
    ];
    let mut values = item.string_list("values");
    if let Some(value) = item.string("value") {
        if !values.is_empty() {
            item.reject::<()>("value", "set either value or values");
        }
        values.push(value);
    }
    Requirement {
        key: item.string("property").unwrap_or_default(),
        operator: choice(item, "operator", &operators),
        values,
    }
}

fn taint(item: &mut Reader) -> Taint {
    let effects = [
        ("NoSchedule", TaintEffect::NoSchedule),
        ("PreferNoSchedule", TaintEffect::PreferNoSchedule),
        ("NoExecute", TaintEffect::NoExecute),
    ];
    Taint {
        key: item.string("key").unwrap_or_default(),
        value: item.string("value").unwrap_or_default(),
        effect: choice(item, "effect", &effects),
    }
}

/// Reads a duration in seconds, which may be zero. `Never` is `None`.
fn seconds_or_never(values: &mut Reader, path: &str, default: Option<u64>) -> Option<u64> {
    match values.string(path).as_deref() {
        None => default,
        Some("Never") => None,
        Some(text) => {
            let seconds = parse_duration(text).map(|duration| duration.as_secs());
            seconds.or_else(|| values.reject(path, "must be Never, or a duration such as 30s or 1h"))
        }
    }
}

/// Reads when a pool's nodes are removed. A static pool is not consolidated, so such settings are reported.
fn disruption(item: &mut Reader, kind: PoolKind) -> Disruption {
    let mut disruption = Disruption {
        consolidate_after_seconds: Some(DEFAULT_CONSOLIDATE_AFTER_SECONDS),
        termination_grace_period_seconds: seconds_or_never(item, "terminationGracePeriod", None),
        expire_after_seconds: seconds_or_never(item, "expireAfter", None),
        budgets: list(item, "disruption.budgets", MAX_BUDGETS, budget),
        ..Disruption::default()
    };
    if kind == PoolKind::Dynamic {
        let policies = [
            ("WhenEmpty", ConsolidationPolicy::WhenEmpty),
            (
                "WhenEmptyOrUnderutilized",
                ConsolidationPolicy::WhenEmptyOrUnderutilized,
            ),
        ];
        let default = disruption.consolidate_after_seconds;
        disruption.consolidation_policy = choice(item, "disruption.consolidationPolicy", &policies);
        disruption.consolidate_after_seconds = seconds_or_never(item, "disruption.consolidateAfter", default);
    }

    if disruption
        .expire_after_seconds
        .is_some_and(|seconds| seconds < MIN_LIFETIME_SECONDS)
    {
        item.reject::<()>("expireAfter", "must be Never, or at least 10m");
    }

    if disruption.budgets.is_empty() {
        disruption.budgets.push(Budget {
            nodes: DEFAULT_BUDGET_PERCENT,
            is_percentage: true,
            ..Budget::default()
        });
    }
    disruption
}

fn budget(item: &mut Reader) -> Option<Budget> {
    let reasons = item.string_list("reasons");
    if !reasons.iter().all(|reason| BUDGET_REASONS.contains(&reason.as_str())) {
        item.reject::<()>("reasons", "must be Empty, Underutilized or Drifted");
    }

    let schedule = item.string("schedule");
    let duration = item.duration("duration");
    if schedule.is_some() != duration.is_some() {
        item.reject::<()>("duration", "set both schedule and duration, or neither");
    }
    if let Some(schedule) = &schedule
        && last_occurrence(schedule, SCHEDULE_PROBE).is_none()
    {
        item.reject::<()>("schedule", "must be a cron expression in UTC, such as \"0 9 * * 1-5\"");
    }

    let text = required(item, "nodes")?;
    let is_percentage = text.ends_with('%');
    let nodes = text.strip_suffix('%').unwrap_or(&text).parse::<u32>().ok();
    let Some(nodes) = nodes.filter(|nodes| !is_percentage || *nodes <= 100) else {
        return item.reject("nodes", "must be a whole number, or a percentage such as 10%");
    };
    Some(Budget {
        nodes,
        is_percentage,
        reasons,
        schedule: schedule.unwrap_or_default(),
        duration_seconds: duration.unwrap_or_default().as_secs(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tenants::config::TenantConfig;
    use crate::tenants::config::tests::fields;
    use serde_json::json;

    fn parse(values: &str) -> TenantConfig {
        TenantConfig::parse(&crate::tenants::Definition::with_values(values))
    }

    fn with_entry(entry: &Value) -> TenantConfig {
        parse(&json!({ "privateNodes": { "enabled": true, "autoNodes": [entry] } }).to_string())
    }

    #[test]
    fn pools_and_addons_are_read_in_the_syntax_of_vcluster() {
        let config = parse(
            "privateNodes:
  enabled: true
  autoNodes:
  - provider: aws
    properties: {region: us-east-1}
    static:
    - {name: system, quantity: 2, taints: [{key: system, effect: NoExecute}]}
    dynamic:
    - name: gpu
      nodeTypeSelector:
      - {property: hanse.dev/gpu-model, value: h100}
      - {property: legacy, operator: NotExists}
      limits: {nodes: 5}
      terminationGracePeriod: 1h
      expireAfter: 2h
      disruption:
        consolidateAfter: 0s
        budgets: [{nodes: 0, schedule: '0 9 * * 1-5', duration: 8h}]
deploy:
  kubeProxy: {enabled: false, image: unused}
  cni: {flannel: {image: 'mirror.example/flannel:v1'}}
",
        );
        assert_eq!((config.errors, config.unsupported), (Vec::new(), Vec::new()));
        let expected = json!({
            "pools": [
                {
                    "name": "system", "provider": "aws", "properties": { "region": "us-east-1" }, "quantity": 2,
                    "taints": [{ "key": "system", "effect": "NoExecute" }],
                    "disruption": { "consolidateAfterSeconds": 30, "budgets": [{ "nodes": 10, "isPercentage": true }] },
                },
                {
                    "name": "gpu", "provider": "aws", "properties": { "region": "us-east-1" },
                    "nodeTypeSelector": [
                        { "key": "hanse.dev/gpu-model", "values": ["h100"] },
                        { "key": "legacy", "operator": "DoesNotExist" },
                    ],
                    "limits": { "nodes": "5" },
                    "disruption": {
                        "consolidateAfterSeconds": 0, "terminationGracePeriodSeconds": 3600, "expireAfterSeconds": 7200,
                        "budgets": [{ "schedule": "0 9 * * 1-5", "durationSeconds": 28_800 }],
                    },
                },
            ],
            "addons": {
                "enabled": [
                    "controlPlane.coredns", "deploy.cni.flannel", "deploy.localPathProvisioner", "deploy.networkPolicy",
                ],
                "images": { "deploy.cni.flannel.image": "mirror.example/flannel:v1" },
            },
        });
        assert_eq!(json!(config.private_nodes), expected);
    }

    #[test]
    fn invalid_pool_is_named_and_left_out() {
        for (key, value, path) in [
            ("name", json!("ok"), "name"),
            ("name", json!(null), "name"),
            ("limits", json!({ "nodes": "many" }), "limits[nodes]"),
            (
                "nodeLabels",
                json!({ "karpenter.sh/nodepool": "x" }),
                "nodeLabels[karpenter.sh/nodepool]",
            ),
            (
                "nodeTypeSelector",
                json!([{ "property": "a" }]),
                "nodeTypeSelector[0].values",
            ),
            ("taints", json!([{ "key": "a", "effect": "No" }]), "taints[0].effect"),
            ("taints", json!(["a"]), "taints"),
            ("expireAfter", json!("30s"), "expireAfter"),
            (
                "disruption",
                json!({ "consolidateAfter": "soon" }),
                "disruption.consolidateAfter",
            ),
            (
                "disruption",
                json!({ "budgets": [{ "nodes": "101%" }] }),
                "disruption.budgets[0].nodes",
            ),
        ] {
            let mut pool = json!({ "name": "other" });
            pool[key] = value;
            let config = with_entry(&json!({ "provider": "aws", "dynamic": [{ "name": "ok" }, pool] }));
            let fields = Vec::from_iter(config.errors.iter().map(|error| error.field.clone()));
            assert_eq!(
                fields,
                [format!("helmRelease.values[{AUTO_NODES}[0].dynamic[1].{path}]")]
            );
            assert_eq!(config.private_nodes.unwrap().pools.len(), 1, "{path}");
        }
    }

    #[test]
    fn pools_cannot_describe_their_machines() {
        let properties = json!({ "hanse.dev/gpu-model": "other" });
        let config = with_entry(&json!({ "provider": "aws", "properties": properties, "dynamic": [{ "name": "a" }] }));
        assert_eq!(config.errors[0].reason, "FieldValueForbidden");
        assert_eq!(config.private_nodes.unwrap().pools, []);
    }

    #[test]
    fn settings_without_effect_are_reported() {
        let config = with_entry(&json!({ "provider": "aws", "dynamic": [{ "name": "a", "weight": 5 }] }));
        assert_eq!(
            fields(&config.unsupported),
            [format!("helmRelease.values[{AUTO_NODES}[0].dynamic[0].weight]")]
        );
        let without_switch = parse("privateNodes: {autoNodes: [{provider: aws}]}");
        assert_eq!(without_switch.private_nodes, None);
        assert_eq!(
            fields(&without_switch.unsupported),
            [format!("helmRelease.values[{AUTO_NODES}]")]
        );
    }
}
