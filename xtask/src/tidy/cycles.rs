//! Finds import cycles between the modules of each crate.
//!
//! A parent and its children may use each other. Siblings may not form a cycle, at any depth, and each of them counts
//! together with its descendants. The exception is a group: a folder whose `mod.rs` only declares and re-exports
//! modules, and whose members count on their own. A re-exported name belongs to the module that defines it. Tests do
//! not count.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::{Path, PathBuf};

use super::finding::Finding;
use super::source;

/// Maximum number of re-exports that are followed for one path.
const MAX_REEXPORTS: usize = 8;

/// The segments of a Rust path. The path of a module starts with `crate`.
type Segments<'a> = Vec<&'a str>;
/// Maps each module to the modules that it uses, with the file and line of the first use.
type Graph<'a> = BTreeMap<String, BTreeMap<String, (&'a Path, usize)>>;
type Modules<'a> = BTreeMap<Segments<'a>, Module<'a>>;

/// The product code of one file.
struct Module<'a> {
    file: &'a Path,
    is_group: bool,
    /// The paths that it uses, with their lines.
    uses: Vec<(Segments<'a>, usize)>,
    /// The paths that it imports or re-exports.
    imports: Vec<Segments<'a>>,
}

/// Returns one finding per import that is part of a cycle. `files` contains the output of [`source::code_only`].
pub(super) fn check(files: &[(PathBuf, String)]) -> Vec<Finding> {
    let mut crates = BTreeMap::<&str, Modules<'_>>::new();
    for (file, code) in files {
        let Some((crate_dir, inner)) = file.to_str().and_then(|name| name.split_once("/src/")) else {
            continue;
        };
        if !source::is_test_file(Path::new(inner)) {
            let mut path = Vec::from_iter(["crate"].into_iter().chain(inner.trim_end_matches(".rs").split('/')));
            path.pop_if(|last| matches!(*last, "mod" | "lib" | "main"));
            crates.entry(crate_dir).or_default().insert(path, parse(file, code));
        }
    }

    let mut findings = Vec::new();
    for graph in crates.values().map(build_graph) {
        for (from, edges) in &graph {
            for (to, (file, line)) in edges {
                if let Some(path) = shortest_path(&graph, to, from) {
                    let path = path.join(" -> ");
                    let message = format!("{from} -> {path}: move the shared items into a lower module");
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

fn parse<'a>(file: &'a Path, code: &'a str) -> Module<'a> {
    let mut is_group = true;
    let mut uses = Vec::new();
    let mut imports = Vec::new();
    for statement in product_tokens(code).split_inclusive(|(token, _)| *token == ";") {
        let find = |word| statement.iter().position(|(token, _)| *token == word);
        let (code, import) = statement.split_at(find("use").unwrap_or(statement.len()));
        is_group &= find("use").or(find("mod")).is_some() && code.iter().all(|(token, _)| *token != "{");
        let is_reexport = matches!(code.last(), Some(("pub" | ")", _)));
        uses.extend(paths(if is_reexport { code } else { statement }));
        imports.extend(paths(import).into_iter().map(|(path, _)| path));
    }
    Module {
        file,
        is_group,
        uses,
        imports,
    }
}

/// Returns the paths of two or more segments in `tokens`, with `a::{b, c}` expanded.
fn paths<'a>(tokens: &[(&'a str, usize)]) -> Vec<(Segments<'a>, usize)> {
    let mut found = Vec::new();
    let mut prefixes = Vec::<Segments<'_>>::new();
    let mut path = Vec::new();
    for (at, &(token, line)) in tokens.iter().enumerate() {
        match token {
            "::" => {}
            "{" if !path.is_empty() => prefixes.push(std::mem::take(&mut path)),
            "}" => drop(prefixes.pop()),
            _ if path.is_empty() && !token.bytes().all(source::is_word) => {}
            _ if matches!(tokens.get(at + 1), Some(("::", _))) => path.push(token),
            _ if path.is_empty() && prefixes.is_empty() => {}
            _ => found.push((
                [prefixes.concat(), std::mem::take(&mut path), vec![token]].concat(),
                line,
            )),
        }
    }
    found
}

/// Returns the module that defines what `path` means in the module `from`. That is `from` for another crate's item.
fn resolve<'a>(modules: &Modules<'a>, from: &[&'a str], path: &[&'a str], budget: usize) -> Segments<'a> {
    let mut current = from.to_vec();
    for (at, &segment) in path.iter().enumerate() {
        match segment {
            "crate" => current.truncate(1),
            "super" if current.len() > 1 => current.truncate(current.len() - 1),
            "self" => {}
            _ if modules.contains_key(&[&current[..], &[segment]].concat()) => current.push(segment),
            _ => {
                let mut imports = modules.get(&current).into_iter().flat_map(|module| &module.imports);
                return match imports.find(|import| budget > 0 && import.last() == Some(&segment)) {
                    Some(import) => resolve(modules, &current, &[import, &path[at + 1..]].concat(), budget - 1),
                    None => current,
                };
            }
        }
    }
    current
}

