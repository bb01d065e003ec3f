//! Rules for text: retired words, line length, and paths that exist on only one machine.

use std::path::Path;

use super::finding::Finding;
use super::source;

const MAX_COLUMNS: usize = 120;
/// This file, which has to spell the words that it rejects.
const EXEMPT_FILE: &str = "xtask/src/tidy/prose.rs";

/// Directory of generated Markdown, whose lines are not wrapped.
const GENERATED_DOCS: &str = "docs/api";

/// Words that are rejected in names, strings and prose, with their replacements. Plurals are rejected too.
const RETIRED_WORDS: &[(&str, &str)] = &[
    ("council", "management group"),
    ("loud", "throttled or noisy"),
    ("louder", "noisier"),
    ("vacancy", "leader failure"),
    ("insider", "cluster identity"),
    ("door", "listener, gateway or load balancer"),
    ("doorkeeper", "authorizer"),
    ("knock", "probe"),
    ("roster", "membership"),
    ("hindrance", "error"),
    ("courier", "syncer"),
    ("crew", "pool"),
    ("shelf", "cache"),
    ("trail", "audit log"),
    ("room", "quota, capacity or space"),
];

/// Words that are rejected in comments and documents. Name the subject instead.
const VAGUE_SUBJECTS: &[&str] = &[
    "he",
    "his",
    "him",
    "himself",
    "whoever",
    "somebody",
    "nobody",
    "anybody",
    "everybody",
];

/// Type names that do not say what the type is.
const VAGUE_TYPES: &[&str] = &[
    "Pass", "Said", "Told", "Asked", "Place", "Kept", "Found", "Way", "Known", "Wish", "Facts",
];

/// Parts of paths that exist on only one machine.
const MACHINE_PATHS: &[&str] = &[concat!("/wo", "rk/"), concat!("/ro", "ot/."), "/home/", "/Users/"];

/// Checks one text file.
pub(super) fn check(file: &Path, text: &str) -> Vec<Finding> {
    if file == Path::new(EXEMPT_FILE) {
        return Vec::new();
    }
    let extension = file
        .extension()
        .and_then(|extension| extension.to_str())
        .unwrap_or_default();
    let is_typescript = source::is_typescript(file);
    let is_ours = is_typescript || ["rs", "md", "proto", "toml", "mjs", "go", "css"].contains(&extension);
    let mut in_code_block = false;
    let mut findings = Vec::new();
    for (number, line) in (1..).zip(text.lines()) {
        let mut add = |rule, message: String| findings.push(Finding::new(file, number, rule, message));
        if let Some(path) = MACHINE_PATHS.iter().find(|path| line.contains(**path)) {
            add(
                "machine-path",
                format!("`{path}` exists on only one machine: find the path at run time"),
            );
        }
        if !is_ours {
            continue;
        }
        if extension != "md" && line.contains("FIXME") {
            add(
                "unfinished",
                "fix it now, or open an issue and remove the marker".to_owned(),
            );
        }
        let trimmed = line.trim_start();
        in_code_block ^= extension == "md" && trimmed.starts_with("```");
        let is_prose = match extension {
            "md" => !in_code_block,
            "toml" => trimmed.starts_with('#'),
            _ if is_typescript => ["//", "/*", "* "].iter().any(|start| trimmed.starts_with(start)),
            _ => trimmed.starts_with("//"),
        };
        // HTML and ARIA have their own vocabulary.
        if is_typescript && !is_prose {
            continue;
        }
        for message in word_problems(line, is_prose) {
            add("retired-word", message);
        }
        // Table rows, indented code in Markdown and long links cannot be wrapped.
        let can_wrap =
            !(trimmed.starts_with('|') || extension == "md" && line.starts_with("    ")) && trimmed.contains(' ');
        if is_prose && can_wrap && !file.starts_with(GENERATED_DOCS) && line.chars().count() > MAX_COLUMNS {
            add("line-length", format!("wrap prose at {MAX_COLUMNS} columns"));
        }
    }
    findings
}

fn word_problems(line: &str, is_prose: bool) -> Vec<String> {
    let mut problems = Vec::new();
    for word in split_words(line) {
        let singular = word.strip_suffix('s').unwrap_or(&word);
        if let Some((_, replacement)) = RETIRED_WORDS.iter().find(|(retired, _)| *retired == singular) {
            problems.push(format!("`{word}`: write {replacement} (see docs/GLOSSARY.md)"));
        }
        if is_prose && VAGUE_SUBJECTS.contains(&word.as_str()) {
            problems.push(format!("`{word}`: name the subject, such as the caller or the user"));
        }
    }
    let identifiers = Vec::from_iter(line.split(|c| !u8::try_from(c).is_ok_and(source::is_word)));
    for pair in identifiers.windows(2).filter(|_| !is_prose) {
        if ["struct", "enum", "trait", "type"].contains(&pair[0]) && VAGUE_TYPES.contains(&pair[1]) {
            problems.push(format!("`{}`: name the type by what it is", pair[1]));
        }
    }
    problems
}

/// Splits `line` into lower-case words, also inside `snake_case` and `CamelCase` names.
fn split_words(line: &str) -> Vec<String> {
    let mut spaced = String::with_capacity(line.len());
    let mut previous = ' ';
    for c in line.chars() {
        if c.is_uppercase() && previous.is_lowercase() {
            spaced.push(' ');
        }
        spaced.push(if c.is_alphanumeric() {
            c.to_ascii_lowercase()
        } else {
            ' '
        });
        previous = c;
    }
    spaced.split_whitespace().map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(file: &str, text: &str) -> Vec<&'static str> {
        check(Path::new(file), text)
            .iter()
            .map(|finding| finding.rule)
            .collect()
    }

    #[test]
    fn retired_words_are_found_in_names_strings_and_prose() {
        for (file, text) in [
            ("a.rs", "const COUNCIL: u32 = 0;"),
            ("a.rs", "struct FrontDoor;"),
            ("a.rs", "let loud_tenants = 1;"),
            ("a.rs", "bail!(\"no doors\");"),
            ("a.rs", "pub(crate) struct Place {"),
            ("a.rs", "/// Returns his key."),
            ("a.md", "Whoever asks."),
            ("a.tsx", "/** Shows the audit trail. */"),
        ] {
            assert_eq!(rules(file, text), ["retired-word"], "{text}");
        }
        for text in [
            "// The cloud parameter.",
            "let user = \"nobody\";",
            "struct Placement;",
            "StatusCode::Found",
        ] {
            assert_eq!(rules("a.rs", text), [""; 0], "{text}");
        }
    }

    #[test]
    fn typescript_code_may_use_the_vocabulary_of_html() {
        assert_eq!(rules("a.tsx", "<DoorOpen />"), [""; 0]);
    }

    #[test]
    fn only_prose_that_can_be_wrapped_is_limited_in_length() {
        let long = "word ".repeat(25);
        assert_eq!(rules("a.md", &long), ["line-length"]);
        assert_eq!(rules("a.rs", &format!("    /// {long}")), ["line-length"]);
        assert_eq!(rules("a.md", &format!("```\n{long}\n```\n| {long} |")), [""; 0]);
        assert_eq!(rules("a.rs", &format!("let a = \"{long}\";")), [""; 0]);
    }

    #[test]
    fn machine_paths_and_unfinished_markers_are_found() {
        assert_eq!(rules("a.md", "See /home/ann/x.\nAnd /usr/lib."), ["machine-path"]);
        assert_eq!(rules("a.rs", "fn a() {} // FIXME"), ["unfinished"]);
    }
}
