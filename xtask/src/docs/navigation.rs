//! Derives the site's navigation from the index of the guides.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::links;

const INDEX: &str = "docs/guides/README.md";

/// Returns mdBook's `SUMMARY.md`. Fails unless it has every page exactly once.
///
/// Headings become parts and groups, and table rows become pages. A `README.md` brings the other pages of its folder.
pub(super) fn summary(pages: &BTreeMap<PathBuf, String>) -> Result<String> {
    let mut unlisted = pages.clone();
    unlisted.remove(Path::new("README.md"));
    let index = unlisted
        .remove(Path::new(INDEX))
        .context("the index of the guides is missing")?;

    let mut summary = format!("[Hanse](README.md)\n[Contents]({INDEX})\n");
    let mut indent = "";
    for line in index.lines() {
        if let Some(part) = line.strip_prefix("## ") {
            summary += &format!("\n# {part}\n\n");
            indent = "";
        } else if let Some(group) = line.strip_prefix("### ") {
            summary += &format!("- [{group}]()\n");
            indent = "  ";
        } else if let Some((title, link)) = row(line) {
            let page = links::resolve(Path::new(INDEX), link).filter(|page| unlisted.remove(page).is_some());
            let page = page.with_context(|| format!("{INDEX} lists {link} twice, or that page does not exist"))?;
            summary += &format!("{indent}- [{title}]({})\n", page.display());

            let is_child = |other: &Path| page.ends_with("README.md") && other.parent() == page.parent();
            for (child, text) in unlisted.extract_if(.., |other, _| is_child(other)) {
                let title = text.lines().find_map(|line| line.strip_prefix("# "));
                let title = title.with_context(|| format!("{} has no title", child.display()))?;
                summary += &format!("{indent}  - [{title}]({})\n", child.display());
            }
        }
    }

    ensure!(unlisted.is_empty(), "add these pages to {INDEX}: {:?}", unlisted.keys());
    Ok(summary)
}

/// Returns the title and the target of the link in the first cell of a table row.
fn row(line: &str) -> Option<(&str, &str)> {
    line.strip_prefix("| [")?.split_once(") |")?.0.split_once("](")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_page_must_be_reachable_from_the_index() {
        let index = "## Part\n### Group\n| [API](../api/README.md) | Text |";
        let pages = [(INDEX, index), ("docs/api/README.md", ""), ("docs/api/a.md", "# A")];
        let mut pages = BTreeMap::from(pages.map(|(page, text)| (page.into(), text.into())));
        let expected = "# Part\n\n- [Group]()\n  - [API](docs/api/README.md)\n    - [A](docs/api/a.md)\n";
        assert!(summary(&pages).unwrap().ends_with(expected));
        pages.insert("docs/guides/new.md".into(), String::new());
        assert!(summary(&pages).unwrap_err().to_string().contains("new.md"));
    }
}
