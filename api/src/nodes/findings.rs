//! Validation of the labels, taints, requirements and resources that several kinds and `vcluster.yaml` share.

use super::labels::DISRUPTED_TAINT;
use super::properties::{can_be_permitted, is_reserved};
use super::scheduling::{Operator, Requirement, Taint};
use super::{Labels, ResourceList};
use crate::name::{check_label, check_subdomain, label_value_errors, qualified_name_errors};
use crate::quantity::Quantity;
use crate::quantity::format_bytes;
use crate::status::Cause;

/// Maximum number of entries in a map or list of a node's description.
pub(crate) const MAX_ENTRIES: usize = 64;
/// Maximum length in bytes of a member's property, an annotation or a human-readable text.
const MAX_TEXT_BYTES: usize = 1024;
/// Maximum length in bytes of a property of a provider, which may be a script.
const MAX_SETTING_BYTES: usize = 64 << 10;
/// Maximum number of characters of a key or value that an error repeats.
const MAX_QUOTED_CHARS: usize = 80;

/// The errors that validation has found so far.
#[derive(Default)]
pub(crate) struct Findings(pub(crate) Vec<Cause>);

fn quoted(text: &str) -> String {
    format!("{:?}", text.chars().take(MAX_QUOTED_CHARS).collect::<String>())
}

/// Returns the path of an entry of a map.
pub(crate) fn entry(field: &str, key: &str) -> String {
    format!("{field}[{}]", quoted(key).trim_matches('"'))
}

impl Findings {
    pub(crate) fn invalid(&mut self, field: &str, value: &str, problem: &str) {
        let message = format!("Invalid value: {}: {problem}", quoted(value));
        self.0.push(Cause::invalid(field, message));
    }

    pub(crate) fn required(&mut self, field: &str, remedy: &str) {
        self.0.push(Cause::required(field, format!("Required value: {remedy}")));
    }

    pub(crate) fn forbidden(&mut self, field: &str, problem: &str) {
        self.0.push(Cause::forbidden(field, format!("Forbidden: {problem}")));
    }

    /// Checks the length of a map or list, and returns true if it is within `max`.
    pub(crate) fn at_most(&mut self, field: &str, length: usize, max: usize) -> bool {
        if length > max {
            let message = format!("Too many: {length}: must have at most {max} items");
            self.0.push(Cause::too_many(field, message));
        }
        length <= max
    }

    pub(crate) fn dns_label(&mut self, field: &str, name: &str) {
        if let Err(problem) = check_label(name) {
            self.invalid(field, name, &problem.to_string());
        }
    }

    /// Checks the name of an object, unless it is empty.
    pub(crate) fn reference(&mut self, field: &str, name: &str) {
        if let Some(problem) = check_subdomain(name).err().filter(|_| !name.is_empty()) {
            self.invalid(field, name, &problem.to_string());
        }
    }

    pub(crate) fn text(&mut self, field: &str, text: &str) {
        if text.len() > MAX_TEXT_BYTES {
            self.invalid(field, text, &format!("must have at most {MAX_TEXT_BYTES} bytes"));
        }
    }

    fn key(&mut self, field: &str, key: &str) {
        if let Some(problem) = qualified_name_errors(key).first() {
            self.invalid(field, key, problem);
        }
    }

    pub(crate) fn label_value(&mut self, field: &str, value: &str) {
        if let Some(problem) = label_value_errors(value).first() {
            self.invalid(field, value, problem);
        }
    }

    fn map(&mut self, field: &str, map: &Labels, check: impl Fn(&mut Self, &str, &str, &str)) {
        if self.at_most(field, map.len(), MAX_ENTRIES) {
            for (key, value) in map {
                let field = entry(field, key);
                self.key(&field, key);
                check(self, &field, key, value);
            }
        }
    }

    fn unreserved(&mut self, field: &str, key: &str) {
        if is_reserved(key) {
            let problem = "only a NodeProvider can set this key; select a node type that has it, or use another domain";
            self.forbidden(field, problem);
        }
    }

