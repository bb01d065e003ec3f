//! Tests of the conventions of the command tree, and of the commands that the repository quotes.

use super::help::{EXAMPLES, GROUPS, tree, walk};
use crate::current_project::{Need, need};
use clap::Command;
use std::path::Path;

/// Short flags with one meaning everywhere, and the long flags that always have them.
const SHORT_FLAGS: [(char, &[&str]); 6] = [
    ('p', &["project"]),
    ('A', &["all-projects", "all-owners"]),
    ('o', &["output"]),
    ('y', &["yes"]),
    ('l', &["selector"]),
    ('w', &["watch"]),
];
/// Nouns whose objects are only listed.
const WITHOUT_GET: [&str; 4] = ["member", "audit", "backup", "agent"];

fn built() -> Command {
    let mut root = tree();
    root.build();
    root
}

fn has_flag(command: &Command, long: &str) -> bool {
    let is_alias = |arg: &clap::Arg| arg.get_all_aliases().is_some_and(|all| all.contains(&long));
    command
        .get_arguments()
        .any(|arg| arg.get_long() == Some(long) || is_alias(arg))
}

#[test]
fn every_top_level_command_is_in_one_group() {
    tree().debug_assert();
    for command in tree().get_subcommands().filter(|command| !command.is_hide_set()) {
        let names = GROUPS.iter().flat_map(|(_, names)| names.split(' '));
        let name = command.get_name();
        assert_eq!(names.filter(|listed| *listed == name).count(), 1, "{name}");
    }
}

