//! Finds the strings of a definition that contain actions.

use crate::program::has_actions;
use serde_json::Value;

/// Maximum length in characters of a key in a path, which is only used in errors.
const MAX_KEY_CHARS: usize = 64;

/// A string of a definition that contains actions.
pub(crate) struct Source<'a> {
    /// Its path in the definition, such as `helmRelease.values`.
    pub(crate) path: &'a str,
    /// True if it is a YAML document, and not a single value such as a label.
    pub(crate) is_yaml: bool,
    pub(crate) text: &'a mut String,
}

/// Calls `visit` for each string with actions, until it fails. The JSON parser has limited the depth.
pub(crate) fn for_each_source<E>(
    definition: &mut Value,
    visit: &mut dyn FnMut(Source<'_>) -> Result<(), E>,
) -> Result<(), E> {
    walk(definition, &mut String::new(), visit)
}

fn walk<E>(value: &mut Value, path: &mut String, visit: &mut dyn FnMut(Source<'_>) -> Result<(), E>) -> Result<(), E> {
    let length = path.len();
    match value {
        Value::String(text) if has_actions(text) => {
            let holds_yaml = [".values", ".objects", ".parameters"]
                .iter()
                .any(|key| path.ends_with(*key));
            visit(Source {
                path: path.trim_start_matches('.'),
                is_yaml: holds_yaml && !path.contains(".metadata."),
                text,
            })?;
        }
        Value::Array(items) => {
            for (index, item) in items.iter_mut().enumerate() {
                path.push_str(&format!("[{index}]"));
                walk(item, path, visit)?;
                path.truncate(length);
            }
        }
        Value::Object(fields) => {
            for (key, item) in fields.iter_mut() {
                path.push('.');
                path.extend(key.chars().take(MAX_KEY_CHARS));
                walk(item, path, visit)?;
                path.truncate(length);
            }
        }
        _ => {}
    }
    Ok(())
}