fn build_graph<'a>(modules: &Modules<'a>) -> Graph<'a> {
    let mut graph = Graph::new();

    for (user, module) in modules {
        for (path, line) in &module.uses {
            let used = resolve(modules, user, path, MAX_REEXPORTS);
            let shared = user.iter().zip(&used).take_while(|(a, b)| a == b).count();

            // The crate root is no parent in this sense, because every module would be its child.
            let is_family = shared > 1 && shared == user.len().min(used.len());
            if is_family || *user == used {
                continue;
            }

            let edges = graph.entry(node(modules, user, shared)).or_default();
            edges
                .entry(node(modules, &used, shared))
                .or_insert((module.file, *line));
        }
    }

    graph
}

/// Returns the name under which `module` counts in an import whose two ends have `shared` segments in common.
fn node<'a>(modules: &Modules<'a>, module: &[&'a str], shared: usize) -> String {
    let is_group = |end: usize| modules.get(&module[..end]).is_some_and(|module| module.is_group);
    let end = (shared + 1..module.len()).find(|&end| !is_group(end));

    match &module[..end.unwrap_or(module.len())] {
        ["crate", inner @ ..] if !inner.is_empty() => inner.join("/"),
        root => root.join("/"),
    }
}

/// Returns the shortest path from `from` to `to`, including both, by breadth-first search.
fn shortest_path<'a>(graph: &'a Graph<'_>, from: &'a str, to: &str) -> Option<Vec<&'a str>> {
    let mut visited = BTreeSet::from([from]);
    let mut queue = VecDeque::from([vec![from]]);
    while let Some(path) = queue.pop_front() {
        let last = *path.last()?;
        if last == to {
            return Some(path);
        }
        let neighbours = graph.get(last).into_iter().flat_map(BTreeMap::keys).map(String::as_str);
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
            let found = cycles(&[root, ("a.rs", "use crate::b::B;"), ("b.rs", "struct B;"), (file, text)]);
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
                cycles(&[("a.rs", "use crate::b::B;"), ("b.rs", "struct B;"), (file, text)]),
                [""; 0],
                "{file}: {text}"
            );
        }
    }

    #[test]
    fn siblings_form_a_cycle_at_any_depth() {
        let x = ("a/x.rs", "use super::Y;");
        let y = ("a/y.rs", "use crate::a::x::X;");

        for parent in ["mod x; mod y; pub use y::Y;", "mod x; mod y; pub use y::Y; struct A;"] {
            let found = cycles(&[("a/mod.rs", parent), x, y]);
            assert_eq!(found, ["a/x -> a/y -> a/x", "a/y -> a/x -> a/y"], "{parent}");
        }
    }

    #[test]
    fn parent_and_child_may_use_each_other() {
        let parent = ("a/mod.rs", "mod x; struct A(x::X);");
        let child = ("a/x.rs", "use super::A;");
        assert_eq!(cycles(&[parent, child]), [""; 0]);
    }

    #[test]
    fn members_of_a_group_count_on_their_own() {
        let x = ("a/x.rs", "use crate::b::B;");
        let y = ("a/y.rs", "struct Y;");
        let b = ("b.rs", "use crate::a::y::Y;");
        let found = |parent| cycles(&[("a/mod.rs", parent), x, y, b]);

        assert_eq!(found("mod x; mod y;"), [""; 0]);
        assert_eq!(found("mod x; mod y; struct A;"), ["a -> b -> a", "b -> a -> b"]);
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
