//! Runs the unit tests and the browser tests of the web UI, and `cargo xtask screenshots`.

use std::process::Command;

use anyhow::Result;

use crate::build::{self, Profile};
use crate::web::{dir, list_files, script};
use crate::{cargo, step, tools};

/// Options of `cargo xtask screenshots`.
#[derive(clap::Args)]
pub(crate) struct ScreenshotOptions {
    /// Write every page, in both themes and at two widths, to target/screenshots instead
    #[arg(long)]
    all: bool,
}

/// A set of tests of the web UI.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Set {
    Unit,
    /// The few browser tests that have the tag `@main`.
    Journeys,
    /// All other browser tests, including the accessibility scan of every page.
    Slow,
}

impl Set {
    /// Returns true if the path of one of the test files contains `name`.
    pub(crate) fn has_file(self, name: &str) -> Result<bool> {
        let (subdir, infix) = if self == Self::Unit {
            ("src", ".test.")
        } else {
            ("e2e", ".spec.")
        };
        let files = list_files(&dir().join(subdir))?;
        let mut paths = files.iter().filter_map(|file| file.strip_prefix(dir()).ok()?.to_str());
        Ok(paths.any(|path| path.contains(infix) && path.contains(name)))
    }

    /// Builds what the tests need, and returns the command that runs them.
    pub(crate) fn command(self) -> Result<Command> {
        let (mut command, report) = match self {
            Self::Unit => (script(&dir(), "test")?, "unit.xml"),
            Self::Journeys => (browser_script("e2e")?, "journeys.xml"),
            Self::Slow => (browser_script("e2e:slow")?, "slow.xml"),
        };
        command.env("HANSE_JUNIT_FILE", cargo::root().join("target/web-tests").join(report));
        Ok(command)
    }
}

/// Takes screenshots of a temporary installation with demo data.
pub(crate) fn screenshots(options: &ScreenshotOptions) -> Result<()> {
    let mut command = browser_script("screenshots")?;
    let output = if options.all {
        let output = cargo::target_dir()?.join("screenshots");
        command.env("HANSE_SCREENSHOTS", &output);
        output
    } else {
        command.env_remove("HANSE_SCREENSHOTS");
        cargo::root().join("docs/images")
    };
    step::run_visibly("the screenshots", &mut command)?;
    eprintln!("screenshots: written to {}", output.display());
    Ok(())
}

/// Builds the binary, and returns a command for a script that starts an installation and opens it in a browser.
fn browser_script(name: &str) -> Result<Command> {
    tools::ensure_browser_test_tools()?;
    let binary = build::under_test(Profile::Dev)?;
    let mut command = script(&dir(), name)?;
    command.env("HANSE_BIN", binary);
    // With these, the script would use another installation or another build of the UI than the one just built.
    command.env_remove("HANSE_URL").env_remove("HANSE_UI_DIST");
    Ok(command)
}
