//! Bounded parsing of YAML that users supply.

use crate::json::{Verbatim, check_shape};
use serde_json::Value;

/// Maximum nesting depth. The schemas of custom resources are the deepest documents in practice.
const MAX_DEPTH: usize = 64;
/// Maximum number of scalars, sequences and mappings, after aliases are expanded.
pub(crate) const MAX_NODES: usize = 60_000;
/// Maximum length of a parser's message, in characters.
const MAX_MESSAGE_CHARS: usize = 200;

/// Parses the documents of `text`, without the empty ones. `max_bytes` limits both the text and, after aliases are
/// expanded, the total size of its scalars. Scalars follow YAML 1.1, as they do in Kubernetes and Helm.
pub(crate) fn parse(text: &str, max_bytes: usize) -> Result<Vec<Value>, String> {
    parse_within(text, max_bytes, &mut { MAX_NODES })
}

/// Parses `text` like [`parse`], and takes its nodes from the budget `nodes`. A syntax error spends the whole budget.
pub(crate) fn parse_within(text: &str, max_bytes: usize, nodes: &mut usize) -> Result<Vec<Value>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }
    if text.len() > max_bytes {
        return Err(format!("must have at most {max_bytes} bytes"));
    }
    let available = std::mem::take(nodes);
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
        format!("not valid YAML, or too large once its aliases are expanded: {message}")
    })?;
    *nodes = available.saturating_sub(documents.iter().map(|document| count_nodes(&document.0)).sum());
    let checked = documents.into_iter().map(|Verbatim(document)| {
        check_shape(&document, MAX_DEPTH).map_err(|error| error.message)?;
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
