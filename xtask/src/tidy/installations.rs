//! The rule that keeps the default tier small: only the main promises and the slow suites start installations.

use std::path::Path;

use super::finding::Finding;

/// The calls that give a test an installation of its own. `Installation::up` also matches `up_with_regions`.
const CONSTRUCTORS: [&str; 4] = [
    "Installation::new",
    "Installation::up",
    "Machines::new",
    "HanseServers::start",
];

/// Checks one Rust file. `code` is its content without comments and strings.
pub(super) fn check(file: &Path, code: &str) -> Vec<Finding> {
    let parts: Vec<&str> = file.iter().filter_map(|part| part.to_str()).collect();
    let is_allowed = parts.iter().any(|part| *part == "promises" || part.starts_with("e2e_"));
    if is_allowed || !parts.contains(&"tests") {
        return Vec::new();
    }

    let remedy = "use Installation::shared, or move the test to a module named `promises` or `e2e_<suite>`";
    let mut findings = Vec::new();
    let mut is_in_suite = false;
    for (line, text) in (1..).zip(code.lines()) {
        // rustfmt indents everything inside a module, so an unindented line begins or ends an item of the file.
        if text.starts_with(|first: char| first != ' ') {
            is_in_suite = text.contains("mod e2e_") && text.ends_with('{');
        }
        if !is_in_suite && CONSTRUCTORS.iter().any(|name| text.contains(name)) {
            findings.push(Finding::new(file, line, "own-installation", remedy));
        }
    }
    findings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_promises_and_slow_suites_start_an_installation() {
        for (file, code, findings) in [
            ("e2e/tests/it/tenants/a.rs", "Installation::up()", 1),
            ("e2e/tests/it/tenants/a.rs", "Installation::up_with_regions(a)", 1),
            ("chaos-tests/tests/it/a.rs", "Machines::new()", 1),
            ("e2e/tests/it/tenants/a.rs", "Installation::shared(a)", 0),
            ("e2e/tests/it/promises/a.rs", "Installation::up()", 0),
            ("e2e/tests/it/e2e_servers/a.rs", "Installation::new()", 0),
            ("e2e/tests/it/e2e_groups.rs", "Installation::new()", 0),
            ("e2e/tests/it/a.rs", "mod e2e_pod {\n\n    Installation::up()\n}", 0),
            (
                "e2e/tests/it/a.rs",
                "mod e2e_pod {\n}\nfn a() {\n    Installation::up()\n}",
                1,
            ),
            ("bench/src/a.rs", "Installation::up()", 0),
        ] {
            assert_eq!(check(Path::new(file), code).len(), findings, "{file}: {code}");
        }
    }
}
