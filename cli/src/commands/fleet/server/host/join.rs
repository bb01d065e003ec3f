//! `hanse server join`: joins an installation as a new server, and writes the server's files.

use super::install;
use super::setup::{MIN_SERVERS, ServerDir, SetupArgs, server_error};
use crate::app::App;
use crate::client::BaseUrl;
use crate::commands::fleet::install::checks;
use crate::output::progress::Step;
use crate::output::secret;
use clap::Args;
use hanse_api::fleet::ServerSpec;
use hanse_api::fleet::diagnostics::facts::Port;
use hanse_base::supervisor::error_chain;
use hanse_crypto::pki::sha256_hex;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_server::ServerError;
use hanse_server::diagnostics::ports;
use hanse_server::keys::keyring::KeyringFile;
use hanse_server::membership::founding;
use hanse_server::membership::join::{ServerDescription, is_transient, request_join};
use hanse_server::membership::join_preview::{JoinPreview, request_preview};
use std::path::PathBuf;
use zeroize::Zeroizing;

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

/// What a new server sends, and where.
struct JoinRequest {
    url: String,
    token: Zeroizing<String>,
    server: ServerDescription,
}

impl JoinRequest {
    /// Reads the token.
    fn new(args: &JoinArgs, url: &BaseUrl, server: ServerDescription) -> Result<Self> {
        Ok(Self {
            url: url.to_string(),
            token: secret::read("Join token", args.token_file.as_deref())?,
            server,
        })
    }

    fn token_hash(&self) -> String {
        sha256_hex(self.token.trim().as_bytes())
    }

    /// Asks what the request would do, and adopts the name that the server would have.
    async fn preview(&mut self, app: &App, dir: &ServerDir) -> Result<JoinPreview> {
        let key = dir.load_or_generate_key()?;
        let preview = request_preview(&self.url, &self.token, &key, self.server.clone(), &app.clock);
        let preview = Box::pin(preview).await.map_err(request_error)?;
        self.server.name.clone_from(&preview.name);
        Ok(preview)
    }
}

/// Joins the installation, and returns the path of the server's configuration.
pub(crate) async fn join(app: &App, args: &JoinArgs) -> Result<PathBuf> {
    let setup = &args.setup;
    let url = BaseUrl::parse(&args.url)?;
    let server = setup.describe(args.region.as_deref())?;

    let dir = ServerDir::new(&setup.dir)?;
    let _lock = files::lock_dir(dir.path())?;
    let existing = dir.completed(setup.name.as_deref())?;
    if existing.is_some() && setup.start {
        return Ok(dir.config());
    }

    let mut request = JoinRequest::new(args, &url, server)?;
    if let Some(existing) = existing {
        if files::read(&dir.token_hash())? != Some(request.token_hash()) {
            return Err(already_member_error(&dir, &existing.name));
        }
        app.output
            .note("this server has already joined with this token; its configuration is unchanged");
    } else {
        if setup.name.is_none() {
            request.preview(app, &dir).await?;
        }
        Box::pin(set_up(app, setup, &dir, request)).await?;
    }

    if !setup.start {
        dir.print_start_command(app)?;
    }
    Ok(dir.config())
}

/// Runs `hanse server join --install`.
pub(super) async fn join_and_install(app: &App, args: &JoinArgs) -> Result<()> {
    let setup = &args.setup;
    let url = BaseUrl::parse(&args.url)?;
    let server = setup.describe(args.region.as_deref())?;
    let dir = ServerDir::new(&setup.dir)?;

    let installer = install::prepare(app, setup)?;
    let request = match dir.completed(setup.name.as_deref())? {
        // `init` has run here, so resuming would start an installation of its own.
        Some(existing) if !dir.token_hash().exists() => return Err(already_member_error(&dir, &existing.name)),
        Some(existing) => {
            install::check_is_same_server(app, &existing, &server)?;
            None
        }
        None => Some(Box::pin(check(app, args, &dir, &url, server)).await?),
    };

    let _lock = files::lock_dir(dir.path())?;
    if let Some(request) = request {
        Box::pin(set_up(app, setup, &dir, request)).await?;
    }

    let config = Box::pin(install::start(app, &installer, setup, &dir)).await?.config;
    app.output.line(&format!("\n{} is running.", config.name))?;
    if config.members.len() < MIN_SERVERS {
        app.output
            .line("Two servers tolerate no failure. Unless a third has joined meanwhile, add it now.")?;
    }
    Ok(())
}

