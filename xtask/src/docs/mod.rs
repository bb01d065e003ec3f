//! `cargo xtask docs`: builds the documentation site with mdBook.
//!
//! The site has the layout of the checkout, so the same relative links work in both.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::build::{self, Profile};
use crate::step::Step;
use crate::{cargo, tidy, tools};

mod cli;
mod links;
mod navigation;

/// Builds the site into `target/docs/site`, checks its links, and prints the path of its first page.
pub(crate) fn run() -> Result<()> {
    let mdbook = tools::programs::mdbook()?;
    let hanse = build::under_test(Profile::Dev)?;
    let root = cargo::root();
    let book = cargo::target_dir()?.join("docs");
    let source = book.join("src");
    let site = book.join("site");

    let step = Step::start("site", "building");
    tools::cache::remove_dir(&book)?;

    let mut pages = collect(&root, &source)?;
    cli::add_reference(&hanse, &mut pages)?;
    for (page, text) in &pages {
        write(&source.join(page), text)?;
    }

    write(&source.join("SUMMARY.md"), navigation::summary(&pages)?)?;
    fs::rename(source.join("docs/book.toml"), book.join("book.toml")).context("move book.toml")?;
    step.run(Command::new(mdbook).arg("build").arg(&book))?;

    let mut rendered = BTreeMap::new();
    for page in pages.keys().map(|page| page.with_extension("html")) {
        let html = fs::read_to_string(site.join(&page)).with_context(|| format!("read {}", page.display()))?;
        rendered.insert(page, html);
    }

    let broken = links::broken(&rendered, |file| site.join(file).exists());
    ensure!(
        broken.is_empty(),
        "these links have no target on the site:\n{}",
        broken.join("\n")
    );

    step.finish(&format!("{} pages", pages.len()));
    println!("{}", site.join("index.html").display());
    Ok(())
}

/// Returns the Markdown pages, and copies the other files of `docs/` and `deploy/` to `source`.
///
/// Guides link to folders of examples, so each folder of `deploy/` gets a list of its files.
fn collect(root: &Path, source: &Path) -> Result<BTreeMap<PathBuf, String>> {
    let mut pages = BTreeMap::new();
    let mut listings = BTreeMap::<PathBuf, BTreeSet<String>>::new();
    for file in tidy::list_files(root)? {
        let is_page = file.extension().is_some_and(|extension| extension == "md");
        let is_top_level_page = is_page && file.components().count() == 1;
        let is_included = is_top_level_page
            || ["docs", "deploy", "LICENSE", "web/README.md"]
                .iter()
                .any(|path| file.starts_with(path));
        if !is_included || !root.join(&file).is_file() {
            continue;
        }

        let bytes = fs::read(root.join(&file)).with_context(|| format!("read {}", file.display()))?;
        if is_page {
            pages.insert(file, String::from_utf8(bytes)?);
            continue;
        }

        write(&source.join(&file), bytes)?;
        for dir in file.ancestors().skip(1).filter(|dir| dir.starts_with("deploy")) {
            let item = format!("<li><a href=\"{0}\">{0}</a>\n", file.strip_prefix(dir)?.display());
            listings.entry(dir.to_owned()).or_default().insert(item);
        }
    }

    for (dir, items) in listings {
        let html = format!(
            "<!DOCTYPE html><title>{}</title><ul>{}</ul>",
            dir.display(),
            String::from_iter(items)
        );
        write(&source.join(dir).join("index.html"), html)?;
    }
    Ok(pages)
}

fn write(file: &Path, contents: impl AsRef<[u8]>) -> Result<()> {
    file.parent()
        .map_or(Ok(()), fs::create_dir_all)
        .and_then(|()| fs::write(file, contents))
        .with_context(|| format!("write {}", file.display()))
}
