//! `hanse login` and `hanse logout`.

mod sso;

use crate::app::App;
use crate::client::{BaseUrl, HttpClient, ManagementClient};
use crate::kubeconfig::entries;
use crate::kubeconfig::store::KubeconfigStore;
use crate::logins::{Login, Logins};
use crate::output::secret;
use clap::Args;
use hanse_api::access::Project;
use hanse_local::error::{Error, ErrorClass, Result};
use hanse_local::files;
use hanse_net::http_client::Trust;
use sso::LoginFlow;
use std::io::IsTerminal as _;
use std::path::{Path, PathBuf};
use zeroize::Zeroizing;

/// Options of `login`.
#[derive(Clone, Debug, Args)]
pub(crate) struct LoginArgs {
    /// URL of the installation, such as https://hanse.example.com
    pub(crate) url: String,
    /// File with the access key, or - for standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) access_key_file: Option<PathBuf>,
    /// File with the installation's CA certificate [default: the system trust store]
    #[arg(long, value_name = "FILE")]
    pub(crate) ca_file: Option<PathBuf>,
    /// Skip verification of the server's certificate
    #[arg(long, conflicts_with = "ca_file")]
    pub(crate) insecure: bool,
    /// Log in with a password, as the user with this name or email address
    #[arg(long, value_name = "NAME", conflicts_with = "access_key_file")]
    pub(crate) user: Option<String>,
    /// File with the password (mode 0600), or - for standard input [default: prompt]
    #[arg(long, value_name = "FILE", requires = "user")]
    pub(crate) password_file: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) flow: LoginFlowArgs,
}

/// Flags that select the flow for logging in through an identity provider.
#[derive(Clone, Copy, Debug, Args)]
#[group(multiple = false, conflicts_with_all = ["access_key_file", "user"])]
pub(crate) struct LoginFlowArgs {
    /// Log in through an identity provider, using the browser on this machine
    #[arg(long)]
    pub(crate) browser: bool,
    /// Log in through an identity provider, using any browser, and paste the resulting code here
    #[arg(long)]
    pub(crate) headless: bool,
    /// Log in through an identity provider, by approving a device code in any browser
    #[arg(long)]
    pub(crate) device: bool,
}

impl LoginFlowArgs {
    /// Returns the flow that the flags select, if any.
    const fn selected(self) -> Option<LoginFlow> {
        match self {
            Self { browser: true, .. } => Some(LoginFlow::Browser),
            Self { headless: true, .. } => Some(LoginFlow::Headless),
            Self { device: true, .. } => Some(LoginFlow::Device),
            Self { .. } => None,
        }
    }
}

/// The files with which the owner of a local installation logs in to it.
struct LocalFiles {
    ca: PathBuf,
    admin_key: PathBuf,
}

/// Returns the files of the installation on this machine, if `base` is its address.
#[cfg(feature = "server")]
fn local_installation(app: &App, base: &BaseUrl) -> Option<LocalFiles> {
    let layout = app.layout().ok()?;
    let installation = hanse_local::installation::Installation::load(&layout).ok()??;
    (installation.plan.url() == base.to_string()).then(|| LocalFiles {
        ca: layout.pki("ca.pem"),
        admin_key: layout.pki("admin.key"),
    })
}

/// Runs `hanse login`.
pub(crate) async fn login(app: &App, args: &LoginArgs) -> Result<()> {
    let base = BaseUrl::parse(&args.url)?;
    #[cfg(feature = "server")]
    let local = local_installation(app, &base);
    #[cfg(not(feature = "server"))]
    let local = None::<LocalFiles>;

    let ca = match (&args.ca_file, &local) {
        (Some(path), _) => Some(files::read_required(path)?),
        (None, Some(local)) if !args.insecure => Some(files::read_required(&local.ca)?),
        (None, _) => None,
    };
    let trust = match (&ca, args.insecure) {
        (_, true) => Trust::Insecure,
        (Some(pem), false) => Trust::Pinned(pem.clone()),
        (None, false) => Trust::System,
    };

    // Check that the server is reachable and trusted before asking for credentials.
    let anonymous = HttpClient::new(base.clone(), &trust, None, app.clock.clone())?;
    anonymous.check_connection().await?;

    let access_key = match (&args.user, choose_flow(args, local.as_ref(), &anonymous).await) {
        (Some(user), _) => {
            let password = secret::read("Password", args.password_file.as_deref())?;
            sso::password_login(&anonymous, user, &password).await?
        }
        (None, Some(flow)) => sso::access_key(app, &anonymous, flow).await?,
        (None, None) => read_key(args.access_key_file.as_deref(), local.as_ref())?,
    };

    let login = Login {
        server: base.to_string(),
        access_key,
        insecure: args.insecure,
        ca,
        gateways: Vec::new(),
    };
    let management = ManagementClient::new(app.http(&login)?);
    verify_key(&management).await?;

    let mut logins = Logins::load()?;
    logins.set(login);
    logins.save()?;

    app.output.note(&format!("logged in to {base}"));
    if args.insecure {
        app.output.note(
            "warning: the server's certificate is not verified, so an attacker on the network could steal the \
                 access key",
        );
    }
    Ok(())
}

