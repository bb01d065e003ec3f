//! Login with OpenID Connect. Hanse is a relying party of several identity providers, and is itself a provider for
//! other applications.
//!
//! - [`settings`], [`registry`]: configuration of the providers.
//! - [`provider`], [`http`]: requests to a provider and verification of its tokens.
//! - [`trial`]: test logins.
//! - [`person`], [`people`]: claim mapping and user provisioning.
//! - [`sessions`], [`logout`], [`logout_token`]: sessions and provider-initiated logout.
//! - [`sealed`]: state that the browser or client carries between steps.
//! - [`browser`], [`cookies`], [`pages`]: the browser flow.
//! - [`terminal`]: CLI and device logins.
//! - [`password`]: logins without a provider.
//! - [`issuer`]: Hanse as an OpenID provider.
//!
//! Servers keep no login state in memory, so any server can continue a login that another one started. A one-time value
//! is consumed in the same transaction as its effect.

mod browser;
mod cookies;
mod http;
mod issuer;
mod logout;
mod logout_token;
mod pages;
mod password;
mod people;
mod person;
mod provider;
mod registry;
mod sealed;
mod sessions;
mod settings;
mod terminal;
mod trial;

pub use settings::OidcIssuer;

pub(crate) use issuer::IssuerEndpoint;
pub(crate) use person::{ExternalUser, identity_name};
pub(crate) use provider::ProviderError;
pub(crate) use registry::{MAX_PROVIDERS, watch_providers};
pub(crate) use sealed::{Sealed, open, seal};
pub(crate) use sessions::ended_at;
pub(crate) use settings::{api_field_for, default_groups_claim, default_scopes, default_username_claim, match_all};
pub(crate) use trial::{is_provider_test, test_provider};

use crate::apiserver::backend::Backend;
use crate::apiserver::method_not_allowed;
use crate::body::{self, Body, Response};
use crate::error::GatewayError;
use crate::query::Query;
use ::http::header::RETRY_AFTER;
use ::http::{HeaderMap, Method, Request, StatusCode};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::Timestamp;
use hanse_api::status::Status;
use hanse_runtime::clock::SharedClock;
use hanse_runtime::seal::Sealer;
use people::LoginError;
use provider::Provider;
use registry::ProviderRegistry;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

/// Maximum body size of a login request.
const MAX_BODY_BYTES: usize = 16 * 1024;

/// Contents of the files that an [`OidcIssuer`] refers to.
#[derive(Clone, Default)]
pub struct OidcFiles {
    /// Client secret.
    pub client_secret: Option<String>,
    /// CA certificates of the provider, in PEM.
    pub ca: Option<String>,
}

impl fmt::Debug for OidcFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("OidcFiles(..)")
    }
}

/// Login configuration and identity providers of an installation.
pub struct Oidc {
    external_url: String,
    session_ttl: Duration,
    sealer: Sealer,
    registry: ProviderRegistry,
    /// True if password login is enabled.
    passwords: bool,
    /// Held while an ID token signing key is generated.
    key_generation_lock: tokio::sync::Mutex<()>,
}

impl fmt::Debug for Oidc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries(self.providers().iter().map(|p| &p.settings.id))
            .finish()
    }
}

impl Oidc {
    /// Creates the login configuration from the providers in the configuration file, the sealer that all servers share,
    /// the URL that browsers use, and the lifetime of login keys.
    ///
    /// # Errors
    ///
    /// Returns an error if the settings or CA certificates of a provider are invalid.
    pub fn new(
        issuers: Vec<(OidcIssuer, OidcFiles)>,
        sealer: Sealer,
        external_url: &str,
        session_ttl: Duration,
        clock: &SharedClock,
    ) -> Result<Self, GatewayError> {
        let external_url = external_url.trim_end_matches('/').to_owned();
        let make = |(settings, files): (OidcIssuer, OidcFiles)| {
            let secret = files.client_secret.map(|secret| secret.trim().to_owned());
            Provider::new(settings, secret, files.ca.as_deref(), &external_url, Arc::clone(clock)).map(Arc::new)
        };
        let configured = issuers.into_iter().map(make).collect::<Result<_, _>>()?;
        Ok(Self {
            registry: ProviderRegistry::new(configured, &external_url, clock),
            passwords: false,
            external_url,
            session_ttl,
            sealer,
            key_generation_lock: tokio::sync::Mutex::default(),
        })
    }

    /// Enables or disables password login.
    #[must_use]
    pub fn with_passwords(mut self, passwords: bool) -> Self {
        self.passwords = passwords;
        self
    }

    /// Returns the base URL that browsers use.
    pub(crate) fn external_url(&self) -> &str {
        &self.external_url
    }

    /// Returns a summary of the login methods for administrators. It contains no secrets.
    pub(crate) fn summary(&self) -> serde_json::Value {
        let connector = |p: &Arc<Provider>| {
            serde_json::json!({
                "id": p.settings.id, "displayName": p.settings.title(),
                "oidc": { "issuerUrl": p.settings.issuer, "clientId": p.settings.client_id },
            })
        };
        let connectors: Vec<_> = self.enabled_providers().iter().map(connector).collect();
        serde_json::json!({ "password": { "disabled": !self.passwords }, "connectors": connectors })
    }

