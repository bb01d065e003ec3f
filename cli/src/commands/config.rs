//! `hanse config`: validates or prints the configuration of a server, agent or load balancer.

use crate::output::Output;
use clap::Subcommand;
use hanse_agent::AgentConfig;
use hanse_base::config::{Validate, load};
use hanse_local::error::{Error, Result};
use hanse_local::files;
use hanse_local::load_balancer::config::LoadBalancerConfig;
use hanse_server::ServerConfig;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Validate a configuration file and report all errors
    Check {
        /// Configuration file
        file: PathBuf,
    },
    /// Print a configuration file with all defaults filled in
    Dump {
        /// Configuration file
        file: PathBuf,
    },
}

/// Runs `config check` or `config dump`.
pub(crate) fn config(command: &ConfigCommand, output: &Output) -> Result<()> {
    let (file, dump) = match command {
        ConfigCommand::Check { file } => (file, false),
        ConfigCommand::Dump { file } => (file, true),
    };
    let text = files::read_required(file)?;
    let (kind, dumped) = match detect_kind(&text) {
        ConfigKind::Server => ("server", load_and_dump::<ServerConfig>(file)?),
        ConfigKind::Agent => ("agent", load_and_dump::<AgentConfig>(file)?),
        ConfigKind::LoadBalancer => ("load balancer", load_and_dump::<LoadBalancerConfig>(file)?),
    };
    if dump {
        output.print(&dumped)
    } else {
        output.line(&format!("{}: valid {kind} configuration", file.display()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConfigKind {
    Server,
    Agent,
    LoadBalancer,
}

/// Detects the type of a configuration by its distinguishing keys. Defaults to a server configuration.
fn detect_kind(text: &str) -> ConfigKind {
    let has = |key: &str| {
        text.lines().map(str::trim).any(|line| match key.strip_prefix('[') {
            Some(_) => line.starts_with(key),
            None => line
                .strip_prefix(key)
                .is_some_and(|rest| rest.trim_start().starts_with('=')),
        })
    };
    if has("[[backend]]") || has("listen") && !has("[gateway]") && !has("[raft]") && !has("[metrics]") {
        ConfigKind::LoadBalancer
    } else if has("cluster") || has("[[server]]") {
        ConfigKind::Agent
    } else {
        ConfigKind::Server
    }
}

fn load_and_dump<T: DeserializeOwned + Serialize + Validate>(file: &Path) -> Result<String> {
    let config: T = load(file).map_err(|e| Error::usage(e.to_string()))?;
    toml::to_string(&config).map_err(|e| Error::failed(format!("cannot serialize the configuration: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn config_kind_is_detected_by_keys() {
        for (text, expected) in [
            ("name = \"a\"\n[gateway]\nlisten = \"x\"\n", ConfigKind::Server),
            ("", ConfigKind::Server),
            ("cluster = \"eu\"\ndata_dir = \"x\"\n", ConfigKind::Agent),
            ("data_dir = \"x\"\n[[server]]\nname = \"a\"\n", ConfigKind::Agent),
            ("cluster = \"eu\"\n[metrics]\nlisten = \"x\"\n", ConfigKind::Agent),
            ("listen = \"x\"\n", ConfigKind::LoadBalancer),
            ("[[backend]]\n", ConfigKind::LoadBalancer),
        ] {
            assert_eq!(detect_kind(text), expected, "{text}");
        }
    }
}
