//! `hanse server init`: creates an installation and its first server (docs/design/servers.md#installation-on-machines).

use super::install::{self, InstalledServer};
use super::setup::{MIN_SERVERS, ServerDir, SetupArgs, config_text, is_public_name, server_error};
use crate::app::App;
use crate::client::http::HttpRequest;
use crate::client::{BaseUrl, HttpClient, ManagementClient};
use crate::commands::fleet::server::create_join_token;
use crate::logins::{Login, Logins};
use crate::output::progress::Step;
use clap::{Args, value_parser};
use hanse_api::fleet::Server;
use hanse_api::fleet::server::join_command;
use hanse_api::requests::{JoinTokenRequest, TokenStatus};
use hanse_base::clock::timeout;
use hanse_crypto::seal::Sealer;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_local::generate::{ADMIN_KEY_ID, GenerateDeps, generate_ca, write_admin_key};
use hanse_net::http_client::Trust;
use hanse_server::ServerConfig;
use hanse_server::config::DEFAULT_ELECTION_MS;
use hanse_server::keys::keyring::{Keyring, KeyringFile};
use hanse_server::membership::founding::{self, Founder};
use serde_json::Value;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time to wait for an existing installation to respond.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of requests to a URL that does not respond in time.
const PROBE_ATTEMPTS: u32 = 4;
/// File beside the user's logins that has the token for the next servers.
const JOIN_TOKEN_FILE: &str = "join.token";

/// Options of `server init`.
#[derive(Debug, Args)]
pub(crate) struct InitArgs {
    /// Region of the server, such as eu
    #[arg(long, value_name = "NAME")]
    pub(crate) region: String,
    #[command(flatten)]
    pub(crate) setup: SetupArgs,
    /// URL for browsers and token issuers, such as that of a load balancer [default: this server's]
    #[arg(long, value_name = "URL")]
    pub(crate) external_url: Option<String>,
    /// Minimum Raft election timeout: more than the longest round trip between servers
    #[arg(long, value_name = "MS", default_value_t = DEFAULT_ELECTION_MS)]
    #[arg(value_parser = value_parser!(u64).range(200..=10_000))]
    pub(crate) election_timeout_ms: u64,
}

impl InitArgs {
    /// Validates the flags, and returns the first server.
    fn founder(&self) -> Result<Founder> {
        let mut server = self.setup.describe(Some(&self.region))?;
        if server.name.is_empty() {
            server.name = format!("{}-1", self.region);
        }

        let url = BaseUrl::parse(self.external_url.as_ref().unwrap_or(&server.gateway))?;
        Ok(Founder {
            server,
            external_url: url.to_string(),
            election_ms: self.election_timeout_ms,
        })
    }
}

/// Creates the installation's files, and returns the path of the server's configuration.
pub(crate) async fn init(app: &App, args: &InitArgs) -> Result<PathBuf> {
    let founder = args.founder()?;
    let dir = ServerDir::new(&args.setup.dir)?;
    let config = dir.build_config(&args.setup, &founder.assignment())?;

    let _lock = files::lock_dir(dir.path())?;
    match dir.completed(args.setup.name.as_deref())? {
        Some(_) if args.setup.start => return Ok(dir.config()),
        Some(existing) => check_is_repetition(&dir, &existing, config)?,
        None => Box::pin(set_up(app, args, &dir, &founder, config)).await?,
    }

    print_next_steps(app, &args.setup, &dir, &founder.server.gateway)?;
    Ok(dir.config())
}

/// Runs `hanse server init --install`.
pub(super) async fn init_and_install(app: &App, args: &InitArgs) -> Result<()> {
    let founder = args.founder()?;
    let dir = ServerDir::new(&args.setup.dir)?;
    let config = dir.build_config(&args.setup, &founder.assignment())?;

    let installer = install::prepare(app, &args.setup)?;
    if !dir.config().exists() {
        install::check_machine(app, &args.setup, &dir, &founder.server).await?;
    }

    let _lock = files::lock_dir(dir.path())?;
    match dir.completed(args.setup.name.as_deref())? {
        Some(_) if dir.token_hash().exists() => {
            let hint = "it has joined that installation; repeat its `hanse server join` instead";
            return Err(installation_exists_error(&dir, hint));
        }
        Some(existing) if args.external_url.is_some() && existing.gateway.external_url != founder.external_url => {
            let hint = format!("its --external-url is {}", existing.gateway.external_url);
            return Err(installation_exists_error(&dir, &hint));
        }
        Some(existing) => install::check_is_same_server(app, &existing, &founder.server)?,
        None => Box::pin(set_up(app, args, &dir, &founder, config)).await?,
    }

    let server = Box::pin(install::start(app, &installer, &args.setup, &dir)).await?;
    app.output.line(&format!("\n{} is running.", server.config.name))?;
    Box::pin(log_in_and_invite(app, &dir, &server)).await
}