    /// Checks the properties of a provider or of its node type.
    pub(crate) fn provider_properties(&mut self, field: &str, map: &Labels) {
        self.map(field, map, |findings, field, _, value| {
            if value.len() > MAX_SETTING_BYTES {
                let message = format!("Too long: must have at most {}", format_bytes(MAX_SETTING_BYTES as u64));
                findings.0.push(Cause::too_long(field, message));
            }
        });
    }

    /// Checks annotations.
    pub(crate) fn texts(&mut self, field: &str, map: &Labels) {
        self.map(field, map, |findings, field, _, value| findings.text(field, value));
    }

    /// Checks the labels that a selector requires.
    pub(crate) fn match_labels(&mut self, field: &str, map: &Labels) {
        self.map(field, map, |findings, field, _, value| {
            findings.label_value(field, value)
        });
    }

    /// Checks the properties of a pool or claim.
    pub(crate) fn member_properties(&mut self, field: &str, map: &Labels) {
        self.map(field, map, |findings, field, key, value| {
            if !can_be_permitted(key) {
                findings.unreserved(field, key);
            }
            findings.text(field, value);
            if value.contains(char::is_control) {
                findings.invalid(field, value, "must not contain control characters");
            }
        });
    }

    /// Checks the node labels of a pool, claim or profile.
    pub(crate) fn node_labels(&mut self, field: &str, map: &Labels) {
        self.map(field, map, |findings, field, key, value| {
            findings.unreserved(field, key);
            findings.label_value(field, value);
        });
    }

    pub(crate) fn resources(&mut self, field: &str, list: &ResourceList) {
        self.map(field, list, |findings, field, name, text| {
            let is_counted = name.contains('/') || ["pods", "nodes"].contains(&name);
            match text.parse::<Quantity>() {
                Err(error) => findings.invalid(field, text, &error.to_string()),
                Ok(amount) if amount > Quantity::MAX => findings.invalid(field, text, "is too large"),
                Ok(amount) if is_counted && !amount.is_whole() => {
                    findings.invalid(field, text, "must be a whole number");
                }
                Ok(_) => findings.text(field, text),
            }
        });
    }

    pub(crate) fn taints(&mut self, field: &str, taints: &[Taint]) {
        if !self.at_most(field, taints.len(), MAX_ENTRIES) {
            return;
        }
        for (i, taint) in taints.iter().enumerate() {
            let key = format!("{field}[{i}].key");
            self.key(&key, &taint.key);
            self.label_value(&format!("{field}[{i}].value"), &taint.value);
            if taint.key == DISRUPTED_TAINT {
                self.forbidden(&key, "this taint marks a node that is being drained; use another key");
            }
            if taints[..i]
                .iter()
                .any(|t| t.key == taint.key && t.effect == taint.effect)
            {
                self.invalid(&key, &taint.key, "another taint has the same key and effect");
            }
        }
    }

    /// Checks requirements. `key_field` is the name of the field that holds the key.
    pub(crate) fn requirements(&mut self, field: &str, key_field: &str, requirements: &[Requirement]) {
        if !self.at_most(field, requirements.len(), MAX_ENTRIES) {
            return;
        }

        for (i, Requirement { key, operator, values }) in requirements.iter().enumerate() {
            self.key(&format!("{field}[{i}].{key_field}"), key);
            let field = format!("{field}[{i}].values");
            if !self.at_most(&field, values.len(), MAX_ENTRIES) {
                continue;
            }

            let is_integer = matches!(values.as_slice(), [value] if value.parse::<i64>().is_ok());
            match operator {
                Operator::In | Operator::NotIn if values.is_empty() => {
                    self.required(&field, "the operators In and NotIn need a value");
                }
                Operator::In | Operator::NotIn => values.iter().for_each(|value| self.label_value(&field, value)),
                Operator::Exists | Operator::DoesNotExist if !values.is_empty() => {
                    self.forbidden(&field, "an operator that tests for existence takes no value");
                }
                Operator::Gt | Operator::Lt if !is_integer => {
                    self.invalid(&field, &values.join(","), "the operators Gt and Lt need one integer");
                }
                Operator::Exists | Operator::DoesNotExist | Operator::Gt | Operator::Lt => {}
            }
        }
    }
}