/// Checks this machine, the token, and the ports between the machine and the servers. It changes nothing.
async fn check(
    app: &App,
    args: &JoinArgs,
    dir: &ServerDir,
    url: &BaseUrl,
    server: ServerDescription,
) -> Result<JoinRequest> {
    let _raft_listener = install::check_machine(app, &args.setup, dir, &server).await?;
    checks::gateway(app, url).await?;

    // The prompt comes before the progress line, which a terminal redraws.
    let mut request = JoinRequest::new(args, url, server)?;
    let step = Step::start(app.output, &app.clock, "check the installation");
    let preview = request.preview(app, dir).await?;

    if let Some(reason) = &preview.raft.error {
        let message = format!("the servers cannot reach {}: {reason}", preview.raft.address);
        let hint = format!("open TCP port {} of this machine to all servers", args.setup.raft_port);
        return Err(Error::new(ErrorClass::Unreachable, message).with_hint(hint));
    }

    let peers = preview.peers.iter().map(|(name, peer)| check_peer(app, name, peer));
    futures::future::try_join_all(peers).await?;

    if let Some(file) = preview.files.iter().find(|file| !file.exists()) {
        let error = Error::usage(format!("the installation's settings refer to {}", file.display()));
        return Err(error.with_hint("copy that file from another server, and let the user hanse read it"));
    }
    if preview.is_host_name_taken && install::enrols_host(&args.setup) {
        let message = format!("this machine would replace the connected cluster {}", preview.name);
        return Err(Error::new(ErrorClass::Conflict, message).with_hint("choose another --name, or pass --no-host"));
    }

    step.done("token, clock and ports");
    Ok(request)
}

/// Checks that this machine reaches the ports of the server `name`.
async fn check_peer(app: &App, name: &str, peer: &ServerSpec) -> Result<()> {
    let gateway = BaseUrl::parse(&peer.gateway)?;
    let gateway = match gateway.host() {
        host if host.contains(':') => format!("[{host}]:{}", gateway.port()),
        host => format!("{host}:{}", gateway.port()),
    };

    let clock = &*app.clock;
    let (raft, gateway, tunnel) = tokio::join!(
        ports::tcp(&peer.raft, clock),
        ports::tcp(&gateway, clock),
        ports::quic(&peer.tunnel, clock)
    );

    for (purpose, Port { address, error }) in [("Raft port", raft), ("gateway", gateway)] {
        if let Some(reason) = error {
            let message = format!("cannot reach the {purpose} of {name}, {address}: {reason}");
            return Err(Error::new(ErrorClass::Unreachable, message).with_hint("open that TCP port to this machine"));
        }
    }
    if let Some(reason) = tunnel.error {
        app.output.warn(&format!(
            "cannot reach the UDP port of {name}, {}: {reason}; an agent on this machine uses TCP, which is slower",
            tunnel.address
        ));
    }
    Ok(())
}

/// Spends the token, and writes the server's files to a directory that has no configuration.
async fn set_up(app: &App, setup: &SetupArgs, dir: &ServerDir, request: JoinRequest) -> Result<()> {
    if founding::has_data(&dir.data()) || founding::has_permit(&dir.data()) {
        return Err(dir.leftovers_error());
    }

    // A failure of the key service must be reported before the token is spent.
    let keyring_file = KeyringFile::prepare(&dir.tls(setup)?, &app.clock)
        .await
        .map_err(server_error)?;

    let key = dir.store_key()?;
    let token_hash = request.token_hash();
    let JoinRequest { url, token, server } = request;
    let mut step = Step::start(app.output, &app.clock, &format!("join as {}", server.name));
    step.set_status(&format!("contacting {url}"));
    let joined = Box::pin(request_join(&url, &token, &key, server, &app.clock)).await;
    let joined = joined.map_err(request_error)?;

    let config = dir.build_config(setup, &joined.assignment)?;
    keyring_file.install(&joined.keyring).map_err(server_error)?;
    files::write(&dir.token_hash(), token_hash.as_bytes(), files::PUBLIC)?;
    dir.complete(&config, &joined.cert_pem)?;
    step.done(&format!(
        "ID {}, region {}, {} members",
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
    Ok(())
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
        "start it instead; to replace it, run `hanse server remove {name}` and `hanse server uninstall`, and join \
         with an empty directory"
    ))
}