#[test]
fn every_command_follows_the_conventions() {
    let root = built();
    let mut problems = Vec::new();
    for (path, command) in walk(&root, "hanse").into_iter().skip(1) {
        let mut check = |holds: bool, rule: &str| problems.extend((!holds).then(|| format!("{path}: {rule}")));
        let name = command.get_name();
        let has = |long: &str| has_flag(command, long);
        let has_verb = |verb: &str| command.find_subcommand(verb).is_some();
        check(command.get_about().is_some(), "has no description");
        let synonyms = ["show", "describe", "install", "uninstall", "release", "rm", "edit"];
        // These two undo `--install` on a machine, and delete no object.
        let is_for_services = matches!(&*path, "hanse server uninstall" | "hanse agent uninstall");
        check(
            is_for_services || !synonyms.contains(&name),
            "use list, get, create, update or delete",
        );
        check(!command.has_subcommands() || !name.ends_with('s'), "a noun is singular");
        check(
            !has_verb("list") || has_verb("get") || WITHOUT_GET.contains(&name),
            "has no get",
        );
        check(!matches!(name, "list" | "get") || has("output"), "has no --output");
        check(name != "delete" || has("yes"), "does not ask for confirmation");
        check(!has("wait") && !has("all"), "use --no-wait and --all-projects");
        check(!has("no-wait") || has("timeout"), "waits without --timeout");
        let lists_a_project =
            name == "list" && has("project") && !matches!(&*path, "hanse member list" | "hanse audit list");
        check(!lists_a_project || has("all-projects"), "has no --all-projects");
        for arg in command.get_arguments() {
            let long = arg.get_long().unwrap_or_default();
            check(
                arg.get_help().is_some(),
                &format!("{} has no description", arg.get_id()),
            );
            for (short, longs) in SHORT_FLAGS {
                let is_consistent = (arg.get_short() == Some(short)) == longs.contains(&long);
                check(is_consistent, &format!("--{long} and -{short} do not match"));
            }
        }
        let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
        let examples = Vec::from_iter(help.lines().filter_map(|line| line.strip_prefix("  hanse")));
        check(
            command.is_subcommand_required_set() || !examples.is_empty(),
            "has no example",
        );
        for example in examples {
            let words = example
                .split_whitespace()
                .take_while(|word| !matches!(*word, ">" | "|"));
            if let Err(error) = root.clone().try_get_matches_from(std::iter::once("hanse").chain(words)) {
                check(false, &format!("{example}: {error}"));
            }
        }
    }
    let shown = Vec::from_iter(
        walk(&root, "hanse")
            .iter()
            .filter_map(|(_, c)| c.get_after_help().map(ToString::to_string)),
    );
    let unused = EXAMPLES
        .lines()
        .filter(|line| !shown.iter().any(|help| help.contains(line)));
    problems.extend(unused.map(|line| format!("{line}: no command shows this example")));
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn command_line_decides_whether_the_current_project_is_needed() {
    let named = |project: &str| Some(Need::Named(project.to_owned()));
    for (line, expected) in [
        ("get dev", Some(Need::Current)),
        ("tenant get shop/dev", named("shop")),
        ("get dev -p shop", named("shop")),
        ("get shop/dev -p shop", named("shop")),
        ("get shop/dev -p lab", None),
        ("delete shop/a lab/b", named("shop")),
        ("delete shop/a b", Some(Need::Current)),
        ("delete a lab/b -p shop", None),
        ("quota set pods=1", Some(Need::Current)),
        ("quota -p shop set pods=1", named("shop")),
        ("list", Some(Need::Chosen)),
        ("list -A", Some(Need::Nothing)),
        ("token", Some(Need::Nothing)),
        ("token dev", Some(Need::Current)),
        ("connect --management", Some(Need::Nothing)),
        ("webhook list --platform", Some(Need::Nothing)),
        ("backup restore file --check", Some(Need::Nothing)),
        ("backup create file --tenant shop/dev", named("shop")),
        ("server etcd-cert dev --config a --dir b", Some(Need::Nothing)),
        ("audit list", Some(Need::Nothing)),
        ("audit list --tenant shop/dev", named("shop")),
    ] {
        let mut root = tree();
        let matches = root
            .try_get_matches_from_mut(format!("hanse {line}").split(' '))
            .unwrap();
        assert_eq!(need(&root, &matches).ok(), expected, "{line}");
    }
}

/// Returns the arguments of each `hanse` command in the text of a file: in backticks, at the start of a line of a
/// script, in a call of a test, or in a call of the web UI.
fn quoted_commands(text: &str) -> Vec<String> {
    let after = |start: &'static str, ends: &'static [char]| {
        text.split(start)
            .skip(1)
            .map(move |rest| rest.split(ends).next().unwrap_or_default())
    };
    let strings = |list: &str| {
        let items = list.split(',').map(str::trim).filter(|item| !item.is_empty());
        let literal = |item: &str| Some(item.strip_prefix(['"', '\''])?.trim_end_matches(['"', '\'']).to_owned());
        Vec::from_iter(items.map(|item| literal(item).unwrap_or_else(|| "VALUE".to_owned()))).join(" ")
    };
    let lines = text
        .lines()
        .filter_map(|line| line.trim_start().trim_start_matches("$ ").strip_prefix("hanse "));
    let plain = after("`hanse ", &['`'])
        .chain(after("run(\"hanse ", &['"', '\n']))
        .chain(after("hanse(\"", &['"']));
    let lists = after("hanse(&[", &[']'])
        .chain(after("'hanse',", &[')']))
        .chain(after("await hanse(", &[')']));
    plain
        .chain(lines)
        .map(str::to_owned)
        .chain(lists.map(strings))
        .collect()
}

/// Returns the first word of `line` that is neither a subcommand nor a flag of its command.
fn unknown_word<'a>(mut command: &Command, line: &'a str) -> Option<&'a str> {
    let is_end = |word: &str| matches!(word, "|" | "||" | "&&" | "#" | "--") || word.contains("$(");
    let words = line
        .split(';')
        .next()?
        .split_whitespace()
        .take_while(|word| !is_end(word));
    for word in words.filter(|word| !matches!(*word, "\\" | "///" | "//!" | "//" | "#" | "*")) {
        let is_word = word.chars().all(|c| c.is_ascii_lowercase() || c == '-');
        if let Some(flag) = word.strip_prefix("--") {
            let long = flag.split(|c: char| !c.is_ascii_alphanumeric() && c != '-').next()?;
            if !has_flag(command, long) && command.get_name() != "store" {
                return Some(word);
            }
        } else if let Some(inner) = command.find_subcommand(word) {
            command = inner;
            continue;
        } else if command.has_subcommands() && is_word && !word.starts_with('-') {
            return Some(word);
        }
        // After a placeholder or a global flag, the subcommand is not known.
        if command.has_subcommands() {
            return None;
        }
    }
    None
}

fn check_directory(root: &Command, dir: &Path, problems: &mut Vec<String>) {
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let path = entry.path();
        let name = entry.file_name().to_string_lossy().into_owned();
        let extension = name.rsplit('.').next().unwrap();
        if entry.file_type().unwrap().is_dir() {
            if !name.starts_with('.') && !matches!(&*name, "target" | "node_modules" | "dist") {
                check_directory(root, &path, problems);
            }
        } else if matches!(extension, "md" | "rs" | "ts" | "tsx" | "yaml" | "txt" | "sh") && !path.ends_with(file!()) {
            for line in quoted_commands(&std::fs::read_to_string(&path).unwrap_or_default()) {
                let problem = |word| format!("{}: {word} in `hanse {line}`", path.display());
                problems.extend(unknown_word(root, &line).map(problem));
            }
        }
    }
}

#[test]
fn every_quoted_command_exists() {
    let root = built();
    let mut problems = Vec::new();
    let wrong =
        quoted_commands("`hanse nodes a`, `hanse delete a \\\n --wait`, command('hanse', 'key', 'revoke', name)");
    let words = Vec::from_iter(wrong.iter().map(|line| unknown_word(&root, line)));
    assert_eq!(words, [Some("nodes"), Some("--wait"), Some("revoke")]);
    check_directory(&root, &hanse_testkit::repo_path(""), &mut problems);
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}
