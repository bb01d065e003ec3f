//! `hanse server join`: joins an installation as a new server, and writes the server's files.

use super::setup::{ServerDir, SetupArgs, server_error};
use crate::app::App;
use crate::client::BaseUrl;
use crate::output::progress::Step;
use crate::output::secret;
use clap::Args;
use hanse_base::supervisor::error_chain;
use hanse_crypto::pki::sha256_hex;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_server::ServerError;
use hanse_server::keys::keyring::KeyringFile;
use hanse_server::membership::founding;
use hanse_server::membership::join::{is_transient, request_join};
use hanse_server::membership::join_preview::request_preview;
use std::path::PathBuf;

/// File with the hash of the token that the server joined with. It identifies a repetition of the same command.
const TOKEN_HASH_FILE: &str = "join-token.sha256";

/// Options of `server join`.
#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// URL of a running server or of the load balancer, such as https://hanse.example.com:8443
    pub(crate) url: String,
    /// Region of the server, such as us [default: that of the token, if it has one]
    #[arg(long, value_name = "NAME")]
    pub(crate) region: Option<String>,
    /// File with the join token (mode 0600), or - for standard input [default: prompt]
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) setup: SetupArgs,
}

/// Joins the installation, and returns the path of the server's configuration.
pub(crate) async fn join(app: &App, args: &JoinArgs) -> Result<PathBuf> {
    let JoinArgs {
        url, token_file, setup, ..
    } = args;
    let url = BaseUrl::parse(url)?.to_string();
    let mut description = setup.describe(args.region.as_deref())?;

    let dir = ServerDir::new(&setup.dir)?;
    let _lock = files::lock_dir(dir.path())?;
    let existing = dir.completed(setup.name.as_deref())?;
    if existing.is_some() && setup.start {
        return Ok(dir.config());
    }

    let token = secret::read("Join token", token_file.as_deref())?;
    let token_hash = sha256_hex(token.trim().as_bytes());
    let hash_file = dir.path().join(TOKEN_HASH_FILE);
    if let Some(existing) = existing {
        if files::read(&hash_file)? != Some(token_hash) {
            return Err(already_member_error(&dir, &existing.name));
        }
        app.output
            .note("this server has already joined with this token; its configuration is unchanged");
    } else {
        if founding::has_data(&dir.data()) || founding::has_permit(&dir.data()) {
            return Err(dir.leftovers_error());
        }

        // A failure of the key service must be reported before the token is spent.
        let keyring_file = KeyringFile::prepare(&dir.tls(setup)?, &app.clock)
            .await
            .map_err(server_error)?;

        let key = dir.store_key()?;
        if description.name.is_empty() {
            let preview = Box::pin(request_preview(&url, &token, &key, description.clone(), &app.clock)).await;
            description.name = preview.map_err(request_error)?.name;
        }

        let mut step = Step::start(app.output, &app.clock, &format!("join as {}", description.name));
        step.set_status(&format!("contacting {url}"));
        let joined = Box::pin(request_join(&url, &token, &key, description, &app.clock)).await;
        let joined = joined.map_err(request_error)?;

        let config = dir.build_config(setup, &joined.assignment)?;
        keyring_file.install(&joined.keyring).map_err(server_error)?;
        files::write(&hash_file, token_hash.as_bytes(), files::PUBLIC)?;
        dir.complete(&config, &joined.cert_pem)?;
        step.done(&format!(
            "ID {}, region {}, {} members; once it has caught up, it votes if a voter is needed",
            config.id,
            config.region,
            config.members.len()
        ));

        for file in joined.assignment.files().iter().filter(|file| !file.exists()) {
            app.output.note(&format!(
                "the inherited settings refer to {}: copy it from another server, or this one will not start",
                file.display()
            ));
        }
    }

    if !setup.start {
        dir.print_start_command(app)?;
    }
    Ok(dir.config())
}

fn request_error(error: ServerError) -> Error {
    if !is_transient(&error) {
        return server_error(error);
    }
    Error::new(ErrorClass::Unreachable, error_chain(&error))
        .with_hint("check the URL and its port (8443 by default); you can retry until the token expires")
}

fn already_member_error(dir: &ServerDir, name: &str) -> Error {
    let message = format!(
        "{} exists: this server is already part of an installation",
        dir.config().display()
    );
    Error::new(ErrorClass::Conflict, message).with_hint(format!(
        "start it instead; to replace it, run `hanse server remove {name}` and join with an empty directory"
    ))
}
