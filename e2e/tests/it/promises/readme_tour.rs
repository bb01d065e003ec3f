//! Runs the commands of the README's tour as they are written.

use anyhow::{Result, ensure};
use hanse_e2e::{Installation, guide};

#[test]
fn tour_works_as_written() -> Result<()> {
    let installation = Installation::new()?;
    installation.ensure_up()?;
    let blocks = guide::section(&crate::deploy::read("README.md"), "A five-minute tour")?;
    ensure!(blocks.len() >= 3, "the tour was not found");

    for block in blocks {
        installation.run(&block.script)?;
    }
    installation.finish()
}
