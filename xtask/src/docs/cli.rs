//! Generates the command reference from the output of `hanse --help`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};

use crate::step;

/// Adds a page for each top-level command, and appends the overview to the index of those pages.
pub(super) fn add_reference(hanse: &Path, pages: &mut BTreeMap<PathBuf, String>) -> Result<()> {
    let overview = help(hanse, &[])?;
    let commands = subcommands(&overview);
    ensure!(
        !commands.is_empty(),
        "the help of {} lists no commands",
        hanse.display()
    );

    for name in commands {
        pages.insert(format!("docs/cli/{name}.md").into(), section(hanse, &[name])?);
    }
    *pages.entry("docs/cli/README.md".into()).or_default() += &format!("\n```text\n{overview}```\n");
    Ok(())
}

fn section(hanse: &Path, words: &[&str]) -> Result<String> {
    let help = help(hanse, words)?;
    let mut text = format!(
        "{} hanse {}\n\n```text\n{help}```\n\n",
        "#".repeat(words.len()),
        words.join(" ")
    );
    for name in subcommands(&help) {
        text += &section(hanse, &[words, &[name]].concat())?;
    }
    Ok(text)
}

fn help(hanse: &Path, words: &[&str]) -> Result<String> {
    // Help can show the values of environment variables, which must not be published.
    step::stdout(Command::new(hanse).env_clear().args(words).arg("--help"))
}

/// Returns the names in rows such as `  list  List tenant clusters`, under any heading.
fn subcommands(help: &str) -> Vec<&str> {
    help.lines()
        .filter_map(|line| Some(line.strip_prefix("  ")?.split_once("  ")?.0))
        .filter(|name| name.starts_with(char::is_lowercase) && !name.contains(' ') && *name != "help")
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_examples_are_not_commands() {
        let help = "Yours:\n  auto-sleep  Set\n  help  Print\n  <NAME>  Name\n  -h  Help\n  hanse list  # all\n";
        assert_eq!(subcommands(help), ["auto-sleep"]);
    }
}
