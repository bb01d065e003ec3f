//! `hanse login` and `hanse logout`.

use crate::app::App;
use crate::client::tls::Trust;
use crate::client::{BaseUrl, HttpClient, ManagementClient};
use crate::error::{Error, ErrorClass, Result};
use crate::files;
use crate::kubeconfig::entries;
use crate::kubeconfig::store::KubeconfigStore;
use crate::local::installation::Installation;
use crate::logins::{Login, Logins};
use crate::output::secret;
use crate::verbs::passwords;
use crate::verbs::sso::{self, LoginFlow};
use hanse_api::kinds::PROJECTS;
use serde_json::Value;
use std::io::IsTerminal as _;
use std::path::Path;
use zeroize::Zeroizing;

/// Options of `hanse login`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoginOptions<'a> {
    /// File with the access key, or `-` for standard input.
    pub(crate) access_key_file: Option<&'a Path>,
    pub(crate) ca_file: Option<&'a Path>,
    pub(crate) insecure: bool,
    /// User name and optional password file, for a password login.
    pub(crate) password: Option<(&'a str, Option<&'a Path>)>,
    /// Flow for a login through an identity provider.
    pub(crate) flow: Option<LoginFlow>,
}

/// Runs `hanse login`.
pub(crate) async fn login(app: &App, url: &str, options: LoginOptions<'_>) -> Result<()> {
    let base = BaseUrl::parse(url)?;
    let local = app
        .layout()
        .ok()
        .and_then(|layout| Installation::load(&layout).ok().flatten());
    let local = local.filter(|installation| installation.plan.url() == base.to_string());
    let ca = match (options.ca_file, &local) {
        (Some(path), _) => Some(files::read_required(path)?),
        (None, Some(installation)) if !options.insecure => Some(installation.ca()?),
        (None, _) => None,
    };
    let trust = match (&ca, options.insecure) {
        (_, true) => Trust::Insecure,
        (Some(pem), false) => Trust::Pinned(pem.clone()),
        (None, false) => Trust::System,
    };
    // Check that the server is reachable and trusted before asking for credentials.
    let anonymous = HttpClient::new(base.clone(), &trust, None, app.clock.clone())?;
    anonymous
        .connect()
        .await
        .map_err(|error| anonymous.to_user_error(&error))?;
    let access_key = match (
        options.password,
        choose_flow(&options, local.as_ref(), &anonymous).await,
    ) {
        (Some((user, file)), _) => {
            sso::password_login(&anonymous, user, &passwords::read_secret("Password", file)?).await?
        }
        (None, Some(flow)) => sso::access_key(app, &anonymous, flow).await?,
        (None, None) => read_key(options.access_key_file, local.as_ref())?,
    };
    let login = Login {
        server: base.to_string(),
        access_key,
        insecure: options.insecure,
        ca,
    };
    let management = ManagementClient::new(app.http(&login)?);
    verify_key(&management).await?;
    let mut logins = Logins::load()?;
    logins.set(login);
    logins.save()?;
    app.output.note(&format!("logged in to {base}"));
    if options.insecure {
        app.output.note(
            "warning: the server's certificate is not verified, so an attacker on the network could steal the \
                 access key",
        );
    }
    Ok(())
}

/// Chooses the identity provider flow, if any: the one requested, or the browser flow if the user would otherwise be
/// prompted for a key.
async fn choose_flow(
    options: &LoginOptions<'_>,
    local: Option<&Installation>,
    anonymous: &HttpClient,
) -> Option<LoginFlow> {
    let has_credentials = options.access_key_file.is_some()
        || options.password.is_some()
        || local.is_some()
        || !std::io::stdin().is_terminal();
    if options.flow.is_some() || has_credentials {
        return options.flow;
    }
    sso::has_provider(anonymous).await.then_some(LoginFlow::Browser)
}

/// Checks that the server accepts the key. A key that may not list projects is still valid.
async fn verify_key(management: &ManagementClient) -> Result<()> {
    match management.list::<Value>(&PROJECTS, None).await {
        Err(error) if error.kind() == ErrorClass::Denied && error.to_string().contains("rejected the access key") => {
            Err(Error::new(ErrorClass::Denied, error.to_string()).hint(
                "check that the key is complete; if it was revoked or has expired, ask an administrator for a \
                     new one",
            ))
        }
        Err(error) if error.kind() != ErrorClass::Denied => Err(error),
        Ok(_) | Err(_) => Ok(()),
    }
}

fn read_key(file: Option<&Path>, local: Option<&Installation>) -> Result<String> {
    let stdin = || secret::from_stdin("the access key");
    let text = match (file, local) {
        (Some(path), _) if path == Path::new("-") => stdin()?,
        (Some(path), _) => files::read_required(path).map(Zeroizing::new)?,
        (None, Some(installation)) => installation.admin_key().map(Zeroizing::new)?,
        (None, None) if std::io::stdin().is_terminal() => secret::prompt("Access key")?,
        (None, None) => stdin()?,
    };
    let key = text.trim();
    if key.is_empty() {
        return Err(Error::usage("the access key is empty")
            .hint("provide it with --access-key-file FILE, or on standard input"));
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
