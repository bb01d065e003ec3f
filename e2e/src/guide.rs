//! Reads the code blocks of a Markdown guide, so that tests can run its commands as they are written.
//!
//! Tests run the blocks whose language is `sh`. A first line such as `# On us-1 and ap-1` says where a block runs.

use anyhow::{Context as _, Result, ensure};

/// A fenced code block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    /// The last second-level heading before the block.
    pub section: String,
    /// The hosts that the first line names, if any.
    pub hosts: Vec<String>,
    /// The content, without the indentation of its fence.
    pub script: String,
}

/// Returns the `sh` blocks of `markdown`, in order.
pub fn blocks(markdown: &str) -> Vec<Block> {
    blocks_in(markdown, "sh")
}

/// Returns the `sh` blocks under the second-level heading `heading`.
///
/// # Errors
///
/// Returns an error if there are none, so that a renamed section does not go untested.
pub fn section(markdown: &str, heading: &str) -> Result<Vec<Block>> {
    let mut blocks = blocks(markdown);
    blocks.retain(|block| block.section == heading);
    ensure!(!blocks.is_empty(), "the guide has no commands under {heading:?}");
    Ok(blocks)
}

/// Returns the content of the first block in `language`, such as a configuration file.
///
/// # Errors
///
/// Returns an error if there is none.
pub fn file(markdown: &str, language: &str) -> Result<String> {
    let first = blocks_in(markdown, language).into_iter().next();
    Ok(first
        .with_context(|| format!("the guide has no {language} block"))?
        .script)
}

fn blocks_in(markdown: &str, language: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut section = "";
    let mut lines = markdown.lines();
    while let Some(line) = lines.next() {
        section = line.strip_prefix("## ").unwrap_or(section);
        let Some((indent, info)) = line.split_once("```").filter(|(indent, _)| indent.trim().is_empty()) else {
            continue;
        };
        let content = lines.by_ref().take_while(|line| line.trim() != "```");
        let script: String = content
            .flat_map(|line| [line.strip_prefix(indent).unwrap_or(line), "\n"])
            .collect();
        if info == language {
            blocks.push(Block {
                section: section.to_owned(),
                hosts: hosts(&script),
                script,
            });
        }
    }
    blocks
}

fn hosts(script: &str) -> Vec<String> {
    let list = script.lines().next().and_then(|line| line.strip_prefix("# On "));
    let words = list.unwrap_or_default().split([' ', ',', ':']);
    words
        .filter(|word| !matches!(*word, "" | "and"))
        .map(str::to_owned)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const GUIDE: &str = "## One\n```text\n## Output\n```\n```sh\nls\n```\n\
                         ## Two\n1. Step\n   ```sh\n   # On a, b and c\n     id\n   ```\n```shell\nreboot\n```\n";

    #[test]
    fn only_sh_blocks_are_commands() {
        let [first, second] = blocks(GUIDE).try_into().unwrap();
        assert_eq!((first.section.as_str(), first.script.as_str()), ("One", "ls\n"));
        assert!(first.hosts.is_empty());
        assert_eq!(second.hosts, ["a", "b", "c"]);
        assert_eq!(second.script, "# On a, b and c\n  id\n");
        assert_eq!(file(GUIDE, "shell").unwrap(), "reboot\n");
    }

    #[test]
    fn missing_section_is_an_error() {
        assert_eq!(section(GUIDE, "Two").unwrap().len(), 1);
        assert!(section(GUIDE, "Output").is_err());
    }
}
