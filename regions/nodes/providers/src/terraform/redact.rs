//! Removes secrets from text that project members can read.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde_json::Value;
use std::collections::BTreeSet;

const REPLACEMENT: &str = "[redacted]";
/// Minimum length of a secret in bytes. Shorter values occur in ordinary text.
const MIN_SECRET_BYTES: usize = 4;
/// Minimum length of a part of a secret, such as a line of a key, that is removed on its own.
const MIN_PART_BYTES: usize = 12;

/// Replaces known secrets, also when they are printed line by line, quoted, or in Base64.
pub(super) struct Redactor {
    patterns: BTreeSet<String>,
}

impl Redactor {
    pub(super) fn new<'a>(secrets: impl IntoIterator<Item = &'a str>) -> Self {
        let mut patterns = BTreeSet::new();
        for secret in secrets {
            if secret.trim().len() < MIN_SECRET_BYTES {
                continue;
            }
            let quoted = Value::from(secret.trim()).to_string();
            patterns.insert(quoted[1..quoted.len() - 1].to_owned());
            patterns.insert(secret.trim().to_owned());
            patterns.insert(STANDARD_NO_PAD.encode(secret));
            // A service account key is a JSON document, whose private key has several lines.
            let document: Value = serde_json::from_str(secret).unwrap_or_default();
            let texts = strings(&document).into_iter().chain([secret]);
            let parts = texts.flat_map(str::lines).map(str::trim);
            patterns.extend(parts.filter(|part| part.len() >= MIN_PART_BYTES).map(str::to_owned));
        }
        Self { patterns }
    }

    /// Returns `text` without secrets. All matches are found first, so that overlapping secrets leave no remainder.
    pub(super) fn redact(&self, text: &str) -> String {
        let mut matches = Vec::new();
        for pattern in &self.patterns {
            let starts = text.match_indices(pattern.as_str());
            matches.extend(starts.map(|(start, _)| (start, start + pattern.len())));
        }
        matches.sort_unstable();

        let mut redacted = String::new();
        let mut position = 0;
        for (start, end) in matches {
            if start >= position {
                redacted.push_str(&text[position..start]);
                redacted.push_str(REPLACEMENT);
            }
            position = position.max(end);
        }
        redacted + &text[position..]
    }

    /// Returns the start of `text` as one line without secrets and control characters.
    pub(super) fn excerpt(&self, text: &str, max_chars: usize) -> String {
        let printable = |c: char| if c.is_control() { ' ' } else { c };
        self.redact(text).chars().take(max_chars).map(printable).collect()
    }
}

/// Returns all strings in a JSON value, without the keys of objects.
pub(super) fn strings(value: &Value) -> Vec<&str> {
    match value {
        Value::String(text) => vec![text.as_str()],
        Value::Array(items) => items.iter().flat_map(strings).collect(),
        Value::Object(fields) => fields.values().flat_map(strings).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_removed_in_their_usual_forms() {
        let key = r#"{"type":"account","private_key":"first-line-of-key\nsecond-line-of-key\n"}"#;
        let redactor = Redactor::new(["hunter2", "ter2-suffix", "a\"quote", "on", key]);
        for (text, expected) in [
            ("a hunter2 b hunter2", "a [redacted] b [redacted]"),
            ("hunter2-suffix!", "[redacted]!"),
            ("aHVudGVyMg==", "[redacted]=="),
            (r#"["a\"quote"]"#, r#"["[redacted]"]"#),
            ("got second-line-of-key", "got [redacted]"),
            (key, "[redacted]"),
            ("an account on é", "an account on é"),
        ] {
            assert_eq!(redactor.redact(text), expected);
        }
    }

    #[test]
    fn excerpt_is_cut_after_redaction() {
        assert_eq!(Redactor::new(["hunter2"]).excerpt("a\x1bhunter2", 6), "a [red");
    }
}
