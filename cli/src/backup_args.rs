//! Command-line definitions of `backup` and `restore`.

use crate::args::{OutputArgs, ProjectArgs};
use clap::Args;
use std::path::PathBuf;

/// Source of the passphrase. It is never accepted as a command-line argument.
#[derive(Clone, Debug, Args)]
pub(crate) struct PassphraseArgs {
    /// File with the passphrase (mode 0600), or - for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) passphrase_file: Option<PathBuf>,
}

/// Options of `backup`.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupArgs {
    /// Output file, which must not exist
    pub(crate) file: PathBuf,
    /// Back up only the key space of this tenant cluster
    #[arg(long, value_name = "NAME")]
    pub(crate) tenant: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    /// Limit the transfer rate, in MiB per second, to reduce the impact on tenants
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) rate: Option<u32>,
    /// Encrypt the backup with a passphrase from --passphrase-file or a prompt
    #[arg(long)]
    pub(crate) encrypt: bool,
    #[command(flatten)]
    pub(crate) passphrase: PassphraseArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}

/// Options of `restore`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Backup file written by `hanse backup`
    pub(crate) file: PathBuf,
    /// Configuration of the server whose empty data directory is restored (repeat on every server, then start them)
    #[arg(long, value_name = "FILE", required_unless_present_any = ["check", "tenant"])]
    pub(crate) config: Option<PathBuf>,
    /// Only verify the file and show a summary of its contents
    #[arg(long, conflicts_with = "config")]
    pub(crate) check: bool,
    /// Restore this tenant cluster in the running installation, replacing its current data
    #[arg(long, value_name = "NAME", conflicts_with_all = ["config", "check"])]
    pub(crate) tenant: Option<String>,
    #[command(flatten)]
    pub(crate) project: ProjectArgs,
    #[command(flatten)]
    pub(crate) passphrase: PassphraseArgs,
    #[command(flatten)]
    pub(crate) output: OutputArgs,
}
