//! The identity providers: those in the server's configuration file, and the IdentityProvider objects, which
//! every server watches.

use super::provider::Provider;
use super::settings::OidcIssuer;
use crate::error::ProviderConfigError;
use futures::StreamExt as _;
use hanse_api::access::IdentityProvider;
use hanse_api::kinds::IDENTITY_PROVIDERS;
use hanse_api::status::{ApiResult, Reason, Status};
use hanse_apiserver::backend::Backend;
use hanse_base::backoff::Backoff;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::error_chain;
use hanse_state::objects::{ObjectKey, Page, StoredObject};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of IdentityProvider objects.
pub const MAX_PROVIDERS: usize = 32;

/// Providers built from objects, by name, with the revision of each object.
type LoadedProviders = BTreeMap<String, (i64, Arc<Provider>)>;

/// The current set of identity providers.
pub(crate) struct Providers {
    external_url: String,
    clock: SharedClock,
    /// Providers from the configuration file.
    configured: Vec<Arc<Provider>>,
    all: RwLock<Arc<[Arc<Provider>]>>,
}

impl Providers {
    pub(crate) fn new(configured: Vec<Arc<Provider>>, external_url: &str, clock: &SharedClock) -> Self {
        Self {
            external_url: external_url.to_owned(),
            clock: Arc::clone(clock),
            all: RwLock::new(configured.clone().into()),
            configured,
        }
    }

    pub(crate) fn all(&self) -> Arc<[Arc<Provider>]> {
        Arc::clone(&self.all.read())
    }

    /// Returns the provider from the configuration file that has this ID or issuer.
    pub(crate) fn find_configured(&self, id: &str, issuer: &str) -> Option<&OidcIssuer> {
        let same = |p: &&OidcIssuer| p.id == id || p.issuer == issuer;
        self.configured.iter().map(|p| &p.settings).find(same)
    }

    /// Replaces the providers that come from objects. A configured provider takes precedence over an object with the
    /// same ID or issuer, because an ID token names only its issuer and must map to exactly one provider.
    fn replace(&self, loaded: &LoadedProviders) {
        let mut all = self.configured.clone();
        for (_, provider) in loaded.values().take(MAX_PROVIDERS) {
            let settings = &provider.settings;
            let conflict = all
                .iter()
                .find(|p| p.settings.id == settings.id || p.settings.issuer == settings.issuer);
            match conflict {
                None => all.push(Arc::clone(provider)),
                Some(other) => tracing::warn!(
                    provider = settings.id,
                    conflicts_with = other.settings.id,
                    "ignoring an identity provider: another one has the same name or issuer"
                ),
            }
        }
        *self.all.write() = all.into();
    }

    /// Builds the provider that a stored object describes.
    fn build_provider(&self, backend: &Backend, stored: &StoredObject) -> ApiResult<Provider> {
        let unusable = |reason: String| {
            let message = format!("the identity provider {:?} cannot be used: {reason}", stored.name);
            Box::new(Status::new(Reason::InternalError, message))
        };

        let names = IDENTITY_PROVIDERS;
        let kind = backend.served_kinds.find(names.group, names.version, names.plural);
        let kind = kind.ok_or_else(|| unusable("its kind is not registered".into()))?;
        let object = backend.present(kind, Backend::parse(stored)?)?;
        let object: IdentityProvider = hanse_api::json::decode(&object).map_err(|error| unusable(error.to_string()))?;

        let non_empty = |text: &str| Some(text.to_owned()).filter(|text| !text.is_empty());
        let secret = non_empty(&object.spec.client_secret);
        let ca = non_empty(&object.spec.ca_certificates);
        let clock = Arc::clone(&self.clock);
        let provider = Provider::new((&object).into(), secret, ca.as_deref(), &self.external_url, clock);
        provider.map_err(|error: ProviderConfigError| unusable(error_chain(&error)))
    }

    /// Returns the named provider. For an object, it is built from the latest stored version, without cached metadata.
    pub(crate) async fn get_uncached(&self, backend: &Backend, name: &str) -> ApiResult<Option<Arc<Provider>>> {
        if let Some(provider) = self.configured.iter().find(|p| p.settings.id == name) {
            return Ok(Some(Arc::clone(provider)));
        }
        let key = ObjectKey::new(&IDENTITY_PROVIDERS, "", name);
        let stored = backend.objects.get(&key).await?;
        let built = stored.map(|stored| self.build_provider(backend, &stored)).transpose()?;
        Ok(built.map(Arc::new))
    }

    /// Reloads all objects. Providers whose objects are unchanged keep their cached metadata.
    async fn load(&self, backend: &Backend, current: &LoadedProviders) -> ApiResult<LoadedProviders> {
        let page = Page {
            limit: i64::try_from(MAX_PROVIDERS).unwrap_or(i64::MAX),
            local: true,
            ..Page::default()
        };
        let list = backend.objects.list(&IDENTITY_PROVIDERS, None, page).await?;

        let mut loaded = LoadedProviders::new();
        for stored in list.items {
            let same = current
                .get(&stored.name)
                .filter(|(revision, _)| *revision == stored.revision);
            let provider = match same {
                Some((_, provider)) => Arc::clone(provider),
                None => match self.build_provider(backend, &stored) {
                    Ok(provider) => Arc::new(provider),
                    Err(status) => {
                        tracing::error!(error = status.message, "ignoring an unusable identity provider");
                        continue;
                    }
                },
            };
            loaded.insert(stored.name.clone(), (stored.revision, provider));
        }
        Ok(loaded)
    }
}

/// Keeps `providers` up to date with the IdentityProvider objects. Never returns.
pub(crate) async fn watch_objects(providers: &Providers, backend: &Backend) {
    let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
    let mut current = LoadedProviders::new();

    loop {
        match backend.objects.api::<IdentityProvider>().watch(0).await {
            Ok(mut changes) => loop {
                // Load first, to cover objects that existed before the watch or changed between two watches.
                match providers.load(backend, &current).await {
                    Ok(loaded) => {
                        providers.replace(&loaded);
                        current = loaded;
                        backoff.reset();
                    }
                    Err(status) => {
                        tracing::warn!(error = status.message, "failed to load the identity providers");
                        break;
                    }
                }
                if changes.next().await.is_none() {
                    break;
                }
            },
            Err(error) => tracing::debug!(%error, "failed to watch the identity providers"),
        }
        backend.clock.sleep(backoff.next(backend.rng.as_ref())).await;
    }
}