/// Chooses the identity provider flow, if any: the one requested, or the browser flow if the user would otherwise be
/// prompted for a key.
async fn choose_flow(args: &LoginArgs, local: Option<&LocalFiles>, anonymous: &HttpClient) -> Option<LoginFlow> {
    let has_credentials =
        args.access_key_file.is_some() || args.user.is_some() || local.is_some() || !std::io::stdin().is_terminal();
    if args.flow.selected().is_some() || has_credentials {
        return args.flow.selected();
    }
    sso::has_provider(anonymous).await.then_some(LoginFlow::Browser)
}

/// Checks that the server accepts the key. A key that may not list projects is still valid.
async fn verify_key(management: &ManagementClient) -> Result<()> {
    match management.api::<Project>().list().await {
        Err(error) if error.kind() == ErrorClass::Denied && error.to_string().contains("rejected the access key") => {
            Err(Error::new(ErrorClass::Denied, error.to_string()).with_hint(
                "check that the key is complete; if it was revoked or has expired, ask an administrator for a \
                     new one",
            ))
        }
        Err(error) if error.kind() != ErrorClass::Denied => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn read_key(file: Option<&Path>, local: Option<&LocalFiles>) -> Result<String> {
    let stdin = || secret::from_stdin("the access key");
    let text = match (file, local) {
        (Some(path), _) if path == Path::new("-") => stdin()?,
        (Some(path), _) => files::read_required(path).map(Zeroizing::new)?,
        (None, Some(local)) => files::read_required(&local.admin_key).map(Zeroizing::new)?,
        (None, None) if std::io::stdin().is_terminal() => secret::prompt("Access key")?,
        (None, None) => stdin()?,
    };
    let key = text.trim();
    if key.is_empty() {
        return Err(Error::usage("the access key is empty")
            .with_hint("provide it with --access-key-file FILE, or on standard input"));
    }
    Ok(key.to_owned())
}

/// Runs `hanse logout`.
pub(crate) async fn logout(app: &App, kubeconfig: Option<&Path>) -> Result<()> {
    let mut logins = Logins::load()?;
    let server = match &app.server {
        Some(url) => Some(BaseUrl::parse(url)?.to_string()),
        None => logins.current().map(|l| l.server.clone()),
    };
    let Some(server) = server.filter(|s| logins.find(s).is_some()) else {
        app.output.note("you are not logged in");
        return Ok(());
    };

    remove_server_contexts(app, &server, kubeconfig).await?;
    logins.remove(&server);
    logins.save()?;

    app.output.note(&format!("logged out of {server}"));
    if let Some(next) = logins.current() {
        app.output.note(&format!("the current login is now {}", next.server));
    }
    Ok(())
}

/// Removes the contexts of `server`, and with them the access key, from the kubeconfig.
pub(crate) async fn remove_server_contexts(app: &App, server: &str, kubeconfig: Option<&Path>) -> Result<()> {
    let user = entries::user_name(server);
    let store = KubeconfigStore::find(kubeconfig, &app.clock)?;
    let changes = store
        .change(|config| entries::remove_contexts(config, |context, _| entries::uses_user(config, context, &user)))
        .await?;
    if !changes.is_empty() {
        app.output.note("removed its contexts from the kubeconfig");
    }
    Ok(())
}
