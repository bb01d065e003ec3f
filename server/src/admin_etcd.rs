//! The administrators' etcd endpoint, which gives `etcdctl` and similar tools access to tenant stores.
//!
//! A client certificate names one tenant cluster and grants access to its keys only. Certificates are issued on a
//! server's host, where the CA key is available.
//!
//! A removed server still has the CA key. So a certificate also carries an endorsement: an HMAC with the private key of
//! the server on whose host it was issued. Only that server accepts it.

use crate::config::ServerConfig;
use crate::error::ServerError;
use crate::etcd_listener;
use crate::files;
use crate::keys::keyring::Keyring;
use async_trait::async_trait;
use hanse_api::Timestamp;
use hanse_api::fleet::TenantStore;
use hanse_api::fleet::intent::KeyPair;
use hanse_api::name::project_namespace;
use hanse_base::BoxError;
use hanse_base::clock::SharedClock;
use hanse_base::supervisor::{Supervisor, error_chain};
use hanse_consensus::{Node, ReplicatedStore};
use hanse_crypto::pki::{self, Ca, LeafSpec, PkiError};
use hanse_etcd::{AccessPolicy, ClientAuthorizer, EtcdListener, ListenerSettings, ListenerTls};
use hanse_state::objects::Objects;
use hanse_state::{Access, GroupId, Store, StoreError};
use hanse_tunnel::identity::Identity;
use rustls::pki_types::CertificateDer;
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::watch;

/// Lifetime of a client certificate in days. It cannot be revoked.
const CERT_VALIDITY_DAYS: u32 = 1;
/// Prefix of the URI name that carries the endorsement.
const ENDORSEMENT_PREFIX: &str = "urn:hanse:endorsement:";

/// Starts serving the endpoint.
pub(crate) fn open(
    config: &ServerConfig,
    listener: TcpListener,
    tls: ListenerTls,
    node: &Node,
    objects: Objects,
    supervisor: &Supervisor,
    clock: &SharedClock,
) {
    let server_key = tls.key.clone();
    let stores = node.stores();

    let etcd_listener = EtcdListener {
        socket: listener.into(),
        tls: Some(tls),
        access_policy: AccessPolicy::ByCertificate(Arc::new(TenantCertAuthorizer {
            objects,
            server_key,
            stores,
        })),
        admin: None,
        settings: ListenerSettings {
            spool: Some(config.data_dir.join("snapshots")),
            ..ListenerSettings::default()
        },
    };
    etcd_listener::spawn_listener(etcd_listener, node.tenants(), "admin etcd endpoint", supervisor, clock);
}

/// Authorizes a client for the key space of the tenant cluster that its certificate names.
struct TenantCertAuthorizer {
    objects: Objects,
    /// This server's private key, in PEM format.
    server_key: String,
    stores: watch::Receiver<BTreeMap<GroupId, Arc<ReplicatedStore>>>,
}

impl fmt::Debug for TenantCertAuthorizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TenantCertAuthorizer(..)")
    }
}

/// Returns the URI that endorses the name, the key and the expiry of `certificate`.
fn endorsement(server_key: &str, identity: &Identity, certificate: &CertificateDer<'_>) -> Result<String, PkiError> {
    let key = pki::cert_key_sha256(certificate)?;
    let expires = pki::cert_expiry(certificate)?;
    let message = format!("hanse etcd-cert 1\0{}\0{key}\0{}", identity.uri(), expires.as_millis());
    let mac = pki::hmac_hex(pki::load_key(server_key)?.secret_der(), message.as_bytes());
    Ok(format!("{ENDORSEMENT_PREFIX}{mac}"))
}

fn is_endorsed(server_key: &str, identity: &Identity, certificate: &CertificateDer<'_>) -> Result<bool, PkiError> {
    // Comparing hashes means that timing reveals nothing about the expected value.
    let expected = pki::sha256_hex(endorsement(server_key, identity, certificate)?.as_bytes());
    let uris = pki::cert_spec(certificate)?.uris;
    Ok(uris.iter().any(|uri| pki::sha256_hex(uri.as_bytes()) == expected))
}

/// Issues a client certificate for `identity` that the server with `server_key` accepts.
fn issue_endorsed(ca: &Ca, server_key: &str, identity: &Identity, now: Timestamp) -> Result<KeyPair, PkiError> {
    let mut spec = LeafSpec {
        common_name: "operator".to_owned(),
        uris: vec![identity.uri()],
        client: true,
        days: CERT_VALIDITY_DAYS,
        ..LeafSpec::default()
    };
    let (key, csr) = pki::generate_csr(&spec.common_name)?;

    // The draft has the key and the expiry of the final certificate.
    let draft = pki::load_certs(&ca.sign_csr(&csr, &spec, now)?)?.swap_remove(0);
    spec.uris.push(endorsement(server_key, identity, &draft)?);
    let cert = ca.sign_csr(&csr, &spec, now)?;
    Ok(KeyPair { cert, key })
}

