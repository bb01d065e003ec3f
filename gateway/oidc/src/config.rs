//! The login configuration of an installation: its identity providers and whether passwords are accepted.

use crate::error::ProviderConfigError;
use crate::relying_party::identity_check::Revalidation;
use crate::relying_party::provider::Provider;
use crate::relying_party::providers::{Providers, watch_objects};
use crate::relying_party::settings::OidcIssuer;
use async_trait::async_trait;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use hanse_api::Timestamp;
use hanse_apiserver::backend::Backend;
use hanse_auth::authn::id_token::{ExternalUser, IdTokenVerifier, ProviderError};
use hanse_base::clock::SharedClock;
use hanse_base::shutdown::Phase;
use hanse_base::supervisor::{Supervisor, TaskKind};
use hanse_crypto::seal::Sealer;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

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
    pub(crate) external_url: String,
    pub(crate) session_ttl: Duration,
    pub(crate) sealer: Sealer,
    pub(crate) providers: Providers,
    /// True if password login is enabled.
    pub(crate) passwords: bool,
    /// Users who may log in with a password even if it is not.
    emergency_users: Vec<String>,
    pub(crate) revalidation: Revalidation,
    /// Held while an ID token signing key is generated.
    pub(crate) key_generation_lock: tokio::sync::Mutex<()>,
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
    ) -> Result<Self, ProviderConfigError> {
        let external_url = external_url.trim_end_matches('/').to_owned();
        let make = |(settings, files): (OidcIssuer, OidcFiles)| {
            let secret = files.client_secret.map(|secret| secret.trim().to_owned());
            Provider::new(settings, secret, files.ca.as_deref(), &external_url, Arc::clone(clock)).map(Arc::new)
        };
        let configured = issuers.into_iter().map(make).collect::<Result<_, _>>()?;
        Ok(Self {
            providers: Providers::new(configured, &external_url, clock),
            passwords: false,
            emergency_users: Vec::new(),
            revalidation: Revalidation::DEFAULT,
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

    /// Sets the users who may log in with a password while password login is disabled.
    #[must_use]
    pub fn with_emergency_users(mut self, users: Vec<String>) -> Self {
        self.emergency_users = users;
        self
    }

    /// Sets the schedule on which identities are revalidated.
    #[must_use]
    pub fn with_revalidation(mut self, revalidation: Revalidation) -> Self {
        self.revalidation = revalidation;
        self
    }

    /// Returns true if any user may log in with a password.
    pub(crate) fn accepts_passwords(&self) -> bool {
        self.passwords || !self.emergency_users.is_empty()
    }

    /// Returns true if the user with this name may log in with a password.
    pub(crate) fn accepts_password_of(&self, user: &str) -> bool {
        self.passwords || self.emergency_users.iter().any(|name| name == user)
    }

    /// Returns the base URL that browsers use.
    pub fn external_url(&self) -> &str {
        &self.external_url
    }

    /// Returns the lifetime of login keys and browser sessions.
    pub const fn session_ttl(&self) -> Duration {
        self.session_ttl
    }

    /// Returns a summary of the login methods for administrators. It contains no secrets.
    pub fn summary(&self) -> serde_json::Value {
        let connector = |p: &Arc<Provider>| {
            serde_json::json!({
                "id": p.settings.id, "displayName": p.settings.title(),
                "oidc": { "issuerUrl": p.settings.issuer, "clientId": p.settings.client_id },
            })
        };
        let connectors: Vec<_> = self.enabled_providers().iter().map(connector).collect();
        serde_json::json!({ "password": { "disabled": !self.passwords }, "connectors": connectors })
    }

    /// Returns true if any login method is configured, so that the login endpoints are served.
    pub fn is_enabled(&self) -> bool {
        self.accepts_passwords() || !self.providers().is_empty()
    }

    /// Returns the ID of the provider from the configuration file that has this ID or issuer.
    pub fn configured_provider_id(&self, id: &str, issuer: &str) -> Option<&str> {
        self.providers
            .find_configured(id, issuer)
            .map(|settings| settings.id.as_str())
    }

    pub(crate) fn providers(&self) -> Arc<[Arc<Provider>]> {
        self.providers.all()
    }

    /// Returns the enabled providers.
    pub(crate) fn enabled_providers(&self) -> Vec<Arc<Provider>> {
        let all = self.providers();
        all.iter().filter(|p| !p.settings.disabled).cloned().collect()
    }

    pub(crate) fn provider(&self, id: &str) -> Option<Arc<Provider>> {
        self.providers().iter().find(|p| p.settings.id == id).cloned()
    }
}

fn claimed_issuer(token: &str) -> Option<String> {
    let claims = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    let claims = hanse_api::json::parse(&claims).ok()?;
    claims["iss"].as_str().map(str::to_owned)
}

#[async_trait]
impl IdTokenVerifier for Oidc {
    async fn verify_bearer(&self, token: &str) -> Result<(ExternalUser, Timestamp), ProviderError> {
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
}

/// Spawns the background watch on IdentityProvider objects.
pub fn watch_providers(oidc: &Arc<Oidc>, backend: &Backend, supervisor: &Supervisor) {
    let shutdown = supervisor.shutdown_token().phase(Phase::Drain);
    let oidc = Arc::clone(oidc);
    let backend = backend.clone();
    supervisor.spawn(TaskKind::BestEffort, "identity providers", async move {
        tokio::select! {
            () = shutdown.cancelled() => {}
            () = watch_objects(&oidc.providers, &backend) => {}
        }
        Ok(())
    });
}
