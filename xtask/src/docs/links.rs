//! Checks the links of the rendered pages, so that anchors are the ones that mdBook really wrote.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// Returns the links and images whose file or anchor is missing. Links to other sites are not followed.
pub(super) fn broken(pages: &BTreeMap<PathBuf, String>, exists: impl Fn(&Path) -> bool) -> Vec<String> {
    let mut broken = Vec::new();
    for (page, html) in pages {
        for link in targets(html).filter(|link| !link.contains(':')) {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let is_valid = resolve(page, path).is_some_and(|file| match pages.get(&file) {
                Some(html) => anchor.is_empty() || html.contains(&format!(" id=\"{anchor}\"")),
                None => exists(&file),
            });
            if !is_valid {
                broken.push(format!("{}: {link}", page.with_extension("md").display()));
            }
        }
    }
    broken
}

fn targets(html: &str) -> impl Iterator<Item = &str> {
    html.split('<').filter_map(|rest| {
        let tag = rest.split_once('>')?.0;
        let (_, value) = [" href=\"", " src=\"", " srcset=\""]
            .iter()
            .find_map(|name| tag.split_once(name))?;
        value.split('"').next()
    })
}

/// Returns the file that `link` on `page` leads to, or `None` if that is outside the site.
pub(super) fn resolve(page: &Path, link: &str) -> Option<PathBuf> {
    if link.is_empty() {
        return Some(page.to_owned());
    }
    let mut file = page.parent().filter(|_| !link.starts_with('/'))?.to_owned();
    for part in link.split('/') {
        match part {
            ".." => file = file.parent()?.to_owned(),
            "." => {}
            _ => file.push(part),
        }
    }
    Some(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_files_and_anchors_are_reported() {
        let html = r##"<a href="../b.html#x"><a href="https://example.com"><img src="yes.png">
            <a href="#x"><a href="../../b.html"><img src="no.png">"##;
        let pages = [
            ("d/a.html".into(), html.into()),
            ("b.html".into(), r#"<h1 id="x">"#.into()),
        ];
        let found = broken(&pages.into(), |file| file == Path::new("d/yes.png"));
        assert_eq!(found, ["d/a.md: #x", "d/a.md: ../../b.html", "d/a.md: no.png"]);
    }
}
