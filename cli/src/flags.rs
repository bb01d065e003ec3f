//! Flags that several commands share.

use crate::duration::parse_timeout;
use crate::output::Format;
use clap::Args;
use hanse_api::name::{NameError, check_label, check_subdomain};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The `--output` flag.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct OutputArgs {
    /// Output format
    #[arg(short, long, value_enum, default_value_t)]
    pub(crate) output: Format,
}

/// Value names of the arguments that may begin with a project. A command has at most one such argument.
pub(crate) const TENANT: &str = "[PROJECT/]TENANT";
pub(crate) const NAME: &str = "[PROJECT/]NAME";
/// Group of the arguments without which a command needs no project.
pub(crate) const IN_PROJECT: &str = "in_project";

/// The `--project` flag of a command that needs a project. [`crate::current_project`] replaces its default.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProjectArgs {
    /// Name of the project [default: the current project]
    #[arg(
        short,
        long,
        default_value = "default",
        hide_default_value = true,
        value_name = "NAME"
    )]
    pub(crate) project: String,
}

/// The name of a tenant cluster, and its project.
#[derive(Clone, Debug, Args)]
pub(crate) struct TenantArgs {
    /// Name of the tenant cluster
    #[arg(value_name = TENANT, value_parser = parse_name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
}

/// The flags of a list that covers all projects until the user chooses one.
#[derive(Clone, Debug, Args)]
pub(crate) struct ProjectFilterArgs {
    /// Only show this project [default: the one that you have chosen, or else all]
    #[arg(short, long, value_name = "NAME")]
    project: Option<String>,
    /// Show all projects that you can see
    #[arg(short = 'A', long, conflicts_with = "project")]
    all_projects: bool,
}

impl ProjectFilterArgs {
    /// Returns the project, or `None` for all.
    pub(crate) fn project(&self) -> Option<&str> {
        self.project.as_deref().filter(|_| !self.all_projects)
    }
}

/// Splits `[PROJECT/]NAME`. Text of another form is a name that no object has.
pub(crate) fn split_name(text: &str) -> (Option<&str>, &str) {
    match text.split_once('/') {
        Some((project, name)) if check_label(project).is_ok() && !name.contains('/') => (Some(project), name),
        _ => (None, text),
    }
}

/// Parses `[PROJECT/]NAME` into the name. The project becomes the default of `--project`.
pub(crate) fn parse_name(text: &str) -> Result<String, Infallible> {
    Ok(split_name(text).1.to_owned())
}

/// Like [`parse_name`], but rejects a name that no object can have.
pub(crate) fn parse_valid_name(text: &str) -> Result<String, NameError> {
    let (_, name) = split_name(text);
    check_subdomain(name).map(|()| name.to_owned())
}

/// Parses a label selector. An empty one would select everything.
pub(crate) fn parse_selector(text: &str) -> Result<String, &'static str> {
    if text.contains(char::is_alphanumeric) {
        Ok(text.to_owned())
    } else {
        Err("expected a label selector, such as team=blue")
    }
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
