//! Turns the configuration, and the files that it names, into the gateway's settings.

use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::files;
use hanse_base::clock::SharedClock;
use hanse_crypto::seal::Sealer;
use hanse_gateway::{AuditSinkFiles, AuditSinks, Limits, LoginLimits, Oidc, OidcFiles, Rate, Revalidation};
use std::sync::Arc;
use std::time::Duration;

/// Returns a rate whose burst is one minute's allowance.
const fn rate(per_minute: u32) -> Rate {
    Rate {
        per_minute,
        burst: per_minute,
    }
}

pub(crate) fn limits(config: &ServerConfig) -> Limits {
    Limits {
        staleness: Duration::from_secs(config.gateway.max_staleness_seconds),
        election: config.raft.timing().request_timeout,
        audit: config.audit.retention(),
        key_lifetime: config.gateway.max_key_lifetime_seconds.map(Duration::from_secs),
        logins: LoginLimits {
            by_address: rate(config.gateway.failed_logins_per_minute),
            requests: rate(config.gateway.login_requests_per_minute),
            ..LoginLimits::default()
        },
        ..Limits::default()
    }
}

/// Sets up login: the configured identity providers with their secret files, providers defined as objects, and
/// passwords.
pub(crate) fn identity_providers(
    config: &ServerConfig,
    clock: &SharedClock,
    sealer: &Sealer,
) -> Result<Arc<Oidc>, ServerError> {
    let mut issuers = Vec::new();
    for issuer in &config.oidc {
        let secret = issuer.client_secret_file.as_deref();
        let ca = issuer.ca_file.as_deref();
        let files = OidcFiles {
            client_secret: secret
                .map(|path| files::read_secret("the secret of an identity provider", path))
                .transpose()?,
            ca: ca
                .map(|path| files::read_public("the CA certificate of an identity provider", path))
                .transpose()?,
        };
        issuers.push((issuer.clone(), files));
    }
    let session = Duration::from_secs(config.gateway.session_ttl_seconds);
    let url = &config.gateway.external_url;
    let oidc = Oidc::new(issuers, sealer.clone(), url, session, clock);
    let oidc = oidc.map_err(|error| ServerError::component("login setup", error))?;

    let revalidation = Revalidation {
        interval: Duration::from_secs(config.gateway.revalidation_interval_seconds),
        max_group_age: Duration::from_secs(config.gateway.max_group_age_seconds),
    };
    let oidc = oidc
        .with_passwords(config.gateway.password_logins)
        .with_emergency_users(config.gateway.emergency_users.clone())
        .with_revalidation(revalidation);
    Ok(Arc::new(oidc))
}

/// Creates the configured audit sinks, reading the files that they refer to.
pub(crate) fn audit_sinks(config: &ServerConfig, clock: &SharedClock) -> Result<AuditSinks, ServerError> {
    let mut sinks = Vec::new();
    for sink in &config.audit.sinks {
        let webhook = sink.webhook.as_ref();
        let token = webhook.and_then(|webhook| webhook.token_file.as_deref());
        let ca = webhook.and_then(|webhook| webhook.ca_file.as_deref());
        let files = AuditSinkFiles {
            token: token
                .map(|path| files::read_secret("the token of an audit sink", path))
                .transpose()?,
            ca: ca
                .map(|path| files::read_public("the CA certificate of an audit sink", path))
                .transpose()?,
        };
        sinks.push((sink.clone(), files));
    }
    AuditSinks::new(&config.name, sinks, clock).map_err(|error| ServerError::component("audit setup", error))
}