    /// Verifies an ID token presented as API credentials. Returns its user and expiry time.
    pub(crate) async fn verify_bearer(&self, token: &str) -> Result<(ExternalUser, Timestamp), ProviderError> {
        // The issuer is not verified yet. It only selects the provider.
        let issuer = claimed_issuer(token).unwrap_or_default();
        let accepts_token = |p: &&Arc<Provider>| {
            let OidcIssuer {
                disabled,
                api_audiences,
                ..
            } = &p.settings;
            p.settings.issuer == issuer && !disabled && !api_audiences.is_empty()
        };
        match self.providers().iter().find(accepts_token) {
            Some(provider) => provider.verify_bearer(token).await,
            None => Err(ProviderError::Refused(
                "no provider accepts ID tokens of this issuer as credentials".into(),
            )),
        }
    }

    /// Returns true if any login method is configured, so that the login endpoints are served.
    pub(crate) fn is_enabled(&self) -> bool {
        self.passwords || !self.providers().is_empty()
    }

    /// Returns the ID of the provider from the configuration file that has this ID or issuer.
    pub(crate) fn configured_provider_id(&self, id: &str, issuer: &str) -> Option<&str> {
        self.registry
            .find_configured(id, issuer)
            .map(|settings| settings.id.as_str())
    }

    fn providers(&self) -> Arc<[Arc<Provider>]> {
        self.registry.all()
    }

    /// Returns the enabled providers.
    fn enabled_providers(&self) -> Vec<Arc<Provider>> {
        let all = self.providers();
        all.iter().filter(|p| !p.settings.disabled).cloned().collect()
    }

    fn provider(&self, id: &str) -> Option<Arc<Provider>> {
        self.providers().iter().find(|p| p.settings.id == id).cloned()
    }
}

fn claimed_issuer(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims: serde_json::Value = serde_json::from_slice(&claims).ok()?;
    claims["iss"].as_str().map(str::to_owned)
}

/// Endpoint of a login request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum LoginRoute {
    /// `/login`: page with a button for each provider.
    LoginPage,
    /// `/login/device`: page for entering a device's user code.
    DevicePage,
    /// `/spaces`: page that the `vcluster` CLI redirects the browser to after a login.
    DonePage,
    /// `/auth/info`: the available login methods, as JSON.
    Info,
    /// `/auth/<provider>/login`: redirects to the provider.
    Start(String),
    /// `/auth/<provider>/callback`: receives the provider's authorization response.
    Callback(String),
    /// `/auth/<provider>/backchannel-logout`: logout sent directly by the provider.
    BackChannelLogout(String),
    /// `/auth/<provider>/frontchannel-logout`: logout sent through the user's browser.
    FrontChannelLogout(String),
    /// `/auth/exchange`: exchanges a code for an access key.
    Exchange,
    /// `/auth/password/login`: logs in with a name and password.
    PasswordLogin,
    /// `/login/reset`: page for entering a new password.
    ResetPage,
    /// `/auth/password/reset`: sets a password with a reset code.
    SetPassword,
    /// `/auth/device/start`: starts a device login.
    DeviceStart,
    /// `/auth/device/poll`: polls for a device's access key.
    DevicePoll,
    /// `/auth/device/confirm`: the user approves a device.
    DeviceConfirm,
    /// `/oidc/...`: endpoints of Hanse's own OpenID provider.
    Issuer(IssuerEndpoint),
}

impl LoginRoute {
    /// Parses a raw request path.
    pub(crate) fn from_path(path: &str) -> Option<Self> {
        match path {
            "/login" => return Some(Self::LoginPage),
            "/login/device" => return Some(Self::DevicePage),
            "/login/reset" => return Some(Self::ResetPage),
            "/spaces" => return Some(Self::DonePage),
            _ => {}
        }
        if let Some(rest) = path.strip_prefix("/oidc/") {
            return IssuerEndpoint::from_path(rest).map(Self::Issuer);
        }
        let (head, tail) = path
            .strip_prefix("/auth/")
            .map(|p| p.split_once('/').unwrap_or((p, "")))?;
        match (head, tail) {
            ("info", "") => Some(Self::Info),
            ("exchange", "") => Some(Self::Exchange),
            ("password", "login") => Some(Self::PasswordLogin),
            ("password", "reset") => Some(Self::SetPassword),
            ("password", _) => None,
            ("device", "start") => Some(Self::DeviceStart),
            ("device", "poll") => Some(Self::DevicePoll),
            ("device", "confirm") => Some(Self::DeviceConfirm),
            (id, step) => {
                let id = hanse_api::name::check_label(id).ok().map(|()| id.to_owned())?;
                match step {
                    "login" => Some(Self::Start(id)),
                    "callback" => Some(Self::Callback(id)),
                    "backchannel-logout" => Some(Self::BackChannelLogout(id)),
                    "frontchannel-logout" => Some(Self::FrontChannelLogout(id)),
                    _ => None,
                }
            }
        }
    }

