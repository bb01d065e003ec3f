//! `hanse server init`: creates an installation and its first server (docs/design/servers.md#installation-on-machines).

use super::setup::{ServerDir, SetupArgs, config_text, server_error};
use crate::app::App;
use crate::client::http::HttpRequest;
use crate::client::{BaseUrl, HttpClient};
use crate::commands::fleet::server::join_command;
use crate::output::progress::Step;
use clap::{Args, value_parser};
use hanse_base::clock::timeout;
use hanse_crypto::seal::Sealer;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_local::generate::{ADMIN_KEY_ID, GenerateDeps, generate_ca, write_admin_key};
use hanse_net::http_client::Trust;
use hanse_server::ServerConfig;
use hanse_server::keys::keyring::{Keyring, KeyringFile};
use hanse_server::membership::founding::{self, Founder};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

/// Time to wait for an existing installation to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of requests to a URL that does not respond in time.
const PROBE_ATTEMPTS: u32 = 4;

/// Options of `server init`.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Region of the server, such as eu
    #[arg(long, value_name = "NAME")]
    pub(crate) region: String,
    #[command(flatten)]
    pub(crate) setup: SetupArgs,
    /// URL that clients and agents use, usually that of a load balancer [default: this server's]
    #[arg(long, value_name = "URL")]
    pub(crate) external_url: Option<String>,
    /// Minimum Raft election timeout: more than the longest round trip between servers
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = value_parser!(u64).range(200..=10_000))]
    pub(crate) election_timeout_ms: u64,
}

/// Creates the installation's files, and returns the path of the server's configuration.
pub(crate) async fn init(app: &App, args: &InitArgs) -> Result<PathBuf> {
    let mut server = args.setup.describe(Some(&args.region))?;
    if server.name.is_empty() {
        server.name = format!("{}-1", args.region);
    }
    let url = BaseUrl::parse(args.external_url.as_ref().unwrap_or(&server.gateway))?;
    let founder = Founder {
        server,
        external_url: url.to_string(),
        election_ms: args.election_timeout_ms,
    };

    let dir = ServerDir::new(&args.setup.dir)?;
    let config = dir.build_config(&args.setup, &founder.assignment())?;

    let _lock = files::lock_dir(dir.path())?;
    match dir.completed(args.setup.name.as_deref())? {
        Some(_) if args.setup.start => return Ok(dir.config()),
        Some(existing) => check_is_repetition(&dir, &existing, config)?,
        None => {
            // The permit is written first, so keys without one are not those of an interrupted `init`.
            let has_keys =
                config.tls.ca_key.exists() || config.tls.seal_key.exists() || config.tls.keyring_path().exists();
            if founding::has_data(&dir.data()) || (has_keys && !founding::has_permit(&dir.data())) {
                return Err(dir.leftovers_error());
            }

            let mut step = Step::start(app.output, &app.clock, &format!("initialize {}", config.name));
            if args.external_url.is_some() {
                step.set_status(&format!("checking that {url} is unused"));
                reject_running_installation(app, &url).await?;
            }
            create_files(app, &dir, &founder, config).await?;
            step.done(&format!("CA, keys and configuration are in {}", dir.path().display()));
        }
    }

    print_next_steps(app, &args.setup, &dir, &founder.server.gateway)?;
    Ok(dir.config())
}

/// Fails unless the same command has written `existing`, and the server has not run since. That command may have been
/// interrupted before it printed anything.
fn check_is_repetition(dir: &ServerDir, existing: &ServerConfig, mut requested: ServerConfig) -> Result<()> {
    requested.bootstrap = existing.bootstrap.clone();
    let hint = if !founding::has_permit(&existing.data_dir) {
        "`init` runs once per installation; add servers with `hanse server join`"
    } else if config_text(existing)? != config_text(&requested)? {
        "it has other settings and has never run; to replace it, delete the directory first"
    } else {
        return Ok(());
    };
    let message = format!("{} already has an installation", dir.path().display());
    Err(Error::new(ErrorClass::Conflict, message).with_hint(hint))
}

/// Fails if a Hanse server responds at `url`. Its CA is unknown, and the request carries no credentials.
async fn reject_running_installation(app: &App, url: &BaseUrl) -> Result<()> {
    let client = HttpClient::new(url.clone(), &Trust::Insecure, None, app.clock.clone())?;
    let request = HttpRequest::get("/version");

    let mut attempts = 0;
    let response = loop {
        attempts += 1;
        let started = app.clock.mono();
        if let Ok(Ok(response)) = timeout(app.clock.as_ref(), PROBE_TIMEOUT, client.send_once(&request)).await {
            break response;
        }

        // A quick failure is normal, because the load balancer has no server yet. A slow one may be a busy server.
        let was_quick = app.clock.mono().saturating_sub(started) < PROBE_TIMEOUT / 2;
        if was_quick || attempts == PROBE_ATTEMPTS {
            return Ok(());
        }
    };

    if serde_json::from_slice::<Value>(&response.body).is_ok_and(|version| version["hanseVersion"].is_string()) {
        let hint = format!("add this server to it with `{}`", join_command(&url.to_string(), None));
        return Err(Error::new(ErrorClass::Conflict, format!("{url} already has an installation")).with_hint(hint));
    }
    Ok(())
}

/// Writes all files. Keys from an interrupted attempt are replaced, because nothing has used them.
async fn create_files(app: &App, dir: &ServerDir, founder: &Founder, mut config: ServerConfig) -> Result<()> {
    let keyring_file = KeyringFile::prepare(&config.tls, &app.clock)
        .await
        .map_err(server_error)?;

    files::create_private_dir(&dir.data())?;
    founding::grant_permit(&dir.data()).map_err(server_error)?;

    let deps = GenerateDeps {
        rng: app.rng.as_ref(),
        now: app.clock.wall(),
    };
    let ca = generate_ca(&deps)?;
    let keyring = Keyring::new(ca.key_pair(), *Sealer::generate(deps.rng));
    keyring_file.install(&keyring).map_err(server_error)?;

    let admin_sha256 = write_admin_key(dir.path(), &deps)?;
    config.bootstrap.kubernetes_versions = true;
    config.bootstrap.admin_key_id = Some(ADMIN_KEY_ID.to_owned());
    config.bootstrap.admin_key_sha256 = Some(admin_sha256);

    let cert = founder.certificate(&ca, &dir.store_key()?, deps.now);
    dir.complete(&config, &cert.map_err(server_error)?)
}

fn print_next_steps(app: &App, args: &SetupArgs, dir: &ServerDir, url: &str) -> Result<()> {
    if !args.start {
        dir.print_start_command(app)?;
    }
    let trust = if args.has_public_certificate_for(&args.address)? {
        String::new()
    } else {
        format!(" --ca-file {}", dir.ca().display())
    };
    app.output.line(&format!(
        "\nLog in as the administrator:\n  hanse login {url}{trust} --access-key-file {}\n\n\
         To add a server, create a token:\n  hanse server token create\n\n\
         Then run this on the new machine, which asks for the token:\n  {}",
        dir.admin_key().display(),
        join_command(url, None),
    ))
}
