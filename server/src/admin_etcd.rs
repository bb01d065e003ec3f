//! The administrators' etcd endpoint, which gives `etcdctl` and similar tools access to tenant stores.
//!
//! A client certificate names one tenant cluster and grants access to its keys only. Certificates are issued on a
//! server's host, where the CA key is available.

use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::etcd_listener;
use crate::files;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::intent::KeyPair;
use hanse_api::kinds::TENANT_STORES;
use hanse_api::name::project_namespace;
use hanse_api::resources::TenantStore;
use hanse_etcd::{AccessPolicy, ClientAuthorizer, EtcdListener, ListenerSettings, ListenerTls};
use hanse_runtime::clock::SharedClock;
use hanse_runtime::pki::{Ca, LeafSpec};
use hanse_runtime::supervisor::{Supervisor, error_chain};
use hanse_state::objects::{ObjectKey, Objects};
use hanse_state::{Access, Store};
use hanse_tunnel::identity::Identity;
use rustls::pki_types::CertificateDer;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Lifetime of a client certificate in days. It cannot be revoked.
const CERT_VALIDITY_DAYS: u32 = 1;

/// Starts serving the endpoint.
pub(crate) fn open(
    config: &ServerConfig,
    listener: TcpListener,
    tls: ListenerTls,
    (store, objects): (Arc<dyn Store>, Objects),
    (supervisor, clock): (&Supervisor, &SharedClock),
) {
    let etcd_listener = EtcdListener {
        socket: listener.into(),
        tls: Some(tls),
        access_policy: AccessPolicy::ByCertificate(Arc::new(TenantCertAuthorizer(objects))),
        admin: None,
        settings: ListenerSettings {
            spool: Some(config.data_dir.join("snapshots")),
            ..ListenerSettings::default()
        },
    };
    etcd_listener::spawn_listener((etcd_listener, store), "admin etcd endpoint", (supervisor, clock));
}

/// Authorizes a client for the key space of the tenant cluster that its certificate names.
#[derive(Debug)]
struct TenantCertAuthorizer(Objects);

#[async_trait]
impl ClientAuthorizer for TenantCertAuthorizer {
    async fn authorize(&self, certificate: &CertificateDer<'_>) -> Result<Access, String> {
        let identity = Identity::from_cert(certificate).map_err(|error| error.to_string())?;
        let Identity::Operator { project, tenant } = &identity else {
            return Err(format!("{identity} is not an operator certificate"));
        };
        let key = ObjectKey::new(&TENANT_STORES, project_namespace(project), tenant);
        // Read locally first, because an emergency endpoint must work without a quorum. A store that was just created
        // needs a linearizable read.
        let found = match self.0.get_local(&key).await.map_err(|error| error_chain(&error))? {
            Some(found) => Some(found),
            None => self.0.get(&key).await.map_err(|error| error_chain(&error))?,
        };
        let found = found.ok_or_else(|| format!("tenant cluster {project}/{tenant} has no store"))?;
        let store: TenantStore = serde_json::from_slice(&found.value).map_err(|error| error.to_string())?;
        if predates(certificate, store.metadata.creation_timestamp)? {
            return Err(format!(
                "the certificate is older than tenant cluster {project}/{tenant}; issue a new one"
            ));
        }
        tracing::info!(project, tenant, "an administrator connected to a tenant's store");
        Ok(Access::tenant(store.spec.tenant))
    }
}

/// Returns true if a certificate was issued before a tenant's store was `created`, and so for an earlier tenant cluster
/// with that name. Certificates are issued offline, where the UID is unknown.
fn predates(certificate: &CertificateDer<'_>, created: Option<Timestamp>) -> Result<bool, String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|error| error.to_string())?;
    // The start of the validity period is backdated, so the time of issue is derived from its end.
    let issued = parsed.validity().not_after.timestamp() - i64::from(CERT_VALIDITY_DAYS) * 24 * 3600;
    Ok(created.is_some_and(|created| issued < created.as_millis() / 1000))
}

/// Credentials for the administrators' etcd endpoint, valid for one tenant cluster.
#[derive(Debug)]
pub struct EtcdCredentials {
    /// URL of the endpoint.
    pub url: String,
    /// The installation's CA certificate, in PEM format.
    pub ca_pem: String,
    /// Client certificate and key, in PEM format.
    pub pair: KeyPair,
}

/// Issues credentials for one tenant cluster. It must run on the host of the server that `config` describes.
///
/// # Errors
///
/// Returns an error if the endpoint is not configured, or the CA cannot be loaded or cannot sign.
pub fn issue_credentials(
    config: &ServerConfig,
    project: &str,
    tenant: &str,
    now: Timestamp,
) -> Result<EtcdCredentials, ServerError> {
    let Some(store) = &config.store else {
        let cause = "it is not enabled on this server: add `[store]` and `listen = \"127.0.0.1:8446\"` to its \
             configuration and restart it";
        return Err(ServerError::component("the admin etcd endpoint", cause));
    };
    let identity = Identity::Operator {
        project: project.to_owned(),
        tenant: tenant.to_owned(),
    };
    let ca_pem = files::read_public("the CA certificate", &config.tls.ca)?;
    let ca_key = files::read_secret("the CA key", &config.tls.ca_key)?;
    let cause = |error| ServerError::component("issuing the certificate", error);
    let spec = LeafSpec {
        common_name: "operator".to_owned(),
        uris: vec![identity.uri()],
        client: true,
        days: CERT_VALIDITY_DAYS,
        ..LeafSpec::default()
    };
    let pair = Ca::load(&ca_pem, &ca_key)
        .and_then(|ca| ca.issue(&spec, now))
        .map_err(cause)?;
    let url = format!("https://{}", advertised_address(config, store.listen));
    Ok(EtcdCredentials { url, ca_pem, pair })
}

/// Returns the address that clients use for `listen`. For a wildcard address, the host of the Raft address is used.
fn advertised_address(config: &ServerConfig, listen: SocketAddr) -> String {
    let raft = config.own_member().map(|member| member.raft.as_str());
    match raft.and_then(|raft| raft.rsplit_once(':')) {
        Some((host, _)) if listen.ip().is_unspecified() => format!("{host}:{}", listen.port()),
        _ => listen.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use hanse_runtime::pki::load_certs;
    use hanse_tunnel::testing::TestPki;

    #[test]
    fn certificate_is_rejected_for_a_tenant_that_was_created_later() {
        let at = |seconds: i64| Timestamp::from_millis((1_700_000_000 + seconds) * 1000);
        let spec = LeafSpec {
            client: true,
            days: CERT_VALIDITY_DAYS,
            ..LeafSpec::default()
        };
        let pair = TestPki::new(at(0)).unwrap().authority().issue(&spec, at(10)).unwrap();
        let certificate = &load_certs(&pair.cert).unwrap()[0];
        assert_eq!(predates(certificate, Some(at(10))), Ok(false));
        assert_eq!(predates(certificate, Some(at(11))), Ok(true));
    }
}
