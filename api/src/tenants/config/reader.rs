//! Typed access to the settings of `vcluster.yaml`. Reading a setting removes it from the document.

use super::settings;
use crate::compatibility::Finding;
use crate::duration::parse_duration;
use crate::status::Cause;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of entries in a map of a setting.
const MAX_ENTRIES: usize = 32;
/// Maximum length in bytes of a scalar setting, and of a key in a map.
const MAX_SCALAR_BYTES: usize = 320;
/// Maximum number of characters of a key or value that a message repeats.
const MAX_QUOTED_CHARS: usize = 120;

/// Returns the field of the definition for a path in `vcluster.yaml`.
pub(super) fn field(path: &str) -> String {
    format!("helmRelease.values[{}]", printable(path))
}

/// Shortens user input for a message, and replaces control characters, which would reach terminals.
pub(super) fn printable(text: &str) -> String {
    let characters = text.chars().take(MAX_QUOTED_CHARS);
    characters.map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// The settings that have not been read yet, and the findings about those that have. A path is keys joined by dots.
pub(super) struct Reader {
    /// Path of `remaining` within the document, with a trailing dot. Empty for the whole document.
    prefix: String,
    pub(super) remaining: Value,
    pub(super) errors: Vec<Cause>,
    /// Fields that were read, but have no effect.
    pub(super) unsupported: Vec<Finding>,
}

impl Reader {
    pub(super) const fn new(values: Value) -> Self {
        Self {
            prefix: String::new(),
            remaining: values,
            errors: Vec::new(),
            unsupported: Vec::new(),
        }
    }

    /// Returns a reader for an item of a list, which was taken from `path`.
    pub(super) fn nested(&self, path: &str, item: Value) -> Self {
        let mut reader = Self::new(item);
        reader.prefix = format!("{}{path}.", self.prefix);
        reader
    }

    /// Returns the field of the definition for a path within this reader.
    pub(super) fn field(&self, path: &str) -> String {
        field(&format!("{}{path}", self.prefix))
    }

    /// Returns a setting without removing it. It is null if it is absent.
    pub(super) fn peek(&self, path: &str) -> &Value {
        path.split('.').fold(&self.remaining, |value, key| &value[key])
    }

    /// Removes a setting and returns it. Null and the empty string count as absent.
    pub(super) fn take(&mut self, path: &str) -> Option<Value> {
        let mut keys = path.split('.');
        let last = keys.next_back()?;
        let mut parent = &mut self.remaining;
        for key in keys {
            parent = parent.get_mut(key)?;
        }
        let value = parent.as_object_mut()?.remove(last)?;
        (!value.is_null() && value != "").then_some(value)
    }

    /// Records an error. It returns `None`, so that the setting has its default.
    pub(super) fn reject<T>(&mut self, path: &str, reason: &str) -> Option<T> {
        self.errors
            .push(Cause::invalid(self.field(path), format!("Invalid value: {reason}")));
        None
    }

    /// Records that a setting has no effect.
    pub(super) fn ignore(&mut self, path: &str) {
        let (impact, reason) = settings::explain(&self.general_path(path));
        self.unsupported.push(Finding::new(self.field(path), impact, reason));
    }

    /// Returns a path within this reader as a path in the whole document, without the indexes of lists.
    pub(super) fn general_path(&self, path: &str) -> String {
        let parents = self.prefix.split('.').filter_map(|key| key.split('[').next());
        Vec::from_iter(parents.chain([path]).filter(|key| !key.is_empty())).join(".")
    }

    /// Reads a scalar as text.
    pub(super) fn string(&mut self, path: &str) -> Option<String> {
        let value = self.take(path)?;
        self.scalar(path, value)
    }

    fn scalar(&mut self, path: &str, value: Value) -> Option<String> {
        match value {
            Value::String(text) if text.len() <= MAX_SCALAR_BYTES => Some(text),
            Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
            _ => self.reject(path, &format!("must be a string of at most {MAX_SCALAR_BYTES} bytes")),
        }
    }

    /// Reads a boolean. It may be quoted, as the parameters of templates often are.
    pub(super) fn boolean(&mut self, path: &str) -> Option<bool> {
        let text = self.string(path)?;
        text.parse().ok().or_else(|| self.reject(path, "must be true or false"))
    }

    /// Reads a duration. Zero counts as absent.
    pub(super) fn duration(&mut self, path: &str) -> Option<Duration> {
        let text = self.string(path)?;
        let reason = format!("{:?}: must be a duration such as 90m, 12h or 7d", printable(&text));
        let duration = parse_duration(&text).or_else(|| self.reject(path, &reason));
        duration.filter(|duration| !duration.is_zero())
    }

    /// Reads a duration that is given as a number of seconds. Zero counts as absent.
    pub(super) fn seconds(&mut self, path: &str) -> Option<Duration> {
        let seconds: Option<u32> = self.string(path)?.parse().ok();
        let seconds = seconds.or_else(|| self.reject(path, "must be a whole number of seconds"))?;
        (seconds > 0).then(|| Duration::from_secs(seconds.into()))
    }

    /// Reads a list of scalars.
    pub(super) fn string_list(&mut self, path: &str) -> Vec<String> {
        match self.take(path) {
            None => Vec::new(),
            Some(Value::Array(items)) if items.len() <= MAX_ENTRIES => {
                items.into_iter().filter_map(|item| self.scalar(path, item)).collect()
            }
            Some(_) => {
                let reason = format!("must be a list of at most {MAX_ENTRIES} strings");
                self.reject(path, &reason).unwrap_or_default()
            }
        }
    }

    /// Reads a map of scalars. Null entries are left out, because Helm uses them to remove a default.
    pub(super) fn string_map(&mut self, path: &str) -> BTreeMap<String, String> {
        let entries = match self.take(path) {
            None => return BTreeMap::new(),
            Some(Value::Object(map))
                if map.len() <= MAX_ENTRIES && map.keys().all(|key| key.len() <= MAX_SCALAR_BYTES) =>
            {
                map
            }
            Some(_) => {
                let reason = format!("must be a mapping with at most {MAX_ENTRIES} entries and short keys");
                return self.reject(path, &reason).unwrap_or_default();
            }
        };
        let mut map = BTreeMap::new();
        for (key, value) in entries.into_iter().filter(|(_, value)| !value.is_null()) {
            if let Some(text) = self.scalar(&format!("{path}.{key}"), value) {
                map.insert(key, text);
            }
        }
        map
    }
}
