//! Finds statements that pack several bindings into one, such as `let (a, b) = (x, y);`.
//!
//! A pattern that takes one value apart is allowed. So are `if let` and `let … else`, whose parts must match together.

use std::path::Path;

use super::finding::Finding;

/// How a packed statement begins in Rust and in TypeScript.
const BEGINNINGS: [&str; 3] = ["let (", "let [", "const ["];

/// Returns one finding per packed statement in `code`.
pub(super) fn check(file: &Path, code: &str) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut offset = 0;

    for (number, line) in (1..).zip(code.split_inclusive('\n')) {
        if is_packed(code[offset..].trim_start_matches(' ')) {
            let remedy = "write one statement for each binding";
            findings.push(Finding::new(file, number, "one-binding", remedy));
        }
        offset += line.len();
    }

    findings
}

/// Returns true if `code` begins with a statement that builds a tuple or an array only to take it apart.
fn is_packed(code: &str) -> bool {
    let Some(beginning) = BEGINNINGS.iter().find(|beginning| code.starts_with(**beginning)) else {
        return false;
    };

    let pattern = &code[beginning.len() - 1..];
    let Some((_type, value)) = after_brackets(pattern).and_then(|rest| rest.split_once('=')) else {
        return false;
    };

    after_brackets(value.trim_start()).is_some_and(|rest| rest.starts_with(';'))
}

/// Returns what follows the parentheses or square brackets with which `code` begins, or `None` if it has none.
fn after_brackets(code: &str) -> Option<&str> {
    if !code.starts_with(['(', '[']) {
        return None;
    }

    let mut depth = 0;
    for (at, byte) in code.bytes().enumerate() {
        match byte {
            b'(' | b'[' => depth += 1,
            b')' | b']' if depth == 1 => return Some(&code[at + 1..]),
            b')' | b']' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_values_that_are_packed_for_the_pattern_are_rejected() {
        for (statement, is_rejected) in [
            ("let (a, b) = (x, y);", true),
            ("let (mut a, b): (u8, _) =\n    (f(1, 2), g()?);", true),
            ("let [a, b] = [x, y];", true),
            ("const [a, b] = [x, y];", true),
            ("let (a, b) = channel();", false),
            ("let (a, b) = (x, y).min(z);", false),
            ("let [a, b] = [x, y].map(f);", false),
            ("let (Some(a), Some(b)) = (x, y) else { return };", false),
            ("if let (Some(a), None) = (x, y) {}", false),
            ("let pair = (x, y);", false),
        ] {
            let code = format!("fn f() {{\n    {statement}\n}}\n");
            let findings = check(Path::new("a.rs"), &code);

            let lines = Vec::from_iter(findings.iter().map(|finding| finding.line));
            assert_eq!(lines, Vec::from_iter(is_rejected.then_some(2)), "{statement}");
        }
    }
}
