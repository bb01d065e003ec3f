//! The help of the command line: its groups, the examples in `examples.txt`, and suggestions for unknown commands.

use super::Cli;
use crate::output::Format;
use clap::builder::{PossibleValuesParser, StyledStr, TypedValueParser as _};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, CommandFactory as _, ValueEnum as _};

/// One example per line. It is shown in the help of the command that it runs.
pub(super) const EXAMPLES: &str = include_str!("examples.txt");

/// The top-level commands, by audience.
pub(super) const GROUPS: [(&str, &str); 7] = [
    (
        "Tenant clusters",
        "create list get connect disconnect update upgrade sleep wake auto-sleep share move logs token delete undelete \
         tenant",
    ),
    (
        "Your project",
        "project member quota top cost gpus template app snapshot maintenance node space secret webhook owner \
         encryption",
    ),
    ("Your account", "login logout whoami ui key auth"),
    (
        "For administrators",
        "user team cluster provider placement-policy reservation audit migrate",
    ),
    (
        "For operators",
        "status doctor backup kit storage region store-group drill support-bundle server agent config store",
    ),
    ("An installation on this machine", "up down kill start"),
    ("Other", "completion version"),
];

/// The verbs of Hanse, with the words that other tools have for them.
const SYNONYMS: [(&str, &[&str]); 6] = [
    ("get", &["show", "describe", "status", "view", "info"]),
    ("create", &["install", "add", "new", "apply"]),
    ("update", &["upgrade", "edit", "set"]),
    ("delete", &["uninstall", "remove", "rm", "revoke", "release"]),
    ("add", &["create", "connect"]),
    ("remove", &["delete", "disconnect"]),
];

/// Maximum number of suggested commands.
const MAX_SUGGESTIONS: usize = 3;

/// Returns the tree of commands, with its help.
pub(super) fn tree() -> Command {
    let root = Cli::command().mut_subcommands(|command| complete(command, "hanse"));
    let heading = root.get_styles().get_header();
    let literal = root.get_styles().get_literal();

    let mut text = String::from("{about}\n\n{usage-heading} {usage}\n");
    for (title, names) in GROUPS {
        let commands = Vec::from_iter(names.split(' ').filter_map(|name| root.find_subcommand(name)));
        if !commands.is_empty() {
            text.push_str(&format!("\n{heading}{title}:{heading:#}\n"));
        }
        for command in commands {
            let name = command.get_name();
            let about = command.get_about().cloned().unwrap_or_default();
            text.push_str(&format!("  {literal}{name:<17}{literal:#} {about}\n"));
        }
    }

    text.push_str(&format!("\n{heading}Options:{heading:#}\n{{options}}\n\n"));
    text.push_str("`hanse COMMAND --help` shows the options and examples of a command.{after-help}");
    root.help_template(text)
}

/// Returns the examples of `command`, which is run with the words in `path`, without those of its subcommands.
fn examples_of(command: &Command, path: &str) -> Vec<&'static str> {
    // The examples of `hanse create` are those of `hanse tenant create` too.
    let short = path.replace("hanse tenant ", "hanse ");

    let mut examples = Vec::new();
    for line in EXAMPLES.lines() {
        let Some(rest) = line.strip_prefix(path).or_else(|| line.strip_prefix(&short)) else {
            continue;
        };
        // The client lacks some subcommands, and every `--config`.
        if !cfg!(feature = "server") && rest.contains(" --config ") {
            continue;
        }

        let arguments_start = if command.has_subcommands() { " -" } else { " " };
        if rest.is_empty() || rest.starts_with(arguments_start) {
            examples.push(line);
        }
    }
    examples
}

/// Adds the examples to a command and its subcommands, and limits `-o name` to `list` and `get`.
fn complete(mut command: Command, parent: &str) -> Command {
    let path = format!("{parent} {}", command.get_name());
    let examples = examples_of(&command, &path);
    if !examples.is_empty() {
        let heading = *command.get_styles().get_header();
        command = command.after_help(format!("{heading}Examples:{heading:#}\n  {}", examples.join("\n  ")));
    }

    if !matches!(command.get_name(), "list" | "get") {
        command = command.mut_args(without_name_format);
    }
    command.mut_subcommands(|inner| complete(inner, &path))
}

fn without_name_format(arg: Arg) -> Arg {
    let mut formats = arg.get_value_parser().possible_values().into_iter().flatten();
    let has_name = arg.get_id() == "output" && formats.any(|format| format.get_name() == "name");
    drop(formats);
    let parser = PossibleValuesParser::new(["table", "wide", "json", "yaml"]);
    if has_name {
        arg.value_parser(parser.try_map(|name| Format::from_str(&name, false)))
    } else {
        arg
    }
}

/// Returns `command` and all visible commands below it, each with the words that run it.
pub(super) fn walk<'a>(command: &'a Command, path: &str) -> Vec<(String, &'a Command)> {
    let visible = command.get_subcommands().filter(|inner| !inner.is_hide_set());
    let below = visible.flat_map(|inner| walk(inner, &format!("{path} {}", inner.get_name())));
    std::iter::once((path.to_owned(), command)).chain(below).collect()
}

/// Adds to the error for an unknown command those that have its name elsewhere in the tree, or a synonym of it.
pub(super) fn with_suggestions(mut error: clap::Error, root: &Command) -> clap::Error {
    let Some(ContextValue::String(unknown)) = error.get(ContextKind::InvalidSubcommand) else {
        return error;
    };

    let mut parent = root;
    let mut path = "hanse".to_owned();
    for word in std::env::args_os().skip(1).take_while(|word| word != unknown.as_str()) {
        if let Some(inner) = parent.find_subcommand(word) {
            parent = inner;
            path = format!("{path} {}", inner.get_name());
        }
    }

    // Every command has an example, also those that the client leaves out.
    let asked = format!("{path} {unknown}");
    let is_known = |line: &str| format!("{line} ").starts_with(&format!("{asked} "));
    if !cfg!(feature = "server") && EXAMPLES.lines().any(is_known) {
        let message = format!("`{asked}` is not part of the client; run it with the full `hanse` on Linux\n");
        return clap::Error::raw(error.kind(), message);
    }

    let mut found = Vec::new();
    for (verb, synonyms) in SYNONYMS {
        if synonyms.contains(&unknown.as_str()) && parent.find_subcommand(verb).is_some() {
            found.push(format!("{path} {verb}"));
        }
    }
    for (words, command) in walk(parent, &path) {
        if command.get_name() == unknown {
            found.push(words);
        }
    }
    found.truncate(MAX_SUGGESTIONS);

    let tips = Vec::from_iter(found.iter().map(|path| StyledStr::from(format!("try `{path}`"))));

    if !tips.is_empty() {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(tips));
    }
    error
}
