//! `hanse kit`: exports the recovery kit (docs/guides/backup.md#export-the-recovery-kit).

use super::backup::{PartialFile, PassphraseArgs, check_new_file, read_passphrase};
use crate::app::App;
use clap::{Args, Subcommand};
use hanse_base::supervisor::error_chain;
use hanse_local::error::{Error, Result};
use hanse_server::ServerError;
use hanse_server::kit::Exporter;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};

#[derive(Debug, Subcommand)]
pub(crate) enum KitCommand {
    /// Write the keys and settings that `hanse server restore` needs to an encrypted file (run on a server's host)
    Export(ExportArgs),
}

/// Options of `kit export`.
#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// Output file, which must not exist, or - for standard output
    file: PathBuf,
    /// Configuration of this machine's server
    #[arg(long, value_name = "FILE", default_value = "/var/lib/hanse/server.toml")]
    config: PathBuf,
    #[command(flatten)]
    passphrase: PassphraseArgs,
    /// Use only the files of a server that cannot run; the kit then names no bucket, and is not recorded
    #[arg(long)]
    offline: bool,
}

/// Runs a `kit` subcommand.
pub(crate) async fn run(app: &App, command: &KitCommand) -> Result<()> {
    match command {
        KitCommand::Export(args) => Box::pin(export(app, args)).await,
    }
}

async fn export(app: &App, args: &ExportArgs) -> Result<()> {
    let file = Some(args.file.as_path()).filter(|file| *file != Path::new("-"));
    match file {
        Some(file) => check_new_file(file)?,
        None if std::io::stdout().is_terminal() => {
            return Err(Error::usage("the kit is not printed to a terminal").with_hint("name a file instead of -"));
        }
        None => {}
    }

    let opened = Exporter::open(&args.config, &app.clock).await;
    let hint = "run this command on a server's machine, as root or as the server's user, and check --config";
    let mut exporter = opened.map_err(|error| failed(&error).with_hint(hint))?;
    if !args.offline {
        let hint = "start the server, or see `hanse doctor`. If it cannot run any more, add --offline";
        let added = exporter.add_storage().await;
        added.map_err(|error| failed(&error).with_hint(hint))?;
    }

    let passphrase = read_passphrase(&args.passphrase, true)?;
    let content = exporter.kit().encrypt(&passphrase).map_err(|error| failed(&error))?;
    match file {
        Some(file) => save(file, &content)?,
        None => app.output.write_bytes(&content)?,
    }

    if !args.offline {
        let hint = "the kit is complete, but `hanse doctor` does not know it; export another one";
        let recorded = exporter.record().await;
        recorded.map_err(|error| failed(&error).with_hint(hint))?;
    }

    let name = &exporter.kit().config.name;
    app.output.note(&format!(
        "exported the recovery kit of server {name}. With its passphrase, it gives full control of the installation: \
         keep both away from the servers and the backups. `hanse doctor` says when you need a new one"
    ));
    Ok(())
}

fn save(file: &Path, content: &[u8]) -> Result<()> {
    let mut partial = PartialFile::create(file)?;
    let mut sink = partial.sink(None)?;
    let written = sink.write_all(content).and_then(|()| sink.finish());
    written.map_err(|error| Error::io("write", file, &error))?;

    partial.sync()?;
    partial.persist(file)
}

fn failed(error: &ServerError) -> Error {
    Error::failed(error_chain(error))
}
