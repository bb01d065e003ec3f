//! Bounded parsing of YAML that users supply.

use crate::json::{Verbatim, check_shape};
use crate::quantity::format_bytes;
use serde_json::Value;
use serde_saphyr::granit_parser::{Event, Parser};
use std::collections::HashMap;

/// Maximum nesting depth. The schemas of custom resources are the deepest documents in practice.
const MAX_DEPTH: usize = 64;
/// Maximum number of scalars, sequences and mappings, after aliases are expanded.
pub(crate) const MAX_NODES: usize = 60_000;
/// Maximum number of nodes that the deserializer may copy for the merge keys of one text.
const MAX_MERGE_COPIES: u32 = 500_000;
/// Maximum length of a parser's message, in characters.
const MAX_MESSAGE_CHARS: usize = 200;

/// Reason why the YAML of a user is rejected: its syntax, its size or its content.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidYaml(pub String);

/// Parses the documents of `text`, without the empty ones. `max_bytes` limits both the text and, after aliases are
/// expanded, the total size of its scalars. Scalars follow YAML 1.1, as they do in Kubernetes and Helm.
///
/// # Errors
///
/// Returns a description if the text is malformed or exceeds a limit.
pub fn parse(text: &str, max_bytes: usize) -> Result<Vec<Value>, InvalidYaml> {
    parse_within(text, max_bytes, &mut { MAX_NODES })
}

/// Parses `text` like [`parse`], and takes its nodes from the budget `nodes`. A syntax error spends the whole budget.
pub(crate) fn parse_within(text: &str, max_bytes: usize, nodes: &mut usize) -> Result<Vec<Value>, InvalidYaml> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    if text.len() > max_bytes {
        return Err(InvalidYaml(format!(
            "must have at most {}",
            format_bytes(max_bytes as u64)
        )));
    }

    let available = std::mem::take(nodes);
    check_merges(text)?;
    let options = serde_saphyr::options! {
        budget: serde_saphyr::budget! {
            max_depth: MAX_DEPTH,
            max_nodes: available,
            max_total_scalar_bytes: max_bytes,
            max_recorded_anchor_events: 2 * MAX_NODES,
            max_recorded_anchor_bytes: 4 * max_bytes,
        },
        legacy_octal_numbers: true,
        // A snippet would copy the lines around an error, which may contain secrets, into events and conditions.
        with_snippet: false,
    };
    let documents: Vec<Verbatim> = serde_saphyr::from_multiple_with_options(text, options).map_err(|error| {
        let message: String = error.to_string().chars().take(MAX_MESSAGE_CHARS).collect();
        InvalidYaml(format!(
            "not valid YAML, or too large once its aliases are expanded: {message}"
        ))
    })?;

    let used: usize = documents.iter().map(|Verbatim(document)| count_nodes(document)).sum();
    *nodes = available.saturating_sub(used);

    let checked = documents.into_iter().map(|Verbatim(document)| {
        check_shape(&document, MAX_DEPTH).map_err(|error| InvalidYaml(error.message))?;
        Ok(document)
    });
    checked.collect()
}

fn count_nodes(value: &Value) -> usize {
    1 + match value {
        Value::Array(items) => items.iter().map(count_nodes).sum::<usize>(),
        Value::Object(fields) => fields.len() + fields.values().map(count_nodes).sum::<usize>(),
        _ => 0,
    }
}

/// The cost of a node, with its aliases expanded.
#[derive(Clone, Copy, Default)]
struct Cost {
    descendants: u32,
    /// Copies that merging this node takes: each descendant is copied once per level.
    copies_if_merged: u32,
    /// Copies for the merge keys inside this node.
    copies: u32,
    is_merge_key: bool,
    ends_with_merge_key: bool,
}

impl Cost {
    fn push(&mut self, child: Self) {
        let nodes = child.descendants.saturating_add(1);
        let merged = if self.ends_with_merge_key {
            child.copies_if_merged
        } else {
            0
        };

        self.descendants = self.descendants.saturating_add(nodes);
        self.copies_if_merged = self
            .copies_if_merged
            .saturating_add(child.copies_if_merged)
            .saturating_add(nodes);
        self.copies = self.copies.saturating_add(child.copies).saturating_add(merged);
        self.ends_with_merge_key = child.is_merge_key;
    }
}

/// Checks the cost of the merge keys (`<<`) in `text`, which the budget of the deserializer does not cover. It leaves
/// syntax errors to the deserializer.
///
/// # Errors
///
/// Returns a message for the user if merges are too large or nested too deeply.
pub fn check_merges(text: &str) -> Result<(), InvalidYaml> {
    // With a tag, a merge key can be written with escapes.
    if !text.contains("<<") && !text.contains('!') {
        return Ok(());
    }

    let mut current = Cost::default();
    let mut parents = Vec::new();
    let mut anchors = HashMap::<usize, Cost>::new();
    for (event, _) in Parser::new_from_str(text.trim_start_matches('\u{feff}')).map_while(Result::ok) {
        let (anchor, child) = match event {
            Event::SequenceStart(_, anchor, _) | Event::MappingStart(_, anchor, _) => {
                parents.push((anchor, std::mem::take(&mut current)));
                continue;
            }
            Event::SequenceEnd | Event::MappingEnd => {
                let (anchor, parent) = parents.pop().unwrap_or_default();
                (anchor, std::mem::replace(&mut current, parent))
            }
            Event::Scalar(value, _, anchor, _) => (
                anchor,
                Cost {
                    is_merge_key: value == "<<",
                    ..Cost::default()
                },
            ),
            Event::Alias(anchor) => (0, anchors.get(&anchor).copied().unwrap_or_default()),
            _ => continue,
        };

        anchors.insert(anchor, child);
        current.push(child);
        if current.copies > MAX_MERGE_COPIES {
            return Err(InvalidYaml(
                "its merge keys (<<) are too large or nested too deeply; write the mappings out".to_owned(),
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_costly_merges_are_rejected() {
        let merged = parse("a: &a {x: 1}\nb: {<<: *a, z: 2}", 100).unwrap();
        assert_eq!(merged[0]["b"], serde_json::json!({ "x": 1, "z": 2 }));
        for key in ["<<", "*k "] {
            let list = "1,".repeat(1000);
            let open = format!("{{{key}: ").repeat(50);
            let text = format!("k: &k <<\na: &a {{x: [{list}]}}\nb: {open}*a{}", "}".repeat(50));
            assert!(parse(&text, 1 << 20).unwrap_err().0.contains("merge keys"), "{key}");
        }
    }
}
