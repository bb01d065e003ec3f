//! Flags that several commands share.

use crate::duration::parse_timeout;
use crate::output::Format;
use clap::Args;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The `--output` flag.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct OutputArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: Format,
}

/// The `--project` flag.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProjectArgs {
    /// Name of the project
    #[arg(short, long, default_value = "default", value_name = "NAME")]
    pub(crate) project: String,
}

/// The `--kubeconfig` flag.
#[derive(Clone, Debug, Args)]
pub(crate) struct KubeconfigArgs {
    /// Path to the kubeconfig file [default: $KUBECONFIG, or ~/.kube/config]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
}

impl KubeconfigArgs {
    /// Returns the path, if the flag is set.
    pub(crate) fn path(&self) -> Option<&Path> {
        self.kubeconfig.as_deref()
    }
}

/// The `--timeout` flag.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct TimeoutArgs {
    /// Maximum time to wait, such as 90s or 5m
    #[arg(long, default_value = "5m", value_name = "TIME", value_parser = parse_timeout)]
    pub(crate) timeout: Duration,
}

/// Parses the value of a flag that has the form `KEY=VALUE`.
pub(crate) fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    let (key, value) = pair.ok_or("expected KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}