/// Creates the files of an installation in a directory that has no configuration.
async fn set_up(app: &App, args: &InitArgs, dir: &ServerDir, founder: &Founder, config: ServerConfig) -> Result<()> {
    // The permit is written first, so keys without one are not those of an interrupted `init`.
    let has_keys = config.tls.ca_key.exists() || config.tls.seal_key.exists() || config.tls.keyring_path().exists();
    if founding::has_data(&dir.data()) || (has_keys && !founding::has_permit(&dir.data())) {
        return Err(dir.leftovers_error());
    }

    let mut step = Step::start(app.output, &app.clock, &format!("initialize {}", config.name));
    if args.external_url.is_some() {
        let url = BaseUrl::parse(&founder.external_url)?;
        step.set_status(&format!("checking that {url} is unused"));
        reject_running_installation(app, &url).await?;
    }
    create_files(app, dir, founder, config).await?;
    step.done(&format!("CA, keys and configuration are in {}", dir.path().display()));
    Ok(())
}

/// Logs the user in as the first administrator, and invites the servers that the installation still needs. It does
/// nothing once that administrator's key has been moved away or revoked.
pub(super) async fn log_in_and_invite(app: &App, dir: &ServerDir, server: &InstalledServer) -> Result<()> {
    let Some(key) = files::read(&dir.admin_key())? else {
        return Ok(());
    };

    let url = BaseUrl::parse(install::own_gateway(&server.config))?;
    let tls = &server.config.tls;
    let is_public = is_public_name(url.host(), tls.public_cert.as_deref(), tls.public_key.as_deref())?;
    let login = Login {
        server: url.to_string(),
        access_key: key.trim().to_owned(),
        insecure: false,
        ca: (!is_public).then(|| server.ca.clone()),
        gateways: Vec::new(),
    };

    let management = ManagementClient::new(app.http(&login)?);
    let servers = match management.api::<Server>().list().await {
        Err(error) if error.kind() == ErrorClass::Denied => {
            app.output.note(&format!("not logging in with admin.key: {error}"));
            return Ok(());
        }
        listed => listed?,
    };

    let mut logins = Logins::load()?;
    logins.set(login);
    logins.save()?;
    app.output.line(&format!("You are logged in to {url} as admin."))?;

    let token_file = logins.sibling(JOIN_TOKEN_FILE);
    match MIN_SERVERS.saturating_sub(servers.len()) {
        0 => files::remove(&token_file),
        missing => invite(app, &management, missing, &token_file).await,
    }
}

/// Creates a token for `count` servers in any region, and prints the command with which they join.
///
/// The token is shown only on a terminal, because other output often ends up in a log.
async fn invite(app: &App, management: &ManagementClient, count: usize, token_file: &Path) -> Result<()> {
    let request = JoinTokenRequest {
        uses: Some(count),
        ..JoinTokenRequest::default()
    };
    let created = create_join_token(management, None, &request).await?;
    let TokenStatus { token, expires } = &created.status;
    files::write(token_file, format!("{token}\n").as_bytes(), files::PRIVATE)?;

    app.output.line(&format!(
        "\nTo survive the loss of a region, run this on {count} more machine(s), each in a region of its own:\n\n  \
         {}\n\nIt asks for the token, which gives full control of the installation, and is valid until {expires}.\n\
         The token is in {}.",
        join_command(&management.http().base().to_string(), None),
        token_file.display(),
    ))?;
    if std::io::stdout().is_terminal() {
        app.output.line(&format!("\n  {token}"))?;
    }
    Ok(())
}

fn installation_exists_error(dir: &ServerDir, hint: &str) -> Error {
    let message = format!("{} already has an installation", dir.path().display());
    Error::new(ErrorClass::Conflict, message).with_hint(hint)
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
    Err(installation_exists_error(dir, hint))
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

/// Prints how to start the server at `url`, to log in, and to add servers.
pub(super) fn print_next_steps(app: &App, args: &SetupArgs, dir: &ServerDir, url: &str) -> Result<()> {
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
