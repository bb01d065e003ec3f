//! The built web UI, `web/dist`, embedded as a table of files. `cargo xtask web` builds it.
//!
//! Only the binary depends on this crate, so a change of the UI recompiles nothing else. See
//! `docs/design/management-api.md#the-web-ui`.

/// The files of `dist`, as `build.rs` has listed them. Empty if the UI was not built.
static BUILT: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

static NOT_BUILT: &[(&str, &[u8])] = &[("index.html", NOT_BUILT_PAGE.as_bytes())];

const NOT_BUILT_PAGE: &str = r#"<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="color-scheme" content="light dark">
<link rel="icon" href="data:,">
<title>Hanse</title>
<main style="font: 16px/1.5 system-ui, sans-serif; max-width: 36rem; margin: 20vh auto; padding: 0 1rem">
<h1>This binary has no web UI</h1>
<p>It was compiled before the UI was built. The API and the command line work as usual.</p>
<p>To include the UI, run <code>cargo xtask web</code> in the checkout, build <code>hanse</code> again, and restart
the servers.</p>
</main>
</html>
"#;

/// Returns the path and content of every file of the UI. If the UI was not built, the only file is a page that says
/// how to build it.
pub fn files() -> &'static [(&'static str, &'static [u8])] {
    if BUILT.is_empty() { NOT_BUILT } else { BUILT }
}
