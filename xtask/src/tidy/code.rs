//! Rules for Rust code: size limits, and names that are banned everywhere or outside one place.

use std::path::Path;

use super::finding::Finding;
use super::source;

const MAX_FILE_LINES: usize = 1000;
/// Limit on the lines of code in a function. Lines with only comments or the text of a string do not count.
const MAX_FUNCTION_LINES: usize = 100;
/// Tests may be longer because they contain tables of cases.
const MAX_TEST_FUNCTION_LINES: usize = 200;

const USE_CLOCK: &str = "use a Clock from hanse-base";
const USE_SUPERVISOR: &str = "spawn through hanse-base, which cancels and joins tasks";
const USE_RNG: &str = "use an Rng from hanse-base";

/// Sources of time, tasks and randomness. Product code gets these from `hanse-base`, so tests can control them.
const BASE_ONLY: &[(&str, &str)] = &[
    ("Instant::now", USE_CLOCK),
    ("SystemTime::now", USE_CLOCK),
    ("Utc::now", USE_CLOCK),
    ("Timestamp::now", USE_CLOCK),
    ("Zoned::now", USE_CLOCK),
    ("tokio::spawn", USE_SUPERVISOR),
    ("task::spawn", USE_SUPERVISOR),
    ("thread_rng", USE_RNG),
    ("rand::rng", USE_RNG),
    ("rand::random", USE_RNG),
];

/// Names that must not appear in any code.
const BANNED: &[(&str, &str)] = &[
    ("todo!", "implement it, or return an error that says what is missing"),
    (
        "unimplemented!",
        "implement it, or return an error that says what is missing",
    ),
    ("#[ignore", "make the test run, move it to an e2e suite, or delete it"),
];

/// Libraries that only one module and its children may use, so that they can be replaced there.
const SINGLE_USE: &[(&str, &str)] = &[
    ("rocksdb", "state/src/engine/rocks.rs"),
    ("quinn", "tunnel/src/quic.rs"),
];

/// The constructors of Kubernetes clients, which do not limit responses, and the file that agents use instead.
const KUBE_CONSTRUCTORS: [&str; 3] = ["Client::try_from", "Client::try_default", "ClientBuilder::try_from"];
const KUBE_CLIENT: &str = "tunnel/k8s/src/limits.rs";
/// The folders in which those constructors are rejected.
const AGENT_SOURCES: [&str; 3] = ["agent/src", "agent/applier/src", "agent/tenant-nodes/src"];

/// Checks the length of a source file in any language.
pub(super) fn check_length(file: &Path, text: &str) -> Option<Finding> {
    let length = text.lines().count();
    let message = format!("{length} lines, the limit is {MAX_FILE_LINES}: split the file");
    (length > MAX_FILE_LINES).then(|| Finding::new(file, MAX_FILE_LINES, "file-length", message))
}

/// Checks that a Rust file has no path that is fixed at compile time. A cached binary may run in another checkout.
pub(super) fn check_paths(file: &Path, text: &str) -> Option<Finding> {
    let macros = ["MANIFEST_DIR", "BIN_EXE"].map(|name| format!("env!(\"CARGO_{name}"));
    let index = text
        .lines()
        .position(|line| macros.iter().any(|name| line.contains(name)))?;
    let remedy = "use repo_path or hanse_binary of hanse-testkit";
    Some(Finding::new(file, index + 1, "compile-time-path", remedy))
}

/// Checks one Rust file. `code` is its content after [`source::code_only`].
pub(super) fn check(file: &Path, code: &str) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_length(file, code));
    let mut add = |line, rule, message: String| findings.push(Finding::new(file, line, rule, message));

    let test_lines = source::test_lines(code);
    let is_test = |line: usize| source::is_test_file(file) || test_lines.iter().any(|range| range.contains(&line));

    let lines = Vec::from_iter(code.lines());
    for source::Function { name, first, last } in source::functions(code) {
        let length = lines[first - 1..last]
            .iter()
            .filter(|line| !line.trim().is_empty())
            .count();
        let limit = if is_test(first) {
            MAX_TEST_FUNCTION_LINES
        } else {
            MAX_FUNCTION_LINES
        };
        if length > limit {
            add(
                first,
                "function-length",
                format!("`{name}` has {length} lines of code, the limit is {limit}: split it"),
            );
        }
    }

    for (line, text) in (1..).zip(code.lines()) {
        for (name, remedy) in BANNED.iter().filter(|(name, _)| contains_name(text, name)) {
            add(line, "banned", format!("`{name}`: {remedy}"));
        }

        if is_test(line) || file.starts_with("base") || file.starts_with("xtask") {
            continue;
        }
        for (name, remedy) in BASE_ONLY.iter().filter(|(name, _)| contains_name(text, name)) {
            add(line, "base-only", format!("`{name}`: {remedy}"));
        }

        let is_agent = AGENT_SOURCES.iter().any(|dir| file.starts_with(dir));
        if is_agent && KUBE_CONSTRUCTORS.iter().any(|name| contains_name(text, name)) {
            add(line, "single-use", format!("use {KUBE_CLIENT}, which limits responses"));
        }

        for (library, owner) in SINGLE_USE {
            if !file.with_extension("").starts_with(owner.trim_end_matches(".rs")) && uses_library(text, library) {
                add(
                    line,
                    "single-use",
                    format!("only {owner} may use {library}: call that module instead"),
                );
            }
        }
    }
    findings
}

