//! Loads a process's TOML configuration file. Unknown keys are errors, and all errors are reported together.

use serde::de::DeserializeOwned;
use std::fmt;
use std::path::{Path, PathBuf};

/// Validation that types cannot express. Implementations report every error, each with the path of its key.
pub trait Validate {
    /// Adds each validation error to `errors`.
    fn validate(&self, errors: &mut ConfigErrors);
}

/// All errors in one configuration file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConfigErrors {
    path: PathBuf,
    entries: Vec<(String, String)>,
}

impl ConfigErrors {
    /// Adds an error for `key`. The message should state what is wrong and what is allowed.
    pub fn add(&mut self, key: impl Into<String>, message: impl Into<String>) {
        self.entries.push((key.into(), message.into()));
    }

    /// Adds an error unless `is_valid` is true.
    pub fn require(&mut self, is_valid: bool, key: &str, message: &str) {
        if !is_valid {
            self.add(key, message);
        }
    }

    /// Returns the key and message of each error.
    pub fn entries(&self) -> &[(String, String)] {
        &self.entries
    }
}

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "configuration {} has {} error(s):",
            self.path.display(),
            self.entries.len()
        )?;
        for (key, message) in &self.entries {
            if key.is_empty() {
                write!(f, "\n  {message}")?;
            } else {
                write!(f, "\n  {key}: {message}")?;
            }
        }
        Ok(())
    }
}

impl std::error::Error for ConfigErrors {}

/// Reads, parses and validates the file at `path`.
///
/// # Errors
///
/// Returns all errors if the file is unreadable or invalid.
pub fn load<T: DeserializeOwned + Validate>(path: &Path) -> Result<T, ConfigErrors> {
    let mut errors = ConfigErrors {
        path: path.to_owned(),
        entries: Vec::new(),
    };
    let text = match std::fs::read_to_string(path) {
        Ok(text) => text,
        Err(error) => {
            errors.add("", format!("cannot read it: {error}"));
            return Err(errors);
        }
    };
    parse(&text, errors)
}

/// Parses and validates `text`. `path` is used only in error messages.
///
/// # Errors
///
/// Returns all errors if the text is invalid.
pub fn parse_text<T: DeserializeOwned + Validate>(text: &str, path: &Path) -> Result<T, ConfigErrors> {
    parse(
        text,
        ConfigErrors {
            path: path.to_owned(),
            entries: Vec::new(),
        },
    )
}

fn parse<T: DeserializeOwned + Validate>(text: &str, mut errors: ConfigErrors) -> Result<T, ConfigErrors> {
    match toml::from_str::<T>(text) {
        Ok(config) => {
            config.validate(&mut errors);
            if errors.entries.is_empty() {
                return Ok(config);
            }
        }
        Err(first) => collect_parse_errors::<T>(text, first, &mut errors),
    }
    Err(errors)
}

/// Collects syntax and type errors in line order. The parser stops at the first error, so the offending line or section
/// is blanked and the rest is parsed again.
fn collect_parse_errors<T: DeserializeOwned>(text: &str, first: toml::de::Error, errors: &mut ConfigErrors) {
    /// Maximum number of errors reported at once.
    const MAX_ERRORS: usize = 50;

    let mut lines: Vec<&str> = text.lines().collect();
    let mut error = first;
    let mut blanked = Vec::new();
    let mut found = Vec::new();
    while found.len() < MAX_ERRORS {
        // Report only the position and message. The parser's source excerpt could contain a secret.
        let message = error.message().to_owned();
        let remaining = lines.join("\n");
        let at = error.span().and_then(|span| remaining.get(..span.start));
        let at = at.map(|before| before.matches('\n').count());

        // Stop at errors that the blanking itself caused: a missing field, or text that is no longer TOML.
        let caused_by_blanking = blanked.iter().any(|key| message == format!("missing field `{key}`"));
        if caused_by_blanking || (!found.is_empty() && remaining.parse::<toml::Table>().is_err()) {
            break;
        }
        found.push((at, message));

        let Some((at, line)) = at.and_then(|at| Some((at, *lines.get(at)?))) else {
            break;
        };
        if line.trim().is_empty() {
            break;
        }

        let key = line.split(['=', ']']).next().unwrap_or_default();
        blanked.push(key.trim_matches([' ', '[']).to_owned());
        let mut size = 1;
        if line.trim_start().starts_with('[') {
            let following = lines.iter().skip(at + 1);
            size += following.take_while(|next| !next.trim_start().starts_with('[')).count();
        }
        lines[at..at + size].fill("");

        match toml::from_str::<T>(&lines.join("\n")) {
            Ok(_) => break,
            Err(next) => error = next,
        }
    }

    found.sort();
    for (at, message) in found {
        errors.add(at.map(|at| format!("line {}", at + 1)).unwrap_or_default(), message);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    #[derive(Debug, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Sample {
        name: String,
        port: u16,
    }

    impl Validate for Sample {
        fn validate(&self, errors: &mut ConfigErrors) {
            errors.require(!self.name.is_empty(), "name", "must not be empty");
            errors.require(self.port > 1023, "port", "must be above 1023");
        }
    }

    fn error_text(text: &str) -> String {
        parse_text::<Sample>(text, Path::new("x.toml")).unwrap_err().to_string()
    }

    #[test]
    fn all_parse_errors_are_reported_together() {
        assert_eq!(
            error_text("name = 3\nnick = \"a\"\n[more]\nname = 1\nport = 2\n[[list]]\nx = 1\n[[list]]\nx = 2\n"),
            "configuration x.toml has 5 error(s):\n  line 1: invalid type: integer `3`, expected a string\n  line \
             2: unknown field `nick`, expected `name` or `port`\n  line 3: unknown field `more`, expected `name` or \
             `port`\n  line 6: unknown field `list`, expected `name` or `port`\n  line 8: unknown field `list`, \
             expected `name` or `port`"
        );
        // Blanking the first line of a multi-line value leaves invalid TOML, so later errors are not reported yet.
        assert_eq!(
            error_text("nick = [\n1,\n]\nport = \"a\"\n"),
            "configuration x.toml has 1 error(s):\n  line 1: unknown field `nick`, expected `name` or `port`"
        );
        assert_eq!(
            error_text("port = \"a\"\n"),
            "configuration x.toml has 2 error(s):\n  line 1: invalid type: string \"a\", expected u16\n  line 1: \
             missing field `name`"
        );
    }

    #[test]
    fn all_validation_errors_are_reported_together() {
        assert_eq!(
            error_text("name = \"\"\nport = 80\n"),
            "configuration x.toml has 2 error(s):\n  name: must not be empty\n  port: must be above 1023"
        );
    }

    #[test]
    fn unknown_keys_and_wrong_types_name_line_and_key() {
        let text = error_text("name = \"a\"\nport = 8080\nprot = 1\n");
        assert!(
            text.contains("line 3") && text.contains("prot") && text.contains("expected"),
            "{text}"
        );
        let text = error_text("name = 1\nport = 8080\n");
        assert!(text.contains("line 1") && text.contains("string"), "{text}");
    }

    #[test]
    fn error_names_the_missing_file() {
        let text = load::<Sample>(Path::new("/nowhere/x.toml")).unwrap_err().to_string();
        assert!(
            text.contains("/nowhere/x.toml") && text.contains("cannot read"),
            "{text}"
        );
    }
}
