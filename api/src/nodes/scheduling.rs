//! Requirements on labels, taints and tolerations, with the meaning that they have in Kubernetes.

use super::Labels;
use crate::meta::is_default;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Relation between a label and the values of a requirement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Operator {
    /// The label has one of the values.
    #[default]
    In,
    /// The label is absent, or has none of the values.
    NotIn,
    /// The label is present.
    Exists,
    /// The label is absent.
    DoesNotExist,
    /// The label is an integer greater than the only value.
    Gt,
    /// The label is an integer less than the only value.
    Lt,
}

/// A requirement on one label of a node, or one property of a node type.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Requirement {
    /// Name of the label.
    #[serde(skip_serializing_if = "is_default")]
    pub key: String,
    /// Relation to the values. The default is `In`.
    #[serde(skip_serializing_if = "is_default")]
    pub operator: Operator,
    /// Values to compare with.
    #[serde(skip_serializing_if = "is_default")]
    pub values: Vec<String>,
}

impl Requirement {
    /// Returns true if `labels` meet the requirement.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.admits(labels.get(&self.key))
    }

    /// Returns true if the value of the label, or its absence, meets the requirement.
    pub fn admits(&self, value: Option<&String>) -> bool {
        let integer = |text: Option<&String>| text?.parse::<i64>().ok();
        let order = || Some(integer(value)?.cmp(&integer(self.values.first())?));
        match self.operator {
            Operator::In => value.is_some_and(|value| self.values.contains(value)),
            Operator::NotIn => value.is_none_or(|value| !self.values.contains(value)),
            Operator::Exists => value.is_some(),
            Operator::DoesNotExist => value.is_none(),
            Operator::Gt => order().is_some_and(std::cmp::Ordering::is_gt),
            Operator::Lt => order().is_some_and(std::cmp::Ordering::is_lt),
        }
    }
}

/// What a taint does to pods that do not tolerate it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TaintEffect {
    /// They are not scheduled on the node.
    #[default]
    NoSchedule,
    /// The scheduler avoids the node.
    PreferNoSchedule,
    /// They are not scheduled on the node, and are evicted from it.
    NoExecute,
}

/// A taint of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Taint {
    /// Key.
    #[serde(skip_serializing_if = "is_default")]
    pub key: String,
    /// Value.
    #[serde(skip_serializing_if = "is_default")]
    pub value: String,
    /// Effect. The default is `NoSchedule`.
    #[serde(skip_serializing_if = "is_default")]
    pub effect: TaintEffect,
}

/// A toleration of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct Toleration {
    /// Key of the taint. Empty matches all keys.
    #[serde(skip_serializing_if = "is_default")]
    pub key: String,
    /// Value of the taint. `None` matches all values, as the operator `Exists` does.
    #[serde(skip_serializing_if = "is_default")]
    pub value: Option<String>,
    /// Effect of the taint. `None` matches all effects.
    #[serde(skip_serializing_if = "is_default")]
    pub effect: Option<TaintEffect>,
}

impl Toleration {
    /// Returns true if the toleration matches `taint`.
    pub fn tolerates(&self, taint: &Taint) -> bool {
        (self.key.is_empty() || self.key == taint.key)
            && self.value.as_ref().is_none_or(|value| *value == taint.value)
            && self.effect.is_none_or(|effect| effect == taint.effect)
    }
}