#[async_trait]
impl ClientAuthorizer for TenantCertAuthorizer {
    async fn authorize(&self, certificate: &CertificateDer<'_>) -> Result<Access, BoxError> {
        let identity = Identity::from_cert(certificate)?;
        let Identity::Operator { project, tenant } = &identity else {
            return Err(format!("{identity} is not an operator certificate").into());
        };

        if !is_endorsed(&self.server_key, &identity, certificate)? {
            return Err(
                "the certificate was not issued for this server: run `hanse server etcd-cert` on its host".into(),
            );
        }

        let namespace = project_namespace(project);
        let stores = || self.objects.api::<TenantStore>().within(&namespace);
        // Read locally first, because an emergency endpoint must work without a quorum. A store that was just created
        // needs a linearizable read.
        let found = match stores().local().get_opt(tenant).await {
            Ok(None) => stores().get_opt(tenant).await,
            found => found,
        };
        let found = found.map_err(|error| error_chain(&error))?;
        let store = found.ok_or_else(|| format!("tenant cluster {project}/{tenant} has no store"))?;

        if predates(certificate, store.metadata.creation_timestamp)? {
            return Err(
                format!("the certificate is older than tenant cluster {project}/{tenant}; issue a new one").into(),
            );
        }

        tracing::info!(project, tenant, "an administrator connected to a tenant's store");
        Ok(Access::tenant(store.object.spec.tenant))
    }

    fn store(&self, access: &Access) -> Result<Arc<dyn Store>, BoxError> {
        let stores = self.stores.borrow();
        let mut groups = stores.range(GroupId::TENANTS..).map(|(_, store)| store);
        let owner = groups.rfind(|store| !matches!(store.machine().check_open(access), Err(StoreError::NotOwner(_))));
        let remedy = "this server has no replica of the tenant cluster's data: use a server of its store group (see \
                      `hanse store-group list`), or wait until its move has ended";
        Ok(Arc::clone(owner.ok_or(remedy)?) as _)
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
pub async fn issue_credentials(
    config: &ServerConfig,
    project: &str,
    tenant: &str,
    clock: &SharedClock,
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
    let keyring = Keyring::load(&config.tls, clock).await?;
    let ca = keyring.ca()?;
    let ca_pem = keyring.ca_pem();

    let cause = |error| ServerError::component("issuing the certificate", error);
    let server_key = files::read_secret("the server's key", &config.tls.key)?;
    let pair = issue_endorsed(&ca, &server_key, &identity, clock.wall()).map_err(cause)?;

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
    use hanse_base::clock::SystemClock;
    use hanse_base::rng::SystemRng;
    use hanse_crypto::pki::load_certs;
    use hanse_state::engine::{LogWriter, MemoryEngine, WriterOptions};
    use hanse_state::{LocalStore, LocalStoreDeps};
    use hanse_tunnel::testing::TestPki;
    use std::time::Duration;

    const NOW: Timestamp = Timestamp::from_millis(1_790_000_000_000);

    #[tokio::test]
    async fn certificate_from_the_ca_key_alone_is_rejected() {
        let ca = Ca::generate("test", 10, NOW).unwrap();
        let [server_key, removed_key] = [(); 2].map(|()| pki::generate_key_pair().unwrap().key);
        let der = |pem: &str| pki::load_certs(pem).unwrap().remove(0);
        let identity = Identity::parse("hanse://operator/p/t").unwrap();
        let real = issue_endorsed(&ca, &server_key, &identity, NOW).unwrap();

        let copied = LeafSpec {
            days: 1,
            ..pki::cert_spec(&der(&real.cert)).unwrap()
        };
        let mut renamed = copied.clone();
        renamed.uris[0] = "hanse://operator/p/other".into();
        let forged = [
            issue_endorsed(&ca, &removed_key, &identity, NOW).unwrap().cert,
            ca.issue(&copied, NOW).unwrap().cert,
            ca.renew(&der(&real.cert), Duration::from_secs(200_000), NOW).unwrap(),
            ca.sign_csr(&pki::csr_for_key("x", &real.key).unwrap(), &renamed, NOW)
                .unwrap(),
        ];

        let deps = LocalStoreDeps {
            writer: LogWriter::start(Arc::new(MemoryEngine::new()), WriterOptions::default()).unwrap(),
            clock: SystemClock::shared(),
            rng: SystemRng::shared(),
            supervisor: Supervisor::default(),
        };
        let objects = Objects::new(LocalStore::open(GroupId::MANAGEMENT, deps).unwrap());
        let stores = watch::channel(BTreeMap::new()).1;
        let authorizer = TenantCertAuthorizer {
            objects,
            server_key,
            stores,
        };

        for cert in forged {
            let error = authorizer.authorize(&der(&cert)).await.unwrap_err();
            assert!(error.to_string().contains("not issued for this server"), "{error}");
        }

        let error = authorizer.authorize(&der(&real.cert)).await.unwrap_err();
        assert!(error.to_string().contains("has no store"), "{error}");
    }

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