/// Returns true if `name` occurs in `line` and is not part of a longer identifier.
fn contains_name(line: &str, name: &str) -> bool {
    let bytes = line.as_bytes();
    line.match_indices(name).any(|(at, _)| {
        let starts = at == 0 || !source::is_word(bytes[at - 1]);
        starts && bytes.get(at + name.len()).is_none_or(|byte| !source::is_word(*byte))
    })
}

/// Returns true if `line` contains a path that starts with `library`.
fn uses_library(line: &str, library: &str) -> bool {
    line.match_indices(&format!("{library}::")).any(|(at, _)| {
        !line[..at]
            .bytes()
            .last()
            .is_some_and(|byte| source::is_word(byte) || byte == b':')
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rules(file: &str, text: &str) -> Vec<(usize, &'static str)> {
        let findings = check(Path::new(file), &source::code_only(text));
        findings.iter().map(|finding| (finding.line, finding.rule)).collect()
    }

    #[test]
    fn finding_shows_location_rule_and_remedy() {
        let findings = check(
            Path::new("gateway/src/a.rs"),
            "fn a() {\n    let t = Instant::now();\n}\n",
        );
        let expected = "gateway/src/a.rs:2: base-only: `Instant::now`: use a Clock from hanse-base";
        assert_eq!(findings[0].to_string(), expected);
    }

    #[test]
    fn only_base_and_tests_may_read_the_clock_or_spawn() {
        let text = "fn a() { tokio::spawn(x); std::time::SystemTime::now(); }\n";
        assert_eq!(rules("state/src/a.rs", text).len(), 2);
        assert_eq!(rules("base/src/a.rs", text), []);
        assert_eq!(rules("state/tests/a.rs", text), []);
        assert_eq!(rules("state/src/a_tests.rs", text), []);
        assert_eq!(
            rules("state/src/a.rs", &format!("#[cfg(test)]\nmod tests {{\n{text}}}\n")),
            []
        );
    }

    #[test]
    fn names_in_comments_strings_and_longer_identifiers_are_allowed() {
        let text = "// tokio::spawn\nfn a() { b(\"Instant::now\"); my_thread_rng_x(); tokio::spawn_x(); }\n";
        assert_eq!(rules("state/src/a.rs", text), []);
    }

    #[test]
    fn unfinished_code_and_ignored_tests_are_rejected() {
        let text = "fn a() { todo!() }\n#[ignore = \"slow\"]\nfn b() {}\n";
        assert_eq!(rules("base/src/a.rs", text), [(1, "banned"), (2, "banned")]);
    }

    #[test]
    fn compile_time_paths_are_rejected() {
        let line = |text| check_paths(Path::new("a.rs"), text).map(|finding| finding.line);
        assert_eq!(line("\nenv!(\"CARGO_MANIFEST_DIR\")"), Some(2));
        assert_eq!(line("env!(\"CARGO_PKG_VERSION\")"), None);
    }

    #[test]
    fn lengths_are_limited() {
        let function = |body_lines| format!("fn a() {{\n{}}}\n", "    b();\n".repeat(body_lines));
        assert_eq!(rules("api/src/a.rs", &function(99)), [(1, "function-length")]);
        assert_eq!(rules("api/src/a.rs", &function(98)), []);
        assert_eq!(rules("api/tests/a.rs", &function(99)), []);
        assert_eq!(rules("api/tests/a.rs", &function(199)), [(1, "function-length")]);
        assert_eq!(rules("api/src/a.rs", &"\n".repeat(1001)), [(1000, "file-length")]);
    }

    #[test]
    fn blank_lines_and_comments_do_not_lengthen_a_function() {
        let text = format!("fn a() {{\n{}}}\n", "\n    // Why.\n    b();\n".repeat(98));
        assert_eq!(rules("api/src/a.rs", &text), []);
    }

    #[test]
    fn single_use_library_is_rejected_in_other_files() {
        assert_eq!(rules("state/src/engine/rocks.rs", "use rocksdb::DB;\n"), []);
        assert_eq!(
            rules("state/src/other.rs", "\nfn a(x: rocksdb::DB) {}\n"),
            [(2, "single-use")]
        );
        assert_eq!(rules("state/src/other.rs", "use crate::rocksdb::Engine;\n"), []);
        assert_eq!(rules("state/tests/t.rs", "use rocksdb::DB;\n"), []);
    }
}
