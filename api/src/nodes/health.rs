//! Repair rules, validation Jobs and quarantine (docs/guides/node-health.md).

use super::ResourceList;
use super::scheduling::Taint;
use crate::duration::parse_duration;
use crate::meta::is_default;
use crate::time::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;

/// Key of the `NoSchedule` taint of a new node that has not passed its validation.
pub const UNVALIDATED_TAINT: &str = "hanse.dev/unvalidated";
/// Time limit of a validation that sets none.
const DEFAULT_VALIDATION_TIMEOUT: Duration = Duration::from_secs(600);
/// The rules for NVSentinel's recommended actions, most severe first, with their tolerances in minutes.
const RECOMMENDATIONS: [(&str, u64, RepairAction); 6] = [
    ("REPLACE_VM", 0, RepairAction::Replace),
    ("RESTART_BM", 0, RepairAction::Reboot),
    ("RESTART_VM", 0, RepairAction::Reboot),
    ("COMPONENT_RESET", 0, RepairAction::Reboot),
    ("CONTACT_SUPPORT", 10, RepairAction::Reboot),
    ("NONE", 0, RepairAction::Ignore),
];
/// The other conditions that cause a reboot, with their statuses. The tolerances, in minutes, are those of EKS.
const FAULTS: [(&str, &str, u64); 15] = [
    ("Gpu*Watch", "True", 10),
    ("SysLogs*", "True", 10),
    ("*Gpu*Unhealthy", "True", 10),
    ("*Gpu*Problem", "True", 10),
    ("*Gpu*Ready", "False", 10),
    ("AcceleratedHardwareReady", "False", 10),
    ("KernelDeadlock", "True", 30),
    ("ReadonlyFilesystem", "True", 30),
    ("XfsShutdown", "True", 30),
    ("Frequent*Restart", "True", 30),
    ("NetworkUnavailable", "True", 30),
    ("*Unhealthy", "True", 30),
    ("*Problem", "True", 30),
    ("*Ready", "False", 30),
    ("Ready", "Unknown", 30),
];

/// What a pool does about a node condition.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct RepairRule {
    /// Type of the condition. Case is ignored, and `*` matches any text.
    pub condition: String,
    /// Its status: `True`, `False` or `Unknown`.
    pub status: String,
    /// If set, the action that NVSentinel must recommend in the condition's message, such as `CONTACT_SUPPORT`.
    #[serde(skip_serializing_if = "is_default")]
    pub recommended_action: String,
    /// Time for which the condition is tolerated, such as `10m`. By default, the repair starts at once.
    #[serde(skip_serializing_if = "is_default")]
    pub tolerance: String,
    /// What happens then. The default is `Reboot`.
    pub action: RepairAction,
}

/// A way to repair a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum RepairAction {
    /// Drain and reboot it. It is replaced if that is impossible or does not help.
    #[default]
    Reboot,
    /// Drain and replace it.
    Replace,
    /// The condition is no fault.
    Ignore,
}

/// A condition of a node that may indicate a fault, such as `Ready=Unknown`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeProblem {
    /// Type of the condition.
    #[serde(skip_serializing_if = "is_default")]
    pub condition: String,
    /// Its status.
    #[serde(skip_serializing_if = "is_default")]
    pub status: String,
    /// Its reason and message, shortened.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
    /// The result of [`recommended_action`] for the whole message.
    #[serde(skip_serializing_if = "is_default")]
    pub recommended_action: String,
    /// Time of its last transition.
    #[serde(skip_serializing_if = "is_default")]
    pub since: Option<Timestamp>,
}

impl NodeProblem {
    /// Returns the tolerance and the action of the first match among `rules` and the defaults, if this is a fault.
    pub fn repair(&self, rules: &[RepairRule]) -> Option<(Duration, RepairAction)> {
        let is = |pattern: &str, status: &str| self.status == status && matches(pattern, &self.condition);
        let advice = self.recommended_action.as_str();
        let applies = |rule: &&RepairRule| {
            ["", advice].contains(&rule.recommended_action.as_str()) && is(&rule.condition, &rule.status)
        };
        let (tolerance, action) = if let Some(rule) = rules.iter().find(applies) {
            (parse_duration(&rule.tolerance).unwrap_or_default(), rule.action)
        } else if let Some((_, minutes, action)) = RECOMMENDATIONS.iter().find(|r| r.0 == advice && is("*", "True")) {
            (Duration::from_secs(minutes * 60), *action)
        } else {
            let (_, _, minutes) = FAULTS.iter().find(|(pattern, status, _)| is(pattern, status))?;
            (Duration::from_secs(minutes * 60), RepairAction::Reboot)
        };
        (action != RepairAction::Ignore).then_some((tolerance, action))
    }
}

/// Returns true if `text` matches `pattern`, in which `*` stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let text = text.to_ascii_lowercase();
    let mut parts = pattern.split('*');
    let (Some(first), Some(last)) = (parts.next(), parts.next_back()) else {
        return pattern == text;
    };
    let middle = text.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    let rest = middle.and_then(|middle| parts.try_fold(middle, |rest, part| Some(rest.split_once(part)?.1)));
    rest.is_some()
}

