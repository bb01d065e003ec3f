//! Finds import cycles between the top-level modules of each crate.
//!
//! A module depends on another if its product code contains a path into it, starting with `crate::` or with enough
//! `super::`. A name that the crate root re-exports counts as part of the module that defines it. Items defined in the
//! root itself form one more module.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use super::finding::Finding;
use super::source;

/// Name of the crate root in the graph.
const ROOT: &str = "crate";

/// Maps each module to the modules that it uses, with the file and line of the first use.
type Graph<'a> = BTreeMap<&'a str, BTreeMap<&'a str, (&'a Path, usize)>>;

/// A source file's path, its module path within the crate, and the tokens of its product code with their lines.
struct Module<'a> {
    file: &'a Path,
    path: Vec<&'a str>,
    tokens: Vec<(&'a str, usize)>,
}

/// Returns one finding per import that is part of a cycle. `files` contains the output of [`source::code_only`].
pub(super) fn check(files: &[(PathBuf, String)]) -> Vec<Finding> {
    let mut crates = BTreeMap::<&str, Vec<Module<'_>>>::new();
    for (file, code) in files {
        let Some((crate_dir, inner)) = file.to_str().and_then(|name| name.split_once("/src/")) else {
            continue;
        };
        if !source::is_test_file(Path::new(inner)) {
            let mut path = Vec::from_iter(inner.trim_end_matches(".rs").split('/'));
            path.pop_if(|last| matches!(*last, "mod" | "lib" | "main"));
            crates.entry(crate_dir).or_default().push(Module {
                file,
                path,
                tokens: product_tokens(code),
            });
        }
    }
    let mut findings = Vec::new();
    for modules in crates.values() {
        let graph = build_graph(modules);
        for (from, edges) in &graph {
            for (to, (file, line)) in edges {
                if let Some(path) = shortest_path(&graph, to, from) {
                    let message = format!(
                        "{from} -> {}: move the shared items into a lower module",
                        path.join(" -> ")
                    );
                    findings.push(Finding::new(file, *line, "import-cycle", message));
                }
            }
        }
    }
    findings
}

/// Splits `code` into identifiers, `::` and single punctuation characters, and leaves out `#[cfg(test)]` items.
fn product_tokens(code: &str) -> Vec<(&str, usize)> {
    let test_lines = source::test_lines(code);
    let mut tokens = Vec::new();
    for (number, line) in (1..).zip(code.lines()) {
        if test_lines.iter().any(|range| range.contains(&number)) {
            continue;
        }
        let mut rest = line.trim_start();
        while !rest.is_empty() {
            let word = rest.bytes().take_while(|byte| source::is_word(*byte)).count();
            let (token, tail) = rest.split_at(if rest.starts_with("::") { 2 } else { word.max(1) });
            tokens.push((token, number));
            rest = tail.trim_start();
        }
    }
    tokens
}

fn build_graph<'a>(modules: &[Module<'a>]) -> Graph<'a> {
    let top_level = BTreeSet::from_iter(modules.iter().filter_map(|module| module.path.first().copied()));
    // Maps each name in the crate root to the module that defines it.
    let mut owners = BTreeMap::from_iter(top_level.iter().map(|&name| (name, name)));
    let mut graph = Graph::new();
    for root in modules.iter().filter(|module| module.path.is_empty()) {
        for statement in root.tokens.split(|(token, _)| *token == ";") {
            let words = Vec::from_iter(statement.iter().map(|(token, _)| *token));
            let import = words.iter().position(|word| *word == "use");
            let is_reexport = import.is_some_and(|at| at > 0 && matches!(words[at - 1], "pub" | ")"));
            for at in (0..words.len()).filter(|&at| top_level.contains(words[at]) && words.get(at + 1) == Some(&"::")) {
                if at >= 2 && words[at - 1] == "::" && words[at - 2] != ROOT {
                    continue;
                }
                if import.is_some_and(|import| import < at) {
                    for name in &words[at + 1..] {
                        owners.entry(name).or_insert(words[at]);
                    }
                }
                if !is_reexport || import.is_some_and(|import| at < import) {
                    graph
                        .entry(ROOT)
                        .or_default()
                        .entry(words[at])
                        .or_insert((root.file, statement[at].1));
                }
            }
        }
    }
    for module in modules {
        let Some(&from) = module.path.first() else { continue };
        for (name, line) in names_from_root(module) {
            let to = owners.get(name).copied().unwrap_or(ROOT);
            if to != from {
                graph.entry(from).or_default().entry(to).or_insert((module.file, line));
            }
        }
    }
    graph
}