    const fn is_post(&self) -> bool {
        matches!(
            self,
            Self::Exchange
                | Self::DeviceStart
                | Self::DevicePoll
                | Self::DeviceConfirm
                | Self::BackChannelLogout(_)
                | Self::PasswordLogin
                | Self::SetPassword
        )
    }

    /// Returns the verb for the audit log.
    pub(crate) const fn verb(&self) -> &'static str {
        match self {
            Self::BackChannelLogout(_) | Self::FrontChannelLogout(_) => "logout",
            _ => "login",
        }
    }

    /// Returns true if a response with this status code means that credentials were rejected.
    pub(crate) const fn is_rejection(&self, code: u16) -> bool {
        // An invalid logout token gets a 400.
        matches!(code, 401 | 403) || code == 400 && matches!(self, Self::BackChannelLogout(_))
    }

    /// Returns true if the endpoint calls a provider or writes to the store.
    pub(crate) const fn is_expensive(&self) -> bool {
        match self {
            Self::Start(_) | Self::Callback(_) | Self::Exchange | Self::DeviceStart | Self::DeviceConfirm => true,
            Self::BackChannelLogout(_) | Self::FrontChannelLogout(_) | Self::PasswordLogin | Self::SetPassword => true,
            Self::Issuer(step) => step.is_expensive(),
            Self::LoginPage | Self::DevicePage | Self::DonePage | Self::Info | Self::DevicePoll | Self::ResetPage => {
                false
            }
        }
    }

    /// Returns true if the response is shown to a user in a browser.
    const fn is_browser_facing(&self) -> bool {
        match self {
            Self::Info | Self::Exchange | Self::DeviceStart | Self::DevicePoll | Self::BackChannelLogout(_) => false,
            Self::Issuer(step) => matches!(step, IssuerEndpoint::Authorize),
            Self::LoginPage | Self::DevicePage | Self::DonePage | Self::Start(_) | Self::Callback(_) => true,
            Self::DeviceConfirm | Self::FrontChannelLogout(_) => true,
            Self::ResetPage | Self::PasswordLogin | Self::SetPassword => true,
        }
    }
}

/// Handles an unauthenticated login request.
pub(crate) async fn serve(
    backend: &Backend,
    oidc: &Oidc,
    request: Request<Body>,
    (route, source): (LoginRoute, IpAddr),
) -> Result<Response, Box<Status>> {
    let handler = LoginHandler { oidc, backend, source };
    if let LoginRoute::Issuer(endpoint) = route {
        let (head, body) = request.into_parts();
        let result = handler.handle_issuer_request(endpoint, &head, body).await;
        return result.or_else(|error| render_error(error, route.is_browser_facing()));
    }
    let expected_method = if route.is_post() { Method::POST } else { Method::GET };
    if request.method() != expected_method {
        return Err(method_not_allowed());
    }
    let as_html = wants_html(&route, request.headers());
    let (head, body) = request.into_parts();
    let query = Query::parse(head.uri.query().unwrap_or_default()).unwrap_or_default();
    let result = if route.is_post() {
        let body = body::read(&head.headers, body, MAX_BODY_BYTES).await?;
        match route {
            LoginRoute::PasswordLogin => handler.password_login(&head.headers, &query, &body).await,
            LoginRoute::SetPassword => handler.reset_password(&head.headers, &body).await,
            _ => handler.handle_post(&route, &body).await,
        }
    } else {
        handler.handle_get(&route, &head.headers, &query).await
    };
    match result {
        Ok(response) => Ok(response),
        Err(error) => render_error(error, as_html),
    }
}

/// Returns true if the response should be HTML. Clients that send JSON get JSON.
fn wants_html(route: &LoginRoute, headers: &HeaderMap) -> bool {
    route.is_browser_facing() && !password::is_json(headers)
}

/// Renders the rejection of a login request as HTML or JSON, whichever the client expects.
pub(crate) fn render_rejection(
    route: &LoginRoute,
    headers: &HeaderMap,
    status: Box<Status>,
) -> Result<Response, Box<Status>> {
    render_error(LoginError::Status(status), wants_html(route, headers))
}

/// Context for handling one login request.
struct LoginHandler<'a> {
    oidc: &'a Oidc,
    backend: &'a Backend,
    /// IP address of the client.
    source: IpAddr,
}

/// Renders an error as an HTML page if `as_html` is set, and returns it as a `Status` otherwise.
fn render_error(error: LoginError, as_html: bool) -> Result<Response, Box<Status>> {
    use hanse_api::status::Reason;
    let status = match error {
        LoginError::Status(status) => status,
        LoginError::Refused(ProviderError::Refused(reason)) => Box::new(Status::new(Reason::Forbidden, reason)),
        LoginError::Refused(ProviderError::Unreachable(reason)) => {
            Box::new(Status::new(Reason::ServiceUnavailable, reason).retry_after(5))
        }
    };
    if !as_html {
        return Err(status);
    }
    let code = StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    let mut page = pages::error_page(code, &status.message);
    if let Some(seconds) = status.details.as_ref().and_then(|details| details.retry_after_seconds) {
        page.headers_mut().insert(RETRY_AFTER, seconds.into());
    }
    Ok(page)
}
