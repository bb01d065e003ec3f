//! Validation of repair rules, validation Jobs and power control.

use crate::duration::parse_duration;
use crate::nodes::NodeClaim;
use crate::nodes::findings::Findings;
use crate::nodes::power::{ANNOTATION_REBOOT, DesiredPower};
use crate::nodes::profile::NodeProfileSpec;
use serde_json::Value;

/// Limits on rules and templates. An agent receives a copy of them for each node.
const MAX_RULES: usize = 16;
const MAX_NAME_BYTES: usize = 80;
const MAX_TEMPLATE_BYTES: usize = 8 << 10;
/// Maximum tolerance and timeout.
const MAX_SECONDS: u64 = 24 * 3600;

fn check_duration(findings: &mut Findings, field: &str, text: &str, min: u64) {
    let is_valid = parse_duration(text).is_some_and(|time| (min..=MAX_SECONDS).contains(&time.as_secs()));
    if !text.is_empty() && !is_valid {
        findings.invalid(field, text, &format!("must be between {min}s and 24h, such as 10m"));
    }
}

pub(super) fn check_profile(findings: &mut Findings, spec: &NodeProfileSpec) {
    findings.at_most("spec.repairRules", spec.repair_rules.len(), MAX_RULES);
    for (i, rule) in spec.repair_rules.iter().enumerate().take(MAX_RULES) {
        let field = |name: &str| format!("spec.repairRules[{i}].{name}");
        if !(1..=MAX_NAME_BYTES).contains(&rule.condition.len()) {
            let problem = format!("must be the type of a node condition, in at most {MAX_NAME_BYTES} bytes");
            findings.invalid(&field("condition"), &rule.condition, &problem);
        }
        if !["True", "False", "Unknown"].contains(&rule.status.as_str()) {
            findings.invalid(&field("status"), &rule.status, "must be True, False or Unknown");
        }
        findings.label_value(&field("recommendedAction"), &rule.recommended_action);
        check_duration(findings, &field("tolerance"), &rule.tolerance, 0);
    }

    let Some(validation) = &spec.validation else { return };
    check_duration(findings, "spec.validation.timeout", &validation.timeout, 1);

    let field = "spec.validation.template";
    if validation.template.to_string().len() > MAX_TEMPLATE_BYTES {
        findings.forbidden(field, "it is larger than 8 KiB; move scripts into the image");
    }

    let pod = &validation.template["spec"];
    let container = &pod["containers"][0];
    if !container["name"].is_string() || !container["image"].is_string() {
        findings.required(
            &format!("{field}.spec.containers"),
            "add a container with a name and an image",
        );
    }
    for key in ["affinity", "nodeName", "restartPolicy", "tolerations"] {
        if pod[key] != Value::Null && pod[key] != "Never" {
            findings.forbidden(
                &format!("{field}.spec.{key}"),
                "the pod runs once on each node; remove the field",
            );
        }
    }
}

pub(super) fn check_power(findings: &mut Findings, old: Option<&NodeClaim>, new: &NodeClaim) {
    let asks = |claim: &NodeClaim| claim.metadata.annotations.contains_key(ANNOTATION_REBOOT);
    let reboots = asks(new) && !old.is_some_and(asks);
    let is_off = new.spec.power.state == DesiredPower::Off;
    let field = if reboots { "metadata.annotations" } else { "spec.power" };
    if (reboots || is_off) && !new.spec.v_cluster_ref.is_empty() {
        findings.forbidden(
            field,
            "only a standalone machine has power control; to replace a node, delete its claim",
        );
    } else if reboots && is_off {
        findings.forbidden(field, "a machine that is off cannot be rebooted; power it on");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn each_mistake_in_a_profile_is_named() {
        let spec = json!({
            "repairRules": [{ "condition": "A", "status": "True", "tolerance": "0s" }, { "tolerance": "soon" }],
            "validation": { "timeout": "0s", "template": { "spec": { "nodeName": "a", "restartPolicy": "Never" } } },
        });
        let mut findings = Findings::default();
        check_profile(&mut findings, &serde_json::from_value(spec).unwrap());
        let fields = Vec::from_iter(findings.0.iter().filter_map(|cause| cause.field.rsplit('.').next()));
        assert_eq!(
            fields.join(" "),
            "condition status tolerance timeout containers nodeName"
        );
    }
}