/// Returns the first segment of every path in `module` that starts at the crate root.
fn names_from_root<'a>(module: &Module<'a>) -> Vec<(&'a str, usize)> {
    let tokens = &module.tokens;
    let is = |at: usize, text: &str| tokens.get(at).is_some_and(|(token, _)| *token == text);
    let mut names = Vec::new();
    for start in (0..tokens.len()).filter(|&at| at == 0 || !is(at - 1, "::")) {
        let supers = (0..)
            .take_while(|n| is(start + 2 * n, "super") && is(start + 2 * n + 1, "::"))
            .count();
        let first = match supers {
            0 if is(start, ROOT) && is(start + 1, "::") => start + 2,
            _ if supers == module.path.len() => start + 2 * supers,
            _ => continue,
        };
        if !is(first, "{") {
            names.extend(tokens.get(first));
            continue;
        }
        let mut depth = 0;
        for at in first..tokens.len() {
            depth += i32::from(is(at, "{")) - i32::from(is(at, "}"));
            if depth == 0 {
                break;
            }
            if depth == 1 && (is(at, "{") || is(at, ",")) && !is(at + 1, "}") {
                names.extend(tokens.get(at + 1));
            }
        }
    }
    names
}

/// Returns the shortest path from `from` to `to`, including both, by breadth-first search.
fn shortest_path<'a>(graph: &Graph<'a>, from: &'a str, to: &str) -> Option<Vec<&'a str>> {
    let mut visited = BTreeSet::from([from]);
    let mut queue = VecDeque::from([vec![from]]);
    while let Some(path) = queue.pop_front() {
        let last = *path.last()?;
        if last == to {
            return Some(path);
        }
        let neighbours = graph.get(last).into_iter().flat_map(BTreeMap::keys);
        queue.extend(
            neighbours
                .filter(|next| visited.insert(next))
                .map(|next| [&path[..], &[next]].concat()),
        );
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cycles(files: &[(&str, &str)]) -> Vec<String> {
        let files = files
            .iter()
            .map(|(name, text)| (Path::new("x/src").join(name), source::code_only(text)));
        let findings = check(&Vec::from_iter(files));
        findings
            .iter()
            .filter_map(|finding| Some(finding.message.split_once(':')?.0.to_owned()))
            .collect()
    }

    #[test]
    fn every_form_of_import_closes_a_cycle() {
        let root = ("lib.rs", "mod a; mod b; pub use a::{Exported, Other};");
        for (file, text) in [
            ("b.rs", "use crate::a::A;"),
            ("b.rs", "use crate::{b::{x, y}, a::A};"),
            ("b.rs", "use crate::Exported;"),
            ("b/mod.rs", "use super::a;"),
            ("b/inner.rs", "fn f() { super::super::a::f() }"),
        ] {
            let found = cycles(&[root, ("a.rs", "use crate::b::B;"), (file, text)]);
            assert_eq!(found, ["a -> b -> a", "b -> a -> b"], "{file}: {text}");
        }
    }

    #[test]
    fn tests_comments_and_sibling_modules_do_not_count() {
        for (file, text) in [
            ("b.rs", "#[cfg(test)]\nmod tests {\n use crate::a::A;\n}"),
            ("b/tests.rs", "use crate::a::A;"),
            ("b.rs", "/// See [`crate::a`].\npub(crate) fn f() {}"),
            ("b/inner.rs", "use super::a;"),
        ] {
            assert_eq!(
                cycles(&[("a.rs", "use crate::b::B;"), (file, text)]),
                [""; 0],
                "{file}: {text}"
            );
        }
    }

    #[test]
    fn items_of_the_crate_root_are_a_module() {
        let user = ("a.rs", "use crate::App;");
        assert_eq!(cycles(&[("lib.rs", "mod a; pub struct App(a::A);"), user]).len(), 2);
        assert_eq!(
            cycles(&[("lib.rs", "mod a; pub use a::A; pub struct App;"), user]),
            [""; 0]
        );
    }
}