/// Returns the most severe action that a message of NVSentinel recommends, or an empty string. It has one per error.
pub fn recommended_action(message: &str) -> &str {
    let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
    let actions = message.split("Recommended Action=").skip(1);
    let rank = |action: &&str| {
        let position = RECOMMENDATIONS.iter().position(|(name, ..)| name == action);
        (*action == "NONE", position.unwrap_or(usize::MAX))
    };
    let actions = actions.filter_map(|rest| rest.split(is_end).next());
    actions.min_by_key(rank).unwrap_or_default()
}

/// A Job that must succeed on a node before the node takes work, and again after each reboot for a repair.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct NodeValidation {
    /// The `metadata` and `spec` of its pod, which runs once in `kube-system`. Project members can read it.
    #[schemars(extend("type" = "object", "x-kubernetes-preserve-unknown-fields" = true))]
    pub template: Value,
    /// True if the first container gets all GPUs that a device plugin offers. DRA devices need `resourceClaims`.
    #[serde(rename = "requestGPUs", skip_serializing_if = "is_default")]
    pub request_gpus: bool,
    /// Its time limit, which includes pulling the image. The default is `10m`.
    #[serde(skip_serializing_if = "is_default")]
    pub timeout: String,
}

impl NodeValidation {
    /// Returns its time limit.
    pub fn time_limit(&self) -> Duration {
        parse_duration(&self.timeout).unwrap_or(DEFAULT_VALIDATION_TIMEOUT)
    }
}

/// Returns the taint with the key [`UNVALIDATED_TAINT`].
pub fn unvalidated_taint() -> Taint {
    Taint {
        key: UNVALIDATED_TAINT.to_owned(),
        ..Taint::default()
    }
}

/// A request to an agent to validate a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ValidationRequest {
    /// Name of the Job. Each validation has another.
    pub job: String,
    /// The template of its pod.
    pub template: Value,
    /// Resources that its first container gets.
    pub resources: ResourceList,
}

/// The progress of a validation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ValidationReport {
    /// Name of the Job.
    pub job: String,
    /// Its state.
    pub state: ValidationState,
    /// Why it has failed or cannot be created.
    #[serde(skip_serializing_if = "is_default")]
    pub message: String,
}

/// The state of a validation Job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ValidationState {
    /// Its pod has not started.
    #[default]
    Pending,
    /// Its pod runs.
    Running,
    /// It has succeeded.
    Passed,
    /// It has failed.
    Failed,
}

/// A machine that no claim gets until an administrator returns it to service. Beyond `maxQuarantinedPerProject`, only
/// the project that had it does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct QuarantinedMachine {
    /// The provider's ID of the machine.
    #[serde(rename = "providerID")]
    pub provider_id: String,
    /// Name of its NodeType.
    pub node_type: String,
    /// Name of the project that had it.
    pub project: String,
    /// Name of its last claim.
    pub claim: String,
    /// UID of that claim.
    #[serde(rename = "claimUID")]
    pub claim_uid: String,
    /// The fault, as the tenant cluster reported it.
    pub fault: String,
    /// Start of the quarantine.
    pub since: Timestamp,
    /// True while it does not lower the capacity of its type: its claim still exists, or its project may reuse it.
    #[serde(skip_serializing_if = "is_default")]
    pub is_claimed: bool,
}

#[cfg(test)]
mod tests {
    use super::RepairAction::{Reboot, Replace};
    use super::*;

    #[test]
    fn first_matching_rule_decides() {
        let rules: Vec<RepairRule> = serde_json::from_value(serde_json::json!([
            { "condition": "GpuPowerWatch", "status": "True", "action": "Ignore" },
            { "condition": "Fabric*", "status": "False", "tolerance": "2m" },
            { "condition": "*", "status": "True", "recommendedAction": "RUN_FIELDDIAG", "action": "Replace" },
        ]))
        .unwrap();
        for (condition, status, actions, expected) in [
            ("Ready", "True", "", None),
            ("Ready", "Unknown", "", Some((30, Reboot))),
            ("DiskPressure", "True", "", None),
            ("FrequentKubeletRestart", "True", "", Some((30, Reboot))),
            ("NvidiaGPUUnhealthy", "True", "", Some((10, Reboot))),
            ("GpuMemWatch", "True", "", Some((10, Reboot))),
            ("GpuMemWatch", "False", "REPLACE_VM", None),
            ("SysLogsXIDError", "True", "NONE", None),
            ("SysLogsXIDError", "True", "NONE COMPONENT_RESET", Some((0, Reboot))),
            ("SysLogsXIDError", "True", "RESTART_BM REPLACE_VM", Some((0, Replace))),
            ("SysLogsXIDError", "True", "NONE RUN_FIELDDIAG", Some((0, Replace))),
            ("GpuPowerWatch", "True", "RESTART_BM", None),
            ("FabricUp", "False", "", Some((2, Reboot))),
            ("FabricUp", "True", "", None),
        ] {
            let errors = actions.split_whitespace();
            let errors = Vec::from_iter(errors.map(|action| format!("GPU:0 Recommended Action={action}")));
            let problem = NodeProblem {
                condition: condition.into(),
                status: status.into(),
                recommended_action: recommended_action(&errors.join(";")).into(),
                ..NodeProblem::default()
            };
            let repair = problem
                .repair(&rules)
                .map(|(time, action)| (time.as_secs() / 60, action));
            assert_eq!(repair, expected, "{problem:?}");
        }
    }
}
