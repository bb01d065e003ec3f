//! Lets OpenTofu install a plugin without a provider registry.

use crate::command::Run as _;
use crate::paths::tool;
use anyhow::{Context as _, Result};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Creates a mirror of the plugin `hashicorp/NAME` in `dir`, and `dir/tofurc` for `TF_CLI_CONFIG_FILE`. Returns the
/// directories that OpenTofu then reads.
///
/// # Errors
///
/// Returns an error if OpenTofu fails, or a file cannot be written.
pub fn mirror_tofu_plugin(dir: &Path, name: &str) -> Result<Vec<PathBuf>> {
    fs::create_dir_all(dir)?;
    fs::write(dir.join("main.tf"), format!("provider {name:?} {{}}"))?;
    let listing = Command::new(tool("tofu")).arg("providers").current_dir(dir).run()?;
    let address = listing
        .split("provider[")
        .nth(1)
        .and_then(|rest| rest.split(']').next());

    let program = tool(&format!("terraform-provider-{name}")).canonicalize()?;
    // The program is in `VERSION/PLATFORM`.
    let package = program.parent().context("find the plugin's directory")?;
    let versions = program.ancestors().nth(3).context("find the plugin's versions")?;
    let address = address.context("find the plugin's address")?;
    let link = dir.join(address).join(package.strip_prefix(versions)?);
    fs::create_dir_all(link.parent().unwrap_or(dir))?;
    std::os::unix::fs::symlink(package, link)?;

    let mirror = format!("filesystem_mirror {{\npath = \"{}\"\n}}", dir.display());
    fs::write(dir.join("tofurc"), format!("provider_installation {{\n{mirror}\n}}"))?;
    Ok(vec![dir.to_owned(), package.to_owned()])
}
